//! The state of a front door, and its updates.
//!
//! # Invariants
//! - The state of an edge is kept until a replica reports a newer one.
//! - Clients are never sent to an edge that refuses connections, whatever the control plane
//!   reports.
//! - An edge that was healthy counts as reached until [`crate::lost`] knows better.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use http::{Response, header};
use meridian_config::control::Front;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::http3::offer::Http3;
use meridian_control_node::identity::Identity;
use meridian_control_node::listener::connection::Connection;
use meridian_control_node::listener::limits::Limits;
use meridian_control_node::reload::Reloads;
use meridian_control_node::sys;
use meridian_control_node::tokens::CurrentTokens;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::{EdgeState, EdgeView, Edges, Intent};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::metrics::FrontMetrics;
use crate::ordered::Ordered;
use crate::refusal::Refusal;
use crate::steering::nearest_edge::{Doubts, Loads, Map};
use crate::steering::settings::SteeringSettings;
use crate::tls::Secured;

/// The shared state of the front door.
#[derive(Debug)]
pub(crate) struct Door {
    pub(crate) config: Front,
    pub(crate) identity: Identity,
    /// Where clients come in to be sent to edges.
    pub(crate) listen: SocketAddr,
    /// The address that browsers stay on, if there is one.
    pub(crate) site: Option<SocketAddr>,
    /// HTTPS, if it is offered, and the address for it alone.
    pub(crate) tls: Option<(Secured, SocketAddr)>,
    /// HTTP/3, if it is offered.
    pub(crate) http3: Option<Arc<Http3>>,
    /// Certificates and proofs of the control plane, if this node has its seal.
    pub(crate) ordered: Option<Ordered>,
    /// The replicas by name, with their addresses from `[peers]` or from the control plane.
    pub(crate) replicas: watch::Sender<Vec<(NodeName, Address)>>,
    pub(crate) steering: ArcSwap<SteeringSettings>,
    /// The tokens of operators.
    pub(crate) tokens: CurrentTokens,
    /// What this node shows replicas that require a read token.
    pub(crate) read_token: Mutex<Option<header::HeaderValue>>,
    /// Applies a changed configuration file, if there is one.
    pub(crate) reloads: OnceLock<Arc<Reloads<Front>>>,
    pub(crate) view: ArcSwap<View>,
    /// What this node observes itself. Changes of the view need this lock.
    pub(crate) doubts: Mutex<Doubts>,
    /// Notified when an edge was added, removed or moved.
    pub(crate) moved: Notify,
    /// Notified when replicas report an edge as unhealthy.
    pub(crate) loses: Notify,
    pub(crate) loads: Mutex<Loads>,
    pub(crate) metrics: FrontMetrics,
    /// Whether there has ever been a usable edge, or only drained ones.
    pub(crate) ready: watch::Sender<bool>,
}

/// The state of the edges.
#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) edges: Vec<EdgeView>,
    pub(crate) map: Map,
    /// Time of the last report of a replica; `None`: none yet.
    pub(crate) received: Option<Instant>,
}

/// The port at which clients find a front door over HTTPS that listens at `own` for it.
pub(crate) fn port_for_https(config: &Front, own: Option<SocketAddr>) -> u16 {
    let public = config.tls.as_ref().and_then(|tls| tls.public_port);
    public.map(NonZeroU16::get).or(own.map(|own| own.port())).unwrap_or(443)
}

impl Door {
    /// The port at which clients find this front door over HTTPS, here or at a proxy before it.
    pub(crate) fn https_port(&self) -> u16 {
        port_for_https(&self.config, self.tls.as_ref().map(|(_, address)| *address))
    }

    /// Tells a client over HTTPS that this front door speaks HTTP/3 (`Alt-Svc`), in the place of what an origin says
    /// of itself. A proxy would tell its own clients.
    pub(crate) fn announce<B>(&self, connection: &Connection, answer: &mut Response<B>) {
        if let Some(http3) = &self.http3
            && connection.handshake().is_some()
            && !self.config.trusted_proxies.contains(connection.from())
        {
            answer.headers_mut().insert(header::ALT_SVC, http3.announcement.clone());
        }
    }

