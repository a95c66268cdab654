//! The clients of *Sick origin*: ten a second, each with a page that no edge has.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use meridian_control_node::problem::{Code, Problem};
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::cluster::Node;
use crate::feed::Feed;
use crate::lab::record::{Kind, Record, Row};
use crate::lab::sick_origin::seen::{Asked, Phase, SHOWN, Seen, State, Turn};
use crate::lab::stage::{Stage, Told, request};

/// Time between two requests.
const PACE: Duration = Duration::from_millis(100);

/// The nodes are looked at, and the page told, after so many requests.
const TELL_EVERY: u64 = 5;

/// Requests in flight: all that may wait for the deadline of an edge.
const MAX_WAITING: usize = 400;

/// Time limit of a client.
const PATIENCE: Duration = Duration::from_secs(40);

/// Time limit of an answer of a node.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// The clients, and what they saw.
pub(crate) struct Traffic {
    pub(crate) edge: Node,
    pub(crate) origin: Node,
    seen: Mutex<Seen>,
}

/// The event `waits`.
#[derive(Serialize)]
struct Waits<'s> {
    now: f64,
    /// When it began, how long it took, whether it failed.
    requests: Vec<(f64, Option<f64>, bool)>,
    phases: &'s [Phase],
    turns: &'s [Turn],
    /// Requests that the origin has got since the last event.
    arrived: u64,
}

/// The page that a client asks for. Slow answers of one path, or to one client, would count as long polls, which
/// open no breaker.
fn page(number: u64) -> &'static str {
    match number % 3 {
        0 => "/",
        1 => "/index.html",
        _ => "/caching.html",
    }
}

/// The address of a client.
fn address(number: u64) -> String {
    format!("10.{}.{}.{}", number / 65_536 % 256, number / 256 % 256, number % 256)
}

impl Traffic {
    pub(crate) fn new(edge: Node, origin: Node) -> Self {
        Self { edge, origin, seen: Mutex::default() }
    }

