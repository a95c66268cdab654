//! *Circuit breaker*: a slow origin is worse than a dead one. Clients keep requesting uncached
//! pages; the breaker ends their wait, and unlimited retries become a storm.
//!
//! - `traffic` the clients · `history` their results, and the findings derived from them
//!
//! # Invariants
//! - Requests in flight are limited, even if the origin never responds.
//! - Latencies are measured by the clients, and requests to the origin are counted by the origin.
//! - The origin's state is read from the origin: if it is killed, it restarts without faults.
//! - It runs on a private cluster, so that visitors of the main one notice nothing.

mod history;
mod traffic;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use meridian_control_node::problem::Problem;
use meridian_lab::scenarios::UNLIMITED_RETRIES;
use meridian_report::cluster::Role;
use serde_json::json;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::event_feed::EventFeed;
use crate::lab::breaker::history::OriginState;
use crate::lab::breaker::traffic::Traffic;
use crate::lab::cluster::LabCluster;
use crate::lab::experiment::{Experiment, StepFuture, unknown_step};
use crate::lab::faults::Faults;
use crate::lab::record::{Participant, Record, Step};

const SLOW_DELAY: &str = "8s";

/// The variants: with the breaker, with budgeted retries only, and with unlimited retries.
pub(crate) const VARIANTS: [&str; 3] = ["breaker", "retries", "storm"];

pub(crate) const NOTES: [&str; 7] = [
    "Fails: opens in",
    "Fails: wait up to",
    "Fails: origin gets",
    "Slow: opens in",
    "Slow: wait up to",
    "Slow: origin gets",
    "Once open: wait",
];

/// Returns the arguments for `up`. The edges must trust the clients' `X-Forwarded-For`.
pub(crate) fn prepare_cluster(workdir: &Path, variant: &str) -> io::Result<Vec<String>> {
    let mut args = vec!["--trust-proxy".to_owned(), "127.0.0.1".to_owned()];
    if variant == "storm" {
        let file = workdir.join("origin.toml");
        fs::write(&file, UNLIMITED_RETRIES)?;
        args.extend(["--origin-settings".to_owned(), file.display().to_string()]);
    }
    Ok(args)
}

pub(crate) struct Breaker {
    faults: Faults,
    traffic: Arc<Traffic>,
    /// Stops the clients on drop.
    _stop: DropGuard,
}

impl Breaker {
    pub(crate) async fn start(
        cluster: &Arc<LabCluster>,
        record: &Arc<Record>,
        feed: &Arc<EventFeed>,
        tasks: &TaskTracker,
        variant: &str,
    ) -> Result<Self, Problem> {
        let edge = cluster.first_node(Role::Edge)?;
        let origin = cluster.first_node(Role::Origin)?;
        let faults = Faults::save(cluster, &origin).await?;
        let traffic = Arc::new(Traffic::new(edge, origin));
        if variant == "retries" {
            traffic.hold_breaker_closed(cluster).await?;
        }
        let stop = CancellationToken::new();
        tasks.spawn(Arc::clone(&traffic).run(
            Arc::clone(cluster),
            Arc::clone(record),
            Arc::clone(feed),
            stop.clone(),
        ));
        Ok(Self { faults, traffic, _stop: stop.drop_guard() })
    }

    fn origin_state(&self) -> OriginState {
        self.traffic.history().origin_state()
    }
}

impl Experiment for Breaker {
    fn participants(&self) -> Vec<Participant> {
        let edge = self.traffic.edge.name.as_str();
        let origin = self.traffic.origin.name.as_str();
        vec![
            Participant::new("client", "Clients"),
            Participant::new("edge", edge),
            Participant::new("origin", origin),
        ]
    }

    fn steps(&self) -> Vec<Step> {
        let state = self.origin_state();
        vec![
            Step::new("fails", "The origin fails", state != OriginState::Failing),
            Step::new("fine", "It is fine again", state != OriginState::Healthy),
            Step::new("slow", "It takes 8 s", state != OriginState::Slow),
        ]
    }

    /// Suggests a recovery between two faults.
    fn next_step(&self, completed: &BTreeSet<String>) -> Option<String> {
        let untried = || ["fails", "slow"].into_iter().find(|step| !completed.contains(*step));
        let next =
            if self.origin_state() == OriginState::Healthy { untried() } else { Some("fine") };
        next.map(str::to_owned)
    }

    fn show_initial_state<'a>(
        &'a mut self,
        _cluster: &'a LabCluster,
        _record: &'a Record,
    ) -> StepFuture<'a> {
        Box::pin(std::future::ready(Ok(()))) // `Traffic` adds the first row
    }

    fn run_step<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
        step: &'a str,
    ) -> StepFuture<'a> {
        Box::pin(async move {
            let (faults, state) = match step {
                "fails" => (vec![json!({ "status": 503 })], OriginState::Failing),
                "slow" => (vec![json!({ "delay": SLOW_DELAY })], OriginState::Slow),
                "fine" => (Vec::new(), OriginState::Healthy),
                _ => return Err(unknown_step(step)),
            };
            self.traffic.history().generation += 1; // invalidates polls that are in flight
            self.faults.set(cluster, &faults).await?;
            self.traffic.record_change(record, state);
            Ok(())
        })
    }

    fn undo<'a>(&'a mut self, _cluster: &'a LabCluster) -> StepFuture<'a> {
        Box::pin(std::future::ready(Ok(()))) // nothing to undo: the private cluster is stopped
    }
}
