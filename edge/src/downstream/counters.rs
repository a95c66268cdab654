//! Counters of the whole edge that are updated outside the hit path.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::downstream::connection::Overdue;
use crate::downstream::problem_board::ProblemBoard;
use crate::downstream::uncounted::Mark;

const MAX_READY_DELAY: Duration = Duration::from_secs(300);

/// How the recheck of a withdrawn page has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecheckResult {
    /// The page is still public.
    Restored,
    /// It is closed to everyone.
    Confirmed,
    /// The origin gave no usable answer.
    Failed,
    /// It could not run, or further refusals overtook it.
    Skipped,
}

impl RecheckResult {
    pub(crate) const ALL: [Self; 4] =
        [Self::Restored, Self::Confirmed, Self::Failed, Self::Skipped];

    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Confirmed => "confirmed",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct EdgeCounters {
    pub(crate) connections: AtomicI64,
    pub(crate) accepted: AtomicU64,
    /// In the order of [`Overdue::ALL`].
    pub(crate) overdue: [AtomicU64; Overdue::ALL.len()],
    pub(crate) misdirected: AtomicU64,
    /// In the order of [`RecheckResult::ALL`].
    pub(crate) rechecks: [AtomicU64; RecheckResult::ALL.len()],
    pub(crate) rechecks_running: AtomicU64,
    pub(crate) registrations: AtomicU64,
    /// Changes from one control replica to another.
    pub(crate) rotations: AtomicU64,
    /// 1 while the change stream is open.
    pub(crate) stream_open: AtomicU64,
    /// 1 once the stream has reached the present.
    pub(crate) attached: AtomicU64,
    /// `control.ready_after` counts from this long after the start; `u64::MAX` while sites arrive.
    pub(crate) ready_delay_ms: AtomicU64,
    /// Streams opened.
    pub(crate) streams: AtomicU64,
    /// Successful acknowledgements.
    pub(crate) acks: AtomicU64,
    pub(crate) site_changes: AtomicU64,
    pub(crate) site_refusals: AtomicU64,
    /// 1 while the control plane answers this edge.
    pub(crate) control_reachable: AtomicU64,
    /// Why the control plane refuses to register this edge, while it does.
    pub(crate) control_refusal: Mutex<Option<String>>,
    pub(crate) problems: ProblemBoard,
    /// What marks requests that none of this counts.
    pub(crate) uncounted: Mark,
}

impl EdgeCounters {
    /// How much longer than `control.ready_after` readiness waits. It is limited, because a stream
    /// may fail again and again.
    pub(crate) fn ready_delay(&self) -> Duration {
        Duration::from_millis(self.ready_delay_ms.load(Ordering::Relaxed)).min(MAX_READY_DELAY)
    }

    pub(crate) fn count_overdue(&self, limit: Overdue) {
        let counted = Overdue::ALL.iter().zip(&self.overdue).find(|(one, _)| **one == limit);
        if let Some((_, count)) = counted {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_recheck(&self, result: RecheckResult) {
        if let Some(count) = self.rechecks.get(result as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn count_connections(&self, change: i64) {
        self.connections.fetch_add(change, Ordering::Relaxed);
    }

    pub(crate) fn count_accepted(&self) {
        self.accepted.fetch_add(1, Ordering::Relaxed);
    }
}
