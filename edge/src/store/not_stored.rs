//! Why recent answers were not stored, for `explain`.
//!
//! A debugging aid: limited in size, cleared when full, and never blocking.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;

use crate::store::key::CacheKey;

/// Limit of remembered keys; beyond it, all are cleared.
const MAX_KEYS: usize = 1_024;

/// A reason that `NotStorable` does not cover, for `Cache-Status` and `explain`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reason(pub(crate) &'static str);

impl Reason {
    /// The body exceeds `cache.max_body` or `cache.in_flight`.
    pub(crate) const MAX_BODY: Self = Self("max-body");
    /// There is no memory for it now (`cache.in_flight`, `memory.limit`).
    pub(crate) const NO_ROOM: Self = Self("no-room");
    /// It varies by a field that only the edge sets.
    pub(crate) const VARY_BY_EDGE: Self = Self("vary-by-edge");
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

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct NotStored(Mutex<HashMap<CacheKey, (Reason, Instant)>>);

impl NotStored {
    /// Records why an answer for `key` was not stored.
    pub(crate) fn note(&self, key: &CacheKey, why: Reason, now: Instant) {
        let Some(mut known) = self.0.try_lock() else { return };
        if known.len() >= MAX_KEYS && !known.contains_key(key) {
            known.clear();
        }
        known.insert(key.clone(), (why, now));
    }

    /// The latest reason and its time, if remembered.
    pub(crate) fn last(&self, key: &CacheKey) -> Option<(Reason, Instant)> {
        self.0.try_lock()?.get(key).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn remembers_the_latest_reason_within_limits() {
        let (memory, now) = (NotStored::default(), Instant::now());
        let key = |n: usize| CacheKey::from(format!("k{n}").as_str());
        memory.note(&key(0), Reason::MAX_BODY, now);
        memory.note(&key(0), Reason::NO_ROOM, now);
        assert_eq!(memory.last(&key(0)), Some((Reason::NO_ROOM, now)));
        assert_eq!(memory.last(&key(1)), None);
        for n in 0..MAX_KEYS * 3 {
            memory.note(&key(n), Reason::MAX_BODY, now);
            assert!(memory.0.lock().len() <= MAX_KEYS);
        }
        assert!(memory.last(&key(MAX_KEYS * 3 - 1)).is_some());
    }
}
