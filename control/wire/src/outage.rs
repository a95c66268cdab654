//! What an edge would serve if its origins failed now, and rehearsals of such an outage.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The max number of URLs in one [`OutageQuery`].
pub const MAX_URLS: usize = 1_000;
/// The name of the request header and of the cookie that carry the signed token of a rehearsal.
pub const MARK: &str = "meridian-outage";
/// A path prefix on every site. Followed by a rehearsal token, it starts a rehearsal in a browser;
/// followed by [`STOP`], it ends the rehearsal.
pub const REHEARSAL_PATH: &str = "/.meridian/outage/";
/// See [`REHEARSAL_PATH`].
pub const STOP: &str = "stop";
/// The default and max duration of a rehearsal.
pub const MAX_REHEARSAL_SECONDS: u64 = 900;

/// How a URL is served in an outage, or why it is not.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    /// The edge has no copy, and its shield or the owner of the URL cannot be asked without revealing the query.
    AtShield,
    /// The request bypasses the cache.
    Bypass,
    /// The edge has lost the control plane, and fails closed.
    ControlLoss,
    /// The edge has seen only requests with cookies.
    Cookie,
    /// A rule on cookies gives the request a cache key that no seed fills.
    CookieRule,
    /// The last response was an error.
    ErrorStatus,
    /// The response was evicted.
    Evicted,
    /// The response is too old.
    Expired,
    /// The response is served at first, but not for long enough.
    Expires,
    /// A fresh response is served.
    Fresh,
    /// A function handles the request.
    Function,
    /// The URL is invalid.
    InvalidUrl,
    /// The URL is cached only for another `Accept-Language`.
    Language,
    /// A last-resort copy is served.
    LastResort,
    /// The method always needs the origin.
    Method,
    /// `must-revalidate` or `s-maxage` forbids a stale response.
    MustRevalidate,
    /// The URL is cached only for another `Accept` or `User-Agent`.
    Negotiation,
    /// The queries of a path rarely repeat, so the cached ones say little about the next.
    NewQueries,
    /// `no-cache` forbids a response without the origin.
    NoCache,
    /// All requests with this query had cookies.
    NoCopy,
    /// The response has no TTL.
    NoLifetime,
    /// The response has `no-store`.
    NoStore,
    /// The response must be revalidated, but has no validator.
    NoValidator,
    /// The edge has not fetched the URL.
    #[default]
    NotCached,
    /// The owner of the URL serves it.
    Owner,
    /// Only some ranges are cached.
    Partial,
    /// The response has `private`.
    Private,
    /// The response was purged.
    Purged,
    /// Only other queries are cached.
    Query,
    /// The origin redirects without a TTL.
    Redirect,
    /// The target of a redirect is not served.
    RedirectTarget,
    /// The edge answers without its cache or an origin.
    Rule,
    /// A rule answers with an error.
    RuleError,
    /// The response sets a cookie.
    SetCookie,
    /// A shield serves it.
    Shield,
    /// A sibling serves it.
    Sibling,
    /// A stale response is served.
    Stale,
    /// The status allows no copy.
    Status,
    /// The cache key has a parameter such as a click id, so that no copy fits the next visit.
    TrackingParameter,
    /// No site has the URL.
    UnknownSite,
    /// The result depends on a part of the requests that the edge has not recorded.
    Unrecorded,
    /// The URL is cached only for other headers or cookies.
    Variant,
    /// The origin has withdrawn the page.
    Withdrawn,
    /// Another `detail` of `Cache-Status` for a response that was not cached, or a reason of a later version.
    #[serde(untagged)]
    Other(String),
}

impl Reason {
    /// Whether the result is unknown, rather than a failure.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unrecorded | Self::NewQueries | Self::AtShield | Self::Function)
    }

    /// Whether the edge merely lacks a copy.
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::NotCached | Self::Evicted | Self::Purged)
    }
}

