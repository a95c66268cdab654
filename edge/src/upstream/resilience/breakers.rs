//! The breakers of one origin: a general one, and narrow ones for single URLs, paths or clients.
//!
//! The general breaker counts all calls ([`crate::upstream::resilience::breaker`]). When it trips, and most
//! of the failures are of one URL, one path or one client ([`blame`]), it becomes the narrow breaker of
//! these calls, and a new general one takes its place. If that trips as well before any call has succeeded,
//! the two are joined: for what their failures have in common, or for the whole origin.
//!
//! Slow calls of one kind are long polls or reports. They open no breaker, and their paths are not timed as
//! long as clients ask for them.
//!
//! # Invariants
//! - Failures of one URL, one path or one client leave the general breaker closed.
//! - An origin that cannot be reached trips the general breaker, even if only one URL is asked for.
//! - At most [`MAX_ENTRIES`] breakers, failures and paths are kept: breakers until they close, paths until they have
//!   not been asked for for a while.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use crate::upstream::resilience::blame::{Asked, Scope, blame};
use crate::upstream::resilience::breaker::{
    self, Breaker, Change, Forced, Outcome, Phase, Reason, Refusal, Settings, View,
};

/// Limit of breakers, of failures and of paths.
const MAX_ENTRIES: usize = 64;
/// How long a slow path is kept after its last call.
const REMEMBERED: Duration = Duration::from_secs(600);

/// See the module.
#[derive(Debug)]
pub(crate) struct Breakers {
    settings: Settings,
    all: Breaker,
    narrow: Vec<Narrow>,
    /// The number of the next narrow breaker.
    next: u64,
    /// The last failures and slow calls that `all` has counted.
    failures: VecDeque<Case>,
    slow: VecDeque<Case>,
    /// Paths of long polls and reports.
    slow_paths: Vec<(u64, Instant)>,
    /// A call has succeeded since the last breaker became narrow.
    is_answered: bool,
    probes: u64,
    /// Reason for the last change of a narrow breaker.
    why: Option<Reason>,
}

/// A breaker for some calls.
#[derive(Debug)]
struct Narrow {
    number: u64,
    scope: Scope,
    breaker: Breaker,
}

/// A failed or slow call; `asked` is `None` if there was no connection.
#[derive(Debug)]
struct Case {
    at: Instant,
    asked: Option<Asked>,
}

/// An admitted call, whose outcome is to be reported.
#[derive(Debug)]
pub(crate) struct Permit {
    asked: Asked,
    /// The number of the narrow breaker that admitted it; `None`: the general one.
    of: Option<u64>,
    permit: breaker::Permit,
}

impl Breakers {
    pub(crate) fn new(settings: Settings, now: Instant) -> Self {
        Self {
            settings,
            all: Breaker::new(settings, now),
            narrow: Vec::new(),
            next: 0,
            failures: VecDeque::new(),
            slow: VecDeque::new(),
            slow_paths: Vec::new(),
            is_answered: false,
            probes: 0,
            why: None,
        }
    }

    pub(crate) const fn forced(&self) -> Forced {
        self.all.forced()
    }

    /// The general breaker, or the narrow one that admits less.
    pub(crate) fn view(&self, now: Instant) -> View {
        let severity = |phase| match phase {
            Phase::Closed => 0,
            Phase::RampingUp => 1,
            Phase::HalfOpen => 2,
            Phase::Open => 3,
        };
        let all = self.all.view(now);
        let narrow = self.narrow.iter().map(|narrow| narrow.breaker.view(now));
        let worst = narrow.max_by_key(|view| severity(view.phase));
        let is_forced = all.forced != Forced::Auto;
        let shown = worst.filter(|worst| !is_forced && severity(worst.phase) > severity(all.phase));
        let shown = shown.unwrap_or(View { why: all.why.or(self.why), ..all });
        View { probes: self.probes, ..shown }
    }

    /// Transitions that depend only on time.
    pub(crate) fn tick(&mut self, now: Instant, chance: f64) -> Vec<Change> {
        let mut changes: Vec<_> = self.all.tick(now, chance).into_iter().collect();
        if self.narrow.is_empty() || self.forced() != Forced::Auto {
            return changes;
        }
        for narrow in &mut self.narrow {
            changes.extend(narrow.breaker.tick(now, chance));
        }
        if let Some(change) = changes.last() {
            self.why = Some(change.reason);
        }
        self.narrow.retain(|narrow| narrow.breaker.phase() != Phase::Closed);
        changes
    }

    /// Admits or refuses a call. Call [`Self::tick`] first. `is_timed`: its duration says something about the
    /// origin.
    ///
    /// # Errors
    /// If the call is refused.
    pub(crate) fn admit(
        &mut self,
        asked: Asked,
        is_timed: bool,
        now: Instant,
        chance: f64,
    ) -> Result<Permit, Refusal> {
        let is_auto = self.forced() == Forced::Auto;
        let is_timed = is_timed && !self.is_slow_by_nature(&asked, now);
        let narrow = self.narrow.iter_mut().find(|narrow| is_auto && narrow.scope.has(&asked));
        let (of, breaker) = match narrow {
            Some(Narrow { number, breaker, .. }) => (Some(*number), breaker),
            None => (None, &mut self.all),
        };
        let permit = breaker.admit(now, chance)?;
        if !is_timed {
            breaker.untimed(&permit);
        }
        self.probes += u64::from(permit.is_probe());
        Ok(Permit { asked, of, permit })
    }