    /// The limits of a listener for clients, with HTTPS if that is offered.
    pub(crate) fn secured(&self, limits: Limits) -> Limits {
        Limits { tls: self.tls.as_ref().map(|(tls, _)| tls.listener()), ..limits }
    }

    /// Applies the report of a replica.
    pub(crate) fn learn(&self, reported: Edges) {
        let mut doubts = self.doubts();
        let known = self.view.load();
        let edges = with_known(&known.edges, reported);
        doubts.reached = reached(&doubts.reached, &known.edges, &edges);
        if edges.iter().any(|edge| edge.state == EdgeState::Unhealthy) {
            self.loses.notify_one();
        }
        let place = |edge: &EdgeView| (edge.name.clone(), edge.url.clone());
        if !edges.iter().map(place).eq(known.edges.iter().map(place)) {
            self.moved.notify_one();
        }
        self.steer_by(edges, &doubts, Some(sys::now()));
    }

    fn doubts(&self) -> MutexGuard<'_, Doubts> {
        // Only inserts and removes names, so the set is valid even after a panic.
        self.doubts.lock()
    }

    /// Records whether an edge refuses connections.
    pub(crate) fn refuses(&self, edge: &NodeName, refuses: bool) {
        let mut doubts = self.doubts();
        if change(&mut doubts.refusing, edge, refuses) {
            tracing::info!(%edge, refuses, "edge connectivity changed");
            self.steer_again(&doubts);
        }
    }

    /// Records whether an unhealthy edge accepts connections.
    pub(crate) fn reaches(&self, edge: &NodeName, reaches: bool) {
        let mut doubts = self.doubts();
        if change(&mut doubts.reached, edge, reaches) {
            tracing::info!(%edge, reaches, "connectivity of an unhealthy edge changed");
            self.steer_again(&doubts);
        }
    }

    /// Sends clients by other settings from now on.
    pub(crate) fn steer_with(&self, steering: SteeringSettings) {
        let mut doubts = self.doubts();
        doubts.full_at = steering.full_at;
        self.steering.store(Arc::new(steering));
        self.steer_again(&doubts);
    }

    fn steer_again(&self, doubts: &Doubts) {
        let known = self.view.load();
        self.steer_by(known.edges.clone(), doubts, known.received);
    }

    /// The edges and their URLs for clients.
    pub(crate) fn whereabouts(&self) -> BTreeMap<NodeName, BaseUrl> {
        let view = self.view.load();
        view.edges.iter().map(|edge| (edge.name.clone(), edge.url.clone())).collect()
    }

    fn steer_by(&self, edges: Vec<EdgeView>, doubts: &Doubts, received: Option<Instant>) {
        let known = self.view.load();
        let map = Map::doubting(&edges, doubts);
        if map != known.map {
            let gone = known.map.regions().map(|(region, _)| region.as_str());
            let here = map.regions().map(|(region, usable)| (region.as_str(), usable));
            self.metrics.observe(gone, here);
            for (region, usable) in map.regions() {
                let before = known.map.regions().find(|(known, _)| *known == region);
                if before.is_none_or(|(_, before)| before != usable) {
                    tracing::info!(%region, usable, "region availability changed");
                }
            }
        }
        if is_alone(&edges, &map) && !is_alone(&known.edges, &known.map) {
            tracing::warn!(
                "replicas have lost all edges; steering to those that this node reaches"
            );
        }
        // If all edges that run are drained on purpose, there is nothing to wait for.
        let is_ready = map.is_usable() || is_drained(&edges);
        self.view.store(Arc::new(View { edges, map, received }));
        // Last: this opens the listeners, and a waiting client must find the new view.
        if is_ready {
            self.ready.send_replace(true);
        }
    }

    /// Recent numbers of clients per edge. Held only while choosing an edge.
    pub(crate) fn loads(&self) -> MutexGuard<'_, Loads> {
        // Only counters, so they are valid even after a panic.
        let mut loads = self.loads.lock();
        loads.age(sys::now());
        loads
    }

    /// Returns when there has been a usable edge, or after `patience`.
    pub(crate) async fn knows_an_edge(&self, patience: Duration) {
        let mut ready = self.ready.subscribe();
        let known = ready.wait_for(|ready| *ready);
        if tokio::time::timeout(patience, known).await.is_err() && !patience.is_zero() {
            tracing::warn!(?patience, "no usable edge is known; clients get errors from now on");
        }
    }

    /// Whether it is ready: it has known a usable edge, and at least `least` edges are healthy now,
    /// drained or not.
    pub(crate) fn is_ready(&self, least: usize) -> Result<(), Refusal> {
        if !*self.ready.borrow() {
            let detail = "no replica has reported a usable edge yet";
            return Err(Refusal::new(ErrorCode::NotReady, detail));
        }
        let view = self.view.load();
        let healthy = view.edges.iter().filter(|edge| edge.state == EdgeState::Healthy).count();
        if healthy < least {
            let detail = format!("{healthy} edges are healthy, but {least} are required");
            return Err(Refusal::new(ErrorCode::NotReady, detail));
        }
        Ok(())
    }
}

