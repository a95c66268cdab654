//! A circuit breaker with the states closed, open and half-open. The caller provides the time and
//! the random numbers, which are in `0.0..1.0`.
//!
//! Closed, it counts calls in a sliding window. It opens when too large a share of them failed or
//! was slow, or after too many consecutive failures. A response counts as a success only when its
//! body is complete. Open, it rejects all calls during a cool-down, which doubles each time.
//! Half-open, it admits a few probes: it closes when all succeed, and opens when one fails. After
//! closing, it admits isolated calls and a growing share of concurrent ones, so that it does not
//! overload a recovering origin. Successful probes undo half of the doublings, and the end of this
//! ramp the rest: a flapping origin is used in most of its good periods, but less and less often in
//! its bad ones. A restart of the origin closes it at once, with a ramp that admits light traffic.
//!
//! An origin that sends its errors quickly has the last word: a caller without an alternative may
//! then pass in any state ([`Breaker::admit_past`]), until several calls in a row get no answer.
//!
//! # Invariants
//! - Half-open, at most [`BreakerSettings::probes`] probes are in flight that have not timed out.
//! - A probe that does not report in time counts as failed, or is replaced.
//! - A call that was admitted in an earlier state causes no transition.

use std::time::{Duration, Instant};

use crate::resilience::window::SlidingWindow;

/// The share of calls that is admitted right after closing.
const MIN_RAMP_SHARE: f64 = 0.1;
/// A call after a pause of this length is isolated, and always admitted.
const ISOLATED_GAP: Duration = Duration::from_millis(100);
/// Concurrent calls that the ramp after a restart always admits: more than a browser makes for a page.
const LIGHT_CALLS: u32 = 128;
/// Calls in a row without a quick answer, after which no caller passes. One may be a slow page.
const MAX_UNANSWERED: u8 = 3;
/// Jitter that shortens a cool-down, so that edges do not probe simultaneously.
const JITTER: f64 = 0.25;
/// Suggested retry delay if it is unknown when calls will be admitted again.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Thresholds for opening and closing a breaker.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct BreakerSettings {
    /// Opens after this many consecutive failures; 0: never.
    pub(crate) consecutive_failures: u32,
    /// The length of the sliding window.
    pub(crate) window: Duration,
    /// Min calls in the window before the failure and slow shares are evaluated.
    pub(crate) min_calls: u32,
    /// Opens at this share of failures.
    pub(crate) failure_share: f64,
    /// Opens at this share of slow calls.
    pub(crate) slow_share: f64,
    /// The first cool-down.
    pub(crate) cool_down: Duration,
    /// The max cool-down.
    pub(crate) cool_down_max: Duration,
    /// Number of concurrent probes, which must all succeed to close the breaker. At least 1.
    pub(crate) probes: u32,
    /// A probe without a report has failed after this time, or else makes room for another.
    pub(crate) probe_timeout: Duration,
    pub(crate) fails_late_probes: bool,
    /// Duration of the ramp after closing.
    pub(crate) ramp_up: Duration,
}

/// The defaults of the configuration, with `slow_share`.
#[cfg(test)]
pub(crate) const DEFAULTS: BreakerSettings = BreakerSettings {
    consecutive_failures: 10,
    window: Duration::from_secs(10),
    min_calls: 20,
    failure_share: 0.5,
    slow_share: 0.8,
    cool_down: Duration::from_secs(1),
    cool_down_max: Duration::from_secs(10),
    probes: 3,
    probe_timeout: Duration::from_secs(5),
    fails_late_probes: true,
    ramp_up: Duration::from_secs(5),
};

/// A state forced by an operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForcedState {
    /// Not forced.
    Auto,
    /// Reject all calls.
    Open,
    /// Admit all calls.
    Closed,
}

/// The state in status reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakerPhase {
    Closed,
    /// Closed, but still admitting a growing share.
    RampingUp,
    Open,
    HalfOpen,
}

/// The reason for a transition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransitionReason {
    ConsecutiveFailures,
    FailureShare,
    SlowShare,
    CooledDown,
    ProbeFailed,
    ProbeExpired,
    ProbesSucceeded,
    RampedUp,
    Operator,
    Restarted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Transition {
    pub(crate) from: BreakerPhase,
    pub(crate) to: BreakerPhase,
    pub(crate) reason: TransitionReason,
}

