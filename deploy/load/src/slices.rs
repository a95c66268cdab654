//! How a simulated edge caches a file that clients read in ranges: whole, or in slices if it is large.

use std::ops::Range;

/// The settings of a site for slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slicing {
    /// Larger files are cached in slices.
    pub above: u64,
    /// The size of a slice, at least 1.
    pub size: u64,
}

impl Default for Slicing {
    fn default() -> Self {
        Self { above: 16 << 20, size: 1 << 20 }
    }
}

impl Slicing {
    /// The numbers of the slices that overlap `bytes`.
    pub(crate) fn list_slices(self, bytes: &Range<u64>) -> Range<u64> {
        bytes.start / self.size..bytes.end.div_ceil(self.size)
    }

    /// How many of these `bytes` are in one of their slices.
    pub(crate) fn count_bytes(self, slice: u64, bytes: &Range<u64>) -> u64 {
        let start = slice * self.size;
        bytes.end.min(start.saturating_add(self.size)) - bytes.start.max(start)
    }

    /// Enlarges the slices until reads of so many `bytes` touch about `max_slices`.
    pub(crate) fn limit(self, bytes: u64, max_slices: u64) -> Self {
        Self { size: self.size.max((bytes / max_slices).next_power_of_two()), ..self }
    }
}
