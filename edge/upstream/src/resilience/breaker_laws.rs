//! Laws of [`crate::resilience::breaker`]: every state with every event, and properties
//! of random call sequences, including hanging probes.

use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::test_runner::{Config, TestError, TestRunner};

use crate::resilience::breaker::{
    Breaker, BreakerPermit, BreakerPhase, BreakerSettings, CallResult, ForcedState, Transition,
    TransitionReason,
};

const SETTINGS: BreakerSettings = BreakerSettings {
    consecutive_failures: 2,
    window: Duration::from_secs(10),
    min_calls: 10,
    failure_share: 0.5,
    slow_share: 0.5,
    cool_down: Duration::from_secs(1),
    cool_down_max: Duration::from_secs(10),
    probes: 2,
    probe_timeout: Duration::from_secs(5),
    fails_late_probes: true,
    ramp_up: Duration::from_secs(4),
};

#[expect(clippy::disallowed_methods, reason = "any start time is fine")]
fn began() -> Instant {
    Instant::now()
}

/// A breaker with its clock and the open permits.
struct World {
    breaker: Breaker,
    now: Instant,
    out: Vec<BreakerPermit>,
}

impl World {
    fn new(settings: BreakerSettings) -> Self {
        let now = began();
        Self { breaker: Breaker::new(settings, now), now, out: Vec::new() }
    }

    fn pass(&mut self, time: Duration) -> Option<Transition> {
        self.now += time;
        self.breaker.tick(self.now, 0.0)
    }

    fn admit(&mut self, chance: f64) -> bool {
        self.breaker.tick(self.now, chance);
        let admitted = self.breaker.admit(self.now, chance);
        let is_in = admitted.is_ok();
        self.out.extend(admitted);
        is_in
    }

    fn abandon(&mut self) {
        let permit = self.out.pop().expect("a call is out");
        self.breaker.abandon(&permit);
    }

    fn report(&mut self, outcome: CallResult) -> Option<Transition> {
        let mut permit = self.out.pop().expect("a call is out");
        self.breaker.report(&mut permit, outcome, self.now, 0.0)
    }

    fn call(&mut self, outcome: CallResult) -> Option<Transition> {
        assert!(self.admit(0.0), "it is admitted");
        self.report(outcome)
    }

    /// Each state with one call in flight, if the state allows it.
    fn at(state: &str) -> Self {
        let mut world = Self::new(SETTINGS);
        if state == "forced-closed" {
            world.breaker.force(ForcedState::Closed, world.now);
        }
        if state == "closed" || state == "forced-closed" {
            world.call(CallResult::Failure); // one more failure trips it
            world.admit(0.0);
            return world;
        }
        world.admit(0.0);
        let early = world.out.pop().expect("a call is out");
        world.call(CallResult::Failure);
        world.call(CallResult::Failure);
        if state == "open" || state == "forced-open" {
            world.out.push(early); // admitted in an earlier state
            if state == "forced-open" {
                world.breaker.force(ForcedState::Open, world.now);
            }
            return world;
        }
        world.pass(secs(1));
        if state == "half-open" {
            world.admit(0.0);
            return world;
        }
        world.call(CallResult::Success);
        world.call(CallResult::Success);
        world.call(CallResult::Failure); // one more failure trips it
        world.admit(0.0);
        world
    }
}

fn secs(n: u64) -> Duration {
    Duration::from_secs(n)
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Admit,
    Report(CallResult),
    Abandon,
    Pass(Duration),
    Force(ForcedState),
}

