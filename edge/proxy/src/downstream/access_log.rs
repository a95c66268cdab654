//! The access log of an edge: `[access_log]`.
//!
//! A serving thread only copies the data of a line ([`mod@line`]) into the queue of its core
//! ([`queue`]). One thread formats and writes the lines ([`writer`], [`format`](mod@format),
//! [`output`]).
//!
//! # Invariants
//! - No request waits for a log: lines that cannot be written are dropped and counted.
//! - No line has credentials or cookies. Queries are only logged with `queries`, which masks
//!   signatures.

mod entry;
mod escape;
mod format;
pub(crate) mod line;
mod mask;
mod output;
mod queue;
mod traffic_report;
mod writer;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::access_log::AccessLog as Config;
use meridian_config::edge::{Edge, Site};
use meridian_edge_base::error::RunError;
use meridian_edge_base::sys::clock::SharedClock;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;
use tracing::warn;

use crate::downstream::access_log::line::LogTargets;
use crate::downstream::access_log::queue::{CoreQueue, QueueShared};
use crate::downstream::access_log::writer::{LogSink, Writer, WriterContext};

const THREAD: &str = "access-log";

#[derive(Debug)]
pub struct AccessLog {
    /// The share of requests logged to `[access_log]`, as the bits of an `f64`.
    sample_rate: AtomicU64,
    context: Arc<WriterContext>,
    /// The last applied configuration; `None`: the writer thread was never started.
    config: Mutex<Option<Config>>,
}

impl AccessLog {
    /// Opens the configured access log. Blocks.
    ///
    /// # Errors
    /// As for [`Self::apply`].
    pub fn open(edge: &Edge, cores: usize, clock: &SharedClock) -> Result<Self, RunError> {
        let log = Self::new(cores, clock);
        log.set_masked_parameters(&edge.site);
        log.apply(edge.access_log.as_ref())?;
        Ok(log)
    }

    /// Creates a log that is disabled until [`Self::apply`].
    fn new(cores: usize, clock: &SharedClock) -> Self {
        let shared = Arc::new(QueueShared::default());
        let queues = (0..cores).map(|_| CoreQueue::new(&shared)).collect();
        let next_sink = Mutex::default();
        let signatures = ArcSwap::default();
        let context = WriterContext {
            shared,
            queues,
            next_sink,
            signatures,
            clock: SharedClock::clone(clock),
        };
        Self {
            sample_rate: AtomicU64::new(0),
            context: Arc::new(context),
            config: Mutex::default(),
        }
    }

    fn config(&self) -> MutexGuard<'_, Option<Config>> {
        self.config.lock()
    }

    /// Applies this configuration. Blocks.
    ///
    /// # Errors
    /// If the log cannot be opened. The previous configuration then stays in effect.
    pub fn apply(&self, config: Option<&Config>) -> Result<(), RunError> {
        let mut last = self.config();
        if let Some(config) = config {
            let is_on = self.sample_rate.load(Ordering::Relaxed) > 0;
            if !is_on || last.as_ref() != Some(config) {
                let failed = |source| RunError::AccessLog { to: config.to.to_string(), source };
                let sink = LogSink::open(config).map_err(failed)?;
                let queue_count = self.context.queues.len().max(1);
                // Each queue is double-buffered: one half fills while the writer processes the
                // other.
                self.context
                    .shared
                    .capacity
                    .store(config.buffer.to_usize() / queue_count / 2, Ordering::Relaxed);
                match &*last {
                    Some(_) => self.switch_sink(sink),
                    None => self.start_writer(sink)?,
                }
                self.sample_rate.store(config.sample.get().to_bits(), Ordering::Relaxed);
                *last = Some(config.clone());
            }
        } else if let Some(last) = &*last {
            self.sample_rate.store(0, Ordering::Relaxed);
            self.switch_sink(LogSink::off(last));
        }
        Ok(())
    }

    fn switch_sink(&self, sink: LogSink) {
        *self.context.next_sink.lock() = Some(sink);
        self.context.shared.wake();
    }

    fn start_writer(&self, sink: LogSink) -> Result<(), RunError> {
        let writer = Writer::new(Arc::clone(&self.context), sink);
        let spawned = thread::Builder::new().name(THREAD.to_owned()).spawn(|| writer.run());
        let failed = |source| RunError::Thread { name: THREAD.to_owned(), source };
        spawned.map(drop).map_err(failed) // detached: `flush` waits for the thread to finish
    }

    /// Masks the query parameters that carry the signatures of these sites.
    pub(crate) fn set_masked_parameters<'s>(&self, sites: impl IntoIterator<Item = &'s Site>) {
        let rules = sites.into_iter().flat_map(|site| &site.rule);
        let names = rules.filter_map(|rule| Some(rule.signed.as_ref()?.parameter.clone()));
        // Sorted and unique, because each logged parameter is looked up in them.
        let names: BTreeSet<String> = names.collect();
        self.context.signatures.store(Arc::new(names.into_iter().collect()));
    }

    /// Selects the queue of this core if its next request is to be logged.
    pub(crate) fn select_targets(&self, core: usize) -> Option<LogTargets> {
        let sample_rate = f64::from_bits(self.sample_rate.load(Ordering::Relaxed));
        if sample_rate <= 0.0 {
            return None; // runs for each hit, and most edges have no log
        }
        let is_sampled = sample_rate >= 1.0 || rand::random::<f64>() < sample_rate;
        let queue = self.context.queues.get(core).filter(|_| is_sampled)?;
        Some(LogTargets { queue: Some(Arc::clone(queue)), sample: None })
    }

    /// Lines that were not written.
    pub fn dropped_lines(&self) -> u64 {
        self.context.shared.dropped.load(Ordering::Relaxed)
    }

    /// Writes everything that is queued, within `limit`.
    pub async fn flush(&self, limit: Duration) {
        let is_started = self.config().is_some();
        self.stop();
        if is_started && timeout(limit, self.context.shared.finished.cancelled()).await.is_err() {
            warn!(?limit, "access log not flushed: its reader is too slow");
        }
    }

    fn stop(&self) {
        self.context.shared.is_stopping.store(true, Ordering::SeqCst);
        self.context.shared.wake();
    }
}

impl Drop for AccessLog {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests;
