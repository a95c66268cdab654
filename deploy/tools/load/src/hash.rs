//! A deterministic hash function.

use std::hash::{DefaultHasher, Hash, Hasher};

/// A hash that is stable across runs of the same build.
pub(crate) fn hash<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
