//! Why requests miss, the top lists, the history and the tail of one edge.
//!
//! `GET /v1/traffic?site=&top=&minutes=` and `GET /v1/traffic/tail` at its admin listener. Names of
//! parameters and cookies appear here, their values never do. All text comes from clients or
//! origins: escape it before showing it.

use std::collections::BTreeMap;

use meridian_config::tracking::{is_tracking_cookie, is_tracking_parameter};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Prefix of an input that is a query parameter: `?fbclid`.
pub const PARAMETER: &str = "?";
/// Prefix of an input that is a cookie in the cache key: `cookie:lang`.
pub const COOKIE: &str = "cookie:";
/// Prefix of an input that is a request header in `Vary` or in the key: `header:user-agent`.
pub const HEADER: &str = "header:";
/// Prefix of the detail of a response that sets a cookie: `set-cookie:lang`.
pub const SET_COOKIE: &str = "set-cookie:";
/// Replaces a name that is too long, looks like a value, or does not fit into a full table.
pub const OTHER_NAME: &str = "*";
/// Detail of [`Cause::Expired`]: the origin sent 304, or the same body again.
pub const UNCHANGED: &str = "unchanged";
/// Detail of [`Cause::Failed`]: the status was 500 or more.
pub const SERVER_ERROR: &str = "server-error";
/// Detail of [`Cause::Failed`]: the client got a stale response instead.
pub const SERVED_STALE: &str = "served-stale";

/// Ends the sample of a page that differs only where it repeats the query of its request.
pub const REPEATED_QUERY: &str = "[query]";

/// Min length of a text response that its origin should compress.
pub const LARGE_TEXT: u64 = 8 << 10;

/// Whether `input` is a cookie or parameter of an analytics service.
pub fn is_tracking_input(input: &str) -> bool {
    input.strip_prefix(COOKIE).is_some_and(is_tracking_cookie)
        || input.strip_prefix(PARAMETER).is_some_and(is_tracking_parameter)
}

/// Why a request was not a hit. Each such request has exactly one.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The first request for the URL that the edge remembers.
    First,
    /// The TTL of the cached response had ended.
    Expired,
    /// The response was removed to make room.
    Evicted,
    /// The response was purged.
    Purged,
    /// The path is cached, with other query parameters.
    Query,
    /// The URL is cached, for other request headers or cookies.
    Variant,
    /// A rule, or a header of the request, skips the cache.
    Rule,
    /// The method is not cached.
    Method,
    /// The response may not be stored.
    NotStored,
    /// The origin failed or was too slow.
    Failed,
}

impl Cause {
    /// All causes, in the order of their discriminants.
    pub const ALL: [Self; 10] = [
        Self::First,
        Self::Expired,
        Self::Evicted,
        Self::Purged,
        Self::Query,
        Self::Variant,
        Self::Rule,
        Self::Method,
        Self::NotStored,
        Self::Failed,
    ];

    /// Its name in JSON, in filters and in the label `cause`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Expired => "expired",
            Self::Evicted => "evicted",
            Self::Purged => "purged",
            Self::Query => "query",
            Self::Variant => "variant",
            Self::Rule => "rule",
            Self::Method => "method",
            Self::NotStored => "not-stored",
            Self::Failed => "failed",
        }
    }
}

/// Requests of clients in some period. `hits`, `local` and `causes` add up to `requests`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Totals {
    /// All answered requests.
    pub requests: u64,
    /// Those that needed no fetch of their own.
    pub hits: u64,
    /// Those that the edge answered itself: redirects, refusals, functions.
    pub local: u64,
    /// The others, by cause.
    pub causes: BTreeMap<Cause, u64>,
    /// Responses with a status of 500 or more.
    pub errors: u64,
    /// Time that the requests in `causes` waited for their response headers, in microseconds.
    pub miss_micros: u64,
    /// Requests to origins, with those for seeds, guest checks, refreshes and other edges.
    #[serde(default)]
    pub origin_requests: u64,
}

