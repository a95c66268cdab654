//! Gets a connection to an origin: an open HTTP/2 connection, or a new one.

use std::io;
use std::task::Poll;
use std::time::{Duration, Instant};

use meridian_control_node::stream::{BufferedSocket, Stream};
use meridian_control_node::sys;
use meridian_control_node::sys::dns_error::DnsError;
use meridian_control_tls::handshake::HandshakeError;
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::sys::net;
use meridian_edge_http::http1::edge_name::check_edge_name;
use tokio::net::UnixStream;
use tokio::time::sleep;

use crate::http1::Http1Connection;
use crate::http2::connection::{Http2Connection, StreamSlot};
use crate::http2::pool::Http2Pool;
use crate::request::OriginRequest;
use crate::resilience::deadline::Deadline;
use crate::server::Upstream;
use crate::vanished::find_ack_timeout;

/// The pause between attempts on a Unix socket whose backlog is full.
const BACKLOG_PAUSE: Duration = Duration::from_millis(20);

/// The protocols offered to the origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AlpnOffer {
    /// Only HTTP/1.1.
    Http1,
    /// HTTP/2 as well.
    Http2,
}

/// HTTP/2 ties requests together: an origin may end a connection because of any of them. So a
/// request gets it only if it needs it, or if the configuration asks for it.
pub(crate) fn choose_offer(upstream: &Upstream, request: &OriginRequest<'_>) -> AlpnOffer {
    let is_needed = request.is_rpc_stream() || upstream.http1_support.is_missing();
    if (upstream.prefers_http2 || is_needed) && !request.is_upgrade() {
        AlpnOffer::Http2
    } else {
        AlpnOffer::Http1
    }
}

/// A new connection, in the version that the origin chose.
#[derive(Debug)]
pub(crate) enum NewConnection {
    Http1(Box<Http1Connection>),
    Http2(Http2Connection),
}

/// A connection for a request that may go over HTTP/2.
#[derive(Debug)]
pub(crate) enum AcquiredConnection {
    /// An HTTP/2 stream slot. The flag is `true` if the connection is reused.
    Http2(StreamSlot, bool),
    /// A new HTTP/1.1 connection.
    Http1(Box<Http1Connection>),
}

/// Takes an idle HTTP/1.1 connection that was opened `since` then. `Pending`: the request must wait
/// until another returns one, or the pool allows a new one.
pub(crate) fn take_idle(
    upstream: &Upstream,
    core: usize,
    needs_safe: bool,
    since: Option<Instant>,
    now: Instant,
) -> Poll<Option<Box<Http1Connection>>> {
    if !needs_safe {
        return upstream.pools.take_since(core, since, now);
    }
    let idle = upstream.pools.take_safe(core, upstream.clock.mono()); // a batch can take long
    Poll::Ready(idle.filter(|conn| since <= Some(conn.opened_at())))
}

/// Finds an HTTP/2 connection with a free stream that was opened `since` then, or opens one.
/// Concurrent requests wait for the new connection and share it.
pub(crate) async fn acquire_connection(
    upstream: &Upstream,
    pool: &Http2Pool,
    core: usize,
    may_repeat: bool,
    since: Option<Instant>,
    deadline: Deadline,
) -> Result<AcquiredConnection, FetchError> {
    let Some(core) = pool.for_core(core) else { return Err(FetchError::ProxyInternalError) };
    let find_open =
        || pool.find(core, may_repeat, upstream.always_reuse, since, upstream.clock.mono());
    if let Some(slot) = find_open() {
        return Ok(AcquiredConnection::Http2(slot, true));
    }
    let mut permit = None;
    // Over HTTP/1.1, each request needs its own connection.
    while !pool.prefers_http1() {
        let now = upstream.clock.mono();
        let limit = upstream.limits.connect;
        let permit_count = pool.permits_per_connect();
        let result = deadline.timeout(now, limit, core.opening.acquire_many(permit_count)).await;
        let acquired = result.map_err(|limit| connect_timeout_error(upstream, limit))?;
        if let Some(slot) = find_open() {
            return Ok(AcquiredConnection::Http2(slot, true));
        }
        // Start over if the origin's protocol or stream limit has changed meanwhile.
        if pool.permits_per_connect() == permit_count && !pool.prefers_http1() {
            permit = acquired.ok();
            break;
        }
    }
    if let Some(pause) = core.find_renewal_pause(since, upstream.clock.mono()) {
        sleep(pause).await;
    }
    let acquired = open_unshared(upstream, pool, deadline).await?;
    if let AcquiredConnection::Http2(slot, _) = &acquired {
        pool.insert(core, slot.connection().clone(), since);
    }
    drop(permit); // waiting requests now find the connection
    Ok(acquired)
}

/// Opens a connection that other requests do not find.
pub(crate) async fn open_unshared(
    upstream: &Upstream,
    pool: &Http2Pool,
    deadline: Deadline,
) -> Result<AcquiredConnection, FetchError> {
    let connected = connect(upstream, AlpnOffer::Http2, deadline).await?;
    pool.set_prefers_http1(matches!(connected, NewConnection::Http1(_)));
    Ok(match connected {
        NewConnection::Http2(connection) => {
            AcquiredConnection::Http2(connection.reserve_stream(), false)
        }
        NewConnection::Http1(conn) => AcquiredConnection::Http1(conn),
    })
}

