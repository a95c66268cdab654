//! Whether the edge may use what an earlier life of it stored on disk.
//!
//! Purges may have come while the edge was away. Until it has heard of them, old responses are hidden, and not
//! even validated: a hard purge forbids that, too.
//!
//! | state | begins when | an old response is |
//! | --- | --- | --- |
//! | loading | the process starts; the lists of the disk are read | used as the next row says, once it is found |
//! | behind | purges that were missed are not known yet | hidden |
//! | current | a replica has answered, and the stream has reached the position that it named | used |
//! | alone | `disk.purge_sync_timeout` is over, no replica answers or may be starting | used as `control_loss` says |
//! | off | there is no journal of purges | gone |
//!
//! # Invariants
//! - Once current, it stays so: from then on, purges count for old responses as for any other.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::timeout_at;

/// A replica that has answered counts as lost after this time without another answer: its purges may still be on
/// their way here.
const SILENCE: Duration = Duration::from_secs(10);

/// Whether what an earlier life stored may be used now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Old {
    /// Like any stored response.
    Yes,
    /// Not yet. Wait no longer than until then.
    Soon(Instant),
    /// As `control_loss` of the route says: purges may be missing.
    Lagging,
    /// Ask an origin, without a condition.
    No,
}

/// See the module.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValidityState {
    Loading,
    Behind,
    Current,
    Alone,
    Off,
}

impl ValidityState {
    /// All of them.
    pub(crate) const ALL: [Self; 5] =
        [Self::Loading, Self::Behind, Self::Current, Self::Alone, Self::Off];

    /// The word in JSON, logs and metrics.
    pub(crate) const fn token(self) -> &'static str {
        match self {
            Self::Loading => "loading",
            Self::Behind => "behind",
            Self::Current => "current",
            Self::Alone => "alone",
            Self::Off => "off",
        }
    }
}

/// What is known of purges.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Knowledge {
    is_current: bool,
    /// The journal of purges cannot be written.
    is_off: bool,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct DiskValidity {
    knowledge: watch::Sender<Knowledge>,
    is_loading: AtomicBool,
    began: Instant,
    /// `disk.purge_sync_timeout`.
    patience: Duration,
    /// The edge is not alone before this time: nanoseconds since `began`.
    expecting: AtomicU64,
    /// When a replica last answered: nanoseconds since `began` plus one; 0 for never.
    answered: AtomicU64,
}

impl DiskValidity {
    /// For an edge without a control plane, or without a disk: it knows all purges.
    pub(crate) fn open(began: Instant) -> Self {
        let validity = Self::behind(began, Duration::ZERO);
        validity.caught_up();
        validity
    }

    /// For an edge that has to hear what it has missed before `began`.
    pub(crate) fn behind(began: Instant, patience: Duration) -> Self {
        let knowledge = watch::Sender::new(Knowledge::default());
        let (is_loading, answered) = (AtomicBool::new(false), AtomicU64::new(0));
        let expecting = AtomicU64::new(0);
        Self { knowledge, is_loading, began, patience, expecting, answered }
    }