/// The traffic of one edge since its start, for one site or for all.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct EdgeTraffic {
    /// The number of requests of each site of the edge, whichever site was asked for.
    pub sites: BTreeMap<String, u64>,
    /// When the counts began, in seconds since 1970.
    pub since: u64,
    /// The counts.
    pub totals: Totals,
    /// Parts of the causes. The rest of a cause has no known detail.
    pub details: Vec<Detail>,
    /// Sets of analytics cookies and parameters in which two requests differed whose responses
    /// differed too. Empty without a site.
    pub differing: Vec<Vec<String>>,
    /// The sets of `differing` whose page also differs between identical requests, so that they
    /// prove nothing. `POST /v1/comparisons/{name}` finds them.
    #[serde(default)]
    pub unstable: Vec<UnstablePage>,
    /// The cookies of requests whose responses were not cached because of a cookie, with the number
    /// of those requests. Empty without a site.
    #[serde(default)]
    pub cookies: BTreeMap<String, u64>,
    /// Large text responses that origins have sent uncompressed since their last compressed one,
    /// although the client accepted gzip. 0 without a site.
    #[serde(default)]
    pub uncompressed: u64,
    /// The site's `query` setting as JSON, `{}` if it has none; `null` if rules or routes set
    /// several, or without a site.
    pub query: Option<serde_json::Value>,
    /// Whether the site has the rules of `meridian tune`. False without a site.
    #[serde(default)]
    pub is_tuned: bool,
    /// Whether an origin of the site is failing. False without a site.
    #[serde(default)]
    pub is_origin_down: bool,
    /// The share of requests that twice the memory would turn into hits, if known.
    pub memory_gain: Option<f64>,
    /// The top lists, each with its largest row first.
    pub top: BTreeMap<TopList, Vec<TopRow>>,
    /// Minutes with requests, oldest first; up to a day.
    pub minutes: Vec<Minute>,
}

/// Requests with the same cause and detail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Detail {
    /// The cause.
    pub cause: Cause,
    /// For `query` and `variant`, the inputs that differed, sorted and separated by spaces. For
    /// `not-stored`, `failed` and `rule`, the reason. For `method`, the method.
    pub detail: String,
    /// Their number.
    pub requests: u64,
    /// The longest common prefix of their paths.
    pub prefix: String,
}

/// A page whose responses to two identical requests differed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnstablePage {
    /// The set of inputs with which its responses had differed before.
    pub inputs: Vec<String>,
    /// Its path.
    pub path: String,
    /// The text before the first difference, without words that may be secrets.
    pub difference: String,
}

/// A top list.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum TopList {
    /// URLs by requests.
    Requests,
    /// URLs by body bytes sent.
    Bytes,
    /// URLs by misses.
    Misses,
    /// URLs by the time that their misses took, in microseconds.
    OriginTime,
    /// URLs by responses with a status of 500 or more.
    Errors,
    /// Client addresses by requests.
    Clients,
    /// User agents by requests.
    UserAgents,
}

impl TopList {
    /// All lists, in the order of their discriminants.
    pub const ALL: [Self; 7] = [
        Self::Requests,
        Self::Bytes,
        Self::Misses,
        Self::OriginTime,
        Self::Errors,
        Self::Clients,
        Self::UserAgents,
    ];
}

/// A row of a top list. A busy edge samples requests, so its values are estimates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopRow {
    /// Host and path without the query (`shop.example/cart`), an address, or a user agent.
    pub name: String,
    /// The amount.
    pub value: u64,
    /// By how much `value` may be too high because the table was full.
    pub error: u64,
}

/// The requests of one minute.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Minute {
    /// Its start, in seconds since 1970.
    pub at: u64,
    /// The counts.
    pub totals: Totals,
}

/// The query of `GET /v1/traffic/tail`. The edge records lines only while it is polled: send
/// [`TailPage::next`] as `from` at least every five seconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TailFilter {
    /// The position of the first line wanted. Absent: from now on.
    pub from: Option<u64>,
    /// The name of a site.
    pub site: Option<String>,
    /// An outcome, as in the label `outcome`: `hit`, `uri-miss`.
    pub outcome: Option<String>,
    /// The name of a [`Cause`].
    pub cause: Option<String>,
    /// A status such as `404`, or a class such as `5xx`.
    pub status: Option<String>,
    /// A prefix of the path.
    pub path: Option<String>,
    /// A client address.
    pub client: Option<String>,
}

/// The lines since the last poll. The edge answers at once.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TailPage {
    /// The matching lines, oldest first.
    pub lines: Vec<TailLine>,
    /// The position to ask for next.
    pub next: u64,
    /// Matching lines that were overwritten before this poll.
    pub lost: u64,
}

/// One request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct TailLine {
    /// When it ended, in milliseconds since 1970.
    pub at_ms: u64,
    /// The name of the site.
    pub site: String,
    /// The client address.
    pub client: String,
    /// The method.
    pub method: String,
    /// Host, path and the names of the parameters: `shop.example/search?q&page`.
    pub url: String,
    /// The status of the response.
    pub status: u16,
    /// The outcome, as in the label `outcome`.
    pub outcome: String,
    /// Why it was not a hit.
    pub cause: Option<Cause>,
    /// Body bytes sent.
    pub bytes: u64,
    /// The time that it took, in microseconds.
    pub micros: u64,
}
