//! Seeds: content that edges prefetch before clients request it. Seed orders and progress for API
//! clients, tasks and results for edges.
//!
//! # Invariants
//! - A URL is visible text of limited length: absolute, or a path of the default site.
//! - In the tasks of an edge a number identifies each URL: its fixed position in the seed order.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use meridian_config::hex;
use meridian_config::timestamp;
use meridian_config::units::{NodeName, Region};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::endpoint::Parameter;

/// Max length of a URL, in bytes: a limit that browsers and servers support, and small enough for a
/// batch to fit into one response.
pub const MAX_URL: usize = 2_048;

/// Max bytes of the request headers of one URL, so that a batch still fits into one response.
pub const MAX_HEADER_BYTES: usize = 8_192;

/// Max URLs in one response to an edge.
pub const MAX_TASKS: usize = 32;

/// The max time of an outage copy.
pub const MAX_OUTAGE_SECONDS: u64 = 365 * 86_400;

/// The rates that a seed may have, in requests per second.
pub const RATES: RangeInclusive<f64> = 0.01..=1e6;

/// Approximate memory of a cached response without its body: head, key and table entry.
const ENTRY_OVERHEAD: u64 = 1_024;

/// A SHA-256; in JSON 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct Digest(pub [u8; 32]);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for Digest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        hex::decode(text).map(Self).ok_or_else(|| "a sha256 is 64 hexadecimal digits".to_owned())
    }
}

impl TryFrom<String> for Digest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        digest.to_string()
    }
}

/// A time in UTC; in JSON as in RFC 3339.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct Timestamp {
    /// Milliseconds since 1970.
    pub ms: u64,
}

impl Timestamp {
    /// Converts a duration since 1970.
    pub fn from_unix(unix_time: Duration) -> Self {
        Self { ms: u64::try_from(unix_time.as_millis()).unwrap_or(u64::MAX) }
    }

    /// The time from the Unix time `now` until this timestamp; zero if it has passed.
    pub fn remaining(self, now: Duration) -> Duration {
        Duration::from_millis(self.ms).saturating_sub(now)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&timestamp::format_seconds(Duration::from_millis(self.ms)))
    }
}

impl FromStr for Timestamp {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rule = "is not a time such as 2026-12-24T08:00:00Z";
        let time = humantime::parse_rfc3339_weak(text)
            .map_err(|error| format!("{text:?} {rule}: {error}"))?;
        let unix_time = time.duration_since(UNIX_EPOCH);
        unix_time
            .map(Self::from_unix)
            .map_err(|_before| format!("{text:?} {rule}: it is before 1970"))
    }
}

impl TryFrom<String> for Timestamp {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Timestamp> for String {
    fn from(timestamp: Timestamp) -> Self {
        timestamp.to_string()
    }
}

/// One URL of a seed: `"/a"`, or `{"url":"/a","sha256":"..","size":7}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "SeedUrlRepr", into = "SeedUrlRepr")]
pub struct SeedUrl {
    /// An absolute URL, or a path of the default site.
    pub url: String,
    /// The expected hash of its unencoded body; without one, any body is accepted.
    pub sha256: Option<Digest>,
    /// The expected size, if known.
    pub size: Option<u64>,
    /// Visitors enter the site here, so even a temporary redirect is kept for an outage.
    pub is_start: bool,
    /// Request headers, each as `Name: value`.
    pub headers: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SeedUrl")]
#[serde(untagged, expecting = "a URL, or an object with url and optionally sha256 and size")]
enum SeedUrlRepr {
    Plain(String),
    Full(Full),
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KnownSeedUrl")]
#[serde(deny_unknown_fields)]
struct Full {
    url: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sha256: Option<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    /// Visitors enter the site here, so even a temporary redirect is kept for an outage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_start: bool,
    /// Request headers, each as `Name: value`. Edges refuse credentials, apart from the site's
    /// harmless and keyed cookies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<String>,
}

impl SeedUrl {
    /// A URL without an expected body.
    ///
    /// # Errors
    /// The rule that `url` breaks.
    pub fn new(url: String) -> Result<Self, String> {
        if url.len() > MAX_URL || !url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
            let rule = format!("must be at most {MAX_URL} visible ASCII characters without '#'");
            return Err(format!("url {:?} {rule}", url.chars().take(80).collect::<String>()));
        }
        let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
        let has_host = rest.is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
        if has_host || url.starts_with('/') {
            Ok(Self { url, sha256: None, size: None, is_start: false, headers: Vec::new() })
        } else {
            Err(format!("url {url:?} must be http://host/path, https://host/path or /path"))
        }
    }

    /// Sets the request headers.
    ///
    /// # Errors
    /// The rule that they break.
    pub fn with_headers(self, headers: Vec<String>) -> Result<Self, String> {
        // As JSON, a quote or a backslash takes two bytes.
        let size = serde_json::to_vec(&headers).map_or(usize::MAX, |json| json.len());
        if size > MAX_HEADER_BYTES {
            return Err(format!("the headers of {} exceed {MAX_HEADER_BYTES} bytes", self.url));
        }
        Ok(Self { headers, ..self })
    }

