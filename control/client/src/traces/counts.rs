//! How many spans were sent and lost.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

#[derive(Debug, Default)]
pub(super) struct SpanCounters {
    /// Spans that the collector accepted.
    pub(super) sent: AtomicU64,
    /// Spans dropped because the queue was full, or not accepted by the collector.
    pub(super) lost: AtomicU64,
}

/// Adds both counters to the metrics of a node.
pub(super) fn register(registry: &mut Registry, read: fn() -> (u64, u64)) {
    registry.register_collector(Box::new(SpanMetrics { read }));
}

#[derive(Debug)]
struct SpanMetrics {
    read: fn() -> (u64, u64),
}

impl Collector for SpanMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (sent, lost) = (self.read)();
        let lost_help = "Spans that were not delivered to the trace collector. A rise: it is down or \
                       too slow, or telemetry.sample is too high.";
        let rows = [
            ("trace_spans_sent", "Spans accepted by the trace collector.", sent),
            ("trace_spans_lost", lost_help, lost),
        ];
        for (name, help, count) in rows {
            let counter = ConstCounter::new(count);
            let metric = encoder.encode_descriptor(name, help, None, counter.metric_type())?;
            counter.encode(metric)?;
        }
        Ok(())
    }
}

impl SpanCounters {
    /// Returns `(sent, lost)`.
    pub(super) fn read(&self) -> (u64, u64) {
        (self.sent.load(Ordering::Relaxed), self.lost.load(Ordering::Relaxed))
    }
}
