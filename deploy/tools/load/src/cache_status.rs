//! Parses the `Cache-Status` response header (RFC 9211).
//!
//! The last member decides: the list starts at the cache nearest to the origin (§2), and the cache
//! under test is the one nearest to the client. The members before it may be those of the URL's
//! owner and of a shield, which spare the origin just the same.
//!
//! # Invariants
//! - Parsing never fails: a malformed value yields no claim.

use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::hash::hash;

/// How a response was produced, according to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CacheClaim {
    /// Served from the cache, without an upstream request.
    Hit,
    /// Collapsed into another request's upstream fetch (§2.6).
    Collapsed(ForwardReason),
    /// Fetched by its own upstream request (§2.2).
    Forwarded(ForwardReason),
    /// The response has no usable `Cache-Status`.
    Unknown,
}

/// Why a request was forwarded upstream (RFC 9211 §2.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ForwardReason {
    /// The cache does not handle such requests.
    Bypass,
    /// The request method requires forwarding.
    Method,
    /// Nothing was cached for the URI.
    UriMiss,
    /// No cached variant matched.
    VaryMiss,
    /// Nothing usable was cached, for any other reason.
    Miss,
    /// The request's directives forbid using the cached response.
    Request,
    /// The cached response was stale.
    Stale,
    /// Only a part of the response was cached.
    Partial,
    /// A token that the standard does not define.
    Other,
}

impl ForwardReason {
    fn from_token(token: &[u8]) -> Self {
        match token {
            b"bypass" => Self::Bypass,
            b"method" => Self::Method,
            b"uri-miss" => Self::UriMiss,
            b"vary-miss" => Self::VaryMiss,
            b"miss" => Self::Miss,
            b"request" => Self::Request,
            b"stale" => Self::Stale,
            b"partial" => Self::Partial,
            _ => Self::Other,
        }
    }
}

/// The source of a response, according to its headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheStatus {
    pub(crate) claim: CacheClaim,
    /// The response was served stale: see [`is_stale`].
    pub(crate) stale: bool,
    /// The response is an error from upstream, so the origin has counted the request.
    pub(crate) relayed: bool,
    /// The claim of the cache behind this one that has produced the response.
    pub(crate) upstream: Option<UpstreamClaim>,
    /// The whole TTL in seconds, if the headers have it.
    pub(crate) ttl: Option<u32>,
}

/// The claim of the nearest member before the last that did not merely pass on a response, or else
/// of the one just before the last.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct UpstreamClaim {
    /// The cache's name, by [`hash_name`].
    pub(crate) name: u64,
    pub(crate) claim: CacheClaim,
    /// It got the response from its own upstream.
    pub(crate) is_relay: bool,
}

/// Hashes the name of a cache, which may be in quotes.
pub(crate) fn hash_name(name: &[u8]) -> u64 {
    let name = name.trim_ascii();
    hash(name.strip_prefix(b"\"").and_then(|name| name.strip_suffix(b"\"")).unwrap_or(name))
}

