//! Adds up verdicts by region and by reason.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use foldhash::{HashMap, HashSet};
use meridian_control_wire::Intent;
use meridian_control_wire::outage::{Fix, Part, Reason, Verdict};

use crate::edges::Edge;
use crate::outage::advice::{
    PURGE_AND_SEED, RuleNeeds, advise_on_assets, build_rule, format_check, format_copy_command,
    format_seed, summarize_failure,
};
use crate::outage::survey::{EdgeFindings, Findings, survey_edges};
use crate::outage::views::{PageViews, may_be_view};
use crate::outage::{
    EdgeApi, Failure, IncompletePage, Options, PageRow, PageSummary, RegionRow, Report, UrlRow,
    WeightedUrl,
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
        self.unknown += if part.reason.is_unknown() { part.requests } else { 0 };
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cause<'v> {
    site: Option<&'v str>,
    reason: Reason,
    fix: Option<Fix>,
    needs_origin: bool,
    needs_purge: bool,
}

/// The failures with one cause.
#[derive(Debug, Default)]
struct Group<'v> {
    regions: BTreeSet<&'v str>,
    /// Failing requests by URL.
    urls: HashMap<Cow<'v, str>, u64>,
    page_requests: u64,
    /// One of its URLs also gets requests such as POST.
    has_writes: bool,
}

/// Why and where a page does not survive.
#[derive(Debug, Default)]
struct PageLoss<'v> {
    /// `None`: it survives everywhere.
    reason: Option<Reason>,
    regions: BTreeMap<Reason, BTreeSet<&'v str>>,
}

impl PageLoss<'_> {
    /// Names the regions of each reason, if there are several.
    fn summarize_reasons(&self) -> Option<String> {
        let sentences = self.regions.iter().map(|(reason, regions)| {
            let sentence = summarize_failure(reason, None);
            if self.regions.len() == 1 {
                return sentence;
            }
            format!("In {}: {sentence}", Vec::from_iter(regions.iter().copied()).join(", "))
        });
        sentences.reduce(|all, next| format!("{all} {next}"))
    }
}

/// The sums over all edges.
#[derive(Debug, Default)]
struct Totals<'v> {
    views: PageViews<'v>,
    /// Set if the report lists each URL.
    rows: Option<Vec<UrlRow>>,
    requests: BTreeMap<&'v str, Counts>,
    page_requests: BTreeMap<&'v str, Counts>,
    pages: HashMap<&'v str, PageLoss<'v>>,
    groups: BTreeMap<Cause<'v>, Group<'v>>,
    /// By site.
    needs: BTreeMap<Option<&'v str>, RuleNeeds>,
    checked_urls: HashSet<Cow<'v, str>>,
    sites_in_outage: BTreeSet<String>,
}

impl<'v> Totals<'v> {
    fn add_url(
        &mut self,
        edge: &'v EdgeFindings,
        url: &'v WeightedUrl,
        verdict: &'v Verdict,
        after: u64,
    ) {
        let parts = split_requests(url, verdict);
        let page = name_url(&url.url, verdict);
        let mut is_page = false;
        for part in &parts {
            let mut name = Cow::Borrowed(page);
            if !part.query.is_empty() {
                name.to_mut().push_str(&part.query);
            }
            self.checked_urls.insert(name.clone());
            self.requests.entry(&edge.region).or_default().add_part(part, after);
            let views = self.views.count_views(&edge.region, verdict, part);
            if let Some(requests) = views {
                is_page = true;
                let viewed = Part { requests, ..part.clone() };
                self.page_requests.entry(&edge.region).or_default().add_part(&viewed, after);
            }
            if part.survives_after(after) {
                continue;
            }
            let is_immediate = part.fix == Some(Fix::LastResort) && part.fix_detail.is_immediate;
            let cause = Cause {
                site: verdict.site.as_deref(),
                reason: find_reason(part, after),
                fix: part.fix,
                needs_origin: part.fix.is_some() && !is_immediate,
                needs_purge: part.fix_detail.needs_purge,
            };
            // It is the target that needs a fix.
            if let Some(target) =
                verdict.location.as_ref().filter(|_| part.reason == Reason::RedirectTarget)
            {
                name = name_url(target, verdict).into();
            }
            self.needs.entry(cause.site).or_default().add_url(&name, &part.fix_detail, after);
            let group = self.groups.entry(cause).or_default();
            group.regions.insert(&edge.region);
            group.has_writes |= parts.iter().any(|part| part.reason == Reason::Method);
            group.page_requests += views.unwrap_or_default();
            *group.urls.entry(name).or_default() += part.requests;
        }
        if verdict.is_origin_down {
            self.sites_in_outage.extend(verdict.site.clone());
        }
        // A page survives if some of its views do, and another URL if some of its requests do.
        let counted = parts.iter().filter(|part| !is_page || may_be_view(part));
        let main = counted.max_by_key(|part| (part.survives_after(after), part.requests));
        let survives = main.is_some_and(|part| part.survives_after(after));
        let reason = main.map(|part| find_reason(part, after)).unwrap_or_default();
        if is_page {
            self.add_page(page, &edge.region, (!survives).then_some(&reason));
        }
        if let Some(rows) = &mut self.rows {
            rows.push(UrlRow {
                url: url.url.clone(),
                region: edge.region.clone(),
                edge: edge.name.clone(),
                survives,
                is_page,
                reason,
            });
        }
    }

