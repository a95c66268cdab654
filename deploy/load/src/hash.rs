//! A deterministic hash function.

use std::hash::{DefaultHasher, Hash, Hasher};

/// A hash that is equal in every run of one build of this program.
pub(crate) fn hash<T: Hash + ?Sized>(value: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}
