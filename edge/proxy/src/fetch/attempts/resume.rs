//! Resumes a response from the next shield or an origin, if another edge hangs or fails in the
//! middle of the body.
//!
//! The remainder has the same strong validator, so the response keeps its headers and its purge
//! stamp. If these headers let other clients get it, those of the remainder must do so too.

use std::time::Duration;

use http::{HeaderMap, Method, Response, StatusCode};
use meridian_control_client::liveness::body::Refetch;
use meridian_control_client::liveness::resume::Remainder;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::partial::varies_by_more;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::idempotency::is_repeatable;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::fetch::attempts::{UpstreamResponse, try_upstreams};
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::send_options::SendOptions;
use crate::state::request_context::RequestContext;

/// What decides who may get a response.
#[derive(Clone)]
struct Head {
    headers: HeaderMap,
    fill: Option<ShieldFill>,
}

impl Head {
    fn from_response(response: &Response<UpstreamBody>) -> Self {
        Self { headers: response.headers().clone(), fill: ShieldFill::from_response(response) }
    }
}

impl UpstreamResponse {
    /// Lets the body continue from another upstream. Only for a request without a body.
    pub(super) fn allow_resume(&mut self, context: &RequestContext, purpose: Purpose<'_>) {
        let client = &context.client;
        let response = &mut self.response;
        let is_watched =
            matches!(response.body(), UpstreamBody::Arriving(transfer) if transfer.is_watched());
        if !is_watched || client.method != Method::GET {
            return;
        }
        // Do not repeat a request whose headers may override its method. A shared fetch has none.
        if !purpose.is_shared() && !is_repeatable(&client.method, client.headers.keys(), false) {
            return;
        }
        let Some(remainder) = Remainder::from_response(response.status(), response.headers())
        else {
            return;
        };
        let shared_head = purpose.is_shared().then(|| Head::from_response(response));
        if let UpstreamBody::Arriving(transfer) = response.body_mut() {
            transfer.allow_resume(remainder, build_refetch(context.clone(), shared_head));
        }
    }
}

/// Whether every client that may get the `first` response may also get the bytes of the `second`.
fn may_append(context: &RequestContext, first: &Head, second: &Head) -> bool {
    let now = context.core.now();
    let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
    let find_shared_vary = |head: &Head| {
        let view = ResponseView { status: StatusCode::OK, headers: &head.headers };
        let verdict = context.judge(Source::Get, &view, head.fill, &times);
        match verdict.new {
            Ok(head) => Some(head.vary.clone()),
            Err(_) => verdict.last_resort.map(|copy| copy.vary.clone()),
        }
    };
    let Some(first) = find_shared_vary(first) else { return true };
    find_shared_vary(second)
        .is_some_and(|second| !varies_by_more(&second, &first, &context.client.headers))
}

/// `shared_head`: that of the first response, if its fetch is shared.
fn build_refetch(context: RequestContext, shared_head: Option<Head>) -> Refetch<UpstreamBody> {
    Box::new(move |remainder: Remainder| {
        let context = context.clone();
        let shared_head = shared_head.clone();
        Box::pin(async move {
            let range = remainder.format_range()?;
            let purpose = match (shared_head.is_some(), context.client.is_signed()) {
                (true, false) => Purpose::Part(&range, Condition::Always),
                (true, true) => Purpose::Store, // an added `Range` would break the signature
                (false, _) => Purpose::Pass,
            };
            // The client's deadline only covered the response head, so start a new one.
            let mut options = SendOptions::for_client(&context.client, false);
            options.since = context.core.mono();
            options.timeout = Duration::MAX;
            let received = try_upstreams(&context, RequestBody::Empty, purpose, options).await;
            let second = received.ok()?.response;
            shared_head
                .is_none_or(|first| may_append(&context, &first, &Head::from_response(&second)))
                .then_some(second)
        })
    })
}
