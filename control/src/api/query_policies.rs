//! `GET /v1/query-policies`: passes the query policies of sites from an edge to front doors. A
//! replica cannot derive them itself, since sites may be in the files of edges.
//!
//! # Invariants
//! - The response never waits for an edge: a front door polls for failed edges in the same loop.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ETAG, IF_NONE_MATCH};
use http::{HeaderValue, Request, StatusCode, Uri};
use meridian_control_client::client::pool::{Pool, Retry};
use meridian_control_client::client::{ApiClient, CallError};
use meridian_control_node::response::{ApiResponse, empty, from_bytes, json};
use meridian_control_node::sys;
use meridian_control_steering::api_error::ApiError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_wire::steering::{MAX_POLICIES_SIZE, QueryPolicies};
use meridian_control_wire::{EdgeState, EdgeView};
use meridian_edge_url::key_targets::KeyTargets;
use tokio::task::JoinError;
use tokio_util::sync::CancellationToken;

use crate::api::route::Call;
use crate::context::Context;
use crate::policy_cache::ReportedPolicies;

/// Why an edge gave no policies.
#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("status {0}")]
    Status(StatusCode),
    #[error("invalid response: {0}")]
    InvalidJson(#[from] serde_json::Error),
    #[error(transparent)]
    Task(#[from] JoinError),
}

/// 304 if the front door has sent the current ETag. Until an edge has reported its policies, the
/// response has neither sites nor an ETag.
pub(super) async fn get_policies(call: Call<'_>) -> Result<ApiResponse, ApiError> {
    let Call { context, request, .. } = call;
    let Some(policies) = context.policies.read(Duration::ZERO).await else {
        return Ok(json(StatusCode::OK, &QueryPolicies::default()));
    };
    let mut response = if request.headers().get(IF_NONE_MATCH) == Some(&policies.etag) {
        empty(StatusCode::NOT_MODIFIED)
    } else {
        let content_type = HeaderValue::from_static("application/json");
        from_bytes(StatusCode::OK, content_type, policies.json.clone())
    };
    response.headers_mut().insert(ETAG, policies.etag.clone());
    Ok(response)
}

/// Refreshes the policies whenever they are wanted, until `stop`. Every edge has every site, so it
/// stays with one healthy edge until that fails.
pub(crate) async fn refresh_policies(context: Arc<Context>, stop: CancellationToken) {
    let pool = Pool::new(Retry::SafeMethods);
    let mut failures = 0_usize;
    let forever = async {
        loop {
            context.policies.wanted.notified().await;
            if context.policies.is_recent() {
                continue; // it was wanted during the last request
            }
            let mut edges = context.registry.table().edges(sys::now());
            edges.retain(|edge| edge.state == EdgeState::Healthy);
            let mut changed = None;
            if let Some(edge) = edges.get(failures % edges.len().max(1)) {
                changed = fetch_policies(&context, &pool, edge).await.unwrap_or_else(|error| {
                    tracing::debug!(edge = %edge.name, %error, "cannot request query policies");
                    failures = failures.wrapping_add(1);
                    pool.clear();
                    None
                });
            }
            context.policies.record_check(changed);
        }
    };
    stop.run_until_cancelled(forever).await;
}

/// `None`: the policies have not changed.
pub(super) async fn fetch_policies(
    context: &Context,
    pool: &Pool,
    edge: &EdgeView,
) -> Result<Option<ReportedPolicies>, FetchError> {
    let address = match (context.config.peers.get(edge.name.as_str()), edge.admin.port()) {
        (Some(address), _) => address.to_string(),
        (None, Some(_)) => edge.admin.authority().to_owned(),
        (None, None) => {
            format!("{}:{}", edge.admin.authority(), if edge.admin.is_https() { 443 } else { 80 })
        }
    };
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::from_static("/v1/query-policies");
    let known = context.policies.peek().map(|known| (IF_NONE_MATCH, known.etag.clone()));
    request.headers_mut().extend(known);
    let client = ApiClient::with_identity(&address, &context.identity, NodeRole::Edge);
    let deadline = sys::now() + context.config.limits.call_timeout.get();
    let response = pool.call(&address, &client, request, MAX_POLICIES_SIZE, deadline).await?;
    let etag = match (response.status(), response.headers().get(ETAG)) {
        (StatusCode::NOT_MODIFIED, _) => return Ok(None),
        (StatusCode::OK, Some(etag)) => etag.clone(),
        (status, _) => return Err(FetchError::Status(status)),
    };
    let json = response.into_body();
    let compile = move || -> Result<_, FetchError> {
        let targets = KeyTargets::new(serde_json::from_slice(&json)?);
        Ok(Some(ReportedPolicies { etag, json, targets }))
    };
    sys::blocking(compile).await?
}
