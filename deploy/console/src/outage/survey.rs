//! Collects the verdicts of all edges: for their URLs, then for the assets of their pages.
//!
//! Nested vectors have one inner vector per edge, which is empty once a call to that edge has
//! failed.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use meridian_control_wire::outage::{MAX_URLS, OutageQuery, Verdict};
use meridian_control_wire::traffic::{EdgeTraffic, TopList};
use meridian_edge_url::key_targets::KeyTargets;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::task::JoinSet;

use crate::outage::steering::{UrlKeys, split_assets, split_urls};
use crate::outage::{Edge, EdgeApi, Options, UrlList, WeightedUrl};
use crate::traffic::Unreachable;

/// Rows of each edge's top list.
const MAX_TOP_ROWS: usize = 4_096;

/// Pages per edge whose assets are checked: the edge must decompress and parse each.
const MAX_PAGES: usize = 200;

/// Max bytes of URLs per query, so that long URLs fit into its body.
const MAX_QUERY_BYTES: usize = 256 << 10;

/// The reason of a URL that survives only because its owner has it.
const OWNER: &str = "owner";

/// The results from all edges.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) edges: Vec<EdgeFindings>,
    pub(super) unreachable: Vec<Unreachable>,
    pub(super) unchecked_shields: BTreeSet<String>,
}

/// The verdicts of one edge, combined with those of owners and shields.
#[derive(Debug)]
pub(super) struct EdgeFindings {
    pub(super) name: String,
    pub(super) region: String,
    pub(super) list: UrlList,
    /// One verdict per URL, in the order of `list`.
    pub(super) verdicts: Vec<Verdict>,
    /// The most requested pages that survive, with their assets.
    pub(super) pages: Vec<Verdict>,
    /// Verdicts for the assets that this edge serves, out of those that the pages of its region
    /// use.
    pub(super) assets: Vec<Verdict>,
}

struct Survey<'e, A> {
    edges: &'e [Edge<A>],
    /// The errors of failed edges, by index into `edges`.
    errors: BTreeMap<usize, String>,
    unchecked_shields: BTreeSet<String>,
}

pub(super) async fn survey_edges<A: EdgeApi>(edges: &[Edge<A>], options: &Options) -> Findings {
    let mut survey = Survey { edges, errors: BTreeMap::new(), unchecked_shields: BTreeSet::new() };
    let site = options.site.clone();
    let headers = options.headers.clone();
    let any_query = options.urls.is_none();
    let query = OutageQuery { site, headers, any_query, ..OutageQuery::default() };
    // Even without rows, this finds an unknown site, and dead edges that get none of the URLs.
    let rows = if any_query { MAX_TOP_ROWS } else { 0 };
    let top_lists = survey.fetch_top_lists(options.site.as_deref(), rows).await;
    let keys = UrlKeys { targets: survey.fetch_key_targets().await, site: options.site.as_deref() };
    let lists = options.urls.as_ref().map_or(top_lists, |list| split_urls(edges, list, &keys));
    let urls = lists.iter().map(|list| list.urls.iter().map(|entry| entry.url.clone()).collect());
    let verdicts = survey.judge_urls(urls.collect(), &query).await;
    let urls = verdicts.iter().map(|all| list_pages(all, options.after_seconds)).collect();
    let pages = survey.judge_urls(urls, &OutageQuery { assets: true, ..query.clone() }).await;
    let assets = survey.judge_urls(split_assets(edges, &pages, &keys), &query).await;

    let mut findings =
        Findings { unchecked_shields: survey.unchecked_shields, ..Findings::default() };
    let results = lists.into_iter().zip(verdicts).zip(pages.into_iter().zip(assets));
    for ((index, edge), ((list, verdicts), (pages, assets))) in
        edges.iter().enumerate().zip(results)
    {
        let name = edge.name.clone();
        let region = edge.region.clone();
        match survey.errors.remove(&index) {
            Some(error) => findings.unreachable.push(Unreachable { edge: name, error }),
            None => {
                findings.edges.push(EdgeFindings { name, region, list, verdicts, pages, assets })
            }
        }
    }
    findings
}

