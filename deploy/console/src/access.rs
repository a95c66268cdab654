//! Access control: checks the `Host` header, the site that a request comes from, and the console
//! key.
//!
//! # Invariants
//! - A web page of another site can neither read nor change anything: its host name is not one of
//!   the console's (DNS rebinding), and browsers send `Sec-Fetch-Site` and never the key.
//! - Without the key, only requests at a loopback listener may read. If that listener has
//!   additional host names, it is behind a proxy, whose clients may be anywhere: then every request
//!   needs the key.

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
    /// Only local programs can reach the listener, so they may read without the key.
    is_private: bool,
    key: Fingerprint,
}

/// The permissions of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    ReadOnly,
    /// The client has sent the key.
    Admin,
}

impl AccessControl {
    /// Creates the access control for a listener at `address` that also accepts the names in
    /// `hosts`.
    pub(crate) fn new(address: SocketAddr, hosts: &[Host], key: &str) -> Self {
        let guard = LoopbackGuard::new(address);
        let is_private = guard.is_loopback() && hosts.is_empty();
        Self {
            guard: guard.with_hosts(hosts, None),
            is_private,
            key: Fingerprint::from_secret(key),
        }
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

    /// Determines the permissions of an API request.
    pub(crate) fn authenticate(&self, headers: &HeaderMap) -> Result<Caller, Problem> {
        let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
        if !matches!(site, None | Some(b"same-origin" | b"none")) {
            let detail = "cross-site requests to the console are not allowed";
            return Err(Problem::new(Code::ForeignRequest, detail));
        }
        // A page that was opened before a restart has an old key; it can still show the cluster.
        match parse_bearer(headers) {
            Ok(token) if self.key.matches_secret(token) => Ok(Caller::Admin),
            _ if self.is_private => Ok(Caller::ReadOnly),
            _ => Err(key_required("reading from another machine requires the console key")),
        }
    }
}

impl Caller {
    /// Fails unless the client has sent the key. Call before a write, or a read of private data.
    pub(crate) fn require_key(self) -> Result<(), Problem> {
        match self {
            Self::Admin => Ok(()),
            Self::ReadOnly => Err(key_required("this request requires the current console key")),
        }
    }
}

/// The error for a request without the key.
pub(crate) fn key_required(reason: &str) -> Problem {
    let detail = format!("{reason}: open the link that `meridian up` printed");
    Problem::new(Code::Unauthorized, detail)
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Request};

    use super::{AccessControl, Caller};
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
    fn changes_need_the_key_and_so_does_the_network() {
        let bearer = |key: &str| format!("Bearer {key}");
        let (good, bad) = (bearer(KEY), bearer("fedcba9876543210"));
        let rows = [
            ("127.0.0.1:1", None, None, Ok(Caller::ReadOnly)),
            ("127.0.0.1:1", Some(good.as_str()), None, Ok(Caller::Admin)),
            ("127.0.0.1:1", Some(&bad), None, Ok(Caller::ReadOnly)),
            ("127.0.0.1:1", None, Some("same-origin"), Ok(Caller::ReadOnly)),
            ("127.0.0.1:1", None, Some("same-site"), Err(Code::ForeignRequest)),
            ("127.0.0.1:1", Some(&good), Some("cross-site"), Err(Code::ForeignRequest)),
            ("0.0.0.0:1", None, None, Err(Code::Unauthorized)),
            ("0.0.0.0:1", Some(&bad), None, Err(Code::Unauthorized)),
            ("0.0.0.0:1", Some(&good), None, Ok(Caller::Admin)),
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
        let by_proxy =
            named("127.0.0.1:1").authenticate(&HeaderMap::new()).map_err(|problem| problem.code);
        assert_eq!(by_proxy, Err(Code::Unauthorized));
        assert!(Caller::ReadOnly.require_key().is_err() && Caller::Admin.require_key().is_ok());
    }
}
