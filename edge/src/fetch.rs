//! A fetch: asks an origin ([`crate::fetch::attempts`]), judges the response, and receives the
//! body.
//!
//! [`run`] is a fetch that clients share: [`task`] up to its head, [`apply`] for the verdict, then its [`body`] or a
//! [`revalidation`]. This module does not answer clients.

mod affinity;
pub(crate) mod apply;
pub(crate) mod attempts;
pub(crate) mod body;
pub(crate) mod diagnosis;
pub(crate) mod fallback;
mod for_function;
pub(crate) mod last_resort;
mod not_storable;
mod origin_path;
pub(crate) mod priority;
pub(crate) mod recall;
mod recheck;
pub(crate) mod request_head;
pub(crate) mod resume;
pub(crate) mod revalidation;
pub(crate) mod slice_run;
mod span;
pub(crate) mod storing;
pub(crate) mod task;
mod upstream_order;
pub(crate) mod waiting_request;

use std::sync::Arc;

use http::response::Parts;
use http::{Response, StatusCode};
use http_body::Body as _;
use meridian_control_node::batch::join_batch;
use meridian_edge_rules::age::age_value;
use meridian_edge_rules::exchange::ResponseView;
use meridian_edge_rules::verdict::Source;

use crate::collapse::flight::FetchResult;
use crate::error::FetchError;
use crate::fetch::apply::{Unshared, apply_uncached};
use crate::fetch::attempts::Answered;
use crate::fetch::request_head::Purpose;
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::list_surrogate_headers;
use crate::fetch::task::{Fetch, Received};
use crate::http::header_kinds::HeaderKinds;
use crate::purge::epochs::PurgeState;
use crate::respond::negotiate::will_have_forms;
use crate::respond::{forbid_caching, shield_headers};
use crate::site::Site;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::not_stored::Reason;
use crate::upstream::body::UpstreamBody;
use crate::upstream::peer_edges::Child;
use crate::upstream::shield_response::Fill;

/// Fetches a whole response: asks upstream, lands the flight, receives the body and stores it.
pub(crate) async fn run(task: Fetch) {
    let received = task.send_request(|validated| match validated {
        Some(stored) => Purpose::Validate(&stored.head().validators),
        None => Purpose::Store,
    });
    if let Some(received) = received.await {
        join_batch().await;
        receive(&task, received).await;
    }
}

/// Judges a response that is not partial, lands the flight, and receives the body.
pub(crate) async fn receive(task: &Fetch, received: Received<'_>) {
    let Received { answered: Answered { mut response, upstream }, validated, times } = received;
    let Fetch { context, key, forward, lead } = task;
    let (times, fill) = (&times, Fill::of(&response));
    if fill.is_some_and(|fill| fill.is_last_resort) {
        return not_storable::leave(task, &upstream, response, Reason::LAST_RESORT, times.received);
    }
    if response.status() == StatusCode::NOT_MODIFIED {
        let Some(stored) = validated else {
            let (upstream, reason) = (upstream.name.clone(), "304 to a request without conditions");
            let error = FetchError::HttpProtocolError { upstream, reason };
            return lead.flight.land(FetchResult::Failed(Arc::new(error)));
        };
        return task.apply_not_modified(stored, response.headers(), fill, times);
    }

    let view = ResponseView { status: response.status(), headers: response.headers() };
    // A shield that does not say which purges it has applied may have sent a purged response.
    let is_unknown = fill.is_some_and(|fill| !fill.may_be_stored());
    let why = match task.judge(Source::Get, &view, fill, times) {
        Err(Unshared { why, last_resort }) => {
            if let Some(copy) = last_resort.filter(|_| !is_unknown) {
                last_resort::take_copy(task, *copy, &mut response, times);
            }
            Reason(why.token())
        }
        Ok(_) if view.status.is_server_error() && (is_unknown || has_older_response(task)) => {
            Reason::SERVER_ERROR
        }
        Ok(_) if is_unknown => return not_storable::leave_unknown(task, response, times.received),
        Ok(draft) => {
            let sliced = task.find_sliced_length(&draft, view.headers, response.body());
            if let (None, Err(too_large)) = (sliced, check_size(&context.core, response.body())) {
                apply_uncached(
                    context,
                    key,
                    lead.flight.ticket(),
                    Source::Pass,
                    &view,
                    fill,
                    times,
                );
                too_large
            } else {
                let (Parts { status, headers, .. }, mut body) = response.into_parts();
                let head = draft.finish(|| headers);
                diagnosis::compare_stored(context, key, forward.why, &head, &mut body);
                let Some(length) = sliced else {
                    return task.store_body(&upstream, head, body, times).await;
                };
                let slices = 0..length.div_ceil(context.site.ranges.slice_size);
                return task.store_sliced(head, length, SlicedBody { status, slices, body }, times);
            }
        }
    };
    diagnosis::examine_unstored(context, key, why, &mut response, times);
    not_storable::leave(task, &upstream, response, why, times.received);
}

/// Whether caching an error could hide a good response, also one that a slow or starting disk has not delivered.
fn has_older_response(task: &Fetch) -> bool {
    let RequestContext { core, site, .. } = &task.context;
    let (store, key) = (&core.edge.store, task.key.as_str());
    let is_good = |old: &Stored| {
        !old.head().status.is_server_error() && store.purge_state(key, old) != PurgeState::Purged
    };
    task.forward.stale.iter().chain(&store.variants(key)).any(is_good)
        || recall::source(core, site, key).is_some()
        || core.edge.disk.as_ref().is_some_and(|disk| disk.is_loading())
}

/// Checks that a body of the announced length may be stored, and that there is memory for it.
///
/// # Errors
/// Why it is passed through instead.
pub(crate) fn check_size(core: &Core, body: &UpstreamBody) -> Result<(), Reason> {
    let settings = core.edge.settings();
    let limits = &settings.cache;
    let length = body.size_hint().lower();
    if length > limits.max_body.get().min(limits.in_flight.get()) {
        return Err(Reason::MAX_BODY);
    }
    if length > 0 && !core.edge.memory.has_room(length) { Err(Reason::NO_ROOM) } else { Ok(()) }
}

/// Prepares a response for the only client that gets it.
pub(crate) fn for_client(
    site: &Site,
    matched: Matched,
    child: Option<&Child>,
    mut response: Response<UpstreamBody>,
) -> Response<UpstreamBody> {
    let status = response.status();
    let said = (!matched.is_empty())
        .then(|| site.rules.of_response(matched, &site.policy, status, response.headers()));
    if !site.expose_surrogate_headers && child.is_none() {
        for name in list_surrogate_headers(site, HeaderKinds::classify(response.headers())) {
            response.headers_mut().remove(name);
        }
    }
    shield_headers::of_origin(child, &mut response);
    // Another edge applies the rules for clients itself.
    if let Some(said) = said.filter(|_| child.is_none()) {
        said.strip(response.headers_mut());
        let age = age_value(response.headers());
        said.amendment.apply(response.headers_mut(), age);
        if Fill::of(&response).is_some_and(|fill| fill.is_last_resort) {
            forbid_caching(response.headers_mut());
        }
    }
    affinity::set_cookie(&mut response);
    let length = response.body().size_hint().exact();
    let status = response.status();
    will_have_forms(site, status, response.headers_mut(), length);
    response
}
