//! Upper bound for how far this edge lags behind the purge log, using only its own clock.
//!
//! The response to a ping reports the end of the purge log when the ping arrived. Once the stream
//! has reached that cursor, every purge acknowledged before the ping was sent is applied here:
//! the edge was in sync as of the ping.
//!
//! # Invariants
//! - Cursors are only compared, for equality or for one vector enclosing the other; only control
//!   replicas know their contents. Responses may arrive in any order.
//! - Memory is bounded.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use meridian_control_wire::cursor::Cursor;

use crate::purge::control_lag::{ControlLag, SyncPoint};

/// Max recently delivered cursors to remember: more than the stream delivers during one ping.
const MAX_PASSED: usize = 4_096;
/// Max ping responses whose cursor the stream has not reached yet.
const MAX_PENDING: usize = 64;

#[derive(Debug)]
pub struct Staleness {
    passed: VecDeque<Cursor>,
    pending: VecDeque<(Cursor, SyncPoint)>,
    sync: Option<SyncPoint>,
    /// A cursor that an AP replica had and the stream has not delivered yet, and since when.
    missing: Option<(Cursor, Instant)>,
    /// The shared value that the hit path reads.
    reported: Arc<ControlLag>,
}

impl Staleness {
    /// Starts without a sync; `reported` receives all updates.
    pub fn new(reported: Arc<ControlLag>) -> Self {
        let passed = VecDeque::new();
        let pending = VecDeque::new();
        Self { passed, pending, sync: None, missing: None, reported }
    }

    /// Records a sync, if it is later than the current one.
    fn record_sync(&mut self, sync: Option<SyncPoint>) {
        if let Some(sync) = sync
            && self.sync.is_none_or(|last| sync.at > last.at)
        {
            self.sync = Some(sync);
            self.reported.record_sync(sync);
        }
        let last = self.sync.map(|last| last.at);
        self.pending.retain(|(_, sync)| Some(sync.at) > last);
    }

    /// The stream has delivered everything up to `cursor`.
    pub fn on_delivered(&mut self, cursor: &Cursor) {
        // Only pings whose cursor is covered: the order of responses implies nothing about the
        // others.
        let reached = self.pending.iter().filter(|(pending, _)| cursor.covers_vector(pending));
        self.record_sync(reached.map(|(_, sync)| *sync).max());
        self.missing.take_if(|(missing, _)| cursor.covers_vector(missing));
        if self.passed.back() != Some(cursor) {
            if self.passed.len() >= MAX_PASSED {
                self.passed.pop_front();
            }
            self.passed.push_back(cursor.clone());
        }
    }

    /// An AP replica had everything up to `cursor` when it was queried at `requested_at`.
    pub fn on_replica_cursor(&mut self, cursor: &Cursor, requested_at: Instant) {
        if self.missing.is_none() && !self.has_passed(cursor) {
            self.missing = Some((cursor.clone(), requested_at));
        }
    }

    /// Call it when a replica stops reporting its cursor: it may be gone with its last changes.
    pub fn forget_replica_cursor(&mut self) {
        self.missing = None;
    }

    fn has_passed(&self, cursor: &Cursor) -> bool {
        self.passed.iter().rev().any(|passed| passed == cursor)
            || self.passed.back().is_some_and(|newest| newest.covers_vector(cursor))
    }

    /// Handles a ping response that reported `cursor`. The ping was sent at `sync.at`.
    pub fn on_pong(&mut self, cursor: Cursor, sync: SyncPoint) {
        if self.has_passed(&cursor) {
            self.record_sync(Some(sync));
            return;
        }
        if self.sync.is_some_and(|last| sync.at <= last.at) {
            return; // a late duplicate
        }
        if self.pending.len() >= MAX_PENDING {
            self.pending.pop_front();
        }
        self.pending.push_back((cursor, sync));
    }

    /// All purges acknowledged before this time are applied; `None` until a replica has confirmed
    /// that.
    pub fn synced_at(&self) -> Option<Instant> {
        self.sync.map(|sync| sync.at)
    }

    /// Since when the stream has been behind a known cursor; `None` if it has caught up.
    pub fn missing_since(&self) -> Option<Instant> {
        let missing = self.missing.iter().map(|(_, since)| *since);
        self.pending.iter().map(|(_, sync)| sync.at).chain(missing).min()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn cursor(n: usize) -> Cursor {
        format!("c{n}").parse().unwrap()
    }

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn knowledge_is_as_old_as_the_last_reached_ping() {
        let zero = start();
        let at = |seconds| zero + Duration::from_secs(seconds);
        let fresh =
            |seconds| SyncPoint { at: at(seconds), lease: Some(Duration::from_secs(seconds)) };
        let at_last = |staleness: &Staleness| {
            let known = staleness.sync?;
            assert_eq!(Some(fresh(known.at.duration_since(zero).as_secs())), staleness.sync);
            Some(known.at)
        };
        let mut staleness = Staleness::new(Arc::new(ControlLag::new(zero)));
        staleness.on_delivered(&cursor(1));
        assert_eq!(at_last(&staleness), None);
        staleness.on_pong(cursor(1), fresh(1));
        assert_eq!(at_last(&staleness), Some(at(1)));
        staleness.on_pong(cursor(3), fresh(2)); // purges are on their way
        staleness.on_pong(cursor(3), fresh(3));
        staleness.on_pong(cursor(5), fresh(4));
        assert_eq!(at_last(&staleness), Some(at(1)));
        staleness.on_delivered(&cursor(2));
        assert_eq!(at_last(&staleness), Some(at(1)));
        staleness.on_delivered(&cursor(3));
        assert_eq!(at_last(&staleness), Some(at(3)));
        staleness.on_delivered(&cursor(4));
        staleness.on_pong(cursor(3), fresh(2)); // a late answer
        assert_eq!(at_last(&staleness), Some(at(3)));
        staleness.on_delivered(&cursor(5));
        assert_eq!(at_last(&staleness), Some(at(4)));
    }

    #[test]
    fn memory_is_bounded() {
        let zero = start();
        let mut staleness = Staleness::new(Arc::new(ControlLag::new(zero)));
        for n in 0..MAX_PASSED + 10 {
            staleness.on_delivered(&cursor(n));
            staleness.on_pong(cursor(1_000_000 + n), SyncPoint { at: zero, lease: None });
        }
        assert_eq!((staleness.passed.len(), staleness.pending.len()), (MAX_PASSED, MAX_PENDING));
    }
}
