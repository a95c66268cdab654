//! Exchanges the positions of edges between AP replicas: an edge reports to one of them, while a
//! client may wait at another one.
//!
//! # Invariants
//! - A position applies only to the registration under which it was reported, because a restarted
//!   edge has applied nothing.
//! - Each position is sent once. If it arrives before the registration itself, it is buffered for a
//!   while.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_replication::ap::exchange::AckExchange;
use meridian_control_replication::ap::log::Log;
use meridian_control_replication::ap::message::EdgeAck;
use meridian_control_replication::store::{CursorState, LogPosition};
use parking_lot::Mutex;

use crate::edges::edge_registry::EdgeRegistry;
use crate::edges::feed::Broadcaster;

/// Max age and max number of buffered positions.
const PENDING_TTL: Duration = Duration::from_secs(30);
const MAX_PENDING: usize = 10_000;

#[derive(Debug)]
pub(crate) struct AckGossip {
    registry: Arc<EdgeRegistry>,
    broadcaster: Weak<Broadcaster>,
    log: Arc<Log>,
    /// Positions without a known registration, and when they arrived.
    pending: Mutex<VecDeque<(Instant, EdgeAck)>>,
}

impl AckGossip {
    pub(crate) fn new(
        registry: &Arc<EdgeRegistry>,
        broadcaster: &Arc<Broadcaster>,
        log: &Arc<Log>,
    ) -> Self {
        let registry = Arc::clone(registry);
        let broadcaster = Arc::downgrade(broadcaster);
        let log = Arc::clone(log);
        Self { registry, broadcaster, log, pending: Mutex::default() }
    }

    /// Records the position of an edge, if its registration is known. Returns whether it was
    /// recorded.
    fn try_apply(&self, broadcaster: &Broadcaster, ack: &EdgeAck, now: Instant) -> bool {
        let numbering = self.log.numbering();
        let has_secret = |member: &crate::edges::edge_table::Member| member.secret == ack.secret;
        if !self.registry.table().member(ack.edge.as_str()).is_some_and(has_secret) {
            return false;
        }
        match self.log.cursor_state(&ack.cursor) {
            CursorState::Known(seq) => {
                broadcaster.record_position(&ack.edge, LogPosition { numbering, seq }, now)
            }
            CursorState::Foreign => false,
        }
    }
}

impl AckExchange for AckGossip {
    fn collect_updates(&self, reported: &mut BTreeMap<NodeName, u64>) -> Vec<EdgeAck> {
        let Some(broadcaster) = self.broadcaster.upgrade() else { return Vec::new() };
        let numbering = self.log.numbering();
        let applied = broadcaster.progress().positions();
        reported.retain(|edge, _| applied.contains_key(edge));
        let table = self.registry.table();
        let mut acks = Vec::new();
        for (edge, seq) in applied {
            let Some(member) = table.member(edge.as_str()) else { continue };
            if reported.insert(edge.clone(), seq) != Some(seq) {
                acks.push(EdgeAck { edge, secret: member.secret, cursor: self.log.cursor(seq) });
            }
        }
        // If the log was renumbered meanwhile, the cursors may name the wrong entries.
        if self.log.numbering() == numbering { acks } else { Vec::new() }
    }

    fn receive(&self, received: Vec<EdgeAck>) {
        let Some(broadcaster) = self.broadcaster.upgrade() else { return };
        let mut pending = self.pending.lock();
        let now = sys::now();
        pending.extend(received.into_iter().map(|received| (now, received)));
        pending.retain(|(since, received)| {
            !self.try_apply(&broadcaster, received, now)
                && now.saturating_duration_since(*since) < PENDING_TTL
        });
        let excess = pending.len().saturating_sub(MAX_PENDING);
        drop(pending.drain(..excess));
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;
    use std::time::Duration;

    use meridian_config::control::{Control, Stream};
    use meridian_config::load::parse;
    use meridian_control_node::identity::Identity;
    use meridian_control_node::tokens::Fingerprint;
    use meridian_control_replication::ap::exchange::AckExchange as _;
    use meridian_control_replication::ap::message::EdgeAck;
    use meridian_control_replication::edge_observer::{EdgeEvent, EdgeWatcher};
    use meridian_control_replication::net::replica_client::ReplicaClient;
    use meridian_control_replication::{ap, single};
    use meridian_control_wire::Registration;
    use serde_json::json;

    use super::AckGossip;
    use crate::edges::edge_registry::EdgeRegistry;
    use crate::edges::feed::Broadcaster;
    use crate::metrics::ControlMetrics;

    #[tokio::test]
    async fn early_positions_count_once_the_edge_is_registered() {
        let folder = tempfile::tempdir().unwrap();
        let text = format!(
            "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{}'\n\
             consistency.purges = 'ap'\n",
            folder.path().display()
        );
        let config: Control = parse(&text, Path::new("/x.toml")).unwrap();
        let ledger = Arc::new(EdgeRegistry::new(&config));
        let peers = Arc::new(ReplicaClient::new(
            config.peers.clone(),
            Identity::default(),
            Duration::from_secs(1),
        ));
        let bounds = single::state_limits(&config);
        let opened = ap::open::open(&config, Arc::clone(&ledger) as _, peers, None, bounds);
        let (store, _writer) = opened.await.unwrap();
        let (metrics, lease) = (Arc::new(ControlMetrics::new(&[])), Duration::from_secs(3));
        let name = config.name.clone();
        let hub = Broadcaster::new(
            Arc::clone(&store) as _,
            Arc::clone(&store) as _,
            None,
            name,
            Stream::default(),
            lease,
            metrics,
        );
        let gossip = AckGossip::new(&ledger, &hub, &store.log);

        let registration: Registration = serde_json::from_value(json!({
            "name": "fra-1", "region": "fra", "city": "Frankfurt", "location": [50.0, 8.6],
            "url": "http://127.0.0.1:1", "admin": "http://127.0.0.1:2",
        }))
        .unwrap();
        let (edge, secret) = (registration.name.clone(), Fingerprint::from_secret("new"));
        let received = |secret| EdgeAck { edge: edge.clone(), secret, cursor: store.log.cursor(0) };
        gossip.receive(vec![received(secret), received(Fingerprint::from_secret("old"))]);
        assert!(hub.progress().positions().is_empty());
        let enrolled = EdgeEvent::Enrolled { registration: Box::new(registration), secret };
        ledger.on_events(vec![enrolled], 1);
        gossip.receive(Vec::new());
        assert_eq!(hub.progress().positions(), [(edge.clone(), 0)].into());
        assert_eq!(gossip.pending.lock().len(), 1, "what was said by an older life waits");
    }
}
