//! Actions of clients: purges, registers, new versions, and requests to edges.
//!
//! A client repeats a purge without an answer, using the same key, until the result is known. For a
//! register it leaves the result open.

use std::rc::Rc;
use std::time::Duration;

use http::header::ETAG;
use meridian_config::control::consistency::{Consistency, Engine};
use meridian_control_wire::cursor::Position;
use meridian_tests::linear::{LogCall, RecordedCall, RegisterCall, WriteOutcome};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use turmoil::Sim;

use crate::client::{Answer, Ask};
use crate::cluster::{Broken, TOKEN, TROUBLE, control, controls, edge, edges};
use crate::recorder::{Purged, Recorder, count};

/// Time limit for an answer.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);

/// Numbers of writers and readers.
pub(crate) const WRITERS: u64 = 4;
pub(crate) const READERS: u64 = 2;

/// A run with fewer accepted purges proves nothing, and fails.
pub(crate) const MIN_PURGES: usize = 20;

/// Number of registers, and of paths at the origin.
pub(crate) const REGISTERS: u32 = 2;
const PATHS: u32 = 3;

/// Starts the clients.
pub(crate) fn begin(
    sim: &mut Sim<'_>,
    recorder: &Rc<Recorder>,
    seed: u64,
    broken: Broken,
    classes: Consistency,
) {
    for number in 0..WRITERS {
        let chance = StdRng::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(number));
        let recorder = Rc::clone(recorder);
        let name = format!("writer-{number}");
        let writer = Writer { name: name.clone(), recorder, chance, broken, classes, made: 0 };
        sim.client(name, writer.run());
    }
    for number in 0..READERS {
        let chance = StdRng::seed_from_u64(seed.wrapping_mul(2_000).wrapping_add(number));
        sim.client(format!("reader-{number}"), read(Rc::clone(recorder), chance));
    }
}

pub(crate) fn is_over() -> bool {
    turmoil::sim_elapsed().unwrap_or_default() >= TROUBLE
}

/// A request to the replica `name`, with the token.
pub(crate) fn to(name: &str, method: &'static str, target: impl Into<String>) -> Ask {
    Ask::new(method, &control(name), target).field("authorization", format!("Bearer {TOKEN}"))
}

/// The result of a change.
pub(crate) enum Became {
    Done(Answer),
    /// It had no effect and never will.
    Refused(Answer),
    Unknown,
}

pub(crate) fn became(answer: Option<Answer>) -> Became {
    match answer {
        None => Became::Unknown,
        Some(answer) if answer.status < 300 => Became::Done(answer),
        // `outcome_unknown`, and proxy errors after the loss of the leader.
        Some(answer) if matches!(answer.status, 500 | 502 | 504) => Became::Unknown,
        Some(answer) => Became::Refused(answer),
    }
}

pub(crate) struct Writer {
    name: String,
    pub(crate) recorder: Rc<Recorder>,
    pub(crate) chance: StdRng,
    pub(crate) broken: Broken,
    /// The consistency of each data class.
    classes: Consistency,
    /// Number of purges and values so far.
    pub(crate) made: u64,
}

impl Writer {
    async fn run(mut self) -> turmoil::Result {
        tokio::time::sleep(Duration::from_millis(2_500)).await;
        // The faults may leave no quorum for most of a run. It then gets its purges during the recovery.
        while !is_over() || self.recorder.accepted.borrow().len() < MIN_PURGES {
            let pause = Duration::from_millis(self.chance.random_range(2..60));
            tokio::time::sleep(pause).await;
            count(&self.recorder.counts.calls);
            let siblings = self.classes.config == Engine::Ap;
            match self.chance.random_range(0..100) {
                0..25 => self.purge().await,
                25..35 => self.purge_everywhere().await,
                35..55 => self.publish().await,
                55..75 if siblings => self.write_beside().await,
                75..85 if siblings => self.look_at_all().await,
                85..100 if siblings && self.classes.purges == Engine::Ap => {
                    self.look_for_missing().await;
                }
                85..100 if siblings => self.last().await,
                55..75 => self.set().await,
                75..95 => self.look().await,
                _ => self.last().await,
            }
        }
        count(&self.recorder.counts.ended);
        Ok(())
    }

