//! The sites for which a working owner or shield cannot use its cache for this edge.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How long a parent gets no request for a version of a site that it has declined.
const SKIP_TIME: Duration = Duration::from_secs(1);
/// A shorter bypass is not reported: every change reaches two edges at different times.
const MIN_REPORTED: Duration = Duration::from_secs(1);
/// A bypass is forgotten after this time without a request that confirms it.
const MAX_AGE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BypassCause {
    /// The parent has another version of the site, and declines its requests.
    SiteMismatch,
    /// The parent lacks purges, and forwards requests past its cache.
    PurgesBehind,
}

#[derive(Debug)]
struct Bypass {
    cause: BypassCause,
    /// Identifies this edge's version of the site in the last request.
    version: usize,
    first_seen: Instant,
    last_seen: Instant,
}

impl Bypass {
    fn is_lasting(&self) -> bool {
        self.last_seen >= self.first_seen + MIN_REPORTED
    }
}

/// The bypasses of one parent, by site.
#[derive(Debug, Default)]
pub struct Bypasses(Mutex<BTreeMap<String, Bypass>>);

impl Bypasses {
    pub fn record(&self, site: &str, version: usize, cause: BypassCause, now: Instant) {
        let mut sites = self.0.lock();
        let first_seen = sites.get(site).map_or(now, |bypass| bypass.first_seen);
        sites.insert(site.to_owned(), Bypass { cause, version, first_seen, last_seen: now });
    }

    /// Ends the bypass of `site`, if it has this cause.
    pub fn clear(&self, site: &str, cause: BypassCause) {
        let mut sites = self.0.lock();
        if sites.get(site).is_some_and(|bypass| bypass.cause == cause) {
            sites.remove(site);
        }
    }

    /// Whether a request for `site` skips this parent. One whose body cannot be sent again leaves
    /// it to others to find out whether a mismatch has ended.
    pub fn should_skip(&self, site: &str, version: usize, can_resend: bool, now: Instant) -> bool {
        let limit = if can_resend { SKIP_TIME } else { MAX_AGE };
        self.0.lock().get(site).is_some_and(|bypass| {
            bypass.cause == BypassCause::SiteMismatch
                && now < bypass.last_seen + limit
                && (bypass.version == version || !can_resend)
        })
    }

    /// Whether the bypass of `site` has lasted long enough to be reported.
    pub fn is_lasting(&self, site: &str) -> bool {
        self.0.lock().get(site).is_some_and(Bypass::is_lasting)
    }

    /// A site whose bypass lasts, with the cause. Also forgets old bypasses, so call it regularly.
    pub fn find_lasting(&self, now: Instant) -> Option<(String, BypassCause)> {
        let mut sites = self.0.lock();
        sites.retain(|_, bypass| now < bypass.last_seen + MAX_AGE);
        let (site, bypass) = sites.iter().find(|(_, bypass)| bypass.is_lasting())?;
        Some((site.clone(), bypass.cause))
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
mod tests {
    use super::BypassCause::{PurgesBehind, SiteMismatch};
    use super::*;

    #[test]
    fn skips_only_the_declined_site_and_only_briefly() {
        let bypasses = Bypasses::default();
        let start = Instant::now();
        bypasses.record("shop", 1, SiteMismatch, start);
        bypasses.record("blog", 1, PurgesBehind, start);
        assert!(bypasses.should_skip("shop", 1, true, start));
        assert!(!bypasses.should_skip("shop", 2, true, start), "this edge has caught up");
        assert!(bypasses.should_skip("shop", 2, false, start));
        assert!(!bypasses.should_skip("blog", 1, true, start));
        assert!(!bypasses.should_skip("shop", 1, true, start + SKIP_TIME));
        assert!(bypasses.should_skip("shop", 1, false, start + SKIP_TIME));
        bypasses.clear("shop", SiteMismatch);
        assert!(!bypasses.should_skip("shop", 1, false, start + SKIP_TIME));
    }

    #[test]
    fn reports_a_bypass_only_while_it_lasts() {
        let bypasses = Bypasses::default();
        let start = Instant::now();
        let later = start + MIN_REPORTED;
        bypasses.record("shop", 1, PurgesBehind, start);
        assert_eq!(bypasses.find_lasting(later), None);
        bypasses.record("shop", 1, PurgesBehind, later);
        bypasses.clear("shop", SiteMismatch);
        assert_eq!(bypasses.find_lasting(later), Some(("shop".to_owned(), PurgesBehind)));
        assert_eq!(bypasses.find_lasting(later + MAX_AGE), None);
    }
}
