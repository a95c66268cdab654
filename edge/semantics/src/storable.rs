//! The storage rules of RFC 9111 §3, and why a response fails them. They are one input of
//! [`crate::verdict::judge`], which decides whether a response is cached.
//!
//! For a shared cache that stores complete responses to GET, and serves HEAD from them.

use std::fmt;

use http::header::SET_COOKIE;
use http::{HeaderMap, HeaderName, StatusCode};

use crate::cache_control::{CacheControl, RequestDirectives};
use crate::exchange::ResponseView;
use crate::lookup::has_header;
use crate::policy::Policy;

/// Why a response is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NotStored {
    /// A site rule forbids it.
    Rule,
    /// The request was not a GET.
    Method,
    /// The status is not final, is 304, or needs a stated lifetime.
    Status,
    /// A part of a representation (206).
    Partial,
    /// `must-understand`, with a status that this cache does not implement (§5.2.2.3).
    MustUnderstand,
    /// `no-store` in the response.
    NoStore,
    /// `no-store` in the request, where the site obeys it.
    RequestNoStore,
    /// `private` (§5.2.2.7).
    Private,
    /// The request had `Authorization`, and the response (§3.5) or the site does not allow sharing.
    Authorization,
    /// The request had a cookie that may make the response personal, and no TTL is stated.
    Cookie,
    /// Like `Cookie`, for another header with credentials, such as `X-Api-Key`, or a token in the URL.
    IdentityHeader,
    /// A coding that the cache key does not distinguish.
    Coding,
    /// An error that a single request caused, where the site does not store these.
    RequestError,
    /// `Set-Cookie`, where the site does not store it.
    SetCookie,
    /// `Vary: *`: no request would ever match.
    VaryAny,
    /// The response varies by a request header that the edge sets itself.
    VaryByEdge,
    /// HTML without a stated TTL that a script has requested. It may be only a part of the page.
    Script,
    /// An owner or a shield has marked it for one client, or its request could share no fetch.
    NotShared,
    /// No lifetime, no basis for a heuristic, and no validator.
    NoLifetime,
    /// Needs validation before reuse, but has no validator.
    NoValidator,
    /// It has no TTL, the origin has refused a client nearby, and the stranger has not got it.
    Restricted,
    /// The body exceeds `cache.max_body` or `cache.in_flight`.
    MaxBody,
    /// No memory is available for the body now (`cache.in_flight`, `memory.limit`).
    NoMemory,
    /// It is an error, and a cached response can be served instead.
    ServerError,
    /// It came through a shield that did not report which purges it had applied.
    UnknownAge,
    /// It is a shield's last-resort copy.
    LastResort,
    /// The body was cut off.
    Incomplete,
}

/// A group of reasons that have the same remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A TTL or `last_resort` would cache the response.
    NoTtl,
    Status,
    /// A guest's response may be cached.
    Credentials,
    SetCookie,
    /// The next transfer may succeed.
    Transfer,
    /// The response was not the origin's current one.
    Upstream,
    /// No seed and no advice helps.
    Other,
}

impl NotStored {
    /// The token for `Cache-Status`, the metric label and the log.
    pub fn token(self) -> &'static str {
        match self {
            Self::Rule => "rule",
            Self::Method => "method",
            Self::Status => "status",
            Self::Partial => "partial",
            Self::MustUnderstand => "must-understand",
            Self::NoStore => "no-store",
            Self::RequestNoStore => "request-no-store",
            Self::Private => "private",
            Self::Authorization => "authorization",
            Self::Cookie => "cookie",
            Self::IdentityHeader => "identity-header",
            Self::Coding => "coding",
            Self::RequestError => "provoked",
            Self::SetCookie => "set-cookie",
            Self::VaryAny => "vary-any",
            Self::VaryByEdge => "vary-by-edge",
            Self::Script => "script",
            Self::NotShared => "not-shared",
            Self::NoLifetime => "no-lifetime",
            Self::NoValidator => "no-validator",
            Self::Restricted => "restricted",
            Self::MaxBody => "max-body",
            Self::NoMemory => "no-room",
            Self::ServerError => "server-error",
            Self::UnknownAge => "unknown-fill",
            Self::LastResort => "last-resort",
            Self::Incomplete => "incomplete",
        }
    }

    /// What the reason says about the next response for the URL.
    pub fn classify(self) -> Obstacle {
        match self {
            Self::NoLifetime | Self::NoValidator => Obstacle::NoTtl,
            Self::Status => Obstacle::Status,
            Self::Cookie | Self::IdentityHeader => Obstacle::Credentials,
            Self::SetCookie => Obstacle::SetCookie,
            Self::NoMemory | Self::Incomplete => Obstacle::Transfer,
            Self::ServerError | Self::UnknownAge | Self::LastResort => Obstacle::Upstream,
            Self::Rule
            | Self::Method
            | Self::Partial
            | Self::MustUnderstand
            | Self::NoStore
            | Self::RequestNoStore
            | Self::Private
            | Self::Authorization
            | Self::Coding
            | Self::RequestError
            | Self::VaryAny
            | Self::VaryByEdge
            | Self::Script
            | Self::NotShared
            | Self::Restricted
            | Self::MaxBody => Obstacle::Other,
        }
    }
}

