//! Closed-loop clients: each sends one request after the other, and records its time and result.
//!
//! # Invariants
//! - Dropping the pool stops its clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use meridian_support::error::CommandError;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::wait::wait_until;

/// Pause after each request, which leaves the CPU to the cluster.
const PAUSE: Duration = Duration::from_millis(10);

/// Requests per client that each step must see, so that its checks are meaningful.
const MIN_REQUESTS: usize = 5;

#[derive(Debug)]
pub(crate) struct RequestRecord<T> {
    pub(crate) started: Instant,
    pub(crate) ended: Instant,
    /// `None` after an error.
    pub(crate) result: Option<T>,
}

#[derive(Debug)]
pub(crate) struct ClientPool<T> {
    clients: JoinSet<Vec<RequestRecord<T>>>,
    finished: Arc<AtomicUsize>,
    stop: CancellationToken,
}

impl<T: Send + 'static> ClientPool<T> {
    /// Starts `clients` clients. `send` gets a sequence number that starts at the client's index
    /// and increases by one with each request.
    pub(crate) fn start<V>(
        clients: usize,
        send: impl Fn(usize) -> V + Clone + Send + 'static,
    ) -> Self
    where
        V: Future<Output = Result<T, CommandError>> + Send,
    {
        let finished = Arc::new(AtomicUsize::new(0));
        let stop = CancellationToken::new();
        let client = |first: usize| {
            let send = send.clone();
            let finished = Arc::clone(&finished);
            let stop = stop.clone();
            async move {
                let mut records = Vec::new();
                while !stop.is_cancelled() {
                    let started = Instant::now();
                    let request = send(first + records.len());
                    let result = request.await.ok();
                    records.push(RequestRecord { started, ended: Instant::now(), result });
                    finished.fetch_add(1, Ordering::Relaxed);
                    sleep(PAUSE).await;
                }
                records
            }
        };
        Self { clients: (0..clients).map(client).collect(), finished, stop }
    }

    /// Runs the clients for `time`, and longer if they have sent too few requests by then.
    pub(crate) async fn run_for(&self, time: Duration) -> Result<(), CommandError> {
        let finished = || self.finished.load(Ordering::Relaxed);
        let target = finished() + MIN_REQUESTS * self.clients.len();
        sleep(time).await;
        if wait_until(async || finished() >= target).await {
            return Ok(());
        }
        Err(CommandError::Failed("the clients get no responses".to_owned()))
    }

    /// Stops the clients, and returns the records of all their requests.
    pub(crate) async fn stop(self) -> Vec<RequestRecord<T>> {
        self.stop.cancel();
        self.clients.join_all().await.into_iter().flatten().collect()
    }
}
