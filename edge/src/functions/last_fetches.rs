//! What the function of a site has fetched for the last requests: `explain` finds by it where their responses are
//! stored.
//!
//! # Invariants
//! - It has at most [`PLACES`] URLs: another one with the same place replaces the last.

use std::sync::Arc;

use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::purge::seen_as::SeenAs;

/// More than an operator asks about.
const PLACES: usize = 256;
/// Longer URLs are not kept.
const LONGEST: usize = 2_048;

/// A request that a function has made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fetched {
    /// The site that answered.
    pub(crate) site: String,
    pub(crate) url: String,
    /// What its key says of fields that the function has set or changed.
    pub(crate) said: Option<Arc<str>>,
    /// Where its key says that clients see the response.
    pub(crate) seen_as: Option<Arc<SeenAs>>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct LastFetches(Box<[Mutex<Option<Entry>>]>);

/// Path and query of a client's request, and what was fetched for it.
type Entry = (String, Vec<Fetched>);

impl Default for LastFetches {
    fn default() -> Self {
        Self((0..PLACES).map(|_| Mutex::default()).collect())
    }
}

impl LastFetches {
    fn place(&self, target: &str) -> Option<&Mutex<Option<Entry>>> {
        let places = u64::try_from(PLACES).unwrap_or(1);
        self.0.get(usize::try_from(xxh3_64(target.as_bytes()) % places).ok()?)
    }

    /// Remembers what was fetched for a request.
    pub(crate) fn note(&self, target: &str, fetched: Vec<Fetched>) {
        let lengths = fetched.iter().map(|one| one.url.len()).chain([target.len()]);
        if lengths.max().is_some_and(|longest| longest > LONGEST) {
            return;
        }
        if let Some(place) = self.place(target) {
            *place.lock() = Some((target.to_owned(), fetched));
        }
    }

    /// What was fetched for the last request with this path and query, if that is known.
    pub(crate) fn of(&self, target: &str) -> Option<Vec<Fetched>> {
        let place = self.place(target)?.lock();
        let (_known, fetched) = place.as_ref().filter(|(known, _)| known == target)?;
        Some(fetched.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn knows_the_last_requests() {
        let last = LastFetches::default();
        let one = |url: &str| Fetched {
            site: "s".to_owned(),
            url: url.to_owned(),
            said: None,
            seen_as: None,
        };
        assert_eq!(last.of("/a"), None);
        last.note("/a", vec![one("http://h/b")]);
        last.note("/a", vec![one("http://h/c")]);
        assert_eq!(last.of("/a"), Some(vec![one("http://h/c")]));
        last.note("/a", vec![one(&"x".repeat(LONGEST + 1))]);
        assert_eq!(last.of("/a"), Some(vec![one("http://h/c")]), "too long");
        for n in 0..10 * PLACES {
            last.note(&format!("/{n}"), Vec::new());
        }
        assert_eq!(last.of("/a"), None, "others came since");
    }
}
