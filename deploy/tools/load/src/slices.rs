//! How a simulated edge caches a file that clients read in ranges: whole, or in slices if it is large.

use std::cmp::Reverse;
use std::ops::Range;

/// The settings of a site for slices.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slicing {
    /// Larger files are cached in slices.
    pub above: u64,
    /// The size of a slice, at least 1.
    pub size: u64,
    /// In a smaller file that is not cached, a range that starts beyond this is fetched alone.
    pub skip: u64,
}

impl Default for Slicing {
    fn default() -> Self {
        Self { above: 16 << 20, size: 1 << 20, skip: 4 << 20 }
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

/// How many ranges of a response an edge caches separately.
const MAX_PARTS: usize = 16;

/// What one cache has of a file that is not sliced.
#[derive(Debug, Default)]
pub(crate) struct FileParts {
    is_whole: bool,
    /// Separate ranges, each with the object that stands for it.
    parts: Vec<(Range<u64>, u32)>,
}

impl FileParts {
    /// The object that serves `bytes`: a cached part, or a new one from `add`. `None`: the whole file.
    pub(crate) fn select_part(
        &mut self,
        bytes: &Range<u64>,
        skip: u64,
        add: impl FnOnce() -> u32,
    ) -> Option<u32> {
        self.is_whole |= bytes.start <= skip;
        if self.is_whole {
            return None;
        }
        let covers = |part: &Range<u64>| part.start <= bytes.start && bytes.end <= part.end;
        if let Some((_, object)) = self.parts.iter().find(|(part, _)| covers(part)) {
            return Some(*object);
        }
        let mut merged = bytes.clone();
        let touches = |part: &Range<u64>| part.start <= bytes.end && bytes.start <= part.end;
        for (part, _) in self.parts.extract_if(.., |(part, _)| touches(part)) {
            merged = merged.start.min(part.start)..merged.end.max(part.end);
        }
        self.parts.sort_by_key(|(part, _)| Reverse(part.end - part.start));
        self.parts.truncate(MAX_PARTS - 1);
        let object = add();
        self.parts.push((merged, object));
        Some(object)
    }
}
