//! `GET /v1/explain` of an edge: what it has cached for a URL, and what the next request gets.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::outage::Verdict;

/// How an edge handles one URL.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The name of the edge.
    pub edge: String,
    /// The URL as requested.
    pub url: String,
    /// The site for its host.
    pub site: String,
    /// Where a rule redirects such a request; nothing else applies then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirected_to: Option<String>,
    /// The path after a rewrite. The key, origins and cached responses are those of this path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewritten_to: Option<String>,
    /// The cache key.
    pub key: String,
    /// The site's rules that match such a request, in the order in which they apply.
    pub rules: Vec<MatchingRule>,
    /// The function that handles such a request; absent if there is none. `key`, `stored` and
    /// `next` then describe the first URL that it fetched last time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<ExplainedFunction>,
    /// Every cached variant, the newest last. If none is in memory, those on disk.
    pub stored: Vec<StoredVariant>,
    /// What the disk of the edge has for the key; absent if it has nothing that may be used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskEntryInfo>,
    /// Whether its fetches are not collapsed, as earlier responses could not be shared.
    pub kept_apart: bool,
    /// Why the last response was not cached, if the edge remembers it.
    pub not_stored: Option<NotStored>,
    /// The edge of the region cache that owns the URL, which may be this one. Absent without a
    /// region cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Where the edge would fetch it from, the first choice first.
    pub origins: Vec<ExplainedOrigin>,
    /// What the edge knows about purges.
    pub purges: ExplainedPurges,
    /// What the next such request gets.
    pub next: NextRequest,
    /// What it gets from this edge alone if the origins are unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Verdict>,
}

/// The function of a site, for one URL.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedFunction {
    /// The version that most clients get. `null`: its code has not arrived yet.
    pub version: Option<String>,
    /// The URLs that it has fetched for the last such request. `null`: the edge does not know of one.
    pub fetched: Option<Vec<String>>,
}

/// Variants on disk.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OnDisk")]
pub struct DiskEntryInfo {
    /// The number of the file that has them.
    pub segment: u32,
    /// Number of purges that were known when they were written: only later ones apply.
    pub stamp: u64,
    /// Their number.
    pub variants: usize,
    /// The age of the newest one.
    pub age_seconds: u64,
    /// Whether the next request is answered from memory, without the disk.
    pub in_memory: bool,
}

/// The effect of a rule that keeps clients apart for their URL, but not for the rewritten one.
pub const INHERITED_BYPASS: &str = "bypass after the rewrite";

/// A rule of the site that matches the request.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct MatchingRule {
    /// Its name.
    pub name: String,
    /// Whether the rule also has conditions on the response.
    pub asks_response: bool,
    /// What it changes.
    pub does: Vec<String>,
}

/// The rules under which a response was cached.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AppliedRules {
    /// Their names.
    pub names: Vec<String>,
    /// Whether the site still has the same rules. A cached response keeps its rules until it is
    /// fetched or validated again.
    pub current: bool,
}

/// A response that was not cached.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NotStored {
    /// As `detail` in `Cache-Status`.
    pub reason: String,
    /// For `no-store` and `private`: the header that has this directive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// Time since that response.
    pub seconds_ago: u64,
}

/// One cached response.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct StoredVariant {
    /// Its status.
    pub status: u16,
    /// The length of its body.
    pub body_bytes: u64,
    /// How much of the body is cached: less if only parts are, none if slices are.
    pub held_bytes: u64,
    /// The cached ranges, if the body is incomplete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<String>,
    /// The size of its slices, which are cached separately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slice_bytes: Option<u64>,
    /// The lengths of its encoded bodies, by content coding.
    pub coded_bytes: BTreeMap<String, u64>,
    /// The memory that it takes.
    pub memory_bytes: u32,
    /// Whether this request selects it.
    pub selected: bool,
    /// Its `Vary`.
    pub vary: String,
    /// RFC 9111 §4.2: fresh while `age` is below `lifetime`.
    pub fresh: bool,
    /// Its TTL: how long it is fresh in total.
    pub lifetime_seconds: u64,
    /// Source of the TTL.
    pub lifetime_from: String,
    /// The rules that were applied; `null` if there were none.
    pub rules: Option<AppliedRules>,
    /// Its age.
    pub age_seconds: u64,
    /// Its age on arrival.
    pub initial_age_seconds: u64,
    /// The remaining TTL; negative if it is stale.
    pub ttl_seconds: i64,
    /// The time of its arrival less its `Date`.
    pub apparent_age_seconds: u64,
    /// How far the clock of the origin is behind. This part of the apparent age is ignored.
    pub clock_behind_seconds: u64,
    /// Time since its arrival: the age is this plus the initial age.
    pub resident_seconds: u64,
    /// `no-cache`: validated before each use.
    pub no_cache: bool,
    /// How long it may be served stale during a background fetch.
    pub stale_while_revalidate_seconds: u64,
    /// How long it may be served stale instead of an error.
    pub stale_if_error_seconds: u64,
    /// How much longer it may be served during a background fetch; 0 if it may not.
    pub stale_while_revalidate_ends_in_seconds: u64,
    /// The same instead of an error.
    pub stale_if_error_ends_in_seconds: u64,
    /// For how much longer it is served as a last-resort copy.
    #[serde(default)]
    pub last_resort_ends_in_seconds: u64,
    /// The same while no origin can be reached.
    pub stale_if_disconnected_ends_in_seconds: u64,
    /// The time of its arrival, since 1970.
    pub arrived_unix_seconds: u64,
    /// Its `ETag`.
    pub etag: Option<String>,
    /// Its `Last-Modified`.
    pub last_modified: Option<String>,
    /// Its `Cache-Control`.
    pub cache_control: Option<String>,
    /// Its tags, by which purges can select it.
    pub tags: Vec<String>,
    /// Values of `Surrogate-Key` and `Cache-Tag` that are not valid tags.
    pub refused_tags: Vec<RejectedTag>,
    /// `current`, `outdated` (softly purged) or `purged`.
    pub standing: String,
    /// The origin has refused it since it was cached, so it is not served until the origin confirms it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub withdrawn: bool,
    /// A seed has kept it for an outage, so no request selects it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_outage_copy: bool,
    /// Number of purges that the edge had applied when it fetched this: only later ones apply.
    pub stamp: u64,
    /// Selectors that match it, and the newest purges that used them.
    pub selectors: Vec<MatchingSelector>,
}

