//! One connection, from its first byte to its end.

use std::convert::Infallible;
use std::fmt::Display;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, StatusCode, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1::{self, UpgradeableConnection};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use meridian_control_node::server_tls::Tls;
use meridian_control_node::sys::TcpStream;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::client_body::ClientBody;
use crate::http1::limits::HeadLimits;
use crate::http1_framing::BodyFraming;
use crate::http2::service::Service;
use crate::http2::{self, Http2};
use crate::http2_frames::IoProgress;
use crate::interim::Interims;
use crate::linger::LingerLimits;
use crate::listener::connection::{Connection, Protocol};
use crate::listener::detect::{Detected, detect_protocol};
use crate::listener::idle::CLOSE_TIMEOUT;
use crate::listener::in_flight::{self, ResponseFuture, TrackedBody};
use crate::listener::limits::{Limits, TimeoutKind};
use crate::listener::plain::{PlainConnection, PlainEnd};
use crate::listener::proxy_header::read_proxy_header;
use crate::listener::service::HttpService;
use crate::listener::socket::Socket;
use crate::listener::tls::HandshakeLimiter;

/// Min size of hyper's HTTP/1.1 buffer.
const MIN_BUFFER_SIZE: usize = 64 << 10;

/// State shared by the connections of a listener.
pub(super) struct ConnectionServer<S> {
    pub(super) service: S,
    pub(super) limits: Limits,
    pub(super) handshakes: HandshakeLimiter,
    /// Cancelled when the listener stops.
    pub(super) stop: CancellationToken,
    /// Cancelled at the end of the lame-duck time: idle connections close.
    pub(super) close_idle: CancellationToken,
}

