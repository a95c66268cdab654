//! Partial responses (206), and the sizes of objects that follow from them.
//!
//! Most logs have only the length of a part. A client is then assumed to read a file in order, from
//! its start, as players and download managers do.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::ops::Range;

/// The part of a body that one response had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Part {
    pub(crate) start: u64,
    /// Its length, at least 1.
    pub length: u64,
    /// The length of the complete body.
    pub(crate) total: Option<u64>,
    /// The log does not have `start`.
    pub(crate) is_guessed: bool,
}

/// Larger offsets (16 TiB) are made up by clients, and would overflow sums.
const MAX_OFFSET: u64 = 1 << 44;

impl Part {
    /// `range` is a `Content-Range`, a `Range` or the first byte. `None` if the length is unknown.
    pub(crate) fn parse(range: Option<&str>, sent: Option<u64>) -> Option<Self> {
        let parse = |text: &str| text.trim().parse().ok().filter(|n: &u64| *n < MAX_OFFSET);
        let range = range.unwrap_or_default().trim_start_matches("bytes");
        let range = range.trim_start_matches([' ', '=', '+']);
        let (range, total) = range.split_once('/').unwrap_or((range, ""));
        let (start, last) = range.split_once('-').unwrap_or((range, ""));
        let start = parse(start);
        let requested = start.zip(parse(last)).and_then(|(start, last)| last.checked_sub(start));
        // A client may leave early, and some logs count the headers.
        let length = requested.map(|span| span + 1).into_iter().chain(sent).min()?;
        Some(Self {
            start: start.unwrap_or(0),
            length: length.clamp(1, MAX_OFFSET),
            total: parse(total),
            is_guessed: start.is_none(),
        })
    }

    /// Its bytes in a body of this `size`. A client that has reached the end starts again.
    pub fn locate(self, size: u64) -> Range<u64> {
        let size = size.max(1);
        let length = self.length.min(size);
        let start = (self.start % size).min(size - length);
        start..start + length
    }
}

/// What the requests for an object show of its size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ObjectSize {
    whole: Option<u64>,
    /// The size that its parts prove.
    min: u64,
    /// The end of its furthest part, which may be guessed.
    reached: u64,
}

impl ObjectSize {
    /// From the length of a complete response, or from a part.
    pub fn new(whole: Option<u64>, part: Option<Part>) -> Self {
        let Some(part) = part else { return Self { whole, ..Self::default() } };
        let reached = part.start + part.length;
        let min = if part.is_guessed { part.length } else { reached };
        Self { whole: whole.or(part.total), min, reached }
    }

    /// Adds what another request shows.
    pub fn merge(&mut self, other: Self) {
        self.whole = self.whole.max(other.whole);
        self.min = self.min.max(other.min);
        self.reached = self.reached.max(other.reached);
    }

    /// Whether any response was a part.
    pub fn has_parts(self) -> bool {
        self.reached > 0
    }

    /// The most likely size. A complete response that is shorter than a part was cut off.
    pub fn estimate(self) -> Option<u64> {
        self.whole.filter(|whole| *whole >= self.min).or(self.has_parts().then_some(self.reached))
    }
}

/// Max downloads that are followed. Beyond that, all start again.
const MAX_DOWNLOADS: usize = 1 << 19;

/// How far each client has read each file.
#[derive(Debug, Default)]
pub(crate) struct Downloads(HashMap<u64, u64>);

impl Downloads {
    /// Places `part` after the previous one of this `download`.
    pub(crate) fn place_part(&mut self, download: impl Hash, part: &mut Part) {
        if self.0.len() >= MAX_DOWNLOADS {
            self.0.clear();
        }
        let key = self.0.hasher().hash_one(download);
        let position = self.0.entry(key).or_default();
        part.start = *position;
        *position = (*position + part.length) % MAX_OFFSET;
    }
}
