//! How far the edge may lag behind the purge log, for the hit path; and what a route does when the
//! lag exceeds its limit. The task that follows the purge stream updates two atomics.
//!
//! Uses only this edge's clock, and only elapsed time, measured from when a ping was *sent*: its
//! response may be that old. A clock may run fast or slow by [`DRIFT_DIVISOR`].
//!
//! # Invariants
//! - [`ControlLag::upper_bound`] is an upper bound: every purge acknowledged longer ago has been
//!   applied.
//! - A `fail_closed` route stops using stored responses before the leader that granted the lease
//!   considers it expired.
//! - No route is within its limit before the first sync of this process: an edge that has stopped
//!   is not registered, so purges do not wait for it. A partitioned AP replica may report a sync
//!   from that time, which does not count.
//! - A check costs two loads and a comparison, and only for edges with a control plane.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_config::control_loss::ControlLoss;
use meridian_control_wire::drift::DRIFT_DIVISOR;

/// The `detail` of `Cache-Status` if purges of any age may be missing.
pub const UNKNOWN_LAG: &str = "control-lag=unknown";

/// No lease: only the route's own limit applies.
const NO_LEASE: u64 = u64::MAX;

/// How long before the start of the process the last sync may be dated.
const MAX_BACKDATE: Duration = Duration::from_hours(30 * 24);

/// A time at which the edge was in sync with the purge log, and the lease granted for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SyncPoint {
    /// Every purge acknowledged before this time has been applied.
    pub at: Instant,
    /// How long after `at` the edge may assume that it has applied every purge.
    pub lease: Option<Duration>,
}

#[derive(Debug)]
pub struct ControlLag {
    started_at: Instant,
    /// Time of the last sync: nanoseconds since `started_at` plus one; 0 for never.
    synced_at: AtomicU64,
    /// The lease, as measured by this clock.
    lease: AtomicU64,
    /// Another process of this edge now follows the purge stream and acknowledges purges.
    is_replaced: AtomicBool,
    /// Purges may have become effective without this edge, however recent a response is.
    is_unregistered: AtomicBool,
    /// The last time at which the edge is known to have been absent, like `synced_at`.
    absent_at: AtomicU64,
    /// The last sync from before `absent_at`, like `synced_at`. It is only reported.
    inherited_sync: AtomicU64,
    /// Responses with a lower stamp are unconfirmed; 0 after the first sync.
    first_stamp: AtomicU64,
    /// Responses with a lower stamp are from before a restore of the control plane.
    restore_stamp: AtomicU64,
}

/// A route's max lag, and its behaviour when the lag exceeds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LagPolicy {
    pub loss: ControlLoss,
    pub limit: LagLimit,
}

/// A max lag, shortened so that it is not exceeded even if the clock runs slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LagLimit(u64);

impl LagLimit {
    pub fn new(time: Duration) -> Self {
        Self(nanos(time - time / DRIFT_DIVISOR).saturating_sub(1))
    }

    /// The limit as configured, without the drift margin.
    pub fn configured(self) -> Duration {
        let measured = self.0.saturating_add(1);
        Duration::from_nanos(measured.saturating_add(measured / u64::from(DRIFT_DIVISOR - 1)))
    }

    /// The limit as measured by this clock.
    pub fn measured(self) -> Duration {
        Duration::from_nanos(self.0)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX - 1)
}

impl ControlLag {
    /// `started_at` is the start of the process; there has been no sync yet.
    pub fn new(started_at: Instant) -> Self {
        // The last sync may be that of an earlier process.
        let lag = Self {
            started_at: started_at.checked_sub(MAX_BACKDATE).unwrap_or(started_at),
            absent_at: AtomicU64::new(0),
            synced_at: AtomicU64::new(0),
            lease: AtomicU64::new(NO_LEASE),
            is_replaced: AtomicBool::new(false),
            is_unregistered: AtomicBool::new(false),
            inherited_sync: AtomicU64::new(0),
            first_stamp: AtomicU64::new(0),
            restore_stamp: AtomicU64::new(0),
        };
        lag.record_absence(started_at);
        lag
    }

    /// Records that this process has not registered by `now`, so no purge has waited for it.
    pub fn record_absence(&self, now: Instant) {
        self.absent_at.store(self.encode(now), Ordering::Release);
    }

    /// Makes every response unconfirmed, because purges do not wait for this edge.
    pub fn mark_unregistered(&self) {
        self.is_unregistered.store(true, Ordering::Release);
    }

    /// Call it once the edge has registered, and has applied the purges that its replica had then.
    pub fn mark_registered(&self) {
        self.is_unregistered.store(false, Ordering::Release);
    }

    /// Records that the disk has responses of an earlier process, with stamps below `first_stamp`.
    /// `synced_at` is the last sync of that process.
    pub fn record_restart(&self, first_stamp: u64, synced_at: Option<Instant>) {
        self.first_stamp.store(first_stamp, Ordering::Release);
        self.inherited_sync.store(synced_at.map_or(0, |at| self.encode(at)), Ordering::Release);
    }

