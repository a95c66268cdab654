//! Generates the bytes of synthetic objects.
//!
//! # Invariants
//! - The bytes depend only on the object's key, and any range can be generated separately, so that
//!   another process can verify them with [`fill`].

use sha2::{Digest, Sha256};

/// Writes the bytes of the object `key` from position `offset` into `out`.
///
/// `key` is the request target without scheme and host: `/o/17` for the numeric key 17. The bytes
/// are the words `w(0)`, `w(1)`, … in little-endian order, eight bytes each, where `w(i)` is the
/// output `i` of SplitMix64 seeded with the first eight bytes, little-endian, of the SHA-256 of
/// `key`.
pub fn fill(key: &str, offset: u64, out: &mut [u8]) {
    Generator::new(key).fill(offset, out);
}

/// Generates the bytes of one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Generator {
    seed: u64,
}

impl Generator {
    pub(crate) fn new(key: &str) -> Self {
        let digest = Sha256::digest(key.as_bytes());
        let seed = digest.iter().take(8).rev().fold(0, |seed, byte| seed << 8 | u64::from(*byte));
        Self { seed }
    }

    /// Output `index` of SplitMix64.
    fn word(self, index: u64) -> [u8; 8] {
        let step = index.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut z = self.seed.wrapping_add(step);
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)).to_le_bytes()
    }

    /// Writes the bytes from position `offset` on into `out`.
    pub(crate) fn fill(self, offset: u64, out: &mut [u8]) {
        let mut index = offset / 8;
        let skipped = usize::try_from(offset % 8).unwrap_or_default();
        let (first, rest) = out.split_at_mut(out.len().min((8 - skipped) % 8));
        if !first.is_empty() {
            for (to, from) in first.iter_mut().zip(self.word(index).iter().skip(skipped)) {
                *to = *from;
            }
            index += 1;
        }
        let (words, tail) = rest.as_chunks_mut();
        for to in words {
            *to = self.word(index);
            index += 1;
        }
        for (to, from) in tail.iter_mut().zip(self.word(index)) {
            *to = from;
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_config::hex;

    use super::fill;

    #[test]
    fn bytes_match_the_documentation() {
        // Computed by another program (Python): hashlib.sha256(b"/o/17"), SplitMix64.
        let mut bytes = [0; 20];
        fill("/o/17", 0, &mut bytes);
        assert_eq!(hex::encode(&bytes), PYTHON_SAYS);
    }

    const PYTHON_SAYS: &str = "1697b9940f2f5f20fd7d42f65f0c55e7b230f57d";

    #[test]
    fn ranges_equal_the_complete_object() {
        let mut whole = vec![0; 100];
        fill("/a?b", 0, &mut whole);
        for at in 0..100 {
            for length in 0..=100 - at {
                let mut stretch = vec![0; length];
                fill("/a?b", u64::try_from(at).unwrap(), &mut stretch);
                assert_eq!(stretch, whole[at..at + length], "{length} from {at}");
            }
        }
    }

    #[test]
    fn objects_differ_by_key() {
        let (mut one, mut other) = ([0; 64], [0; 64]);
        fill("/o/1", 0, &mut one);
        fill("/o/2", 0, &mut other);
        assert_ne!(one, other);
    }
}