impl CacheStatus {
    /// Parses `Cache-Status`, and falls back to the headers of other caches.
    pub(crate) fn from_headers<'a, I: Iterator<Item = &'a str>>(
        status: StatusCode,
        values: impl Fn(&'static str) -> I,
    ) -> Self {
        let [before, member] = Member::parse_chain(values("cache-status"));
        let mut claim = member.map_or(CacheClaim::Unknown, Member::claim);
        if claim == CacheClaim::Unknown {
            let vendor = values("x-cache-status").next().or_else(|| values("x-cache").next());
            let vendor = vendor.map(parse_x_cache);
            let vendor = vendor.or_else(|| values("x-varnish").next().map(parse_x_varnish));
            claim = vendor.unwrap_or(claim);
        }
        let is_error = status.is_client_error() || status.is_server_error();
        let relayed = is_error
            && match claim {
                CacheClaim::Hit | CacheClaim::Collapsed(_) => false,
                CacheClaim::Forwarded(_) | CacheClaim::Unknown => is_relayed(status, member),
            };
        // A hit may repeat the members of the response that filled the cache.
        let upstream = before
            .filter(|_| matches!(claim, CacheClaim::Forwarded(_)))
            .map(|before| UpstreamClaim {
                name: hash_name(before.name),
                claim: before.claim(),
                is_relay: before.is_relay(),
            })
            .filter(|upstream| upstream.claim != CacheClaim::Unknown);
        let age = values("age").next().and_then(|age| age.parse().ok()).unwrap_or(0);
        let claimed = member.and_then(|member| member.ttl?.checked_add(age));
        let ttl = match (claimed, parse_max_age(values("cache-control"))) {
            // The cache's own TTL includes its rules, but is rounded.
            (Some(claimed), Some(max_age)) if claimed.abs_diff(max_age) <= 1 => Some(max_age),
            (claimed, max_age) => claimed.or(max_age),
        };
        Self { claim, stale: member.is_some_and(|member| member.is_stale), relayed, upstream, ttl }
    }
}

/// The TTL that `Cache-Control` gives a shared cache.
fn parse_max_age<'a>(lines: impl Iterator<Item = &'a str>) -> Option<u32> {
    let mut ttl = None;
    for directive in lines.flat_map(|line| line.split(',')).map(str::trim_ascii) {
        match directive.split_once('=') {
            None if matches!(directive, "private" | "no-store" | "no-cache") => return Some(0),
            Some(("s-maxage", seconds)) => ttl = seconds.parse().ok(),
            Some(("max-age", seconds)) => ttl = ttl.or(seconds.parse().ok()),
            _ => {}
        }
    }
    ttl
}

/// Whether an error came from upstream. Caches with `Cache-Status` report the received status (RFC
/// 9211 §2.3); for others, only gateway errors are attributed to the cache.
fn is_relayed(status: StatusCode, member: Option<Member<'_>>) -> bool {
    let gateway_errors = [StatusCode::BAD_GATEWAY, StatusCode::GATEWAY_TIMEOUT];
    member.map_or(!gateway_errors.contains(&status), |member| member.has_fwd_status)
}

/// The parameters of one `Cache-Status` list member.
#[derive(Debug, Default, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is a parameter of its own")]
struct Member<'a> {
    name: &'a [u8],
    hit: bool,
    collapsed: bool,
    fwd: Option<ForwardReason>,
    has_fwd_status: bool,
    is_stale: bool,
    /// The remaining TTL of a fresh response.
    ttl: Option<u32>,
}

impl<'a> Member<'a> {
    fn parse_last(lines: impl Iterator<Item = &'a str>) -> Option<Self> {
        let [_, last] = Self::parse_chain(lines);
        last
    }

    /// The member for [`UpstreamClaim`], and the last one. Parses in a single pass, because this runs
    /// for every response.
    fn parse_chain(lines: impl Iterator<Item = &'a str>) -> [Option<Self>; 2] {
        let mut before: Option<Self> = None;
        let mut last = None;
        for mut rest in lines.map(str::as_bytes) {
            let mut member = None;
            while !rest.is_empty() {
                let (part, after) = rest.split_at(find_separator(rest));
                let ends_member = after.first() != Some(&b';');
                match &mut member {
                    None if ends_member && part.trim_ascii().is_empty() => {}
                    None => {
                        if !last.is_some_and(Self::is_relay) || before.is_none_or(Self::is_relay) {
                            before = last;
                        }
                        member = Some(Self { name: part, ..Self::default() });
                    }
                    Some(member) => member.apply_parameter(part),
                }
                last = member.or(last);
                member = member.filter(|_| !ends_member);
                rest = after.get(1..).unwrap_or_default();
            }
        }
        [before, last]
    }

    fn apply_parameter(&mut self, parameter: &[u8]) {
        let mut parts = parameter.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        match (parts.next().unwrap_or_default(), parts.next()) {
            (b"hit", None | Some(b"?1")) => self.hit = true,
            (b"collapsed", None | Some(b"?1")) => self.collapsed = true,
            (b"fwd", Some(token)) => self.fwd = Some(ForwardReason::from_token(token)),
            (b"fwd-status", Some(_)) => self.has_fwd_status = true,
            (b"ttl", Some([b'-', seconds @ ..])) => {
                self.is_stale = seconds.iter().all(u8::is_ascii_digit)
                    && seconds.iter().any(|digit| *digit != b'0');
            }
            (b"ttl", Some(seconds)) => {
                self.ttl = str::from_utf8(seconds).ok().and_then(|text| text.parse().ok());
            }
            _ => {}
        }
    }

