//! Serves one client connection, from its handshake or first byte to its end.
//!
//! HTTP/1.1 and HTTP/2 with prior knowledge share one port. The first bytes distinguish them (RFC
//! 9113 §3.3), or ALPN over TLS.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use http::{HeaderValue, Request, Response, Version, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper_util::rt::TokioIo;
use meridian_config::edge::Accept;
use meridian_edge_base::sys::net::Socket;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_http::http1_framing::BodyFraming;
use meridian_edge_http::http2::Http2State;
use meridian_edge_http::interim::Interims;
use meridian_edge_http::trailers::{PackedTrailersBody, wants_packed};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::either::Either;
use tracing::debug;

use crate::downstream::body::Body;
use crate::downstream::connection::{Connection, TimeoutKind};
use crate::downstream::http1_response::{poll_response, send_response};
use crate::downstream::http1_socket::{
    FastPathHandler, FastPathResult, Http1Socket, NextStep, PendingResponse, try_close_notify,
};
use crate::downstream::http2;
use crate::downstream::tls_stream::DownstreamTls;

/// The client connection preface of HTTP/2 (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// hyper's default limit of headers. hyper keeps up to this many on its stack; any configured limit
/// costs it two allocations per request.
const HYPER_DEFAULT_MAX_HEADERS: usize = 100;

/// Handles the requests of a connection.
pub trait Handler: Clone + Send + Sync + Unpin + 'static {
    /// Whether this handler serves the admin listener, which probes and scrapers reach without a
    /// load balancer.
    const IS_ADMIN: bool = false;

    /// The future of the response.
    type Future: Future<Output = Response<Body>> + Send + Unpin + 'static;

    /// Handles `request`, which arrived over `connection` from `peer`. `interims`: set over HTTP/2
    /// and HTTP/3.
    fn call(
        &self,
        request: Request<ClientBody>,
        connection: &Arc<Connection>,
        peer: SocketAddr,
        interims: Option<&Arc<Interims>>,
    ) -> Self::Future;

    /// Handles the request in `message`, if that is possible without hyper.
    fn try_fast_path(
        &self,
        _message: &[u8],
        _connection: &Arc<Connection>,
        _peer: SocketAddr,
    ) -> FastPathResult {
        FastPathResult::UseHyper
    }

    /// Counts a connection that exceeded a limit.
    fn count_timeout(&self, _limit: TimeoutKind) {}
    /// Counts a new connection.
    fn count_accepted(&self) {}
    /// Changes the number of open connections.
    fn count_connections(&self, _change: i64) {}
}

/// Serves a connection over TLS, from its `handshake` to its end. The handshake is boxed, so that
/// its memory is freed afterwards.
pub(super) async fn serve_tls<H: Handler>(
    handshake: Pin<Box<impl Future<Output = Option<DownstreamTls>>>>,
    limits: &Accept,
    service: ConnectionService<H>,
) {
    let Some(Some(stream)) = service.connection.unless_closing(handshake).await else { return };
    let negotiated = HttpProtocol::from_alpn(stream.negotiated_http2());
    drop(serve_http(stream, BytesMut::new(), negotiated, limits, service).await);
}

/// The protocol of a connection.
pub(super) enum HttpProtocol {
    /// To be detected from its first bytes.
    Unknown,
    Http1,
    /// HTTP/2 with its saved state; `None` for a new connection.
    Http2(Option<Box<Http2State>>),
}

impl HttpProtocol {
    /// Restores the protocol of a parked `connection` that became idle at `idle_since`.
    pub(super) fn resume(
        http2: Option<Box<Http2State>>,
        idle_since: u64,
        connection: &Connection,
    ) -> Self {
        if http2.is_none() {
            return Self::Http1;
        }
        connection.resume_http2(idle_since);
        Self::Http2(http2)
    }

    /// The protocol negotiated in the TLS handshake.
    const fn from_alpn(is_http2: Option<bool>) -> Self {
        match is_http2 {
            None => Self::Unknown,
            Some(false) => Self::Http1,
            Some(true) => Self::Http2(None),
        }
    }
}

