//! Collapses disk reads: concurrent requests for a URL share one read.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Semaphore;

use crate::store::CacheObject;
use crate::store::key::CacheKey;

/// One read, and its result.
#[derive(Debug)]
pub struct PendingRead {
    result: OnceLock<Vec<CacheObject>>,
    /// The response was superseded meanwhile.
    is_invalid: AtomicBool,
    /// Closed when the read has finished.
    done: Semaphore,
}

impl Default for PendingRead {
    fn default() -> Self {
        let result = OnceLock::new();
        let is_invalid = AtomicBool::new(false);
        Self { result, is_invalid, done: Semaphore::const_new(0) }
    }
}

impl PendingRead {
    /// Waits for the read and returns its variants, unless it was invalidated.
    ///
    /// Cancel safe.
    pub async fn wait_for_result(&self) -> Option<&[CacheObject]> {
        drop(self.done.acquire().await);
        self.result.get().filter(|_| !self.is_invalid()).map(Vec::as_slice)
    }

    pub fn is_invalid(&self) -> bool {
        self.is_invalid.load(Ordering::Acquire)
    }
}

#[derive(Debug, Default)]
pub(super) struct PendingReads(Mutex<HashMap<CacheKey, Arc<PendingRead>, RandomState>>);

impl PendingReads {
    fn lock(&self) -> MutexGuard<'_, HashMap<CacheKey, Arc<PendingRead>, RandomState>> {
        self.0.lock()
    }

    /// The read for `key`, and whether it has to be started.
    pub(super) fn join(&self, key: &CacheKey) -> (Arc<PendingRead>, bool) {
        match self.lock().entry(key.clone()) {
            Entry::Occupied(running) => (Arc::clone(running.get()), false),
            Entry::Vacant(entry) => (Arc::clone(entry.insert(Arc::default())), true),
        }
    }

    /// Discards the result of a running read for `key`.
    pub(super) fn invalidate(&self, key: &str) {
        if let Some(read) = self.lock().get(key) {
            read.is_invalid.store(true, Ordering::Release);
        }
    }

    /// Ends a read with its result, if there is one.
    pub(super) fn finish(
        &self,
        key: &CacheKey,
        read: &PendingRead,
        result: Option<Vec<CacheObject>>,
    ) {
        self.lock().remove(key);
        if let Some(result) = result {
            let _first = read.result.set(result);
        }
        read.done.close();
    }
}
