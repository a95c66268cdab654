//! The health of each origin, from what all edges report about it. No I/O.
//!
//! # Invariants
//! - An origin is healthy only if it has just passed a check.
//! - Edges are blamed in its place only if another edge has reached it while they could not.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::edge_status::OriginStatus;
use schemars::JsonSchema;
use serde::Serialize;

use crate::status::nodes::{NodeStatus, Probe};
use crate::status::problems::Problem;

/// The problems whose subject is an origin or a shield.
const FAILURE_CODES: [&str; 3] = ["origin_unhealthy", "shield_unhealthy", "breaker_open"];

/// The state of an origin, worst first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OriginState {
    /// Connections, requests or health checks fail.
    Failing,
    /// Some edges cannot connect to it, while others can.
    PartlyReachable,
    /// An edge's last request has failed, which a connection does not disprove.
    Doubtful,
    /// No edge has checked it.
    Unchecked,
    /// It accepts connections, and nothing fails.
    Healthy,
    /// No edge needs it.
    Unused,
}

impl OriginState {
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::Failing => "failing",
            Self::PartlyReachable => "partly reachable",
            Self::Doubtful => "last request failed",
            Self::Unchecked => "not checked",
            Self::Healthy => "healthy",
            Self::Unused => "not in use",
        }
    }
}

/// An origin or a shield, as all edges see it.
#[derive(Debug, Clone, Serialize, JsonSchema)]
pub struct OriginHealth {
    pub name: String,
    pub state: OriginState,
    /// The state in words.
    pub summary: String,
    /// The edges at which it fails.
    pub failing_edges: Vec<String>,
    /// The number of edges that use it.
    pub edges: usize,
    /// The start of its failure, in seconds since 1970, if that is known.
    pub since: Option<u64>,
}

/// What the edges report about one origin.
#[derive(Default)]
struct Reports<'c> {
    views: BTreeMap<&'c str, &'c OriginStatus>,
    failing: BTreeSet<&'c str>,
}

/// All origins and shields, worst first.
pub(crate) fn judge_origins(nodes: &[NodeStatus], problems: &[Problem]) -> Vec<OriginHealth> {
    let mut all = BTreeMap::<&str, Reports<'_>>::new();
    for node in nodes {
        for view in &node.upstreams {
            let reports = all.entry(&view.name).or_default();
            reports.views.insert(&node.name, view);
            // An edge lists only some subjects of a problem.
            reports.failing.extend(view.check_failed.then_some(node.name.as_str()));
        }
    }
    for Problem { node, problem } in problems {
        if FAILURE_CODES.contains(&problem.code.as_str()) {
            all.entry(&problem.subject).or_default().failing.insert(node);
        }
    }
    let mut origins = Vec::new();
    for (name, reports) in all {
        let is_ready = nodes.iter().any(|node| node.name == name && node.probe == Probe::Ready);
        origins.push(reports.describe(name, reports.judge(is_ready)));
    }
    origins.sort_by_key(|origin| origin.state);
    origins
}

