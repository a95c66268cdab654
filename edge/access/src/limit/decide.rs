//! Applies the rate limits of a rule to a request.
//!
//! # Invariants
//! - A request is counted by all limits that apply to it, or by none: if one rejects it, the others
//!   refund it.
//! - A client cannot evade a limit by inventing values: a new value is charged to its address, and
//!   all values from one address together get at most `per_address` times the limit.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::header::{COOKIE, HeaderMap};
use meridian_config::site_rule::rate_limits::{LimitKey, RateLimit as Config};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::limit::counters::{CounterEntry, CounterKey, Counters, MIN_IDLE};
use crate::limit::in_flight::{InFlight, InFlightPermit};
use crate::limit::{Quota, Remaining};

/// Max keys in one report to other edges. Further keys are counted only locally.
const MAX_REPORTED: usize = 256;

/// The limits of a rule.
#[derive(Debug)]
pub struct Limits(Vec<Limit>);

/// One limit, with its counters.
#[derive(Debug)]
pub struct Limit {
    pub config: Config,
    /// The name shown to clients, operators and other edges.
    pub name: Box<str>,
    quota: Option<Quota>,
    state: Arc<LimitState>,
}

/// The counters of a limit. They survive config changes that leave the limit unchanged.
#[derive(Debug)]
pub struct LimitState {
    /// Rate counters by key.
    pub counters: Counters,
    /// Requests in flight.
    pub in_flight: Arc<InFlight>,
    /// Requests rejected for exceeding the rate.
    pub over_rate: AtomicU64,
    /// Requests rejected for exceeding `in_flight`.
    pub over_in_flight: AtomicU64,
    /// Requests charged to the shared counter because the table was full.
    pub shared: AtomicU64,
    /// Keys whose requests are due to be reported to the other edges.
    to_report: Mutex<Vec<CounterKey>>,
}

/// The parts of a request that limits depend on.
#[derive(Debug, Clone, Copy)]
pub struct LimitInput<'r> {
    /// The client's IP address.
    pub address: IpAddr,
    /// The request headers.
    pub headers: &'r HeaderMap,
    /// The normalised path. Empty if origins may interpret it in several ways.
    pub path: &'r str,
    /// Time since a fixed start.
    pub now: Duration,
}

/// Why a limit rejects a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitReason {
    /// The rate is exceeded; the client must wait this long.
    Rate(Duration),
    /// Too many requests are in flight.
    InFlight,
}

/// A request rejected by a limit.
#[derive(Debug)]
pub struct LimitRejection<'l> {
    /// The limit that rejected the request.
    pub limit: &'l Limit,
    /// Which part of the limit is exceeded.
    pub reason: LimitReason,
}

/// A request that passed all limits.
#[derive(Debug, Default)]
pub struct Admitted<'l> {
    /// The remaining quota of each limit that reports it to clients.
    pub remaining: Vec<(&'l Limit, Remaining)>,
    /// In-flight permits, to be held until the response is sent.
    pub permits: Vec<InFlightPermit>,
}

/// The key that a request is charged to, and the factor by which its limit is multiplied.
type Charge = (CounterKey, u32);

/// The quota and in-flight permits that one limit has reserved for a request.
struct Reservation<'l> {
    limit: &'l Limit,
    entries: [Option<(Charge, Arc<CounterEntry>)>; 2],
    permits: [Option<InFlightPermit>; 2],
    remaining: Option<Remaining>,
}

impl Limits {
    /// Builds the limits of the rule `name` from a validated config. `None` cancels the limits of
    /// earlier rules.
    pub fn new(name: &str, limits: &[Config]) -> Option<Self> {
        let is_single = limits.len() == 1;
        let limit = |(index, config): (usize, &Config)| {
            let name = if is_single { name.into() } else { format!("{name}-{}", index + 1).into() };
            let state = Arc::new(LimitState::new(config));
            Limit { name, quota: quota(config), state, config: config.clone() }
        };
        (!limits.is_empty()).then(|| Self(limits.iter().enumerate().map(limit).collect()))
    }

    /// Takes over the counters of equivalent limits from before a config change.
    pub fn inherit_counters(&mut self, previous: &Self) {
        for limit in &mut self.0 {
            let same = previous.0.iter().find(|old| has_same_counters(&old.config, &limit.config));
            if let Some(same) = same {
                limit.state = Arc::clone(&same.state);
            }
        }
    }

    /// Iterates over the limits.
    pub fn iter(&self) -> impl Iterator<Item = &Limit> {
        self.0.iter()
    }
}

fn quota(config: &Config) -> Option<Quota> {
    let rate = config.rate?;
    Some(Quota::new(rate.requests.get(), rate.time.get(), config.effective_burst()))
}

