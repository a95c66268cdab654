//! What the limits of a rule say of a request.
//!
//! # Invariants
//! - A request counts for all limits that hold for it, or for none: what others have counted of a refused
//!   one is given back.
//! - Inventing values frees no client: a value that is new counts for its address, and all values of an
//!   address together get no more than `per_address` times the limit.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use http::header::{COOKIE, HeaderMap};
use meridian_config::site_rule::rate_limits::{By, RateLimit as Config};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::limit::counters::{Counted, Counters, MIN_IDLE, Who};
use crate::limit::in_flight::{InFlight, Place};
use crate::limit::{Left, Quota};

/// Clients whose requests are told to other edges at a time; of others this edge alone knows.
const MAX_TOLD: usize = 256;

/// The limits of a rule.
#[derive(Debug)]
pub struct Limits(Vec<Limit>);

/// One limit, with its counters.
#[derive(Debug)]
pub struct Limit {
    /// What it was made from.
    pub config: Config,
    /// Its name for clients, operators and other edges.
    pub name: Box<str>,
    quota: Option<Quota>,
    counts: Arc<Counts>,
}

/// What a limit has counted. It outlives changes of the site that leave the limit as it is.
#[derive(Debug)]
pub struct Counts {
    /// Requests in a time.
    pub counters: Counters,
    /// Requests in flight.
    pub in_flight: Arc<InFlight>,
    /// Requests that came too soon.
    pub over_rate: AtomicU64,
    /// Requests beyond `in_flight`.
    pub over_in_flight: AtomicU64,
    /// Requests that counted for a shared counter, because the table was full.
    pub shared: AtomicU64,
    /// Whose requests are to be told to the other edges.
    to_tell: Mutex<Vec<Who>>,
}

/// What counts of a request.
#[derive(Debug, Clone, Copy)]
pub struct Seen<'r> {
    /// The address of its client.
    pub address: IpAddr,
    /// Its fields.
    pub fields: &'r HeaderMap,
    /// Its path, normalised. Empty: origins may read it in several ways.
    pub path: &'r str,
    /// Time since a fixed start.
    pub now: Duration,
}

/// Why a request is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// It came too soon, by this time.
    Rate(Duration),
    /// Too many are in flight.
    InFlight,
}

/// A refused request.
#[derive(Debug)]
pub struct Refusal<'l> {
    /// The limit that refuses it.
    pub limit: &'l Limit,
    /// Why.
    pub reason: Reason,
}

/// A request that passed.
#[derive(Debug, Default)]
pub struct Passed<'l> {
    /// The limits that tell clients what is left, with that.
    pub tells: Vec<(&'l Limit, Left)>,
    /// To be held until the response is sent.
    pub places: Vec<Place>,
}

/// A client or group that a request counts for, and how many times the limit that one gets.
type Charge = (Who, u32);

/// What a limit has counted of a request.
struct Taken<'l> {
    limit: &'l Limit,
    counted: [Option<(Charge, Arc<Counted>)>; 2],
    places: [Option<Place>; 2],
    left: Option<Left>,
}

impl Limits {
    /// From the checked configuration of the rule `name`. `None`: it cancels the limits of earlier rules.
    pub fn new(name: &str, limits: &[Config]) -> Option<Self> {
        let is_alone = limits.len() == 1;
        let limit = |(index, config): (usize, &Config)| {
            let name = if is_alone { name.into() } else { format!("{name}-{}", index + 1).into() };
            let counts = Arc::new(Counts::new(config));
            Limit { name, quota: quota(config), counts, config: config.clone() }
        };
        (!limits.is_empty()).then(|| Self(limits.iter().enumerate().map(limit).collect()))
    }

