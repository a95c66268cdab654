//! Resumes a response from the next shield or an origin, if another edge hangs or fails in the
//! middle of the body.
//!
//! The remainder has the same strong validator, so the response keeps its headers and its purge
//! stamp.

use std::time::Duration;

use http::Method;
use meridian_control_client::liveness::body::Refetch;
use meridian_control_client::liveness::resume::Remainder;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::idempotency::is_repeatable;

use crate::fetch::attempts::{UpstreamResponse, try_upstreams};
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::send_options::SendOptions;
use crate::state::request_context::RequestContext;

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
        // Only a shared fetch has lost the headers that could override its method.
        if !purpose.is_shared() && !is_repeatable(&client.method, client.headers.keys()) {
            return;
        }
        if let Some(remainder) = Remainder::from_response(response.status(), response.headers())
            && let UpstreamBody::Arriving(transfer) = response.body_mut()
        {
            transfer.allow_resume(remainder, build_refetch(context.clone(), purpose.is_shared()));
        }
    }
}

fn build_refetch(context: RequestContext, is_shared: bool) -> Refetch<UpstreamBody> {
    Box::new(move |remainder: Remainder| {
        let context = context.clone();
        Box::pin(async move {
            let range = remainder.format_range()?;
            let purpose = match (is_shared, context.client.is_signed()) {
                (true, false) => Purpose::Part(&range, Condition::Always),
                (true, true) => Purpose::Store, // an added `Range` would break the signature
                (false, _) => Purpose::Pass,
            };
            // The client's deadline only covered the response head, so start a new one.
            let mut options = SendOptions::for_client(&context.client, false);
            options.since = context.core.mono();
            options.timeout = Duration::MAX;
            let received = try_upstreams(&context, RequestBody::Empty, purpose, options).await;
            received.ok().map(|received| received.response)
        })
    })
}
