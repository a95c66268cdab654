//! A client for other replicas, with reused connections and limited responses.
//!
//! Returns every response unchanged; the caller interprets it.
//!
//! # Invariants
//! - Only `[peers]` and joins resolve names, so that a link between two replicas can be cut.
//! - The error of a failed request says whether the replica may have received it.
//! - No other replica answers in place of the named one, even if it has taken over its address.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use meridian_config::shared::Peers as Addresses;
use meridian_config::units::{Address, NodeName};
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_client::client::{self, ApiClient};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::problem::ErrorCode;
use parking_lot::Mutex;

/// Max idle connections per replica.
const MAX_IDLE: usize = 32;

/// The replica that a request is for. Another one repeats it in its refusal.
pub(crate) const RECIPIENT: HeaderName = HeaderName::from_static("meridian-to-replica");

/// Checks that a request with these `headers` is for the replica `own`.
///
/// # Errors
/// If it names another one. The 421 also ends its connection.
pub fn check_recipient(headers: &HeaderMap, own: &NodeName) -> Result<(), ApiError> {
    let Some(other) = headers.get(RECIPIENT).filter(|name| *name != own.as_str()) else {
        return Ok(());
    };
    let error = ApiError::new(ErrorCode::Misdirected, format!("this is the replica {own}"));
    Err(error.with_header(RECIPIENT, other.clone()))
}

/// The client for all other replicas.
#[derive(Debug)]
pub struct ReplicaClient {
    addresses: Mutex<Addresses>,
    /// The TLS identity of this replica.
    identity: Identity,
    pool: Pool,
}

/// Why a request to a replica failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{name} has no address in [peers]")]
    NoAddress { name: NodeName },
    #[error("cannot connect to {name} at {address}: {source}")]
    Connect { name: NodeName, address: Address, source: io::Error },
    #[error("the connection to {name} broke: {source}")]
    ConnectionLost { name: NodeName, sent: bool, source: hyper::Error },
    #[error("{name} did not answer within {limit:?}")]
    TimedOut { name: NodeName, sent: bool, limit: Duration },
    #[error("the answer of {name} is larger than {limit} bytes")]
    TooLarge { name: NodeName, limit: usize },
}

impl CallError {
    /// Whether the replica may have received the request.
    pub fn was_sent(&self) -> bool {
        match self {
            Self::NoAddress { .. } | Self::Connect { .. } => false,
            Self::ConnectionLost { sent, .. } | Self::TimedOut { sent, .. } => *sent,
            Self::TooLarge { .. } => true,
        }
    }
}

impl ReplicaClient {
    /// Creates a client for the replicas in `addresses`. Reuses connections that were idle for less
    /// than `idle_timeout`.
    pub fn new(addresses: Addresses, identity: Identity, idle_timeout: Duration) -> Self {
        let pool = Pool::with_limits(Retry::Never, MAX_IDLE, idle_timeout);
        Self { addresses: Mutex::new(addresses), identity, pool }
    }

    /// Whether `name` has an address.
    pub(crate) fn has_address(&self, name: &NodeName) -> bool {
        self.addresses.lock().contains_key(name)
    }

    pub fn address(&self, name: &NodeName) -> Option<Address> {
        self.addresses.lock().get(name).cloned()
    }

    /// Adds or replaces the addresses of replicas that have joined.
    pub fn add_addresses(&self, addresses: Addresses) {
        self.addresses.lock().extend(addresses);
    }

    /// Sends `request` to `name`. The response body is limited to `max_size` bytes, the time to
    /// `limit`. Dropping the future closes the connection.
    pub async fn call(
        &self,
        name: &NodeName,
        mut request: Request<Bytes>,
        max_size: usize,
        limit: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let address =
            self.address(name).ok_or_else(|| CallError::NoAddress { name: name.clone() })?;
        let client = ApiClient::with_identity(address.as_str(), &self.identity, NodeRole::Control);
        if let Ok(recipient) = HeaderValue::from_str(name.as_str()) {
            request.headers_mut().insert(RECIPIENT, recipient);
        }
        let result =
            self.pool.call(name.as_str(), &client, request, max_size, sys::now() + limit).await;
        if result.as_ref().is_ok_and(|response| response.headers().contains_key(RECIPIENT)) {
            self.pool.remove(name.as_str()); // its other connections lead there too
            let source = io::Error::other("another replica answers there");
            return Err(CallError::Connect { name: name.clone(), address, source });
        }
        result.map_err(|error| {
            let name = name.clone();
            match error {
                client::CallError::Connect(source) => CallError::Connect { name, address, source },
                client::CallError::Broken { sent, source } => {
                    CallError::ConnectionLost { name, sent, source }
                }
                client::CallError::TimedOut { sent } => {
                    // The link may be down, so the other idle connections would time out too.
                    self.pool.remove(name.as_str());
                    CallError::TimedOut { name, sent, limit }
                }
                client::CallError::TooLarge { limit } => CallError::TooLarge { name, limit },
            }
        })
    }
}
