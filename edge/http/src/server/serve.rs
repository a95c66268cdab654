//! The task of one client connection, from its first byte until it ends or is parked.
//!
//! HTTP/1.1 and HTTP/2 with prior knowledge share one port. The first bytes distinguish them (RFC
//! 9113 §3.3), or ALPN over TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use meridian_control_node::sys::TcpStream;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::http2::Http2State;
use crate::http2::service::Transport;
use crate::server::activity::Phase;
use crate::server::connection::Connection;
use crate::server::handler::Handler;
use crate::server::http1_socket::Http1Socket;
use crate::server::limits::{Limits, TimeoutKind};
use crate::server::proxy_header::read_proxy_header;
use crate::server::tls::{HANDSHAKE_RECORD, TlsAcceptor};
use crate::server::tls_stream::try_close_notify;
use crate::server::{http1, http2};

/// The client connection preface of HTTP/2 (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Size of the first read: most heads fit.
const FIRST_READ: usize = 2_048;

/// The protocol of a connection.
pub(super) enum Protocol {
    Http1,
    Http2(Box<Http2State>),
}

/// What the task of a connection works with.
pub(super) struct ConnectionTask<'t, H> {
    pub(super) handler: &'t H,
    pub(super) connection: &'t Arc<Connection>,
    pub(super) limits: &'t Limits,
    /// Ends a tunnel.
    pub(super) draining: &'t CancellationToken,
}

impl<H: Handler> ConnectionTask<'_, H> {
    /// Serves a connection to its end, or returns its socket if it is to be parked. `resumed` is the
    /// protocol of a connection that was parked, which is plaintext and past its opening.
    pub(super) async fn serve(
        &self,
        mut stream: TcpStream,
        peer: SocketAddr,
        resumed: Option<Protocol>,
        offered_tls: Option<&dyn TlsAcceptor>,
    ) -> Option<(TcpStream, Protocol)> {
        let connection = self.connection;
        let mut peeked = BytesMut::new();
        let chosen_tls = if resumed.is_some() {
            connection.set_client_address(peer);
            None
        } else {
            let opening = self.read_opening(&mut stream, peer, offered_tls, &mut peeked);
            connection.unless_closing(opening).await?.inspect_err(log_failure).ok()?
        };
        if let Some(tls) = chosen_tls {
            // Boxed, so that plaintext connections need no memory for this future.
            Box::pin(self.serve_tls(tls, stream, peeked)).await;
        } else if let Some(parked) = self.serve_http(stream, peeked, resumed).await {
            return Some(parked);
        }
        let tunnel = connection.take_tunnel()?;
        Box::pin(self.draining.run_until_cancelled(tunnel)).await;
        None
    }

    /// Reads the PROXY header of a trusted proxy. Returns `tls` if a handshake follows. Bytes that were
    /// read ahead are left in `peeked`.
    async fn read_opening<'a>(
        &self,
        stream: &mut TcpStream,
        peer: SocketAddr,
        tls: Option<&'a dyn TlsAcceptor>,
        peeked: &mut BytesMut,
    ) -> io::Result<Option<&'a dyn TlsAcceptor>> {
        let mode = self.handler.find_proxy_protocol(peer.ip().to_canonical());
        let client = read_proxy_header(stream, peeked, mode).await?;
        self.connection.set_client_address(client.unwrap_or(peer));
        if tls.is_none_or(TlsAcceptor::is_https_port) {
            return Ok(tls);
        }
        if peeked.is_empty() {
            read_more(stream, peeked).await?;
        }
        Ok(tls.filter(|_| peeked.first() == Some(&HANDSHAKE_RECORD)))
    }

    async fn serve_tls(&self, tls: &dyn TlsAcceptor, stream: TcpStream, peeked: BytesMut) {
        let connection = self.connection;
        connection.activity.enter(Phase::Untimed);
        let handshake = connection.unless_closing(tls.accept(stream, peeked, connection));
        let (stream, session) = match handshake.await {
            Some(Ok(accepted)) => accepted,
            Some(Err(error)) if error.kind() == io::ErrorKind::TimedOut => {
                return self.handler.count_timeout(TimeoutKind::Handshake);
            }
            Some(Err(error)) => return log_failure(&error),
            None => return,
        };
        connection.finish_handshake(session);
        let protocol = stream.negotiated_http2().map(|is_http2| self.start_protocol(is_http2));
        drop(self.serve_http(stream, BytesMut::new(), protocol).await);
    }

    fn start_protocol(&self, is_http2: bool) -> Protocol {
        if is_http2 {
            return Protocol::Http2(http2::start(self.connection, self.limits));
        }
        Protocol::Http1
    }

    /// Serves requests. Detects the protocol unless it is known.
    async fn serve_http<S: Transport + Send + 'static>(
        &self,
        mut stream: S,
        mut peeked: BytesMut,
        protocol: Option<Protocol>,
    ) -> Option<(S, Protocol)> {
        let Self { handler, connection, limits, .. } = *self;
        let protocol = match protocol {
            Some(protocol) => protocol,
            None => {
                // Closing here loses no request: the first byte of a request ends the detection.
                let detecting = detect_http2(&mut stream, &mut peeked, connection);
                let Some(detected) = connection.unless_closing(detecting).await else {
                    try_close_notify(&mut stream).await;
                    return None;
                };
                self.start_protocol(detected.inspect_err(log_failure).ok()?)
            }
        };
        match protocol {
            Protocol::Http1 => {
                // Boxed: otherwise each async function that it passes through would reserve space for
                // a copy.
                let socket = Box::new(Http1Socket::new(
                    stream,
                    peeked.freeze(),
                    Arc::clone(connection),
                    handler.clone(),
                ));
                let parked = http1::serve(socket, handler, connection, limits).await;
                Some((parked.inspect_err(log_failure).ok()??, Protocol::Http1))
            }
            Protocol::Http2(state) => {
                let serving = http2::serve(stream, state, &peeked, handler, connection, limits);
                drop(peeked);
                let (stream, state) = serving.await.inspect_err(log_failure).ok()??;
                Some((stream, Protocol::Http2(state)))
            }
        }
    }
}