/// The breaker's current state, for status reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BreakerSnapshot {
    pub phase: BreakerPhase,
    pub forced: ForcedState,
    /// The reason for the last transition, if any.
    pub last_reason: Option<TransitionReason>,
    /// The remaining cool-down, if the breaker is open.
    pub probes_in: Option<Duration>,
    /// Probes admitted so far.
    pub probes: u64,
    /// It is open or half-open, but callers without an alternative pass.
    pub passes_clients: bool,
}

/// The result of a call, or an intermediate state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallResult {
    /// The response started in time, but its body is incomplete. Enough for a probe, since large
    /// bodies take long. [`Self::Success`] or [`Self::Failure`] may follow.
    Started,
    /// The response was complete and in time.
    Success,
    /// Too slow, whether or not it has ended. Another outcome may follow.
    Slow,
    Failure,
}

/// What a call shows about whether the origin still answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// A response with a failure status.
    Error,
    /// Another response, past the open breaker.
    Success,
    /// None, an incomplete one or, with `slow_share`, a slow one.
    Missing,
}

/// An admitted call, whose outcome must be reported.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BreakerPermit {
    /// The breaker's generation when the call was admitted.
    generation: u64,
    /// The probe number, if the call is a probe.
    probe: Option<u64>,
    /// The call was already counted, as slow or as started.
    is_counted: bool,
    /// The response started in time.
    has_started: bool,
    /// The call is one of [`LIGHT_CALLS`], until its first report.
    is_light: bool,
}

impl BreakerPermit {
    const fn new(generation: u64, probe: Option<u64>) -> Self {
        Self { generation, probe, is_counted: false, has_started: false, is_light: false }
    }

    /// Whether the call is a probe of a half-open breaker.
    pub(crate) const fn is_probe(&self) -> bool {
        self.probe.is_some()
    }
}

/// The breaker rejected the call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BreakerRejection {
    pub(crate) retry_after: Duration,
}

#[derive(Debug)]
enum State {
    Closed { failures: u32, window: Box<SlidingWindow<3>>, ramp: Option<Ramp> },
    Open { until: Instant },
    HalfOpen { in_flight: Vec<Probe>, succeeded: u32 },
}

/// The ramp-up after closing.
#[derive(Debug)]
struct Ramp {
    since: Instant,
    /// Time of the last call.
    last: Option<Instant>,
    /// How many more concurrent calls are admitted regardless of the share.
    free_calls: u32,
}

#[derive(Debug)]
struct Probe {
    number: u64,
    until: Instant,
    /// Whether it fails if it is late. Never if its duration depends on its client.
    is_timed: bool,
}

/// Indices of the window's counters.
const CALLS: usize = 0;
const FAILED: usize = 1;
const SLOW: usize = 2;

#[derive(Debug)]
pub(crate) struct Breaker {
    settings: BreakerSettings,
    state: State,
    forced: ForcedState,
    /// Incremented by each transition.
    generation: u64,
    /// Number of doublings of the next cool-down, limited by the longest cool-down: a long outage
    /// does not delay the recovery further.
    doublings: u32,
    /// Probes so far.
    probes: u64,
    /// The reason for the last transition.
    last_reason: Option<TransitionReason>,
    /// How many more calls may go unanswered while callers pass. 0: none passes.
    unanswered_left: u8,
}

impl BreakerPhase {
    /// All phases, for metrics that start at zero.
    pub const ALL: [Self; 4] = [Self::Closed, Self::RampingUp, Self::Open, Self::HalfOpen];

    /// The name in metrics, logs and status reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::RampingUp => "ramping-up",
            Self::Open => "open",
            Self::HalfOpen => "half-open",
        }
    }
}

impl TransitionReason {
    /// All reasons, for metrics that start at zero.
    pub const ALL: [Self; 10] = [
        Self::ConsecutiveFailures,
        Self::FailureShare,
        Self::SlowShare,
        Self::CooledDown,
        Self::ProbeFailed,
        Self::ProbeExpired,
        Self::ProbesSucceeded,
        Self::RampedUp,
        Self::Operator,
        Self::Restarted,
    ];

    /// The name in metrics, logs and status reports.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ConsecutiveFailures => "consecutive-failures",
            Self::FailureShare => "failure-share",
            Self::SlowShare => "slow-share",
            Self::CooledDown => "cooled-down",
            Self::ProbeFailed => "probe-failed",
            Self::ProbeExpired => "probe-expired",
            Self::ProbesSucceeded => "probes-succeeded",
            Self::RampedUp => "ramped-up",
            Self::Operator => "operator",
            Self::Restarted => "restarted",
        }
    }
}

