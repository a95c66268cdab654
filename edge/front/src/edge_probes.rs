//! Probes whether the front door itself can reach the edges that the control plane reports as
//! unhealthy.
//!
//! Replicas mark an edge unhealthy when its heartbeats stop. If all edges are unhealthy, the fault
//! is probably between the replicas and the edges, so clients are sent to the edges that respond to
//! these probes. A front door that starts together with the edges also waits for one to respond.
//!
//! # Invariants
//! - After the start, only edges that are reported as unhealthy are probed, about once a second.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Uri};
use meridian_config::shared::Peers;
use meridian_config::units::NodeName;
use meridian_control_client::client::{ApiClient, CallError};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::{EdgeState, EdgeView};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::state::FrontState;

/// The timeout of a probe, and the delay between two rounds.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Max concurrent probes.
const MAX_PROBES: usize = 256;

/// How long clients wait at the start for a known edge to run. Docker starts its containers one after
/// the other.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const START_INTERVAL: Duration = Duration::from_millis(100);

/// An edge to probe.
#[derive(Debug)]
struct ProbeTarget {
    name: NodeName,
    /// `host:port`.
    address: String,
    is_https: bool,
}

impl ProbeTarget {
    /// Uses the address that the proxy would send requests to.
    fn new(edge: &EdgeView, peers: &Peers) -> Self {
        let name = edge.name.clone();
        let peer = peers.get(&edge.name);
        let url = &edge.url;
        let is_https = peer.is_none() && url.is_https();
        let address = match (peer, url.port()) {
            (Some(peer), _) => peer.to_string(),
            (None, Some(_)) => url.authority().to_owned(),
            (None, None) => format!("{}:{}", url.authority(), if is_https { 443 } else { 80 }),
        };
        Self { name, address, is_https }
    }

    /// Sends `OPTIONS *`; any response is a success. For an edge with an `https` URL, only opens a
    /// TCP connection: its certificate is for browsers.
    async fn probe(&self, identity: &Identity) -> Result<(), CallError> {
        let deadline = sys::now() + PROBE_INTERVAL;
        if self.is_https {
            ApiClient::plain(&self.address).connect(deadline).await?;
        } else {
            let client = ApiClient::with_identity(&self.address, identity, NodeRole::Edge);
            let mut request = Request::new(Bytes::new());
            (*request.method_mut(), *request.uri_mut()) = (Method::OPTIONS, Uri::from_static("*"));
            client.connect(deadline).await?.send(request, deadline).await?;
        }
        Ok(())
    }

    async fn probe_and_record(self, front: Arc<FrontState>) {
        let result = self.probe(&front.identity).await;
        if let Err(error) = &result {
            tracing::debug!(edge = %self.name, %error, "an unhealthy edge does not answer");
        }
        front.set_reachable(&self.name, result.is_ok());
    }
}

fn list_targets(front: &FrontState) -> Vec<ProbeTarget> {
    let view = front.view.load();
    let unhealthy = view.edges.iter().filter(|edge| edge.state == EdgeState::Unhealthy);
    unhealthy.map(|edge| ProbeTarget::new(edge, &front.config.peers)).collect()
}

/// Waits until an edge that clients would be sent to responds. The saved state, and replicas that have
/// just started, also list edges that do not run yet.
pub(crate) async fn wait_for_running_edge(front: &FrontState) {
    let wait = async {
        if !are_edges_silent(front).await {
            return;
        }
        tracing::info!("waiting for an edge to start before accepting clients");
        while are_edges_silent(front).await {
            sleep(START_INTERVAL).await;
        }
    };
    if timeout(START_TIMEOUT, wait).await.is_err() {
        tracing::warn!("no edge responds; clients get errors from now on");
    }
}

/// Whether there are usable edges, and none of them responds.
async fn are_edges_silent(front: &FrontState) -> bool {
    let view = front.view.load_full();
    let is_usable = |edge: &&EdgeView| view.map.has_usable(|usable| usable.name == edge.name);
    let mut probes = JoinSet::new();
    for edge in view.edges.iter().filter(is_usable).take(MAX_PROBES) {
        let target = ProbeTarget::new(edge, &front.config.peers);
        let identity = front.identity.clone();
        probes.spawn(async move { target.probe(&identity).await.is_ok() });
    }
    let has_usable = !probes.is_empty();
    while let Some(has_responded) = probes.join_next().await {
        if has_responded.unwrap_or(false) {
            return false;
        }
    }
    has_usable
}

/// Probes unhealthy edges until `stop` is cancelled.
pub(crate) async fn run_probes(front: Arc<FrontState>, stop: CancellationToken) {
    let forever = async {
        loop {
            let mut probes = JoinSet::new();
            for target in list_targets(&front) {
                if probes.len() >= MAX_PROBES {
                    probes.join_next().await;
                }
                probes.spawn(target.probe_and_record(Arc::clone(&front)));
            }
            if probes.is_empty() {
                front.edge_unhealthy.notified().await;
                continue;
            }
            while probes.join_next().await.is_some() {}
            sleep(PROBE_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(forever).await;
}

#[cfg(test)]
mod tests {
    use meridian_config::shared::Peers;
    use meridian_control_wire::EdgeView;

    use super::ProbeTarget;
    use crate::state::tests::edge;

    #[test]
    fn asks_edges_where_requests_go() {
        let rows = [
            ("http://fra.example:8080", None, "fra.example:8080", false),
            ("http://fra.example", None, "fra.example:80", false),
            ("https://[::1]", None, "[::1]:443", true),
            ("https://fra.example", Some("192.0.2.1:81"), "192.0.2.1:81", false),
        ];
        for (url, peer, address, is_https) in rows {
            let view = EdgeView { url: url.parse().unwrap(), ..edge("fra-1", "fra") };
            let peer = peer.map(|peer| (view.name.clone(), peer.parse().unwrap()));
            let lost = ProbeTarget::new(&view, &peer.into_iter().collect::<Peers>());
            assert_eq!((lost.address.as_str(), lost.is_https), (address, is_https), "{url}");
        }
    }
}
