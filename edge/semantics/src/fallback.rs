//! Decides whether a cached response may be served instead of a failure (RFC 5861 §4, RFC 9111
//! §4.2.4).

use std::iter::once_with;
use std::time::Duration;

use http::{HeaderMap, StatusCode};

use crate::cache_control::RequestDirectives;
use crate::content_kind::ContentKind;
use crate::exchange::ResponseView;
use crate::freshness::Lifetime;
use crate::identity::{Client, Credentials};
use crate::policy::Policy;
use crate::script_request::{accepts_html, is_from_script};
use crate::stale_limits::StaleLimits;
use crate::stored::{StoredHead, requires_revalidation};
use crate::targeted::EffectiveDirectives;
use crate::time::Now;

/// Why a client gets no response from upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FallbackCause {
    /// The site's `serve_stale_after` has passed. This is not a failure, so no last-resort copy
    /// applies.
    Slow,
    /// The body broke off before any of it was sent to the client.
    Incomplete,
    /// Upstream did not respond, or hangs.
    Disconnected,
    /// Upstream responded with 502, 503 or 504.
    Unavailable,
    /// Like `Unavailable`, so often that its circuit breaker is open.
    Outage,
    /// Upstream responded with another 5xx, which may concern only this request.
    ServerError,
    /// The response would be an error, and the cached one is the site's error page, which has no
    /// max age.
    NeedsErrorPage,
}

impl FallbackCause {
    /// The cause for the origin's 5xx.
    pub fn from_status(status: StatusCode, is_breaker_open: bool) -> Self {
        match status.as_u16() {
            502..=504 if is_breaker_open => Self::Outage,
            502..=504 => Self::Unavailable,
            _ => Self::ServerError,
        }
    }

    /// Whether the origin may well answer the next request, so that only the client's own stale
    /// response will do.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Slow | Self::Incomplete)
    }
}

/// The client that would get the cached response.
#[derive(Clone, Copy, Debug)]
pub struct FallbackClient {
    kind: Client,
    /// It has sent `no-cache`.
    pub refuses_cache: bool,
    /// Its `Accept` names HTML, as that of a health check does not.
    pub accepts_html: bool,
    pub is_script: bool,
    /// The response is a public variant that its request does not select.
    has_other_variant: bool,
}

impl FallbackClient {
    pub fn new(request: &HeaderMap, credentials: &impl Credentials, policy: &Policy) -> Self {
        Self {
            kind: credentials.classify_client(policy),
            refuses_cache: RequestDirectives::from_headers(request).no_cache,
            accepts_html: accepts_html(request),
            is_script: is_from_script(request),
            has_other_variant: false,
        }
    }

    #[must_use]
    pub fn with_other_variant(self) -> Self {
        Self { has_other_variant: true, ..self }
    }
}

/// The site's current fallback conditions for one request.
#[derive(Clone, Copy)]
pub struct FallbackConditions<'a> {
    /// Purges may be missing, so being fresh is not enough: the response must allow stale use.
    pub may_miss_purges: bool,
    pub client: FallbackClient,
    /// Returns [`compute_stale_limit`] for the current rules, which may have raised it.
    pub stale_limit: &'a dyn Fn() -> StaleLimit,
    /// Returns the `last_resort` of the current rules, or the time of an outage copy.
    pub last_resort: &'a dyn Fn() -> Duration,
}

/// How long past its lifetime a response may replace a failure.
#[derive(Clone, Copy, Debug, Default)]
pub struct StaleLimit {
    pub length: Duration,
    /// The origin or a rule has set it.
    pub is_stated: bool,
}

/// Why a cached response may be served in place of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FallbackPermit {
    /// HTTP allows serving it stale.
    Stale,
    /// Only [`crate::last_resort`] allows it, so no other cache may store it.
    LastResort,
}

/// Decides whether `head` may be served in place of `cause`.
pub fn permit_fallback<F>(
    head: &StoredHead<F>,
    cause: FallbackCause,
    conditions: FallbackConditions<'_>,
    policy: &Policy,
    now: Now,
) -> Option<FallbackPermit> {
    let mut permits = list_permits(head, cause, conditions, policy, now);
    permits.next().map(|(permit, _)| permit)
}

