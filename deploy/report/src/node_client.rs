//! Sends requests to nodes over pooled connections: a new connection per request would cost an edge
//! more than the response does.
//!
//! # Invariants
//! - A request that may have side effects is sent once, on a connection of its own.
//! - At most one idle connection is kept for each listener.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HeaderValue, USER_AGENT};
use http::{HeaderName, Request, Response, StatusCode};
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_client::client::request::{BuilderExt, CONSISTENCY};
use meridian_control_client::client::{ApiClient, CallError, ClusterCa};
use meridian_control_node::generated_token::read_named_token;
use meridian_control_node::sys;
use meridian_control_node::tokens::format_bearer;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::base_url::BaseUrl;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::cluster::{Cluster, Role};

/// Max entries in `ReadTokens::challengers`, and in `NodeClient::generated`.
const MAX_CHALLENGERS: usize = 1_024;

/// Max size of a response with the state of a node. Enough for a registry of thousands of edges.
const MAX_STATE_SIZE: usize = 16 << 20;

/// The `User-Agent`, which appears in the logs of nodes.
const AGENT: HeaderValue =
    HeaderValue::from_static(concat!("meridian-console/", env!("CARGO_PKG_VERSION")));

/// Marks requests that nodes exclude from their statistics: see
/// [`meridian_control_wire::uncounted`].
pub const UNCOUNTED: HeaderName =
    HeaderName::from_static(meridian_control_wire::uncounted::UNCOUNTED);

/// The consistency level of a read.
#[derive(Debug, Clone, Copy)]
pub enum ReadConsistency<'t> {
    /// The node's local state, without consulting other replicas.
    Local,
    /// The state that the replicas agree on, read with this token.
    Consistent(Option<&'t str>),
}

/// Sends requests to nodes.
#[derive(Debug)]
pub struct NodeClient {
    /// Idle connections by URL.
    pool: Pool,
    /// The cluster's CA, required for `https` URLs.
    ca: Option<ClusterCa>,
    read_tokens: Mutex<ReadTokens>,
    /// The tokens that nodes on this machine have generated, by URL.
    generated: Mutex<BTreeMap<String, HeaderValue>>,
}

/// Tokens for reads.
#[derive(Debug, Default)]
struct ReadTokens {
    for_replicas: Option<HeaderValue>,
    for_edges: Option<HeaderValue>,
    /// The URLs that have responded with 401. Only these get a token.
    challengers: BTreeSet<String>,
}

impl ReadTokens {
    fn find(&self, role: Role, url: &str) -> Option<HeaderValue> {
        let token = if role == Role::Edge { &self.for_edges } else { &self.for_replicas };
        token.clone().filter(|_| self.challengers.contains(url))
    }
}

/// Why a node gave no usable response.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("{0}")]
    Url(String),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the response status was {0}")]
    Status(StatusCode),
    #[error("cannot read the response: {0}")]
    Unreadable(#[from] serde_json::Error),
}

impl NodeClient {
    pub fn new(ca: Option<ClusterCa>) -> Self {
        Self {
            pool: Pool::new(Retry::SafeMethods),
            ca,
            read_tokens: Mutex::default(),
            generated: Mutex::default(),
        }
    }

    /// Uses the tokens of `cluster` from now on.
    pub fn set_read_tokens(&self, cluster: &Cluster) {
        let mut tokens = self.read_tokens.lock();
        tokens.for_replicas = cluster.token.as_deref().and_then(format_bearer);
        tokens.for_edges = cluster.read_token.as_deref().and_then(format_bearer);
        if tokens.challengers.len() > MAX_CHALLENGERS {
            tokens.challengers.clear();
        }
    }