fn log_failure(error: &io::Error) {
    debug!(%error, "client connection failed");
}

/// Reads enough bytes into `peeked` to distinguish HTTP/2 from HTTP/1. The head timeout bounds its
/// duration.
async fn detect_http2(
    stream: &mut (impl AsyncRead + Unpin),
    peeked: &mut BytesMut,
    connection: &Connection,
) -> io::Result<bool> {
    loop {
        if !peeked.is_empty() {
            connection.activity.record_http1_read();
        }
        if peeked.starts_with(PREFACE) {
            return Ok(true);
        }
        if !PREFACE.starts_with(peeked) {
            return Ok(false);
        }
        read_more(stream, peeked).await?;
    }
}

async fn read_more(stream: &mut (impl AsyncRead + Unpin), peeked: &mut BytesMut) -> io::Result<()> {
    peeked.reserve(FIRST_READ);
    if stream.read_buf(peeked).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};

    use super::*;
    use crate::clock::SystemClock;

    #[tokio::test]
    async fn first_bytes_show_the_protocol() {
        let rows = [
            (&b""[..], None),
            (b"G", Some(false)),
            (b"P", None),
            (b"PO", Some(false)),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r", None),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\rX", Some(false)),
            (PREFACE, Some(true)),
            (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nmore", Some(true)),
        ];
        for (sent, want) in rows {
            let connection = Connection::new(Arc::new(SystemClock), Arc::default(), 9);
            let (mut near, mut far) = duplex(99);
            far.write_all(sent).await.unwrap();
            drop(far);
            let detected = detect_http2(&mut near, &mut BytesMut::new(), &connection).await;
            assert_eq!(detected.ok(), want, "{sent:?}");
        }
    }
}