impl ForcedState {
    /// The value in the admin API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Open => "open",
            Self::Closed => "closed",
        }
    }

    /// Parses the value of the admin API.
    pub fn parse(token: &str) -> Option<Self> {
        [Self::Auto, Self::Open, Self::Closed].into_iter().find(|forced| forced.as_str() == token)
    }
}

impl Breaker {
    pub(crate) fn new(settings: BreakerSettings, now: Instant) -> Self {
        let state = closed_state(&settings, None, now);
        Self {
            settings,
            state,
            forced: ForcedState::Auto,
            generation: 0,
            doublings: 0,
            probes: 0,
            last_reason: None,
            unanswered_left: 0,
        }
    }

    pub(crate) fn phase(&self) -> BreakerPhase {
        match (self.forced, &self.state) {
            (ForcedState::Open, _) => BreakerPhase::Open,
            (ForcedState::Closed, _) => BreakerPhase::Closed,
            (ForcedState::Auto, State::Closed { ramp: None, .. }) => BreakerPhase::Closed,
            (ForcedState::Auto, State::Closed { ramp: Some(_), .. }) => BreakerPhase::RampingUp,
            (ForcedState::Auto, State::Open { .. }) => BreakerPhase::Open,
            (ForcedState::Auto, State::HalfOpen { .. }) => BreakerPhase::HalfOpen,
        }
    }

    /// Whether it is open or half-open.
    pub(crate) fn is_open(&self) -> bool {
        matches!(self.phase(), BreakerPhase::Open | BreakerPhase::HalfOpen)
    }

    /// Whether the recent failures are quick error responses.
    pub(crate) fn is_passable(&self) -> bool {
        self.unanswered_left > 0 && self.forced == ForcedState::Auto
    }

    pub(crate) const fn forced(&self) -> ForcedState {
        self.forced
    }

    /// The state for status reports.
    pub(crate) fn snapshot(&self, now: Instant) -> BreakerSnapshot {
        let was_reset = self.forced == ForcedState::Auto
            && self.last_reason == Some(TransitionReason::Operator);
        let probes_in = match self.state {
            State::Open { until } if self.forced == ForcedState::Auto => {
                Some(until.saturating_duration_since(now))
            }
            State::Open { .. } | State::Closed { .. } | State::HalfOpen { .. } => None,
        };
        BreakerSnapshot {
            phase: self.phase(),
            forced: self.forced,
            last_reason: self.last_reason.filter(|_| !was_reset),
            probes_in,
            probes: self.probes,
            passes_clients: self.is_open() && self.is_passable(),
        }
    }

    fn record_transition(&mut self, from: BreakerPhase, reason: TransitionReason) -> Transition {
        self.last_reason = Some(reason);
        Transition { from, to: self.phase(), reason }
    }

    /// Applies transitions that depend only on time.
    pub(crate) fn tick(&mut self, now: Instant, random: f64) -> Option<Transition> {
        if self.forced != ForcedState::Auto {
            return None;
        }
        let from = self.phase();
        let reason = match &mut self.state {
            State::Closed { ramp, .. } => {
                let since = ramp.as_ref()?.since;
                if now.saturating_duration_since(since) < self.settings.ramp_up {
                    return None;
                }
                *ramp = None;
                self.doublings = 0;
                TransitionReason::RampedUp
            }
            State::Open { until } => {
                if now < *until {
                    return None;
                }
                self.set_state(State::HalfOpen { in_flight: Vec::new(), succeeded: 0 });
                TransitionReason::CooledDown
            }
            State::HalfOpen { in_flight, .. } => {
                in_flight.retain(|probe| probe.is_timed || now < probe.until);
                if !in_flight.iter().any(|probe| probe.until <= now) {
                    return None;
                }
                self.open(now, random);
                TransitionReason::ProbeExpired
            }
        };
        Some(self.record_transition(from, reason))
    }

