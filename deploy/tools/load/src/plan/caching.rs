//! Derives the cache key, the TTL and the time of each request, and lists the assumptions made.

use std::borrow::Cow;
use std::fmt::Debug;
use std::time::Duration;

use http::uri::{Authority, PathAndQuery};
use meridian_config::units::HumanDuration;
use meridian_origin_trace::row::{NO_TIME, Row};

use crate::error::LoadError;
use crate::expiry::Freshness;
use crate::slices::Slicing;

/// The rules of a site. A trait, because this crate does not depend on the edge.
pub trait SiteRules: Debug + Send + Sync {
    /// How the response for `path` is cached, if the origin sends this `max-age`.
    fn predict(
        &self,
        host: Option<&Authority>,
        path: &PathAndQuery,
        max_age: Option<Duration>,
    ) -> Caching;

    /// Whether the hosts of the site have their own cache keys.
    fn separates_hosts(&self) -> bool;

    /// How the site caches files that are read in ranges.
    fn find_slicing(&self) -> Slicing;
}

/// How a site caches a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caching {
    /// The cache key. Its path and query come last, after a space.
    pub key: String,
    /// The TTL; `None` if the response is not cached.
    pub ttl: Option<Duration>,
    /// How long past its TTL the response may be served while it is revalidated.
    pub stale_while_revalidate: Duration,
}

/// Derives each request's TTL from the trace, `--ttl` and the site's rules, and counts the requests
/// whose TTL is in the trace.
pub(super) struct TtlSources<'a> {
    ttl: Option<Duration>,
    site: Option<&'a dyn SiteRules>,
    requests: u64,
    with_ttl: u64,
    has_outcomes: bool,
}

impl<'a> TtlSources<'a> {
    pub(super) fn new(ttl: Option<Duration>, site: Option<&'a dyn SiteRules>) -> Self {
        Self { ttl, site, requests: 0, with_ttl: 0, has_outcomes: false }
    }

    /// The row's cache key, and the cacheability and TTL of its response.
    pub(super) fn classify_row<'r>(&mut self, row: &'r Row) -> (Cow<'r, str>, Freshness) {
        self.requests += u64::from(!row.is_write);
        self.with_ttl += u64::from(row.ttl.is_some());
        self.has_outcomes |= row.outcome.is_some();
        let max_age = row.ttl.map(Duration::from_secs).or(self.ttl);
        let Some(site) = self.site else {
            let ttl = max_age.map_or(f64::INFINITY, |ttl| ttl.as_secs_f64());
            let path = row.path.as_str();
            let key = row.host.as_ref().map_or(path.into(), |host| format!("{host} {path}").into());
            return (key, Freshness { ttl, ..Freshness::FOREVER });
        };
        let Caching { key, ttl, stale_while_revalidate } =
            site.predict(row.host.as_ref(), &row.path, max_age);
        let reuse = ttl.map_or(Freshness::NEVER, |ttl| Freshness {
            lacks_headers: max_age.is_none() && ttl.is_zero(),
            ttl: ttl.as_secs_f64(),
            stale_while_revalidate: stale_while_revalidate.as_secs_f64(),
            ..Freshness::FOREVER
        });
        (key.into(), reuse)
    }

    /// Whether any source provides TTLs.
    pub(super) fn has_any(&self) -> bool {
        self.ttl.is_some() || self.site.is_some() || self.with_ttl > 0
    }

    pub(super) fn list_assumptions(&self, has_times: bool) -> Vec<String> {
        let default = match (self.ttl, self.site) {
            (Some(ttl), _) => {
                format!("the origin sends a TTL of {} (--ttl)", HumanDuration::from(ttl))
            }
            (None, Some(_)) if self.has_outcomes => {
                "where the site sets no TTL, a URL is cached as long as its hits and misses in the log show"
                    .to_owned()
            }
            (None, Some(_)) => "the origin sends no TTL (set one with --ttl)".to_owned(),
            (None, None) => "nothing expires (set TTLs with --ttl or --site)".to_owned(),
        };
        let mut lines = vec![match self.with_ttl {
            0 => default,
            all if all == self.requests => "the origin sends the TTLs in the trace".to_owned(),
            some => format!(
                "the trace has the TTLs of {:.2} % of the requests; for the others, {default}",
                some as f64 / self.requests as f64 * 100.0
            ),
        }];
        if !has_times {
            lines.push("the trace has no times, so only a TTL of 0 can expire".to_owned());
        }
        if self.has_any() {
            let text = "an expired response is a miss; the tables count its bytes as saved, as after a 304";
            lines.push(text.to_owned());
        }
        let site_lines: &[&str] = match self.site {
            Some(_) => &[
                "the site's rules decide cache keys, TTLs and what is cacheable",
                "a rule for responses with no-cache or max-age=0 covers all its URLs that have no other TTL",
                "rules see only the URL, whose extension tells pages from assets and data",
                "redirects, access rules and functions are not simulated",
            ],
            None => {
                &["every response is cacheable, and the URL is its key (add rules with --site)"]
            }
        };
        lines.extend(site_lines.iter().map(|line| (*line).to_owned()));
        lines.push("no purges, no Vary, and no cookies; caches start empty".to_owned());
        lines
    }
}

/// Times below this one (in 1973) are relative to the start of a trace.
pub(super) const MIN_UNIX_TIME: f64 = 1e8;

/// Gives each row a time, and counts those that have none.
#[derive(Default)]
pub(super) struct TraceClock {
    /// The time of the last row that has one.
    now: Option<f64>,
    /// The earliest and the latest time.
    span: Option<(f64, f64)>,
    timed: u64,
    untimed: u64,
    /// The first row without a time, and the cause.
    first_untimed: Option<String>,
}

impl TraceClock {
    /// The time of `row`, or else of the previous row. `locate` adds the file and line to an error
    /// message.
    pub(super) fn read_time(
        &mut self,
        row: &Row,
        locate: impl Fn(String) -> String,
    ) -> Option<f64> {
        match &row.time {
            Ok(time) => {
                self.now = Some(*time);
                let (first, last) = self.span.unwrap_or((*time, *time));
                self.span = Some((first.min(*time), last.max(*time)));
                self.timed += 1;
            }
            Err(cause) => {
                self.untimed += 1;
                self.first_untimed.get_or_insert_with(|| locate(cause.to_string()));
            }
        }
        self.now
    }

    /// Whether most rows have a time.
    pub(super) fn has_times(&self) -> bool {
        self.timed > self.untimed
    }

    /// The seconds that the trace covers, if it has times.
    pub(super) fn measure_duration(&self) -> Option<f64> {
        self.span.filter(|_| self.has_times()).map(|(first, last)| last - first)
    }

    /// Rejects `--ttl` for a trace without times, where it would have no effect.
    pub(super) fn require_times(&self) -> Result<(), LoadError> {
        let cause = self.first_untimed.as_ref().filter(|_| !self.has_times());
        cause.map_or(Ok(()), |cause| {
            Err(LoadError::options(format!("--ttl needs the time of each request: {cause}")))
        })
    }

    pub(super) fn describe_gaps(&self) -> Option<String> {
        let count = self.untimed;
        let first = self.first_untimed.as_ref()?;
        let text = "requests without a time, given that of the request before";
        if self.has_times() {
            return Some(format!("{text}: {count}; the first: {first}"));
        }
        (!first.ends_with(NO_TIME)).then(|| format!("the times are not used: {first}"))
    }
}
