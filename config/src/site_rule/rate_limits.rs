//! `rate_limits` of a rule: how many requests a client may send, or all clients together.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::checks::check_range;
use crate::units::{HumanDuration, serde_as_text};
use crate::violation::{KeyPath, Violation};

/// Max rate limits per rule: each request is checked against all of them.
const MAX_LIMITS: usize = 8;
/// Max rate, in requests per second.
const MAX_RATE: u32 = 1_000_000;
/// Max period of a rate, and max time to refill a complete burst.
const MAX_PERIOD: Duration = Duration::from_hours(31 * 24);

/// A rate limit, which needs `rate` or `in_flight`. A rule may have 8. A request must stay within
/// all limits of all rules that match it. `rate_limits = []` cancels those of earlier rules.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct RateLimit {
    /// Which requests are counted together: those from one IP `"address"`, those with the same
    /// value of a header (`"header:x-api-key"`) or a cookie (`"cookie:session"`), those for one
    /// `"path"`, or all that the rule matches (`"site"`). Requests without the header or cookie are
    /// counted by address.
    pub by: LimitKey,
    /// Requests per period, such as `"10/s"`, `"600/min"`, `"5/h"` or `"100/10s"`. The period is
    /// between a second and 31 days, and the rate at most a million per second.
    /// Default: unlimited.
    /// Example: `"5/min"`
    pub rate: Option<Rate>,
    /// Number of requests that may arrive at once after a pause. It must not exceed what `rate`
    /// allows in 31 days.
    /// Default: the number of requests in `rate`.
    /// Example: `10`
    pub burst: Option<NonZeroU32>,
    /// Maximum number of concurrent requests whose responses have not been sent completely,
    /// including upgraded connections.
    /// Default: unlimited.
    /// Example: `20`
    pub in_flight: Option<NonZeroU32>,
    /// With `false`, cache hits are free: only requests that go to an origin or a shield are
    /// counted.
    pub count_hits: bool,
    /// Reports the remaining quota in every response (`RateLimit`, `RateLimit-Policy`). Rejections
    /// always have these headers. Requires `rate`.
    pub headers: bool,
    /// Counts the requests to all edges of the region together, with a delay of about two
    /// heartbeats. Requires `rate`.
    pub region: bool,
    /// The prefix length that identifies an IPv4 client. With 24, a whole subnet is one client.
    /// Range: 8 to 32.
    pub ipv4_prefix: u8,
    /// The prefix length that identifies an IPv6 client. Most subscribers have a /64 of their own.
    /// Range: 16 to 128.
    pub ipv6_prefix: u8,
    /// When counting by header or cookie: the multiple of this limit that one address gets for all
    /// its values together.
    /// Range: 1 to 1000.
    pub per_address: NonZeroU32,
    /// Maximum number of clients, values or paths with their own counter. Further ones share one.
    /// Range: 1 to 1000000.
    pub max_counters: NonZeroU32,
}

impl Default for RateLimit {
    fn default() -> Self {
        let number = |n| NonZeroU32::new(n).unwrap_or(NonZeroU32::MIN);
        Self {
            by: LimitKey::Address,
            rate: None,
            burst: None,
            in_flight: None,
            count_hits: true,
            headers: false,
            region: false,
            ipv4_prefix: 32,
            ipv6_prefix: 64,
            per_address: number(10),
            max_counters: number(65_536),
        }
    }
}

/// The key by which requests are counted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LimitKey {
    /// The client's address or subnet.
    Address,
    /// The value of this request header.
    Header(String),
    /// The value of this cookie.
    Cookie(String),
    /// The path, for all clients together.
    Path,
    /// One counter for all requests that the rule matches.
    Site,
}

impl fmt::Display for LimitKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address => f.write_str("address"),
            Self::Header(name) => write!(f, "header:{name}"),
            Self::Cookie(name) => write!(f, "cookie:{name}"),
            Self::Path => f.write_str("path"),
            Self::Site => f.write_str("site"),
        }
    }
}

impl FromStr for LimitKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (kind, name) = text.split_once(':').map_or((text, ""), |(kind, name)| (kind, name));
        let name = name.trim();
        match (kind.trim().to_ascii_lowercase().as_str(), name.is_empty()) {
            ("address", true) => Ok(Self::Address),
            ("path", true) => Ok(Self::Path),
            ("site", true) => Ok(Self::Site),
            ("header", false) if is_token(name) => Ok(Self::Header(name.to_ascii_lowercase())),
            ("cookie", false) if is_token(name) => Ok(Self::Cookie(name.to_owned())),
            _ => Err("must be \"address\", \"header:NAME\", \"cookie:NAME\", \"path\" or \"site\""
                .to_owned()),
        }
    }
}

/// Whether `text` has no delimiter (RFC 9110 §5.6.2).
fn is_token(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"(),/:;<=>?@[\\]{}".contains(&byte))
}

