//! Protects an edge from the failures of one origin: combines its breakers, retry budget, latency
//! and health. Shared by all cores, and not used for hits.
//!
//! The parts have neither a clock nor random numbers; this module provides both. It holds their
//! locks only briefly, never across an await, and logs their transitions.

use std::hash::{BuildHasher as _, Hash};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use foldhash::quality::RandomState;
use http::{HeaderMap, StatusCode};
use meridian_config::edge::Upstream as Config;
use meridian_config::edge::resilience::FirstByte;
use meridian_control_node::liveness::Liveness;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::error::FetchError;
use crate::sys::meter::Meter;
use crate::upstream::resilience::backoff;
use crate::upstream::resilience::blame::Asked;
use crate::upstream::resilience::breaker::{self, Change, Forced, Outcome, Phase, Reason, View};
use crate::upstream::resilience::breakers::{Breakers, Permit};
use crate::upstream::resilience::budget::{self, Budget};
use crate::upstream::resilience::gradient::Gradient;
use crate::upstream::resilience::health::{self, Health, Sign};
use crate::upstream::resilience::latency::{Adaptive, Latency};

/// See the module.
#[derive(Debug)]
pub(crate) struct Guard {
    name: String,
    pub(crate) retry: Retry,
    has_breaker: Option<bool>,
    failures: Vec<u16>,
    slow_call: Duration,
    first_byte: Deadline,
    breakers: Mutex<Breakers>,
    /// Hashes URLs and clients.
    names: RandomState,
    budget: Mutex<Budget>,
    latency: Mutex<Latency>,
    health: Mutex<Health>,
    /// Set for a shield.
    pub(crate) liveness: Option<Liveness>,
    gradient: Option<Mutex<Gradient>>,
    pub(crate) counters: Arc<Counters>,
}

/// The limits of retries.
#[derive(Debug)]
pub(crate) struct Retry {
    /// `None`: depends on the site.
    pub(crate) enabled: Option<bool>,
    pub(crate) retries: u32,
    pub(crate) statuses: Vec<u16>,
    pub(crate) timeouts: bool,
    pub(crate) backoff: backoff::Settings,
}

impl Retry {
    /// The pause before the retry number `retries`; `None`: the origin requests a pause that is too
    /// long.
    pub(crate) fn pause(
        &self,
        retries: u32,
        answer: Option<&HeaderMap>,
        wall: SystemTime,
    ) -> Option<Duration> {
        let asked = answer.and_then(|answer| backoff::retry_after(answer, wall));
        backoff::pause(&self.backoff, retries, asked, chance())
    }
}

#[derive(Debug, Clone, Copy)]
enum Deadline {
    Fixed(Duration),
    Adaptive(Adaptive),
}

/// Counters.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Requests, without retries.
    pub(crate) asked: AtomicU64,
    /// Retried requests.
    pub(crate) retried: AtomicU64,
    /// Retries that the budget refused.
    pub(crate) unbudgeted: AtomicU64,
    /// Requests sent again over a new connection, because a reused one had closed.
    pub(crate) replayed: AtomicU64,
    /// Requests that the breaker refused.
    pub(crate) refused: AtomicU64,
    pub(crate) checks_failed: AtomicU64,
    /// Transitions of the breaker, in the order of [`Reason::ALL`].
    pub(crate) changes: [AtomicU64; Reason::ALL.len()],
}

/// A random number, at least 0 and less than 1.
fn chance() -> f64 {
    rand::random()
}

