//! A connection to a control replica: for calls one after the other, or for one endless stream.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{self, ACCEPT, AUTHORIZATION};
use http::{HeaderName, HeaderValue, Request, StatusCode};
use hyper::body::Incoming;
use meridian_config::units::{Address, NodeName};
use meridian_control_node::client::request::BuilderExt;
use meridian_control_node::client::{self, ApiClient, Connection, read_body};
use meridian_control_node::identity::Identity as OwnCertificate;
use meridian_control_node::sys;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::WireError;
use meridian_control_wire::secret::Secret;
use tokio::sync::watch;

/// Limit of one call to a replica, including the connection.
pub(crate) const CALL: Duration = Duration::from_secs(2);
/// The largest answer that the edge reads.
const MAX_ANSWER: usize = 64 * 1024;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// A control replica: its name, its address from the name table, and what this edge shows it.
pub(crate) struct Replica {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) certificate: OwnCertificate,
}

/// The control replicas, which may change while the edge runs.
#[derive(Clone)]
pub(crate) struct ReplicaList {
    pub(crate) addresses: watch::Sender<Vec<(NodeName, Address)>>,
    pub(crate) certificate: OwnCertificate,
}

impl ReplicaList {
    pub(crate) fn load(&self) -> Arc<[Replica]> {
        let replica = |(name, address): &(NodeName, Address)| Replica {
            name: name.to_string(),
            address: address.to_string(),
            certificate: self.certificate.clone(),
        };
        self.addresses.borrow().iter().map(replica).collect()
    }
}

/// Why a call to a replica failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("no answer within {CALL:?}")]
    Timeout,
    #[error("cannot connect: {0}")]
    Connect(#[from] std::io::Error),
    #[error("HTTP error: {0}")]
    Exchange(#[from] hyper::Error),
    #[error("status {status}: {body}")]
    Refused { status: StatusCode, body: String },
    #[error("invalid answer: {0}")]
    Unreadable(String),
    #[error("invalid stream: {0}")]
    Stream(#[from] WireError),
    #[error("the stream ended")]
    Ended,
    #[error("the stream was silent for {0:?}")]
    Silent(Duration),
    #[error("the stream has been behind other replicas for {0:?}")]
    Behind(Duration),
}

impl CallError {
    /// Whether the replica may not know this edge. A follower may only be behind: the leader
    /// decides.
    pub(crate) fn doubts_identity(&self) -> bool {
        let denials = [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN, StatusCode::NOT_FOUND];
        matches!(self, Self::Refused { status, .. } if denials.contains(status))
    }
}

impl From<client::CallError> for CallError {
    fn from(error: client::CallError) -> Self {
        match error {
            client::CallError::Connect(source) => Self::Connect(source),
            client::CallError::Broken { source, .. } => Self::Exchange(source),
            client::CallError::Overdue { .. } => Self::Timeout,
            error => Self::Unreadable(error.to_string()),
        }
    }
}

/// What the control plane assigned to this edge. Valid at every replica.
pub(crate) struct Identity {
    /// Its id in paths.
    pub(crate) id: String,
    pub(crate) secret: HeaderValue,
    /// The longest interval between heartbeats that the replicas accept.
    pub(crate) beat: Duration,
}

/// The value of `Authorization` for `secret`.
pub(crate) fn bearer(secret: &Secret) -> Result<HeaderValue, header::InvalidHeaderValue> {
    let mut value = HeaderValue::from_str(&format!("Bearer {}", secret.expose()))?;
    value.set_sensitive(true);
    Ok(value)
}

pub(crate) fn lossy(body: &[u8]) -> String {
    String::from_utf8_lossy(body.get(..body.len().min(512)).unwrap_or_default()).into_owned()
}

/// One connection to a replica.
pub(crate) struct ReplicaConnection(Connection);

/// Deadline of a call that starts now.
fn deadline() -> Instant {
    sys::now() + CALL
}

impl ReplicaConnection {
    pub(crate) async fn open(replica: &Replica) -> Result<Self, CallError> {
        let Replica { address, certificate, .. } = replica;
        let client = ApiClient::with_identity(address, certificate, NodeRole::Control);
        Ok(Self(client.connect(deadline()).await?))
    }

    /// Sends `body` with POST and reads the whole answer.
    pub(crate) async fn call(
        &mut self,
        path: &str,
        secret: &HeaderValue,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), CallError> {
        let request = Request::post(path).header(AUTHORIZATION, secret).json_body(body);
        self.exchange(request.map_err(|_invalid| CallError::Unreadable(path.to_owned()))?).await
    }

    /// Sends DELETE for `path`, with an optional body, and reads the whole answer.
    pub(crate) async fn delete(
        &mut self,
        path: &str,
        secret: &HeaderValue,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), CallError> {
        let request = Request::delete(path).header(AUTHORIZATION, secret).body(body);
        self.exchange(request.map_err(|_invalid| CallError::Unreadable(path.to_owned()))?).await
    }

    async fn exchange(
        &mut self,
        request: Request<Bytes>,
    ) -> Result<(StatusCode, Bytes), CallError> {
        let response = self.0.call(request, MAX_ANSWER, deadline()).await?;
        Ok((response.status(), response.into_body()))
    }

    /// Requests the stream after `cursor` and returns its response, whose body is endless.
    pub(crate) async fn stream(
        &mut self,
        path: &str,
        secret: &HeaderValue,
        cursor: Option<&Cursor>,
    ) -> Result<Incoming, CallError> {
        let request = Request::get(path)
            .header(AUTHORIZATION, secret)
            .header(ACCEPT, "text/event-stream")
            .optional_header(LAST_EVENT_ID, cursor.map(Cursor::as_str))
            .body(Bytes::new())
            .map_err(|_invalid| CallError::Unreadable(path.to_owned()))?;
        let response = self.0.send(request, deadline()).await?;
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(response.into_body());
        }
        let body = match read_body(response, MAX_ANSWER, deadline()).await {
            Ok(response) => lossy(response.body()),
            Err(client::CallError::Overdue { .. }) => return Err(CallError::Timeout),
            Err(_unreadable) => String::new(),
        };
        Err(CallError::Refused { status, body })
    }
}
