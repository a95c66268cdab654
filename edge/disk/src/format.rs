//! The header that all files in a cache directory start with, and their checksums.
//!
//! The first 64 bytes of a file keep this layout in every version, so that each release recognises
//! the files of a newer one:
//!
//! | bytes | content |
//! | --- | --- |
//! | 0 to 8 | `meridisk` |
//! | 8 to 12 | the kind: `iden`, `segm`, `list`, `jour` |
//! | 12 to 16 | the format version |
//! | 16 to 32 | the directory's id |
//! | 32 to 40 | the number in the file's name; 0 if it has none |
//! | 40 to 56 | the boot id of the system that wrote it |
//! | 56 to 64 | XXH3 of the preceding bytes, with seed 0 |
//!
//! Numbers are little-endian. All other checksums are XXH3 with the directory's seed.

use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

/// The version that this release writes.
pub(crate) const VERSION: u32 = 1;
pub(crate) const HEADER_LEN: usize = 64;
const MAGIC: [u8; 8] = *b"meridisk";

/// The four-letter type of a file.
pub(crate) type FileKind = [u8; 4];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileHeader {
    pub(crate) kind: FileKind,
    pub(crate) dir_id: u128,
    pub(crate) number: u64,
    pub(crate) boot_id: [u8; 16],
}

/// Why a file header cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HeaderError {
    /// Written by a newer release, in this format version.
    Newer(u32),
    /// Truncated, corrupt, or not a Meridian header.
    Corrupt,
}

impl FileHeader {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_LEN);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&self.kind);
        out.extend_from_slice(&VERSION.to_le_bytes());
        out.extend_from_slice(&self.dir_id.to_le_bytes());
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.boot_id);
        let checksum = xxh3_64_with_seed(&out, 0);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        Self::parse(bytes).unwrap_or(Err(HeaderError::Corrupt))
    }

    /// `None` if the header is corrupt.
    fn parse(bytes: &[u8]) -> Option<Result<Self, HeaderError>> {
        let (content, mut checksum) = bytes.get(..HEADER_LEN)?.split_at_checked(HEADER_LEN - 8)?;
        let mut fields = content;
        let magic = take_array::<8>(&mut fields)?;
        let kind = take_array::<4>(&mut fields)?;
        let version = u32::from_le_bytes(take_array(&mut fields)?);
        let dir_id = u128::from_le_bytes(take_array(&mut fields)?);
        let number = u64::from_le_bytes(take_array(&mut fields)?);
        let boot_id = take_array(&mut fields)?;
        let checksum = u64::from_le_bytes(take_array(&mut checksum)?);
        if magic != MAGIC || checksum != xxh3_64_with_seed(content, 0) || version == 0 {
            return None;
        }
        let is_supported = version <= VERSION;
        Some(if is_supported {
            Ok(Self { kind, dir_id, number, boot_id })
        } else {
            Err(HeaderError::Newer(version))
        })
    }
}

/// Removes and returns the first `N` bytes.
pub(crate) fn take_array<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk::<N>()?;
    *bytes = rest;
    Some(*first)
}

/// Computes checksums and key hashes with the seed of one cache directory.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Checksums {
    seed: u64,
    /// A deliberately broken mode for tests: every checksum verifies.
    #[cfg(test)]
    pub(crate) accepts_all: bool,
}

impl Checksums {
    pub(crate) const fn new(seed: u64) -> Self {
        Self {
            seed,
            #[cfg(test)]
            accepts_all: false,
        }
    }

    pub(crate) fn compute(self, bytes: &[u8]) -> u64 {
        xxh3_64_with_seed(bytes, self.seed)
    }

    /// Whether `bytes` match the checksum.
    pub(crate) fn verify(self, checksum: u64, bytes: &[u8]) -> bool {
        #[cfg(test)]
        if self.accepts_all {
            return true;
        }
        checksum == self.compute(bytes)
    }

    /// A streaming hasher for data that arrives in parts.
    pub(crate) fn hasher(self) -> Xxh3 {
        Xxh3::with_seed(self.seed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: FileHeader = FileHeader { kind: *b"segm", dir_id: 7, number: 3, boot_id: [9; 16] };

    #[test]
    fn heads_are_read_back_unless_a_byte_changed() {
        let bytes = A.encode();
        assert_eq!((bytes.len(), FileHeader::decode(&bytes)), (HEADER_LEN, Ok(A)));
        for at in 0..HEADER_LEN {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            assert_eq!(FileHeader::decode(&bytes), Err(HeaderError::Corrupt), "byte {at}");
            assert_eq!(FileHeader::decode(&bytes[..at]), Err(HeaderError::Corrupt));
        }
    }

    #[test]
    fn newer_versions_are_recognised() {
        let mut bytes = A.encode();
        bytes[12..16].copy_from_slice(&9_u32.to_le_bytes());
        let sum = xxh3_64_with_seed(&bytes[..HEADER_LEN - 8], 0);
        bytes[HEADER_LEN - 8..].copy_from_slice(&sum.to_le_bytes());
        assert_eq!(FileHeader::decode(&bytes), Err(HeaderError::Newer(9)));
    }

    #[test]
    fn sums_of_parts_are_those_of_the_whole() {
        let (sums, bytes) = (Checksums::new(5), [7; 10_000]);
        let mut parts = sums.hasher();
        for _ in 0..2 {
            bytes.chunks(333).for_each(|part| parts.update(part));
            assert_eq!(parts.digest(), sums.compute(&bytes));
            parts.reset();
        }
    }
}
