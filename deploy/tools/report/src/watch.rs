//! Samples the cluster once a second: its state, request counts and changes.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::Engine;
use meridian_config::shared::Scope;
use meridian_control_wire::EdgeView;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::purge::PurgeHistory;
use meridian_control_wire::register::{Register, Registers};
use serde::Serialize;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::changes::{Change, diff_breakers, diff_views};
use crate::client::Client;
use crate::cluster::{Cluster, DescribeCluster};
use crate::poller::{ClusterPoller, ClusterSnapshot};
use crate::request_rates::{RateMeter, RequestCounts};
use crate::status::visitors::{list_relayed, merge_failures};
use crate::view::{ClusterView, build_view};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for fetching the changes in the log.
const LOG_TIMEOUT: Duration = Duration::from_millis(500);

/// Max purges, and max registers, that are reported per second.
const MAX_CHANGES: usize = 20;

/// The current nodes and leader.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    pub cluster: Arc<Cluster>,
    /// The control replica that receives requests.
    pub leader: Option<String>,
    /// The control plane's view of the edges, by name.
    pub edges: Arc<BTreeMap<String, EdgeView>>,
}

/// Polls the cluster once a second.
pub struct ClusterWatcher {
    poller: ClusterPoller,
    meter: RateMeter,
    ticker: Interval,
    view: ClusterView,
    edges: Arc<BTreeMap<String, EdgeView>>,
    /// The replica whose log is followed (`None` if all replicas share one log), and the last
    /// position that was reported.
    cursor: Option<(Option<String>, Position)>,
    /// Hashes of the registers that have no positions of their own, by key.
    registers: Option<BTreeMap<String, u64>>,
}

/// The state and the activity of the cluster in one second.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterTick {
    /// The state at the end of the second.
    #[serde(rename = "cluster")]
    pub view: ClusterView,
    /// Request counts by edge. Edges without requests are omitted.
    pub edges: BTreeMap<String, RequestCounts>,
    /// The state changes.
    pub changes: Vec<Change>,
    /// The requests of the last 30 seconds that failed at front doors, by seconds since 1970.
    pub front_failures: BTreeMap<u64, u64>,
}

