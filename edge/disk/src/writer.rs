//! The thread that writes: records, notes of dropped keys, marks of syncs.
//!
//! - `writer/room.rs`: which segments go so that others fit, and what survives them
//!
//! # Invariants
//! - After an error nothing is written to the same file again: what became of it is not known. A new
//!   segment begins after a pause that doubles.
//! - Time is counted in beats, which come once a second.

mod room;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tracing::{debug, info, warn};

use crate::folder::Options;
use crate::list::Entry;
use crate::output::Output;
use crate::queue::{Origin, Queue, Step, Waiting, Written};
use crate::record::{Front, UNIT};
use crate::stock::{Stock, add};

/// Beats after which what was written is synced, and bytes after which it is at once.
const SYNC_AFTER: u64 = 5;
const MAX_UNSYNCED: u64 = 64 << 20;
/// Beats of the longest pause after an error.
const MAX_PAUSE: u64 = 64;
/// Beats in which a few errors do not matter.
const MINUTE: u64 = 60;

/// Segments have 256 MiB, or less in a small folder; in a large one more, as each is an open file.
const SEGMENT: u64 = 256 << 20;
const MIN_SEGMENT: u64 = 64 << 10;
/// The places in a segment reach up to 256 GiB.
const MAX_SEGMENT: u64 = 128 << 30;

/// Bytes after which a segment ends.
fn segment_len(capacity: u64) -> u64 {
    (capacity / 64).min(SEGMENT).max(capacity / 256).clamp(MIN_SEGMENT, MAX_SEGMENT)
}

/// Bytes of the largest record that is kept.
pub(crate) fn most_record(capacity: u64) -> u64 {
    capacity / 16
}

#[derive(Debug)]
pub(crate) struct Writer {
    stock: Arc<Stock>,
    queue: Arc<Queue>,
    keep_free: u64,
    write_rate: u64,
    /// The stamp of the record that came last; `MAX`: none yet.
    newest_stamp: u64,
    output: Option<Output>,
    /// Notes of dropped keys that no list has yet.
    owed: Vec<Entry>,
    now: u64,
    synced: u64,
    /// Nothing is written before this beat.
    retry: u64,
    pause: u64,
    /// Free bytes of the file system when last looked at, less what was written since.
    free: u64,
    /// Less than `keep_free` is free.
    is_short: bool,
    /// When a segment went for others' sake.
    yielded: Option<u64>,
    /// All that was written is synced, and nothing follows.
    has_ended: bool,
}

impl Writer {
    pub(crate) fn new(stock: Arc<Stock>, queue: Arc<Queue>, options: &Options) -> Self {
        stock.folder.begin_writing();
        Self {
            stock,
            queue,
            keep_free: options.keep_free,
            write_rate: options.write_rate,
            newest_stamp: u64::MAX,
            output: None,
            owed: Vec::new(),
            now: 0,
            synced: 0,
            retry: 0,
            pause: 0,
            free: 0,
            is_short: false,
            yielded: None,
            has_ended: false,
        }
    }

    /// Writes until the queue ends.
    pub(crate) fn run(mut self) {
        loop {
            match self.queue.next(self.is_committed()) {
                Step::Write(waiting) => self.write(waiting),
                Step::Drop(keys) => self.owed.extend(keys.into_iter().map(Entry::dropped)),
                Step::Commit => self.commit(),
                Step::Clear(done) => {
                    let result = self.clear();
                    if let Some(done) = done {
                        done.send(result).ok();
                    }
                }
                Step::Beat(now) => self.beat(now),
                Step::End => break,
            }
        }
        // The last chance for notes of dropped keys, also in a pause.
        self.retry = self.now;
        self.close_output();
        self.has_ended = !self.is_off() && self.owed.is_empty();
    }

    pub(crate) fn capacity(&self) -> u64 {
        self.stock.capacity.load(Ordering::Relaxed)
    }

    /// Nothing is written for a while after an error.
    const fn is_off(&self) -> bool {
        self.now < self.retry
    }

    fn is_committed(&self) -> bool {
        let is_clean = self.output.as_ref().is_none_or(|output| output.fresh.is_empty());
        is_clean && (self.owed.is_empty() || self.is_off())
    }

    fn write(&mut self, Waiting { hash, ticket, mut record, .. }: Waiting) {
        let front = Front::of(&mut record, self.stock.folder.sums());
        self.newest_stamp = front.stamp;
        let has_room = !self.is_off() && self.make_room(front.units().saturating_mul(UNIT));
        let bodies = |output: &mut Output| {
            record.bodies.iter().flatten().try_for_each(|part| output.append(part)).map(|()| true)
        };
        if !has_room || !self.put(hash, &front, Origin::Told(ticket), bodies) {
            add(&self.stock.counts.dropped, 1);
            self.queue.give_up(hash, ticket);
        }
    }

