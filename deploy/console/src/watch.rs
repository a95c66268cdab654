//! The cluster, second by second: its state, what clients got, and what has changed.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::Engine;
use meridian_control_node::client::ClusterCa;
use meridian_control_wire::EdgeView;
use meridian_control_wire::cursor::Position;
use meridian_control_wire::purge::PurgeHistory;
use meridian_control_wire::register::{Register, Registers};
use serde::Serialize;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::calls::{Calls, State};
use crate::changes::{Change, breakers, changes};
use crate::cluster::{Describe, Role};
use crate::figures::{Counts, Meter};
use crate::gather::Gatherer;
use crate::nodes::Known;
use crate::view::{View, view};

/// Time between two looks.
const SECOND: Duration = Duration::from_secs(1);

/// Time limit for what has changed in the log.
const PATIENCE: Duration = Duration::from_millis(500);

/// Purges and registers that are told in one second.
const MAX_NEWS: usize = 20;

/// Looks at the cluster once a second.
pub struct Watch {
    gatherer: Gatherer,
    calls: Arc<Calls>,
    meter: Meter,
    pace: Interval,
    view: View,
    edges: Arc<BTreeMap<String, EdgeView>>,
    /// The last entry of the log that was told, and the replica whose log it is, unless all have the same.
    told: Option<(Option<String>, Position)>,
    /// Hashes of the registers that have no positions of their own, by key.
    registers: Option<BTreeMap<String, u64>>,
}

/// One second of the cluster.
#[derive(Debug, Clone, Serialize)]
pub struct Moment {
    /// Its state at the end.
    #[serde(rename = "cluster")]
    pub view: View,
    /// What clients got, by edge. Edges without requests are left out.
    pub edges: BTreeMap<String, Counts>,
    /// What has changed.
    pub changes: Vec<Change>,
}

impl Watch {
    /// Watches the cluster that `describe` tells, within a runtime. Nodes with HTTPS need `trusted`.
    pub fn new(describe: Describe, trusted: Option<ClusterCa>) -> Self {
        Self::with(Arc::new(Calls::new(trusted)), describe)
    }

    pub(crate) fn with(calls: Arc<Calls>, describe: Describe) -> Self {
        let mut pace = interval(SECOND);
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Self {
            gatherer: Gatherer::new(Arc::clone(&calls), describe),
            calls,
            meter: Meter::default(),
            pace,
            view: View::default(),
            edges: Arc::default(),
            told: None,
            registers: None,
        }
    }

    /// The cluster after the next second; the first time at once.
    pub async fn next(&mut self) -> Moment {
        self.pace.tick().await;
        self.gatherer.look().await;
        let seen = &self.gatherer.seen;
        let edges = self.meter.second(seen.counters());
        let now = view(seen, &self.view);
        let mut changes = changes(&self.view, &now);
        changes.extend(breakers(&self.edges, &seen.edges));
        self.edges = Arc::new(seen.edges.clone());
        changes.extend(self.news().await);
        self.view = now.clone();
        Moment { view: now, edges, changes }
    }

    /// What other parts of the console need to know.
    pub(crate) fn known(&self) -> Known {
        let seen = &self.gatherer.seen;
        // In `ap` mode none leads: then any that answers.
        let replica = seen.leader().or_else(|| seen.replicas.values().next());
        let leader = replica.map(|replica| replica.name.to_string());
        Known { cluster: Arc::clone(&seen.cluster), leader, edges: Arc::clone(&self.edges) }
    }