impl<S: HttpService> ConnectionServer<S> {
    /// Serves a connection to its end.
    pub(super) async fn serve(self: Arc<Self>, stream: TcpStream, connection: Arc<Connection>) {
        let _counted = self.service.track_connection();
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "connection ended before it was served");
            return;
        }
        let mut socket = Socket::new(stream, Arc::clone(&connection));
        let protocol = tokio::select! {
            biased; // prefers a request that has already arrived
            detected = self.negotiate_protocol(&mut socket, &connection) => match detected {
                Ok(protocol) => protocol,
                Err(error) => {
                    tracing::debug!(%error, "connection ended before its first request");
                    return;
                }
            },
            // No request is lost: none has arrived completely.
            () = self.close_idle.cancelled() => return,
            () = connection.drain.notified() => return,
            limit = connection.wait_for_timeout(&self.limits) => {
                self.service.record_timeout(limit);
                return;
            }
        };
        connection.set_protocol(protocol);
        match protocol {
            Protocol::Http1 => self.serve_http1(socket, &connection).await,
            Protocol::Http2 => self.serve_http2(socket, &connection).await,
        }
    }

    /// Reads everything that precedes the first request: the PROXY header of a trusted proxy, if it
    /// sends one, the TLS handshake, and enough bytes to detect the protocol.
    async fn negotiate_protocol(
        &self,
        socket: &mut Socket,
        connection: &Connection,
    ) -> io::Result<Protocol> {
        if self.service.trusts_proxy(connection.client_ip()) {
            let mut prefix = BytesMut::new();
            let mode = self.service.proxy_protocol();
            if let Some(client) = read_proxy_header(socket, &mut prefix, mode).await? {
                connection.set_proxied_ip(client.ip().to_canonical());
            }
            socket.unread(prefix);
        }
        let mut detected = detect_protocol(socket).await?;
        if let (Detected::Tls, Some(tls)) = (detected, &self.limits.tls) {
            if self.accept_tls(tls, socket, connection).await? {
                return Ok(Protocol::Http2);
            }
            detected = detect_protocol(socket).await?;
        }
        // If TLS is not configured, the HTTP/1.1 parser rejects a handshake, with a response that
        // TLS clients can recognize as plaintext.
        Ok(if detected == Detected::Http2 { Protocol::Http2 } else { Protocol::Http1 })
    }

    /// Completes the TLS handshake, and returns whether it negotiated HTTP/2.
    async fn accept_tls(
        &self,
        tls: &Tls,
        socket: &mut Socket,
        connection: &Connection,
    ) -> io::Result<bool> {
        connection.on_handshake_start();
        let _permit = self.handshakes.acquire(&connection.drain).await;
        let handshake = socket.accept_tls(tls.config()).await?.unwrap_or_default();
        let is_http2 = handshake.is_http2;
        connection.on_handshake_done(handshake);
        Ok(is_http2)
    }

    async fn serve_http1(self: &Arc<Self>, mut socket: Socket, connection: &Arc<Connection>) {
        if S::IS_PUBLIC {
            let Self { service, limits, stop, close_idle, .. } = &**self;
            let limits = HeadLimits { headers: limits.max_headers, bytes: limits.head_size };
            let plain = PlainConnection { socket: &mut socket, connection, service, limits, stop };
            // It finds the start of a drain in `connection`.
            let end = self.drive(plain.serve(), |_| (), connection, close_idle, CLOSE_TIMEOUT);
            if end.await != Some(PlainEnd::NeedsHyper) {
                return;
            }
            socket.enable_framing();
        }
        let service = service_fn(|request: Request<Incoming>| {
            connection.set_body_framing(BodyFraming::from_body(request.body()));
            let version = request.version();
            let has_interims = S::IS_PUBLIC && version == Version::HTTP_11;
            let interims = has_interims.then(|| connection.interims.open());
            let request = request.map(ClientBody::from_http1);
            let watch = request.body().watch();
            let mut future =
                in_flight::dispatch(&self.service, request, connection, interims.as_ref());
            if let Some(watch) = watch {
                future = Box::pin(watch.announce_close(future));
            }
            let shared = Arc::clone(self);
            let connection = Arc::clone(connection);
            async move {
                let mut response = connection.interims.await_response(future).await;
                connection.close_delimited.begin_response(version, response.body());
                let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                if shared.stop.is_cancelled() && !is_upgrade {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(None) // it would count idle time, unlike `wait_for_timeout`
            .max_headers(self.limits.max_headers)
            .max_header_size(self.limits.head_size)
            .max_buf_size(self.limits.head_size.max(MIN_BUFFER_SIZE));
        let serving = builder.serve_connection(TokioIo::new(socket), service).with_upgrades();
        let shut_down = UpgradeableConnection::graceful_shutdown;
        self.drive(serving, shut_down, connection, &self.close_idle, CLOSE_TIMEOUT).await;
        if let Some(tunnel) = connection.take_tunnel() {
            self.close_idle.run_until_cancelled(tunnel).await;
        }
    }

    async fn serve_http2(&self, socket: Socket, connection: &Arc<Connection>) {
        let limits = &self.limits;
        let limits =
            meridian_edge_http2::Limits { streams: limits.streams, headers: limits.headers() };
        // The end of a download may still be in the kernel.
        let linger = if S::IS_PUBLIC { self.limits.send_timeout } else { CLOSE_TIMEOUT };
        let protocol = http2::Http2State::new(limits);
        let streams = Http2Service { service: &self.service, connection };
        let serving =
            Http2::new(socket, protocol, &[], streams, LingerLimits::for_download(linger));
        // GOAWAY loses nothing: requests sent before it are still served.
        let shut_down = |mut serving: Pin<&mut Box<Http2<_, _>>>| serving.graceful_shutdown();
        self.drive(serving, shut_down, connection, &self.stop, linger).await;
    }

    /// Polls a connection until it finishes, times out, or is closed by its service or the
    /// listener. `shut_down` starts a graceful shutdown. If `stop` caused that, the connection may
    /// stay open for `linger` after its last request. Returns the result of `serving`, if it
    /// succeeded.
    async fn drive<T, E: Display, C: Future<Output = Result<T, E>>>(
        &self,
        serving: C,
        shut_down: impl Fn(Pin<&mut C>),
        connection: &Connection,
        stop: &CancellationToken,
        linger: Duration,
    ) -> Option<T> {
        let mut serving = pin!(serving);
        let mut is_draining = false;
        loop {
            // Each of these signals takes a lock when it is polled. `FuturesUnordered` polls them only
            // when one has fired, and not each time that the connection wakes the task.
            let signal = self.wait_for_signal(connection, stop, is_draining);
            let mut signals = FuturesUnordered::from_iter([signal]);
            let signal = tokio::select! {
                biased; // prefers a request that has already arrived
                () = connection.closed.notified() => return None,
                ended = serving.as_mut() => {
                    return ended.inspect_err(|error| tracing::debug!(%error, "connection broke")).ok();
                }
                signal = signals.select_next_some() => signal,
            };
            match signal {
                Signal::Repoll => continue,
                Signal::Timeout(TimeoutKind::Idle) if is_draining => return None,
                Signal::Timeout(limit) => {
                    self.service.record_timeout(limit);
                    if limit != TimeoutKind::Idle {
                        return None;
                    }
                }
                Signal::Drain => {}
            }
            is_draining = true;
            connection.start_drain(if stop.is_cancelled() { linger } else { CLOSE_TIMEOUT });
            shut_down(serving.as_mut());
        }
    }

    async fn wait_for_signal(
        &self,
        connection: &Connection,
        stop: &CancellationToken,
        is_draining: bool,
    ) -> Signal {
        tokio::select! {
            biased;
            () = connection.repoll.notified() => Signal::Repoll,
            limit = connection.wait_for_timeout(&self.limits) => Signal::Timeout(limit),
            () = stop.cancelled(), if !is_draining => Signal::Drain,
            () = connection.drain.notified(), if !is_draining => Signal::Drain,
        }
    }
}

/// An event that interrupts the serving of a connection.
enum Signal {
    Repoll,
    Timeout(TimeoutKind),
    Drain,
}

/// Serves the streams of one HTTP/2 connection.
struct Http2Service<'c, S> {
    service: &'c S,
    connection: &'c Arc<Connection>,
}

impl<S: HttpService> Service for Http2Service<'_, S> {
    type Body = TrackedBody<S::Body>;
    type Future = ResponseFuture<S::Body>;

    fn call(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> Self::Future {
        in_flight::dispatch(self.service, request, self.connection, Some(interims))
    }

    fn on_write(&self, progress: Poll<IoProgress>) {
        if let Poll::Ready(progress) = progress {
            self.connection.record_body_bytes(progress.body_bytes);
        }
    }

    fn on_flush(&self) {
        self.connection.on_flush();
    }
}

/// Logs a task that ended with a panic.
pub(super) fn log_panic(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "internal error: connection task panicked");
    }
}
