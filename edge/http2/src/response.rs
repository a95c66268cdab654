//! Builds a response from a header block, unless it is malformed (RFC 9113 §8.2, §8.3.2).

use bytes::BytesMut;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version};

use crate::request::{HeaderLimits, trim_spaces};

#[derive(Debug)]
pub(crate) struct ResponseBlock {
    status: Option<StatusCode>,
    headers: HeaderMap,
    /// Backs the values. Unlike those of requests they may be cached, so they share no arena.
    values: BytesMut,
    /// What the limits still allow.
    room: HeaderLimits,
    is_invalid: bool,
}

impl ResponseBlock {
    pub(crate) fn new(limits: HeaderLimits) -> Self {
        Self {
            status: None,
            headers: HeaderMap::with_capacity(12),
            values: BytesMut::with_capacity(256),
            room: limits,
            is_invalid: false,
        }
    }

    pub(crate) fn push(&mut self, name: &[u8], value: &[u8]) {
        if !self.is_invalid {
            self.is_invalid = self.parse_header(name, value).is_none();
        }
    }

    fn parse_header(&mut self, name: &[u8], value: &[u8]) -> Option<()> {
        if self.status.is_none() {
            self.status = StatusCode::from_bytes(value).ok().filter(|_| name == b":status");
            return self.status.map(drop);
        }
        self.room.size = self.room.size.checked_sub(name.len() + value.len())?;
        self.room.count = self.room.count.checked_sub(1)?;
        // nginx passes on hop-by-hop headers such as Apache's `Upgrade`, and the caller removes them
        // as over HTTP/1.1. Only a transfer coding would change the meaning of the body.
        // The constructor rejects a colon or an uppercase letter, but not a quote.
        if name == b"transfer-encoding" || name.contains(&b'"') {
            return None;
        }
        let name = HeaderName::from_lowercase(name).ok()?;
        self.values.extend_from_slice(trim_spaces(value));
        let value = HeaderValue::from_maybe_shared(self.values.split().freeze()).ok()?;
        self.headers.try_append(name, value).ok().map(drop)
    }

    pub(crate) fn into_response(self) -> Option<Response<()>> {
        let status = self.status?;
        if self.is_invalid || status == StatusCode::SWITCHING_PROTOCOLS {
            return None;
        }
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.version_mut() = Version::HTTP_2;
        *response.headers_mut() = self.headers;
        Some(response)
    }
}
