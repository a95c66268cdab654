//! The hit ratios of a plan by TTL and memory, and the cell that it recommends.
//!
//! # Invariants
//! - The sentences, the table and the chart of a plan all read this grid, so they agree.

use crate::plan::results::{Column, Grid, Point, Recommendation};

/// The hit ratio that a shorter TTL may cost. It is worth more than memory: changes show sooner.
const TTL_TOLERANCE: f64 = 0.03;

/// The hit ratio that a smaller cache may cost.
const MEMORY_TOLERANCE: f64 = 0.01;

/// The byte hit ratio that it may cost. A small cache keeps the many small objects, and so most
/// hits, while it fetches each large file again and again.
const BYTES_TOLERANCE: f64 = 0.03;

/// The smallest cache that is recommended.
pub(super) const MIN_BYTES: u64 = 1 << 20;

/// Up to eight powers of two, the last of which holds all objects.
pub(super) fn list_round_sizes(total_size: u64, is_sized: bool) -> Vec<u64> {
    let min = if is_sized { MIN_BYTES } else { 1 };
    let max = total_size.clamp(min, 1 << 63).next_power_of_two();
    (0..8).rev().map(|halvings| max >> halvings).filter(|size| *size >= min).collect()
}

impl Column {
    fn find_max_ratio(&self) -> f64 {
        self.points.iter().map(|point| point.ratios.hit_ratio).fold(0.0, f64::max)
    }

    /// The smallest cache that has nearly all hits of this TTL, by requests.
    pub(super) fn find_memory_for_hits(&self) -> Option<Point> {
        let min = self.find_max_ratio() - MEMORY_TOLERANCE;
        self.points.iter().find(|point| point.ratios.hit_ratio >= min).copied()
    }

    /// The smallest cache that has nearly all hits of this TTL, by requests and by bytes.
    pub(super) fn find_enough_memory(&self) -> Option<Point> {
        let min = self.find_max_ratio() - MEMORY_TOLERANCE;
        let read_bytes = |point: &Point| point.ratios.byte_hit_ratio.unwrap_or_default();
        let min_bytes = self.points.iter().map(read_bytes).reduce(f64::max)? - BYTES_TOLERANCE;
        let is_enough =
            |point: &&Point| point.ratios.hit_ratio >= min && read_bytes(point) >= min_bytes;
        self.points.iter().find(is_enough).or(self.points.last()).copied()
    }
}

impl Grid {
    pub(super) fn find_column(&self, ttl_seconds: Option<u64>) -> Option<&Column> {
        self.columns.iter().find(|column| column.ttl_seconds == ttl_seconds)
    }

    /// The shortest TTL and the smallest cache that come close to the best. `None`: nothing hits.
    pub(super) fn recommend_settings(&self) -> Option<Recommendation> {
        let max = self.columns.iter().map(Column::find_max_ratio).fold(0.0, f64::max);
        if max <= MEMORY_TOLERANCE {
            return None;
        }
        // With few hits, the tolerance must not cost most of them.
        let min = max - TTL_TOLERANCE.min(max / 10.0);
        let column = self.columns.iter().find(|column| column.find_max_ratio() >= min)?;
        let Point { memory, ratios } = column.find_enough_memory()?;
        Some(Recommendation { ttl_seconds: column.ttl_seconds, memory, ratios })
    }
}
