//! A connection to a control replica: for calls one after the other, or for one endless stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{self, ACCEPT, AUTHORIZATION};
use http::{HeaderName, HeaderValue, Request, Response, StatusCode};
use hyper::body::Incoming;
use meridian_config::units::{Address, NodeName};
use meridian_control_client::client::request::BuilderExt;
use meridian_control_client::client::{self, ApiClient, Connection, read_body};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::REPLICA_NAME;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::WireError;
use meridian_control_wire::secret::Secret;
use tokio::sync::watch;

/// Timeout of one call to a replica, including the connect.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Max size of a response body.
const MAX_RESPONSE_SIZE: usize = 64 * 1024;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// A control replica: its name, its address from `[peers]`, and the certificate that this edge
/// presents to it.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) certificate: Identity,
    /// The names of the edge's other replicas.
    others: Arc<[NodeName]>,
}

/// The control replicas, which may change while the edge runs.
#[derive(Clone)]
pub(crate) struct ReplicaList {
    pub(crate) addresses: watch::Sender<Vec<(NodeName, Address)>>,
    pub(crate) certificate: Identity,
}

impl ReplicaList {
    pub(crate) fn load(&self) -> Arc<[Replica]> {
        let addresses = self.addresses.borrow();
        let names = || addresses.iter().map(|(name, _)| name);
        let replica = |(name, address): &(NodeName, Address)| Replica {
            name: name.to_string(),
            address: address.to_string(),
            certificate: self.certificate.clone(),
            others: names().filter(|other| *other != name).cloned().collect(),
        };
        addresses.iter().map(replica).collect()
    }
}

