//! Metrics of the memory budget.

use std::fmt;

use meridian_control_wire::edge_status::{MemoryPressure, MemoryStatus};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

pub(super) fn encode(status: &MemoryStatus, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let bytes = Some(&Unit::Bytes);
    let help = "Memory in use, by part. A rise of evicted: slow clients read large bodies. Of \
                other: many connections or sites";
    let mut used = encoder.encode_descriptor("edge_memory", help, bytes, MetricType::Gauge)?;
    for (part, value) in status.parts() {
        ConstGauge::new(value).encode(used.encode_family(&[("part", part)])?)?;
    }
    let pressure = match status.pressure {
        MemoryPressure::Normal => 0,
        MemoryPressure::High => 1,
        MemoryPressure::Critical => 2,
    };
    for (name, help, unit, value) in [
        (
            "edge_memory_limit",
            "The lowest of memory.limit, the cgroup's limit and the machine's memory",
            bytes,
            status.limit_bytes,
        ),
        (
            "edge_memory_cache_capacity",
            "What the memory limit leaves for the cache. Below cache.capacity: raise the limit",
            bytes,
            status.cache_capacity_bytes,
        ),
        (
            "edge_memory_pressure",
            "1: the cache is below cache.capacity for lack of memory. 2: new connections wait, too",
            None,
            pressure,
        ),
    ] {
        let metric = encoder.encode_descriptor(name, help, unit, MetricType::Gauge)?;
        ConstGauge::new(value).encode(metric)?;
    }
    Ok(())
}
