//! The clients of *Sick origin*: ten requests a second, each for an uncached page.

use std::sync::Arc;
use std::time::Duration;

use http::Request;
use meridian_control_node::problem::{Code, Problem};
use meridian_report::cluster::Node;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::event_feed::EventFeed;
use crate::lab::breaker::history::{
    ClientRequest, History, OriginChange, OriginState, Phase, WINDOW_SECONDS,
};
use crate::lab::cluster::{LabCluster, NodeResponse};
use crate::lab::record::{Outcome, Record, Row};

const REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// Requests between two polls of the nodes, each of which updates the page.
const POLL_EVERY: u64 = 5;

/// Enough for all requests that may wait for the deadline of an edge.
const MAX_IN_FLIGHT: usize = 400;

const CLIENT_TIMEOUT: Duration = Duration::from_secs(40);
const API_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Traffic {
    pub(crate) edge: Node,
    pub(crate) origin: Node,
    history: Mutex<History>,
}

/// The payload of the `waits` event.
#[derive(Serialize)]
struct WaitsEvent<'s> {
    now: f64,
    /// The start time, latency and failure flag of each request.
    requests: Vec<(f64, Option<f64>, bool)>,
    phases: &'s [Phase],
    turns: &'s [OriginChange],
    /// Requests that the origin has received since the last event.
    arrived: u64,
}

/// The path for request `number`. Paths and client addresses vary, as slow responses for one path,
/// or to one client, would count as long polls, which do not open the breaker.
fn page_path(number: u64) -> &'static str {
    match number % 3 {
        0 => "/",
        1 => "/index.html",
        _ => "/caching.html",
    }
}

fn client_address(number: u64) -> String {
    format!("10.{}.{}.{}", number / 65_536 % 256, number / 256 % 256, number % 256)
}

impl Traffic {
    pub(crate) fn new(edge: Node, origin: Node) -> Self {
        Self { edge, origin, history: Mutex::default() }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }

    fn breaker_path(&self) -> String {
        format!("/v1/origins/{}/breaker", self.origin.name)
    }

    /// Forces the breaker closed, so that only the retry budget protects the origin.
    pub(crate) async fn hold_breaker_closed(&self, cluster: &LabCluster) -> Result<(), Problem> {
        let body = json!({ "state": "closed" });
        let head = Request::put(self.breaker_path());
        let response = cluster.call_api(&self.edge, head, Some(&body), API_TIMEOUT).await;
        let detail = || format!("{}: {}", self.edge.name, response.describe_error());
        if response.is_success() { Ok(()) } else { Err(Problem::new(Code::Conflict, detail())) }
    }

    pub(crate) fn record_change(&self, record: &Record, state: OriginState) {
        let mut history = self.history();
        history.generation += 1;
        history.add_change(record.elapsed_seconds(), state);
        drop(history);
        let kind = if state == OriginState::Healthy { Outcome::Done } else { Outcome::Refused };
        let row = Row::new(kind, format!("the origin {}", state.describe()), "");
        record.add_row(Row { on: "origin".to_owned(), ..row });
    }

