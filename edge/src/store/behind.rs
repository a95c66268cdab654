//! What a slower tier behind the store is told: what became popular, what was evicted, and what is no
//! longer right. [`crate::disk`] is one.

use std::fmt::Debug;

/// A tier that keeps stored responses `S`.
///
/// Each method is called under the store's lock of the key, so that calls for one key arrive in the order
/// of its changes. They take a moment, and must not use the store.
pub(crate) trait Behind<S>: Debug + Send + Sync {
    /// Number of uses after which a URL is worth keeping.
    fn min_uses(&self) -> u8;

    /// Whether it wants a response of which memory has counted fewer uses.
    fn admits(&self, stored: &S) -> bool;

    /// Records the uses of an evicted URL that it did not get.
    fn remember_uses(&self, key: &str, uses: u8);

    /// Takes all variants of a URL, in place of those that it has.
    fn keep(&self, variants: &[S]);

    /// What it has for `key` must never come back.
    fn forget(&self, key: &str);

    /// The least stamp that anything there may have. `None`: there is nothing.
    fn oldest_stamp(&self) -> Option<u64>;
}

/// What the tier behind has of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Copied {
    No = 0,
    /// The same body, with a head that is stale: it can be validated again.
    Older = 1,
    Yes = 2,
}

impl From<u8> for Copied {
    fn from(number: u8) -> Self {
        match number {
            0 => Self::No,
            1 => Self::Older,
            _ => Self::Yes,
        }
    }
}
