//! Why recent responses were not stored, for `explain` and outage reports.
//!
//! It keeps hashes of keys in two generations, and forgets the older one when the newer one is full.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use foldhash::fast::RandomState;
use http::StatusCode;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::targeted::DirectiveSource;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::store::key::CacheKey;

/// Max keys per generation, which fit in a table of 1.1 MB, apart from the targets of redirects.
const MAX_KEYS: usize = 14_336;

/// The latest response for a key that was not stored.
#[derive(Debug, Clone)]
pub struct NotStoredEntry {
    pub reason: NotStored,
    /// The header whose directives applied, if `status` is known.
    pub source: Option<DirectiveSource>,
    pub at: Instant,
    /// The response status, if the head was the reason.
    pub status: Option<StatusCode>,
    /// Known if `status` is.
    pub kind: Option<ContentKind>,
    /// The request had cookies, so an anonymous client may get another response.
    pub had_cookies: bool,
    /// One of them is named like a session.
    pub had_session: bool,
    /// The reason is `Set-Cookie`, and nothing suggests that the application needs those cookies.
    pub may_strip_cookies: bool,
    /// A rule with `ttl` has no effect on such a redirect.
    pub is_no_cache_redirect: bool,
    /// The target of a redirect for a request without credentials. Only its path, if it may be personal.
    pub location: Option<Arc<str>>,
}

/// Reasons by key hash, in two generations; the newer one first.
#[derive(Debug, Default)]
pub struct NotStoredLog(Mutex<[HashMap<u64, NotStoredEntry, RandomState>; 2]>);

impl NotStoredLog {
    /// Records why a response for `key` was not stored.
    pub fn record_reason(&self, key: &CacheKey, reason: NotStored, at: Instant) {
        let entry = NotStoredEntry {
            reason,
            source: None,
            at,
            status: None,
            kind: None,
            had_cookies: false,
            had_session: false,
            may_strip_cookies: false,
            is_no_cache_redirect: false,
            location: None,
        };
        self.record(key, entry);
    }

    pub fn record(&self, key: &CacheKey, entry: NotStoredEntry) {
        let hash = xxh3_64(key.as_str().as_bytes());
        let [newer, older] = &mut *self.0.lock();
        if newer.len() >= MAX_KEYS {
            std::mem::swap(newer, older);
            newer.clear();
        }
        let had_cookies = entry.had_cookies;
        let old = newer.insert(hash, entry);
        // Advice depends on what anonymous clients get, so that entry moves to the inverted hash.
        if let Some(old) =
            old.filter(|old| had_cookies && !old.had_cookies && newer.len() < MAX_KEYS)
        {
            newer.insert(!hash, old);
        }
    }

    pub fn last(&self, key: &CacheKey) -> Option<NotStoredEntry> {
        self.find(xxh3_64(key.as_str().as_bytes()))
    }

    /// The latest entry for a request without cookies.
    pub fn find_anonymous(&self, key: &CacheKey) -> Option<NotStoredEntry> {
        let hash = xxh3_64(key.as_str().as_bytes());
        self.find(hash).filter(|entry| !entry.had_cookies).or_else(|| self.find(!hash))
    }

    fn find(&self, hash: u64) -> Option<NotStoredEntry> {
        self.0.lock().iter().find_map(|generation| generation.get(&hash).cloned())
    }
}

#[cfg(test)]
mod tests {
    use meridian_edge_http::clock::{SystemClock, TimeSource as _};

    use super::*;

    #[test]
    fn remembers_the_latest_keys_in_fixed_memory() {
        let (known, now) = (NotStoredLog::default(), SystemClock.mono());
        let key = |number: usize| CacheKey::from(number.to_string().as_str());
        (0..=2 * MAX_KEYS)
            .for_each(|number| known.record_reason(&key(number), NotStored::NoMemory, now));
        assert!(
            (0..=2 * MAX_KEYS)
                .all(|number| known.last(&key(number)).is_some() == (number >= MAX_KEYS))
        );
        known.record_reason(&key(MAX_KEYS), NotStored::MaxBody, now);
        assert_eq!(known.last(&key(MAX_KEYS)).unwrap().reason, NotStored::MaxBody);
    }
}
