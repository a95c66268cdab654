//! TLS handshakes with clients, within the limits of `[tls]`.
//!
//! # Invariants
//! - A client takes one of its core's permits when its `ClientHello` is complete, and releases it
//!   after [`PERMIT_HOLD_TIME`]. So clients that send nothing, or stall halfway, do not block
//!   others.
//! - Each connection is counted once, by the outcome of its handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use bytes::BytesMut;
use meridian_control_node::sys::TcpStream;
use meridian_control_tls::client_roots::ClientChain;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tracing::debug;

use crate::downstream::connection::Connection;
use crate::downstream::tls_stream::{DownstreamTls, RawSocket};
use crate::site::Sites;
use crate::tls::{Tls, TlsHandshakeOutcome};

/// How long a client may hold its permit while the edge waits for it: longer than a round trip.
const PERMIT_HOLD_TIME: Duration = Duration::from_secs(1);

/// Buffer size that fits the `ClientHello` of most clients.
const CLIENT_HELLO_SIZE: usize = 2 << 10;

/// The first byte of a handshake (RFC 8446 §5.1).
pub(super) const HANDSHAKE_RECORD: u8 = 22;

/// The response to clients that send plain HTTP to this port.
const PLAINTEXT_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 59\r\nConnection: close\r\n\r\n\
    This address speaks HTTPS: use https:// instead of http://\n";

/// Runs the client TLS handshakes of one core.
pub struct ClientTlsAcceptor {
    tls: Arc<Tls>,
    /// The current sites, which decide whether a client certificate is requested.
    load_sites: Box<dyn Fn() -> Guard<Arc<Sites>> + Send + Sync>,
    permits: Semaphore,
    timeout: Duration,
}

impl ClientTlsAcceptor {
    pub fn new(
        tls: &Arc<Tls>,
        load_sites: impl Fn() -> Guard<Arc<Sites>> + Send + Sync + 'static,
    ) -> Self {
        let permits = usize::try_from(tls.limits.max_handshakes.get()).unwrap_or(usize::MAX);
        Self {
            tls: Arc::clone(tls),
            load_sites: Box::new(load_sites),
            permits: Semaphore::new(permits.min(Semaphore::MAX_PERMITS)),
            timeout: tls.limits.handshake_timeout.get(),
        }
    }

    /// Runs the handshake of a client that has already sent the bytes `peeked`. `None`: it has
    /// failed.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        peeked: BytesMut,
        connection: &Arc<Connection>,
    ) -> Option<DownstreamTls> {
        connection.begin_handshake();
        let result = timeout(self.timeout, self.run_handshake(stream, peeked, connection)).await;
        let result = result.unwrap_or(Err(TlsHandshakeOutcome::TimedOut));
        self.tls.count_handshake(result.as_ref().map_or_else(|outcome| *outcome, classify_success));
        let stream = result.ok()?;
        connection.set_tls_version(stream.get_ref().1.protocol_version());
        connection.finish_handshake(stream.get_ref().1.server_name());
        Some(DownstreamTls::new(stream, Some(self.tls.track_connection())))
    }

    async fn run_handshake(
        &self,
        mut stream: TcpStream,
        mut peeked: BytesMut,
        connection: &Arc<Connection>,
    ) -> Result<TlsStream<RawSocket>, TlsHandshakeOutcome> {
        if peeked.is_empty() {
            peeked.reserve(CLIENT_HELLO_SIZE);
            if !matches!(stream.read_buf(&mut peeked).await, Ok(1..)) {
                return Err(TlsHandshakeOutcome::ClientClosed);
            }
        }
        match peeked.first() {
            Some(&HANDSHAKE_RECORD) => {}
            Some(b'A'..=b'Z') => {
                drop(stream.write_all(PLAINTEXT_RESPONSE).await); // the client may have left
                return Err(TlsHandshakeOutcome::ClearText);
            }
            Some(_) | None => return Err(TlsHandshakeOutcome::Failed),
        }
        let socket = RawSocket::new(stream, peeked.freeze(), connection);
        let hello =
            LazyConfigAcceptor::new(Acceptor::default(), socket).await.map_err(classify_error)?;
        let has_certificate = self.tls.names.has_certificate(hello.client_hello().server_name());
        let (config, site) = self.select_config(hello.client_hello().server_name())?;
        let stream = complete_handshake(hello, config, &self.permits).await.map_err(|error| {
            if has_certificate { classify_error(error) } else { TlsHandshakeOutcome::NoCertificate }
        })?;
        if let Some(site) = site {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            connection.client_chain.get_or_init(|| Box::new(ClientChain::new(site, chain)));
        }
        Ok(stream)
    }

    /// The TLS config for the SNI `name`, plus the site's name if the config requests a client
    /// certificate. Other sites must not request one, since browsers would prompt their users.
    fn select_config(
        &self,
        name: Option<&str>,
    ) -> Result<(Arc<ServerConfig>, Option<String>), TlsHandshakeOutcome> {
        let sites = (self.load_sites)();
        let site = sites.route(|| name);
        let Some((site, roots)) = site.zip(site.and_then(|site| site.client_roots.as_ref())) else {
            return Ok((self.tls.config(), None));
        };
        let config = self
            .tls
            .client_tls
            .mtls_config(roots)
            .map_err(|_versions| TlsHandshakeOutcome::Failed)?;
        Ok((config, Some(site.name.clone())))
    }
}

/// Completes a handshake. The client holds one of `permits` until it has kept the edge waiting for
/// [`PERMIT_HOLD_TIME`].
pub(super) async fn complete_handshake(
    hello: StartHandshake<RawSocket>,
    config: Arc<ServerConfig>,
    permits: &Semaphore,
) -> io::Result<TlsStream<RawSocket>> {
    let permit = permits.acquire().await.map_err(io::Error::other)?;
    let mut finishing = hello.into_stream(config);
    let finished = timeout(PERMIT_HOLD_TIME, &mut finishing).await;
    drop(permit);
    match finished {
        Ok(finished) => finished,
        Err(_elapsed) => finishing.await,
    }
}

/// Whether a successful handshake was full or resumed.
fn classify_success(stream: &TlsStream<RawSocket>) -> TlsHandshakeOutcome {
    match stream.get_ref().1.handshake_kind() {
        Some(rustls::HandshakeKind::Resumed) => TlsHandshakeOutcome::Resumed,
        _ => TlsHandshakeOutcome::Full,
    }
}

fn classify_error(error: io::Error) -> TlsHandshakeOutcome {
    debug!(%error, "TLS handshake failed");
    match error.kind() {
        io::ErrorKind::InvalidData => TlsHandshakeOutcome::Failed,
        _ => TlsHandshakeOutcome::ClientClosed,
    }
}
