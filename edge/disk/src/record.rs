//! The format of a record in a segment: a header, then the bodies.
//!
//! A record begins at a multiple of 64 bytes. Its header:
//!
//! | bytes | content |
//! | --- | --- |
//! | 0 to 8 | checksum of the rest of the header |
//! | 8 to 12, 12 to 16 | segment and offset (in units of 64 bytes): a copy elsewhere is not valid |
//! | 16 to 24 | stamp |
//! | 24 to 28, 28 to 32, 32 to 36 | length of the key, length of `meta`, number of bodies |
//! | 36 to 40 | length of the header |
//! | from 40 | length of each body; checksum of each 64 KiB of each body; key; `meta` |

use bytes::Bytes;

use crate::format::{Checksums, take_array};

/// Records begin at multiples of this many bytes.
pub(crate) const UNIT: u64 = 64;
/// Bodies have one checksum per chunk of this size. A body of one chunk is read with its record.
pub(crate) const CHUNK_SIZE: usize = 64 << 10;
/// The OS page size.
pub(crate) const PAGE: usize = 4096;
/// Bodies of at least this size are page-aligned if possible, which wastes at most 1/64 of their
/// size.
const MIN_ALIGNED_LEN: u64 = 256 << 10;
/// Bytes of a header before the first body length.
pub(crate) const FIXED_HEADER_LEN: usize = 40;
/// Max header length: enough for the key, `meta` and the checksums of 30 GiB of bodies.
const MAX_HEADER_LEN: u64 = 4 << 20;
/// Approximate memory overhead of a record.
const OVERHEAD: u64 = 256;

/// The data to store for one URL, with all of its variants.
#[derive(Debug, Clone, Default)]
pub struct Record {
    /// The full key; records are found by its hash.
    pub key: Bytes,
    /// The number of the newest purge when the response's fetch began.
    pub stamp: u64,
    /// Metadata that the caller needs before it reads a body.
    pub meta: Vec<u8>,
    /// Each body, in parts.
    pub bodies: Vec<Vec<Bytes>>,
}

impl Record {
    /// Pads `meta` with zeros, so that a large first body can be page-aligned. Alignment cuts the
    /// kernel's cost of sending a 1 MiB slice by a third.
    pub fn align(&mut self) {
        if self.bodies.first().is_some_and(|body| len(body) >= MIN_ALIGNED_LEN) {
            let header_len = FIXED_HEADER_LEN + self.key.len() + self.meta.len();
            let numbers = self.bodies.iter().map(|body| 1 + len(body).div_ceil(CHUNK_SIZE as u64));
            let header_len = header_len as u64 + 8 * numbers.sum::<u64>();
            self.meta.extend((header_len..header_len.next_multiple_of(UNIT)).map(|_| 0));
        }
    }

    /// The record's memory use while queued, or `None` if its header would be too long.
    pub(crate) fn cost(&self) -> Option<u64> {
        let bodies = self.bodies.iter().map(|body| len(body)).sum::<u64>();
        let chunks = bodies / CHUNK_SIZE as u64 + self.bodies.len() as u64;
        let checksums_len = 8 * (chunks + self.bodies.len() as u64);
        let header_len = FIXED_HEADER_LEN as u64
            + checksums_len
            + self.key.len() as u64
            + self.meta.len() as u64;
        (header_len <= MAX_HEADER_LEN).then_some(header_len + bodies + OVERHEAD)
    }
}

fn len(body: &[Bytes]) -> u64 {
    body.iter().map(|part| part.len() as u64).sum()
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) stamp: u64,
    pub(crate) key: Bytes,
    pub(crate) meta: Bytes,
    /// The length of each body.
    pub(crate) lengths: Vec<u64>,
    /// A checksum for each [`CHUNK_SIZE`] of each body.
    pub(crate) checksums: Vec<u64>,
}

/// A part of a body with its checksum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Chunk {
    /// Relative to the start of the record.
    pub(crate) offset: u64,
    pub(crate) len: usize,
    pub(crate) checksum: u64,
}

