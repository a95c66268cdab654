//! The last phase: moves the request into a future that gets its response from upstream.

use std::mem;

use http::Version;
use http_body::Body as _;
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_base::message::header_edits::AccessEffects;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::decide::{Forward, Fwd};

use crate::downstream::client_request::ClientRequest;
use crate::miss::{Miss, serve_miss};
use crate::pass::{choose_purpose, forward_request, reject_too_large};
use crate::range;
use crate::request::abandoned::{UnsafeRequest, must_outlive_client};
use crate::request::response_future::ResponseFuture;
use crate::request::session::{FetchPlan, Session, Step};
use crate::request::upgrade::open_tunnel;
use crate::respond::from_store::forward_for_missing;
use crate::state::request_context::RequestContext;

#[inline(never)] // keeps the futures out of the stack frame of a hit
pub(super) fn start_fetch(
    session: &mut Session<'_, '_>,
    plan: FetchPlan,
    limits: AccessEffects,
) -> Step {
    match plan {
        FetchPlan::Shared(key, forward) => start_shared(session, key, forward, limits),
        FetchPlan::CachedSlices(key) => {
            start_shared(session, key, forward_for_missing(None), limits)
        }
        FetchPlan::PassOrStale(key, forward) => {
            let (context, _empty) = take_request(session, limits);
            let fetch = async move { Miss::new(&context, &key, forward).forward_alone().await };
            Step::Respond(ResponseFuture::pending(fetch))
        }
        FetchPlan::Pass(reason) => start_pass(session, reason, limits),
        FetchPlan::Upgrade(protocol) => open_tunnel(session, protocol, limits),
    }
}

fn start_shared(
    session: &mut Session<'_, '_>,
    key: CacheKey,
    forward: Forward<CacheObject>,
    limits: AccessEffects,
) -> Step {
    // Other requests may pause, which would hold up all clients of their fetch: see `InlineFetch`.
    let may_inline = session.state.is_plain
        && session.request.version() == Version::HTTP_11
        && session.state.subrequest.is_none()
        && session.site.function.is_none();
    let (context, _empty) = take_request(session, limits);
    if session.core.is_rehearsal() {
        let fetch = async move { range::rehearse_miss(&context, &key, forward).await };
        return Step::Respond(ResponseFuture::pending(fetch));
    }
    Step::Respond(ResponseFuture::Pending(pin_in_place(|| async move {
        let mut miss = Miss::new(&context, &key, forward);
        miss.may_inline = may_inline;
        // The rare ways are boxed, to keep the future of every waiting request small.
        if miss.must_pass_unchanged() {
            return Box::pin(miss.forward_alone()).await;
        }
        if let Some(guest) = miss.build_renewal()
            && let Some(response) = Box::pin(miss.renew(guest)).await
        {
            return response;
        }
        if let Some(part) = range::choose_part(&context, &key, &miss.forward) {
            return Box::pin(range::serve_part(miss, part)).await;
        }
        serve_miss(miss).await
    })))
}

fn start_pass(session: &mut Session<'_, '_>, reason: Fwd, limits: AccessEffects) -> Step {
    let Session { core, site, request, state, .. } = session;
    let (limit, _) =
        site.find_body_size(state.plan.rules(), core.edge.settings().accept.body_size.get());
    if request.body().size_hint().lower() > limit {
        let rejection = reject_too_large(core, site, request.method(), state.plan.rules());
        return session.reject(rejection);
    }
    let (context, body) = take_request(session, limits);
    let body = RequestBody::new(body, limit, session.state.peer.connection.rate());
    let unsafe_context = must_outlive_client(&context.client).then(|| context.clone());
    let fetch = || async move {
        let purpose = choose_purpose(&context.client);
        forward_request(&context, body, purpose, reason).await
    };
    let pending = pin_in_place(fetch);
    Step::Respond(match unsafe_context {
        Some(context) => ResponseFuture::pending(UnsafeRequest::new(context, pending)),
        None => ResponseFuture::Pending(pending),
    })
}

/// Splits the request into the parts that upstream needs.
fn take_request(
    session: &mut Session<'_, '_>,
    limits: AccessEffects,
) -> (RequestContext, ClientBody) {
    let Session { core, site, request, state, edits, .. } = session;
    edits.add_forwarding(limits);
    let (head, body) = mem::take(*request).into_parts();
    let withheld = WithheldHeaders::from_extensions(&head.extensions);
    let client = ClientRequest::new(head, state).with_interims(site, &state.peer);
    (RequestContext::new(core, site, client, withheld), body)
}
