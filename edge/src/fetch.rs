//! A fetch: asks an origin ([`crate::fetch::attempts`]), judges the response, and receives the
//! body.
//!
//! [`run`] is the [`task`] of a fetch that clients share. This module does not answer clients.

pub(crate) mod attempts;
mod not_storable;
pub(crate) mod priority;
pub(crate) mod recall;
pub(crate) mod request_head;
pub(crate) mod resume;
mod span;
pub(crate) mod task;
pub(crate) mod waiting_request;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use meridian_control_node::http1::writer::{has_content_length, set_content_length};
use meridian_edge_rules::age::age_value;
use meridian_edge_rules::decide::Forward;
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::storable::NotStorable;
use meridian_edge_rules::stored::StoredHead;
use meridian_edge_rules::targeted::SURROGATE_CONTROL;
use meridian_edge_rules::validate::Validators;
use tokio::time::timeout;
use tracing::debug;

use crate::collapse::arriving_body::{Flow, Pushed};
use crate::collapse::flight::{FetchResult, Partial, WaiterGuard};
use crate::collapse::{Lead, Wanted};
use crate::error::{BodyError, FetchError};
use crate::fetch::attempts::Answered;
use crate::fetch::priority::is_covered;
use crate::fetch::request_head::{Purpose, varies_by_edge};
use crate::fetch::task::{FetchTask, Received};
use crate::purge::epochs::Mark;
use crate::purge::tags::labels;
use crate::respond::negotiate::{self, first_forms, will_have_forms};
use crate::respond::shield_headers;
use crate::site::Site;
use crate::site::evaluate;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::body::StoredBody;
use crate::store::encodings::Forms;
use crate::store::header_lines::{HeaderLines, opened};
use crate::store::key::CacheKey;
use crate::store::not_stored::Reason;
use crate::store::{Fate, Stored};
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;
use crate::upstream::peer_edges::Child;
use crate::upstream::shield_response::Fill;

/// Labels for purges, and instructions for surrogates: these are for the edge, not for clients.
const SURROGATE: [HeaderName; 3] = [
    HeaderName::from_static("surrogate-key"),
    HeaderName::from_static("cache-tag"),
    SURROGATE_CONTROL,
];
/// Responses that bodies up to this size share keep their receive buffer: a shared buffer would
/// cost each small response 32 bytes permanently.
const SMALL: u64 = 4096;

/// Fetches a whole response: asks upstream, lands the flight, receives the body and stores it.
pub(crate) async fn run(task: FetchTask) {
    let received = task.ask(|validated| match validated {
        Some(stored) => Purpose::Validate(&stored.head().validators),
        None => Purpose::Store,
    });
    if let Some(received) = received.await {
        receive(&task, received).await;
    }
}

/// Judges a response that is not partial, lands the flight, and receives the body.
pub(crate) async fn receive(task: &FetchTask, received: Received<'_>) {
    let Received { answered: Answered { response, upstream }, validated, times } = received;
    let FetchTask { context, key, forward, lead } = task;
    let RequestContext { core, site, client, .. } = context;
    let times = &times;
    let fill = Fill::of(&response);
    if let Some(fill) = fill {
        lead.flight.fill(fill.stamp());
    }
    let (head, body) = response.into_parts();

    if head.status == StatusCode::NOT_MODIFIED {
        let Some(stored) = validated else {
            let (upstream, reason) = (upstream.name.clone(), "304 to a request without conditions");
            let error = FetchError::HttpProtocolError { upstream, reason };
            return lead.flight.land(FetchResult::Failed(Arc::new(error)));
        };
        let update = Update {
            request: &client.headers,
            response: &head.headers,
            times,
            matched: client.matched,
            stamp: lead.flight.filled(),
            fill,
        };
        let stored = confirmed(core, site, key, stored, &update);
        return lead.flight.land(FetchResult::Validated(stored));
    }
    let refuse = head.status.is_server_error() && forward.stale.is_some();
    let request = context.view();
    let view = ResponseView { status: head.status, headers: &head.headers };
    let is_unknown = fill.is_some_and(|fill| !fill.may_be_stored());
    let refuse = refuse || (is_unknown && head.status.is_server_error());
    let too_large = check_size(core, &body).err();
    let mut storable = match evaluate::stored_head(site, client.matched, &request, &view, times) {
        Ok(_) if is_unknown && !refuse => {
            let response = Response::from_parts(head, body);
            return not_storable::leave_unknown(task, response, times.received);
        }
        Ok(stored) if !refuse && too_large.is_none() && !varies_by_edge(&head.headers) => stored,
        unstored @ (Ok(_) | Err(_)) => {
            if let Err(NotStorable::NoStore | NotStorable::Private) = unstored {
                supersede(core, key, &request, &view, times);
            }
            let why = not_storable::reason(unstored.err(), refuse, too_large);
            let response = Response::from_parts(head, body);
            return not_storable::leave(task, &upstream, response, why, times.received);
        }
    };
    if let Some(fill) = fill {
        fill.limit(&mut storable);
    }
    let request = &client.headers;
    let goal = Goal { lead, key, request, forward: Some(forward), upstream: &upstream };
    let stored = receive_and_store(core, site, goal, storable, body, times).await;
    negotiate::prepare(core, site, &client.headers, stored.as_ref());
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
    let Update { request, response, times, matched, stamp, fill } = *update;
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
    let mut head = evaluate::freshened(site, matched, before, request, response, times);
    if let Some(fill) = fill {
        fill.limit(&mut head);
    }
    let surrogate = prepare(site, &mut head, times);
    set_length(&mut head, stored.body().len());
    let first = first_forms(site, key, &mut head, stored.body());
    let forms = first.map(|first| stored.forms().map_or(first, Forms::renewed));
    let labels = labels(&core.edge.epochs, &key.resource(), &surrogate, &head.headers);
    let mark = Mark::new(stamp.max(stored.mark().stamp()), labels);
    let anew = Stored::new(key, &head, &surrogate, stored.body().clone(), mark).with_forms(forms);
    anew.renewing(stored, times.received)
}

