//! Limits the effect of origin failures: retries, circuit breaker, health checks, adaptive
//! timeouts.
//!
//! Each table belongs to an origin. The site's `resilience` turns retries and the circuit breaker
//! on, unless the table sets `enabled` itself.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_timeout};
use crate::units::{Host, HumanDuration, Ratio, serde_as_text};
use crate::violation::{KeyPath, Violation};

const MINUTE: HumanDuration = HumanDuration::secs(60);
const HOUR: HumanDuration = HumanDuration::secs(3_600);

/// The first-byte timeout: fixed or adaptive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstByte {
    /// A fixed timeout.
    Fixed(HumanDuration),
    /// Computed by `[origin.adaptive]`.
    Adaptive,
}

impl fmt::Display for FirstByte {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fixed(time) => time.fmt(f),
            Self::Adaptive => f.write_str("adaptive"),
        }
    }
}

impl FromStr for FirstByte {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "adaptive" {
            return Ok(Self::Adaptive);
        }
        let fixed = text.parse().map(Self::Fixed);
        fixed.map_err(|rule: String| format!("{rule}; or \"adaptive\""))
    }
}

serde_as_text!(FirstByte);

/// The timeout that `first_byte_timeout = "adaptive"` derives from the measured latency.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Adaptive {
    /// The latency quantile that the timeout is based on.
    pub quantile: Ratio,
    /// The timeout is this multiple of that latency.
    /// Range: 1 to 100.
    pub factor: f64,
    /// The minimum timeout.
    /// Range: 10ms to 1h.
    pub floor: HumanDuration,
    /// The maximum timeout, also used until there are enough samples. It must be at least `floor`.
    /// Range: 10ms to 1h.
    pub ceiling: HumanDuration,
    /// Number of samples needed before the timeout adapts.
    pub min_samples: NonZeroU32,
    /// Time after which a sample has half its weight.
    /// Range: 10ms to 1h.
    pub half_life: HumanDuration,
}

impl Default for Adaptive {
    fn default() -> Self {
        Self {
            quantile: Ratio::new(0.999),
            factor: 3.0, // a margin for outliers beyond the quantile
            floor: HumanDuration::millis(250), // tolerates a garbage collector's pause
            ceiling: HumanDuration::secs(15), // used until there are enough samples
            min_samples: nonzero(1_000), // the fewest that put one sample beyond the quantile
            half_life: HumanDuration::secs(300), // notices a deployment within minutes
        }
    }
}

impl Adaptive {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_range(&at.key("factor"), self.factor, 1.0, 100.0, errors);
        check_timeout(&at.key("floor"), self.floor, HOUR, errors);
        check_timeout(&at.key("ceiling"), self.ceiling, HOUR, errors);
        check_timeout(&at.key("half_life"), self.half_life, HOUR, errors);
        check_not_below(at, "ceiling", self.ceiling, "floor", self.floor, errors);
    }
}

/// Retries. A request is only retried if that is safe (by its method, by `idempotency_keys`, or if
/// nothing was sent), within the timeout, before the client has received a byte, and if no stale
/// response is available.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Retry {
    /// Whether to retry.
    /// Default: `site.resilience`.
    /// Example: `true`
    pub enabled: Option<bool>,
    /// Maximum number of retries per request.
    /// Range: 0 to 10.
    pub retries: u32,
    /// Statuses that are retried, in addition to missing responses. Responses with a validator or a
    /// TTL are intentional and never retried. 502 and 504 usually come from gateways that have
    /// already retried.
    /// Range: 400 to 599.
    pub statuses: Vec<u16>,
    /// Whether to retry after a timeout. This adds load to a slow origin.
    pub timeouts: bool,
    /// Whether the origin honours `Idempotency-Key`, so that a POST, PUT, PATCH or DELETE with that
    /// header may be sent again. All origins that the request can go to need this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub idempotency_keys: bool,
    /// The backoff before a retry is random, up to this limit, which doubles with each retry.
    /// Range: 0s to 1m.
    pub pause: HumanDuration,
    /// The maximum backoff, and the longest `Retry-After` that is honoured. It must be at least
    /// `pause`.
    /// Range: 0s to 1m.
    pub pause_max: HumanDuration,
    /// The retry budget: retries as a fraction of the requests within `budget_window`. The larger
    /// of this and `budget_floor` applies.
    pub budget_share: Ratio,
    /// Retries per second that are always allowed.
    /// Range: 0 to 1000000.
    pub budget_floor: f64,
    /// The period of the retry budget.
    /// Range: 10ms to 1h.
    pub budget_window: HumanDuration,
    /// How long a request without a stale response waits for an origin that refuses connections,
    /// if no other origin takes it. Nothing was sent, so a POST waits too. At most `max_queue`
    /// requests wait. The time counts towards `total_timeout`, and must not be longer.
    /// Range: 0s to 1m.
    /// Default: `"0s"`.
    /// Example: `"10s"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_for_restart: Option<HumanDuration>,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            enabled: None,
            retries: 1,          // if the first retry fails, the second usually does, too
            statuses: vec![503], // 502 and 504 come from gateways, which retry themselves
            timeouts: false,     // repeating requests makes a slow origin slower
            idempotency_keys: false,
            pause: HumanDuration::millis(25),
            pause_max: HumanDuration::secs(1),
            budget_share: Ratio::new(0.2),
            budget_floor: 1.0,
            budget_window: HumanDuration::secs(10),
            wait_for_restart: None,
        }
    }
}

