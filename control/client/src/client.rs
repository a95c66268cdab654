//! The API client of the commands, the console and all nodes: HTTP/1.1 requests, limited in time and size.
//!
//! - [`ApiClient`] how to reach one server · [`Connection`] sequential requests to it · [`pool`] connection reuse
//! - [`request`] tokens and JSON bodies · [`error_body`] problem documents
//!
//! # Invariants
//! - A call ends by its deadline, plus the time that large bodies need. No response is larger than
//!   the caller allows.
//! - Errors tell whether the request may have been sent; if not, it can be repeated.
//! - Dropping a [`Connection`] closes it. After an error or a cancelled call it is unusable.
//! - A connection that may lead to another server gets no further request.

pub mod error_body;
pub mod pool;
pub mod request;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::header::{HOST, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_node::identity::Identity;
use meridian_control_node::stream::{BufferedSocket, Stream};
use meridian_control_node::sys;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::distance::{BodyError, collect_body, estimate_transfer};

/// An HTTP client for one server: its `host:port`, and how it is authenticated.
#[derive(Debug, Clone)]
pub struct ApiClient {
    address: String,
    security: Security,
}

#[derive(Debug, Clone)]
enum Security {
    Plain,
    Node(Identity, NodeRole),
    ClusterCa(ClusterCa, ServerName<'static>),
    Connector(Connector),
}

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    address: String,
    opened_at: Instant,
    /// The server has answered 421: it is another node (RFC 9110 §15.5.20).
    is_misdirected: bool,
    sender: SendRequest<Full<Bytes>>,
    /// The task that drives the connection. Aborted on drop.
    _driver: JoinSet<()>,
}

/// The trusted CAs of a client without a certificate: usually the cluster's CA.
#[derive(Debug, Clone)]
pub struct ClusterCa(Arc<ClientConfig>);

impl ClusterCa {
    /// Reads the CA certificate.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub fn read(authority: &Path) -> Result<Self, TlsError> {
        Self::read_or_system(Some(authority))
    }

    /// Reads the CAs in `file`, or those of the system. Blocks.
    ///
    /// # Errors
    /// If there is no usable CA.
    pub fn read_or_system(file: Option<&Path>) -> Result<Self, TlsError> {
        let roots = file.map_or_else(roots::system_roots, roots::from_file)?;
        Ok(Self(Arc::new(for_origins(roots, None, false)?)))
    }

    /// A connector that accepts only nodes with this role.
    ///
    /// # Errors
    /// Like [`Connector::new`].
    pub fn build_connector(&self, role: NodeRole) -> Result<Connector, TlsError> {
        Connector::new(ClientConfig::clone(&self.0), role.name())
    }
}

/// Why there is no usable response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The connection could not be opened.
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    /// The connection broke.
    #[error("the connection broke: {source}")]
    Broken {
        /// Whether the request may have been sent.
        sent: bool,
        /// The hyper error.
        source: hyper::Error,
    },
    /// The deadline passed.
    #[error("response timed out")]
    TimedOut {
        /// Whether the request may have been sent.
        sent: bool,
    },
    /// The response is too large.
    #[error("the response is larger than {limit} bytes")]
    TooLarge {
        /// The caller's limit.
        limit: usize,
    },
}

impl CallError {
    /// Whether the request may have been sent.
    pub fn was_sent(&self) -> bool {
        match self {
            Self::Connect(_) => false,
            Self::Broken { sent, .. } | Self::TimedOut { sent } => *sent,
            Self::TooLarge { .. } => true,
        }
    }
}

impl ApiClient {
    /// Creates a client without TLS.
    pub fn plain(address: &str) -> Self {
        Self { address: address.to_owned(), security: Security::Plain }
    }

    /// Creates a client for calls from this node to a node with `role`. Uses mutual TLS if
    /// `identity` has a certificate.
    pub fn with_identity(address: &str, identity: &Identity, role: NodeRole) -> Self {
        Self { address: address.to_owned(), security: Security::Node(identity.clone(), role) }
    }

    /// Creates a TLS client without a client certificate. The server needs a certificate for
    /// `name`, issued by a CA in `ca`.
    pub fn with_ca(address: &str, ca: ClusterCa, name: ServerName<'static>) -> Self {
        Self { address: address.to_owned(), security: Security::ClusterCa(ca, name) }
    }

    /// Creates a TLS client that uses `connector`, whose handshake errors suggest a fix.
    pub fn with_connector(address: &str, connector: Connector) -> Self {
        Self { address: address.to_owned(), security: Security::Connector(connector) }
    }

    /// [`Connection::call`] on a new connection, which is closed afterwards.
    ///
    /// # Errors
    /// If there is no response by `deadline`, or it is too large.
    pub async fn call(
        &self,
        request: Request<Bytes>,
        max_size: usize,
        deadline: Instant,
    ) -> Result<Response<Bytes>, CallError> {
        self.connect(deadline).await?.call(request, max_size, deadline).await
    }

