//! Forwards requests to the leader, and returns its answers unchanged.
//!
//! # Invariants
//! - A request is forwarded only once: a replica answers forwarded requests itself.
//! - A change is only sent to a leader that has just answered, and only once, unless it was
//!   certainly not accepted. Without an answer, the outcome is unknown.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_LENGTH, DATE, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use meridian_config::units::NodeName;
use meridian_control_front::refusal::Refusal;
use meridian_control_node::client_body::ClientBody;
use meridian_control_node::response::{Answer, Body};
use meridian_control_node::{sys, traces};

use crate::api::input::whole_body;
use crate::api::levels::{NOT_LEADER, denied};
use crate::context::Context;
use crate::net::replica_client::CallError;
use crate::replication::store::{ControlStore, Denied, Lead};

/// The replica that forwarded a request.
pub(super) const FORWARDED: HeaderName = HeaderName::from_static("meridian-forwarded");

/// The largest answer: a register of 100,000 edges.
const ANSWER_SIZE: usize = 64 << 20;

/// Pause before the next attempt if the replica was not the leader.
const PAUSE: Duration = Duration::from_millis(15);

/// The result of an attempt to forward.
pub(super) enum Passed {
    /// This replica must answer.
    Here(Request<ClientBody>),
    /// The leader has answered.
    There(Answer),
}

/// Forwards `request` to the leader of `store`, unless that is this replica. The time limit
/// includes the leader's wait for a majority, and `wait`, its wait for edges.
pub(super) async fn pass(
    context: &Context,
    store: &dyn ControlStore,
    request: Request<ClientBody>,
    wait: Duration,
) -> Result<Passed, Refusal> {
    let lead = store.lead().await;
    let deadline = sys::now() + context.config.quorum_timeout() + wait;
    match lead.map_err(denied)? {
        Lead::Here => Ok(Passed::Here(request)),
        Lead::There(_) if request.headers().contains_key(FORWARDED) => {
            Err(denied(Denied::NotLeader))
        }
        Lead::There(name) => pass_on(context, store, name, request, deadline).await,
    }
}

/// Forwards a request. Retries as long as no replica accepted it.
async fn pass_on(
    context: &Context,
    store: &dyn ControlStore,
    leader: NodeName,
    request: Request<ClientBody>,
    deadline: Instant,
) -> Result<Passed, Refusal> {
    let (head, body) = request.into_parts();
    let body = whole_body(context, body).await?;
    let patience = sys::now() + context.config.quorum_timeout();
    let mut leader = leader;
    loop {
        let again = Request::from_parts(head.clone(), body.clone());
        let harmless = matches!(head.method, Method::GET | Method::HEAD);
        match send(context, &leader, again, deadline).await {
            Ok(answer) if !is_not_leader(&answer) => return Ok(Passed::There(answered(answer))),
            Ok(_) => {}
            Err(error) if harmless || !error.was_sent() => {}
            Err(error) => {
                tracing::warn!(%error, %leader, "the leader did not answer a forwarded request");
                return Err(denied(Denied::Unknown));
            }
        }
        if sys::now() >= patience {
            return Err(denied(Denied::NoQuorum));
        }
        tokio::time::sleep(PAUSE).await;
        match store.lead().await.map_err(denied)? {
            Lead::There(other) => leader = other,
            // The body is already consumed, so the client must retry.
            Lead::Here => return Err(denied(Denied::NotLeader)),
        }
    }
}

async fn send(
    context: &Context,
    name: &NodeName,
    mut request: Request<Bytes>,
    deadline: Instant,
) -> Result<Response<Bytes>, CallError> {
    context.metrics.raft.forwards.inc();
    let target = request.uri().path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
    if let Ok(target) = target.parse() {
        *request.uri_mut() = target;
    }
    if *request.method() == Method::HEAD {
        *request.method_mut() = Method::GET; // the replica that answers the client removes the body
    }
    *request.version_mut() = http::Version::HTTP_11;
    let method = request.method().clone();
    let fields = request.headers_mut();
    for name in [HOST, CONNECTION, TRANSFER_ENCODING, CONTENT_LENGTH, EXPECT] {
        fields.remove(name);
    }
    if let Ok(value) = HeaderValue::from_str(context.config.name.as_str()) {
        fields.insert(FORWARDED, value);
    }
    let mut span = traces::call(&method, request.headers_mut());
    if let Some(span) = &mut span {
        span.set("server.address", name.to_string());
    }
    let limit = deadline.saturating_duration_since(sys::now());
    let answer = context.peers.call(name, request, ANSWER_SIZE, limit).await;
    if let (Some(span), Ok(answer)) = (&mut span, &answer) {
        span.answered(answer.status());
    }
    answer
}

fn is_not_leader(answer: &Response<Bytes>) -> bool {
    answer.status() == StatusCode::SERVICE_UNAVAILABLE && answer.headers().contains_key(NOT_LEADER)
}

/// The leader's answer in the form of this replica's own answers.
fn answered(answer: Response<Bytes>) -> Answer {
    let mut answer = answer.map(|bytes| Body::Whole(Full::new(bytes)));
    let fields = answer.headers_mut();
    for name in [CONNECTION, TRANSFER_ENCODING, CONTENT_LENGTH, DATE] {
        fields.remove(name);
    }
    answer
}