    /// Sends requests until `stop`.
    pub(crate) async fn run(
        self: Arc<Self>,
        cluster: Arc<LabCluster>,
        record: Arc<Record>,
        feed: Arc<EventFeed>,
        stop: CancellationToken,
    ) {
        let mut ticker = interval(REQUEST_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut clients = JoinSet::new();
        let mut number = 0;
        loop {
            tokio::select! { // requests in flight are aborted at the end
                () = stop.cancelled() => break,
                Some(_) = clients.join_next() => {}
                _ = ticker.tick() => {
                    number += 1;
                    if clients.len() < MAX_IN_FLIGHT {
                        let traffic = Arc::clone(&self);
                        let cluster = Arc::clone(&cluster);
                        let record = Arc::clone(&record);
                        clients.spawn(async move {
                            traffic.send_request(&cluster, &record, number).await
                        });
                    }
                    if number % POLL_EVERY == 0 {
                        self.poll_nodes(&cluster, &record, &feed).await;
                    }
                }
            }
        }
    }

    async fn send_request(&self, cluster: &LabCluster, record: &Record, number: u64) {
        let target = format!("{}?lab={}-{number}", page_path(number), record.id());
        let head = Request::get(target).header("x-forwarded-for", client_address(number));
        let at = record.elapsed_seconds();
        self.history().add_request(ClientRequest { number, at, elapsed: None, failed: false });
        let response = cluster.send_as_client(&self.edge, head, None, CLIENT_TIMEOUT).await;
        let mut history = self.history();
        if let Some(request) = history.requests.iter_mut().find(|request| request.number == number)
        {
            request.elapsed = Some(response.elapsed.as_secs_f64());
            request.failed = response.status == 0 || response.status >= 500;
        }
    }

    /// Reads the state of the breaker and the origin, and updates the page.
    async fn poll_nodes(&self, cluster: &LabCluster, record: &Record, feed: &EventFeed) {
        let generation = self.history().generation;
        let path = self.breaker_path();
        let (breaker, faults, requests) = tokio::join!(
            get(cluster, &self.edge, &path),
            get(cluster, &self.origin, "/v1/faults"),
            get(cluster, &self.origin, "/v1/requests"),
        );
        let faults = faults.body.get("faults").and_then(Value::as_array);
        let state =
            faults.map_or(OriginState::Unavailable, |faults| OriginState::from_faults(faults));
        if self.history().is_unrecorded_change(state, generation) {
            self.record_change(record, state); // not caused by a step: the origin was killed or restarted
        }
        let phase = breaker.body.get("phase").and_then(Value::as_str).unwrap_or_default();
        let now = record.elapsed_seconds();
        let mut history = self.history();
        let before = history.received;
        if let Some(count) = requests.body.get("requests").and_then(Value::as_u64) {
            history.update_origin_count(count);
        }
        let is_new =
            !phase.is_empty() && history.phases.last().is_none_or(|last| last.phase != phase);
        if is_new {
            history.phases.push(Phase { from: now, phase: phase.to_owned() });
        }
        history.trim(now);
        let notes = history.findings();
        publish_waits(&history, now, history.received - before, feed);
        drop(history);
        if is_new {
            let kind = if phase == "closed" { Outcome::Done } else { Outcome::Refused };
            let row = Row::new(kind, format!("breaker {phase}"), "");
            record.add_row(Row { on: "edge".to_owned(), ..row });
        }
        record.set_notes(notes);
    }
}

async fn get(cluster: &LabCluster, node: &Node, path: &str) -> NodeResponse {
    cluster.call_api(node, Request::get(path), None, API_TIMEOUT).await
}

fn publish_waits(history: &History, now: f64, arrived: u64, feed: &EventFeed) {
    let round = |time: f64| (time * 10_000.0).round() / 10_000.0;
    let shown = history.requests.iter().filter(|request| now - request.at <= WINDOW_SECONDS);
    let requests =
        shown.map(|request| (request.at, request.elapsed.map(round), request.failed)).collect();
    let phases = &history.phases;
    let turns = &history.origin_changes;
    feed.publish("waits", Some("waits"), &WaitsEvent { now, requests, phases, turns, arrived });
}

#[cfg(test)]
mod tests {
    use super::{client_address, page_path};

    #[test]
    fn clients_have_neither_address_nor_path_in_common() {
        let clients: Vec<_> =
            (0..600).map(|number| (page_path(number), client_address(number))).collect();
        for (client, next) in clients.iter().zip(clients.iter().skip(1)) {
            assert!(client.0 != next.0 && client.1 != next.1, "{client:?} {next:?}");
        }
        assert_eq!(client_address(65_536 + 2 * 256 + 3), "10.1.2.3");
    }
}