    /// Admits or rejects a call. Call [`Breaker::tick`] first.
    ///
    /// # Errors
    /// If the call is rejected.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        random: f64,
    ) -> Result<BreakerPermit, BreakerRejection> {
        let generation = self.generation;
        let permit = |probe| BreakerPermit::new(generation, probe);
        match self.forced {
            ForcedState::Auto => {}
            ForcedState::Open => {
                return Err(BreakerRejection { retry_after: self.settings.cool_down_max });
            }
            ForcedState::Closed => return Ok(permit(None)),
        }
        match &mut self.state {
            State::Closed { ramp: None, .. } => Ok(permit(None)),
            State::Closed { ramp: Some(ramp), .. } if ramp.free_calls > 0 => {
                ramp.free_calls -= 1;
                ramp.last = Some(now);
                Ok(BreakerPermit { is_light: true, ..permit(None) })
            }
            State::Closed { ramp: Some(Ramp { since, last, .. }), .. } => {
                let elapsed = |at: Instant| now.saturating_duration_since(at);
                let share = elapsed(*since).as_secs_f64() / self.settings.ramp_up.as_secs_f64();
                let is_isolated =
                    last.replace(now).is_none_or(|last| elapsed(last) >= ISOLATED_GAP);
                let admits = is_isolated || random < share.max(MIN_RAMP_SHARE);
                if admits {
                    Ok(permit(None))
                } else {
                    Err(BreakerRejection { retry_after: DEFAULT_RETRY_AFTER })
                }
            }
            State::Open { until } => {
                Err(BreakerRejection { retry_after: until.saturating_duration_since(now) })
            }
            State::HalfOpen { in_flight, succeeded } => {
                let taken =
                    succeeded.saturating_add(u32::try_from(in_flight.len()).unwrap_or(u32::MAX));
                if taken >= self.settings.probes {
                    return Err(BreakerRejection { retry_after: DEFAULT_RETRY_AFTER });
                }
                self.probes += 1;
                let until = now + self.settings.probe_timeout;
                let is_timed = self.settings.fails_late_probes;
                in_flight.push(Probe { number: self.probes, until, is_timed });
                Ok(permit(Some(self.probes)))
            }
        }
    }

    /// Admits a rejected call that has no alternative, if the origin still answers. It is no probe:
    /// its success does not close the breaker.
    pub(crate) fn admit_past(&self) -> Option<BreakerPermit> {
        self.is_passable().then(|| BreakerPermit::new(self.generation, None))
    }

    pub(crate) fn record_answer(&mut self, answer: Answer) {
        self.unanswered_left = match answer {
            Answer::Success if self.unanswered_left == 0 => 0,
            Answer::Error | Answer::Success => MAX_UNANSWERED,
            Answer::Missing => self.unanswered_left.saturating_sub(1),
        };
    }

    /// Reports that the call waits for its own client. If that takes too long, the duration does
    /// not count, and another probe may start. A later failure still counts.
    pub(crate) fn stop_timing(&mut self, permit: &BreakerPermit) {
        if let State::HalfOpen { in_flight, .. } = &mut self.state {
            let matching = in_flight.iter_mut().filter(|probe| Some(probe.number) == permit.probe);
            matching.for_each(|probe| probe.is_timed = false);
        }
    }

    /// Reports the outcome of a call.
    pub(crate) fn report(
        &mut self,
        permit: &mut BreakerPermit,
        outcome: CallResult,
        now: Instant,
        random: f64,
    ) -> Option<Transition> {
        if permit.generation != self.generation || self.forced != ForcedState::Auto {
            return None;
        }
        self.add_free_calls(std::mem::take(&mut permit.is_light).into());
        let from = self.phase();
        let reason = match &mut self.state {
            State::Closed { failures, window, .. } => {
                record_outcome(failures, window, permit, outcome, now);
                let reason = find_trip_reason(&self.settings, *failures, &window.sums(now))?;
                self.open(now, random);
                reason
            }
            State::Open { .. } => return None,
            State::HalfOpen { in_flight, succeeded } => {
                let len_before = in_flight.len();
                in_flight.retain(|probe| Some(probe.number) != permit.probe);
                let is_replaced = in_flight.len() == len_before;
                let is_first_report = !std::mem::replace(&mut permit.is_counted, true);
                let may_be_late = permit.is_probe() && !self.settings.fails_late_probes;
                let is_late = is_replaced && !(may_be_late && is_first_report);
                match outcome {
                    CallResult::Slow | CallResult::Started | CallResult::Success if is_late => {
                        return None;
                    }
                    CallResult::Slow | CallResult::Failure => {
                        self.open(now, random);
                        TransitionReason::ProbeFailed
                    }
                    CallResult::Started | CallResult::Success => {
                        *succeeded += 1;
                        if *succeeded < self.settings.probes {
                            return None;
                        }
                        self.doublings /= 2;
                        self.set_state(closed_state(&self.settings, Some(now), now));
                        TransitionReason::ProbesSucceeded
                    }
                }
            }
        };
        Some(self.record_transition(from, reason))
    }

    /// Reports a cancelled call: its client left before the outcome was known. Another probe may
    /// start.
    pub(crate) fn abandon(&mut self, permit: &BreakerPermit) {
        if permit.generation != self.generation {
            return;
        }
        self.add_free_calls(permit.is_light.into());
        if let State::HalfOpen { in_flight, .. } = &mut self.state {
            in_flight.retain(|probe| Some(probe.number) != permit.probe);
        }
    }

    /// Forgets the failures from before a restart of the origin, and closes.
    pub(crate) fn record_restart(&mut self, now: Instant) -> Option<Transition> {
        if self.forced != ForcedState::Auto {
            return None;
        }
        let from = self.phase();
        let ramp_since = (from != BreakerPhase::Closed).then_some(now);
        self.doublings /= 2;
        self.set_state(closed_state(&self.settings, ramp_since, now));
        self.add_free_calls(LIGHT_CALLS);
        (from != self.phase()).then(|| self.record_transition(from, TransitionReason::Restarted))
    }

    fn add_free_calls(&mut self, count: u32) {
        if let State::Closed { ramp: Some(ramp), .. } = &mut self.state {
            ramp.free_calls += count;
        }
    }

    /// Applies a forced state. Releasing a forced open state makes the breaker half-open.
    pub(crate) fn force(&mut self, forced: ForcedState, now: Instant) -> Option<Transition> {
        let from = self.phase();
        if forced == self.forced {
            return None;
        }
        let state = match self.forced {
            ForcedState::Open => State::HalfOpen { in_flight: Vec::new(), succeeded: 0 },
            ForcedState::Auto | ForcedState::Closed => closed_state(&self.settings, None, now),
        };
        self.set_state(state);
        self.doublings = 0;
        self.forced = forced;
        Some(self.record_transition(from, TransitionReason::Operator))
    }

    /// Returns this breaker in its current state, to be used for a subset of the calls, and
    /// replaces it with a new closed one.
    pub(crate) fn split(&mut self, now: Instant) -> Self {
        let fresh = Self::new(self.settings, now);
        // Use the generation from before the trip, so that calls in flight still count.
        let generation = self.generation.saturating_sub(1);
        std::mem::replace(self, Self { generation, ..fresh })
    }

    fn set_state(&mut self, state: State) {
        self.state = state;
        self.generation += 1;
    }

    fn open(&mut self, now: Instant, random: f64) {
        let doubled = self.settings.cool_down.saturating_mul(1 << self.doublings.min(20));
        let capped = doubled.min(self.settings.cool_down_max);
        let cool_down = capped.mul_f64(1.0 - JITTER * random.clamp(0.0, 1.0));
        self.doublings += u32::from(doubled < self.settings.cool_down_max);
        self.set_state(State::Open { until: now + cool_down });
    }
}