    /// Writes a record. `bodies` appends them, or returns `false` if it does not have them.
    fn put(
        &mut self,
        hash: u64,
        front: &Front,
        origin: Origin,
        bodies: impl FnOnce(&mut Output) -> io::Result<bool>,
    ) -> bool {
        let most = segment_len(self.capacity());
        if self.output.as_ref().is_some_and(|output| output.len() >= most) {
            self.close_output();
        }
        if self.is_off() {
            return false;
        }
        let result = self.open_output().and_then(|output| {
            let entry = output.begin(hash, front)?;
            let is_whole = bodies(output)?;
            if is_whole {
                output.end(entry, origin);
            }
            Ok((is_whole, output.is_due()))
        });
        let (is_whole, is_due) = result.unwrap_or_else(|error| {
            self.fail(&error);
            (false, false)
        });
        let len = front.units().saturating_mul(UNIT);
        add(&self.stock.counts.written, len);
        if self.write_rate > 0 {
            add(&self.stock.counts.spent, len);
        }
        if is_due {
            self.commit();
        }
        is_whole
    }

    fn open_output(&mut self) -> io::Result<&mut Output> {
        match &mut self.output {
            Some(output) => Ok(output),
            none => Ok(none.insert(Output::create(&self.stock)?)),
        }
    }

    /// What was written can be read from now on, in this life and the next.
    fn commit(&mut self) {
        if self.is_committed() || self.is_off() {
            return;
        }
        match self.try_commit() {
            Err(error) => self.fail(&error),
            Ok(unsynced) => {
                if !self.is_short && self.stock.counts.trouble().take().is_some() {
                    info!("writing cached responses to disk again");
                }
                if unsynced >= MAX_UNSYNCED {
                    self.sync();
                }
            }
        }
    }

    /// Returns how many bytes are to be synced.
    fn try_commit(&mut self) -> io::Result<u64> {
        self.open_output()?.flush()?;
        let Some(output) = &mut self.output else { return Ok(0) };
        let number = output.segment.number;
        let fresh = std::mem::take(&mut output.fresh);
        if let Some(least) = fresh.iter().map(|written| written.entry.stamp).min() {
            self.stock.lower_stamp(number, least);
        }
        // Notes come first: what was written after a drop counts.
        self.owed.extend(self.queue.commit(number, &fresh, &self.stock.index));
        let noted = output.note(&self.owed, false);
        if noted.is_ok() {
            self.owed.clear();
        } else {
            // Older records of the same keys must not come back at the next start.
            self.owed.iter_mut().for_each(|entry| *entry = Entry::dropped(entry.hash));
        }
        noted.map(|()| output.unsynced)
    }

    fn sync(&mut self) {
        self.synced = self.now;
        self.commit();
        let output = self.output.as_mut().filter(|output| output.unsynced > 0);
        match output.map_or(Ok(()), Output::sync) {
            Ok(()) => self.pause = 0,
            Err(error) => self.fail(&error),
        }
    }

    fn close_output(&mut self) {
        self.sync();
        self.output = None;
    }

    /// Leaves the segment as it is, without what was not committed.
    fn abandon_output(&mut self) {
        let fresh = self.output.take().map(|output| output.fresh).unwrap_or_default();
        for Written { entry, origin } in fresh {
            if let Origin::Told(ticket) = origin {
                add(&self.stock.counts.dropped, 1);
                self.queue.give_up(entry.hash, ticket);
            }
        }
    }

    fn fail(&mut self, error: &io::Error) {
        self.abandon_output();
        let is_full = matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
        self.pause = if is_full { 1 } else { (self.pause * 2).clamp(1, MAX_PAUSE) };
        self.retry = self.now + self.pause;
        let counts = &self.stock.counts;
        add(&counts.errors, 1);
        counts.is_off.store(true, Ordering::Relaxed);
        let is_news = counts.trouble().replace(error.to_string()).is_none();
        let folder = self.stock.folder.path().display();
        if is_news {
            warn!(%error, %folder, "could not write cached responses to disk; retrying later");
        } else {
            debug!(%error, %folder, seconds = self.pause, "writing to disk still fails");
        }
        if is_full {
            self.evict(false);
        }
    }

    fn clear(&mut self) -> io::Result<()> {
        self.abandon_output();
        self.owed.clear();
        self.stock.discard_all()
    }

    fn beat(&mut self, now: u64) {
        self.now = now;
        self.free = 0; // others write, too
        let counts = &self.stock.counts;
        if !self.is_off() {
            counts.is_off.store(false, Ordering::Relaxed);
        }
        let spent = counts.spent.load(Ordering::Relaxed).saturating_sub(self.write_rate);
        counts.spent.store(spent, Ordering::Relaxed);
        if now >= self.synced + SYNC_AFTER {
            self.sync();
        }
        for segment in self.stock.segments() {
            // Before that, the thread that loads may change the same lists.
            if segment.is_failing() && self.queue.is_loaded() {
                warn!(segment = segment.number, "dropped a segment that cannot be read");
                if self
                    .output
                    .as_ref()
                    .is_some_and(|output| output.segment.number == segment.number)
                {
                    self.abandon_output();
                }
                self.stock.give_up(segment.number);
            }
            if now.is_multiple_of(MINUTE) {
                segment.forget_errors();
            }
        }
        self.stock.unlink_gone().ok(); // and again with the next beat
        self.fit(0);
    }
}

impl Drop for Writer {
    /// Those who wait for it learn that it has ended.
    fn drop(&mut self) {
        self.queue.close();
        self.output = None;
        self.stock.folder.end_writing(self.has_ended);
    }
}
