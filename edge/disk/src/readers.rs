//! The threads that read, and their queue. Each job is told whether to read or to give up.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::error;

/// With `false` it has to answer at once that nothing was read.
pub(crate) type Job = Box<dyn FnOnce(bool) + Send>;

/// A queue with any number of threads that [`work`](Self::work).
#[derive(Default)]
pub(crate) struct Readers {
    line: Mutex<Line>,
    wake: Condvar,
    /// Seconds since the lists were loaded, counted by the beat: this crate reads no clock.
    pub(crate) seconds: Arc<AtomicU32>,
}

#[derive(Default)]
struct Line {
    jobs: VecDeque<Job>,
    is_closed: bool,
}

impl fmt::Debug for Readers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Readers").field("waiting", &self.lock().jobs.len()).finish()
    }
}

impl Readers {
    fn lock(&self) -> MutexGuard<'_, Line> {
        self.line.lock()
    }

    /// Leaves a job to a thread, unless `most` others wait already.
    pub(crate) fn put(&self, most: usize, job: Job) {
        let mut line = self.lock();
        if line.is_closed || line.jobs.len() >= most {
            drop(line);
            return job(false);
        }
        line.jobs.push_back(job);
        drop(line);
        self.wake.notify_one();
    }

    /// Does jobs until the queue is closed.
    pub(crate) fn work(&self) {
        while let Some(job) = self.next() {
            if catch_unwind(AssertUnwindSafe(|| job(true))).is_err() {
                error!("a disk read callback panicked");
            }
        }
    }

    fn next(&self) -> Option<Job> {
        let is_idle = |line: &mut Line| line.jobs.is_empty() && !line.is_closed;
        let mut line = self.lock();
        self.wake.wait_while(&mut line, is_idle);
        line.jobs.pop_front()
    }

    /// Ends the threads; those that wait are told to give up.
    pub(crate) fn close(&self) {
        let mut line = self.lock();
        line.is_closed = true;
        let left = std::mem::take(&mut line.jobs);
        drop(line);
        self.wake.notify_all();
        left.into_iter().for_each(|job| job(false));
    }
}
