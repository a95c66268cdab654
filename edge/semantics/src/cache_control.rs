//! Parses the `Cache-Control` directives of responses and requests (§5.2).
//!
//! Reports what the message states, not what follows from it. All lines of the header are combined.
//!
//! # Invariants
//! - Prohibitions apply even if malformed; permissions only if well formed.
//! - An invalid lifetime is zero (§4.2.1); of several, the shortest wins.
//! - Parsing a request's directives does not allocate, unless an argument has escapes.

use std::cell::RefCell;
use std::time::Duration;

use http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue, PRAGMA};

use crate::directive::{Argument, Directive, DirectiveName, parse_directives};
use crate::list;
use crate::time::MAX_DELTA;

const SLOTS: usize = 32;
const MAX_CACHED: usize = 128;

thread_local! {
    /// Cache of parsed `Cache-Control` values, indexed by length. An origin sends few distinct
    /// values.
    static PARSED: RefCell<[(Vec<u8>, CacheControl); SLOTS]> = RefCell::default();
}

/// The scope of a `no-cache` or `private` directive (§5.2.2.4, §5.2.2.7).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DirectiveScope {
    /// The directive is absent.
    #[default]
    Absent,
    /// The directive applies only to these headers.
    Headers(Vec<HeaderName>),
    /// The directive applies to the whole response.
    Response,
}

impl DirectiveScope {
    fn from_argument(argument: &Argument<'_>) -> Self {
        match argument {
            Argument::Quoted(names) => parse_scope(names),
            // Not the list of names that §5.2.2.4 defines: assume the stricter meaning.
            Argument::None | Argument::Token(_) | Argument::Invalid => Self::Response,
        }
    }

    /// Whether the directive applies to the whole response.
    pub fn is_unqualified(&self) -> bool {
        *self == Self::Response
    }

    /// The headers that the directive names.
    pub fn headers(&self) -> &[HeaderName] {
        match self {
            Self::Headers(names) => names,
            Self::Absent | Self::Response => &[],
        }
    }

    pub(crate) fn widen(&mut self, other: Self) {
        *self = match (std::mem::take(self), other) {
            (Self::Response, _) | (_, Self::Response) => Self::Response,
            (Self::Absent, other) => other,
            (old, Self::Absent) => old,
            (Self::Headers(mut names), Self::Headers(more)) => {
                names.extend(more);
                Self::Headers(names)
            }
        }
    }
}

/// The cache directives of a response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CacheControl {
    /// `max-age`; zero if invalid.
    pub max_age: Option<Duration>,
    /// `s-maxage`; zero if invalid.
    pub s_maxage: Option<Duration>,
    /// `no-store`.
    pub no_store: bool,
    /// `no-cache`, perhaps for named headers only.
    pub no_cache: DirectiveScope,
    /// `private`, perhaps for named headers only.
    pub private: DirectiveScope,
    /// `public`.
    pub public: bool,
    /// Well-formed `public`, `must-revalidate` or `s-maxage`: a response to a request with
    /// `Authorization` may be shared (§3.5).
    pub shareable: bool,
    /// `must-revalidate`.
    pub must_revalidate: bool,
    /// `proxy-revalidate`.
    pub proxy_revalidate: bool,
    /// `must-understand`.
    pub must_understand: bool,
    /// `no-transform`.
    pub no_transform: bool,
    /// `immutable` (RFC 8246).
    pub immutable: bool,
    /// `stale-while-revalidate` (RFC 5861 §3); zero if invalid.
    pub stale_while_revalidate: Option<Duration>,
    /// `stale-if-error` (RFC 5861 §4); zero if invalid.
    pub stale_if_error: Option<Duration>,
}

impl CacheControl {
    /// Reads `Cache-Control` of a response.
    pub fn from_headers(response: &HeaderMap) -> Self {
        let line = list::single_value(response, &CACHE_CONTROL).map(HeaderValue::as_bytes);
        let Some(line) = line.filter(|line| line.len() <= MAX_CACHED) else {
            return Self::parse_header(response, &CACHE_CONTROL);
        };
        PARSED.with_borrow_mut(|slots| {
            let Some((cached_line, parsed)) = slots.get_mut(line.len() % SLOTS) else {
                return Self::parse_header(response, &CACHE_CONTROL);
            };
            if cached_line != line {
                line.clone_into(cached_line);
                *parsed = Self::parse_header(response, &CACHE_CONTROL);
            }
            parsed.clone()
        })
    }

    /// Parses any header with the syntax of `Cache-Control`.
    pub(crate) fn parse_header(response: &HeaderMap, name: &HeaderName) -> Self {
        let mut parsed = Self::default();
        parse_directives(response.get_all(name).iter())
            .for_each(|directive| parsed.apply(&directive));
        parsed
    }

