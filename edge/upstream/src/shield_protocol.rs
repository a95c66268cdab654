//! Authenticates the requests between edges.
//!
//! A child is an edge that fetches from a parent instead of the origin. The parent is a shield, or
//! the owner of the URL in a region cache. A shared secret authenticates both; without it, the
//! headers of a [`HopRequest`] and a [`HopResponse`] are dropped. The child also sends its timeout
//! (`Meridian-Time`), so that the parent responds in time and is not considered down.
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
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use http::Response;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use meridian_config::edge::shield::Shield;
use meridian_control_node::tokens::{NodeSecrets, read_node_secrets};
use meridian_edge_base::error::RunError;
use meridian_edge_base::message::header_kinds::INTERNAL;
use meridian_edge_http::connection_auth::DEDICATED;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::hop_request::{HopRequest, NEED_CURSOR, SITE};
use crate::hop_response::{HopResponse, HopVerdict};

/// The secret, in requests.
const SECRET: HeaderName = HeaderName::from_static("meridian-secret");
/// The name of the sender, in both directions.
const NODE: HeaderName = HeaderName::from_static("meridian-node");
/// Marks a request as part of an outage rehearsal. Between edges, any value is valid.
pub const REHEARSAL: HeaderName = HeaderName::from_static(meridian_control_wire::outage::MARK);

/// The child's timeout for the response head, in milliseconds.
pub(crate) const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("meridian-time");

/// The HTTPS port of a front door, at which its client can reconnect.
const HTTPS_PORT: HeaderName = HeaderName::from_static("meridian-https-port");

/// The addresses that a request came through; the last one is the sender's peer.
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// The share of the child's timeout reserved for the return trip, as a divisor and a max duration.
const RETURN_MARGIN: (u32, Duration) = (10, Duration::from_secs(1));

/// Whether only nodes of this CDN may send this header.
#[inline]
pub fn is_internal(name: &HeaderName) -> bool {
    name.as_str().starts_with(INTERNAL)
}

/// Whether a request claims to be from a front door. [`ShieldProtocol::take_front_client`] removes
/// a claim that it accepts.
pub fn has_front_claim(headers: &HeaderMap) -> bool {
    headers.contains_key(SECRET)
        && !headers.contains_key(SITE)
        && headers.contains_key(X_FORWARDED_FOR)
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
    /// Responses that were discarded because the node did not accept the secret or the site.
    pub rejected: AtomicU64,
}

/// This edge's name and secret for requests between edges.
pub struct ShieldProtocol {
    name: HeaderValue,
    pub secrets: ArcSwap<NodeSecrets>,
    /// How long a child's request waits for missing purges.
    pub catch_up_timeout: Duration,
    /// How long a parent may be silent.
    pub probe_timeout: Duration,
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

/// An authenticated edge that uses this one as its parent.
#[derive(Debug, Clone)]
pub struct ChildEdge {
    pub hop: HopRequest,
    /// This edge lacks the purges that the child requires.
    pub is_behind: bool,
    /// This edge is at another stage of a rollout of the site.
    pub has_other_version: bool,
    /// The child's response timeout minus the return margin; `Duration::MAX` if not given.
    pub timeout: Duration,
    /// The required cursor as received. In a response, it confirms all purges up to it.
    pub cursor_header: Option<HeaderValue>,
    /// The name of this edge.
    parent: HeaderValue,
}

/// Reads `secret_file`. Blocks.
///
/// # Errors
/// If it cannot be used.
pub fn read_secrets(config: &Shield) -> Result<NodeSecrets, RunError> {
    let path = &config.secret_file;
    read_node_secrets(path).map_err(|reason| RunError::Token { path: path.clone(), reason })
}

impl ShieldProtocol {
    /// Reads the shared secret from its file.
    ///
    /// # Errors
    /// If the secret cannot be read.
    pub fn new(name: &str, config: &Shield) -> Result<Self, RunError> {
        let catch_up_timeout = config.catch_up.get();
        let counters = ShieldCounters::default();
        Ok(Self {
            name: HeaderValue::from_str(name).expect("a node name is visible text"),
            secrets: ArcSwap::from_pointee(read_secrets(config)?),
            catch_up_timeout,
            probe_timeout: config.probe_timeout.get(),
            counters,
        })
    }

    fn accepts_secret(&self, presented: &HeaderValue) -> bool {
        let presented: [u8; 32] = Sha256::digest(presented.as_bytes()).into();
        self.secrets.load().digests.iter().any(|digest| digest.ct_eq(&presented).into())
    }

