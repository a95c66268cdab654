//! A fetch: asks an origin ([`crate::fetch::attempts`]), judges the response, and receives the
//! body.
//!
//! [`run`] is a fetch that clients share: [`task`] up to its head, then its [`body`]. This module does not answer clients.

mod affinity;
pub(crate) mod attempts;
pub(crate) mod body;
pub(crate) mod diagnosis;
mod for_function;
pub(crate) mod last_resort;
mod not_storable;
mod origin_path;
pub(crate) mod priority;
pub(crate) mod recall;
pub(crate) mod request_head;
pub(crate) mod resume;
pub(crate) mod slice_run;
mod span;
pub(crate) mod storing;
pub(crate) mod task;
mod upstream_order;
pub(crate) mod waiting_request;

use std::sync::Arc;

use http::{HeaderMap, Response, StatusCode};
use http_body::Body as _;
use meridian_control_node::batch::join_batch;
use meridian_edge_rules::age::age_value;
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::storable::NotStorable;
use meridian_edge_rules::validate::Validators;

use crate::collapse::flight::FetchResult;
use crate::error::FetchError;
use crate::fetch::attempts::Answered;
use crate::fetch::request_head::{Purpose, varies_by_edge};
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::{list_surrogate_headers, prepare, set_length};
use crate::fetch::task::{Fetch, Received};
use crate::functions::cache_options::CacheOptions;
use crate::http::header_kinds::HeaderKinds;
use crate::purge::epochs::Mark;
use crate::purge::tags::labels;
use crate::respond::negotiate::{first_forms, will_have_forms};
use crate::respond::{forbid_caching, shield_headers};
use crate::site::Site;
use crate::site::evaluate;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::encodings::Forms;
use crate::store::header_lines::opened;
use crate::store::key::CacheKey;
use crate::store::not_stored::Reason;
use crate::store::{Fate, Stored};
use crate::upstream::Upstream;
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
    let Received { answered: Answered { response, upstream }, validated, times } = received;
    let Fetch { context, key, forward, lead } = task;
    let RequestContext { core, site, .. } = context;
    let times = &times;
    let fill = Fill::of(&response);
    if let Some(fill) = fill {
        lead.flight.fill(fill.stamp());
        if fill.is_last_resort {
            return not_storable::leave(
                task,
                &upstream,
                response,
                Reason::LAST_RESORT,
                times.received,
            );
        }
    }
    let (head, mut body) = response.into_parts();

    if head.status == StatusCode::NOT_MODIFIED {
        let result = apply_not_modified(task, &upstream, validated, &head.headers, times, fill);
        return lead.flight.land(result);
    }
    let request = context.view();
    let view = ResponseView { status: head.status, headers: &head.headers };
    let is_unknown = fill.is_some_and(|fill| !fill.may_be_stored());
    let refuse = head.status.is_server_error() && (is_unknown || has_older_response(task));
    let storable = context.draft_head(&view, times);
    let sliced =
        storable.as_ref().ok().and_then(|head| task.find_sliced_length(head, view.headers, &body));
    let too_large = check_size(core, &body).err().filter(|_| sliced.is_none());
    let mut storable = match storable {
        Ok(_) if is_unknown && !refuse => {
            let response = Response::from_parts(head, body);
            return not_storable::leave_unknown(task, response, times.received);
        }
        Ok(stored) if !refuse && too_large.is_none() && !varies_by_edge(&head.headers) => {
            stored.finish(|| head.headers)
        }
        unstored @ (Ok(_) | Err(_)) => {
            if let Err(NotStorable::NoStore | NotStorable::Private) = unstored {
                supersede(core, key, &request, &view, times);
            }
            let mut response = Response::from_parts(head, body);
            if !is_unknown && let Err(NotStorable::NoLifetime | NotStorable::NoValidator) = unstored
            {
                last_resort::take_copy(context, key, lead, &mut response, times);
            }
            let why = not_storable::reason(unstored.err(), refuse, too_large);
            diagnosis::examine_unstored(context, key, why, &mut response, times);
            return not_storable::leave(task, &upstream, response, why, times.received);
        }
    };
    if let Some(fill) = fill {
        fill.limit(&mut storable);
    }
    diagnosis::compare_stored(context, key, forward.why, &storable, &mut body);
    if let Some(length) = sliced {
        let slices = 0..length.div_ceil(site.ranges.slice_size);
        return task.store_sliced(
            storable,
            length,
            SlicedBody { status: head.status, slices, body },
            times,
        );
    }
    task.store_body(&upstream, storable, body, times).await;
}

/// The result of a 304 with the headers `response`.
fn apply_not_modified(
    task: &Fetch,
    upstream: &Upstream,
    validated: Option<&Stored>,
    response: &HeaderMap,
    times: &Exchange,
    fill: Option<Fill>,
) -> FetchResult {
    let Fetch { context, key, forward, lead } = task;
    let RequestContext { core, site, client, .. } = context;
    let Some(stored) = validated else {
        let (upstream, reason) = (upstream.name.clone(), "304 to a request without conditions");
        let error = FetchError::HttpProtocolError { upstream, reason };
        return FetchResult::Failed(Arc::new(error));
    };
    let update = Update {
        request: &client.headers,
        response,
        times,
        matched: client.matched,
        stamp: lead.flight.filled(),
        fill,
        options: client.cache_options(),
    };
    let stored = confirmed(core, site, key, stored, &update);
    diagnosis::note_unchanged(context, forward.why);
    FetchResult::Validated(stored)
}

