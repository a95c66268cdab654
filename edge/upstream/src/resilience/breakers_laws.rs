//! The laws of [`crate::resilience::breaker_set`]: what one URL, one path or one client brings about
//! alone costs others nothing, and an origin that fails all clients is left alone as soon as with a single
//! breaker.

use std::time::{Duration, Instant};

use proptest::prelude::*;

use crate::resilience::breaker::{Breaker, BreakerPhase, BreakerSettings, CallResult, DEFAULTS};
use crate::resilience::breaker_set::BreakerSet;
use crate::resilience::failure_scope::CallKey;

#[expect(clippy::disallowed_methods, reason = "any point in time will do to begin with")]
fn began() -> Instant {
    Instant::now()
}

/// The breakers of an origin, with their clock.
struct World {
    breakers: BreakerSet,
    now: Instant,
}

impl World {
    fn new(settings: BreakerSettings) -> Self {
        let now = began();
        Self { breakers: BreakerSet::new(settings, now), now }
    }

    /// One call; whether it was let out.
    fn call(&mut self, asked: CallKey, outcome: CallResult, is_connected: bool) -> bool {
        self.now += Duration::from_millis(100);
        self.breakers.tick(self.now, 0.0);
        let Ok(mut permit) = self.breakers.admit(asked, true, self.now, 0.0) else { return false };
        self.breakers.report(&mut permit, outcome, is_connected, self.now, 0.0);
        true
    }

    fn phase(&self) -> BreakerPhase {
        self.breakers.snapshot(self.now).phase
    }
}

/// Client, path and query by number.
fn asked(client: u64, path: u64, query: u64) -> CallKey {
    CallKey { client, path, url: path * 1_000_000 + query, folders: [path; 2] }
}

/// What all failures have in common, and what else is asked for.
#[derive(Debug, Clone, Copy)]
enum Common {
    Url,
    Path,
    Client,
}

impl Common {
    const ALL: [Self; 3] = [Self::Url, Self::Path, Self::Client];

    /// The failing call number `n`.
    fn failing(self, n: u64) -> CallKey {
        match self {
            Self::Url => asked(n, 0, 0),
            Self::Path => asked(n, 0, n),
            Self::Client => asked(0, n, 0),
        }
    }

    /// The call number `n` of those that have nothing to do with it.
    fn other(self, n: u64) -> CallKey {
        asked(1_000 + n, 1_000 + n, 0)
    }
}

#[test]
fn what_one_url_one_path_or_one_client_brings_about_costs_others_nothing() {
    for common in Common::ALL {
        let mut world = World::new(DEFAULTS);
        let sent = (0..500).filter(|n| world.call(common.failing(*n), CallResult::Failure, true));
        assert!(sent.count() < 100, "{common:?}: what fails is left alone");
        assert_eq!(world.phase(), BreakerPhase::Open, "{common:?}");
        for n in 0..100 {
            assert!(world.call(common.other(n), CallResult::Success, true), "{common:?}: {n}");
        }
    }
}

#[test]
fn the_same_client_has_its_other_pages() {
    let mut world = World::new(DEFAULTS);
    for n in 0..500 {
        world.call(asked(0, 0, n), CallResult::Failure, true);
    }
    assert!(!world.call(asked(0, 0, 500), CallResult::Failure, true));
    assert!(world.call(asked(0, 1, 0), CallResult::Success, true));
}

/// So many calls go out before one is refused.
fn trips_after(mut call: impl FnMut(u64) -> bool) -> u64 {
    (0..1_000).find(|n| !call(*n)).expect("it trips")
}