    /// Records that purges of responses with stamps below `first_stamp` may be lost for good.
    pub fn record_restore(&self, first_stamp: u64) {
        self.restore_stamp.fetch_max(first_stamp, Ordering::AcqRel);
    }

    #[inline]
    pub fn is_before_restore(&self, stamp: u64) -> bool {
        stamp < self.restore_stamp.load(Ordering::Acquire)
    }

    /// Whether the edge may have missed a purge of a response with this stamp: it is from before a
    /// restore, or from before the restart and the edge has not caught up since, or the edge is
    /// not registered.
    ///
    /// Such a response is revalidated even under `serve_stale`. A 304 gives it a new stamp; a
    /// missed purge has a higher epoch when it arrives, and still applies. If the origin fails, the
    /// response may replace the error, and stays unconfirmed. A sliced file is confirmed by its
    /// head, whose validator all slices share. A function that has read one cannot `put`.
    #[inline]
    pub fn is_unconfirmed(&self, stamp: u64) -> bool {
        stamp < self.first_stamp.load(Ordering::Acquire)
            || self.is_before_restore(stamp)
            || self.is_unregistered.load(Ordering::Acquire)
    }

    /// From now on, purges reach another process of this edge, not this one. [`Self::record_sync`]
    /// must not be called afterwards.
    pub fn mark_replaced(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
        self.reset();
    }

    /// Discards the last sync, because purges may be missing however recent the contact was.
    /// `control_loss` applies until the next [`Self::record_sync`].
    pub fn reset(&self) {
        self.inherited_sync.store(0, Ordering::Release);
        self.synced_at.store(0, Ordering::Release);
    }

    /// The action for a route whose lag limit is exceeded. A purge is reported as applied once the
    /// process that replaced this one has it, so a replaced process never serves a stored response
    /// without revalidating.
    pub fn loss_action(&self, policy: LagPolicy) -> ControlLoss {
        match policy.loss {
            ControlLoss::ServeStale if self.is_replaced.load(Ordering::Relaxed) => {
                ControlLoss::Revalidate
            }
            loss => loss,
        }
    }

    /// Records a newer sync.
    pub fn record_sync(&self, sync: SyncPoint) {
        self.mark_registered();
        let at = self.encode(sync.at);
        let has_unconfirmed = self.first_stamp.load(Ordering::Acquire) > 0;
        if has_unconfirmed && at < self.absent_at.load(Ordering::Acquire) {
            self.inherited_sync.fetch_max(at, Ordering::AcqRel);
            return;
        }
        let lease = sync.lease.map_or(NO_LEASE, |lease| LagLimit::new(lease).0);
        self.lease.store(lease, Ordering::Relaxed);
        self.synced_at.store(at, Ordering::Release);
        self.first_stamp.store(0, Ordering::Release);
    }

    fn encode(&self, at: Instant) -> u64 {
        nanos(at.saturating_duration_since(self.started_at)).saturating_add(1)
    }

    /// The measured time since the last sync of this process.
    fn measure(&self, now: Instant) -> Option<u64> {
        self.measure_since(&self.synced_at, now)
    }

    fn measure_since(&self, sync: &AtomicU64, now: Instant) -> Option<u64> {
        let synced_at = sync.load(Ordering::Acquire).checked_sub(1)?;
        Some(nanos(now.saturating_duration_since(self.started_at)).saturating_sub(synced_at))
    }

    /// Whether the lag is within the route's limit.
    pub fn is_within(&self, policy: LagPolicy, now: Instant) -> bool {
        let Some(measured) = self.measure(now) else { return false };
        let LagLimit(limit) = policy.limit;
        match policy.loss {
            ControlLoss::ServeStale | ControlLoss::Revalidate => measured <= limit,
            ControlLoss::FailClosed => measured <= limit.min(self.lease.load(Ordering::Relaxed)),
        }
    }

    /// Every purge acknowledged longer ago than this has been applied; `None` before the first
    /// sync.
    pub fn upper_bound(&self, now: Instant) -> Option<Duration> {
        let measured = self.measure(now).or_else(|| self.measure_since(&self.inherited_sync, now));
        let measured = Duration::from_nanos(measured?);
        Some(measured + measured / (DRIFT_DIVISOR - 1) + Duration::from_nanos(1))
    }

    /// The remaining lease time; `None` without a lease.
    pub fn lease_left(&self, now: Instant) -> Option<Duration> {
        let lease = self.lease.load(Ordering::Relaxed);
        let measured = self.measure(now).filter(|_| lease != NO_LEASE)?;
        Some(Duration::from_nanos(lease.saturating_sub(measured)))
    }

