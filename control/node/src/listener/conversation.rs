//! One connection, from its first byte to its end.

use std::convert::Infallible;
use std::fmt::Display;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, StatusCode, Version};
use hyper::body::Incoming;
use hyper::server::conn::http1::{self, UpgradeableConnection};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::client_body::ClientBody;
use crate::http1_framing::Follows;
use crate::http2::service::Service;
use crate::http2::{self, Http2};
use crate::interim::Interims;
use crate::linger::LingerLimits;
use crate::listener::answers::Answers;
use crate::listener::connection::{Connection, Protocol};
use crate::listener::detect::{Beginning, detect};
use crate::listener::idle::LAST_WORDS;
use crate::listener::in_flight::{self, Answering, Sent};
use crate::listener::limits::{Limits, Overdue};
use crate::listener::proxy_header::client_behind;
use crate::listener::socket::Socket;
use crate::listener::tls::Handshakes;
use crate::server_tls::Tls;
use crate::sys::TcpStream;

/// Minimum buffer of HTTP/1.1 for a message.
const BUFFER: usize = 64 << 10;

/// State shared by the connections of a listener.
pub(super) struct Conversations<S> {
    pub(super) service: S,
    pub(super) limits: Limits,
    pub(super) handshakes: Handshakes,
    /// Cancelled when the listener stops.
    pub(super) stop: CancellationToken,
    /// Cancelled at the end of the lame-duck time: idle connections close.
    pub(super) close_idle: CancellationToken,
}

