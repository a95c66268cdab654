//! Decides whether this replica may vote. Its data folder can be put back from an older copy, and a
//! replica that forgot what it had acknowledged could elect a leader that never had it.
//!
//! - In a folder that is a copy (see `mark`) it takes no part until enough others have answered:
//!   one of them has each entry that it may have acknowledged, and knows each vote that counted.
//!   From then on it votes only for a log that has all that theirs had.
//! - In its own folder it waits for none of them, so that two of three replicas go on when the
//!   third is lost. It votes only for a log that has what they knew to be committed, as each valid
//!   leader does. This also recognises the copy of a whole disk, if a replica that knows more is up.
//!
//! `recall` asks the others.

use std::collections::BTreeMap;

use meridian_config::units::NodeName;
use openraft::alias::{LogIdOf, VoteOf};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::replication::raft::types::TypeConfig;

type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// What a replica has, as it tells the others.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub(crate) vote: Vote,
    pub(crate) last: Option<LogId>,
    pub(crate) committed: Option<LogId>,
    /// It may have forgotten something itself.
    pub(crate) forgetful: bool,
}

/// What the other replicas have told since the start.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Answers {
    /// Whether each of them remembers everything.
    whole: BTreeMap<NodeName, bool>,
    /// The latest vote, last entry and committed entry of any.
    pub(super) vote: Option<Vote>,
    pub(super) last: Option<LogId>,
    pub(super) committed: Option<LogId>,
}

impl Answers {
    /// Adds the answer of `name`. A replica of an earlier version tells nothing, and one with an
    /// empty disk has nothing.
    pub(super) fn add(&mut self, name: NodeName, held: Option<Held>, is_empty: bool) {
        self.whole.insert(name, !is_empty && held.is_none_or(|held| !held.forgetful));
        let Some(held) = held else { return };
        self.vote = match self.vote {
            Some(vote) if vote >= held.vote => Some(vote),
            _ => Some(held.vote),
        };
        self.last = self.last.max(held.last);
        self.committed = self.committed.max(held.committed);
    }

    pub(super) fn has(&self, name: &NodeName) -> bool {
        self.whole.contains_key(name)
    }

    /// Whether one of them has each entry that a majority of them and this replica acknowledged.
    /// There is nothing to wait for when all `others` have answered.
    pub(super) fn are_enough(&self, others: usize) -> bool {
        let whole = self.whole.values().filter(|whole| **whole).count();
        whole * 2 > others || self.whole.len() >= others
    }
}

/// What this replica remembers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Memory {
    /// Everything, as far as its files tell.
    #[default]
    Whole,
    /// Its folder is a copy, and too few others have told what they have.
    Unknown,
    /// Its folder is a copy, and it lacks nothing else than what it owes.
    Known,
}

/// Why it does not vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Reluctance {
    #[error(
        "the data folder of this replica is a copy: it does not participate until the other \
         replicas have reported their logs"
    )]
    Unknown,
    #[error("that log lacks changes that this replica may have acknowledged")]
    Lacking,
}

/// The state of the decision.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Doubt {
    pub(super) memory: Memory,
    /// A leader must have this entry.
    pub(super) owed: Option<LogId>,
}

impl Doubt {
    /// Whether this replica may vote for a log that ends with `last`, its own or another.
    fn may_vote(self, last: Option<LogId>) -> Result<(), Reluctance> {
        match self.memory {
            Memory::Unknown => Err(Reluctance::Unknown),
            _ if last < self.owed => Err(Reluctance::Lacking),
            _ => Ok(()),
        }
    }
}

/// The doubt of a running replica.
#[derive(Debug)]
pub(crate) struct Doubts(Mutex<Doubt>);

impl Doubts {
    /// At the start, in a folder that may be a copy.
    pub(crate) fn new(is_copy: bool) -> Self {
        let memory = if is_copy { Memory::Unknown } else { Memory::Whole };
        Self(Mutex::new(Doubt { memory, owed: None }))
    }