    fn add_page(&mut self, url: &'v str, region: &'v str, failure: Option<&Reason>) {
        let page = self.pages.entry(url).or_default();
        let Some(reason) = failure else { return };
        // A certain failure replaces an unknown result.
        if page.reason.as_ref().is_none_or(Reason::is_unknown) {
            page.reason = Some(reason.clone());
        }
        page.regions.entry(reason.clone()).or_default().insert(region);
    }

    fn list_pages(&self) -> Vec<PageRow> {
        let mut pages = Vec::from_iter(&self.pages);
        pages.sort_unstable_by_key(|(url, _)| **url);
        let build_row = |(url, loss): (&&str, &PageLoss<'_>)| PageRow {
            url: (*url).to_owned(),
            survives: loss.reason.is_none(),
            is_unknown: loss.reason.as_ref().is_some_and(Reason::is_unknown),
            regions: loss.regions.values().flatten().copied().map(str::to_owned).collect(),
            summary: loss.summarize_reasons(),
        };
        pages.into_iter().map(build_row).collect()
    }

    fn summarize_pages(&self, options: &Options) -> PageSummary {
        PageSummary {
            checked: self.pages.len(),
            surviving: self.pages.values().filter(|page| page.reason.is_none()).count(),
            list: if options.omits_pages { Vec::new() } else { self.list_pages() },
            share: compute_total_share(&self.page_requests),
            regions: self
                .page_requests
                .iter()
                .map(|(name, counts)| build_region(name, counts))
                .collect(),
        }
    }
}

/// A local CDN has its site at the port of each node, and a path stands for all of them.
fn name_url<'u>(url: &'u str, verdict: &Verdict) -> &'u str {
    let is_default = verdict.site.as_deref() == Some("default");
    let local = url.strip_prefix("http://127.0.0.1:").filter(|_| is_default);
    local.and_then(|rest| rest.get(rest.find('/')?..)).unwrap_or(url)
}

fn count_checked(regions: &BTreeMap<&str, Counts>) -> u64 {
    regions.values().map(|counts| counts.checked).sum()
}

fn compute_total_share(regions: &BTreeMap<&str, Counts>) -> Option<f64> {
    let checked = count_checked(regions);
    let surviving = regions.values().map(|counts| counts.surviving).sum();
    (checked > 0).then(|| compute_share(surviving, checked))
}

/// Builds the outage report by querying `edges` concurrently. This causes no requests to origins.
pub async fn build_report<A: EdgeApi>(edges: &[Edge<A>], options: Options) -> Report {
    summarize_findings(&survey_edges(edges, &options).await, &options)
}