/// Whether clients are sent to edges that replicas have lost.
fn is_alone(edges: &[EdgeView], map: &Map) -> bool {
    map.is_usable() && !edges.iter().any(EdgeView::is_usable)
}

/// Adds `edge` to `edges` or removes it. `false`: nothing changed.
fn change(edges: &mut BTreeSet<NodeName>, edge: &NodeName, is_in: bool) -> bool {
    if is_in { edges.insert(edge.clone()) } else { edges.remove(edge) }
}

/// The unhealthy edges among `edges` that are reached: those that were `reached` or healthy before.
fn reached(
    reached: &BTreeSet<NodeName>,
    before: &[EdgeView],
    edges: &[EdgeView],
) -> BTreeSet<NodeName> {
    let was_healthy = |name: &NodeName| {
        before.iter().any(|edge| edge.name == *name && edge.state == EdgeState::Healthy)
    };
    let lost = edges.iter().filter(|edge| edge.state == EdgeState::Unhealthy);
    let names = lost.map(|edge| &edge.name);
    names.filter(|name| reached.contains(*name) || was_healthy(name)).cloned().collect()
}

/// Whether edges run, but operators have drained all that do.
fn is_drained(edges: &[EdgeView]) -> bool {
    let mut running = edges.iter().filter(|edge| edge.state == EdgeState::Healthy).peekable();
    running.peek().is_some() && running.all(|edge| edge.intent == Intent::Drained)
}

