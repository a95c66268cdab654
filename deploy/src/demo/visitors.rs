//! Clients that send one request after the other, and record when each began and what it got.
//!
//! # Invariants
//! - Dropping them stops them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::demo::wait::wait_until;
use crate::error::CommandError;

/// Pause after each request, which leaves the CPU to the cluster.
const PAUSE: Duration = Duration::from_millis(10);

/// Requests per client that each step must see, so that its verdict is about something.
const MIN_VISITS: usize = 5;

/// One request.
#[derive(Debug)]
pub(crate) struct Visit<T> {
    pub(crate) begun: Instant,
    pub(crate) ended: Instant,
    /// `None` after an error.
    pub(crate) result: Option<T>,
}

/// Running clients.
#[derive(Debug)]
pub(crate) struct Visitors<T> {
    clients: JoinSet<Vec<Visit<T>>>,
    finished: Arc<AtomicUsize>,
    stop: CancellationToken,
}

impl<T: Send + 'static> Visitors<T> {
    /// Starts `clients` clients. `visit` gets a number that grows by one for each request of a
    /// client, and starts at the client's own.
    pub(crate) fn start<V>(
        clients: usize,
        visit: impl Fn(usize) -> V + Clone + Send + 'static,
    ) -> Self
    where
        V: Future<Output = Result<T, CommandError>> + Send,
    {
        let (finished, stop) = (Arc::new(AtomicUsize::new(0)), CancellationToken::new());
        let client = |first: usize| {
            let (visit, finished, stop) = (visit.clone(), Arc::clone(&finished), stop.clone());
            async move {
                let mut visits = Vec::new();
                while !stop.is_cancelled() {
                    let (begun, request) = (Instant::now(), visit(first + visits.len()));
                    let result = request.await.ok();
                    visits.push(Visit { begun, ended: Instant::now(), result });
                    finished.fetch_add(1, Ordering::Relaxed);
                    sleep(PAUSE).await;
                }
                visits
            }
        };
        Self { clients: (0..clients).map(client).collect(), finished, stop }
    }

    /// Lets them run for `time`, and longer if they have sent too few requests by then.
    pub(crate) async fn watch(&self, time: Duration) -> Result<(), CommandError> {
        let finished = || self.finished.load(Ordering::Relaxed);
        let goal = finished() + MIN_VISITS * self.clients.len();
        sleep(time).await;
        if wait_until(async || finished() >= goal).await {
            return Ok(());
        }
        Err(CommandError::Failed("the clients get no responses".to_owned()))
    }

    /// Stops them, and returns all their requests.
    pub(crate) async fn stop(self) -> Vec<Visit<T>> {
        self.stop.cancel();
        self.clients.join_all().await.into_iter().flatten().collect()
    }
}
