//! A small HTTP/1.1 client: sequential requests on one connection, limited in time and size.
//!
//! # Invariants
//! - A call ends by its deadline, and no response is larger than the caller allows.
//! - Errors tell whether the request may have been sent; if not, it can be repeated.
//! - Dropping a [`Connection`] closes it. After an error or a cancelled call it is unusable.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use http::header::{HOST, HeaderValue};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use meridian_control_tls::config::for_origins;
use meridian_control_tls::connect::Connector;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use rustls::ClientConfig;
use tokio::task::JoinSet;
use tokio::time::timeout_at;

use crate::boxed::BoxFuture;
use crate::identity::Identity;
use crate::stream::Stream;
use crate::sys;

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    host: Option<HeaderValue>,
    sender: SendRequest<Full<Bytes>>,
    /// Drives the connection; ends with it.
    _driver: JoinSet<()>,
}

/// The authority of a cluster, as programs without a certificate trust it.
#[derive(Debug, Clone)]
pub struct Trusted(Arc<ClientConfig>);

impl Trusted {
    /// Reads the certificate of the authority.
    ///
    /// # Errors
    /// If the file cannot be used.
    pub fn read(authority: &Path) -> Result<Self, TlsError> {
        Ok(Self(Arc::new(for_origins(roots::file(authority)?, None, false)?)))
    }
}

/// Why there is no usable response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// There is no connection.
    #[error("cannot connect: {0}")]
    Connect(#[source] io::Error),
    /// The connection broke.
    #[error("the connection broke: {source}")]
    Broken {
        /// Whether the request may have been sent.
        sent: bool,
        /// The error of hyper.
        source: hyper::Error,
    },
    /// The deadline passed.
    #[error("response timed out")]
    Overdue {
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
            Self::Broken { sent, .. } | Self::Overdue { sent } => *sent,
            Self::TooLarge { .. } => true,
        }
    }
}

async fn connect_until(address: &str, deadline: Instant) -> io::Result<sys::TcpStream> {
    sys::connect_within(address, deadline.saturating_duration_since(sys::now())).await
}

impl Connection {
    /// Connects to `address`, which is `host:port`, in clear text.
    ///
    /// # Errors
    /// If there is no connection by `deadline`.
    pub async fn open(address: &str, deadline: Instant) -> Result<Self, CallError> {
        Self::open_to(&Identity::default(), NodeRole::Control, address, deadline).await
    }

    /// Connects to the node with this role at `address`, which is `host:port`, as `identity` demands.
    ///
    /// # Errors
    /// If there is no such connection by `deadline`.
    pub async fn open_to(
        identity: &Identity,
        role: NodeRole,
        address: &str,
        deadline: Instant,
    ) -> Result<Self, CallError> {
        let connecting = identity.connect_by(address, role, || connect_until(address, deadline));
        Self::over(Box::pin(connecting), address, identity, deadline).await
    }

    /// Connects to the node with this role at `address`, as a program that has no certificate.
    ///
    /// # Errors
    /// If there is no such connection by `deadline`.
    pub async fn open_as_program(
        trusted: &Trusted,
        role: NodeRole,
        address: &str,
        deadline: Instant,
    ) -> Result<Self, CallError> {
        let connecting = async {
            let stream = Stream::Clear(connect_until(address, deadline).await?);
            stream.secure(Arc::clone(&trusted.0), role.server_name()).await
        };
        Self::over(Box::pin(connecting), address, &Identity::default(), deadline).await
    }

    /// Connects to any server at `address`, which is `host:port`, over TLS. `connector` says what it has to prove.
    ///
    /// # Errors
    /// If there is no such connection by `deadline`.
    pub async fn open_to_server(
        connector: &Connector,
        address: &str,
        deadline: Instant,
    ) -> Result<Self, CallError> {
        let connecting = async {
            let secured = connector.connect_http1(connect_until(address, deadline).await?).await;
            secured.map(Stream::from).map_err(io::Error::other)
        };
        Self::over(Box::pin(connecting), address, &Identity::default(), deadline).await
    }

    /// Boxed, so that hyper's client is compiled once, and not in each crate that calls an API.
    fn over<'a>(
        connecting: BoxFuture<'a, io::Result<Stream>>,
        address: &'a str,
        identity: &'a Identity,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Self, CallError>> {
        Box::pin(async move {
            let opening = async {
                let stream = connecting.await.map_err(CallError::Connect)?;
                let is_clear = matches!(stream, Stream::Clear(_));
                let broken = |source| CallError::Broken { sent: false, source };
                let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(broken)?;
                Ok((sender, connection, is_clear))
            };
            let (sender, connection, is_clear) = timeout_at(deadline.into(), opening)
                .await
                .unwrap_or(Err(CallError::Overdue { sent: false }))?;
            let mut driver = JoinSet::new();
            let (identity, remote) = (identity.clone(), address.to_owned());
            driver.spawn(async move {
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "connection to another process broke");
                }
                if is_clear {
                    identity.forget(&remote);
                }
            });
            Ok(Self { host: HeaderValue::from_str(address).ok(), sender, _driver: driver })
        })
    }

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
        Box::pin(async move {
            let (head, body) = self.send(request, deadline).await?.into_parts();
            let body = Limited::new(body, limit).collect();
            match timeout_at(deadline.into(), body).await {
                Ok(Ok(body)) => Ok(Response::from_parts(head, body.to_bytes())),
                Ok(Err(error)) => Err(match error.downcast::<hyper::Error>() {
                    Ok(source) => CallError::Broken { sent: true, source: *source },
                    Err(_too_long) => CallError::TooLarge { limit },
                }),
                Err(_elapsed) => Err(CallError::Overdue { sent: true }),
            }
        })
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
        if let Some(host) = &self.host {
            request.headers_mut().entry(HOST).or_insert_with(|| host.clone());
        }
        match timeout_at(deadline.into(), self.sender.ready()).await {
            Ok(Ok(())) => {}
            Ok(Err(source)) => return Err(CallError::Broken { sent: false, source }),
            Err(_elapsed) => return Err(CallError::Overdue { sent: false }),
        }
        let response = self.sender.send_request(request.map(Full::new));
        match timeout_at(deadline.into(), response).await {
            Ok(Ok(response)) => Ok(response),
            // hyper reports a cancelled request if it has not begun to write it.
            Ok(Err(source)) => Err(CallError::Broken { sent: !source.is_canceled(), source }),
            Err(_elapsed) => Err(CallError::Overdue { sent: true }),
        }
    }

    /// Whether another request can be tried on it.
    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }
}