/// A response for a single client, which may be stored while the client reads it.
pub(crate) struct Keep {
    pub(crate) lead: Lead,
    /// The header fields of the request.
    pub(crate) request: HeaderMap,
    pub(crate) head: StoredHead,
    pub(crate) times: Exchange,
}

impl Keep {
    /// Starts to store it. The client reads the response through the guard.
    pub(crate) fn begin(
        self,
        core: &Arc<Core>,
        site: &Arc<Site>,
        answered: Answered,
    ) -> WaiterGuard {
        let guard = self.lead.add_waiter();
        let (core_, site_) = (Arc::clone(core), Arc::clone(site));
        drop(core.tasks.spawn(async move {
            let Self { lead, request, head, times } = self;
            let Answered { response, upstream } = answered;
            let (lead, request, upstream) = (&lead, &request, &upstream);
            let goal = Goal { lead, key: lead.key(), request, forward: None, upstream };
            receive_and_store(&core_, &site_, goal, head, response.into_body(), &times).await;
        }));
        guard
    }
}

/// Prepares a head for all clients, and returns the fields that are not for clients.
pub(crate) fn prepare(site: &Site, head: &mut StoredHead, times: &Exchange) -> HeaderMap {
    let mut surrogate = HeaderMap::new();
    for name in SURROGATE {
        if !head.headers.contains_key(&name) {
            continue;
        }
        for value in head.headers.get_all(&name) {
            surrogate.append(name.clone(), value.clone());
        }
        if !site.expose_surrogate_headers {
            head.headers.remove(&name);
        }
    }
    if !head.headers.contains_key(header::DATE) {
        // RFC 9110 §6.6.1: a cache adds a missing Date.
        let date = httpdate::fmt_http_date(times.received.wall);
        if let Ok(date) = HeaderValue::from_str(&date) {
            head.headers.insert(header::DATE, date);
        }
    }
    surrogate
}

/// Prepares a response for the only client that gets it.
pub(crate) fn for_client(
    site: &Site,
    matched: Matched,
    child: Option<&Child>,
    mut response: Response<UpstreamBody>,
) -> Response<UpstreamBody> {
    let status = response.status();
    let said = (matched != Matched::NONE)
        .then(|| site.rules.of_response(matched, &site.policy, status, response.headers()));
    if !site.expose_surrogate_headers && child.is_none() {
        for name in SURROGATE {
            response.headers_mut().remove(name);
        }
    }
    shield_headers::of_origin(child, &mut response);
    // Another edge applies the rules for clients itself.
    if let Some(said) = said.filter(|_| child.is_none()) {
        said.strip(response.headers_mut());
        let age = age_value(response.headers());
        said.amendment.apply(response.headers_mut(), age);
    }
    let length = response.body().size_hint().exact();
    let status = response.status();
    will_have_forms(site, status, response.headers_mut(), length);
    response
}

