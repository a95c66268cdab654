//! One client connection, from its handshake or first byte to its end.
//!
//! HTTP/1.1 and HTTP/2 with prior knowledge share one port; the first bytes tell them apart (RFC 9113 §3.3), or over
//! TLS the handshake.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use meridian_config::edge::Accept;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::http1_framing::Follows;
use meridian_control_node::http2::Protocol;
use meridian_control_node::interim::Interims;
use meridian_control_node::trailers::{Packing, wants_packed};
use tokio::io::{AsyncRead, AsyncReadExt};
use tracing::debug;

use crate::downstream::body::Body;
use crate::downstream::connection::{Connection, Overdue};
use crate::downstream::http_library::Sure;
use crate::downstream::http1_response::{poll_response, send_response};
use crate::downstream::http2;
use crate::downstream::secured::Secured;
use crate::downstream::socket::{AtOnce, Next, Reply, Watched, announce_end};
use crate::sys::net::Socket;

/// The client connection preface of HTTP/2 (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// hyper's default limit of header fields. hyper keeps up to this many on its stack; any configured
/// limit costs it two allocations per request.
const OWN_FIELDS: usize = 100;

/// Answers the requests of a connection.
pub(crate) trait Handler: Clone + Send + Sync + Unpin + 'static {
    /// Whether it serves the admin listener, which probes and scrapers reach without a load balancer.
    const IS_ADMIN: bool = false;

    /// The future of the response.
    type Answer: Future<Output = Response<Body>> + Send + Unpin + 'static;

    /// Starts to answer `request`, which came over `connection` from `peer`. `interims`: set over HTTP/2 and HTTP/3.
    fn answer(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        peer: SocketAddr,
        interims: Option<&Arc<Interims>>,
    ) -> Self::Answer;

    /// Starts to answer the request in `message`, if that is possible without hyper.
    fn at_once(&self, _message: &[u8], _connection: &Arc<Connection>, _peer: SocketAddr) -> Reply {
        Reply::Library
    }

    /// Counts a connection that exceeded a limit.
    fn overdue(&self, _limit: Overdue) {}
    /// Counts a new connection.
    fn accepted(&self) {}
    /// Changes the number of open connections.
    fn connections(&self, _change: i64) {}
}

/// Serves a connection over TLS, from its `handshake` to its end. That is boxed, so that its memory is free when it has
/// ended.
pub(super) async fn secured<H: Handler>(
    handshake: Pin<Box<impl Future<Output = Option<Secured>>>>,
    limits: &Accept,
    service: Answering<H>,
) {
    let Some(Some(secured)) = service.connection.unless_retired(handshake).await else { return };
    let chosen = Speaks::chosen(secured.speaks_http2());
    drop(converse(secured, BytesMut::new(), chosen, limits, service).await);
}

/// The protocol of a connection.
pub(super) enum Speaks {
    /// Its first bytes tell.
    Unknown,
    Http1,
    /// With its state, unless it is new.
    Http2(Option<Box<Protocol>>),
}

impl Speaks {
    /// For a `connection` that has waited without a task, and is idle `since` then.
    pub(super) fn again(http2: Option<Box<Protocol>>, since: u64, connection: &Connection) -> Self {
        if http2.is_none() {
            return Self::Http1;
        }
        connection.speaks_http2_since(since);
        Self::Http2(http2)
    }

    /// What a client has chosen in its handshake.
    const fn chosen(is_http2: Option<bool>) -> Self {
        match is_http2 {
            None => Self::Unknown,
            Some(false) => Self::Http1,
            Some(true) => Self::Http2(None),
        }
    }
}

/// Serves the connection to its end. When its client is silent, returns its socket, and the state of HTTP/2.
pub(super) async fn converse<S: Socket + Send + 'static, H: Handler>(
    mut stream: S,
    early: BytesMut,
    speaks: Speaks,
    limits: &Accept,
    service: Answering<H>,
) -> Option<(S, Option<Box<Protocol>>)> {
    let connection = &Arc::clone(&service.connection);
    let detected = match speaks {
        Speaks::Http1 | Speaks::Http2(_) => Ok((early.freeze(), speaks)),
        Speaks::Unknown => tokio::select! {
            biased; // answer a request that has already arrived
            detected = detect(&mut stream, early, connection) => detected,
            // Closing here loses no request: the first byte of a request ends the detection.
            () = connection.retire.raised() => {
                announce_end(&mut stream).await;
                return None;
            }
        },
    };
    let (ahead, speaks) = match detected {
        Ok(found) => found,
        Err(error) => {
            debug!(%error, "the client closed the connection before its first request");
            return None;
        }
    };
    let ended = if let Speaks::Http2(protocol) = speaks {
        let answer = |request, interims: &_| {
            service.handler.answer(request, connection, service.peer, Some(interims))
        };
        let serving = http2::serve(stream, protocol, &ahead, limits, connection, answer);
        drop(ahead);
        let silent = serving.await;
        silent.map(|silent| silent.map(|(stream, protocol)| (stream, Some(protocol))))
    } else {
        // Boxed, as each function that it passes would need memory for a copy of its own.
        let watched = Watched::new(stream, ahead, Arc::clone(connection), service.clone());
        let silent = serve_http1(Box::new(watched), limits, connection, &service).await;
        silent.map(|silent| silent.map(|stream| (stream, None)))
    };
    ended.unwrap_or_else(|error| {
        debug!(%error, "client connection failed");
        None
    })
}

