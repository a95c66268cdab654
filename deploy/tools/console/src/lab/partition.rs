//! *CAP*: a replica that cannot reach the others either rejects calls (CP), or serves its local
//! state (AP).
//!
//! # Invariants
//! - The value shown above a replica is read from that replica.
//! - The verdict compares responses with the writes that were acknowledged before. A replica that
//!   does not respond has neither rejected nor lost anything.

mod versions;

use std::collections::BTreeSet;
use std::time::Duration;

use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::sys;
use meridian_links::change::{Action, LinkChange};
use meridian_report::cluster::{Node, Role};
use meridian_report::view::ActiveFault;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::lab::cluster::{LabCluster, NodeResponse, city};
use crate::lab::experiment::{Experiment, StepFuture, unknown_step};
use crate::lab::partition::versions::{
    format_staleness, format_versions, has_expected, parse_versions,
};
use crate::lab::record::{
    Arrow, Cell, Outcome, Participant, ParticipantState, Record, Row, Step, format_duration,
};
use crate::lab::undo::UndoAction;
use crate::partitions;

/// The register that is written. Edges ignore it.
const KEY: &str = "lab/cap";

/// The ID of the active fault during the partition.
pub(crate) const CUT: &str = "cap";

/// The name of the step that heals the partition.
pub(crate) const HEAL: &str = "heal";

/// Timeout of a call to a replica. A rejection takes less than a second.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Time for connected replicas to converge, even if one of them was killed.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) const NOTES: [&str; 5] =
    ["Read, no cut", "Read, cut off", "Write, cut off", "Once healed", "Verdict"];

#[derive(Debug)]
pub(crate) struct Partition {
    /// The control replicas. The first is the "near" replica, on the majority side. The last is the
    /// "far" replica, which gets isolated.
    replicas: Vec<Node>,
    is_ap: bool,
    /// The version of the latest write attempt.
    newest: u64,
    /// Versions that were acknowledged and not overwritten: on the near side, on the far side, and
    /// on both before the partition.
    near: BTreeSet<u64>,
    far: BTreeSet<u64>,
    common: BTreeSet<u64>,
    /// Versions whose write got no response, and may have taken effect.
    indeterminate: BTreeSet<u64>,
    is_cut: bool,
    was_cut: bool,
    /// The far replica has rejected a call during the partition.
    is_rejecting: bool,
    stale_reads: u32,
    rejections: u32,
    /// An acknowledged value was missing after the partition healed.
    is_missing: bool,
}

/// Whether the replicas have the expected versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Convergence {
    Complete,
    /// A replica does not respond.
    Unavailable,
    Missing,
}

impl Partition {
    /// Chooses the replicas, and writes the first value.
    pub(crate) async fn start(cluster: &LabCluster, is_ap: bool) -> Result<Self, Problem> {
        let mut replicas = cluster.nodes_with_role(Role::Control);
        if replicas.len() < 3 {
            let detail = "this needs three control replicas: start `meridian up` with --replicas 3";
            return Err(Problem::new(Code::Conflict, detail));
        }
        let leader = if is_ap { None } else { find_leader(cluster, &replicas).await };
        // Write to the leader and isolate a follower, so that the majority needs no election.
        replicas.sort_by_key(|node| Some(&node.name) != leader.as_ref());
        let first = BTreeSet::from([1]);
        let mut experiment = Self {
            replicas,
            is_ap,
            newest: 1,
            near: first.clone(),
            far: first.clone(),
            common: first,
            indeterminate: BTreeSet::new(),
            is_cut: false,
            was_cut: false,
            is_rejecting: false,
            stale_reads: 0,
            rejections: 0,
            is_missing: false,
        };
        // An earlier experiment may have left a conflict: one value replaces all siblings.
        let first = experiment.near_replica();
        let _ignored = experiment.resolve(cluster, &first, 1).await;
        let response = experiment.put(cluster, &first, 1).await;
        if !response.is_success() {
            let detail =
                format!("{} does not accept the write: {}", first.name, response.describe_error());
            return Err(Problem::new(Code::Conflict, detail));
        }
        experiment.wait_for_convergence(cluster).await;
        Ok(experiment)
    }

