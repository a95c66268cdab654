//! Counts what visitors see: pages and assets apart, and what costs the origin most.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use http::StatusCode;
use meridian_origin_release::browser::FAVICON;

use crate::cache_status::{CacheClaim, ForwardReason};
use crate::client::ResponseSummary;
use crate::counters::{micros, new_histogram};
use crate::crawl::References;
use crate::redirects::Redirect;
use crate::report::{HitCounts, Latency, MissGroup, VisitorStats};
use crate::visitors::browser_cache::Content;
use crate::visitors::cookies::strip_query;

/// Max pairs of a folder and a cause that are counted.
const MAX_GROUPS: usize = 10_000;
const REPORTED_GROUPS: usize = 3;

const NO_HEADER: &str = "no cache header";

#[derive(Default)]
pub(crate) struct VisitorCounters {
    pub(super) visits: u64,
    pub(super) last_redirect: Option<String>,
    pub(super) moved_requests: u64,
    page_views: u64,
    pages: HitCounts,
    assets: HitCounts,
    page_micros: Option<Histogram<u64>>,
    /// By the first segment of the path, and the cause.
    misses: BTreeMap<(String, String), MissGroup>,
    external_asset: Option<String>,
}

impl VisitorCounters {
    /// `elapsed` is absent if the page came from the browser's cache, or the run ended before it was complete.
    pub(super) fn record_page(&mut self, elapsed: Option<Duration>, references: &References) {
        self.page_views += 1;
        if let Some(elapsed) = elapsed {
            self.page_micros.get_or_insert_with(new_histogram).saturating_record(micros(elapsed));
        }
        if self.external_asset.is_none() {
            self.external_asset = references.external.first().cloned();
        }
    }

    pub(super) fn record_response(
        &mut self,
        target: &str,
        is_page: bool,
        summary: &ResponseSummary,
        content: &Content,
        is_third_party: bool,
    ) {
        let has_no_icon = target == FAVICON && summary.status == StatusCode::NOT_FOUND;
        let is_error = summary.status.as_u16() >= 400 && !has_no_icon;
        if is_error || summary.redirect == Some(Redirect::Endless) {
            return;
        }
        let counts = if is_page { &mut self.pages } else { &mut self.assets };
        counts.responses += 1;
        let cause = match summary.claim {
            CacheClaim::Unknown if !is_third_party => return, // the edge has answered by itself
            CacheClaim::Unknown => Some(NO_HEADER.to_owned()),
            CacheClaim::Hit | CacheClaim::Collapsed(_) => None,
            CacheClaim::Forwarded(reason) => explain_miss(reason, summary.stale, content),
        };
        let Some(cause) = cause else {
            counts.hits += 1;
            return;
        };
        counts.misses += u64::from(summary.claim != CacheClaim::Unknown);
        let path = strip_query(target);
        let key = (path.split_inclusive('/').take(2).collect(), cause.clone());
        if self.misses.len() >= MAX_GROUPS && !self.misses.contains_key(&key) {
            return;
        }
        let group = MissGroup { path: path.to_owned(), cause, requests: 0 };
        let group = self.misses.entry(key).or_insert(group);
        group.requests += 1;
        if group.path != path {
            let pairs = group.path.split_inclusive('/').zip(path.split_inclusive('/'));
            let shared = pairs.take_while(|(own, other)| own == other).map(|(own, _)| own);
            group.path = shared.chain(["*"]).collect();
        }
    }

    pub(crate) fn build_stats(&self, were_repeated: bool) -> VisitorStats {
        let mut groups = Vec::from_iter(self.misses.values());
        // If no response has a cache header, its absence means nothing.
        if [self.pages, self.assets].iter().all(|counts| counts.hits + counts.misses == 0) {
            groups.clear();
        }
        groups.sort_by_key(|group| Reverse(group.requests));
        VisitorStats {
            visits: self.visits,
            page_views: self.page_views,
            pages: self.pages,
            assets: self.assets,
            page_seconds: self.page_micros.as_ref().and_then(Latency::from_histogram),
            top_misses: groups.into_iter().take(REPORTED_GROUPS).cloned().collect(),
            external_asset: self.external_asset.clone(),
            redirect: self.last_redirect.clone().filter(|_| self.page_views == 0),
            moved_requests: self.moved_requests,
            were_repeated,
        }
    }
}

/// The cause of a forwarded request. `None` if the client got a cached copy, because the origin did
/// not respond.
fn explain_miss(reason: ForwardReason, is_stale: bool, content: &Content) -> Option<String> {
    let lines = content.headers.get_all("cache-status");
    let status = lines.iter().next_back().and_then(|line| line.to_str().ok()).unwrap_or_default();
    let member = status.rsplit(',').next().unwrap_or_default();
    let detail = member.split(';').find_map(|part| part.trim().strip_prefix("detail="));
    let is_copy = is_stale || member.contains("; ttl=0") || detail == Some("last-resort");
    if is_copy && !member.contains("fwd-status") && !member.contains("stored") {
        return None;
    }
    let is_stored = member.contains("stored");
    if is_stored && reason == ForwardReason::UriMiss && detail.is_none() {
        return Some("first request".to_owned());
    }
    let is_set = |name: &&str| content.find_member("cache-control", name).is_some();
    if let Some(directive) = ["no-store", "private", "no-cache"].into_iter().find(is_set) {
        return Some(format!("Cache-Control: {directive}"));
    }
    let cause = match (detail, reason) {
        (Some("no-lifetime" | "status"), _) => "no TTL",
        (Some("cookie"), _) => "the request has a cookie",
        (Some("rule"), _) | (None, ForwardReason::Bypass) => "a rule bypasses the cache",
        _ if !is_stored && content.headers.contains_key("set-cookie") => {
            "the response sets a cookie"
        }
        (Some(detail), _) if !is_stored => return Some(format!("detail={detail}")),
        (_, ForwardReason::VaryMiss) => {
            return Some(format!("Vary: {}", content.read_header("vary")));
        }
        (_, ForwardReason::Stale) => "expired, or no TTL",
        _ => "not in the cache",
    };
    Some(cause.to_owned())
}
