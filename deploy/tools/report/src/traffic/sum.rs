//! Adds up the traffic reports of several edges.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use meridian_control_wire::traffic::{Detail, EdgeTraffic, Minute, TopList, TopRow, Totals};

/// The traffic of `edges` as if they were one.
pub(super) fn add_edges(edges: &[EdgeTraffic]) -> EdgeTraffic {
    let mut all = EdgeTraffic {
        since: edges.iter().map(|edge| edge.since).min().unwrap_or_default(),
        details: add_details(edges),
        differing: edges.iter().flat_map(|edge| edge.differing.iter().cloned()).collect(),
        unstable: edges.iter().flat_map(|edge| edge.unstable.iter().cloned()).collect(),
        is_tuned: edges.iter().any(|edge| edge.is_tuned),
        uncompressed: edges.iter().map(|edge| edge.uncompressed).sum(),
        query: find_common_query(edges),
        memory_gain: average_memory_gain(edges),
        top: TopList::ALL.into_iter().map(|list| (list, add_top_rows(edges, list))).collect(),
        minutes: add_minutes(edges),
        ..EdgeTraffic::default()
    };
    for edge in edges {
        add_totals(&mut all.totals, &edge.totals);
        for (name, requests) in &edge.cookies {
            *all.cookies.entry(name.clone()).or_default() += requests;
        }
        for (site, requests) in &edge.sites {
            *all.sites.entry(site.clone()).or_default() += requests;
        }
    }
    all
}

fn add_totals(sum: &mut Totals, more: &Totals) {
    sum.requests += more.requests;
    sum.hits += more.hits;
    sum.local += more.local;
    sum.errors += more.errors;
    sum.miss_micros += more.miss_micros;
    sum.origin_requests += more.origin_requests;
    for (cause, requests) in &more.causes {
        *sum.causes.entry(*cause).or_default() += requests;
    }
}

fn shorten_to_common(prefix: &mut String, other: &str) {
    let common = prefix.chars().zip(other.chars()).take_while(|(own, other)| own == other);
    let length = common.map(|(own, _)| own.len_utf8()).sum();
    prefix.truncate(length);
}

fn add_details(edges: &[EdgeTraffic]) -> Vec<Detail> {
    let mut sums = BTreeMap::new();
    for row in edges.iter().flat_map(|edge| &edge.details) {
        let empty = || Detail { requests: 0, ..row.clone() };
        let sum = sums.entry((row.cause, &row.detail)).or_insert_with(empty);
        sum.requests += row.requests;
        shorten_to_common(&mut sum.prefix, &row.prefix);
    }
    sums.into_values().collect()
}

/// The site's `query` setting, if it is identical at all edges that had requests for the site.
fn find_common_query(edges: &[EdgeTraffic]) -> Option<serde_json::Value> {
    let mut settings = edges.iter().filter(|edge| edge.totals.requests > 0).map(|edge| &edge.query);
    let first = settings.next().or(edges.first().map(|edge| &edge.query))?;
    first.clone().filter(|_| settings.all(|other| other == first))
}

/// The mean `memory_gain`, weighted by requests. An edge that reports no gain counts as zero.
fn average_memory_gain(edges: &[EdgeTraffic]) -> Option<f64> {
    let requests: u64 = edges.iter().map(|edge| edge.totals.requests).sum();
    let gains =
        edges.iter().filter_map(|edge| Some(edge.memory_gain? * edge.totals.requests as f64));
    Some(gains.reduce(|sum, gain| sum + gain)? / requests.max(1) as f64)
}

/// Merges one top list of all edges, in their order: by the guaranteed value.
fn add_top_rows(edges: &[EdgeTraffic], list: TopList) -> Vec<TopRow> {
    let mut sums = BTreeMap::new();
    for row in edges.iter().filter_map(|edge| edge.top.get(&list)).flatten() {
        let empty = || TopRow { name: row.name.clone(), value: 0, error: 0 };
        let sum = sums.entry(&row.name).or_insert_with(empty);
        sum.value += row.value;
        sum.error += row.error;
    }
    let mut rows: Vec<TopRow> = sums.into_values().collect();
    rows.sort_by_key(|row| Reverse(row.value.saturating_sub(row.error)));
    rows
}

fn add_minutes(edges: &[EdgeTraffic]) -> Vec<Minute> {
    let mut sums = BTreeMap::<u64, Totals>::new();
    for minute in edges.iter().flat_map(|edge| &edge.minutes) {
        add_totals(sums.entry(minute.at).or_default(), &minute.totals);
    }
    sums.into_iter().map(|(at, totals)| Minute { at, totals }).collect()
}
