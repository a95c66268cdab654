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
use meridian_control_client::liveness::Liveness;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::sys::meter::Meter;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::resilience::backoff;
use crate::resilience::breaker::{
    self, Answer, BreakerPhase, BreakerSnapshot, CallResult, ForcedState, Transition,
    TransitionReason,
};
use crate::resilience::breaker_set::{BreakerSet, CallPermit};
use crate::resilience::budget::{self, RetryBudget};
use crate::resilience::bulkhead_limits::find_max_requests;
use crate::resilience::failure_scope::CallKey;
use crate::resilience::gradient::GradientLimiter;
use crate::resilience::hang::HangDetector;
use crate::resilience::health::{self, HealthSignal, HealthTracker};
use crate::resilience::last_failure::{self, LastFailure};
use crate::resilience::latency::{AdaptiveTimeout, LatencyHistogram};

/// For a breaker without `probe_timeout`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct UpstreamGuard {
    name: String,
    pub retry: RetryPolicy,
    has_breaker: Option<bool>,
    failure_statuses: Vec<u16>,
    refuses_after_errors: bool,
    slow_call: Duration,
    /// Whether `slow_share` is set. Otherwise the breakers do not learn that a call is slow.
    counts_slow_calls: bool,
    first_byte: FirstByteTimeout,
    breakers: Mutex<BreakerSet>,
    /// Hashes URLs and clients.
    hasher: RandomState,
    budget: Mutex<RetryBudget>,
    latency: Mutex<LatencyHistogram>,
    health: Mutex<HealthTracker>,
    /// Hang detection for an origin.
    hang: Mutex<HangDetector>,
    /// Hang detection. Set only for a shield.
    pub liveness: Option<Liveness>,
    gradient: Option<Mutex<GradientLimiter>>,
    pub counters: Arc<GuardCounters>,
}

/// Extension of a response whose request has passed a breaker that quick error responses have
/// opened, here or at a parent.
#[derive(Debug, Clone, Copy)]
pub struct PastOpenBreaker;

/// The limits of retries.
#[derive(Debug)]
pub struct RetryPolicy {
    /// Whether retries are enabled; `None`: the site decides.
    pub enabled: Option<bool>,
    pub(crate) retries: u32,
    pub(crate) statuses: Vec<u16>,
    pub(crate) timeouts: bool,
    pub(crate) backoff: backoff::BackoffSettings,
}

impl RetryPolicy {
    /// Whether a response with this status may be retried.
    #[inline]
    pub fn has_status(&self, status: StatusCode) -> bool {
        self.statuses.contains(&status.as_u16())
    }

    /// The delay before the retry number `retries`; `None`: the origin requests a delay that is too
    /// long.
    pub fn delay(
        &self,
        retries: u32,
        headers: Option<&HeaderMap>,
        wall: SystemTime,
    ) -> Option<Duration> {
        let requested = headers.and_then(|headers| backoff::parse_retry_after(headers, wall));
        backoff::compute_delay(&self.backoff, retries, requested, random_unit())
    }
}

#[derive(Debug, Clone, Copy)]
enum FirstByteTimeout {
    Fixed(Duration),
    Adaptive(AdaptiveTimeout),
}

#[derive(Debug, Default)]
pub struct GuardCounters {
    /// Requests, without retries.
    pub requests: AtomicU64,
    /// Retried requests.
    pub retried: AtomicU64,
    /// Retries that the budget denied.
    pub retries_denied: AtomicU64,
    /// Requests sent again over a new connection, because a reused one had closed.
    pub replayed: AtomicU64,
    /// Requests that the breaker rejected.
    pub rejected: AtomicU64,
    pub checks_failed: AtomicU64,
    /// Transitions of the breaker, in the order of [`TransitionReason::ALL`].
    pub changes: [AtomicU64; TransitionReason::ALL.len()],
    pub last_failure: LastFailure,
}

/// A random number in `0.0..1.0`.
#[inline]
fn random_unit() -> f64 {
    rand::random()
}

