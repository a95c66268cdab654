//! Sites in AP mode, for edges whose purges come from an agreed log.
//!
//! The agreed log does not contain these sites, so an edge's cursor does not cover them. Each
//! stream begins with all sites, and then sends their changes.
//!
//! # Invariants
//! - Sending a site does not move an edge's cursor.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::watch;

use crate::replication::store::{ControlStore, Denied};

/// All sites; `None` for a removed one.
pub(crate) type Sites = BTreeMap<String, Option<Value>>;

/// The sites of an AP store.
#[derive(Debug)]
pub(crate) struct Beside {
    store: Arc<dyn ControlStore>,
    known: Mutex<Known>,
}

/// The sites at the last read, because most changes of the store do not concern them.
#[derive(Debug, Default)]
struct Known {
    /// Numbering and entry at that time.
    at: Option<(u64, u64)>,
    sites: Arc<Sites>,
}

impl Beside {
    pub(crate) fn new(store: Arc<dyn ControlStore>) -> Arc<Self> {
        Arc::new(Self { store, known: Mutex::default() })
    }

    /// Fetches what other reachable replicas know, so that an edge that comes from one of them does
    /// not get older sites.
    pub(crate) async fn catch_up(&self) -> Result<(), Denied> {
        self.store.catch_up().await
    }

    /// Tracks what one stream has sent.
    pub(crate) fn teller(self: &Arc<Self>) -> Teller {
        Teller { last: self.store.last(), beside: Arc::clone(self), reported: Arc::default() }
    }

    fn now(&self) -> Arc<Sites> {
        // The position is read first: newer data is then read again later.
        let at = (self.store.numbering(), self.store.state().last);
        let mut known = self.known.lock();
        if known.at != Some(at) {
            let sites: Sites = self.store.sites(at.1).into_iter().collect();
            if *known.sites != sites {
                known.sites = Arc::new(sites);
            }
            known.at = Some(at);
        }
        Arc::clone(&known.sites)
    }
}

/// The sites that one stream has sent.
#[derive(Debug)]
pub(crate) struct Teller {
    beside: Arc<Beside>,
    last: watch::Receiver<u64>,
    reported: Arc<Sites>,
}

impl Teller {
    /// All sites, which then count as sent.
    pub(crate) fn all(&mut self) -> Arc<Sites> {
        self.last.mark_unchanged();
        self.reported = self.beside.now();
        Arc::clone(&self.reported)
    }

    /// Changed sites, which then count as sent.
    pub(crate) fn changes(&mut self) -> Sites {
        let before = Arc::clone(&self.reported);
        let now = self.all();
        if Arc::ptr_eq(&before, &now) { Sites::new() } else { changes(&before, &now) }
    }
}

/// Waits for possible changes; forever if the sites are in the log.
///
/// Cancel safe.
pub(crate) async fn changed(teller: &mut Option<Teller>) {
    let Some(teller) = teller else { return pending().await };
    if teller.last.changed().await.is_err() {
        pending::<()>().await; // its store is closed, and this task will end too
    }
}

/// The differences between `before` and `now`.
fn changes(before: &Sites, now: &Sites) -> Sites {
    let gone = before.keys().filter(|key| !now.contains_key(*key)).map(|key| (key.clone(), None));
    let new = now.iter().filter(|(key, value)| before.get(*key) != Some(value));
    gone.chain(new.map(|(key, value)| (key.clone(), value.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{Sites, changes};

    #[test]
    fn sends_changed_and_removed_sites() {
        let sites = |all: &[(&str, Option<u64>)]| -> Sites {
            let site = |(key, value): &(&str, Option<u64>)| {
                ((*key).to_owned(), value.map(|value| json!(value)))
            };
            all.iter().map(site).collect()
        };
        let before = sites(&[("a", Some(1)), ("b", Some(1)), ("c", Some(1)), ("d", None)]);
        let now = sites(&[("a", Some(1)), ("b", Some(2)), ("d", None), ("e", Some(1))]);
        assert_eq!(changes(&before, &now), sites(&[("b", Some(2)), ("c", None), ("e", Some(1))]));
        assert_eq!(changes(&now, &now), Sites::new());
        assert_eq!(changes(&Sites::new(), &now), now);
    }
}