    /// The bytes of the URL and its headers as JSON.
    pub fn measure_json(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |json| json.len())
    }

    /// The min memory of its cached response, in bytes. Without a size, this is only the overhead.
    pub fn min_memory(&self) -> u64 {
        self.size.unwrap_or(0).saturating_add(ENTRY_OVERHEAD)
    }
}

impl TryFrom<SeedUrlRepr> for SeedUrl {
    type Error = String;

    fn try_from(repr: SeedUrlRepr) -> Result<Self, String> {
        match repr {
            SeedUrlRepr::Plain(url) => Self::new(url),
            SeedUrlRepr::Full(Full { url, sha256, size, is_start, headers }) => {
                Self { sha256, size, is_start, ..Self::new(url)? }.with_headers(headers)
            }
        }
    }
}

impl From<SeedUrl> for SeedUrlRepr {
    fn from(SeedUrl { url, sha256, size, is_start, headers }: SeedUrl) -> Self {
        if sha256.is_none() && size.is_none() && !is_start && headers.is_empty() {
            Self::Plain(url)
        } else {
            Self::Full(Full { url, sha256, size, is_start, headers })
        }
    }
}

/// The total size of a seed that is split into several requests.
pub const TOTAL: Parameter = Parameter::query(
    "total",
    "Total bytes of a seed that is split into several requests: it is refused if they do not fit",
);

/// `POST /v1/seeds`: with a token of scope `publish`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SeedOrder {
    /// What to fetch.
    pub urls: Vec<SeedUrl>,
    /// Regions; empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub regions: Vec<Region>,
    /// Until then it is not evicted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin_until: Option<Timestamp>,
    /// Keeps what a client without credentials gets as a copy for an outage, for this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_outage_seconds: Option<u64>,
    /// Replaces fresh responses too. Each is served until the new one is cached.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
    /// Max requests per second of all edges together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<f64>,
}

impl SeedOrder {
    /// Checks all that does not depend on the edges. `now` is the time since 1970.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check(&self, max_urls: usize, now: Duration) -> Result<(), String> {
        let urls = self.urls.len();
        if !(1..=max_urls).contains(&urls) {
            return Err(format!("{urls} urls: must be 1 to seeds.max_urls = {max_urls}"));
        }
        if let Some(until) = self.pin_until.filter(|until| until.remaining(now).is_zero()) {
            return Err(format!("pin_until = {until}: must be in the future"));
        }
        if let Some(seconds) = self.for_outage_seconds
            && !(1..=MAX_OUTAGE_SECONDS).contains(&seconds)
        {
            return Err(format!(
                "for_outage_seconds = {seconds}: must be 1 to {MAX_OUTAGE_SECONDS}"
            ));
        }
        match self.rate.filter(|rate| !RATES.contains(rate)) {
            Some(rate) => {
                Err(format!("rate = {rate}: must be {} to {}", RATES.start(), RATES.end()))
            }
            None => Ok(()),
        }
    }

    /// The min memory of its cached responses, in bytes.
    pub fn min_memory(&self) -> u64 {
        self.urls.iter().map(SeedUrl::min_memory).fold(0, u64::saturating_add)
    }

    /// Why an edge cannot take `needed` bytes of it, if it has only `capacity` for them.
    pub fn explain_excess(&self, needed: u64, capacity: u64) -> Option<String> {
        let verb = if self.pin_until.is_some() { "pin" } else { "store" };
        (capacity < needed)
            .then(|| format!("can {verb} {capacity} bytes, but the seed needs {needed}"))
    }
}

/// `GET /v1/seeds/{id}`, and the response to `POST /v1/seeds`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedView {
    /// The id of the seed.
    pub id: String,
    /// Its state.
    pub state: SeedState,
    /// Name of the token.
    pub by: String,
    /// When it was accepted.
    pub at: Timestamp,
    /// URLs of the seed.
    pub urls: u64,
    /// Regions; empty for all.
    pub regions: Vec<Region>,
    /// Until when its responses are pinned, if they are.
    pub pin_until: Option<Timestamp>,
    /// An earlier request with this `Idempotency-Key` exists; nothing new was started.
    #[serde(default)]
    pub replayed: bool,
    /// Progress of each edge.
    pub edges: Vec<SeedProgress>,
    /// The first URLs that edges failed to fetch.
    pub failures: Vec<SeedFailure>,
    /// The first URLs whose bytes differ between edges.
    pub differing: Vec<String>,
}

/// `GET /v1/seeds`: recent seeds, the newest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Seeds {
    /// The seeds, without failures and differences.
    pub seeds: Vec<SeedView>,
    /// Limit of URLs in one request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_urls: Option<usize>,
    /// Size limit of a request as JSON, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_size: Option<usize>,
    /// `journal.repeat_after` in milliseconds, if set. What is seeded within this time after a purge
    /// of a whole site becomes stale.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeat_after_ms: Option<u64>,
}

