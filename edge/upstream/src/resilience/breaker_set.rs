//! The breakers of one origin: a general one, and scoped ones for single URLs, paths, folders or
//! clients.
//!
//! The general breaker counts all calls ([`crate::resilience::breaker`]). When it trips,
//! and most of the failures share one URL, path, folder or client ([`super::failure_scope`]), it becomes the
//! scoped breaker of these calls, and a new general one replaces it. If that trips as well before
//! any call has succeeded, the two are merged: for what their failures have in common, or for the
//! whole origin.
//!
//! Slow calls with a common path or client are long polls or reports. They open no breaker, and
//! their paths are not timed while clients keep requesting them.
//!
//! A 502 is a refused connection behind the origin's own proxy. A connection cannot show its end, so
//! a few calls pass the breakers as trials.
//!
//! # Invariants
//! - Failures of one URL, path, folder or client leave the general breaker closed.
//! - An unreachable origin trips the general breaker, even if only one URL is requested.
//! - At most [`MAX_ENTRIES`] breakers, failures and paths are tracked: breakers until they close,
//!   paths until they have not been requested for a while.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::resilience::breaker::{
    self, Answer, Breaker, BreakerPhase, BreakerRejection, BreakerSettings, BreakerSnapshot,
    CallResult, ForcedState, Transition, TransitionReason,
};
use crate::resilience::failure_scope::{CallKey, FailureScope, find_failure_scope};

/// Max number of tracked scoped breakers, failed calls and slow paths, each.
const MAX_ENTRIES: usize = 64;
/// How long a slow path is remembered after its last call.
const SLOW_PATH_TTL: Duration = Duration::from_secs(600);
/// Min time between trials.
const TRIAL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(crate) struct BreakerSet {
    settings: BreakerSettings,
    general: Breaker,
    scoped: Vec<ScopedBreaker>,
    /// The id of the next scoped breaker.
    next_id: u64,
    /// The last failures and slow calls that `general` has counted.
    failures: VecDeque<BadCall>,
    slow: VecDeque<BadCall>,
    /// Path hashes of long polls and slow reports, each with the time of its last call.
    slow_paths: Vec<(u64, Instant)>,
    /// A call has succeeded since the last scoped breaker was created.
    has_succeeded: bool,
    probes: u64,
    /// Reason for the last transition of a scoped breaker.
    last_reason: Option<TransitionReason>,
    /// The last failure was a quick 502.
    pub(crate) has_bad_gateway: bool,
    next_trial_at: Instant,
}

/// A breaker for the calls in one scope.
#[derive(Debug)]
struct ScopedBreaker {
    id: u64,
    scope: FailureScope,
    breaker: Breaker,
}

/// A failed or slow call; `key` is `None` if there was no connection.
#[derive(Debug)]
struct BadCall {
    at: Instant,
    key: Option<CallKey>,
}

/// An admitted call, whose outcome is to be reported.
#[derive(Debug)]
pub(crate) struct CallPermit {
    key: CallKey,
    /// The id of the scoped breaker that admitted it; `None`: the general one.
    breaker_id: Option<u64>,
    permit: breaker::BreakerPermit,
}

impl BreakerSet {
    pub(crate) fn new(settings: BreakerSettings, now: Instant) -> Self {
        Self {
            settings,
            general: Breaker::new(settings, now),
            scoped: Vec::new(),
            next_id: 0,
            failures: VecDeque::new(),
            slow: VecDeque::new(),
            slow_paths: Vec::new(),
            has_succeeded: false,
            probes: 0,
            last_reason: None,
            has_bad_gateway: false,
            next_trial_at: now,
        }
    }

    pub(crate) const fn forced(&self) -> ForcedState {
        self.general.forced()
    }

    /// The state of the general breaker, or of a more restrictive scoped one.
    pub(crate) fn snapshot(&self, now: Instant) -> BreakerSnapshot {
        let severity = |phase| match phase {
            BreakerPhase::Closed => 0,
            BreakerPhase::RampingUp => 1,
            BreakerPhase::HalfOpen => 2,
            BreakerPhase::Open => 3,
        };
        let general = self.general.snapshot(now);
        let scoped = self.scoped.iter().map(|scoped| scoped.breaker.snapshot(now));
        let worst = scoped.max_by_key(|view| severity(view.phase));
        let is_forced = general.forced != ForcedState::Auto;
        let reported =
            worst.filter(|worst| !is_forced && severity(worst.phase) > severity(general.phase));
        let reported = reported.unwrap_or(BreakerSnapshot {
            last_reason: general.last_reason.or(self.last_reason),
            ..general
        });
        BreakerSnapshot { probes: self.probes, ..reported }
    }

