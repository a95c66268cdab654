//! TLS with other nodes on a port that also accepts plaintext: edges that fetch from their shield,
//! front doors that proxy requests, control replicas.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use meridian_control_node::identity::Identity;
use meridian_control_node::stream::Handshake;
use meridian_control_node::sys::TcpStream;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::io::AsyncReadExt as _;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tracing::debug;

use crate::downstream::connection::Connection;
use crate::downstream::tls_acceptor::{HANDSHAKE_RECORD, complete_handshake};
use crate::downstream::tls_stream::{DownstreamTls, RawSocket};

/// Max concurrent handshakes; further ones wait. Fewer nodes than this connect at the same time.
const MAX_HANDSHAKES: usize = 256;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Size of the first read: most heads fit.
const PEEK_SIZE: usize = 2_048;

pub struct NodeTlsAcceptor {
    identity: Identity,
    permits: Semaphore,
}

impl NodeTlsAcceptor {
    /// `None`: this edge has no certificate for other nodes.
    pub fn new(identity: &Identity) -> Option<Arc<Self>> {
        identity.server_config()?;
        Some(Arc::new(Self { identity: identity.clone(), permits: Semaphore::new(MAX_HANDSHAKES) }))
    }

    /// Reads the first bytes of a connection into `peeked`, and returns whether they start a TLS
    /// handshake.
    pub(super) async fn detect_tls(&self, stream: &mut TcpStream, peeked: &mut BytesMut) -> bool {
        if peeked.is_empty() {
            peeked.reserve(PEEK_SIZE);
            if let Err(error) = stream.read_buf(peeked).await {
                debug!(%error, "the client closed the connection before its first request");
            }
        }
        peeked.first() == Some(&HANDSHAKE_RECORD)
    }

    /// Completes the handshake that begins with `peeked`. `None`: it has failed.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
        peeked: BytesMut,
        connection: &Arc<Connection>,
    ) -> Option<DownstreamTls> {
        connection.begin_handshake();
        let config = self.identity.server_config()?;
        let result =
            timeout(HANDSHAKE_TIMEOUT, self.run_handshake(stream, peeked, config, connection))
                .await;
        match result.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(tls_stream) => Some(tls_stream),
            Err(error) => {
                debug!(%error, "TLS handshake with another node failed");
                None
            }
        }
    }

    async fn run_handshake(
        &self,
        stream: TcpStream,
        peeked: BytesMut,
        config: Arc<ServerConfig>,
        connection: &Arc<Connection>,
    ) -> io::Result<DownstreamTls> {
        let socket = RawSocket::new(stream, peeked.freeze(), connection);
        // Read the `ClientHello` before taking a permit: anyone can start a handshake here, and
        // clients that stall halfway must not block nodes.
        let hello = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
        let stream = complete_handshake(hello, config, &self.permits).await?;
        connection.set_tls_version(stream.get_ref().1.protocol_version());
        connection.finish_node_handshake(Handshake::from_server(stream.get_ref().1));
        Ok(DownstreamTls::new(stream, None))
    }
}
