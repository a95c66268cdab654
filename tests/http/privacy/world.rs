//! The state that the origins share with the clients: the history of each case, and its gate.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;

use crate::privacy::history::History;

#[derive(Debug, Clone, Default)]
pub(super) struct World(Arc<Mutex<HashMap<u64, CaseState>>>);

#[derive(Debug, Default)]
pub(super) struct CaseState {
    pub(super) history: History,
    pub(super) gate: Option<Gate>,
}

/// Holds back the origin's response to one request.
#[derive(Debug, Clone)]
pub(super) struct Gate {
    pub(super) request: String,
    pub(super) part: HeldPart,
    pub(super) reached: CancellationToken,
    pub(super) opened: CancellationToken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeldPart {
    Head,
    LastByte,
}

impl World {
    pub(super) fn with_case<T>(&self, case: u64, apply: impl FnOnce(&mut CaseState) -> T) -> T {
        let mut cases = self.0.lock().unwrap();
        let state = cases.entry(case).or_default();
        state.history.case = case;
        apply(state)
    }
}
