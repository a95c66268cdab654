//! Metrics of responses to clients, by site: status, bytes, duration.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use meridian_control_node::metrics::StatusCodeCounters;
use meridian_control_wire::traffic::Cause;
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::traffic::counters::SiteCounters;
use meridian_edge_proxy::traffic::response_counters::{
    BUCKET_BOUNDS, DurationHistogram, STATUS_CLASSES,
};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

use crate::admin::series_limit::{Labels, SeriesLimit, to_count};

pub(super) fn encode(
    sites: &Sites,
    limit: &mut SeriesLimit,
    lost: u64,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    encode_responses(sites, limit, encoder)?;
    encode_misses(sites, limit, encoder)?;
    encode_durations(sites, limit, encoder)?;
    let metric = encoder.encode_descriptor(
        "edge_access_log_lost",
        "Access log lines that were not written. A rise: the disk is full, the file cannot be \
         created, or its reader is too slow. The log of the edge has the reason",
        None,
        MetricType::Counter,
    )?;
    ConstCounter::new(lost).encode(metric)
}

fn load_counter(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

fn encode_responses(
    sites: &Sites,
    limit: &mut SeriesLimit,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(
        "edge_responses",
        "Responses to clients by site and status class. A rise of 5xx: edge_fetch_errors_total has \
         the reason. A rise of 4xx: links are broken, or clients are refused",
        None,
        MetricType::Counter,
    )?;
    let rows = sites.all().iter().flat_map(|site| {
        STATUS_CLASSES.into_iter().enumerate().map(move |(index, class)| {
            let count = |core: &Arc<SiteCounters>| core.responses.read_class(index);
            (
                Labels::new(&site.name).with_kind("status", class),
                site.counters.iter().map(count).sum::<u64>(),
            )
        })
    });
    limit.encode_counters("edge_responses", metric, rows)?;
    let metric = encoder.encode_descriptor(
        "edge_responses_by_code",
        "Responses to clients by site and status code; uncommon codes are `other`. A rise of 429: \
         a rate limit applies. A rise of 502 or 504: the origin fails or is slow",
        None,
        MetricType::Counter,
    )?;
    let rows = sites.all().iter().flat_map(|site| {
        let cores = site.counters.iter().flat_map(|core| core.responses.codes());
        let totals = StatusCodeCounters::sum(cores).into_iter();
        totals.map(|(code, count)| (Labels::new(&site.name).with_kind("code", code), count))
    });
    limit.encode_counters("edge_responses_by_code", metric, rows)?;
    let metric = encoder.encode_descriptor(
        "edge_sent",
        "Body bytes sent to clients, by site, including tunnels",
        Some(&Unit::Bytes),
        MetricType::Counter,
    )?;
    let rows = sites.all().iter().map(|site| {
        let cores = site.counters.iter().map(|core| &core.responses);
        let counters = cores.flat_map(|core| [&core.bytes_sent, &core.edge_bytes_sent]);
        let sent = counters.map(load_counter).sum::<u64>();
        (Labels::new(&site.name), sent)
    });
    limit.encode_counters("edge_sent", metric, rows)
}

fn encode_misses(
    sites: &Sites,
    limit: &mut SeriesLimit,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let metric = encoder.encode_descriptor(
        "edge_misses",
        "Requests that went upstream, by site and cause. A rise: meridian traffic misses has \
         details and advice",
        None,
        MetricType::Counter,
    )?;
    let rows = sites.all().iter().flat_map(|site| {
        Cause::ALL.map(|cause| {
            let count = site.counters.iter().map(|core| core.read_cause(cause)).sum::<u64>();
            (Labels::new(&site.name).with_kind("cause", cause.name()), count)
        })
    });
    limit.encode_counters("edge_misses", metric, rows)
}

fn encode_durations(
    sites: &Sites,
    limit: &mut SeriesLimit,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(
        "edge_request_duration",
        "Time from a request to the last byte of its response, by site; hit: from the cache, miss: \
         all others. Tunnels and event streams are measured until their headers. Slower misses: \
         the origin is slow. Slower hits: the edge or the networks of clients are slow",
        Some(&Unit::Seconds),
        MetricType::Histogram,
    )?;
    type Read = fn(&SiteCounters) -> &DurationHistogram;
    let kinds: [(&str, Read); 2] =
        [("hit", |core| &core.responses.hits), ("miss", |core| &core.responses.misses)];
    let rows = sites.all().iter().flat_map(|site| {
        kinds.map(|(cache, kind)| {
            (Labels::new(&site.name).with_kind("cache", cache), sum_histogram(site, kind))
        })
    });
    for (labels, [sum, counts @ ..]) in limit.fold_counters("edge_request_duration", rows) {
        let bounds = BUCKET_BOUNDS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(counts.map(to_count)).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        metric
            .encode_family(&labels)?
            .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
    }
    Ok(())
}

/// Sums over all cores: the total seconds, followed by the count of each bucket.
fn sum_histogram(
    site: &Site,
    read: fn(&SiteCounters) -> &DurationHistogram,
) -> [f64; BUCKET_BOUNDS.len() + 2] {
    let mut totals = [0.0; BUCKET_BOUNDS.len() + 2];
    for core in site.counters.iter() {
        let (seconds, counts) = read(core).read();
        let values = [seconds].into_iter().chain(counts.map(|count| count as f64));
        totals.iter_mut().zip(values).for_each(|(total, value)| *total += value);
    }
    totals
}