impl<S: Answers> Conversations<S> {
    /// Serves a connection to its end.
    pub(super) async fn serve(self: Arc<Self>, stream: TcpStream, connection: Arc<Connection>) {
        let _counted = self.service.connected();
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "connection ended before it was served");
            return;
        }
        let mut socket = Socket::new(stream, Arc::clone(&connection));
        let protocol = tokio::select! {
            biased; // prefers a request that has already arrived
            detected = self.begin(&mut socket, &connection) => match detected {
                Ok(protocol) => protocol,
                Err(error) => {
                    tracing::debug!(%error, "connection ended before its first request");
                    return;
                }
            },
            // No request is lost: none has arrived completely.
            () = self.close_idle.cancelled() => return,
            () = connection.retired.notified() => return,
            limit = connection.overdue(&self.limits) => {
                self.service.overdue(limit);
                return;
            }
        };
        connection.speaks(protocol);
        match protocol {
            Protocol::Http1 => self.serve_http1(socket, &connection).await,
            Protocol::Http2 => self.serve_http2(socket, &connection).await,
        }
    }

    /// Reads what comes before the first request: the header of a trusted proxy, if it sends one,
    /// the handshake of TLS, and enough to detect the protocol.
    async fn begin(&self, socket: &mut Socket, connection: &Connection) -> io::Result<Protocol> {
        if self.service.trusts_proxy(connection.from()) {
            let mut early = BytesMut::new();
            let mode = self.service.proxy_protocol();
            if let Some(client) = client_behind(socket, &mut early, mode).await? {
                connection.is_announced(client.ip().to_canonical());
            }
            socket.unread(early);
        }
        let mut beginning = detect(socket).await?;
        if let (Beginning::Tls, Some(tls)) = (beginning, &self.limits.tls) {
            if self.shake_hands(tls, socket, connection).await? {
                return Ok(Protocol::Http2);
            }
            beginning = detect(socket).await?;
        }
        // The parser of HTTP/1.1 refuses a handshake, by a response that clients of TLS can tell apart.
        Ok(if beginning == Beginning::Http2 { Protocol::Http2 } else { Protocol::Http1 })
    }

    /// Whether both sides agreed on HTTP/2.
    async fn shake_hands(
        &self,
        tls: &Tls,
        socket: &mut Socket,
        connection: &Connection,
    ) -> io::Result<bool> {
        connection.begins_handshake();
        let _place = self.handshakes.begin(&connection.retired).await;
        let handshake = socket.secure(tls.config()).await?.unwrap_or_default();
        let is_http2 = handshake.is_http2;
        connection.ended_handshake(handshake);
        Ok(is_http2)
    }

    async fn serve_http1(self: &Arc<Self>, mut socket: Socket, connection: &Arc<Connection>) {
        let service = service_fn(|request: Request<Incoming>| {
            connection.set_follows(Follows::of(request.body()));
            let has_interims = S::IS_PUBLIC && request.version() == Version::HTTP_11;
            let interims = has_interims.then(|| connection.interims.open());
            let request = request.map(ClientBody::of_http1);
            let answer = in_flight::answer(&self.service, request, connection, interims.as_ref());
            let (shared, connection) = (Arc::clone(self), Arc::clone(connection));
            async move {
                let mut response = connection.interims.await_response(answer).await;
                let stays = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                if shared.stop.is_cancelled() && !stays {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        if S::IS_PUBLIC {
            socket.check_framing();
        }
        let mut builder = http1::Builder::new();
        builder
            .timer(TokioTimer::new())
            .header_read_timeout(None) // it would count idle time, unlike `overdue`
            .max_headers(self.limits.head_fields)
            .max_header_size(self.limits.head_size)
            .max_buf_size(self.limits.head_size.max(BUFFER));
        let serving = builder.serve_connection(TokioIo::new(socket), service).with_upgrades();
        let end = UpgradeableConnection::graceful_shutdown;
        self.drive(serving, end, connection, &self.close_idle, LAST_WORDS).await;
        if let Some(tunnel) = connection.tunnel() {
            self.close_idle.run_until_cancelled(tunnel).await;
        }
    }

    async fn serve_http2(&self, socket: Socket, connection: &Arc<Connection>) {
        let limits = &self.limits;
        let limits =
            meridian_edge_http2::Limits { streams: limits.streams, headers: limits.headers() };
        // The end of a download may still be in the kernel.
        let linger = if S::IS_PUBLIC { self.limits.send_timeout } else { LAST_WORDS };
        let (protocol, streams) =
            (http2::Protocol::new(limits), Streams { service: &self.service, connection });
        let serving = Http2::new(socket, protocol, &[], streams, LingerLimits::of_download(linger));
        // GOAWAY loses nothing: requests sent before it are answered.
        let end = |mut serving: Pin<&mut Box<Http2<_, _>>>| serving.end_gracefully();
        self.drive(serving, end, connection, &self.stop, linger).await;
    }

    /// Polls a connection until it ends by itself, by a deadline, by its service or by the
    /// listener. `end` asks it to end after the requests in flight; after `stop` it has `linger` for that.
    async fn drive<E: Display, C: Future<Output = Result<(), E>>>(
        &self,
        serving: C,
        end: impl Fn(Pin<&mut C>),
        connection: &Connection,
        stop: &CancellationToken,
        linger: Duration,
    ) {
        let mut serving = pin!(serving);
        let mut is_ending = false;
        loop {
            tokio::select! {
                biased; // prefers a request that has already arrived
                () = connection.closed.notified() => return,
                ended = serving.as_mut() => {
                    if let Err(error) = ended {
                        tracing::debug!(%error, "connection broke");
                    }
                    return;
                }
                () = connection.polled.notified() => continue,
                limit = connection.overdue(&self.limits) => {
                    if is_ending && limit == Overdue::Idle {
                        return;
                    }
                    self.service.overdue(limit);
                    if limit != Overdue::Idle {
                        return;
                    }
                }
                () = stop.cancelled(), if !is_ending => {}
                () = connection.retired.notified(), if !is_ending => {}
            }
            is_ending = true;
            connection.is_asked_to_end(if stop.is_cancelled() { linger } else { LAST_WORDS });
            end(serving.as_mut());
        }
    }
}

/// Answers the streams of one HTTP/2 connection.
struct Streams<'c, S> {
    service: &'c S,
    connection: &'c Arc<Connection>,
}

impl<S: Answers> Service for Streams<'_, S> {
    type Body = Sent<S::Body>;
    type Answer = Answering<S::Body>;

    fn answer(&self, request: Request<ClientBody>, interims: &Arc<Interims>) -> Self::Answer {
        in_flight::answer(self.service, request, self.connection, Some(interims))
    }

    fn flushed(&self) {
        self.connection.flushed();
    }
}

/// Logs a task that ended with a panic.
pub(super) fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "internal error: connection task panicked");
    }
}
