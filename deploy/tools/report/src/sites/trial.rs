//! The trial of a site at all edges, which evaluate it on live traffic without applying it.
//!
//! # Invariants
//! - Only the caller's own trial is read or stopped. If a stop fails, the trial expires.

use std::collections::BTreeSet;

use meridian_control_wire::trial::{Conflict, TrialCounts, TrialReport, TrialRequest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::edges::{Edge, Unreachable, call_edges};
use crate::traffic::compute_share;

/// Why an edge has no report.
#[derive(Debug, thiserror::Error)]
pub enum TrialError {
    #[error("it no longer has the trial; has it restarted?")]
    Gone,
    #[error(transparent)]
    Call(#[from] ClientError),
}

/// The result of a trial, summed over the edges.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct TrialOutcome {
    /// The name of the site.
    pub site: String,
    /// The number of edges that have reported.
    pub edges: usize,
    /// The edges whose report is missing or old.
    pub unreachable: Vec<Unreachable>,
    /// Requests that were evaluated.
    pub requests: u64,
    /// Requests that were left out under load.
    pub skipped: u64,
    /// The result for the current site.
    pub current: VersionStats,
    /// The result for the proposed site.
    pub proposed: VersionStats,
    /// Requests that would have received a wrong response.
    pub conflicts: u64,
    /// Some of them, one for each URL, the certain ones first.
    pub examples: Vec<Conflict>,
    /// The inputs in which the requests of any conflict differed.
    pub inputs: BTreeSet<String>,
    /// All pages with conflicts also differ between identical requests.
    pub undecided: bool,
}

/// The simulated results of the current or the proposed site.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub struct VersionStats {
    /// From 0 to 1.
    pub hit_ratio: f64,
    #[serde(flatten)]
    pub counts: TrialCounts,
}

impl VersionStats {
    /// Adds `more`, and updates the hit ratio. `requests` is the new total, including the requests
    /// of `more`.
    fn add_counts(&mut self, more: TrialCounts, requests: u64) {
        self.counts.hits += more.hits;
        self.counts.refused += more.refused;
        self.counts.redirected += more.redirected;
        self.hit_ratio = compute_share(self.counts.hits, requests);
    }
}

impl TrialOutcome {
    /// # Errors
    /// Why the trial does not show that the proposed site is safe.
    pub fn check(&self) -> Result<(), String> {
        if self.undecided {
            Err("the trial cannot decide whether this file is safe; nothing was applied".to_owned())
        } else if self.conflicts > 0 {
            let noun = if self.conflicts == 1 { "request" } else { "requests" };
            let requests = format!("{} {noun}", self.conflicts);
            Err(format!("do not apply this file: {requests} would have received a wrong response"))
        } else if self.requests == 0 {
            Err(format!("site {} had no requests during the trial", self.site))
        } else {
            Ok(())
        }
    }
}

/// Adds up `reports`. Pass the last one of each edge, so that an edge that has failed since does not
/// hide its conflicts.
pub fn sum_reports(
    site: String,
    reports: Vec<TrialReport>,
    unreachable: Vec<Unreachable>,
) -> TrialOutcome {
    let edges = reports.len();
    let mut sum = TrialOutcome { site, edges, unreachable, ..TrialOutcome::default() };
    for report in reports {
        sum.requests += report.requests;
        sum.skipped += report.skipped;
        sum.conflicts += report.conflicts;
        sum.current.add_counts(report.current, sum.requests);
        sum.proposed.add_counts(report.proposed, sum.requests);
        sum.examples.extend(report.examples);
        sum.inputs.extend(report.inputs);
    }
    // Real conflicts first, so that neither the limit nor another edge hides them.
    sum.examples.sort_by_key(|one| (one.difference.is_some(), one.url.clone()));
    sum.undecided = sum.examples.first().is_some_and(|first| first.difference.is_some());
    let mut seen = BTreeSet::new();
    sum.examples.retain(|one| seen.insert(one.url.clone()));
    sum
}

/// The first report of each edge.
pub async fn start_trial(
    edges: &[Edge],
    site: &str,
    request: &TrialRequest,
) -> Vec<(String, Result<TrialReport, ClientError>)> {
    let target = &format!("/v1/trials/{site}");
    let body = &json!(request);
    let calls = call_edges(edges, |edge| async move {
        let report = edge.api.put(target, body).await?;
        Ok(TrialReport { running: true, ..TrialReport::deserialize(report).unwrap_or_default() })
    });
    calls.await
}

/// The report of each edge on the trial `id`. With `stops`, it is the last one.
pub async fn poll_trial(
    edges: &[Edge],
    site: &str,
    id: &str,
    stops: bool,
) -> Vec<(String, Result<TrialReport, TrialError>)> {
    let target = format!("/v1/trials/{site}");
    call_edges(edges, |edge| poll_edge(&edge.api, &target, id, stops)).await
}

async fn poll_edge(
    edge: &Client,
    target: &str,
    id: &str,
    stops: bool,
) -> Result<TrialReport, TrialError> {
    match edge.get::<TrialReport>(target).await {
        Ok(report) if report.id != id => Err(TrialError::Gone),
        Ok(report) if stops => Ok(edge.delete(target).await.unwrap_or(report)),
        Ok(report) => Ok(report),
        Err(error) if error.is_not_found() => Err(TrialError::Gone),
        Err(error) => Err(error.into()),
    }
}