/// Serves the connection to its end. If it can be parked, returns its socket and its HTTP/2 state.
pub(super) async fn serve_http<S: Socket + Send + 'static, H: Handler>(
    mut stream: S,
    peeked: BytesMut,
    protocol: HttpProtocol,
    limits: &Accept,
    service: ConnectionService<H>,
) -> Option<(S, Option<Box<Http2State>>)> {
    let connection = &Arc::clone(&service.connection);
    let detected = match protocol {
        HttpProtocol::Http1 | HttpProtocol::Http2(_) => Ok((peeked.freeze(), protocol)),
        HttpProtocol::Unknown => tokio::select! {
            biased; // answer a request that has already arrived
            detected = detect_protocol(&mut stream, peeked, connection) => detected,
            // Closing here loses no request: the first byte of a request ends the detection.
            () = connection.close_signal.wait() => {
                try_close_notify(&mut stream).await;
                return None;
            }
        },
    };
    let (buffered, protocol) = match detected {
        Ok(found) => found,
        Err(error) => {
            debug!(%error, "the client closed the connection before its first request");
            return None;
        }
    };
    let result = if let HttpProtocol::Http2(state) = protocol {
        let handle = |request, interims: &_| {
            service.handler.call(request, connection, service.peer, Some(interims))
        };
        let serving = http2::serve(stream, state, &buffered, limits, connection, handle);
        drop(buffered);
        let parked = serving.await;
        parked.map(|parked| parked.map(|(stream, state)| (stream, Some(state))))
    } else {
        // Boxed: otherwise each async function that it passes through would reserve space for a
        // copy.
        let socket = Http1Socket::new(stream, buffered, Arc::clone(connection), service.clone());
        let parked = serve_http1(Box::new(socket), limits, connection, &service).await;
        parked.map(|parked| parked.map(|stream| (stream, None)))
    };
    result.unwrap_or_else(|error| {
        debug!(%error, "client connection failed");
        None
    })
}

/// Serves an HTTP/1 connection to its end, or returns its socket if it can be parked. Uses hyper
/// only while it is needed.
async fn serve_http1<S: Socket + Send + 'static, H: Handler>(
    mut socket: Box<Http1Socket<S, ConnectionService<H>>>,
    limits: &Accept,
    connection: &Arc<Connection>,
    service: &ConnectionService<H>,
) -> io::Result<Option<S>> {
    let builder = configure_hyper(limits);
    loop {
        let next = tokio::select! {
            biased; // answer a request that has already arrived
            next = poll_fn(|context| socket.poll_fast_path(context)) => next?,
            () = connection.close_signal.wait() => {
                if !connection.is_closing() {
                    // Without its task, the connection would lose its login.
                    let is_pinned = connection.logins.is_pinned();
                    if socket.is_idle() && connection.can_use_fast_path() && !is_pinned {
                        return Ok(Some(socket.into_socket()));
                    }
                    continue;
                }
                poll_fn(|context| socket.poll_direct(context)).await?;
                NextStep::Closed
            }
        };
        match next {
            NextStep::Respond(mut pending) => {
                let waiting = poll_fn(|context| {
                    poll_response(&mut socket, connection, &mut pending, context)
                });
                let response = waiting.await?;
                drop(pending);
                let Some(response) = response else { continue };
                // Boxed, so that idle connections need no memory for this future.
                if Box::pin(send_response(&mut socket, connection, response)).await? {
                    continue;
                }
                return Ok(None);
            }
            NextStep::UseHyper => {}
            NextStep::Closed => {
                socket.try_close_notify().await;
                return Ok(None);
            }
        }
        let serving = builder.serve_connection(TokioIo::new(socket), service.clone());
        let mut serving = Box::new(serving.with_upgrades()); // boxed for the same reason
        let served = poll_fn(|context| match Pin::new(&mut *serving).poll(context) {
            Poll::Pending if connection.is_hyper_idle() => Poll::Ready(None),
            served => served.map(Some),
        });
        let result = tokio::select! {
            biased;
            result = served => result,
            () = connection.wait_for_close() => {
                Pin::new(&mut *serving).graceful_shutdown();
                Some(serving.as_mut().await)
            }
        };
        match (result, serving.into_parts()) {
            (None, Some(parts)) => socket = parts.io.into_inner(),
            (result, _) => {
                return result.unwrap_or(Ok(())).map(|()| None).map_err(io::Error::other);
            }
        }
    }
}

