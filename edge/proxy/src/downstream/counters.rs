//! Edge-wide counters that are updated outside the hit path.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use meridian_edge_http::server::limits::TimeoutKind;
use parking_lot::Mutex;

use crate::downstream::problem_tracker::ProblemTracker;
use crate::downstream::uncounted::UncountedMarker;

const MAX_READY_DELAY: Duration = Duration::from_secs(300);

/// Result of the recheck of a withdrawn page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecheckResult {
    /// The page is still public.
    Restored,
    /// The origin denies the page to everyone.
    Confirmed,
    /// The origin sent no usable response.
    Failed,
    /// The recheck could not run, or further rejections superseded it.
    Skipped,
}

impl RecheckResult {
    pub const ALL: [Self; 4] = [Self::Restored, Self::Confirmed, Self::Failed, Self::Skipped];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Restored => "restored",
            Self::Confirmed => "confirmed",
            Self::Failed => "failed",
            Self::Skipped => "skipped",
        }
    }
}

#[derive(Debug, Default)]
pub struct EdgeCounters {
    pub connections: AtomicI64,
    pub accepted: AtomicU64,
    /// In the order of [`TimeoutKind::ALL`].
    pub timeouts: [AtomicU64; TimeoutKind::ALL.len()],
    pub misdirected: AtomicU64,
    /// In the order of [`RecheckResult::ALL`].
    pub rechecks: [AtomicU64; RecheckResult::ALL.len()],
    pub rechecks_running: AtomicU64,
    pub registrations: AtomicU64,
    /// Number of switches from one control replica to another.
    pub rotations: AtomicU64,
    /// 1 while the change stream is open.
    pub stream_open: AtomicU64,
    /// 1 once the change stream has caught up.
    pub caught_up: AtomicU64,
    /// Delay after startup before `control.ready_after` starts counting; `u64::MAX` while sites are
    /// still arriving.
    pub ready_delay_ms: AtomicU64,
    /// Number of change streams opened.
    pub streams: AtomicU64,
    /// Successful acknowledgements.
    pub acks: AtomicU64,
    pub site_changes: AtomicU64,
    pub site_rejections: AtomicU64,
    /// 1 while the control plane is reachable.
    pub control_reachable: AtomicU64,
    /// Whether its last answer was that this edge should get no clients.
    pub is_withdrawn: AtomicBool,
    /// Why the control plane rejects this edge's registration, while it does.
    pub control_rejection: Mutex<Option<String>>,
    pub problems: ProblemTracker,
    /// The marker of requests that are excluded from statistics.
    pub uncounted: UncountedMarker,
}

impl EdgeCounters {
    /// How much longer than `control.ready_after` readiness waits. Capped, because the change
    /// stream may fail repeatedly.
    pub(crate) fn ready_delay(&self) -> Duration {
        Duration::from_millis(self.ready_delay_ms.load(Ordering::Relaxed)).min(MAX_READY_DELAY)
    }

    pub(crate) fn count_timeout(&self, limit: TimeoutKind) {
        let entry = TimeoutKind::ALL.iter().zip(&self.timeouts).find(|(kind, _)| **kind == limit);
        if let Some((_, count)) = entry {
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