    /// Opens a connection. Boxed, so that hyper's client is compiled once, and not in each crate that calls an API.
    ///
    /// # Errors
    /// If there is no connection by `deadline`.
    pub fn connect(&self, deadline: Instant) -> BoxFuture<'_, Result<Connection, CallError>> {
        Box::pin(async move {
            let connected = timeout_at(deadline.into(), self.open_connection(deadline)).await;
            connected.unwrap_or(Err(CallError::TimedOut { sent: false }))
        })
    }

    async fn open_connection(&self, deadline: Instant) -> Result<Connection, CallError> {
        let stream = self.open_stream(deadline).await.map_err(CallError::Connect)?;
        // A peer that used plaintext may have a certificate after a restart, so the fallback
        // expires with the connection.
        let downgraded = match (&self.security, &stream) {
            (Security::Node(identity, _), Stream::Plain(_)) => Some(identity.clone()),
            _ => None,
        };
        let broken = |source| CallError::Broken { sent: false, source };
        let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(broken)?;
        let address = self.address.clone();
        let mut driver = JoinSet::new();
        driver.spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "connection to another process broke");
            }
            if let Some(identity) = downgraded {
                identity.expire_plaintext(&address);
            }
        });
        Ok(Connection {
            address: self.address.clone(),
            opened_at: sys::now(),
            is_misdirected: false,
            sender,
            _driver: driver,
        })
    }

    async fn open_stream(&self, deadline: Instant) -> io::Result<Stream> {
        let address = self.address.as_str();
        let dial = || sys::connect_within(address, deadline.saturating_duration_since(sys::now()));
        match &self.security {
            Security::Plain => dial().await.map(Stream::Plain),
            Security::Node(identity, role) => identity.connect_with(address, *role, dial).await,
            Security::ClusterCa(ClusterCa(config), name) => {
                Stream::Plain(dial().await?).connect_tls(Arc::clone(config), name.clone()).await
            }
            Security::Connector(connector) => {
                let stream = connector.connect_http1(BufferedSocket::from(dial().await?)).await;
                stream.map(Stream::from).map_err(io::Error::other)
            }
        }
    }
}

impl Connection {
    /// Sends `request`, whose target is a path with an optional query, and reads the response with
    /// a body of at most `limit` bytes.
    ///
    /// # Errors
    /// If there is no such response by `deadline`.
    pub fn call(
        &mut self,
        request: Request<Bytes>,
        limit: usize,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Response<Bytes>, CallError>> {
        let deadline = deadline + estimate_transfer(request.body().len());
        Box::pin(
            async move { read_body(self.send(request, deadline).await?, limit, deadline).await },
        )
    }

    /// Sends `request` and reads the head of the response; the caller must limit the body. Adds
    /// `Host` with the address, unless the request has one.
    ///
    /// # Errors
    /// If there is no head by `deadline`.
    pub async fn send(
        &mut self,
        mut request: Request<Bytes>,
        deadline: Instant,
    ) -> Result<Response<Incoming>, CallError> {
        if self.is_wrong_server() {
            return Err(CallError::Connect(io::Error::other("the server has another address now")));
        }
        if let Ok(host) = HeaderValue::from_str(&self.address) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        match timeout_at(deadline.into(), self.sender.ready()).await {
            Ok(Ok(())) => {}
            Ok(Err(source)) => return Err(CallError::Broken { sent: false, source }),
            Err(_elapsed) => return Err(CallError::TimedOut { sent: false }),
        }
        let response = self.sender.send_request(request.map(Full::new));
        match timeout_at(deadline.into(), response).await {
            Ok(Ok(response)) => {
                self.is_misdirected = response.status() == StatusCode::MISDIRECTED_REQUEST;
                Ok(response)
            }
            // hyper reports a cancelled request if it has not begun to write it.
            Ok(Err(source)) => Err(CallError::Broken { sent: !source.is_canceled(), source }),
            Err(_elapsed) => Err(CallError::TimedOut { sent: true }),
        }
    }

    /// Whether the connection can take another request.
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed() && !self.is_wrong_server()
    }

    fn is_wrong_server(&self) -> bool {
        self.is_misdirected || sys::find_move(&self.address).is_some_and(|at| self.opened_at < at)
    }
}

/// Reads the body of a response from [`Connection::send`].
///
/// # Errors
/// If it is not complete by `deadline`, or has more than `limit` bytes.
pub async fn read_body(
    response: Response<Incoming>,
    limit: usize,
    deadline: Instant,
) -> Result<Response<Bytes>, CallError> {
    let (head, body) = response.into_parts();
    match collect_body(body, limit, deadline).await {
        Ok(body) => Ok(Response::from_parts(head, body)),
        Err(BodyError::Broken(source)) => Err(CallError::Broken { sent: true, source }),
        Err(BodyError::TooLarge) => Err(CallError::TooLarge { limit }),
        Err(BodyError::TimedOut) => Err(CallError::TimedOut { sent: true }),
    }
}
