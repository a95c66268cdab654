//! The shared state of a front door, and its updates.
//!
//! # Invariants
//! - The state of an edge is kept until a replica reports a newer one.
//! - Clients are never sent to an edge that refuses connections, whatever the control plane
//!   reports.
//! - An edge that was healthy is assumed to be reachable until a probe of [`crate::edge_probes`]
//!   fails.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::{ArcSwap, ArcSwapOption};
use http::{Response, header};
use meridian_config::control::Front;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::error::NodeError;
use meridian_control_node::identity::Identity;
use meridian_control_node::reload::Reloader;
use meridian_control_node::sys;
use meridian_control_node::tokens::{CurrentTokens, read_node_secrets};
use meridian_control_steering::api_error::ApiError;
use meridian_control_steering::nearest_edge::{EdgeLoads, EdgeMap, LocalHealth};
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_wire::base_url::BaseUrl;
use meridian_control_wire::front_report::FrontReport;
use meridian_control_wire::problem::ErrorCode;
use meridian_control_wire::{EdgeState, EdgeView, Edges, Intent};
use meridian_edge_http::http3::shared::Http3Shared;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_url::key_targets::KeyTargets;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use crate::acme_certificates::AcmeCertificates;
use crate::memory::FrontMemory;
use crate::metrics::FrontMetrics;
use crate::tls::FrontTlsState;
use crate::visitor_report::VisitorTracker;

/// The shared state of the front door.
#[derive(Debug)]
pub(crate) struct FrontState {
    pub(crate) config: Front,
    pub(crate) identity: Identity,
    /// The address of the listener that redirects clients to edges.
    pub(crate) listen: SocketAddr,
    /// The address of the proxy listener, if configured.
    pub(crate) site: Option<SocketAddr>,
    /// The TLS state and the address of the HTTPS listener, if HTTPS is enabled.
    pub(crate) tls: Option<(FrontTlsState, SocketAddr)>,
    /// HTTP/3, if enabled.
    pub(crate) http3: Option<Arc<Http3Shared>>,
    /// ACME certificates and challenges from the control plane, if this node has the encryption
    /// key.
    pub(crate) acme: Option<AcmeCertificates>,
    /// The replicas by name, with their addresses from `[peers]` or from the control plane.
    pub(crate) replicas: watch::Sender<Vec<(NodeName, Address)>>,
    pub(crate) steering: ArcSwap<SteeringSettings>,
    /// The tokens of operators.
    pub(crate) tokens: CurrentTokens,
    /// The `Authorization` header for replicas that require a read token.
    pub(crate) read_token: Mutex<Option<header::HeaderValue>>,
    /// Authenticates this node at edges.
    pub(crate) secret: ArcSwapOption<header::HeaderValue>,
    /// Applies a changed configuration file, if there is one.
    pub(crate) reloads: OnceLock<Arc<Reloader<Front>>>,
    /// The query policies of the sites, as last reported by a replica.
    pub(crate) key_targets: ArcSwap<KeyTargets>,
    pub(crate) view: ArcSwap<ClusterView>,
    /// This node's own observations of edges. Updates of the view must hold this lock.
    pub(crate) health: Mutex<LocalHealth>,
    /// Notified when an edge was added, removed or moved.
    pub(crate) edges_changed: Notify,
    /// Notified when replicas report an edge as unhealthy.
    pub(crate) edge_unhealthy: Notify,
    pub(crate) loads: Mutex<EdgeLoads>,
    pub(crate) memory: Arc<FrontMemory>,
    pub(crate) metrics: FrontMetrics,
    pub(crate) visitors: VisitorTracker,
    /// Set once an edge has been usable, or all healthy edges were drained. Never reset.
    pub(crate) ready: watch::Sender<bool>,
}

/// The state of the edges.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    pub(crate) edges: Vec<EdgeView>,
    pub(crate) map: EdgeMap,
    /// When a replica last reported the edges; `None`: none has yet.
    pub(crate) updated_at: Option<Instant>,
}

