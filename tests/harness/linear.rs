//! Checks whether a recorded history is linearizable (Herlihy and Wing 1990).
//!
//! Checks one object at a time: linearizability is local, so a history of many keys is linearizable
//! if that of each key is. Uses the search of Wing and Gong (1993) with the cache of Lowe (2017),
//! which never explores a state twice with the same completed calls.
//!
//! Absent on purpose: recording calls, and clocks: times are only compared.

use std::collections::{BTreeSet, HashSet};
use std::hash::Hash;

/// The sequential behaviour of an object.
pub trait Object {
    /// Its state.
    type State: Clone + Eq + Hash;
    /// A call with its response, if there was one.
    type Call;

    /// The state before the first call.
    fn initial() -> Self::State;

    /// The state after `call`; `None` if the response is impossible in `state`.
    fn apply(state: &Self::State, call: &Self::Call) -> Option<Self::State>;
}

/// A call as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedCall<C> {
    /// The request and its response.
    pub call: C,
    /// When it was sent.
    pub sent: u64,
    /// When the response arrived; `None` if it never did, so that the effect is unknown.
    pub answered: Option<u64>,
}

/// Whether `history` is linearizable: every completed call takes effect at one instant between
/// request and response, and every other call at one instant after its request, or never.
#[must_use]
pub fn is_linearizable<O: Object>(history: &[RecordedCall<O::Call>]) -> bool {
    let calls = Calls::of(history);
    let mut seen = HashSet::new();
    let mut open = vec![(Done::default(), O::initial())];
    while let Some((done, state)) = open.pop() {
        let Some(before) = calls.first_answer(&done) else {
            return true; // the remaining calls were never answered
        };
        // The last item is tried first: the earliest request. Unanswered calls are tried last,
        // because most had no effect.
        let unheard = calls.unheard.iter().take_while(|call| call.sent <= before).enumerate();
        for (at, recorded) in unheard.filter(|(at, _)| !done.unheard.contains(at)) {
            if let Some(next) = O::apply(&state, &recorded.call) {
                let step = (done.with_unheard(at), next);
                if seen.insert(step.clone()) {
                    open.push(step);
                }
            }
        }
        let until = calls.answered.partition_point(|(recorded, _)| recorded.sent <= before);
        for at in (done.below..until).rev().filter(|at| !done.beyond.contains(at)) {
            let Some((recorded, _)) = calls.answered.get(at) else { continue };
            if let Some(next) = O::apply(&state, &recorded.call) {
                let step = (done.with(at), next);
                if seen.insert(step.clone()) {
                    open.push(step);
                }
            }
        }
    }
    false
}

/// The calls of a history, each kind in the order of requests.
struct Calls<'a, C> {
    /// With the time of the answer.
    answered: Vec<(&'a RecordedCall<C>, u64)>,
    unheard: Vec<&'a RecordedCall<C>>,
}

impl<'a, C> Calls<'a, C> {
    fn of(history: &'a [RecordedCall<C>]) -> Self {
        let (mut answered, mut unheard) = (Vec::new(), Vec::new());
        for recorded in history {
            match recorded.answered {
                Some(moment) => answered.push((recorded, moment)),
                None => unheard.push(recorded),
            }
        }
        answered.sort_by_key(|(recorded, _)| recorded.sent);
        unheard.sort_by_key(|recorded| recorded.sent);
        Self { answered, unheard }
    }

    /// The time of the first answer among the remaining calls: the next call must have been sent
    /// before it.
    fn first_answer(&self, done: &Done) -> Option<u64> {
        let mut first = None;
        for (at, (recorded, moment)) in self.answered.iter().enumerate().skip(done.below) {
            if first.is_some_and(|first| recorded.sent > first) {
                break; // later ones were answered later
            }
            if !done.beyond.contains(&at) {
                first = Some(first.map_or(*moment, |first: u64| first.min(*moment)));
            }
        }
        first
    }
}

/// Completed calls.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
struct Done {
    /// All answered calls before this index.
    below: usize,
    /// And these: only a few, as each was sent before the first answer of the others.
    beyond: BTreeSet<usize>,
    unheard: BTreeSet<usize>,
}

impl Done {
    fn with(&self, at: usize) -> Self {
        let mut done = self.clone();
        done.beyond.insert(at);
        while done.beyond.remove(&done.below) {
            done.below += 1;
        }
        done
    }

    fn with_unheard(&self, at: usize) -> Self {
        let mut done = self.clone();
        done.unheard.insert(at);
        done
    }
}

/// A configuration register with writes, conditional writes and reads.
#[derive(Debug)]
pub enum Register {}