/// The report for an outage of `options.after_seconds`.
pub fn summarize_findings(findings: &Findings, options: &Options) -> Report {
    let after = options.after_seconds;
    let mut totals = Totals { rows: options.lists_urls.then(Vec::new), ..Totals::default() };
    if options.urls.is_none() {
        totals.views = PageViews::from_top_lists(&findings.edges);
    }
    for edge in &findings.edges {
        totals.requests.entry(&edge.region).or_default();
        totals.page_requests.entry(&edge.region).or_default();
        for (url, verdict) in edge.list.urls.iter().zip(&edge.verdicts) {
            totals.add_url(edge, url, verdict, after);
        }
    }
    let urls = totals.rows.take().unwrap_or_default();
    let regions = &totals.requests;
    let checked = count_checked(regions);
    let unknown = regions.values().map(|counts| counts.unknown).sum();
    let requests: u64 = findings.edges.iter().map(|edge| edge.list.requests).sum();
    let mut failures: Vec<Failure> = totals
        .groups
        .iter()
        .map(|(cause, group)| build_failure(cause, group, &totals, options))
        .collect();
    failures.sort_by(|one, other| other.share.total_cmp(&one.share));
    let verdicts = findings.edges.iter().flat_map(|edge| &edge.verdicts);
    let drained = options.registry.iter().filter(|edge| edge.intent == Intent::Drained);
    let mut incomplete_pages = list_incomplete_pages(&findings.edges, after);
    incomplete_pages.retain(|page| {
        totals.pages.get(page.url.as_str()).is_none_or(|loss| loss.reason.is_none())
    });
    Report {
        site: options.site.clone(),
        after_seconds: after,
        edges: findings.edges.len(),
        unreachable: findings.unreachable.clone(),
        unchecked_shields: findings.unchecked_shields.iter().cloned().collect(),
        unvisited_hosts: findings.unvisited_hosts.clone(),
        checked_urls: totals.checked_urls.len(),
        drained_edges: drained.map(|edge| edge.name.to_string()).collect(),
        coverage: compute_share(checked, requests.max(checked)), // top lists are sampled
        share: compute_total_share(regions),
        pages: totals.summarize_pages(options),
        sites_in_outage: totals.sites_in_outage.clone(),
        varies_by: verdicts.flat_map(|verdict| verdict.varies_by.clone()).collect(),
        unknown: compute_share(unknown, checked),
        regions: regions.iter().map(|(name, counts)| build_region(name, counts)).collect(),
        failures,
        asset_command: advise_on_assets(&incomplete_pages, options)
            .filter(|_| totals.sites_in_outage.is_empty()),
        incomplete_pages,
        urls,
    }
}

/// A response that lasts no longer, such as a 404 with a TTL of `negative`, is of no use in an outage.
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
        // The verdict is for one of the path's queries. If the edge has judged no others,
        // its past hits were for cached ones.
        let unknown = if parts.is_empty() { url.misses.min(rest) } else { rest };
        parts.push(Part::unserved(unknown, Reason::Unrecorded));
        rest -= unknown;
    }
    parts.push(Part::new(rest, verdict));
    parts.retain(|part| part.requests > 0);
    for part in &mut parts {
        // A cookie that the origin sets is its own.
        part.fix.take_if(|fix| *fix == Fix::StripCookie);
        if part.survives_after(0) && !part.survives_after(MAX_USELESS_SECONDS) {
            part.reason = find_reason(part, MAX_USELESS_SECONDS);
            part.seconds_left = Some(0);
        }
    }
    parts
}

/// How `part` is served after `seconds`, or why it is not.
fn find_reason(part: &Part, seconds: u64) -> Reason {
    let expires = part.survives_after(0) && !part.survives_after(seconds);
    if expires && part.reason != Reason::RedirectTarget {
        Reason::Expires
    } else {
        part.reason.clone()
    }
}

/// Why an asset is missing after `seconds`.
fn explain_asset(verdict: &Verdict, seconds: u64) -> Reason {
    match (verdict.survives, verdict.survives_after(seconds)) {
        (false, _) => verdict.reason.clone(),
        (true, false) => Reason::Expires,
        (true, true) => Reason::Query,
    }
}

