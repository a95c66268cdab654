//! Detects an origin whose machine has vanished without closing its connections.
//!
//! A kernel acknowledges a request even while its application is busy. So a timeout for
//! unacknowledged data (`TCP_USER_TIMEOUT`) does not affect slow responses.

use std::io::{self, ErrorKind};
use std::time::Duration;

use http_body::Body as _;
use meridian_edge_base::sys::net::set_ack_timeout;

use crate::http1::Http1Connection;
use crate::http2::connection::Http2Connection;
use crate::request::OriginRequest;
use crate::server::Upstream;

/// Min timeout where it fails a request. A shorter silence may only indicate a lossy network.
const MIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Min timeout for a request that is then sent again: time for a few retransmissions.
const MIN_TIMEOUT_TO_RESEND: Duration = Duration::from_secs(2);
/// A request of this size fits into the origin's receive buffer. The timeout would also end a larger
/// one that a busy origin leaves unread.
const MAX_GUARDED_SIZE: u64 = 32 << 10;

/// The timeout for a connection whose requests may not be repeatable.
pub(crate) fn find_ack_timeout(upstream: &Upstream) -> Duration {
    upstream.limits.connect.max(MIN_TIMEOUT)
}

/// Sets the timeout of a connection that was idle, for `request`.
pub(crate) fn guard_connection(
    upstream: &Upstream,
    conn: &mut Http1Connection,
    request: &OriginRequest<'_>,
    may_repeat: bool,
) {
    let limit = if is_large(request) || request.is_upgrade() {
        Duration::ZERO
    } else if may_repeat {
        upstream.limits.connect.max(MIN_TIMEOUT_TO_RESEND)
    } else {
        find_ack_timeout(upstream)
    };
    conn.update_ack_timeout(limit, set_ack_timeout);
}

/// Gives the origin as long to read a large `request` as over HTTP/1.1. Its windows can exceed its
/// receive buffer, and the timeout would end all requests of the connection.
pub(crate) fn extend_http2_timeout(
    upstream: &Upstream,
    connection: &Http2Connection,
    request: &OriginRequest<'_>,
) {
    if is_large(request) {
        let limit = upstream.limits.upload.max(MIN_TIMEOUT);
        connection.client().update_ack_timeout(limit, set_ack_timeout);
    }
}

fn is_large(request: &OriginRequest<'_>) -> bool {
    let head = (request.target.len() + request.headers.as_bytes().len()) as u64;
    let body = request.body.size_hint().exact().unwrap_or(u64::MAX);
    head.saturating_add(body) > MAX_GUARDED_SIZE
}

/// Empties the pools if a connection has ended with that timeout, since each of the others would
/// cost a request as much.
pub(crate) fn clear_pools_if_vanished(upstream: &Upstream, error: &io::Error) {
    // The kernel reports the last ICMP error in place of the timeout.
    if !matches!(
        error.kind(),
        ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable
    ) {
        return;
    }
    upstream.pools.clear();
    if let Some(pool) = &upstream.http2 {
        pool.drain();
    }
}
