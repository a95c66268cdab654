//! Metrics of the traffic between the edges of a CDN.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_edge_proxy::state::Edge;
use meridian_edge_upstream::shield_protocol::ShieldCounters;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

pub(crate) fn encode(
    counters: &ShieldCounters,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    encode_family(
        encoder,
        "edge_shield_needs",
        "Requests of other edges by whether this one had the required purges: at once, after a \
         wait, or not, so that they bypassed the cache. A rise of bypassed: this edge receives \
         purges late",
        "result",
        &[
            ("met", &counters.met),
            ("caught_up", &counters.caught_up),
            ("bypassed", &counters.bypassed),
        ],
    )?;
    encode_family(
        encoder,
        "edge_shield_fetches",
        "Responses of shields and peers by the purges that they include: all required ones, fewer, \
         unknown (not cached), or none because the other edge does not recognize this one (refused: \
         compare the secrets and the sites)",
        "fill",
        &[
            ("current", &counters.filled),
            ("older", &counters.older),
            ("unknown", &counters.unknown),
            ("refused", &counters.rejected),
        ],
    )
}

/// Metrics of the region cache and of announced shields.
pub(crate) fn encode_peers(edge: &Edge, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let counters = &edge.peers.counters;
    encode_family(
        encoder,
        "edge_peer_fetches",
        "Fetches from the owner of a URL in the region: its hits, its misses, and attempts without \
         a response, which went on to a shield or an origin",
        "result",
        &[("hit", &counters.hits), ("miss", &counters.misses), ("failed", &counters.failures)],
    )?;
    encode_family(
        encoder,
        "edge_peer_invalidations",
        "Invalidations for owners and shields after unsafe requests, by whether they were confirmed \
         before the response",
        "result",
        &[
            ("confirmed", &counters.invalidations_confirmed),
            ("unconfirmed", &counters.invalidations_unconfirmed),
        ],
    )?;
    let handover = &edge.handover.counters;
    encode_family(
        encoder,
        "edge_handover_responses",
        "Cached responses that this edge has fetched from former owners: cached here, not needed or \
         not cacheable here, or failed. A rise of failed: compare the sites and purges of the edges",
        "result",
        &[("moved", &handover.moved), ("skipped", &handover.skipped), ("failed", &handover.failed)],
    )?;
    let peers = edge.peers.load();
    let senders = peers.siblings.siblings.iter().filter(|sibling| sibling.is_handing_over());
    let running = if edge.handover.is_enabled() { senders.count() } else { 0 };
    let gauges = [
        ("edge_handovers_running", "Edges that may still have responses for this one", running),
        ("edge_peers", "Members of the region cache, with this edge", peers.count_members()),
        ("edge_shields", "Shields that the control plane has announced", peers.shields.all().len()),
    ];
    for (name, help, count) in gauges {
        let metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
        ConstGauge::new(i64::try_from(count).unwrap_or(i64::MAX)).encode(metric)?;
    }
    Ok(())
}

/// Encodes a counter with one series for each value of `label`.
fn encode_family(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    label: &str,
    series: &[(&str, &AtomicU64)],
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (value, count) in series {
        let count = ConstCounter::new(count.load(Ordering::Relaxed));
        count.encode(metric.encode_family(&[(label, *value)])?)?;
    }
    Ok(())
}
