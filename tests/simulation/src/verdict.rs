//! Checks at the end of a run.
//!
//! 1. Registers and positions of purges are linearizable.
//! 2. A key gives one purge, and every accepted purge is once in the history of every replica.
//! 3. In the end all replicas have the same history and work normally. In AP mode they have the
//!    same purges, registers hold exactly the values that were not replaced, and no answer lacks a
//!    change that its reported staleness requires. In a quarter of the runs replicas keep few
//!    operations and join their states after a cut: then only registers and edges are compared.
//! 4. Requests to an edge after an effective purge never get older content.
//! 5. In the end both members of the region cache fetch from each other again.
//! 6. Parents also work without purges: see `quiet`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use http::HeaderValue;
use meridian_config::control::consistency::{Consistency, Engine};
use meridian_tests::linear::{Log, Register, is_linearizable};
use serde_json::{Value, json};
use turmoil::Sim;

use crate::client::Ask;
use crate::cluster::{Broken, CHILD, PEER, TROUBLE, controls, edge, edges, has_peer};
use crate::quiet;
use crate::recorder::Recorder;
use crate::rollouts::{self, has_rollouts};
use crate::script::{MIN_PURGES, TIMEOUT, WRITERS, page, to};
use crate::siblings::values;

/// Time limit for replicas to recover after the last fault.
const RECOVERY: Duration = Duration::from_secs(15);

/// Within this time connected replicas have exchanged their changes.
const JOINED: Duration = Duration::from_secs(3);

/// The result of a run.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) faults: Vec<String>,
    pub(crate) calls: u64,
    pub(crate) unknown: u64,
    pub(crate) disturbances: u64,
    pub(crate) reads: u64,
    pub(crate) trace: u64,
}

impl Report {
    pub(crate) fn of(recorder: &Recorder, faults: Vec<String>) -> Self {
        let counts = &recorder.counts;
        Self {
            faults,
            calls: counts.calls.get(),
            unknown: counts.unknown.get(),
            disturbances: counts.disturbances.get(),
            reads: counts.reads.get(),
            trace: recorder.trace(),
        }
    }
}

/// Checks the recorded history.
pub(crate) fn of(recorder: &Recorder) -> Vec<String> {
    let mut faults = recorder.faults.borrow().clone();
    for (key, calls) in &*recorder.registers.borrow() {
        if !is_linearizable::<Register>(calls) {
            faults.push(format!("{key} is not linearizable: {calls:?}"));
        }
    }
    if !is_linearizable::<Log>(&recorder.log.borrow()) {
        faults.push("the positions of purges are not linearizable".to_owned());
    }
    if recorder.accepted.borrow().len() < MIN_PURGES {
        faults.push(format!("fewer than {MIN_PURGES} purges were accepted: the run says nothing"));
    }
    faults
}

/// Starts the checks at the end of the run.
pub(crate) fn begin(
    sim: &mut Sim<'_>,
    recorder: &Rc<Recorder>,
    seed: u64,
    broken: Broken,
    classes: Consistency,
) {
    let recorder = Rc::clone(recorder);
    sim.client("judge", async move {
        tokio::time::sleep(TROUBLE + Duration::from_millis(100)).await;
        if tokio::time::timeout(RECOVERY, recovered(&recorder)).await.is_err() {
            recorder.fault(format!("not one again within {RECOVERY:?}"));
            return Ok(());
        }
        if has_rollouts(seed, classes) {
            rollouts::check_end(&recorder).await;
        }
        let forgetful = recorder.forgetful.get();
        let available = classes.purges == Engine::Ap;
        if available && !forgetful {
            let one = tokio::time::timeout(RECOVERY, same_purges(&recorder));
            if one.await.is_err() {
                recorder.fault(format!("replicas have different purges after {RECOVERY:?}"));
            }
        }
        // Purges in CP mode do not show that registers in AP mode have converged.
        if forgetful || (classes.config == Engine::Ap && !available) {
            tokio::time::sleep(JOINED).await; // the history cannot show when they are equal
        }
        if classes.config == Engine::Ap {
            registers(&recorder, broken).await;
        }
        if !forgetful {
            histories(&recorder, available).await;
        }
        if has_peer() && tokio::time::timeout(RECOVERY, wait_for_owners()).await.is_err() {
            recorder.fault(format!("the region is not one cache again within {RECOVERY:?}"));
        }
        let versions = recorder.versions.borrow().clone();
        for path in versions.keys() {
            for edge in edges() {
                if page(&recorder, edge, path).await.is_none() {
                    recorder.fault(format!("{edge} does not answer for {path} in the end"));
                }
            }
        }
        quiet::check(&recorder, seed, broken).await;
        Ok(())
    });
}