    fn doubt(&self) -> MutexGuard<'_, Doubt> {
        self.0.lock()
    }

    pub(super) fn set(&self, doubt: Doubt) {
        *self.doubt() = doubt;
    }

    /// Whether this replica may have forgotten something that the others did not tell yet, or that
    /// it does not have again.
    pub(crate) fn is_forgetful(&self) -> bool {
        self.doubt().memory != Memory::Whole
    }

    /// Whether it takes part in anything.
    pub(crate) fn takes_part(&self) -> Result<(), Reluctance> {
        match self.doubt().memory {
            Memory::Unknown => Err(Reluctance::Unknown),
            Memory::Whole | Memory::Known => Ok(()),
        }
    }

    /// Whether it may vote for a log that ends with `last`, its own or another.
    pub(crate) fn may_vote(&self, last: Option<LogId>) -> Result<(), Reluctance> {
        self.doubt().may_vote(last)
    }
}

#[cfg(test)]
mod tests {
    use super::{Answers, Doubt, Held, LogId, Memory, Reluctance, Vote};

    fn id(term: u64, index: u64) -> Option<LogId> {
        let leader_id = openraft::impls::leader_id_adv::LeaderId { term, node_id: 1 };
        Some(LogId { leader_id, index })
    }

    fn held(term: u64, last: u64, committed: u64, forgetful: bool) -> Option<Held> {
        let (vote, committed) = (Vote::new(term, 1), id(term, committed));
        Some(Held { vote, last: id(term, last), committed, forgetful })
    }

    #[test]
    fn votes_only_for_logs_with_all_that_may_be_acknowledged() {
        use Memory::{Known, Unknown, Whole};
        use Reluctance::{Lacking, Unknown as Untold};
        let rows = [
            // what it remembers, what a leader must have; the end of a log: the answer
            (Whole, None, None, Ok(())), // the first start of a new cluster
            (Whole, id(2, 7), id(2, 7), Ok(())),
            (Whole, id(2, 7), id(3, 5), Ok(())), // a later leader had all that was committed
            (Whole, id(2, 7), id(2, 6), Err(Lacking)),
            (Whole, id(2, 7), None, Err(Lacking)),
            (Unknown, None, id(9, 9), Err(Untold)),
            (Unknown, id(2, 7), id(9, 9), Err(Untold)),
            (Known, id(2, 7), id(2, 8), Ok(())),
            (Known, id(2, 7), id(1, 9), Err(Lacking)),
        ];
        for (memory, owed, last, answer) in rows {
            assert_eq!(
                Doubt { memory, owed }.may_vote(last),
                answer,
                "{memory:?} {owed:?} {last:?}"
            );
        }
    }

    #[test]
    fn enough_answers_include_one_that_knows() {
        let (whole, forgetful) = (held(1, 1, 1, false), held(1, 1, 1, true));
        let rows = [
            // other replicas, their answers: whether they are enough
            (0, vec![], true),
            (1, vec![whole], true),
            (2, vec![whole], false), // the other one may have acknowledged it with this replica
            (2, vec![whole, whole], true),
            (2, vec![whole, forgetful], true), // there is no other one to ask
            (4, vec![whole, whole], false),
            (4, vec![whole, whole, whole], true),
            (4, vec![whole, whole, forgetful], false),
            (4, vec![None, None, None], true), // an earlier version tells nothing
        ];
        for (others, held, enough) in rows {
            let mut answers = Answers::default();
            for (n, held) in held.iter().enumerate() {
                answers.add(format!("control-{n}").parse().unwrap(), *held, false);
            }
            assert_eq!(answers.are_enough(others), enough, "{others} {held:?}");
        }
        let mut empty = Answers::default();
        empty.add("a".parse().unwrap(), whole, false);
        empty.add("b".parse().unwrap(), whole, false);
        empty.add("c".parse().unwrap(), None, true);
        assert!(!empty.are_enough(4), "a lost disk knows nothing");
    }

    #[test]
    fn answers_are_joined() {
        let mut answers = Answers::default();
        for (name, held) in [("a", held(2, 9, 3, false)), ("b", held(3, 5, 5, false)), ("c", None)]
        {
            answers.add(name.parse().unwrap(), held, false);
        }
        assert_eq!((answers.last, answers.committed), (id(3, 5), id(3, 5)));
        assert_eq!(answers.vote, Some(Vote::new(3, 1)));
    }
}
