//! Updates the order of a site after a failed step: backs off, or drops the rejected names.

use crate::certificates::ca::AcmeError;
use crate::certificates::plan::{backoff, clamp_retry_after};
use crate::certificates::records::{Order, OrderFailure, RejectedHosts, Seconds, SiteState};

/// Consecutive failures after which an open order is abandoned: some CAs do not report clearly that
/// they have deleted it.
const MAX_FAILURES: u32 = 5;
/// Max characters of a stored reason.
const MAX_REASON_LEN: usize = 400;
/// Max characters of the CA's own words in it.
const MAX_QUOTE_LEN: usize = 160;
/// Precedes the CA's own words in an [`AcmeError`].
const QUOTE_PREFIX: &str = "it says: ";

/// Returns the updated order state of the site `name` after `error`.
pub(crate) fn record_failure(
    name: &str,
    site: SiteState,
    error: &AcmeError,
    now: Seconds,
) -> Order {
    let why = shorten_reason(&error.message);
    tracing::debug!(site = name, error = error.message, "complete error of the certificate order");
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

/// Makes a reason one short line, safe for logs and terminals. CAs quote the responses of the
/// servers that they validated, once for each host.
fn shorten_reason(why: &str) -> String {
    let words = why.split(|c: char| c.is_whitespace() || c.is_control());
    let line = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    let Some((advice, quotes)) = line.split_once(QUOTE_PREFIX) else {
        return truncate(&line, MAX_REASON_LEN);
    };
    let markup = quotes.chars().position(|c| c == '<').unwrap_or(usize::MAX);
    let quote = truncate(quotes, markup.min(MAX_QUOTE_LEN));
    let more = match quotes.matches(QUOTE_PREFIX).count() {
        0 => String::new(),
        count => format!(" ({} hosts failed)", count + 1),
    };
    truncate(&format!("{advice}{QUOTE_PREFIX}{quote}{more}"), MAX_REASON_LEN)
}

/// The first `length` characters, and an ellipsis if there are more.
fn truncate(text: &str, length: usize) -> String {
    let ellipsis = text.chars().nth(length).map(|_| '…');
    text.chars().take(length).chain(ellipsis).collect()
}

#[cfg(test)]
mod tests {
    use super::{AcmeError, MAX_REASON_LEN, SiteState, record_failure};

    fn record(message: &str) -> String {
        let order = record_failure("shop", SiteState::default(), &AcmeError::fatal(message), 0);
        order.failure.unwrap().why
    }

    #[test]
    fn cuts_the_response_of_a_foreign_server() {
        let page = format!("<html>\n{}</html>", "parked ".repeat(200));
        let reason = |host| format!("{host}: check DNS; it says: got \"{page}\" (unauthorized)");
        assert_eq!(record(&reason("a.example")), "a.example: check DNS; it says: got \"…");
        let both = record(&[reason("a.example"), reason("b.example")].join("; "));
        assert_eq!(both, "a.example: check DNS; it says: got \"… (2 hosts failed)");

        let text = "ü\u{1b}\n".repeat(900);
        for (message, max) in [(format!("it says: {text}"), 200), (text, MAX_REASON_LEN + 1)] {
            let why = record(&message);
            assert!(why.chars().count() <= max && !why.contains(char::is_control), "{why}");
        }
        let short = "a.example: it says: no luck (unauthorized)";
        assert_eq!(record(short), short);
    }
}
