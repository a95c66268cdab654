//! What all edges would serve if the origins failed now, for the console and `meridian outage`.
//!
//! - [`survey`] queries the edges, owners and shields · [`report`] adds up the verdicts · [`advice`]
//!   describes the failures and their fixes · `steering` assigns URLs to the edges of a region
//! - [`tiers`] combines the verdicts of the edges that one request passes · [`hosts`] finds those
//!   that nobody visits
//!
//! # Invariants
//! - An unknown result never counts as served, and is reported as unknown. An edge with any failed call is omitted and listed
//!   as unreachable.
//!
//! Text in a report comes from clients and origins: escape it before showing it.

pub mod advice;
pub mod hosts;
pub mod report;
pub(crate) mod steering;
pub mod survey;
#[cfg(test)]
mod tests;
pub mod tiers;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_control_wire::EdgeView;
use meridian_control_wire::outage::{Fix, OutageQuery, OutageVerdicts, Reason};
use meridian_control_wire::steering::QueryPolicies;
use meridian_control_wire::traffic::EdgeTraffic;
use schemars::JsonSchema;
use serde::Serialize;

use crate::client::Client;
use crate::edges::Unreachable;

/// The timeout of one query, for which an edge may read a thousand responses from its disk.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// The admin listener of an edge. Errors are messages for the user.
pub trait EdgeApi: Clone + Send + Sync + 'static {
    /// `GET target`, which is `/v1/traffic` with a query.
    fn get_traffic(&self, target: &str)
    -> impl Future<Output = Result<EdgeTraffic, String>> + Send;

    /// `GET /v1/query-policies`.
    fn get_policies(&self) -> impl Future<Output = Result<QueryPolicies, String>> + Send;

    /// `POST /v1/outage`.
    fn post_query(
        &self,
        query: &OutageQuery,
    ) -> impl Future<Output = Result<OutageVerdicts, String>> + Send;
}

impl EdgeApi for Client {
    async fn get_traffic(&self, target: &str) -> Result<EdgeTraffic, String> {
        self.get(target).await.map_err(|error| error.to_string())
    }

    async fn get_policies(&self) -> Result<QueryPolicies, String> {
        self.get("/v1/query-policies").await.map_err(|error| error.to_string())
    }

    async fn post_query(&self, query: &OutageQuery) -> Result<OutageVerdicts, String> {
        let client = self.clone().with_timeout(QUERY_TIMEOUT);
        client.post("/v1/outage", query).await.map_err(|error| error.to_string())
    }
}

/// Options of an outage report.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The site of all URLs. Default: the site of each URL's host.
    pub site: Option<String>,
    /// The URLs to check in every region. Default: the top list of each edge.
    pub urls: Option<UrlList>,
    /// Request headers, each as `Name: value`.
    pub headers: Vec<String>,
    /// `urls` are from a recorded visit, which has the assets of its pages, but no cookies.
    pub is_visit: bool,
    /// The length of the outage in seconds. A URL survives if it is still served at the end.
    pub after_seconds: u64,
    /// The options with which a command reaches these edges, quoted and each after a space.
    pub flags: String,
    /// The sitemap that `urls` are from.
    pub sitemap: Option<String>,
    /// Whether to fill [`Report::urls`].
    pub lists_urls: bool,
    /// Whether to leave [`PageSummary::list`] empty.
    pub omits_pages: bool,
    /// The control plane's view of the edges. One that is not listed is assumed to get clients.
    pub registry: Vec<EdgeView>,
}

/// URLs with their weights.
#[derive(Debug, Clone, Default)]
pub struct UrlList {
    /// The URLs, most requested first.
    pub urls: Vec<WeightedUrl>,
    /// All requests, including those for other URLs.
    pub requests: u64,
}

/// A URL or a path with its weight.
#[derive(Debug, Clone)]
pub struct WeightedUrl {
    /// The URL.
    pub url: String,
    /// The number of requests for the URL.
    pub requests: u64,
    /// The number of those requests that missed the cache, if the URL is from a top list.
    pub misses: u64,
    /// The number of those requests that failed, likewise.
    pub errors: u64,
}

