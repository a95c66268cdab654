//! The headers between an edge and its shield.
//!
//! A child is an edge that fetches from this one, its shield, instead of the origin. A shared
//! secret authenticates both; without it, the headers of this module are dropped. The request
//! contains its site, the last purge that the child has applied (`Meridian-Need-Cursor`), the
//! client's URL if it was rewritten (`Meridian-Seen-As`), and its timeout in milliseconds
//! (`Meridian-Time`), so that the shield responds in time and is not considered down. The response
//! contains the name of the shield, the last purge that it had applied at the fetch
//! (`Meridian-Fill-Cursor`), and the remaining lifetime there (`Meridian-Lifetime`), so that a
//! second tier does not double the lifetime.
//!
//! The owner of a URL in a region cache is a shield for its peers. Their requests add
//! `Meridian-Peer` and the client's address (`Meridian-Client`), so that the origin sees no further
//! hop. The owner reports how it served the request (`Meridian-Outcome`, `Meridian-Cause`).
//!
//! A front door that proxies requests sends the same secret, but no site. Its `X-Forwarded-For`,
//! `-Proto` and `-Host` are treated as if the client had connected directly.
//!
//! # Invariants
//! - The secret is compared by its digest, in constant time, and never goes to a log, an origin or
//!   a client.
//! - A request of a peer goes to shields and origins, and that of any other child only to origins.
//!   So there are at most three tiers, and no loop.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::edge::shield::Shield;
use meridian_control_node::tokens::read_secret;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_base::error::RunError;
use meridian_edge_base::message::header_kinds::INTERNAL;
use meridian_edge_cache::purge::client_targets::ClientTargets;
use meridian_edge_http::connection_auth::DEDICATED;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The secret, in requests.
const SECRET: HeaderName = HeaderName::from_static("meridian-secret");
/// The name of the sender, in both directions.
const NODE: HeaderName = HeaderName::from_static("meridian-node");
/// The site of the request.
pub const SITE: HeaderName = HeaderName::from_static("meridian-site");
/// The id of the rollout whose version of that site the child uses.
pub const ROLLOUT: HeaderName = HeaderName::from_static("meridian-rollout");
/// The last purge that the child has applied.
const NEED_CURSOR: HeaderName = HeaderName::from_static("meridian-need-cursor");
/// The client-facing URL, if a rule has rewritten the path.
const SEEN_AS: HeaderName = HeaderName::from_static("meridian-seen-as");
/// The last purge that the shield had applied when it fetched the response.
pub const FILL_CURSOR: HeaderName = HeaderName::from_static("meridian-fill-cursor");
/// The remaining lifetime at the shield, in seconds, counted like `Age`.
pub const LIFETIME: HeaderName = HeaderName::from_static("meridian-lifetime");
/// Marks a shield's last-resort copy, which the child must not cache.
pub const LAST_RESORT: HeaderName = HeaderName::from_static("meridian-last-resort");
/// Marks a request as part of an outage rehearsal. Between edges, any value is valid.
pub const REHEARSAL: HeaderName = HeaderName::from_static(meridian_control_wire::outage::MARK);

/// Marks a request of a member of the region cache: [`FETCH`] or [`INVALIDATE`].
pub const PEER: HeaderName = HeaderName::from_static("meridian-peer");
/// A peer requests a response.
pub const FETCH: HeaderValue = HeaderValue::from_static("fetch");
/// A peer reports URLs that an unsafe request has changed.
pub const INVALIDATE: HeaderValue = HeaderValue::from_static("invalidate");
/// The address of the peer's client.
pub const PEER_CLIENT: HeaderName = HeaderName::from_static("meridian-client");

/// The child's timeout for the response head, in milliseconds.
pub(crate) const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("meridian-time");

/// The cache key component for headers that a function has set or changed at the child.
const FUNCTION_KEY: HeaderName = HeaderName::from_static("meridian-said");

/// Marker in the `FUNCTION_KEY` header: the function has set cache options that only the child
/// knows, so the shield's cache is bypassed.
pub const BYPASSES_SHIELD: char = '!';

/// The child's information about its client, for rules.
pub const VISITOR: HeaderName = HeaderName::from_static("meridian-visitor");

/// The HTTPS port of a front door, at which its client can reconnect.
const HTTPS_PORT: HeaderName = HeaderName::from_static("meridian-https-port");

/// The addresses that a request came through; the last one is the sender's peer.
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The share of the child's timeout reserved for the return trip, as a divisor and a max duration.
const RETURN_MARGIN: (u32, Duration) = (10, Duration::from_secs(1));

