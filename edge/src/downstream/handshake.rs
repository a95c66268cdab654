//! From an accepted connection to HTTPS, within the limits of `[tls]`.
//!
//! # Invariants
//! - A client takes one of the places of its core when its greeting is complete, and gives it up after
//!   [`PATIENCE`]. So clients that are silent, or stop half way, do not hold up others.
//! - Each connection is counted once, by how its handshake has ended.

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
use crate::downstream::secured::{Secured, Wire};
use crate::site::Sites;
use crate::tls::{Ending, Tls};

/// How long a client may keep its place while the edge waits for it: longer than a round trip takes.
const PATIENCE: Duration = Duration::from_secs(1);

/// Room for the greeting of most clients.
const GREETING: usize = 2 << 10;

/// The first byte of a handshake (RFC 8446 §5.1).
pub(super) const HANDSHAKE: u8 = 22;

/// The answer to clients that speak HTTP without TLS here.
const CLEAR_TEXT: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\n\
    Content-Length: 59\r\nConnection: close\r\n\r\n\
    This address speaks HTTPS: use https:// instead of http://\n";

/// The handshakes of one core.
pub(crate) struct Handshakes {
    tls: Arc<Tls>,
    /// The current sites, which decide whether a client is asked for a certificate.
    load_sites: Box<dyn Fn() -> Guard<Arc<Sites>> + Send + Sync>,
    places: Semaphore,
    limit: Duration,
}

impl Handshakes {
    pub(crate) fn new(
        tls: &Arc<Tls>,
        load_sites: impl Fn() -> Guard<Arc<Sites>> + Send + Sync + 'static,
    ) -> Self {
        let places = usize::try_from(tls.limits.max_handshakes.get()).unwrap_or(usize::MAX);
        Self {
            tls: Arc::clone(tls),
            load_sites: Box::new(load_sites),
            places: Semaphore::new(places.min(Semaphore::MAX_PERMITS)),
            limit: tls.limits.handshake_timeout.get(),
        }
    }

    /// Makes the handshake of a client that has sent `early` bytes. `None`: it has failed.
    pub(super) async fn secure(
        &self,
        stream: TcpStream,
        early: BytesMut,
        connection: &Arc<Connection>,
    ) -> Option<Secured> {
        connection.begins_handshake();
        let ended = timeout(self.limit, self.shake(stream, early, connection)).await;
        let ended = ended.unwrap_or(Err(Ending::Late));
        self.tls.count(ended.as_ref().map_or_else(|ending| *ending, ending));
        let stream = ended.ok()?;
        connection.uses_tls(stream.get_ref().1.protocol_version());
        connection.is_secured_for(stream.get_ref().1.server_name());
        Some(Secured::new(stream, Some(self.tls.open())))
    }

    async fn shake(
        &self,
        mut stream: TcpStream,
        mut early: BytesMut,
        connection: &Arc<Connection>,
    ) -> Result<TlsStream<Wire>, Ending> {
        if early.is_empty() {
            early.reserve(GREETING);
            if !matches!(stream.read_buf(&mut early).await, Ok(1..)) {
                return Err(Ending::Gone);
            }
        }
        match early.first() {
            Some(&HANDSHAKE) => {}
            Some(b'A'..=b'Z') => {
                drop(stream.write_all(CLEAR_TEXT).await); // the client may have left
                return Err(Ending::ClearText);
            }
            Some(_) | None => return Err(Ending::Failed),
        }
        let wire = Wire::new(stream, early.freeze(), connection);
        let greeting = LazyConfigAcceptor::new(Acceptor::default(), wire).await.map_err(failed)?;
        let has_certificate = self.tls.names.shows(greeting.client_hello().server_name());
        let (config, site) = self.select_config(greeting.client_hello().server_name())?;
        let stream = complete(greeting, config, &self.places)
            .await
            .map_err(|error| if has_certificate { failed(error) } else { Ending::NoCertificate })?;
        if let Some(site) = site {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
            connection.client_chain.get_or_init(|| Box::new(ClientChain::new(site, chain)));
        }
        Ok(stream)
    }

    /// The settings for the SNI `name`, and the name of its site if they request a client certificate. Other sites
    /// must not, since browsers prompt their users.
    fn select_config(
        &self,
        name: Option<&str>,
    ) -> Result<(Arc<ServerConfig>, Option<String>), Ending> {
        let sites = (self.load_sites)();
        let site = sites.route(|| name);
        let Some((site, roots)) = site.zip(site.and_then(|site| site.client_roots.as_ref())) else {
            return Ok((self.tls.config(), None));
        };
        let config =
            self.tls.shown.request_certificate(roots).map_err(|_versions| Ending::Failed)?;
        Ok((config, Some(site.name.clone())))
    }
}

/// Completes a handshake. The client has one of `places`, until it keeps the edge waiting for [`PATIENCE`].
pub(super) async fn complete(
    greeting: StartHandshake<Wire>,
    config: Arc<ServerConfig>,
    places: &Semaphore,
) -> io::Result<TlsStream<Wire>> {
    let place = places.acquire().await.map_err(io::Error::other)?;
    let mut finishing = greeting.into_stream(config);
    let finished = timeout(PATIENCE, &mut finishing).await;
    drop(place);
    match finished {
        Ok(finished) => finished,
        Err(_elapsed) => finishing.await,
    }
}

/// How a handshake has ended that was successful.
fn ending(stream: &TlsStream<Wire>) -> Ending {
    match stream.get_ref().1.handshake_kind() {
        Some(rustls::HandshakeKind::Resumed) => Ending::Resumed,
        _ => Ending::Full,
    }
}

fn failed(error: io::Error) -> Ending {
    debug!(%error, "TLS handshake failed");
    match error.kind() {
        io::ErrorKind::InvalidData => Ending::Failed,
        _ => Ending::Gone,
    }
}
