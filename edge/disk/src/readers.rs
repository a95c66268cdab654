//! The reader threads and their job queue.

use std::collections::VecDeque;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing::error;

/// A read job. Its argument is `false` if it was cancelled; it must then report failure
/// immediately.
pub(crate) type Job = Box<dyn FnOnce(bool) + Send>;

/// A job queue, served by any number of threads that call [`Self::run`].
#[derive(Default)]
pub(crate) struct ReaderPool {
    queue: Mutex<JobQueue>,
    wake: Condvar,
    /// Seconds since the index was loaded, counted in ticks: this crate reads no clock.
    pub(crate) clock: Arc<AtomicU32>,
}

#[derive(Default)]
struct JobQueue {
    jobs: VecDeque<Job>,
    is_closed: bool,
}

impl fmt::Debug for ReaderPool {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ReaderPool").field("waiting", &self.lock().jobs.len()).finish()
    }
}

impl ReaderPool {
    fn lock(&self) -> MutexGuard<'_, JobQueue> {
        self.queue.lock()
    }

    /// Queues a job, or cancels it if `max_queued` jobs are already queued.
    pub(crate) fn submit(&self, max_queued: usize, job: Job) {
        let mut queue = self.lock();
        if queue.is_closed || queue.jobs.len() >= max_queued {
            drop(queue);
            return job(false);
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.wake.notify_one();
    }

    /// Runs jobs until the queue is closed.
    pub(crate) fn run(&self) {
        while let Some(job) = self.next_job() {
            if catch_unwind(AssertUnwindSafe(|| job(true))).is_err() {
                error!("a disk read callback panicked");
            }
        }
    }

    fn next_job(&self) -> Option<Job> {
        let is_idle = |queue: &mut JobQueue| queue.jobs.is_empty() && !queue.is_closed;
        let mut queue = self.lock();
        self.wake.wait_while(&mut queue, is_idle);
        queue.jobs.pop_front()
    }

    /// Stops the threads and cancels the queued jobs.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.is_closed = true;
        let cancelled = std::mem::take(&mut queue.jobs);
        drop(queue);
        self.wake.notify_all();
        cancelled.into_iter().for_each(|job| job(false));
    }
}
