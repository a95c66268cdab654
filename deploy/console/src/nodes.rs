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
    AUTHORIZATION, CONTENT_TYPE, ETAG, HeaderMap, IF_MATCH, IF_NONE_MATCH, RETRY_AFTER,
};
use http::request::Parts;
use http::{HeaderName, HeaderValue, Method, Request};
use meridian_control_node::problem::{Code, Problem};
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::sys;
use meridian_control_node::tokens::format_bearer;
use meridian_control_wire::uncounted::UncountedMark;
use meridian_report::cluster::{Cluster, Node, Role};
use meridian_report::node_client::{NodeClient, NodeError, ReadConsistency, UNCOUNTED};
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

/// Max size of a proxied response. A page of registers may exceed 4 MiB.
const MAX_RESPONSE_SIZE: usize = 8 << 20;

/// Timeout of a proxied request: a purge may wait for edges.
const PROXY_TIMEOUT: Duration = Duration::from_secs(15);

/// Timeout for fetching an edge's value for the `UNCOUNTED` header.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a request to a node's client listener.
pub(crate) struct ClientFetch {
    pub(crate) response: Result<http::Response<Bytes>, NodeError>,
    /// Time to the last byte.
    pub(crate) elapsed: Duration,
}

/// The nodes of the cluster, and the client for them.
#[derive(Debug)]
pub(crate) struct Nodes {
    pub(crate) client: Arc<NodeClient>,
    topology: RwLock<Topology>,
}

impl Nodes {
    pub(crate) fn new(client: Arc<NodeClient>) -> Self {
        Self { client, topology: RwLock::default() }
    }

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
        let first = || cluster.nodes.iter().find(|node| node.role == Role::Control);
        match name {
            "control" => find_leader().or_else(first).cloned(),
            name => by_name(name).cloned(),
        }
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
        let mark = match &node.api {
            Some(api) if node.role == Role::Edge => self.fetch_mark(api).await,
            _ => None,
        };
        if let Some(mark) = mark {
            request.headers_mut().insert(UNCOUNTED, mark);
        }
        let started_at = sys::now();
        let response = self.client.send(node.role, &node.url, request, max_size, timeout).await;
        ClientFetch { response, elapsed: sys::now().saturating_duration_since(started_at) }
    }

    /// The header value that excludes a request from the statistics of this edge. Valid until the
    /// edge restarts.
    async fn fetch_mark(&self, api: &str) -> Option<HeaderValue> {
        let role = Role::Edge;
        let path = "/v1/uncounted";
        let response = self.client.get_json::<UncountedMark>(
            role,
            api,
            path,
            ReadConsistency::Local,
            MARK_TIMEOUT,
        );
        HeaderValue::try_from(response.await.ok()?.mark).ok()
    }

    /// Sends a request to the API of a node, with the token that it needs.
    pub(crate) async fn send(
        &self,
        node: &Node,
        mut request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<http::Response<Bytes>, Problem> {
        if let (Role::Edge, Some(url), true) = (node.role, &node.api, request.method().is_safe()) {
            let response =
                self.client.send_read(node.role, url, request, MAX_RESPONSE_SIZE, timeout).await;
            return response.map_err(|error| unreachable_error(&node.name, &error));
        }
        let cluster = self.cluster();
        let token = token_for(&cluster, node.role, request.method());
        if let Some(token) = token.and_then(format_bearer) {
            request.headers_mut().insert(AUTHORIZATION, token);
        }
        let Some(url) = &node.api else {
            let detail = format!("{} is not a node of the cluster: it has no API", node.name);
            return Err(Problem::new(Code::Conflict, detail));
        };
        let response =
            self.client.send_to_api(node.role, url, request, MAX_RESPONSE_SIZE, timeout).await;
        response.map_err(|error| unreachable_error(&node.name, &error))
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

/// The token for a request to a node. Edges report their own addresses, so they never get a token
/// with more rights than they need. Reads get the read token, after a 401.
fn token_for<'c>(cluster: &'c Cluster, role: Role, method: &Method) -> Option<&'c str> {
    match role {
        Role::Edge if method.is_safe() => None,
        Role::Edge => cluster.edge_token.as_deref(),
        Role::Front | Role::Control | Role::Origin => cluster.token.as_deref(),
    }
}

/// The error for a node that did not respond.
pub(crate) fn unreachable_error(name: &str, error: &NodeError) -> Problem {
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
    use meridian_report::cluster::{Cluster, Role};

    use super::{is_proxied, token_for};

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
            assert_eq!(is_proxied(role, &method, path), want, "{role:?} {method} {path}");
        }
    }
}