/// Each permit that lets `head` replace `cause` now, with the time until it ends. Requests take the
/// first, which spares them the evaluation of the rules; reports take all.
pub fn list_permits<'a, F>(
    head: &'a StoredHead<F>,
    cause: FallbackCause,
    conditions: FallbackConditions<'a>,
    policy: &Policy,
    now: Now,
) -> impl Iterator<Item = (FallbackPermit, Duration)> + use<'a, F> {
    use FallbackPermit::{LastResort, Stale};
    let is_stated = || head.is_stale_use_stated || (conditions.stale_limit)().is_stated;
    let needed = find_needed_permit(head, cause, conditions.client, is_stated);
    let may_be_stale =
        needed == Some(Stale) && !conditions.client.has_other_variant && !head.no_cache;
    let may_be_copy = needed.is_some() && !cause.is_transient() && head.may_be_last_resort();
    let mut stored_limit = head.stale_if_error;
    if cause == FallbackCause::Disconnected {
        stored_limit = stored_limit.max(head.stale_if_disconnected);
    }
    let stored_limit = stored_limit.get().min(policy.stale_max);
    let grant = move |permit, limit: Duration| {
        (!limit.is_zero()).then(|| (permit, head.time_left(limit, now)))
    };

    let error_page = (cause == FallbackCause::NeedsErrorPage).then_some((Stale, Duration::MAX));
    // A client may have requested the revalidation of a fresh response.
    let fresh = (may_be_stale && !conditions.may_miss_purges)
        .then(|| (Stale, head.time_left(Duration::ZERO, now)));
    let stored = grant(Stale, stored_limit).filter(|_| may_be_stale);
    let raised = move || may_be_stale.then(|| grant(Stale, (conditions.stale_limit)().length))?;
    let copy = move || may_be_copy.then(|| grant(LastResort, (conditions.last_resort)()))?;
    let all =
        [error_page, fresh, stored].into_iter().chain(once_with(raised)).chain(once_with(copy));
    all.flatten().filter(|(_, time_left)| !time_left.is_zero())
}

/// What a cached response is to a client: a row of the table in [`find_needed_permit`].
#[derive(Clone, Copy, Debug)]
enum CopyKind {
    /// It was a hit for this client until it expired, or its stale use is stated.
    Own,
    /// Like `Own`, for a user's data. An empty cart with 200 is worse than a 503.
    OwnDataOfUser,
    /// Data that the client would never get as a hit.
    DataOfOthers,
    DataForGuest,
    PageForGuest,
    PageForUser,
    /// A page without a TTL for a request that does not ask for HTML, such as a health check.
    UnaskedPageForGuest,
    UnaskedPageForUser,
    /// What a seed has kept [for an outage](crate::outage_copy).
    OutageCopyForGuest,
    OutageCopyForUser,
}

/// What `head` needs to replace `cause` for `client`, apart from its age. `LastResort`: only a rule
/// or a seed can allow it. `None`: the origin's answer is better, even if that is an error.
fn find_needed_permit<F>(
    head: &StoredHead<F>,
    cause: FallbackCause,
    client: FallbackClient,
    is_stated: impl Fn() -> bool,
) -> Option<FallbackPermit> {
    const YES: Option<FallbackPermit> = Some(FallbackPermit::Stale);
    const RULE: Option<FallbackPermit> = Some(FallbackPermit::LastResort);
    const NO: Option<FallbackPermit> = None;
    let has_no_answer = matches!(cause, FallbackCause::Disconnected | FallbackCause::Incomplete);
    if client.refuses_cache && !has_no_answer {
        return None;
    }
    if head.is_error() && !head.audience.includes(client.kind) {
        return None;
    }
    // Wait for a slow origin if it expects to see each request, or sends something else by now.
    let is_passed_by = client.is_script && head.is_only_for_navigations();
    if cause.is_transient() && (head.needs_own_fetch() || head.is_superseded || is_passed_by) {
        return None;
    }
    let [transient, disconnected, outage, unavailable, server_error] =
        match classify_copy(head, client, is_stated) {
            CopyKind::Own => [YES, YES, YES, YES, YES],
            CopyKind::OwnDataOfUser => [YES, YES, NO, NO, NO],
            CopyKind::DataOfOthers => [NO, NO, NO, NO, NO],
            CopyKind::DataForGuest => [NO, YES, RULE, RULE, RULE],
            CopyKind::PageForGuest => [NO, YES, YES, YES, RULE],
            CopyKind::PageForUser => [NO, YES, YES, RULE, NO],
            CopyKind::UnaskedPageForGuest => [NO, RULE, RULE, RULE, RULE],
            CopyKind::UnaskedPageForUser => [NO, RULE, RULE, RULE, NO],
            CopyKind::OutageCopyForGuest => [NO, RULE, RULE, RULE, RULE],
            CopyKind::OutageCopyForUser => [NO, RULE, RULE, NO, NO],
        };
    match cause {
        FallbackCause::Slow | FallbackCause::Incomplete => transient,
        FallbackCause::Disconnected => disconnected,
        FallbackCause::Outage => outage,
        FallbackCause::Unavailable => unavailable,
        FallbackCause::ServerError => server_error,
        FallbackCause::NeedsErrorPage => None, // it needs no permit
    }
}

