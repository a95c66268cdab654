//! Batches the request steps of a thread's busy tasks: all of them parse, then all of them write.
//!
//! The request-handling code and the kernel's write path do not fit into the CPU's caches together,
//! and a peer that gets several writes in a row is woken only once. Nothing waits for a timer or
//! for more requests: a task only moves to the end of its thread's run queue.

use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Number of yields that a thread skips after a yield that found no other runnable task.
const SKIPS: u8 = 31;

thread_local! {
    /// Polls of [`JoinBatch`] so far.
    static POLLS: Cell<u32> = const { Cell::new(0) };
    static SKIPS_LEFT: Cell<u8> = const { Cell::new(0) };
}

/// Yields to the thread's other runnable tasks, unless a recent yield found none.
#[inline]
pub fn join_batch() -> JoinBatch {
    // A simulation must not depend on earlier runs of its thread.
    match SKIPS_LEFT.get().checked_sub(1).filter(|_| !cfg!(feature = "simulation")) {
        Some(left) => {
            SKIPS_LEFT.set(left);
            JoinBatch::default()
        }
        None => JoinBatch(State::New),
    }
}

/// The future returned by [`join_batch`]. Once ready it stays ready; the default value is ready.
#[derive(Debug, Default)]
#[must_use]
pub struct JoinBatch(State);

#[derive(Debug, Default)]
enum State {
    New,
    /// Holds the poll count at the time of the yield.
    Yielded(u32),
    #[default]
    Ready,
}

impl Future for JoinBatch {
    type Output = ();

    #[inline]
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let count_poll = || POLLS.replace(POLLS.get().wrapping_add(1));
        match std::mem::take(&mut self.0) {
            State::New => {
                self.0 = State::Yielded(count_poll().wrapping_add(1));
                // tokio's `yield_now` would poll for I/O first, with a system call.
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            State::Yielded(polls) => SKIPS_LEFT.set(if count_poll() == polls { SKIPS } else { 0 }),
            State::Ready => {}
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Waker;

    use parking_lot::Mutex;
    use tokio::task::JoinSet;

    use super::*;

    async fn run_three_tasks(between_steps: fn() -> JoinBatch) -> String {
        let steps = Arc::new(Mutex::new(String::new()));
        let run = |steps: Arc<Mutex<String>>| async move {
            for step in ['r', 'p', 'w'] {
                steps.lock().push(step);
                between_steps().await;
            }
        };
        JoinSet::from_iter((0..3).map(|_| run(Arc::clone(&steps)))).join_all().await;
        steps.lock().clone()
    }

    #[tokio::test]
    async fn busy_tasks_take_each_step_together() {
        assert_eq!(run_three_tasks(join_batch).await, "rrrpppwww");
        assert_eq!(run_three_tasks(JoinBatch::default).await, "rpwrpwrpw", "the broken variant");
    }

    #[test]
    fn a_lone_task_rarely_yields() {
        let context = &mut Context::from_waker(Waker::noop());
        let yields = (0..320).filter(|_| {
            let mut joining = join_batch();
            let has_yielded = Pin::new(&mut joining).poll(context).is_pending();
            assert!(Pin::new(&mut joining).poll(context).is_ready());
            has_yielded
        });
        assert_eq!(yields.count(), 10);
    }
}
