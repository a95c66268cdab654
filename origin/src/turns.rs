//! Locks by key: one request at a time per key.
//!
//! # Invariants
//! - A key is released when its turn is dropped, however the request ended.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// Keys that are in use.
#[derive(Debug, Default, Clone)]
pub(crate) struct Turns(Arc<Mutex<HashMap<String, watch::Sender<()>>>>);

/// Exclusive use of a key, until dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Turns,
    key: String,
}

impl Turns {
    fn held(&self) -> MutexGuard<'_, HashMap<String, watch::Sender<()>>> {
        self.0.lock()
    }

    /// Takes the key, or returns a receiver that ends when it is released.
    pub(crate) fn take(&self, key: &str) -> Result<Turn, watch::Receiver<()>> {
        let mut held = self.held();
        match held.get(key) {
            Some(busy) => Err(busy.subscribe()),
            None => {
                held.insert(key.to_owned(), watch::Sender::new(()));
                Ok(Turn { turns: self.clone(), key: key.to_owned() })
            }
        }
    }

    /// Waits for the key. Cancel safe.
    pub(crate) async fn wait(&self, key: &str) -> Turn {
        loop {
            match self.take(key) {
                Ok(turn) => return turn,
                // Ends with an error when the sender is dropped.
                Err(mut busy) => while busy.changed().await.is_ok() {},
            }
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.turns.held().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::Turns;

    #[tokio::test]
    async fn one_turn_per_key_at_a_time() {
        let turns = Turns::default();
        let first = turns.wait("a").await;
        assert!(turns.take("a").is_err());
        drop(turns.take("b").unwrap());
        let second = turns.wait("a");
        tokio::pin!(second);
        assert!(timeout(Duration::ZERO, &mut second).await.is_err());
        drop(first);
        let second = timeout(Duration::from_secs(5), second).await.unwrap();
        drop(second);
        assert!(turns.held().is_empty());
    }
}