    const fn is_relay(self) -> bool {
        self.has_fwd_status && matches!(self.claim(), CacheClaim::Forwarded(_))
    }

    const fn claim(self) -> CacheClaim {
        match (self.fwd, self.hit) {
            (Some(fwd), _) if self.collapsed => CacheClaim::Collapsed(fwd),
            (Some(fwd), _) => CacheClaim::Forwarded(fwd),
            (None, true) => CacheClaim::Hit,
            (None, false) => CacheClaim::Unknown,
        }
    }
}

/// Parses the headers of caches without `Cache-Status`: nginx's `X-Cache-Status`, or the common
/// `X-Cache`, such as `HIT` or `miss from a.example`.
pub fn parse_x_cache(value: &str) -> CacheClaim {
    let end = value.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(value.len());
    let word = value.get(..end).unwrap_or_default().to_ascii_lowercase();
    match word.as_str() {
        "hit" | "stale" | "updating" => CacheClaim::Hit,
        "miss" => CacheClaim::Forwarded(ForwardReason::Miss),
        "expired" | "revalidated" => CacheClaim::Forwarded(ForwardReason::Stale),
        "bypass" | "pass" => CacheClaim::Forwarded(ForwardReason::Bypass),
        _ => CacheClaim::Unknown,
    }
}

/// Parses Varnish's `X-Varnish`: the request ID and, for a hit, also the ID of the request that
/// filled the cache.
pub fn parse_x_varnish(value: &str) -> CacheClaim {
    match value.split_ascii_whitespace().count() {
        2 => CacheClaim::Hit,
        1 => CacheClaim::Forwarded(ForwardReason::Miss),
        _ => CacheClaim::Unknown,
    }
}

/// Whether the response is stale: the cache nearest to the client reports a negative `ttl` (RFC
/// 9211 §2.4).
pub fn is_stale<'a>(lines: impl Iterator<Item = &'a str>) -> bool {
    Member::parse_last(lines).is_some_and(|member| member.is_stale)
}

