//! The requests and state changes of *Sick origin*, and the findings derived from them. All times
//! are seconds since the start of the experiment.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::lab::record::{Cell, format_duration};

/// The time range that the page shows.
pub(crate) const WINDOW_SECONDS: f64 = 40.0;

/// Max number of breaker phases, and of origin changes, in the history.
const MAX_EVENTS: usize = 500;

/// Origin requests per client request stay below this while retries have a budget.
const BUDGET_AMPLIFICATION: f64 = 1.3;

const STORM_AMPLIFICATION: f64 = 2.0;

/// With fewer client requests, the amplification is not meaningful.
const MIN_REQUESTS: u64 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OriginState {
    Healthy,
    Failing,
    Slow,
    /// The origin was killed, or is busy.
    Unavailable,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) requests: VecDeque<ClientRequest>,
    /// Requests that clients have sent.
    pub(crate) sent: u64,
    /// Requests that the origin has received.
    pub(crate) received: u64,
    /// The origin's own counter, which a restart resets.
    last_count: u64,
    pub(crate) phases: Vec<Phase>,
    pub(crate) origin_changes: Vec<OriginChange>,
    /// Incremented whenever the origin's faults change.
    pub(crate) generation: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientRequest {
    pub(crate) number: u64,
    pub(crate) at: f64,
    /// `None` while the client waits.
    pub(crate) elapsed: Option<f64>,
    pub(crate) failed: bool,
}

/// A phase of the breaker.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Phase {
    pub(crate) from: f64,
    pub(crate) phase: String,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct OriginChange {
    pub(crate) at: f64,
    pub(crate) text: &'static str,
    #[serde(skip)]
    pub(crate) state: OriginState,
    /// `History::sent` and `History::received` at the time of the change.
    #[serde(skip)]
    pub(crate) from: (u64, u64),
}

impl OriginState {
    pub(crate) fn from_faults(faults: &[Value]) -> Self {
        let has = |field| {
            faults.iter().any(|fault| fault.get(field).is_some_and(|value| !value.is_null()))
        };
        match (has("status"), has("delay")) {
            (true, _) => Self::Failing,
            (false, true) => Self::Slow,
            (false, false) => Self::Healthy,
        }
    }

    /// Completes "the origin ...".
    pub(crate) const fn describe(self) -> &'static str {
        match self {
            Self::Healthy => "is fine",
            Self::Failing => "fails",
            Self::Slow => "is slow",
            Self::Unavailable => "does not answer",
        }
    }
}

impl History {
    pub(crate) fn origin_state(&self) -> OriginState {
        self.origin_changes.last().map_or(OriginState::Healthy, |change| change.state)
    }

    /// Whether the polled `state` differs from the recorded one, and no fault has changed since the
    /// poll started at `generation`.
    pub(crate) fn is_unrecorded_change(&self, state: OriginState, generation: u64) -> bool {
        self.generation == generation && self.origin_state() != state
    }

    pub(crate) fn add_request(&mut self, request: ClientRequest) {
        self.sent += 1;
        self.requests.push_back(request);
    }

    pub(crate) fn add_change(&mut self, at: f64, state: OriginState) {
        let from = (self.sent, self.received);
        self.origin_changes.push(OriginChange { at, text: state.describe(), state, from });
    }

    /// Advances `received`, given the origin's own count of `requests` since its last start.
    pub(crate) fn update_origin_count(&mut self, requests: u64) {
        self.received += requests.checked_sub(self.last_count).unwrap_or(requests); // the origin has restarted
        self.last_count = requests;
    }

    /// Drops entries that are neither shown nor needed for the findings.
    pub(crate) fn trim(&mut self, now: f64) {
        let changed_at = self.origin_changes.last().map_or(now, |change| change.at);
        let is_expired = |request: &ClientRequest| {
            request.elapsed.is_some()
                && now - request.at > WINDOW_SECONDS
                && request.at < changed_at
        };
        while self.requests.front().is_some_and(is_expired) {
            // Requests since the last origin change are retained, as `findings` uses them.
            self.requests.pop_front();
        }
        self.phases.drain(..self.phases.len().saturating_sub(MAX_EVENTS));
        self.origin_changes.drain(..self.origin_changes.len().saturating_sub(MAX_EVENTS));
    }

