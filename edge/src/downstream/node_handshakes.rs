//! TLS with other nodes, at a port that takes clear text as well: edges that ask their shield, front doors that
//! pass requests on, control replicas.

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
use crate::downstream::handshake::{HANDSHAKE, complete};
use crate::downstream::secured::{Secured, Wire};

/// Handshakes at one time; more wait. A cluster has fewer nodes that connect at once.
const MAX_HANDSHAKES: usize = 256;

/// Time limit of a handshake.
const LIMIT: Duration = Duration::from_secs(10);

/// Room for the first bytes: most heads fit.
const ROOM: usize = 2_048;

/// The handshakes with other nodes.
pub(crate) struct NodeHandshakes {
    identity: Identity,
    places: Semaphore,
}

impl NodeHandshakes {
    /// `None`: this edge has no certificate for other nodes.
    pub(crate) fn new(identity: &Identity) -> Option<Arc<Self>> {
        identity.server_config()?;
        Some(Arc::new(Self { identity: identity.clone(), places: Semaphore::new(MAX_HANDSHAKES) }))
    }

    /// Reads the first bytes of a connection into `early`, and tells whether they begin a handshake.
    pub(super) async fn begin(&self, stream: &mut TcpStream, early: &mut BytesMut) -> bool {
        if early.is_empty() {
            early.reserve(ROOM);
            if let Err(error) = stream.read_buf(early).await {
                debug!(%error, "the client closed the connection before its first request");
            }
        }
        early.first() == Some(&HANDSHAKE)
    }

    /// Completes the handshake that begins with `early`. `None`: it has failed.
    pub(super) async fn secure(
        &self,
        stream: TcpStream,
        early: BytesMut,
        connection: &Arc<Connection>,
    ) -> Option<Secured> {
        connection.begins_handshake();
        let config = self.identity.server_config()?;
        let shaken = timeout(LIMIT, self.shake(stream, early, config, connection)).await;
        match shaken.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(secured) => Some(secured),
            Err(error) => {
                debug!(%error, "TLS handshake with another node failed");
                None
            }
        }
    }

    async fn shake(
        &self,
        stream: TcpStream,
        early: BytesMut,
        config: Arc<ServerConfig>,
        connection: &Arc<Connection>,
    ) -> io::Result<Secured> {
        let wire = Wire::new(stream, early.freeze(), connection);
        // Anyone can begin a handshake here. Those who stop half way must not keep nodes out.
        let greeting = LazyConfigAcceptor::new(Acceptor::default(), wire).await?;
        let stream = complete(greeting, config, &self.places).await?;
        connection.uses_tls(stream.get_ref().1.protocol_version());
        connection.is_of_node(Handshake::of(stream.get_ref().1));
        Ok(Secured::new(stream, None))
    }
}