    /// Applies transitions that depend only on time.
    pub(crate) fn tick(&mut self, now: Instant, random: f64) -> Vec<Transition> {
        let mut transitions: Vec<_> = self.general.tick(now, random).into_iter().collect();
        if self.scoped.is_empty() || self.forced() != ForcedState::Auto {
            return transitions;
        }
        for scoped in &mut self.scoped {
            transitions.extend(scoped.breaker.tick(now, random));
        }
        if let Some(transition) = transitions.last() {
            self.last_reason = Some(transition.reason);
        }
        self.scoped.retain(|scoped| scoped.breaker.phase() != BreakerPhase::Closed);
        transitions
    }

    /// Admits or rejects a call. Call [`Self::tick`] first. `is_timed`: its duration depends only
    /// on the origin.
    ///
    /// # Errors
    /// If the call is rejected.
    pub(crate) fn admit(
        &mut self,
        key: CallKey,
        is_timed: bool,
        now: Instant,
        random: f64,
    ) -> Result<CallPermit, BreakerRejection> {
        let is_timed = is_timed && !self.is_slow_path(&key, now);
        let (breaker_id, breaker) = self.find_breaker(&key);
        let permit = breaker.admit(now, random)?;
        if !is_timed {
            breaker.stop_timing(&permit);
        }
        self.probes += u64::from(permit.is_probe());
        Ok(CallPermit { key, breaker_id, permit })
    }

    /// See [`Breaker::admit_past`].
    pub(crate) fn admit_past(&mut self, key: CallKey) -> Option<CallPermit> {
        let (breaker_id, breaker) = self.find_breaker(&key);
        Some(CallPermit { key, breaker_id, permit: breaker.admit_past()? })
    }

    /// The breaker that applies to `key`, with its id if it is a scoped one.
    pub(crate) fn find_breaker(&mut self, key: &CallKey) -> (Option<u64>, &mut Breaker) {
        let is_auto = self.forced() == ForcedState::Auto;
        match self.scoped.iter_mut().find(|scoped| is_auto && scoped.scope.contains(key)) {
            Some(ScopedBreaker { id, breaker, .. }) => (Some(*id), breaker),
            None => (None, &mut self.general),
        }
    }

    /// Call it before [`Self::report`], which may move the breaker to a scope.
    pub(crate) fn record_answer(&mut self, key: &CallKey, answer: Answer, now: Instant) {
        if answer != Answer::Missing || !self.is_slow_path(key, now) {
            self.find_breaker(key).1.record_answer(answer);
        }
    }

    /// Whether a rejected call may pass as a trial. Its success shows a restart of the origin.
    pub(crate) fn admit_trial(&mut self, now: Instant) -> bool {
        if !self.has_bad_gateway || now < self.next_trial_at || self.forced() != ForcedState::Auto {
            return false;
        }
        self.next_trial_at = now + TRIAL_INTERVAL;
        true
    }

    /// Reports the outcome of a call. `is_connected` is false if connecting failed.
    pub(crate) fn report(
        &mut self,
        permit: &mut CallPermit,
        outcome: CallResult,
        is_connected: bool,
        now: Instant,
        random: f64,
    ) -> Option<Transition> {
        let CallPermit { key, breaker_id, permit } = permit;
        if outcome == CallResult::Slow && self.is_slow_path(key, now) {
            return None;
        }
        if let Some(id) = breaker_id {
            let scoped = self.scoped.iter_mut().find(|scoped| scoped.id == *id)?;
            let transition = scoped.breaker.report(permit, outcome, now, random)?;
            self.last_reason = Some(transition.reason);
            self.scoped.retain(|scoped| scoped.breaker.phase() != BreakerPhase::Closed);
            return Some(transition);
        }
        if self.scoped.iter().any(|scoped| scoped.scope.contains(key)) {
            return None; // admitted before its scoped breaker existed
        }
        let call = || BadCall { at: now, key: is_connected.then_some(*key) };
        match outcome {
            CallResult::Started | CallResult::Success => self.has_succeeded = true,
            CallResult::Slow => push_bounded(&mut self.slow, call()),
            CallResult::Failure => push_bounded(&mut self.failures, call()),
        }
        let transition = self.general.report(permit, outcome, now, random)?;
        self.try_narrow(transition, now)
    }