/// A status without a body must not have a length (RFC 9110 §8.6).
fn set_length(head: &mut StoredHead, length: u64) {
    if head.status == StatusCode::NO_CONTENT {
        head.headers.remove(header::CONTENT_LENGTH);
    } else {
        set_content_length(&mut head.headers, length);
    }
}

/// How much of a body is still received for the store after the last client has left.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Leftover {
    /// `cache.finish_abandoned`.
    bytes: u64,
    /// The time limit for a response head.
    time: Duration,
    /// How long a stream may be silent without clients.
    silence: Duration,
}

impl Leftover {
    pub(crate) fn of(core: &Core, upstream: &Upstream) -> Self {
        let limits = &upstream.limits;
        let bytes = core.edge.settings().cache.finish_abandoned.get();
        Self { bytes, time: limits.total, silence: limits.between_bytes }
    }
}

/// The destination of a body.
#[derive(Clone, Copy)]
pub(crate) struct Goal<'a> {
    pub(crate) lead: &'a Lead,
    /// The key in the store.
    pub(crate) key: &'a CacheKey,
    /// The header fields of the request.
    pub(crate) request: &'a HeaderMap,
    /// The previous stored response, if it matters.
    pub(crate) forward: Option<&'a Forward<Stored>>,
    /// The source.
    pub(crate) upstream: &'a Upstream,
}

impl Goal<'_> {
    /// Records an incomplete body. If a stale response may replace it, requests get that for a
    /// while, since the next fetch would probably fail, too.
    fn missed(&self, core: &Core, site: &Site, source: BodyError) {
        let is_covered = self.forward.is_some_and(|forward| is_covered(core, site, forward));
        let lifetime = site.resilience.failure_ttl;
        if source.is_of_upstream() && is_covered && !lifetime.is_zero() {
            let upstream = self.upstream.name.clone();
            let error = FetchError::HttpResponseIncomplete { upstream, source };
            self.lead.flight.fail_until(core.mono() + lifetime);
            self.lead.flight.land(FetchResult::Failed(Arc::new(error)));
        }
    }
}

/// Receives the body while clients read it, and stores it when it is complete.
pub(crate) async fn receive_and_store(
    core: &Core,
    site: &Site,
    goal: Goal<'_>,
    mut head: StoredHead,
    mut body: UpstreamBody,
    times: &Exchange,
) -> Option<Stored> {
    let Goal { lead, key, request, upstream, .. } = goal;
    // Without a TTL and a validator it is only kept in case of an outage; cameras and logs send `no-cache`.
    if body.is_stream()
        && (head.ttl(times.received) > 0 || head.validators.conditions().next().is_some())
    {
        body.expect_end(upstream, &head.headers);
    }
    let (edge, leftover) = (&core.edge, Leftover::of(core, upstream));
    let surrogate = prepare(site, &mut head, times);
    let (length, max_body) = (body.size_hint().exact(), edge.settings().cache.max_body.get());
    let flow = Flow::new(&edge.memory, max_body, length);
    let _ending = Ending(&flow);
    let tags = labels(&edge.epochs, &key.resource(), &surrogate, &head.headers);
    let has_forms = will_have_forms(site, head.status, &mut head.headers, length);
    let flow_ = Arc::clone(&flow);
    let is_settled = length.is_some_and(|length| has_content_length(&head.headers, length))
        && !head.headers.contains_key(header::TRAILER);
    let lines = is_settled.then(|| HeaderLines::stored(key.as_str(), &head.headers, &surrogate));
    let partial =
        Partial { head, tags, surrogate, flow: flow_, length, part: None, has_forms, lines };
    let partial = Arc::new(partial);
    edge.collapse.bring_together(key);
    lead.flight.land(FetchResult::Shared(Arc::clone(&partial)));

    let ended = pump(core, lead, body, &flow, length, leftover).await;
    let mut stored = None;
    match (ended, flow.whole()) {
        (Ok(()), Some(chunks)) => {
            let body = StoredBody::kept(&chunks, &edge.memory_files, &edge.memory).await;
            if body.len() > SMALL {
                flow.hand_over(body.pieces());
            }
            let mark = Mark::new(lead.flight.filled(), partial.tags.clone());
            let whole = match &partial.lines {
                Some(lines) => {
                    let forms = partial.has_forms.then(|| Forms::new(key.clone(), body.clone()));
                    let head = partial.head.keeping(|_| lines.clone());
                    Stored::of(head, body, mark).with_forms(forms)
                }
                None => whole(site, key, partial.head.clone(), &partial.surrogate, body, mark),
            };
            stored = Some(put(core, key, request, whole));
        }
        // The next response will be too large as well; lack of memory is temporary.
        (Ok(()), None) if flow.received() > max_body => {
            edge.not_stored.note(key, Reason::MAX_BODY, core.mono());
            edge.collapse.keep_apart(key, core.mono());
        }
        (Ok(()), None) => edge.not_stored.note(key, Reason::NO_ROOM, core.mono()),
        (Err(error), _) => {
            edge.not_stored.note(key, Reason::INCOMPLETE, core.mono());
            debug!(%error, %key, "incomplete response body");
            goal.missed(core, site, error);
        }
    }
    // Readers see the end only now: a client that asks again then finds the stored response.
    flow.end(ended);
    stored
}

