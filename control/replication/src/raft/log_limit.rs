//! Keeps the Raft log within `raft.log_size`, whatever the size of its entries: a snapshot replaces
//! them.
//!
//! openraft itself counts entries. Their number is limited by `raft.snapshot_every`.

use openraft::async_runtime::watch::WatchReceiver;

use crate::raft::log::EntryReader;
use crate::raft::state::Raft;

/// An action that shortens the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Remove the entries up to this one, which a snapshot covers.
    Purge(u64),
    /// Make a snapshot of everything up to this entry.
    Snapshot(u64),
}

/// The next step for a log that should drop its entries up to `purge_point`. All arguments are
/// indexes, `None` if there is none yet.
fn next_step(
    purge_point: Option<u64>,
    applied: Option<u64>,
    snapshot: Option<u64>,
    purged: Option<u64>,
) -> Option<Step> {
    let covered = purge_point?.min(snapshot.unwrap_or(0));
    if snapshot.is_some() && Some(covered) > purged {
        return Some(Step::Purge(covered));
    }
    applied.filter(|_| applied > snapshot).map(Step::Snapshot)
}

/// Keeps the log of `raft` within `limit` bytes.
pub(crate) async fn enforce_limit(raft: &Raft, log: &EntryReader, limit: u64) {
    let mut metrics = raft.metrics();
    let mut requested = None;
    while metrics.changed().await.is_ok() {
        // Purges down to half the limit. The rest stays for replicas that were down for a short
        // time.
        let Some(purge_point) = log.purge_point(limit).and_then(|_| log.purge_point(limit / 2))
        else {
            requested = None;
            continue;
        };
        let next = {
            let now = metrics.borrow_watched();
            let index = |log: &Option<_>| openraft::LogIdOptionExt::index(log);
            next_step(
                Some(purge_point),
                index(&now.last_applied),
                index(&now.snapshot),
                index(&now.purged),
            )
        };
        // Avoids repeating a request: openraft may take a while, and a snapshot covers more than
        // was requested.
        let is_requested = match (next, requested) {
            (Some(Step::Snapshot(_)), Some(Step::Snapshot(_))) => true,
            (next, requested) => next == requested,
        };
        if is_requested {
            continue;
        }
        requested = next;
        let triggered = match next {
            Some(Step::Purge(upto)) => raft.trigger().purge_log(upto).await,
            Some(Step::Snapshot(_)) => raft.trigger().snapshot().await,
            None => Ok(()),
        };
        if triggered.is_err() {
            return; // the engine has stopped
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Step, next_step};

    #[test]
    fn a_snapshot_comes_before_entries_are_removed() {
        let rows = [
            ((None, Some(9), None, None), None),
            ((Some(5), Some(9), None, None), Some(Step::Snapshot(9))),
            ((Some(5), Some(12), Some(9), None), Some(Step::Purge(5))),
            ((Some(5), Some(12), Some(3), None), Some(Step::Purge(3))),
            ((Some(5), Some(12), Some(3), Some(3)), Some(Step::Snapshot(12))),
            ((Some(5), Some(3), Some(3), Some(3)), None), // nothing else is applied yet
        ];
        for ((surplus, applied, snapshot, purged), want) in rows {
            assert_eq!(
                next_step(surplus, applied, snapshot, purged),
                want,
                "{surplus:?} {snapshot:?}"
            );
        }
    }
}