impl UpstreamGuard {
    /// Creates the guard for an upstream. For a `shield`, every response is a success:
    /// errors and delays are caused by the origin behind it, which the shield itself handles.
    /// Otherwise an overloaded origin would look like a dead shield, and every edge would send its
    /// requests to that origin directly.
    ///
    /// Carries over the counters of `previous`, and a breaker state that an operator has forced.
    pub(crate) fn new(
        name: &str,
        config: &Config,
        shield: Option<Liveness>,
        now: Instant,
        previous: Option<&Self>,
    ) -> Arc<Self> {
        let retry = &config.retry;
        let breaker = &config.breaker;
        let health = &config.health;
        let is_shield = shield.is_some();
        let unless_shield = |statuses: &Vec<u16>| if is_shield { vec![] } else { statuses.clone() };
        let budget = budget::BudgetSettings {
            share: retry.budget_share.get(),
            floor: retry.budget_floor,
            window: retry.budget_window.get(),
        };
        let adaptive = &config.adaptive;
        let first_byte = match config.first_byte() {
            FirstByte::Fixed(time) => FirstByteTimeout::Fixed(time.get()),
            FirstByte::Adaptive => FirstByteTimeout::Adaptive(AdaptiveTimeout {
                quantile: adaptive.quantile.get(),
                factor: adaptive.factor,
                floor: adaptive.floor.get(),
                ceiling: adaptive.ceiling.get(),
                min_samples: f64::from(adaptive.min_samples.get()),
            }),
        };
        let max = find_max_requests(config);
        let mut breakers = BreakerSet::new(breaker_settings(breaker), now);
        if let Some(forced) = previous.map(|previous| previous.breakers.lock().forced()) {
            breakers.force(forced, now);
        }
        Arc::new(Self {
            name: name.to_owned(),
            retry: RetryPolicy {
                enabled: retry.enabled,
                retries: retry.retries,
                statuses: unless_shield(&retry.statuses),
                timeouts: retry.timeouts,
                backoff: backoff::BackoffSettings {
                    base: retry.pause.get(),
                    max: retry.pause_max.get(),
                },
            },
            has_breaker: breaker.enabled,
            failure_statuses: unless_shield(&breaker.statuses),
            refuses_after_errors: breaker.refuse_after_errors,
            slow_call: if is_shield { Duration::MAX } else { breaker.slow_call.get() },
            counts_slow_calls: breaker.slow_share.is_some(),
            first_byte,
            breakers: Mutex::new(breakers),
            hasher: RandomState::default(),
            budget: Mutex::new(RetryBudget::new(budget, now)),
            latency: Mutex::new(LatencyHistogram::new(adaptive.half_life.get(), now)),
            health: Mutex::new(HealthTracker::new(health::HealthSettings {
                unhealthy_after: health.unhealthy_after.get(),
                healthy_after: health.healthy_after.get(),
                passive_failures: health.passive_failures,
                ejection: health.ejection.get(),
                is_checked: health.path.is_some(),
            })),
            hang: Mutex::default(),
            liveness: shield,
            gradient: config.adaptive_limit.then(|| Mutex::new(GradientLimiter::new(max))),
            counters: previous.map(|previous| Arc::clone(&previous.counters)).unwrap_or_default(),
        })
    }

    /// Whether the upstream is another edge. Only those are probed for liveness.
    const fn is_shield(&self) -> bool {
        self.liveness.is_some()
    }

    /// Hashes the client and the parts of the URL, by which scoped breakers distinguish calls.
    pub fn call_key(&self, client: impl Hash, target: &str) -> CallKey {
        CallKey::new(self.hasher.hash_one(client), target, |text| self.hasher.hash_one(text))
    }

