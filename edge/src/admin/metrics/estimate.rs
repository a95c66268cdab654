//! The hit ratio, and estimates of it for other sizes of the memory and of the disk.

use std::fmt;

use meridian_control_wire::edge_status::{DiskHitRatioEstimate, HitRatioEstimate};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::admin::metrics::Reader;
use crate::site::outcome::Outcome;
use crate::state::Edge;

/// The hit ratio since the start and its estimates; empty while there is too little data.
#[derive(Default)]
pub(crate) struct Estimates {
    pub(crate) by_memory: Vec<HitRatioEstimate>,
    /// Also empty without a disk.
    pub(crate) by_disk: Vec<DiskHitRatioEstimate>,
}

impl Estimates {
    pub(crate) fn of(edge: &Edge) -> Self {
        let Some(misses) = edge.ghosts.misses() else { return Self::default() };
        let sites = edge.sites.load();
        let (mut requests, mut hits) = (0, 0);
        for counters in sites.all().iter().flat_map(|site| site.counters.iter()) {
            requests += counters.requests();
            let of = Outcome::ALL.into_iter().filter(|outcome| outcome.is_hit());
            hits += of.map(|outcome| counters.outcome(outcome)).sum::<u64>();
        }
        if requests == 0 {
            return Self::default();
        }
        let missed = 1.0 - hits as f64 / requests as f64;
        let hit_ratio = |times: f64| (1.0 - missed * times).clamp(0.0, 1.0);
        let by_memory = misses.by_memory.iter();
        let by_disk = misses.by_disk.iter();
        Self {
            by_memory: by_memory
                .map(|(memory, times)| HitRatioEstimate {
                    memory: *memory,
                    hit_ratio: hit_ratio(*times),
                })
                .collect(),
            by_disk: by_disk
                .map(|(disk, times)| DiskHitRatioEstimate {
                    disk: *disk,
                    hit_ratio: hit_ratio(*times),
                })
                .collect(),
        }
    }
}

impl Reader {
    pub(crate) fn estimate(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let Estimates { by_memory, by_disk } = Estimates::of(&self.0);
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