/// The index of the first `,` or `;` outside quoted strings (RFC 9651 §3.3.3), or the length.
fn find_separator(text: &[u8]) -> usize {
    let mut quoted = false;
    let mut bytes = text.iter().enumerate();
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b',' | b';' if !quoted => return index,
            b'"' => quoted = !quoted,
            b'\\' if quoted => drop(bytes.next()),
            _ => {}
        }
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::{
        CacheClaim, CacheStatus, ForwardReason, Member, hash_name, is_stale, parse_x_cache,
        parse_x_varnish,
    };

    #[test]
    fn the_nearest_cache_decides() {
        let rows: [(&[&str], CacheClaim); 15] = [
            (&["fra-1; hit; ttl=41"], CacheClaim::Hit),
            (&["fra-1;hit"], CacheClaim::Hit),
            (&["fra-1; hit=?1"], CacheClaim::Hit),
            (&["fra-1; hit=?0"], CacheClaim::Unknown),
            (
                &["fra-1; fwd=uri-miss; fwd-status=200; stored; ttl=60"],
                CacheClaim::Forwarded(ForwardReason::UriMiss),
            ),
            (&["fra-1; fwd=uri-miss; collapsed"], CacheClaim::Collapsed(ForwardReason::UriMiss)),
            (&["fra-1; fwd=stale; fwd-status=304"], CacheClaim::Forwarded(ForwardReason::Stale)),
            (&["fra-1; fwd=because"], CacheClaim::Forwarded(ForwardReason::Other)),
            (&["shield-1; fwd=stale, fra-1; hit"], CacheClaim::Hit),
            (&["shield-1; hit", "fra-1; fwd=miss"], CacheClaim::Forwarded(ForwardReason::Miss)),
            (
                &["shield-1; hit, \"fra, 1; hit\"; fwd=miss; detail=\"a, b; hit\""],
                CacheClaim::Forwarded(ForwardReason::Miss),
            ),
            (
                &["fra-1; detail=\"\\\", x; hit\"; fwd=vary-miss"],
                CacheClaim::Forwarded(ForwardReason::VaryMiss),
            ),
            (&["fra-1; detail=\"never closed, x; hit"], CacheClaim::Unknown),
            (&["", " , "], CacheClaim::Unknown),
            (&[], CacheClaim::Unknown),
        ];
        for (lines, want) in rows {
            let claim = Member::parse_last(lines.iter().copied()).map(Member::claim);
            assert_eq!(claim.unwrap_or(CacheClaim::Unknown), want, "{lines:?}");
        }
    }

    #[test]
    fn names_the_cache_that_a_request_was_forwarded_to() {
        let forwarded = CacheClaim::Forwarded(ForwardReason::Stale);
        let rows: [(&[&str], _); 7] = [
            (
                &["iad-1; hit, fra-2; fwd=uri-miss; fwd-status=200", "fra-1; fwd=uri-miss"],
                Some(("iad-1", CacheClaim::Hit)),
            ),
            (&["fra-2; hit, fra-1; fwd=uri-miss"], Some(("fra-2", CacheClaim::Hit))),
            (&["iad; hit", "\"2a\"; fwd=stale", "fra-1; fwd=miss"], Some(("2a", forwarded))),
            (&["fra-2; fwd=uri-miss, fra-1; hit"], None),
            (&["fra-2; hit, fra-1; fwd=uri-miss; collapsed"], None),
            (&["fra-2, fra-1; fwd=uri-miss"], None),
            (&["fra-1; fwd=uri-miss"], None),
        ];
        for (lines, want) in rows {
            let values = |_| lines.iter().copied();
            let upstream = CacheStatus::from_headers(StatusCode::OK, values).upstream;
            let want = want.map(|(name, claim)| (hash_name(name.as_bytes()), claim));
            assert_eq!(upstream.map(|one| (one.name, one.claim)), want, "{lines:?}");
        }
    }

    #[test]
    fn understands_other_caches() {
        let rows = [
            ("HIT", CacheClaim::Hit),
            ("Hit from cloud", CacheClaim::Hit),
            ("TCP_HIT", CacheClaim::Unknown),
            ("MISS, HIT", CacheClaim::Forwarded(ForwardReason::Miss)),
            ("EXPIRED", CacheClaim::Forwarded(ForwardReason::Stale)),
            ("", CacheClaim::Unknown),
        ];
        for (value, want) in rows {
            assert_eq!(parse_x_cache(value), want, "{value}");
        }
        assert_eq!(parse_x_varnish("32770 3"), CacheClaim::Hit);
        assert_eq!(parse_x_varnish("32770"), CacheClaim::Forwarded(ForwardReason::Miss));
    }

    #[test]
    fn recognises_upstream_errors() {
        let rows = [
            (503, Some("fra-1; fwd=uri-miss; fwd-status=503; detail=no-store"), true),
            (503, Some("fra-1; fwd=uri-miss"), false), // the breaker is open
            (404, Some("fra-1; hit; ttl=5"), false),
            (404, None, true),
            (503, None, true),
            (502, None, false),
            (200, Some("fra-1; fwd=uri-miss; fwd-status=200; stored"), false),
        ];
        for (status, line, want) in rows {
            let values = |name: &str| line.filter(|_| name == "cache-status").into_iter();
            let claimed = CacheStatus::from_headers(StatusCode::from_u16(status).unwrap(), values);
            assert_eq!(claimed.relayed, want, "{status} {line:?}");
        }
    }

    #[test]
    fn negative_lifetimes_are_stale() {
        let rows: [(&[&str], bool); 6] = [
            (&["fra-1; fwd=stale; ttl=-2; detail=slow-upstream"], true),
            (&["fra-1; hit; ttl=-40"], true),
            (&["fra-1; fwd=stale; fwd-status=304; stored; ttl=60"], false),
            (&["shield-1; hit; ttl=-3, fra-1; hit; ttl=5"], false),
            (&["fra-1; hit; detail=\"ttl=-1\""], false),
            (&[], false),
        ];
        for (lines, want) in rows {
            assert_eq!(is_stale(lines.iter().copied()), want, "{lines:?}");
        }
    }
}
