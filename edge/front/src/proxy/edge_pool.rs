//! The edges that requests were proxied to: their idle connections, and whether they hang. This
//! works without the control plane.
//!
//! Redirects and DNS ignore a hang: their clients do not use this node's path to an edge.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::uri::Authority;
use http::{HeaderMap, HeaderValue};
use meridian_config::units::{Address, NodeName};
use meridian_control_client::liveness::{HUNG_EDGE, Liveness, ProbeTarget};
use meridian_control_node::sys;
use meridian_control_steering::nearest_edge::Candidate;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::{EdgeState, EdgeView};
use meridian_edge_http::http1::client::ClientConnection;
use meridian_edge_http::http1::edge_name::check_edge_name;
use meridian_edge_http::http1::limits::{HeadLimits, MAX_HEADERS};
use meridian_edge_http::http1::pool::Pools;
use parking_lot::{Mutex, RwLock};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::proxy::upload::AttemptBody;
use crate::state::FrontState;

/// Max hung edges that one request reports.
const MAX_REPORTED: usize = 4;

/// Idle timeout of connections to edges: half of the edges' own timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Connections that fail for a shorter time are not reported: the edge may be restarting.
const RESTART_TIME: Duration = Duration::from_secs(3);

/// How long an edge's refusal of a host is remembered, and for how many hosts.
const REFUSAL_TIME: Duration = Duration::from_secs(60);
const MAX_REFUSED_HOSTS: usize = 256;

/// Max idle connections per edge.
const MAX_IDLE: u32 = 1_024;

/// Interval of TCP keep-alive probes.
const KEEP_ALIVE: Duration = Duration::from_secs(30);

/// Unsent bytes of an upload that the kernel buffers for an edge.
const MAX_UNSENT: u32 = 128 << 10;

/// Limits for the response heads of edges. Higher than the limits that an edge applies to its
/// origins.
const LIMITS: HeadLimits = HeadLimits { headers: MAX_HEADERS, bytes: 2 << 20 };

/// A connection to an edge.
pub(super) type EdgeConnection = Box<ClientConnection<AttemptBody>>;

#[derive(Debug)]
pub(super) struct EdgePool {
    front: Arc<FrontState>,
    edges: RwLock<BTreeMap<NodeName, Arc<UpstreamEdge>>>,
}

/// The connection pool and liveness of one edge.
#[derive(Debug)]
pub(super) struct UpstreamEdge {
    pub(super) name: NodeName,
    pub(super) authority: String,
    pub(super) liveness: Liveness,
    pub(super) pool: Pools<AttemptBody>,
    /// Connections that the edge has promised to keep open, even if it is asked to stop.
    pub(super) announced: Pools<AttemptBody>,
    /// Since when no connection has succeeded, and the first error.
    failure: Mutex<Option<(Instant, String)>>,
    /// When it last refused a request, by `Host`.
    refusals: Mutex<BTreeMap<Vec<u8>, Instant>>,
}

impl UpstreamEdge {
    pub(super) fn record_refusal(&self, host: &[u8]) {
        let mut refusals = self.refusals.lock();
        if refusals.len() >= MAX_REFUSED_HOSTS {
            refusals.clear();
        }
        refusals.insert(host.to_vec(), sys::now());
    }

    /// Opens a connection: over TLS, if this front door has an identity.
    pub(super) async fn connect(&self, front: &FrontState) -> io::Result<EdgeConnection> {
        let address = add_port(&self.authority);
        let dial = || async {
            let stream = sys::connect(&address).await?;
            sys::set_keepalive(&stream, KEEP_ALIVE)?;
            drop(sys::limit_unsent(&stream, MAX_UNSENT)); // best effort: it only saves memory
            Ok(stream)
        };
        // Boxed, or it would dominate the size of each request's future.
        let connecting = Box::pin(async {
            let stream = front.identity.connect_with(&address, NodeRole::Edge, dial).await?;
            if self.shares_address(front) {
                return Ok(stream);
            }
            check_edge_name(stream, &address, self.name.as_str()).await
        });
        let stream = timeout(front.config.limits.call_timeout.get(), connecting).await;
        let stream = stream.unwrap_or_else(|elapsed| Err(elapsed.into())).inspect_err(|error| {
            self.failure.lock().get_or_insert_with(|| (sys::now(), error.to_string()));
        })?;
        *self.failure.lock() = None;
        Ok(ClientConnection::new(stream, LIMITS, sys::now()))
    }

    /// Whether another edge has the same address, as behind a load balancer.
    fn shares_address(&self, front: &FrontState) -> bool {
        front.view.load().edges.iter().any(|edge| {
            edge.name != self.name
                && choose_authority(front, &edge.name, &edge.url) == Some(&self.authority)
        })
    }
}

impl EdgePool {
    pub(super) fn new(front: &Arc<FrontState>) -> Self {
        Self { front: Arc::clone(front), edges: RwLock::default() }
    }

    pub(super) fn is_hung(&self, edge: &Candidate) -> bool {
        self.edges.read().get(&edge.name).is_some_and(|entry| {
            entry.liveness.is_hung() && find_authority(&self.front, edge) == Some(&entry.authority)
        })
    }

    pub(super) fn has_refused(&self, edge: &Candidate, host: &[u8]) -> bool {
        self.edges.read().get(&edge.name).is_some_and(|entry| {
            entry.refusals.lock().get(host).is_some_and(|at| sys::now() < *at + REFUSAL_TIME)
        })
    }

