//! A client for other replicas, with reused connections and limited responses.
//!
//! Returns every response unchanged; the caller interprets it.
//!
//! # Invariants
//! - Only `[peers]` and joins resolve names, so that a link between two replicas can be cut.
//! - The error of a failed request says whether the replica may have received it.
//! - No other replica answers in place of the named one, even if it has taken over its address.
//! - A handshake or a response that is late for its caller still leaves an open connection. So
//!   calls succeed again however short their timeout is, if it fits one round trip.
//! - A large message gets the time that its size needs, while the replica answers small ones.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, Uri};
use meridian_config::shared::Peers as Addresses;
use meridian_config::units::{Address, NodeName};
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_client::client::{self, ApiClient, Connection, read_body};
use meridian_control_client::distance::{estimate_transfer, read_length};
use meridian_control_node::identity::Identity;
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::problem::ErrorCode;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::net::links::Links;

/// Max idle connections per replica.
const MAX_IDLE: usize = 32;

/// How long the handshakes or a small response body may take, and how long a call continues after
/// its caller has given up.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// Max calls that continue after their callers have given up; further ones end with their callers.
const MAX_LATE_CALLS: usize = 64;

/// Longer than any caller waits.
const MAX_CALL_TIME: Duration = Duration::from_hours(24);

/// The timeout of a probe, and the time between two.
const PROBE_TIME: Duration = Duration::from_secs(1);
const MAX_PROBE_SIZE: usize = 4 << 10;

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
    idle_timeout: Duration,
    pool: Arc<Pool>,
    late_calls: Mutex<JoinSet<()>>,
    pub links: Links,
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
    #[error("{name} did not answer within {limit:.0?}")]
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
        Self {
            addresses: Mutex::new(addresses),
            identity,
            idle_timeout,
            pool: Arc::new(Pool::with_limits(Retry::Never, MAX_IDLE, idle_timeout)),
            late_calls: Mutex::default(),
            links: Links::default(),
        }
    }

    /// A client for other `addresses` of the same replicas, which share its links.
    #[must_use]
    pub fn with_addresses(&self, addresses: Addresses) -> Self {
        let client = Self::new(addresses, self.identity.clone(), self.idle_timeout);
        Self { links: self.links.clone(), ..client }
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

    /// Sends `request` to `name`. The response body is limited to `max_size` bytes. The replica may
    /// take `limit`, to which the distance and the size are added. Dropping the future closes the
    /// connection.
    pub async fn call(
        &self,
        name: &NodeName,
        request: Request<Bytes>,
        max_size: usize,
        limit: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let transfer_time = estimate_transfer(request.body().len());
        let limit = self.add_distance(name, limit) + transfer_time;
        let call = Call { name, max_size, is_round_trip: transfer_time.is_zero() };
        self.send_watched(call, request, sleep(limit)).await
    }

    /// Like [`Self::call`], until `expiry`, for a request whose handler may wait for others.
    pub async fn call_until(
        &self,
        name: &NodeName,
        request: Request<Bytes>,
        max_size: usize,
        expiry: impl Future<Output = ()>,
    ) -> Result<Response<Bytes>, CallError> {
        self.send_watched(Call { name, max_size, is_round_trip: false }, request, expiry).await
    }

    /// TCP, TLS and the request take a round trip each.
    fn add_distance(&self, name: &NodeName, limit: Duration) -> Duration {
        limit + self.links.find_round_trip(name) * 3
    }

    /// A frozen process and a link that drops packets swallow a large request too. It would stop
    /// all deadlines for its whole time, so small requests check on the replica before and during it.
    async fn send_watched(
        &self,
        call: Call<'_>,
        request: Request<Bytes>,
        expiry: impl Future<Output = ()>,
    ) -> Result<Response<Bytes>, CallError> {
        let name = call.name;
        let size = request.body().len();
        if estimate_transfer(size).is_zero() {
            return self.send(call, request, expiry).await;
        }
        if !self.links.has_answered(name) && !self.probe(name).await {
            return Err(CallError::TimedOut { name: name.clone(), sent: false, limit: PROBE_TIME });
        }
        let _transfer = self.links.begin_transfer(size);
        let expiry = async {
            tokio::select! {
                biased;
                () = expiry => {}
                () = self.wait_for_silence(name) => {}
            }
        };
        self.send(call, request, expiry).await
    }

    async fn wait_for_silence(&self, name: &NodeName) {
        #[cfg(feature = "simulation")]
        if crate::fault_injection::is_active(crate::fault_injection::InjectedFault::SizeIgnored) {
            return sleep(PROBE_TIME).await;
        }
        sleep(PROBE_TIME).await;
        // One probe may be stuck behind the large request.
        while self.probe(name).await || self.probe(name).await {
            sleep(PROBE_TIME).await;
        }
    }

    /// Whether `name` responds, with any status.
    async fn probe(&self, name: &NodeName) -> bool {
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = Uri::from_static("/healthz");
        let call = Call { name, max_size: MAX_PROBE_SIZE, is_round_trip: true };
        Box::pin(self.send(call, request, sleep(self.add_distance(name, PROBE_TIME)))).await.is_ok()
    }

    async fn send(
        &self,
        call: Call<'_>,
        mut request: Request<Bytes>,
        expiry: impl Future<Output = ()>,
    ) -> Result<Response<Bytes>, CallError> {
        let name = call.name;
        let address =
            self.address(name).ok_or_else(|| CallError::NoAddress { name: name.clone() })?;
        if let Ok(recipient) = HeaderValue::from_str(name.as_str()) {
            request.headers_mut().insert(RECIPIENT, recipient);
        }
        let started_at = sys::now();
        let mut result = self.exchange(call, &address, request, expiry).await;
        if result.as_ref().is_ok_and(|response| response.headers().contains_key(RECIPIENT)) {
            self.pool.remove(name.as_str()); // its other connections lead there too
            let source = io::Error::other("another replica answers there");
            result = Err(client::CallError::Connect(source));
        }
        self.links.record_result(name, result.is_ok());
        result.map_err(|error| {
            let name = name.clone();
            match error {
                client::CallError::Connect(source) => CallError::Connect { name, address, source },
                client::CallError::Broken { sent, source } => {
                    CallError::ConnectionLost { name, sent, source }
                }
                client::CallError::TimedOut { sent } => {
                    let limit = sys::now().saturating_duration_since(started_at);
                    CallError::TimedOut { name, sent, limit }
                }
                client::CallError::TooLarge { limit } => CallError::TooLarge { name, limit },
            }
        })
    }

    async fn exchange(
        &self,
        call: Call<'_>,
        address: &Address,
        request: Request<Bytes>,
        expiry: impl Future<Output = ()>,
    ) -> Result<Response<Bytes>, client::CallError> {
        let Call { name, max_size, is_round_trip } = call;
        let mut expiry = pin!(expiry);
        let mut connection = self.take_connection(name, address, &mut expiry).await?;
        let links = self.links.clone();
        let peer = name.clone();
        let mut sending = Box::pin(async move {
            let sent_at = sys::now();
            let response = connection.send(request, sent_at + MAX_CALL_TIME).await?;
            if is_round_trip {
                links.record_round_trip(&peer, sys::now().saturating_duration_since(sent_at));
            }
            Ok((connection, response))
        });
        let (connection, response) = tokio::select! {
            biased;
            sent = &mut sending => sent?,
            () = expiry => {
                self.finish_later(name, async move {
                    let (connection, response) = sending.await?;
                    read_body(response, max_size, sys::now() + STEP_TIMEOUT).await?;
                    Ok(connection)
                });
                return Err(client::CallError::TimedOut { sent: true });
            }
        };
        let _transfer = self.links.begin_transfer(read_length(response.body()));
        let response = read_body(response, max_size, sys::now() + STEP_TIMEOUT).await?;
        self.pool.put(name.as_str(), connection);
        Ok(response)
    }

    async fn take_connection(
        &self,
        name: &NodeName,
        address: &Address,
        expiry: impl Future<Output = ()>,
    ) -> Result<Connection, client::CallError> {
        let connect = || {
            let client =
                ApiClient::with_identity(address.as_str(), &self.identity, NodeRole::Control);
            Box::pin(async move { client.connect(sys::now() + STEP_TIMEOUT).await })
        };
        if let Some(connection) = self.pool.take(name.as_str()) {
            // A purge that finds a heartbeat on the only connection would pay for the handshakes.
            if self.links.is_distant(name) && !self.pool.has_idle(name.as_str()) {
                self.finish_later(name, connect());
            }
            return Ok(connection);
        }
        let mut connecting = connect();
        tokio::select! {
            biased;
            connected = &mut connecting => connected,
            () = expiry => {
                self.finish_later(name, connecting);
                Err(client::CallError::TimedOut { sent: false })
            }
        }
    }

    /// Keeps the connection that `work` ends with.
    fn finish_later(
        &self,
        name: &NodeName,
        work: impl Future<Output = Result<Connection, client::CallError>> + Send + 'static,
    ) {
        let mut calls = self.late_calls.lock();
        while calls.try_join_next().is_some() {}
        if calls.len() >= MAX_LATE_CALLS {
            return;
        }
        let pool = Arc::clone(&self.pool);
        let name = name.clone();
        calls.spawn(async move {
            if let Ok(Ok(connection)) = timeout(STEP_TIMEOUT, work).await {
                pool.put(name.as_str(), connection);
            }
        });
    }
}

#[derive(Clone, Copy)]
struct Call<'c> {
    name: &'c NodeName,
    max_size: usize,
    /// Whether its time measures the distance.
    is_round_trip: bool,
}
