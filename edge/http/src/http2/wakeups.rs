//! Tracks which streams of a connection were woken, so that an event need not poll all of them.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use parking_lot::Mutex;

/// The woken streams of one connection.
#[derive(Debug, Clone)]
pub(super) struct Wakeups(Arc<Woken>);

#[derive(Debug)]
struct Woken {
    streams: Mutex<Vec<u32>>,
    task: Waker,
}

impl Wakeups {
    /// An empty set whose wakeups also wake `task`, which serves the connection from now on.
    #[inline]
    pub(super) fn new(task: &Waker) -> Self {
        Self(Arc::new(Woken { streams: Mutex::default(), task: task.clone() }))
    }

    /// The streams that were woken since the last call.
    #[inline]
    pub(super) fn take(&self) -> Vec<u32> {
        take(&mut self.0.streams.lock())
    }

    #[inline]
    pub(super) fn for_stream(&self, id: u32) -> Arc<Wakeup> {
        Arc::new(Wakeup { id, is_woken: AtomicBool::new(false), wakeups: self.clone() })
    }
}

/// The waker of one stream.
#[derive(Debug)]
pub(super) struct Wakeup {
    id: u32,
    /// Whether the stream was woken since its last poll.
    is_woken: AtomicBool,
    wakeups: Wakeups,
}

impl Wakeup {
    /// Clears the flag, and returns the waker for the poll that starts now.
    #[inline]
    pub(super) fn arm(self: &Arc<Self>) -> Waker {
        self.is_woken.swap(false, Ordering::AcqRel); // also acquires the writes of wakers that found it set
        Waker::from(Arc::clone(self))
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            let Woken { streams, task } = &*self.wakeups.0;
            streams.lock().push(self.id);
            task.wake_by_ref();
        }
    }
}