/// The URLs of these groups, the heaviest first.
fn rank_urls<'g>(groups: impl Iterator<Item = &'g Group<'g>>) -> Vec<&'g str> {
    let urls = groups.flat_map(|group| &group.urls);
    let mut weighted = Vec::from_iter(urls.map(|(url, requests)| (Reverse(*requests), &**url)));
    weighted.sort_unstable();
    weighted.into_iter().map(|(_, url)| url).collect()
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

fn build_failure(
    cause: &Cause<'_>,
    group: &Group<'_>,
    totals: &Totals<'_>,
    options: &Options,
) -> Failure {
    let share = compute_share(group.urls.values().sum(), count_checked(&totals.requests));
    let is_in_outage = cause.site.is_some_and(|site| totals.sites_in_outage.contains(site));
    let urls = rank_urls([group].into_iter());
    let mut summary = summarize_failure(&cause.reason, cause.fix);
    if cause.needs_origin {
        summary += if is_in_outage { " That needs the origin." } else { " Then check again." };
    }
    if cause.needs_purge && !is_in_outage {
        summary += PURGE_AND_SEED;
    }
    if group.has_writes && cause.fix.is_some() {
        summary += " A successful POST removes the copy of its URL again, until the next GET without cookies.";
    }
    let mut advice = None;
    let mut needs_tune = false;
    if cause.fix == Some(Fix::Seed) {
        advice = format_seed(&urls, options);
    } else if let (Some(Fix::LastResort), Some(needs)) = (cause.fix, totals.needs.get(&cause.site))
    {
        let is_urgent = is_in_outage && !cause.needs_origin;
        let lacks_rule = urls.iter().any(|url| needs.lacks_rule(url));
        needs_tune = lacks_rule && !is_urgent;
        if lacks_rule && is_urgent {
            // One rule for all reasons: a site must not have two for the same paths.
            let alike = totals.groups.iter().filter(|(other, _)| {
                other.site == cause.site && other.fix == cause.fix && !other.needs_origin
            });
            advice = build_rule(&rank_urls(alike.map(|(_, group)| group)), needs);
        }
        summary.extend(needs.describe_limits(&urls, is_urgent));
    }
    if let Some(target) = urls.first().filter(|_| cause.reason == Reason::RedirectTarget) {
        summary = format!("{summary} To see why: {}", format_check(target, options));
    }
    Failure {
        site: cause.site.map(str::to_owned),
        reason: cause.reason.clone(),
        is_unknown: cause.reason.is_unknown(),
        summary,
        share,
        page_share: compute_share(group.page_requests, count_checked(&totals.page_requests)),
        regions: group.regions.iter().copied().map(str::to_owned).collect(),
        url_count: urls.len(),
        examples: urls.iter().take(MAX_EXAMPLES).map(|url| (*url).to_owned()).collect(),
        fix: cause.fix,
        advice,
        needs_origin: cause.needs_origin,
        needs_tune,
        copy_command: format_copy_command(&cause.reason, cause.site, options)
            .filter(|_| group.page_requests > 0),
    }
}

fn list_incomplete_pages(edges: &[EdgeFindings], seconds: u64) -> Vec<IncompletePage> {
    let mut pages = BTreeMap::new();
    for edge in edges {
        let same_region = edges.iter().filter(|other| other.region == edge.region);
        let assets = same_region.flat_map(|other| &other.assets);
        let failing = assets.filter(|asset| asset.by_query || !asset.survives_after(seconds));
        let reasons: BTreeMap<&String, Reason> =
            failing.map(|asset| (&asset.url, explain_asset(asset, seconds))).collect();
        for page in edge.pages.iter().filter(|page| page.survives_after(seconds)) {
            for (asset, reason) in page.assets.iter().filter_map(|url| reasons.get_key_value(url)) {
                let url = name_url(&page.url, page);
                let row = pages.entry(url).or_insert_with(|| IncompletePage {
                    url: url.to_owned(),
                    regions: BTreeSet::new(),
                    missing: BTreeMap::new(),
                });
                row.regions.insert(edge.region.clone());
                row.missing.insert(name_url(asset, page).to_owned(), reason.clone());
            }
        }
    }
    pages.into_values().collect()
}
