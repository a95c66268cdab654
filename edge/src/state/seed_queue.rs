//! The queue of URLs to fetch before clients request them, and its counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderMap;
use meridian_control_wire::seed::{SeedOutcome, SeedTask, SeedUrl};
use meridian_edge_rules::time::Now;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::purge::epochs::Stamp;
use crate::site::Site;

/// Orders that wait for the core that processes them.
const QUEUE: usize = 64;

/// An uploaded response to store.
pub(crate) struct Push {
    pub(crate) url: SeedUrl,
    pub(crate) fields: HeaderMap,
    pub(crate) body: Bytes,
    /// Time of the upload.
    pub(crate) began: Now,
    /// Keeps the purges since then in the table.
    pub(crate) stamp: Stamp,
    /// The number of the newest purge that the content takes into account.
    pub(crate) made: u64,
    pub(crate) pin: Option<Duration>,
}

/// How to get a URL into the store.
pub(crate) enum Work {
    /// Fetch it.
    Fetch(SeedTask),
    /// Store an upload.
    Keep(Box<Push>),
    /// Fetch the error page of a site at this path.
    ErrorPage(Arc<Site>, String),
}

/// One URL and the channel for its result.
pub(crate) struct SeedOrder {
    pub(crate) work: Work,
    pub(crate) to: oneshot::Sender<SeedOutcome>,
}

/// The queue and its counters.
pub(crate) struct Pulls {
    orders: mpsc::Sender<SeedOrder>,
    waiting: Mutex<Option<mpsc::Receiver<SeedOrder>>>,
    pub(crate) counters: Counters,
}

/// URLs by result.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Fetched and stored.
    pub(crate) fetched: AtomicU64,
    /// Uploaded and stored.
    pub(crate) sent: AtomicU64,
    /// Already in the store.
    pub(crate) present: AtomicU64,
    /// Not stored.
    pub(crate) failed: AtomicU64,
}

impl Default for Pulls {
    fn default() -> Self {
        let (orders, waiting) = mpsc::channel(QUEUE);
        Self { orders, waiting: Mutex::new(Some(waiting)), counters: Counters::default() }
    }
}

impl Pulls {
    /// Processes one URL and returns the result.
    pub(crate) async fn order(&self, work: Work) -> SeedOutcome {
        let (to, outcome) = oneshot::channel();
        let is_sent = matches!(work, Work::Keep(_));
        let sent = self.orders.send(SeedOrder { work, to }).await.is_ok();
        let outcome = if sent { outcome.await.ok() } else { None };
        let stopping = || SeedOutcome::Failed { why: "the edge is stopping".into(), again: true };
        let outcome = outcome.unwrap_or_else(stopping);
        let counter = match &outcome {
            SeedOutcome::Stored { .. } if is_sent => &self.counters.sent,
            SeedOutcome::Stored { fetched: true, .. } => &self.counters.fetched,
            SeedOutcome::Stored { fetched: false, .. } => &self.counters.present,
            SeedOutcome::Failed { .. } => &self.counters.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        outcome
    }

    /// Takes the receiver; `None` after the first call.
    pub(crate) fn take(&self) -> Option<mpsc::Receiver<SeedOrder>> {
        self.waiting.lock().take()
    }
}