/// The public HTTPS port of a front door whose HTTPS listener is bound to `local`.
pub(crate) fn public_https_port(config: &Front, local: Option<SocketAddr>) -> u16 {
    let public = config.tls.as_ref().and_then(|tls| tls.public_port);
    public.map(NonZeroU16::get).or(local.map(|local| local.port())).unwrap_or(443)
}

/// Reads the secret to send to edges. Blocks.
pub(crate) fn read_secret(config: &Front) -> Result<Option<Arc<header::HeaderValue>>, NodeError> {
    let Some(file) = &config.secret_file else { return Ok(None) };
    let to_error = |why| NodeError::Secret { key: "secret_file", file: file.clone(), why };
    Ok(Some(Arc::new(read_node_secrets(file).map_err(to_error)?.header)))
}

impl FrontState {
    /// The port that clients use for HTTPS: this node's, or that of a proxy in front of it.
    pub(crate) fn https_port(&self) -> u16 {
        public_https_port(&self.config, self.tls.as_ref().map(|(_, address)| *address))
    }

    /// Advertises HTTP/3 to an HTTPS client, replacing the origin's `Alt-Svc`. Trusted proxies are
    /// skipped: they would forward the header to their own clients.
    pub(crate) fn add_alt_svc<B>(&self, connection: &Connection, response: &mut Response<B>) {
        if let Some(http3) = &self.http3
            && connection.handshake().is_some()
            && !self.config.trusted_proxies.contains(connection.client_ip())
        {
            response.headers_mut().insert(header::ALT_SVC, http3.alt_svc.clone());
        }
    }

    pub(crate) fn build_report(&self) -> FrontReport {
        self.visitors.build_report(&self.config, &self.steering.load(), &self.view.load().map)
    }

    /// Applies the report of a replica.
    pub(crate) fn update_edges(&self, reported: Edges) {
        self.apply_edges(reported, Some(sys::now()));
    }

    /// `updated_at` is `None` for a report from before the start.
    pub(crate) fn apply_edges(&self, reported: Edges, updated_at: Option<Instant>) {
        let mut health = self.lock_health();
        let previous = self.view.load();
        let edges = merge_edges(&previous.edges, reported);
        health.reachable = find_reachable(&health.reachable, &previous.edges, &edges);
        let has_unhealthy = edges.iter().any(|edge| edge.state == EdgeState::Unhealthy);
        let endpoint = |edge: &EdgeView| (edge.name.clone(), edge.url.clone());
        let has_changed = !edges.iter().map(endpoint).eq(previous.edges.iter().map(endpoint));
        self.publish_view(edges, &health, updated_at);
        // Notify last: a task on another thread reads the view as soon as it is woken.
        if has_unhealthy {
            self.edge_unhealthy.notify_one();
        }
        if has_changed {
            self.edges_changed.notify_one();
        }
    }

