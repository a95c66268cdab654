//! The result of `meridian seed --for-outage`: what every edge would now serve in an outage.
//!
//! The edges are asked at the end, because later copies may have evicted earlier ones.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use meridian_config::units::HumanDuration;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::outage::{MAX_URLS, OutageQuery, Reason, Verdict};
use meridian_control_wire::seed::{SeedFailure, SeedUrl};
use meridian_report::outage::EdgeApi as _;
use meridian_support::numbers::format_count;
use serde::Serialize;

use crate::commands::seed::target::SeededEdge;

#[derive(Debug, Serialize)]
pub(super) struct Survival {
    for_outage: HumanDuration,
    pages: u64,
    /// All that is neither a page nor a redirect.
    assets: u64,
    redirects: u64,
    /// The URLs that do not survive at every edge, by cause.
    pub(super) lost: BTreeMap<String, Vec<String>>,
    /// They lose their copies in a restart.
    edges_without_disk: Vec<String>,
}

/// What one edge reports.
struct EdgeVerdicts {
    name: String,
    has_disk: bool,
    /// In the order of the URLs.
    verdicts: Vec<Verdict>,
}

async fn fetch_verdicts(edge: &SeededEdge, urls: &[SeedUrl]) -> Result<EdgeVerdicts, String> {
    let name = edge.address.name.to_string();
    let mut verdicts = Vec::new();
    for batch in urls.chunks(MAX_URLS) {
        let urls = batch.iter().map(|url| url.url.clone()).collect();
        let answer = edge.admin.post_query(&OutageQuery { urls, ..OutageQuery::default() }).await;
        verdicts.extend(answer.map_err(|error| format!("{name}: {error}"))?.urls);
    }
    let status = edge.admin.get::<EdgeStatus>("/v1/status").await;
    let has_disk = status.map_err(|error| format!("{name}: {error}"))?.disk.is_some();
    Ok(EdgeVerdicts { name, has_disk, verdicts })
}

/// `failures` are those of the seed. An error names the edge that has not answered.
pub(super) async fn check_survival(
    edges: &[SeededEdge],
    urls: &[SeedUrl],
    failures: &[SeedFailure],
    for_outage: HumanDuration,
) -> Result<Survival, String> {
    // A visit may have a URL with several sets of headers, and all get the same copy.
    let mut urls = urls.to_vec();
    urls.dedup_by(|one, other| one.url == other.url);
    let urls = &urls;
    let edges = try_join_all(edges.iter().map(|edge| fetch_verdicts(edge, urls))).await?;
    let without_disk = edges.iter().filter(|edge| !edge.has_disk).map(|edge| edge.name.clone());
    let mut survival = Survival {
        for_outage,
        pages: 0,
        assets: 0,
        redirects: 0,
        lost: BTreeMap::new(),
        edges_without_disk: without_disk.collect(),
    };
    // The first copies of a slow seed have aged by now.
    let min_seconds = for_outage.get().as_secs() / 2;
    for (index, SeedUrl { url, .. }) in urls.iter().enumerate() {
        let mut verdicts = edges.iter().filter_map(|edge| Some((edge, edge.verdicts.get(index)?)));
        if let Some((edge, verdict)) =
            verdicts.clone().find(|(_, it)| !it.survives_after(min_seconds))
        {
            let failure = failures.iter().find(|failure| failure.url == *url);
            let cause = failure.map_or_else(|| explain_loss(edge, verdict), |it| it.why.clone());
            survival.lost.entry(cause).or_default().push(url.clone());
            continue;
        }
        match verdicts.next() {
            Some((_, verdict)) if verdict.is_page => survival.pages += 1,
            Some((_, verdict)) if verdict.is_file => survival.assets += 1,
            _ => survival.redirects += 1,
        }
    }
    Ok(survival)
}

fn explain_loss(edge: &EdgeVerdicts, verdict: &Verdict) -> String {
    let keys = if edge.has_disk { "disk.capacity" } else { "cache.capacity or cache.last_resort" };
    match &verdict.reason {
        _ if verdict.survives => "its cached response expires sooner".to_owned(),
        Reason::Evicted => format!("there is no room: raise {keys}"),
        Reason::Function => "a function handles it".to_owned(),
        reason => format!("it has no copy ({reason}); if there was no room, raise {keys}"),
    }
}

pub(super) fn format_survival(survival: &Survival) -> String {
    let Survival { for_outage, lost, edges_without_disk, .. } = survival;
    let pages = format_count(survival.pages, "page");
    let assets = format_count(survival.assets, "asset");
    let kept = match survival.redirects {
        0 => format!("{pages} and {assets}"),
        count => format!("{pages}, {assets} and {}", format_count(count, "redirect")),
    };
    let mut lines = vec![format!("{kept} survive an outage for the next {for_outage}.")];
    for (cause, urls) in lost {
        let first = urls.first().map_or("", String::as_str);
        lines.push(format!("URLs that do not, because {cause}: {}, such as {first}", urls.len()));
    }
    if !edges_without_disk.is_empty() {
        let edges = edges_without_disk.join(", ");
        lines.push(format!(
            "A restart of {edges} loses the copies: give it a disk with --disk or [disk]."
        ));
    }
    lines.join("\n")
}
