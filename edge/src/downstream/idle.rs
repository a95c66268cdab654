//! Connections between two requests. After a moment they wait without a task and its state, which takes several
//! times their memory.
//!
//! # Invariants
//! - A connection waits here only when everything is sent, and no byte of the next request has come.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use meridian_control_node::sys::TcpStream;
use tokio::sync::OwnedSemaphorePermit;

use crate::downstream::http2::Protocol;
use crate::sys::net::{hang_up, poll_news};

/// A connection in clear text that no task serves.
pub(crate) struct Idle {
    pub(crate) stream: TcpStream,
    /// The client, as a trusted proxy says if there is one.
    pub(crate) client: SocketAddr,
    pub(crate) permit: OwnedSemaphorePermit,
    /// Since when it is idle, in milliseconds of the clock.
    pub(crate) since: u64,
    /// Requests so far. 0: it is new, and not even its client is known for sure.
    pub(crate) served: u32,
    /// It was idle for too long.
    pub(crate) is_over: bool,
    /// Set over HTTP/2.
    pub(super) http2: Option<Box<Protocol>>,
}

/// Ready when the client has sent something, or has left.
struct Waiting(Option<Idle>);

impl Future for Waiting {
    type Output = Option<Idle>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Idle>> {
        if let Some(idle) = self.0.as_mut().filter(|idle| !idle.is_over) {
            if let Some(http2) = &mut idle.http2 {
                http2.waker = Some(context.waker().clone());
            }
            ready!(poll_news(&idle.stream, context));
        }
        Poll::Ready(self.0.take())
    }
}

/// The connections of a listener that wait.
#[derive(Default)]
pub(crate) struct IdleConnections(FuturesUnordered<Waiting>);

impl IdleConnections {
    pub(crate) fn add(&mut self, idle: Idle) {
        self.0.push(Waiting(Some(idle)));
    }

    /// The next one that waits no more; `None`: there are no others. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Idle> {
        self.0.next().await.flatten()
    }

    /// Ends those that are idle since before this `time`, and returns their number. Those over HTTP/2 get a task
    /// again, which tells their clients first.
    pub(crate) fn end_before(&mut self, time: u64) -> usize {
        let mut ended = 0;
        for idle in self.0.iter_mut().filter_map(|waiting| waiting.0.as_mut()) {
            if idle.since >= time || std::mem::replace(&mut idle.is_over, true) {
                continue;
            }
            if let Some(http2) = &mut idle.http2 {
                http2.waker.take().into_iter().for_each(Waker::wake);
            } else {
                hang_up(&idle.stream); // which is news
                ended += 1;
            }
        }
        ended
    }

    pub(crate) fn into_all(self) -> impl Iterator<Item = Idle> {
        self.0.into_iter().filter_map(|waiting| waiting.0)
    }
}