    /// Adds the prohibitions of `other`.
    pub(crate) fn merge_prohibitions(&mut self, other: Self) {
        self.no_store |= other.no_store;
        self.no_cache.widen(other.no_cache);
        self.private.widen(other.private);
    }

    pub(crate) fn apply(&mut self, directive: &Directive<'_>) {
        let is_bare = directive.argument == Argument::None;
        let shorten = |limit: &mut Option<Duration>| {
            let value = directive.argument.seconds().unwrap_or(Duration::ZERO);
            *limit = Some(limit.map_or(value, |old| old.min(value)));
        };
        match directive.kind {
            Some(DirectiveName::MaxAge) => shorten(&mut self.max_age),
            Some(DirectiveName::SMaxage) => {
                shorten(&mut self.s_maxage);
                self.shareable |= directive.argument.seconds().is_some();
            }
            Some(DirectiveName::StaleWhileRevalidate) => shorten(&mut self.stale_while_revalidate),
            Some(DirectiveName::StaleIfError) => shorten(&mut self.stale_if_error),
            Some(DirectiveName::NoStore) => self.no_store = true,
            Some(DirectiveName::NoCache) => {
                self.no_cache.widen(DirectiveScope::from_argument(&directive.argument))
            }
            Some(DirectiveName::Private) => {
                self.private.widen(DirectiveScope::from_argument(&directive.argument))
            }
            Some(DirectiveName::MustRevalidate) => {
                self.must_revalidate = true;
                self.shareable |= is_bare;
            }
            Some(DirectiveName::ProxyRevalidate) => self.proxy_revalidate = true,
            Some(DirectiveName::NoTransform) => self.no_transform = true,
            Some(DirectiveName::Public) => {
                self.public |= is_bare;
                self.shareable |= is_bare;
            }
            Some(DirectiveName::MustUnderstand) => self.must_understand |= is_bare,
            Some(DirectiveName::Immutable) => self.immutable |= is_bare,
            Some(
                DirectiveName::MinFresh | DirectiveName::MaxStale | DirectiveName::OnlyIfCached,
            )
            | None => {}
        }
    }
}

/// The cache directives of a request (§5.2.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestDirectives {
    /// `no-cache`, or `Pragma: no-cache` where there is no `Cache-Control` (§5.4).
    pub no_cache: bool,
    /// `no-store`.
    pub no_store: bool,
    /// `only-if-cached`.
    pub only_if_cached: bool,
    /// `max-age`; zero if invalid.
    pub max_age: Option<Duration>,
    /// `min-fresh`; `Duration::MAX` if invalid, so that no response satisfies it.
    pub min_fresh: Option<Duration>,
    /// `max-stale`. Without an argument, any age is accepted; with an invalid one, the directive is
    /// ignored.
    pub max_stale: Option<Duration>,
}

impl RequestDirectives {
    /// Reads `Cache-Control`, else `Pragma`, of a request.
    pub fn from_headers(request: &HeaderMap) -> Self {
        let mut parsed = Self::default();
        if !request.contains_key(CACHE_CONTROL) {
            parsed.no_cache = has_pragma_no_cache(request);
            return parsed;
        }
        for directive in parse_directives(request.get_all(CACHE_CONTROL).iter()) {
            parsed.apply(&directive);
        }
        parsed
    }

    fn apply(&mut self, directive: &Directive<'_>) {
        let seconds = directive.argument.seconds();
        match directive.kind {
            Some(DirectiveName::NoCache) => self.no_cache = true,
            Some(DirectiveName::NoStore) => self.no_store = true,
            Some(DirectiveName::OnlyIfCached) => self.only_if_cached = true,
            Some(DirectiveName::MaxAge) => {
                let value = seconds.unwrap_or(Duration::ZERO);
                self.max_age = Some(self.max_age.map_or(value, |old| old.min(value)));
            }
            Some(DirectiveName::MinFresh) => {
                let value = seconds.unwrap_or(Duration::MAX);
                self.min_fresh = Some(self.min_fresh.map_or(value, |old| old.max(value)));
            }
            Some(DirectiveName::MaxStale) => {
                let value = match directive.argument {
                    Argument::None => Some(MAX_DELTA),
                    Argument::Token(_) | Argument::Quoted(_) | Argument::Invalid => seconds,
                };
                self.max_stale = match (self.max_stale, value) {
                    (Some(old), Some(value)) => Some(old.min(value)),
                    (old, value) => old.or(value),
                };
            }
            Some(
                DirectiveName::SMaxage
                | DirectiveName::StaleWhileRevalidate
                | DirectiveName::StaleIfError
                | DirectiveName::Private
                | DirectiveName::MustRevalidate
                | DirectiveName::ProxyRevalidate
                | DirectiveName::NoTransform
                | DirectiveName::Public
                | DirectiveName::MustUnderstand
                | DirectiveName::Immutable,
            )
            | None => {}
        }
    }
}

