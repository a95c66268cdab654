//! A rare signal to a task, which checks it whenever it wakes.
//!
//! A connection wakes for every request, and [`Notify`] takes a lock at every poll. This latch
//! takes that lock only to register the waker; later checks cost one atomic load.
//!
//! # Invariants
//! - The waiting task must not change: only the first waker is stored.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(super) struct Latch {
    is_set: AtomicBool,
    notify: Notify,
}

impl Latch {
    /// Wakes the waiting task, now or when it starts to wait.
    pub(super) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Waits for the latch. Cancel safe.
    pub(super) async fn wait(&self) {
        let mut notified = pin!(self.notify.notified());
        let mut is_registered = false;
        let check = poll_fn(|context| {
            if is_registered && !self.is_set.load(Ordering::Acquire) {
                return Poll::Pending;
            }
            is_registered = true;
            notified.as_mut().poll(context)
        });
        check.await;
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn wakes_the_task_once() {
        let mut context = Context::from_waker(Waker::noop());
        let latch = Latch::default();
        let mut early = Box::pin(latch.wait());
        for _ in 0..3 {
            assert_eq!(early.as_mut().poll(&mut context), Poll::Pending);
        }
        latch.set();
        assert_eq!(early.as_mut().poll(&mut context), Poll::Ready(()));
        let mut late = Box::pin(latch.wait());
        assert_eq!(late.as_mut().poll(&mut context), Poll::Pending);
        latch.set();
        drop(late); // woken without a check: the next wait returns at once
        let mut next = Box::pin(latch.wait());
        assert_eq!(next.as_mut().poll(&mut context), Poll::Ready(()));
    }
}