/// An event, the resulting state, and the reason.
type Row = (Event, BreakerPhase, Option<TransitionReason>);

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn life_cycle_every_state_by_every_event() {
    use BreakerPhase::{Closed, HalfOpen, Open, RampingUp};
    use CallResult::{Failure, Slow, Success};
    use Event::{Abandon, Admit, Force, Pass, Report};
    let rows: [(&str, BreakerPhase, [Row; 10]); 6] = [
        (
            "closed",
            Closed,
            [
                (Admit, Closed, None),
                (Report(Success), Closed, None),
                (Report(Slow), Closed, None), // not a failure, and too few calls for a share
                (Report(Failure), Open, Some(TransitionReason::ConsecutiveFailures)),
                (Abandon, Closed, None),
                (Pass(secs(100)), Closed, None),
                (Pass(secs(0)), Closed, None),
                (Force(ForcedState::Auto), Closed, None),
                (Force(ForcedState::Open), Open, Some(TransitionReason::Operator)),
                (Force(ForcedState::Closed), Closed, Some(TransitionReason::Operator)),
            ],
        ),
        (
            "ramping-up",
            RampingUp,
            [
                (Admit, RampingUp, None),
                (Report(Success), RampingUp, None),
                (Report(Slow), RampingUp, None),
                (Report(Failure), Open, Some(TransitionReason::ConsecutiveFailures)),
                (Abandon, RampingUp, None),
                (Pass(secs(4)), Closed, Some(TransitionReason::RampedUp)),
                (Pass(secs(3)), RampingUp, None),
                (Force(ForcedState::Auto), RampingUp, None),
                (Force(ForcedState::Open), Open, Some(TransitionReason::Operator)),
                (Force(ForcedState::Closed), Closed, Some(TransitionReason::Operator)),
            ],
        ),
        (
            "open",
            Open,
            [
                (Admit, Open, None),
                (Report(Success), Open, None), // from a call of an earlier state: ignored
                (Report(Slow), Open, None),
                (Report(Failure), Open, None),
                (Abandon, Open, None),
                (Pass(secs(1)), HalfOpen, Some(TransitionReason::CooledDown)),
                (Pass(Duration::from_millis(999)), Open, None),
                (Force(ForcedState::Auto), Open, None),
                (Force(ForcedState::Open), Open, Some(TransitionReason::Operator)),
                (Force(ForcedState::Closed), Closed, Some(TransitionReason::Operator)),
            ],
        ),
        (
            "half-open",
            HalfOpen,
            [
                (Admit, HalfOpen, None),
                (Report(Success), HalfOpen, None), // one of two probes
                (Report(Slow), Open, Some(TransitionReason::ProbeFailed)),
                (Report(Failure), Open, Some(TransitionReason::ProbeFailed)),
                (Abandon, HalfOpen, None),
                (Pass(secs(5)), Open, Some(TransitionReason::ProbeExpired)),
                (Pass(Duration::from_millis(4_999)), HalfOpen, None),
                (Force(ForcedState::Auto), HalfOpen, None),
                (Force(ForcedState::Open), Open, Some(TransitionReason::Operator)),
                (Force(ForcedState::Closed), Closed, Some(TransitionReason::Operator)),
            ],
        ),
        (
            "forced-open",
            Open,
            [
                (Admit, Open, None),
                (Report(Success), Open, None),
                (Report(Slow), Open, None),
                (Report(Failure), Open, None),
                (Abandon, Open, None),
                (Pass(secs(1_000)), Open, None),
                (Pass(secs(1)), Open, None),
                (Force(ForcedState::Auto), HalfOpen, Some(TransitionReason::Operator)), // starts with probes
                (Force(ForcedState::Open), Open, None),
                (Force(ForcedState::Closed), Closed, Some(TransitionReason::Operator)),
            ],
        ),
        (
            "forced-closed",
            Closed,
            [
                (Admit, Closed, None),
                (Report(Success), Closed, None),
                (Report(Slow), Closed, None),
                (Report(Failure), Closed, None),
                (Abandon, Closed, None),
                (Pass(secs(1_000)), Closed, None),
                (Pass(secs(1)), Closed, None),
                (Force(ForcedState::Auto), Closed, Some(TransitionReason::Operator)),
                (Force(ForcedState::Open), Open, Some(TransitionReason::Operator)),
                (Force(ForcedState::Closed), Closed, None),
            ],
        ),
    ];
    for (state, begins, events) in rows {
        for (event, want, reason) in events {
            let mut world = World::at(state);
            assert_eq!(world.breaker.phase(), begins, "{state}");
            let change = match event {
                Admit => {
                    let admits = world.admit(0.0);
                    assert_eq!(admits, begins != Open, "{state} admits");
                    None
                }
                Report(outcome) => world.report(outcome),
                Abandon => {
                    world.abandon();
                    None
                }
                Pass(time) => world.pass(time),
                Force(forced) => world.breaker.force(forced, world.now),
            };
            assert_eq!(world.breaker.phase(), want, "{state}, {event:?}");
            assert_eq!(change.map(|change| change.reason), reason, "{state}, {event:?}");
            if let Some(change) = change {
                assert_eq!((change.from, change.to), (begins, want), "{state}, {event:?}");
            }
        }
    }
}

