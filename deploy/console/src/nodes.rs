//! `/v1/nodes/NAME/PATH`: hands requests on to nodes, with the token that no browser gets.
//!
//! # Invariants
//! - Only the methods and paths of the table are handed on: those that the pages use. `*` is one step of a path,
//!   `**` one or more.
//! - Bodies, answers and waits have limits.
//! - Callers without the key get what the nodes tell everyone: the token is not used for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONTENT_TYPE, ETAG, HeaderMap, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER,
};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::sys;
use meridian_control_node::tokens::format_bearer;
use meridian_control_wire::EdgeView;
use meridian_control_wire::uncounted::UncountedMark;
use parking_lot::RwLock;

use crate::access::{Caller, no_key};
use crate::calls::{Calls, Failure, State, UNCOUNTED};
use crate::cluster::{Cluster, Node, Role};

/// What is handed on.
const ROWS: &[(Role, &str, &[&str])] = &[
    (
        Role::Control,
        "GET",
        &[
            "/v1/status",
            "/v1/edges",
            "/v1/regions",
            "/v1/purges",
            "/v1/purges/*",
            "/v1/config",
            "/v1/config/**",
            "/v1/conflicts",
            "/v1/pacelc",
            "/v1/steer",
            "/v1/sites/*/history",
            "/v1/sites/*/diff",
        ],
    ),
    (
        Role::Control,
        "POST",
        &["/v1/purges", "/v1/conflicts/**", "/v1/sites/*/rollback", "/v1/sites/*/rollout/*"],
    ),
    (Role::Control, "PUT", &["/v1/regions/*/intent", "/v1/config/**"]),
    (
        Role::Edge,
        "GET",
        &["/v1/status", "/v1/store", "/v1/explain", "/v1/origins/*/breaker", "/metrics"],
    ),
    (Role::Edge, "PUT", &["/v1/origins/*/breaker"]),
    (Role::Origin, "GET", &["/v1/faults", "/v1/requests", "/v1/releases"]),
    (Role::Origin, "PUT", &["/v1/faults"]),
];

/// Fields of a request that are handed on.
const ASKED: [HeaderName; 5] = [
    CONTENT_TYPE,
    IF_MATCH,
    IF_NONE_MATCH,
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("consistency"),
];

/// Fields of an answer that are handed on.
const ANSWERED: [HeaderName; 4] =
    [CONTENT_TYPE, ETAG, RETRY_AFTER, HeaderName::from_static("meridian-consistency")];

/// The largest answer that is handed on. A page of registers may exceed 4 MiB.
const LARGEST: usize = 8 << 20;

/// Time limit for an answer: a purge may wait for edges.
const PATIENCE: Duration = Duration::from_secs(15);

/// Time limit for the mark of an edge.
const MARKED_WITHIN: Duration = Duration::from_secs(1);

/// What is known of the nodes now.
#[derive(Debug, Clone, Default)]
pub(crate) struct Known {
    pub(crate) cluster: Arc<Cluster>,
    /// The control replica to ask.
    pub(crate) leader: Option<String>,
    /// What the control plane says of the edges, by name.
    pub(crate) edges: Arc<BTreeMap<String, EdgeView>>,
}

/// What a node has answered like to a client.
pub(crate) struct Visited {
    pub(crate) answer: Result<http::Response<Bytes>, Failure>,
    /// To the last byte.
    pub(crate) took: Duration,
    /// The figures of the edge have it, too: it is of an earlier version.
    pub(crate) is_counted: bool,
}

/// The nodes, and the way to them.
#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) calls: Arc<Calls>,
    known: RwLock<Known>,
}

impl Nodes {
    pub(crate) fn new(calls: Arc<Calls>) -> Self {
        Self { calls, known: RwLock::default() }
    }

    /// Replaces what is known.
    pub(crate) fn know(&self, known: Known) {
        *self.known.write() = known;
    }

    /// What is known.
    pub(crate) fn known(&self) -> Known {
        self.known.read().clone()
    }

