//! Decides whether to serve a request from the cache or forward it (§4).
//!
//! Does no I/O: the caller passes the result of the cache lookup, and carries out the decision.
//!
//! # Invariants
//! - No response is served after its lifetime plus the longest stale use that [`crate::reusable`]
//!   allows, except as a [`crate::last_resort`].
//! - For a GET without `Cache-Control` and a fresh stored response, nothing is allocated.

use std::time::Duration;

use http::Method;
use http::header::CACHE_CONTROL;

use crate::audience::admits;
use crate::cache_control::RequestDirectives;
use crate::exchange::RequestView;
use crate::freshness::LifetimeSource;
use crate::identity::Credentials;
use crate::lookup::has_header;
use crate::policy::Policy;
use crate::reusable;
use crate::stored::StoredHead;
use crate::time::Now;

/// The result of a cache lookup. `S` is the caller's stored response.
#[derive(Clone, Debug)]
pub enum Lookup<S> {
    /// Nothing is stored under the key.
    UriMiss,
    /// Variants are stored, but [`reusable::select_variant`] chooses none of them.
    VaryMiss,
    /// The variant to use.
    Found(S),
}

/// The cache decision for a request. Includes the stored response `S` only if it may be used.
#[derive(Clone, Debug)]
pub enum Decision<S> {
    /// Serve from the cache.
    Serve {
        /// The stored response.
        stored: S,
        /// The response's current age, for `Age`.
        age: Duration,
        /// The remaining lifetime, for `Cache-Status`.
        ttl: i64,
        /// The background revalidation to start, if any (RFC 5861 §3).
        revalidate: Option<Forward<S>>,
    },
    /// Send the request upstream.
    Forward(Forward<S>),
    /// 504: the client accepts only a stored response (`only-if-cached`, §5.2.1.7).
    Unsatisfiable,
}

/// How to send a request upstream.
#[derive(Clone, Debug)]
pub struct Forward<S> {
    /// Why the stored response does not suffice.
    pub reason: Fwd,
    /// The stored response to validate, if it has validators.
    pub validate: Option<S>,
    /// The stored response that [`crate::fallback`] may allow if the fetch fails.
    pub stale: Option<S>,
    /// The response may be stored, and the fetch shared with other requests.
    pub store: bool,
}

impl<S> Forward<S> {
    /// Whether a response is stored, but only for other clients.
    pub fn is_for_others(&self) -> bool {
        self.reason == Fwd::ForOthers
    }

    /// `stale`, if it may also replace a response that has not failed.
    pub fn find_own_stale(&self) -> Option<&S> {
        self.stale.as_ref().filter(|_| !self.is_for_others())
    }
}

/// Why a request was forwarded (RFC 9211 §2.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fwd {
    /// The site does not cache this request.
    Bypass,
    /// The method requires it.
    Method,
    /// Nothing stored under the URI.
    UriMiss,
    /// Nothing stored that `Vary` selects.
    VaryMiss,
    /// The stored response is not for this client: see [`crate::audience`] and
    /// [`crate::script_request`]. Its token is `miss`.
    ForOthers,
    /// The request's directives require it.
    Request,
    /// The stored response is stale, or needs validation.
    Stale,
    /// The stored part does not contain the requested range.
    Partial,
}

impl Fwd {
    /// The token of RFC 9211, for `Cache-Status`, the metric label and the log.
    pub fn token(self) -> &'static str {
        match self {
            Self::Bypass => "bypass",
            Self::Method => "method",
            Self::UriMiss => "uri-miss",
            Self::VaryMiss => "vary-miss",
            Self::ForOthers => "miss",
            Self::Request => "request",
            Self::Stale => "stale",
            Self::Partial => "partial",
        }
    }
}

/// Decides what to do with `request`, given the result of the cache lookup.
pub fn decide<F, S: AsRef<StoredHead<F>> + Clone>(
    request: &RequestView<'_>,
    lookup: Lookup<S>,
    policy: &Policy,
    now: Now,
) -> Decision<S> {
    decide_with(check_reuse, request, lookup, policy, now)
}

/// Like [`decide`], for a cache that may have missed purges: every stored response is validated
/// before use.
pub fn decide_with_validation<F, S: AsRef<StoredHead<F>> + Clone>(
    request: &RequestView<'_>,
    lookup: Lookup<S>,
    policy: &Policy,
    now: Now,
) -> Decision<S> {
    decide_with(require_validation, request, lookup, policy, now)
}

