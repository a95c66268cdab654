//! The hit ratio, and estimates of it for other sizes of the memory and of the disk.

use std::fmt;

use meridian_control_wire::edge_status::{DiskHitRatioEstimate, HitRatioEstimate};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::outcome::Outcome;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::admin::metrics::EdgeCollector;

/// The hit ratio since the start and its estimates; empty while there is too little data.
#[derive(Default)]
pub(crate) struct HitRatioEstimates {
    pub(crate) by_memory: Vec<HitRatioEstimate>,
    /// Estimates for other disk sizes. Empty if there is no disk cache.
    pub(crate) by_disk: Vec<DiskHitRatioEstimate>,
}

impl HitRatioEstimates {
    pub(crate) fn for_edge(edge: &Edge) -> Self {
        let Some(misses) = edge.hit_estimator.miss_ratios() else { return Self::default() };
        let sites = edge.sites.load();
        let mut requests = 0;
        let mut hits = 0;
        for counters in sites.all().iter().flat_map(|site| site.counters.iter()) {
            requests += counters.requests();
            let hit_outcomes = Outcome::ALL.into_iter().filter(|outcome| outcome.is_hit());
            hits += hit_outcomes.map(|outcome| counters.read_outcome(outcome)).sum::<u64>();
        }
        if requests == 0 {
            return Self::default();
        }
        let miss_ratio = 1.0 - hits as f64 / requests as f64;
        let hit_ratio = |factor: f64| (1.0 - miss_ratio * factor).clamp(0.0, 1.0);
        let by_memory = misses.by_memory.iter();
        let by_disk = misses.by_disk.iter();
        Self {
            by_memory: by_memory
                .map(|(memory, factor)| HitRatioEstimate {
                    memory: *memory,
                    hit_ratio: hit_ratio(*factor),
                })
                .collect(),
            by_disk: by_disk
                .map(|(disk, factor)| DiskHitRatioEstimate {
                    disk: *disk,
                    hit_ratio: hit_ratio(*factor),
                })
                .collect(),
        }
    }
}

impl EdgeCollector {
    pub(crate) fn encode_estimates(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let HitRatioEstimates { by_memory, by_disk } = HitRatioEstimates::for_edge(&self.0);
        if !by_memory.is_empty() {
            let mut metric = encoder.encode_descriptor(
                "edge_estimated_hit_ratio",
                "The hit ratio of the cache (memory 1), and estimates for half, twice and four \
                 times cache.capacity. A large gap above 1: more memory would help",
                None,
                MetricType::Gauge,
            )?;
            for HitRatioEstimate { memory, hit_ratio } in by_memory {
                let labels = [("memory", memory.to_string())];
                ConstGauge::new(hit_ratio).encode(metric.encode_family(&labels)?)?;
            }
        }
        if !by_disk.is_empty() {
            let mut metric = encoder.encode_descriptor(
                "edge_disk_estimated_hit_ratio",
                "The hit ratio of the cache (disk 1), and estimates for half, twice and four times \
                 disk.capacity. A large gap above 1: a larger disk would help",
                None,
                MetricType::Gauge,
            )?;
            for DiskHitRatioEstimate { disk, hit_ratio } in by_disk {
                let labels = [("disk", disk.to_string())];
                ConstGauge::new(hit_ratio).encode(metric.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}
