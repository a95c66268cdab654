//! Exchanges the positions of edges between AP replicas: an edge reports to one of them, while a
//! client may wait at another one.
//!
//! # Invariants
//! - A position counts only for the registration under which it was reported, because a restarted
//!   edge has applied nothing.
//! - Each position is sent once. If it arrives before the registration itself, it is kept for a
//!   while.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use meridian_config::units::NodeName;
use meridian_control_node::sys;
use parking_lot::Mutex;

use crate::edges::feed::Hub;
use crate::edges::ledger::Ledger;
use crate::replication::ap::exchange::AckExchange;
use crate::replication::ap::log::Log;
use crate::replication::ap::message::EdgeAck;
use crate::replication::store::{CursorState, LogPosition};

/// Limits of the kept positions: their age and their number.
const KEPT: Duration = Duration::from_secs(30);
const MAX_KEPT: usize = 10_000;

/// See the module.
#[derive(Debug)]
pub(crate) struct Gossip {
    ledger: Arc<Ledger>,
    hub: Weak<Hub>,
    log: Arc<Log>,
    /// Positions without a known registration, and when they arrived.
    early: Mutex<VecDeque<(Instant, EdgeAck)>>,
}

impl Gossip {
    pub(crate) fn new(ledger: &Arc<Ledger>, hub: &Arc<Hub>, log: &Arc<Log>) -> Self {
        let (ledger, hub, log) = (Arc::clone(ledger), Arc::downgrade(hub), Arc::clone(log));
        Self { ledger, hub, log, early: Mutex::default() }
    }

    /// Records the position of an edge, if its registration is known.
    fn counts(&self, hub: &Hub, received: &EdgeAck, now: Instant) -> bool {
        let numbering = self.log.numbering();
        let is_its = |member: &crate::edges::registry::Member| member.secret == received.secret;
        if !self.ledger.register().member(received.edge.as_str()).is_some_and(is_its) {
            return false;
        }
        match self.log.cursor_state(&received.cursor) {
            CursorState::Known(seq) => {
                hub.applied(&received.edge, LogPosition { numbering, seq }, now)
            }
            CursorState::Foreign => false,
        }
    }
}

impl AckExchange for Gossip {
    fn news_for(&self, reported: &mut BTreeMap<NodeName, u64>) -> Vec<EdgeAck> {
        let Some(hub) = self.hub.upgrade() else { return Vec::new() };
        let numbering = self.log.numbering();
        let applied = hub.progress().all();
        reported.retain(|edge, _| applied.contains_key(edge));
        let register = self.ledger.register();
        let mut received = Vec::new();
        for (edge, seq) in applied {
            let Some(member) = register.member(edge.as_str()) else { continue };
            if reported.insert(edge.clone(), seq) != Some(seq) {
                received.push(EdgeAck {
                    edge,
                    secret: member.secret,
                    cursor: self.log.cursor(seq),
                });
            }
        }
        if self.log.numbering() == numbering { received } else { Vec::new() }
    }

    fn receive(&self, received: Vec<EdgeAck>) {
        let Some(hub) = self.hub.upgrade() else { return };
        let (mut early, now) = (self.early.lock(), sys::now());
        early.extend(received.into_iter().map(|received| (now, received)));
        early.retain(|(since, received)| {
            !self.counts(&hub, received, now) && now.saturating_duration_since(*since) < KEPT
        });
        let surplus = early.len().saturating_sub(MAX_KEPT);
        drop(early.drain(..surplus));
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
    use meridian_control_wire::Registration;
    use serde_json::json;

    use super::Gossip;
    use crate::edges::feed::Hub;
    use crate::edges::ledger::Ledger;
    use crate::metrics::ControlMetrics;
    use crate::net::replica_client::Peers;
    use crate::replication::ap;
    use crate::replication::ap::exchange::AckExchange as _;
    use crate::replication::ap::message::EdgeAck;
    use crate::replication::edge_observer::{EdgeEvent, EdgeWatcher};
    use crate::replication::single;

    #[tokio::test]
    async fn early_positions_count_once_the_edge_is_registered() {
        let folder = tempfile::tempdir().unwrap();
        let text = format!(
            "name = 'c'\nregion = 'iad'\nlisten = '127.0.0.1:0'\ndata = '{}'\n\
             consistency.purges = 'ap'\n",
            folder.path().display()
        );
        let config: Control = parse(&text, Path::new("/x.toml")).unwrap();
        let ledger = Arc::new(Ledger::new(&config));
        let peers =
            Arc::new(Peers::new(config.peers.clone(), Identity::default(), Duration::from_secs(1)));
        let bounds = single::bounds(&config);
        let opened = ap::open::open(&config, Arc::clone(&ledger) as _, peers, None, bounds);
        let (store, _writer) = opened.await.unwrap();
        let (metrics, lease) = (Arc::new(ControlMetrics::new(&[])), Duration::from_secs(3));
        let name = config.name.clone();
        let hub = Hub::new(Arc::clone(&store) as _, None, name, Stream::default(), lease, metrics);
        let gossip = Gossip::new(&ledger, &hub, &store.log);

        let registration: Registration = serde_json::from_value(json!({
            "name": "fra-1", "region": "fra", "city": "Frankfurt", "location": [50.0, 8.6],
            "url": "http://127.0.0.1:1", "admin": "http://127.0.0.1:2",
        }))
        .unwrap();
        let (edge, secret) = (registration.name.clone(), Fingerprint::of("new"));
        let received = |secret| EdgeAck { edge: edge.clone(), secret, cursor: store.log.cursor(0) };
        gossip.receive(vec![received(secret), received(Fingerprint::of("old"))]);
        assert!(hub.progress().all().is_empty());
        let enrolled = EdgeEvent::Enrolled { registration: Box::new(registration), secret };
        ledger.happened(vec![enrolled], 1);
        gossip.receive(Vec::new());
        assert_eq!(hub.progress().all(), [(edge.clone(), 0)].into());
        assert_eq!(gossip.early.lock().len(), 1, "what was said by an older life waits");
    }
}