    /// Closes connections that were idle for too long, that their edge has closed, or whose address
    /// its name has lost.
    pub(super) fn close_idle(&self) {
        for edge in self.edges.read().values() {
            let moved_at = sys::find_move(&add_port(&edge.authority));
            for pool in [&edge.pool, &edge.announced] {
                pool.reap(sys::now());
                if let Some(moved_at) = moved_at {
                    pool.retire(moved_at);
                }
            }
        }
    }

    /// Connects to the edges whose last connection failed, so that their problems clear without
    /// traffic.
    pub(super) async fn retry_failed(&self) {
        let mut attempts = JoinSet::new();
        for entry in self.edges.read().values().filter(|entry| entry.failure.lock().is_some()) {
            let is_current = |edge: &EdgeView| {
                edge.name == entry.name
                    && edge.is_usable()
                    && choose_authority(&self.front, &edge.name, &edge.url)
                        == Some(&entry.authority)
            };
            if !self.front.view.load().edges.iter().any(is_current) {
                *entry.failure.lock() = None;
                continue;
            }
            let entry = Arc::clone(entry);
            let front = Arc::clone(&self.front);
            attempts.spawn(async move { drop(entry.connect(&front).await) });
        }
        while attempts.join_next().await.is_some() {}
    }

    /// Why requests cannot be proxied to `edge`, if so.
    pub(super) fn describe_problem(&self, edge: &EdgeView) -> Option<String> {
        let Some(authority) = choose_authority(&self.front, &edge.name, &edge.url) else {
            let message = "its public_url uses HTTPS: add its address to the front door's [peers]";
            return edge.is_usable().then(|| message.to_owned());
        };
        let edges = self.edges.read();
        let entry = edges.get(&edge.name).filter(|entry| entry.authority == authority)?;
        if entry.liveness.is_hung() {
            return Some("it does not answer probes".to_owned());
        }
        let (since, error) = entry.failure.lock().clone()?;
        (sys::now() >= since + RESTART_TIME)
            .then(|| format!("cannot connect to {authority}: {error}; check its public_url"))
    }

    /// The registered edges that hang.
    fn list_hung(&self) -> Vec<NodeName> {
        let edges = self.edges.read();
        let view = self.front.view.load();
        let is_hung =
            |name: &&NodeName| edges.get(*name).is_some_and(|entry| entry.liveness.is_hung());
        view.edges.iter().map(|edge| &edge.name).filter(is_hung).cloned().collect()
    }

    /// Lists the hung edges in the headers of a request that fails over.
    pub(super) fn report_hung(&self, headers: &mut HeaderMap) {
        headers.remove(HUNG_EDGE);
        let hung = self.list_hung();
        let names = hung.iter().filter_map(|name| HeaderValue::from_str(name.as_str()).ok());
        headers.extend(names.take(MAX_REPORTED).map(|name| (HUNG_EDGE, name)));
    }

    /// Returns or creates the pool entry for `candidate`. `None`: the edge only has an HTTPS
    /// address.
    pub(super) fn find_edge(&self, candidate: &Candidate) -> Option<Arc<UpstreamEdge>> {
        let name = &candidate.name;
        let authority = find_authority(&self.front, candidate)?;
        let find = |edges: &BTreeMap<NodeName, Arc<UpstreamEdge>>| {
            edges.get(name).filter(|existing| existing.authority == authority).cloned()
        };
        if let Some(edge) = find(&self.edges.read()) {
            return Some(edge);
        }
        let mut edges = self.edges.write();
        find(&edges).or_else(|| {
            // Adding an entry is rare, so drop the entries of unregistered edges here.
            let registered = self.front.edge_urls();
            edges.retain(|name, _| registered.contains_key(name));
            let edge = Arc::new(UpstreamEdge {
                name: name.clone(),
                authority: authority.to_owned(),
                liveness: Liveness::new(self.describe_peer(name, authority)),
                pool: Pools::new(1, MAX_IDLE, IDLE_TIMEOUT),
                announced: Pools::new(1, MAX_IDLE, IDLE_TIMEOUT),
                failure: Mutex::default(),
                refusals: Mutex::default(),
            });
            edges.insert(name.clone(), Arc::clone(&edge));
            Some(edge)
        })
    }

    fn describe_peer(&self, name: &NodeName, authority: &str) -> ProbeTarget {
        let front = Arc::clone(&self.front);
        let edge = name.clone();
        ProbeTarget {
            name: name.to_string(),
            address: add_port(authority),
            identity: front.identity.clone(),
            probe_timeout: front.config.probe_timeout.get(),
            is_marked_unhealthy: Box::new(move || {
                let view = front.view.load();
                view.edges
                    .iter()
                    .any(|entry| entry.name == edge && entry.state == EdgeState::Unhealthy)
            }),
        }
    }
}

/// The authority to send requests for `edge` to: from `[peers]`, or else from its URL. `None`: the
/// edge only has an HTTPS address.
pub(super) fn find_authority<'a>(front: &'a FrontState, edge: &'a Candidate) -> Option<&'a str> {
    choose_authority(front, &edge.name, &edge.url)
}

fn choose_authority<'a>(
    front: &'a FrontState,
    name: &NodeName,
    url: &'a BaseUrl,
) -> Option<&'a str> {
    let from_url = || (!url.is_https()).then(|| url.authority());
    front.config.peers.get(name).map(Address::as_str).or_else(from_url)
}

fn add_port(authority: &str) -> String {
    let has_port = authority.parse::<Authority>().is_ok_and(|parsed| parsed.port().is_some());
    if has_port { authority.to_owned() } else { format!("{authority}:80") }
}