/// The reported edges by name. A replica that has just started may not know all edges or their
/// health yet: for these, the entry in `known` is kept.
fn with_known(known: &[EdgeView], reported: Edges) -> Vec<EdgeView> {
    let mut edges = reported.edges;
    for edge in &mut edges {
        if edge.heard_ms_ago.is_some() || edge.state == EdgeState::Healthy {
            continue;
        }
        let before = known.iter().find(|known| known.name == edge.name && known.url == edge.url);
        if let Some(before) = before {
            edge.state = before.state;
        }
    }
    if reported.recovering {
        let missing = known.iter().filter(|known| edges.iter().all(|edge| edge.name != known.name));
        let missing: Vec<EdgeView> = missing.cloned().collect();
        edges.extend(missing);
        edges.sort_by(|one, other| one.name.cmp(&other.name));
    }
    edges
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeSet;
    use std::pin::pin;
    use std::sync::{Arc, OnceLock};
    use std::task::{Context, Wake, Waker};
    use std::time::Duration;

    use meridian_control_wire::EdgeState::{Healthy, Unhealthy};
    use meridian_control_wire::{EdgeView, Edges, Intent};

    use super::{Door, is_drained, reached, with_known};

    /// A healthy edge.
    pub(crate) fn edge(name: &str, region: &str) -> EdgeView {
        let text = format!(
            r#"{{"id":"{name}","name":"{name}","region":"{region}","city":"","location":[1.0,2.0],
                "url":"http://{name}","admin":"http://{name}:1","state":"healthy","heard_ms_ago":1,
                "intent":"active","active_requests":0,"requests_total":0,"store_bytes":0,
                "store_entries":0}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    /// Records what a listener would find if another thread ran it the moment that it is woken.
    struct Listener {
        door: Arc<Door>,
        found_an_edge: OnceLock<bool>,
    }

    impl Wake for Listener {
        fn wake(self: Arc<Self>) {
            self.found_an_edge.get_or_init(|| self.door.view.load().map.is_usable());
        }
    }

    #[tokio::test]
    async fn listeners_open_only_after_the_first_edge_is_usable() {
        let config = "name = 'front'\nlisten = '127.0.0.1:0'\nadmin = '127.0.0.1:0'\n\
                      replicas = ['c']\npeers = { c = '127.0.0.1:1' }";
        let door = crate::run::bind(toml::from_str(config).unwrap()).await.unwrap().door;
        let listener =
            Arc::new(Listener { door: Arc::clone(&door), found_an_edge: OnceLock::new() });
        let waker = Waker::from(Arc::clone(&listener));
        let opening = pin!(door.knows_an_edge(Duration::MAX));
        assert!(opening.poll(&mut Context::from_waker(&waker)).is_pending());
        door.learn(Edges { edges: vec![edge("a", "fra")], ..Edges::default() });
        assert_eq!(listener.found_an_edge.get(), Some(&true));
    }

    #[test]
    fn only_drained_edges_are_no_reason_to_wait() {
        let drained = || EdgeView { intent: Intent::Drained, ..edge("a", "fra") };
        assert!(is_drained(&[drained()]));
        assert!(is_drained(&[drained(), EdgeView { state: Unhealthy, ..edge("b", "iad") }]));
        assert!(!is_drained(&[drained(), edge("b", "iad")]));
        assert!(!is_drained(&[EdgeView { state: Unhealthy, ..drained() }]));
        assert!(!is_drained(&[]));
    }

    #[test]
    fn edges_that_were_healthy_count_as_reached() {
        let lost = |name| EdgeView { state: Unhealthy, ..edge(name, "fra") };
        let before = [edge("a", "fra"), lost("b"), lost("c"), edge("d", "fra")];
        let names = |names: &[&str]| -> BTreeSet<_> {
            names.iter().map(|name| name.parse().unwrap()).collect()
        };
        let now = [lost("a"), lost("b"), lost("c"), edge("d", "fra"), lost("e")];
        assert_eq!(reached(&names(&["b", "d"]), &before, &now), names(&["a", "b"]));
    }

    #[test]
    fn keeps_entries_until_a_replica_knows_better() {
        let known = [edge("a", "fra"), edge("b", "fra")];
        let reported =
            |name, heard_ms_ago| EdgeView { state: Unhealthy, heard_ms_ago, ..edge(name, "fra") };
        let rows = [
            // reported edges, by a replica that has just started, previous state, result
            (vec![], true, vec![("a", Healthy), ("b", Healthy)]),
            (vec![], false, vec![]),
            (vec![reported("b", Some(9))], true, vec![("a", Healthy), ("b", Unhealthy)]),
            (vec![reported("b", None)], false, vec![("b", Healthy)]),
            (vec![reported("c", None)], false, vec![("c", Unhealthy)]),
        ];
        for (edges, recovering, want) in rows {
            let reported = Edges { edges, recovering, ..Edges::default() };
            let got = with_known(&known, reported.clone());
            let got: Vec<_> = got.iter().map(|edge| (edge.name.as_str(), edge.state)).collect();
            assert_eq!(got, want, "{reported:?}");
        }
    }
}
