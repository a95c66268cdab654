//! `/v1/nodes/NAME/PATH`: proxies requests to nodes, and adds the token, which no browser receives.
//!
//! # Invariants
//! - Only the methods and paths that the pages use are proxied. In the table, `*` matches one path
//!   segment, and `**` one or more.
//! - Request size, response size and time are limited.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{
    CONTENT_TYPE, ETAG, HeaderMap, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER, USER_AGENT,
};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::sys;
use meridian_control_wire::uncounted::{UNCOUNTED, UncountedMark};
use meridian_report::client::error::ClientError;
use meridian_report::client::{AGENT, Client};
use meridian_report::cluster::{Cluster, Node, Role};
use meridian_report::edges::Edge;
use meridian_report::watch::Topology;
use parking_lot::RwLock;

/// The allowed methods and paths, by role.
const PROXIED_ROUTES: &[(Role, &str, &[&str])] = &[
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
    (Role::Control, "POST", &["/v1/purges", "/v1/conflicts/**", "/v1/sites/*/rollout/*"]),
    (Role::Control, "PUT", &["/v1/regions/*/intent", "/v1/edges/*/intent", "/v1/config/**"]),
    (
        Role::Edge,
        "GET",
        &["/v1/status", "/v1/store", "/v1/explain", "/v1/origins/*/breaker", "/metrics"],
    ),
    (Role::Edge, "PUT", &["/v1/origins/*/breaker"]),
    (Role::Origin, "GET", &["/v1/faults", "/v1/requests", "/v1/releases"]),
    (Role::Origin, "PUT", &["/v1/faults"]),
];

/// Request headers that are forwarded.
const REQUEST_HEADERS: [HeaderName; 5] = [
    CONTENT_TYPE,
    IF_MATCH,
    IF_NONE_MATCH,
    HeaderName::from_static("idempotency-key"),
    HeaderName::from_static("consistency"),
];

/// Response headers that are forwarded.
const RESPONSE_HEADERS: [HeaderName; 4] =
    [CONTENT_TYPE, ETAG, RETRY_AFTER, HeaderName::from_static("meridian-consistency")];

/// Timeout of a proxied request: a purge may wait for edges.
const PROXY_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout of other calls to replicas, and to edges.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(10);
const EDGE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for fetching an edge's value for the `UNCOUNTED` header.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a request to a node's client listener.
pub(crate) struct ClientFetch {
    pub(crate) response: Result<http::Response<Bytes>, ClientError>,
    /// Time to the last byte.
    pub(crate) elapsed: Duration,
}

/// The nodes of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Nodes {
    topology: RwLock<Topology>,
}

impl Nodes {
    pub(crate) fn set_topology(&self, topology: Topology) {
        *self.topology.write() = topology;
    }