impl From<&str> for Reason {
    fn from(name: &str) -> Self {
        Self::deserialize(serde_json::Value::from(name)).unwrap_or_default() // any text is a reason
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// `POST /v1/outage`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OutageQuery {
    /// The site of all URLs. Default: the site of each URL's host.
    pub site: Option<String>,
    /// URLs or paths, at most 1000.
    pub urls: Vec<String>,
    /// Request headers, each as `Name: value`. Without any, the best cached variant is reported.
    pub headers: Vec<String>,
    /// The URLs are from the top list, and have lost their queries. One that is not cached is also
    /// looked up with any query, and verdicts have `parts`.
    pub any_query: bool,
    /// The client's cookies are not known, so a response for any value of `key_cookies` counts,
    /// unless it belongs to a session.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub any_cookie: bool,
    /// List the styles and scripts of cached pages.
    pub assets: bool,
}

/// The response to an [`OutageQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OutageVerdicts {
    /// In the order of the query.
    pub urls: Vec<Verdict>,
    /// Each scheme and host under which they were looked up. Empty with `any_query`, and if
    /// visitors have used too many hosts to record them.
    #[serde(default)]
    pub hosts: Vec<HostVisits>,
}

/// Whether the visitors of an edge use the cached responses of one scheme and host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HostVisits {
    /// Such as `https://shop.example`; `https://*` if all hosts of the site share their responses.
    pub address: String,
    /// Whether a visitor has used it since the edge started.
    pub is_visited: bool,
    /// Whether the configuration names it, so that visitors are to be expected.
    pub is_configured: bool,
    /// The scheme and host with the most requests for the same site, if it has had any.
    pub most_visited: Option<String>,
}

/// What a GET for one URL receives from this edge alone while the origins are unreachable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Verdict {
    /// As in the query.
    pub url: String,
    /// With `any_query`: the URL with the scheme and port of its latest request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full_url: Option<String>,
    /// The name of its site.
    pub site: Option<String>,
    /// Whether it is answered now.
    pub survives: bool,
    /// For how long it is answered: 0 if it fails, `null` if there is no end.
    pub seconds_left: Option<u64>,
    /// If it survives: `fresh`, `stale`, `last-resort` or `rule`. Otherwise why not, such as
    /// `not-cached`, `must-revalidate` or `private`.
    #[schemars(with = "String")]
    pub reason: Reason,
    /// What would make it survive, or survive longer.
    pub fix: Option<Fix>,
    /// What advice for `fix` must take into account.
    pub fix_detail: FixDetail,
    /// The origins of this URL are already failing at this edge.
    pub is_origin_down: bool,
    /// What decides between the copies of several edges.
    pub sharing: Sharing,
    /// The other edge of the region cache that owns the URL. The URL also survives if it does there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The shield that is tried next. The URL also survives if it does there.
    pub shield: Option<String>,
    /// With `any_query`: the verdict is that of the same path with a query.
    pub by_query: bool,
    /// It survives, and is an HTML page.
    pub is_page: bool,
    /// Whether it is an HTML page, even if it does not survive; `null` if the edge has seen no
    /// response for it.
    pub is_html: Option<bool>,
    /// Its content was never HTML, even if that of other queries of its path was.
    pub is_file: bool,
    /// Which of `accept`, `accept-language` and `user-agent` select the response that survives.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub varies_by: Vec<String>,
    /// It redirects to this URL of the same site, in the form of `url`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// With `assets`: the styles and scripts that the page loads from its own host, in the form of `url`.
    pub assets: Vec<String>,
    /// With `any_query`: the requests for this path that had a query or cookies, or did not use the
    /// cache. The verdict itself is for the other requests.
    pub parts: Vec<Part>,
}

/// What advice for a [`Fix`] must take into account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FixDetail {
    /// The fix applies to a response that is already cached, so it works without the origin.
    pub is_immediate: bool,
    /// Without a fix: a seed would make a copy, but only after a purge of the fresh response.
    pub needs_purge: bool,
    /// How long ago the cached response expired. `last_resort` counts from then.
    pub expired_seconds: u64,
    /// The highest `last_resort` of the site, which a new rule must not lower.
    pub last_resort_seconds: u64,
    /// The lowest `last_resort` outside the site's preset, which a new rule must not override.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_last_resort_seconds: Option<u64>,
    /// The rule that gives the URL its `last_resort`, unless it is from a preset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// The path that a cache rule must match, if a rewrite or a function changes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// How the copies of a URL pass between edges. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "VerdictSharing")]