    fn lock_health(&self) -> MutexGuard<'_, LocalHealth> {
        // Only inserts and removes names, so the set is valid even after a panic.
        self.health.lock()
    }

    /// Records whether an edge refuses connections.
    pub(crate) fn set_refusing(&self, edge: &NodeName, refuses: bool) {
        let mut health = self.lock_health();
        if set_membership(&mut health.refusing, edge, refuses) {
            tracing::info!(%edge, refuses, "edge connectivity changed");
            self.rebuild_view(&health);
        }
    }

    /// Records whether an unhealthy edge accepts connections.
    pub(crate) fn set_reachable(&self, edge: &NodeName, is_reachable: bool) {
        let mut health = self.lock_health();
        if set_membership(&mut health.reachable, edge, is_reachable) {
            tracing::info!(%edge, reaches = is_reachable, "connectivity of an unhealthy edge changed");
            self.rebuild_view(&health);
        }
    }

    /// Replaces the steering settings.
    pub(crate) fn set_steering(&self, steering: SteeringSettings) {
        let mut health = self.lock_health();
        health.full_at = steering.full_at;
        self.steering.store(Arc::new(steering));
        self.rebuild_view(&health);
    }

    fn rebuild_view(&self, health: &LocalHealth) {
        let previous = self.view.load();
        self.publish_view(previous.edges.clone(), health, previous.updated_at);
    }

    /// The edges and their URLs for clients.
    pub(crate) fn edge_urls(&self) -> BTreeMap<NodeName, BaseUrl> {
        let view = self.view.load();
        view.edges.iter().map(|edge| (edge.name.clone(), edge.url.clone())).collect()
    }

    fn publish_view(
        &self,
        edges: Vec<EdgeView>,
        health: &LocalHealth,
        updated_at: Option<Instant>,
    ) {
        let previous = self.view.load();
        let map = EdgeMap::new(&edges, health);
        if map != previous.map {
            let old_regions = previous.map.regions().map(|(region, _)| region.as_str());
            let new_regions = map.regions().map(|(region, usable)| (region.as_str(), usable));
            self.metrics.update_regions(old_regions, new_regions);
            for (region, usable) in map.regions() {
                let before = previous.map.regions().find(|(previous, _)| *previous == region);
                if before.is_none_or(|(_, before)| before != usable) {
                    tracing::info!(%region, usable, "region availability changed");
                }
            }
        }
        if is_failing_open(&edges, &map) && !is_failing_open(&previous.edges, &previous.map) {
            tracing::warn!(
                "replicas have lost all edges; steering to those that this node reaches"
            );
        }
        // If all healthy edges are drained on purpose, there is nothing to wait for.
        let is_ready = map.is_usable() || is_drained(&edges);
        self.view.store(Arc::new(ClusterView { edges, map, updated_at }));
        // Must come last: it starts the listeners, and a waiting client must see the new view.
        if is_ready {
            self.ready.send_replace(true);
        }
    }

    /// Locks and decays the recent client counts per edge. Hold the lock only while choosing an
    /// edge.
    pub(crate) fn lock_loads(&self) -> MutexGuard<'_, EdgeLoads> {
        // Only counters, so they are valid even after a panic.
        let mut loads = self.loads.lock();
        loads.decay(sys::now());
        loads
    }

    /// Waits until there has been a usable edge, or until the timeout.
    pub(crate) async fn wait_until_ready(&self, timeout: Duration) {
        let mut ready = self.ready.subscribe();
        let became_ready = ready.wait_for(|ready| *ready);
        if tokio::time::timeout(timeout, became_ready).await.is_err() && !timeout.is_zero() {
            tracing::warn!(patience = ?timeout, "no usable edge is known; clients get errors from now on");
        }
    }

    /// Checks readiness: there has been a usable edge, and at least `min_edges` edges are healthy
    /// now, drained or not. An edge that is only known from the saved state is not counted.
    pub(crate) fn check_ready(&self, min_edges: usize) -> Result<(), ApiError> {
        if !*self.ready.borrow() {
            let detail = "no replica has reported a usable edge yet";
            return Err(ApiError::new(ErrorCode::NotReady, detail));
        }
        let view = self.view.load();
        let reported = view.edges.iter().filter(|edge| edge.heard_ms_ago.is_some());
        let healthy = reported.filter(|edge| edge.state == EdgeState::Healthy).count();
        if healthy < min_edges {
            let detail = format!("{healthy} edges are healthy, but {min_edges} are required");
            return Err(ApiError::new(ErrorCode::NotReady, detail));
        }
        Ok(())
    }
}

/// Whether clients are sent to edges that the replicas report as unhealthy.
fn is_failing_open(edges: &[EdgeView], map: &EdgeMap) -> bool {
    map.is_usable() && !edges.iter().any(EdgeView::is_usable)
}

/// Adds `edge` to `edges` or removes it. Returns whether the set has changed.
fn set_membership(edges: &mut BTreeSet<NodeName>, edge: &NodeName, is_member: bool) -> bool {
    if is_member { edges.insert(edge.clone()) } else { edges.remove(edge) }
}