/// Whether only nodes of this CDN may send this header.
pub fn is_internal(name: &HeaderName) -> bool {
    name.as_str().starts_with(INTERNAL)
}

/// Removes the headers that only nodes of this CDN may send.
pub fn remove_internal(headers: &mut HeaderMap) {
    let internal: Vec<HeaderName> =
        headers.keys().filter(|name| is_internal(name)).cloned().collect();
    for name in internal {
        headers.remove(name);
    }
}

/// Counters of this edge, as a shield and as a child.
#[derive(Debug, Default)]
pub struct ShieldCounters {
    /// Requests from child edges whose required purges were already applied here.
    pub met: AtomicU64,
    /// Requests that had to wait for their required purges.
    pub caught_up: AtomicU64,
    /// Requests that bypassed the cache because their required purges did not arrive in time.
    pub bypassed: AtomicU64,
    /// Responses of shields that include the required purges.
    pub filled: AtomicU64,
    /// Responses from shields with an older cursor, which get an older stamp.
    pub older: AtomicU64,
    /// Responses that were not stored because their purge cursor is unknown.
    pub unknown: AtomicU64,
    /// Responses that were discarded because the node did not accept the secret.
    pub rejected: AtomicU64,
}

/// This edge's name and secret for requests between edges.
pub struct ShieldProtocol {
    name: HeaderValue,
    secret: HeaderValue,
    pub digest: [u8; 32],
    /// How long a child's request waits for missing purges.
    pub catch_up_timeout: Duration,
    pub counters: ShieldCounters,
}

/// The client of a front door.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrontClient {
    pub address: IpAddr,
    /// The HTTPS port of the front door.
    pub https_port: Option<u16>,
    /// The front door uses the connection for this client only.
    pub is_dedicated: bool,
}

/// An authenticated edge that uses this one as its shield.
#[derive(Debug, Clone)]
pub struct ChildEdge {
    /// The name of the site of the request.
    pub site: String,
    /// The last purge that this edge must have applied.
    pub required_cursor: Option<Cursor>,
    /// The request bypasses the cache, because this edge lacks that purge or has another version of
    /// the site.
    pub bypass: bool,
    /// This edge has another version of the site.
    pub has_other_version: bool,
    /// The client-facing URL, if it was rewritten.
    pub client_targets: Option<Arc<ClientTargets>>,
    /// The child's response timeout minus the return margin; `Duration::MAX` if not given.
    pub timeout: Duration,
    /// The cache key component for headers that a function has set or changed at the child.
    pub function_key: Option<Arc<str>>,
    /// The child is a member of this edge's region cache.
    pub is_peer: bool,
    /// The address of a peer's client.
    pub client: Option<IpAddr>,
    /// The required cursor as received, to be echoed in the response.
    cursor_header: Option<HeaderValue>,
    /// The name of this edge.
    shield: HeaderValue,
}

impl ShieldProtocol {
    /// Reads the shared secret from its file.
    ///
    /// # Errors
    /// If the secret cannot be read.
    pub fn new(name: &str, config: &Shield) -> Result<Self, RunError> {
        let path: &Path = &config.secret_file;
        let invalid = |reason| RunError::Token { path: path.to_owned(), reason };
        let secret = read_secret(path).map_err(invalid)?;
        let digest = Sha256::digest(secret.as_bytes()).into();
        let to_header = |text: &str| {
            HeaderValue::from_str(text)
                .map_err(|_invalid| invalid("must be a valid header value".to_owned()))
        };
        let mut secret_header = to_header(&secret)?;
        secret_header.set_sensitive(true);
        let catch_up_timeout = config.catch_up.get();
        let counters = ShieldCounters::default();
        Ok(Self {
            name: to_header(name)?,
            secret: secret_header,
            digest,
            catch_up_timeout,
            counters,
        })
    }

    /// The edge that sent a request, if the request contains the secret.
    pub fn authenticate_child(&self, headers: &HeaderMap) -> Option<ChildEdge> {
        let digest: [u8; 32] = Sha256::digest(headers.get(SECRET)?.as_bytes()).into();
        if !bool::from(self.digest.ct_eq(&digest)) {
            return None;
        }
        let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let cursor_header = headers.get(NEED_CURSOR).cloned();
        let required_cursor = text(NEED_CURSOR).and_then(|text| text.parse().ok());
        Some(ChildEdge {
            site: text(SITE)?.to_owned(),
            // An unreadable cursor counts as unknown: the request goes to the origin.
            bypass: cursor_header.is_some() && required_cursor.is_none(),
            client_targets: text(SEEN_AS).and_then(ClientTargets::parse),
            timeout: text(TIMEOUT_HEADER)
                .and_then(|text| text.parse().ok())
                .map_or(Duration::MAX, subtract_return_margin),
            required_cursor,
            has_other_version: false,
            function_key: text(FUNCTION_KEY).map(Arc::from),
            is_peer: headers.contains_key(PEER),
            client: text(PEER_CLIENT).and_then(|text| text.parse().ok()),
            cursor_header,
            shield: self.name.clone(),
        })
    }

