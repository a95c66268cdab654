//! The thread that sends spans to the collector, in batches.
//!
//! # Invariants
//! - It has its own runtime: a collector that hangs blocks only this thread.
//! - At most [`QUEUE_SIZE`] spans are queued, and one batch is in flight.
//! - A collector that fails is reported once, and once more when it works again.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use opentelemetry_otlp::{
    Protocol, RetryPolicy, SpanExporter, WithExportConfig as _, WithHttpConfig as _,
};
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use parking_lot::Mutex;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::traces::collector::{Collector, Failure, LastFailure, TIMEOUT};
use crate::traces::counts::SpanCounters;
use crate::traces::settings::{Settings, TracesError};
use crate::traces::span::SpanQueue;

/// Max queued spans, as OpenTelemetry recommends.
const QUEUE_SIZE: usize = 2_048;

/// Max spans in a batch.
const BATCH_SIZE: usize = 512;

/// How long the first span of a batch waits for others.
const BATCH_DELAY: Duration = Duration::from_secs(1);

/// Max attempts to send a batch. `PAUSE` is the delay before the first retry, and doubles after
/// each.
const ATTEMPTS: u32 = 4;
const PAUSE: Duration = Duration::from_secs(1);

/// Max pause that a collector can request with `Retry-After`.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);

/// Handle of the exporter thread.
#[derive(Debug)]
pub(super) struct Exporter {
    queue: SpanQueue,
    shutdown: CancellationToken,
    /// Closed when the thread has ended.
    ended: Mutex<Receiver<!>>,
}

impl Exporter {
    pub(super) fn start(settings: Settings) -> Result<Self, TracesError> {
        let Settings { endpoint, headers, resource, .. } = settings;
        let scheme = if endpoint.is_https { "https" } else { "http" };
        let url = format!("{scheme}://{}:{}{}", endpoint.host, endpoint.port, endpoint.path);
        let collector = Collector::new(&endpoint, headers)?;
        let last_failure = collector.last_failure();
        let exporter = SpanExporter::builder()
            .with_http()
            .with_endpoint(url.as_str())
            .with_protocol(Protocol::HttpBinary)
            .with_timeout(TIMEOUT)
            .with_retry_policy(RetryPolicy::disabled()) // its pauses would block the runtime
            .with_http_client(collector)
            .build();
        let mut exporter = exporter.map_err(|error| TracesError::Exporter(error.to_string()))?;
        exporter.set_resource(&resource);
        let runtime = Builder::new_current_thread().enable_all().build().map_err(exporter_error)?;
        let (spans, waiting) = mpsc::channel(QUEUE_SIZE);
        let (alive, ended) = sync_channel(0);
        let counts = Arc::new(SpanCounters::default());
        let shutdown = CancellationToken::new();
        let worker = Worker {
            url: url.clone(),
            exporter,
            last_failure,
            spans: waiting,
            counts: Arc::clone(&counts),
            shutdown: shutdown.clone(),
            is_failing: false,
        };
        let work = move || {
            let _alive = alive;
            runtime.block_on(worker.run());
        };
        thread::Builder::new().name("traces".to_owned()).spawn(work).map_err(exporter_error)?;
        tracing::info!(collector = url, sample = settings.sample, "recording traces");
        let queue = SpanQueue { spans, counts };
        Ok(Self { queue, shutdown, ended: Mutex::new(ended) })
    }

    pub(super) fn queue(&self) -> SpanQueue {
        self.queue.clone()
    }

    /// How many spans were sent and lost.
    pub(super) fn counts(&self) -> (u64, u64) {
        self.queue.counts.read()
    }

    /// Flushes the queue, for at most `limit`; later spans are lost. Returns whether no span was
    /// lost. Blocks.
    pub(super) fn finish(&self, limit: Duration) -> bool {
        self.shutdown.cancel();
        let ended = self.ended.lock();
        if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the last traces are lost: the collector timed out");
            return false;
        }
        self.counts().1 == 0
    }
}

fn exporter_error(error: io::Error) -> TracesError {
    TracesError::Exporter(error.to_string())
}

struct Worker {
    url: String,
    exporter: SpanExporter,
    last_failure: LastFailure,
    spans: mpsc::Receiver<SpanData>,
    counts: Arc<SpanCounters>,
    shutdown: CancellationToken,
    is_failing: bool,
}

impl Worker {
    async fn run(mut self) {
        while !self.shutdown.is_cancelled() && !self.is_closed() {
            let batch = self.next_batch().await;
            self.send(batch).await;
        }
        self.spans.close();
        loop {
            let mut last = Vec::new();
            if self.spans.recv_many(&mut last, BATCH_SIZE).await == 0 {
                return;
            }
            self.send(last).await;
        }
    }

    fn is_closed(&self) -> bool {
        self.spans.is_closed() && self.spans.is_empty()
    }

    /// The next batch. It may be empty at shutdown.
    async fn next_batch(&mut self) -> Vec<SpanData> {
        let mut batch = Vec::with_capacity(BATCH_SIZE);
        tokio::select! {
            _count = self.spans.recv_many(&mut batch, BATCH_SIZE) => {}
            () = self.shutdown.cancelled() => return batch,
        }
        let mut delay = pin!(sleep(BATCH_DELAY));
        while batch.len() < BATCH_SIZE && !self.spans.is_closed() {
            let capacity = BATCH_SIZE - batch.len();
            tokio::select! {
                _count = self.spans.recv_many(&mut batch, capacity) => {}
                () = &mut delay => break,
                () = self.shutdown.cancelled() => break,
            }
        }
        batch
    }

    /// Sends a batch, or counts it as lost.
    async fn send(&mut self, batch: Vec<SpanData>) {
        if batch.is_empty() {
            return;
        }
        let count = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        let mut backoff = Backoff::new(PAUSE, Duration::MAX);
        let shutdown = self.shutdown.clone();
        for left in (0..ATTEMPTS).rev() {
            let is_last = left == 0 || self.shutdown.is_cancelled();
            let Err(failure) = self.export(batch.clone()).await else {
                self.counts.sent.fetch_add(count, Ordering::Relaxed);
                return;
            };
            let requested = failure.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER);
            if is_last || !failure.is_retryable {
                self.counts.lost.fetch_add(count, Ordering::Relaxed);
                // `Retry-After` also delays the next batch.
                shutdown.run_until_cancelled(sleep(requested)).await;
                return;
            }
            let pause = sys::jittered(backoff.next_delay()).max(requested);
            // At shutdown there is one more attempt, without a pause.
            shutdown.run_until_cancelled(sleep(pause)).await;
        }
    }

    async fn export(&mut self, batch: Vec<SpanData>) -> Result<(), Failure> {
        let exported = self.exporter.export(batch).await;
        let failure = self.last_failure.lock().take();
        let Err(error) = exported else {
            if std::mem::take(&mut self.is_failing) {
                tracing::info!(collector = self.url, "the collector accepts traces again");
            }
            return Ok(());
        };
        // If the HTTP client recorded no failure, the library itself rejected the batch.
        let other = || Failure { cause: error.to_string(), is_retryable: false, retry_after: None };
        let failure = failure.unwrap_or_else(other);
        if !std::mem::replace(&mut self.is_failing, true) {
            let collector = &self.url;
            let error = &failure.cause;
            tracing::warn!(
                collector,
                error,
                "cannot export traces to the collector; some may be lost"
            );
        }
        Err(failure)
    }
}
