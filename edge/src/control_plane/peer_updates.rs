//! Follows the members of this edge's region cache, and the announced shields.
//!
//! The response to each ping has the version of the lists, and the edge requests them only when
//! that changes.
//!
//! # Invariants
//! - The lists come from the replica that answers the pings, so replicas that disagree on the
//!   health of an edge do not make them alternate.
//! - While no replica answers, the last lists stay, with a disk even after a restart.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::StatusCode;
use http::header::ETAG;
use meridian_config::units::NodeName;
use meridian_control_wire::peers::PeerList;
use meridian_edge_proxy::state::Edge;
use tracing::{debug, info};

use crate::control_plane::replica_connection::{
    EdgeCredentials, ReplicaConnection, ReplicaError, body_excerpt,
};

/// The time in which all edges register with a restored control plane.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// The journal keeps the lists among the registers. No real key has a space.
pub(super) const PEERS_KEY: &str = " peers";

/// The version of the lists that the edge uses.
#[derive(Debug, Default)]
pub(crate) struct PeerUpdates {
    /// `None`: both lists are empty.
    version: Option<String>,
    /// The names in these lists.
    names: BTreeSet<NodeName>,
    /// Until then, lists that lack one of these edges are ignored.
    kept_until: Option<Instant>,
}

impl PeerUpdates {
    /// Call it after a registration. A restored control plane lists the other edges only as they
    /// return, and meanwhile their pages would be missing.
    pub(crate) fn wait_for_others(&mut self, now: Instant) {
        self.kept_until = Some(now + RETURN_TIME);
    }

    /// Uses the lists of the previous process, whose cache may have moved to these edges. Call it
    /// only if no replica has a current one.
    pub(crate) fn restore_list(&mut self, edge: &Edge) {
        if self.version.is_some() || edge.shield_protocol.is_none() {
            return;
        }
        let stored = edge.journal.resume_state().and_then(|state| state.registers.get(PEERS_KEY));
        if let Some(Ok(list)) = stored.cloned().map(serde_json::from_value::<PeerList>) {
            self.replace_list(edge, &list, Some(String::new())); // no replica has this version
        }
    }

    /// Updates the lists, unless they have the version `latest`.
    pub(crate) async fn update_to(
        &mut self,
        latest: Option<String>,
        edge: &Edge,
        connection: &mut ReplicaConnection,
        identity: &EdgeCredentials,
    ) -> Result<(), ReplicaError> {
        if latest == self.version {
            self.kept_until = None;
            return Ok(());
        }
        if latest.is_none() {
            self.apply_list(edge, &PeerList::default(), None);
            return Ok(());
        }
        self.fetch_list(edge, connection, identity).await
    }

    /// Requests the lists. Fails only if the connection is unusable: after another error, the next
    /// ping causes a retry.
    pub(crate) async fn fetch_list(
        &mut self,
        edge: &Edge,
        connection: &mut ReplicaConnection,
        identity: &EdgeCredentials,
    ) -> Result<(), ReplicaError> {
        if edge.shield_protocol.is_none() {
            return Ok(()); // without the secret, it cannot fetch from other edges
        }
        let path = format!("/v1/edge/{}/peers", identity.id);
        let response = connection.get(&path, &identity.secret).await?;
        let status = response.status();
        match serde_json::from_slice(response.body()) {
            Ok(list) if status == StatusCode::OK => {
                let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
                let version = etag.map(|etag| etag.trim_matches('"').to_owned());
                self.apply_list(edge, &list, version.filter(|version| !version.is_empty()));
            }
            _ => debug!(%status, body = body_excerpt(response.body()), "cannot get the peers"),
        }
        Ok(())
    }

    fn apply_list(&mut self, edge: &Edge, list: &PeerList, version: Option<String>) {
        let groups = list.groups.iter().flat_map(|group| group.owners.iter().chain(&group.drained));
        let listed = list.peers.iter().chain(&list.shields).chain(groups);
        let names: BTreeSet<_> = listed.map(|peer| peer.name.clone()).collect();
        let is_waiting = self.kept_until.is_some_and(|until| edge.clock.mono() < until);
        if is_waiting && !self.names.is_subset(&names) {
            return;
        }
        self.kept_until = None;
        self.names = names;
        let stored = serde_json::to_value(list).ok().filter(|_| version.is_some());
        edge.journal.record_register(PEERS_KEY, stored.as_ref());
        self.replace_list(edge, list, version);
    }

    fn replace_list(&mut self, edge: &Edge, list: &PeerList, version: Option<String>) {
        if version != self.version {
            edge.replace_peers(list);
            self.version = version;
            info!(members = list.peers.len(), shields = list.shields.len(), "peers changed");
        }
    }
}
