//! Reads that are under way: a thousand requests for a URL cost one.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::store::Stored;
use crate::store::key::CacheKey;

/// One read, and its result.
#[derive(Debug)]
pub(crate) struct Recall {
    found: OnceLock<Vec<Stored>>,
    /// The response was superseded meanwhile.
    is_void: AtomicBool,
    /// Closed when the read is over.
    done: Semaphore,
}

impl Default for Recall {
    fn default() -> Self {
        let (found, is_void) = (OnceLock::new(), AtomicBool::new(false));
        Self { found, is_void, done: Semaphore::const_new(0) }
    }
}

impl Recall {
    /// What was read, unless it is void by now. Waits until the read is over.
    ///
    /// Cancel safe.
    pub(crate) async fn found(&self) -> Option<&[Stored]> {
        drop(self.done.acquire().await);
        self.found.get().filter(|_| !self.is_void()).map(Vec::as_slice)
    }

    pub(crate) fn is_void(&self) -> bool {
        self.is_void.load(Ordering::Acquire)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Recalls(Mutex<HashMap<CacheKey, Arc<Recall>, RandomState>>);

impl Recalls {
    fn running(&self) -> MutexGuard<'_, HashMap<CacheKey, Arc<Recall>, RandomState>> {
        self.0.lock()
    }

    /// The read for `key`, and whether it has to be started.
    pub(super) fn join(&self, key: &CacheKey) -> (Arc<Recall>, bool) {
        match self.running().entry(key.clone()) {
            Entry::Occupied(running) => (Arc::clone(running.get()), false),
            Entry::Vacant(place) => (Arc::clone(place.insert(Arc::default())), true),
        }
    }

    /// Whatever is being read for `key` must not be used.
    pub(super) fn void(&self, key: &str) {
        if let Some(recall) = self.running().get(key) {
            recall.is_void.store(true, Ordering::Release);
        }
    }

    /// Ends a read with its result, if there is one.
    pub(super) fn end(&self, key: &CacheKey, recall: &Recall, found: Option<Vec<Stored>>) {
        self.running().remove(key);
        if let Some(found) = found {
            let _first = recall.found.set(found);
        }
        recall.done.close();
    }
}
