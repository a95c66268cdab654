//! The header fields of a request on its way to an edge, and of an answer on its way back.
//!
//! # Invariants
//! - What a client says of itself (`X-Forwarded-*`, `Forwarded`, `X-Real-IP`) goes no further, unless it is a
//!   trusted proxy, and no field of Meridian's own nodes does.

use http::header::{self, Entry, HeaderMap, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Version};
use meridian_control_node::client_body::expects_continue;
use meridian_control_node::forwarded::X_FORWARDED_FOR;
use meridian_control_node::http1::writer::parse_names;
use meridian_control_node::trailers::{TE_PACKED, accepts_trailers};
use meridian_control_wire::outage;
use meridian_control_wire::problem::ErrorCode;

use crate::refusal::Refusal;
use crate::site::client::{Client, X_FORWARDED_HOST, X_FORWARDED_PROTO};

/// What nodes of this CDN show each other.
const SECRET: HeaderName = HeaderName::from_static("meridian-secret");

/// Where the client finds this front door over HTTPS, for sites that send it there.
const HTTPS_PORT: HeaderName = HeaderName::from_static("meridian-https-port");

const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// `X-Real-IP` is from a trusted proxy. Edges need this, as older front doors forward that of any client.
const TRUSTED_PROXY: HeaderName = HeaderName::from_static("meridian-trusted-proxy");

/// A request that has passed here so often runs in a circle. Twice may be one CDN before another, whose
/// front doors have the same name.
const MAX_VISITS: usize = 3;

/// What this front door says of itself.
#[derive(Debug)]
pub(super) struct Sender {
    name: String,
    /// Its entries in `Via` for HTTP/1.1, 2 and 3.
    via: [HeaderValue; 3],
    secret: Option<HeaderValue>,
    https_port: HeaderValue,
}

impl Sender {
    pub(super) fn new(name: &str, secret: Option<&str>, https_port: u16) -> Self {
        let secret = secret.and_then(|secret| HeaderValue::from_str(secret).ok());
        let secret = secret.map(|mut secret| {
            secret.set_sensitive(true);
            secret
        });
        let via = ["1.1", "2", "3"].map(|version| {
            HeaderValue::try_from(format!("{version} {name}")).expect("a node name is visible text")
        });
        Self { name: name.to_owned(), via, secret, https_port: https_port.into() }
    }

    /// Refuses a request that an edge's URL has led here again.
    pub(super) fn refuse_loop(&self, fields: &HeaderMap) -> Result<(), Refusal> {
        let lines = fields.get_all(header::VIA).iter().filter_map(|line| line.to_str().ok());
        let entries = lines.flat_map(|line| line.split(','));
        let own = entries.filter(|entry| entry.split_whitespace().nth(1) == Some(&self.name));
        if own.count() < MAX_VISITS {
            return Ok(());
        }
        let detail =
            "request loop detected: does the public_url of an edge point to this front door?";
        Err(Refusal::new(ErrorCode::LoopDetected, detail))
    }

    /// Makes the head of a client's request one for an edge. `from`: the address of its connection.
    pub(super) fn introduce(
        &self,
        head: &mut Parts,
        client: &Client,
        from: &HeaderValue,
        upgrades: bool,
    ) {
        let protocol = upgrades.then(|| head.headers.get(header::UPGRADE).cloned()).flatten();
        let takes_trailers = accepts_trailers(&head.headers);
        let fields = &mut head.headers;
        end_hop(fields);
        fields.reserve(6); // those added below
        if expects_continue(fields) {
            fields.remove(header::EXPECT); // this node has sent 100 by the time the body goes on
        }
        drop_claims(fields, client.is_trusted);
        if client.is_trusted && fields.contains_key(X_REAL_IP) {
            fields.insert(TRUSTED_PROXY, HeaderValue::from_static("yes"));
        }
        let reported = [
            (header::HOST, client.host.as_ref()),
            (X_FORWARDED_HOST, client.first_host.as_ref()),
            (X_FORWARDED_PROTO, Some(&client.scheme)),
            (SECRET, self.secret.as_ref()),
            (HTTPS_PORT, Some(&self.https_port).filter(|_| client.scheme == "http")),
        ];
        for (name, value) in reported {
            if let Some(value) = value {
                fields.insert(name, value.clone());
            }
        }
        add(fields, X_FORWARDED_FOR, from);
        let [http1, http2, http3] = &self.via;
        let via = match head.version {
            Version::HTTP_2 => http2,
            Version::HTTP_3 => http3,
            _ => http1,
        };
        add(fields, header::VIA, via);
        if let Some(protocol) = protocol {
            fields.insert(header::UPGRADE, protocol);
            fields.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        } else if takes_trailers {
            fields.insert(header::TE, TE_PACKED);
            fields.insert(header::CONNECTION, HeaderValue::from_static("te"));
        }
    }
}