/// Whether the counters of one limit are valid for the other.
fn has_same_counters(one: &Config, other: &Config) -> bool {
    let normalize = |config: &Config| Config {
        in_flight: None,
        headers: false,
        per_address: Config::default().per_address,
        burst: config.burst.or(config.rate.map(|rate| rate.requests)),
        ..config.clone()
    };
    normalize(one) == normalize(other)
}

impl LimitState {
    fn new(config: &Config) -> Self {
        let max = usize::try_from(config.max_counters.get()).unwrap_or(usize::MAX);
        let idle = quota(config).map(|quota| quota.idle_timeout(config.region));
        Self {
            counters: Counters::new(max, idle.unwrap_or_default().max(MIN_IDLE)),
            in_flight: Arc::new(InFlight::new(max)),
            over_rate: AtomicU64::new(0),
            over_in_flight: AtomicU64::new(0),
            shared: AtomicU64::new(0),
            to_report: Mutex::default(),
        }
    }
}

/// Counts a request for all `limits`, or for none of them.
///
/// # Errors
/// The limit that rejects it.
pub fn admit<'l>(
    limits: impl Iterator<Item = &'l Limit>,
    input: &LimitInput<'_>,
) -> Result<Admitted<'l>, LimitRejection<'l>> {
    let mut reserved: Vec<Reservation<'l>> = Vec::new();
    for limit in limits {
        match limit.reserve(input) {
            Ok(reservation) => reserved.push(reservation),
            Err(reason) => {
                reserved.iter().for_each(Reservation::refund);
                let state = &limit.state;
                let count = match reason {
                    LimitReason::Rate(_) => &state.over_rate,
                    LimitReason::InFlight => &state.over_in_flight,
                };
                count.fetch_add(1, Ordering::Relaxed);
                return Err(LimitRejection { limit, reason });
            }
        }
    }
    let mut admitted = Admitted::default();
    for reservation in reserved {
        reservation.queue_report();
        if let Some(remaining) = reservation.remaining.filter(|_| reservation.limit.config.headers)
        {
            admitted.remaining.push((reservation.limit, remaining));
        }
        admitted.permits.extend(reservation.permits.into_iter().flatten());
    }
    Ok(admitted)
}

impl Limit {
    /// The limit's counters.
    pub fn state(&self) -> &LimitState {
        &self.state
    }

    /// The limit's rate and burst, if configured.
    pub fn quota(&self) -> Option<&Quota> {
        self.quota.as_ref()
    }

