//! Keeps web pages from reading what a loopback listener shows without a token. A page can make a
//! browser reach such a listener under the page's own host name (DNS rebinding), which shows in `Host`.
//!
//! # Invariants
//! - Requests that cannot come from a browser are accepted for any host name, so aliases and health
//!   checks keep working.
//! - Other listeners accept any host name.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use crate::units::Host;

/// Checks the requests to one listener.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoopbackGuard {
    is_loopback: bool,
    names: Vec<String>,
    /// Whether the listener has an `admin_hosts` setting, which the error message then suggests.
    is_configurable: bool,
}

impl LoopbackGuard {
    /// Creates the check for a listener at `address`, without additional host names.
    pub fn new(address: SocketAddr) -> Self {
        let is_loopback = address.ip().to_canonical().is_loopback();
        Self { is_loopback, names: Vec::new(), is_configurable: false }
    }

    /// Also accepts the names in `admin_hosts` and `others`: `host`, `host:port` or
    /// `http://host:port`.
    #[must_use]
    pub fn with_hosts<'n>(
        self,
        admin_hosts: &[Host],
        others: impl IntoIterator<Item = &'n str>,
    ) -> Self {
        let others = others.into_iter().map(|name| {
            let name = name.split_once("://").map_or(name, |(_scheme, rest)| rest);
            name.trim_end_matches('/')
        });
        let names = admin_hosts.iter().map(Host::as_str).chain(others).filter_map(parse_host);
        Self { names: names.collect(), is_configurable: true, ..self }
    }

    /// Checks a request by the authority of its target (`:authority` in HTTP/2) and its
    /// headers: `header` looks up a header by its lower-case name.
    ///
    /// # Errors
    /// If a web page may have sent it: the cause and the remedy, for a 403 response.
    pub fn check<'r>(
        &self,
        authority: Option<&'r str>,
        header: impl Fn(&str) -> Option<&'r [u8]>,
    ) -> Result<(), String> {
        if !self.is_loopback {
            return Ok(());
        }
        let mut names = authority.map(str::as_bytes).into_iter().chain(header("host"));
        let foreign = names.find(|name| !self.accepts_host(name));
        if let Some(name) = foreign.filter(|_| is_from_browser(&header)) {
            let name = String::from_utf8_lossy(name);
            let hint = match self.is_configurable {
                true => ", or add the name to admin_hosts in the configuration",
                false => "",
            };
            return Err(format!(
                "this loopback listener does not accept the host name {name:?}: use 127.0.0.1 or \
                 localhost{hint}"
            ));
        }
        Ok(())
    }

    /// Whether this `Host` value names the listener: an IP address, `localhost`, or one of its
    /// configured names. No page of another site can have such a host.
    pub fn accepts_host(&self, name: &[u8]) -> bool {
        let Ok(name) = str::from_utf8(name) else { return false };
        let is_address = name.parse::<IpAddr>().is_ok(); // an IPv6 address without brackets
        name.is_empty()
            || is_address
            || parse_host(name).is_some_and(|host| {
                is_address_in_url(&host)
                    || host == "localhost"
                    || host.ends_with(".localhost") // RFC 6761 §6.3
                    || self.names.contains(&host)
            })
    }
}

/// Whether a host, with an optional port, is an IP address or `localhost` rather than a domain
/// name.
pub fn is_address(authority: &str) -> bool {
    parse_host(authority).is_some_and(|host| is_address_in_url(&host) || host == "localhost")
}

/// The host in `host:port`, in lower case, without a trailing dot. `None` for another format.
fn parse_host(authority: &str) -> Option<String> {
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port),
        _ => (authority, ""),
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_valid = !host.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    is_valid.then(|| host.to_ascii_lowercase())
}

/// Whether `host` is an IP literal: `[::1]`, `127.0.0.1`, or the short form `127.1`, which some
/// clients send unchanged.
fn is_address_in_url(host: &str) -> bool {
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().is_ok(),
        None => host
            .split('.')
            .all(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit())),
    }
}

/// Whether a browser may have sent a request. All browsers send `User-Agent` and `Accept-Language`,
/// and no page can suppress both. Node.js also sends `Accept-Language`, but with a lone
/// `Sec-Fetch-Mode`, which no page can add.
fn is_from_browser<'r>(header: impl Fn(&str) -> Option<&'r [u8]>) -> bool {
    let has = |name: &str| header(name).is_some();
    let is_mozilla = header("user-agent").is_some_and(|agent| agent.starts_with(b"Mozilla/"));
    let is_page = has("origin") || has("sec-fetch-site");
    is_page || ((is_mozilla || has("accept-language")) && !has("sec-fetch-mode"))
}

#[cfg(test)]
mod tests {
    use super::{LoopbackGuard, is_address};

    const ADDRESS: &str = "127.0.0.1:9081";

    fn guard(address: &str) -> LoopbackGuard {
        let admin_hosts = ["console.internal", "[fd00::1]"].map(|host| host.parse().unwrap());
        let others = ["http://Fra-1.internal:9081/", "control-1:8090"];
        LoopbackGuard::new(address.parse().unwrap()).with_hosts(&admin_hosts, others)
    }

