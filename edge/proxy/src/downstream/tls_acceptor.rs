//! TLS handshakes with clients, within the limits of `[tls]`.
//!
//! # Invariants
//! - Each connection is counted once, by the outcome of its handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use bytes::BytesMut;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys::TcpStream;
use meridian_control_tls::client_roots::ClientChain;
use meridian_edge_http::server::connection::{Connection, TlsSession};
use meridian_edge_http::server::tls::{HANDSHAKE_RECORD, TlsAcceptor, complete_handshake};
use meridian_edge_http::server::tls_stream::{DownstreamTls, RawSocket};
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::debug;

use crate::site::Sites;
use crate::tls::{Tls, TlsHandshakeOutcome};

/// Buffer size that fits the `ClientHello` of most clients.
const CLIENT_HELLO_SIZE: usize = 2 << 10;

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

    /// Also returns the site for which the handshake has requested a client certificate.
    async fn run_handshake(
        &self,
        mut stream: TcpStream,
        mut peeked: BytesMut,
        connection: &Arc<Connection>,
    ) -> Result<(TlsStream<RawSocket>, Option<String>), TlsHandshakeOutcome> {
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
        Ok((stream, site))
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

impl TlsAcceptor for ClientTlsAcceptor {
    fn is_https_port(&self) -> bool {
        true
    }

    fn accept<'a>(
        &'a self,
        stream: TcpStream,
        peeked: BytesMut,
        connection: &'a Arc<Connection>,
    ) -> BoxFuture<'a, io::Result<(DownstreamTls, TlsSession)>> {
        Box::pin(async move {
            let result =
                timeout(self.timeout, self.run_handshake(stream, peeked, connection)).await;
            let (stream, site) = match result.unwrap_or(Err(TlsHandshakeOutcome::TimedOut)) {
                Ok(accepted) => accepted,
                Err(outcome) => {
                    self.tls.count_handshake(outcome);
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
            };
            self.tls.count_handshake(classify_success(&stream));
            let state = stream.get_ref().1;
            let chain = || state.peer_certificates().unwrap_or_default().to_vec();
            let client_chain = site.map(|site| ClientChain::new(site, chain()));
            // Leave `peer_names` empty: a visitor's certificate must never pass for that of a node.
            let server_name = state.server_name().map(str::to_owned);
            let handshake = Handshake { server_name, ..Handshake::default() };
            let stream = DownstreamTls::new(stream, self.tls.track_connection());
            let version = stream.version();
            Ok((stream, TlsSession { handshake, version, is_https_port: true, client_chain }))
        })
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
