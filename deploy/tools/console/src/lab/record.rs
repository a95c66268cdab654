//! The displayed state of an experiment: its events, the available steps, and a table of findings.
//! It is stored in the console, so that all browsers show the same state.
//!
//! # Invariants
//! - Each change is pushed to all pages immediately.
//! - Rows are only appended. Beyond [`MAX_ROWS`], the oldest is dropped.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use parking_lot::{Mutex, MutexGuard};
use schemars::JsonSchema;
use serde::Serialize;

use crate::subscriptions::Subscriptions;

/// Max rows of one experiment: enough for an hour of clicks.
const MAX_ROWS: usize = 200;

/// An experiment, as the pages draw it.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub(crate) struct LabView {
    pub(crate) id: String,
    /// Grows with each change, so that a page knows which of two is newer.
    pub(crate) change: u64,
    pub(crate) experiment: &'static str,
    /// The variant, such as `cp`.
    pub(crate) variant: &'static str,
    pub(crate) running: bool,
    /// It runs in its own cluster, and does not affect the cluster of the console.
    pub(crate) own_cluster: bool,
    /// The folder of that cluster, for `meridian --dir`.
    pub(crate) dir: Option<String>,
    /// The participants, from left to right.
    pub(crate) lines: Vec<Participant>,
    /// The last of them may be cut off.
    pub(crate) wall: bool,
    pub(crate) rows: Vec<Row>,
    pub(crate) steps: Vec<Step>,
    /// The step that comes next in the story.
    pub(crate) next: Option<String>,
    pub(crate) notes: Vec<Note>,
}

/// A participant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "Line")]
pub(crate) struct Participant {
    pub(crate) id: String,
    pub(crate) name: String,
}

/// Something that happened.
#[derive(Debug, Clone, PartialEq, Default, Serialize, JsonSchema)]
pub(crate) struct Row {
    /// Seconds since the experiment began.
    pub(crate) at: f64,
    /// The line on which it happened, or `wall`.
    pub(crate) on: String,
    pub(crate) kind: Outcome,
    pub(crate) say: String,
    pub(crate) more: String,
    pub(crate) arrows: Vec<Arrow>,
    /// The last line is cut off.
    pub(crate) cut: bool,
    /// The state of each line at that time, in their order.
    pub(crate) heads: Vec<ParticipantState>,
}

/// How it went.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Kind")]
pub(crate) enum Outcome {
    #[default]
    Done,
    Refused,
    Old,
}

/// A message between two lines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Arrow {
    pub(crate) from: String,
    pub(crate) to: String,
    /// It ended at the wall.
    pub(crate) stopped: bool,
}

/// What is shown above a line.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
#[schemars(rename = "Head")]
pub(crate) struct ParticipantState {
    pub(crate) value: String,
    pub(crate) note: String,
    pub(crate) refuses: bool,
    pub(crate) old: bool,
    pub(crate) split: bool,
}

/// A step that the user can run next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Step {
    pub(crate) name: String,
    pub(crate) text: String,
    /// The command that does the same.
    pub(crate) command: String,
    /// Whether it can be done now.
    pub(crate) may: bool,
}

impl Participant {
    pub(crate) fn new(id: &str, name: impl Into<String>) -> Self {
        Self { id: id.to_owned(), name: name.into() }
    }
}

impl Row {
    pub(crate) fn new(kind: Outcome, title: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { kind, say: title.into(), more: detail.into(), ..Self::default() }
    }
}

impl Arrow {
    pub(crate) fn new(from: &str, to: &str) -> Self {
        Self { from: from.to_owned(), to: to.to_owned(), stopped: false }
    }
}

impl Step {
    pub(crate) fn new(name: &str, text: impl Into<String>, is_enabled: bool) -> Self {
        Self { name: name.to_owned(), text: text.into(), command: String::new(), may: is_enabled }
    }

    pub(crate) fn with_command(mut self, command: impl Into<String>) -> Self {
        self.command = command.into();
        self
    }
}