    /// The cluster.
    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.known().cluster
    }

    /// The node with this name; `control` is the replica that leads, or else the first one.
    pub(crate) fn named(&self, name: &str) -> Option<Node> {
        let Known { cluster, leader, .. } = self.known();
        let exactly = |name: &str| cluster.nodes.iter().find(|node| node.name == name);
        let led = || leader.as_deref().and_then(exactly);
        let first = || cluster.nodes.iter().find(|node| node.role == Role::Control);
        match name {
            "control" => led().or_else(first).cloned(),
            name => exactly(name).cloned(),
        }
    }

    /// Asks a node as a client does, for an answer of at most `largest` bytes. Edges leave it out of all figures.
    pub(crate) async fn visit(
        &self,
        node: &Node,
        mut request: Request<Bytes>,
        largest: usize,
        patience: Duration,
    ) -> Visited {
        let mark = match &node.api {
            Some(api) if node.role == Role::Edge => self.mark(api).await,
            _ => None,
        };
        let is_counted = node.role == Role::Edge && mark.is_none();
        if let Some(mark) = mark {
            request.headers_mut().insert(UNCOUNTED, mark);
        }
        let began = sys::now();
        let answer = self.calls.send(node.role, &node.url, request, largest, patience).await;
        Visited { answer, took: sys::now().saturating_duration_since(began), is_counted }
    }

    /// What keeps a request out of the figures of the edge with this API, until it starts again.
    async fn mark(&self, api: &str) -> Option<HeaderValue> {
        let (role, path) = (Role::Edge, "/v1/uncounted");
        let told = self.calls.get::<UncountedMark>(role, api, path, State::Own, MARKED_WITHIN);
        HeaderValue::try_from(told.await.ok()?.mark).ok()
    }

    /// Sends a request to the API of a node, with the token that it needs.
    pub(crate) async fn send(
        &self,
        node: &Node,
        mut request: Request<Bytes>,
        patience: Duration,
    ) -> Result<http::Response<Bytes>, Problem> {
        if let (Role::Edge, Some(url), true) = (node.role, &node.api, request.method().is_safe()) {
            let answer = self.calls.read(node.role, url, request, LARGEST, patience).await;
            return answer.map_err(|failure| unanswered(&node.name, &failure));
        }
        let cluster = self.cluster();
        let mut token = token_for(&cluster, node.role, request.method());
        if node.role == Role::Edge && token.is_none() {
            // Released setups switch breakers with one token for all nodes. A 401 has changed nothing.
            let response = self.send_bare(node, request.clone(), patience).await?;
            if response.status() != StatusCode::UNAUTHORIZED {
                return Ok(response);
            }
            token = cluster.token.as_deref();
        }
        if let Some(token) = token.and_then(format_bearer) {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        self.send_bare(node, request, patience).await
    }

    /// The same without the token.
    async fn send_bare(
        &self,
        node: &Node,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Result<http::Response<Bytes>, Problem> {
        let Some(url) = &node.api else {
            let detail = format!("{} is not a node of the cluster: it has no API", node.name);
            return Err(Problem::new(Code::Conflict, detail));
        };
        let answer = self.calls.send(node.role, url, request, LARGEST, patience).await;
        answer.map_err(|failure| unanswered(&node.name, &failure))
    }

    /// Answers a request for `/v1/nodes/` and `rest`, which is a name and a path.
    pub(crate) async fn hand_on(
        &self,
        rest: &str,
        head: &Parts,
        body: Bytes,
        caller: Caller,
    ) -> Result<ApiResponse, Problem> {
        let (name, _) = rest.split_once('/').unwrap_or((rest, ""));
        let path = rest.get(name.len()..).unwrap_or_default();
        let unknown = || Problem::new(Code::NotFound, format!("no node {name}"));
        let node = self.named(name).ok_or_else(unknown)?;
        if !is_handed_on(node.role, &head.method, path) {
            let detail = format!(
                "{} {path} of {name} is not proxied: send the request to the node itself",
                head.method
            );
            return Err(Problem::new(Code::NotFound, detail));
        }
        let target = match head.uri.query() {
            Some(query) => format!("{path}?{query}"),
            None => path.to_owned(),
        };
        let request = Request::builder().method(&head.method).uri(target).body(body);
        let mut request =
            request.map_err(|error| Problem::new(Code::BadRequest, error.to_string()))?;
        copy(&ASKED, &head.headers, request.headers_mut());
        let told = match caller {
            Caller::Changes => self.send(&node, request, PATIENCE).await?,
            Caller::Reads => self.send_bare(&node, request, PATIENCE).await?,
        };
        if caller == Caller::Reads && told.status() == StatusCode::UNAUTHORIZED {
            return Err(no_key("reading this requires the current console key"));
        }
        let (told, body) = told.into_parts();
        let mut answer = ApiResponse::new(Body::from(body));
        *answer.status_mut() = told.status;
        copy(&ANSWERED, &told.headers, answer.headers_mut());
        Ok(answer)
    }
}

/// The token for a request to a node. Edges tell everyone how they are, and say themselves where they are: they get
/// none that could do more than they need.
fn token_for<'c>(cluster: &'c Cluster, role: Role, method: &Method) -> Option<&'c str> {
    match role {
        Role::Edge if method.is_safe() => None,
        Role::Edge => cluster.edge_token.as_deref(),
        Role::Front | Role::Control | Role::Origin => cluster.token.as_deref(),
    }
}

