//! The writer thread: appends records, tombstones and sync markers.
//!
//! - `writer/eviction.rs`: which segments are evicted, and which of their records survive
//!
//! # Invariants
//! - After an error nothing more is written to the same file, because its state is unknown. A new
//!   segment starts after an exponential backoff.
//! - Time is counted in ticks of one second.

mod eviction;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{debug, info, warn};

use crate::active_segment::ActiveSegment;
use crate::cache_dir::Options;
use crate::list::Entry;
use crate::queue::{QueuedRecord, RecordSource, WriteQueue, WriterCommand, WrittenRecord};
use crate::record::{RecordHeader, UNIT};
use crate::segment_set::{SegmentSet, increment};

/// Written data is synced after this many ticks, or immediately after this many bytes.
const SYNC_INTERVAL: u64 = 5;
const MAX_UNSYNCED: u64 = 64 << 20;
/// Max ticks to pause after an error.
const MAX_BACKOFF: u64 = 64;
/// Ticks after which the error counts of segments are reset.
const ERROR_WINDOW: u64 = 60;

/// The default segment size. A small cache uses smaller segments. A large cache uses larger ones,
/// because each segment is an open file.
const SEGMENT_LEN: u64 = 256 << 20;
const MIN_SEGMENT_LEN: u64 = 64 << 10;
/// Offsets in a segment can address up to 256 GiB.
const MAX_SEGMENT_LEN: u64 = 128 << 30;

/// The size at which a segment is closed.
fn segment_len(capacity: u64) -> u64 {
    (capacity / 64).min(SEGMENT_LEN).max(capacity / 256).clamp(MIN_SEGMENT_LEN, MAX_SEGMENT_LEN)
}

pub(crate) fn max_record_len(capacity: u64) -> u64 {
    capacity / 16
}

#[derive(Debug)]
pub(crate) struct Writer {
    segments: Arc<SegmentSet>,
    queue: Arc<WriteQueue>,
    keep_free: u64,
    write_rate: u64,
    /// The stamp of the last queued record; `MAX` if there was none yet.
    newest_stamp: u64,
    active: Option<ActiveSegment>,
    /// Entries, mostly tombstones, that are not in a list file yet.
    unlisted: Vec<Entry>,
    now: u64,
    synced_at: u64,
    /// Nothing is written before this tick.
    retry_at: u64,
    backoff: u64,
    /// Free bytes on the file system at the last check, minus the bytes written since.
    free: u64,
    /// The file system has less than `keep_free` bytes free.
    is_low_on_space: bool,
    /// The tick at which a segment was last evicted to respect `keep_free`.
    evicted_at: Option<u64>,
    /// The writer has synced everything and stopped.
    ended_cleanly: bool,
}

impl Writer {
    pub(crate) fn new(
        segments: Arc<SegmentSet>,
        queue: Arc<WriteQueue>,
        options: &Options,
    ) -> Self {
        segments.dir.begin_writing();
        let mut writer = Self {
            segments,
            queue,
            keep_free: options.keep_free,
            write_rate: options.write_rate,
            newest_stamp: u64::MAX,
            active: None,
            unlisted: Vec::new(),
            now: 0,
            synced_at: 0,
            retry_at: 0,
            backoff: 0,
            free: 0,
            is_low_on_space: false,
            evicted_at: None,
            ended_cleanly: false,
        };
        writer.set_free(writer.free_space());
        writer
    }

