//! The thread that writes lines, in batches.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use meridian_config::edge::access_log::AccessLog as Config;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::downstream::access_log::entry::Batch;
use crate::downstream::access_log::format::Formatter;
use crate::downstream::access_log::output::{Lost, Output};
use crate::downstream::access_log::queue::{Lane, Shared};
use crate::sys::clock::SharedClock;

/// How long it collects lines: each batch costs some calls of the system.
const PAUSE: Duration = Duration::from_millis(20);
/// So many bytes are written at once.
const CHUNK: usize = 64 << 10;
/// After so many milliseconds without a loss, the log counts as complete again.
const QUIET: u64 = 60_000;

/// What is written, and where.
#[derive(Debug)]
pub(super) struct Plan {
    formatter: Formatter,
    output: Output,
}

impl Plan {
    /// Blocks.
    pub(super) fn open(config: &Config) -> io::Result<Self> {
        let formatter = Formatter::new(config.format.layout().clone(), config.queries);
        Ok(Self { formatter, output: Output::open(&config.to)? })
    }

    /// The log is off.
    pub(super) fn off(config: &Config) -> Self {
        let formatter = Formatter::new(config.format.layout().clone(), false);
        Self { formatter, output: Output::Nowhere }
    }
}

/// What the writer gets from others.
#[derive(Debug)]
pub(super) struct Desk {
    pub(super) shared: Arc<Shared>,
    pub(super) lanes: Box<[Arc<Lane>]>,
    /// What to follow from now on.
    pub(super) next: Mutex<Option<Plan>>,
    /// The parameters with the signatures of all sites.
    pub(super) signatures: ArcSwap<Vec<String>>,
    pub(super) clock: SharedClock,
}

/// See the module.
pub(super) struct Writer {
    desk: Arc<Desk>,
    plan: Plan,
    batch: Batch,
    lines: Vec<u8>,
    /// Losses that the log of the edge knows of, and when the last one was.
    known: u64,
    last_loss: Option<u64>,
}

impl Writer {
    pub(super) fn new(desk: Arc<Desk>, plan: Plan) -> Self {
        let (batch, lines) = (Batch::default(), Vec::new());
        Self { desk, plan, batch, lines, known: 0, last_loss: None }
    }

    /// Writes until nothing more will come.
    pub(super) fn run(mut self) {
        let desk = Arc::clone(&self.desk);
        let shared = &desk.shared;
        shared.is_written_here();
        let _ended = shared.ended.clone().drop_guard();
        loop {
            let is_ending = shared.is_ending.load(Ordering::SeqCst); // before the last look
            let next = desk.next.lock().take();
            let has_written = self.write_all();
            if let Some(next) = next {
                self.plan = next; // what came before it was written as before
            }
            match has_written {
                true if is_ending => {}
                true => thread::park_timeout(PAUSE),
                false if is_ending => break,
                false => shared.sleep(&desk.lanes),
            }
        }
    }

    /// Writes what is queued; `false` if that was nothing.
    fn write_all(&mut self) -> bool {
        let desk = Arc::clone(&self.desk);
        self.plan.formatter.signatures = desk.signatures.load_full();
        let (mut has_any, mut error) = (false, None);
        for lane in &desk.lanes {
            lane.take(&mut self.batch);
            has_any |= !self.batch.is_empty();
            let batch = mem::take(&mut self.batch);
            for whole in batch.iter() {
                self.plan.formatter.write(&mut self.lines, &whole);
                if self.lines.len() >= CHUNK {
                    error = self.flush().or(error);
                }
            }
            self.batch = batch;
            self.batch.clear();
        }
        error = self.flush().or(error);
        self.tell(error);
        has_any
    }

    fn flush(&mut self) -> Option<io::Error> {
        if self.lines.is_empty() {
            return None;
        }
        let written = self.plan.output.write(&self.lines);
        self.lines.clear();
        let Lost { lines, why } = written.err()?;
        self.desk.shared.lose(lines);
        Some(why)
    }

    /// Says once that lines are lost, and once that none are any more.
    fn tell(&mut self, error: Option<io::Error>) {
        let (lost, now) = (self.desk.shared.lost.load(Ordering::Relaxed), self.desk.clock.millis());
        if lost > self.known {
            if self.last_loss.is_none() {
                let error = error.map_or_else(
                    || "lines arrive faster than they can be written".to_owned(),
                    |error| error.to_string(),
                );
                warn!(error, "access log lines are being dropped; requests are not affected");
            }
            (self.known, self.last_loss) = (lost, Some(now));
        } else if self.last_loss.is_some_and(|last| now.saturating_sub(last) > QUIET) {
            info!(lost, "access log lines are no longer dropped");
            self.last_loss = None;
        }
    }
}