pub(crate) fn has_pragma_no_cache(headers: &HeaderMap) -> bool {
    let mut parsed = parse_directives(headers.get_all(PRAGMA).iter());
    parsed.any(|directive| directive.kind == Some(DirectiveName::NoCache))
}

/// The headers that `no-cache="..."` or `private="..."` names; the entire response if the list is
/// invalid.
pub(crate) fn parse_scope(names: &[u8]) -> DirectiveScope {
    let names = names.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
    let names = names.filter(|name| !name.is_empty()).map(HeaderName::from_bytes);
    match names.collect::<Result<Vec<_>, _>>() {
        Ok(names) if !names.is_empty() => DirectiveScope::Headers(names),
        Ok(_) | Err(_) => DirectiveScope::Response,
    }
}

/// The `Cache-Control` that keeps a response with these `lines` out of shared caches, and leaves
/// browsers its other directives.
pub fn format_private<'l>(lines: impl Iterator<Item = &'l [u8]>) -> Vec<u8> {
    let mut members: Vec<&[u8]> =
        lines.flat_map(list::split_members).map(|member| member.text).collect();
    members.retain(|member| {
        let name = member.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii();
        !["", "public", "private", "s-maxage"]
            .iter()
            .any(|one| name.eq_ignore_ascii_case(one.as_bytes()))
    });
    if !members.contains(&b"no-store".as_slice()) {
        members.insert(0, b"private");
    }
    members.join(b", ".as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{headers, secs};

    fn said(lines: &[&str]) -> CacheControl {
        let text = lines.iter().map(|line| format!("Cache-Control: {line}\n")).collect::<String>();
        CacheControl::from_headers(&headers(&text))
    }

    #[test]
    fn lines_of_one_length_keep_their_own_directives() {
        for line in ["private", "public,", "private", "", "no-store", "no-cache"] {
            let response = headers(&format!("Cache-Control: {line}\n"));
            assert_eq!(
                CacheControl::from_headers(&response),
                CacheControl::parse_header(&response, &CACHE_CONTROL)
            );
        }
    }

    #[test]
    fn unreadable_lifetimes_are_zero() {
        let rows: [(&[&str], Option<u64>); 24] = [
            (&[], None),
            (&[""], None),
            (&["max-age=60"], Some(60)),
            (&["MaX-aGe=60"], Some(60)), // §5.2: names are case-insensitive
            (&["max-age=\"60\""], Some(60)),
            (&["max-age=\"6\\0\""], Some(60)), // RFC 9110 §5.6.4
            (&["max-age=99999999999"], Some(1 << 31)), // §1.2.2
            (&["foo, ,, max-age=60 , bar=1"], Some(60)),
            (&["foo", "max-age=60"], Some(60)),
            (&["max-age=60, max-age=1"], Some(1)), // §4.2.1: the shortest is on the safe side
            (&["max-age=1", "max-age=60"], Some(1)),
            (&["x=\"max-age=60\""], None),
            (&["x=\"max-age=60\", max-age=1"], Some(1)),
            (&["x=\"\\\", max-age=60\""], None),
            (&["max-age"], Some(0)),
            (&["max-age="], Some(0)),
            (&["max-age=-1"], Some(0)),
            (&["max-age='60'"], Some(0)),
            (&["max-age=60.0"], Some(0)),
            (&["max-age =60"], Some(0)),
            (&["max-age= 60"], Some(0)),
            (&["max-age 60"], Some(0)),
            (&["max-age=60; x=1"], Some(0)),   // not a comma
            (&["x=\"y, max-age=60"], Some(0)), // quotes that never close
        ];
        for (lines, want) in rows {
            assert_eq!(said(lines).max_age, want.map(secs), "{lines:?}");
        }
    }

    #[test]
    fn malformed_prohibitions_count_but_permissions_do_not() {
        let rows = [
            // field, no-store, private, no-cache, public
            ("no-store", true, false, false, false),
            ("NO-STORE, Private, no-CACHE, PUBLIC", true, true, true, true),
            ("no-store=1", true, false, false, false),
            ("no-store=\"x\"", true, false, false, false),
            ("no-store foo", true, false, false, false),
            ("public=1", false, false, false, false),
            ("private=x", false, true, false, false),
            ("private=\"\"", false, true, false, false),
            ("no-cache=\"b c\"", false, false, true, false),
            ("max-age=1; private", false, true, false, false),
            ("x=\"y, no-store, private, public", true, true, false, false),
            ("x=\"no-store, private\"", false, false, false, false),
            ("must-revalidate private", false, true, false, false),
            ("public no-store", true, false, false, false),
            ("public\tno-cache", false, false, true, false),
            ("max-age=60 private", false, true, false, false),
            ("max-age=60;no-store;private", true, true, false, false),
            ("max-age=\"60, no-store\"", true, false, false, false),
            ("max-age=\"60, no-store", true, false, false, false),
            ("public=private", false, true, false, false),
            ("no-cache=\"a b, no-store\"", true, false, true, false),
            ("private public", false, true, false, false),
            ("x=no-store, y=\"private\"", false, false, false, false),
            ("x=\"no-store\"; y=\"private\" foo", false, false, false, false),
            ("no-storefoo, xprivate", false, false, false, false),
        ];
        for (field, no_store, private, no_cache, public) in rows {
            let said = said(&[field]);
            assert_eq!(said.no_store, no_store, "no-store of {field:?}");
            assert_eq!(said.private.is_unqualified(), private, "private of {field:?}");
            assert_eq!(said.no_cache.is_unqualified(), no_cache, "no-cache of {field:?}");
            assert_eq!(said.public, public, "public of {field:?}");
        }
    }

    #[test]
    fn named_fields_add_up_until_a_bare_directive() {
        let rows: [(&str, Option<&[&str]>); 5] = [
            ("no-cache=\"Set-Cookie\"", Some(&["set-cookie"])),
            ("no-cache=\"A, b\", no-cache=\"c\"", Some(&["a", "b", "c"])),
            ("no-cache=\"a\", no-cache", None),
            ("no-cache, no-cache=\"a\"", None),
            ("max-age=1", Some(&[])),
        ];
        for (field, want) in rows {
            let reach = said(&[field]).no_cache;
            assert_eq!(reach.is_unqualified(), want.is_none(), "{field:?}");
            assert_eq!(reach.headers(), want.unwrap_or_default(), "{field:?}");
        }
    }

    #[test]
    fn reads_every_response_directive() {
        let all = said(&["s-maxage=1, must-revalidate, proxy-revalidate, must-understand, \
             no-transform, immutable, stale-while-revalidate=2, stale-if-error=3"]);
        let want = CacheControl {
            s_maxage: Some(secs(1)),
            shareable: true,
            must_revalidate: true,
            proxy_revalidate: true,
            must_understand: true,
            no_transform: true,
            immutable: true,
            stale_while_revalidate: Some(secs(2)),
            stale_if_error: Some(secs(3)),
            ..CacheControl::default()
        };
        assert_eq!(all, want);
    }

    #[test]
    fn unreadable_requests_get_the_stricter_reading() {
        let asked = |text: &str| RequestDirectives::from_headers(&headers(text));
        let none = RequestDirectives::default();
        let rows = [
            ("", none),
            ("Cache-Control: no-cache", RequestDirectives { no_cache: true, ..none }),
            ("Cache-Control: no-store", RequestDirectives { no_store: true, ..none }),
            ("Cache-Control: Only-If-Cached", RequestDirectives { only_if_cached: true, ..none }),
            ("Cache-Control: max-age=5", RequestDirectives { max_age: Some(secs(5)), ..none }),
            ("Cache-Control: max-age=x", RequestDirectives { max_age: Some(secs(0)), ..none }),
            ("Cache-Control: min-fresh=5", RequestDirectives { min_fresh: Some(secs(5)), ..none }),
            (
                "Cache-Control: min-fresh=x",
                RequestDirectives { min_fresh: Some(Duration::MAX), ..none },
            ),
            (
                "Cache-Control: max-stale",
                RequestDirectives { max_stale: Some(secs(1 << 31)), ..none },
            ),
            (
                "Cache-Control: max-stale=5, max-stale",
                RequestDirectives { max_stale: Some(secs(5)), ..none },
            ),
            ("Cache-Control: max-stale=x", none),
            ("Pragma: x, No-Cache", RequestDirectives { no_cache: true, ..none }), // §5.4
            ("Pragma: no-cache\nCache-Control: x", none),
            ("Pragma: no-cachex", none),
            ("Pragma: x no-cache", RequestDirectives { no_cache: true, ..none }),
            ("Pragma: x=\"no-cache\"", none),
            (
                "Cache-Control: no-cache no-store",
                RequestDirectives { no_cache: true, no_store: true, ..none },
            ),
            (
                "Cache-Control: max-age=5;\tno-store",
                RequestDirectives { no_store: true, max_age: Some(secs(0)), ..none },
            ),
            ("Cache-Control: x=\"no-store, no-cache\"", none),
        ];
        for (request, want) in rows {
            assert_eq!(asked(request), want, "{request:?}");
        }
    }
}
