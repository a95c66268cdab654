//! Whether visitors reach the site: through front doors if there are any, or else straight at the
//! edges. No I/O.
//!
//! # Invariants
//! - The replicas' opinion of an edge does not decide: front doors keep using edges without them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::front_report::FrontReport;
use meridian_control_wire::replica_status::ReplicaStatus;
use schemars::JsonSchema;
use serde::Serialize;

use crate::cluster::Role;
use crate::status::nodes::{NodeStatus, Probe};
use crate::status::problems::Problem;

/// Which visitors reach the site.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reach {
    /// Every front door has an edge. Without front doors, every edge is ready.
    All,
    /// Some of them.
    Some,
    /// None of them.
    None,
    /// None is known to work, and some could not be checked.
    #[default]
    Unknown,
}

/// What visitors get.
#[derive(Debug, Clone, Default, Serialize, JsonSchema)]
pub struct Visitors {
    pub reach: Reach,
    /// Otherwise visitors go straight to the edges.
    pub has_front_doors: bool,
    /// Requests that failed at front doors in the last 30 seconds. No edge has counted them.
    pub failed: u64,
    /// The same by seconds since 1970.
    #[serde(skip)]
    pub(crate) failures: BTreeMap<u64, u64>,
    /// The region that gets all visitors, because no front door has their locations.
    pub sole_region: Option<String>,
}

/// Judges what visitors get, and adds the `problems` of front doors that only replicas know.
pub(crate) fn check_visitors(nodes: &[NodeStatus], problems: &mut Vec<Problem>) -> Visitors {
    let fronts = Vec::from_iter(nodes.iter().filter(|node| node.role == Role::Front));
    let edges = Vec::from_iter(nodes.iter().filter(|node| node.role == Role::Edge));
    let mut reports = list_relayed(nodes.iter().filter_map(|node| node.replica.as_ref()));
    let is_dead = |node: &NodeStatus| node.probe == Probe::Failed && !node.is_discovered;
    // Drop the relayed report of a dead front door: the failed probe is newer than its last poll.
    for front in fronts.iter().filter(|front| is_dead(front)) {
        reports.remove(front.name.as_str());
    }
    for front in &fronts {
        reports.extend(front.visitors.as_ref().map(|report| (report.name.as_str(), report)));
    }
    let mut entrances = Vec::new();
    for front in fronts.iter().filter(|front| !reports.contains_key(front.name.as_str())) {
        // The front doors behind a shared address know better why it responds with an error.
        if front.admin.is_some() || front.probe != Probe::NotReady || reports.is_empty() {
            entrances.push(judge_unreported_front(front));
        }
    }
    for (name, report) in &reports {
        let front = fronts.iter().find(|front| front.name == *name && front.visitors.is_some());
        if front.is_none() && !report.has_edge {
            problems.push(Problem::detected(name, "no_edge", "it has no edge for clients"));
        }
        entrances.push(Some(report.has_edge && front.is_none_or(|it| it.probe != Probe::Failed)));
    }
    if entrances.is_empty() && have_fronts_left(nodes) {
        let message = "front doors have stopped polling the replicas; if you have removed them on \
                       purpose, restart the replicas";
        problems.push(Problem::detected("control", "no_front_door", message));
        entrances.push(Some(false));
    }
    let has_front_doors = !entrances.is_empty();
    // A front door needs a moment to notice that its last edge is gone.
    let is_blocked = !edges.is_empty() && edges.iter().all(|edge| is_dead(edge));
    if !has_front_doors {
        entrances = edges.iter().map(|edge| judge_edge(edge)).collect();
    }
    let failures = merge_failures(&reports);
    let regions = BTreeSet::from_iter(reports.values().map(|report| report.sole_region.as_ref()));
    let sole_region = regions.first().copied().flatten().filter(|_| regions.len() == 1);
    Visitors {
        reach: if is_blocked { Reach::None } else { combine_entrances(&entrances) },
        has_front_doors,
        failed: count_failures(&failures),
        failures,
        sole_region: sole_region.map(ToString::to_string),
    }
}

/// The reports of the front doors that poll a replica, by name.
pub(crate) fn list_relayed<'r>(
    replicas: impl Iterator<Item = &'r ReplicaStatus>,
) -> BTreeMap<&'r str, &'r FrontReport> {
    let mut contacts = Vec::from_iter(replicas.flat_map(|it| it.front_doors.iter().flatten()));
    contacts.retain(|contact| contact.is_polling);
    // After a change of replica, two have a report. The newer one comes last.
    contacts.sort_by_key(|contact| Reverse(contact.heard_ms_ago));
    contacts.into_iter().map(|contact| (contact.report.name.as_str(), &contact.report)).collect()
}