impl Reports<'_> {
    /// `is_ready`: it is a node that has passed its own health check.
    fn judge(&self, is_ready: bool) -> OriginState {
        let views = || self.views.values();
        let is_shield = views().any(|view| view.shield);
        if !self.failing.is_empty() {
            let is_cut = self.failing.iter().all(|edge| self.is_cut_off(edge));
            return if is_cut { OriginState::PartlyReachable } else { OriginState::Failing };
        }
        if is_shield {
            return if is_ready { OriginState::Healthy } else { OriginState::Unchecked };
        }
        if views().all(|view| view.check_skipped) {
            OriginState::Unused
        } else if views().all(|view| view.reached_at.is_none()) {
            OriginState::Unchecked
        } else if views().any(|view| view.failing_since.is_some()) {
            OriginState::Doubtful
        } else {
            OriginState::Healthy
        }
    }

    /// Whether `edge` cannot connect although another edge can. The results of two edges may be some
    /// seconds apart, and the origin may have stopped or returned in between.
    fn is_cut_off(&self, edge: &str) -> bool {
        let Some(own) = self.views.get(edge).filter(|own| own.check_failed) else { return false };
        let (Some(since), Some(error)) = (own.failing_since, &own.last_error) else { return false };
        let mut others = self.views.iter().filter(|(name, _)| !self.failing.contains(*name));
        others.any(|(_, other)| {
            let Some(reached_at) = other.reached_at else { return false };
            let has_failed_too = other.last_error.as_ref().is_some_and(|its| its.at + 1 >= since);
            // Times are rounded to seconds.
            reached_at + 1 >= since && (!has_failed_too || error.at + 1 >= reached_at)
        })
    }

    fn describe(&self, name: &str, state: OriginState) -> OriginHealth {
        let mut users = self.failing.clone();
        let used = self.views.iter().filter(|(_, view)| view.shield || !view.check_skipped);
        users.extend(used.map(|(edge, _)| *edge));
        let edges = users.len();
        let of_all = format!("of {edges} {}", if edges == 1 { "edge" } else { "edges" });
        let starts = Vec::from_iter(self.views.values().filter_map(|view| view.failing_since));
        let failing = self.failing.len();
        let summary = match state {
            OriginState::Failing => format!("Failing at {failing} {of_all}"),
            OriginState::PartlyReachable => format!("Unreachable from {failing} {of_all}"),
            OriginState::Doubtful => "Accepts connections, but a last request failed".to_owned(),
            OriginState::Unchecked => "Not checked".to_owned(),
            OriginState::Healthy => "Healthy".to_owned(),
            OriginState::Unused => "Not in use".to_owned(),
        };
        OriginHealth {
            name: name.to_owned(),
            state,
            summary,
            failing_edges: self.failing.iter().map(|edge| (*edge).to_owned()).collect(),
            edges,
            since: starts.into_iter().min().filter(|_| failing > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::edge_status::OriginError;

    use super::*;
    use crate::cluster::{Node, Role};
    use crate::status::nodes::new_status;

    fn error(at: u64) -> Option<OriginError> {
        Some(OriginError { kind: String::new(), message: String::new(), at })
    }

    fn reached(at: u64) -> OriginStatus {
        OriginStatus { reached_at: Some(at), ..OriginStatus::default() }
    }

    fn failed(since: u64, at: u64) -> OriginStatus {
        let view = OriginStatus { check_failed: true, ..OriginStatus::default() };
        OriginStatus { failing_since: Some(since), last_error: error(at), ..view }
    }

    #[test]
    fn needs_evidence_to_call_an_origin_healthy_or_to_blame_an_edge() {
        let returned = |at, failed_at| OriginStatus { last_error: error(failed_at), ..reached(at) };
        let skipped = || OriginStatus { check_skipped: true, ..OriginStatus::default() };
        let with_500 = OriginStatus { failing_since: Some(90), ..reached(100) };
        let rows = [
            ([OriginStatus::default(), skipped()], OriginState::Unchecked),
            ([skipped(), skipped()], OriginState::Unused),
            ([reached(100), skipped()], OriginState::Healthy),
            ([reached(100), with_500], OriginState::Doubtful),
            ([failed(100, 100), failed(100, 100)], OriginState::Failing),
            ([failed(100, 100), reached(100)], OriginState::PartlyReachable),
            ([failed(105, 105), reached(100)], OriginState::Failing), // it may have stopped since
            ([failed(105, 115), returned(120, 110)], OriginState::Failing), // or returned
            ([failed(105, 120), returned(120, 110)], OriginState::PartlyReachable),
        ];
        for (views, want) in rows {
            let nodes = ["a", "b"].into_iter().zip(views).map(|(name, view)| NodeStatus {
                upstreams: vec![view],
                ..new_status(Node::new(name, Role::Edge, None, ""))
            });
            let nodes = Vec::from_iter(nodes);
            assert_eq!(judge_origins(&nodes, &[])[0].state, want, "{nodes:?}");
        }
    }
}