    /// The acknowledged versions that no later write has overwritten.
    fn live_values(&self) -> BTreeSet<u64> {
        match (self.near == self.common, self.far == self.common) {
            (_, true) => self.near.clone(),
            (true, false) => self.far.clone(),
            (false, false) => self.near.union(&self.far).copied().collect(),
        }
    }

    /// Records that both sides have these versions.
    fn set_agreed(&mut self, values: BTreeSet<u64>) {
        self.near = values.clone();
        self.far = values.clone();
        self.common = values;
    }

    fn is_isolated(&self, node: &Node) -> bool {
        self.is_cut && node.name == self.far_replica().name
    }

    fn near_replica(&self) -> Node {
        self.replicas.first().cloned().expect("there are three replicas")
    }

    fn far_replica(&self) -> Node {
        self.replicas.last().cloned().expect("there are three replicas")
    }

    async fn cut(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        let far = self.far_replica();
        let cut = LinkChange::between(Action::Cut, &far.name, Role::Control.as_str());
        self.is_cut = true; // before the call: if only its response is lost, the partition must still be healed
        self.was_cut = true;
        partitions::change_links(&cluster.nodes, &cut).await?;
        let row =
            Row { on: "wall".to_owned(), ..Row::new(Outcome::Done, "Cut", "all links are cut") };
        self.add_row(cluster, record, &far, row).await;
        Ok(())
    }

    async fn write(&mut self, cluster: &LabCluster, record: &Record, node: &Node) {
        self.newest += 1;
        let version = self.newest;
        let response = self.put(cluster, node, version).await;
        let is_far = node.name == self.far_replica().name;
        let row = if response.is_success() {
            let value = BTreeSet::from([version]);
            match (self.is_cut, is_far) {
                (false, _) => self.set_agreed(value),
                (true, false) => self.near = value,
                (true, true) => self.far = value,
            }
            self.wait_for_convergence(cluster).await;
            let detail = format!("done in {}", format_duration(response.elapsed));
            Row {
                arrows: self.arrows(node),
                ..Row::new(Outcome::Done, format!("write v{version}"), detail)
            }
        } else if response.is_indeterminate() {
            self.indeterminate.insert(version);
            Row::new(
                Outcome::Refused,
                format!("write v{version}: no answer"),
                "the outcome is unknown",
            )
        } else {
            self.rejections += 1;
            self.is_rejecting |= is_far;
            Row::new(Outcome::Refused, "write refused", response.describe_error_with_time())
        };
        if is_far && self.is_cut && !response.is_indeterminate() {
            let cell = if response.is_success() {
                Cell::success("accepted")
            } else {
                Cell::failure("refused")
            };
            record.set_note("Write, cut off", cell);
        }
        self.add_row(cluster, record, node, row).await;
        self.update_verdict(record);
    }

    async fn read(&mut self, cluster: &LabCluster, record: &Record, node: &Node) {
        let response = self.get(cluster, node, None).await;
        let found = parse_versions(&response.body);
        let newest = self.live_values().last().copied();
        let (row, cell) = if response.is_success() && !found.is_empty() {
            let is_stale = found.last() < newest.as_ref();
            self.stale_reads += u32::from(is_stale);
            let value = format_versions(&found);
            let elapsed = format_duration(response.elapsed);
            let (kind, detail, cell) = if is_stale {
                let staleness = format_staleness(&response.consistency);
                let detail = format!("in {elapsed}; reports it is up to {staleness} old");
                (Outcome::Old, detail, Cell::warning(format!("{value}, old")))
            } else {
                (Outcome::Done, format!("in {elapsed}"), Cell::success(value.clone()))
            };
            (Row::new(kind, format!("reads {value}"), detail), Some(cell))
        } else if response.is_indeterminate() {
            (Row::new(Outcome::Refused, "does not answer", "try again"), None)
        } else {
            self.rejections += 1;
            self.is_rejecting = self.is_cut;
            let row =
                Row::new(Outcome::Refused, "read refused", response.describe_error_with_time());
            (row, Some(Cell::failure("refused")))
        };
        if let Some(cell) = cell.filter(|_| self.is_cut) {
            record.set_note("Read, cut off", cell);
        }
        self.add_row(cluster, record, node, row).await;
        self.update_verdict(record);
    }

