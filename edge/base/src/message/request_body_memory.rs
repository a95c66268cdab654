//! Memory for complete request bodies (`accept.body_memory`).
//!
//! The announced length is reserved before the first byte arrives, so that slow clients occupy
//! their share, too. A body without a length reserves memory as it arrives.
//!
//! # Invariants
//! - Reserved memory never exceeds the limit.
//! - Memory is released when the last clone is dropped.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

#[derive(Debug, Clone)]
pub struct BodyMemory {
    free: Arc<Semaphore>,
    limit: usize,
}

/// Reserved memory, released with the last clone. The default has none, for a small message of the
/// edge itself.
#[derive(Debug, Clone, Default)]
pub struct BodyReservation {
    _permit: Option<Arc<OwnedSemaphorePermit>>,
}

impl BodyMemory {
    pub fn new(limit: u64) -> Self {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self { free: Arc::new(Semaphore::new(limit)), limit }
    }

    /// Reserves `bytes` if they fit now.
    pub(crate) fn try_reserve(&self, bytes: u64) -> Option<BodyReservation> {
        let bytes = u32::try_from(bytes).ok()?;
        let permit = Arc::clone(&self.free).try_acquire_many_owned(bytes).ok()?;
        Some(BodyReservation { _permit: Some(Arc::new(permit)) })
    }

    /// Reserves `bytes` for a copy that is rarely needed, if half of the memory stays free.
    pub fn try_reserve_spare(&self, bytes: u64) -> Option<BodyReservation> {
        if self.used().saturating_add(bytes) > self.limit as u64 / 2 {
            return None;
        }
        self.try_reserve(bytes)
    }

    pub fn limit(&self) -> u64 {
        self.limit as u64
    }

    pub fn used(&self) -> u64 {
        self.limit.saturating_sub(self.free.available_permits()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserves_within_the_limit_until_the_last_clone() {
        let memory = BodyMemory::new(100);
        let first = memory.try_reserve(60).unwrap();
        assert!(memory.try_reserve(41).is_none());
        let (second, third) = (memory.try_reserve(40).unwrap(), memory.try_reserve(0));
        assert_eq!(memory.used(), 100);
        assert!(third.is_some() && memory.try_reserve(1).is_none());
        let again = first.clone();
        drop((first, second));
        assert_eq!(memory.used(), 60, "a clone still holds it");
        drop(again);
        assert_eq!(memory.used(), 0);
        assert!(memory.try_reserve(u64::MAX).is_none());
    }
}
