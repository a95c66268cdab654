//! Actions of clients in AP mode: writes with and without earlier reads, and checks for missing
//! purges.

use std::collections::BTreeSet;
use std::time::Duration;

use http::header::ETAG;
use rand::RngExt;
use serde_json::{Value, json};

use crate::client::Answer;
use crate::cluster::Broken;
use crate::recorder::count;
use crate::script::{Became, REGISTERS, TIMEOUT, Writer, became, to};

/// The values in an answer; with the fault `LastWriteWins` only the latest.
pub(crate) fn values(answer: &Answer, broken: Broken) -> Vec<u64> {
    let register = answer.json();
    if let Some(value) = register["value"].as_u64() {
        return vec![value];
    }
    let siblings = register["siblings"].as_array().cloned().unwrap_or_default();
    let at = |sibling: &Value| sibling["at"].as_str().map(str::to_owned);
    let latest = siblings.iter().map(at).max().flatten();
    let counts = |sibling: &&Value| broken != Broken::LastWriteWins || at(sibling) == latest;
    siblings.iter().filter(counts).filter_map(|sibling| sibling["value"].as_u64()).collect()
}

impl Writer {
    /// Writes a value after reading, possibly at another replica, or without reading.
    pub(crate) async fn write_beside(&mut self) {
        let key = format!("free/{}", self.chance.random_range(0..REGISTERS));
        let target = format!("/v1/config/{key}");
        let (mut past, mut tag) = (BTreeSet::new(), None);
        if self.chance.random_bool(0.8) {
            let replica = self.replica();
            let Some(answer) = to(replica, "GET", target.as_str()).send(TIMEOUT).await else {
                return;
            };
            if answer.status == 200 {
                let found = values(&answer, Broken::Nothing);
                past = self.recorder.written.borrow_mut().seen(&key, &found);
                tag = answer.headers.get(ETAG).and_then(|tag| tag.to_str().ok()).map(str::to_owned);
            }
        }
        self.made += 1;
        let value = self.recorder.moment(&format!("{key} is written after {past:?}"));
        self.recorder.written.borrow_mut().write(&key, value, past);
        let replica = self.replica();
        let mut asking = to(replica, "PUT", target).body(&json!({ "value": value }));
        if let Some(tag) = tag {
            asking = asking.field("if-match", tag);
        }
        match became(asking.send(TIMEOUT).await) {
            Became::Done(_) => {
                self.recorder.moment(&format!("{key} = {value} at {replica}"));
                self.recorder.written.borrow_mut().acknowledge(value);
            }
            Became::Refused(answer) => self.refused(replica, &answer).await,
            Became::Unknown => count(&self.recorder.counts.unknown),
        }
    }

    /// Reads a register.
    pub(crate) async fn look_at_all(&mut self) {
        let key = format!("free/{}", self.chance.random_range(0..REGISTERS));
        let replica = self.replica();
        let level = if self.chance.random_bool(0.3) { "quorum" } else { "one" };
        let asking = to(replica, "GET", format!("/v1/config/{key}")).field("consistency", level);
        let Some(answer) = asking.send(TIMEOUT).await else { return };
        match answer.status {
            200 => {
                let found = values(&answer, Broken::Nothing);
                self.recorder.moment(&format!("{key} is {found:?} at {replica}"));
                self.recorder.written.borrow_mut().seen(&key, &found);
            }
            404 => {}
            _ => self.refused(replica, &answer).await,
        }
    }

    /// Checks that a replica has every purge that its reported staleness requires.
    pub(crate) async fn look_for_missing(&mut self) {
        let replica = self.replica();
        let asked = turmoil::sim_elapsed().unwrap_or_default();
        let Some(answer) = to(replica, "GET", "/v1/purges").send(TIMEOUT).await else { return };
        if answer.status != 200 {
            return self.refused(replica, &answer).await;
        }
        let staleness = match self.broken {
            Broken::NoStaleness => Some(Duration::ZERO),
            _ => staleness(&answer),
        };
        let Some(since) = staleness.and_then(|staleness| asked.checked_sub(staleness)) else {
            return; // unknown staleness
        };
        if self.recorder.forgetful.get() {
            return;
        }
        let history = answer.json();
        let selectors = history["purges"].as_array().into_iter().flatten();
        let selectors = selectors.filter_map(|purge| purge["selectors"].as_array()).flatten();
        let tags: BTreeSet<&str> = selectors.filter_map(|one| one["tag"].as_str()).collect();
        if history["next"].is_string() {
            return; // there are more pages
        }
        let missing = {
            let acknowledged = self.recorder.acknowledged.borrow();
            let due = acknowledged.iter().filter(|(_, at)| **at < since);
            due.map(|(tag, _)| tag).find(|tag| !tags.contains(tag.as_str())).cloned()
        };
        if let Some(tag) = missing {
            let reported = answer.headers.get("meridian-consistency");
            self.recorder.fault(format!("{replica} lacks {tag}, and says {reported:?}"));
        }
    }
}

/// The reported staleness of an answer.
fn staleness(answer: &Answer) -> Option<Duration> {
    let reported = answer.headers.get("meridian-consistency")?.to_str().ok()?;
    let ms: f64 = match reported.split("staleness=").nth(1)? {
        "0s" => 0.0,
        text => text.strip_suffix("ms")?.parse().ok()?,
    };
    Some(Duration::from_secs_f64(ms / 1_000.0))
}