    async fn heal(&mut self, cluster: &LabCluster, record: &Record) -> Result<(), Problem> {
        let started = sys::now();
        self.restore(cluster).await?;
        let convergence = self.wait_for_convergence(cluster).await;
        self.is_missing |= convergence == Convergence::Missing;
        let elapsed = format_duration(sys::now().saturating_duration_since(started));
        let value = format_versions(&self.near);
        let (row, cell) = match convergence {
            Convergence::Unavailable => {
                (Row::new(Outcome::Done, "healed", "not every replica answers"), Cell::default())
            }
            Convergence::Missing => {
                let row =
                    Row::new(Outcome::Done, "healed", format!("not every replica has {value}"));
                (row, Cell::failure("a value is missing"))
            }
            Convergence::Complete if self.near.len() > 1 => {
                let row = Row::new(Outcome::Done, "healed, both are kept", "until one is chosen");
                (row, Cell::warning(value))
            }
            Convergence::Complete => {
                let title = format!("healed, all have {value}");
                let row = Row::new(Outcome::Done, title, format!("after {elapsed}"));
                (row, Cell::success(format!("{value} everywhere")))
            }
        };
        record.set_note("Once healed", cell);
        let far = self.far_replica();
        let arrows = vec![Arrow::new(&self.near_replica().name, &far.name)];
        self.add_row(cluster, record, &far, Row { arrows, ..row }).await;
        self.update_verdict(record);
        Ok(())
    }

    fn heal_request(&self) -> LinkChange {
        LinkChange::between(Action::Heal, &self.far_replica().name, Role::Control.as_str())
    }

    /// Removes the register in AP mode, so that no conflict is left. Each replica must remove what
    /// it has: a write from behind the cut may not have reached the others yet.
    fn list_removals(&self) -> Vec<UndoAction> {
        let path = format!("/v1/config/{KEY}");
        let remove =
            |node: &Node| UndoAction::Delete { node: node.name.clone(), path: path.clone() };
        if self.is_ap { self.replicas.iter().map(remove).collect() } else { Vec::new() }
    }

    /// Heals the partition, if there is one.
    async fn restore(&mut self, cluster: &LabCluster) -> Result<(), Problem> {
        if self.is_cut {
            partitions::change_links(&cluster.nodes, &self.heal_request()).await?;
            self.set_agreed(self.live_values());
            self.is_cut = false;
            self.is_rejecting = false;
        }
        Ok(())
    }

    async fn choose_version(&mut self, cluster: &LabCluster, record: &Record, version: u64) {
        let near = self.near_replica();
        let response = self.resolve(cluster, &near, version).await;
        let row = if response.is_success() {
            self.set_agreed(BTreeSet::from([version]));
            self.wait_for_convergence(cluster).await;
            let row = Row::new(Outcome::Done, format!("v{version} is chosen"), "everywhere");
            Row { arrows: self.arrows(&near), ..row }
        } else {
            Row::new(Outcome::Refused, "not chosen", response.describe_error())
        };
        self.add_row(cluster, record, &near, row).await;
    }

    /// Updates the verdict. AP promises to reject nothing, and CP to serve nothing stale.
    fn update_verdict(&self, record: &Record) {
        if !self.was_cut {
            return;
        }
        let (passed, yes, no) = if self.is_ap {
            (self.rejections == 0, "none refused", "it refused")
        } else {
            (self.stale_reads == 0, "nothing old", "an old value")
        };
        let no = if self.is_missing { "a value is missing" } else { no };
        record.set_note("Verdict", Cell::verdict(passed && !self.is_missing, yes, no));
    }

