//! Listeners: accept connections, limit them, and drain them.
//!
//! - [`service`] the service behind a listener · [`api`] the one service type of APIs · [`limits`]
//!   connection limits · [`slots`] connection permits, also of edges
//! - [`quic`] HTTP/3 with the same service and limits
//! - [`proxy_header`] the client address behind a load balancer · [`tls`] TLS on the same port
//! - `serve_connection`: one connection, from its first byte to its end · `detect`: TLS, HTTP/1.1
//!   or HTTP/2 · `plain`: HTTP/1.1 without hyper
//! - [`connection`] the state and deadlines of a connection · `idle`: connections without a request
//! - `in_flight`: one request in any HTTP version, until its response is sent · `socket`: socket
//!   I/O and closing
//!
//! # Invariants
//! - A permit is taken before a connection is accepted: connections beyond [`Limits::connections`]
//!   wait in the backlog. Without a free permit, the longest idle connection is closed for the next
//!   client.
//! - A stopping listener still serves accepted connections. During [`Limits::lame_duck`] it
//!   responds to new requests on them with `Connection: close`, so that clients connect elsewhere.
//! - When [`serve`] returns, all its tasks have ended.

pub mod api;
pub mod connection;
pub mod limits;
pub mod proxy_header;
pub mod quic;
pub mod service;
pub mod slots;
mod tls;

mod detect;
mod idle;
mod in_flight;
mod plain;
mod serve_connection;
mod socket;

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys::TcpListener;
use meridian_control_node::sys::handover::{self, Step};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::listener::connection::Connection;
use crate::listener::idle::IdleConnections;
use crate::listener::limits::Limits;
use crate::listener::serve_connection::{ConnectionServer, log_panic};
use crate::listener::service::HttpService;
use crate::listener::tls::HandshakeLimiter;

/// Pause after a failed accept, usually for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How long idle connections stay open after another process has taken over accepting: closing them
/// could race with a request.
const HANDOVER_GRACE: Duration = Duration::from_secs(1);

/// Serves until `stop`, then closes the listener, drains its connections, and aborts those that
/// exceed [`Limits::drain_timeout`].
pub async fn serve(
    listener: TcpListener,
    limits: Limits,
    service: impl HttpService,
    stop: CancellationToken,
) {
    let slots = service.create_slots(limits.connections.min(Semaphore::MAX_PERMITS));
    let min_rate = service.min_rate();
    let idle = Arc::new(IdleConnections::default());
    let mut lame_duck = limits.lame_duck;
    let drain_timeout = limits.drain_timeout;
    let close_idle = CancellationToken::new();
    let server = Arc::new(ConnectionServer {
        service,
        handshakes: HandshakeLimiter::new(limits.tls.as_ref()),
        limits,
        stop: stop.clone(),
        close_idle: close_idle.clone(),
    });
    let mut connections = JoinSet::new();
    stop.run_until_cancelled(handover::wait_for(Step::Accepting)).await;
    // Cancel safe: a connection that was not accepted stays in the backlog.
    let next = async || (idle.acquire_permit(&slots.permits).await, listener.accept().await);
    while let Some((permit, accepted)) = handover::accept_unless_stopped(&stop, next()).await {
        while let Some(ended) = connections.try_join_next() {
            log_panic(ended);
        }
        match accepted {
            Ok((stream, from)) => {
                slots.limit_unsent(&stream);
                let connection =
                    Connection::new(from.ip().to_canonical(), Arc::clone(&idle), min_rate);
                let serving = Arc::clone(&server).serve(stream, connection);
                connections.spawn(async move {
                    serving.await;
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
        lame_duck = lame_duck.max(HANDOVER_GRACE).min(drain_timeout);
    }
    if !drain_within(lame_duck, &mut connections).await {
        close_idle.cancel();
        if !drain_within(drain_timeout.saturating_sub(lame_duck), &mut connections).await {
            tracing::warn!(
                connections = connections.len(),
                "cutting connections that exceed the drain timeout"
            );
            connections.shutdown().await;
        }
    }
}

/// Waits up to `limit` for all connections to end, and returns whether they did.
async fn drain_within(limit: Duration, connections: &mut JoinSet<()>) -> bool {
    let all = async {
        while let Some(ended) = connections.join_next().await {
            log_panic(ended);
        }
    };
    timeout(limit, all).await.is_ok()
}
