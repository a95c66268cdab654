//! Connections for requests to an origin: an open one of HTTP/2, or a new one.

use std::io;
use std::time::Duration;

use meridian_control_node::stream::Stream;
use meridian_control_node::sys;
use meridian_control_node::sys::dns_error::DnsError;
use meridian_control_tls::handshake::HandshakeError;
use meridian_control_tls::node_role::NodeRole;
use tokio::net::UnixStream;

use crate::error::FetchError;
use crate::sys::net;
use crate::upstream::Upstream;
use crate::upstream::http1::Wire;
use crate::upstream::http2::connection::{Carried, Connection};
use crate::upstream::http2::connections::Connections;
use crate::upstream::resilience::deadline::Deadline;

/// A shorter silence of the origin's machine may be a lossy network.
const UNCONFIRMED: Duration = Duration::from_secs(10);

/// What the origin may choose from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Offer {
    /// Only HTTP/1.1.
    Http1,
    /// HTTP/2 as well, if the configuration says so.
    Http2,
}

/// A new connection, in the version that the origin chose.
#[derive(Debug)]
pub(crate) enum Connected {
    Http1(Box<Wire>),
    Http2(Connection),
}

/// A connection for a request that may go over HTTP/2.
#[derive(Debug)]
pub(crate) enum Found {
    /// `true`: it has carried requests before.
    Http2(Carried, bool),
    /// A new one.
    Http1(Box<Wire>),
}

/// Finds an HTTP/2 connection with room, or opens one. Requests that come meanwhile wait for it and share it.
pub(crate) async fn find(
    upstream: &Upstream,
    all: &Connections,
    core: usize,
    may_reuse: bool,
    deadline: Deadline,
) -> Result<Found, FetchError> {
    let Some(core) = all.of(core) else { return Err(FetchError::ProxyInternalError) };
    let open = || all.find(core, may_reuse, upstream.clock.mono());
    if let Some(carried) = open() {
        return Ok(Found::Http2(carried, true));
    }
    let mut turn = None;
    // Over HTTP/1.1, each needs a connection of its own.
    while !all.prefers_http1() {
        let (now, limit, share) = (upstream.clock.mono(), upstream.limits.connect, all.share());
        let waited = deadline.bound(now, limit, core.opening.acquire_many(share)).await;
        let taken = waited.map_err(|limit| late(upstream, limit))?;
        if let Some(carried) = open() {
            return Ok(Found::Http2(carried, true));
        }
        // Otherwise the origin has told more about itself meanwhile.
        if all.share() == share && !all.prefers_http1() {
            turn = taken.ok();
            break;
        }
    }
    let connected = connect(upstream, Offer::Http2, deadline).await?;
    all.chose(matches!(connected, Connected::Http1(_)));
    let found = match connected {
        Connected::Http2(connection) => Found::Http2(all.add(core, connection), false),
        Connected::Http1(wire) => Found::Http1(wire),
    };
    drop(turn); // those that waited find it
    Ok(found)
}

/// Opens a new connection, within its limit and the deadline.
pub(crate) async fn connect(
    upstream: &Upstream,
    offer: Offer,
    deadline: Deadline,
) -> Result<Connected, FetchError> {
    let now = upstream.clock.mono();
    let limit = upstream.limits.connect.min(deadline.left(now));
    let opening = async {
        let stream = open(upstream, offer, limit).await?;
        let is_h2c = offer == Offer::Http2 && upstream.http2.is_some() && upstream.tls.is_none();
        if !is_h2c && !stream.is_http2() {
            return Ok(Connected::Http1(Wire::new(stream, upstream.limits.head, now)));
        }
        begin_http2(upstream, stream).await.map(Connected::Http2)
    };
    let opened = deadline.bound(now, upstream.limits.connect, opening).await;
    let connected = opened.unwrap_or_else(|limit| Err(late(upstream, limit)))?;
    upstream.count_connection();
    Ok(connected)
}

/// Begins HTTP/2 on a new connection. The first one to an origin waits until that has told how many requests it
/// takes at once. It does so without a request (RFC 9113 §3.4, §6.5.3).
async fn begin_http2(upstream: &Upstream, stream: Stream) -> Result<Connection, FetchError> {
    let name = || upstream.name.clone();
    let ended = |source| FetchError::ConnectionTerminated { upstream: name(), source };
    // All requests of this core would go on waiting on it if the origin's machine has vanished.
    if let Some(socket) = stream.tcp() {
        net::end_unconfirmed(socket, upstream.limits.between_bytes.max(UNCONFIRMED));
    }
    // What is slightly too large gets an error that says so.
    let head = upstream.limits.head.bytes.saturating_mul(2);
    let room = upstream.http2.as_ref().map(Connections::room).unwrap_or_default();
    let begun =
        Connection::begin(stream, head, &upstream.clock, room, upstream.bulkhead.is_crowded())
            .await;
    let connection = begun.map_err(|error| ended(io::Error::other(error)))?;
    if connection.knows_room().await {
        return Ok(connection);
    }
    Err(match connection.refusal() {
        Some(source) => FetchError::NoTls { upstream: name(), source: source.clone() },
        None => ended(io::ErrorKind::UnexpectedEof.into()),
    })
}

/// The same in HTTP/1.1.
pub(crate) async fn connect_http1(
    upstream: &Upstream,
    deadline: Deadline,
) -> Result<Box<Wire>, FetchError> {
    match connect(upstream, Offer::Http1, deadline).await? {
        Connected::Http1(wire) => Ok(wire),
        Connected::Http2(_) => {
            let (upstream, reason) = (upstream.name.clone(), "it chose HTTP/2 unasked");
            Err(FetchError::HttpProtocolError { upstream, reason })
        }
    }
}

fn late(upstream: &Upstream, limit: Duration) -> FetchError {
    FetchError::ConnectionTimeout { upstream: upstream.name.clone(), limit }
}

/// Connects, with TLS if the origin has it.
async fn open(upstream: &Upstream, offer: Offer, limit: Duration) -> Result<Stream, FetchError> {
    let name = || upstream.name.clone();
    let failed = |source| {
        if DnsError::is_cause_of(&source) {
            FetchError::DnsError { upstream: name(), source }
        } else {
            FetchError::ConnectionRefused { upstream: name(), source }
        }
    };
    let allowed = upstream.allowed.as_ref();
    if upstream.is_unix {
        allowed
            .map_or(Ok(()), |allowed| allowed.check_socket(&upstream.address))
            .map_err(failed)?;
        return UnixStream::connect(&upstream.address).await.map(Stream::Unix).map_err(failed);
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
        let opened = certificate.connect_by(&upstream.address, NodeRole::Edge, dial).await;
        return opened.map_err(failed);
    }
    let stream = dial().await.map_err(failed)?;
    let Some(tls) = &upstream.tls else { return Ok(Stream::Clear(stream)) };
    let tls = tls.connector();
    let secured = match offer {
        Offer::Http1 => tls.connect_http1(stream).await,
        Offer::Http2 => tls.connect(stream).await,
    };
    let refused = |source: HandshakeError| FetchError::NoTls { upstream: name(), source };
    secured.map(Stream::from).map_err(refused)
}