impl Retry {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_range(&at.key("retries"), self.retries, 0, 10, errors);
        check_statuses(&at.key("statuses"), &self.statuses, errors);
        check_range(&at.key("pause"), self.pause, HumanDuration::millis(0), MINUTE, errors);
        check_range(&at.key("pause_max"), self.pause_max, HumanDuration::millis(0), MINUTE, errors);
        check_not_below(at, "pause_max", self.pause_max, "pause", self.pause, errors);
        check_range(&at.key("budget_floor"), self.budget_floor, 0.0, 1_000_000.0, errors);
        check_timeout(&at.key("budget_window"), self.budget_window, HOUR, errors);
        if let Some(wait) = self.wait_for_restart {
            check_range(
                &at.key("wait_for_restart"),
                wait,
                HumanDuration::millis(0),
                MINUTE,
                errors,
            );
        }
    }
}

/// The circuit breaker, which stops requests to a failing origin and later lets them resume. If
/// most failures come from one URL, one path or one client, only such requests are rejected.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Breaker {
    /// Whether to use the breaker.
    /// Default: `site.resilience`.
    /// Example: `true`
    pub enabled: Option<bool>,
    /// The breaker opens after this many consecutive failures. 0 turns this off.
    pub consecutive_failures: u32,
    /// The period over which requests are counted. An origin that goes down within this time after
    /// a restart is flapping: its next return does not end the cool-down.
    /// Range: 10ms to 1h.
    pub window: HumanDuration,
    /// Minimum number of requests in `window` before `failure_share` and `slow_share` apply.
    pub min_calls: NonZeroU32,
    /// The breaker opens at this fraction of failed requests.
    /// Range: above 0, at most 1.
    pub failure_share: Ratio,
    /// Statuses that are failures, in addition to missing responses.
    /// Range: 400 to 599.
    pub statuses: Vec<u16>,
    /// Whether the breaker rejects all requests when quick responses with these `statuses` have
    /// opened it, as it does after missing ones. By default it then stops only retries,
    /// background fetches and requests that have a stale response or another origin.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub refuse_after_errors: bool,
    /// A request is slow if its response has not started after this time. A guest then gets the
    /// copy of a page that used to be quick.
    /// Range: 10ms to 1h.
    pub slow_call: HumanDuration,
    /// The breaker opens at this fraction of slow requests, and a slow probe fails.
    /// Default: a late response is no failure.
    /// Range: above 0, at most 1.
    /// Example: `0.8`
    pub slow_share: Option<Ratio>,
    /// How long the breaker stays open the first time, minus up to a quarter at random.
    /// Range: 10ms to 1h.
    pub cool_down: HumanDuration,
    /// The cool-down doubles with each opening, up to this maximum. Closing undoes half of the
    /// doublings, and the end of `ramp_up` all of them. It must be at least `cool_down`.
    /// Range: 10ms to 1h.
    pub cool_down_max: HumanDuration,
    /// Number of concurrent probe requests after the cool-down. All must succeed for the breaker to
    /// close.
    /// Range: 1 to 1000.
    pub probes: NonZeroU32,
    /// A probe without a response after this time has failed. If it has no such limit, another
    /// one starts after 5s.
    /// Default: 5s with `slow_share`, and otherwise as long as any request.
    /// Range: 10ms to 1h.
    /// Example: `"5s"`
    pub probe_timeout: Option<HumanDuration>,
    /// After the breaker closes, the fraction of admitted requests grows to 1 over this time.
    /// After a restart of the origin, 128 concurrent requests are admitted in addition.
    /// Range: 0s to 1h.
    pub ramp_up: HumanDuration,
}

