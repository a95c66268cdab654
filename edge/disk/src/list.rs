//! The list of a segment: all that a start reads of it.
//!
//! After its head a list has batches. Each batch:
//!
//! | bytes | hold |
//! | --- | --- |
//! | 0 to 8 | checksum of the rest of the batch |
//! | 8 to 16 | its own place in the file |
//! | 16 to 20 | number of entries |
//! | 20 to 24 | 1: all records before this batch are synced; else 0 |
//! | from 24 | entries of 24 bytes: hash of the key, stamp, place and length in units of 64 bytes |
//!
//! Length 0 means that the key was dropped: what older segments and this one have of it up to here
//! does not count.

use crate::format::{HEAD, Kind, Sums, take};

pub(crate) const KIND: Kind = *b"list";
/// Bytes of the longest list: far more than any segment has records.
pub(crate) const MAX_BYTES: u64 = 16 << 30;
const BATCH: usize = 24;
const ENTRY: usize = 24;

/// A record, or the note that a key was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) hash: u64,
    pub(crate) stamp: u64,
    pub(crate) offset: u32,
    pub(crate) units: u32,
}

impl Entry {
    pub(crate) const fn dropped(hash: u64) -> Self {
        Self { hash, stamp: 0, offset: 0, units: 0 }
    }

    pub(crate) const fn is_drop(&self) -> bool {
        self.units == 0
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            hash: u64::from_le_bytes(take(&mut bytes)?),
            stamp: u64::from_le_bytes(take(&mut bytes)?),
            offset: u32::from_le_bytes(take(&mut bytes)?),
            units: u32::from_le_bytes(take(&mut bytes)?),
        })
    }
}

/// A batch for place `at` of the list.
pub(crate) fn encode(entries: &[Entry], is_synced: bool, at: u64, sums: Sums) -> Vec<u8> {
    let mut out = Vec::with_capacity(BATCH + entries.len() * ENTRY);
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(&at.to_le_bytes());
    // The writer ends a batch long before that.
    let count = u32::try_from(entries.len()).unwrap_or(u32::MAX);
    out.extend_from_slice(&count.to_le_bytes());
    out.extend_from_slice(&u32::from(is_synced).to_le_bytes());
    for entry in entries {
        out.extend_from_slice(&entry.hash.to_le_bytes());
        out.extend_from_slice(&entry.stamp.to_le_bytes());
        out.extend_from_slice(&entry.offset.to_le_bytes());
        out.extend_from_slice(&entry.units.to_le_bytes());
    }
    let sum = sums.of(out.get(8..).unwrap_or_default()).to_le_bytes();
    if let Some(first) = out.first_chunk_mut::<8>() {
        *first = sum;
    }
    out
}

/// What the whole batches of a list say.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    pub(crate) entries: Vec<Entry>,
    /// So many of them are on disk for sure.
    pub(crate) synced: usize,
    /// Bytes of the file before the first damage.
    pub(crate) whole: usize,
    /// Valid batches follow the corrupt one.
    pub(crate) goes_on: bool,
}

/// Reads a list with its head, which the caller has checked. Damage costs the batch that has it.
pub(crate) fn decode(bytes: &[u8], sums: Sums) -> Listed {
    let mut listed = Listed { whole: HEAD.min(bytes.len()), ..Listed::default() };
    listed.entries.reserve(bytes.len() / ENTRY);
    let mut next = Some(listed.whole);
    while let Some(at) = next {
        let batch = decode_batch(bytes, at, sums);
        next = match batch {
            Some((entries, is_synced)) => {
                if is_synced {
                    listed.synced = listed.entries.len();
                }
                listed.entries.extend(entries.chunks_exact(ENTRY).filter_map(Entry::parse));
                let end = at + BATCH + entries.len();
                if at == listed.whole {
                    listed.whole = end;
                } else {
                    listed.goes_on = true;
                }
                Some(end)
            }
            // Each batch tells its place, and all places are multiples of 8.
            None => (at + 8..bytes.len()).step_by(8).find(|&at| {
                let place = (at as u64).to_le_bytes();
                bytes.get(at + 8..).is_some_and(|rest| rest.starts_with(&place))
            }),
        };
    }
    listed
}

/// The entries of a batch, and whether all before it is synced.
fn decode_batch(bytes: &[u8], at: usize, sums: Sums) -> Option<(&[u8], bool)> {
    let rest = bytes.get(at..)?;
    let mut fields = rest.get(..BATCH)?;
    let sum = u64::from_le_bytes(take(&mut fields)?);
    let place = u64::from_le_bytes(take(&mut fields)?);
    let count = u32::from_le_bytes(take(&mut fields)?) as usize;
    let is_synced = u32::from_le_bytes(take(&mut fields)?) == 1;
    let batch = rest.get(..count.checked_mul(ENTRY)?.checked_add(BATCH)?)?;
    let is_whole = place == at as u64 && sums.agree(sum, batch.get(8..)?);
    Some((batch.get(BATCH..)?, is_synced)).filter(|_| is_whole)
}

/// The list again, without what is damaged.
pub(crate) fn mended(bytes: &[u8], listed: &Listed, sums: Sums) -> Vec<u8> {
    let mut out = bytes.get(..HEAD).unwrap_or_default().to_vec();
    let (synced, others) = listed.entries.split_at(listed.synced);
    for (entries, is_synced) in [(synced, false), (others, true)] {
        let at = out.len() as u64;
        out.extend(encode(entries, is_synced, at, sums));
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_costs_one_batch() {
        let sums = Sums::new(4);
        let entry = |n| Entry { hash: n, stamp: n, offset: 1, units: 1 };
        let mut bytes = vec![0; HEAD];
        for (n, is_synced) in [(1, false), (2, true), (3, false)] {
            let batch = encode(&[entry(n), Entry::dropped(n)], is_synced, bytes.len() as u64, sums);
            bytes.extend(batch);
        }
        let listed = decode(&bytes, sums);
        assert_eq!((listed.entries.len(), listed.synced, listed.whole), (6, 2, bytes.len()));
        assert!(listed.entries[0] == entry(1) && listed.entries[5].is_drop() && !listed.goes_on);
        let batch = BATCH + 2 * ENTRY;
        for at in HEAD..bytes.len() {
            let (before, is_last) = ((at - HEAD) / batch, at >= HEAD + 2 * batch);
            let mut changed = bytes.clone();
            changed[at] ^= 128;
            let listed = decode(&changed, sums);
            assert_eq!((listed.entries.len(), listed.goes_on), (4, !is_last), "byte {at}");
            assert_eq!(listed.whole, HEAD + before * batch);
            let mended = decode(&mended(&changed, &listed, sums), sums);
            assert_eq!((&mended.entries, mended.synced), (&listed.entries, listed.synced));
            assert!(!mended.goes_on);
            assert_eq!(decode(&bytes[..at], sums).entries.len(), 2 * before);
        }
        // Batches that came to another place of the file.
        bytes.drain(HEAD..HEAD + batch);
        assert_eq!(decode(&bytes, sums).entries.len(), 0);
    }
}