impl<A: EdgeApi> Survey<'_, A> {
    /// Runs one call for each edge concurrently. Skips failed edges, so each times out only once.
    async fn run_calls<T: Default + Send + 'static>(
        &mut self,
        calls: Vec<impl Future<Output = Result<T, String>> + Send + 'static>,
    ) -> Vec<T> {
        let mut tasks = JoinSet::new();
        for (index, call) in calls.into_iter().enumerate() {
            if !self.errors.contains_key(&index) {
                tasks.spawn(async move { (index, call.await) });
            }
        }
        let mut results = BTreeMap::from_iter(tasks.join_all().await);
        let take_result = |index| match results.remove(&index) {
            Some(Ok(result)) => result,
            Some(Err(error)) => {
                self.errors.insert(index, error);
                T::default()
            }
            None => T::default(),
        };
        (0..self.edges.len()).map(take_result).collect()
    }

    async fn fetch_top_lists(&mut self, site: Option<&str>, rows: usize) -> Vec<UrlList> {
        let site =
            site.map(|site| format!("&site={}", utf8_percent_encode(site, NON_ALPHANUMERIC)));
        let target = format!("/v1/traffic?top={rows}&minutes=0{}", site.unwrap_or_default());
        let calls = self.edges.iter().map(|edge| {
            let api = edge.api.clone();
            let target = target.clone();
            async move { Ok(read_top_list(&api.get_traffic(&target).await?)) }
        });
        self.run_calls(calls.collect()).await
    }

    /// The query policies of the first edge that reports them. Older edges do not, and then front
    /// doors also hash the whole query.
    async fn fetch_key_targets(&self) -> KeyTargets {
        for (index, edge) in self.edges.iter().enumerate() {
            if !self.errors.contains_key(&index)
                && let Ok(policies) = edge.api.get_policies().await
            {
                return KeyTargets::new(policies);
            }
        }
        KeyTargets::default()
    }

    async fn query_edges(
        &mut self,
        urls: Vec<Vec<String>>,
        query: &OutageQuery,
    ) -> Vec<Vec<Verdict>> {
        let calls = self.edges.iter().zip(urls);
        let calls = calls.map(|(edge, urls)| query_edge(edge.api.clone(), urls, query.clone()));
        self.run_calls(calls.collect()).await
    }

    /// The verdicts of each edge for its `urls`. The verdict of a URL's owner or shield replaces the
    /// edge's if it is better.
    async fn judge_urls(
        &mut self,
        urls: Vec<Vec<String>>,
        query: &OutageQuery,
    ) -> Vec<Vec<Verdict>> {
        let mut verdicts = self.query_edges(urls, query).await;
        let mut by_upstream = BTreeMap::<&str, BTreeSet<&str>>::new();
        for verdict in verdicts.iter().flatten() {
            for upstream in verdict.owner.iter().chain(&verdict.shield) {
                by_upstream.entry(upstream).or_default().insert(&verdict.url);
            }
        }
        // These are usually among the edges, and have already reported on many of these URLs.
        let mut known = Vec::<Vec<Verdict>>::new();
        let mut urls = Vec::new();
        for (edge, own) in self.edges.iter().zip(&verdicts) {
            let mut rest = by_upstream.remove(edge.name.as_str()).unwrap_or_default();
            known.push(
                own.iter().filter(|entry| rest.remove(entry.url.as_str())).cloned().collect(),
            );
            urls.push(rest.into_iter().map(str::to_owned).collect());
        }
        self.unchecked_shields.extend(by_upstream.into_keys().map(str::to_owned));
        let more = self.query_edges(urls, query).await;
        let mut upstreams = BTreeMap::<&str, BTreeMap<&str, &Verdict>>::new();
        for (edge, (known, more)) in self.edges.iter().zip(known.iter().zip(&more)) {
            upstreams.insert(
                &edge.name,
                known.iter().chain(more).map(|entry| (&*entry.url, entry)).collect(),
            );
        }
        for verdict in verdicts.iter_mut().flatten() {
            let find =
                |name: Option<&str>| upstreams.get(name?)?.get(verdict.url.as_str()).copied();
            let at_owner = find(verdict.owner.as_deref());
            let at_shield = find(verdict.shield.as_deref());
            for (tier, upstream) in [(OWNER, at_owner), ("shield", at_shield)] {
                if let Some(upstream) = upstream {
                    apply_upstream(verdict, upstream, tier);
                }
            }
        }
        verdicts
    }
}

