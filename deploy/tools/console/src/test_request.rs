//! `POST /v1/ask`: requests a page as a client in a region would.
//!
//! # Invariants
//! - These requests are excluded from the statistics of the edges: see [`Nodes::fetch_as_client`].

use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HOST};
use http::{Request, Response};
use meridian_control_node::problem::{Code, Problem};
use meridian_control_wire::steering::Steering;
use meridian_report::cluster::{Cluster, Node, Role};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::nodes::{ClientFetch, Nodes, unreachable_error};
use crate::site_host::find_site_host;

const MAX_PATH_LEN: usize = 8 << 10;

/// Max size of the response body.
const MAX_BODY_SIZE: usize = 16 << 20;

/// Timeout for fetching the page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);

/// Timeout for the control plane's choice of the edge.
const STEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of the request.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Question")]
pub(crate) struct TestRequest {
    /// The region of the client.
    from: String,
    /// Path and query.
    path: String,
}

/// What the client got.
#[derive(Debug, Clone, PartialEq, Serialize, JsonSchema)]
#[schemars(rename = "Asked")]
pub(crate) struct TestResult {
    /// The status.
    status: u16,
    /// The edge that answered.
    edge: String,
    /// To the last byte, in milliseconds.
    took_ms: f64,
    /// The `Cache-Status` header.
    cache_status: String,
}

impl TestRequest {
    fn validate(&self) -> Result<(), Problem> {
        let is_visible = self.path.bytes().all(|byte| byte.is_ascii_graphic());
        if self.path.starts_with('/') && is_visible && self.path.len() <= MAX_PATH_LEN {
            return Ok(());
        }
        let rule = "path must begin with / and have no spaces: write them as %20";
        Err(Problem::new(Code::BadRequest, rule))
    }
}

/// Sends the request to the edge that serves clients of the region.
pub(crate) async fn send_test_request(
    nodes: &Nodes,
    params: &TestRequest,
) -> Result<TestResult, Problem> {
    params.validate()?;
    let cluster = nodes.cluster();
    let edge = select_edge(nodes, &cluster, &params.from).await?;
    let mut request = Request::get(&params.path).header(ACCEPT, "*/*");
    if let Some(host) = find_site_host(nodes).await {
        request = request.header(HOST, host);
    }
    let request = request.body(Bytes::new());
    let request = request.map_err(|error| Problem::new(Code::BadRequest, error.to_string()))?;
    let ClientFetch { response, elapsed } =
        nodes.fetch_as_client(&edge, request, MAX_BODY_SIZE, REQUEST_TIMEOUT).await;
    let response = response.map_err(|error| unreachable_error(&edge.name, &error))?;
    let took_ms = (elapsed.as_secs_f64() * 10_000.0).round() / 10.0;
    let status = response.status().as_u16();
    let cache_status = cache_status(&response);
    Ok(TestResult { status, edge: edge.name, took_ms, cache_status })
}

/// The edge that clients of `region` are steered to; without the control plane, any edge of the
/// region.
async fn select_edge(nodes: &Nodes, cluster: &Cluster, region: &str) -> Result<Node, Problem> {
    let is_label =
        region.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let is_in_region =
        |node: &&Node| node.role == Role::Edge && node.region.as_deref() == Some(region);
    let fallback = cluster.nodes.iter().find(is_in_region).filter(|_| is_label);
    let fallback =
        fallback.ok_or_else(|| Problem::new(Code::NotFound, format!("no edge in {region:?}")))?;
    let Ok(control) = nodes.connect_control() else { return Ok(fallback.clone()) };
    let target = format!("/v1/steer?from={region}");
    let steered = control.with_timeout(STEER_TIMEOUT).get_local::<Steering>(&target).await;
    let chosen = steered.ok().and_then(|steered| steered.edge);
    let named = chosen.and_then(|chosen| nodes.find(chosen.name.as_str()));
    Ok(named.unwrap_or_else(|| fallback.clone()))
}

fn cache_status(response: &Response<Bytes>) -> String {
    let lines = response.headers().get_all("cache-status").iter();
    lines.filter_map(|line| line.to_str().ok()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::TestRequest;

    #[test]
    fn asks_only_for_paths() {
        for (path, want) in
            [("/", true), ("/a?b=%20c", true), ("a", false), ("/a b", false), ("", false)]
        {
            let order = TestRequest { from: "nrt".to_owned(), path: path.to_owned() };
            assert_eq!(order.validate().is_ok(), want, "{path:?}");
        }
    }
}