    fn reserve(&self, input: &LimitInput<'_>) -> Result<Reservation<'_>, LimitReason> {
        let (charges, new_key) = self.charges(input);
        let mut reserved = Reservation {
            limit: self,
            entries: [None, None],
            permits: [None, None],
            remaining: None,
        };
        if let Some(max) = self.config.in_flight {
            for (charge, slot) in charges.iter().flatten().zip(&mut reserved.permits) {
                let max = max.get().saturating_mul(charge.1);
                let entered = self.state.in_flight.try_acquire(charge.0, max);
                *slot = Some(entered.ok_or(LimitReason::InFlight)?);
            }
        }
        if let Some(quota) = &self.quota {
            for (at, charge) in charges.into_iter().flatten().enumerate() {
                let entry = self.entry_or_shared(charge.0);
                match entry.counter.take(&quota.scaled(charge.1), input.now) {
                    Ok(remaining) if at == 0 => reserved.remaining = Some(remaining),
                    Ok(_) => {}
                    Err(wait) => {
                        reserved.refund();
                        return Err(LimitReason::Rate(wait));
                    }
                }
                if let Some(slot) = reserved.entries.get_mut(at) {
                    *slot = Some((charge, entry));
                }
            }
        }
        // The new value gets its own counter, starting with this request.
        let new_entry = new_key.and_then(|value| self.state.counters.get_or_insert(value));
        if let Some((quota, new_entry)) = self.quota.as_ref().zip(new_entry) {
            let _first = new_entry.counter.take(quota, input.now);
        }
        Ok(reserved)
    }

    /// The keys to charge for a request, plus the key of its header or cookie value if that value
    /// has no counter yet.
    fn charges(&self, input: &LimitInput<'_>) -> ([Option<Charge>; 2], Option<CounterKey>) {
        let address = self.subnet(input.address);
        let value = match &self.config.by {
            LimitKey::Address => return ([Some((CounterKey::Address(address), 1)), None], None),
            LimitKey::Site => return ([Some((CounterKey::Shared, 1)), None], None),
            LimitKey::Path => {
                let path = CounterKey::Value(hash([input.path.as_bytes()]));
                return ([Some((path, 1)), None], None);
            }
            LimitKey::Header(name) => {
                value_key(input.headers.get_all(name).iter().map(|v| v.as_bytes()))
            }
            LimitKey::Cookie(name) => value_key(cookies(input.headers, name.as_bytes())),
        };
        let Some(value) = value else {
            return ([Some((CounterKey::Address(address), 1)), None], None);
        };
        let all_values = Some((CounterKey::ValuesOf(address), self.config.per_address.get()));
        // An unseen value is charged to the address, so that inventing values cannot evade the
        // limit.
        if self.state.counters.find(value).is_some() {
            ([Some((value, 1)), all_values], None)
        } else {
            ([Some((CounterKey::Address(address), 1)), all_values], Some(value))
        }
    }

    fn entry_or_shared(&self, key: CounterKey) -> Arc<CounterEntry> {
        self.state.counters.get_or_insert(key).unwrap_or_else(|| {
            self.state.shared.fetch_add(1, Ordering::Relaxed);
            self.state.counters.shared()
        })
    }

    /// The subnet of an address, as one number for both families.
    fn subnet(&self, address: IpAddr) -> u128 {
        let (bits, unused) = match address.to_canonical() {
            IpAddr::V4(v4) => (v4.to_ipv6_mapped().to_bits(), 32 - self.config.ipv4_prefix.min(32)),
            IpAddr::V6(v6) => (v6.to_bits(), 128 - self.config.ipv6_prefix.min(128)),
        };
        bits.checked_shr(u32::from(unused))
            .and_then(|bits| bits.checked_shl(u32::from(unused)))
            .unwrap_or(0)
    }

    /// Takes the request counts that have not been reported to other edges yet, by key.
    pub fn take_unreported(&self) -> Vec<(CounterKey, u32)> {
        let keys = std::mem::take(&mut *self.lock_to_report());
        let count = |key: CounterKey| {
            let entry = self.state.counters.find(key)?;
            Some((key, entry.unreported.swap(0, Ordering::Relaxed)))
        };
        keys.into_iter().filter_map(count).filter(|(_, requests)| *requests > 0).collect()
    }

    /// Adds requests that other edges have admitted.
    pub fn add_reported(&self, key: CounterKey, requests: u32, now: Duration) {
        if let Some(quota) = &self.quota
            && let Some(entry) = self.state.counters.get_or_insert(key)
        {
            entry.counter.add(quota, now, requests);
        }
    }

    fn lock_to_report(&self) -> parking_lot::MutexGuard<'_, Vec<CounterKey>> {
        self.state.to_report.lock()
    }
}

impl Reservation<'_> {
    fn refund(&self) {
        let Some(quota) = &self.limit.quota else { return };
        for ((_, factor), entry) in self.entries.iter().flatten() {
            entry.counter.refund(&quota.scaled(*factor));
        }
    }

    /// Counts the request for the next report to the region's other edges. Keys with few requests
    /// are not worth reporting.
    fn queue_report(&self) {
        let Some(quota) = self.limit.quota.as_ref().filter(|_| self.limit.config.region) else {
            return;
        };
        let Some(((key, _), entry)) = &self.entries[0] else { return };
        let threshold = (quota.burst() / 16).max(1);
        if entry.unreported.fetch_add(1, Ordering::Relaxed) + 1 == threshold {
            let mut to_report = self.limit.lock_to_report();
            if to_report.len() < MAX_REPORTED {
                to_report.push(*key);
            } else {
                entry.unreported.store(0, Ordering::Relaxed);
            }
        }
    }
}

/// The counter key for the values of a header or cookie; `None` if there are none. All edges of a
/// region compute the same key.
fn value_key<'v>(values: impl Iterator<Item = &'v [u8]>) -> Option<CounterKey> {
    let mut values = values.filter(|value| !value.trim_ascii().is_empty()).peekable();
    values.peek()?;
    Some(CounterKey::Value(hash(values)))
}

fn hash<'v>(parts: impl IntoIterator<Item = &'v [u8]>) -> u128 {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(part);
        hasher.update([0]);
    }
    let digest: [u8; 32] = hasher.finalize().into();
    digest.first_chunk().map_or(0, |first| u128::from_be_bytes(*first))
}

/// The values of the cookie `name`.
fn cookies<'f>(headers: &'f HeaderMap, name: &'f [u8]) -> impl Iterator<Item = &'f [u8]> {
    let lines = headers.get_all(COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(move |pair| {
        let at = pair.iter().position(|byte| *byte == b'=')?;
        let (key, value) = pair.split_at_checked(at)?;
        (key.trim_ascii() == name).then(|| value.get(1..).unwrap_or_default().trim_ascii())
    })
}

#[cfg(test)]
mod tests;