    /// Checks a request of a browser with these fields at a listener at `address`.
    fn check(
        address: &str,
        authority: Option<&str>,
        fields: &[(&str, &str)],
    ) -> Result<(), String> {
        let fields = [fields, &[("accept-language", "en")]].concat();
        let field = |name: &str| {
            fields.iter().find(|field| field.0 == name).map(|field| field.1.as_bytes())
        };
        guard(address).check(authority, field)
    }

    #[test]
    fn addresses_are_told_from_names() {
        for host in ["127.0.0.1", "192.0.2.7:8080", "[::1]:80", "LocalHost:5000", "localhost."] {
            assert!(is_address(host), "{host}");
        }
        for host in ["shop.example", "127.0.0.1.example:80", "localhost.example", "", "[::1"] {
            assert!(!is_address(host), "{host}");
        }
    }

    #[test]
    fn accepts_addresses_localhost_and_configured_names() {
        let rows = [
            ("127.0.0.1:9081", true),
            ("127.0.0.1", true),
            ("127.0.0.1.", true),
            ("127.1:9081", true),
            ("192.0.2.7:9081", true), // a forwarded port: without a name there is no rebinding
            ("[::1]:9081", true),
            ("[::1]", true),
            ("[::FFFF:127.0.0.1]:80", true),
            ("::1", true),
            ("localhost", true),
            ("localhost:", true),
            ("LocalHost.:9081", true),
            ("shop.localhost:9081", true),
            ("", true),
            ("console.internal:1", true),
            ("CONSOLE.internal.", true),
            ("fra-1.internal:9081", true),
            ("control-1", true),
            ("[fd00::1]:9081", true),
            ("evil.example", false),
            ("evil.example:9081", false),
            ("evil.example.", false),
            ("localhost.evil.example", false),
            ("127.0.0.1.evil.example:9081", false),
            ("notlocalhost", false),
            ("x.console.internal", false),
            ("a", false),
            (".", false),
            (":9081", false),
            ("127..1", false),
            ("[::1", false),
            ("[evil.example]:9081", false),
            ("localhost:9081:9081", false),
            ("localhost:x", false),
            ("localhost,evil.example", false),
            ("evil.example@localhost", false),
            ("l\u{f6}calhost", false),
        ];
        for (name, want) in rows {
            let by_host = check(ADDRESS, None, &[("host", name)]);
            assert_eq!(by_host.is_ok(), want, "Host: {name}: {by_host:?}");
            let by_authority = check(ADDRESS, Some(name), &[]);
            assert_eq!(by_authority.is_ok(), want, ":authority {name}: {by_authority:?}");
            let both = check(ADDRESS, Some("localhost"), &[("host", name)]);
            assert_eq!(both.is_ok(), want, "Host: {name} behind localhost: {both:?}");
            let beyond = check("192.0.2.1:9081", Some(name), &[("host", name)]);
            assert_eq!(beyond, Ok(()), "{name}");
        }
        assert_eq!(check(ADDRESS, None, &[]), Ok(()), "HTTP/1.0");
        assert!(guard(ADDRESS).check(None, |_| Some(b"\xff")).is_err());
    }

    #[test]
    fn programs_may_use_any_name() {
        let node = [("user-agent", "node"), ("accept-language", "*"), ("sec-fetch-mode", "cors")];
        let rows: [(&[(&str, &str)], bool); 7] = [
            (&[], true),
            (&[("user-agent", "curl/8.5.0")], true),
            (&node, true),
            (&[("user-agent", "Mozilla/5.0 (X11; Linux x86_64)")], false),
            (&[("accept-language", "")], false),
            (&[("origin", "http://shop.example")], false),
            (&[("sec-fetch-site", "same-origin"), ("sec-fetch-mode", "cors")], false),
        ];
        for (fields, want) in rows {
            let fields = [fields, &[("host", "shop.example")]].concat();
            let field = |name: &str| {
                fields.iter().find(|field| field.0 == name).map(|field| field.1.as_bytes())
            };
            let got = guard(ADDRESS).check(None, field);
            assert_eq!(got.is_ok(), want, "{fields:?}: {got:?}");
        }
    }

    #[test]
    fn guards_every_loopback_address() {
        let rows = [
            ("127.0.0.1:0", true),
            ("127.8.8.8:1", true),
            ("[::1]:1", true),
            ("[::ffff:127.0.0.1]:1", true),
            ("0.0.0.0:1", false),
            ("[::]:1", false),
            ("10.0.0.1:1", false),
        ];
        for (address, want) in rows {
            let refused = check(address, None, &[("host", "evil.example")]);
            assert_eq!(refused.is_err(), want, "{address}");
        }
    }

    #[test]
    fn refusals_name_cause_and_remedy() {
        let host = |_: &str| Some(b"evil.example".as_slice());
        let reported = |guard: &LoopbackGuard| guard.check(None, host).unwrap_err();
        assert_eq!(
            reported(&guard(ADDRESS)),
            "this loopback listener does not accept the host name \"evil.example\": use 127.0.0.1 or \
             localhost, or add the name to admin_hosts in the configuration"
        );
        let reported = reported(&LoopbackGuard::new(ADDRESS.parse().unwrap()));
        assert!(reported.ends_with("use 127.0.0.1 or localhost"), "{reported}");
    }
}
