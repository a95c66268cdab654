//! Starts, polls and stops the trial of a site at all edges.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;

use meridian_config::shared::Scope;
use meridian_config::units::SiteName;
use meridian_control_node::problem::Problem;
use meridian_control_wire::trial::{TrialReport, TrialRequest};
use meridian_report::edges::{Unreachable, split_responses};
use meridian_report::sites::trial::{self, TrialOutcome, sum_reports};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::Serialize;

use crate::edge_traffic::parse_query;
use crate::nodes::Nodes;

/// Max trials whose reports are remembered.
const MAX_TRIALS: usize = 16;

/// A trial at all edges.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Trial {
    /// By edge.
    reports: BTreeMap<String, TrialReport>,
    /// The edges that do not run it.
    unreachable: Vec<Unreachable>,
    /// As from `meridian site try`: the sum of the last report of each edge.
    outcome: TrialOutcome,
    /// Why it does not show that the file is safe.
    objection: Option<String>,
}

/// The trials that were polled last.
#[derive(Debug, Default)]
pub(crate) struct Trials(Mutex<VecDeque<LastReports>>);

#[derive(Debug)]
struct LastReports {
    site: SiteName,
    id: String,
    by_edge: BTreeMap<String, TrialReport>,
}

impl Trials {
    pub(super) async fn start(
        &self,
        nodes: &Nodes,
        site: SiteName,
        request: TrialRequest,
    ) -> Trial {
        let edges = nodes.connect_edges(Scope::Operate);
        let responses = trial::start_trial(&edges, site.as_str(), &request).await;
        self.add_reports(site, request.id, responses)
    }

    /// Reads the trial with the `id` in `query`, and stops it if `stops` is set. Another caller's
    /// trial is left alone.
    pub(crate) async fn poll(
        &self,
        nodes: &Nodes,
        site: SiteName,
        query: &str,
        stops: bool,
    ) -> Result<Trial, Problem> {
        let id = parse_query(query, &["id"])?.remove("id").unwrap_or_default();
        let edges = nodes.connect_edges(Scope::Operate);
        let responses = trial::poll_trial(&edges, site.as_str(), &id, stops).await;
        Ok(self.add_reports(site, id, responses))
    }

    fn add_reports(
        &self,
        site: SiteName,
        id: String,
        responses: Vec<(String, Result<TrialReport, impl Display>)>,
    ) -> Trial {
        let (reports, unreachable) = split_responses(responses);
        let mut all = self.0.lock();
        let position = all.iter().position(|last| last.site == site && last.id == id);
        let known = position.and_then(|position| all.remove(position));
        let mut by_edge = known.map(|last| last.by_edge).unwrap_or_default();
        by_edge.extend(reports.clone());
        let last_reports = by_edge.values().cloned().collect();
        let outcome = sum_reports(site.to_string(), last_reports, unreachable.clone());
        all.push_front(LastReports { site, id, by_edge });
        all.truncate(MAX_TRIALS);
        let objection = outcome.check().err();
        Trial { reports: reports.into_iter().collect(), unreachable, outcome, objection }
    }
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::trial::TrialReport;

    use super::Trials;

    #[test]
    fn an_edge_that_fails_does_not_hide_its_conflicts() {
        let trials = Trials::default();
        let report =
            |requests, conflicts| Ok(TrialReport { requests, conflicts, ..TrialReport::default() });
        let add = |id: &str, fra, nrt| {
            let responses = vec![("fra-1".to_owned(), fra), ("nrt-1".to_owned(), nrt)];
            let sum = trials.add_reports("shop".parse().unwrap(), id.to_owned(), responses).outcome;
            (sum.requests, sum.conflicts, sum.unreachable.len())
        };
        assert_eq!(add("a", report(10, 2), report(5, 0)), (15, 2, 0));
        assert_eq!(add("b", Err("down"), report(1, 0)), (1, 0, 1));
        assert_eq!(add("a", Err("down"), report(30, 0)), (40, 2, 1));
    }
}