/// Why a call to a replica failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReplicaError {
    #[error("no answer within {CALL_TIMEOUT:?}")]
    Timeout,
    #[error("cannot connect: {0}")]
    Connect(#[from] std::io::Error),
    #[error("HTTP error: {0}")]
    Http(#[from] hyper::Error),
    #[error("status {status}: {body}")]
    Rejected { status: StatusCode, body: String },
    #[error("invalid answer: {0}")]
    InvalidResponse(String),
    #[error("invalid stream: {0}")]
    Stream(#[from] WireError),
    #[error("the stream ended")]
    Ended,
    #[error("the stream was silent for {0:?}")]
    IdleTimeout(Duration),
    #[error("the stream has been behind other replicas for {0:?}")]
    Lagging(Duration),
}

impl ReplicaError {
    /// Whether the replica rejected this edge's identity. A follower may only be lagging: the
    /// leader decides.
    pub(crate) fn is_identity_rejected(&self) -> bool {
        let denials = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND];
        matches!(self, Self::Rejected { status, .. } if denials.contains(status))
    }
}

impl From<client::CallError> for ReplicaError {
    fn from(error: client::CallError) -> Self {
        match error {
            client::CallError::Connect(source) => Self::Connect(source),
            client::CallError::Broken { source, .. } => Self::Http(source),
            client::CallError::TimedOut { .. } => Self::Timeout,
            error => Self::InvalidResponse(error.to_string()),
        }
    }
}

/// The ID and secret that the control plane assigned at registration. Valid at every replica.
pub(crate) struct EdgeCredentials {
    /// The edge's ID in API paths.
    pub(crate) id: String,
    pub(crate) secret: HeaderValue,
    /// The max heartbeat interval that the replicas accept.
    pub(crate) heartbeat_interval: Duration,
    /// The name of the replica that accepted the registration.
    pub(crate) replica: String,
}

/// The value of `Authorization` for `secret`.
pub(crate) fn bearer_header(secret: &Secret) -> Result<HeaderValue, header::InvalidHeaderValue> {
    let mut value = HeaderValue::from_str(&format!("Bearer {}", secret.expose()))?;
    value.set_sensitive(true);
    Ok(value)
}

pub(crate) fn body_excerpt(body: &[u8]) -> String {
    String::from_utf8_lossy(body.get(..body.len().min(512)).unwrap_or_default()).into_owned()
}

/// One connection to a replica.
pub(crate) struct ReplicaConnection {
    connection: Connection,
    others: Arc<[NodeName]>,
    /// Whether another of the edge's replicas has answered, which has taken over the address. Its
    /// answers are valid, but the intended replica hears nothing until the edge connects again.
    /// An unknown name proves nothing, because an edge may call its replicas what it likes.
    pub(crate) is_misdirected: bool,
}

/// Deadline of a call that starts now.
fn call_deadline() -> Instant {
    sys::now() + CALL_TIMEOUT
}

impl ReplicaConnection {
    pub(crate) async fn open(replica: &Replica) -> Result<Self, ReplicaError> {
        let Replica { address, certificate, others, .. } = replica;
        let client = ApiClient::with_identity(address, certificate, NodeRole::Control);
        let connection = client.connect(call_deadline()).await?;
        Ok(Self { connection, others: Arc::clone(others), is_misdirected: false })
    }

    /// Sends GET for `path`, and reads the complete response.
    pub(crate) async fn get(
        &mut self,
        path: &str,
        secret: &HeaderValue,
    ) -> Result<Response<Bytes>, ReplicaError> {
        let request = Request::get(path).header(AUTHORIZATION, secret).body(Bytes::new());
        let request = request.map_err(|_invalid| ReplicaError::InvalidResponse(path.to_owned()))?;
        Ok(self.connection.call(request, MAX_RESPONSE_SIZE, call_deadline()).await?)
    }

    /// Sends `body` with POST and reads the complete response.
    pub(crate) async fn post(
        &mut self,
        path: &str,
        secret: &HeaderValue,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ReplicaError> {
        let request = Request::post(path).header(AUTHORIZATION, secret).json_body(body);
        self.send_request(
            request.map_err(|_invalid| ReplicaError::InvalidResponse(path.to_owned()))?,
        )
        .await
    }

    /// Sends DELETE for `path`, with an optional body, and reads the complete response.
    pub(crate) async fn delete(
        &mut self,
        path: &str,
        secret: &HeaderValue,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), ReplicaError> {
        let request = Request::delete(path).header(AUTHORIZATION, secret).body(body);
        self.send_request(
            request.map_err(|_invalid| ReplicaError::InvalidResponse(path.to_owned()))?,
        )
        .await
    }

    pub(crate) async fn send_request(
        &mut self,
        request: Request<Bytes>,
    ) -> Result<(StatusCode, Bytes), ReplicaError> {
        let response = self.connection.call(request, MAX_RESPONSE_SIZE, call_deadline()).await?;
        if let Some(name) = response.headers().get(REPLICA_NAME) {
            self.is_misdirected = self.others.iter().any(|other| name == other.as_str());
        }
        Ok((response.status(), response.into_body()))
    }

    /// Requests the stream after `cursor` and returns its response, whose body is endless.
    pub(crate) async fn open_stream(
        &mut self,
        path: &str,
        secret: &HeaderValue,
        cursor: Option<&Cursor>,
    ) -> Result<Incoming, ReplicaError> {
        let request = Request::get(path)
            .header(AUTHORIZATION, secret)
            .header(ACCEPT, "text/event-stream")
            .optional_header(LAST_EVENT_ID, cursor.map(Cursor::as_str))
            .body(Bytes::new())
            .map_err(|_invalid| ReplicaError::InvalidResponse(path.to_owned()))?;
        let response = self.connection.send(request, call_deadline()).await?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(response.into_body());
        }
        let body = match read_body(response, MAX_RESPONSE_SIZE, call_deadline()).await {
            Ok(response) => body_excerpt(response.body()),
            Err(client::CallError::TimedOut { .. }) => return Err(ReplicaError::Timeout),
            Err(_unreadable) => String::new(),
        };
        Err(ReplicaError::Rejected { status, body })
    }
}
