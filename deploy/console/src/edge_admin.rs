//! Calls to the admin listeners of edges that need the scope `operate`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{HeaderValue, Request, Response, StatusCode};
use meridian_control_node::tokens::format_bearer;
use meridian_control_wire::edge_status::EdgeStatus;
use meridian_control_wire::outage::{OutageQuery, OutageVerdicts};
use meridian_control_wire::steering::QueryPolicies;
use meridian_control_wire::traffic::EdgeTraffic;
use meridian_report::cluster::Role;
use meridian_report::node_client::{NodeClient, ReadConsistency};
use meridian_report::outage::{Edge, EdgeApi};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::nodes::Nodes;

/// Max response size of one edge, in bytes.
const MAX_RESPONSE: usize = 8 << 20;

const NO_LISTENER: &str = "it has no admin listener";

/// A client for the admin listener of one edge.
#[derive(Clone)]
pub(crate) struct EdgeAdmin {
    client: Arc<NodeClient>,
    url: Option<String>,
    token: Option<HeaderValue>,
    timeout: Duration,
}

/// Lists all edges, each with an admin client whose calls time out after `timeout`.
pub(crate) fn list_edges(nodes: &Nodes, timeout: Duration) -> Vec<Edge<EdgeAdmin>> {
    let cluster = nodes.cluster();
    let token = cluster.edge_token.as_deref().and_then(format_bearer);
    let edges = cluster.nodes.iter().filter(|node| node.role == Role::Edge).map(|node| Edge {
        name: node.name.clone(),
        region: node.region.as_ref().unwrap_or(&node.name).clone(),
        api: EdgeAdmin {
            client: nodes.client.clone(),
            url: node.api.clone(),
            token: token.clone(),
            timeout,
        },
    });
    edges.collect()
}

/// The response or the error of each edge, sorted by name.
pub(crate) type Responses<T> = Vec<(String, Result<T, String>)>;

/// Runs `call` for all edges concurrently.
pub(crate) async fn call_edges<T, F>(
    nodes: &Nodes,
    timeout: Duration,
    call: impl Fn(&str, EdgeAdmin) -> F,
) -> Responses<T>
where
    T: Send + 'static,
    F: Future<Output = Result<T, String>> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    for Edge { name, api, .. } in list_edges(nodes, timeout) {
        let response = call(&name, api);
        tasks.spawn(async move { (name, response.await) });
    }
    let mut responses = tasks.join_all().await;
    responses.sort_by(|(one, _), (other, _)| one.cmp(other));
    responses
}

impl EdgeAdmin {
    pub(crate) async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, String> {
        self.call(Request::get(target), Bytes::new()).await
    }

    /// Fetches `/v1/status`, which needs only the read token.
    pub(crate) async fn get_status(&self) -> Result<EdgeStatus, String> {
        let url = self.url.as_ref().ok_or(NO_LISTENER)?;
        let status = self
            .client
            .get_json(Role::Edge, url, "/v1/status", ReadConsistency::Local, self.timeout)
            .await;
        status.map_err(|error| error.to_string())
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        head: Builder,
        body: Bytes,
    ) -> Result<T, String> {
        let url = self.url.as_ref().ok_or(NO_LISTENER)?;
        let mut head =
            head.header(ACCEPT, "application/json").header(CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            head = head.header(AUTHORIZATION, token);
        }
        let request = head.body(body).map_err(|error| error.to_string())?;
        let response =
            self.client.send_to_api(Role::Edge, url, request, MAX_RESPONSE, self.timeout).await;
        let response = response.map_err(|error| error.to_string())?;
        if response.status() == StatusCode::UNAUTHORIZED && self.token.is_none() {
            return Err(
                "it requires a token: start the console with MERIDIAN_ADMIN_TOKEN".to_owned()
            );
        }
        parse_response(&response)
    }
}

impl EdgeApi for EdgeAdmin {
    async fn get_traffic(&self, target: &str) -> Result<EdgeTraffic, String> {
        self.get(target).await
    }

    async fn get_policies(&self) -> Result<QueryPolicies, String> {
        self.get("/v1/query-policies").await
    }

    async fn post_query(&self, query: &OutageQuery) -> Result<OutageVerdicts, String> {
        let body = serde_json::to_vec(query).map_err(|error| error.to_string())?;
        self.call(Request::post("/v1/outage"), body.into()).await
    }
}

fn parse_response<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, String> {
    let status = response.status();
    let body = response.body();
    if status.is_success() {
        return serde_json::from_slice(body)
            .map_err(|error| format!("cannot read the response: {error}"));
    }
    let problem: Value = serde_json::from_slice(body).unwrap_or_default();
    Err(match problem.get("detail").and_then(Value::as_str) {
        Some(detail) => format!("{status}: {detail}"),
        None => status.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_why_an_edge_refused() {
        let body = Bytes::from_static(br#"{"detail":"the token lacks the scope operate"}"#);
        let response = Response::builder().status(403).body(body).unwrap();
        let error = parse_response::<EdgeTraffic>(&response).unwrap_err();
        assert_eq!(error, "403 Forbidden: the token lacks the scope operate");
    }
}