impl fmt::Display for NotStored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.token())
    }
}

impl std::error::Error for NotStored {}

/// Checks everything that forbids storing `response`, except its lifetime. `directives` are the
/// effective directives, and `authorized` is whether §3.5 applies.
pub(crate) fn check_storable(
    request: &HeaderMap,
    authorized: bool,
    response: &ResponseView<'_>,
    directives: &CacheControl,
    policy: &Policy,
) -> Result<(), NotStored> {
    if policy.overrides.bypass {
        return Err(NotStored::Rule);
    }
    if policy.honour_client_directives && RequestDirectives::from_headers(request).no_store {
        return Err(NotStored::RequestNoStore);
    }
    match response.status {
        StatusCode::PARTIAL_CONTENT => return Err(NotStored::Partial),
        StatusCode::NOT_MODIFIED => return Err(NotStored::Status),
        status if status.as_u16() < 200 || status.as_u16() > 599 => {
            return Err(NotStored::Status);
        }
        status
            if is_request_error(status)
                && !policy.store_request_errors
                && policy.negative.lifetime(status).is_none() =>
        {
            return Err(NotStored::RequestError);
        }
        _ => {}
    }
    check_directives(directives, response.status, authorized)?;
    let sets_cookie =
        has_header(response.headers, &SET_COOKIE) && !is_withheld(&SET_COOKIE, directives);
    if sets_cookie && !policy.store_set_cookie {
        return Err(NotStored::SetCookie);
    }
    Ok(())
}

/// Whether the directives keep a response from all shared caches.
pub(crate) fn is_private(directives: &CacheControl, status: StatusCode) -> bool {
    matches!(
        check_directives(directives, status, false),
        Err(NotStored::NoStore | NotStored::Private)
    )
}

/// Checks the directives; `authorized` is whether the request had `Authorization`.
pub(crate) fn check_directives(
    directives: &CacheControl,
    status: StatusCode,
    authorized: bool,
) -> Result<(), NotStored> {
    let understood = is_understood(status);
    match () {
        () if directives.must_understand && !understood => Err(NotStored::MustUnderstand),
        // §5.2.2.3: a cache that implements the status ignores the no-store meant for others.
        () if directives.no_store && !directives.must_understand => Err(NotStored::NoStore),
        () if directives.private.is_unqualified() => Err(NotStored::Private),
        () if authorized && !directives.shareable => Err(NotStored::Authorization),
        () => Ok(()),
    }
}

/// Whether the error depends on the headers, body or speed of a single request. Errors about the
/// target (404, 410, 414), the method (405, 501) or permissions (401, 403) do not.
fn is_request_error(status: StatusCode) -> bool {
    matches!(
        status.as_u16(),
        400 | 408 | 411..=413 | 415..=417 | 421 | 422 | 425 | 426 | 428 | 429 | 431
    )
}

/// Whether `no-cache="..."` or `private="..."` names the header, which is then not stored.
fn is_withheld(name: &HeaderName, directives: &CacheControl) -> bool {
    directives.no_cache.headers().contains(name) || directives.private.headers().contains(name)
}