/// Replaces `decision` if it would use a response that is not for `client`. Such a client does not
/// revalidate it either: the origin may send the same validator with another body.
#[inline]
pub fn check_audience<F, S: AsRef<StoredHead<F>> + Clone>(
    decision: Decision<S>,
    request: &RequestView<'_>,
    client: &impl Credentials,
    policy: &Policy,
) -> Decision<S> {
    let (stored, stale) = match &decision {
        Decision::Serve { stored, .. } => (stored, Some(stored)),
        Decision::Forward(Forward { validate: Some(stored), stale, .. })
        | Decision::Forward(Forward { stale: stale @ Some(stored), .. }) => {
            (stored, stale.as_ref())
        }
        Decision::Forward(_) | Decision::Unsatisfiable => return decision,
    };
    let is_passed_by = stored.as_ref().is_passed_by(request.headers);
    // Do not revalidate a guest's image for a user: only the user's own request shows that the
    // origin sends it another.
    let has_lost_proof = matches!(decision, Decision::Forward(_))
        && stored.as_ref().is_guessed_media()
        && !client.is_guest(policy);
    if !is_passed_by && !has_lost_proof && admits(stored.as_ref(), client, policy) {
        return decision;
    }
    // A guest's page may be better than an error, but a guest's error is not.
    let stale = stale.filter(|stale| !stale.as_ref().is_error());
    let directives = ClientDirectives::new(request, policy);
    let store = *request.method == Method::GET && !directives.obeyed.no_store && !is_passed_by;
    directives.forward(Forward {
        reason: Fwd::ForOthers,
        validate: None,
        stale: stale.cloned(),
        store,
    })
}

fn decide_with<F, S: AsRef<StoredHead<F>> + Clone>(
    check_reuse: impl FnOnce(&StoredHead<F>, &RequestDirectives, &Policy, Now) -> Reuse,
    request: &RequestView<'_>,
    lookup: Lookup<S>,
    policy: &Policy,
    now: Now,
) -> Decision<S> {
    let client = ClientDirectives::new(request, policy);
    let is_get = *request.method == Method::GET;
    let store = is_get && !client.obeyed.no_store; // only a GET returns a body to store
    if !is_get && *request.method != Method::HEAD {
        return client.forward(Forward { reason: Fwd::Method, validate: None, stale: None, store });
    }
    let stored = match lookup {
        Lookup::Found(stored) => stored,
        Lookup::UriMiss => {
            return client.forward(Forward {
                reason: Fwd::UriMiss,
                validate: None,
                stale: None,
                store,
            });
        }
        Lookup::VaryMiss => {
            return client.forward(Forward {
                reason: Fwd::VaryMiss,
                validate: None,
                stale: None,
                store,
            });
        }
    };
    let head = stored.as_ref();
    // A heuristic lifetime is only a guess, so a client may request revalidation.
    let is_heuristic = head.lifetime_source == LifetimeSource::Heuristic;
    let directives = if is_heuristic { client.for_heuristic } else { client.obeyed };
    let reuse = check_reuse(head, &directives, policy, now);
    let forward = |reason| Forward {
        reason,
        validate: (!head.validators.is_empty()).then(|| stored.clone()),
        stale: ((!head.no_cache || head.has_last_resort()) && !client.obeyed.no_cache)
            .then(|| stored.clone()),
        store,
    };
    let revalidate = match reuse {
        Reuse::Yes => None,
        Reuse::WhileRevalidate => Some(forward(Fwd::Stale)),
        Reuse::No(_) if head.is_last_resort_only() => return client.forward(forward(Fwd::UriMiss)),
        Reuse::No(reason) => return client.forward(forward(reason)),
    };
    let age = head.current_age(now);
    let ttl = head.ttl_at(age);
    Decision::Serve { age, ttl, revalidate, stored }
}

#[derive(Default)]
struct ClientDirectives {
    /// The directives that the site obeys.
    obeyed: RequestDirectives,
    /// The directives that the site obeys for responses with a heuristic lifetime.
    for_heuristic: RequestDirectives,
    /// Always obeyed.
    only_if_cached: bool,
}

impl ClientDirectives {
    fn new(request: &RequestView<'_>, policy: &Policy) -> Self {
        if !policy.honour_client_directives && !has_header(request.headers, &CACHE_CONTROL) {
            return Self::default();
        }
        let parsed = RequestDirectives::from_headers(request.headers);
        let only_if_cached = parsed.only_if_cached;
        if policy.honour_client_directives {
            return Self { obeyed: parsed, for_heuristic: parsed, only_if_cached };
        }
        let RequestDirectives { no_cache, max_age, .. } = parsed;
        let for_heuristic = RequestDirectives { no_cache, max_age, ..RequestDirectives::default() };
        Self { for_heuristic, only_if_cached, ..Self::default() }
    }