/// Fetches an edge's verdicts for `urls` in batches. Sends one batch at a time, as the edge is also
/// serving clients.
async fn query_edge(
    api: impl EdgeApi,
    urls: Vec<String>,
    mut query: OutageQuery,
) -> Result<Vec<Verdict>, String> {
    let mut verdicts = Vec::new();
    let mut bytes = 0;
    let count = urls.len();
    for (url, number) in urls.into_iter().zip(1..) {
        bytes += url.len();
        query.urls.push(url);
        if number == count || query.urls.len() == MAX_URLS || bytes >= MAX_QUERY_BYTES {
            verdicts.append(&mut api.post_query(&query).await?.urls);
            if verdicts.len() != number {
                return Err(format!("it sent {} verdicts for {number} URLs", verdicts.len()));
            }
            query.urls.clear();
            bytes = 0;
        }
    }
    Ok(verdicts)
}

/// Converts an edge's top list to weighted URLs. Subtracts each row's error bound, as a rare URL
/// may have inherited a large count from an evicted row.
fn read_top_list(traffic: &EdgeTraffic) -> UrlList {
    let list_rows = |list| traffic.top.get(&list).into_iter().flatten();
    let misses: BTreeMap<&str, u64> =
        list_rows(TopList::Misses).map(|row| (&*row.name, row.value)).collect();
    let rows = list_rows(TopList::Requests).filter(|row| row.value > row.error);
    let urls = rows.map(|row| {
        let scheme = if row.name.starts_with('/') { "" } else { "http://" };
        WeightedUrl {
            url: format!("{scheme}{}", row.name),
            requests: row.value - row.error,
            misses: misses.get(&*row.name).copied().unwrap_or_default(),
        }
    });
    UrlList { urls: urls.collect(), requests: traffic.totals.requests }
}

/// Combines an edge's verdict with that of the owner or shield, which `tier` names.
fn apply_upstream(own: &mut Verdict, upstream: &Verdict, tier: &str) {
    // These requests may never reach the other edge's cache.
    if matches!(&*own.reason, "control-loss" | "function" | "bypass") {
        return;
    }
    let rank = |entry: &Verdict| {
        entry.survives.then_some((!entry.by_query, entry.seconds_left.unwrap_or(u64::MAX)))
    };
    if rank(upstream) > rank(own) {
        let reason = if own.survives { own.reason.clone() } else { tier.to_owned() };
        *own = Verdict { reason, parts: take(&mut own.parts), ..upstream.clone() };
    } else if own.reason == "not-cached" || tier == OWNER && !own.survives {
        // Its verdict may explain why seeding would not help. Only the owner tries to cache a URL.
        *own = Verdict { parts: take(&mut own.parts), ..upstream.clone() };
    }
}

fn list_pages(verdicts: &[Verdict], after_seconds: u64) -> Vec<String> {
    let pages =
        verdicts.iter().filter(|entry| entry.is_page && entry.survives_after(after_seconds));
    pages.take(MAX_PAGES).map(|page| page.url.clone()).collect()
}