/// A call to a [`Register`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RegisterCall {
    /// The revision and value that were read; `None` if the register did not exist.
    Read(Option<(u64, u64)>),
    /// Sets `value` if the revision matches `expected`: that number, 0 for a missing register, or
    /// `None` for any.
    Write {
        /// The condition.
        expected: Option<u64>,
        /// The value.
        value: u64,
        /// The result.
        outcome: WriteOutcome,
    },
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Its revision, higher than all earlier ones.
    Revision(u64),
    /// The condition did not match.
    Conflict,
    /// Unknown.
    Unknown,
}

/// The state of a register.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct RegisterState {
    value: Option<u64>,
    /// `None` if the writer never learned its revision.
    revision: Option<u64>,
    /// Every later revision is above this.
    above: u64,
}

impl Register {
    /// `history` without unanswered writes whose value was never read. Without conditional writes
    /// this is linearizable if and only if `history` is, because invisible writes need not have
    /// happened. Values must be unique.
    #[must_use]
    pub fn without_unobserved(
        history: &[RecordedCall<RegisterCall>],
    ) -> Vec<RecordedCall<RegisterCall>> {
        let read: HashSet<u64> = history.iter().filter_map(Self::value_read).collect();
        let unseen = |call: &RegisterCall| match call {
            RegisterCall::Write { value, outcome: WriteOutcome::Unknown, .. } => {
                !read.contains(value)
            }
            RegisterCall::Write { .. } | RegisterCall::Read(_) => false,
        };
        history.iter().filter(|recorded| !unseen(&recorded.call)).cloned().collect()
    }

    fn value_read(recorded: &RecordedCall<RegisterCall>) -> Option<u64> {
        match recorded.call {
            RegisterCall::Read(found) => found.map(|(_, value)| value),
            RegisterCall::Write { .. } => None,
        }
    }
}

impl Object for Register {
    type State = RegisterState;
    type Call = RegisterCall;

    fn initial() -> RegisterState {
        RegisterState { value: None, revision: Some(0), above: 0 }
    }

    fn apply(held: &RegisterState, call: &RegisterCall) -> Option<RegisterState> {
        match *call {
            RegisterCall::Read(found) => held.read(found),
            RegisterCall::Write { expected, value, outcome } => {
                held.write(expected, value, outcome)
            }
        }
    }
}

impl RegisterState {
    /// The state after a read of `found`, which may reveal the revision of an unanswered write.
    fn read(&self, found: Option<(u64, u64)>) -> Option<Self> {
        let Some((revision, value)) = found else {
            return self.value.is_none().then(|| self.clone());
        };
        let fits = match self.revision {
            Some(known) => known == revision,
            None => revision > self.above,
        };
        let read = Self { value: Some(value), revision: Some(revision), above: revision };
        (self.value == Some(value) && fits).then_some(read)
    }

    fn write(&self, expected: Option<u64>, value: u64, outcome: WriteOutcome) -> Option<Self> {
        let could_hold = expected.is_none_or(|expected| self.may_have(expected));
        let must_hold = expected.is_none_or(|expected| self.revision == Some(expected));
        match outcome {
            WriteOutcome::Conflict => (!must_hold).then(|| self.clone()),
            WriteOutcome::Revision(revision) => {
                let grows = revision > self.above;
                let after = Self { value: Some(value), revision: Some(revision), above: revision };
                (could_hold && grows).then_some(after)
            }
            WriteOutcome::Unknown if could_hold => {
                Some(Self { value: Some(value), revision: None, above: self.above })
            }
            WriteOutcome::Unknown => Some(self.clone()),
        }
    }

    fn may_have(&self, revision: u64) -> bool {
        self.revision.map_or(revision > self.above, |known| known == revision)
    }
}

/// The log of purges: each gets a position above all earlier ones; readers see the last one.
#[derive(Debug)]
pub enum Log {}

/// A call to a [`Log`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogCall {
    /// The position of an accepted purge; `None` if unknown.
    Append(Option<u64>),
    /// The last position.
    Last(u64),
}

impl Object for Log {
    /// The last known position, and whether there are purges with an unknown one.
    type State = (u64, bool);
    type Call = LogCall;

    fn initial() -> (u64, bool) {
        (0, false)
    }

    fn apply(&(last, more): &(u64, bool), call: &LogCall) -> Option<(u64, bool)> {
        match *call {
            LogCall::Append(Some(position)) => (position > last).then_some((position, false)),
            LogCall::Append(None) => Some((last, true)),
            LogCall::Last(found) if more => (found > last).then_some((found, false)),
            LogCall::Last(found) => (found == last).then_some((last, false)),
        }
    }
}