fn configure_hyper(limits: &Accept) -> http1::Builder {
    let mut builder = http1::Builder::new();
    let max_headers = usize::from(limits.max_headers.get());
    if max_headers != HYPER_DEFAULT_MAX_HEADERS {
        builder.max_headers(max_headers);
    }
    builder
        .max_header_size(limits.max_header_size.to_usize())
        .max_buf_size(limits.max_header_size.to_usize().max(64 * 1024));
    builder
}

/// Reads enough bytes to distinguish HTTP/2 from HTTP/1. The periodic timeout check bounds its
/// duration.
async fn detect_protocol(
    stream: &mut (impl AsyncRead + Unpin),
    peeked: BytesMut,
    connection: &Arc<Connection>,
) -> io::Result<(Bytes, HttpProtocol)> {
    let mut buf = peeked;
    loop {
        if buf.len() < PREFACE.len() && PREFACE.starts_with(&buf) {
            buf.reserve(2048);
            if stream.read_buf(&mut buf).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        connection.record_read(true);
        let n = buf.len().min(PREFACE.len());
        let same = buf.get(..n) == PREFACE.get(..n);
        if !same || n == PREFACE.len() {
            return Ok((
                buf.freeze(),
                if same { HttpProtocol::Http2(None) } else { HttpProtocol::Http1 },
            ));
        }
    }
}

/// A handler and the connection that it serves.
#[derive(Clone)]
pub(super) struct ConnectionService<H> {
    pub(super) handler: H,
    pub(super) connection: Arc<Connection>,
    pub(super) peer: SocketAddr,
}

impl<H: Handler> Service<Request<Incoming>> for ConnectionService<H> {
    type Response = Response<PackedTrailersBody<Body>>;
    type Error = Infallible;
    type Future = InfallibleFuture<Either<H::Future, PendingResponse>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.connection.set_body_framing(BodyFraming::from_body(request.body()));
        let version = request.version();
        let packs_trailers = wants_packed(request.headers());
        let request = request.map(ClientBody::from_http1);
        let watch = request.body().watch();
        let future = self.handler.call(request, &self.connection, self.peer, None);
        let future: Either<_, PendingResponse> = match watch {
            None => Either::Left(future),
            Some(watch) => Either::Right(Box::pin(watch.announce_close(future))),
        };
        InfallibleFuture {
            future,
            connection: Arc::clone(&self.connection),
            version,
            packs_trailers,
        }
    }
}

impl<H: Handler> FastPathHandler for ConnectionService<H> {
    fn try_fast_path(&self, message: &[u8]) -> FastPathResult {
        self.handler.try_fast_path(message, &self.connection, self.peer)
    }
}

/// Wraps a response future for hyper. Adds `Connection: close` to the last response of a
/// connection, because hyper may write it before it learns of the shutdown.
pub(crate) struct InfallibleFuture<F> {
    future: F,
    connection: Arc<Connection>,
    version: Version,
    /// The client is a node that wants all trailers.
    packs_trailers: bool,
}

impl<F: Future<Output = Response<Body>> + Unpin> Future for InfallibleFuture<F> {
    type Output = Result<Response<PackedTrailersBody<Body>>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut response = ready!(Pin::new(&mut self.future).poll(context));
        if self.connection.is_closing() {
            let close = HeaderValue::from_static("close");
            response.headers_mut().entry(header::CONNECTION).or_insert(close);
        }
        let (mut head, body) = response.into_parts();
        let body = PackedTrailersBody::new(body, &mut head.headers, self.packs_trailers);
        self.connection.close_delimited.begin_response(self.version, &body);
        Poll::Ready(Ok(Response::from_parts(head, body)))
    }
}