    /// Adds a row with the current value of each replica.
    async fn add_row(&self, cluster: &LabCluster, record: &Record, node: &Node, row: Row) {
        let leader = if self.is_ap { None } else { find_leader(cluster, &self.replicas).await };
        let mut heads = Vec::new();
        let newest = self.live_values().last().copied();
        for replica in &self.replicas {
            let Some(values) = self.read_local(cluster, replica).await else {
                let value = "–".to_owned();
                let note = "does not answer".to_owned();
                heads.push(ParticipantState { value, note, ..ParticipantState::default() });
                continue;
            };
            let is_isolated = self.is_isolated(replica);
            let is_rejecting = is_isolated && self.is_rejecting;
            let note = match (self.is_ap, is_isolated) {
                _ if is_rejecting => "has a value, but refuses reads",
                (true, true) => "answers with what it has",
                (true, false) => "answers on its own",
                (false, true) => "receives nothing",
                (false, false) if leader.as_ref() == Some(&replica.name) => "leads",
                (false, false) => "follows",
            };
            heads.push(ParticipantState {
                value: format_versions(&values),
                note: note.to_owned(),
                refuses: is_rejecting,
                old: values.last() < newest.as_ref() && !is_rejecting,
                split: values.len() > 1,
            });
        }
        let on = if row.on.is_empty() { node.name.clone() } else { row.on.clone() };
        record.add_row(Row { on, cut: self.is_cut, heads, ..row });
    }

    /// The arrows from a replica to all others. Arrows that cross the partition are marked as
    /// stopped.
    fn arrows(&self, from: &Node) -> Vec<Arrow> {
        if self.is_isolated(from) {
            return Vec::new(); // an isolated replica reaches no peer
        }
        let others = self.replicas.iter().filter(|node| node.name != from.name);
        let arrow =
            |to: &Node| Arrow { stopped: self.is_isolated(to), ..Arrow::new(&from.name, &to.name) };
        others.map(arrow).collect()
    }

