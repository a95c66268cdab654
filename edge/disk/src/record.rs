//! How a record looks in a segment: a front that describes it, then the bodies.
//!
//! A record begins at a multiple of 64 bytes. Its front:
//!
//! | bytes | hold |
//! | --- | --- |
//! | 0 to 8 | checksum of the rest of the front |
//! | 8 to 12, 12 to 16 | segment and place (in units of 64 bytes): a copy elsewhere is not valid |
//! | 16 to 24 | stamp |
//! | 24 to 28, 28 to 32, 32 to 36 | bytes of the key, bytes of `meta`, number of bodies |
//! | 36 to 40 | bytes of the front |
//! | from 40 | length of each body; checksum of each 64 KiB of each body; key; `meta` |

use bytes::Bytes;

use crate::format::{Sums, take};

/// Records begin at multiples of this many bytes.
pub(crate) const UNIT: u64 = 64;
/// Bodies have a checksum for each so many bytes. Up to that, they are read with their record.
pub(crate) const PIECE: usize = 64 << 10;
/// Size of a page of the system.
pub(crate) const PAGE: usize = 4096;
/// Bodies from this size on begin with a page if they can: that wastes a 64th at most.
const ALIGNED: u64 = 256 << 10;
/// Bytes of a front before the first length.
pub(crate) const FIXED: usize = 40;
/// Bytes of the longest front: key, `meta` and the checksums of 30 GiB.
const MAX_FRONT: u64 = 4 << 20;
/// What a record takes in memory besides its bytes, roughly.
const OVERHEAD: u64 = 256;

/// What is kept of a URL: all of its variants together.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The whole key; records are found by its hash.
    pub key: Bytes,
    /// The number of the newest purge when its fetch began.
    pub stamp: u64,
    /// What the caller needs to know before it reads a body.
    pub meta: Vec<u8>,
    /// Each body, in parts.
    pub bodies: Vec<Vec<Bytes>>,
}

impl Record {
    /// Appends zeros to `meta`, so that a large first body can begin with a page. The kernel then sends a slice of
    /// 1 MiB for a third less.
    pub fn align(&mut self) {
        if self.bodies.first().is_some_and(|body| len(body) >= ALIGNED) {
            let front = FIXED + self.key.len() + self.meta.len();
            let numbers = self.bodies.iter().map(|body| 1 + len(body).div_ceil(PIECE as u64));
            let front = front as u64 + 8 * numbers.sum::<u64>();
            self.meta.extend((front..front.next_multiple_of(UNIT)).map(|_| 0));
        }
    }

    /// Bytes that it takes while it waits, or `None` if its front would be too long.
    pub(crate) fn cost(&self) -> Option<u64> {
        let bodies = self.bodies.iter().map(|body| len(body)).sum::<u64>();
        let pieces = bodies / PIECE as u64 + self.bodies.len() as u64;
        let sums = 8 * (pieces + self.bodies.len() as u64);
        let front = FIXED as u64 + sums + self.key.len() as u64 + self.meta.len() as u64;
        (front <= MAX_FRONT).then_some(front + bodies + OVERHEAD)
    }
}

fn len(body: &[Bytes]) -> u64 {
    body.iter().map(|part| part.len() as u64).sum()
}

/// The front of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Front {
    pub(crate) stamp: u64,
    pub(crate) key: Bytes,
    pub(crate) meta: Bytes,
    /// The length of each body.
    pub(crate) lengths: Vec<u64>,
    /// A checksum for each [`PIECE`] of each body.
    pub(crate) sums: Vec<u64>,
}

/// A part of a body with its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Piece {
    /// From the beginning of the record.
    pub(crate) at: u64,
    pub(crate) len: usize,
    pub(crate) sum: u64,
}

impl Front {
    pub(crate) fn of(record: &mut Record, sums: Sums) -> Self {
        let mut found = Vec::new();
        for body in &record.bodies {
            sum_pieces(body, sums, &mut found);
        }
        Self {
            stamp: record.stamp,
            key: record.key.clone(),
            meta: Bytes::from(std::mem::take(&mut record.meta)),
            lengths: record.bodies.iter().map(|body| len(body)).collect(),
            sums: found,
        }
    }

    /// Bytes of the front.
    pub(crate) fn len(&self) -> usize {
        FIXED + 8 * (self.lengths.len() + self.sums.len()) + self.key.len() + self.meta.len()
    }

    /// Where the record begins in a segment that has so many bytes.
    pub(crate) fn start(&self, after: u64) -> u64 {
        let front = self.len() as u64;
        let is_large = self.lengths.first().is_some_and(|len| *len >= ALIGNED);
        if is_large && front.is_multiple_of(UNIT) {
            (after + front).next_multiple_of(PAGE as u64) - front
        } else {
            after.next_multiple_of(UNIT)
        }
    }

    /// Bytes of the record.
    pub(crate) fn record_len(&self) -> u64 {
        let front = self.len() as u64;
        self.lengths.iter().fold(front, |sum, len| sum.saturating_add(*len))
    }

    /// The same in units.
    pub(crate) fn units(&self) -> u64 {
        self.record_len().div_ceil(UNIT)
    }

