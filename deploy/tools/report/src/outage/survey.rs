//! Collects the verdicts of all edges: for their URLs, then for the assets of their pages.
//!
//! Nested vectors have one inner vector per edge, which is empty once a call to that edge has
//! failed.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use meridian_control_wire::outage::{MAX_URLS, OutageQuery, Part, Reason, Verdict};
use meridian_control_wire::traffic::{EdgeTraffic, TopList};
use tokio::task::JoinSet;

use crate::client::encode_query;
use crate::edges::{Edge, Unreachable};
use crate::outage::hosts::describe_unvisited_hosts;
use crate::outage::steering::{Steering, select_edge, split_assets, split_urls};
use crate::outage::tiers::combine_verdicts;
use crate::outage::{EdgeApi, Options, UrlList, WeightedUrl};

/// Rows of each edge's top list.
const MAX_TOP_ROWS: usize = 4_096;

/// Pages per edge whose assets are checked: the edge must decompress and parse each.
const MAX_PAGES: usize = 200;

/// Max redirects in a row that are followed.
pub(super) const MAX_REDIRECTS: usize = 5;

/// Max bytes of URLs per query, so that long URLs fit into its body.
const MAX_QUERY_BYTES: usize = 256 << 10;

/// What edges have answered to one kind of query, by edge and URL.
type KnownVerdicts = BTreeMap<(String, String), Verdict>;

/// The results from all edges. They serve for an outage of any length.
#[derive(Debug, Default)]
pub struct Findings {
    pub(super) edges: Vec<EdgeFindings>,
    pub(super) unreachable: Vec<Unreachable>,
    pub(super) unchecked_shields: BTreeSet<String>,
    pub(super) unvisited_hosts: Vec<String>,
}

impl Findings {
    /// Adds the findings for other URLs, or for other headers.
    pub fn merge(&mut self, other: Self) {
        for edge in other.edges {
            let Some(own) = self.edges.iter_mut().find(|own| own.name == edge.name) else {
                self.edges.push(edge);
                continue;
            };
            own.list.requests += edge.list.requests;
            own.list.urls.extend(edge.list.urls);
            own.verdicts.extend(edge.verdicts);
            own.pages.extend(edge.pages);
            own.assets.extend(edge.assets);
        }
        self.unreachable.extend(other.unreachable);
        self.unreachable.sort_by(|one, other| one.edge.cmp(&other.edge));
        self.unreachable.dedup_by(|one, other| one.edge == other.edge);
        self.edges.retain(|edge| self.unreachable.iter().all(|failed| failed.edge != edge.name));
        self.unchecked_shields.extend(other.unchecked_shields);
        self.unvisited_hosts.extend(other.unvisited_hosts);
        self.unvisited_hosts.sort();
        self.unvisited_hosts.dedup();
    }
}

/// The verdicts of one edge, combined with those of owners, shields and siblings.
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