/// The stored form of a complete body, with its head and the instructions for surrogates.
pub(crate) fn whole(
    site: &Site,
    key: &CacheKey,
    mut head: StoredHead,
    surrogate: &HeaderMap,
    body: StoredBody,
    mark: Mark,
) -> Stored {
    set_length(&mut head, body.len());
    head.headers.remove(header::TRAILER); // stored responses have no trailers
    let forms = first_forms(site, key, &mut head, &body);
    Stored::new(key, &head, surrogate, body, mark).with_forms(forms)
}

/// Stores the response to `request`.
pub(crate) fn put(core: &Core, key: &CacheKey, request: &HeaderMap, whole: Stored) -> Stored {
    core.edge.store.insert(&whole, request);
    core.estimate(key.as_str(), || whole.weight());
    whole
}

/// Ends a flow when its task is dropped, so that readers do not wait forever.
pub(crate) struct Ending<'a>(pub(crate) &'a Flow);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.end(Err(BodyError::Incomplete)); // has no effect if the flow has already ended
    }
}

pub(crate) async fn pump(
    core: &Core,
    lead: &Lead,
    mut body: UpstreamBody,
    flow: &Flow,
    length: Option<u64>,
    leftover: Leftover,
) -> Result<(), BodyError> {
    // When the last client left, and the number of bytes at that time.
    let mut left = None;
    let mut has_spilled = false;
    while let Some(frame) = next_frame(lead, &mut body, flow, leftover).await? {
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(frame) => {
                frame.into_trailers().into_iter().for_each(|fields| flow.set_trailers(fields));
                continue;
            }
        };
        if flow.push(data) == Pushed::Spilled {
            if !std::mem::replace(&mut has_spilled, true) {
                // Requests that cannot join it must not queue behind each other.
                core.edge.collapse.keep_apart(lead.key(), core.mono());
            }
            if !room(lead, flow).await {
                return Err(BodyError::Abandoned);
            }
        }
        if lead.wanted == Wanted::ByStore || lead.flight.is_awaited() || flow.readers() > 0 {
            left = None;
            continue;
        }
        let (now, received) = (core.mono(), flow.received());
        let (since, by_then) = *left.get_or_insert((now, received));
        let goes_on = match length {
            Some(length) => length.saturating_sub(received) <= leftover.bytes,
            None => received - by_then <= leftover.bytes,
        };
        let in_time = now.saturating_duration_since(since) <= leftover.time;
        if !(goes_on && in_time) && flow.abandon() {
            return Err(BodyError::Abandoned);
        }
    }
    Ok(())
}

/// The next part of a body. A stream may be silent for long, unless its last client has left.
async fn next_frame(
    lead: &Lead,
    body: &mut UpstreamBody,
    flow: &Flow,
    leftover: Leftover,
) -> Result<Option<Frame<Bytes>>, BodyError> {
    if !body.is_stream() {
        return body.frame().await.transpose();
    }
    loop {
        if let Ok(frame) = timeout(leftover.silence, body.frame()).await {
            return frame.transpose();
        }
        if !lead.flight.is_awaited() && flow.readers() == 0 && flow.abandon() {
            return Err(BodyError::Abandoned);
        }
    }
}

/// Waits for room in a flow with bounded memory. `false`: no client reads it any more.
async fn room(lead: &Lead, flow: &Flow) -> bool {
    while !flow.room().await {
        if lead.flight.is_awaited() {
            lead.flight.wait_for_departure().await;
        } else if flow.abandon() {
            return false;
        }
    }
    true
}