#[test]
fn an_origin_that_fails_everybody_trips_it_as_soon_as_a_single_breaker() {
    let share = BreakerSettings { consecutive_failures: 0, ..DEFAULTS };
    let various = |n| asked(n % 7, n % 11, n);
    let one = |_| asked(0, 0, 0);
    let visitor = |n| asked(0, 0, n); // a developer at home, and all of `meridian demo`
    type Row = (BreakerSettings, CallResult, bool, fn(u64) -> CallKey);
    let rows: [Row; 6] = [
        (DEFAULTS, CallResult::Failure, true, various),
        (share, CallResult::Failure, true, various),
        (share, CallResult::Slow, true, various),
        (DEFAULTS, CallResult::Failure, false, one), // it cannot be reached
        (share, CallResult::Failure, false, one),
        (DEFAULTS, CallResult::Failure, true, visitor),
    ];
    for (row, (settings, outcome, is_connected, asked)) in rows.into_iter().enumerate() {
        let mut world = World::new(settings);
        let (mut alone, mut now) = (Breaker::new(settings, began()), began());
        let before = trips_after(|_| {
            now += Duration::from_millis(100);
            let Ok(mut permit) = alone.admit(now, 0.0) else { return false };
            alone.report(&mut permit, outcome, now, 0.0);
            true
        });
        let after = trips_after(|n| world.call(asked(n), outcome, is_connected));
        assert_eq!(after, before, "row {row}");
        let is_for_all = row != 5;
        let asked_by_a_stranger = Common::Url.other(0);
        let stranger = world.breakers.admit(asked_by_a_stranger, true, world.now, 0.0);
        assert_eq!(stranger.is_err(), is_for_all, "row {row}");
    }
}

#[test]
fn visitors_who_fail_one_after_the_other_trip_it_for_all() {
    let mut world = World::new(DEFAULTS);
    for client in 0..2 {
        let sent = trips_after(|n| world.call(asked(client, n, 0), CallResult::Failure, true));
        assert_eq!(sent, 10, "{client}");
    }
    assert!(!world.call(asked(2, 0, 0), CallResult::Failure, true), "no client had a good answer");
}

#[test]
fn what_is_slow_by_its_nature_opens_no_breaker() {
    for common in Common::ALL {
        let mut world = World::new(DEFAULTS);
        for n in 0..200 {
            assert!(world.call(common.failing(n), CallResult::Slow, true), "{common:?}: poll {n}");
            assert_eq!(world.phase(), BreakerPhase::Closed, "{common:?}: poll {n}");
        }
        assert!(world.call(common.other(0), CallResult::Success, true));
    }
}

#[test]
fn a_narrow_breaker_closes_and_is_forgotten() {
    let mut world = World::new(DEFAULTS);
    let broken = asked(0, 0, 0);
    while world.call(broken, CallResult::Failure, true) {}
    for _ in 0..200 {
        world.call(broken, CallResult::Success, true);
    }
    assert_eq!(world.phase(), BreakerPhase::Closed);
    assert!(format!("{:?}", world.breakers).contains("scoped: []"));
}

/// Plays calls of which only those fail that have something in common, and says who else is refused.
fn bystander(
    common: Common,
    calls: &[(bool, u64)],
    mut call: impl FnMut(CallKey, CallResult) -> bool,
) -> Option<u64> {
    calls.iter().find_map(|(fails, n)| {
        if *fails {
            call(common.failing(*n), CallResult::Failure);
            return None;
        }
        (!call(common.other(*n), CallResult::Success)).then_some(*n)
    })
}

fn calls() -> impl Strategy<Value = Vec<(bool, u64)>> {
    proptest::collection::vec((proptest::bool::weighted(0.9), 0_u64..50), 0..300)
}

proptest! {
    #[test]
    fn no_bystander_is_ever_refused(calls in calls()) {
        for common in Common::ALL {
            let mut world = World::new(DEFAULTS);
            let refused = bystander(common, &calls, |asked, outcome| world.call(asked, outcome, true));
            prop_assert_eq!(refused, None, "{:?}", common);
        }
    }
}

#[test]
fn the_law_catches_a_single_breaker() {
    let calls: Vec<_> = (0..12).map(|n| (n < 11, n)).collect();
    let (mut alone, now) = (Breaker::new(DEFAULTS, began()), began());
    let refused = bystander(Common::Url, &calls, |_, outcome| {
        let Ok(mut permit) = alone.admit(now, 0.0) else { return false };
        alone.report(&mut permit, outcome, now, 0.0);
        true
    });
    assert_eq!(refused, Some(11));
}