impl Default for Breaker {
    fn default() -> Self {
        Self {
            enabled: None,
            consecutive_failures: 10, // for sites with fewer requests than min_calls
            window: HumanDuration::secs(10),
            min_calls: nonzero(20),
            failure_share: Ratio::new(0.5),
            statuses: vec![502, 503, 504], // a 500 is usually the fault of one page
            refuse_after_errors: false,
            slow_call: HumanDuration::secs(5),
            slow_share: None,
            cool_down: HumanDuration::secs(1),
            cool_down_max: HumanDuration::secs(10),
            probes: nonzero(3),
            probe_timeout: None,
            ramp_up: HumanDuration::secs(5),
        }
    }
}

impl Breaker {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        check_timeout(&at.key("window"), self.window, HOUR, errors);
        check_statuses(&at.key("statuses"), &self.statuses, errors);
        check_timeout(&at.key("slow_call"), self.slow_call, HOUR, errors);
        check_timeout(&at.key("cool_down"), self.cool_down, HOUR, errors);
        check_timeout(&at.key("cool_down_max"), self.cool_down_max, HOUR, errors);
        check_not_below(
            at,
            "cool_down_max",
            self.cool_down_max,
            "cool_down",
            self.cool_down,
            errors,
        );
        check_range(&at.key("probes"), self.probes, NonZeroU32::MIN, nonzero(1_000), errors);
        if let Some(limit) = self.probe_timeout {
            check_timeout(&at.key("probe_timeout"), limit, HOUR, errors);
        }
        check_range(&at.key("ramp_up"), self.ramp_up, HumanDuration::millis(0), HOUR, errors);
        for (key, share) in
            [("failure_share", Some(self.failure_share)), ("slow_share", self.slow_share)]
        {
            if let Some(share) = share.filter(|share| share.get() <= 0.0) {
                errors.push(
                    at.key(key).invalid(&share, "must be above 0: the breaker would never close"),
                );
            }
        }
    }
}

/// Active and passive health checks. They matter for sites with several origins.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Health {
    /// The path for active health checks (GET). A status below 400 is healthy. Without it, only
    /// client requests show the origin's health.
    /// Example: `"/healthz"`
    pub path: Option<String>,
    /// The `Host` header of the checks. Set it if the origin rejects the default, as it may for a
    /// site with `preserve_host` and no `hosts`. If sites send different hosts, the default is
    /// `origin.authority` if any site sends it, or else the host of the first site.
    /// Default: the host of cacheable requests.
    /// Example: `"shop.example"`
    pub host: Option<Host>,
    /// Time between checks.
    /// Range: 10ms to 1h.
    pub interval: HumanDuration,
    /// The fraction of `interval` that is random.
    pub jitter: Ratio,
    /// Timeout for a check.
    /// Range: 10ms to 1m.
    pub timeout: HumanDuration,
    /// Number of consecutive failed checks after which the origin is unhealthy.
    pub unhealthy_after: NonZeroU32,
    /// Number of consecutive successful checks after which it is healthy again.
    pub healthy_after: NonZeroU32,
    /// Number of consecutive failed requests after which the origin is unhealthy. With 0, requests
    /// are ignored.
    pub passive_failures: u32,
    /// Without `path`: how long the origin then stays unhealthy, and is only used as a last resort.
    /// Range: 10ms to 1h.
    pub ejection: HumanDuration,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            path: None,
            host: None,
            interval: HumanDuration::secs(5),
            jitter: Ratio::new(0.2),
            timeout: HumanDuration::secs(2),
            unhealthy_after: nonzero(3),
            healthy_after: nonzero(2),
            passive_failures: 5,
            ejection: HumanDuration::secs(10),
        }
    }
}

impl Health {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if let Some(path) = &self.path
            && !(path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            let rule = "must begin with '/' and contain only visible ASCII characters";
            errors.push(at.key("path").invalid(path, rule));
        }
        check_timeout(&at.key("interval"), self.interval, HOUR, errors);
        check_timeout(&at.key("timeout"), self.timeout, MINUTE, errors);
        check_timeout(&at.key("ejection"), self.ejection, HOUR, errors);
    }
}

/// Checks that `value`, of the key `name`, is at least `min`, the value of the key `other`.
fn check_not_below(
    at: &KeyPath<'_>,
    name: &str,
    value: HumanDuration,
    other: &str,
    min: HumanDuration,
    errors: &mut Vec<Violation>,
) {
    if value < min {
        let rule = format!("must be at least {other} = \"{min}\"");
        errors.push(at.key(name).invalid(&value, rule).with(&at.key(other)));
    }
}

fn check_statuses(at: &KeyPath<'_>, statuses: &[u16], errors: &mut Vec<Violation>) {
    for (index, status) in statuses.iter().enumerate() {
        check_range(&at.index(index), *status, 400, 599, errors);
    }
}

fn nonzero(n: u32) -> NonZeroU32 {
    NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN)
}