    async fn wait_for_convergence(&mut self, cluster: &LabCluster) -> Convergence {
        let started = sys::now();
        loop {
            let found = self.check_convergence(cluster).await;
            // A missing value decides the verdict, so a slow machine gets more time for it.
            let timeout = if found == Convergence::Missing {
                CONVERGENCE_TIMEOUT * 6
            } else {
                CONVERGENCE_TIMEOUT
            };
            if found == Convergence::Complete
                || sys::now().saturating_duration_since(started) > timeout
            {
                return found;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_convergence(&mut self, cluster: &LabCluster) -> Convergence {
        let mut near = BTreeSet::new();
        let mut far = BTreeSet::new();
        for replica in &self.replicas {
            let Some(values) = self.read_local(cluster, replica).await else {
                return Convergence::Unavailable;
            };
            if self.is_isolated(replica) {
                far.insert(values)
            } else {
                near.insert(values)
            };
        }
        let matches = |found: &BTreeSet<BTreeSet<u64>>, expected: &BTreeSet<u64>| {
            found.len() <= 1
                && found.iter().all(|values| has_expected(values, expected, &self.indeterminate))
        };
        if !matches(&near, &self.near) || !matches(&far, &self.far) {
            return Convergence::Missing;
        }
        // A write without a response may have taken effect.
        match (near.pop_first(), far.pop_first()) {
            (Some(near), None) => self.set_agreed(near),
            (Some(near), Some(far)) => (self.near, self.far) = (near, far),
            (None, _) => {}
        }
        Convergence::Complete
    }

    /// The replica's local versions; `None` if it is unavailable.
    async fn read_local(&self, cluster: &LabCluster, node: &Node) -> Option<BTreeSet<u64>> {
        let level = if self.is_ap { "one" } else { "local" };
        let response = self.get(cluster, node, Some(level)).await;
        (!response.is_unavailable()).then(|| parse_versions(&response.body))
    }

    async fn get(&self, cluster: &LabCluster, node: &Node, level: Option<&str>) -> NodeResponse {
        let mut head = Request::get(format!("/v1/config/{KEY}"));
        if let Some(level) = level {
            head = head.header("consistency", level);
        }
        cluster.call_api(node, head, None, TIMEOUT).await
    }

    async fn put(&self, cluster: &LabCluster, node: &Node, version: u64) -> NodeResponse {
        let mut head = Request::put(format!("/v1/config/{KEY}"));
        // In AP mode, a write must name the value that it replaces.
        if self.is_ap
            && let Some(etag) = self.get(cluster, node, None).await.etag
        {
            head = head.header("if-match", etag);
        }
        let body = json!({ "value": format!("v{version}") });
        cluster.call_api(node, head, Some(&body), TIMEOUT).await
    }

    async fn resolve(&self, cluster: &LabCluster, node: &Node, version: u64) -> NodeResponse {
        let body = json!({ "value": format!("v{version}") });
        let head = Request::post(format!("/v1/conflicts/{KEY}/resolve"));
        cluster.call_api(node, head, Some(&body), TIMEOUT).await
    }
}

impl Experiment for Partition {
    fn participants(&self) -> Vec<Participant> {
        self.replicas.iter().map(|node| Participant::new(&node.name, city(node))).collect()
    }

    fn steps(&self) -> Vec<Step> {
        let near = city(&self.near_replica());
        let far = city(&self.far_replica());
        let next = self.newest + 1;
        let write = format!("meridian config put {KEY} '\"v{next}\"'");
        let read = format!("meridian config get {KEY}");
        let mut steps = vec![
            Step::new("cut", format!("Cut {far} off"), !self.is_cut)
                .with_command(format!("meridian net cut {} control", self.far_replica().name)),
            Step::new("write", format!("Write v{next} in {near}"), true)
                .with_command(write.clone()),
            Step::new("read", format!("Read in {far}"), true).with_command(read),
            Step::new("write-there", format!("Write v{next} in {far}"), true).with_command(write),
            Step::new(HEAL, "Heal the network", self.is_cut).with_command("meridian net heal"),
        ];
        let candidates = self.near.iter().filter(|_| !self.is_cut && self.near.len() > 1);
        steps.extend(candidates.map(|version| {
            Step::new(&format!("choose-{version}"), format!("Choose v{version}"), true)
                .with_command(format!("meridian config resolve {KEY} '\"v{version}\"'"))
        }));
        steps
    }

    /// Suggests resolving a conflict first.
    fn next_step(&self, completed: &BTreeSet<String>) -> Option<String> {
        let steps = self.steps();
        let choice = steps.iter().find(|step| step.name.starts_with("choose-"));
        let untried = steps.iter().find(|step| step.may && !completed.contains(&step.name));
        choice.or(untried).map(|step| step.name.clone())
    }

    fn show_initial_state<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
    ) -> StepFuture<'a> {
        Box::pin(async move {
            let response = self.get(cluster, &self.far_replica(), None).await;
            record.set_note("Read, no cut", Cell::success(format_duration(response.elapsed)));
            let row = Row::new(Outcome::Done, "v1 is everywhere", "");
            self.add_row(cluster, record, &self.near_replica(), row).await;
            Ok(())
        })
    }

    fn run_step<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
        step: &'a str,
    ) -> StepFuture<'a> {
        Box::pin(async move {
            let near = self.near_replica();
            let far = self.far_replica();
            match step {
                "cut" => self.cut(cluster, record).await?,
                "write" => self.write(cluster, record, &near).await,
                "write-there" => self.write(cluster, record, &far).await,
                "read" => self.read(cluster, record, &far).await,
                HEAL => self.heal(cluster, record).await?,
                _ => {
                    let version = step.strip_prefix("choose-").and_then(|text| text.parse().ok());
                    self.choose_version(
                        cluster,
                        record,
                        version.ok_or_else(|| unknown_step(step))?,
                    )
                    .await;
                }
            }
            Ok(())
        })
    }

    fn undo<'a>(&'a mut self, cluster: &'a LabCluster) -> StepFuture<'a> {
        Box::pin(async move {
            let mut result = self.restore(cluster).await;
            for removal in self.list_removals() {
                result = result.and(removal.apply(&cluster.nodes).await);
            }
            result
        })
    }

    fn active_faults(&self) -> Vec<ActiveFault> {
        let text =
            || format!("{} is cut off from the other control replicas", self.far_replica().name);
        self.is_cut.then(|| ActiveFault { what: CUT, text: text() }).into_iter().collect()
    }

    fn undo_actions(&self) -> Vec<UndoAction> {
        let mut actions = vec![UndoAction::Links(self.heal_request())];
        actions.extend(self.list_removals());
        actions
    }
}

/// Queries each replica until one reports a leader.
async fn find_leader(cluster: &LabCluster, replicas: &[Node]) -> Option<String> {
    for replica in replicas {
        let head = Request::get("/v1/status").header("consistency", "local");
        let response = cluster.call_api(replica, head, None, TIMEOUT).await;
        if let Some(leader) = response.body.get("leader").and_then(Value::as_str) {
            return Some(leader.to_owned());
        }
    }
    None
}