    /// The edge that sent a request, if the request contains the secret.
    pub fn authenticate_child(&self, headers: &HeaderMap) -> Option<ChildEdge> {
        let secret = headers.get(SECRET)?;
        if !self.accepts_secret(secret) {
            return None;
        }
        let hop = HopRequest::read(headers)?;
        let cursor_header = headers.get(NEED_CURSOR).cloned();
        let timeout =
            headers.get(TIMEOUT_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
        Some(ChildEdge {
            // An unreadable cursor counts as unknown: the request goes to the origin.
            is_behind: cursor_header.is_some() && hop.required_cursor.is_none(),
            has_other_version: false,
            timeout: timeout.map_or(Duration::MAX, subtract_return_margin),
            hop,
            cursor_header,
            parent: self.name.clone(),
        })
    }

    /// The client of a front door that presents the secret. Removes the client's address from
    /// `X-Forwarded-For`, which restores the header as the client or its trusted proxies sent it.
    pub fn take_front_client(&self, headers: &mut HeaderMap) -> Option<FrontClient> {
        let secret = headers.get(SECRET).filter(|_| !headers.contains_key(SITE))?;
        if !self.accepts_secret(secret) {
            return None;
        }
        let mut parts = headers.get(X_FORWARDED_FOR)?.as_bytes().rsplitn(2, |byte| *byte == b',');
        let client = str::from_utf8(parts.next()?).ok()?.trim().parse().ok()?;
        match parts.next().map(HeaderValue::from_bytes) {
            Some(Ok(before)) => drop(headers.insert(X_FORWARDED_FOR, before)),
            Some(Err(_)) | None => drop(headers.remove(X_FORWARDED_FOR)),
        }
        headers.remove(SECRET);
        let port = headers.get(HTTPS_PORT).and_then(|port| port.to_str().ok()?.parse().ok());
        let is_dedicated = headers.contains_key(DEDICATED);
        Some(FrontClient { address: client, https_port: port, is_dedicated })
    }

    /// Turns a request into one for a parent.
    pub fn write_request(
        &self,
        hop: &HopRequest,
        headers: &mut impl Extend<(HeaderName, HeaderValue)>,
    ) {
        headers.extend([(SECRET, self.secrets.load().header.clone()), (NODE, self.name.clone())]);
        hop.write(headers);
    }
}

impl ChildEdge {
    /// Whether the cache of this edge may have responses that the child must not use.
    pub fn is_out_of_step(&self) -> bool {
        self.is_behind || self.has_other_version
    }

    pub fn bypasses_cache(&self) -> bool {
        self.is_out_of_step() || self.hop.has_cache_options()
    }

    /// Whether the request may continue to a shield. That needs a cursor to pass on, unless this
    /// edge has the child's purges and sends its own.
    pub fn may_use_shields(&self) -> bool {
        self.hop.is_peer() && (!self.is_out_of_step() || self.hop.required_cursor.is_some())
    }

    /// Turns a response into one for the child, with the [`HopResponse`] in its extensions. Without
    /// one, this edge has made the response itself.
    pub fn write_response<B>(&self, response: &mut Response<B>) {
        let hop = response.extensions_mut().remove();
        let mut hop = hop.unwrap_or(HopResponse::uncacheable(HopVerdict::Error));
        hop.is_behind = self.is_behind;
        let headers = response.headers_mut();
        headers.insert(NODE, self.parent.clone());
        hop.write(headers);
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
    use meridian_edge_cache::purge::client_targets::ClientTargets;

    use super::*;
    use crate::hop_request::HopKind;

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
        let hop = HopRequest {
            kind: HopKind::ToOwner,
            restored_cursor: "r2".parse().ok(),
            site: "shop".to_owned(),
            fingerprint: Some(HeaderValue::from_static("f1")),
            rollout: Some(3),
            required_cursor: Some("c7".parse().unwrap()),
            is_shared: false,
            has_fallback: true,
            client_targets: Some(ClientTargets::prepend("/a", None)),
            function_key: Some("a1".into()),
            visitor: Some("visitor".to_owned()),
            client: Some([192, 0, 2, 7].into()),
        };
        let shown = |nodes: &ShieldProtocol| {
            let mut fields = HeaderMap::new();
            nodes.write_request(&hop, &mut fields);
            fields
        };
        let child = ours.authenticate_child(&shown(&ours)).unwrap();
        assert_eq!(child.hop, hop);
        assert!(!child.bypasses_cache());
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
                (SECRET, ours.secrets.load().header.clone()),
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
        ours.write_request(&HopRequest::for_message(HopKind::Invalidation, "shop"), &mut shield);
        shield.insert(X_FORWARDED_FOR, HeaderValue::from_static("192.0.2.7"));
        assert!(ours.take_front_client(&mut shield).is_none(), "an edge that asks its shield");
    }

    #[test]
    fn a_need_that_cannot_be_read_is_one_that_is_not_met() {
        let nodes = nodes("0123456789abcdef");
        let mut fields = HeaderMap::new();
        nodes.write_request(&HopRequest::for_message(HopKind::Invalidation, "shop"), &mut fields);
        let child = nodes.authenticate_child(&fields).unwrap();
        assert!(child.hop.required_cursor.is_none() && !child.is_behind);
        fields.insert(NEED_CURSOR, HeaderValue::from_static("no cursor!"));
        let child = nodes.authenticate_child(&fields).unwrap();
        assert!(child.hop.required_cursor.is_none() && child.is_behind);
    }
}