/// What the edges would answer if the origins failed now. Shares refer to the checked requests.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "OutageReport")]
pub struct Report {
    /// The site; `null` for all sites.
    pub site: Option<String>,
    /// For how many seconds a URL must be answered to survive.
    pub after_seconds: u64,
    /// The number of edges that answered.
    pub edges: usize,
    /// The edges that did not. They are missing from the report.
    pub unreachable: Vec<Unreachable>,
    /// Shields and owners of URLs that were not queried. More may survive than is reported.
    pub unchecked_shields: Vec<String>,
    /// A sentence for each scheme and host of the given URLs that no visitor has used.
    pub unvisited_hosts: Vec<String>,
    /// The drained edges. Their requests are checked at the edges that now get them.
    pub drained_edges: Vec<String>,
    /// The number of different URLs. In a top list, each set of parameter names counts as one.
    pub checked_urls: usize,
    /// Their share of all requests.
    pub coverage: f64,
    /// The share that survives in all regions together; `null` without URLs.
    pub share: Option<f64>,
    /// The share whose result is unknown. It is not part of `share`.
    pub unknown: f64,
    /// The same for HTML pages only.
    pub pages: PageSummary,
    /// The sites with an origin that is already failing.
    pub sites_in_outage: BTreeSet<String>,
    /// The headers that select surviving responses, among `accept`, `accept-language` and `user-agent`.
    /// Clients with a value that is not cached get less than is reported.
    pub varies_by: BTreeSet<String>,
    /// The regions, by name.
    pub regions: Vec<RegionRow>,
    /// What does not survive or is unknown, largest share first.
    pub failures: Vec<Failure>,
    /// Pages that survive without a style or script. Each edge checks its 200 heaviest pages.
    pub incomplete_pages: Vec<IncompletePage>,
    /// The command that seeds their missing files, or else gets advice on one.
    #[serde(skip)]
    pub asset_command: Option<String>,
    /// Each URL in each region, or at each edge whose top list has it.
    /// Only `meridian outage --json` and the console's parameter `url` fill it.
    pub urls: Vec<UrlRow>,
}

/// The HTML pages among the checked URLs, whether or not their assets survive.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "OutagePages")]
pub struct PageSummary {
    /// Their number.
    pub checked: usize,
    /// Those that survive at every edge that has checked them.
    pub surviving: usize,
    /// The share of their requests that survives; `null` without pages.
    pub share: Option<f64>,
    /// The regions, with shares of the requests for pages.
    pub regions: Vec<RegionRow>,
    /// Each of them, by URL.
    pub list: Vec<PageRow>,
}

/// One page at all edges that have checked it.
#[derive(Debug, Clone, Serialize, JsonSchema)]
#[schemars(rename = "OutagePage")]
pub struct PageRow {
    /// Its URL.
    pub url: String,
    /// Whether it survives at all of them.
    pub survives: bool,
    /// It is not known to survive, but not known to fail either.
    pub is_unknown: bool,
    /// The regions in which it does not survive.
    pub regions: BTreeSet<String>,
    /// Why not. If the regions differ, it has a sentence for each.
    pub summary: Option<String>,
}

/// The shares that one region answers; `null` if it has no requests.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "OutageRegion")]
pub struct RegionRow {
    /// Its name.
    pub region: String,
    /// After `after_seconds`.
    pub share: Option<f64>,
    /// When the outage begins.
    pub now: Option<f64>,
    /// After an hour.
    pub after_1h: Option<f64>,
    /// After a day.
    pub after_1d: Option<f64>,
    /// The share whose result is unknown. It is not part of the others.
    pub unknown: Option<f64>,
}

/// URLs of one site that fail for the same reason.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "OutageFailure")]
pub struct Failure {
    /// The site; `null` if no site has these URLs.
    pub site: Option<String>,
    /// The reason, such as `not-cached` or `must-revalidate`.
    #[schemars(with = "String")]
    pub reason: Reason,
    /// Whether these requests may also be served.
    pub is_unknown: bool,
    /// The reason in one sentence, then its fix.
    pub summary: String,
    /// Their share of the requests of all regions.
    pub share: f64,
    /// Their share of the requests for pages.
    pub page_share: f64,
    /// The regions in which some of them fail.
    pub regions: Vec<String>,
    /// The number of URLs.
    pub url_count: usize,
    /// The heaviest of them. URLs from a top list have only the names of their parameters.
    pub examples: Vec<String>,
    /// The kind of fix.
    pub fix: Option<Fix>,
    /// A shell command for the fix `seed`; during an outage, also TOML for the end of the site file.
    /// Several failures may have the same TOML, which must be added only once.
    pub advice: Option<String>,
    /// The advice takes effect only once the URLs are fetched again, so it cannot help in an outage.
    pub needs_origin: bool,
    /// The fix is a rule that `meridian tune` writes.
    pub needs_tune: bool,
    /// The command that keeps copies of these pages for an outage, if that would help.
    pub copy_command: Option<String>,
}

/// A page that survives without some of its styles or scripts.
#[derive(Debug, Serialize, JsonSchema)]
pub struct IncompletePage {
    /// The page.
    pub url: String,
    /// The regions in which it is incomplete.
    pub regions: BTreeSet<String>,
    /// The URL of each missing style or script, with the reason.
    #[schemars(with = "BTreeMap<String, String>")]
    pub missing: BTreeMap<String, Reason>,
}

/// One URL at one edge.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "OutageUrl")]
pub struct UrlRow {
    /// The URL.
    pub url: String,
    /// The region of the edge.
    pub region: String,
    /// The name of the edge.
    pub edge: String,
    /// Whether it is answered after `after_seconds`.
    pub survives: bool,
    /// Whether it counts as a page.
    pub is_page: bool,
    /// `fresh`, `stale`, `last-resort`, `rule`, `owner`, `shield` or `sibling`, or else why it fails.
    #[schemars(with = "String")]
    pub reason: Reason,
}