    /// The client of a front door that presents the secret. Removes the client's address from
    /// `X-Forwarded-For`, which restores the header as the client or its trusted proxies sent it.
    pub fn take_front_client(&self, headers: &mut HeaderMap) -> Option<FrontClient> {
        let secret = headers.get(SECRET).filter(|_| !headers.contains_key(SITE))?;
        let digest: [u8; 32] = Sha256::digest(secret.as_bytes()).into();
        if !bool::from(self.digest.ct_eq(&digest)) {
            return None;
        }
        let list = headers.get(X_FORWARDED_FOR)?.to_str().ok()?;
        let (before, last) = list.rsplit_once(',').map_or((None, list), |(a, b)| (Some(a), b));
        let client = last.trim().parse().ok()?;
        match before.map(HeaderValue::from_str) {
            Some(Ok(before)) => drop(headers.insert(X_FORWARDED_FOR, before)),
            Some(Err(_)) | None => drop(headers.remove(X_FORWARDED_FOR)),
        }
        headers.remove(SECRET);
        let port = headers.get(HTTPS_PORT).and_then(|port| port.to_str().ok()?.parse().ok());
        let is_dedicated = headers.contains_key(DEDICATED);
        Some(FrontClient { address: client, https_port: port, is_dedicated })
    }

    /// Turns a request into one for a shield of this CDN.
    pub fn add_shield_headers(
        &self,
        headers: &mut impl Extend<(HeaderName, HeaderValue)>,
        site: &str,
        required_cursor: Option<&Cursor>,
        client_targets: Option<&ClientTargets>,
        function_key: Option<&str>,
    ) {
        headers.extend([(SECRET, self.secret.clone()), (NODE, self.name.clone())]);
        headers.extend(HeaderValue::from_str(site).ok().map(|site| (SITE, site)));
        let required_cursor = required_cursor
            .and_then(|required_cursor| HeaderValue::from_str(required_cursor.as_str()).ok());
        headers.extend(required_cursor.map(|required_cursor| (NEED_CURSOR, required_cursor)));
        let client_targets =
            client_targets.and_then(|targets| HeaderValue::from_str(targets.as_str()).ok());
        headers.extend(client_targets.map(|targets| (SEEN_AS, targets)));
        // A shield of an older release caches the response anyway, so give it a unique key that is
        // never requested again.
        let unique = function_key
            .filter(|function_key| function_key.contains(BYPASSES_SHIELD))
            .map(|_| format!("{BYPASSES_SHIELD}{:x}", rand::random::<u128>()));
        let function_key = unique
            .as_deref()
            .or(function_key)
            .and_then(|function_key| HeaderValue::from_str(function_key).ok());
        headers.extend(function_key.map(|function_key| (FUNCTION_KEY, function_key)));
    }
}

impl ChildEdge {
    pub fn bypasses_cache(&self) -> bool {
        self.bypass
            || self
                .function_key
                .as_ref()
                .is_some_and(|function_key| function_key.contains(BYPASSES_SHIELD))
    }

    /// Whether the request may continue to a shield. That needs a cursor to pass on, unless this
    /// edge has the child's purges and sends its own.
    pub fn may_use_shields(&self) -> bool {
        self.is_peer && (!self.bypass || self.required_cursor.is_some())
    }

    /// Makes the request bypass the cache.
    pub fn with_bypass(self) -> Self {
        Self { bypass: true, ..self }
    }

    /// Returns a bypassing copy if the rollout in `headers` differs from this edge's rollout
    /// `local`.
    pub fn check_rollout(&self, headers: &HeaderMap, local: Option<u64>) -> Option<Self> {
        let remote = headers.get(ROLLOUT).and_then(|id| id.to_str().ok()?.parse().ok());
        (remote != local).then(|| Self { has_other_version: true, ..self.clone().with_bypass() })
    }

    /// Adds this shield's name to a response for the child edge.
    pub fn mark_response(&self, headers: &mut HeaderMap) {
        headers.insert(NODE, self.shield.clone());
    }

    /// States that a response includes every purge that the child requires.
    pub fn confirm_cursor(&self, headers: &mut HeaderMap) {
        if let Some(required_cursor) = &self.cursor_header {
            headers.insert(FILL_CURSOR, required_cursor.clone());
        }
    }
}

