//! Adds up verdicts by region and by reason.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::outage::{Fix, Part, UNRECORDED, Verdict, is_unknown};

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
    unknown: u64,
}

impl Counts {
    fn add_part(&mut self, part: &Part, after: u64) {
        let count_served = |seconds| if part.survives_after(seconds) { part.requests } else { 0 };
        self.checked += part.requests;
        self.surviving += count_served(after);
        self.now += count_served(0);
        self.after_1h += count_served(3_600);
        self.after_1d += count_served(86_400);
        self.unknown += if is_unknown(&part.reason) { part.requests } else { 0 };
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cause<'v> {
    site: Option<&'v str>,
    reason: String,
    fix: Option<Fix>,
}

/// The failures with one cause.
#[derive(Debug, Default)]
struct Group<'v> {
    regions: BTreeSet<&'v str>,
    /// Failing requests by URL.
    urls: BTreeMap<String, u64>,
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
            let parts = split_requests(url, verdict);
            for part in &parts {
                counts.add_part(part, after);
                if !part.survives_after(after) {
                    let reason = find_reason(part, after).to_owned();
                    let cause = Cause { site: verdict.site.as_deref(), reason, fix: part.fix };
                    let group = groups.entry(cause).or_default();
                    group.regions.insert(&edge.region);
                    *group.urls.entry(format!("{}{}", url.url, part.query)).or_default() +=
                        part.requests;
                }
            }
            if options.lists_urls {
                urls.push(build_row(edge, &url.url, &parts, after));
            }
        }
    }
    let checked = regions.values().map(|counts| counts.checked).sum();
    let surviving = regions.values().map(|counts| counts.surviving).sum();
    let unknown = regions.values().map(|counts| counts.unknown).sum();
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
        unknown: compute_share(unknown, checked),
        regions: regions.iter().map(|(name, counts)| build_region(name, counts)).collect(),
        failures,
        incomplete_pages: list_incomplete_pages(&findings.edges, after),
        urls,
    }
}

/// A response that lasts no longer, such as a 404 with its default TTL, is of no use in an outage.
const MAX_USELESS_SECONDS: u64 = 3;

/// Splits the requests for `url` into parts that are answered alike.
fn split_requests(url: &WeightedUrl, verdict: &Verdict) -> Vec<Part> {
    let mut rest = url.requests;
    let mut parts = verdict.parts.clone();
    for part in &mut parts {
        // The edge has had more requests since it sent its top list.
        part.requests = part.requests.min(rest);
        rest -= part.requests;
    }
    if verdict.by_query && verdict.survives {
        // The verdict is for one of the path's queries. An older edge has not judged the others,
        // but its past hits were for cached ones.
        let unknown = if parts.is_empty() { url.misses.min(rest) } else { rest };
        parts.push(Part::unserved(unknown, UNRECORDED));
        rest -= unknown;
    }
    parts.push(Part::new(rest, verdict));
    parts.retain(|part| part.requests > 0);
    for part in &mut parts {
        if part.survives_after(0) && !part.survives_after(MAX_USELESS_SECONDS) {
            part.seconds_left = Some(0);
            "expires".clone_into(&mut part.reason);
        }
    }
    parts
}

/// How `part` is served after `seconds`, or why it is not.
fn find_reason(part: &Part, seconds: u64) -> &str {
    if part.survives_after(0) && !part.survives_after(seconds) { "expires" } else { &part.reason }
}

/// Why an asset is missing after `seconds`.
fn explain_asset(verdict: &Verdict, seconds: u64) -> &str {
    match (verdict.survives, verdict.survives_after(seconds)) {
        (false, _) => &verdict.reason,
        (true, false) => "expires",
        (true, true) => "query",
    }
}

fn count_urls(edges: &[EdgeFindings]) -> usize {
    edges
        .iter()
        .flat_map(|edge| &edge.list.urls)
        .map(|entry| &entry.url)
        .collect::<BTreeSet<_>>()
        .len()
}

/// A URL survives if some of its requests do.
fn build_row(edge: &EdgeFindings, url: &str, parts: &[Part], seconds: u64) -> UrlRow {
    let main = parts.iter().max_by_key(|part| (part.survives_after(seconds), part.requests));
    UrlRow {
        url: url.to_owned(),
        region: edge.region.clone(),
        edge: edge.name.clone(),
        survives: main.is_some_and(|part| part.survives_after(seconds)),
        reason: main.map(|part| find_reason(part, seconds)).unwrap_or_default().to_owned(),
    }
}

fn build_region(name: &str, counts: &Counts) -> RegionRow {
    let to_share = |part| (counts.checked > 0).then(|| compute_share(part, counts.checked));
    RegionRow {
        region: name.to_owned(),
        share: to_share(counts.surviving),
        now: to_share(counts.now),
        after_1h: to_share(counts.after_1h),
        after_1d: to_share(counts.after_1d),
        unknown: to_share(counts.unknown),
    }
}

fn build_failure(cause: &Cause<'_>, group: Group<'_>, checked: u64, options: &Options) -> Failure {
    let share = compute_share(group.urls.values().sum(), checked);
    let mut weighted = Vec::from_iter(group.urls);
    weighted.sort_by_key(|(_, requests)| Reverse(*requests));
    let urls: Vec<&str> = weighted.iter().map(|(url, _)| url.as_str()).collect();
    Failure {
        site: cause.site.map(str::to_owned),
        reason: cause.reason.clone(),
        is_unknown: is_unknown(&cause.reason),
        summary: summarize_failure(&cause.reason, cause.fix),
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
            failing.map(|asset| (&asset.url, explain_asset(asset, seconds))).collect();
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
