//! Access control: checks the `Host` header, the site that a request comes from, and the console
//! key.
//!
//! # Invariants
//! - A web page of another site can neither read nor change anything: its host name is not one of
//!   the console's (DNS rebinding), and browsers send `Sec-Fetch-Site` and never the key.
//! - Every API request needs the key, also on loopback: the console reads with the tokens of the
//!   cluster.

use std::net::SocketAddr;

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, header};
use meridian_config::loopback::LoopbackGuard;
use meridian_config::units::Host;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::tokens::{Fingerprint, parse_bearer};

/// Authorizes requests to the console.
#[derive(Debug)]
pub(crate) struct AccessControl {
    guard: LoopbackGuard,
    key: Fingerprint,
}

impl AccessControl {
    /// Creates the access control for a listener at `address` that also accepts the names in
    /// `hosts`.
    pub(crate) fn new(address: SocketAddr, hosts: &[Host], key: &str) -> Self {
        let guard = LoopbackGuard::new(address).with_hosts(hosts, None);
        Self { guard, key: Fingerprint::from_secret(key) }
    }

    /// Rejects a request for an unknown host name.
    pub(crate) fn check_host(&self, request: &Parts) -> Result<(), Problem> {
        let authority = request.uri.authority().map(Authority::as_str).map(str::as_bytes);
        let host = request.headers.get(header::HOST).map(HeaderValue::as_bytes);
        match authority.into_iter().chain(host).find(|name| !self.guard.accepts_host(name)) {
            None => Ok(()),
            Some(name) => {
                let name = String::from_utf8_lossy(name);
                let detail = format!(
                    "the console does not accept the host {name:?}: use its address or localhost, \
                     or start it with --host and this name"
                );
                Err(Problem::new(Code::Misdirected, detail))
            }
        }
    }

    /// Rejects an API request without the key.
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
        if !matches!(site, None | Some(b"same-origin" | b"none")) {
            let detail = "cross-site requests to the console are not allowed";
            return Err(Problem::new(Code::ForeignRequest, detail));
        }
        if parse_bearer(headers).is_ok_and(|token| self.key.matches_secret(token)) {
            return Ok(());
        }
        let detail = "this request requires the current console key: open the link that \
                      `meridian up` printed";
        Err(Problem::new(Code::Unauthorized, detail))
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::AccessControl;
    use meridian_control_node::problem::Code;

    const KEY: &str = "0123456789abcdef";

    fn access(address: &str) -> AccessControl {
        AccessControl::new(address.parse().unwrap(), &[], KEY)
    }

    /// The same with a name.
    fn named(address: &str) -> AccessControl {
        AccessControl::new(address.parse().unwrap(), &["console.internal".parse().unwrap()], KEY)
    }

    #[test]
    fn answers_only_to_its_own_names() {
        let rows = [
            (Some("127.0.0.1:8100"), true),
            (Some("localhost:8100"), true),
            (Some("192.0.2.7:8100"), true),
            (Some("console.internal"), true),
            (None, true),
            (Some("evil.example:8100"), false),
            (Some("localhost.evil.example"), false),
        ];
        for address in ["127.0.0.1:8100", "0.0.0.0:8100"] {
            for (host, want) in rows {
                let mut request = Request::get("/");
                if let Some(host) = host {
                    request = request.header("host", host);
                }
                let (head, ()) = request.body(()).unwrap().into_parts();
                let checked = named(address).check_host(&head).map_err(|problem| problem.code);
                assert_eq!(checked, if want { Ok(()) } else { Err(Code::Misdirected) }, "{host:?}");
            }
        }
    }

    #[test]
    fn every_request_needs_the_key() {
        let bearer = |key: &str| format!("Bearer {key}");
        let (good, bad) = (bearer(KEY), bearer("fedcba9876543210"));
        let rows = [
            ("127.0.0.1:1", None, None, Err(Code::Unauthorized)),
            ("127.0.0.1:1", Some(good.as_str()), None, Ok(())),
            ("127.0.0.1:1", Some(&bad), None, Err(Code::Unauthorized)),
            ("127.0.0.1:1", None, Some("same-origin"), Err(Code::Unauthorized)),
            ("127.0.0.1:1", None, Some("same-site"), Err(Code::ForeignRequest)),
            ("127.0.0.1:1", Some(&good), Some("cross-site"), Err(Code::ForeignRequest)),
            ("0.0.0.0:1", None, None, Err(Code::Unauthorized)),
            ("0.0.0.0:1", Some(&bad), None, Err(Code::Unauthorized)),
            ("0.0.0.0:1", Some(&good), None, Ok(())),
        ];
        for (address, key, site, want) in rows {
            let fields = [("authorization", key), ("sec-fetch-site", site)];
            let fields = fields.into_iter().filter_map(|(name, value)| {
                Some((name.parse::<http::HeaderName>().unwrap(), value?.parse().unwrap()))
            });
            let caller =
                access(address).authenticate(&fields.collect()).map_err(|problem| problem.code);
            assert_eq!(caller, want, "{address} {key:?} {site:?}");
        }
    }
}