/// Final statuses of RFC 9110 §15 and later RFCs whose caching requirements are implemented.
fn is_understood(status: StatusCode) -> bool {
    matches!(
        status.as_u16(),
        200..=205 | 300..=303 | 305 | 307 | 308 | 400..=417 | 421 | 422 | 426 | 428 | 429 | 431
            | 451 | 500..=505 | 511
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{secs, store, store_for};
    use crate::policy::NegativeTtls;
    use crate::stored::StoredHead;

    fn why(outcome: Result<StoredHead, NotStored>) -> Result<(), NotStored> {
        outcome.map(|_head| ())
    }

    #[test]
    fn prohibitions_count_before_lifetimes() {
        use NotStored::{
            MustUnderstand, NoLifetime, NoStore, NoValidator, Private, SetCookie, VaryAny,
        };
        let rows = [
            // response, in `cdn`, in `rfc`
            ("Cache-Control: max-age=60", Ok(()), Ok(())),
            ("Cache-Control: no-store, max-age=60", Err(NoStore), Err(NoStore)),
            ("Cache-Control: private, max-age=60", Err(Private), Err(Private)),
            ("Cache-Control: private=\"x\", max-age=60", Ok(()), Ok(())), // §5.2.2.7
            ("Cache-Control: no-store, must-understand, max-age=60", Ok(()), Ok(())),
            ("Cache-Control: max-age=60\nSet-Cookie: a=1", Err(SetCookie), Ok(())), // §7.3
            ("Cache-Control: max-age=60, no-cache=\"set-cookie\"\nSet-Cookie: a", Ok(()), Ok(())),
            ("Cache-Control: max-age=60, private=\"Set-Cookie\"\nSet-Cookie: a", Ok(()), Ok(())),
            ("Cache-Control: max-age=60\nVary: *", Err(VaryAny), Err(VaryAny)),
            ("Expires: @60", Ok(()), Ok(())),
            ("Last-Modified: @-60", Ok(()), Ok(())),
            ("ETag: \"a\"", Ok(()), Ok(())),
            ("", Err(NoLifetime), Err(NoLifetime)),
            ("Cache-Control: public", Err(NoLifetime), Err(NoLifetime)),
            // Useful only after validation:
            ("Cache-Control: no-cache\nETag: \"a\"", Ok(()), Ok(())),
            ("Cache-Control: max-age=0\nETag: \"a\"", Ok(()), Ok(())),
            ("Cache-Control: no-cache", Err(NoValidator), Err(NoValidator)),
            ("Cache-Control: no-cache, max-age=60", Err(NoValidator), Err(NoValidator)),
            ("Cache-Control: max-age=0, must-revalidate", Err(NoValidator), Err(NoValidator)),
            ("Cache-Control: s-maxage=0", Err(NoValidator), Err(NoValidator)),
            // Useful only while upstream is unreachable:
            ("Cache-Control: max-age=0", Ok(()), Ok(())),
        ];
        for (response, cdn, rfc) in rows {
            assert_eq!(why(store(response, &Policy::cdn())), cdn, "cdn {response:?}");
            assert_eq!(why(store(response, &Policy::rfc())), rfc, "rfc {response:?}");
        }
        let unknown = "Cache-Control: must-understand, no-store, max-age=60";
        let outcome = store_for("", 599, unknown, &Policy::rfc());
        assert_eq!(why(outcome), Err(MustUnderstand));
    }

    #[test]
    fn cdn_profile_does_not_store_provoked_errors() {
        for status in [400, 408, 411, 413, 415, 416, 417, 421, 426, 428, 429, 431] {
            let outcome = store_for("", status, "Cache-Control: max-age=60", &Policy::cdn());
            assert_eq!(why(outcome), Err(NotStored::RequestError), "{status}");
            let outcome = store_for("", status, "Cache-Control: max-age=60", &Policy::rfc());
            assert_eq!(why(outcome), Ok(()), "{status}: RFC 9111 §3 allows it");
        }
        for status in [403, 404, 405, 410, 414, 451, 500, 501, 503] {
            let outcome = store_for("", status, "Cache-Control: max-age=60", &Policy::cdn());
            assert_eq!(why(outcome), Ok(()), "{status}");
        }
    }

    #[test]
    fn other_statuses_need_a_stated_lifetime() {
        let rows = [
            // status, with max-age, with Last-Modified only, with Last-Modified and public
            (200, Ok(()), Ok(()), Ok(())),
            (404, Ok(()), Ok(()), Ok(())),
            (302, Ok(()), Err(NotStored::Status), Ok(())),
            (503, Ok(()), Err(NotStored::Status), Ok(())),
            (299, Ok(()), Err(NotStored::Status), Ok(())), // unknown: §3 does not ask for more
            (599, Ok(()), Err(NotStored::Status), Ok(())),
            (206, Err(NotStored::Partial), Err(NotStored::Partial), Err(NotStored::Partial)),
            (304, Err(NotStored::Status), Err(NotStored::Status), Err(NotStored::Status)),
            (100, Err(NotStored::Status), Err(NotStored::Status), Err(NotStored::Status)),
            (103, Err(NotStored::Status), Err(NotStored::Status), Err(NotStored::Status)),
            (600, Err(NotStored::Status), Err(NotStored::Status), Err(NotStored::Status)),
            (999, Err(NotStored::Status), Err(NotStored::Status), Err(NotStored::Status)),
        ];
        for (status, stated, modified, public) in rows {
            for policy in [Policy::cdn(), Policy::rfc()] {
                let policy = Policy { guess_only_assets: false, ..policy };
                let outcome = |response| why(store_for("", status, response, &policy));
                assert_eq!(outcome("Cache-Control: max-age=60"), stated, "{status}");
                assert_eq!(outcome("Last-Modified: @-600"), modified, "{status}");
                let marked = "Last-Modified: @-600\nCache-Control: public";
                assert_eq!(outcome(marked), public, "{status}");
            }
        }
    }

    #[test]
    fn authorized_responses_need_permission_to_be_shared() {
        let rows = [
            ("Cache-Control: max-age=60", Err(NotStored::Authorization)),
            ("Cache-Control: max-age=60, proxy-revalidate", Err(NotStored::Authorization)),
            ("Cache-Control: max-age=60, public", Ok(())),
            ("Cache-Control: max-age=60, must-revalidate", Ok(())),
            ("Cache-Control: s-maxage=60", Ok(())),
            ("Cache-Control: foo must-revalidate, max-age=60", Err(NotStored::Authorization)),
            ("Cache-Control: foo s-maxage=60, max-age=60", Err(NotStored::Authorization)),
            ("Cache-Control: public, private, max-age=60", Err(NotStored::Private)),
            ("CDN-Cache-Control: max-age=60, public", Ok(())),
            ("CDN-Cache-Control: max-age=60\nCache-Control: public", Err(NotStored::Authorization)),
        ];
        for (response, want) in rows {
            let outcome = store_for("Authorization: Basic eA==", 200, response, &Policy::rfc());
            assert_eq!(why(outcome), want, "{response:?}");
        }
    }

    #[test]
    fn request_no_store_counts_if_the_site_obeys_clients() {
        let request = "Cache-Control: no-store";
        let obeying = Policy { honour_client_directives: true, ..Policy::cdn() };
        let outcome =
            |policy: &Policy| why(store_for(request, 200, "Cache-Control: max-age=60", policy));
        assert_eq!(outcome(&Policy::cdn()), Ok(()));
        assert_eq!(outcome(&obeying), Err(NotStored::RequestNoStore));
    }

    #[test]
    fn site_lifetimes_apply_to_errors_without_their_own() {
        use NotStored::{Authorization, NoStore, NoValidator, Private, SetCookie, Status};
        let rows = [
            // status, response, in `cdn`, in `rfc`
            (503, "", Ok(1), Err(Status)),
            (404, "", Ok(3), Err(NotStored::NoLifetime)),
            (404, "Last-Modified: @-600", Err(Status), Ok(60)), // a ground for a heuristic
            (503, "Last-Modified: @-600", Err(Status), Err(Status)),
            (403, "", Err(Status), Err(Status)),
            (503, "Cache-Control: max-age=9", Ok(9), Ok(9)), // its own lifetime wins
            (404, "Cache-Control: s-maxage=0", Err(Status), Err(NoValidator)),
            (404, "Expires: 0", Err(Status), Ok(0)), // useful only while upstream is unreachable
            (503, "Cache-Control: no-store", Err(NoStore), Err(NoStore)),
            (503, "Cache-Control: private", Err(Private), Err(Private)),
            (503, "Cache-Control: no-cache", Err(Status), Err(Status)),
            (404, "Set-Cookie: a=b", Err(SetCookie), Err(NotStored::NoLifetime)),
        ];
        let negative = NegativeTtls::new([(404, 404, secs(3)), (500, 599, secs(1))]);
        let site = Policy { negative, ..Policy::cdn() };
        for (status, response, cdn, rfc) in rows {
            for (policy, want) in [(site.clone(), cdn), (Policy::rfc(), rfc)] {
                let got = store_for("", status, response, &policy);
                assert_eq!(
                    got.map(|head| head.lifetime.get().as_secs()),
                    want,
                    "{status} {response:?}"
                );
            }
        }
        let own = store_for("Authorization: x", 503, "", &Policy::cdn());
        assert_eq!(why(own), Err(Authorization));
        let failed = store_for("", 503, "ETag: \"a\"", &site).unwrap();
        let limits = [failed.stale_if_error, failed.stale_if_disconnected];
        assert!(
            limits.iter().all(|limit| limit.get().is_zero()),
            "an old failure is no better than a new one"
        );
    }
}