    fn forward<S>(&self, forward: Forward<S>) -> Decision<S> {
        if self.only_if_cached { Decision::Unsatisfiable } else { Decision::Forward(forward) }
    }
}

enum Reuse {
    Yes,
    WhileRevalidate,
    No(Fwd),
}

/// Requires validation even of fresh responses.
fn require_validation<F>(
    head: &StoredHead<F>,
    directives: &RequestDirectives,
    policy: &Policy,
    now: Now,
) -> Reuse {
    match check_reuse(head, directives, policy, now) {
        Reuse::Yes | Reuse::WhileRevalidate => Reuse::No(Fwd::Stale),
        Reuse::No(reason) => Reuse::No(reason),
    }
}

fn check_reuse<F>(
    head: &StoredHead<F>,
    directives: &RequestDirectives,
    policy: &Policy,
    now: Now,
) -> Reuse {
    if directives.no_cache {
        return Reuse::No(Fwd::Request);
    }
    let age = head.current_age(now);
    if reusable::may_serve_fresh_at(head, age) {
        // RFC 8246 §2: an immutable response is not validated, unless `no-cache` demands it.
        let too_old = directives.max_age.is_some_and(|limit| age > limit) && !head.immutable;
        let left = head.lifetime.get().saturating_sub(age);
        let too_short = directives.min_fresh.is_some_and(|needed| left < needed);
        return if too_old || too_short { Reuse::No(Fwd::Request) } else { Reuse::Yes };
    }
    // §5.2.1.1: a client that sends max-age or min-fresh accepts stale responses only with
    // max-stale.
    let too_old = directives.max_age.is_some_and(|limit| age > limit);
    let max_stale = directives.max_stale.filter(|_| !too_old && directives.min_fresh.is_none());
    if max_stale.is_some_and(|limit| reusable::may_serve_max_stale(head, limit, policy, now)) {
        return Reuse::Yes;
    }
    let needs_fresh = directives.max_age.is_some() || directives.min_fresh.is_some();
    if !needs_fresh && reusable::may_serve_while_revalidate(head, policy, now) {
        return Reuse::WhileRevalidate;
    }
    Reuse::No(Fwd::Stale)
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;
    use crate::fixtures::{at, headers, store};

    fn found(response: &str, policy: &Policy) -> Lookup<StoredHead> {
        Lookup::Found(store(response, policy).unwrap())
    }

    /// The decision in short: `serve`, `serve+revalidate`, `504`, or the token of `fwd` with flags
    /// (`v` has validators, `s` has a stale fallback, `+` may be stored).
    fn words(decision: &Decision<StoredHead>) -> String {
        let forward = |forward: &Forward<StoredHead>| {
            let mark = |set: bool, mark| if set { mark } else { "" };
            let (validate, stale) = (forward.validate.is_some(), forward.stale.is_some());
            let marks = [mark(validate, "v"), mark(stale, "s"), mark(forward.store, "+")];
            format!("{} {}", forward.reason.token(), marks.concat())
        };
        match decision {
            Decision::Serve { revalidate: None, .. } => "serve".into(),
            Decision::Serve { revalidate: Some(f), .. } => format!("serve, {}", forward(f)),
            Decision::Forward(f) => forward(f),
            Decision::Unsatisfiable => "504".into(),
        }
    }

    fn decided(request: &str, response: &str, second: u64, policy: &Policy) -> String {
        let fields = headers(request);
        let view = RequestView { method: &Method::GET, headers: &fields };
        words(&decide(&view, found(response, policy), policy, at(second)))
    }

    #[test]
    fn serves_fresh_and_forwards_stale_responses() {
        let rows = [
            // response, second, decision
            ("Cache-Control: max-age=60", 0, "serve"),
            ("Cache-Control: max-age=60", 59, "serve"),
            ("Cache-Control: max-age=60", 60, "stale s+"),
            ("Cache-Control: max-age=60\nETag: \"a\"", 60, "stale vs+"),
            ("Cache-Control: max-age=60\nAge: 60", 0, "stale s+"),
            ("Cache-Control: max-age=60\nDate: @-60", 0, "stale s+"),
            ("Cache-Control: no-cache, max-age=60\nETag: \"a\"", 0, "stale v+"),
            ("Last-Modified: @-1000\nContent-Type: text/css", 99, "serve"),
            ("Last-Modified: @-1000\nContent-Type: text/css", 100, "stale vs+"),
            ("Last-Modified: @-1000\nContent-Type: text/html", 0, "stale vs+"),
            ("ETag: \"a\"", 0, "stale vs+"),
            ("Cache-Control: max-age=9, stale-while-revalidate=5", 9, "serve, stale s+"),
            ("Cache-Control: max-age=9, stale-while-revalidate=5", 14, "stale s+"),
            ("Cache-Control: max-age=0, stale-while-revalidate=5", 0, "serve, stale s+"),
            (
                "Cache-Control: max-age=9, stale-while-revalidate=5, no-cache\nETag: \"a\"",
                9,
                "stale v+",
            ),
        ];
        for (response, second, want) in rows {
            let got = decided("", response, second, &Policy::cdn());
            assert_eq!(got, want, "{response:?} at {second}");
        }
    }

    #[test]
    fn a_guessed_lifetime_yields_to_a_client_that_wants_to_know() {
        let guessed = "Last-Modified: @-1000\nContent-Type: text/css";
        let stated = "Cache-Control: max-age=100";
        let rows = [
            ("Cache-Control: no-cache", guessed, "request vs+"),
            ("Cache-Control: max-age=0", guessed, "request vs+"), // a reload
            ("Cache-Control: max-age=60", guessed, "serve"),
            ("Cache-Control: no-store", guessed, "serve"),
            ("Cache-Control: no-cache", stated, "serve"),
            ("Cache-Control: max-age=0", stated, "serve"),
        ];
        for (request, response, want) in rows {
            assert_eq!(decided(request, response, 1, &Policy::cdn()), want, "{request} {response}");
        }
    }

    #[test]
    fn doubting_validates_first_and_keeps_the_fallback() {
        let rows = [
            // request, response, second, decision
            ("", "Cache-Control: max-age=60\nETag: \"a\"", 0, "stale vs+"),
            ("", "Cache-Control: max-age=60", 0, "stale s+"),
            ("", "Cache-Control: max-age=9, stale-while-revalidate=5\nETag: \"a\"", 9, "stale vs+"),
            ("", "Cache-Control: max-age=60, immutable\nETag: \"a\"", 0, "stale vs+"),
            ("", "Cache-Control: no-cache, max-age=60\nETag: \"a\"", 0, "stale v+"),
            ("Cache-Control: only-if-cached", "Cache-Control: max-age=60", 0, "504"),
            ("Cache-Control: max-stale", "Cache-Control: max-age=60\nETag: \"a\"", 70, "stale vs+"),
            ("Cache-Control: no-cache", "Cache-Control: max-age=60\nETag: \"a\"", 0, "request v+"),
        ];
        let policy = Policy { honour_client_directives: true, ..Policy::cdn() };
        for (request, response, second, want) in rows {
            let fields = headers(request);
            let view = RequestView { method: &Method::GET, headers: &fields };
            let decision =
                decide_with_validation(&view, found(response, &policy), &policy, at(second));
            assert_eq!(words(&decision), want, "{request:?} {response:?} at {second}");
        }
        let fields = HeaderMap::new();
        let view = RequestView { method: &Method::HEAD, headers: &fields };
        let lookup = found("Cache-Control: max-age=60", &policy);
        assert_eq!(words(&decide_with_validation(&view, lookup, &policy, at(0))), "stale s");
    }

    #[test]
    fn serves_with_age_and_remaining_lifetime() {
        let fields = HeaderMap::new();
        let view = RequestView { method: &Method::HEAD, headers: &fields };
        let lookup = found("Cache-Control: max-age=60\nAge: 7", &Policy::cdn());
        match decide(&view, lookup, &Policy::cdn(), at(12)) {
            Decision::Serve { age, ttl, .. } => assert_eq!((age.as_secs(), ttl), (19, 41)),
            other @ (Decision::Forward(_) | Decision::Unsatisfiable) => panic!("{other:?}"),
        }
    }

    #[test]
    fn stores_only_answers_to_get() {
        let rows = [
            ("GET", Lookup::UriMiss, "uri-miss +"),
            ("HEAD", Lookup::UriMiss, "uri-miss "),
            ("GET", Lookup::VaryMiss, "vary-miss +"),
            ("POST", Lookup::UriMiss, "method "),
            ("POST", found("Cache-Control: max-age=60", &Policy::cdn()), "method "),
            ("FOO", Lookup::VaryMiss, "method "),
            ("HEAD", found("Cache-Control: max-age=60", &Policy::cdn()), "serve"),
        ];
        for (method, lookup, want) in rows {
            let method = Method::from_bytes(method.as_bytes()).unwrap();
            let fields = HeaderMap::new();
            let view = RequestView { method: &method, headers: &fields };
            let got = words(&decide(&view, lookup, &Policy::cdn(), at(0)));
            assert_eq!(got, want, "{method}");
        }
    }

    #[test]
    fn obeys_client_directives_only_if_the_site_does() {
        let fresh = "Cache-Control: max-age=60\nETag: \"a\"";
        let rows = [
            // request, second, where clients are not obeyed, where they are
            ("", 10, "serve", "serve"),
            ("Cache-Control: only-if-cached", 10, "serve", "serve"),
            ("Cache-Control: only-if-cached", 60, "504", "504"),
            ("Cache-Control: no-cache", 10, "serve", "request v+"),
            ("Pragma: no-cache", 10, "serve", "request v+"),
            ("Cache-Control: no-cache, only-if-cached", 10, "serve", "504"),
            ("Cache-Control: no-store", 10, "serve", "serve"),
            ("Cache-Control: no-store", 60, "stale vs+", "stale vs"),
            ("Cache-Control: max-age=10", 10, "serve", "serve"),
            ("Cache-Control: max-age=9", 10, "serve", "request vs+"),
            ("Cache-Control: max-age=x", 10, "serve", "request vs+"),
            ("Cache-Control: min-fresh=50", 10, "serve", "serve"),
            ("Cache-Control: min-fresh=51", 10, "serve", "request vs+"),
            ("Cache-Control: max-stale=5", 64, "stale vs+", "serve"),
            ("Cache-Control: max-stale=5", 65, "stale vs+", "stale vs+"),
            ("Cache-Control: max-stale", 3600, "stale vs+", "serve"),
            ("Cache-Control: max-stale=5, max-age=1", 62, "stale vs+", "stale vs+"),
            ("Cache-Control: max-stale=5, max-age=62", 62, "stale vs+", "serve"),
            ("Cache-Control: max-stale=5, min-fresh=1", 62, "stale vs+", "stale vs+"),
        ];
        let deaf = Policy::cdn();
        let obeying = Policy { honour_client_directives: true, ..Policy::cdn() };
        for (request, second, ignored, received) in rows {
            assert_eq!(decided(request, fresh, second, &deaf), ignored, "{request:?} at {second}");
            assert_eq!(
                decided(request, fresh, second, &obeying),
                received,
                "{request:?} at {second}"
            );
        }
    }

    #[test]
    fn only_if_cached_never_forwards() {
        let fields = headers("Cache-Control: only-if-cached");
        for (method, lookup) in [
            (Method::GET, Lookup::UriMiss),
            (Method::GET, Lookup::VaryMiss),
            (Method::HEAD, Lookup::<StoredHead>::UriMiss),
            (Method::POST, Lookup::UriMiss),
        ] {
            let view = RequestView { method: &method, headers: &fields };
            assert_eq!(words(&decide(&view, lookup, &Policy::rfc(), at(0))), "504", "{method}");
        }
    }

    #[test]
    fn max_stale_does_not_skip_validation() {
        let policy = Policy { honour_client_directives: true, ..Policy::cdn() };
        let response = "Cache-Control: no-cache, max-age=9\nETag: \"a\"";
        for second in [0, 9, 20] {
            let got = decided("Cache-Control: max-stale", response, second, &policy);
            assert_eq!(got, "stale v+", "at {second}");
        }
    }

    #[test]
    fn immutable_skips_validation_except_for_no_cache() {
        let policy = Policy { honour_client_directives: true, ..Policy::cdn() };
        let immutable = "Cache-Control: max-age=60, immutable\nETag: \"a\"";
        let rows = [
            ("Cache-Control: max-age=0", 10, "serve"), // RFC 8246 §2
            ("Cache-Control: no-cache", 10, "request v+"),
            ("Cache-Control: max-age=0", 60, "stale vs+"), // no longer fresh
        ];
        for (request, second, want) in rows {
            assert_eq!(decided(request, immutable, second, &policy), want, "{request:?}");
        }
    }

    #[test]
    fn picky_clients_get_nothing_stale() {
        let policy = Policy { honour_client_directives: true, ..Policy::cdn() };
        let response = "Cache-Control: max-age=9, stale-while-revalidate=5";
        for request in ["Cache-Control: max-age=60", "Cache-Control: min-fresh=0"] {
            assert_eq!(decided(request, response, 10, &policy), "stale s+", "{request:?}");
        }
    }
}