/// A row of the notes, with what each variant showed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub(crate) struct Note {
    pub(crate) name: &'static str,
    pub(crate) cells: Vec<Cell>,
}

/// What was found.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, JsonSchema)]
pub(crate) struct Cell {
    /// Empty: not tried.
    pub(crate) text: String,
    pub(crate) kind: Outcome,
}

impl Cell {
    pub(crate) fn success(text: impl Into<String>) -> Self {
        Self { text: text.into(), kind: Outcome::Done }
    }

    pub(crate) fn failure(text: impl Into<String>) -> Self {
        Self { text: text.into(), kind: Outcome::Refused }
    }

    pub(crate) fn warning(text: impl Into<String>) -> Self {
        Self { text: text.into(), kind: Outcome::Old }
    }

    pub(crate) fn verdict(passed: bool, pass_text: &str, fail_text: &str) -> Self {
        if passed { Self::success(pass_text) } else { Self::failure(fail_text) }
    }
}

/// The record of one experiment.
#[derive(Debug)]
pub(crate) struct Record {
    started: Instant,
    /// Notifies pages of changes.
    subscriptions: Arc<Subscriptions>,
    /// The index of the running variant in the cells of each note.
    column: usize,
    view: Mutex<LabView>,
}

impl Record {
    pub(crate) fn new(subscriptions: Arc<Subscriptions>, column: usize, view: LabView) -> Self {
        Self { started: sys::now(), subscriptions, column, view: Mutex::new(view) }
    }

    fn lock(&self) -> MutexGuard<'_, LabView> {
        self.view.lock()
    }

    pub(crate) fn view(&self) -> LabView {
        self.lock().clone()
    }

    pub(crate) fn id(&self) -> String {
        self.lock().id.clone()
    }

    pub(crate) fn elapsed_seconds(&self) -> f64 {
        (sys::now().saturating_duration_since(self.started).as_secs_f64() * 100.0).round() / 100.0
    }

    /// Edits the view, and notifies the pages if it has changed.
    pub(crate) fn update(&self, edit: impl FnOnce(&mut LabView)) {
        let mut view = self.lock();
        let before = view.clone();
        edit(&mut view);
        if *view == before {
            return;
        }
        view.change += 1;
        drop(view);
        self.subscriptions.refresh_all();
    }

    /// Appends `row` with the current time.
    pub(crate) fn add_row(&self, row: Row) {
        let at = self.elapsed_seconds();
        self.update(|view| {
            if view.rows.len() >= MAX_ROWS {
                view.rows.remove(0);
            }
            view.rows.push(Row { at, ..row });
        });
    }

    /// Sets the running variant's cell in the note `name`.
    pub(crate) fn set_note(&self, name: &'static str, cell: Cell) {
        self.set_notes([(name, cell)]);
    }

    pub(crate) fn set_notes(&self, notes: impl IntoIterator<Item = (&'static str, Cell)>) {
        let column = self.column;
        self.update(|view| {
            for (name, cell) in notes {
                let note = view.notes.iter_mut().find(|note| note.name == name);
                if let Some(slot) = note.and_then(|note| note.cells.get_mut(column)) {
                    *slot = cell;
                }
            }
        });
    }
}

/// For example `2.3 ms`, `803 ms` or `8.0 s`.
pub(crate) fn format_duration(time: Duration) -> String {
    let ms = time.as_secs_f64() * 1_000.0;
    if ms < 9.95 {
        format!("{ms:.1} ms")
    } else if ms < 999.5 {
        format!("{ms:.0} ms")
    } else {
        format!("{:.1} s", ms / 1_000.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::format_duration;

    #[test]
    fn times_are_short() {
        let rows = [
            (0, "0.0 ms"),
            (2_340, "2.3 ms"),
            (27_400, "27 ms"),
            (803_000, "803 ms"),
            (8_040_000, "8.0 s"),
        ];
        for (micros, expected) in rows {
            assert_eq!(format_duration(Duration::from_micros(micros)), expected);
        }
    }
}
