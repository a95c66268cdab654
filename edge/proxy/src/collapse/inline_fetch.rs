//! A fetch that its leader polls inline, which saves a task and two wake-ups.
//!
//! # Invariants
//! - The fetch does not depend on its leader: it moves to a task if the leader is dropped, or the
//!   body is still arriving.
//! - Only a request that is polled whenever it is woken may own one. HTTP/2 and HTTP/3 streams
//!   pause while their client does not read, and would hold up the followers.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

use crate::collapse::fetch_result::FetchResult;
use crate::collapse::flight::Flight;

pub(crate) struct InlineFetch<'a> {
    /// `None` once the fetch has ended.
    future: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    tasks: &'a TaskTracker,
}

impl<'a> InlineFetch<'a> {
    pub(crate) fn new(
        future: Pin<Box<dyn Future<Output = ()> + Send>>,
        tasks: &'a TaskTracker,
    ) -> Self {
        Self { future: Some(future), tasks }
    }

    /// Runs the fetch until its `flight` has a result.
    pub(crate) async fn run_until_result(mut self, flight: &Flight) -> &FetchResult {
        poll_fn(|context| {
            // Move the future out of `self`, so that a panic drops it instead of spawning it as a
            // task.
            if let Some(mut future) = self.future.take()
                && future.as_mut().poll(context).is_pending()
            {
                self.future = Some(future);
            }
            flight.result().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

impl Drop for InlineFetch<'_> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take()
            && let Ok(runtime) = Handle::try_current()
        {
            drop(self.tasks.spawn_on(future, &runtime));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Waker};

    use meridian_edge_cache::purge::epochs::{EpochLimits, Epochs};
    use meridian_edge_http::clock::{SystemClock, TimeSource as _};
    use tokio::sync::oneshot;

    use super::*;
    use crate::collapse::flight::FetchStart;

    #[tokio::test]
    async fn needs_a_task_only_if_its_leader_leaves() {
        for leaves in [false, true] {
            let epochs = Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 0);
            let flight = Flight::new(0, FetchStart::for_test(epochs.stamp(), SystemClock.mono()));
            let (respond, response) = oneshot::channel();
            let landing = Arc::clone(&flight);
            let fetch = Box::pin(async move { landing.complete(response.await.unwrap()) });
            let tasks = TaskTracker::new();
            let mut leader = Box::pin(InlineFetch::new(fetch, &tasks).run_until_result(&flight));
            assert!(leader.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            respond.send(FetchResult::ForLeader(Default::default())).unwrap();
            if leaves {
                drop(leader);
            } else {
                leader.await;
            }
            assert_eq!(tasks.len(), usize::from(leaves));
            assert!(matches!(flight.wait_for_result().await, FetchResult::ForLeader(_)));
        }
    }
}
