//! Checks the requests of recorded visits, each with its own headers.

use std::collections::BTreeMap;

use futures_util::stream::{self, StreamExt as _};
use http::header::RANGE;
use meridian_edge_base::message::header_line::format_headers;
use meridian_report::outage::survey::{Findings, survey_edges};
use meridian_report::outage::{Options, UrlList, WeightedUrl};
use meridian_support::edges::Deployment;
use meridian_support::error::CommandError;
use meridian_support::visit::Visitors;

/// Surveys at a time. Each has several round trips to every edge.
const MAX_SURVEYS: usize = 8;

pub(super) async fn survey_visits(
    deployment: &Deployment,
    mut visitors: Visitors,
    options: &Options,
) -> Result<Findings, CommandError> {
    let admins = Vec::from_iter(deployment.edges.iter().map(|edge| edge.api.clone()));
    let listed = visitors.find_listed_site(&admins).await?;
    let listed = listed.map(|site| site.origin().ascii_serialization());
    let local =
        deployment.target.as_ref().and_then(|target| target.cluster.as_ref()?.site.as_ref());
    if let Some(site) = listed.as_ref().or(local) {
        visitors.move_to_site(site);
    }
    let prefix = listed.unwrap_or_default();
    // A query has one set of headers.
    let mut groups = BTreeMap::<Vec<String>, BTreeMap<String, u64>>::new();
    for request in visitors.list_requests() {
        let mut headers = visitors.merge_headers(request);
        headers.remove(RANGE);
        let urls = groups.entry(format_headers(&headers)).or_default();
        *urls.entry(format!("{prefix}{}", request.target)).or_default() += 1;
    }
    let surveys = groups.into_iter().map(async |(headers, counts)| {
        let requests = counts.values().sum();
        let urls = counts.into_iter().map(|(url, requests)| WeightedUrl {
            url,
            requests,
            misses: 0,
            errors: 0,
        });
        let urls = Some(UrlList { urls: urls.collect(), requests });
        survey_edges(&deployment.edges, &Options { urls, headers, ..options.clone() }).await
    });
    let mut surveys = stream::iter(surveys).buffered(MAX_SURVEYS);
    let mut findings = Findings::default();
    while let Some(next) = surveys.next().await {
        findings.merge(next);
    }
    Ok(findings)
}
