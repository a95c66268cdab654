//! Positions and counters of the state, each in a row.

use redb::{ReadableTable, StorageError, Table};

/// Row key of the format version needed to read the rows.
pub(crate) const NEEDED: &str = "needed";

/// The log positions, clocks and format versions of the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Watermarks {
    pub(crate) last: u64,
    /// Entries after this one are in the log.
    pub(crate) low_water: u64,
    /// The folded purges are complete after this entry.
    pub(crate) floor: u64,
    /// The latest `SteadyClock` time of a batch that changed something.
    pub(crate) clock_ms: u64,
    /// The highest wall-clock time of such a batch, kept until the idempotency keys from before it
    /// have expired; 0 in files of earlier versions.
    pub(crate) date_ms: u64,
    /// The `clock_ms` of the batch that set `date_ms`.
    pub(crate) date_clock_ms: u64,
    /// Number of changes of edges and intents so far.
    pub(crate) position: u64,
    /// The format version that all members can read: see `version`.
    pub(crate) agreed_version: u64,
    /// The version required to read the rows.
    pub(crate) required_version: u64,
}

impl Watermarks {
    /// Records the steady and wall-clock times of a batch that changed something. If the wall clock
    /// went back, the higher value is kept until all idempotency keys from before it have expired,
    /// `expiry_ms` later.
    pub(crate) fn advance_clock(&mut self, now_ms: u64, date_ms: u64, expiry_ms: u64) {
        self.clock_ms = now_ms;
        if date_ms >= self.date_ms || now_ms.saturating_sub(self.date_clock_ms) > expiry_ms {
            (self.date_ms, self.date_clock_ms) = (date_ms, now_ms);
        }
    }

    /// Reads the watermarks; a missing row is 0.
    pub(crate) fn read(rows: &impl ReadableTable<&'static str, u64>) -> Result<Self, StorageError> {
        let mark =
            |name: &str| Ok::<_, StorageError>(rows.get(name)?.map_or(0, |mark| mark.value()));
        Ok(Self {
            last: mark("last")?,
            low_water: mark("low_water")?,
            floor: mark("floor")?,
            clock_ms: mark("clock_ms")?,
            date_ms: mark("date_ms")?,
            date_clock_ms: mark("dated_ms")?,
            position: mark("position")?,
            agreed_version: mark("agreed")?,
            required_version: mark(NEEDED)?,
        })
    }

    pub(crate) fn write(self, rows: &mut Table<'_, &'static str, u64>) -> Result<(), StorageError> {
        let Self {
            last,
            low_water,
            floor,
            clock_ms,
            date_ms,
            date_clock_ms,
            position,
            agreed_version,
            required_version,
        } = self;
        rows.insert("last", last)?;
        rows.insert("low_water", low_water)?;
        rows.insert("floor", floor)?;
        rows.insert("clock_ms", clock_ms)?;
        rows.insert("date_ms", date_ms)?;
        rows.insert("dated_ms", date_clock_ms)?;
        rows.insert("position", position)?;
        rows.insert("agreed", agreed_version)?;
        rows.insert(NEEDED, required_version)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Watermarks;

    #[test]
    fn a_date_far_ahead_is_kept_until_older_keys_have_expired() {
        let mut marks = Watermarks::default();
        let rows = [
            // time, date: the date that is kept
            ((10, 10), 10),
            ((20, 900), 900),
            ((30, 30), 900),
            ((120, 120), 900),
            ((121, 121), 121),
        ];
        for ((now_ms, date_ms), want) in rows {
            marks.advance_clock(now_ms, date_ms, 100);
            assert_eq!((marks.clock_ms, marks.date_ms), (now_ms, want));
        }
    }
}
