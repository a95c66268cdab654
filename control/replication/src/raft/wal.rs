//! The newest log entries, in a file that is overwritten from its beginning.
//!
//! A write-ahead log: an append is one short write and one sync, where a tree would write whole
//! pages. Its rows are moved to the database later, many at once. The database records the valid
//! epoch of this file.
//!
//! # Invariants
//! - A row is valid if it is complete, of the current epoch, and follows valid rows. Rows of
//!   earlier epochs are never read, and a crash leaves only a prefix of its last append.
//! - Damage to a row that was synced is an error, not a crash: other replicas may rely on that row.
//!   This cannot be detected for the last append, as nothing follows it.
//! - Rows of a later epoch than the database knows are an error, too: the database is an older one.
//! - The file size is limited; rows that do not fit are rejected.

use std::io;

use redb::StorageBackend;
use sha2::{Digest, Sha256};

/// Max file size.
const MAX_BYTES: usize = 4 << 20;

/// Step by which the file grows.
const GROWTH_STEP: usize = 256 << 10;

/// Size of a row's header: checksum, epoch, length, start of its append, index, committed index.
const HEADER_LEN: usize = 8 + 8 + 4 + 4 + 8 + 8;

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WalRow {
    pub(crate) index: u64,
    /// All entries before this one were committed when the row was written.
    pub(crate) commit_end: u64,
    /// The serialised entry.
    pub(crate) bytes: Vec<u8>,
}

/// The file and its write position.
#[derive(Debug)]
pub(crate) struct Wal {
    file: Box<dyn StorageBackend>,
    epoch: u64,
    end: usize,
    length: usize,
}