#[test]
fn shares_trip_it_after_enough_calls() {
    use CallResult::{Failure, Slow, Success};
    let shares = BreakerSettings { consecutive_failures: 0, ..SETTINGS };
    type Calls = &'static [(CallResult, usize)];
    let rows: [(Calls, Option<TransitionReason>); 7] = [
        (&[(Failure, 9)], None), // fewer than min_calls
        (&[(Failure, 10)], Some(TransitionReason::FailureShare)),
        (&[(Success, 6), (Failure, 5)], None),
        (&[(Success, 5), (Failure, 5)], Some(TransitionReason::FailureShare)),
        (&[(Success, 6), (Slow, 5)], None),
        (&[(Success, 5), (Slow, 5)], Some(TransitionReason::SlowShare)),
        (&[(Success, 4), (Failure, 3), (Slow, 3)], None), // each share counts separately
    ];
    for (calls, want) in rows {
        let mut world = World::new(shares);
        let mut reason = None;
        for (outcome, times) in calls {
            for _ in 0..*times {
                assert_eq!(reason, None, "{calls:?} trips with the last call");
                reason = world.call(*outcome).map(|change| change.reason);
            }
        }
        assert_eq!(reason, want, "{calls:?}");
    }
}

#[test]
fn counts_a_slow_call_only_once() {
    let settings = BreakerSettings { consecutive_failures: 0, min_calls: 2, ..SETTINGS };
    let mut world = World::new(settings);
    world.admit(0.0);
    let mut permit = world.out.pop().expect("a call is out");
    for outcome in [CallResult::Slow, CallResult::Slow, CallResult::Success] {
        let change = world.breaker.report(&mut permit, outcome, world.now, 0.0);
        assert_eq!(change, None, "one call only, however often it is told of");
    }
}

#[test]
fn a_started_response_is_not_a_success_yet() {
    let broken = |world: &mut World| {
        assert!(world.admit(0.0));
        let mut permit = world.out.pop().expect("a call is out");
        let report = |world: &mut World, permit: &mut BreakerPermit, outcome| {
            world.breaker.report(permit, outcome, world.now, 0.0).map(|change| change.reason)
        };
        let begun = report(world, &mut permit, CallResult::Started);
        begun.or_else(|| report(world, &mut permit, CallResult::Failure))
    };
    let mut world = World::new(SETTINGS);
    assert_eq!(broken(&mut world), None);
    assert_eq!(
        broken(&mut world),
        Some(TransitionReason::ConsecutiveFailures),
        "in a row, whatever began"
    );
    let mut world = World::new(BreakerSettings { consecutive_failures: 0, ..SETTINGS });
    let reasons: Vec<_> = (0..10).map(|_| broken(&mut world)).collect();
    assert_eq!(reasons[9], Some(TransitionReason::FailureShare), "each is one call: {reasons:?}");
    assert!(reasons[..9].iter().all(Option::is_none), "{reasons:?}");

    // A large body does not keep it half-open, but an incomplete one opens it again.
    let mut world = World::at("half-open");
    world.report(CallResult::Started);
    assert_eq!(world.breaker.phase(), BreakerPhase::HalfOpen);
    assert_eq!(broken(&mut World::at("half-open")), Some(TransitionReason::ProbeFailed));
    world.admit(0.0);
    world.report(CallResult::Started);
    assert_eq!(world.breaker.phase(), BreakerPhase::RampingUp);
}

