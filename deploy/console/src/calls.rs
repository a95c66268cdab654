//! Requests to nodes, on connections that are kept: a new one for each would cost an edge more than the answer.
//!
//! # Invariants
//! - A request that may have changed something is sent once, on a connection of its own.
//! - At most [`MAX_KEPT`] idle connections are kept, one for each listener.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, HeaderValue, USER_AGENT};
use http::{HeaderName, Method, Request, Response, StatusCode};
use meridian_control_node::client::{CallError, Connection, Trusted};
use meridian_control_node::sys;
use meridian_control_node::tokens::bearer_of;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::base_url::BaseUrl;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use crate::cluster::{Cluster, Role};

/// Idle connections.
const MAX_KEPT: usize = 1_024;

/// The largest answer with the state of a node: a register of thousands of edges.
const LARGEST_STATE: usize = 16 << 20;

/// The name in the logs of nodes.
const AGENT: HeaderValue =
    HeaderValue::from_static(concat!("meridian-console/", env!("CARGO_PKG_VERSION")));

/// Marks requests that no node counts: see [`meridian_control_wire::uncounted`].
pub(crate) const UNCOUNTED: HeaderName =
    HeaderName::from_static(meridian_control_wire::uncounted::UNCOUNTED);

/// The consistency of a read.
const CONSISTENCY: HeaderName = HeaderName::from_static("consistency");

/// Which state a read wants.
#[derive(Debug, Clone, Copy)]
pub(crate) enum State<'t> {
    /// What the node itself has, whatever the others say.
    Own,
    /// What all replicas agree on, with this token.
    Agreed(Option<&'t str>),
}

/// Sends requests.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    /// By URL.
    kept: Mutex<BTreeMap<String, Connection>>,
    /// What `https` URLs of nodes need.
    trusted: Option<Trusted>,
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
    pub(crate) fn new(trusted: Option<Trusted>) -> Self {
        Self { kept: Mutex::default(), trusted, read_tokens: Mutex::default() }
    }

    /// Uses the tokens of `cluster` from now on.
    pub(crate) fn set_read_tokens(&self, cluster: &Cluster) {
        let mut tokens = self.read_tokens.lock();
        tokens.of_replicas = cluster.token.as_deref().and_then(bearer_of);
        tokens.of_edges = cluster.read_token.as_deref().and_then(bearer_of);
        if tokens.challengers.len() > MAX_KEPT {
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
        let deadline = sys::now() + patience;
        request.headers_mut().insert(USER_AGENT, AGENT);
        if role == Role::Control {
            request.headers_mut().insert(UNCOUNTED, HeaderValue::from_static("yes"));
        }
        let is_repeatable = matches!(*request.method(), Method::GET | Method::HEAD);
        if is_repeatable && let Some(mut kept) = self.take(url) {
            match kept.call(request.clone(), most, deadline).await {
                Ok(answer) => {
                    self.keep(url, kept);
                    return Ok(answer);
                }
                Err(CallError::Broken { .. }) => {} // closed meanwhile: once more on a new one
                Err(error) => return Err(error.into()),
            }
        }
        let mut connection = self.open(role, url, deadline).await?;
        let answer = connection.call(request, most, deadline).await?;
        self.keep(url, connection);
        Ok(answer)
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
            State::Agreed(None) => request,
            State::Agreed(Some(token)) => request.header(AUTHORIZATION, format!("Bearer {token}")),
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
        self.open(role, url, sys::now() + patience).await.is_ok()
    }

    async fn open(&self, role: Role, url: &str, deadline: Instant) -> Result<Connection, Failure> {
        let base: BaseUrl = url.parse().map_err(Failure::Url)?;
        let port = base.port().unwrap_or(if base.is_https() { 443 } else { 80 });
        let address = format!("{}:{port}", base.host());
        if !base.is_https() {
            return Ok(Connection::open(&address, deadline).await?);
        }
        let rule = || Failure::Url(format!("{url}: https needs MERIDIAN_AUTHORITY"));
        let trusted = self.trusted.as_ref().ok_or_else(rule)?;
        let role = match role {
            Role::Front => NodeRole::Front,
            Role::Control => NodeRole::Control,
            Role::Origin => NodeRole::Origin,
            Role::Edge => NodeRole::Edge,
        };
        Ok(Connection::open_as_program(trusted, role, &address, deadline).await?)
    }

    fn take(&self, url: &str) -> Option<Connection> {
        let mut kept = self.kept.lock();
        kept.remove(url).filter(Connection::is_open)
    }

    fn keep(&self, url: &str, connection: Connection) {
        let mut kept = self.kept.lock();
        if kept.len() < MAX_KEPT && connection.is_open() {
            kept.insert(url.to_owned(), connection);
        } else {
            kept.retain(|_, connection| connection.is_open()); // those of nodes that are gone
        }
    }
}