    /// Admits or rejects a call. `is_resilient`: the site's setting for breakers; `is_timed`: the
    /// duration depends only on the origin.
    ///
    /// # Errors
    /// If the breaker rejects it. The caller counts that.
    pub fn admit(
        self: &Arc<Self>,
        key: CallKey,
        is_resilient: bool,
        is_timed: bool,
        now: Instant,
    ) -> Result<UpstreamCall, FetchError> {
        let mut breakers = self.breakers.lock();
        // A state forced by an operator applies to every site.
        if !self.has_breaker(is_resilient) && breakers.forced() == ForcedState::Auto {
            drop(breakers);
            return Ok(UpstreamCall::new(self, key, None));
        }
        let changes = breakers.tick(now, random_unit());
        let admitted = breakers.admit(key, is_timed, now, random_unit());
        let is_trial = admitted.is_err() && breakers.admit_trial(now);
        let (_, breaker) = breakers.find_breaker(&key);
        let is_past_open = breaker.is_open() && breaker.is_passable();
        drop(breakers);
        self.log_transitions(changes);
        match admitted {
            Err(_) if is_trial => {
                let mut call = UpstreamCall::new(self, key, None);
                call.is_trial = true;
                call.is_past_open = is_past_open;
                Ok(call)
            }
            Ok(permit) => {
                let mut call = UpstreamCall::new(self, key, Some(permit));
                call.is_past_open = is_past_open;
                Ok(call)
            }
            Err(rejection) => {
                let upstream = self.name.clone();
                let retry_after = rejection.retry_after;
                Err(FetchError::DestinationUnavailable { upstream, retry_after })
            }
        }
    }

    /// Admits a call that [`Self::admit`] has rejected and that has no alternative, if quick error
    /// responses have opened the breaker.
    pub fn admit_past(self: &Arc<Self>, key: CallKey) -> Option<UpstreamCall> {
        let mut breakers = self.breakers.lock();
        let permit = breakers.admit_past(key)?;
        let is_open = breakers.find_breaker(&key).1.is_open();
        drop(breakers);
        let mut call = UpstreamCall::new(self, key, Some(permit));
        call.is_past_open = is_open;
        Some(call)
    }

    /// Like [`Self::admit_unreported`], but only while the breaker is closed.
    ///
    /// # Errors
    /// If it is open or half-open.
    pub fn admit_if_closed(
        self: &Arc<Self>,
        key: CallKey,
        is_resilient: bool,
    ) -> Result<UpstreamCall, FetchError> {
        let mut breakers = self.breakers.lock();
        let applies = self.has_breaker(is_resilient) || breakers.forced() != ForcedState::Auto;
        if applies && breakers.find_breaker(&key).1.is_open() {
            let upstream = self.name.clone();
            return Err(FetchError::DestinationUnavailable {
                upstream,
                retry_after: Duration::ZERO,
            });
        }
        drop(breakers);
        Ok(self.admit_unreported(key))
    }

    /// Admits a call whose result affects neither the breaker nor the health state.
    pub fn admit_unreported(self: &Arc<Self>, key: CallKey) -> UpstreamCall {
        let mut call = UpstreamCall::new(self, key, None);
        call.ended = true;
        call
    }

    /// Whether the breaker applies to the calls of a site; `is_resilient`: the site's setting.
    pub fn has_breaker(&self, is_resilient: bool) -> bool {
        self.has_breaker.unwrap_or(is_resilient)
    }

    /// Applies a state forced by an operator.
    pub fn force(&self, forced: ForcedState, now: Instant) {
        let change = self.breakers.lock().force(forced, now);
        self.log_transitions(change);
    }

    /// Closes the breakers, since their failures were those of a process that is gone.
    pub(crate) fn record_restart(&self, now: Instant) {
        let changes = self.breakers.lock().record_restart(now);
        self.log_transitions(changes);
    }

    /// Applies transitions that depend only on time.
    pub fn tick(&self, now: Instant) {
        let changes = self.breakers.lock().tick(now, random_unit());
        self.log_transitions(changes);
    }

    /// The state of the origin's circuit breakers.
    pub fn breaker(&self, now: Instant) -> BreakerSnapshot {
        self.breakers.lock().snapshot(now)
    }

