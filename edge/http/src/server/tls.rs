//! TLS handshakes. Most ports take both TLS and plaintext: no request begins like a handshake. The
//! handler decides what it allows in plaintext.
//!
//! # Invariants
//! - A client takes a permit when its `ClientHello` is complete, and releases it after a second. So
//!   clients that send nothing, or stall halfway, do not block others.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::server_tls::Tls;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys::TcpStream;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

use crate::server::connection::{Connection, TlsSession};
use crate::server::tls_stream::{DownstreamTls, RawSocket};

/// The first byte of a handshake (RFC 8446 §5.1).
pub const HANDSHAKE_RECORD: u8 = 22;

/// How long a client may hold its permit while the node waits for it: longer than a round trip.
const PERMIT_HOLD_TIME: Duration = Duration::from_secs(1);

/// Runs the TLS handshakes of a listener.
pub trait TlsAcceptor: Send + Sync {
    /// Whether the port takes only HTTPS.
    fn is_https_port(&self) -> bool;

    /// Completes a handshake within its timeout. The client has already sent the bytes `peeked`.
    fn accept<'a>(
        &'a self,
        stream: TcpStream,
        peeked: BytesMut,
        connection: &'a Arc<Connection>,
    ) -> BoxFuture<'a, io::Result<(DownstreamTls, TlsSession)>>;
}

/// TLS on a port that also takes plaintext.
struct SharedPortAcceptor {
    tls: Tls,
    permits: Semaphore,
}

/// The acceptor for a port that also takes plaintext.
pub fn build_acceptor(tls: Tls) -> Arc<dyn TlsAcceptor> {
    let permits = Semaphore::new(tls.max_handshakes.min(Semaphore::MAX_PERMITS));
    Arc::new(SharedPortAcceptor { tls, permits })
}

impl TlsAcceptor for SharedPortAcceptor {
    fn is_https_port(&self) -> bool {
        false
    }

    fn accept<'a>(
        &'a self,
        stream: TcpStream,
        peeked: BytesMut,
        connection: &'a Arc<Connection>,
    ) -> BoxFuture<'a, io::Result<(DownstreamTls, TlsSession)>> {
        let handshake = async move {
            let socket = RawSocket::new(stream, peeked.freeze(), connection);
            let hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
            let stream = complete_handshake(hello, self.tls.config(), &self.permits).await?;
            let handshake = Handshake::from_server(stream.get_ref().1);
            let stream = DownstreamTls::new(stream, ());
            let version = stream.version();
            Ok((
                stream,
                TlsSession { handshake, version, is_https_port: false, client_chain: None },
            ))
        };
        Box::pin(async move { timeout(self.tls.handshake_timeout, handshake).await? })
    }
}

/// Completes a handshake. The client holds one of `permits` until it has kept the node waiting for a
/// second.
pub async fn complete_handshake(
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
