//! `X-Forwarded-Host`, `X-Forwarded-Port`, `X-Forwarded-Prefix` and `X-Real-IP` of a trusted proxy.
//!
//! # Invariants
//! - Origins build URLs from host, port and prefix, so a shared fetch has exactly those that are in the
//!   cache key. A proxy that forwards its client's values then cannot poison the cache.
//! - Repeated or malformed headers are dropped.

use std::net::IpAddr;
use std::num::NonZeroU16;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_edge_semantics::authority::is_authority;

const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
pub const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Set by a front door that received the request from a trusted proxy.
const TRUSTED_PROXY: HeaderName = HeaderName::from_static("meridian-trusted-proxy");

/// The max length of a prefix, in bytes.
const MAX_PREFIX: usize = 256;

/// The URL under which the proxy's client reaches the site, apart from the scheme.
#[derive(Debug, Default, Clone)]
pub struct PublicUrl {
    host: Option<HeaderValue>,
    port: Option<NonZeroU16>,
    /// The port is 80 for `http`, or 443 for `https`. Such a port is omitted from the cache key, so
    /// that seeds work behind load balancers, which always send it.
    pub has_default_port: bool,
    prefix: Option<HeaderValue>,
}

impl PublicUrl {
    /// Reads the headers of a trusted proxy whose client used `scheme`.
    pub fn from_headers(headers: &HeaderMap, scheme: &str) -> Self {
        let port = find_single(headers, &X_FORWARDED_PORT);
        let port = port.and_then(|port| port.to_str().ok()?.parse::<NonZeroU16>().ok());
        let default = if scheme == "https" { 443 } else { 80 };
        let has_default_port = port.is_some_and(|port| port.get() == default);
        let prefix = find_single(headers, &X_FORWARDED_PREFIX);
        let prefix = prefix.filter(|prefix| is_prefix(prefix.as_bytes())).cloned();
        let host = find_single(headers, &X_FORWARDED_HOST);
        let host = host.filter(|host| is_host(host.as_bytes())).cloned();
        Self { host, port, has_default_port, prefix }
    }

    /// The host and port that the proxy's client has used.
    #[inline]
    pub fn host(&self) -> Option<&str> {
        self.host.as_ref()?.to_str().ok()
    }

    /// The path prefix that the proxy has removed, if any.
    pub fn prefix(&self) -> Option<&str> {
        self.prefix.as_ref()?.to_str().ok()
    }

    /// The port, unless it is the default one.
    pub fn custom_port(&self) -> Option<NonZeroU16> {
        self.port.filter(|_| !self.has_default_port)
    }

    /// The port and the prefix for upstream.
    #[inline]
    pub fn to_headers(
        &self,
        with_default_port: bool,
    ) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let port = if with_default_port { self.port } else { self.custom_port() };
        let port = port.map(|port| (X_FORWARDED_PORT, HeaderValue::from(port.get())));
        port.into_iter().chain(self.prefix.clone().map(|prefix| (X_FORWARDED_PREFIX, prefix)))
    }
}

/// `X-Real-IP`, if it is one address.
pub fn find_real_ip(headers: &HeaderMap) -> Option<&HeaderValue> {
    let is_address = |text: &str| text.parse::<IpAddr>().is_ok();
    find_single(headers, &X_REAL_IP).filter(|value| value.to_str().is_ok_and(is_address))
}

/// Removes `X-Real-IP` and the header `country` from a front door's request, unless it is marked as
/// trusted. Front doors do not know the name of the latter.
pub fn remove_untrusted_claims(headers: &mut HeaderMap, country: Option<&HeaderName>) {
    for name in [&X_REAL_IP].into_iter().chain(country) {
        if headers.contains_key(name) && !is_from_trusted_proxy(headers) {
            headers.remove(name);
        }
    }
}

/// Whether a front door has received this request from a trusted proxy.
pub fn is_from_trusted_proxy(headers: &HeaderMap) -> bool {
    headers.contains_key(TRUSTED_PROXY)
}

fn find_single<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h HeaderValue> {
    let mut lines = headers.get_all(name).iter();
    lines.next().filter(|_| lines.next().is_none())
}

/// Whether `text` is a host with an optional port, and has no separator of cache keys.
fn is_host(text: &[u8]) -> bool {
    is_authority(text) && !text.contains(&b';')
}

/// Whether `text` is a path that cannot be read as a host, and has no separator of cache keys.
fn is_prefix(text: &[u8]) -> bool {
    text.len() <= MAX_PREFIX
        && text.starts_with(b"/")
        && !text.starts_with(b"//")
        && text.iter().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%:@+".contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_headers(name: &HeaderName, lines: &[&str]) -> HeaderMap {
        lines.iter().map(|line| (name.clone(), line.parse::<HeaderValue>().unwrap())).collect()
    }

    #[test]
    fn only_custom_ports_reach_shared_fetches() {
        let rows: [(&[&str], &str, Option<&str>, bool); 8] = [
            // lines, scheme, the value for upstream, whether shared fetches have it
            (&["8443"], "https", Some("8443"), true),
            (&["443"], "http", Some("443"), true),
            (&["443"], "https", Some("443"), false),
            (&["080"], "http", Some("80"), false),
            (&["0"], "http", None, false),
            (&["65536"], "http", None, false),
            (&["81, 82"], "http", None, false),
            (&["81", "82"], "http", None, false),
        ];
        for (lines, scheme, want, is_shared) in rows {
            let url = PublicUrl::from_headers(&build_headers(&X_FORWARDED_PORT, lines), scheme);
            let sent = url.to_headers(true).next().map(|(_, value)| value);
            assert_eq!(sent.as_ref().map(|value| value.to_str().unwrap()), want, "{lines:?}");
            assert_eq!(url.to_headers(false).next().is_some(), is_shared, "{lines:?}");
            assert_eq!(url.custom_port().is_some(), is_shared, "{lines:?}");
        }
    }

    #[test]
    fn a_prefix_is_one_plain_path() {
        let long = "/a".repeat(MAX_PREFIX);
        let valid = ["/", "/shop", "/a/b-c_d.e/", "/caf%C3%A9"];
        let invalid = ["", "shop", "//host", "/\\host", "/a b", "/a;function=1", "/a,/b", &*long];
        for prefix in valid.into_iter().chain(invalid) {
            let url =
                PublicUrl::from_headers(&build_headers(&X_FORWARDED_PREFIX, &[prefix]), "http");
            assert_eq!(url.prefix(), valid.contains(&prefix).then_some(prefix), "{prefix}");
        }
    }

    #[test]
    fn a_real_ip_is_one_address() {
        let rows: [(&[&str], bool); 4] = [
            (&["192.0.2.7"], true),
            (&["2001:db8::7"], true),
            (&["unknown"], false),
            (&["192.0.2.7", "192.0.2.8"], false),
        ];
        for (lines, want) in rows {
            assert_eq!(
                find_real_ip(&build_headers(&X_REAL_IP, lines)).is_some(),
                want,
                "{lines:?}"
            );
        }
    }
}