/// Why a node gave no answer.
pub(crate) fn unanswered(name: &str, failure: &Failure) -> Problem {
    Problem::new(Code::Unreachable, format!("{name} does not answer: {failure}"))
}

fn copy(names: &[HeaderName], from: &HeaderMap, to: &mut HeaderMap) {
    for name in names {
        for value in from.get_all(name) {
            to.append(name, value.clone());
        }
    }
}

fn is_handed_on(role: Role, method: &Method, path: &str) -> bool {
    let method = if *method == Method::HEAD { "GET" } else { method.as_str() };
    let rows = ROWS.iter().filter(|(of, with, _)| *of == role && *with == method);
    rows.flat_map(|(_, _, paths)| *paths).any(|pattern| matches(pattern, path))
}

/// Whether a path has the form of `pattern`.
fn matches(pattern: &str, path: &str) -> bool {
    let (mut steps, mut wanted) = (path.split('/'), pattern.split('/'));
    loop {
        match (wanted.next(), steps.next()) {
            (None, None) => return true,
            (Some("**"), Some(step)) => {
                return std::iter::once(step)
                    .chain(steps)
                    .all(|step| !matches!(step, "" | "." | ".."));
            }
            (Some("*"), Some(step)) if !matches!(step, "" | "." | "..") => {}
            (Some(want), Some(step)) if want == step => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;

    use super::{is_handed_on, token_for};
    use crate::cluster::{Cluster, Role};

    #[test]
    fn edges_get_only_their_own_token_and_only_for_changes() {
        let secret = |text: &str| Some(text.to_owned());
        let (token, edge_token) = (secret("all"), secret("edges"));
        let cluster = Cluster { token, edge_token, ..Cluster::default() };
        let rows = [
            (Role::Control, Method::GET, Some("all")),
            (Role::Edge, Method::GET, None),
            (Role::Edge, Method::PUT, Some("edges")),
        ];
        for (role, method, want) in rows {
            assert_eq!(token_for(&cluster, role, &method), want, "{role:?} {method}");
        }
    }

    #[test]
    fn hands_on_only_what_the_pages_use() {
        let rows = [
            (Role::Control, Method::GET, "/v1/purges", true),
            (Role::Control, Method::HEAD, "/v1/purges/1-a", true),
            (Role::Control, Method::GET, "/v1/purges/1/2", false),
            (Role::Control, Method::GET, "/v1/purges/", false),
            (Role::Control, Method::PUT, "/v1/config/site/shop", true),
            (Role::Control, Method::PUT, "/v1/config/../admin/members", false),
            (Role::Control, Method::PUT, "/v1/regions/fra/intent", true),
            (Role::Control, Method::POST, "/v1/admin/members", false),
            (Role::Control, Method::DELETE, "/v1/edges/fra-1", false),
            (Role::Control, Method::POST, "/v1/edges", false),
            (Role::Edge, Method::PUT, "/v1/origins/origin-1/breaker", true),
            (Role::Edge, Method::PUT, "/v1/stored", false),
            (Role::Edge, Method::GET, "/v1/faults", false),
            (Role::Origin, Method::PUT, "/v1/faults", true),
            (Role::Front, Method::GET, "/metrics", false),
        ];
        for (role, method, path, want) in rows {
            assert_eq!(is_handed_on(role, &method, path), want, "{role:?} {method} {path}");
        }
    }
}