    /// Processes commands until the queue is stopped.
    pub(crate) fn run(mut self) {
        loop {
            match self.queue.next_command(self.is_committed()) {
                WriterCommand::Write(waiting) => self.write(waiting),
                WriterCommand::Tombstones(keys) => {
                    self.unlisted.extend(keys.into_iter().map(Entry::tombstone))
                }
                WriterCommand::Commit => self.commit(),
                WriterCommand::Sync(done) => {
                    self.sync();
                    done.send(!self.is_paused() && self.unlisted.is_empty()).ok();
                }
                WriterCommand::Clear(done) => {
                    let result = self.clear();
                    if let Some(done) = done {
                        done.send(result).ok();
                    }
                }
                WriterCommand::Tick(now) => self.tick(now),
                WriterCommand::Stop => break,
            }
        }
        // Last chance to write tombstones, even during a backoff.
        self.retry_at = self.now;
        self.close_segment();
        self.ended_cleanly = !self.is_paused() && self.unlisted.is_empty();
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.segments.capacity.load(Ordering::Relaxed)
    }

    /// Whether writes are paused after an error.
    const fn is_paused(&self) -> bool {
        self.now < self.retry_at
    }

    fn is_committed(&self) -> bool {
        let is_clean = self.active.as_ref().is_none_or(|active| active.uncommitted.is_empty());
        is_clean && (self.unlisted.is_empty() || self.is_paused())
    }

    fn write(&mut self, QueuedRecord { hash, ticket, mut record, .. }: QueuedRecord) {
        let header = RecordHeader::from_record(&mut record, self.segments.dir.checksums());
        self.newest_stamp = header.stamp;
        let has_space =
            !self.is_paused() && self.reserve_space(header.units().saturating_mul(UNIT));
        let bodies = |active: &mut ActiveSegment| {
            record.bodies.iter().flatten().try_for_each(|part| active.append(part)).map(|()| true)
        };
        if !has_space || !self.append_record(hash, &header, RecordSource::Queued(ticket), bodies) {
            increment(&self.segments.counters.dropped, 1);
            self.queue.cancel_write(hash, ticket);
        }
    }

    /// Writes a record. `bodies` appends its bodies, or returns `false` if they are unavailable.
    fn append_record(
        &mut self,
        hash: u64,
        header: &RecordHeader,
        source: RecordSource,
        bodies: impl FnOnce(&mut ActiveSegment) -> io::Result<bool>,
    ) -> bool {
        let max_len = segment_len(self.capacity());
        if self.active.as_ref().is_some_and(|active| active.len() >= max_len) {
            self.close_segment();
        }
        if self.is_paused() {
            return false;
        }
        let result = self.open_segment().and_then(|active| {
            let entry = active.begin_record(hash, header)?;
            let is_complete = bodies(active)?;
            if is_complete {
                active.end_record(entry, source);
            }
            Ok((is_complete, active.needs_commit()))
        });
        let (is_complete, needs_commit) = result.unwrap_or_else(|error| {
            self.handle_error(&error);
            (false, false)
        });
        let len = header.units().saturating_mul(UNIT);
        increment(&self.segments.counters.written, len);
        if self.write_rate > 0 {
            increment(&self.segments.counters.spent, len);
        }
        if needs_commit {
            self.commit();
        }
        is_complete
    }

    fn open_segment(&mut self) -> io::Result<&mut ActiveSegment> {
        match &mut self.active {
            Some(active) => Ok(active),
            none => {
                self.segments.dir.check_path()?;
                Ok(none.insert(ActiveSegment::create(&self.segments)?))
            }
        }
    }

    /// Makes the written records readable, in this process and after a restart.
    fn commit(&mut self) {
        if self.is_committed() || self.is_paused() {
            return;
        }
        match self.try_commit() {
            Err(error) => self.handle_error(&error),
            Ok(unsynced) => {
                if !self.is_low_on_space && self.segments.counters.write_error().take().is_some() {
                    info!("writing cached responses to disk again");
                }
                if unsynced >= MAX_UNSYNCED {
                    self.sync();
                }
            }
        }
    }

