//! One connection, from its first byte to its end.

use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};

use bytes::BytesMut;
use http::header::{CONNECTION, HeaderValue};
use http::{Request, StatusCode};
use hyper::body::{Body, Incoming};
use hyper::rt::Executor;
use hyper::server::conn::http1::UpgradeableConnection;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::listener::answers::Answers;
use crate::listener::connection::{Connection, Protocol};
use crate::listener::detect::{Beginning, detect};
use crate::listener::in_flight::{InFlight, Sent};
use crate::listener::limits::{Limits, Overdue};
use crate::listener::proxy_header::client_behind;
use crate::listener::socket::Socket;
use crate::listener::tls::{Handshakes, Tls};
use crate::sys::TcpStream;

/// Minimum buffer of HTTP/1.1 for a message, and of HTTP/2 for a response.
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
        if protocol == Protocol::Http2 {
            socket.speaks_http2();
        }
        self.speak(protocol, socket, &connection).await;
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

    async fn speak(
        self: &Arc<Self>,
        protocol: Protocol,
        socket: Socket,
        connection: &Arc<Connection>,
    ) {
        let service = service_fn(|request: Request<Incoming>| {
            let in_flight = InFlight::begin(connection, !request.body().is_end_stream());
            let answer = self.service.clone().answer(request, Arc::clone(connection));
            let shared = Arc::clone(self);
            async move {
                let mut response = answer.await;
                let stays = response.status() == StatusCode::SWITCHING_PROTOCOLS;
                if protocol == Protocol::Http1 && shared.stop.is_cancelled() && !stays {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                Ok::<_, Infallible>(response.map(|body| Sent::new(body, in_flight)))
            }
        });
        let (socket, limits) = (TokioIo::new(socket), &self.limits);
        match protocol {
            Protocol::Http1 => {
                let mut builder = http1::Builder::new();
                builder
                    .timer(TokioTimer::new())
                    .header_read_timeout(None) // it would count idle time, unlike `overdue`
                    .max_headers(limits.head_fields)
                    .max_header_size(limits.head_size)
                    .max_buf_size(limits.head_size.max(BUFFER));
                let serving = builder.serve_connection(socket, service).with_upgrades();
                let end = UpgradeableConnection::graceful_shutdown;
                self.drive(serving, end, connection, &self.close_idle).await;
                if let Some(tunnel) = connection.tunnel() {
                    self.close_idle.run_until_cancelled(tunnel).await;
                }
            }
            Protocol::Http2 => {
                let streams = Arc::new(Mutex::new(JoinSet::new()));
                let mut builder = http2::Builder::new(Streams(Arc::downgrade(&streams)));
                builder
                    .timer(TokioTimer::new())
                    .max_header_list_size(u32::try_from(limits.head_size).unwrap_or(u32::MAX))
                    .max_concurrent_streams(limits.streams)
                    .max_send_buf_size(BUFFER);
                let serving = builder.serve_connection(socket, service);
                // GOAWAY loses nothing: requests sent before it are answered.
                let end = http2::Connection::graceful_shutdown;
                self.drive(serving, end, connection, &self.stop).await;
            }
        }
    }

    /// Polls a connection until it ends by itself, by a deadline, by its service or by the
    /// listener. `end` asks it to end after the requests in flight.
    async fn drive<C: Future<Output = hyper::Result<()>>>(
        &self,
        serving: C,
        end: impl Fn(Pin<&mut C>),
        connection: &Connection,
        stop: &CancellationToken,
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
            connection.is_asked_to_end();
            end(serving.as_mut());
        }
    }
}

/// The streams of one HTTP/2 connection, which ends them.
#[derive(Debug, Clone)]
struct Streams(Weak<Mutex<JoinSet<()>>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Streams {
    fn execute(&self, stream: F) {
        let Some(streams) = self.0.upgrade() else { return };
        let mut streams = streams.lock();
        while let Some(ended) = streams.try_join_next() {
            report(ended);
        }
        streams.spawn(stream);
    }
}

/// Logs a task that ended with a panic.
pub(super) fn report(ended: Result<(), JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "internal error: connection task panicked");
    }
}
