//! Why recent responses were not stored, for `explain` and outage reports.
//!
//! It keeps hashes of keys in two generations, and forgets the older one when the newer one is full.

use std::collections::HashMap;
use std::time::Instant;

use foldhash::fast::RandomState;
use http::StatusCode;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::store::key::CacheKey;

/// Keys of one generation: what a table of 0.8 MB holds.
const MAX_KEYS: usize = 14_336;

/// A reason that `NotStorable` does not cover, for `Cache-Status` and `explain`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reason(pub(crate) &'static str);

impl Reason {
    /// The body exceeds `cache.max_body` or `cache.in_flight`.
    pub(crate) const MAX_BODY: Self = Self("max-body");
    /// There is no memory for it now (`cache.in_flight`, `memory.limit`).
    pub(crate) const NO_ROOM: Self = Self("no-room");
    /// An error, while a stored response can replace it.
    pub(crate) const SERVER_ERROR: Self = Self("server-error");
    /// It came through a shield that did not say which purges it had applied.
    pub(crate) const UNKNOWN_AGE: Self = Self("unknown-fill");
    /// It is a shield's last-resort copy.
    pub(crate) const LAST_RESORT: Self = Self("last-resort");
    /// The request had to go upstream alone.
    pub(crate) const NOT_SHARED: Self = Self("not-shared");
    /// The body was cut off.
    pub(crate) const INCOMPLETE: Self = Self("incomplete");
}

/// The latest response for a key that was not stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Refusal {
    pub(crate) why: Reason,
    pub(crate) at: Instant,
    /// Set if its head was the reason.
    pub(crate) status: Option<StatusCode>,
}

/// See the module. The newer generation comes first.
#[derive(Debug, Default)]
pub(crate) struct NotStored(Mutex<[HashMap<u64, Refusal, RandomState>; 2]>);

impl NotStored {
    /// Records why a response for `key` was not stored.
    pub(crate) fn note(&self, key: &CacheKey, why: Reason, at: Instant) {
        self.record(key, Refusal { why, at, status: None });
    }

    pub(crate) fn record(&self, key: &CacheKey, refusal: Refusal) {
        let hash = xxh3_64(key.as_str().as_bytes());
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= MAX_KEYS {
            std::mem::swap(newer, older);
            newer.clear();
        }
        newer.insert(hash, refusal);
    }

    pub(crate) fn last(&self, key: &CacheKey) -> Option<Refusal> {
        let hash = xxh3_64(key.as_str().as_bytes());
        self.0.lock().iter().find_map(|generation| generation.get(&hash).copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::clock::{Clock, SystemClock};

    #[test]
    fn remembers_the_latest_keys_in_fixed_memory() {
        let (known, now) = (NotStored::default(), SystemClock.mono());
        let key = |number: usize| CacheKey::from(number.to_string().as_str());
        (0..=2 * MAX_KEYS).for_each(|number| known.note(&key(number), Reason::NO_ROOM, now));
        assert!(
            (0..=2 * MAX_KEYS)
                .all(|number| known.last(&key(number)).is_some() == (number >= MAX_KEYS))
        );
        known.note(&key(MAX_KEYS), Reason::MAX_BODY, now);
        assert_eq!(known.last(&key(MAX_KEYS)).unwrap().why, Reason::MAX_BODY);
    }
}