    fn log_transitions(&self, changes: impl IntoIterator<Item = Transition>) {
        changes.into_iter().for_each(|change| self.log_transition(change));
    }

    fn log_transition(&self, Transition { from, to, reason }: Transition) {
        let count = TransitionReason::ALL
            .iter()
            .zip(&self.counters.changes)
            .find(|(candidate, _)| **candidate == reason);
        if let Some((_, count)) = count {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let origin = &self.name;
        let from = from.as_str();
        let reason = reason.as_str();
        match to {
            BreakerPhase::Open => {
                warn!(target: "event", origin, from, to = to.as_str(), reason, "breaker state changed");
            }
            BreakerPhase::Closed | BreakerPhase::RampingUp | BreakerPhase::HalfOpen => {
                info!(target: "event", origin, from, to = to.as_str(), reason, "breaker state changed");
            }
        }
    }

    /// Records a new request.
    pub fn record_request(&self, meter: Meter, now: Instant) {
        meter.increment(&self.counters.requests);
        self.budget.lock().deposit(now);
    }

    /// Whether the budget grants a retry.
    pub fn try_spend_retry(&self, meter: Meter, now: Instant) -> bool {
        let granted = self.budget.lock().try_withdraw(now);
        let counters = &self.counters;
        let counter = if granted { &counters.retried } else { &counters.retries_denied };
        meter.increment(counter);
        granted
    }

    /// The current timeout for a response head.
    pub fn first_byte_timeout(&self, now: Instant) -> Duration {
        match &self.first_byte {
            FirstByteTimeout::Fixed(time) => *time,
            FirstByteTimeout::Adaptive(adaptive) => adaptive.deadline(&self.latency.lock(), now),
        }
    }

    /// A quantile of the measured latencies.
    pub fn latency(&self, quantile: f64) -> Option<Duration> {
        self.latency.lock().quantile(quantile)
    }

    pub fn is_up(&self, now: Instant) -> bool {
        self.health.lock().is_up(now) && !self.is_hung()
    }

    #[inline]
    pub fn is_hung(&self) -> bool {
        self.liveness.as_ref().is_some_and(Liveness::is_hung)
    }

    /// Whether this origin has left several requests in a row without a response.
    pub fn is_unresponsive(&self, now: Instant) -> bool {
        self.hang.lock().is_hanging(now)
    }

    /// Whether requests should go to this origin rather than to another.
    pub fn is_preferred(&self, now: Instant) -> bool {
        self.is_up(now) && !self.is_unresponsive(now)
    }

    /// Records that a guest has waited for longer than a slow call, for a page that used to be quick.
    pub fn record_overdue_page(&self, now: Instant) {
        if self.hang.lock().record_overdue_page(now) {
            self.record_hang(now);
        }
    }

    fn record_hang(&self, now: Instant) {
        let error =
            FetchError::HttpResponseTimeout { upstream: self.name.clone(), limit: self.slow_call };
        self.counters.last_failure.record(error.token(), error.to_string(), now);
    }

    pub fn slow_call_threshold(&self) -> Duration {
        self.slow_call
    }

    /// Records the result of a health check or call.
    #[inline]
    pub(crate) fn record_health(&self, signal: HealthSignal, now: Instant) {
        if signal == HealthSignal::CheckFailed {
            self.counters.checks_failed.fetch_add(1, Ordering::Relaxed);
        }
        let changed = self.health.lock().record(signal, now);
        self.log_health_change(changed);
    }

    /// Records a failed request for `target` in the health, but not in the breaker.
    #[cold]
    pub fn record_failed_target(&self, target: &str, now: Instant) {
        let path = self.call_key((), target).path;
        let changed = self.health.lock().record_failure(Some(path), now);
        self.log_health_change(changed);
    }

    /// Logs a change of health.
    fn log_health_change(&self, changed: Option<bool>) {
        let origin = &self.name;
        match changed {
            Some(true) => info!(target: "event", origin, "origin healthy again"),
            Some(false) => warn!(target: "event", origin, "origin unhealthy; it is used last"),
            None => {}
        }
    }

    /// Records a latency sample and returns the new concurrency limit; `None` if the limit is not
    /// adaptive.
    #[inline]
    pub fn update_adaptive_limit(&self, elapsed: Duration, in_flight: u32) -> Option<u32> {
        self.gradient.as_ref().map(|gradient| gradient.lock().add_sample(elapsed, in_flight))
    }
}

fn breaker_settings(
    config: &meridian_config::edge::resilience::Breaker,
) -> breaker::BreakerSettings {
    breaker::BreakerSettings {
        consecutive_failures: config.consecutive_failures,
        window: config.window.get(),
        min_calls: config.min_calls.get(),
        failure_share: config.failure_share.get(),
        slow_share: config.slow_share.map_or(1.0, |share| share.get()),
        cool_down: config.cool_down.get(),
        cool_down_max: config.cool_down_max.get(),
        probes: config.probes.get(),
        probe_timeout: config.probe_timeout.map_or(PROBE_TIMEOUT, |limit| limit.get()),
        fails_late_probes: config.probe_timeout.is_some() || config.slow_share.is_some(),
        ramp_up: config.ramp_up.get(),
    }
}

/// An admitted call. Dropping it without a report counts as neither success nor failure: its client
/// has left.
#[derive(Debug)]
pub struct UpstreamCall {
    guard: Arc<UpstreamGuard>,
    key: CallKey,
    permit: Option<CallPermit>,
    /// The connection succeeded, so a failure is attributed to the request.
    is_connected: bool,
    /// The body has started to arrive.
    has_started: bool,
    /// It has passed an open breaker, to find out whether the origin is back.
    is_trial: bool,
    /// See [`PastOpenBreaker`].
    is_past_open: bool,
    /// The breaker has its [`Answer`].
    is_answer_recorded: bool,
    /// See [`Self::watch_for_hang`].
    watched: Option<u64>,
    ended: bool,
}

impl UpstreamCall {
    fn new(guard: &Arc<UpstreamGuard>, key: CallKey, permit: Option<CallPermit>) -> Self {
        let guard = Arc::clone(guard);
        Self {
            guard,
            key,
            permit,
            is_connected: true,
            has_started: false,
            is_trial: false,
            is_past_open: false,
            is_answer_recorded: false,
            watched: None,
            ended: false,
        }
    }