/// The child's timeout, given in milliseconds, minus the margin for the return trip.
fn subtract_return_margin(timeout: u64) -> Duration {
    let (divisor, max) = RETURN_MARGIN;
    let timeout = Duration::from_millis(timeout);
    timeout - (timeout / divisor).min(max)
}

/// Whether the response is from an edge that accepted the secret.
pub fn is_from_shield(headers: &HeaderMap) -> bool {
    headers.contains_key(NODE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(secret: &str) -> ShieldProtocol {
        let dir = tempfile::tempdir().unwrap();
        let secret_file = dir.path().join("secret");
        std::fs::write(&secret_file, secret).unwrap();
        let config = toml::from_str::<Shield>("secret_file = ''").unwrap();
        ShieldProtocol::new("iad-1", &Shield { secret_file, ..config }).unwrap()
    }

    #[test]
    fn recognizes_edges_by_the_secret() {
        let (ours, theirs) = (nodes("0123456789abcdef\n"), nodes("0123456789abcdeF"));
        let need: Cursor = "c7".parse().unwrap();
        let shown = |nodes: &ShieldProtocol| {
            let mut fields = HeaderMap::new();
            let seen_as = ClientTargets::prepend("/a", None);
            nodes.add_shield_headers(&mut fields, "shop", Some(&need), Some(&seen_as), Some("a1"));
            fields
        };
        let child = ours.authenticate_child(&shown(&ours)).unwrap();
        assert_eq!(child.client_targets, Some(ClientTargets::prepend("/a", None)));
        assert_eq!(
            (
                child.site.as_str(),
                child.required_cursor,
                child.bypass,
                child.function_key.as_deref()
            ),
            ("shop", Some(need.clone()), false, Some("a1"))
        );
        assert!(ours.authenticate_child(&shown(&theirs)).is_none());
        let mut without = shown(&ours);
        without.remove(SECRET);
        assert!(ours.authenticate_child(&without).is_none());
        remove_internal(&mut without);
        assert!(without.is_empty(), "{without:?}");
    }

    #[test]
    fn a_front_door_that_shows_the_secret_names_its_client() {
        let (ours, theirs) = (nodes("0123456789abcdef"), nodes("0123456789abcdeF"));
        let rows = [
            // X-Forwarded-For, the client, what is left of it
            ("192.0.2.7", Some("192.0.2.7"), None),
            (
                "198.51.100.1, 10.0.0.1, 192.0.2.7",
                Some("192.0.2.7"),
                Some("198.51.100.1, 10.0.0.1"),
            ),
            ("2001:db8::7", Some("2001:db8::7"), None),
            ("unknown", None, Some("unknown")),
        ];
        for (list, client, left) in rows {
            let sent = HeaderMap::from_iter([
                (SECRET, ours.secret.clone()),
                (X_FORWARDED_FOR, HeaderValue::from_str(list).unwrap()),
                (HTTPS_PORT, HeaderValue::from_static("8443")),
            ]);
            let mut fields = sent.clone();
            let found = ours.take_front_client(&mut fields);
            assert_eq!(found.map(|found| found.address.to_string()).as_deref(), client, "{list}");
            assert_eq!(found.and_then(|found| found.https_port), client.and(Some(8443)));
            assert_eq!(fields.get(X_FORWARDED_FOR).map(|list| list.to_str().unwrap()), left);
            assert_eq!(fields.contains_key(SECRET), client.is_none());
            let mut fields = sent.clone();
            assert!(theirs.take_front_client(&mut fields).is_none());
            assert_eq!(fields, sent, "without the secret nothing changes");
        }
        let mut shield = HeaderMap::new();
        ours.add_shield_headers(&mut shield, "shop", None, None, None);
        shield.insert(X_FORWARDED_FOR, HeaderValue::from_static("192.0.2.7"));
        assert!(ours.take_front_client(&mut shield).is_none(), "an edge that asks its shield");
    }

    #[test]
    fn a_need_that_cannot_be_read_is_one_that_is_not_met() {
        let nodes = nodes("0123456789abcdef");
        let mut fields = HeaderMap::new();
        nodes.add_shield_headers(&mut fields, "shop", None, None, None);
        let child = nodes.authenticate_child(&fields).unwrap();
        assert!(child.required_cursor.is_none() && !child.bypass);
        fields.insert(NEED_CURSOR, HeaderValue::from_static("no cursor!"));
        let child = nodes.authenticate_child(&fields).unwrap();
        assert!(child.required_cursor.is_none() && child.bypass);
    }
}