fn classify_copy<F>(
    head: &StoredHead<F>,
    client: FallbackClient,
    is_stated: impl Fn() -> bool,
) -> CopyKind {
    let is_admitted = head.audience.includes(client.kind);
    let is_own = is_admitted && !client.has_other_variant;
    let is_guest = client.kind.is_guest();
    let is_data = head.kind == ContentKind::Other;
    let had_ttl = !head.needs_own_fetch();
    if head.is_outage_copy() {
        return match (is_guest, is_data && head.status.is_success()) {
            (true, _) => CopyKind::OutageCopyForGuest,
            (false, false) => CopyKind::OutageCopyForUser,
            (false, true) => CopyKind::DataOfOthers,
        };
    }
    // `is_stated` may evaluate rules, so it comes last.
    if is_own && (had_ttl && (is_guest || !is_data) || is_stated()) {
        return CopyKind::Own;
    }
    if is_data {
        return match (is_guest && is_admitted, is_own) {
            (true, _) => CopyKind::DataForGuest,
            (false, true) => CopyKind::OwnDataOfUser,
            (false, false) => CopyKind::DataOfOthers,
        };
    }
    let is_unasked = head.kind == ContentKind::Page && !had_ttl && !client.accepts_html;
    match (is_unasked, is_guest) {
        (false, true) => CopyKind::PageForGuest,
        (false, false) => CopyKind::PageForUser,
        (true, true) => CopyKind::UnaskedPageForGuest,
        (true, false) => CopyKind::UnaskedPageForUser,
    }
}