    /// See [`PastOpenBreaker`].
    pub const fn is_past_open(&self) -> bool {
        self.is_past_open
    }

    /// Lets a long wait for this call show a hang, if its URL used to be quick for such a client.
    /// Call it only for a request that is no long poll.
    pub fn watch_for_hang(&mut self, has_credentials: bool) {
        self.watched = Some(self.key.url.wrapping_add(has_credentials.into()));
    }

    /// Call it before [`Self::report_response`], for a response that may be that of a long poll.
    pub fn stop_watching(&mut self) {
        self.watched = None;
    }

    /// Records the first answer of this call: an error that comes late stays a slow call.
    fn record_answer(&mut self, answer: Answer, now: Instant) {
        if self.ended || self.is_answer_recorded || self.guard.refuses_after_errors {
            return;
        }
        self.is_answer_recorded = true;
        self.guard.breakers.lock().record_answer(&self.key, answer, now);
    }

    /// Reports that the call is already too slow.
    pub(crate) fn report_slow(&mut self, now: Instant) {
        let guard = &self.guard;
        let path = self.key.path;
        if !self.ended && guard.hang.lock().record_wait(path, self.watched, guard.slow_call, now) {
            guard.record_hang(now);
        }
        if guard.counts_slow_calls {
            self.record_answer(Answer::Missing, now);
            self.report(CallResult::Slow, now);
        }
    }