/// An invalid tag from the origin.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RefusedTag")]
pub struct RejectedTag {
    /// Its beginning.
    pub value: String,
    /// `too-long` or `control-character`.
    pub reason: String,
    /// The rule that it breaks.
    pub detail: String,
}

/// A selector that matches a cached response.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct MatchingSelector {
    /// In the format of the control API, with the site's name instead of a host; or
    /// `{"group":...}`, which only the origin can use.
    pub selector: Value,
    /// The entry is about the purges with this selector that keep immutable responses.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub except_immutable: bool,
    /// The newest hard purge with it that the edge remembers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hard: Option<AppliedPurge>,
    /// The newest soft one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub soft: Option<AppliedPurge>,
    /// Effect on the cached response: `purged`, `outdated`, or `kept` because it is immutable; absent if
    /// there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<String>,
}

/// A purge that the edge has applied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct AppliedPurge {
    /// Its number at this edge.
    pub epoch: u64,
    /// Its id in the control plane, if the edge remembers it.
    pub id: Option<String>,
}

/// What the edge knows of purges.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KnownPurges")]
pub struct ExplainedPurges {
    /// The number of the newest one.
    pub epoch: u64,
    /// Every purge acknowledged longer ago than this is applied. `null` if unknown.
    pub staleness_seconds: Option<f64>,
    /// How the route handles missing purges; `null` without a control plane.
    pub control: Option<ControlLoss>,
}

/// How a route handles possibly missing purges.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ControlLoss {
    /// `serve_stale`, `revalidate` or `fail_closed`.
    pub loss: String,
    /// The staleness above which it does so.
    pub max_lag_seconds: f64,
    /// Remaining time of the lease, without which a `fail_closed` route uses no cached response;
    /// `null` if there is none.
    pub lease_seconds: Option<f64>,
    /// Whether the limit is exceeded now.
    pub lagging: bool,
    /// The site was just added, and waits until the control plane knows about it.
    pub held: bool,
}

/// An origin, or another edge in its place.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedOrigin {
    /// Its name.
    pub name: String,
    /// Another edge of this CDN, in place of an origin.
    pub shield: bool,
    /// `host:port`.
    pub address: String,
    /// Requests in flight.
    pub in_flight: u32,
    /// Requests that wait to be sent.
    pub waiting: u32,
    /// Maximum number of requests in flight.
    pub max_requests: u32,
    /// Maximum number of waiting requests.
    pub max_queue: u32,
    /// Open connections without a request.
    pub idle_connections: usize,
    /// Whether it is considered reachable.
    pub up: bool,
    /// Its breaker.
    pub breaker: ExplainedBreaker,
    /// Median and 99th percentile of the time to the first byte.
    pub latency_seconds: [Option<f64>; 2],
    /// Timeout for the first byte of the next response.
    pub first_byte_timeout_seconds: f64,
    /// Whether a failed request is retried.
    pub retries: bool,
}

/// The breaker of an origin, as it applies to this site.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedBreaker {
    /// `closed`, `ramping-up`, `open` or `half-open`.
    pub state: String,
    /// The operator's setting: `auto`, `open` or `closed`.
    pub set: String,
    /// Why the state last changed.
    pub reason: Option<String>,
    /// The time until its next probes.
    pub probes_in_seconds: Option<f64>,
    /// Quick error responses have opened it, so requests without an alternative still pass.
    #[serde(default)]
    pub passes_clients: bool,
    /// Whether requests of this site obey it.
    pub enabled: bool,
}

/// What the next such request gets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NextRequest {
    /// `hit`, `forward`, `unsatisfiable` or `redirect`.
    pub decision: String,
    /// Which of `stored` the request selects, counted from 0.
    pub variant: Option<usize>,
    /// Why it is forwarded (RFC 9211 §2.2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fwd: Option<String>,
    /// Whether the cached response is validated upstream.
    pub validates: bool,
    /// Whether it is refreshed after the client got its response.
    pub refreshes: bool,
    /// Whether a stale response may be served instead of an error.
    pub stale_may_stand_in: bool,
    /// Its credentials that are not in the cache key, such as `cookie sid` or `header x-api-key`. If
    /// it goes upstream, its response is then cached only with a stated TTL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub credentials: Vec<String>,
}