    /// The bytes of the front at its place, or `None` if it is too long.
    pub(crate) fn encode(&self, sums: Sums, segment: u32, offset: u32) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(self.len());
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(&segment.to_le_bytes());
        out.extend_from_slice(&offset.to_le_bytes());
        out.extend_from_slice(&self.stamp.to_le_bytes());
        for len in [self.key.len(), self.meta.len(), self.lengths.len(), self.len()] {
            out.extend_from_slice(&u32::try_from(len).ok()?.to_le_bytes());
        }
        for number in self.lengths.iter().chain(&self.sums) {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.key);
        out.extend_from_slice(&self.meta);
        let sum = sums.of(out.get(8..)?).to_le_bytes();
        out.first_chunk_mut::<8>()?.copy_from_slice(&sum);
        (out.len() as u64 <= MAX_FRONT).then_some(out)
    }

    /// How long a front says that it is; not yet checked.
    pub(crate) fn stated_len(bytes: &[u8]) -> Option<usize> {
        let len = u32::from_le_bytes(*bytes.get(36..)?.first_chunk()?);
        (len as usize >= FIXED && u64::from(len) <= MAX_FRONT).then_some(len as usize)
    }

    /// Reads a front that belongs exactly there; `None` if it is damaged.
    pub(crate) fn decode(bytes: &Bytes, sums: Sums, segment: u32, offset: u32) -> Option<Self> {
        let front = bytes.get(..Self::stated_len(bytes)?)?;
        let mut fields = front;
        let sum = u64::from_le_bytes(take(&mut fields)?);
        if !sums.agree(sum, fields) {
            return None;
        }
        let place = (take(&mut fields)?, take(&mut fields)?);
        if place != (segment.to_le_bytes(), offset.to_le_bytes()) {
            return None;
        }
        let stamp = u64::from_le_bytes(take(&mut fields)?);
        let mut count = || take(&mut fields).map(|bytes| u32::from_le_bytes(bytes) as usize);
        let (key, meta, bodies, _) = (count()?, count()?, count()?, count()?);
        let mut numbers = |count: u64| -> Option<Vec<u64>> {
            (0..count).map(|_| take(&mut fields).map(u64::from_le_bytes)).collect()
        };
        let lengths = numbers(bodies as u64)?;
        let pieces = lengths.iter().map(|len| len.div_ceil(PIECE as u64));
        let sums = numbers(pieces.fold(0, u64::saturating_add))?;
        let (key, meta) = fields.split_at_checked(key).filter(|(_, rest)| rest.len() == meta)?;
        let (key, meta) = (bytes.slice_ref(key), bytes.slice_ref(meta));
        Some(Self { stamp, key, meta, lengths, sums })
    }

    /// All pieces of all bodies, in order.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = Piece> {
        let mut sums = self.sums.iter();
        let mut at = self.len() as u64;
        self.lengths.iter().flat_map(move |&len| {
            let mut pieces = Vec::new();
            let mut left = len;
            while left > 0 {
                let Some(&sum) = sums.next() else { break };
                let len = usize::try_from(left).map_or(PIECE, |left| left.min(PIECE));
                pieces.push(Piece { at, len, sum });
                at = at.saturating_add(len as u64);
                left -= len as u64;
            }
            pieces
        })
    }
}

/// The checksum of each [`PIECE`] of a body that comes in parts.
fn sum_pieces(body: &[Bytes], sums: Sums, found: &mut Vec<u64>) {
    if let [whole] = body {
        return found.extend(whole.chunks(PIECE).map(|piece| sums.of(piece)));
    }
    let (mut sum, mut filled) = (sums.start(), 0);
    for part in body {
        let mut rest = &part[..];
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(PIECE - filled));
            sum.update(now);
            filled += now.len();
            rest = later;
            if filled == PIECE {
                found.push(sum.digest());
                (sum, filled) = (sums.start(), 0);
            }
        }
    }
    if filled > 0 {
        found.push(sum.digest());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_bodies_begin_with_a_page() {
        for (length, key) in
            [(256 << 10, 0), (1 << 20, 7), ((1 << 20) + 1, 63), ((256 << 10) - 1, 7)]
        {
            let bodies = vec![vec![Bytes::from(vec![0; length])], Vec::new()];
            let mut record = Record { key: vec![b'k'; key].into(), bodies, ..Record::default() };
            record.align();
            let front = Front::of(&mut record, Sums::new(9));
            let (after, is_large) = (10_001, length >= 256 << 10);
            let start = front.start(after);
            assert!(start.is_multiple_of(UNIT) && (after..after + 4096).contains(&start));
            assert_eq!((start + front.len() as u64).is_multiple_of(4096), is_large, "{length}");
        }
    }

    #[test]
    fn fronts_are_read_back_at_their_place_alone() {
        let sums = Sums::new(9);
        let large = Bytes::from(vec![3; 2 * PIECE + 5]);
        let parts = large.chunks(1_000).map(Bytes::copy_from_slice).collect();
        let bodies = vec![vec![large], Vec::new(), parts, vec![Bytes::from_static(b"x")]];
        let meta = b"meta".to_vec();
        let mut record = Record { key: Bytes::from_static(b"key"), stamp: 5, meta, bodies };
        let front = Front::of(&mut record, sums);
        assert_eq!(front.sums[..3], front.sums[3..6]);
        let bytes = Bytes::from(front.encode(sums, 2, 7).unwrap());
        assert_eq!(bytes.len(), front.len());
        assert_eq!(Front::decode(&bytes, sums, 2, 7).as_ref(), Some(&front));
        assert_eq!(Front::decode(&bytes, sums, 2, 8), None);
        assert_eq!(Front::decode(&bytes, sums, 3, 7), None);
        let pieces: Vec<Piece> = front.pieces().collect();
        assert_eq!(pieces.len(), 7);
        let last = pieces.last().unwrap();
        assert_eq!((last.at + last.len as u64).div_ceil(UNIT), front.units());
    }
}