    /// Reports a response with this status after `elapsed`, if that was measured. `Some`: the body
    /// must still be reported.
    pub fn report_response(
        mut self,
        status: StatusCode,
        elapsed: Option<Duration>,
        now: Instant,
    ) -> Option<Self> {
        if self.ended {
            return None;
        }
        let is_quick = elapsed.is_some_and(|elapsed| elapsed < self.guard.slow_call / 2);
        let watched = self.watched.filter(|_| status.as_u16() < 400);
        self.guard.hang.lock().record_response(watched, is_quick, now);
        if let Some(elapsed) = elapsed {
            self.guard.latency.lock().record(elapsed, now);
        }
        let is_failure = self.guard.failure_statuses.contains(&status.as_u16());
        if is_failure || status.is_server_error() && !self.guard.is_shield() {
            let message = format!("{} answered {status}", self.guard.name);
            self.guard.counters.last_failure.record(last_failure::STATUS, message, now);
        } else {
            self.guard.counters.last_failure.record_success(false);
        }
        let is_slow = elapsed.is_some_and(|elapsed| elapsed >= self.guard.slow_call);
        let counts_as_slow = is_slow && self.guard.counts_slow_calls;
        if counts_as_slow {
            self.record_answer(Answer::Missing, now);
        }
        if is_failure {
            self.record_answer(Answer::Error, now);
            self.report_failure(status == StatusCode::BAD_GATEWAY && !is_slow, now);
            return None;
        }
        if counts_as_slow {
            self.report(CallResult::Slow, now);
        } else if self.is_trial && !status.is_server_error() {
            self.guard.record_restart(now);
        }
        Some(self)
    }

    /// Reports a part of the body that is not the last.
    pub(crate) fn report_progress(&mut self, now: Instant) {
        if !self.has_started {
            self.has_started = true;
            self.report(CallResult::Started, now);
        }
    }

    /// Reports a complete response.
    pub(crate) fn report_success(mut self, now: Instant) {
        self.guard.record_health(HealthSignal::CallSucceeded, now);
        if self.is_past_open {
            self.record_answer(Answer::Success, now);
        }
        self.ended = true;
        self.report(CallResult::Success, now);
    }

    fn report_failure(mut self, is_bad_gateway: bool, now: Instant) {
        self.guard.breakers.lock().has_bad_gateway = is_bad_gateway;
        let path = self.is_connected.then_some(self.key.path);
        let changed = self.guard.health.lock().record_failure(path, now);
        self.guard.log_health_change(changed);
        self.ended = true;
        self.report(CallResult::Failure, now);
    }

    /// Reports a call that ended without a complete response.
    pub fn report_error(mut self, error: &FetchError, now: Instant) {
        if self.ended
            || error.is_client_error()
            || matches!(
                error,
                FetchError::ConnectionLimitReached { .. } | FetchError::MemoryLimitReached { .. }
            )
        {
            return; // not the origin's fault
        }
        if let FetchError::HttpResponseTimeout { limit, .. } = error {
            // Adds the timeout as a sample. Otherwise an adaptive deadline would never learn that
            // the origin became slower.
            self.guard.latency.lock().record(*limit, now);
        }
        self.is_connected = !error.is_connect_error();
        self.guard.counters.last_failure.record(error.token(), error.to_string(), now);
        self.record_answer(Answer::Missing, now);
        self.report_failure(false, now);
    }

    fn report(&mut self, outcome: CallResult, now: Instant) {
        let Some(permit) = &mut self.permit else { return };
        let mut breakers = self.guard.breakers.lock();
        let change = breakers.report(permit, outcome, self.is_connected, now, random_unit());
        drop(breakers);
        self.guard.log_transitions(change);
    }
}

impl Drop for UpstreamCall {
    fn drop(&mut self) {
        if !self.ended
            && let Some(permit) = &self.permit
        {
            // Frees its probe slot immediately, without waiting for the probe timeout.
            self.guard.breakers.lock().abandon(permit);
        }
    }
}
