//! Simulates a [`crate::resilience::breaker`] for an origin that keeps failing and
//! recovering: counts trips, useless calls and served calls.

use std::time::{Duration, Instant};

use crate::resilience::breaker::{
    Breaker, BreakerPhase, BreakerSettings, CallResult, DEFAULTS, TransitionReason,
};

const FLAPS: u32 = 60;
/// Calls per second.
const RATE: u32 = 30;

/// The results, per outage unless noted otherwise.
#[derive(Debug)]
struct Course {
    trips: f64,
    /// Calls during the outage.
    in_vain: f64,
    probes: f64,
    /// Share of all calls.
    served: f64,
    /// The most calls in the first second after closing, in any recovery.
    rush: u32,
}

/// Simulates an origin that alternates between success and failure every `half`.
fn flap(settings: BreakerSettings, half: Duration) -> Course {
    #[expect(clippy::disallowed_methods, reason = "any start time is fine")]
    let began = Instant::now();
    let mut breaker = Breaker::new(settings, began);
    let calls = FLAPS * 2 * RATE * u32::try_from(half.as_millis()).unwrap() / 1_000;
    let (mut trips, mut in_vain, mut served) = (0, 0, 0);
    let (mut closed_at, mut rush, mut most) = (None::<Instant>, 0, 0);
    for call in 0..calls {
        let now = began + Duration::from_secs(1) / RATE * call;
        // Evenly distributed and deterministic.
        let chance = (f64::from(call) * 0.618_033_988_749_895).fract();
        breaker.tick(now, chance);
        let Ok(mut permit) = breaker.admit(now, chance) else { continue };
        if closed_at.is_some_and(|at| now < at + Duration::from_secs(1)) {
            rush += 1;
            most = most.max(rush);
        }
        let is_there = ((now - began).as_millis() / half.as_millis()).is_multiple_of(2);
        let outcome = if is_there { CallResult::Success } else { CallResult::Failure };
        let change = breaker.report(&mut permit, outcome, now, chance);
        served += u32::from(is_there);
        in_vain += u32::from(!is_there);
        let Some(change) = change else { continue };
        trips += u32::from(
            change.to == BreakerPhase::Open && change.reason != TransitionReason::ProbeFailed,
        );
        if change.reason == TransitionReason::ProbesSucceeded {
            (closed_at, rush) = (Some(now), 0);
        }
    }
    let each = |count: f64| count / f64::from(FLAPS);
    Course {
        trips: each(trips.into()),
        in_vain: each(in_vain.into()),
        probes: each(breaker.snapshot(began).probes as f64),
        served: f64::from(served) / f64::from(calls),
        rush: most,
    }
}

/// The expected limits for outages and recoveries of five seconds.
fn obeys(course: &Course) -> Result<(), String> {
    let Course { trips, in_vain, probes, served, rush } = course;
    let cool_downs = 3.0; // after 1, 2 and 4 s, minus the jitter, a probe succeeds
    let most = f64::from(DEFAULTS.consecutive_failures) + cool_downs; // one failed probe reopens it
    let rows = [
        ("it trips more than once per outage", *trips <= 1.0),
        ("too many useless calls", *in_vain <= most),
        ("too many probes", *probes <= cool_downs + f64::from(DEFAULTS.probes)),
        ("it serves too little", *served >= 0.1),
        ("too many calls after the recovery", *rush <= RATE / 4),
    ];
    match rows.into_iter().find(|(_, holds)| !holds) {
        Some((what, _)) => Err(format!("{what}: {course:?}")),
        None => Ok(()),
    }
}

#[test]
fn limits_calls_to_an_unstable_origin() {
    let course = flap(DEFAULTS, Duration::from_secs(5));
    assert_eq!(obeys(&course), Ok(()), "{course:?}");
    // For other periods it may serve less, but the useless calls remain few.
    for (millis, least) in [(500, 0.0), (1_000, 0.01), (2_000, 0.02), (10_000, 0.1), (30_000, 0.3)]
    {
        let course = flap(DEFAULTS, Duration::from_millis(millis));
        assert!(course.trips <= 1.0 && course.in_vain <= 20.0, "{millis} ms: {course:?}");
        assert!(course.served >= least, "{millis} ms: {course:?}");
    }
}

#[test]
fn the_limits_detect_bad_settings() {
    let none = Duration::ZERO;
    let rows = [
        (BreakerSettings { ramp_up: none, ..DEFAULTS }, "too many calls after"),
        (
            BreakerSettings {
                cool_down: secs(10) / 100,
                cool_down_max: secs(10) / 100,
                ..DEFAULTS
            },
            "too many useless calls",
        ),
        (BreakerSettings { cool_down: secs(10), ..DEFAULTS }, "it serves too little"),
        (BreakerSettings { consecutive_failures: 0, ..DEFAULTS }, "too many useless calls"),
    ];
    for (broken, want) in rows {
        let why = obeys(&flap(broken, secs(5))).expect_err(want);
        assert!(why.starts_with(want), "{why}");
    }
}

#[test]
fn the_ramp_after_a_restart_admits_only_light_traffic() {
    #[expect(clippy::disallowed_methods, reason = "any start time is fine")]
    let now = Instant::now();
    let mut breaker = Breaker::new(DEFAULTS, now);
    assert_eq!(breaker.record_restart(now), None, "a closed breaker needs no ramp");
    while let Ok(mut permit) = breaker.admit(now, 0.5) {
        breaker.report(&mut permit, CallResult::Failure, now, 0.5);
    }
    assert_eq!(breaker.record_restart(now).unwrap().to, BreakerPhase::RampingUp);
    for reports in [0, 1, 2, 0] {
        let permits: Vec<_> = (0..1_000).filter_map(|_| breaker.admit(now, 0.5).ok()).collect();
        assert_eq!(permits.len(), 128);
        for mut permit in permits {
            for _ in 0..reports {
                breaker.report(&mut permit, CallResult::Started, now, 0.5);
            }
            breaker.abandon(&permit);
        }
    }
}

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}