impl Guard {
    /// For a shield (`liveness`), every response is a success: errors and delays are caused by the
    /// origin behind it, which the shield itself handles. Otherwise an overloaded origin would look
    /// like a dead shield, and every edge would send its requests to that origin directly.
    ///
    /// Goes on with the counters of `known`, and with the state that an operator has forced there.
    pub(crate) fn new(
        name: &str,
        config: &Config,
        liveness: Option<Liveness>,
        now: Instant,
        known: Option<&Self>,
    ) -> Arc<Self> {
        let (retry, breaker, health) = (&config.retry, &config.breaker, &config.health);
        let is_shield = liveness.is_some();
        let of_origins = |statuses: &Vec<u16>| if is_shield { vec![] } else { statuses.clone() };
        let budget = budget::Settings {
            share: retry.budget_share.get(),
            floor: retry.budget_floor,
            window: retry.budget_window.get(),
        };
        let adaptive = &config.adaptive;
        let first_byte = match config.first_byte() {
            FirstByte::Fixed(time) => Deadline::Fixed(time.get()),
            FirstByte::Adaptive => Deadline::Adaptive(Adaptive {
                quantile: adaptive.quantile.get(),
                factor: adaptive.factor,
                floor: adaptive.floor.get(),
                ceiling: adaptive.ceiling.get(),
                min_samples: f64::from(adaptive.min_samples.get()),
            }),
        };
        let most = config.max_requests.get();
        let mut breakers = Breakers::new(settings(breaker), now);
        if let Some(forced) = known.map(|known| known.breakers.lock().forced()) {
            breakers.force(forced, now);
        }
        Arc::new(Self {
            name: name.to_owned(),
            retry: Retry {
                enabled: retry.enabled,
                retries: retry.retries,
                statuses: of_origins(&retry.statuses),
                timeouts: retry.timeouts,
                backoff: backoff::Settings { base: retry.pause.get(), most: retry.pause_max.get() },
            },
            has_breaker: breaker.enabled,
            failures: of_origins(&breaker.statuses),
            slow_call: if is_shield { Duration::MAX } else { breaker.slow_call.get() },
            first_byte,
            breakers: Mutex::new(breakers),
            names: RandomState::default(),
            budget: Mutex::new(Budget::new(budget, now)),
            latency: Mutex::new(Latency::new(adaptive.half_life.get(), now)),
            health: Mutex::new(Health::new(health::Settings {
                unhealthy_after: health.unhealthy_after.get(),
                healthy_after: health.healthy_after.get(),
                passive_failures: health.passive_failures,
                ejection: health.ejection.get(),
                is_checked: health.path.is_some(),
            })),
            liveness,
            gradient: config.adaptive_limit.then(|| Mutex::new(Gradient::new(most))),
            counters: known.map(|known| Arc::clone(&known.counters)).unwrap_or_default(),
        })
    }

    /// The properties by which breakers distinguish calls.
    pub(crate) fn asked(&self, client: impl Hash, target: &str) -> Asked {
        let path = target.split('?').next().unwrap_or_default();
        let name = |name: &str| self.names.hash_one(name);
        Asked { client: self.names.hash_one(client), path: name(path), url: name(target) }
    }

    /// Admits or refuses a call. `is_resilient`: the site's setting for breakers; `is_timed`: the
    /// duration says something about the origin.
    ///
    /// # Errors
    /// If the breaker refuses it. The caller counts that.
    pub(crate) fn admit(
        self: &Arc<Self>,
        asked: Asked,
        is_resilient: bool,
        is_timed: bool,
        now: Instant,
    ) -> Result<Call, FetchError> {
        let mut breakers = self.breakers.lock();
        // A state forced by an operator applies to every site.
        if !self.has_breaker(is_resilient) && breakers.forced() == Forced::Auto {
            drop(breakers);
            return Ok(Call::new(self, asked, None));
        }
        let changes = breakers.tick(now, chance());
        let admitted = breakers.admit(asked, is_timed, now, chance());
        drop(breakers);
        self.tell(changes);
        match admitted {
            Ok(permit) => Ok(Call::new(self, asked, Some(permit))),
            Err(refusal) => {
                let (upstream, retry_after) = (self.name.clone(), refusal.retry_after);
                Err(FetchError::DestinationUnavailable { upstream, retry_after })
            }
        }
    }