    /// Goes on with what the same limits have counted `before` a change of the site.
    pub fn go_on_after(&mut self, before: &Self) {
        for limit in &mut self.0 {
            let same = before.0.iter().find(|old| counts_alike(&old.config, &limit.config));
            if let Some(same) = same {
                limit.counts = Arc::clone(&same.counts);
            }
        }
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = &Limit> {
        self.0.iter()
    }
}

fn quota(config: &Config) -> Option<Quota> {
    let rate = config.rate?;
    Some(Quota::new(rate.requests.get(), rate.time.get(), config.effective_burst()))
}

/// Whether what one has counted holds for the other.
fn counts_alike(one: &Config, other: &Config) -> bool {
    let what = |config: &Config| Config {
        in_flight: None,
        headers: false,
        per_address: Config::default().per_address,
        burst: config.burst.or(config.rate.map(|rate| rate.requests)),
        ..config.clone()
    };
    what(one) == what(other)
}

impl Counts {
    fn new(config: &Config) -> Self {
        let most = usize::try_from(config.max_counters.get()).unwrap_or(usize::MAX);
        let idle = quota(config).map(|quota| quota.forgotten_after(config.region));
        Self {
            counters: Counters::new(most, idle.unwrap_or_default().max(MIN_IDLE)),
            in_flight: Arc::new(InFlight::new(most)),
            over_rate: AtomicU64::new(0),
            over_in_flight: AtomicU64::new(0),
            shared: AtomicU64::new(0),
            to_tell: Mutex::default(),
        }
    }
}

/// Counts a request for all `limits`, or for none of them.
///
/// # Errors
/// The limit that refuses it.
pub fn admit<'l>(
    limits: impl Iterator<Item = &'l Limit>,
    seen: &Seen<'_>,
) -> Result<Passed<'l>, Refusal<'l>> {
    let mut taken: Vec<Taken<'l>> = Vec::new();
    for limit in limits {
        match limit.take(seen) {
            Ok(one) => taken.push(one),
            Err(reason) => {
                taken.iter().for_each(Taken::give_back);
                let counts = &limit.counts;
                let count = match reason {
                    Reason::Rate(_) => &counts.over_rate,
                    Reason::InFlight => &counts.over_in_flight,
                };
                count.fetch_add(1, Ordering::Relaxed);
                return Err(Refusal { limit, reason });
            }
        }
    }
    let mut passed = Passed::default();
    for one in taken {
        one.note_for_others();
        if let Some(left) = one.left.filter(|_| one.limit.config.headers) {
            passed.tells.push((one.limit, left));
        }
        passed.places.extend(one.places.into_iter().flatten());
    }
    Ok(passed)
}

impl Limit {
    /// What it has counted.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Its rate, if it has one.
    pub fn quota(&self) -> Option<&Quota> {
        self.quota.as_ref()
    }

