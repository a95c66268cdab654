//! The base URL of a listener: `http://host:port`, without path, query or user.
//!
//! Only checks the syntax; never resolves or connects.
//!
//! # Invariants
//! - It can be put before an origin-form target (RFC 9112 §3.2.1) in a `Location` header: visible
//!   ASCII, no slash after the authority, no `@`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use http::Uri;
use meridian_config::units::serde_as_text;
use schemars::JsonSchema;

/// Max length of a base URL, in bytes.
pub const MAX_URL: usize = 512;

const RULE: &str = "must be http://host[:port] or https://host[:port], without a path, a query or a \
                    user, and at most 512 bytes";

/// `http://` or `https://`, and a host with an optional port; at most [`MAX_URL`] bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(inline)]
pub struct BaseUrl(String);

impl BaseUrl {
    /// The text, without a slash at its end.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the scheme is `https`.
    #[inline]
    pub fn is_https(&self) -> bool {
        self.0.starts_with("https://")
    }

    /// Its port, if there is one.
    pub fn port(&self) -> Option<u16> {
        let authority = self.authority();
        let after_host = authority.rsplit_once(']').map_or(authority, |(_, rest)| rest);
        after_host.rsplit_once(':')?.1.parse().ok()
    }

    /// The host as an IP address; `None` if it is a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host().trim_matches(['[', ']']).parse().ok()
    }

    /// Its host; an IPv6 address has brackets.
    pub fn host(&self) -> &str {
        let authority = self.authority();
        let before_port = self.port().and_then(|_port| authority.rsplit_once(':'));
        before_port.map_or(authority, |(host, _port)| host)
    }

    /// `host:port` to connect to; without a port, that of the scheme.
    pub fn address(&self) -> String {
        let default = if self.is_https() { 443 } else { 80 };
        format!("{}:{}", self.host(), self.port().unwrap_or(default))
    }

    /// Host and optional port (RFC 3986 §3.2), as in `Host`.
    #[inline]
    pub fn authority(&self) -> &str {
        self.0.strip_prefix("https://").or(self.0.strip_prefix("http://")).unwrap_or_default()
    }
}

impl FromStr for BaseUrl {
    type Err = String;

    /// Parses a base URL, ignoring one trailing slash.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let uri: Uri = text.parse().map_err(|_invalid| RULE)?;
        let scheme =
            uri.scheme_str().filter(|name| ["http", "https"].contains(name)).ok_or(RULE)?;
        let host = uri.host().filter(|host| is_host(host)).ok_or(RULE)?;
        let url = match uri.port_u16() {
            Some(port @ 1..) => format!("{scheme}://{host}:{port}"),
            _ => format!("{scheme}://{host}"),
        };
        // Anything else is a user, a path or a fragment, or a port that `Uri` has ignored.
        let is_whole = url.eq_ignore_ascii_case(text.strip_suffix('/').unwrap_or(text));
        if !is_whole || url.len() > MAX_URL {
            return Err(RULE.to_owned());
        }
        Ok(Self(url))
    }
}

fn is_host(host: &str) -> bool {
    if let Some(address) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return address.parse::<Ipv6Addr>().is_ok();
    }
    !host.is_empty() && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

serde_as_text!(BaseUrl);

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::{BaseUrl, MAX_URL};

    #[test]
    fn accepts_only_scheme_and_authority() {
        let rows = [
            ("http://127.0.0.1:8080", Some("127.0.0.1:8080")),
            ("http://127.0.0.1:8080/", Some("127.0.0.1:8080")),
            ("https://cdn.example", Some("cdn.example")),
            ("http://[::1]:80", Some("[::1]:80")),
            ("http://[::1]", Some("[::1]")),
            ("http://[::1", None),
            ("http://[::1]80", None),
            ("http://[nonsense]:80", None),
            ("http://a//", None),
            ("http://a/b", None),
            ("http://a?b", None),
            ("http://a#b", None),
            ("http://user@a", None),
            ("http://a:0", None),
            ("http://a:65536", None),
            ("http://a:+80", None),
            ("http://a:", None),
            ("http://a:80:80", None),
            ("http://", None),
            ("http:///", None),
            ("HTTP://a", Some("a")),
            ("ftp://a", None),
            ("a:80", None),
            ("http://a\r\nSet-Cookie: b", None),
            ("http://ä", None),
            ("", None),
        ];
        for (text, want) in rows {
            let read = text.parse::<BaseUrl>().ok();
            assert_eq!(read.as_ref().map(BaseUrl::authority), want, "{text:?}");
        }
        let port = |text: &str| text.parse::<BaseUrl>().unwrap().port();
        assert_eq!(port("http://a:80"), Some(80));
        assert_eq!(port("http://a"), None);
        assert_eq!(port("http://[::1]"), None);
        assert_eq!(port("http://[::1]:8080"), Some(8080));
        let host = |text: &str| text.parse::<BaseUrl>().unwrap().host().to_owned();
        assert_eq!([host("http://a:80"), host("http://a")], ["a", "a"]);
        assert_eq!([host("http://[::1]:80"), host("http://[::1]")], ["[::1]", "[::1]"]);
        let address = |text: &str| text.parse::<BaseUrl>().unwrap().address();
        assert_eq!(
            ["http://a", "https://[::1]", "https://a:81"].map(address),
            ["a:80", "[::1]:443", "a:81"]
        );
        let long = |n: usize| format!("http://{}", "a".repeat(n - 7)).parse::<BaseUrl>();
        assert!(long(MAX_URL).is_ok());
        assert!(long(MAX_URL + 1).is_err());
    }

    proptest! {
        #[test]
        fn accepted_urls_are_safe_before_a_path(text in any::<String>(), tail in "[ -~]*") {
            for text in [text, format!("http://{tail}")] {
                if let Ok(url) = text.parse::<BaseUrl>() {
                    let authority = url.authority();
                    assert!(!authority.is_empty());
                    assert!(authority.bytes().all(|b| b.is_ascii_graphic()));
                    assert!(!authority.contains(['/', '@', '?', '#', '\\']));
                    assert_eq!(url.as_str().parse::<BaseUrl>().as_ref(), Ok(&url));
                }
            }
        }
    }
}
