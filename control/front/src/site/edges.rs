//! The edges that requests were proxied to: their idle connections, and whether they hang. That needs no control plane.
//!
//! Redirects and DNS ignore a hang: their clients do not use this node's path to an edge.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::uri::Authority;
use http::{HeaderMap, HeaderValue};
use meridian_config::units::{Address, NodeName};
use meridian_control_node::http1::client::ClientConnection;
use meridian_control_node::http1::limits::{HeadLimits, MAX_HEADERS};
use meridian_control_node::http1::pool::Pools;
use meridian_control_node::liveness::{HUNG_EDGE, Liveness, Peer};
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::EdgeState;
use parking_lot::RwLock;
use tokio::time::timeout;

use crate::door::Door;
use crate::site::upload::Lent;
use crate::steering::nearest_edge::Candidate;

/// Edges that one request names as hung.
const MAX_REPORTED: usize = 4;

/// How long an idle connection to an edge is kept: half of what edges keep.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Idle connections to one edge.
const MAX_IDLE: u32 = 1_024;

/// Interval of TCP keep-alive probes.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// Above what an edge accepts from its origins.
const LIMITS: HeadLimits = HeadLimits { fields: MAX_HEADERS, bytes: 2 << 20 };

/// A connection to an edge.
pub(super) type Wire = Box<ClientConnection<Lent>>;

/// See the module.
#[derive(Debug)]
pub(super) struct Edges {
    door: Arc<Door>,
    watched: RwLock<BTreeMap<NodeName, Arc<Edge>>>,
}

/// One of them.
#[derive(Debug)]
pub(super) struct Edge {
    pub(super) name: NodeName,
    pub(super) authority: String,
    pub(super) liveness: Liveness,
    pub(super) pool: Pools<Lent>,
}

impl Edge {
    /// Opens a connection: over TLS, if this front door has an identity.
    pub(super) async fn connect(&self, door: &Door) -> io::Result<Wire> {
        let address = add_port(&self.authority);
        let dial = || async {
            let stream = sys::connect(&address).await?;
            sys::keep_alive(&stream, KEEP_ALIVE)?;
            Ok(stream)
        };
        // Boxed, or it would be most of the future of each request.
        let connecting = Box::pin(door.identity.connect_by(&address, NodeRole::Edge, dial));
        let stream = timeout(door.config.limits.call_timeout.get(), connecting).await??;
        Ok(ClientConnection::new(stream, LIMITS, sys::now()))
    }
}

impl Edges {
    pub(super) fn new(door: &Arc<Door>) -> Self {
        Self { door: Arc::clone(door), watched: RwLock::default() }
    }

    pub(super) fn is_hung(&self, edge: &Candidate) -> bool {
        self.watched.read().get(&edge.name).is_some_and(|watched| {
            watched.liveness.is_hung()
                && find_authority(&self.door, edge) == Some(&watched.authority)
        })
    }

    /// Closes connections that were idle for too long, or that their edge has closed.
    pub(super) fn close_idle(&self) {
        self.watched.read().values().for_each(|edge| edge.pool.reap(sys::now()));
    }

    /// The registered edges that hang.
    pub(super) fn list_hung(&self) -> Vec<NodeName> {
        let (watched, view) = (self.watched.read(), self.door.view.load());
        let is_hung =
            |name: &&NodeName| watched.get(*name).is_some_and(|one| one.liveness.is_hung());
        view.edges.iter().map(|edge| &edge.name).filter(is_hung).cloned().collect()
    }

    /// Names the edges that hang in the headers of a moved request.
    pub(super) fn report_hung(&self, headers: &mut HeaderMap) {
        headers.remove(HUNG_EDGE);
        let hung = self.list_hung();
        let names = hung.iter().filter_map(|name| HeaderValue::from_str(name.as_str()).ok());
        headers.extend(names.take(MAX_REPORTED).map(|name| (HUNG_EDGE, name)));
    }

    /// The state for `candidate`. `None`: it only has an address for HTTPS.
    pub(super) fn find_edge(&self, candidate: &Candidate) -> Option<Arc<Edge>> {
        let name = &candidate.name;
        let authority = find_authority(&self.door, candidate)?;
        let find = |watched: &BTreeMap<NodeName, Arc<Edge>>| {
            watched.get(name).filter(|known| known.authority == authority).cloned()
        };
        if let Some(edge) = find(&self.watched.read()) {
            return Some(edge);
        }
        let mut watched = self.watched.write();
        find(&watched).or_else(|| {
            let registered = self.door.whereabouts();
            watched.retain(|name, _| registered.contains_key(name));
            let edge = Arc::new(Edge {
                name: name.clone(),
                authority: authority.to_owned(),
                liveness: Liveness::new(self.describe_peer(name, authority)),
                pool: Pools::new(1, MAX_IDLE, IDLE_TIMEOUT),
            });
            watched.insert(name.clone(), Arc::clone(&edge));
            Some(edge)
        })
    }

    fn describe_peer(&self, name: &NodeName, authority: &str) -> Peer {
        let (door, edge) = (Arc::clone(&self.door), name.clone());
        Peer {
            name: name.to_string(),
            address: add_port(authority),
            identity: door.identity.clone(),
            probe_timeout: door.config.probe_timeout.get(),
            is_marked_unhealthy: Box::new(move || {
                let view = door.view.load();
                view.edges.iter().any(|one| one.name == edge && one.state == EdgeState::Unhealthy)
            }),
        }
    }
}

/// Where requests for `edge` go. `None`: it only has an address for HTTPS.
pub(super) fn find_authority<'a>(door: &'a Door, edge: &'a Candidate) -> Option<&'a str> {
    let own = || (!edge.url.is_https()).then(|| edge.url.authority());
    door.config.peers.get(&edge.name).map(Address::as_str).or_else(own)
}

fn add_port(authority: &str) -> String {
    let has_port = authority.parse::<Authority>().is_ok_and(|parsed| parsed.port().is_some());
    if has_port { authority.to_owned() } else { format!("{authority}:80") }
}