/// The requests that have failed at all front doors, by seconds since 1970.
pub(crate) fn merge_failures(reports: &BTreeMap<&str, &FrontReport>) -> BTreeMap<u64, u64> {
    let mut failures = BTreeMap::<u64, u64>::new();
    for (second, count) in reports.values().flat_map(|report| &report.failures) {
        let sum = failures.entry(*second).or_default();
        *sum = sum.saturating_add(*count);
    }
    failures
}

pub fn count_failures(failures: &BTreeMap<u64, u64>) -> u64 {
    failures.values().fold(0, |sum, count| sum.saturating_add(*count))
}

/// Whether the replicas remember front doors. A front door polls only one, so all must have answered.
fn have_fronts_left(nodes: &[NodeStatus]) -> bool {
    let replicas = nodes.iter().filter(|node| node.role == Role::Control);
    let lists: Option<Vec<_>> =
        replicas.map(|node| node.replica.as_ref()?.front_doors.as_ref()).collect();
    lists.is_some_and(|lists| lists.iter().any(|contacts| !contacts.is_empty()))
}

/// Whether a front door without a report serves visitors; `None` if that is not known.
fn judge_unreported_front(front: &NodeStatus) -> Option<bool> {
    let has_no_edge = front.problems.iter().flatten().any(|problem| problem.code == "no_edge");
    match front.probe {
        Probe::Failed => Some(false),
        _ if has_no_edge => Some(false),
        Probe::Ready => Some(true),
        // The error of a page may be its origin's.
        Probe::NotReady | Probe::None => None,
    }
}

/// Whether an edge serves the visitors who go straight to it; `None` if that is not known.
fn judge_edge(edge: &NodeStatus) -> Option<bool> {
    match edge.probe {
        Probe::Ready => Some(true),
        // Its admin listener may be unreachable from here by design.
        _ if edge.is_discovered && edge.state == Some("healthy") => Some(true),
        Probe::Failed => Some(false),
        Probe::NotReady | Probe::None => None,
    }
}

fn combine_entrances(entrances: &[Option<bool>]) -> Reach {
    match (entrances.contains(&Some(true)), entrances.contains(&Some(false))) {
        (true, false) => Reach::All,
        (true, true) => Reach::Some,
        (false, true) if !entrances.contains(&None) => Reach::None,
        (false, _) => Reach::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Node;
    use crate::status::nodes::new_status;

    fn front(name: &str, has_edge: bool, sole_region: Option<&str>) -> NodeStatus {
        let report = FrontReport {
            name: name.parse().unwrap(),
            poll_ms: 200,
            has_edge,
            sole_region: sole_region.map(|region| region.parse().unwrap()),
            failures: [(100, 2)].into(),
        };
        let node = new_status(Node::new(name, Role::Front, None, "").with_api(""));
        NodeStatus { probe: Probe::Ready, visitors: Some(report), ..node }
    }

    fn edge(probe: Probe) -> NodeStatus {
        let node = new_status(Node::new("fra-1", Role::Edge, None, ""));
        NodeStatus { probe, state: Some("unhealthy"), ..node }
    }

    #[test]
    fn front_doors_decide_where_there_are_any() {
        let rows = [
            (vec![front("a", true, None), edge(Probe::Ready)], Reach::All),
            (vec![front("a", true, None), front("b", false, None)], Reach::Some),
            (vec![front("a", false, None), edge(Probe::Ready)], Reach::None),
            (vec![front("a", true, None), edge(Probe::Failed)], Reach::None),
            (vec![edge(Probe::Ready)], Reach::All),
            (vec![edge(Probe::Ready), edge(Probe::Failed)], Reach::Some),
            (vec![edge(Probe::None), edge(Probe::Failed)], Reach::Unknown),
            (vec![], Reach::Unknown),
        ];
        for (nodes, want) in rows {
            assert_eq!(check_visitors(&nodes, &mut Vec::new()).reach, want, "{nodes:?}");
        }
    }

    #[test]
    fn one_region_gets_all_visitors_only_if_all_front_doors_choose_it() {
        for (other, want) in [(Some("fra"), Some("fra")), (Some("iad"), None), (None, None)] {
            let nodes = [front("a", true, Some("fra")), front("b", true, other)];
            let visitors = check_visitors(&nodes, &mut Vec::new());
            assert_eq!((visitors.sole_region.as_deref(), visitors.failed), (want, 4));
        }
    }
}