impl Wal {
    /// Opens the file, and returns its rows of `epoch`.
    pub(crate) fn open(
        file: Box<dyn StorageBackend>,
        epoch: u64,
    ) -> io::Result<(Self, Vec<WalRow>)> {
        let length = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        let mut bytes = vec![0; length.min(MAX_BYTES)];
        file.read(0, &mut bytes)?;
        if first_epoch(&bytes).is_some_and(|file_epoch| file_epoch > epoch) {
            let text = "newer than raft.redb: that is damaged, or was put back from an older copy. \
                        Remove the folder `data` of this replica: it then copies everything from \
                        the others";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        let rows = decode_rows(&bytes, epoch);
        let end = rows.iter().map(|row| HEADER_LEN + row.bytes.len()).sum();
        // The file grows only in whole steps, so any other length means that it was truncated.
        if !length.is_multiple_of(GROWTH_STEP) || has_later_append(&bytes, end, epoch) {
            let text = "damaged: log entries are missing that other replicas rely on. Remove the \
                        folder `data` of this replica: it then copies everything from the others";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok((Self { file, epoch, end, length }, rows))
    }

    /// The valid epoch.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Restarts at the beginning of the file with a new `epoch`, once the database has all rows.
    pub(crate) fn restart(&mut self, epoch: u64) {
        (self.epoch, self.end) = (epoch, 0);
    }

    /// Appends `rows`. They are on disk when this returns; `false` if they do not fit, and then
    /// none is written.
    pub(crate) fn append(&mut self, rows: &[WalRow]) -> io::Result<bool> {
        let size = rows.iter().map(|row| HEADER_LEN + row.bytes.len()).sum::<usize>();
        let end = self.end.saturating_add(size);
        if end > MAX_BYTES {
            return Ok(false);
        }
        let mut bytes = Vec::with_capacity(size);
        for row in rows {
            encode_row(&mut bytes, row, self.epoch, self.end);
        }
        if end > self.length {
            let length = end.next_multiple_of(GROWTH_STEP);
            self.file.set_len(length as u64)?;
            self.file.sync_data()?; // the new length must be durable before any row relies on it
            self.length = length; // updated last, so that growing is retried after an error
        }
        self.file.write(self.end as u64, &bytes)?;
        self.file.sync_data()?;
        self.end = end;
        Ok(true)
    }
}

fn encode_row(out: &mut Vec<u8>, row: &WalRow, epoch: u64, append_start: usize) {
    let start = out.len() + 8;
    let to_u32 = |size| u32::try_from(size).expect("sizes are limited by the file size");
    let length = to_u32(row.bytes.len());
    out.extend([0; 8]);
    out.extend(epoch.to_le_bytes());
    out.extend(length.to_le_bytes());
    out.extend(to_u32(append_start).to_le_bytes());
    out.extend(row.index.to_le_bytes());
    out.extend(row.commit_end.to_le_bytes());
    out.extend(&row.bytes);
    let (before, row) = out.split_at_mut(start);
    if let Some(slot) = before.last_chunk_mut() {
        *slot = checksum(row);
    }
}

fn checksum(bytes: &[u8]) -> [u8; 8] {
    let digest: [u8; 32] = Sha256::digest(bytes).into();
    digest.first_chunk().copied().unwrap_or_default()
}

/// The epoch of the first row, if it is complete.
fn first_epoch(bytes: &[u8]) -> Option<u64> {
    let epoch = u64::from_le_bytes(*bytes.get(8..)?.first_chunk()?);
    decode_row(bytes, epoch).map(|_| epoch)
}

/// The valid rows of `epoch` at the beginning of `bytes`.
fn decode_rows(mut bytes: &[u8], epoch: u64) -> Vec<WalRow> {
    let mut rows = Vec::new();
    while let Some((row, _, rest)) = decode_row(bytes, epoch) {
        rows.push(row);
        bytes = rest;
    }
    rows
}

/// Whether a later append exists after the damaged position `end`. An append starts only after
/// everything before it was synced.
fn has_later_append(bytes: &[u8], end: usize, epoch: u64) -> bool {
    let tail = bytes.get(end..).unwrap_or_default();
    let mut windows = tail.windows(HEADER_LEN).enumerate().skip(1);
    windows.any(|(at, head)| {
        // A cheap check first: most of the file is zeros or old epochs.
        let is_candidate =
            head.get(..8) != Some(&[0; 8]) && head.get(8..16) == Some(&epoch.to_le_bytes());
        let row = is_candidate.then(|| decode_row(tail.get(at..)?, epoch)).flatten();
        row.is_some_and(|(_, append_start, _)| append_start > end)
    })
}

/// Decodes the first row. Returns it with the file offset where its append began, and the remaining
/// bytes.
fn decode_row(bytes: &[u8], epoch: u64) -> Option<(WalRow, usize, &[u8])> {
    let (sum, covered) = bytes.split_first_chunk::<8>()?;
    let (row_epoch, rest) = covered.split_first_chunk::<8>()?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let (append_start, rest) = rest.split_first_chunk::<4>()?;
    let (index, rest) = rest.split_first_chunk::<8>()?;
    let (commit_end, rest) = rest.split_first_chunk::<8>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (row, rest) = rest.split_at_checked(length)?;
    let covered = covered.get(..HEADER_LEN - 8 + length)?;
    if u64::from_le_bytes(*row_epoch) != epoch || checksum(covered) != *sum {
        return None;
    }
    let index = u64::from_le_bytes(*index);
    let commit_end = u64::from_le_bytes(*commit_end);
    let append_start = usize::try_from(u32::from_le_bytes(*append_start)).ok()?;
    Some((WalRow { index, commit_end, bytes: row.to_vec() }, append_start, rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redb::StorageBackend;
    use redb::backends::InMemoryBackend;

    use super::{GROWTH_STEP, HEADER_LEN, MAX_BYTES, Wal, WalRow, decode_rows, encode_row};

    fn row(index: u64, length: usize) -> WalRow {
        WalRow { index, commit_end: index / 2, bytes: vec![b'x'; length] }
    }

    fn written(all: &[WalRow], epoch: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        all.iter().for_each(|row| encode_row(&mut bytes, row, epoch, 0));
        bytes
    }

    proptest! {
        #[test]
        fn a_crash_leaves_a_prefix(
            lengths in prop::collection::vec(0_usize..40, 1..8),
            at in any::<prop::sample::Index>(),
            flip in 1_u8..,
        ) {
            let all: Vec<WalRow> = (1..).zip(lengths).map(|(index, length)| row(index, length)).collect();
            let mut bytes = written(&all, 3);
            let at = at.index(bytes.len());
            let cut = decode_rows(&bytes[..at], 3);
            prop_assert!(all.starts_with(&cut));
            bytes[at] ^= flip;
            let bent = decode_rows(&bytes, 3);
            prop_assert_eq!(&bent, &cut, "up to the row that holds byte {}", at);
        }

        #[test]
        fn arbitrary_bytes_are_not_rows(
            bytes in prop::collection::vec(any::<u8>(), 0..200),
            epoch in 0_u64..2,
        ) {
            prop_assert_eq!(decode_rows(&bytes, epoch), []);
        }
    }

    /// Three appends of two rows each, and the position of each row.
    fn appends() -> (Vec<u8>, Vec<usize>) {
        let (mut bytes, mut places) = (Vec::new(), Vec::new());
        for first in [1, 3, 5] {
            let began = bytes.len();
            for index in [first, first + 1] {
                places.push(bytes.len());
                encode_row(&mut bytes, &row(index, 20), 3, began);
            }
        }
        bytes.resize(GROWTH_STEP, 0);
        (bytes, places)
    }

    fn opened(bytes: &[u8]) -> Result<usize, std::io::Error> {
        let file = InMemoryBackend::new();
        file.set_len(bytes.len() as u64).unwrap();
        file.write(0, bytes).unwrap();
        Wal::open(Box::new(file), 3).map(|(_, rows)| rows.len())
    }

    #[test]
    fn detects_damage_to_synced_rows() {
        let (bytes, places) = appends();
        assert_eq!(opened(&bytes).unwrap(), 6);
        for (number, place) in places.into_iter().enumerate() {
            for at in [place, place + 9, place + HEADER_LEN + 3] {
                let mut bent = bytes.clone();
                bent[at] ^= 4;
                let found = opened(&bent);
                // The last append may have been cut off by a crash.
                assert_eq!(found.ok(), (number >= 4).then_some(number), "row {number}, byte {at}");
            }
        }
        assert!(opened(&bytes[..GROWTH_STEP - 1]).is_err(), "cut short");
        assert_eq!(opened(&[]).unwrap(), 0);
    }

    #[test]
    fn ignores_rows_of_earlier_epochs() {
        let long = written(&[row(1, 9), row(2, 9), row(3, 9)], 1);
        let mut file = written(&[row(1, 9)], 2);
        file.extend(&long[file.len()..]); // which begins with a complete row
        assert_eq!(decode_rows(&file, 2), [row(1, 9)]);
        assert_eq!(decode_rows(&file, 1), []);
    }

    #[test]
    fn detects_a_database_that_is_older() {
        let mut bytes = written(&[row(1, 9), row(2, 9)], 3);
        bytes.resize(GROWTH_STEP, 0);
        for (epoch, rows) in [(2, None), (3, Some(2)), (4, Some(0))] {
            let file = InMemoryBackend::new();
            file.set_len(GROWTH_STEP as u64).unwrap();
            file.write(0, &bytes).unwrap();
            let opened = Wal::open(Box::new(file), epoch);
            assert_eq!(opened.ok().map(|(_, rows)| rows.len()), rows, "epoch {epoch}");
        }
    }

    #[test]
    fn appends_everything_or_nothing() {
        let (mut wal, found) = Wal::open(Box::new(InMemoryBackend::new()), 0).unwrap();
        assert_eq!(found, []);
        let most = MAX_BYTES - 2 * HEADER_LEN - 5;
        assert!(wal.append(&[row(1, 5)]).unwrap());
        assert!(!wal.append(&[row(2, 0), row(3, most)]).unwrap());
        assert!(wal.append(&[row(2, most)]).unwrap());
        assert!(!wal.append(&[row(3, 0)]).unwrap());
        wal.restart(1);
        assert!(wal.append(&[row(3, 0)]).unwrap());
    }
}
