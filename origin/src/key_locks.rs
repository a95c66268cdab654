//! Locks by key: one request at a time per key.
//!
//! # Invariants
//! - A key is released when its guard is dropped, however the request ended.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// The locked keys. Dropping a key's sender wakes its waiters.
#[derive(Debug, Default, Clone)]
pub(crate) struct KeyLocks(Arc<Mutex<HashMap<String, watch::Sender<()>>>>);

/// Exclusive use of a key, until dropped.
#[derive(Debug)]
pub(crate) struct KeyGuard {
    locks: KeyLocks,
    key: String,
}

impl KeyLocks {
    fn entries(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<()>>> {
        self.0.lock()
    }

    /// Locks the key, or returns a receiver that closes when the key is released.
    pub(crate) fn try_lock(&self, key: &str) -> Result<KeyGuard, watch::Receiver<()>> {
        let mut entries = self.entries();
        match entries.get(key) {
            Some(busy) => Err(busy.subscribe()),
            None => {
                entries.insert(key.to_owned(), watch::Sender::new(()));
                Ok(KeyGuard { locks: self.clone(), key: key.to_owned() })
            }
        }
    }

    /// Waits for the key. Cancel safe.
    pub(crate) async fn lock(&self, key: &str) -> KeyGuard {
        loop {
            match self.try_lock(key) {
                Ok(guard) => return guard,
                // Ends with an error when the sender is dropped.
                Err(mut busy) => while busy.changed().await.is_ok() {},
            }
        }
    }
}

impl Drop for KeyGuard {
    fn drop(&mut self) {
        self.locks.entries().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::KeyLocks;

    #[tokio::test]
    async fn one_turn_per_key_at_a_time() {
        let turns = KeyLocks::default();
        let first = turns.lock("a").await;
        assert!(turns.try_lock("a").is_err());
        drop(turns.try_lock("b").unwrap());
        let second = turns.lock("a");
        tokio::pin!(second);
        assert!(timeout(Duration::ZERO, &mut second).await.is_err());
        drop(first);
        let second = timeout(Duration::from_secs(5), second).await.unwrap();
        drop(second);
        assert!(turns.entries().is_empty());
    }
}
