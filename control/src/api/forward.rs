//! Forwards requests to the leader, and returns its responses unchanged.
//!
//! # Invariants
//! - A request is forwarded only once: a replica handles forwarded requests itself.
//! - A write is only sent to a leader that has just responded, and only once, unless it was
//!   certainly not accepted. Without a response, the outcome is unknown.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, DATE, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use meridian_config::units::NodeName;
use meridian_control_client::traces;
use meridian_control_node::response::{ApiResponse, Body};
use meridian_control_node::sys;
use meridian_control_replication::net::links::Deadline;
use meridian_control_replication::net::replica_client::CallError;
use meridian_control_replication::store::{ControlStore, LeaderLocation, OperationError};
use meridian_control_steering::api_error::ApiError;
use meridian_edge_http::client_body::ClientBody;

use crate::api::consistency::{NOT_LEADER, store_error};
use crate::api::input::read_body;
use crate::context::Context;

/// The request header that names the forwarding replica.
pub(super) const FORWARDED: HeaderName = HeaderName::from_static("meridian-forwarded");

/// Max size of a response: enough for a list of 100,000 edges.
const MAX_RESPONSE_SIZE: usize = 64 << 20;

/// Delay before the next attempt if the target replica was unreachable or not the leader.
const RETRY_DELAY: Duration = Duration::from_millis(15);

/// The result of an attempt to forward.
pub(super) enum ForwardResult {
    /// This replica must handle the request.
    Local(Request<ClientBody>),
    /// The leader's response.
    Forwarded(ApiResponse),
}

/// Forwards `request` to the leader of `store`, unless that is this replica. The timeout covers the
/// leader's wait for a majority, plus `wait`, the time that the leader may wait for edges.
pub(super) async fn forward_to_leader(
    context: &Context,
    store: &dyn ControlStore,
    request: Request<ClientBody>,
    wait: Duration,
) -> Result<ForwardResult, ApiError> {
    match store.locate_leader().await.map_err(store_error)? {
        LeaderLocation::Local => Ok(ForwardResult::Local(request)),
        LeaderLocation::Remote(_) if request.headers().contains_key(FORWARDED) => {
            Err(store_error(OperationError::NotLeader))
        }
        LeaderLocation::Remote(name) => {
            let links = &context.peers.links;
            let way = links.find_round_trip(&name) * 2; // with a new connection
            let deadline = links.start_deadline(context.config.quorum_timeout() + wait + way);
            send_with_retries(context, store, name, request, &deadline).await
        }
    }
}

/// Forwards a request. Retries as long as no replica accepted it.
async fn send_with_retries(
    context: &Context,
    store: &dyn ControlStore,
    leader: NodeName,
    request: Request<ClientBody>,
    deadline: &Deadline,
) -> Result<ForwardResult, ApiError> {
    let (head, body) = request.into_parts();
    let body = read_body(context, &head.uri, body).await?;
    let retry_until = sys::now() + context.config.quorum_timeout();
    let mut leader = leader;
    loop {
        let attempt = Request::from_parts(head.clone(), body.clone());
        let is_safe = matches!(head.method, Method::GET | Method::HEAD);
        match send_once(context, &leader, attempt, deadline).await {
            Ok(response) if !is_not_leader(&response) => {
                return Ok(ForwardResult::Forwarded(to_api_response(response)));
            }
            Ok(_) => {}
            Err(error) if is_safe || !error.was_sent() => {}
            Err(error) => {
                tracing::warn!(%error, %leader, "the leader did not answer a forwarded request");
                return Err(store_error(OperationError::Unknown));
            }
        }
        if sys::now() >= retry_until {
            return Err(store_error(OperationError::NoQuorum));
        }
        tokio::time::sleep(RETRY_DELAY).await;
        match store.locate_leader().await.map_err(store_error)? {
            LeaderLocation::Remote(other) => leader = other,
            // The body is already consumed, so the client must retry.
            LeaderLocation::Local => return Err(store_error(OperationError::NotLeader)),
        }
    }
}

async fn send_once(
    context: &Context,
    name: &NodeName,
    mut request: Request<Bytes>,
    deadline: &Deadline,
) -> Result<Response<Bytes>, CallError> {
    context.metrics.raft.forwards.inc();
    let target = request.uri().path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    if let Ok(target) = target.parse() {
        *request.uri_mut() = target;
    }
    if *request.method() == Method::HEAD {
        *request.method_mut() = Method::GET; // the replica that responds to the client removes the body
    }
    *request.version_mut() = http::Version::HTTP_11;
    let method = request.method().clone();
    let headers = request.headers_mut();
    for name in [HOST, CONNECTION, TRANSFER_ENCODING, CONTENT_LENGTH, EXPECT] {
        headers.remove(name);
    }
    if let Ok(value) = HeaderValue::from_str(context.config.name.as_str()) {
        headers.insert(FORWARDED, value);
    }
    let mut span = traces::start_client_span(&method, request.headers_mut());
    if let Some(span) = &mut span {
        span.set_attribute("server.address", name.to_string());
    }
    let response =
        context.peers.call_until(name, request, MAX_RESPONSE_SIZE, deadline.wait()).await;
    if let (Some(span), Ok(response)) = (&mut span, &response) {
        span.record_status(response.status());
    }
    response
}

fn is_not_leader(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::SERVICE_UNAVAILABLE
        && response.headers().contains_key(NOT_LEADER)
}

/// Converts the leader's response, and removes the headers that this replica sets itself.
fn to_api_response(response: Response<Bytes>) -> ApiResponse {
    let mut response = response.map(|bytes| Body::Complete(Full::new(bytes)));
    let headers = response.headers_mut();
    for name in [CONNECTION, TRANSFER_ENCODING, CONTENT_LENGTH, DATE] {
        headers.remove(name);
    }
    response
}
