//! The list file of a segment: an index of its records, which is all that startup reads.
//!
//! After the file header, a list consists of batches:
//!
//! | bytes | content |
//! | --- | --- |
//! | 0 to 8 | checksum of the rest of the batch |
//! | 8 to 16 | its own offset in the file |
//! | 16 to 20 | number of entries |
//! | 20 to 24 | 1 if all records before this batch are synced, else 0 |
//! | from 24 | entries of 24 bytes: key hash, stamp, offset and length in units of 64 bytes |
//!
//! An entry with length 0 is a tombstone: it invalidates the key's earlier records, in this segment
//! and in older ones.

use crate::format::{Checksums, FileKind, HEADER_LEN, take_array};

pub(crate) const KIND: FileKind = *b"list";
/// Max size of a list file: far more than any segment needs.
pub(crate) const MAX_BYTES: u64 = 16 << 30;
const BATCH_HEADER_LEN: usize = 24;
const ENTRY_LEN: usize = 24;

/// The entry for a record, or a tombstone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: u64,
    pub(crate) stamp: u64,
    pub(crate) offset: u32,
    pub(crate) units: u32,
}

impl Entry {
    pub(crate) const fn tombstone(hash: u64) -> Self {
        Self { hash, stamp: 0, offset: 0, units: 0 }
    }

    pub(crate) const fn is_tombstone(&self) -> bool {
        self.units == 0
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            hash: u64::from_le_bytes(take_array(&mut bytes)?),
            stamp: u64::from_le_bytes(take_array(&mut bytes)?),
            offset: u32::from_le_bytes(take_array(&mut bytes)?),
            units: u32::from_le_bytes(take_array(&mut bytes)?),
        })
    }
}

/// Encodes a batch for offset `at` of the list.
pub(crate) fn encode(entries: &[Entry], is_synced: bool, at: u64, checksums: Checksums) -> Vec<u8> {
    let mut out = Vec::with_capacity(BATCH_HEADER_LEN + entries.len() * ENTRY_LEN);
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&at.to_le_bytes());
    // The writer ends a batch long before its count could overflow.
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&u32::from(is_synced).to_le_bytes());
    for entry in entries {
        out.extend_from_slice(&entry.hash.to_le_bytes());
        out.extend_from_slice(&entry.stamp.to_le_bytes());
        out.extend_from_slice(&entry.offset.to_le_bytes());
        out.extend_from_slice(&entry.units.to_le_bytes());
    }
    let checksum = checksums.compute(out.get(8..).unwrap_or_default()).to_le_bytes();
    if let Some(first) = out.first_chunk_mut::<8>() {
        *first = checksum;
    }
    out
}

/// The contents of the valid batches of a list.
#[derive(Debug, Default)]
pub(crate) struct DecodedList {
    pub(crate) entries: Vec<Entry>,
    /// The number of leading entries whose records are known to be synced.
    pub(crate) synced: usize,
    /// The length of the file up to the first corruption.
    pub(crate) valid_len: usize,
    /// Valid batches follow the corrupt one.
    pub(crate) has_gap: bool,
}

/// Decodes a list whose header the caller has checked. Skips corrupt batches.
pub(crate) fn decode(bytes: &[u8], checksums: Checksums) -> DecodedList {
    let mut list = DecodedList { valid_len: HEADER_LEN.min(bytes.len()), ..DecodedList::default() };
    list.entries.reserve(bytes.len() / ENTRY_LEN);
    let mut next = Some(list.valid_len);
    while let Some(at) = next {
        let batch = decode_batch(bytes, at, checksums);
        next = match batch {
            Some((entries, is_synced)) => {
                if is_synced {
                    list.synced = list.entries.len();
                }
                let (chunks, _) = entries.as_chunks::<ENTRY_LEN>();
                list.entries.extend(chunks.iter().filter_map(|chunk| Entry::parse(chunk)));
                let end = at + BATCH_HEADER_LEN + entries.len();
                if at == list.valid_len {
                    list.valid_len = end;
                } else {
                    list.has_gap = true;
                }
                Some(end)
            }
            // Resynchronise: each batch contains its own offset, which is a multiple of 8.
            None => (at + 8..bytes.len()).step_by(8).find(|&at| {
                let offset = (at as u64).to_le_bytes();
                bytes.get(at + 8..).is_some_and(|rest| rest.starts_with(&offset))
            }),
        };
    }
    list
}

/// The entries of a batch, and whether all records before it are synced.
fn decode_batch(bytes: &[u8], at: usize, checksums: Checksums) -> Option<(&[u8], bool)> {
    let rest = bytes.get(at..)?;
    let mut fields = rest.get(..BATCH_HEADER_LEN)?;
    let checksum = u64::from_le_bytes(take_array(&mut fields)?);
    let offset = u64::from_le_bytes(take_array(&mut fields)?);
    let count = u32::from_le_bytes(take_array(&mut fields)?) as usize;
    let is_synced = u32::from_le_bytes(take_array(&mut fields)?) == 1;
    let batch = rest.get(..count.checked_mul(ENTRY_LEN)?.checked_add(BATCH_HEADER_LEN)?)?;
    let is_valid = offset == at as u64 && checksums.verify(checksum, batch.get(8..)?);
    is_valid.then_some((batch.get(BATCH_HEADER_LEN..)?, is_synced))
}

/// Re-encodes the list without its corrupt batches.
pub(crate) fn repair(bytes: &[u8], list: &DecodedList, checksums: Checksums) -> Vec<u8> {
    let mut out = bytes.get(..HEADER_LEN).unwrap_or_default().to_vec();
    let (synced, others) = list.entries.split_at(list.synced);
    for (entries, is_synced) in [(synced, false), (others, true)] {
        let at = out.len() as u64;
        out.extend(encode(entries, is_synced, at, checksums));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_costs_one_batch() {
        let sums = Checksums::new(4);
        let entry = |n| Entry { hash: n, stamp: n, offset: 1, units: 1 };
        let mut bytes = vec![0; HEADER_LEN];
        for (n, is_synced) in [(1, false), (2, true), (3, false)] {
            let batch =
                encode(&[entry(n), Entry::tombstone(n)], is_synced, bytes.len() as u64, sums);
            bytes.extend(batch);
        }
        let listed = decode(&bytes, sums);
        assert_eq!((listed.entries.len(), listed.synced, listed.valid_len), (6, 2, bytes.len()));
        assert!(
            listed.entries[0] == entry(1) && listed.entries[5].is_tombstone() && !listed.has_gap
        );
        let batch = BATCH_HEADER_LEN + 2 * ENTRY_LEN;
        for at in HEADER_LEN..bytes.len() {
            let (before, is_last) = ((at - HEADER_LEN) / batch, at >= HEADER_LEN + 2 * batch);
            let mut changed = bytes.clone();
            changed[at] ^= 128;
            let listed = decode(&changed, sums);
            assert_eq!((listed.entries.len(), listed.has_gap), (4, !is_last), "byte {at}");
            assert_eq!(listed.valid_len, HEADER_LEN + before * batch);
            let mended = decode(&repair(&changed, &listed, sums), sums);
            assert_eq!((&mended.entries, mended.synced), (&listed.entries, listed.synced));
            assert!(!mended.has_gap);
            assert_eq!(decode(&bytes[..at], sums).entries.len(), 2 * before);
        }
        // Batches that came to another place of the file.
        bytes.drain(HEADER_LEN..HEADER_LEN + batch);
        assert_eq!(decode(&bytes, sums).entries.len(), 0);
    }
}