pub struct Sharing {
    /// The edges in whose caches this one searches after a failure. Empty if it has a response.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<String>,
    /// Whether a sibling may get this edge's response.
    pub may_move: bool,
    /// For how much longer that response is served without a request to another edge.
    pub fresh_seconds: u64,
    /// When it was cached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cached_at: Option<u64>,
    /// When the origin withdrew the page. Edges that fetch from this one drop their older copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub withdrawn_at: Option<u64>,
    /// When the page was last withdrawn or invalidated. This edge refuses older copies of siblings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub invalidated_at: Option<u64>,
}

/// Requests for one path that are answered alike.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "VerdictPart")]
pub struct Part {
    /// Their number.
    pub requests: u64,
    /// The names of their parameters, such as `?q&page`; empty without a query.
    pub query: String,
    /// For how long they are answered: 0 if they fail or that is unknown, `null` if there is no end.
    pub seconds_left: Option<u64>,
    /// As in a verdict.
    #[schemars(with = "String")]
    pub reason: Reason,
    /// As in a verdict.
    pub fix: Option<Fix>,
    /// As in a verdict.
    pub fix_detail: FixDetail,
    /// As in the `sharing` of a verdict.
    pub may_move: bool,
    /// Whether their verdict has a `location`.
    pub is_redirect: bool,
    /// They are not page views: their content was never HTML, or they are like purges and preflight
    /// requests, which the edge answers itself.
    pub is_file: bool,
}

impl Part {
    /// `requests` that get `verdict`.
    pub fn new(requests: u64, verdict: &Verdict) -> Self {
        let seconds_left = if verdict.survives { verdict.seconds_left } else { Some(0) };
        Self {
            requests,
            query: String::new(),
            seconds_left,
            reason: verdict.reason.clone(),
            fix: verdict.fix,
            fix_detail: verdict.fix_detail.clone(),
            may_move: verdict.sharing.may_move,
            is_redirect: verdict.location.is_some(),
            is_file: verdict.is_file,
        }
    }

    /// `requests` that fail for `reason`, or whose result is unknown.
    pub fn unserved(requests: u64, reason: Reason) -> Self {
        Self { requests, seconds_left: Some(0), reason, ..Self::default() }
    }

    /// Replaces the result, and keeps what describes the requests.
    pub fn mark_unserved(&mut self, reason: Reason) {
        let query = std::mem::take(&mut self.query);
        *self = Self { query, is_file: self.is_file, ..Self::unserved(self.requests, reason) };
    }

    /// Whether the requests are still served when the outage has lasted `seconds`.
    pub fn survives_after(&self, seconds: u64) -> bool {
        self.seconds_left.is_none_or(|left| left > seconds)
    }
}

impl Verdict {
    /// Whether the URL is still served when the outage has lasted `seconds`.
    pub fn survives_after(&self, seconds: u64) -> bool {
        self.survives && self.seconds_left.is_none_or(|left| left > seconds)
    }
}

/// What an operator can do for a URL.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Fix {
    /// Set `last_resort` in a rule, or raise it.
    LastResort,
    /// Seed it, or request it once without cookies and `Accept-Encoding`.
    Seed,
    /// Set `set_cookie = "strip"` in a rule, if the page is the same for all clients.
    StripCookie,
}

/// `POST /v1/rehearsals`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RehearsalOrder")]
pub struct RehearsalRequest {
    /// A URL of the site, or a path of the default site.
    pub url: String,
    /// How long the mark is valid. Default and max: 900.
    pub seconds: Option<u64>,
}

/// Requests with this mark are answered as if the site's origins were unreachable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rehearsal {
    /// The name of the site.
    pub site: String,
    /// The value for the header or cookie `meridian-outage`.
    pub mark: String,
    /// The path at the site that sets the cookie and redirects to the ordered URL.
    pub path: String,
    /// When the mark expires, in seconds since 1970.
    pub expires: u64,
    /// Whether all edges with the same `shield.secret_file` accept it. Otherwise only this edge does.
    pub is_shared: bool,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Reason;

    #[test]
    fn a_reason_keeps_its_name_whether_or_not_it_is_known() {
        for (name, want) in
            [("not-cached", Reason::NotCached), ("max-body", Reason::Other("max-body".to_owned()))]
        {
            assert_eq!(Reason::from(name), want);
            assert_eq!((json!(want), want.to_string()), (json!(name), name.to_owned()));
        }
    }
}