/// Serves an HTTP/1 connection to its end, or returns its socket when the client is silent. Uses hyper only while it
/// is needed.
async fn serve_http1<S: Socket + Send + 'static, H: Handler>(
    mut watched: Box<Watched<S, Answering<H>>>,
    limits: &Accept,
    connection: &Arc<Connection>,
    service: &Answering<H>,
) -> io::Result<Option<S>> {
    let builder = configure_hyper(limits);
    loop {
        let next = tokio::select! {
            biased; // answer a request that has already arrived
            next = poll_fn(|context| watched.poll_alone(context)) => next?,
            () = connection.retire.raised() => {
                if !connection.is_retiring() {
                    // Without its task, the connection would lose its login.
                    let is_pinned = connection.logins.is_pinned();
                    if watched.is_at_rest() && connection.is_at_rest() && !is_pinned {
                        return Ok(Some(watched.into_socket()));
                    }
                    continue;
                }
                poll_fn(|context| watched.poll_own(context)).await?;
                Next::End
            }
        };
        match next {
            Next::Answer(mut pending) => {
                let waiting = poll_fn(|context| {
                    poll_response(&mut watched, connection, &mut pending, context)
                });
                let response = waiting.await?;
                drop(pending);
                let Some(response) = response else { continue };
                // Boxed, so that idle connections need no memory for it.
                if Box::pin(send_response(&mut watched, connection, response)).await? {
                    continue;
                }
                return Ok(None);
            }
            Next::Library => {}
            Next::End => {
                watched.announce_end().await;
                return Ok(None);
            }
        }
        let serving = builder.serve_connection(TokioIo::new(watched), service.clone());
        let mut serving = Box::new(serving.with_upgrades()); // likewise
        let served = poll_fn(|context| match Pin::new(&mut *serving).poll(context) {
            Poll::Pending if connection.is_done_for_now() => Poll::Ready(None),
            served => served.map(Some),
        });
        let ended = tokio::select! {
            biased;
            ended = served => ended,
            () = connection.retires() => {
                Pin::new(&mut *serving).graceful_shutdown();
                Some(serving.as_mut().await)
            }
        };
        match (ended, serving.into_parts()) {
            (None, Some(parts)) => watched = parts.io.into_inner(),
            (ended, _) => {
                return ended.unwrap_or(Ok(())).map(|()| None).map_err(io::Error::other);
            }
        }
    }
}

fn configure_hyper(limits: &Accept) -> http1::Builder {
    let mut builder = http1::Builder::new();
    let fields = usize::from(limits.max_headers.get());
    if fields != OWN_FIELDS {
        builder.max_headers(fields);
    }
    builder
        .max_header_size(limits.max_header_size.to_usize())
        .max_buf_size(limits.max_header_size.to_usize().max(64 * 1024));
    builder
}

/// Reads enough bytes to tell HTTP/2 from HTTP/1. The check for overdue connections limits its
/// time.
async fn detect(
    stream: &mut (impl AsyncRead + Unpin),
    early: BytesMut,
    connection: &Arc<Connection>,
) -> io::Result<(Bytes, Speaks)> {
    let mut first = early;
    loop {
        if first.len() < PREFACE.len() && PREFACE.starts_with(&first) {
            first.reserve(2048);
            if stream.read_buf(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        connection.read_some(true);
        let n = first.len().min(PREFACE.len());
        let same = first.get(..n) == PREFACE.get(..n);
        if !same || n == PREFACE.len() {
            return Ok((first.freeze(), if same { Speaks::Http2(None) } else { Speaks::Http1 }));
        }
    }
}

/// A handler and the connection that it serves.
#[derive(Clone)]
pub(super) struct Answering<H> {
    pub(super) handler: H,
    pub(super) connection: Arc<Connection>,
    pub(super) peer: SocketAddr,
}

impl<H: Handler> Service<Request<Incoming>> for Answering<H> {
    type Response = Response<Packing<Body>>;
    type Error = Infallible;
    type Future = Sure<H::Answer>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.connection.is_followed_by(Follows::of(request.body()));
        let packs_trailers = wants_packed(request.headers());
        let request = request.map(ClientBody::of_http1);
        let answer = self.handler.answer(request, &self.connection, self.peer, None);
        Sure { answer, connection: Arc::clone(&self.connection), packs_trailers }
    }
}

impl<H: Handler> AtOnce for Answering<H> {
    fn at_once(&self, message: &[u8]) -> Reply {
        self.handler.at_once(message, &self.connection, self.peer)
    }
}
