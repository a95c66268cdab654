//! Adds up verdicts by region and by reason.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::{Fix, Verdict};

use crate::outage::advice::{build_advice, summarize_failure};
use crate::outage::survey::{EdgeFindings, Findings, survey_edges};
use crate::outage::{
    Edge, EdgeApi, Failure, IncompletePage, Options, RegionRow, Report, UrlRow, WeightedUrl,
};
use crate::traffic::compute_share;

const MAX_EXAMPLES: usize = 5;

/// The number of checked requests, and how many would be served at each point of the outage.
#[derive(Debug, Default)]
struct Counts {
    checked: u64,
    surviving: u64,
    now: u64,
    after_1h: u64,
    after_1d: u64,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cause<'v> {
    site: Option<&'v str>,
    reason: &'v str,
    fix: Option<Fix>,
}

/// The failures with one cause.
#[derive(Debug, Default)]
struct Group<'v> {
    regions: BTreeSet<&'v str>,
    /// Failing requests by URL.
    urls: BTreeMap<&'v str, u64>,
}

/// Builds the outage report by querying `edges` concurrently. This causes no requests to origins.
pub async fn build_report<A: EdgeApi>(edges: &[Edge<A>], options: Options) -> Report {
    summarize_findings(survey_edges(edges, &options).await, &options)
}

fn summarize_findings(findings: Findings, options: &Options) -> Report {
    let after = options.after_seconds;
    let mut urls = Vec::new();
    let mut regions = BTreeMap::<&str, Counts>::new();
    let mut groups = BTreeMap::<Cause<'_>, Group<'_>>::new();
    for edge in &findings.edges {
        let counts = regions.entry(&edge.region).or_default();
        for (url, verdict) in edge.list.urls.iter().zip(&edge.verdicts) {
            let surviving = count_served(url, verdict, after);
            counts.checked += url.requests;
            counts.surviving += surviving;
            counts.now += count_served(url, verdict, 0);
            counts.after_1h += count_served(url, verdict, 3_600);
            counts.after_1d += count_served(url, verdict, 86_400);
            if surviving < url.requests {
                let group = groups.entry(find_cause(verdict, after)).or_default();
                group.regions.insert(&edge.region);
                *group.urls.entry(&url.url).or_default() += url.requests - surviving;
            }
            if options.lists_urls {
                urls.push(build_row(edge, verdict, surviving > 0, after));
            }
        }
    }
    let checked = regions.values().map(|counts| counts.checked).sum();
    let surviving = regions.values().map(|counts| counts.surviving).sum();
    let requests: u64 = findings.edges.iter().map(|edge| edge.list.requests).sum();
    let mut failures: Vec<Failure> = groups
        .into_iter()
        .map(|(cause, group)| build_failure(&cause, group, checked, options))
        .collect();
    failures.sort_by(|one, other| other.share.total_cmp(&one.share));
    Report {
        site: options.site.clone(),
        after_seconds: after,
        edges: findings.edges.len(),
        unreachable: findings.unreachable,
        unchecked_shields: findings.unchecked_shields.into_iter().collect(),
        checked_urls: count_urls(&findings.edges),
        coverage: compute_share(checked, requests.max(checked)), // top lists are sampled
        share: (checked > 0).then(|| compute_share(surviving, checked)),
        regions: regions.iter().map(|(name, counts)| build_region(name, counts)).collect(),
        failures,
        incomplete_pages: list_incomplete_pages(&findings.edges, after),
        urls,
    }
}

fn count_served(url: &WeightedUrl, verdict: &Verdict, seconds: u64) -> u64 {
    match (verdict.survives_after(seconds), verdict.by_query) {
        (false, _) => 0,
        // One cached query string proves little about the others, so only past hits are counted.
        (true, true) => url.requests.saturating_sub(url.misses),
        (true, false) => url.requests,
    }
}

/// Why some or all requests for a URL fail after `seconds`.
fn find_cause(verdict: &Verdict, seconds: u64) -> Cause<'_> {
    let (reason, fix) = match (verdict.survives, verdict.survives_after(seconds)) {
        (false, _) => (verdict.reason.as_str(), verdict.fix),
        (true, false) => ("expires", verdict.fix),
        (true, true) => ("query", None),
    };
    Cause { site: verdict.site.as_deref(), reason, fix }
}

fn count_urls(edges: &[EdgeFindings]) -> usize {
    edges
        .iter()
        .flat_map(|edge| &edge.list.urls)
        .map(|entry| &entry.url)
        .collect::<BTreeSet<_>>()
        .len()
}

fn build_row(edge: &EdgeFindings, verdict: &Verdict, survives: bool, seconds: u64) -> UrlRow {
    let reason = if survives { &verdict.reason } else { find_cause(verdict, seconds).reason };
    let url = verdict.url.clone();
    let region = edge.region.clone();
    let edge = edge.name.clone();
    UrlRow { url, region, edge, survives, reason: reason.to_owned() }
}

fn build_region(name: &str, counts: &Counts) -> RegionRow {
    let to_share = |part| (counts.checked > 0).then(|| compute_share(part, counts.checked));
    RegionRow {
        region: name.to_owned(),
        share: to_share(counts.surviving),
        now: to_share(counts.now),
        after_1h: to_share(counts.after_1h),
        after_1d: to_share(counts.after_1d),
    }
}

fn build_failure(cause: &Cause<'_>, group: Group<'_>, checked: u64, options: &Options) -> Failure {
    let share = compute_share(group.urls.values().sum(), checked);
    let mut weighted = Vec::from_iter(group.urls);
    weighted.sort_by_key(|(_, requests)| Reverse(*requests));
    let urls: Vec<&str> = weighted.into_iter().map(|(url, _)| url).collect();
    Failure {
        site: cause.site.map(str::to_owned),
        reason: cause.reason.to_owned(),
        summary: summarize_failure(cause.reason, cause.fix),
        share,
        regions: group.regions.into_iter().map(str::to_owned).collect(),
        url_count: urls.len(),
        examples: urls.iter().take(MAX_EXAMPLES).map(|url| (*url).to_owned()).collect(),
        fix: cause.fix,
        advice: cause.fix.and_then(|fix| build_advice(fix, &urls, options)),
    }
}

fn list_incomplete_pages(edges: &[EdgeFindings], seconds: u64) -> Vec<IncompletePage> {
    let mut pages = BTreeMap::new();
    for edge in edges {
        let same_region = edges.iter().filter(|other| other.region == edge.region);
        let assets = same_region.flat_map(|other| &other.assets);
        let failing = assets.filter(|asset| asset.by_query || !asset.survives_after(seconds));
        let reasons: BTreeMap<&String, &str> =
            failing.map(|asset| (&asset.url, find_cause(asset, seconds).reason)).collect();
        for page in &edge.pages {
            for (asset, reason) in page.assets.iter().filter_map(|url| reasons.get_key_value(url)) {
                let row = pages.entry(&page.url).or_insert_with(|| IncompletePage {
                    url: page.url.clone(),
                    regions: BTreeSet::new(),
                    missing: BTreeMap::new(),
                });
                row.regions.insert(edge.region.clone());
                row.missing.insert((*asset).clone(), (*reason).to_owned());
            }
        }
    }
    pages.into_values().collect()
}
