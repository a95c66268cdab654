//! The traffic of all edges as one report, for the console and for `meridian traffic`.
//!
//! - `sum` adds up the responses of the edges · `advice` derives settings from the causes ·
//!   [`remedy`] lists their kinds ·
//!   [`wording`] describes the causes · [`tail`] follows requests
//!
//! Text in a report comes from clients and origins: escape it before showing it.

pub(crate) mod advice;
pub mod remedy;
mod sum;
pub mod tail;
#[cfg(test)]
mod tests;
pub mod wording;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_control_wire::traffic::{
    Cause, Detail, EdgeTraffic, Minute, TopList, TopRow, Totals, UnstablePage,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::edges::{Edge, Parameters, Unreachable, build_target, call_edges, split_responses};
use crate::traffic::advice::{Advisor, advise_on_edges};
use crate::traffic::remedy::{Advice, Remedy};

/// The traffic of all edges. `hits`, `local` and the requests of `causes` add up to `requests`.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "TrafficReport")]
pub struct Report {
    /// The site; `null` for all sites, which gives no advice.
    pub site: Option<String>,
    /// The number of requests of each site, whichever site was asked for.
    pub sites: BTreeMap<String, u64>,
    /// When the first edge began to count, in seconds since 1970. A change of the site restarts
    /// the counts, except for `sites`, `top` and `minutes`.
    pub since: u64,
    /// The number of edges that answered.
    pub edges: usize,
    /// The edges that did not. Their requests are missing from the report.
    pub unreachable: Vec<Unreachable>,
    /// All answered requests.
    pub requests: u64,
    /// Those that needed no fetch of their own.
    pub hits: u64,
    /// Those that an edge answered itself: redirects, refusals, functions.
    pub local: u64,
    /// Responses with a status of 500 or more.
    pub errors: u64,
    /// `hits` as a fraction of `requests`; 0 without requests.
    pub hit_ratio: f64,
    /// Requests to origins, with seeds, guest checks, refreshes and retries.
    pub origin_requests: u64,
    /// The fraction by which they are fewer than `requests`; 0 if they are not.
    pub spared: f64,
    /// Why the other requests were not hits, largest first.
    pub causes: Vec<CauseRow>,
    /// An origin of the site is failing. Advice that edits the site must wait: it can empty the cache.
    pub is_origin_down: bool,
    /// Pages that differ between identical requests, so that comparing their responses proves nothing.
    pub unstable: Vec<UnstablePage>,
    /// Large text responses that origins have sent uncompressed since their last compressed one.
    pub uncompressed: u64,
    /// The top lists, each with its largest row first.
    pub top: BTreeMap<TopList, Vec<TopRow>>,
    /// Minutes with requests, oldest first.
    pub minutes: Vec<Minute>,
}

/// Requests that missed for the same reason.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
pub struct CauseRow {
    /// The cause.
    pub cause: Cause,
    /// Their number.
    pub requests: u64,
    /// Their fraction of all requests.
    pub share: f64,
    /// The inputs that differed, the reason or the method. Empty for the rest of the cause.
    pub detail: String,
    /// The cause in one sentence.
    pub summary: String,
    /// The kind of change that `advice` and `hint` propose.
    pub remedy: Option<Remedy>,
    /// TOML for the end of the site file. Several rows may have the same.
    pub advice: Option<String>,
    /// The evidence for the advice, why there is none, or what else may help.
    pub hint: Option<String>,
}

impl Report {
    /// The sites with requests, the busiest first.
    pub fn list_busy_sites(&self) -> Vec<String> {
        let mut sites: Vec<_> = self.sites.iter().filter(|(_, requests)| **requests > 0).collect();
        sites.sort_by_key(|(_, requests)| Reverse(**requests));
        sites.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// The site to get advice for, if no other has requests.
    pub fn find_only_site(&self) -> Option<String> {
        <[String; 1]>::try_from(self.list_busy_sites()).ok().map(|[site]| site)
    }
}

/// Min rows of each edge's top lists, because the first of a merged list may rank low at every
/// single edge. This is all that an edge tracks by default.
const MIN_ROWS_PER_EDGE: usize = 1_024;

/// The traffic of all `edges`, with `rows` rows in each top list. `parameters` are the others of
/// their `/v1/traffic`.
pub async fn fetch_report(edges: &[Edge], parameters: &Parameters<'_>, rows: usize) -> Report {
    let rows_per_edge = if rows == 0 { 0 } else { rows.max(MIN_ROWS_PER_EDGE) };
    let mut parameters = parameters.clone();
    parameters.insert("top", rows_per_edge.to_string());
    let target = build_target("/v1/traffic", &parameters);
    let responses = call_edges(edges, |edge| edge.api.get(&target)).await;
    let responses = responses.into_iter().map(|(edge, it)| (edge, it.map_err(|it| it.to_string())));
    let mut report = merge(responses.collect(), parameters.get("site").map(String::as_str));
    report.top.values_mut().for_each(|list| list.truncate(rows));
    report
}

/// Merges the responses of the named `edges` to a query about `site`, or about all sites.
pub fn merge(edges: Vec<(String, Result<EdgeTraffic, String>)>, site: Option<&str>) -> Report {
    let (responses, unreachable) = split_responses(edges);
    let responses = Vec::from_iter(responses.into_iter().map(|(_, traffic)| traffic));
    let all = sum::add_edges(&responses);
    let causes = list_causes(&all, site.is_some());
    let Totals { requests, origin_requests, .. } = all.totals;
    Report {
        site: site.map(str::to_owned),
        sites: all.sites,
        since: all.since,
        edges: responses.len(),
        unreachable,
        requests: all.totals.requests,
        hits: all.totals.hits,
        local: all.totals.local,
        errors: all.totals.errors,
        hit_ratio: compute_share(all.totals.hits, all.totals.requests),
        origin_requests,
        spared: compute_share(requests.saturating_sub(origin_requests), requests),
        causes,
        is_origin_down: responses.iter().any(|edge| edge.is_origin_down),
        unstable: all.unstable,
        uncompressed: all.uncompressed,
        top: all.top,
        minutes: all.minutes,
    }
}

/// `part` as a fraction of `total`; 0 if `total` is 0.
pub fn compute_share(part: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { part as f64 / total as f64 }
}

/// `share` in whole percent. Neither 0 nor 100 is the result of rounding.
pub fn format_share(share: f64) -> String {
    match share * 100.0 {
        percent if percent > 0.0 && percent < 1.0 => "< 1 %".to_owned(),
        percent if percent > 99.0 && percent < 100.0 => "> 99 %".to_owned(),
        percent => format!("{percent:.0} %"),
    }
}

fn list_causes(all: &EdgeTraffic, has_site: bool) -> Vec<CauseRow> {
    let details = split_causes(all);
    let advisor = has_site.then(|| Advisor::new(all));
    let to_row = |detail: &Detail| {
        let found = match &advisor {
            Some(advisor) => advisor.advise(detail),
            None => advise_on_edges(detail, all),
        };
        let (remedy, advice, hint) = match found {
            Advice::None => (None, None, wording::find_note(detail, &all.cookies)),
            Advice::Tune => (Some(Remedy::Tune), None, wording::find_note(detail, &all.cookies)),
            Advice::Withheld(reason) => (None, None, Some(format!("No advice: {reason}."))),
            Advice::Change { remedy, toml, hint } => (Some(remedy), toml, Some(hint)),
        };
        CauseRow {
            cause: detail.cause,
            requests: detail.requests,
            share: compute_share(detail.requests, all.totals.requests),
            detail: detail.detail.clone(),
            summary: wording::summarize_cause(detail),
            remedy,
            advice,
            hint,
        }
    };
    let mut rows: Vec<CauseRow> = details.iter().map(to_row).collect();
    rows.sort_by_key(|row| Reverse(row.requests));
    rows
}

/// Splits each cause into its details and a row for the remainder, which together add up to its
/// requests.
fn split_causes(all: &EdgeTraffic) -> Vec<Detail> {
    let mut rows = Vec::new();
    for (&cause, &total) in &all.totals.causes {
        let mut rest = total;
        for detail in
            all.details.iter().filter(|detail| detail.cause == cause && !detail.detail.is_empty())
        {
            // An edge reads its totals and its details at slightly different times.
            let requests = detail.requests.min(rest);
            rest -= requests;
            rows.push(Detail { requests, ..detail.clone() });
        }
        rows.push(Detail { cause, detail: String::new(), requests: rest, prefix: String::new() });
    }
    rows.retain(|row| row.requests > 0);
    rows
}