    /// How the last origin change has affected the clients and the origin.
    pub(crate) fn findings(&self) -> Vec<(&'static str, Cell)> {
        let Some(change) = self.origin_changes.last() else { return Vec::new() };
        let (breaker, wait, load) = match change.state {
            OriginState::Failing => ("Fails: opens in", "Fails: wait up to", "Fails: origin gets"),
            OriginState::Slow => ("Slow: opens in", "Slow: wait up to", "Slow: origin gets"),
            OriginState::Healthy | OriginState::Unavailable => return Vec::new(),
        };
        let format_secs = |seconds: f64| format_duration(Duration::from_secs_f64(seconds.max(0.0)));
        let latencies_since = |from: f64| {
            self.requests
                .iter()
                .filter(move |request| request.at >= from)
                .filter_map(|request| request.elapsed)
        };
        let mut notes = Vec::new();
        if let Some(max_wait) = latencies_since(change.at).reduce(f64::max) {
            notes.push((wait, Cell::warning(format_secs(max_wait))));
        }
        notes.extend(self.amplification(change).map(|cell| (load, cell)));
        // The breaker may already be open from the previous fault.
        let before = self.phases.iter().rposition(|phase| phase.from < change.at).unwrap_or(0);
        // The breaker is open for only a second at first, which polling may miss.
        let is_open = |phase: &&Phase| matches!(phase.phase.as_str(), "open" | "half-open");
        let opened = self.phases.iter().skip(before).find(is_open);
        let Some(opened) = opened else {
            notes.push((breaker, Cell::failure("never")));
            return notes;
        };
        let after = opened.from - change.at;
        let text = if after < 0.0 { "at once".to_owned() } else { format_secs(after) };
        notes.push((breaker, Cell::success(text)));
        let mut waits: Vec<f64> = latencies_since(opened.from.max(change.at)).collect();
        waits.sort_by(f64::total_cmp);
        if let Some(median) = waits.get(waits.len() / 2) {
            notes.push(("Once open: wait", Cell::success(format_secs(*median))));
        }
        notes
    }

    /// Origin requests per client request since `change`.
    fn amplification(&self, change: &OriginChange) -> Option<Cell> {
        let sent = self.sent - change.from.0;
        let received = self.received - change.from.1;
        let ratio = received as f64 / sent.max(1) as f64;
        let text = format!("{ratio:.1} ×");
        (sent >= MIN_REQUESTS).then(|| match ratio {
            low if low < BUDGET_AMPLIFICATION => Cell::success(text),
            medium if medium < STORM_AMPLIFICATION => Cell::warning(text),
            _ => Cell::failure(text),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{ClientRequest, History, OriginState, Phase};
    use crate::lab::record::Cell;

    #[test]
    fn notes_report_client_latency() {
        let mut history = History::default();
        assert!(history.findings().is_empty());
        let request = |number, at, elapsed| ClientRequest { number, at, elapsed, failed: true };
        history.add_change(10.0, OriginState::Slow);
        history.requests.extend([
            request(1, 9.0, Some(20.0)),
            request(2, 10.1, Some(8.0)),
            request(3, 11.0, None),
        ]);
        let closed = ("Slow: opens in", Cell::failure("never"));
        assert_eq!(history.findings(), [("Slow: wait up to", Cell::warning("8.0 s")), closed]);
        history.phases.push(Phase { from: 17.5, phase: "open".to_owned() });
        history.requests.extend([request(4, 17.6, Some(0.003)), request(5, 18.0, Some(0.002))]);
        let notes = history.findings();
        assert_eq!(notes.get(1), Some(&("Slow: opens in", Cell::success("7.5 s"))));
        assert_eq!(notes.get(2), Some(&("Once open: wait", Cell::success("3.0 ms"))));
        history.phases = vec![Phase { from: 18.0, phase: "half-open".to_owned() }];
        assert_eq!(history.findings().get(1), Some(&("Slow: opens in", Cell::success("8.0 s"))));
    }

    #[test]
    fn notes_report_amplification_across_origin_restarts() {
        let mut history = History { sent: 100, received: 100, ..History::default() };
        history.update_origin_count(100);
        history.received = 100;
        history.add_change(10.0, OriginState::Failing);
        let rows = [
            (105, 120, None), // too few to say something
            (120, 180, Some(Cell::failure("4.0 ×"))),
            (130, 0, Some(Cell::failure("2.7 ×"))),
            (150, 0, Some(Cell::warning("1.6 ×"))),
            (180, 4, Some(Cell::success("1.1 ×"))),
        ];
        for (sent, last_count, expected) in rows {
            history.sent = sent;
            history.update_origin_count(last_count);
            let load =
                history.findings().into_iter().find(|(name, _)| *name == "Fails: origin gets");
            assert_eq!(load.map(|(_, cell)| cell), expected, "{sent} {last_count}");
        }
    }

    #[test]
    fn derives_the_origin_state_from_its_faults() {
        let rows = [
            (json!([]), OriginState::Healthy),
            (json!([{"status": 503}]), OriginState::Failing),
            (json!([{"delay": "8s", "status": null}]), OriginState::Slow),
        ];
        for (faults, expected) in rows {
            assert_eq!(OriginState::from_faults(faults.as_array().unwrap()), expected, "{faults}");
        }
    }
}