    /// Reports the outcome of a call. `is_connected`: the request failed, not the connection.
    pub(crate) fn report(
        &mut self,
        permit: &mut Permit,
        outcome: Outcome,
        is_connected: bool,
        now: Instant,
        chance: f64,
    ) -> Option<Change> {
        let Permit { asked, of, permit } = permit;
        if outcome == Outcome::Slow && self.is_slow_by_nature(asked, now) {
            return None;
        }
        if let Some(number) = of {
            let narrow = self.narrow.iter_mut().find(|narrow| narrow.number == *number)?;
            let change = narrow.breaker.report(permit, outcome, now, chance)?;
            self.why = Some(change.reason);
            self.narrow.retain(|narrow| narrow.breaker.phase() != Phase::Closed);
            return Some(change);
        }
        if self.narrow.iter().any(|narrow| narrow.scope.has(asked)) {
            return None; // admitted before its breaker became narrow
        }
        let case = || Case { at: now, asked: is_connected.then_some(*asked) };
        match outcome {
            Outcome::Begun | Outcome::Success => self.is_answered = true,
            Outcome::Slow => remember(&mut self.slow, case()),
            Outcome::Failure => remember(&mut self.failures, case()),
        }
        let change = self.all.report(permit, outcome, now, chance)?;
        self.narrowed(change, now)
    }

    /// After a change of `all`: makes it a narrow breaker if only some calls have failed.
    fn narrowed(&mut self, change: Change, now: Instant) -> Option<Change> {
        let (window, row) = (self.settings.window, self.settings.consecutive_failures as usize);
        let recent = |case: &&Case| now.saturating_duration_since(case.at) < window;
        let cases: Vec<_> = match change.reason {
            Reason::ConsecutiveFailures => {
                self.failures.iter().take(row).map(|case| case.asked).collect()
            }
            Reason::FailureShare => {
                self.failures.iter().filter(recent).map(|case| case.asked).collect()
            }
            Reason::SlowShare => self.slow.iter().filter(recent).map(|case| case.asked).collect(),
            Reason::CooledDown
            | Reason::ProbeFailed
            | Reason::ProbeExpired
            | Reason::ProbesSucceeded
            | Reason::RampedUp
            | Reason::Operator => return Some(change),
        };
        self.failures.clear();
        self.slow.clear();
        let Some(scope) = blame(&cases) else { return Some(change) };
        if change.reason == Reason::SlowShare {
            drop(self.all.split(now));
            self.excuse(cases.iter().flatten().map(|asked| asked.path), now);
            return None;
        }
        let other = self.narrow.last().filter(|_| !self.is_answered);
        let Some(scope) = other.map_or(Some(scope), |other| other.scope.join(scope)) else {
            self.narrow.clear(); // the general one includes them
            return Some(change);
        };
        let breaker = self.all.split(now);
        self.narrow.retain(|narrow| narrow.scope.join(scope) != Some(scope));
        if self.narrow.len() >= MAX_ENTRIES {
            self.narrow.remove(0);
        }
        self.narrow.push(Narrow { number: self.next, scope, breaker });
        self.next += 1;
        (self.is_answered, self.why) = (false, Some(change.reason));
        Some(change)
    }

    /// Stops timing these paths.
    fn excuse(&mut self, paths: impl Iterator<Item = u64>, now: Instant) {
        for path in paths {
            self.slow_paths.retain(|(known, _)| *known != path);
            self.slow_paths.push((path, now));
        }
        let excess = self.slow_paths.len().saturating_sub(MAX_ENTRIES);
        self.slow_paths.drain(..excess);
    }

    /// Reports a cancelled call: its client left before the outcome was known.
    pub(crate) fn abandon(&mut self, permit: &Permit) {
        let breaker = match permit.of {
            None => Some(&mut self.all),
            Some(number) => {
                let narrow = self.narrow.iter_mut().find(|narrow| narrow.number == number);
                narrow.map(|narrow| &mut narrow.breaker)
            }
        };
        if let Some(breaker) = breaker {
            breaker.abandon(&permit.permit);
        }
    }

    /// Applies a forced state.
    pub(crate) fn force(&mut self, forced: Forced, now: Instant) -> Option<Change> {
        self.narrow.clear();
        self.why = None;
        self.all.force(forced, now)
    }

    fn is_slow_by_nature(&mut self, asked: &Asked, now: Instant) -> bool {
        if self.slow_paths.is_empty() {
            return false;
        }
        self.slow_paths.retain(|(_, last)| now.saturating_duration_since(*last) < REMEMBERED);
        let known = self.slow_paths.iter_mut().find(|(path, _)| *path == asked.path);
        known.map(|(_, last)| *last = now).is_some()
    }
}

fn remember(cases: &mut VecDeque<Case>, case: Case) {
    cases.truncate(MAX_ENTRIES - 1);
    cases.push_front(case);
}