/// Requests new URLs until each member has fetched one from the other.
async fn wait_for_owners() {
    for (name, owner) in [(CHILD, PEER), (PEER, CHILD)] {
        for number in 0_u32.. {
            let path = format!("/owned/{name}/{number}");
            let answer = Ask::new("GET", &edge(name), path).send(TIMEOUT).await;
            let names_owner =
                |value: &HeaderValue| value.to_str().is_ok_and(|it| it.contains(owner));
            if answer.is_some_and(|got| got.headers.get_all("cache-status").iter().any(names_owner))
            {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Every replica accepts a purge that becomes effective, and reads it.
async fn recovered(recorder: &Recorder) {
    while recorder.counts.ended.get() < WRITERS {
        tokio::time::sleep(Duration::from_millis(20)).await; // their purges may still take effect
    }
    for name in controls() {
        let mut tries = 0;
        loop {
            tries += 1;
            let tag = format!("last-{name}");
            let asking = to(name, "POST", "/v1/purges?ack=effective&timeout=1s")
                .field("idempotency-key", &tag)
                .body(&json!({"tag": tag}));
            let answer = asking.send(Duration::from_secs(4)).await;
            let done = answer.is_some_and(|answer| {
                let acked = answer.json()["edges"]["acked"].as_u64();
                answer.status == 202 && acked == Some(edges().len() as u64)
            });
            if done {
                recorder.moment(&format!("{name} is one of them again, after {tries} tries"));
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Waits until all replicas have the same purges.
async fn same_purges(recorder: &Recorder) {
    loop {
        let mut all = BTreeSet::new();
        for name in controls() {
            let ids = history(name).await.map(|purges| ids(&purges));
            all.insert(ids);
        }
        if all.len() == 1 {
            recorder.moment("all replicas have the same purges");
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn ids(purges: &[Value]) -> BTreeSet<String> {
    purges.iter().filter_map(|purge| Some(purge["id"].as_str()?.to_owned())).collect()
}

/// Every register holds at every replica exactly the values that were not replaced.
async fn registers(recorder: &Recorder, broken: Broken) {
    let keys = recorder.written.borrow().keys();
    for key in keys {
        for name in controls() {
            let asking = to(name, "GET", format!("/v1/config/{key}"));
            let Some(answer) = asking.send(Duration::from_secs(4)).await else {
                recorder.fault(format!("{name} does not tell {key}"));
                continue;
            };
            let found = values(&answer, broken).into_iter().collect();
            let fault = recorder.written.borrow().fault(&key, &found);
            if let Some(fault) = fault {
                recorder.fault(format!("{name}: {fault}"));
            }
        }
    }
}

/// The history of a replica. After healing it may refuse once, because a lost message is repeated
/// only after its timeout.
async fn history_in_time(name: &str) -> Option<Vec<Value>> {
    const TRIES: usize = 5;
    for _ in 0..TRIES {
        let history = history(name).await;
        if history.is_some() {
            return history;
        }
    }
    None
}

/// Checks that all histories are equal and complete, without duplicates. In AP mode their order
/// does not count.
async fn histories(recorder: &Recorder, available: bool) {
    let mut first: Option<Vec<Value>> = None;
    for name in controls() {
        let Some(history) = history_in_time(name).await else {
            recorder.fault(format!("{name} has no history"));
            return;
        };
        match &first {
            None => first = Some(history),
            Some(first) if available && ids(first) == ids(&history) => {}
            Some(first) if *first != history => {
                recorder.fault(format!("{name} has another history"));
            }
            Some(_) => {}
        }
    }
    let mut tags: BTreeMap<String, u32> = BTreeMap::new();
    let history = first.unwrap_or_default();
    let low_water = history.first().and_then(|purge| purge["position"].as_str());
    let selectors = history.iter().filter_map(|purge| purge["selectors"].as_array()).flatten();
    for tag in selectors.filter_map(|selector| selector["tag"].as_str()) {
        *tags.entry(tag.to_owned()).or_default() += 1;
    }
    for (id, purged) in &*recorder.accepted.borrow() {
        if !available && low_water.is_some_and(|low_water| purged.position.as_str() < low_water) {
            continue; // it has left the log
        }
        match tags.get(&purged.tag).copied().unwrap_or_default() {
            0 => recorder.fault(format!("{id}, {}, was accepted and is lost", purged.tag)),
            1 => {}
            times => recorder.fault(format!("{} has {times} effects", purged.tag)),
        }
    }
}

async fn history(name: &str) -> Option<Vec<Value>> {
    let (mut purges, mut target) = (Vec::new(), "/v1/purges".to_owned());
    loop {
        let answer = to(name, "GET", target).send(Duration::from_secs(4)).await?;
        let page = answer.json();
        purges.extend(page["purges"].as_array()?.iter().cloned());
        match page["next"].as_str() {
            Some(next) => target = format!("/v1/purges?after={next}"),
            None => return Some(purges),
        }
    }
}