/// Whether caching an error could replace a good response, also one that a slow or starting disk has not delivered.
fn has_older_response(task: &Fetch) -> bool {
    let RequestContext { core, site, .. } = &task.context;
    task.forward.stale.is_some()
        || recall::source(core, site, task.key.as_str()).is_some()
        || core.edge.disk.as_ref().is_some_and(|disk| disk.is_loading())
}

/// A newer response that cannot be stored makes the stored one stale, unless it is an error.
fn supersede(
    core: &Core,
    key: &CacheKey,
    request: &RequestView<'_>,
    newer: &ResponseView<'_>,
    times: &Exchange,
) {
    if !newer.status.is_success() && !newer.status.is_redirection() {
        return;
    }
    core.edge.store.update(key, |old| {
        let (head, now) = (old.head(), times.received);
        let is_older = head.arrived <= times.sent.mono && head.vary.matches(request.headers);
        if is_older && head.ttl(now) > 0 { Fate::Replace(old.superseded(now)) } else { Fate::Keep }
    });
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

/// An update of a stored response by a 304, or by a 200 to HEAD.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Update<'a> {
    /// The header fields of the request.
    pub(crate) request: &'a HeaderMap,
    pub(crate) response: &'a HeaderMap,
    pub(crate) times: &'a Exchange,
    /// The rules of the site that match the request.
    pub(crate) matched: Matched,
    /// The purge number at the last validation. An existing higher number is kept.
    pub(crate) stamp: u64,
    /// Set if the response came through a shield.
    pub(crate) fill: Option<Fill>,
    pub(crate) options: Option<&'a CacheOptions>,
}

/// Stores the result of a 304: updates the validated response, and all others that fit the request
/// and have the same strong validator (RFC 9111 §4.3.4).
fn confirmed(
    core: &Core,
    site: &Site,
    key: &CacheKey,
    stored: &Stored,
    update: &Update<'_>,
) -> Stored {
    let anew = freshened(core, site, key, stored, update);
    let (before, after) = (&stored.head().vary, &anew.head().vary);
    let strong = Validators::of(update.response).etag.filter(|tag| !tag.weak);
    core.edge.store.update(key, |other| {
        let head = other.head();
        if head.vary == *before {
            // The same variant. If other fields select it now, the old entry is removed.
            return if before == after { Fate::Keep } else { Fate::Drop };
        }
        let is_same = strong.as_ref().is_some_and(|theirs| {
            head.validators.etag.as_ref().is_some_and(|ours| ours.strong_eq(theirs))
        });
        if is_same && head.vary.matches(update.request) {
            Fate::Replace(freshened(core, site, key, other, update))
        } else {
            Fate::Keep
        }
    });
    core.edge.store.insert(&anew, update.request);
    anew
}

/// A stored response with updated fields (RFC 9111 §3.2).
pub(crate) fn freshened(
    core: &Core,
    site: &Site,
    key: &CacheKey,
    stored: &Stored,
    update: &Update<'_>,
) -> Stored {
    let Update { request, response, times, matched, stamp, fill, options } = *update;
    if stored.head().is_last_resort_only() {
        return stored.clone(); // nothing shows that its body is still right
    }
    // The original instructions for surrogates remain valid if the 304 has none.
    let mut before = opened(stored.head());
    before.unamend();
    let surrogate = stored.surrogate();
    for name in surrogate.keys() {
        before.headers.remove(name);
        for value in surrogate.get_all(name) {
            before.headers.append(name.clone(), value.clone());
        }
    }
    let mut head = evaluate::freshened(site, matched, before, request, response, times, options);
    if site.auth.has_identity(request) {
        head.memory_only = true;
    }
    if let Some(fill) = fill {
        fill.limit(&mut head);
    }
    let surrogate = prepare(site, &mut head, times);
    set_length(&mut head, stored.body().len());
    let first = first_forms(site, key, &mut head, stored.body());
    let forms = first.map(|first| stored.forms().map_or(first, Forms::renewed));
    let labels = labels(&core.edge.epochs, || key.resource(), &surrogate, &head.headers);
    let max_stamp = site.retired.get().map_or(u64::MAX, |retired| retired.epoch());
    let mark = Mark::new(stamp.max(stored.mark().stamp()).min(max_stamp), labels);
    let anew = Stored::new(key, &head, &surrogate, stored.body().clone(), mark).with_forms(forms);
    anew.renewing(stored, times.received)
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

/// Stores the response to `request`.
pub(crate) fn put(core: &Core, key: &CacheKey, request: &HeaderMap, whole: Stored) -> Stored {
    core.edge.store.insert(&whole, request);
    core.estimate(key.as_str(), || whole.weight());
    whole
}
