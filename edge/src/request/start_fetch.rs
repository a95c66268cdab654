//! The last phase: moves the request into a future that gets its response from upstream.

use std::mem;

use http::Version;
use http_body::Body as _;
use meridian_control_node::boxed::pin_in_place;
use meridian_control_node::client_body::ClientBody;
use meridian_edge_rules::decide::{Forward, Fwd};

use crate::downstream::client_request::ClientRequest;
use crate::fetch::request_head::Purpose;
use crate::http::extra_fields::Extra;
use crate::http::request_body::RequestBody;
use crate::http::withheld::Withheld;
use crate::request::answer::Answer;
use crate::request::forward::{WholeFetch, forward_to, rehearse_miss, serve_miss, too_large};
use crate::request::session::{FetchPlan, Session, Step};
use crate::request::unchanged_request::{goes_alone, learn};
use crate::request::upgrade::open_tunnel;
use crate::respond::from_store::missing;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::CacheKey;

#[inline(never)] // keeps the futures out of the stack frame of a hit
pub(super) fn start_fetch(session: &mut Session<'_, '_>, plan: FetchPlan, limits: Extra) -> Step {
    match plan {
        FetchPlan::Shared(key, forward) => start_shared(session, key, forward, limits),
        FetchPlan::CachedSlices(key) => start_shared(session, key, missing(None), limits),
        FetchPlan::PassOrStale(key, forward) => {
            let (context, _empty) = take_request(session, limits);
            let fetch = async move { WholeFetch::new(&context, &key, forward).pass().await };
            Step::Respond(Answer::later(fetch))
        }
        FetchPlan::Pass(why) => start_pass(session, why, limits),
        FetchPlan::Upgrade(protocol) => open_tunnel(session, protocol, limits),
    }
}

fn start_shared(
    session: &mut Session<'_, '_>,
    key: CacheKey,
    forward: Forward<Stored>,
    limits: Extra,
) -> Step {
    let may_own = session.state.is_plain
        && session.request.version() == Version::HTTP_11
        && session.state.inner.is_none()
        && session.site.function.is_none();
    let (context, _empty) = take_request(session, limits);
    if session.core.is_rehearsal() {
        let fetch = async move { rehearse_miss(&context, &key, forward).await };
        return Step::Respond(Answer::later(fetch));
    }
    Step::Respond(Answer::Later(pin_in_place(|| async move {
        if !goes_alone(&context, &key, &forward) {
            return serve_miss(&context, &key, forward, may_own).await;
        }
        let response = WholeFetch::new(&context, &key, forward).pass().await;
        learn(&context, &key, response.status(), response.headers());
        response
    })))
}

fn start_pass(session: &mut Session<'_, '_>, why: Fwd, limits: Extra) -> Step {
    let Session { core, site, request, state, .. } = session;
    let (limit, _) =
        site.find_body_size(state.matched, core.edge.settings().accept.body_size.get());
    if request.body().size_hint().lower() > limit {
        let refusal = too_large(core, site, request.method(), state.matched);
        return session.refuse(refusal);
    }
    let (context, body) = take_request(session, limits);
    let body = RequestBody::of(body, limit, &session.state.peer.connection.paced);
    let fetch = || async move { forward_to(&context, body, Purpose::Pass, why, None).await };
    Step::Respond(Answer::Later(pin_in_place(fetch)))
}

/// Splits the request into the parts that upstream needs.
fn take_request(session: &mut Session<'_, '_>, limits: Extra) -> (RequestContext, ClientBody) {
    let Session { core, site, request, state, edits, .. } = session;
    edits.add_forwarding(limits);
    let (head, body) = mem::take(*request).into_parts();
    let withheld = Withheld::of(&head.extensions);
    let client = ClientRequest::new(head, state).interim(site, state);
    (RequestContext::new(core, site, client, withheld), body)
}
