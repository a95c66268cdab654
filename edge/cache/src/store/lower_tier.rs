//! The interface of a slower tier below the store, such as [`crate::disk`]. It is notified of
//! popular, evicted and invalidated URLs.

use std::fmt::Debug;
use std::sync::Arc;

use crate::store::tombstones::Tombstones;

/// A tier that persists stored responses `S`.
///
/// Each method is called under the store's lock of the key, so that calls for one key arrive in the
/// order of its changes. They must be fast, and must not call the store.
pub trait LowerTier<S>: Debug + Send + Sync {
    /// Number of uses after which a URL is persisted.
    fn min_uses(&self) -> u8;

    /// Whether to persist a response that has fewer than `min_uses` uses in memory.
    fn admits(&self, stored: &S) -> bool;

    /// Records the uses of an evicted URL that was not persisted.
    fn remember_uses(&self, key: &str, uses: u8);

    /// Persists all variants of a URL, replacing the previous ones.
    fn persist(&self, variants: &[S]);

    /// Removes `key`, so that its responses are never served again.
    fn invalidate(&self, key: &str);

    /// Reports that the origin has withdrawn `key`. Unlike the others, it is called without the lock.
    fn report_withdrawal(&self, _key: &str) {}

    /// The tombstones that this tier restores and saves.
    fn share_tombstones(&self) -> Arc<Tombstones> {
        Arc::default()
    }

    /// A lower bound for the stamps in this tier. `None`: it is empty.
    fn oldest_stamp(&self) -> Option<u64>;
}

/// The state of a response's copy in the lower tier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum CopyState {
    Missing = 0,
    /// The same body with a stale head, which can be revalidated.
    Stale = 1,
    Current = 2,
}

impl From<u8> for CopyState {
    fn from(number: u8) -> Self {
        match number {
            0 => Self::Missing,
            1 => Self::Stale,
            _ => Self::Current,
        }
    }
}
