//! The subrequests of a site's function for recent requests. `explain` uses them to find where the
//! responses are cached.
//!
//! # Invariants
//! - It has at most [`SLOTS`] URLs: a new one replaces the previous one in its slot.

use std::sync::Arc;

use meridian_edge_site::plan::Plan;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

/// Max number of recorded URLs: more than an operator needs to inspect.
const SLOTS: usize = 256;
/// Longer URLs are not recorded.
const MAX_URL_LEN: usize = 2_048;

/// A request that a function has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FetchRecord {
    /// The site that served the fetch.
    pub site: String,
    pub url: String,
    /// The cache key component for headers that the function has set or changed.
    pub function_key: Option<Arc<str>>,
    /// What it has inherited from the client's URL.
    pub plan: Plan,
}

#[derive(Debug)]
pub struct LastFetches(Box<[Mutex<Option<Entry>>]>);

/// Path and query of a client's request, and the function's fetches for it.
type Entry = (String, Vec<FetchRecord>);

impl Default for LastFetches {
    fn default() -> Self {
        Self((0..SLOTS).map(|_| Mutex::default()).collect())
    }
}

impl LastFetches {
    fn slot(&self, target: &str) -> Option<&Mutex<Option<Entry>>> {
        let slots = u64::try_from(SLOTS).unwrap_or(1);
        self.0.get(usize::try_from(xxh3_64(target.as_bytes()) % slots).ok()?)
    }

    /// Records the function's fetches for a request.
    pub(crate) fn insert(&self, target: &str, fetched: Vec<FetchRecord>) {
        let lengths = fetched.iter().map(|fetch| fetch.url.len()).chain([target.len()]);
        if lengths.max().is_some_and(|max| max > MAX_URL_LEN) {
            return;
        }
        if let Some(slot) = self.slot(target) {
            *slot.lock() = Some((target.to_owned(), fetched));
        }
    }

    /// The function's fetches for the last request with this path and query, if still recorded.
    pub fn get(&self, target: &str) -> Option<Vec<FetchRecord>> {
        let slot = self.slot(target)?.lock();
        let (_target, fetched) = slot.as_ref().filter(|(cached, _)| cached == target)?;
        Some(fetched.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knows_the_last_requests() {
        let last = LastFetches::default();
        let one = |url: &str| FetchRecord {
            site: "s".to_owned(),
            url: url.to_owned(),
            function_key: None,
            plan: Plan::EMPTY,
        };
        assert_eq!(last.get("/a"), None);
        last.insert("/a", vec![one("http://h/b")]);
        last.insert("/a", vec![one("http://h/c")]);
        assert_eq!(last.get("/a"), Some(vec![one("http://h/c")]));
        last.insert("/a", vec![one(&"x".repeat(MAX_URL_LEN + 1))]);
        assert_eq!(last.get("/a"), Some(vec![one("http://h/c")]), "too long");
        for n in 0..10 * SLOTS {
            last.insert(&format!("/{n}"), Vec::new());
        }
        assert_eq!(last.get("/a"), None, "others came since");
    }
}
