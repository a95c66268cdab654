//! Who may ask: the name in `Host`, the page that a request comes from, and the key.
//!
//! # Invariants
//! - A web page of another site can neither read nor change anything: its name is not one of the console's
//!   (DNS rebinding), and browsers send `Sec-Fetch-Site` and never the key.
//! - Without the key, only requests at a loopback listener may read. If that has names of its own, there is a proxy
//!   before it, whose clients are anywhere: then everything needs the key.

use std::net::SocketAddr;

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, header};
use meridian_config::loopback::LoopbackGuard;
use meridian_config::units::Host;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::tokens::{Fingerprint, parse_bearer};

/// Decides about requests.
#[derive(Debug)]
pub(crate) struct Access {
    guard: LoopbackGuard,
    /// Only programs on this machine reach it: they may read without the key.
    is_private: bool,
    key: Fingerprint,
}

/// What a client may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Reads,
    /// It has shown the key.
    Changes,
}

impl Access {
    /// For a listener at `address` that also answers to the names in `hosts`.
    pub(crate) fn new(address: SocketAddr, hosts: &[Host], key: &str) -> Self {
        let guard = LoopbackGuard::new(address);
        let is_private = guard.is_loopback() && hosts.is_empty();
        Self { guard: guard.with_hosts(hosts, None), is_private, key: Fingerprint::from_secret(key) }
    }

    /// Refuses a request for another name.
    pub(crate) fn check_host(&self, request: &Parts) -> Result<(), Problem> {
        let authority = request.uri.authority().map(Authority::as_str).map(str::as_bytes);
        let field = request.headers.get(header::HOST).map(HeaderValue::as_bytes);
        match authority.into_iter().chain(field).find(|name| !self.guard.accepts_host(name)) {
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

    /// What the sender of a request to the API may do.
    pub(crate) fn caller(&self, fields: &HeaderMap) -> Result<Caller, Problem> {
        let site = fields.get("sec-fetch-site").map(HeaderValue::as_bytes);
        if !matches!(site, None | Some(b"same-origin" | b"none")) {
            let detail = "cross-site requests to the console are not allowed";
            return Err(Problem::new(Code::ForeignRequest, detail));
        }
        // A page that was open before a restart has an old key, and goes on to show the cluster.
        match parse_bearer(fields) {
            Ok(shown) if self.key.matches_secret(shown) => Ok(Caller::Changes),
            _ if self.is_private => Ok(Caller::Reads),
            _ => Err(no_key("reading from another machine requires the console key")),
        }
    }
}

impl Caller {
    /// Refuses a change, or a read of private data, without the key.
    pub(crate) fn must_change(self) -> Result<(), Problem> {
        match self {
            Self::Changes => Ok(()),
            Self::Reads => Err(no_key("this request requires the current console key")),
        }
    }
}

/// Refuses a request without the key.
pub(crate) fn no_key(why: &str) -> Problem {
    let detail = format!("{why}: open the link that `meridian up` printed");
    Problem::new(Code::Unauthorized, detail)
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Request};

    use super::{Access, Caller};
    use meridian_control_node::problem::Code;

    const KEY: &str = "0123456789abcdef";

    fn access(address: &str) -> Access {
        Access::new(address.parse().unwrap(), &[], KEY)
    }

    /// The same with a name.
    fn named(address: &str) -> Access {
        Access::new(address.parse().unwrap(), &["console.internal".parse().unwrap()], KEY)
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
            ("127.0.0.1:1", None, None, Ok(Caller::Reads)),
            ("127.0.0.1:1", Some(good.as_str()), None, Ok(Caller::Changes)),
            ("127.0.0.1:1", Some(&bad), None, Ok(Caller::Reads)),
            ("127.0.0.1:1", None, Some("same-origin"), Ok(Caller::Reads)),
            ("127.0.0.1:1", None, Some("same-site"), Err(Code::ForeignRequest)),
            ("127.0.0.1:1", Some(&good), Some("cross-site"), Err(Code::ForeignRequest)),
            ("0.0.0.0:1", None, None, Err(Code::Unauthorized)),
            ("0.0.0.0:1", Some(&bad), None, Err(Code::Unauthorized)),
            ("0.0.0.0:1", Some(&good), None, Ok(Caller::Changes)),
        ];
        for (address, key, site, want) in rows {
            let fields = [("authorization", key), ("sec-fetch-site", site)];
            let fields = fields.into_iter().filter_map(|(name, value)| {
                Some((name.parse::<http::HeaderName>().unwrap(), value?.parse().unwrap()))
            });
            let caller = access(address).caller(&fields.collect()).map_err(|problem| problem.code);
            assert_eq!(caller, want, "{address} {key:?} {site:?}");
        }
        let by_proxy =
            named("127.0.0.1:1").caller(&HeaderMap::new()).map_err(|problem| problem.code);
        assert_eq!(by_proxy, Err(Code::Unauthorized));
        assert!(Caller::Reads.must_change().is_err() && Caller::Changes.must_change().is_ok());
    }
}
