//! Shares recent results, so that many browsers cost the nodes no more than one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use tokio::sync::Mutex;

/// Max results that are kept at a time. Keys come from queries.
const MAX_ENTRIES: usize = 16;

pub struct Memo<T> {
    ttl: Duration,
    entries: Mutex<BTreeMap<String, (Instant, Arc<T>)>>,
}

impl<T> Memo<T> {
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, entries: Mutex::default() }
    }

    /// The recent result for `key`, or else that of `compute`. One computation runs at a time.
    pub async fn get(&self, key: &str, compute: impl Future<Output = T>) -> Arc<T> {
        let mut entries = self.entries.lock().await;
        entries.retain(|_, (at, _)| sys::now().saturating_duration_since(*at) < self.ttl);
        if let Some((_, value)) = entries.get(key) {
            return Arc::clone(value);
        }
        if entries.len() >= MAX_ENTRIES {
            entries.clear();
        }
        let value = Arc::new(compute.await);
        entries.insert(key.to_owned(), (sys::now(), Arc::clone(&value)));
        value
    }
}

impl<T> std::fmt::Debug for Memo<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Memo").field("ttl", &self.ttl).finish_non_exhaustive()
    }
}
