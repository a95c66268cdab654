//! Hashes of responses, to find out whether two of them are equal without keeping either.
//!
//! They only feed reports. No response is ever selected by one.

use std::fmt;

use bytes::Bytes;
use http::{HeaderMap, StatusCode, header};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64, xxh3_64_with_seed};

/// Max size of a body that is hashed. Larger bodies are compared by their `ETag` and length.
const MAX_HASHED: u64 = 1 << 20;

/// The hash of a status, the headers that describe the content, and the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Digest {
    coding: u64,
    value: u64,
}

impl Digest {
    /// Whether the two responses are equal. `None`: the bodies have different encodings, so their
    /// bytes prove nothing.
    pub fn is_equal(self, other: Self) -> Option<bool> {
        (self.coding == other.coding).then_some(self.value == other.value)
    }
}

/// The part of a [`Digest`] that is known before the body.
#[derive(Debug, Clone, Copy)]
pub struct HeadDigest {
    /// The hash of `Content-Encoding`.
    pub coding: u64,
    head: u64,
    etag: Option<u64>,
}

impl HeadDigest {
    pub fn new(status: StatusCode, headers: &HeaderMap) -> Self {
        let mut digest = Self { coding: 0, head: status.as_u16().into(), etag: None };
        for (name, value) in headers {
            match *name {
                header::CONTENT_ENCODING => digest.coding ^= xxh3_64(value.as_bytes()),
                header::CONTENT_TYPE | header::CONTENT_DISPOSITION | header::LOCATION => {
                    digest.head ^= xxh3_64(value.as_bytes());
                }
                header::ETAG if !value.as_bytes().starts_with(b"W/") => {
                    digest.etag = Some(xxh3_64(value.as_bytes()));
                }
                _ => {}
            }
        }
        digest
    }

    /// Completes the digest with a body of `length` bytes. `None`: a small body is not entirely in
    /// `chunks`, or a body above `MAX_HASHED` has no strong `ETag`.
    pub fn add_body(self, chunks: &[Bytes], length: u64) -> Option<Digest> {
        let present: u64 = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        if present < length && length <= MAX_HASHED {
            return None; // complete copies are hashed by content, not by `ETag`
        }
        self.finish(length, || match chunks {
            [single] => xxh3_64(single),
            _ => {
                let mut hasher = Xxh3Default::new();
                chunks.iter().for_each(|chunk| hasher.update(chunk));
                hasher.digest()
            }
        })
    }

    fn finish(self, length: u64, hash_body: impl FnOnce() -> u64) -> Option<Digest> {
        let body = if length <= MAX_HASHED { hash_body() } else { self.etag? ^ length };
        let value = xxh3_64_with_seed(&body.to_le_bytes(), self.head);
        Some(Digest { coding: self.coding, value })
    }
}

type Callback = Box<dyn FnOnce(Digest) + Send + Sync>;

/// Hashes a body while it arrives, and passes on the digest if it is complete.
pub struct BodyTap {
    head: HeadDigest,
    hasher: Xxh3Default,
    length: u64,
    callbacks: Vec<Callback>,
}

impl BodyTap {
    pub fn new(head: HeadDigest) -> Self {
        Self { head, hasher: Xxh3Default::new(), length: 0, callbacks: Vec::new() }
    }

    pub fn add_callback(&mut self, callback: Callback) {
        self.callbacks.push(callback);
    }

    pub fn add_data(&mut self, data: &[u8]) {
        self.length += data.len() as u64;
        if self.length <= MAX_HASHED {
            self.hasher.update(data);
        }
    }

    pub fn finish(self) {
        if let Some(digest) = self.head.finish(self.length, || self.hasher.digest()) {
            self.callbacks.into_iter().for_each(|callback| callback(digest));
        }
    }
}

impl fmt::Debug for BodyTap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyTap").field("length", &self.length).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, OnceLock};

    use super::*;

    fn hash(status: u16, headers: &[(&'static str, &str)], body: &[u8]) -> Option<Digest> {
        let headers = headers.iter().map(|(name, value)| (name.parse(), value.parse()));
        let headers = headers.map(|(name, value)| (name.unwrap(), value.unwrap())).collect();
        HeadDigest::new(StatusCode::from_u16(status).unwrap(), &headers)
            .add_body(&[Bytes::copy_from_slice(body)], body.len() as u64)
    }

    #[test]
    fn a_streamed_body_has_the_digest_of_a_complete_one() {
        let body = vec![7; 5_000];
        let mut tap = BodyTap::new(HeadDigest::new(StatusCode::OK, &HeaderMap::new()));
        let result = Arc::new(OnceLock::new());
        let sink = Arc::clone(&result);
        tap.add_callback(Box::new(move |digest| sink.set(digest).unwrap()));
        body.chunks(999).for_each(|chunk| tap.add_data(chunk));
        tap.finish();
        assert_eq!(result.get().copied(), hash(200, &[], &body));
    }

    #[test]
    fn status_location_and_body_count_and_encodings_are_not_compared() {
        let plain = hash(301, &[("location", "/a"), ("date", "1")], b"").unwrap();
        let compare = |other: Option<Digest>| plain.is_equal(other.unwrap());
        assert_eq!(compare(hash(301, &[("location", "/a"), ("date", "2")], b"")), Some(true));
        assert_eq!(compare(hash(301, &[("location", "/b")], b"")), Some(false));
        assert_eq!(compare(hash(302, &[("location", "/a")], b"")), Some(false));
        assert_eq!(compare(hash(301, &[("location", "/a")], b"x")), Some(false));
        assert_eq!(compare(hash(301, &[("content-encoding", "br")], b"x")), None);
    }

    #[test]
    fn a_large_body_needs_a_strong_etag() {
        let large = vec![0; (1 << 20) + 1];
        assert_eq!(hash(200, &[("etag", "W/\"a\"")], &large), None);
        let tagged = |etag| hash(200, &[("etag", etag)], &large).unwrap();
        assert_ne!(tagged("\"a\""), tagged("\"b\""));
    }
}
