//! The queue of URLs to fetch before clients request them, and its counters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderMap;
use meridian_control_wire::seed::{SeedOutcome, SeedTask, SeedUrl};
use meridian_edge_cache::purge::epochs::Stamp;
use meridian_edge_semantics::time::Now;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep_until;

use crate::site::Site;

/// Max `SeedOrder`s that wait for the core that processes them.
const QUEUE_CAPACITY: usize = 64;

/// An uploaded response to store.
pub struct SeedUpload {
    pub url: SeedUrl,
    pub(crate) headers: HeaderMap,
    pub body: Bytes,
    /// Time of the upload.
    pub(crate) started_at: Now,
    /// Held so that purges since the upload started stay in the purge table.
    pub(crate) stamp: Stamp,
    /// The epoch of the newest purge that the content takes into account.
    pub(crate) epoch: u64,
    pub(crate) pin: Option<Duration>,
}

/// How to get a URL into the cache.
pub enum SeedJob {
    /// Fetch the URL from upstream.
    Fetch(SeedTask),
    /// Store an upload.
    Upload(Box<SeedUpload>),
    /// Fetch the error page of a site at this path.
    ErrorPage(Arc<Site>, String),
    /// Fetch this URL without caching it, and send its body.
    Download(String, oneshot::Sender<Option<Bytes>>),
}

/// One URL and the channel for its result.
pub struct SeedOrder {
    pub job: SeedJob,
    pub reply: oneshot::Sender<SeedOutcome>,
}

/// The queue and its counters.
pub struct SeedQueue {
    orders: mpsc::Sender<SeedOrder>,
    receiver: Mutex<Option<mpsc::Receiver<SeedOrder>>>,
    /// When a seed with a rate may send its next request.
    next_turn: Mutex<Option<Instant>>,
    pub counters: SeedCounters,
}

/// URLs by result.
#[derive(Debug, Default)]
pub struct SeedCounters {
    /// Fetched and stored.
    pub fetched: AtomicU64,
    /// Uploaded and stored.
    pub uploaded: AtomicU64,
    /// Already in the store.
    pub present: AtomicU64,
    /// Not stored.
    pub failed: AtomicU64,
}

impl Default for SeedQueue {
    fn default() -> Self {
        let (orders, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let receiver = Mutex::new(Some(receiver));
        Self { orders, receiver, next_turn: Mutex::default(), counters: SeedCounters::default() }
    }
}

impl SeedQueue {
    /// Processes one URL and returns the result.
    pub async fn submit(&self, job: SeedJob) -> SeedOutcome {
        let (reply, outcome) = oneshot::channel();
        let is_upload = matches!(job, SeedJob::Upload(_));
        let sent = self.orders.send(SeedOrder { job, reply }).await.is_ok();
        let outcome = if sent { outcome.await.ok() } else { None };
        let stopping = || SeedOutcome::Failed { why: "the edge is stopping".into(), again: true };
        let outcome = outcome.unwrap_or_else(stopping);
        let counter = match &outcome {
            SeedOutcome::Stored { .. } if is_upload => &self.counters.uploaded,
            SeedOutcome::Stored { fetched: true, .. } => &self.counters.fetched,
            SeedOutcome::Stored { fetched: false, .. } => &self.counters.present,
            SeedOutcome::Failed { .. } => &self.counters.failed,
        };
        counter.fetch_add(1, Ordering::Relaxed);
        outcome
    }

    /// Waits until a request may be sent, and holds back the next one for `interval`.
    pub(crate) async fn wait_for_turn(&self, interval: Duration, now: Instant) {
        if interval.is_zero() {
            return;
        }
        let turn = {
            let mut next_turn = self.next_turn.lock();
            let turn = next_turn.map_or(now, |next| next.max(now));
            *next_turn = Some(turn + interval);
            turn
        };
        sleep_until(turn.into()).await;
    }

    /// Fetches `url` from the origin for a report. It is not counted as a seed.
    pub async fn download(&self, url: String) -> Option<Bytes> {
        let (sender, body) = oneshot::channel();
        let order = SeedOrder { job: SeedJob::Download(url, sender), reply: oneshot::channel().0 };
        self.orders.send(order).await.ok()?;
        body.await.ok()?
    }

    /// Takes the receiver; `None` after the first call.
    pub fn take_receiver(&self) -> Option<mpsc::Receiver<SeedOrder>> {
        self.receiver.lock().take()
    }
}
