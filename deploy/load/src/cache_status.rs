//! Interprets `Cache-Status` in answers (RFC 9211).
//!
//! Only the last member counts: the list starts at the cache nearest to the origin (§2), and the
//! cache under test is the one nearest to the client.
//!
//! # Invariants
//! - Any value gives a result: unreadable ones count as no claim.

use http::StatusCode;
use serde::{Deserialize, Serialize};

/// How an answer was produced, according to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Claim {
    /// From its store, without an upstream request.
    Hit,
    /// By another request's upstream request (§2.6).
    Collapsed(Fwd),
    /// By its own upstream request (§2.2).
    Forwarded(Fwd),
    /// Without a usable `Cache-Status`.
    Nothing,
}

/// Why a request went forward (RFC 9211 §2.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fwd {
    /// The cache does not handle such requests.
    Bypass,
    /// The method requires it.
    Method,
    /// Nothing was stored for the URI.
    UriMiss,
    /// No stored variant matched.
    VaryMiss,
    /// Nothing usable was stored, for any other reason.
    Miss,
    /// The request's directives forbid the stored response.
    Request,
    /// The stored response was stale.
    Stale,
    /// Only a part was stored.
    Partial,
    /// A token that the standard does not define.
    Other,
}

impl Fwd {
    fn of(token: &[u8]) -> Self {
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

/// Everything that an answer says about its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Claimed {
    pub(crate) claim: Claim,
    /// See [`is_stale`].
    pub(crate) stale: bool,
    /// An error from upstream: the request was forwarded, and counts at the origin.
    pub(crate) relayed: bool,
}

impl Claimed {
    /// Reads it from the header fields.
    pub(crate) fn of<'a, I: Iterator<Item = &'a str>>(
        status: StatusCode,
        values: impl Fn(&'static str) -> I,
    ) -> Self {
        let member = Member::last_of(values("cache-status"));
        let mut said = member.map_or(Claim::Nothing, Member::claim);
        if said == Claim::Nothing {
            let old = values("x-cache-status").next().or_else(|| values("x-cache").next());
            let old = old.map(old_claim);
            let old = old.or_else(|| values("x-varnish").next().map(varnish_claim));
            said = old.unwrap_or(said);
        }
        let is_error = status.is_client_error() || status.is_server_error();
        let relayed = is_error
            && match said {
                Claim::Hit | Claim::Collapsed(_) => false,
                Claim::Forwarded(_) | Claim::Nothing => is_relayed(status, member),
            };
        Self { claim: said, stale: member.is_some_and(|member| member.is_stale), relayed }
    }
}

/// Whether an error came from upstream. Caches with `Cache-Status` report the received status (RFC
/// 9211 §2.3); for others, only gateway errors count as their own.
fn is_relayed(status: StatusCode, member: Option<Member>) -> bool {
    let own = [StatusCode::BAD_GATEWAY, StatusCode::GATEWAY_TIMEOUT];
    member.map_or(!own.contains(&status), |member| member.has_fwd_status)
}

/// The parameters of a member of the list.
#[derive(Debug, Default, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "each is a parameter of its own")]
struct Member {
    hit: bool,
    collapsed: bool,
    fwd: Option<Fwd>,
    has_fwd_status: bool,
    is_stale: bool,
}

impl Member {
    /// Reads each line once, as every answer of a run has one.
    fn last_of<'a>(lines: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut last = None;
        for mut rest in lines.map(str::as_bytes) {
            let mut member = None;
            while !rest.is_empty() {
                let (part, after) = rest.split_at(separator(rest));
                let ends_member = after.first() != Some(&b';');
                match &mut member {
                    None if ends_member && part.trim_ascii().is_empty() => {}
                    None => member = Some(Self::default()), // the name of the cache
                    Some(member) => member.take(part),
                }
                last = member.or(last);
                member = member.filter(|_| !ends_member);
                rest = after.get(1..).unwrap_or_default();
            }
        }
        last
    }

    fn take(&mut self, parameter: &[u8]) {
        let mut parts = parameter.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        match (parts.next().unwrap_or_default(), parts.next()) {
            (b"hit", None | Some(b"?1")) => self.hit = true,
            (b"collapsed", None | Some(b"?1")) => self.collapsed = true,
            (b"fwd", Some(token)) => self.fwd = Some(Fwd::of(token)),
            (b"fwd-status", Some(_)) => self.has_fwd_status = true,
            (b"ttl", Some([b'-', seconds @ ..])) => {
                self.is_stale = seconds.iter().all(u8::is_ascii_digit)
                    && seconds.iter().any(|digit| *digit != b'0');
            }
            _ => {}
        }
    }

