//! Asks whether the front door itself reaches the edges that the control plane has lost.
//!
//! Replicas lose edges when no heartbeats arrive. If they have lost all, the fault is probably
//! between them and the edges, and clients go on to those that answer here.
//!
//! # Invariants
//! - Only edges that are reported as unhealthy are asked, about once a second.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Uri};
use meridian_config::shared::Peers;
use meridian_config::units::NodeName;
use meridian_control_node::client::{ApiClient, CallError};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::{EdgeState, EdgeView};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::door::Door;

/// Time limit of an answer, and pause between two rounds.
const PAUSE: Duration = Duration::from_secs(1);

/// Edges that are asked at one time.
const MAX_PROBES: usize = 256;

/// An unhealthy edge.
#[derive(Debug)]
struct Lost {
    name: NodeName,
    /// `host:port`.
    address: String,
    is_https: bool,
}

impl Lost {
    /// An edge is asked where `site` would send requests to.
    fn new(edge: &EdgeView, peers: &Peers) -> Self {
        let (name, peer, url) = (edge.name.clone(), peers.get(&edge.name), &edge.url);
        let is_https = peer.is_none() && url.is_https();
        let address = match (peer, url.port()) {
            (Some(peer), _) => peer.to_string(),
            (None, Some(_)) => url.authority().to_owned(),
            (None, None) => format!("{}:{}", url.authority(), if is_https { 443 } else { 80 }),
        };
        Self { name, address, is_https }
    }

    /// Any answer will do. An edge with an `https` URL is only asked for a connection: its certificate is for
    /// browsers.
    async fn ask(&self, own: &Identity) -> Result<(), CallError> {
        let deadline = sys::now() + PAUSE;
        if self.is_https {
            ApiClient::plain(&self.address).connect(deadline).await?;
        } else {
            let client = ApiClient::with_identity(&self.address, own, NodeRole::Edge);
            let mut request = Request::new(Bytes::new());
            (*request.method_mut(), *request.uri_mut()) = (Method::OPTIONS, Uri::from_static("*"));
            client.connect(deadline).await?.send(request, deadline).await?;
        }
        Ok(())
    }

    async fn tell(self, door: Arc<Door>) {
        let answer = self.ask(&door.identity).await;
        if let Err(error) = &answer {
            tracing::debug!(edge = %self.name, %error, "an unhealthy edge does not answer");
        }
        door.reaches(&self.name, answer.is_ok());
    }
}

fn lost(door: &Door) -> Vec<Lost> {
    let view = door.view.load();
    let lost = view.edges.iter().filter(|edge| edge.state == EdgeState::Unhealthy);
    lost.map(|edge| Lost::new(edge, &door.config.peers)).collect()
}

/// Asks until `stop`.
pub(crate) async fn ask(door: Arc<Door>, stop: CancellationToken) {
    let forever = async {
        loop {
            let mut asking = JoinSet::new();
            for lost in lost(&door) {
                if asking.len() >= MAX_PROBES {
                    asking.join_next().await;
                }
                asking.spawn(lost.tell(Arc::clone(&door)));
            }
            if asking.is_empty() {
                door.loses.notified().await;
                continue;
            }
            while asking.join_next().await.is_some() {}
            sleep(PAUSE).await;
        }
    };
    stop.run_until_cancelled(forever).await;
}

#[cfg(test)]
mod tests {
    use meridian_config::shared::Peers;
    use meridian_control_wire::EdgeView;

    use super::Lost;
    use crate::door::tests::edge;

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
            let lost = Lost::new(&view, &peer.into_iter().collect::<Peers>());
            assert_eq!((lost.address.as_str(), lost.is_https), (address, is_https), "{url}");
        }
    }
}
