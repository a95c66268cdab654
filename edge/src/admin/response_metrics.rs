//! Metrics of what clients have got, by site: status, bytes, duration.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Unit;

use crate::site::counters::SiteCounters;
use crate::site::response_counters::{Durations, LIMITS, STATUSES};
use crate::site::{Site, Sites};

pub(super) fn encode(sites: &Sites, lost: u64, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    responses(sites, encoder)?;
    durations(sites, encoder)?;
    let metric = encoder.encode_descriptor(
        "edge_access_log_lost",
        "Access log lines that were not written. A rise: the disk is full, the file cannot be \
         created, or its reader is too slow. The log of the edge has the reason",
        None,
        MetricType::Counter,
    )?;
    ConstCounter::new(lost).encode(metric)
}

fn read(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

fn responses(sites: &Sites, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(
        "edge_responses",
        "Responses to clients by site and status class. A rise of 5xx: edge_fetch_errors_total has \
         the reason. A rise of 4xx: links are broken, or clients are refused",
        None,
        MetricType::Counter,
    )?;
    for site in sites.all() {
        for (at, class) in STATUSES.into_iter().enumerate() {
            let count = |core: &Arc<SiteCounters>| core.responses.statuses.get(at).map_or(0, read);
            let labels = [("site", site.name.as_str()), ("status", class)];
            let count = ConstCounter::new(site.counters.iter().map(count).sum::<u64>());
            count.encode(metric.encode_family(&labels)?)?;
        }
    }
    let mut metric = encoder.encode_descriptor(
        "edge_sent",
        "Body bytes sent to clients, by site, including tunnels",
        Some(&Unit::Bytes),
        MetricType::Counter,
    )?;
    for site in sites.all() {
        let sent = site.counters.iter().map(|core| read(&core.responses.sent)).sum::<u64>();
        let labels = [("site", site.name.as_str())];
        ConstCounter::new(sent).encode(metric.encode_family(&labels)?)?;
    }
    Ok(())
}

fn durations(sites: &Sites, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(
        "edge_request_duration",
        "Time from a request to the last byte of its response, by site; hit: from the cache, miss: \
         all others. Tunnels and event streams are measured until their headers. Slower misses: \
         the origin is slow. Slower hits: the edge or the networks of clients are slow",
        Some(&Unit::Seconds),
        MetricType::Histogram,
    )?;
    type Read = fn(&SiteCounters) -> &Durations;
    let kinds: [(&str, Read); 2] =
        [("hit", |core| &core.responses.hits), ("miss", |core| &core.responses.misses)];
    for site in sites.all() {
        for (cache, kind) in kinds {
            let (sum, classes) = added(site, kind);
            let labels = [("site", site.name.as_str()), ("cache", cache)];
            let count = classes.iter().map(|(_, count)| count).sum();
            let mut metric = metric.encode_family(&labels)?;
            metric.encode_histogram::<NoLabelSet>(sum, count, &classes, None)?;
        }
    }
    Ok(())
}

/// The sum of all cores, and their counts with the limit of each class.
fn added(site: &Site, read: fn(&SiteCounters) -> &Durations) -> (f64, Vec<(f64, u64)>) {
    let limits = LIMITS.iter().map(|limit| limit.as_secs_f64()).chain([f64::INFINITY]);
    let mut classes: Vec<(f64, u64)> = limits.map(|limit| (limit, 0)).collect();
    let mut sum = 0.0;
    for core in site.counters.iter() {
        let (seconds, counts) = read(core).read();
        sum += seconds;
        for ((_, total), count) in classes.iter_mut().zip(counts) {
            *total += count;
        }
    }
    (sum, classes)
}