#[test]
fn slow_uploads_release_their_probe() {
    for (outcome, want) in
        [(CallResult::Failure, BreakerPhase::Open), (CallResult::Success, BreakerPhase::HalfOpen)]
    {
        let mut world = World::at("half-open"); // one of two probes is in flight
        let mut upload = world.out.pop().expect("a probe is out");
        world.breaker.stop_timing(&upload);
        world.pass(secs(5));
        assert_eq!(world.breaker.phase(), BreakerPhase::HalfOpen, "that is its client's own time");
        for _ in 0..2 {
            world.breaker.admit(world.now, 0.0).expect("its place is free");
        }
        assert!(world.breaker.admit(world.now, 0.0).is_err());
        world.breaker.report(&mut upload, outcome, world.now, 0.0);
        assert_eq!(world.breaker.phase(), want, "{outcome:?}");
    }
}

#[test]
fn old_failures_do_not_count() {
    let mut world = World::new(BreakerSettings { consecutive_failures: 0, ..SETTINGS });
    for _ in 0..9 {
        world.call(CallResult::Failure);
    }
    world.pass(secs(10));
    assert_eq!(world.call(CallResult::Failure), None);
}

#[test]
fn cool_downs_double_ease_and_reset() {
    let mut world = World::new(SETTINGS);
    let cooled = |world: &mut World| {
        let refused = world.breaker.admit(world.now, 0.0).expect_err("it is open");
        world.pass(refused.retry_after);
        assert_eq!(world.breaker.phase(), BreakerPhase::HalfOpen);
        refused.retry_after.as_secs_f64()
    };
    world.call(CallResult::Failure);
    world.call(CallResult::Failure);
    for want in [1.0, 2.0, 4.0, 8.0, 10.0, 10.0] {
        assert_eq!(cooled(&mut world), want);
        world.call(CallResult::Failure);
    }
    cooled(&mut world);
    for want in [4.0, 2.0, 2.0] {
        world.call(CallResult::Success);
        world.call(CallResult::Success);
        world.call(CallResult::Failure);
        world.call(CallResult::Failure);
        assert_eq!(cooled(&mut world), want, "half of four doublings: the ramp was not over");
    }
    world.call(CallResult::Success);
    world.call(CallResult::Success);
    world.pass(secs(4));
    world.call(CallResult::Failure);
    world.call(CallResult::Failure);
    assert_eq!(cooled(&mut world), 1.0);
}

#[test]
fn jitter_shortens_cool_downs_by_a_quarter_at_most() {
    for (chance, want) in [(0.0, 1.0), (0.5, 0.875), (0.999_999, 0.75)] {
        let mut breaker = Breaker::new(SETTINGS, began());
        let now = began();
        for _ in 0..2 {
            let mut permit = breaker.admit(now, chance).expect("it is closed");
            breaker.report(&mut permit, CallResult::Failure, now, chance);
        }
        let refused = breaker.admit(now, chance).expect_err("it is open");
        assert!((refused.retry_after.as_secs_f64() - want).abs() < 0.001, "{chance}: {refused:?}");
    }
}

#[test]
fn the_admitted_share_grows_after_closing() {
    let rows = [(0, 0.1), (1, 0.25), (2, 0.5), (3, 0.75)];
    for (second, share) in rows {
        let mut world = World::at("ramping-up");
        world.pass(secs(second));
        assert!(world.breaker.admit(world.now, share - 0.01).is_ok(), "second {second}");
        assert!(world.breaker.admit(world.now, share + 0.01).is_err(), "second {second}");
    }
}

#[test]
fn admits_isolated_calls_after_closing() {
    let mut world = World::at("ramping-up");
    for _ in 0..9 {
        world.pass(Duration::from_millis(250));
        assert!(world.breaker.admit(world.now, 0.999).is_ok());
    }
    assert!(world.breaker.admit(world.now, 0.999).is_err(), "there are more");
}