/// State of a seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SeedState {
    /// Edges work on it.
    Running,
    /// Every edge has every URL.
    Done,
    /// Finished, but incomplete.
    Incomplete,
    /// Cancelled by a user.
    Cancelled,
}

impl SeedState {
    /// Its name in JSON, logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Incomplete => "incomplete",
            Self::Cancelled => "cancelled",
        }
    }
}

/// Progress of one edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedProgress {
    /// The edge.
    pub edge: NodeName,
    /// Its region.
    pub region: Region,
    /// URLs that it has cached and verified.
    pub stored: u64,
    /// Those of them that it had to fetch.
    pub fetched: u64,
    /// URLs that it failed to fetch.
    pub failed: u64,
    /// URLs that are left.
    pub left: u64,
    /// Bytes of the bodies that it has.
    pub bytes: u64,
    /// Whether its heartbeats arrive.
    pub heard: bool,
}

/// A URL that an edge failed to fetch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedFailure {
    /// The edge.
    pub edge: NodeName,
    /// The URL.
    pub url: String,
    /// The reason.
    pub why: String,
}

/// `POST /v1/edge/{id}/seeds`: results of all tasks of the edge. Answered by [`SeedWork`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SeedReport {
    /// In any order.
    pub results: Vec<SeedResult>,
}

/// The result of one URL at an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedResult {
    /// The id of the seed.
    pub seed: String,
    /// Position of the URL in the seed.
    pub number: u32,
    /// The result.
    pub outcome: SeedOutcome,
}

/// The result of one URL at an edge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SeedOutcome {
    /// The edge has cached it.
    Stored {
        /// Whether it had to be fetched.
        fetched: bool,
        /// Size of the unencoded body.
        bytes: u64,
        /// Hash of the unencoded body.
        sha256: Digest,
    },
    /// The edge could not cache it.
    Failed {
        /// The reason.
        why: String,
        /// Whether a retry may succeed.
        again: bool,
    },
}

/// The next tasks of an edge. If there are none, a pong announces new ones.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SeedWork {
    /// At most [`MAX_TASKS`].
    pub tasks: Vec<SeedTask>,
}

/// A URL that an edge must fetch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SeedTask {
    /// The id of the seed.
    pub seed: String,
    /// Position of the URL in the seed.
    pub number: u32,
    /// The URL.
    pub url: SeedUrl,
    /// How long to pin it from now on, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pin_ms: Option<u64>,
    /// As in the seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_outage_seconds: Option<u64>,
    /// As in the seed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refresh: bool,
    /// The min time between two requests of this edge, which has its share of the seed's `rate`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_micros: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::{SeedOrder, SeedUrl, Timestamp};

    #[test]
    fn urls_use_their_shortest_form() {
        let sum = "ab".repeat(32);
        let rows = [
            (r#""/a?b=1""#.to_owned(), None),
            (r#""https://h.example/a""#.to_owned(), None),
            (format!(r#"{{"url":"/a","sha256":"{sum}","size":7}}"#), None),
            (r#"{"url":"/a"}"#.to_owned(), Some(r#""/a""#)),
        ];
        for (text, want) in rows {
            let url: SeedUrl = serde_json::from_str(&text).unwrap();
            assert_eq!(serde_json::to_string(&url).unwrap(), want.unwrap_or(&text));
        }
    }

    #[test]
    fn explains_invalid_orders() {
        let long = format!(r#"{{"urls":["/{}"]}}"#, "x".repeat(super::MAX_URL));
        let rows = [
            (r#"{"urls":["a/b"]}"#, "http://host/path"),
            (r#"{"urls":["http:///b"]}"#, "http://host/path"),
            (r#"{"urls":["/a b"]}"#, "visible"),
            (r#"{"urls":["/a#b"]}"#, "without '#'"),
            (&long, "at most 2048"),
            (r#"{"urls":[{"url":"/a","sha256":"12"}]}"#, "a URL, or an object"),
            (r#"{"urls":[7]}"#, "a URL, or an object"),
            (r#"{"urls":["/a"],"region":"fra"}"#, "unknown field `region`"),
            (r#"{"urls":["/a"],"pin_until":"soon"}"#, "not a time such as"),
            ("{}", "missing field `urls`"),
        ];
        for (text, want) in rows {
            let error = serde_json::from_str::<SeedOrder>(text).unwrap_err().to_string();
            assert!(error.contains(want), "{text}: {error}");
        }
    }

    #[test]
    fn moments_round_trip() {
        let moment: Timestamp = "2026-12-24T08:00:00Z".parse().unwrap();
        assert_eq!(moment.to_string(), "2026-12-24T08:00:00Z");
        assert_eq!("2026-12-24 08:00:00".parse(), Ok(moment));
        assert!("1969-12-24T08:00:00Z".parse::<Timestamp>().is_err());
        assert_eq!(Timestamp { ms: u64::MAX }.to_string(), "9999-12-31T23:59:59Z");
    }
}