    /// New purges and registers, if the log has grown.
    async fn news(&mut self) -> Vec<Change> {
        let seen = &self.gatherer.seen;
        // Replicas that answer for themselves have logs of their own: one of them is followed.
        let peer = || seen.replicas.values().find(|replica| replica.role == "peer");
        let Some(replica) = seen.leader().or_else(peer) else { return Vec::new() };
        let log = seen.leader().is_none().then(|| replica.name.to_string());
        let is_ordered = replica.consistency.config == Engine::Cp;
        let nodes = &seen.cluster.nodes;
        let node = nodes.iter().find(|node| node.name == replica.name.as_str());
        let Some(url) = node.and_then(|node| node.api.clone()) else { return Vec::new() };
        let (last, token) = (replica.journal.last.clone(), seen.cluster.token.clone());
        let told = self.told.replace((log.clone(), last.clone()));
        let told = told.filter(|(of, _)| *of == log).map(|(_, position)| position);
        if told.as_ref().is_some_and(|told| *told >= last) {
            return Vec::new();
        }
        let mut news = Vec::new();
        if let Some(told) = &told {
            news.extend(self.new_purges(&url, told).await);
        }
        match (token, told) {
            (Some(token), Some(told)) if is_ordered => {
                news.extend(self.new_registers(&url, &token, &told).await);
            }
            (Some(token), _) if !is_ordered => {
                news.extend(self.other_registers(&url, &token).await);
            }
            _ => {}
        }
        news
    }

    async fn new_purges(&self, url: &str, told: &Position) -> Vec<Change> {
        let target = format!("/v1/purges?most={MAX_NEWS}");
        let state = State::Agreed(None);
        let purges = self.calls.get::<PurgeHistory>(Role::Control, url, &target, state, PATIENCE);
        let purges = purges.await.map(|history| history.purges).unwrap_or_default();
        let new = purges.iter().map(|listed| &listed.purge).filter(|one| one.position > *told);
        new.map(|purge| Change::new("purge", &purge.id, "accepted")).collect()
    }

    async fn new_registers(&self, url: &str, token: &str, told: &Position) -> Vec<Change> {
        let (target, state) = ("/v1/config?only=keys", State::Agreed(Some(token)));
        let keys = self.calls.get::<Registers>(Role::Control, url, target, state, PATIENCE);
        let keys = keys.await.ok().and_then(|registers| registers.keys).unwrap_or_default();
        let new = keys.iter().filter(|one| one.position > *told).take(MAX_NEWS);
        new.map(|one| Change::new("config", &one.key, "changed")).collect()
    }

    /// The same where registers have no positions of their own: by their values.
    async fn other_registers(&mut self, url: &str, token: &str) -> Vec<Change> {
        let state = State::Agreed(Some(token));
        let all = self.calls.get::<Registers>(Role::Control, url, "/v1/config", state, PATIENCE);
        let Ok(all) = all.await else { return Vec::new() }; // compared with the next answer
        let now = all.registers.iter().map(|one| (one.key().key, print_of(one))).collect();
        let before = self.registers.replace(now);
        let (Some(before), Some(now)) = (before, &self.registers) else { return Vec::new() };
        differing(&before, now)
    }
}

/// The registers that are new or have changed, by the hashes of their values.
fn differing(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Vec<Change> {
    let new = now.iter().filter(|(key, print)| before.get(*key) != Some(*print));
    new.take(MAX_NEWS).map(|(key, _)| Change::new("config", key, "changed")).collect()
}

/// A hash of what a register holds, wherever it is in the log.
fn print_of(register: &Register) -> u64 {
    let text = match register {
        Register::Single(one) => one.value.to_string(),
        Register::Conflict(all) => format!("{:?}", all.siblings),
    };
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("view", &self.view).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use meridian_control_wire::register::Register;

    use super::{differing, print_of};
    use crate::changes::Change;

    #[test]
    fn registers_without_positions_are_told_by_their_values() {
        let prints = |registers: &[&str]| -> BTreeMap<String, u64> {
            let read = |text: &&str| serde_json::from_str::<Register>(text).unwrap();
            registers.iter().map(read).map(|one| (one.key().key, print_of(&one))).collect()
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
        assert_eq!(differing(&before, &now), want);
        assert_eq!(differing(&now, &now), []);
    }
}
