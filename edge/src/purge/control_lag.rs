//! How far the edge's knowledge of purges may lag behind, for the hit path; and what a route does
//! when the lag exceeds its limit. The task that follows the purge stream updates two atomics.
//!
//! Uses only this edge's clock, and only elapsed time, counted from when a ping was *sent*: the
//! answer may be as old as that. A clock may run fast or slow by [`DRIFT`].
//!
//! # Invariants
//! - [`ControlLag::bound`] is an upper bound: every purge acknowledged longer ago has been applied.
//! - A `fail_closed` route stops using stored responses before the leader that granted the lease
//!   considers it expired.
//! - A check costs two loads and a comparison, and only for edges with a control plane.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_config::control_loss::ControlLoss;
use meridian_control_wire::drift::DRIFT;

/// No lease: only the route's own limit counts.
const NO_LEASE: u64 = u64::MAX;

/// How long before the start of the process the knowledge may have been complete.
const LONGEST: Duration = Duration::from_secs(30 * 86_400);

/// When the knowledge was complete, and the lease granted for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fresh {
    /// Every purge acknowledged before this time has been applied.
    pub(crate) at: Instant,
    /// How long the edge may then assume that it knows every purge.
    pub(crate) lease: Option<Duration>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct ControlLag {
    began: Instant,
    /// When the knowledge was last complete: nanoseconds since `began` plus one; 0 for never.
    fresh: AtomicU64,
    /// The lease, as measured by this clock.
    lease: AtomicU64,
    /// Another process of this edge follows the purges now, and answers for them.
    is_replaced: AtomicBool,
}

/// What a route does when the lag exceeds its limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) loss: ControlLoss,
    /// The limit.
    pub(crate) limit: Limit,
}

/// A limit, shortened so that a slow clock does not exceed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit(u64);

impl Limit {
    pub(crate) fn of(time: Duration) -> Self {
        Self(nanos(time - time / DRIFT).saturating_sub(1))
    }

    /// The configured time.
    pub(crate) fn time(self) -> Duration {
        let shown = self.0.saturating_add(1);
        Duration::from_nanos(shown.saturating_add(shown / u64::from(DRIFT - 1)))
    }

    /// The limit as measured by this clock.
    pub(crate) fn shown(self) -> Duration {
        Duration::from_nanos(self.0)
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX - 1)
}

impl ControlLag {
    /// `began` is the start of the process; nothing is known yet.
    pub(crate) fn new(began: Instant) -> Self {
        // An earlier process may have known all purges.
        let began = began.checked_sub(LONGEST).unwrap_or(began);
        Self {
            began,
            fresh: AtomicU64::new(0),
            lease: AtomicU64::new(NO_LEASE),
            is_replaced: AtomicBool::new(false),
        }
    }

    /// From now on, purges reach another process of this edge, and not this one. Nothing may be [`Self::set`] after
    /// that.
    pub(crate) fn replace(&self) {
        self.is_replaced.store(true, Ordering::Relaxed);
        self.forget();
    }

    /// Purges may be missing, however recent the last contact was: `control_loss` applies until the next
    /// [`Self::set`].
    pub(crate) fn forget(&self) {
        self.fresh.store(0, Ordering::Release);
    }

    /// What a route does whose limit is exceeded. A purge counts as applied when the process that has replaced this
    /// one knows it, so here nothing stored is used without asking.
    pub(crate) fn loss(&self, plan: Plan) -> ControlLoss {
        match plan.loss {
            ControlLoss::ServeStale if self.is_replaced.load(Ordering::Relaxed) => {
                ControlLoss::Revalidate
            }
            loss => loss,
        }
    }

    /// Records a later time of complete knowledge.
    pub(crate) fn set(&self, fresh: Fresh) {
        let lease = fresh.lease.map_or(NO_LEASE, |lease| Limit::of(lease).0);
        self.lease.store(lease, Ordering::Relaxed);
        let since = nanos(fresh.at.saturating_duration_since(self.began));
        self.fresh.store(since.saturating_add(1), Ordering::Release);
    }

    /// The measured time since the knowledge was complete.
    fn shown(&self, now: Instant) -> Option<u64> {
        let fresh = self.fresh.load(Ordering::Acquire).checked_sub(1)?;
        Some(nanos(now.saturating_duration_since(self.began)).saturating_sub(fresh))
    }

    /// Whether the lag is within the route's limit.
    pub(crate) fn is_within(&self, plan: Plan, now: Instant) -> bool {
        let Some(shown) = self.shown(now) else { return false };
        let Limit(limit) = plan.limit;
        match plan.loss {
            ControlLoss::ServeStale | ControlLoss::Revalidate => shown <= limit,
            ControlLoss::FailClosed => shown <= limit.min(self.lease.load(Ordering::Relaxed)),
        }
    }

    /// Every purge acknowledged longer ago than this has been applied; `None` if nothing is known.
    pub(crate) fn bound(&self, now: Instant) -> Option<Duration> {
        let shown = Duration::from_nanos(self.shown(now)?);
        Some(shown + shown / (DRIFT - 1) + Duration::from_nanos(1))
    }

    /// The rest of the lease; `None` without one.
    pub(crate) fn lease_left(&self, now: Instant) -> Option<Duration> {
        let lease = self.lease.load(Ordering::Relaxed);
        let shown = self.shown(now).filter(|_| lease != NO_LEASE)?;
        Some(Duration::from_nanos(lease.saturating_sub(shown)))
    }

    /// The lag as text, for `detail` of `Cache-Status`.
    pub(crate) fn words(&self, now: Instant) -> String {
        match self.bound(now) {
            Some(bound) => {
                let whole = bound.as_secs() + u64::from(bound.subsec_nanos() > 0); // rounded up
                format!("control-lag={whole}s")
            }
            None => "control-lag=unknown".to_owned(),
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
        let plan = |loss| Plan { loss, limit: Limit::of(ms(10_000)) };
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
            lag.set(Fresh { at: zero + ms(500), lease });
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
        let plan = |loss| Plan { loss, limit: Limit::of(ms(10_000)) };
        lag.set(Fresh { at: zero, lease: None });
        assert!(lag.is_within(plan(ControlLoss::ServeStale), zero));
        assert_eq!(lag.loss(plan(ControlLoss::ServeStale)), ControlLoss::ServeStale);
        lag.replace();
        let losses = [ControlLoss::ServeStale, ControlLoss::Revalidate, ControlLoss::FailClosed];
        assert!(losses.iter().all(|loss| !lag.is_within(plan(*loss), zero)));
        let [stale, revalidate, closed] = losses.map(|loss| lag.loss(plan(loss)));
        assert_eq!((stale, revalidate), (ControlLoss::Revalidate, ControlLoss::Revalidate));
        assert_eq!(closed, ControlLoss::FailClosed);
    }

    #[test]
    fn the_bound_allows_for_clock_drift() {
        let zero = start();
        let lag = ControlLag::new(zero);
        assert_eq!((lag.bound(zero), lag.words(zero).as_str()), (None, "control-lag=unknown"));
        lag.set(Fresh { at: zero + ms(1_000), lease: Some(ms(5_000)) });
        let now = zero + ms(42_000);
        let bound = lag.bound(now).unwrap();
        assert!(bound > ms(41_008) && bound < ms(41_009), "{bound:?}");
        assert_eq!(lag.words(now), "control-lag=42s");
        assert_eq!(Limit::of(ms(10_000)).time(), ms(10_000));
        assert_eq!(lag.lease_left(now), Some(Duration::ZERO));
        assert!(lag.lease_left(zero + ms(2_000)).unwrap() > ms(3_998));
    }
}
