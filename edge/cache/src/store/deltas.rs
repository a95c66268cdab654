//! The deltas of a stored response (RFC 9842): its body, compressed with that of another version as
//! the dictionary.
//!
//! They exist in memory only, and are dropped with their response like its other
//! [encodings](crate::store::encodings).
//!
//! # Invariants
//! - A response has at most one job at a time, and each dictionary is tried once. Nothing is
//!   replaced, so clients cannot keep the compressor busy.
//! - Only hashes that the edge has computed are stored.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

/// The SHA-256 of a body.
pub type BodyHash = [u8; 32];

/// Max dictionaries per response that are remembered as giving too large a delta.
const MAX_REJECTED: usize = 16;

/// The outcome of a request with a dictionary, for `Delta-Status` and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeltaStatus {
    Hit,
    Pending,
    /// The dictionary is not cached, is not public, belongs to another file, or has another hash.
    UnknownDictionary,
    NoSaving,
    MaxDeltas,
    CrossOrigin,
}

impl DeltaStatus {
    pub const ALL: [Self; 6] = [
        Self::Hit,
        Self::Pending,
        Self::UnknownDictionary,
        Self::NoSaving,
        Self::MaxDeltas,
        Self::CrossOrigin,
    ];

    pub const fn token(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Pending => "pending",
            Self::UnknownDictionary => "unknown_dictionary",
            Self::NoSaving => "no_saving",
            Self::MaxDeltas => "max_deltas",
            Self::CrossOrigin => "cross_origin",
        }
    }
}

/// The deltas `D` of one response.
#[derive(Debug)]
pub struct Deltas<D> {
    /// The hash of the response itself, once a job has used it as a dictionary.
    pub hash: OnceLock<BodyHash>,
    state: Mutex<State<D>>,
}

#[derive(Debug)]
struct State<D> {
    deltas: Vec<(BodyHash, Arc<D>)>,
    rejected: Vec<BodyHash>,
    is_claimed: bool,
}

impl<D> Deltas<D> {
    pub(crate) fn new() -> Self {
        let state = State { deltas: Vec::new(), rejected: Vec::new(), is_claimed: false };
        Self { hash: OnceLock::new(), state: Mutex::new(state) }
    }

    /// The delta for a dictionary; `None` if it does not exist yet but can be created.
    ///
    /// # Errors
    /// The reason why no delta will be created.
    pub fn find(&self, hash: &BodyHash, max: usize) -> Result<Option<Arc<D>>, DeltaStatus> {
        self.state.lock().find(hash, max)
    }

    /// Claims the job for a dictionary, until [`Self::release`]. `false` if there is nothing to do,
    /// or another job is running.
    pub(crate) fn claim(&self, hash: &BodyHash, max: usize) -> bool {
        let mut state = self.state.lock();
        let is_free = !state.is_claimed && matches!(state.find(hash, max), Ok(None));
        state.is_claimed |= is_free;
        is_free
    }

    pub(crate) fn release(&self) {
        self.state.lock().is_claimed = false;
    }

    /// Records the result of a job.
    pub(crate) fn insert(&self, hash: BodyHash, delta: Option<D>) {
        let mut state = self.state.lock();
        match delta {
            Some(delta) => state.deltas.push((hash, Arc::new(delta))),
            None => state.rejected.push(hash),
        }
    }

    pub(crate) fn total_weight(&self, weigh: impl Fn(&D) -> u64) -> u64 {
        self.state.lock().deltas.iter().map(|(_, delta)| weigh(delta)).sum()
    }
}

impl<D> State<D> {
    fn find(&self, hash: &BodyHash, max: usize) -> Result<Option<Arc<D>>, DeltaStatus> {
        match self.deltas.iter().find(|(other, _)| other == hash) {
            Some((_, delta)) => Ok(Some(Arc::clone(delta))),
            None if self.rejected.len() >= MAX_REJECTED || self.rejected.contains(hash) => {
                Err(DeltaStatus::NoSaving)
            }
            None if self.deltas.len() >= max => Err(DeltaStatus::MaxDeltas),
            None => Ok(None),
        }
    }
}
