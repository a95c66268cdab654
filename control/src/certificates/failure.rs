//! What a failed step changes in the order of a site: a pause, or fewer names.

use crate::certificates::ca::Trouble;
use crate::certificates::plan::{pause, pause_as_requested};
use crate::certificates::records::{Failure, Order, Rejected, Seconds, Site};

/// Failures in a row after which an open order is given up: some CAs do not report clearly that they have
/// forgotten it.
const MAX_FAILURES: u32 = 5;
/// Max characters of a stored reason.
const MAX_WHY: usize = 2_000;

/// The order of the site `name` after `trouble`.
pub(crate) fn record_failure(name: &str, site: Site, trouble: &Trouble, now: Seconds) -> Order {
    let why = make_readable(&trouble.why);
    if may_drop(&site, &trouble.rejected, now) {
        tracing::warn!(site = name, why, "the CA rejects some hosts; ordering without them");
        let names = [site.rejected.as_slice(), &trouble.rejected].concat();
        let rejected = Some(Rejected { names, directory: site.directory, at: now, why });
        let (open, failure) = (None, None);
        return Order { open, failure, failures: 0, not_before: 0, rejected, ..site.order };
    }
    // A busy CA is no fault of the order, so it does not lengthen later pauses.
    let failures = site.order.failures.saturating_add(trouble.retry_after.is_none().into());
    let expires = site.certificate.map(|certificate| certificate.expires);
    let pause =
        trouble.retry_after.map_or_else(|| pause(failures, expires, now), pause_as_requested);
    tracing::warn!(site = name, why, next_in_seconds = pause, "certificate order failed");
    let open = site.order.open.filter(|_| !trouble.is_void && failures < MAX_FAILURES);
    let failure = Some(Failure { at: now, why });
    Order { open, failures, failure, not_before: now + pause, ..site.order }
}

/// Whether to order again without `rejected`. A host that has a certificate would lose HTTPS at once, so
/// that waits for the last tenth of the lifetime. Until then the failure alerts the operator.
fn may_drop(site: &Site, rejected: &[String], now: Seconds) -> bool {
    let is_serving = site.certificate.as_ref().is_some_and(|certificate| {
        let lifetime = certificate.expires.saturating_sub(certificate.valid_from);
        now + lifetime / 10 < certificate.expires
            && rejected.iter().any(|name| certificate.names.contains(name))
    });
    !rejected.is_empty() && !is_serving && site.names.iter().any(|name| !rejected.contains(name))
}

/// A reason for logs and terminals. CAs quote what the servers that they validated have sent.
fn make_readable(why: &str) -> String {
    let visible = why.chars().map(|one| if one.is_control() { ' ' } else { one });
    visible.take(MAX_WHY).collect()
}