/// How long past its lifetime `head` could replace `cause`, had it arrived under `policy`.
/// `headers` are the origin's. Zero if that cannot be known.
pub fn compute_stale_limit<F>(
    head: &StoredHead<F>,
    headers: &HeaderMap,
    cause: FallbackCause,
    policy: &Policy,
) -> StaleLimit {
    let directives = EffectiveDirectives::from_headers(headers, policy).directives;
    let has_lost_directives = head.must_revalidate && !requires_revalidation(&directives);
    if head.no_cache || has_lost_directives {
        return StaleLimit::default();
    }
    let response = ResponseView { status: head.status, headers };
    let lifetime = Lifetime { length: head.lifetime.get(), source: head.lifetime_source };
    let limits = StaleLimits::new(&response, lifetime, &directives, policy);
    let length =
        if cause == FallbackCause::Disconnected { limits.if_disconnected } else { limits.if_error };
    StaleLimit { length, is_stated: limits.is_stated }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache_meta::LastResort;
    use crate::fixtures::{at, browser, headers, identify, secs, store};

    #[test]
    fn a_superseded_response_replaces_only_failures() {
        let policy = Policy::cdn();
        let mut head = store("Cache-Control: max-age=1", &policy).unwrap();
        let conditions = FallbackConditions {
            may_miss_purges: false,
            client: browser(),
            stale_limit: &StaleLimit::default,
            last_resort: &Duration::default,
        };
        for (is_superseded, want) in [(false, [true, true]), (true, [false, true])] {
            head.is_superseded = is_superseded;
            let got = [FallbackCause::Slow, FallbackCause::ServerError]
                .map(|cause| permit_fallback(&head, cause, conditions, &policy, at(5)).is_some());
            assert_eq!(got, want);
        }
    }

    #[test]
    fn responses_cover_failures_within_their_limits() {
        use FallbackCause::{Disconnected, ServerError, Slow};
        let (stale, copy) = (Some(FallbackPermit::Stale), Some(FallbackPermit::LastResort));
        let rows = [
            // Cache-Control, failure, purges may be missing, last_resort, second; permit
            ("max-age=10, stale-if-error=5", ServerError, false, 0, 14, stale),
            ("max-age=10, stale-if-error=5", Slow, true, 0, 14, stale),
            ("max-age=10, stale-if-error=5", Disconnected, false, 0, 15, None),
            ("max-age=10", ServerError, false, 0, 10, None), // profile rfc
            ("max-age=10", Disconnected, false, 0, 10, stale),
            ("max-age=10, must-revalidate", Disconnected, false, 0, 9, stale),
            ("max-age=10, must-revalidate", Disconnected, true, 0, 9, None),
            ("max-age=10, must-revalidate", Disconnected, false, 0, 10, None),
            ("max-age=10, must-revalidate", Disconnected, false, 5, 14, copy),
            ("max-age=10, must-revalidate", Disconnected, false, 5, 15, None),
            ("max-age=10, must-revalidate", Slow, false, 5, 14, None),
            ("no-cache, max-age=10, stale-if-error=5", ServerError, false, 0, 1, None),
            ("no-cache, max-age=10", ServerError, false, 5, 4, copy),
            ("no-cache, max-age=10", ServerError, false, 5, 5, None),
        ];
        let policy = Policy::rfc();
        for row @ (directives, failure, may_miss_purges, last_resort, second, want) in rows {
            let response = format!("Cache-Control: {directives}\nETag: \"a\"");
            let mut head = store(&response, &policy).unwrap();
            head.last_resort = LastResort::For(secs(1).into());
            let conditions = FallbackConditions {
                may_miss_purges,
                client: browser(),
                stale_limit: &StaleLimit::default,
                last_resort: &|| secs(last_resort),
            };
            let permit = permit_fallback(&head, failure, conditions, &policy, at(second));
            assert_eq!(permit, want, "{row:?}");
        }
    }

    #[test]
    fn a_copy_replaces_only_the_failures_that_are_worse() {
        use FallbackCause::{Disconnected, Outage, ServerError, Unavailable};
        let page = "Content-Type: text/html\nETag: \"a\"";
        let fresh_page = "Content-Type: text/html\nCache-Control: max-age=1";
        let script = "Content-Type: text/javascript\nETag: \"a\"";
        let file = "Content-Type: application/pdf\nLast-Modified: @-9000";
        let data = "Content-Type: application/json\nETag: \"a\"";
        let fresh_data = "Content-Type: application/json\nCache-Control: max-age=1";
        let stated = "Content-Type: application/json\nCache-Control: max-age=1, stale-if-error=99";
        let guest = "Accept: text/html";
        let user = "Accept: text/html\nCookie: id=1";
        let rows = [
            // no answer, 503 with an open breaker, 503, 500: by default, with `last_resort`, or never
            (fresh_page, guest, "yyyy"),
            (fresh_page, user, "yyyy"),
            (fresh_page, "Cache-Control: no-cache", "y---"),
            (page, guest, "yyyl"),
            (page, user, "yyl-"),
            (page, "Accept: */*", "llll"),
            (script, "Accept: */*", "yyyl"),
            (file, guest, "ylll"),
            (file, user, "----"),
            (data, guest, "llll"),
            (data, user, "----"),
            (fresh_data, guest, "yyyy"),
            (fresh_data, user, "y---"),
            (stated, user, "yyyy"),
        ];
        let policy = &Policy::cdn();
        for (response, request, want) in rows {
            let head = store(response, policy).unwrap();
            let sent = &headers(request);
            let conditions = FallbackConditions {
                may_miss_purges: false,
                client: FallbackClient::new(sent, &identify(sent), policy),
                stale_limit: &StaleLimit::default,
                last_resort: &|| secs(99),
            };
            let got =
                [Disconnected, Outage, Unavailable, ServerError].map(
                    |cause| match permit_fallback(&head, cause, conditions, policy, at(5)) {
                        Some(FallbackPermit::Stale) => 'y',
                        Some(FallbackPermit::LastResort) => 'l',
                        None => '-',
                    },
                );
            assert_eq!(String::from_iter(got), want, "{response} for {request}");
        }
    }
}
