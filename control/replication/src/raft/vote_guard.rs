//! Decides whether this replica may vote. Its data directory can be restored from an older copy,
//! and a replica that lost entries which it had acknowledged could elect a leader that never had
//! them.
//!
//! - If the directory is a copy (see `copy_marker`), the replica does not participate until enough
//!   peers have reported their logs to cover every entry that it may have acknowledged, and every
//!   vote that took effect. From then on it votes only for a candidate whose log has everything
//!   that those peers had.
//! - In its original directory the replica does not wait for reports, so that two of three replicas
//!   continue when the third is lost. It votes only for a candidate whose log has what the
//!   reporting peers knew to be committed, as every valid leader's does. This also detects the copy
//!   of a whole disk, if a replica with more entries is up.
//!
//! `recovery` queries the peers.

use std::collections::BTreeMap;

use meridian_config::units::NodeName;
use openraft::alias::{LogIdOf, VoteOf};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::raft::types::TypeConfig;

type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// The vote and log position of a replica, as reported to the others.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogReport {
    pub(crate) vote: Vote,
    pub(crate) last: Option<LogId>,
    pub(crate) committed: Option<LogId>,
    /// Whether the reporting replica may itself have lost log entries.
    pub(crate) forgetful: bool,
}

/// The reports received from other replicas since startup.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct PeerReports {
    /// For each peer that has reported, whether its log is intact.
    intact: BTreeMap<NodeName, bool>,
    /// The highest reported vote. `last` and `committed` are likewise the highest reported.
    pub(super) vote: Option<Vote>,
    pub(super) last: Option<LogId>,
    pub(super) committed: Option<LogId>,
}

impl PeerReports {
    /// Adds the report of `name`. A replica with an empty disk has nothing.
    pub(super) fn insert(&mut self, name: NodeName, report: LogReport, is_empty: bool) {
        self.intact.insert(name, !is_empty && !report.forgetful);
        self.vote = match self.vote {
            Some(vote) if vote >= report.vote => Some(vote),
            _ => Some(report.vote),
        };
        self.last = self.last.max(report.last);
        self.committed = self.committed.max(report.committed);
    }

    pub(super) fn contains(&self, name: &NodeName) -> bool {
        self.intact.contains_key(name)
    }

    /// Whether enough peers have reported to cover every entry that this replica may have helped
    /// commit. Also true once all `others` have reported, since there is nothing more to wait for.
    pub(super) fn is_sufficient(&self, others: usize) -> bool {
        let intact = self.intact.values().filter(|intact| **intact).count();
        intact * 2 > others || self.intact.len() >= others
    }
}

/// Whether this replica's log has all entries that it acknowledged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LogIntegrity {
    /// Nothing was lost, as far as its files show.
    #[default]
    Intact,
    /// The data directory is a copy, and too few peers have reported their logs.
    AwaitingReports,
    /// The data directory is a copy, and entries up to `GuardState::required` may still be missing.
    Recovering,
}

/// Why this replica does not vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum VoteRejection {
    #[error(
        "the data folder of this replica is a copy: it does not participate until the other \
         replicas have reported their logs"
    )]
    AwaitingReports,
    #[error("that log lacks changes that this replica may have acknowledged")]
    LogBehind,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct GuardState {
    pub(super) integrity: LogIntegrity,
    /// A candidate's log must reach this entry to get this replica's vote.
    pub(super) required: Option<LogId>,
}

impl GuardState {
    /// Checks whether this replica may vote for a candidate, possibly itself, whose log ends with
    /// `last`.
    fn check_vote(self, last: Option<LogId>) -> Result<(), VoteRejection> {
        match self.integrity {
            LogIntegrity::AwaitingReports => Err(VoteRejection::AwaitingReports),
            _ if last < self.required => Err(VoteRejection::LogBehind),
            _ => Ok(()),
        }
    }
}

/// The voting restrictions of a running replica.
#[derive(Debug)]
pub(crate) struct VoteGuard(Mutex<GuardState>);