    pub(crate) fn topology(&self) -> Topology {
        self.topology.read().clone()
    }

    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.topology().cluster
    }

    /// The node with this name; `control` means the leader, or else the first replica.
    pub(crate) fn find(&self, name: &str) -> Option<Node> {
        let Topology { cluster, leader, .. } = self.topology();
        let by_name = |name: &str| cluster.nodes.iter().find(|node| node.name == name);
        let find_leader = || leader.as_deref().and_then(by_name);
        let first = || cluster.list_nodes(Role::Control).next();
        match name {
            "control" => find_leader().or_else(first).cloned(),
            name => by_name(name).cloned(),
        }
    }

    /// A client for the leader, with the cluster's token.
    pub(crate) fn connect_control(&self) -> Result<Client, Problem> {
        let unknown = || Problem::new(Code::NotReady, "the cluster is not known yet");
        let node = self.find("control").ok_or_else(unknown)?;
        self.cluster().connect(&node, Scope::Operate, CONTROL_TIMEOUT).map_err(to_problem)
    }

    pub(crate) fn connect_edges(&self, scope: Scope) -> Vec<Edge> {
        self.cluster().connect_edges(scope, EDGE_TIMEOUT)
    }

    /// Sends a request to a node's client listener, and reads at most `max_size` bytes. Edges
    /// exclude it from their statistics.
    pub(crate) async fn fetch_as_client(
        &self,
        node: &Node,
        mut request: Request<Bytes>,
        max_size: usize,
        timeout: Duration,
    ) -> ClientFetch {
        if node.role == Role::Edge
            && let Some(mark) = self.fetch_mark(node).await
        {
            request.headers_mut().insert(UNCOUNTED, mark);
        }
        let started_at = sys::now();
        let response = send_as_client(node, request, max_size, timeout).await;
        ClientFetch { response, elapsed: sys::now().saturating_duration_since(started_at) }
    }

    /// The header value that excludes a request from the statistics of this edge. Valid until the
    /// edge restarts.
    async fn fetch_mark(&self, edge: &Node) -> Option<HeaderValue> {
        let client = self.cluster().connect(edge, Scope::Read, MARK_TIMEOUT).ok()?;
        HeaderValue::try_from(client.get::<UncountedMark>("/v1/uncounted").await.ok()?.mark).ok()
    }

    /// Sends a request to the API of a node, with the token that it needs.
    pub(crate) async fn send(
        &self,
        node: &Node,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<http::Response<Bytes>, Problem> {
        let is_read = node.role == Role::Edge && request.method().is_safe();
        let scope = if is_read { Scope::Read } else { Scope::Operate };
        let client = self.cluster().connect(node, scope, timeout);
        let client = client.map_err(|error| Problem::new(Code::Conflict, error.to_string()))?;
        client.send_to_api(&request).await.map_err(|error| unreachable_error(&node.name, &error))
    }

    /// Proxies a request below `/v1/nodes/`; `rest` is the node name followed by a path.
    pub(crate) async fn proxy(
        &self,
        rest: &str,
        head: &Parts,
        body: Bytes,
    ) -> Result<ApiResponse, Problem> {
        let (name, _) = rest.split_once('/').unwrap_or((rest, ""));
        let path = rest.get(name.len()..).unwrap_or_default();
        let unknown = || Problem::new(Code::NotFound, format!("no node {name}"));
        let node = self.find(name).ok_or_else(unknown)?;
        if !is_proxied(node.role, &head.method, path) {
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
        copy_headers(&REQUEST_HEADERS, &head.headers, request.headers_mut());
        let upstream = self.send(&node, request, PROXY_TIMEOUT).await?;
        let (upstream, body) = upstream.into_parts();
        let mut response = ApiResponse::new(Body::from(body));
        *response.status_mut() = upstream.status;
        copy_headers(&RESPONSE_HEADERS, &upstream.headers, response.headers_mut());
        Ok(response)
    }
}

/// Sends a request to the client listener of `node`, and reads at most `max_size` bytes.
pub(crate) async fn send_as_client(
    node: &Node,
    mut request: Request<Bytes>,
    max_size: usize,
    timeout: Duration,
) -> Result<http::Response<Bytes>, ClientError> {
    request.headers_mut().insert(USER_AGENT, AGENT);
    let client = Client::for_role(node.role, &node.url, None)?.for_polling();
    client.with_max_size(max_size).with_timeout(timeout).send(request).await
}

/// The error for a call that has failed, in the words of the node if it has responded.
pub(crate) fn to_problem(error: ClientError) -> Problem {
    let ClientError::Rejected { status, detail, violations, .. } = error else {
        return Problem::new(Code::Unreachable, error.to_string());
    };
    let code = match status {
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => Code::Conflict,
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Code::Forbidden,
        StatusCode::NOT_IMPLEMENTED => Code::NotOffered,
        status if status.is_client_error() => Code::BadRequest,
        _ => Code::Unreachable,
    };
    Problem::new(code, [vec![detail], violations].concat().join("\n"))
}

/// The error for a node that did not respond.
pub(crate) fn unreachable_error(name: &str, error: &ClientError) -> Problem {
    Problem::new(Code::Unreachable, format!("{name} does not answer: {error}"))
}

fn copy_headers(names: &[HeaderName], from: &HeaderMap, to: &mut HeaderMap) {
    for name in names {
        for value in from.get_all(name) {
            to.append(name, value.clone());
        }
    }
}

fn is_proxied(role: Role, method: &Method, path: &str) -> bool {
    let method = if *method == Method::HEAD { "GET" } else { method.as_str() };
    let rows = PROXIED_ROUTES
        .iter()
        .filter(|(row_role, row_method, _)| *row_role == role && *row_method == method);
    rows.flat_map(|(_, _, paths)| *paths).any(|pattern| matches_pattern(pattern, path))
}

/// Whether a path matches `pattern`.
fn matches_pattern(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let mut expected = pattern.split('/');
    loop {
        match (expected.next(), segments.next()) {
            (None, None) => return true,
            (Some("**"), Some(segment)) => {
                return std::iter::once(segment)
                    .chain(segments)
                    .all(|segment| !matches!(segment, "" | "." | ".."));
            }
            (Some("*"), Some(segment)) if !matches!(segment, "" | "." | "..") => {}
            (Some(want), Some(segment)) if want == segment => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use meridian_report::cluster::Role;

    use super::is_proxied;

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
            (Role::Control, Method::PUT, "/v1/edges/fra-1/intent", true),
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
            assert_eq!(is_proxied(role, &method, path), want, "{role:?} {method} {path}");
        }
    }
}
