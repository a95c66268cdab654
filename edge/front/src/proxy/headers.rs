//! Edits the headers of requests to edges, and of their responses.
//!
//! # Invariants
//! - `X-Forwarded-*`, `Forwarded` and `X-Real-IP` are stripped unless the client is a trusted
//!   proxy. Meridian's internal headers are stripped for all clients.

use http::header::{self, Entry, HeaderMap, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Version};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::outage;
use meridian_control_wire::problem::ErrorCode;
use meridian_edge_http::client_body::expects_continue;
use meridian_edge_http::forwarded::{UNTRUSTED_PROXY, X_FORWARDED_FOR, is_forwarded};
use meridian_edge_http::http1::writer::parse_names;
use meridian_edge_http::trailers::{TE_PACKED, accepts_trailers};

use crate::proxy::client::{ClientInfo, X_FORWARDED_HOST, X_FORWARDED_PROTO};

/// Authenticates the nodes of this CDN to each other.
const SECRET: HeaderName = HeaderName::from_static("meridian-secret");

/// The public HTTPS port of this front door, for sites that redirect to HTTPS.
const HTTPS_PORT: HeaderName = HeaderName::from_static("meridian-https-port");

/// Marks a request from a trusted proxy. Only then do edges accept its `X-Real-IP` and its country.
const TRUSTED_PROXY: HeaderName = HeaderName::from_static("meridian-trusted-proxy");

/// A request that has passed through this node this many times is looping. Two passes may be two
/// chained CDNs whose front doors have the same name.
const MAX_LOOPS: usize = 3;

/// Adds this front door's headers to forwarded requests.
#[derive(Debug)]
pub(super) struct Forwarder {
    name: String,
    /// This node's `Via` entries for HTTP/1.0, 1.1, 2 and 3.
    via: [HeaderValue; 4],
    https_port: HeaderValue,
}

impl Forwarder {
    pub(super) fn new(name: &str, https_port: u16) -> Self {
        let via = ["1.0", "1.1", "2", "3"].map(|version| {
            HeaderValue::try_from(format!("{version} {name}")).expect("a node name is visible text")
        });
        Self { name: name.to_owned(), via, https_port: https_port.into() }
    }

    /// Rejects a request that loops because an edge's URL points to this front door.
    pub(super) fn check_loop(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let lines = headers.get_all(header::VIA).iter().filter_map(|line| line.to_str().ok());
        let entries = lines.flat_map(|line| line.split(','));
        let own_entries =
            entries.filter(|entry| entry.split_whitespace().nth(1) == Some(&self.name));
        if own_entries.count() < MAX_LOOPS {
            return Ok(());
        }
        let detail =
            "request loop detected: does the public_url of an edge point to this front door?";
        Err(ApiError::new(ErrorCode::LoopDetected, detail))
    }

    /// Rewrites the head of a client's request for an edge. `from` is the client's peer address.
    pub(super) fn prepare_request(
        &self,
        head: &mut Parts,
        client: &ClientInfo,
        from: &HeaderValue,
        secret: Option<&HeaderValue>,
        upgrades: bool,
    ) {
        let protocol = upgrades.then(|| head.headers.get(header::UPGRADE).cloned()).flatten();
        let wants_trailers = accepts_trailers(&head.headers);
        let headers = &mut head.headers;
        let is_proxy = is_forwarded(headers);
        strip_hop_by_hop(headers);
        headers.reserve(6); // for the headers added below
        if expects_continue(headers) {
            headers.remove(header::EXPECT); // this node has sent 100 by the time the body is forwarded
        }
        strip_untrusted(headers, client.is_trusted);
        if client.is_trusted {
            headers.insert(TRUSTED_PROXY, HeaderValue::from_static("yes"));
        } else if is_proxy {
            headers.insert(UNTRUSTED_PROXY, HeaderValue::from_static("yes"));
        }
        let forwarded = [
            (header::HOST, client.host.as_ref()),
            (X_FORWARDED_HOST, client.forwarded_host.as_ref()),
            (X_FORWARDED_PROTO, Some(&client.scheme)),
            (SECRET, secret),
            (HTTPS_PORT, (client.scheme == "http").then_some(&self.https_port)),
        ];
        for (name, value) in forwarded {
            if let Some(value) = value {
                headers.insert(name, value.clone());
            }
        }
        append_to_list(headers, X_FORWARDED_FOR, from);
        let [http10, http11, http2, http3] = &self.via;
        let via = match head.version {
            Version::HTTP_10 => http10,
            Version::HTTP_2 => http2,
            Version::HTTP_3 => http3,
            _ => http11,
        };
        append_to_list(headers, header::VIA, via);
        if let Some(protocol) = protocol {
            headers.insert(header::UPGRADE, protocol);
            headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        } else if wants_trailers {
            headers.insert(header::TE, TE_PACKED);
            headers.insert(header::CONNECTION, HeaderValue::from_static("te"));
        }
    }
}

/// Removes hop-by-hop headers, including those named in `Connection`.
pub(super) fn strip_hop_by_hop(headers: &mut HeaderMap) {
    let mut hop_by_hop: Vec<_> =
        headers.keys().filter(|name| is_hop_by_hop(name)).cloned().collect();
    if !hop_by_hop.is_empty() {
        hop_by_hop.extend(headers.get_all(header::CONNECTION).iter().flat_map(parse_names));
    }
    for name in hop_by_hop {
        headers.remove(name);
    }
}

/// Whether `name` is always hop-by-hop (RFC 9110 §7.6.1). `Connection` may name more.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "te" | "transfer-encoding" | "upgrade" | "keep-alive" | "proxy-connection"
    )
}