    /// Replicas may be starting, too, for so long: that none answers does not mean that the edge is alone.
    pub(crate) fn expect_replicas(&self, time: Duration) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.expecting.store(time, Ordering::Relaxed);
    }

    /// Whether old responses may be used at `now`.
    pub(crate) fn now(&self, now: Instant) -> Old {
        let (Knowledge { is_current, is_off }, until) =
            (*self.knowledge.borrow(), self.began + self.patience);
        if is_off {
            Old::No
        } else if is_current {
            Old::Yes
        } else if now < until {
            Old::Soon(until)
        } else if self.is_alone(now) {
            Old::Lagging
        } else {
            Old::No
        }
    }

    /// Waits until old responses may be used, but not longer than `until`.
    pub(crate) async fn opened(&self, until: Instant) -> Old {
        let mut knowledge = self.knowledge.subscribe();
        let known = knowledge.wait_for(|knowledge| *knowledge != Knowledge::default());
        drop(timeout_at(until.into(), known).await);
        self.now(until)
    }

    /// Its state, for people.
    pub(crate) fn state(&self, now: Instant) -> ValidityState {
        if self.knowledge.borrow().is_off {
            ValidityState::Off
        } else if self.is_loading.load(Ordering::Relaxed) {
            ValidityState::Loading
        } else {
            match self.now(now) {
                Old::Yes => ValidityState::Current,
                Old::Lagging => ValidityState::Alone,
                Old::Soon(_) | Old::No => ValidityState::Behind,
            }
        }
    }

    /// Whether the lists of the disk are being read.
    pub(crate) fn set_loading(&self, is_loading: bool) {
        self.is_loading.store(is_loading, Ordering::Relaxed);
    }

    fn is_alone(&self, now: Instant) -> bool {
        let Some(answered) = self.answered.load(Ordering::Relaxed).checked_sub(1) else {
            let expecting = Duration::from_nanos(self.expecting.load(Ordering::Relaxed));
            return now.saturating_duration_since(self.began) >= expecting;
        };
        let silent = now.saturating_duration_since(self.began + Duration::from_nanos(answered));
        silent > self.patience.max(SILENCE)
    }

    /// A replica has answered at `now`: its purges are to be expected.
    pub(crate) fn answered(&self, now: Instant) {
        let since = now.saturating_duration_since(self.began).as_nanos();
        let since = u64::try_from(since).unwrap_or(u64::MAX - 1);
        self.answered.fetch_max(since + 1, Ordering::Relaxed);
    }

    /// All purges are known that were acknowledged before this life. Returns whether that is news.
    pub(crate) fn caught_up(&self) -> bool {
        self.knowledge
            .send_if_modified(|knowledge| !std::mem::replace(&mut knowledge.is_current, true))
    }

    /// Whether the journal of purges can be written. If not, nothing old is used.
    pub(crate) fn set_off(&self, is_off: bool) {
        self.knowledge.send_modify(|knowledge| knowledge.is_off = is_off);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "any point in time will do")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn old_responses_wait_for_missed_purges() {
        let (zero, second) = (start(), Duration::from_secs(1));
        let validity = DiskValidity::behind(zero, second);
        let at = |seconds| zero + second * seconds;
        assert_eq!(validity.now(zero), Old::Soon(at(1)));
        assert_eq!(
            (validity.now(at(1)), validity.state(at(1))),
            (Old::Lagging, ValidityState::Alone)
        );
        validity.answered(at(2)); // its purges are on their way
        assert_eq!((validity.now(at(3)), validity.state(at(3))), (Old::No, ValidityState::Behind));
        assert_eq!(validity.now(at(13)), Old::Lagging, "the replica is lost");
        validity.set_loading(true);
        assert_eq!(validity.state(at(3)), ValidityState::Loading);
        validity.set_loading(false);
        assert!(validity.caught_up() && !validity.caught_up());
        assert_eq!((validity.now(zero), validity.state(zero)), (Old::Yes, ValidityState::Current));
        validity.set_off(true);
        assert_eq!((validity.now(at(3)), validity.state(at(3))), (Old::No, ValidityState::Off));
        validity.set_off(false);
        assert_eq!(validity.now(at(3)), Old::Yes);
        assert_eq!(DiskValidity::open(zero).now(zero), Old::Yes);
    }

    #[test]
    fn an_edge_is_not_alone_while_replicas_may_be_starting() {
        let (zero, second) = (start(), Duration::from_secs(1));
        let validity = DiskValidity::behind(zero, second);
        validity.expect_replicas(second * 30);
        let at = |seconds| validity.now(zero + second * seconds);
        assert_eq!((at(0), at(1)), (Old::Soon(zero + second), Old::No), "no request waits longer");
        assert_eq!((at(29), at(30)), (Old::No, Old::Lagging));
        validity.caught_up();
        assert_eq!(validity.now(zero), Old::Yes);
    }

    #[tokio::test]
    async fn waiting_requests_go_on_as_soon_as_purges_are_known() {
        let (zero, long) = (start(), Duration::from_secs(60));
        let validity = DiskValidity::behind(zero, long);
        let (found, _) = tokio::join!(validity.opened(zero + long), async { validity.caught_up() });
        assert_eq!(found, Old::Yes);
        let validity = DiskValidity::behind(zero, Duration::ZERO);
        assert_eq!(validity.opened(zero).await, Old::Lagging);
    }
}