impl VoteGuard {
    /// The state at startup, in a directory that may be a copy.
    pub(crate) fn new(is_copy: bool) -> Self {
        let integrity = if is_copy { LogIntegrity::AwaitingReports } else { LogIntegrity::Intact };
        Self(Mutex::new(GuardState { integrity, required: None }))
    }

    fn lock(&self) -> MutexGuard<'_, GuardState> {
        self.0.lock()
    }

    pub(super) fn set(&self, state: GuardState) {
        *self.lock() = state;
    }

    /// Whether this replica may have lost log entries that it has not recovered.
    pub(crate) fn may_have_lost_entries(&self) -> bool {
        self.lock().integrity != LogIntegrity::Intact
    }

    /// Checks whether this replica may participate in Raft at all.
    pub(crate) fn check_participation(&self) -> Result<(), VoteRejection> {
        match self.lock().integrity {
            LogIntegrity::AwaitingReports => Err(VoteRejection::AwaitingReports),
            LogIntegrity::Intact | LogIntegrity::Recovering => Ok(()),
        }
    }

    /// Checks whether this replica may vote for a candidate, possibly itself, whose log ends with
    /// `last`.
    pub(crate) fn check_vote(&self, last: Option<LogId>) -> Result<(), VoteRejection> {
        self.lock().check_vote(last)
    }
}

#[cfg(test)]
mod tests {
    use super::{GuardState, LogId, LogIntegrity, LogReport, PeerReports, Vote, VoteRejection};

    fn id(term: u64, index: u64) -> Option<LogId> {
        let leader_id = openraft::impls::leader_id_adv::LeaderId { term, node_id: 1 };
        Some(LogId { leader_id, index })
    }

    fn held(term: u64, last: u64, committed: u64, forgetful: bool) -> LogReport {
        let (vote, committed) = (Vote::new(term, 1), id(term, committed));
        LogReport { vote, last: id(term, last), committed, forgetful }
    }

    #[test]
    fn votes_only_for_logs_with_all_that_may_be_acknowledged() {
        use LogIntegrity::{AwaitingReports, Intact, Recovering};
        use VoteRejection::LogBehind;
        let rows = [
            // what it remembers, what a leader must have; the end of a log: the answer
            (Intact, None, None, Ok(())), // the first start of a new cluster
            (Intact, id(2, 7), id(2, 7), Ok(())),
            (Intact, id(2, 7), id(3, 5), Ok(())), // a later leader had all that was committed
            (Intact, id(2, 7), id(2, 6), Err(LogBehind)),
            (Intact, id(2, 7), None, Err(LogBehind)),
            (AwaitingReports, None, id(9, 9), Err(VoteRejection::AwaitingReports)),
            (AwaitingReports, id(2, 7), id(9, 9), Err(VoteRejection::AwaitingReports)),
            (Recovering, id(2, 7), id(2, 8), Ok(())),
            (Recovering, id(2, 7), id(1, 9), Err(LogBehind)),
        ];
        for (integrity, required, last, answer) in rows {
            assert_eq!(
                GuardState { integrity, required }.check_vote(last),
                answer,
                "{integrity:?} {required:?} {last:?}"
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
        ];
        for (others, held, enough) in rows {
            let mut answers = PeerReports::default();
            for (n, held) in held.iter().enumerate() {
                answers.insert(format!("control-{n}").parse().unwrap(), *held, false);
            }
            assert_eq!(answers.is_sufficient(others), enough, "{others} {held:?}");
        }
        let mut empty = PeerReports::default();
        empty.insert("a".parse().unwrap(), whole, false);
        empty.insert("b".parse().unwrap(), whole, false);
        empty.insert("c".parse().unwrap(), whole, true);
        assert!(!empty.is_sufficient(4), "a lost disk knows nothing");
    }

    #[test]
    fn answers_are_joined() {
        let mut answers = PeerReports::default();
        for (name, held) in [("a", held(2, 9, 3, false)), ("b", held(3, 5, 5, false))] {
            answers.insert(name.parse().unwrap(), held, false);
        }
        assert_eq!((answers.last, answers.committed), (id(3, 5), id(3, 5)));
        assert_eq!(answers.vote, Some(Vote::new(3, 1)));
    }
}
