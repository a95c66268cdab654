//! A replica's position in the etcd log, as stored with its state.

use serde::{Deserialize, Serialize};

use crate::machine::Machine;
use crate::machine::tables::EngineNotes;

/// Key of the position in the engine's notes.
const NOTE: &str = "etcd";

/// A position in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct AppliedPosition {
    pub(crate) index: u64,
    /// Hash of this entry.
    pub(crate) hash: [u8; 32],
}

impl AppliedPosition {
    /// Loads the last stored position.
    pub(crate) fn load(machine: &Machine) -> Self {
        machine.get_note(NOTE).and_then(|note| Self::parse(&note)).unwrap_or_default()
    }

    /// Encodes the position as `EngineNotes`, to be stored with the state.
    pub(crate) fn to_notes(self) -> EngineNotes {
        vec![(NOTE.to_owned(), serde_json::to_vec(&self).unwrap_or_default())]
    }

    fn parse(note: &[u8]) -> Option<Self> {
        serde_json::from_slice(note).ok()
    }

    /// The position in the notes of a snapshot.
    pub(crate) fn from_notes(notes: &EngineNotes) -> Option<Self> {
        notes.iter().find(|(name, _)| name == NOTE).and_then(|(_, note)| Self::parse(note))
    }
}
