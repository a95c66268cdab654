//! Listeners: accept connections, bound them, and drain them.
//!
//! - [`answers`] the service behind a listener · [`api`] the one service type of APIs · [`limits`] limits of connections
//! - [`quic`] HTTP/3 with the same service and limits
//! - [`proxy_header`] who the client behind a load balancer is · [`tls`] TLS at the same port
//! - `conversation`: one connection, from its first byte to its end · `detect`: TLS, HTTP/1.1 or HTTP/2
//! - [`connection`] what a connection is doing, and its deadlines · `idle`: connections without a request
//! - `in_flight`: one request in any HTTP version, until its response is sent · `socket`: bytes, and how a connection ends
//!
//! # Invariants
//! - A permit is taken before a connection is accepted: connections beyond [`Limits::connections`]
//!   wait in the backlog. Without a free permit, the longest idle connection is closed for the next
//!   client.
//! - A stopping listener still serves accepted connections. During [`Limits::lame_duck`] it answers
//!   new requests on them with `Connection: close`, so that clients connect elsewhere.
//! - When [`serve`] returns, all its tasks have ended.

pub mod answers;
pub mod api;
pub mod connection;
pub mod limits;
pub mod proxy_header;
pub mod quic;
mod tls;

mod conversation;
mod detect;
mod idle;
mod in_flight;
mod socket;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::listener::answers::Answers;
use crate::listener::connection::Connection;
use crate::listener::conversation::{Conversations, report};
use crate::listener::idle::IdleConnections;
use crate::listener::limits::Limits;
use crate::listener::tls::Handshakes;
use crate::sys::TcpListener;
use crate::sys::handover::{self, Step};

/// Pause after a failed accept, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long idle connections stay open if another process accepts in place of this one: closing them could cross with a
/// request.
const LAST_REQUEST: Duration = Duration::from_secs(1);

/// Serves until `stop`, then closes the listener, drains its connections, and cuts those that
/// exceed [`Limits::drain_timeout`].
pub async fn serve(
    listener: TcpListener,
    limits: Limits,
    service: impl Answers,
    stop: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(limits.connections.min(Semaphore::MAX_PERMITS)));
    let idle = Arc::new(IdleConnections::default());
    let (mut lame_duck, drain_timeout) = (limits.lame_duck, limits.drain_timeout);
    let close_idle = CancellationToken::new();
    let conversations = Arc::new(Conversations {
        service,
        handshakes: Handshakes::of(limits.tls.as_ref()),
        limits,
        stop: stop.clone(),
        close_idle: close_idle.clone(),
    });
    let mut connections = JoinSet::new();
    stop.run_until_cancelled(handover::reached(Step::Begun)).await;
    // Cancel safe: a connection that was not accepted stays in the backlog.
    let next = async || (idle.permit(&permits).await, listener.accept().await);
    while let Some((permit, accepted)) = unless_stopped(&stop, next()).await {
        while let Some(ended) = connections.try_join_next() {
            report(ended);
        }
        match accepted {
            Ok((stream, from)) => {
                let connection = Connection::new(from.ip().to_canonical(), Arc::clone(&idle));
                let conversation = Arc::clone(&conversations).serve(stream, connection);
                connections.spawn(async move {
                    conversation.await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    if handover::is_replaced() {
        lame_duck = lame_duck.max(LAST_REQUEST).min(drain_timeout);
    }
    if !end_within(lame_duck, &mut connections).await {
        close_idle.cancel();
        if !end_within(drain_timeout.saturating_sub(lame_duck), &mut connections).await {
            tracing::warn!(
                connections = connections.len(),
                "cutting connections that exceed the drain timeout"
            );
            connections.shutdown().await;
        }
    }
}

/// What comes `next`; `None` once this process has to stop, or another one accepts in its place.
async fn unless_stopped<T>(stop: &CancellationToken, next: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = stop.cancelled() => None,
        () = handover::replaced() => None,
        next = next => Some(next),
    }
}

/// Whether all connections end within `limit`.
async fn end_within(limit: Duration, connections: &mut JoinSet<()>) -> bool {
    let all = async {
        while let Some(ended) = connections.join_next().await {
            report(ended);
        }
    };
    timeout(limit, all).await.is_ok()
}