/// The unhealthy edges that are assumed to be reachable, because they were reachable or healthy
/// before.
fn find_reachable(
    reachable: &BTreeSet<NodeName>,
    before: &[EdgeView],
    edges: &[EdgeView],
) -> BTreeSet<NodeName> {
    let was_healthy = |name: &NodeName| {
        before.iter().any(|edge| edge.name == *name && edge.state == EdgeState::Healthy)
    };
    let unhealthy = edges.iter().filter(|edge| edge.state == EdgeState::Unhealthy);
    let names = unhealthy.map(|edge| &edge.name);
    names.filter(|name| reachable.contains(*name) || was_healthy(name)).cloned().collect()
}

/// Whether there are healthy edges, but all of them are drained.
fn is_drained(edges: &[EdgeView]) -> bool {
    let mut running = edges.iter().filter(|edge| edge.state == EdgeState::Healthy).peekable();
    running.peek().is_some() && running.all(|edge| edge.intent == Intent::Drained)
}

/// Returns the reported edges, sorted by name. A replica that has just started may not know all
/// edges or their health yet: for these, the entry in `previous` is retained.
fn merge_edges(previous: &[EdgeView], reported: Edges) -> Vec<EdgeView> {
    let mut edges = reported.edges;
    for edge in &mut edges {
        if edge.heard_ms_ago.is_some() || edge.state == EdgeState::Healthy {
            continue;
        }
        let before =
            previous.iter().find(|previous| previous.name == edge.name && previous.url == edge.url);
        if let Some(before) = before {
            edge.state = before.state;
        }
    }
    if reported.recovering {
        let missing =
            previous.iter().filter(|previous| edges.iter().all(|edge| edge.name != previous.name));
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

    use super::{FrontState, find_reachable, is_drained, merge_edges};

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
        front: Arc<FrontState>,
        found_an_edge: OnceLock<bool>,
    }

    impl Wake for Listener {
        fn wake(self: Arc<Self>) {
            self.found_an_edge.get_or_init(|| self.front.view.load().map.is_usable());
        }
    }

    /// Whether a task that waits with `wait` finds the first edge at the moment that it is woken.
    async fn finds_edge_when_woken(wait: impl AsyncFnOnce(&FrontState)) -> bool {
        let config = "name = 'front'\nlisten = '127.0.0.1:0'\nadmin = '127.0.0.1:0'\n\
                      replicas = ['c']\npeers = { c = '127.0.0.1:1' }";
        let door = crate::run::bind(toml::from_str(config).unwrap()).await.unwrap().front;
        let listener =
            Arc::new(Listener { front: Arc::clone(&door), found_an_edge: OnceLock::new() });
        let waker = Waker::from(Arc::clone(&listener));
        let waiting = pin!(wait(&door));
        assert!(waiting.poll(&mut Context::from_waker(&waker)).is_pending());
        let unhealthy = EdgeView { state: Unhealthy, ..edge("b", "iad") };
        door.update_edges(Edges { edges: vec![edge("a", "fra"), unhealthy], ..Edges::default() });
        *listener.found_an_edge.get().unwrap()
    }

    #[tokio::test]
    async fn listeners_open_only_after_the_first_edge_is_usable() {
        assert!(
            finds_edge_when_woken(async |door| door.wait_until_ready(Duration::MAX).await).await
        );
    }

    #[tokio::test]
    async fn monitors_and_probes_are_woken_only_after_the_edges_have_changed() {
        assert!(finds_edge_when_woken(async |door| door.edges_changed.notified().await).await);
        assert!(finds_edge_when_woken(async |door| door.edge_unhealthy.notified().await).await);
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
        assert_eq!(find_reachable(&names(&["b", "d"]), &before, &now), names(&["a", "b"]));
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
            let got = merge_edges(&known, reported.clone());
            let got: Vec<_> = got.iter().map(|edge| (edge.name.as_str(), edge.state)).collect();
            assert_eq!(got, want, "{reported:?}");
        }
    }
}