/// A number of requests per period: `"10/s"`, `"600/min"`, `"100/10s"`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The number of requests.
    pub requests: NonZeroU32,
    /// The period.
    pub time: HumanDuration,
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.requests)?;
        match (self.time.get().as_secs(), self.time.get().subsec_nanos()) {
            (1, 0) => f.write_str("s"),
            (60, 0) => f.write_str("min"),
            (3_600, 0) => f.write_str("h"),
            (86_400, 0) => f.write_str("d"),
            _ => self.time.fmt(f),
        }
    }
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let rule = "must be a number of requests and a period, such as \"10/s\", \"600/min\" or \"100/10s\"";
        let lower = text.trim().to_ascii_lowercase();
        let (requests, time) =
            lower.split_once('/').or_else(|| lower.split_once(" per ")).ok_or(rule)?;
        let requests = requests.trim();
        let suffixes = ["requests", "request", "reqs", "req", "r"]; // nginx writes 10r/s
        let number =
            suffixes.iter().find_map(|suffix| requests.strip_suffix(suffix)).unwrap_or(requests);
        let requests: NonZeroU32 = number.trim_end().parse().map_err(|_none| rule)?;
        let time = time.trim();
        let has_number = time.starts_with(|c: char| c.is_ascii_digit());
        let time = if has_number { time.to_owned() } else { format!("1{time}") };
        let time: HumanDuration = time.parse().map_err(|_none: String| rule)?;
        if time.get() < Duration::from_secs(1) || time.get() > MAX_PERIOD {
            return Err("must have a period between 1 second and 31 days".to_owned());
        }
        let max_requests = time.get().as_secs_f64() * f64::from(MAX_RATE);
        if f64::from(requests.get()) > max_requests {
            return Err(format!("must be at most {MAX_RATE} requests per second"));
        }
        Ok(Self { requests, time })
    }
}

serde_as_text! {
    LimitKey: "\"address\", \"header:NAME\", \"cookie:NAME\", \"path\" or \"site\"",
    Rate: "a rate such as \"10/s\" or \"600/min\"",
}

impl RateLimit {
    /// `burst`, or by default the number of requests per period.
    pub fn effective_burst(&self) -> u32 {
        let default = self.rate.map_or(NonZeroU32::MIN, |rate| rate.requests);
        self.burst.unwrap_or(default).get()
    }
}

/// Checks the `limits` of a rule.
pub(crate) fn check_rate_limits(
    limits: &[RateLimit],
    at: &KeyPath<'_>,
    errors: &mut Vec<Violation>,
) {
    if limits.len() > MAX_LIMITS {
        errors
            .push(at.invalid(&limits.len(), format!("must have at most {MAX_LIMITS} rate limits")));
    }
    let identity = |limit: &RateLimit| (limit.by.clone(), limit.rate, limit.count_hits);
    for (index, limit) in limits.iter().enumerate() {
        let earlier =
            limits.iter().take(index).position(|other| identity(other) == identity(limit));
        if let Some(earlier) = earlier {
            let rule = format!(
                "has the same by, rate and count_hits as the rate limit at index {earlier}"
            );
            errors.push(at.index(index).error(rule).with(&at.index(earlier)));
        }
        check_rate_limit(limit, &at.index(index), errors);
    }
}

fn check_rate_limit(limit: &RateLimit, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
    match (limit.rate, limit.burst) {
        (None, _) if limit.in_flight.is_none() => {
            errors.push(at.error("limits nothing: set rate or in_flight"));
        }
        (None, Some(burst)) => {
            let rule = "requires rate";
            errors.push(at.key("burst").invalid(&burst, rule).with(&at.key("rate")));
        }
        (Some(rate), Some(burst)) => {
            let interval = rate.time.get().as_secs_f64() / f64::from(rate.requests.get());
            if interval * f64::from(burst.get()) > MAX_PERIOD.as_secs_f64() {
                let rule = format!("must not exceed what {rate} allows in 31 days");
                errors.push(at.key("burst").invalid(&burst, rule).with(&at.key("rate")));
            }
        }
        (_, None) => {}
    }
    if limit.region && limit.rate.is_none() {
        let rule = "requires rate: each edge counts its own in_flight";
        errors.push(at.key("region").invalid(&true, rule).with(&at.key("rate")));
    }
    if limit.headers && limit.rate.is_none() {
        let rule = "requires rate: the headers report the remaining quota";
        errors.push(at.key("headers").invalid(&true, rule).with(&at.key("rate")));
    }
    check_range(&at.key("ipv4_prefix"), limit.ipv4_prefix, 8, 32, errors);
    check_range(&at.key("ipv6_prefix"), limit.ipv6_prefix, 16, 128, errors);
    check_range(&at.key("per_address"), limit.per_address.get(), 1, 1_000, errors);
    check_range(&at.key("max_counters"), limit.max_counters.get(), 1, 1_000_000, errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_rates_as_people_write_them() {
        let rows = [
            ("10/s", "10/s"),
            ("10 / s", "10/s"),
            ("10r/s", "10/s"),
            ("10 req/sec", "10/s"),
            ("10 requests per second", "10/s"),
            ("600/min", "600/min"),
            ("600/m", "600/min"),
            ("600 per Minute", "600/min"),
            ("5/h", "5/h"),
            ("5/hour", "5/h"),
            ("1000/day", "1000/d"),
            ("100/10s", "100/10s"),
            ("100/1m 30s", "100/1m 30s"),
        ];
        for (text, want) in rows {
            let rate: Rate = text.parse().unwrap();
            assert_eq!(rate.to_string(), want, "{text}");
            assert_eq!(want.parse(), Ok(rate), "as it is shown it is read");
        }
        for text in ["", "10", "/s", "0/s", "-1/s", "1.5/s", "10/", "10/x", "10/0s", "10/100ms"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
        assert!("1000001/s".parse::<Rate>().is_err());
        assert!("2000000/2s".parse::<Rate>().is_ok());
    }

    #[test]
    fn reads_what_counts_together() {
        for text in ["address", "header:x-api-key", "cookie:SID", "path", "site"] {
            assert_eq!(text.parse::<LimitKey>().unwrap().to_string(), text);
        }
        assert_eq!("Header: X-Api-Key".parse(), Ok(LimitKey::Header("x-api-key".to_owned())));
        for text in ["", "ip", "cookie", "cookie:", "header:a b", "path:/x"] {
            assert!(text.parse::<LimitKey>().is_err(), "{text}");
        }
    }
}