/// Removes the headers that were for this node alone.
pub(super) fn end_hop(fields: &mut HeaderMap) {
    let mut ending: Vec<_> = fields.keys().filter(|name| is_hop_by_hop(name)).cloned().collect();
    if !ending.is_empty() {
        ending.extend(fields.get_all(header::CONNECTION).iter().flat_map(parse_names));
    }
    for name in ending {
        fields.remove(name);
    }
}

/// RFC 9110 §7.6.1. `Connection` may name more.
fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "connection" | "te" | "transfer-encoding" | "upgrade" | "keep-alive" | "proxy-connection"
    )
}

/// Takes out what only nodes of this CDN may say, and what only trusted proxies may.
fn drop_claims(fields: &mut HeaderMap, is_trusted: bool) {
    let is_claim = |name: &&HeaderName| {
        let name = name.as_str();
        let by_proxies =
            matches!(name, "forwarded" | "x-real-ip") || name.starts_with("x-forwarded");
        // Edges verify the signature of a rehearsal mark themselves.
        name.starts_with("meridian-") && name != outage::MARK || by_proxies && !is_trusted
    };
    let claims: Vec<HeaderName> = fields.keys().filter(is_claim).cloned().collect();
    for name in claims {
        fields.remove(name);
    }
}

/// Adds a member to a list, in one line. What cannot be joined is left out.
fn add(fields: &mut HeaderMap, name: HeaderName, member: &HeaderValue) {
    match fields.entry(name) {
        Entry::Vacant(entry) => drop(entry.insert(member.clone())),
        Entry::Occupied(mut entry) => {
            let lines = entry.iter().chain([member]).filter_map(|line| line.to_str().ok());
            let list = HeaderValue::try_from(lines.collect::<Vec<_>>().join(", "));
            entry.insert(list.unwrap_or_else(|_invalid| member.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::Sender;
    use crate::site::client::Client;

    fn introduced(fields: &[(&str, &str)], trusted: &str, upgrades: bool) -> Vec<String> {
        let mut request = Request::new(());
        for (name, value) in fields {
            let name: http::HeaderName = name.parse().unwrap();
            request.headers_mut().append(name, value.parse().unwrap());
        }
        let from = "192.0.2.7".parse().unwrap();
        let client = Client::of(&request, from, false, &vec![trusted.parse().unwrap()].into());
        let (mut head, ()) = request.into_parts();
        let sender = Sender::new("front-1", Some("0123456789abcdef"), 8443);
        sender.introduce(&mut head, &client, &from.to_string().parse().unwrap(), upgrades);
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
        assert_eq!(
            introduced(&said, "10.0.0.0/8", false),
            [&common[..], &own, &untrusted].concat()
        );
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
        let sender = Sender::new("front-1", None, 443);
        let rows = [
            ("1.1 front-1, 1.1 fra-1, 1.1 front-1", true),
            ("1.1 front-1, 1.1 front-1, 2 front-1", false),
            ("1.1 front-10, 1.1 front-10, 2 front-10", true),
        ];
        for (via, passes) in rows {
            let fields = [(http::header::VIA, via.parse().unwrap())].into_iter().collect();
            assert_eq!(sender.refuse_loop(&fields).is_ok(), passes, "{via}");
        }
    }
}