impl RecordHeader {
    pub(crate) fn from_record(record: &mut Record, checksums: Checksums) -> Self {
        let mut out = Vec::new();
        for body in &record.bodies {
            checksum_chunks(body, checksums, &mut out);
        }
        Self {
            stamp: record.stamp,
            key: record.key.clone(),
            meta: Bytes::from(std::mem::take(&mut record.meta)),
            lengths: record.bodies.iter().map(|body| len(body)).collect(),
            checksums: out,
        }
    }

    /// The encoded length of the header.
    pub(crate) fn len(&self) -> usize {
        FIXED_HEADER_LEN
            + 8 * (self.lengths.len() + self.checksums.len())
            + self.key.len()
            + self.meta.len()
    }

    /// The offset at which the record starts if the segment is `after` bytes long.
    pub(crate) fn start(&self, after: u64) -> u64 {
        let header_len = self.len() as u64;
        let is_large = self.lengths.first().is_some_and(|len| *len >= MIN_ALIGNED_LEN);
        if is_large && header_len.is_multiple_of(UNIT) {
            (after + header_len).next_multiple_of(PAGE as u64) - header_len
        } else {
            after.next_multiple_of(UNIT)
        }
    }

    /// Length of the header and all bodies, in bytes.
    pub(crate) fn record_len(&self) -> u64 {
        let header_len = self.len() as u64;
        self.lengths.iter().fold(header_len, |sum, len| sum.saturating_add(*len))
    }

    /// The record's length in `UNIT`s of 64 bytes.
    pub(crate) fn units(&self) -> u64 {
        self.record_len().div_ceil(UNIT)
    }

    /// Encodes the header for its location, or returns `None` if it is too long.
    pub(crate) fn encode(
        &self,
        checksums: Checksums,
        segment: u32,
        offset: u32,
    ) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(self.len());
        out.extend_from_slice(&[0; 8]);
        out.extend_from_slice(&segment.to_le_bytes());
        out.extend_from_slice(&offset.to_le_bytes());
        out.extend_from_slice(&self.stamp.to_le_bytes());
        for len in [self.key.len(), self.meta.len(), self.lengths.len(), self.len()] {
            out.extend_from_slice(&u32::try_from(len).ok()?.to_le_bytes());
        }
        for number in self.lengths.iter().chain(&self.checksums) {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&self.key);
        out.extend_from_slice(&self.meta);
        let sum = checksums.compute(out.get(8..)?).to_le_bytes();
        out.first_chunk_mut::<8>()?.copy_from_slice(&sum);
        (out.len() as u64 <= MAX_HEADER_LEN).then_some(out)
    }

    /// The length that an encoded header declares, before its checksum is verified.
    pub(crate) fn declared_len(bytes: &[u8]) -> Option<usize> {
        let len = u32::from_le_bytes(*bytes.get(36..)?.first_chunk()?);
        (len as usize >= FIXED_HEADER_LEN && u64::from(len) <= MAX_HEADER_LEN)
            .then_some(len as usize)
    }

    /// Decodes a header. `None` if it is corrupt or was written for another location.
    pub(crate) fn decode(
        bytes: &Bytes,
        checksums: Checksums,
        segment: u32,
        offset: u32,
    ) -> Option<Self> {
        let header = bytes.get(..Self::declared_len(bytes)?)?;
        let mut fields = header;
        let sum = u64::from_le_bytes(take_array(&mut fields)?);
        if !checksums.verify(sum, fields) {
            return None;
        }
        let location = (take_array(&mut fields)?, take_array(&mut fields)?);
        if location != (segment.to_le_bytes(), offset.to_le_bytes()) {
            return None;
        }
        let stamp = u64::from_le_bytes(take_array(&mut fields)?);
        let mut count = || take_array(&mut fields).map(|bytes| u32::from_le_bytes(bytes) as usize);
        let key = count()?;
        let meta = count()?;
        let bodies = count()?;
        let _ = count()?;
        let mut numbers = |count: u64| -> Option<Vec<u64>> {
            (0..count).map(|_| take_array(&mut fields).map(u64::from_le_bytes)).collect()
        };
        let lengths = numbers(bodies as u64)?;
        let chunks = lengths.iter().map(|len| len.div_ceil(CHUNK_SIZE as u64));
        let checksums = numbers(chunks.fold(0, u64::saturating_add))?;
        let (key, meta) = fields.split_at_checked(key).filter(|(_, rest)| rest.len() == meta)?;
        let key = bytes.slice_ref(key);
        let meta = bytes.slice_ref(meta);
        Some(Self { stamp, key, meta, lengths, checksums })
    }

    /// All chunks of all bodies, in order.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = Chunk> {
        let mut checksums = self.checksums.iter();
        let mut offset = self.len() as u64;
        self.lengths.iter().flat_map(move |&len| {
            let mut chunks = Vec::new();
            let mut left = len;
            while left > 0 {
                let Some(&checksum) = checksums.next() else { break };
                let len = usize::try_from(left).map_or(CHUNK_SIZE, |left| left.min(CHUNK_SIZE));
                chunks.push(Chunk { offset, len, checksum });
                offset = offset.saturating_add(len as u64);
                left -= len as u64;
            }
            chunks
        })
    }
}

