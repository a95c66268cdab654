//! Calls to the admin listeners of edges that need the scope `operate`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{HeaderValue, Request, Response};
use meridian_control_node::tokens::bearer_of;
use meridian_control_wire::outage::{OutageQuery, OutageVerdicts};
use meridian_control_wire::traffic::EdgeTraffic;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::calls::Calls;
use crate::cluster::Role;
use crate::nodes::Nodes;
use crate::outage::{Edge, EdgeApi};

/// The largest response of one edge, in bytes.
const MAX_RESPONSE: usize = 8 << 20;

/// The admin listener of one edge.
#[derive(Clone)]
pub(crate) struct EdgeAdmin {
    calls: Arc<Calls>,
    url: Option<String>,
    token: Option<HeaderValue>,
    timeout: Duration,
}

/// All edges, with a `timeout` for each call.
pub(crate) fn list_edges(nodes: &Nodes, timeout: Duration) -> Vec<Edge<EdgeAdmin>> {
    let cluster = nodes.cluster();
    let token = cluster.edge_token.as_deref().and_then(bearer_of);
    let edges = cluster.nodes.iter().filter(|node| node.role == Role::Edge).map(|node| Edge {
        name: node.name.clone(),
        region: node.region.as_ref().unwrap_or(&node.name).clone(),
        api: EdgeAdmin {
            calls: nodes.calls.clone(),
            url: node.api.clone(),
            token: token.clone(),
            timeout,
        },
    });
    edges.collect()
}

impl EdgeAdmin {
    pub(crate) async fn get<T: DeserializeOwned>(&self, target: &str) -> Result<T, String> {
        parse_response(&self.send_request(Request::get(target), Bytes::new()).await?)
    }

    async fn send_request(&self, head: Builder, body: Bytes) -> Result<Response<Bytes>, String> {
        let url = self.url.as_ref().ok_or("it has no admin listener")?;
        let mut head = head.header(ACCEPT, "application/json");
        if let Some(token) = &self.token {
            head = head.header(AUTHORIZATION, token);
        }
        let request = head.body(body).map_err(|error| error.to_string())?;
        let response = self.calls.send(Role::Edge, url, request, MAX_RESPONSE, self.timeout).await;
        response.map_err(|failure| failure.to_string())
    }
}

impl EdgeApi for EdgeAdmin {
    async fn get_traffic(&self, target: &str) -> Result<EdgeTraffic, String> {
        self.get(target).await
    }

    async fn post_query(&self, query: &OutageQuery) -> Result<OutageVerdicts, String> {
        let head = Request::post("/v1/outage").header(CONTENT_TYPE, "application/json");
        let body = serde_json::to_vec(query).map_err(|error| error.to_string())?;
        parse_response(&self.send_request(head, body.into()).await?)
    }
}

fn parse_response<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, String> {
    let (status, body) = (response.status(), response.body());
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
