//! A case: one page over time, and the clients that request it.

use crate::privacy::page::Page;
use crate::privacy::request::Request;
use crate::privacy::world::HeldPart;

#[derive(Debug)]
pub(super) struct Case {
    pub(super) number: u64,
    pub(super) steps: Vec<Step>,
    /// Follows the steps.
    pub(super) seeding: Option<Seeding>,
    /// Follows after a restart of the edge, or after the loss of the tier behind it.
    pub(super) epilogue: Vec<Step>,
}

/// A seed for an outage at the edge, and what happens after it.
#[derive(Debug)]
pub(super) struct Seeding {
    pub(super) url: String,
    /// During the seed.
    pub(super) page: Page,
    pub(super) steps: Vec<Step>,
}

#[derive(Debug)]
pub(super) struct Step {
    pub(super) page: Page,
    /// They are sent at once, so that the edge can collapse them.
    pub(super) requests: Vec<Request>,
    /// The origin holds this part of its response to the first request back during the next step.
    pub(super) held_part: Option<HeldPart>,
}

impl Case {
    /// Whether requests overlap, so that timing can change their outcome.
    pub(super) fn has_races(&self) -> bool {
        let seeded = self.seeding.iter().flat_map(|seeding| &seeding.steps);
        self.steps
            .iter()
            .chain(seeded)
            .any(|step| step.requests.len() > 1 || step.held_part.is_some())
    }
}