/// Opens a new connection, within the connect timeout and the deadline.
pub(crate) async fn connect(
    upstream: &Upstream,
    offer: AlpnOffer,
    deadline: Deadline,
) -> Result<NewConnection, FetchError> {
    let now = upstream.clock.mono();
    let limit = upstream.limits.connect.min(deadline.remaining(now));
    let opening = async {
        let stream = open_stream(upstream, offer, limit).await?;
        let is_h2c =
            offer == AlpnOffer::Http2 && upstream.http2.is_some() && upstream.tls.is_none();
        if !is_h2c && !stream.is_http2() {
            return Ok(NewConnection::Http1(Http1Connection::new(
                stream,
                upstream.limits.head,
                now,
            )));
        }
        handshake_http2(upstream, stream, now).await.map(NewConnection::Http2)
    };
    let opened = deadline.timeout(now, upstream.limits.connect, opening).await;
    let connected = opened.unwrap_or_else(|limit| Err(connect_timeout_error(upstream, limit)))?;
    upstream.count_connection();
    Ok(connected)
}

/// Starts HTTP/2 on a new connection. The first connection to an origin waits for its `SETTINGS`
/// with the stream limit, which it sends without a request (RFC 9113 §3.4, §6.5.3).
async fn handshake_http2(
    upstream: &Upstream,
    stream: Stream,
    opened_at: Instant,
) -> Result<Http2Connection, FetchError> {
    let name = || upstream.name.clone();
    let terminated = |source| FetchError::ConnectionTerminated {
        upstream: name(),
        source,
        is_unprocessed: true,
    };
    // Without this timeout, all requests of this core would keep waiting on the connection if the
    // origin's machine vanishes.
    if let Some(socket) = stream.tcp() {
        net::set_ack_timeout(socket, find_ack_timeout(upstream));
    }
    // Twice the limit, so that a slightly oversized head gets a specific error.
    let max_head = upstream.limits.head.bytes.saturating_mul(2);
    let max_streams = upstream.http2.as_ref().map(Http2Pool::max_streams).unwrap_or_default();
    let connection =
        Http2Connection::start(stream, opened_at, max_head, &upstream.clock, max_streams);
    if connection.wait_for_settings().await {
        return Ok(connection);
    }
    Err(match connection.client().tls_error() {
        Some(source) => FetchError::TlsHandshake { upstream: name(), source },
        None => terminated(io::ErrorKind::UnexpectedEof.into()),
    })
}

/// Like `connect`, for HTTP/1.1 only.
pub(crate) async fn connect_http1(
    upstream: &Upstream,
    deadline: Deadline,
) -> Result<Box<Http1Connection>, FetchError> {
    match connect(upstream, AlpnOffer::Http1, deadline).await? {
        NewConnection::Http1(conn) => Ok(conn),
        NewConnection::Http2(_) => {
            let upstream = upstream.name.clone();
            let reason = "it chose HTTP/2 unasked";
            Err(FetchError::HttpProtocolError { upstream, reason })
        }
    }
}

fn connect_timeout_error(upstream: &Upstream, limit: Duration) -> FetchError {
    FetchError::ConnectionTimeout { upstream: upstream.name.clone(), limit }
}

/// Connects, with TLS if configured.
pub(crate) async fn open_stream(
    upstream: &Upstream,
    offer: AlpnOffer,
    limit: Duration,
) -> Result<Stream, FetchError> {
    let name = || upstream.name.clone();
    let connect_error = |source| {
        if DnsError::is_cause_of(&source) {
            FetchError::DnsError { upstream: name(), source }
        } else {
            FetchError::ConnectionRefused { upstream: name(), source }
        }
    };
    if upstream.directory.is_some() {
        return Err(connect_error(io::ErrorKind::Unsupported.into())); // it has no address
    }
    let allowed = upstream.allowed.as_ref();
    if upstream.is_unix {
        allowed
            .map_or(Ok(()), |allowed| allowed.check_socket(&upstream.address))
            .map_err(connect_error)?;
        return connect_unix(&upstream.address).await.map(Stream::Unix).map_err(connect_error);
    }
    let dial = || async {
        let check = |address| allowed.map_or(Ok(()), |allowed| allowed.check_address(address));
        let stream = sys::connect_checked(&upstream.address, limit, &check).await?;
        if let Some(allowed) = allowed {
            allowed.check_connection(stream.local_addr()?, stream.peer_addr()?)?;
        }
        net::limit_unsent(&stream);
        Ok(stream)
    };
    if let Some(certificate) = &upstream.certificate {
        let opened = certificate.connect_with(&upstream.address, NodeRole::Edge, dial).await;
        let stream = opened.map_err(connect_error)?;
        if upstream.discovered.is_none() {
            return Ok(stream); // the configuration may call a shield by any name
        }
        let checking = Box::pin(check_edge_name(stream, &upstream.address, &upstream.name));
        return checking.await.map_err(connect_error);
    }
    let stream = dial().await.map_err(connect_error)?;
    let Some(tls) = &upstream.tls else { return Ok(Stream::Plain(stream)) };
    let tls = tls.connector();
    let tls_stream = match offer {
        AlpnOffer::Http1 => tls.connect_http1(BufferedSocket::from(stream)).await,
        AlpnOffer::Http2 => tls.connect(BufferedSocket::from(stream)).await,
    };
    upstream.http1_support.record_handshake(&tls_stream);
    let tls_error = |source: HandshakeError| FetchError::TlsHandshake { upstream: name(), source };
    tls_stream.map(Stream::from).map_err(tls_error)
}

/// Waits while the backlog is full, as TCP does. The caller enforces the timeout.
async fn connect_unix(path: &str) -> io::Result<UnixStream> {
    loop {
        match UnixStream::connect(path).await {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => sleep(BACKLOG_PAUSE).await,
            connected => return connected,
        }
    }
}