/// A step of a script.
#[derive(Debug, Clone)]
enum Step {
    Admit(f64),
    /// Reports one of the calls in flight.
    Report(usize, CallResult),
    /// Cancels one of them.
    Abandon(usize),
    Pass(Duration),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let outcome = prop_oneof![
        4 => Just(CallResult::Failure),
        3 => Just(CallResult::Success),
        1 => Just(CallResult::Slow),
    ];
    let step = prop_oneof![
        5 => (0.0..1.0).prop_map(Step::Admit),
        3 => (any::<usize>(), outcome).prop_map(|(which, outcome)| Step::Report(which, outcome)),
        1 => any::<usize>().prop_map(Step::Abandon),
        2 => (0_u64..3_000).prop_map(|millis| Step::Pass(Duration::from_millis(millis))),
    ];
    proptest::collection::vec(step, 0..200)
}

/// Runs `script` on a breaker with `settings`, and checks it against `limits`: half-open, it never
/// has more probes in flight than allowed, including hanging ones. If all calls hang, it admits
/// another one after a limited time.
fn obeys(
    settings: BreakerSettings,
    limits: &BreakerSettings,
    script: &[Step],
) -> Result<(), String> {
    let mut world = World::new(settings);
    // Probes of the current half-open period without a report.
    let mut probes: Vec<BreakerPermit> = Vec::new();
    let mut calls: Vec<BreakerPermit> = Vec::new();
    let mut was = world.breaker.phase();
    for step in script {
        match step {
            Step::Admit(chance) => {
                world.breaker.tick(world.now, *chance);
                if world.breaker.phase() != was {
                    calls.append(&mut probes);
                }
                let is_probe = world.breaker.phase() == BreakerPhase::HalfOpen;
                if let Ok(permit) = world.breaker.admit(world.now, *chance) {
                    if is_probe { probes.push(permit) } else { calls.push(permit) }
                }
            }
            Step::Report(which, outcome) => {
                let from = if which % 2 == 0 { &mut probes } else { &mut calls };
                if !from.is_empty() {
                    let mut permit = from.swap_remove(which / 2 % from.len());
                    world.breaker.report(&mut permit, *outcome, world.now, 0.5);
                }
            }
            Step::Abandon(which) => {
                if !probes.is_empty() {
                    let permit = probes.swap_remove(which % probes.len());
                    world.breaker.abandon(&permit);
                }
            }
            Step::Pass(time) => {
                world.pass(*time);
            }
        }
        if world.breaker.phase() != was {
            calls.append(&mut probes);
            was = world.breaker.phase();
        }
        if probes.len() > limits.probes as usize {
            return Err(format!("{} probes are out after {step:?}", probes.len()));
        }
    }
    // From here on, no call reports an outcome.
    let longest = limits.cool_down_max + limits.probe_timeout + limits.ramp_up;
    let (end, mut last) = (world.now + 3 * longest, world.now);
    while world.now <= end {
        world.pass(Duration::from_millis(100));
        if world.breaker.admit(world.now, 0.0).is_ok() {
            last = world.now;
        }
        if world.now.saturating_duration_since(last) > longest {
            return Err(format!("nobody is admitted for {longest:?}"));
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn limits_probes_and_always_recovers(script in steps()) {
        prop_assert_eq!(obeys(SETTINGS, &SETTINGS, &script), Ok(()));
    }
}

#[test]
fn the_law_detects_defective_breakers() {
    let century = Duration::from_hours(100 * 365 * 24);
    let rows = [
        (BreakerSettings { probe_timeout: century, ..SETTINGS }, "nobody is admitted"),
        (BreakerSettings { probes: 3, ..SETTINGS }, "3 probes are out"),
    ];
    for (broken, want) in rows {
        let mut runner = TestRunner::new(Config {
            failure_persistence: None,
            cases: 2_000,
            ..Config::default()
        });
        let caught = runner
            .run(&steps(), |script| obeys(broken, &SETTINGS, &script).map_err(TestCaseError::fail));
        match caught {
            Err(TestError::Fail(why, _)) => assert!(why.message().contains(want), "{why}"),
            other => panic!("{want}: not caught, {other:?}"),
        }
    }
}
