//! The thread that writes lines, in batches.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::access_log::AccessLog as Config;
use meridian_edge_base::sys::clock::SharedClock;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::downstream::access_log::entry::EntryBatch;
use crate::downstream::access_log::format::Formatter;
use crate::downstream::access_log::output::{Output, WriteError};
use crate::downstream::access_log::queue::{CoreQueue, QueueShared};

/// How long the writer collects lines before it writes them: each batch costs a few system calls.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Buffered bytes that trigger a write.
const FLUSH_SIZE: usize = 64 << 10;
/// After this many milliseconds without a drop, the log is reported as healthy again.
const RECOVERY_MS: u64 = 60_000;

/// The format and the destination of the log.
#[derive(Debug)]
pub(super) struct LogSink {
    formatter: Formatter,
    output: Output,
}

impl LogSink {
    /// Opens the configured destination. Blocks.
    pub(super) fn open(config: &Config) -> io::Result<Self> {
        let formatter = Formatter::new(config.format.layout().clone(), config.queries);
        Ok(Self { formatter, output: Output::open(config)? })
    }

    /// A sink that discards all lines.
    pub(super) fn off(config: &Config) -> Self {
        let formatter = Formatter::new(config.format.layout().clone(), false);
        Self { formatter, output: Output::Off }
    }
}

/// State shared between the access log and its writer thread.
#[derive(Debug)]
pub(super) struct WriterContext {
    pub(super) shared: Arc<QueueShared>,
    pub(super) queues: Box<[Arc<CoreQueue>]>,
    /// A new sink for the writer to switch to.
    pub(super) next_sink: Mutex<Option<LogSink>>,
    /// The query parameters that carry the signatures of any site.
    pub(super) signatures: ArcSwap<Vec<String>>,
    pub(super) clock: SharedClock,
}

pub(super) struct Writer {
    context: Arc<WriterContext>,
    sink: LogSink,
    batch: EntryBatch,
    lines: Vec<u8>,
    /// Number of dropped lines that were already reported.
    reported_drops: u64,
    last_drop: Option<u64>,
}

impl Writer {
    pub(super) fn new(context: Arc<WriterContext>, sink: LogSink) -> Self {
        let batch = EntryBatch::default();
        let lines = Vec::new();
        Self { context, sink, batch, lines, reported_drops: 0, last_drop: None }
    }

    /// Writes until the log is stopped and its queues are empty.
    pub(super) fn run(mut self) {
        let context = Arc::clone(&self.context);
        let shared = &context.shared;
        shared.register_writer();
        let _ended = shared.finished.clone().drop_guard();
        loop {
            let is_stopping = shared.is_stopping.load(Ordering::SeqCst); // read before the last pass over the queues
            let next_sink = context.next_sink.lock().take();
            let has_written = self.write_all();
            if let Some(next_sink) = next_sink {
                self.sink = next_sink; // earlier entries have gone to the previous sink
            }
            match has_written {
                true if is_stopping => {}
                true => thread::park_timeout(BATCH_INTERVAL),
                false if is_stopping => break,
                false => shared.sleep(&context.queues),
            }
        }
    }

    /// Writes all queued entries; `false` if there were none.
    fn write_all(&mut self) -> bool {
        let context = Arc::clone(&self.context);
        self.sink.formatter.signatures = context.signatures.load_full();
        let mut has_any = false;
        let mut error = None;
        for queue in &context.queues {
            queue.swap_batch(&mut self.batch);
            has_any |= !self.batch.is_empty();
            let batch = mem::take(&mut self.batch);
            for view in batch.iter() {
                self.sink.formatter.write(&mut self.lines, &view);
                if self.lines.len() >= FLUSH_SIZE {
                    error = self.flush().or(error);
                }
            }
            self.batch = batch;
            self.batch.clear();
        }
        error = self.flush().or(error);
        self.report_drops(error);
        has_any
    }

    fn flush(&mut self) -> Option<io::Error> {
        if self.lines.is_empty() {
            return None;
        }
        let written = self.sink.output.write(&self.lines);
        self.lines.clear();
        let WriteError { lines, cause: error } = written.err()?;
        self.context.shared.count_dropped(lines);
        Some(error)
    }

    /// Logs once when lines start being dropped, and once when that stops.
    fn report_drops(&mut self, error: Option<io::Error>) {
        let dropped = self.context.shared.dropped.load(Ordering::Relaxed);
        let now = self.context.clock.millis();
        if dropped > self.reported_drops {
            if self.last_drop.is_none() {
                let error = error.map_or_else(
                    || "lines arrive faster than they can be written".to_owned(),
                    |error| error.to_string(),
                );
                warn!(error, "access log lines are being dropped; requests are not affected");
            }
            (self.reported_drops, self.last_drop) = (dropped, Some(now));
        } else if self.last_drop.is_some_and(|last| now.saturating_sub(last) > RECOVERY_MS) {
            info!(lost = dropped, "access log lines are no longer dropped");
            self.last_drop = None;
        }
    }
}