    const fn claim(self) -> Claim {
        match (self.fwd, self.hit) {
            (Some(fwd), _) if self.collapsed => Claim::Collapsed(fwd),
            (Some(fwd), _) => Claim::Forwarded(fwd),
            (None, true) => Claim::Hit,
            (None, false) => Claim::Nothing,
        }
    }
}

/// Interprets the values of all `Cache-Status` lines, in order.
pub fn claim<'a>(lines: impl Iterator<Item = &'a str>) -> Claim {
    Member::last_of(lines).map_or(Claim::Nothing, Member::claim)
}

/// Interprets fields of caches without `Cache-Status`: nginx's `X-Cache-Status`, or the common
/// `X-Cache`, such as `HIT` or `miss from a.example`.
pub fn old_claim(value: &str) -> Claim {
    let end = value.find(|letter: char| !letter.is_ascii_alphabetic()).unwrap_or(value.len());
    let word = value.get(..end).unwrap_or_default().to_ascii_lowercase();
    match word.as_str() {
        "hit" | "stale" | "updating" => Claim::Hit,
        "miss" => Claim::Forwarded(Fwd::Miss),
        "expired" | "revalidated" => Claim::Forwarded(Fwd::Stale),
        "bypass" | "pass" => Claim::Forwarded(Fwd::Bypass),
        _ => Claim::Nothing,
    }
}

/// Interprets Varnish's `X-Varnish`: the number of the request and, for a hit, also that of the
/// request which stored the response.
pub fn varnish_claim(value: &str) -> Claim {
    match value.split_ascii_whitespace().count() {
        2 => Claim::Hit,
        1 => Claim::Forwarded(Fwd::Miss),
        _ => Claim::Nothing,
    }
}

/// Whether the answer is stale: the cache nearest to the client reports a negative `ttl` (RFC 9211
/// §2.4).
pub fn is_stale<'a>(lines: impl Iterator<Item = &'a str>) -> bool {
    Member::last_of(lines).is_some_and(|member| member.is_stale)
}

/// The place of the first `,` or `;` outside quoted strings (RFC 9651 §3.3.3), or the length.
fn separator(text: &[u8]) -> usize {
    let (mut quoted, mut bytes) = (false, text.iter().enumerate());
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b',' | b';' if !quoted => return at,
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

    use super::{Claim, Claimed, Fwd, claim, is_stale, old_claim, varnish_claim};

    #[test]
    fn the_nearest_cache_decides() {
        let rows: [(&[&str], Claim); 15] = [
            (&["fra-1; hit; ttl=41"], Claim::Hit),
            (&["fra-1;hit"], Claim::Hit),
            (&["fra-1; hit=?1"], Claim::Hit),
            (&["fra-1; hit=?0"], Claim::Nothing),
            (
                &["fra-1; fwd=uri-miss; fwd-status=200; stored; ttl=60"],
                Claim::Forwarded(Fwd::UriMiss),
            ),
            (&["fra-1; fwd=uri-miss; collapsed"], Claim::Collapsed(Fwd::UriMiss)),
            (&["fra-1; fwd=stale; fwd-status=304"], Claim::Forwarded(Fwd::Stale)),
            (&["fra-1; fwd=because"], Claim::Forwarded(Fwd::Other)),
            (&["shield-1; fwd=stale, fra-1; hit"], Claim::Hit),
            (&["shield-1; hit", "fra-1; fwd=miss"], Claim::Forwarded(Fwd::Miss)),
            (
                &["shield-1; hit, \"fra, 1; hit\"; fwd=miss; detail=\"a, b; hit\""],
                Claim::Forwarded(Fwd::Miss),
            ),
            (&["fra-1; detail=\"\\\", x; hit\"; fwd=vary-miss"], Claim::Forwarded(Fwd::VaryMiss)),
            (&["fra-1; detail=\"never closed, x; hit"], Claim::Nothing),
            (&["", " , "], Claim::Nothing),
            (&[], Claim::Nothing),
        ];
        for (lines, want) in rows {
            assert_eq!(claim(lines.iter().copied()), want, "{lines:?}");
        }
    }

    #[test]
    fn understands_other_caches() {
        let rows = [
            ("HIT", Claim::Hit),
            ("Hit from cloud", Claim::Hit),
            ("TCP_HIT", Claim::Nothing),
            ("MISS, HIT", Claim::Forwarded(Fwd::Miss)),
            ("EXPIRED", Claim::Forwarded(Fwd::Stale)),
            ("", Claim::Nothing),
        ];
        for (value, want) in rows {
            assert_eq!(old_claim(value), want, "{value}");
        }
        assert_eq!(varnish_claim("32770 3"), Claim::Hit);
        assert_eq!(varnish_claim("32770"), Claim::Forwarded(Fwd::Miss));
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
            let claimed = Claimed::of(StatusCode::from_u16(status).unwrap(), values);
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