/// The checksum of each [`CHUNK_SIZE`] of a body that comes in parts.
fn checksum_chunks(body: &[Bytes], checksums: Checksums, out: &mut Vec<u64>) {
    if let [single] = body {
        return out.extend(single.chunks(CHUNK_SIZE).map(|chunk| checksums.compute(chunk)));
    }
    let mut hasher = checksums.hasher();
    let mut filled = 0;
    for part in body {
        let mut rest = &part[..];
        while !rest.is_empty() {
            let (first, later) = rest.split_at(rest.len().min(CHUNK_SIZE - filled));
            hasher.update(first);
            filled += first.len();
            rest = later;
            if filled == CHUNK_SIZE {
                out.push(hasher.digest());
                (hasher, filled) = (checksums.hasher(), 0);
            }
        }
    }
    if filled > 0 {
        out.push(hasher.digest());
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
            let front = RecordHeader::from_record(&mut record, Checksums::new(9));
            let (after, is_large) = (10_001, length >= 256 << 10);
            let start = front.start(after);
            assert!(start.is_multiple_of(UNIT) && (after..after + 4096).contains(&start));
            assert_eq!((start + front.len() as u64).is_multiple_of(4096), is_large, "{length}");
        }
    }

    #[test]
    fn fronts_are_read_back_at_their_place_alone() {
        let sums = Checksums::new(9);
        let large = Bytes::from(vec![3; 2 * CHUNK_SIZE + 5]);
        let parts = large.chunks(1_000).map(Bytes::copy_from_slice).collect();
        let bodies = vec![vec![large], Vec::new(), parts, vec![Bytes::from_static(b"x")]];
        let meta = b"meta".to_vec();
        let mut record = Record { key: Bytes::from_static(b"key"), stamp: 5, meta, bodies };
        let front = RecordHeader::from_record(&mut record, sums);
        assert_eq!(front.checksums[..3], front.checksums[3..6]);
        let bytes = Bytes::from(front.encode(sums, 2, 7).unwrap());
        assert_eq!(bytes.len(), front.len());
        assert_eq!(RecordHeader::decode(&bytes, sums, 2, 7).as_ref(), Some(&front));
        assert_eq!(RecordHeader::decode(&bytes, sums, 2, 8), None);
        assert_eq!(RecordHeader::decode(&bytes, sums, 3, 7), None);
        let pieces: Vec<Chunk> = front.chunks().collect();
        assert_eq!(pieces.len(), 7);
        let last = pieces.last().unwrap();
        assert_eq!((last.offset + last.len as u64).div_ceil(UNIT), front.units());
    }
}