/// Removes Meridian's internal headers, and forwarding headers unless a trusted proxy sent them.
fn strip_untrusted(headers: &mut HeaderMap, is_trusted: bool) {
    let is_untrusted = |name: &&HeaderName| {
        let name = name.as_str();
        let is_forwarding =
            matches!(name, "forwarded" | "x-real-ip") || name.starts_with("x-forwarded");
        // The signed header that marks a rehearsal request passes, since edges verify it
        // themselves.
        name.starts_with("meridian-") && name != outage::MARK || is_forwarding && !is_trusted
    };
    let untrusted: Vec<HeaderName> = headers.keys().filter(is_untrusted).cloned().collect();
    for name in untrusted {
        headers.remove(name);
    }
}

/// Appends a member to a list header, joined into one line. Values that are not text are dropped.
fn append_to_list(headers: &mut HeaderMap, name: HeaderName, member: &HeaderValue) {
    match headers.entry(name) {
        Entry::Vacant(entry) => drop(entry.insert(member.clone())),
        Entry::Occupied(mut entry) => {
            let lines = entry.iter().chain([member]).map(HeaderValue::as_bytes);
            let list = HeaderValue::try_from(lines.collect::<Vec<_>>().join(&b", "[..]));
            entry.insert(list.unwrap_or_else(|_invalid| member.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::Forwarder;
    use crate::proxy::client::ClientInfo;

    fn introduced(fields: &[(&str, &str)], trusted: &str, upgrades: bool) -> Vec<String> {
        let mut request = Request::new(());
        for (name, value) in fields {
            let name: http::HeaderName = name.parse().unwrap();
            request.headers_mut().append(name, value.parse().unwrap());
        }
        let from = "192.0.2.7".parse().unwrap();
        let client =
            ClientInfo::from_request(&request, from, false, &vec![trusted.parse().unwrap()].into());
        let (mut head, ()) = request.into_parts();
        let sender = Forwarder::new("front-1", 8443);
        let secret = "0123456789abcdef".parse().unwrap();
        sender.prepare_request(
            &mut head,
            &client,
            &from.to_string().parse().unwrap(),
            Some(&secret),
            upgrades,
        );
        let lines = head.headers.iter();
        let mut lines: Vec<String> =
            lines.map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
        lines.sort();
        lines
    }

    #[test]
    fn an_edge_is_told_of_a_client_what_this_node_knows() {
        let said = [
            ("host", "shop.example"),
            ("accept", "text/html"),
            ("connection", "keep-alive, x-own"),
            ("x-own", "1"),
            ("x-forwarded-for", "198.51.100.1"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-port", "444"),
            ("x-real-ip", "198.51.100.1"),
            ("meridian-trusted-proxy", "forged"),
            ("forwarded", "for=198.51.100.1"),
            ("meridian-secret", "guessed"),
            ("meridian-node", "fra-1"),
            ("cookie", "a=b; c=d"),
            ("te", "trailers, deflate"),
            ("expect", "100-continue"),
        ];
        let common = ["accept: text/html", "connection: te", "cookie: a=b; c=d"];
        let secret = "meridian-secret: 0123456789abcdef";
        let own = [
            "host: shop.example",
            "meridian-https-port: 8443",
            secret,
            "te: trailers, meridian-trailer",
        ];
        let untrusted = [
            "via: 1.1 front-1",
            "x-forwarded-for: 192.0.2.7",
            "x-forwarded-host: shop.example",
            "x-forwarded-proto: http",
        ];
        let mut want = [&common[..], &own, &untrusted, &["meridian-untrusted-proxy: yes"]].concat();
        want.sort_unstable();
        assert_eq!(introduced(&said, "10.0.0.0/8", false), want);
        let trusted = [
            "via: 1.1 front-1",
            "x-forwarded-for: 198.51.100.1, 192.0.2.7",
            "x-forwarded-host: shop.example",
            "x-forwarded-port: 444",
            "x-forwarded-proto: https",
            "x-real-ip: 198.51.100.1",
        ];
        let forwarded = ["forwarded: for=198.51.100.1"];
        let own = [
            "host: shop.example",
            secret,
            "meridian-trusted-proxy: yes",
            "te: trailers, meridian-trailer",
        ];
        let want = [&common[..], &forwarded, &own, &trusted].concat();
        assert_eq!(introduced(&said, "192.0.2.0/24", false), want);
    }

    #[test]
    fn an_upgrade_goes_on_to_the_edge_only_where_it_was_asked_for() {
        let said = [("connection", "upgrade"), ("upgrade", "websocket")];
        for upgrades in [true, false] {
            let got = introduced(&said, "10.0.0.0/8", upgrades);
            let has = |line: &str| got.iter().any(|got| got == line);
            let both = has("connection: upgrade") && has("upgrade: websocket");
            assert_eq!((both, has("upgrade: websocket")), (upgrades, upgrades), "{got:?}");
        }
    }

    #[test]
    fn a_request_that_runs_in_a_circle_is_refused() {
        let sender = Forwarder::new("front-1", 443);
        let rows = [
            ("1.1 front-1, 1.1 fra-1, 1.1 front-1", true),
            ("1.1 front-1, 1.1 front-1, 2 front-1", false),
            ("1.1 front-10, 1.1 front-10, 2 front-10", true),
        ];
        for (via, passes) in rows {
            let fields = [(http::header::VIA, via.parse().unwrap())].into_iter().collect();
            assert_eq!(sender.check_loop(&fields).is_ok(), passes, "{via}");
        }
    }
}