    pub(crate) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock()
    }

    fn breaker(&self) -> String {
        format!("/v1/origins/{}/breaker", self.origin.name)
    }

    /// Leaves the edge only its retries.
    pub(crate) async fn hold_breaker_closed(&self, stage: &Stage) -> Result<(), Problem> {
        let order = json!({ "state": "closed" });
        let request = request(Method::PUT, &self.breaker(), &[], Some(&order))?;
        let told = stage.ask(&self.edge, request, ANSWERS_WITHIN).await;
        let refused = || format!("{}: {}", self.edge.name, told.refusal());
        if told.is_done() { Ok(()) } else { Err(Problem::new(Code::Conflict, refused())) }
    }

    /// Writes down that the origin does something else from now on.
    pub(crate) fn turn(&self, record: &Record, state: State) {
        let mut seen = self.seen();
        seen.changes += 1;
        seen.turn(record.seconds(), state);
        drop(seen);
        let kind = if state == State::Fine { Kind::Done } else { Kind::Refused };
        let (on, say) = ("origin".to_owned(), format!("the origin {}", state.words()));
        record.add(Row { on, kind, say, ..Row::default() });
    }

    /// Sends requests until `stop`.
    pub(crate) async fn drive(
        self: Arc<Self>,
        stage: Arc<Stage>,
        record: Arc<Record>,
        feed: Arc<Feed>,
        stop: CancellationToken,
    ) {
        let mut pace = interval(PACE);
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let (mut clients, mut number) = (JoinSet::new(), 0);
        loop {
            tokio::select! { // what is in flight at the end is given up
                () = stop.cancelled() => break,
                Some(_) = clients.join_next() => {}
                _ = pace.tick() => {
                    number += 1;
                    if clients.len() < MAX_WAITING {
                        let (traffic, stage, record) = (Arc::clone(&self), Arc::clone(&stage), Arc::clone(&record));
                        clients.spawn(async move { traffic.client(&stage, &record, number).await });
                    }
                    if number % TELL_EVERY == 0 {
                        self.look(&stage, &record, &feed).await;
                    }
                }
            }
        }
    }

    /// One client asks for a page that no edge has.
    async fn client(&self, stage: &Stage, record: &Record, number: u64) {
        let (page, address) = (page(number), address(number));
        let target = format!("{page}?lab={}-{number}", record.id());
        let fields = [("x-forwarded-for", address.as_str())];
        let Ok(request) = request(Method::GET, &target, &fields, None) else { return };
        self.seen().ask(Asked { number, at: record.seconds(), took: None, failed: false });
        let told = stage.visit(&self.edge, request, PATIENCE).await;
        let mut seen = self.seen();
        if let Some(asked) = seen.asked.iter_mut().find(|asked| asked.number == number) {
            asked.took = Some(told.took.as_secs_f64());
            asked.failed = told.status == 0 || told.status >= 500;
        }
    }

    /// Looks at the breaker and at the origin, and tells what their state meant for clients.
    async fn look(&self, stage: &Stage, record: &Record, feed: &Feed) {
        let changes = self.seen().changes;
        let path = self.breaker();
        let (breaker, faults, requests) = tokio::join!(
            get(stage, &self.edge, &path),
            get(stage, &self.origin, "/v1/faults"),
            get(stage, &self.origin, "/v1/requests"),
        );
        let faults = faults.body.get("faults").and_then(Value::as_array);
        let state = faults.map_or(State::Silent, |faults| State::of(faults));
        if self.seen().is_new(state, changes) {
            self.turn(record, state); // not by a step of people: it was killed, or is back
        }
        let phase = breaker.body.get("phase").and_then(Value::as_str).unwrap_or_default();
        let now = record.seconds();
        let mut seen = self.seen();
        let before = seen.got;
        if let Some(counted) = requests.body.get("requests").and_then(Value::as_u64) {
            seen.count(counted);
        }
        let is_new = !phase.is_empty() && seen.phases.last().is_none_or(|last| last.phase != phase);
        if is_new {
            seen.phases.push(Phase { from: now, phase: phase.to_owned() });
        }
        seen.trim(now);
        let notes = seen.notes();
        tell(&seen, now, seen.got - before, feed);
        drop(seen);
        if is_new {
            let kind = if phase == "closed" { Kind::Done } else { Kind::Refused };
            let (on, say) = ("edge".to_owned(), format!("breaker {phase}"));
            record.add(Row { on, kind, say, ..Row::default() });
        }
        record.notes(notes);
    }
}

async fn get(stage: &Stage, node: &Node, path: &str) -> Told {
    match request(Method::GET, path, &[], None) {
        Ok(request) => stage.ask(node, request, ANSWERS_WITHIN).await,
        Err(_) => Told::default(),
    }
}

fn tell(seen: &Seen, now: f64, arrived: u64, feed: &Feed) {
    let round = |time: f64| (time * 10_000.0).round() / 10_000.0;
    let shown = seen.asked.iter().filter(|asked| now - asked.at <= SHOWN);
    let requests = shown.map(|asked| (asked.at, asked.took.map(round), asked.failed)).collect();
    let (phases, turns) = (&seen.phases, &seen.turns);
    feed.tell("waits", Some("waits"), &Waits { now, requests, phases, turns, arrived });
}

#[cfg(test)]
mod tests {
    use super::{address, page};

    #[test]
    fn clients_have_neither_address_nor_path_in_common() {
        let clients: Vec<_> = (0..600).map(|number| (page(number), address(number))).collect();
        for (client, next) in clients.iter().zip(clients.iter().skip(1)) {
            assert!(client.0 != next.0 && client.1 != next.1, "{client:?} {next:?}");
        }
        assert_eq!(address(65_536 + 2 * 256 + 3), "10.1.2.3");
    }
}