    pub(crate) fn replica(&mut self) -> &'static str {
        controls()[self.chance.random_range(0..controls().len())]
    }

    /// A unique tag, also used as key.
    fn fresh(&mut self) -> String {
        self.made += 1;
        format!("{}-{}", self.name, self.made)
    }

    /// Sends a purge until its result is known.
    async fn purge(&mut self) {
        let tag = self.fresh();
        let sent = self.recorder.moment(&format!("{tag} is ordered"));
        let accepted = self.ordered(&tag, &json!({"tag": tag})).await;
        self.appended(sent, accepted);
    }

    /// Sends one purge to several replicas concurrently.
    async fn purge_everywhere(&mut self) {
        let tag = self.fresh();
        let sent = self.recorder.moment(&format!("{tag} is ordered thrice"));
        let order = json!({"tag": tag});
        let ask = |name| {
            to(name, "POST", "/v1/purges").field("idempotency-key", &tag).body(&order).send(TIMEOUT)
        };
        let (first, last) = (self.replica(), controls().len() - 1);
        let answers = tokio::join!(ask(first), ask(controls()[0]), ask(controls()[last]));
        let mut ids = Vec::new();
        for answer in [answers.0, answers.1, answers.2] {
            if let Became::Done(answer) = became(answer) {
                ids.push(answer.json()["id"].as_str().unwrap_or_default().to_owned());
            }
        }
        ids.dedup();
        if ids.len() > 1 {
            self.recorder.fault(format!("{tag} is {} purges: {ids:?}", ids.len()));
        }
        let accepted = self.ordered(&tag, &order).await;
        self.appended(sent, accepted);
    }

    fn appended(&self, sent: u64, accepted: Option<(u64, bool)>) {
        if self.classes.purges == Engine::Ap {
            return; // each replica has its own order
        }
        let answered = accepted.map(|_| self.recorder.moment("its position is known"));
        let call = LogCall::Append(accepted.map(|(position, _)| position));
        self.recorder.log.borrow_mut().push(RecordedCall { call, sent, answered });
    }

    /// Repeats a purge with one key until the result is known: the position, and whether every edge
    /// has applied it.
    async fn ordered(&mut self, tag: &str, order: &serde_json::Value) -> Option<(u64, bool)> {
        let target = "/v1/purges?ack=effective&timeout=1s";
        for _ in 0..200 {
            let replica = self.replica();
            let asking = to(replica, "POST", target).field("idempotency-key", tag).body(order);
            match became(asking.send(TIMEOUT).await) {
                Became::Done(answer) => return self.accepted(tag, &answer),
                Became::Refused(answer) => self.refused(replica, &answer).await,
                Became::Unknown => {
                    count(&self.recorder.counts.unknown);
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            }
        }
        None
    }

    fn accepted(&self, tag: &str, answer: &Answer) -> Option<(u64, bool)> {
        let receipt = answer.json();
        let text = |name: &str| receipt[name].as_str().unwrap_or_default().to_owned();
        let (id, position) = (text("id"), text("position"));
        let is_one = self.classes.purges == Engine::Cp;
        let known = if is_one { position.clone() } else { String::new() };
        let purged = Purged { position: known, tag: tag.to_owned() };
        let now = turmoil::sim_elapsed().unwrap_or_default();
        self.recorder.acknowledged.borrow_mut().entry(tag.to_owned()).or_insert(now);
        let before = self.recorder.accepted.borrow_mut().insert(id.clone(), purged.clone());
        if before.is_some_and(|before| before != purged) {
            self.recorder.fault(format!("{id} is two purges, one of them {tag}"));
        }
        let nobody = |name: &str| receipt["edges"][name].as_array().is_some_and(Vec::is_empty);
        let everywhere = receipt["edges"]["total"].as_u64() == Some(edges().len() as u64)
            && nobody("pending")
            && nobody("lapsed");
        let position: Position = position.parse().ok()?;
        Some((position.seq()?, everywhere))
    }

    pub(crate) async fn refused(&self, replica: &str, answer: &Answer) {
        count(&self.recorder.counts.refused);
        if answer.status != 503 {
            let (status, code) = (answer.status, answer.code());
            self.recorder.fault(format!("{replica} refuses by {status} {code}: {answer:?}"));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    /// Publishes a new version and purges its URL effectively: no client may get an older one
    /// afterwards.
    async fn publish(&mut self) {
        let path = format!("/page/{}", self.chance.random_range(0..PATHS));
        let version = {
            let mut versions = self.recorder.versions.borrow_mut();
            let version = versions.entry(path.clone()).or_default();
            *version += 1;
            *version
        };
        let tag = self.fresh();
        let by_tag = self.chance.random_bool(0.4);
        let page = path.trim_start_matches('/').replace('/', "-");
        let selector = if by_tag { json!({"tag": page}) } else { json!({"url": path}) };
        let order = json!({"selectors": [selector, {"tag": tag}]});
        let sent = self.recorder.moment(&format!("{path} has version {version}, purged as {tag}"));
        let accepted = self.ordered(&tag, &order).await;
        self.appended(sent, accepted);
        if accepted.is_some_and(|(_, everywhere)| everywhere) {
            self.recorder.moment(&format!("{tag} is effective: {path} has version {version}"));
            let mut least = self.recorder.least.borrow_mut();
            let least = least.entry(path).or_default();
            *least = version.max(*least);
        }
    }

    async fn set(&mut self) {
        let key = format!("free/{}", self.chance.random_range(0..REGISTERS));
        let known = self.recorder.registers.borrow().get(&key).and_then(|calls| known(calls));
        let expected = self.chance.random_bool(0.5).then_some(known.unwrap_or_default());
        self.made += 1;
        let value = self.made * 10 + u64::from(self.name.ends_with('1'));
        let value = value * 10 + u64::from(self.name.ends_with('2'));
        let replica = self.replica();
        let mut asking = to(replica, "PUT", format!("/v1/config/{key}"));
        asking = match expected {
            None => asking,
            Some(0) => asking.field("if-none-match", "*"),
            Some(revision) => asking.field("if-match", format!("\"{revision}\"")),
        };
        let what = format!("{key} is set to {value}, if it has {expected:?}, at {replica}");
        let sent = self.recorder.moment(&what);
        let outcome = match became(asking.body(&json!({"value": value})).send(TIMEOUT).await) {
            Became::Unknown => WriteOutcome::Unknown,
            Became::Done(answer) => {
                revision(&answer).map_or(WriteOutcome::Unknown, WriteOutcome::Revision)
            }
            Became::Refused(answer) if answer.status == 412 => WriteOutcome::Conflict,
            Became::Refused(answer) => return self.refused(replica, &answer).await,
        };
        if outcome == WriteOutcome::Unknown {
            count(&self.recorder.counts.unknown);
        }
        let moment = self.recorder.moment(&format!("{key} = {value}: {outcome:?}"));
        let answered = (outcome != WriteOutcome::Unknown).then_some(moment);
        let call = RegisterCall::Write { expected, value, outcome };
        self.note(key, RecordedCall { call, sent, answered });
    }

    async fn look(&mut self) {
        let key = format!("free/{}", self.chance.random_range(0..REGISTERS));
        let replica = self.replica();
        let level = match self.broken {
            Broken::LocalReads => "local",
            // Simulated clocks do not drift, so this gives the same guarantee.
            _ if self.chance.random_bool(0.3) => "lease",
            _ => "linearizable",
        };
        let sent = self.recorder.moment(&format!("{key} is read at {replica}: {level}"));
        let asking = to(replica, "GET", format!("/v1/config/{key}")).field("consistency", level);
        let Some(answer) = asking.send(TIMEOUT).await else { return };
        let found = match answer.status {
            200 => revision(&answer).zip(answer.json()["value"].as_u64()),
            404 => None,
            _ => return self.refused(replica, &answer).await,
        };
        let answered = Some(self.recorder.moment(&format!("{key} is {found:?} at {replica}")));
        self.note(key, RecordedCall { call: RegisterCall::Read(found), sent, answered });
    }

    fn note(&self, key: String, call: RecordedCall<RegisterCall>) {
        self.recorder.registers.borrow_mut().entry(key).or_default().push(call);
    }

    /// Reads the last position, which must not be lower than any earlier answer.
    async fn last(&mut self) {
        let known: u64 = {
            let accepted = self.recorder.accepted.borrow();
            let positions = accepted
                .values()
                .filter_map(|purged| purged.position.parse::<Position>().ok()?.seq());
            positions.max().unwrap_or_default()
        };
        let replica = self.replica();
        let after = Position::from_seq(known.saturating_sub(1));
        let answer = to(replica, "GET", format!("/v1/purges?after={after}")).send(TIMEOUT).await;
        let Some(answer) = answer.filter(|answer| answer.status == 200) else { return };
        let page = answer.json();
        let Some(purges) = page["purges"].as_array() else { return };
        let last = purges.last().and_then(|purge| purge["position"].as_str()?.parse().ok());
        let last = last.and_then(|position: Position| position.seq()).unwrap_or_default();
        if last < known {
            self.recorder.fault(format!("{replica} knows nothing of {known}: it ends at {last}"));
        }
    }
}

/// The highest revision seen by any client.
fn known(calls: &[RecordedCall<RegisterCall>]) -> Option<u64> {
    let seen = calls.iter().filter_map(|recorded| match &recorded.call {
        RegisterCall::Read(found) => found.map(|(revision, _)| revision),
        RegisterCall::Write { outcome: WriteOutcome::Revision(revision), .. } => Some(*revision),
        RegisterCall::Write { .. } => None,
    });
    seen.max()
}

fn revision(answer: &Answer) -> Option<u64> {
    answer.headers.get(ETAG)?.to_str().ok()?.trim_matches('"').parse().ok()
}

/// Requests pages from edges: never a version from before an effective purge.
async fn read(recorder: Rc<Recorder>, mut chance: StdRng) -> turmoil::Result {
    tokio::time::sleep(Duration::from_millis(2_000)).await;
    while !is_over() {
        tokio::time::sleep(Duration::from_millis(chance.random_range(5..60))).await;
        let path = format!("/page/{}", chance.random_range(0..PATHS));
        let name = edges()[chance.random_range(0..edges().len())];
        page(&recorder, name, &path).await;
    }
    Ok(())
}

/// Requests `path` from the edge `name`, and returns the version in the answer.
pub(crate) async fn page(recorder: &Recorder, name: &str, path: &str) -> Option<u64> {
    let least = recorder.least.borrow().get(path).copied().unwrap_or_default();
    let answer = Ask::new("GET", &edge(name), path).send(TIMEOUT).await?;
    if answer.status != 200 {
        return None;
    }
    let version: u64 = std::str::from_utf8(&answer.body).ok()?.parse().ok()?;
    if version < least {
        let status = answer.headers.get("cache-status");
        recorder.fault(format!(
            "{name} serves version {version} of {path}, {least} was effective: {status:?}"
        ));
    }
    Some(version)
}
