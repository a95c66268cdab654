//! Updates the order of a site after a failed step: backs off, or drops the rejected names.

use crate::certificates::ca::AcmeError;
use crate::certificates::plan::{backoff, clamp_retry_after};
use crate::certificates::records::{Order, OrderFailure, RejectedHosts, Seconds, SiteState};

/// Consecutive failures after which an open order is abandoned: some CAs do not report clearly that
/// they have deleted it.
const MAX_FAILURES: u32 = 5;
/// Max characters of a stored reason.
const MAX_REASON_LEN: usize = 2_000;

/// Returns the updated order state of the site `name` after `error`.
pub(crate) fn record_failure(
    name: &str,
    site: SiteState,
    error: &AcmeError,
    now: Seconds,
) -> Order {
    let why = sanitize_reason(&error.message);
    if can_drop_rejected(&site, &error.rejected, now) {
        tracing::warn!(site = name, why, "the CA rejects some hosts; ordering without them");
        let names = [site.rejected.as_slice(), &error.rejected].concat();
        let rejected = Some(RejectedHosts { names, directory: site.directory, at: now, why });
        let open = None;
        let failure = None;
        return Order { open, failure, failures: 0, not_before: 0, rejected, ..site.order };
    }
    // A busy CA is not the order's fault, so it does not increase the backoff.
    let failures = site.order.failures.saturating_add(error.retry_after.is_none().into());
    let expires = site.certificate.map(|certificate| certificate.expires);
    let delay =
        error.retry_after.map_or_else(|| backoff(failures, expires, now), clamp_retry_after);
    tracing::warn!(site = name, why, next_in_seconds = delay, "certificate order failed");
    let open = site.order.open.filter(|_| !error.is_fatal && failures < MAX_FAILURES);
    let failure = Some(OrderFailure { at: now, why });
    Order { open, failures, failure, not_before: now + delay, ..site.order }
}

/// Whether to order again without the `rejected` hosts. A host that the current certificate covers
/// would lose HTTPS immediately, so it is only dropped in the last tenth of the certificate's
/// lifetime. Until then the failure alerts the operator.
fn can_drop_rejected(site: &SiteState, rejected: &[String], now: Seconds) -> bool {
    let is_serving = site.certificate.as_ref().is_some_and(|certificate| {
        let lifetime = certificate.expires.saturating_sub(certificate.valid_from);
        now + lifetime / 10 < certificate.expires
            && rejected.iter().any(|name| certificate.names.contains(name))
    });
    !rejected.is_empty() && !is_serving && site.names.iter().any(|name| !rejected.contains(name))
}

/// Makes a reason safe for logs and terminals. CAs quote the responses of the servers that they
/// validated.
fn sanitize_reason(why: &str) -> String {
    let visible = why.chars().map(|c| if c.is_control() { ' ' } else { c });
    visible.take(MAX_REASON_LEN).collect()
}