    /// The lag as text, for `detail` of `Cache-Status`.
    pub fn format_detail(&self, now: Instant) -> String {
        match self.upper_bound(now) {
            Some(bound) => {
                let seconds = bound.as_secs() + u64::from(bound.subsec_nanos() > 0); // rounded up
                format!("control-lag={seconds}s")
            }
            None => UNKNOWN_LAG.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn start() -> Instant {
        Instant::now()
    }

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    #[test]
    fn routes_stop_at_their_limit_or_lease() {
        let zero = start();
        let lag = ControlLag::new(zero);
        let plan = |loss| LagPolicy { loss, limit: LagLimit::new(ms(10_000)) };
        let rows = [
            // lease, milliseconds after the ping: serve_stale and revalidate, fail_closed
            (None, 9_997, true, true),
            (None, 9_999, false, false), // a slow clock shows less than the real time
            (Some(ms(3_000)), 2_999, true, true),
            (Some(ms(3_000)), 3_000, true, false),
            (Some(ms(60_000)), 9_997, true, true),
            (Some(ms(60_000)), 9_999, false, false),
        ];
        assert!(!lag.is_within(plan(ControlLoss::ServeStale), zero), "nothing is known yet");
        for (lease, after, open, closed) in rows {
            lag.record_sync(SyncPoint { at: zero + ms(500), lease });
            let now = zero + ms(500 + after);
            for loss in [ControlLoss::ServeStale, ControlLoss::Revalidate] {
                assert_eq!(lag.is_within(plan(loss), now), open, "{lease:?} {after} {loss:?}");
            }
            let got = lag.is_within(plan(ControlLoss::FailClosed), now);
            assert_eq!(got, closed, "{lease:?} {after}");
        }
    }

    #[test]
    fn a_replaced_process_validates_what_it_has() {
        let zero = start();
        let lag = ControlLag::new(zero);
        let plan = |loss| LagPolicy { loss, limit: LagLimit::new(ms(10_000)) };
        lag.record_sync(SyncPoint { at: zero, lease: None });
        assert!(lag.is_within(plan(ControlLoss::ServeStale), zero));
        assert_eq!(lag.loss_action(plan(ControlLoss::ServeStale)), ControlLoss::ServeStale);
        lag.mark_replaced();
        let losses = [ControlLoss::ServeStale, ControlLoss::Revalidate, ControlLoss::FailClosed];
        assert!(losses.iter().all(|loss| !lag.is_within(plan(*loss), zero)));
        let [stale, revalidate, closed] = losses.map(|loss| lag.loss_action(plan(loss)));
        assert_eq!((stale, revalidate), (ControlLoss::Revalidate, ControlLoss::Revalidate));
        assert_eq!(closed, ControlLoss::FailClosed);
    }

    #[test]
    fn a_restarted_edge_lags_until_its_own_first_sync() {
        let zero = start();
        let lag = ControlLag::new(zero);
        let plan = LagPolicy { loss: ControlLoss::ServeStale, limit: LagLimit::new(ms(10_000)) };
        lag.record_restart(7, Some(zero));
        let now = zero + ms(1_500);
        assert!(!lag.is_within(plan, now), "however short the downtime was");
        assert_eq!(lag.format_detail(now), "control-lag=2s");
        assert!(lag.is_unconfirmed(6) && !lag.is_unconfirmed(7));
        lag.record_sync(SyncPoint { at: now, lease: None });
        assert!(lag.is_within(plan, now) && !lag.is_unconfirmed(6));
        lag.reset();
        assert!(!lag.is_unconfirmed(6), "it has the purges from before the restart");
        assert_eq!(lag.upper_bound(now), None);
    }

    #[test]
    fn a_sync_from_the_time_of_absence_confirms_nothing() {
        let zero = start();
        let lag = ControlLag::new(zero + ms(2_000));
        let plan = LagPolicy { loss: ControlLoss::ServeStale, limit: LagLimit::new(ms(10_000)) };
        let now = zero + ms(5_500);
        let sync = |millis| lag.record_sync(SyncPoint { at: zero + ms(millis), lease: None });
        lag.record_restart(7, Some(zero));
        sync(1_000);
        assert!(!lag.is_within(plan, now) && lag.is_unconfirmed(6), "before the start");
        assert_eq!(lag.format_detail(now), "control-lag=5s");
        lag.record_absence(zero + ms(4_000));
        sync(3_000);
        assert!(!lag.is_within(plan, now) && lag.is_unconfirmed(6), "before the registration");
        sync(4_000);
        assert!(lag.is_within(plan, now) && !lag.is_unconfirmed(6));
    }

    #[test]
    fn the_bound_allows_for_clock_drift() {
        let zero = start();
        let lag = ControlLag::new(zero);
        assert_eq!(
            (lag.upper_bound(zero), lag.format_detail(zero).as_str()),
            (None, "control-lag=unknown")
        );
        lag.record_sync(SyncPoint { at: zero + ms(1_000), lease: Some(ms(5_000)) });
        let now = zero + ms(42_000);
        let bound = lag.upper_bound(now).unwrap();
        assert!(bound > ms(41_008) && bound < ms(41_009), "{bound:?}");
        assert_eq!(lag.format_detail(now), "control-lag=42s");
        assert_eq!(LagLimit::new(ms(10_000)).configured(), ms(10_000));
        assert_eq!(lag.lease_left(now), Some(Duration::ZERO));
        assert!(lag.lease_left(zero + ms(2_000)).unwrap() > ms(3_998));
    }
}