    /// Flushes the active segment, and updates the index and the list file. Returns the number of
    /// unsynced bytes.
    fn try_commit(&mut self) -> io::Result<u64> {
        self.open_segment()?.flush()?;
        let Some(active) = &mut self.active else { return Ok(0) };
        let number = active.segment.number;
        let uncommitted = std::mem::take(&mut active.uncommitted);
        if let Some(min) = uncommitted.iter().map(|written| written.entry.stamp).min() {
            self.segments.lower_stamp(number, min);
        }
        // Tombstones go first, so that a record written after a removal stays valid.
        self.unlisted.extend(self.queue.commit(number, &uncommitted, &self.segments.index));
        let appended = active.append_entries(&self.unlisted, false);
        if appended.is_ok() {
            self.unlisted.clear();
        } else {
            // Older records of the same keys must not come back at the next start.
            self.unlisted.iter_mut().for_each(|entry| *entry = Entry::tombstone(entry.hash));
        }
        appended.map(|()| active.unsynced)
    }

    fn sync(&mut self) {
        self.synced_at = self.now;
        self.commit();
        let active = self.active.as_mut().filter(|active| active.unsynced > 0);
        match active.map_or(Ok(()), ActiveSegment::sync) {
            Ok(()) => self.backoff = 0,
            Err(error) => self.handle_error(&error),
        }
    }

    fn close_segment(&mut self) {
        self.sync();
        self.active = None;
    }

    /// Stops writing to the active segment, and drops its uncommitted records.
    fn abandon_segment(&mut self) {
        let uncommitted = self.active.take().map(|active| active.uncommitted).unwrap_or_default();
        for WrittenRecord { entry, source } in uncommitted {
            if let RecordSource::Queued(ticket) = source {
                increment(&self.segments.counters.dropped, 1);
                self.queue.cancel_write(entry.hash, ticket);
            }
        }
    }

    fn handle_error(&mut self, error: &io::Error) {
        self.abandon_segment();
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        self.backoff = if is_full { 1 } else { (self.backoff * 2).clamp(1, MAX_BACKOFF) };
        self.retry_at = self.now + self.backoff;
        let counters = &self.segments.counters;
        increment(&counters.errors, 1);
        counters.is_off.store(true, Ordering::Relaxed);
        let is_first = counters.write_error().replace(error.to_string()).is_none();
        let folder = self.segments.dir.path().display();
        if is_first {
            warn!(%error, %folder, "could not write cached responses to disk; retrying later");
        } else {
            debug!(%error, %folder, seconds = self.backoff, "writing to disk still fails");
        }
        if is_full {
            self.evict_oldest(false);
        }
    }

    fn clear(&mut self) -> io::Result<()> {
        self.abandon_segment();
        self.unlisted.clear();
        self.segments.discard_all()
    }

    fn tick(&mut self, now: u64) {
        self.now = now;
        self.set_free(self.free_space()); // other processes write, too
        if let Err(error) = self.segments.dir.check_path() {
            return self.handle_error(&error);
        }
        let counters = &self.segments.counters;
        if !self.is_paused() {
            counters.is_off.store(false, Ordering::Relaxed);
        }
        let spent = counters.spent.load(Ordering::Relaxed).saturating_sub(self.write_rate);
        counters.spent.store(spent, Ordering::Relaxed);
        if now >= self.synced_at + SYNC_INTERVAL {
            self.sync();
        }
        for segment in self.segments.list() {
            // Until the index is loaded, the loader thread may change the same lists.
            if segment.is_failing() && self.queue.is_loaded() {
                warn!(segment = segment.number, "dropped a segment that cannot be read");
                if self
                    .active
                    .as_ref()
                    .is_some_and(|active| active.segment.number == segment.number)
                {
                    self.abandon_segment();
                }
                self.segments.discard_corrupt(segment.number);
            }
            if now.is_multiple_of(ERROR_WINDOW) {
                segment.reset_errors();
            }
        }
        self.segments.unlink_discarded().ok(); // retried at the next tick
        self.enforce_capacity(0);
    }
}

impl Drop for Writer {
    /// Releases the callers that wait for the writer.
    fn drop(&mut self) {
        self.queue.close();
        self.active = None;
        self.segments.dir.end_writing(self.ended_cleanly);
    }
}
