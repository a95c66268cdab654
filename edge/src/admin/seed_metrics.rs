//! Metrics of seeding and of pinned responses.

use std::fmt;
use std::sync::atomic::Ordering;

use meridian_edge_proxy::state::seed_queue::SeedCounters;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

/// Writes the seed metrics. `pinned` is (pinned URLs, their bytes, pins dropped because memory was
/// full).
pub(crate) fn encode(
    counters: &SeedCounters,
    pinned: (u64, u64, u64),
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let outcomes = [
        ("fetched", &counters.fetched),
        ("sent", &counters.uploaded),
        ("present", &counters.present),
        ("failed", &counters.failed),
    ];
    let mut metric = encoder.encode_descriptor(
        "edge_seeds",
        "URLs that were fetched or uploaded before the first request, by result. A rise of failed: \
         `meridian seed --show` has the reasons",
        None,
        MetricType::Counter,
    )?;
    for (outcome, count) in outcomes {
        let value = ConstCounter::new(count.load(Ordering::Relaxed));
        value.encode(metric.encode_family(&[("outcome", outcome)])?)?;
    }
    let (urls, bytes, dropped) = pinned;
    let metric = encoder.encode_descriptor(
        "edge_pinned_urls",
        "Pinned URLs, which the cache keeps until a set time",
        None,
        MetricType::Gauge,
    )?;
    ConstGauge::new(urls).encode(metric)?;
    let metric = encoder.encode_descriptor(
        "edge_pinned",
        "Memory of pinned responses that the cache has evicted, in addition to edge_store_bytes",
        Some(&Unit::Bytes),
        MetricType::Gauge,
    )?;
    ConstGauge::new(bytes).encode(metric)?;
    let metric = encoder.encode_descriptor(
        "edge_pins_dropped",
        "Pinned responses that were dropped because memory was full. A rise: increase \
         seeding.pinned or cache.capacity",
        None,
        MetricType::Counter,
    )?;
    ConstCounter::new(dropped).encode(metric)
}