    /// A call whose result affects neither breaker nor health.
    pub(crate) fn admit_unreported(self: &Arc<Self>, asked: Asked) -> Call {
        let mut call = Call::new(self, asked, None);
        call.ended = true;
        call
    }

    /// Whether the breaker applies to the calls of a site; `is_resilient`: the site's setting.
    pub(crate) fn has_breaker(&self, is_resilient: bool) -> bool {
        self.has_breaker.unwrap_or(is_resilient)
    }

    /// Applies a state forced by an operator.
    pub(crate) fn force(&self, forced: Forced, now: Instant) {
        let change = self.breakers.lock().force(forced, now);
        self.tell(change);
    }

    /// Applies transitions that depend only on time.
    pub(crate) fn tick(&self, now: Instant) {
        let changes = self.breakers.lock().tick(now, chance());
        self.tell(changes);
    }

    /// The state of its breakers.
    pub(crate) fn breaker(&self, now: Instant) -> View {
        self.breakers.lock().view(now)
    }

    fn tell(&self, changes: impl IntoIterator<Item = Change>) {
        changes.into_iter().for_each(|change| self.tell_one(change));
    }

    fn tell_one(&self, Change { from, to, reason }: Change) {
        let count = Reason::ALL.iter().zip(&self.counters.changes).find(|(one, _)| **one == reason);
        if let Some((_, count)) = count {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let (origin, from, reason) = (&self.name, from.token(), reason.token());
        match to {
            Phase::Open => {
                warn!(target: "event", origin, from, to = to.token(), reason, "breaker state changed");
            }
            Phase::Closed | Phase::RampingUp | Phase::HalfOpen => {
                info!(target: "event", origin, from, to = to.token(), reason, "breaker state changed");
            }
        }
    }

    /// Records a new request.
    pub(crate) fn first(&self, meter: Meter, now: Instant) {
        meter.increment(&self.counters.asked);
        self.budget.lock().earn(now);
    }

    /// Whether the budget grants a retry.
    pub(crate) fn once_more(&self, meter: Meter, now: Instant) -> bool {
        let granted = self.budget.lock().spend(now);
        let counters = &self.counters;
        let counter = if granted { &counters.retried } else { &counters.unbudgeted };
        meter.increment(counter);
        granted
    }

    /// The current time limit for a response head.
    pub(crate) fn first_byte(&self, now: Instant) -> Duration {
        match &self.first_byte {
            Deadline::Fixed(time) => *time,
            Deadline::Adaptive(adaptive) => adaptive.deadline(&self.latency.lock(), now),
        }
    }

    /// A quantile of the measured latencies.
    pub(crate) fn latency(&self, share: f64) -> Option<Duration> {
        self.latency.lock().quantile(share)
    }

    pub(crate) fn is_up(&self, now: Instant) -> bool {
        self.health.lock().is_up(now) && !self.is_hung()
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.liveness.as_ref().is_some_and(Liveness::is_hung)
    }

    pub(crate) fn slow_call(&self) -> Duration {
        self.slow_call
    }

    /// Adds a sign of health or failure.
    pub(crate) fn see(&self, sign: Sign, now: Instant) {
        if sign == Sign::CheckFailed {
            self.counters.checks_failed.fetch_add(1, Ordering::Relaxed);
        }
        let changed = self.health.lock().see(sign, now);
        self.looks(changed);
    }

    /// Logs a change of health.
    fn looks(&self, changed: Option<bool>) {
        let origin = &self.name;
        match changed {
            Some(true) => info!(target: "event", origin, "origin healthy again"),
            Some(false) => warn!(target: "event", origin, "origin unhealthy; it is used last"),
            None => {}
        }
    }

    /// The limit of concurrent requests that the latency suggests, if it is adaptive.
    pub(crate) fn adapted(&self, took: Duration, in_flight: u32) -> Option<u32> {
        self.gradient.as_ref().map(|gradient| gradient.lock().add(took, in_flight))
    }
}

fn settings(config: &meridian_config::edge::resilience::Breaker) -> breaker::Settings {
    breaker::Settings {
        consecutive_failures: config.consecutive_failures,
        window: config.window.get(),
        min_calls: config.min_calls.get(),
        failure_share: config.failure_share.get(),
        slow_share: config.slow_share.get(),
        cool_down: config.cool_down.get(),
        cool_down_max: config.cool_down_max.get(),
        probes: config.probes.get(),
        probe_timeout: config.probe_timeout.get(),
        ramp_up: config.ramp_up.get(),
    }
}

/// An admitted call. Dropping it without a report has no effect: its client has left.
#[derive(Debug)]
pub(crate) struct Call {
    guard: Arc<Guard>,
    asked: Asked,
    permit: Option<Permit>,
    /// There was a connection: a failure is one of the request.
    is_connected: bool,
    /// The body has started to arrive.
    has_begun: bool,
    ended: bool,
}

impl Call {
    fn new(guard: &Arc<Guard>, asked: Asked, permit: Option<Permit>) -> Self {
        let guard = Arc::clone(guard);
        Self { guard, asked, permit, is_connected: true, has_begun: false, ended: false }
    }

