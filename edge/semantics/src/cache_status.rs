//! How a cache reports what it did: `Cache-Status` (RFC 9211).

use std::fmt::{self, Write};

use http::{HeaderName, StatusCode};

use crate::decide::Fwd;
use crate::list::is_tchar;

/// `Cache-Status`.
pub const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// The greatest integer of a structured field (RFC 9651 §3.3.1).
const MAX_INTEGER: i64 = 999_999_999_999_999;

/// One member of `Cache-Status`; `Display` writes it.
///
/// `hit` and `fwd` exclude each other (RFC 9211 §2.1, §2.2): with `hit`, `fwd` is not written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStatus<'a> {
    /// Omits the header, so that clients do not see it.
    pub hidden: bool,
    /// The name of this cache.
    pub cache: &'a str,
    /// Served from the cache.
    pub hit: bool,
    /// Why the request was forwarded.
    pub fwd: Option<Fwd>,
    /// The status of the upstream response.
    pub fwd_status: Option<StatusCode>,
    /// The remaining lifetime, in seconds.
    pub ttl: Option<i64>,
    /// The response was stored.
    pub stored: bool,
    /// The request shared another request's upstream fetch.
    pub collapsed: bool,
    /// The cache key.
    pub key: Option<&'a str>,
    /// Further details.
    pub detail: Option<&'a str>,
}

impl fmt::Display for CacheStatus<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_token_or_string(f, self.cache)?;
        if self.hit {
            f.write_str("; hit")?;
        } else if let Some(fwd) = self.fwd {
            f.write_str("; fwd=")?;
            f.write_str(fwd.token())?;
        }
        if let Some(status) = self.fwd_status {
            f.write_str("; fwd-status=")?;
            f.write_str(status.as_str())?;
        }
        if self.stored {
            f.write_str("; stored")?;
        }
        if self.collapsed {
            f.write_str("; collapsed")?;
        }
        if let Some(ttl) = self.ttl {
            write!(f, "; ttl={}", ttl.clamp(-MAX_INTEGER, MAX_INTEGER))?;
        }
        if let Some(key) = self.key {
            f.write_str("; key=")?;
            write_string(f, key)?; // RFC 9211 §2.7: a string, always
        }
        if let Some(detail) = self.detail {
            f.write_str("; detail=")?;
            write_token_or_string(f, detail)?;
        }
        Ok(())
    }
}

pub(crate) fn write_token_or_string(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    let starts = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '*');
    if starts && text.bytes().all(|byte| is_tchar(byte) || byte == b':' || byte == b'/') {
        f.write_str(text)
    } else {
        write_string(f, text)
    }
}

/// Writes a string of RFC 9651 §3.3.3. Bytes that it cannot contain are percent-encoded.
pub(crate) fn write_string(f: &mut fmt::Formatter<'_>, text: &str) -> fmt::Result {
    f.write_char('"')?;
    for byte in text.bytes() {
        match byte {
            b'"' | b'\\' => write!(f, "\\{}", char::from(byte))?,
            b' '..=b'~' => f.write_char(char::from(byte))?,
            _ => write!(f, "%{byte:02X}")?,
        }
    }
    f.write_char('"')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_members_as_in_rfc_9211() {
        let base = CacheStatus { cache: "fra-1", ..CacheStatus::default() };
        let rows = [
            (CacheStatus { hit: true, ttl: Some(41), ..base }, "fra-1; hit; ttl=41"),
            (
                CacheStatus {
                    fwd: Some(Fwd::UriMiss),
                    fwd_status: Some(StatusCode::OK),
                    stored: true,
                    ttl: Some(60),
                    ..base
                },
                "fra-1; fwd=uri-miss; fwd-status=200; stored; ttl=60",
            ),
            (
                CacheStatus { fwd: Some(Fwd::UriMiss), collapsed: true, ..base },
                "fra-1; fwd=uri-miss; collapsed",
            ),
            (
                CacheStatus {
                    fwd: Some(Fwd::Stale),
                    fwd_status: Some(StatusCode::SERVICE_UNAVAILABLE),
                    ttl: Some(-12),
                    ..base
                },
                "fra-1; fwd=stale; fwd-status=503; ttl=-12",
            ),
            (
                CacheStatus { hit: true, ttl: Some(-12), detail: Some("breaker-open"), ..base },
                "fra-1; hit; ttl=-12; detail=breaker-open",
            ),
            (
                CacheStatus { cache: "a cache", key: Some("k\"\\ü"), detail: Some("a b"), ..base },
                r#""a cache"; key="k\"\\%C3%BC"; detail="a b""#,
            ),
            (CacheStatus { cache: "", detail: Some("1x"), ..base }, r#"""; detail="1x""#),
            (CacheStatus { hit: true, fwd: Some(Fwd::ForOthers), ..base }, "fra-1; hit"),
            (CacheStatus { ttl: Some(i64::MIN), ..base }, "fra-1; ttl=-999999999999999"),
        ];
        for (status, want) in rows {
            assert_eq!(status.to_string(), want);
        }
    }
}