    fn take(&self, seen: &Seen<'_>) -> Result<Taken<'_>, Reason> {
        let (charges, newcomer) = self.charges(seen);
        let mut taken =
            Taken { limit: self, counted: [None, None], places: [None, None], left: None };
        if let Some(most) = self.config.in_flight {
            for (charge, place) in charges.iter().flatten().zip(&mut taken.places) {
                let most = most.get().saturating_mul(charge.1);
                let entered = self.counts.in_flight.enter(charge.0, most);
                *place = Some(entered.ok_or(Reason::InFlight)?);
            }
        }
        if let Some(quota) = &self.quota {
            for (at, charge) in charges.into_iter().flatten().enumerate() {
                let counted = self.counted(charge.0);
                match counted.counter.take(&quota.times(charge.1), seen.now) {
                    Ok(left) if at == 0 => taken.left = Some(left),
                    Ok(_) => {}
                    Err(wait) => {
                        taken.give_back();
                        return Err(Reason::Rate(wait));
                    }
                }
                if let Some(place) = taken.counted.get_mut(at) {
                    *place = Some((charge, counted));
                }
            }
        }
        // From now on it counts by itself, beginning with this request.
        let known = newcomer.and_then(|value| self.counts.counters.get(value));
        if let Some((quota, known)) = self.quota.as_ref().zip(known) {
            let _first = known.counter.take(quota, seen.now);
        }
        Ok(taken)
    }

    /// What a request counts for, and the value that is known from then on.
    fn charges(&self, seen: &Seen<'_>) -> ([Option<Charge>; 2], Option<Who>) {
        let address = self.subnet(seen.address);
        let value = match &self.config.by {
            By::Address => return ([Some((Who::Address(address), 1)), None], None),
            By::Site => return ([Some((Who::Others, 1)), None], None),
            By::Path => {
                let path = Who::Value(hash([seen.path.as_bytes()]));
                return ([Some((path, 1)), None], None);
            }
            By::Header(name) => value_of(seen.fields.get_all(name).iter().map(|v| v.as_bytes())),
            By::Cookie(name) => value_of(cookies(seen.fields, name.as_bytes())),
        };
        let Some(value) = value else { return ([Some((Who::Address(address), 1)), None], None) };
        let together = Some((Who::ValuesOf(address), self.config.per_address.get()));
        if self.counts.counters.known(value).is_some() {
            ([Some((value, 1)), together], None)
        } else {
            ([Some((Who::Address(address), 1)), together], Some(value))
        }
    }

    fn counted(&self, who: Who) -> Arc<Counted> {
        self.counts.counters.get(who).unwrap_or_else(|| {
            self.counts.shared.fetch_add(1, Ordering::Relaxed);
            self.counts.counters.others()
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

    /// Takes what this edge has counted and the others do not know: whose requests, and how many.
    pub fn take_untold(&self) -> Vec<(Who, u32)> {
        let told = std::mem::take(&mut *self.to_tell());
        let count = |who: Who| {
            let counted = self.counts.counters.known(who)?;
            Some((who, counted.untold.swap(0, Ordering::Relaxed)))
        };
        told.into_iter().filter_map(count).filter(|(_, requests)| *requests > 0).collect()
    }

    /// Adds requests that other edges have let pass.
    pub fn add_told(&self, who: Who, requests: u32, now: Duration) {
        if let Some(quota) = &self.quota
            && let Some(counted) = self.counts.counters.get(who)
        {
            counted.counter.add(quota, now, requests);
        }
    }

    fn to_tell(&self) -> parking_lot::MutexGuard<'_, Vec<Who>> {
        self.counts.to_tell.lock()
    }
}

impl Taken<'_> {
    fn give_back(&self) {
        let Some(quota) = &self.limit.quota else { return };
        for ((_, times), counted) in self.counted.iter().flatten() {
            counted.counter.give_back(&quota.times(*times));
        }
    }

    /// Notes the request for the other edges of the region. Clients that ask seldom are not worth telling.
    fn note_for_others(&self) {
        let Some(quota) = self.limit.quota.as_ref().filter(|_| self.limit.config.region) else {
            return;
        };
        let Some(((who, _), counted)) = &self.counted[0] else { return };
        let worth_telling = (quota.burst() / 16).max(1);
        if counted.untold.fetch_add(1, Ordering::Relaxed) + 1 == worth_telling {
            let mut to_tell = self.limit.to_tell();
            if to_tell.len() < MAX_TOLD {
                to_tell.push(*who);
            } else {
                counted.untold.store(0, Ordering::Relaxed);
            }
        }
    }
}

/// The hash of a field's values; `None` if it has none. All edges of a region compute the same one.
fn value_of<'v>(values: impl Iterator<Item = &'v [u8]>) -> Option<Who> {
    let mut values = values.filter(|value| !value.trim_ascii().is_empty()).peekable();
    values.peek()?;
    Some(Who::Value(hash(values)))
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
fn cookies<'f>(fields: &'f HeaderMap, name: &'f [u8]) -> impl Iterator<Item = &'f [u8]> {
    let lines = fields.get_all(COOKIE).iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.filter_map(move |pair| {
        let at = pair.iter().position(|byte| *byte == b'=')?;
        let (key, value) = pair.split_at_checked(at)?;
        (key.trim_ascii() == name).then(|| value.get(1..).unwrap_or_default().trim_ascii())
    })
}

#[cfg(test)]
mod tests;
