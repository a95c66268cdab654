//! Requests to nodes, on connections that are kept: a new one for each would cost an edge more than the answer.
//!
//! # Invariants
//! - A request that may have changed something is sent once, on a connection of its own.
//! - At most one idle connection is kept for each listener.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HeaderValue, USER_AGENT};
use http::{HeaderName, Request, Response, StatusCode};
use meridian_control_node::client::pool::{Pool, Retry};
use meridian_control_node::client::request::{BuilderExt, CONSISTENCY};
use meridian_control_node::client::{ApiClient, CallError, ClusterCa};
use meridian_control_node::sys;
use meridian_control_node::tokens::format_bearer;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::base_url::BaseUrl;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::cluster::{Cluster, Role};

/// Max URLs that are remembered to require a token.
const MAX_CHALLENGERS: usize = 1_024;

/// The largest answer with the state of a node: a register of thousands of edges.
const LARGEST_STATE: usize = 16 << 20;

/// The name in the logs of nodes.
const AGENT: HeaderValue =
    HeaderValue::from_static(concat!("meridian-console/", env!("CARGO_PKG_VERSION")));

/// Marks requests that no node counts: see [`meridian_control_wire::uncounted`].
pub(crate) const UNCOUNTED: HeaderName =
    HeaderName::from_static(meridian_control_wire::uncounted::UNCOUNTED);

/// Which state a read wants.
#[derive(Debug, Clone, Copy)]
pub(crate) enum State<'t> {
    /// What the node itself has, whatever the others say.
    Own,
    /// What all replicas agree on, with this token.
    Agreed(Option<&'t str>),
}

/// Sends requests.
#[derive(Debug)]
pub(crate) struct Calls {
    /// By URL.
    pool: Pool,
    /// What `https` URLs of nodes need.
    trusted: Option<ClusterCa>,
    read_tokens: Mutex<ReadTokens>,
}

/// For nodes with `require_read_token`.
#[derive(Debug, Default)]
struct ReadTokens {
    of_replicas: Option<HeaderValue>,
    of_edges: Option<HeaderValue>,
    /// The URLs that have answered 401. Only these get a token.
    challengers: BTreeSet<String>,
}

impl ReadTokens {
    fn find(&self, role: Role, url: &str) -> Option<HeaderValue> {
        let token = if role == Role::Edge { &self.of_edges } else { &self.of_replicas };
        token.clone().filter(|_| self.challengers.contains(url))
    }
}

/// Why there is no answer that can be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Url(String),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the response status was {0}")]
    Status(StatusCode),
    #[error("cannot read the response: {0}")]
    Unreadable(#[from] serde_json::Error),
}

impl Calls {
    pub(crate) fn new(trusted: Option<ClusterCa>) -> Self {
        Self { pool: Pool::new(Retry::SafeMethods), trusted, read_tokens: Mutex::default() }
    }

    /// Uses the tokens of `cluster` from now on.
    pub(crate) fn set_read_tokens(&self, cluster: &Cluster) {
        let mut tokens = self.read_tokens.lock();
        tokens.of_replicas = cluster.token.as_deref().and_then(format_bearer);
        tokens.of_edges = cluster.read_token.as_deref().and_then(format_bearer);
        if tokens.challengers.len() > MAX_CHALLENGERS {
            tokens.challengers.clear();
        }
    }

    /// Like [`Self::send`] for a read at an API, with a token if the node requires one.
    pub(crate) async fn read(
        &self,
        role: Role,
        url: &str,
        mut request: Request<Bytes>,
        most: usize,
        patience: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        let mut token = self.read_tokens.lock().find(role, url);
        if token.is_none() {
            let answer = self.send(role, url, request.clone(), most, patience).await?;
            if answer.status() == StatusCode::UNAUTHORIZED {
                let mut tokens = self.read_tokens.lock();
                tokens.challengers.insert(url.to_owned());
                token = tokens.find(role, url);
            }
            if token.is_none() {
                return Ok(answer);
            }
        }
        request.headers_mut().extend(token.map(|token| (AUTHORIZATION, token)));
        self.send(role, url, request, most, patience).await
    }

    /// Sends `request` to the listener at `url`, and reads an answer of at most `most` bytes.
    pub(crate) async fn send(
        &self,
        role: Role,
        url: &str,
        mut request: Request<Bytes>,
        most: usize,
        patience: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        request.headers_mut().insert(USER_AGENT, AGENT);
        if role == Role::Control {
            request.headers_mut().insert(UNCOUNTED, HeaderValue::from_static("yes"));
        }
        let client = self.build_client(role, url)?;
        Ok(self.pool.call(url, &client, request, most, sys::now() + patience).await?)
    }

    /// `GET target` as JSON.
    pub(crate) async fn get<T: DeserializeOwned>(
        &self,
        role: Role,
        url: &str,
        target: &str,
        state: State<'_>,
        patience: Duration,
    ) -> Result<T, Failure> {
        let request = Request::get(target).header(ACCEPT, "application/json");
        let request = match state {
            State::Own => request.header(CONSISTENCY, "local"),
            State::Agreed(token) => request.bearer_auth(token),
        };
        let request =
            request.body(Bytes::new()).map_err(|error| Failure::Url(error.to_string()))?;
        let answer = self.read(role, url, request, LARGEST_STATE, patience).await?;
        if !answer.status().is_success() {
            return Err(Failure::Status(answer.status()));
        }
        Ok(serde_json::from_slice(answer.body())?)
    }

    /// Whether a listener accepts connections.
    pub(crate) async fn is_open(&self, role: Role, url: &str, patience: Duration) -> bool {
        let Ok(client) = self.build_client(role, url) else { return false };
        client.connect(sys::now() + patience).await.is_ok()
    }

    fn build_client(&self, role: Role, url: &str) -> Result<ApiClient, Failure> {
        let base: BaseUrl = url.parse().map_err(Failure::Url)?;
        let port = base.port().unwrap_or(if base.is_https() { 443 } else { 80 });
        let address = format!("{}:{port}", base.host());
        if !base.is_https() {
            return Ok(ApiClient::plain(&address));
        }
        let rule = || Failure::Url(format!("{url}: https needs MERIDIAN_AUTHORITY"));
        let trusted = self.trusted.clone().ok_or_else(rule)?;
        let role = match role {
            Role::Front => NodeRole::Front,
            Role::Control => NodeRole::Control,
            Role::Origin => NodeRole::Origin,
            Role::Edge => NodeRole::Edge,
        };
        Ok(ApiClient::with_ca(&address, trusted, role.server_name()))
    }
}