    /// Reports that the call is already too slow.
    pub(crate) fn is_slow(&mut self, now: Instant) {
        self.report(Outcome::Slow, now);
    }

    /// Reports a response with this status after `took`, if that was measured. `Some`: the body
    /// must still be reported.
    pub(crate) fn answered(
        mut self,
        status: StatusCode,
        took: Option<Duration>,
        now: Instant,
    ) -> Option<Self> {
        if self.ended {
            return None;
        }
        if let Some(took) = took {
            self.guard.latency.lock().add(took, now);
        }
        if self.guard.failures.contains(&status.as_u16()) {
            self.broke_off(now);
            return None;
        }
        if took.is_some_and(|took| took >= self.guard.slow_call) {
            self.report(Outcome::Slow, now);
        }
        Some(self)
    }

    /// Reports a part of the body that is not the last.
    pub(crate) fn goes_on(&mut self, now: Instant) {
        if !self.has_begun {
            self.has_begun = true;
            self.report(Outcome::Begun, now);
        }
    }

    /// Reports a complete response.
    pub(crate) fn whole(mut self, now: Instant) {
        self.guard.see(Sign::CallGood, now);
        self.ended = true;
        self.report(Outcome::Success, now);
    }

    /// Reports an invalid or incomplete response.
    pub(crate) fn broke_off(mut self, now: Instant) {
        let path = self.is_connected.then_some(self.asked.path);
        let changed = self.guard.health.lock().fail(path, now);
        self.guard.looks(changed);
        self.ended = true;
        self.report(Outcome::Failure, now);
    }

    /// Reports an end without a response.
    pub(crate) fn failed(mut self, error: &FetchError, now: Instant) {
        if self.ended
            || error.is_of_client()
            || matches!(error, FetchError::ConnectionLimitReached { .. })
        {
            return; // which says nothing about the origin
        }
        if let FetchError::HttpResponseTimeout { limit, .. } = error {
            // Adds the timeout as a sample. Otherwise an adaptive deadline would never learn that
            // the origin became slower.
            self.guard.latency.lock().add(*limit, now);
        }
        self.is_connected = !error.is_of_connection();
        self.broke_off(now);
    }

    fn report(&mut self, outcome: Outcome, now: Instant) {
        let Some(permit) = &mut self.permit else { return };
        let mut breakers = self.guard.breakers.lock();
        let change = breakers.report(permit, outcome, self.is_connected, now, chance());
        drop(breakers);
        self.guard.tell(change);
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if !self.ended
            && let Some(permit) = &self.permit
        {
            // Its permit is released at once, whatever the clock says.
            self.guard.breakers.lock().abandon(permit);
        }
    }
}
