//! Hashes settings. Journals and other edges have these hashes, so the encoding must not change.
//!
//! A key that is not set adds nothing, so a release with more keys gets the same hashes.

use std::collections::BTreeMap;

use serde::Serialize;
use sha2::{Digest as _, Sha256};

/// A hash of the value of each key that is set.
pub(super) type KeyHashes = BTreeMap<String, u64>;

/// One line of `key=JSON` for each value.
#[derive(Default)]
pub(super) struct Encoder(Vec<u8>);

impl Encoder {
    /// Adds the entries of a list or an `Option`. They must not be tables, which may get more keys.
    pub(super) fn add(&mut self, key: &str, values: impl IntoIterator<Item: Serialize>) {
        for value in values {
            self.0.extend_from_slice(key.as_bytes());
            self.0.push(b'=');
            serde_json::to_writer(&mut self.0, &value).expect("text and numbers are valid JSON");
            self.0.push(b'\n');
        }
    }

    pub(super) fn add_flag(&mut self, key: &str, is_set: bool) {
        self.add(key, is_set.then_some(true));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn hash_keys(&self) -> KeyHashes {
        let mut keys = KeyHashes::new();
        for (key, value) in
            String::from_utf8_lossy(&self.0).lines().filter_map(|line| line.split_once('='))
        {
            let hash = keys.entry(key.to_owned()).or_default();
            *hash = hash_bytes(&[&hash.to_be_bytes(), value.as_bytes()].concat());
        }
        keys
    }

    pub(super) fn finish(self) -> u64 {
        hash_bytes(&self.0)
    }
}

pub(super) fn hash_text(key: &str, value: &str) -> u64 {
    let mut encoder = Encoder::default();
    encoder.add(key, [value]);
    encoder.finish()
}

/// The input has a fixed length, so a key in front of it is as good as an HMAC.
pub(super) fn hash_with_key(key: &[u8; 32], hash: u64) -> u64 {
    hash_bytes(&[key.as_slice(), b"site fingerprint", &hash.to_be_bytes()].concat())
}

fn hash_bytes(bytes: &[u8]) -> u64 {
    Sha256::digest(bytes).iter().take(8).fold(0, |hash, byte| (hash << 8) | u64::from(*byte))
}
