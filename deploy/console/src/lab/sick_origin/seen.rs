//! What the clients of *Sick origin* saw, and what it means. Pure state; all times are seconds of the experiment.

use std::collections::VecDeque;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;

use crate::lab::record::{Cell, words};

/// Seconds that the page shows.
pub(crate) const SHOWN: f64 = 40.0;

/// Phases of the breaker, and turns of the origin, that are kept.
const MAX_KEPT: usize = 500;

/// Requests that the origin gets for each one of a client, as long as retries have a budget.
const FEW: f64 = 1.3;

/// As many are a storm.
const MANY: f64 = 2.0;

/// Requests of clients after which their number at the origin says something.
const ENOUGH: u64 = 10;

/// What the origin does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Fine,
    Fails,
    Slow,
    /// It was killed, or is busy.
    Silent,
}

#[derive(Debug, Default)]
pub(crate) struct Seen {
    pub(crate) asked: VecDeque<Asked>,
    /// Requests of clients since the beginning.
    pub(crate) sent: u64,
    /// Requests that the origin has got since then.
    pub(crate) got: u64,
    /// The last count of the origin, which starts again with it.
    counted: u64,
    pub(crate) phases: Vec<Phase>,
    pub(crate) turns: Vec<Turn>,
    /// Grows with each order to the origin.
    pub(crate) changes: u64,
}

/// A request of a client.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Asked {
    pub(crate) number: u64,
    pub(crate) at: f64,
    /// `None` while the client waits.
    pub(crate) took: Option<f64>,
    pub(crate) failed: bool,
}

/// A phase of the breaker.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Phase {
    pub(crate) from: f64,
    pub(crate) phase: String,
}

/// A change of the origin.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Turn {
    pub(crate) at: f64,
    pub(crate) text: &'static str,
    #[serde(skip)]
    pub(crate) state: State,
    /// `sent` and `got` at this time.
    #[serde(skip)]
    pub(crate) from: (u64, u64),
}

impl State {
    /// By the faults of the origin.
    pub(crate) fn of(faults: &[Value]) -> Self {
        let has =
            |field| faults.iter().any(|fault| fault.get(field).is_some_and(|one| !one.is_null()));
        match (has("status"), has("delay")) {
            (true, _) => Self::Fails,
            (false, true) => Self::Slow,
            (false, false) => Self::Fine,
        }
    }

    /// What follows "the origin".
    pub(crate) const fn words(self) -> &'static str {
        match self {
            Self::Fine => "is fine",
            Self::Fails => "fails",
            Self::Slow => "is slow",
            Self::Silent => "does not answer",
        }
    }
}

impl Seen {
    /// What the origin did last.
    pub(crate) fn state(&self) -> State {
        self.turns.last().map_or(State::Fine, |turn| turn.state)
    }

    /// Whether the origin does something else, and no order has changed that since `changes`.
    pub(crate) fn is_new(&self, state: State, changes: u64) -> bool {
        self.changes == changes && self.state() != state
    }

    /// A client sends a request.
    pub(crate) fn ask(&mut self, asked: Asked) {
        self.sent += 1;
        self.asked.push_back(asked);
    }

    pub(crate) fn turn(&mut self, at: f64, state: State) {
        let from = (self.sent, self.got);
        self.turns.push(Turn { at, text: state.words(), state, from });
    }

    /// The origin has counted so many requests since its start.
    pub(crate) fn count(&mut self, requests: u64) {
        self.got += requests.checked_sub(self.counted).unwrap_or(requests); // it has started again
        self.counted = requests;
    }

    /// Forgets what is neither shown nor needed for the notes.
    pub(crate) fn trim(&mut self, now: f64) {
        let turned = self.turns.last().map_or(now, |turn| turn.at);
        let is_done =
            |asked: &Asked| asked.took.is_some() && now - asked.at > SHOWN && asked.at < turned;
        while self.asked.front().is_some_and(is_done) {
            self.asked.pop_front();
        }
        let (phases, turns) = (self.phases.len(), self.turns.len());
        self.phases.drain(..phases.saturating_sub(MAX_KEPT));
        self.turns.drain(..turns.saturating_sub(MAX_KEPT));
    }

