//! How many spans were sent and lost.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;

/// The spans of a tracer.
#[derive(Debug, Default)]
pub(super) struct Counts {
    /// The collector has them.
    pub(super) sent: AtomicU64,
    /// There was no room for them, or the collector did not take them.
    pub(super) lost: AtomicU64,
}

/// Adds both to the metrics of a node.
pub(super) fn register(registry: &mut Registry, read: fn() -> (u64, u64)) {
    registry.register_collector(Box::new(Spans { read }));
}

#[derive(Debug)]
struct Spans {
    read: fn() -> (u64, u64),
}

impl Collector for Spans {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let (sent, lost) = (self.read)();
        let of_lost = "Spans that were not delivered to the trace collector. A rise: it is down or \
                       too slow, or telemetry.sample is too high.";
        let rows = [
            ("trace_spans_sent", "Spans accepted by the trace collector.", sent),
            ("trace_spans_lost", of_lost, lost),
        ];
        for (name, help, count) in rows {
            let counter = ConstCounter::new(count);
            let metric = encoder.encode_descriptor(name, help, None, counter.metric_type())?;
            counter.encode(metric)?;
        }
        Ok(())
    }
}

impl Counts {
    /// Sent and lost.
    pub(super) fn read(&self) -> (u64, u64) {
        (self.sent.load(Ordering::Relaxed), self.lost.load(Ordering::Relaxed))
    }
}
