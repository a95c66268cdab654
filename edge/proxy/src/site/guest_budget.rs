//! Limits the guest checks that an origin refuses. Otherwise a site of private images would get each
//! request twice, and a log full of failed logins.
//!
//! A check that succeeds costs nothing. Each kind of content has its own budget, so that private
//! images do not keep style sheets from the cache.

use std::sync::atomic::AtomicU16;
use std::sync::atomic::Ordering::Relaxed;

use meridian_edge_semantics::content_kind::ContentKind;

/// Max checks that are running or were refused, before the rate applies.
const MAX_BURST: u16 = 32;
/// After that, one check for this many requests.
const REQUESTS_PER_CHECK: u16 = 64;
/// Max debt when a check starts.
const MAX_DEBT: u16 = (MAX_BURST - 1) * REQUESTS_PER_CHECK;

/// The debt of each kind of content, in requests.
#[derive(Debug, Default)]
pub struct GuestBudget([AtomicU16; ContentKind::COUNT]);

impl GuestBudget {
    /// Counts a request that could start a check, and returns whether there is room for one.
    pub(crate) fn count_request(&self, kind: ContentKind) -> bool {
        self.update(kind, |debt| debt.checked_sub(1));
        self.update(kind, |debt| (debt <= MAX_DEBT).then_some(debt))
    }

    /// Pays for a check, if there is room.
    pub(crate) fn try_spend(&self, kind: ContentKind) -> bool {
        self.update(kind, |debt| (debt <= MAX_DEBT).then(|| debt + REQUESTS_PER_CHECK))
    }

    pub(crate) fn refund(&self, kind: ContentKind) {
        self.update(kind, |debt| Some(debt.saturating_sub(REQUESTS_PER_CHECK)));
    }

    fn update(&self, kind: ContentKind, change: impl FnMut(u16) -> Option<u16>) -> bool {
        let debt = self.0.get(kind as usize);
        debt.is_some_and(|debt| debt.fetch_update(Relaxed, Relaxed, change).is_ok())
    }
}