    /// Like [`Self::send`], for a read from an admin API. Adds a token if the node requires one.
    pub async fn send_read(
        &self,
        role: Role,
        url: &str,
        mut request: Request<Bytes>,
        max_size: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, NodeError> {
        let mut token = self.read_tokens.lock().find(role, url);
        if token.is_none() {
            let response = self.send_to_api(role, url, request.clone(), max_size, timeout).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                let mut tokens = self.read_tokens.lock();
                tokens.challengers.insert(url.to_owned());
                token = tokens.find(role, url);
            }
            if token.is_none() {
                return Ok(response);
            }
        }
        request.headers_mut().extend(token.map(|token| (AUTHORIZATION, token)));
        self.send_to_api(role, url, request, max_size, timeout).await
    }

    /// Like [`Self::send`], for an admin API. Uses the token that the node has generated, if it
    /// rejects the request's own and this account can read the other.
    pub async fn send_to_api(
        &self,
        role: Role,
        url: &str,
        mut request: Request<Bytes>,
        max_size: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, NodeError> {
        let known = self.generated.lock().get(url).cloned();
        request.headers_mut().extend(known.map(|token| (AUTHORIZATION, token)));
        let response = self.send(role, url, request.clone(), max_size, timeout).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return Ok(response);
        }
        self.generated.lock().remove(url);
        let base: BaseUrl = url.parse().map_err(NodeError::Url)?;
        let token = read_named_token(base.authority(), response.headers());
        let Some(token) = token.as_deref().and_then(format_bearer) else { return Ok(response) };
        if self.generated.lock().len() < MAX_CHALLENGERS {
            self.generated.lock().insert(url.to_owned(), token.clone());
        }
        request.headers_mut().insert(AUTHORIZATION, token);
        self.send(role, url, request, max_size, timeout).await
    }

    /// Sends `request` to the listener at `url`, and reads a response of at most `max_size` bytes.
    pub async fn send(
        &self,
        role: Role,
        url: &str,
        mut request: Request<Bytes>,
        max_size: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, NodeError> {
        request.headers_mut().insert(USER_AGENT, AGENT);
        if role == Role::Control {
            request.headers_mut().insert(UNCOUNTED, HeaderValue::from_static("yes"));
        }
        let client = self.build_client(role, url)?;
        Ok(self.pool.call(url, &client, request, max_size, sys::now() + timeout).await?)
    }

    /// `GET target` as JSON.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        role: Role,
        url: &str,
        target: &str,
        consistency: ReadConsistency<'_>,
        timeout: Duration,
    ) -> Result<T, NodeError> {
        let request = Request::get(target).header(ACCEPT, "application/json");
        let request = match consistency {
            ReadConsistency::Local => request.header(CONSISTENCY, "local"),
            ReadConsistency::Consistent(token) => request.bearer_auth(token),
        };
        let request =
            request.body(Bytes::new()).map_err(|error| NodeError::Url(error.to_string()))?;
        let response = self.send_read(role, url, request, MAX_STATE_SIZE, timeout).await?;
        if !response.status().is_success() {
            return Err(NodeError::Status(response.status()));
        }
        Ok(serde_json::from_slice(response.body())?)
    }

    /// Whether a listener accepts connections.
    pub async fn is_reachable(&self, role: Role, url: &str, timeout: Duration) -> bool {
        let Ok(client) = self.build_client(role, url) else { return false };
        client.connect(sys::now() + timeout).await.is_ok()
    }

    fn build_client(&self, role: Role, url: &str) -> Result<ApiClient, NodeError> {
        let base: BaseUrl = url.parse().map_err(NodeError::Url)?;
        let port = base.port().unwrap_or(if base.is_https() { 443 } else { 80 });
        let address = format!("{}:{port}", base.host());
        if !base.is_https() {
            return Ok(ApiClient::plain(&address));
        }
        let missing_ca = || NodeError::Url(format!("{url}: https needs MERIDIAN_AUTHORITY"));
        let ca = self.ca.clone().ok_or_else(missing_ca)?;
        let role = match role {
            Role::Front => NodeRole::Front,
            Role::Control => NodeRole::Control,
            Role::Origin => NodeRole::Origin,
            Role::Edge => NodeRole::Edge,
        };
        Ok(ApiClient::with_ca(&address, ca, role.server_name()))
    }
}
