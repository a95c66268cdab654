//! Metrics of the traffic between the edges of a CDN.

use std::fmt;
use std::sync::atomic::Ordering;

use meridian_edge_upstream::shield_protocol::ShieldCounters;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

pub(crate) fn encode(
    counters: &ShieldCounters,
    encoder: &mut DescriptorEncoder<'_>,
) -> fmt::Result {
    let needs = [
        ("met", &counters.met),
        ("caught_up", &counters.caught_up),
        ("bypassed", &counters.bypassed),
    ];
    let mut metric = encoder.encode_descriptor(
        "edge_shield_needs",
        "Requests of other edges by whether this one had the required purges: at once, after a \
         wait, or not, so that they bypassed the cache. A rise of bypassed: this edge receives \
         purges late",
        None,
        MetricType::Counter,
    )?;
    for (result, count) in needs {
        let value = ConstCounter::new(count.load(Ordering::Relaxed));
        value.encode(metric.encode_family(&[("result", result)])?)?;
    }
    let fills = [
        ("current", &counters.filled),
        ("older", &counters.older),
        ("unknown", &counters.unknown),
        ("refused", &counters.rejected),
    ];
    let mut metric = encoder.encode_descriptor(
        "edge_shield_fetches",
        "Responses of shields by the purges that they include: all required ones, fewer, unknown \
         (not cached), or none because the shield does not recognize this edge (refused: compare \
         the secrets and the names of the sites)",
        None,
        MetricType::Counter,
    )?;
    for (fill, count) in fills {
        let value = ConstCounter::new(count.load(Ordering::Relaxed));
        value.encode(metric.encode_family(&[("fill", fill)])?)?;
    }
    Ok(())
}