    /// What the last turn meant for clients, and for the origin.
    pub(crate) fn notes(&self) -> Vec<(&'static str, Cell)> {
        let Some(turn) = self.turns.last() else { return Vec::new() };
        let (breaker, wait, gets) = match turn.state {
            State::Fails => ("Fails: opens in", "Fails: wait up to", "Fails: origin gets"),
            State::Slow => ("Slow: opens in", "Slow: wait up to", "Slow: origin gets"),
            State::Fine | State::Silent => return Vec::new(),
        };
        let time = |seconds: f64| words(Duration::from_secs_f64(seconds.max(0.0)));
        let since = |from: f64| {
            self.asked.iter().filter(move |asked| asked.at >= from).filter_map(|asked| asked.took)
        };
        let mut notes = Vec::new();
        if let Some(longest) = since(turn.at).reduce(f64::max) {
            notes.push((wait, Cell::old(time(longest))));
        }
        notes.extend(self.burden(turn).map(|cell| (gets, cell)));
        // The switch may be open already, as the last turn was another fault.
        let before = self.phases.iter().rposition(|phase| phase.from < turn.at).unwrap_or(0);
        // It is open for a second at first, which looks at it may miss.
        let is_open = |phase: &&Phase| matches!(phase.phase.as_str(), "open" | "half-open");
        let opened = self.phases.iter().skip(before).find(is_open);
        let Some(opened) = opened else {
            notes.push((breaker, Cell::refused("never")));
            return notes;
        };
        let after = opened.from - turn.at;
        let said = if after < 0.0 { "at once".to_owned() } else { time(after) };
        notes.push((breaker, Cell::done(said)));
        let mut waits: Vec<f64> = since(opened.from.max(turn.at)).collect();
        waits.sort_by(f64::total_cmp);
        if let Some(median) = waits.get(waits.len() / 2) {
            notes.push(("Once open: wait", Cell::done(time(*median))));
        }
        notes
    }

    /// How many requests the origin gets for each one of a client, since `turn`.
    fn burden(&self, turn: &Turn) -> Option<Cell> {
        let (sent, got) = (self.sent - turn.from.0, self.got - turn.from.1);
        let share = got as f64 / sent.max(1) as f64;
        let text = format!("{share:.1} ×");
        (sent >= ENOUGH).then(|| match share {
            few if few < FEW => Cell::done(text),
            some if some < MANY => Cell::old(text),
            _ => Cell::refused(text),
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Asked, Phase, Seen, State};
    use crate::lab::record::Cell;

    #[test]
    fn notes_tell_what_clients_waited() {
        let mut seen = Seen::default();
        assert!(seen.notes().is_empty());
        let asked = |number, at, took| Asked { number, at, took, failed: true };
        seen.turn(10.0, State::Slow);
        seen.asked.extend([
            asked(1, 9.0, Some(20.0)),
            asked(2, 10.1, Some(8.0)),
            asked(3, 11.0, None),
        ]);
        let closed = ("Slow: opens in", Cell::refused("never"));
        assert_eq!(seen.notes(), [("Slow: wait up to", Cell::old("8.0 s")), closed]);
        seen.phases.push(Phase { from: 17.5, phase: "open".to_owned() });
        seen.asked.extend([asked(4, 17.6, Some(0.003)), asked(5, 18.0, Some(0.002))]);
        let notes = seen.notes();
        assert_eq!(notes.get(1), Some(&("Slow: opens in", Cell::done("7.5 s"))));
        assert_eq!(notes.get(2), Some(&("Once open: wait", Cell::done("3.0 ms"))));
        seen.phases = vec![Phase { from: 18.0, phase: "half-open".to_owned() }];
        assert_eq!(seen.notes().get(1), Some(&("Slow: opens in", Cell::done("8.0 s"))));
    }

    #[test]
    fn notes_tell_what_the_origin_gets_even_if_it_starts_again() {
        let mut seen = Seen::default();
        (seen.sent, seen.got) = (100, 100);
        seen.count(100);
        seen.got = 100;
        seen.turn(10.0, State::Fails);
        let rows = [
            (105, 120, None), // too few to say something
            (120, 180, Some(Cell::refused("4.0 ×"))),
            (130, 0, Some(Cell::refused("2.7 ×"))),
            (150, 0, Some(Cell::old("1.6 ×"))),
            (180, 4, Some(Cell::done("1.1 ×"))),
        ];
        for (sent, counted, want) in rows {
            seen.sent = sent;
            seen.count(counted);
            let gets = seen.notes().into_iter().find(|(name, _)| *name == "Fails: origin gets");
            assert_eq!(gets.map(|(_, cell)| cell), want, "{sent} {counted}");
        }
    }

    #[test]
    fn the_origin_says_itself_what_it_does() {
        let rows = [
            (json!([]), State::Fine),
            (json!([{"status": 503}]), State::Fails),
            (json!([{"delay": "8s", "status": null}]), State::Slow),
        ];
        for (faults, want) in rows {
            assert_eq!(State::of(faults.as_array().unwrap()), want, "{faults}");
        }
    }
}