/// A closed state with reset counters, ramping up from `ramp_since` if given.
fn closed_state(settings: &BreakerSettings, ramp_since: Option<Instant>, now: Instant) -> State {
    let ramp = ramp_since.filter(|_| !settings.ramp_up.is_zero());
    let ramp = ramp.map(|since| Ramp { since, last: None, free_calls: 0 });
    let window = Box::new(SlidingWindow::new(settings.window, now));
    State::Closed { failures: 0, window, ramp }
}

fn record_outcome(
    failures: &mut u32,
    window: &mut SlidingWindow<3>,
    permit: &mut BreakerPermit,
    outcome: CallResult,
    now: Instant,
) {
    let is_new = !permit.is_counted;
    match outcome {
        CallResult::Started if is_new => permit.has_started = true,
        CallResult::Success if is_new || permit.has_started => *failures = 0,
        CallResult::Slow if is_new => window.increment(SLOW, 1, now),
        // The call was already counted.
        CallResult::Started | CallResult::Success | CallResult::Slow => return,
        CallResult::Failure => {
            *failures = failures.saturating_add(1);
            window.increment(FAILED, 1, now);
        }
    }
    if is_new {
        window.increment(CALLS, 1, now);
        permit.is_counted = true;
    }
}

/// The reason to open, if there is one.
fn find_trip_reason(
    settings: &BreakerSettings,
    failures: u32,
    sums: &[u32; 3],
) -> Option<TransitionReason> {
    if settings.consecutive_failures > 0 && failures >= settings.consecutive_failures {
        return Some(TransitionReason::ConsecutiveFailures);
    }
    let [calls, failed, slow] = sums.map(f64::from);
    if calls < f64::from(settings.min_calls.max(1)) {
        return None;
    }
    if failed >= settings.failure_share * calls {
        Some(TransitionReason::FailureShare)
    } else if slow >= settings.slow_share * calls {
        Some(TransitionReason::SlowShare)
    } else {
        None
    }
}
