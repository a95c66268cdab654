//! Where the origin has refused a client with 401 or 403, and what it sends the stranger there.
//!
//! Such an origin may admit clients by their address, and send them no `private`. While it works, it
//! sees each request for a page without a TTL. In an outage, outsiders would get the office's copy.
//!
//! # Invariants
//! - No flood of requests makes the edge forget a refusal. Forgetting a result costs one request.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use http::StatusCode;
use meridian_edge_cache::store::key::CacheKey;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{Xxh3Default, xxh3_128};

use crate::site::guest_checks::hash_folder;
use crate::state::hash_filter::HashFilter;

const RESULT_TTL: Duration = Duration::from_hours(1);
/// The pause after a request of the stranger that got no answer.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
const MAX_RESULTS: usize = 14_336;

#[derive(Debug, Default)]
pub struct Refusals {
    /// URLs, their folders, and those together with the refused client.
    places: HashFilter,
    results: Mutex<HashMap<u128, StrangerResult>>,
}

#[derive(Debug, Clone, Copy)]
struct StrangerResult {
    /// The status of the public response that the stranger got, if any.
    public: Option<StatusCode>,
    until: Instant,
}

/// A URL of a site.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) site: &'a str,
    pub(crate) key: &'a str,
    pub(crate) target: &'a str,
}

/// Whether a response without a TTL may become a copy for outages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clearance {
    Granted,
    Denied,
    /// Not yet: the caller has to send the stranger's request.
    AskStranger,
}

impl Place<'_> {
    fn hash_url(self) -> u128 {
        xxh3_128(self.key.as_bytes())
    }

    /// `None` at the root, where one closed page says nothing about the others.
    fn hash_folder(self, client: Option<IpAddr>) -> Option<u128> {
        let path = self.target.split('?').next()?;
        if !path.get(1..)?.contains('/') {
            return None;
        }
        let mut hasher = Xxh3Default::new();
        hasher.update(&hash_folder(path).to_le_bytes());
        hasher.update(self.site.as_bytes());
        match client {
            Some(IpAddr::V4(address)) => hasher.update(&address.octets()),
            Some(IpAddr::V6(address)) => hasher.update(&address.octets()),
            None => {}
        }
        Some(hasher.digest128())
    }
}

impl Refusals {
    pub(crate) fn record_refusal(&self, place: Place<'_>, client: IpAddr) {
        let url = place.hash_url();
        let folders = [place.hash_folder(None), place.hash_folder(Some(client))];
        folders.into_iter().flatten().chain([url]).for_each(|hash| self.places.add(hash));
        // Forget that a stranger got the page: it may have been closed since.
        let mut results = self.results.lock();
        if results.get(&url).is_some_and(|result| result.public.is_some()) {
            results.remove(&url);
        }
    }

    /// Records the stranger's response; `public` is its status if it may be cached.
    pub(crate) fn record_result(&self, key: &CacheKey, public: Option<StatusCode>, now: Instant) {
        let result = StrangerResult { public, until: now + RESULT_TTL };
        insert_result(&mut self.results.lock(), xxh3_128(key.as_str().as_bytes()), result, now);
    }

    /// Whether a client was refused at this URL or in its folder.
    pub(crate) fn has_refusal(&self, place: Place<'_>) -> bool {
        !self.places.is_empty()
            && (self.places.contains(place.hash_url())
                || place.hash_folder(None).is_some_and(|hash| self.places.contains(hash)))
    }

    /// Decides on a guest's response with this `status`.
    pub(crate) fn clear_copy(
        &self,
        place: Place<'_>,
        status: StatusCode,
        now: Instant,
    ) -> Clearance {
        if !self.has_refusal(place) {
            return Clearance::Granted;
        }
        let url = place.hash_url();
        let mut results = self.results.lock();
        match results.get(&url).filter(|result| now < result.until) {
            Some(result) if result.public == Some(status) => Clearance::Granted,
            Some(_) => Clearance::Denied,
            None => {
                let pending = StrangerResult { public: None, until: now + RETRY_PAUSE };
                insert_result(&mut results, url, pending, now);
                Clearance::AskStranger
            }
        }
    }

    /// Whether `client` was refused in this folder, and the stranger has not got the page. A copy from
    /// before the refusal stays for others, so that a banned bot costs no page.
    pub(crate) fn excludes(&self, place: Place<'_>, client: impl FnOnce() -> IpAddr) -> bool {
        !self.places.is_empty()
            && place.hash_folder(Some(client())).is_some_and(|hash| self.places.contains(hash))
            && self.results.lock().get(&place.hash_url()).is_none_or(|it| it.public.is_none())
    }
}

fn insert_result(
    results: &mut HashMap<u128, StrangerResult>,
    url: u128,
    result: StrangerResult,
    now: Instant,
) {
    if results.len() >= MAX_RESULTS {
        results.retain(|_, result| now < result.until);
        // Clear a table that stays over half full, or further results would keep scanning it.
        if results.len() >= MAX_RESULTS / 2 {
            results.clear();
        }
    }
    results.insert(url, result);
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::*;

    const OUTSIDER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(203, 0, 113, 7));

    fn locate(target: &str) -> Place<'_> {
        Place { site: "shop", key: target, target }
    }

    #[test]
    fn a_refusal_covers_its_url_and_its_folder_below_the_root() {
        let refusals = Refusals::default();
        for target in ["/internal/pay", "/index.php?do=/admin/"] {
            refusals.record_refusal(locate(target), OUTSIDER);
        }
        for (target, want) in [
            ("/internal/pay", true),
            ("/internal/other?a=1", true),
            ("/index.php?do=/admin/", true),
            ("/index.php?do=/read/", false),
            ("/", false),
            ("/docs/pay", false),
        ] {
            assert_eq!(refusals.has_refusal(locate(target)), want, "{target}");
        }
        assert!(!refusals.has_refusal(Place { site: "blog", ..locate("/internal/other") }));
    }

    #[test]
    fn the_stranger_is_asked_once_until_the_next_refusal_or_hour() {
        let (refusals, now, page) = (Refusals::default(), Instant::now(), locate("/docs/a"));
        let clear = |now| refusals.clear_copy(page, StatusCode::OK, now);
        let admit = || refusals.record_result(&page.key.into(), Some(StatusCode::OK), now);
        refusals.record_refusal(page, OUTSIDER);
        assert_eq!([clear(now), clear(now)], [Clearance::AskStranger, Clearance::Denied]);
        assert!(refusals.excludes(page, || OUTSIDER));
        admit();
        assert_eq!(clear(now), Clearance::Granted);
        assert!(!refusals.excludes(page, || OUTSIDER));
        assert_eq!(clear(now + RESULT_TTL), Clearance::AskStranger);
        admit();
        refusals.record_refusal(page, OUTSIDER);
        assert_eq!(clear(now), Clearance::AskStranger);
    }
}
