//! The owner of a pinned connection ([`crate::pinned`]).

use std::sync::{Arc, Weak};

/// The identity of a client connection. Its pinned connections are closed after it is dropped.
#[derive(Debug, Default)]
pub struct PinOwner;

/// Who may use a pinned connection: one client connection, for one site.
#[derive(Debug, Clone)]
pub struct PinKey {
    /// A weak reference keeps the allocation, so no later owner gets the same address.
    owner: Weak<PinOwner>,
    site: String,
}

impl PinKey {
    pub fn new(owner: &Arc<PinOwner>, site: &str) -> Self {
        Self { owner: Arc::downgrade(owner), site: site.to_owned() }
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.owner.strong_count() > 0
    }

    pub(crate) fn matches(&self, other: &Self) -> bool {
        self.owner.ptr_eq(&other.owner) && self.site == other.site
    }
}