/// Queries `edges` concurrently. This causes no requests to origins.
pub async fn survey_edges<A: EdgeApi>(edges: &[Edge<A>], options: &Options) -> Findings {
    let mut survey = Survey { edges, errors: BTreeMap::new(), unchecked_shields: BTreeSet::new() };
    let site = options.site.clone();
    let headers = options.headers.clone();
    let any_query = options.urls.is_none();
    let is_cookie = |line: &String| line.to_ascii_lowercase().starts_with("cookie:");
    let any_cookie = options.is_visit && !headers.iter().any(is_cookie);
    let query = OutageQuery { site, headers, any_query, any_cookie, ..OutageQuery::default() };
    // Even without rows, this finds an unknown site, and dead edges that get none of the URLs.
    let rows = if any_query { MAX_TOP_ROWS } else { 0 };
    let top_lists = survey
        .fetch_traffic(options.site.as_deref(), rows)
        .await
        .iter()
        .map(read_top_list)
        .collect::<Vec<_>>();
    let failed = survey.errors.keys().filter_map(|index| edges.get(*index));
    let unreachable = failed.map(|edge| &*edge.name).collect();
    let site = options.site.as_deref();
    let steering = &Steering::fetch(edges, site, &options.registry, unreachable).await;
    let mut lists =
        options.urls.as_ref().map_or(top_lists, |list| split_urls(edges, list, steering));
    let urls = lists.iter().map(|list| list.urls.iter().map(|entry| entry.url.clone()).collect());
    let mut verdicts = survey.query_edges(urls.collect(), &query).await;
    for (list, verdicts) in lists.iter_mut().zip(&mut verdicts) {
        for (entry, verdict) in list.urls.iter_mut().zip(verdicts) {
            if let Some(url) = verdict.full_url.take() {
                entry.url.clone_from(&url);
                verdict.url = url;
            }
        }
    }
    survey.follow_requests(&mut verdicts, &query, steering).await;
    survey.follow_redirects(&mut verdicts, &query, steering).await;
    let urls = verdicts
        .iter()
        .map(|all| if options.is_visit { Vec::new() } else { list_pages(all) })
        .collect();
    let with_assets = OutageQuery { assets: true, ..query.clone() };
    let mut pages = survey.query_edges(urls, &with_assets).await;
    survey.follow_requests(&mut pages, &with_assets, steering).await;
    let mut assets = survey.query_edges(split_assets(edges, &pages, steering), &query).await;
    survey.follow_requests(&mut assets, &query, steering).await;
    survey.follow_redirects(&mut assets, &query, steering).await;

    let mut findings =
        Findings { unchecked_shields: survey.unchecked_shields, ..Findings::default() };
    if let Some(list) = options.urls.as_ref().filter(|_| survey.errors.is_empty()) {
        let urls = Vec::from_iter(list.urls.iter().map(|entry| entry.url.as_str()));
        findings.unvisited_hosts = describe_unvisited_hosts(edges, &urls, query).await;
    }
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

    async fn fetch_traffic(&mut self, site: Option<&str>, rows: usize) -> Vec<EdgeTraffic> {
        let site = site.map(|site| format!("&site={}", encode_query(site)));
        let target = format!("/v1/traffic?top={rows}&minutes=0{}", site.unwrap_or_default());
        let calls = self.edges.iter().map(|edge| {
            let api = edge.api.clone();
            let target = target.clone();
            async move { api.get_traffic(&target).await }
        });
        self.run_calls(calls.collect()).await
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

    /// Replaces the verdicts that each edge gives alone by what its clients get.
    async fn follow_requests(
        &mut self,
        verdicts: &mut [Vec<Verdict>],
        query: &OutageQuery,
        steering: &Steering<'_>,
    ) {
        let mut known = KnownVerdicts::new();
        if verdicts.iter().flatten().any(names_other_edges) {
            for (edge, own) in self.edges.iter().zip(&*verdicts) {
                known
                    .extend(own.iter().map(|it| ((edge.name.clone(), it.url.clone()), it.clone())));
            }
        }
        self.steer_requests(verdicts, &mut known, query, steering).await;

        let mut parents = BTreeSet::new();
        for verdict in verdicts.iter().flatten() {
            let names = verdict.owner.iter().chain(&verdict.shield);
            parents.extend(names.map(|name| (name.clone(), verdict.url.clone())));
        }
        self.fetch_missing(&mut known, parents, query).await;

        // Only now is it known which requests would search the siblings.
        let mut siblings = BTreeSet::new();
        for verdict in verdicts.iter().flatten().filter(|it| names_other_edges(it)) {
            combine_verdicts(verdict, &mut |name| {
                let id = (name.to_owned(), verdict.url.clone());
                let found = known.get(&id).cloned();
                siblings.insert(id);
                found
            });
        }
        self.fetch_missing(&mut known, siblings, query).await;

        for verdict in verdicts.iter_mut().flatten().filter(|it| names_other_edges(it)) {
            let mut find = |name: &str| known.get(&(name.to_owned(), verdict.url.clone())).cloned();
            *verdict = combine_verdicts(verdict, &mut find);
        }
        share_reasons(verdicts);
    }

    /// Limits the verdict of each redirect to that of its target.
    async fn follow_redirects(
        &mut self,
        verdicts: &mut [Vec<Verdict>],
        query: &OutageQuery,
        steering: &Steering<'_>,
    ) {
        let query = &OutageQuery { any_query: false, ..query.clone() };
        let find_next = |verdict: &Verdict| {
            let has_fix = verdict.fix.is_some() || verdict.reason == Reason::Redirect;
            verdict.location.clone().filter(|_| verdict.survives || has_fix)
        };
        let mut pending: Vec<Vec<(String, &mut Verdict)>> = Vec::new();
        for own in verdicts {
            pending.push(own.iter_mut().filter_map(|it| Some((find_next(it)?, it))).collect());
        }
        for _ in 0..MAX_REDIRECTS {
            let mut urls = Vec::new();
            for own in &pending {
                urls.push(own.iter().map(|(url, _)| url.clone()).collect());
            }
            let mut targets = self.query_edges(urls, query).await;
            self.follow_requests(&mut targets, query, steering).await;
            for (own, targets) in pending.iter_mut().zip(targets) {
                for ((_, redirect), target) in take(own).into_iter().zip(targets) {
                    limit_to_target(redirect, &target);
                    own.extend(find_next(&target).map(|next| (next, redirect)));
                }
            }
        }
    }

    /// Takes each verdict from the edge that would get its request now.
    async fn steer_requests(
        &mut self,
        verdicts: &mut [Vec<Verdict>],
        known: &mut KnownVerdicts,
        query: &OutageQuery,
        steering: &Steering<'_>,
    ) {
        let edges = self.edges;
        let mut moved = Vec::new();
        for (edge, own) in edges.iter().zip(verdicts) {
            let entrances = steering.list_entrances(edges, edge);
            let has_clients = entrances.contains(&&*edge.name);
            let is_same_region = edges
                .iter()
                .any(|other| other.region == edge.region && entrances.contains(&&*other.name));
            for verdict in own {
                if !has_clients {
                    let has_siblings = is_same_region && verdict.owner.is_some();
                    doubt_parts(verdict, |part| !has_siblings || !part.may_move);
                } else if verdict.owner.is_some() || verdict.by_query {
                    continue; // it follows the owner anyway, or is steered by its query
                }
                let entrance = select_edge(&entrances, &verdict.url, steering);
                if entrance != edge.name {
                    moved.push(((entrance.to_owned(), verdict.url.clone()), verdict));
                }
            }
        }
        let wanted = moved.iter().map(|(id, _)| id.clone()).collect();
        self.fetch_missing(known, wanted, query).await;
        for (id, verdict) in moved {
            let other = known.get(&id).cloned().unwrap_or_else(|| Verdict {
                url: id.1,
                reason: Reason::AtShield,
                ..Verdict::default()
            });
            if !other.survives && other.sharing.siblings.is_empty() {
                doubt_parts(verdict, |part| part.query.is_empty());
            }
            let is_html = verdict.is_html.max(other.is_html);
            let is_file = verdict.is_file || other.is_file;
            *verdict = Verdict { parts: take(&mut verdict.parts), is_html, is_file, ..other };
        }
    }

    /// Adds the verdicts for these pairs of edge and URL to `known`.
    async fn fetch_missing(
        &mut self,
        known: &mut KnownVerdicts,
        wanted: BTreeSet<(String, String)>,
        query: &OutageQuery,
    ) {
        let mut by_edge = BTreeMap::<String, Vec<String>>::new();
        for (name, url) in wanted.into_iter().filter(|id| !known.contains_key(id)) {
            by_edge.entry(name).or_default().push(url);
        }
        let urls =
            self.edges.iter().map(|edge| by_edge.remove(&edge.name).unwrap_or_default()).collect();
        self.unchecked_shields.extend(by_edge.into_keys());
        let fetched = self.query_edges(urls, query).await;
        for (edge, verdicts) in self.edges.iter().zip(fetched) {
            known.extend(verdicts.into_iter().map(|it| ((edge.name.clone(), it.url.clone()), it)));
        }
    }
}

fn names_other_edges(verdict: &Verdict) -> bool {
    verdict.owner.is_some() || verdict.shield.is_some() || !verdict.sharing.siblings.is_empty()
}

/// An edge that has not fetched a URL would advise a seed, of which another knows that it fails.
fn share_reasons(verdicts: &mut [Vec<Verdict>]) {
    let is_uncacheable = |verdict: &&Verdict| {
        matches!(
            verdict.reason,
            Reason::Redirect
                | Reason::SetCookie
                | Reason::NoLifetime
                | Reason::NoValidator
                | Reason::Private
                | Reason::NoStore
        )
    };
    let uncacheable = verdicts.iter().flatten().filter(is_uncacheable);
    let mut known: BTreeMap<_, _> = uncacheable.map(|it| (it.url.clone(), it.clone())).collect();
    for served in verdicts.iter().flatten().filter(|it| it.survives) {
        known.remove(&served.url);
    }
    for verdict in verdicts.iter_mut().flatten().filter(|it| it.reason == Reason::NotCached) {
        let Some(other) = known.get(&verdict.url) else { continue };
        verdict.reason.clone_from(&other.reason);
        verdict.fix = other.fix;
        verdict.fix_detail.clone_from(&other.fix_detail);
        verdict.location.clone_from(&other.location);
        verdict.is_html = verdict.is_html.max(other.is_html);
    }
}

/// Gives `redirect` the result of `target`, if that fails first. Its `location` is then that URL.
fn limit_to_target(redirect: &mut Verdict, target: &Verdict) {
    let Some(end) = Part::new(0, target).seconds_left else { return };
    let reason =
        if target.reason.is_unknown() { target.reason.clone() } else { Reason::RedirectTarget };
    // A rule for an uncached redirect is useless if nothing can save its target.
    let is_lost = !target.survives
        && target.fix.is_none()
        && target.reason != Reason::Redirect
        && !target.reason.is_unknown();
    let has_fix = |part: &Part| part.fix.is_some() || part.reason == Reason::Redirect;
    let is_limited = |part: &Part| part.survives_after(end) || is_lost && has_fix(part);
    for part in redirect.parts.iter_mut().filter(|it| it.is_redirect && is_limited(it)) {
        let limited = Part::new(part.requests, target);
        *part = Part {
            query: take(&mut part.query),
            reason: reason.clone(),
            is_redirect: true,
            ..limited
        };
    }
    if is_limited(&Part::new(0, redirect)) {
        redirect.survives = target.survives;
        redirect.seconds_left = Some(end);
        redirect.reason = reason;
        redirect.fix = target.fix;
        redirect.fix_detail.clone_from(&target.fix_detail);
        redirect.location = Some(target.url.clone());
    }
}

/// Marks served parts as unknown if they now go to another edge, which does not know their queries
/// and cookies.
fn doubt_parts(verdict: &mut Verdict, is_elsewhere: impl Fn(&Part) -> bool) {
    for part in &mut verdict.parts {
        if part.survives_after(0) && part.reason != Reason::Rule && is_elsewhere(part) {
            part.mark_unserved(Reason::AtShield);
        }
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
    let [misses, errors]: [BTreeMap<&str, u64>; 2] = [TopList::Misses, TopList::Errors]
        .map(|list| list_rows(list).map(|row| (&*row.name, row.value)).collect());
    let rows = list_rows(TopList::Requests).filter(|row| row.value > row.error);
    let urls = rows.map(|row| {
        let scheme = if row.name.starts_with('/') { "" } else { "http://" };
        WeightedUrl {
            url: format!("{scheme}{}", row.name),
            requests: row.value - row.error,
            misses: misses.get(&*row.name).copied().unwrap_or_default(),
            errors: errors.get(&*row.name).copied().unwrap_or_default(),
        }
    });
    UrlList { urls: urls.collect(), requests: traffic.totals.requests }
}

fn list_pages(verdicts: &[Verdict]) -> Vec<String> {
    let pages = verdicts.iter().filter(|entry| entry.is_page && entry.survives_after(0));
    pages.take(MAX_PAGES).map(|page| page.url.clone()).collect()
}