impl ClusterWatcher {
    /// Watches the cluster that `describe` returns. Must be called within a runtime.
    pub fn new(describe: DescribeCluster) -> Self {
        let mut ticker = interval(POLL_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Self {
            poller: ClusterPoller::new(describe),
            meter: RateMeter::default(),
            ticker,
            view: ClusterView::default(),
            edges: Arc::default(),
            cursor: None,
            registers: None,
        }
    }

    /// Waits for the next second and polls the cluster. The first call does not wait.
    pub async fn next_tick(&mut self) -> ClusterTick {
        self.ticker.tick().await;
        self.poller.poll_nodes().await;
        let snapshot = &self.poller.snapshot;
        let edges = self.meter.update(snapshot.counters());
        let front_failures = merge_failures(&list_relayed(snapshot.replicas.values()));
        let now = build_view(snapshot, &self.view);
        let mut changes = diff_views(&self.view, &now);
        changes.extend(diff_breakers(&self.edges, &snapshot.edges));
        self.edges = Arc::new(snapshot.edges.clone());
        changes.extend(self.fetch_log_changes().await);
        self.view = now.clone();
        ClusterTick { view: now, edges, changes, front_failures }
    }

    /// The reports of the last poll.
    pub(crate) const fn snapshot(&self) -> &ClusterSnapshot {
        &self.poller.snapshot
    }

    /// The current nodes and leader.
    pub fn topology(&self) -> Topology {
        let snapshot = &self.poller.snapshot;
        // `ap` mode has no leader, so use any replica that responds.
        let replica = snapshot.leader().or_else(|| snapshot.replicas.values().next());
        let leader = replica.map(|replica| replica.name.to_string());
        Topology { cluster: Arc::clone(&snapshot.cluster), leader, edges: Arc::clone(&self.edges) }
    }

    /// New purges and registers, if the log has grown.
    async fn fetch_log_changes(&mut self) -> Vec<Change> {
        let snapshot = &self.poller.snapshot;
        // Without a leader, each replica has its own log: follow one of them.
        let peer = || snapshot.replicas.values().find(|replica| replica.role == "peer");
        let Some(replica) = snapshot.leader().or_else(peer) else { return Vec::new() };
        let log = snapshot.leader().is_none().then(|| replica.name.to_string());
        let is_ordered = replica.consistency.config == Engine::Cp;
        let nodes = &snapshot.cluster.nodes;
        let node = nodes.iter().find(|node| node.name == replica.name.as_str());
        let connect = |node| snapshot.cluster.connect(node, Scope::Operate, LOG_TIMEOUT).ok();
        let Some(client) = node.and_then(connect) else { return Vec::new() };
        let last = replica.journal.last.clone();
        let has_token = snapshot.cluster.token.is_some();
        let since = self.cursor.replace((log.clone(), last.clone()));
        let since = since.filter(|(owner, _)| *owner == log).map(|(_, position)| position);
        if since.as_ref().is_some_and(|since| *since >= last) {
            return Vec::new();
        }
        let mut changes = Vec::new();
        if let Some(since) = &since {
            changes.extend(fetch_new_purges(&client, since).await);
        }
        if has_token && !is_ordered {
            changes.extend(self.compare_registers(&client).await);
        } else if has_token && let Some(since) = &since {
            changes.extend(fetch_new_registers(&client, since).await);
        }
        changes
    }

    /// Finds changed registers by comparing their values, for modes in which registers have no log
    /// positions.
    async fn compare_registers(&mut self, client: &Client) -> Vec<Change> {
        // After a failure, the next response is compared instead.
        let Ok(all) = client.get::<Registers>("/v1/config").await else { return Vec::new() };
        let now =
            all.registers.iter().map(|entry| (entry.key().key, hash_register(entry))).collect();
        let before = self.registers.replace(now);
        let (Some(before), Some(now)) = (before, &self.registers) else { return Vec::new() };
        diff_hashes(&before, now)
    }
}

async fn fetch_new_purges(client: &Client, since: &Position) -> Vec<Change> {
    let history = client.get::<PurgeHistory>(&format!("/v1/purges?most={MAX_CHANGES}")).await;
    let purges = history.map(|history| history.purges).unwrap_or_default();
    let new = purges.iter().map(|listed| &listed.purge).filter(|entry| entry.position > *since);
    new.map(|purge| Change::new("purge", &purge.id, "accepted")).collect()
}

async fn fetch_new_registers(client: &Client, since: &Position) -> Vec<Change> {
    let registers = client.get::<Registers>("/v1/config?only=keys").await;
    let keys = registers.ok().and_then(|registers| registers.keys).unwrap_or_default();
    let new = keys.iter().filter(|entry| entry.position > *since).take(MAX_CHANGES);
    new.map(|entry| Change::new("config", &entry.key, "changed")).collect()
}

/// The registers that are new or have changed, by the hashes of their values.
fn diff_hashes(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Vec<Change> {
    let new = now.iter().filter(|(key, hash)| before.get(*key) != Some(*hash));
    new.take(MAX_CHANGES).map(|(key, _)| Change::new("config", key, "changed")).collect()
}

/// A hash of a register's value, independent of its log position.
fn hash_register(register: &Register) -> u64 {
    let text = match register {
        Register::Single(entry) => entry.value.to_string(),
        Register::Conflict(all) => serde_json::json!(all.siblings).to_string(),
    };
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

impl std::fmt::Debug for ClusterWatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterWatcher").field("view", &self.view).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_control_wire::register::Register;

    use super::{diff_hashes, hash_register};
    use crate::changes::Change;

    #[test]
    fn registers_without_positions_are_told_by_their_values() {
        let prints = |registers: &[&str]| -> BTreeMap<String, u64> {
            let read = |text: &&str| serde_json::from_str::<Register>(text).unwrap();
            registers.iter().map(read).map(|one| (one.key().key, hash_register(&one))).collect()
        };
        let before = prints(&[
            r#"{"key":"a","value":1,"position":"5"}"#,
            r#"{"key":"b","value":1,"position":"5"}"#,
        ]);
        let now = prints(&[
            r#"{"key":"a","value":1,"position":"7"}"#,
            r#"{"key":"b","value":2,"position":"7"}"#,
            r#"{"key":"c","siblings":[],"position":"7"}"#,
        ]);
        let want = ["b", "c"].map(|key| Change::new("config", key, "changed"));
        assert_eq!(diff_hashes(&before, &now), want);
        assert_eq!(diff_hashes(&now, &now), []);
    }
}