    /// After a transition of the general breaker: turns it into a scoped one if the failures share
    /// a scope.
    fn try_narrow(&mut self, transition: Transition, now: Instant) -> Option<Transition> {
        let window = self.settings.window;
        let streak = self.settings.consecutive_failures as usize;
        let recent = |call: &&BadCall| now.saturating_duration_since(call.at) < window;
        let calls: Vec<_> = match transition.reason {
            TransitionReason::ConsecutiveFailures => {
                self.failures.iter().take(streak).map(|call| call.key).collect()
            }
            TransitionReason::FailureShare => {
                self.failures.iter().filter(recent).map(|call| call.key).collect()
            }
            TransitionReason::SlowShare => {
                self.slow.iter().filter(recent).map(|call| call.key).collect()
            }
            TransitionReason::CooledDown
            | TransitionReason::ProbeFailed
            | TransitionReason::ProbeExpired
            | TransitionReason::ProbesSucceeded
            | TransitionReason::RampedUp
            | TransitionReason::Restarted
            | TransitionReason::Operator => return Some(transition),
        };
        self.failures.clear();
        self.slow.clear();
        let Some(scope) = find_failure_scope(&calls) else { return Some(transition) };
        if transition.reason == TransitionReason::SlowShare {
            if scope.is_whole_folder() {
                return Some(transition);
            }
            drop(self.general.split(now));
            self.mark_slow_paths(calls.iter().flatten().map(|key| key.path), now);
            return None;
        }
        let other = self.scoped.last().filter(|_| !self.has_succeeded);
        let Some(scope) = other.map_or(Some(scope), |other| other.scope.generalize(scope)) else {
            self.scoped.clear(); // the general breaker now covers their scopes
            return Some(transition);
        };
        let breaker = self.general.split(now);
        self.scoped.retain(|scoped| scoped.scope.generalize(scope) != Some(scope));
        if self.scoped.len() >= MAX_ENTRIES {
            self.scoped.remove(0);
        }
        self.scoped.push(ScopedBreaker { id: self.next_id, scope, breaker });
        self.next_id += 1;
        (self.has_succeeded, self.last_reason) = (false, Some(transition.reason));
        Some(transition)
    }

    /// Stops timing these paths.
    fn mark_slow_paths(&mut self, paths: impl Iterator<Item = u64>, now: Instant) {
        for path in paths {
            self.slow_paths.retain(|(entry, _)| *entry != path);
            self.slow_paths.push((path, now));
        }
        let excess = self.slow_paths.len().saturating_sub(MAX_ENTRIES);
        self.slow_paths.drain(..excess);
    }

    /// Reports a cancelled call: its client left before the outcome was known.
    pub(crate) fn abandon(&mut self, permit: &CallPermit) {
        let breaker = match permit.breaker_id {
            None => Some(&mut self.general),
            Some(id) => {
                let scoped = self.scoped.iter_mut().find(|scoped| scoped.id == id);
                scoped.map(|scoped| &mut scoped.breaker)
            }
        };
        if let Some(breaker) = breaker {
            breaker.abandon(&permit.permit);
        }
    }

    /// See [`Breaker::record_restart`].
    pub(crate) fn record_restart(&mut self, now: Instant) -> Vec<Transition> {
        // An origin that fails again so soon is flapping, and gets the usual pause.
        self.next_trial_at = now + self.settings.window;
        self.failures.clear();
        self.slow.clear();
        let scoped = self.scoped.iter_mut().map(|scoped| &mut scoped.breaker);
        scoped
            .chain([&mut self.general])
            .filter_map(|breaker| breaker.record_restart(now))
            .collect()
    }

    /// Applies a forced state.
    pub(crate) fn force(&mut self, forced: ForcedState, now: Instant) -> Option<Transition> {
        self.scoped.clear();
        self.last_reason = None;
        self.general.force(forced, now)
    }

    fn is_slow_path(&mut self, key: &CallKey, now: Instant) -> bool {
        if self.slow_paths.is_empty() {
            return false;
        }
        self.slow_paths.retain(|(_, last)| now.saturating_duration_since(*last) < SLOW_PATH_TTL);
        let entry = self.slow_paths.iter_mut().find(|(path, _)| *path == key.path);
        entry.map(|(_, last)| *last = now).is_some()
    }
}

fn push_bounded(calls: &mut VecDeque<BadCall>, call: BadCall) {
    calls.truncate(MAX_ENTRIES - 1);
    calls.push_front(call);
}
