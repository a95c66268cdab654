//! Attempts of a request: which origins to ask, how often, and when to give up. Ends with the
//! response head.
//!
//! # Invariants
//! - All attempts and waits share one deadline.
//! - As long as another attempt is possible, the client has received nothing.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::response::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, Version, header};
use meridian_control_node::traces::span::Span;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_rules::derived::known_as;
use meridian_edge_rules::exchange::Exchange;
use meridian_edge_rules::hop_by_hop::remove_hop_by_hop;
use meridian_edge_rules::time::Now;
use meridian_edge_rules::validate::Validators;
use tokio::select;
use tokio::time::sleep;
use tracing::debug;

use crate::downstream::client_request::ClientRequest;
use crate::downstream::tunnel::{Far, is_to};
use crate::downstream::uncounted::UNCOUNTED;
use crate::error::{BodyError, FetchError};
use crate::fetch::affinity::offer_cookie;
use crate::fetch::origin_path::{OriginPath, refuse_for_bucket};
use crate::fetch::priority::{Need, Priority};
use crate::fetch::request_head::{Purpose, Sender, request_head};
use crate::fetch::span;
use crate::fetch::upstream_order::{Order, explain_empty_order, order_upstreams, pin_key};
use crate::http::destination::Destination;
use crate::http::header_kinds::HeaderKinds;
use crate::http::request_body::RequestBody;
use crate::http::unkeyed_input::{is_override, vary_by_origin};
use crate::http::withheld::Withheld;
use crate::site::Site;
use crate::site::evaluate;
use crate::state::request_context::RequestContext;
use crate::state::{Asker, Core};
use crate::store::key::counted;
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;
use crate::upstream::exchange::{Failed, Lease, exchange};
use crate::upstream::peer_edges::{Counters, REHEARSAL, VISITOR, is_signed, remove_internal};
use crate::upstream::repeat::is_repeatable;
use crate::upstream::request::OriginRequest;
use crate::upstream::resilience::bulkhead::{Full, Rank};
use crate::upstream::resilience::deadline::Deadline;
use crate::upstream::resilience::guard::Call;
use crate::upstream::resilience::permit::Permit;
use crate::upstream::resilience::retry::{Ended, Next, Tries, next};
use crate::upstream::resilience::slow_call::CallTimer;
use crate::upstream::s3::fetch::fetch_object;
use crate::upstream::s3::filter_request_headers;
use crate::upstream::shield_response::Fill;
use crate::upstream::shields::wait_until_abandoned;

/// A response head with its unread body.
pub(crate) struct Answered {
    pub(crate) response: Response<UpstreamBody>,
    pub(crate) upstream: Arc<Upstream>,
}

/// Extension of a response from an unknown proxy: see [`Exchange::is_age_sure`].
#[derive(Debug, Clone, Copy)]
struct AgeUnsure;

impl Answered {
    /// The times of the exchange.
    pub(crate) fn times(&self, sent: Now, received: Now) -> Exchange {
        let is_age_sure = self.response.extensions().get::<AgeUnsure>().is_none();
        Exchange { sent, received, is_age_sure }
    }
}

/// A request and the origins that may answer it.
struct Attempts<'a> {
    core: &'a Core,
    site: &'a Site,
    client: &'a ClientRequest,
    withheld: &'a Withheld,
    purpose: Purpose<'a>,
    priority: Priority<'a>,
    /// The body, if any, is buffered, so no attempt waits for the client.
    is_timed: bool,
    /// The site's origins in the order of the attempts.
    order: Order<'a>,
}

/// The next origin, by its index in the order, and its admission.
struct Turn {
    at: usize,
    call: Call,
    /// When it was admitted, or the end of a pause after that.
    since: Instant,
}

/// Asks the site's origins until one gives a usable response, or no attempt is left.
pub(super) async fn try_upstreams(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    priority: Priority<'_>,
) -> Result<Answered, FetchError> {
    let RequestContext { core, site, client, withheld } = context;
    let had_body = body.is_of_client();
    let mut body = buffer_body(core, site, body).await?;
    let (is_timed, settings) = (!body.is_of_client(), core.edge.settings.load_full());
    let order = order_upstreams(core, &settings.shields, site, client, withheld, purpose);
    let mut attempts =
        Attempts { core, site, client, withheld, purpose, priority, is_timed, order };
    attempts.skip_disagreeing_shields();
    let first = attempts.order.first().ok_or_else(|| explain_empty_order(site, client))?;
    // The time that a client needs to send its body does not count against the origin.
    let now = core.mono();
    let since = if had_body { now } else { priority.since };
    let limit = first.limits.total.min(site.resilience.total).min(priority.time);
    let deadline = Deadline::after(since, limit);
    if deadline.left(now).is_zero() {
        return Err(FetchError::HttpResponseTimeout { upstream: first.name.clone(), limit });
    }
    let mut turn = attempts.turn(0, attempts.order.len(), now)?;
    attempts.of(&turn)?.guard.first(core.meters.edge, now);
    let (mut retries, mut earlier) = (0, 0);
    loop {
        let upstream = Arc::clone(attempts.of(&turn)?);
        let at = turn.at;
        let spare = body.again();
        let outcome = attempts.attempt(&upstream, turn, body, deadline, earlier).await;
        earlier += 1;
        let (outcome, unsent) = match outcome {
            Ok(response) => (Ok(response), None),
            Err(Failed { error, unsent }) => (Err(error), unsent),
        };
        let ended = match &outcome {
            Ok(response) => Ended::Answered(response.status(), response.headers()),
            Err(error) => Ended::Failed(error),
        };
        let answered = |outcome: Result<_, _>| {
            outcome.map(|response| Answered { response, upstream: Arc::clone(&upstream) })
        };
        let next = what_next(&upstream, &attempts.tries(&upstream, at, retries), ended);
        let Some(again) = spare.or(unsent).filter(|_| next != Next::Stop) else {
            return answered(outcome);
        };
        let left = attempts.order.len() - 1 - at.min(attempts.order.len() - 1);
        let count = if next == Next::Elsewhere { left } else { attempts.order.len() };
        let following = attempts.turn(at + 1, count, core.mono());
        let Ok(mut following) = following else { return answered(outcome) };
        if next == Next::Again {
            let Some(pause) = attempts.pause(&upstream, &following, &outcome, retries, deadline)
            else {
                return answered(outcome);
            };
            drop(outcome); // releases the permit and the connection during the pause
            sleep(pause).await;
            following.since = core.mono();
            retries += 1;
        }
        (turn, body) = (following, again);
    }
}

/// Buffers the body if allowed, so that no breaker or permit waits for a slow client.
async fn buffer_body(
    core: &Core,
    site: &Site,
    body: RequestBody,
) -> Result<RequestBody, FetchError> {
    let most = site.origins.iter().map(|upstream| upstream.retry_buffer).max().unwrap_or(0);
    body.gathered(most, &core.edge.body_memory).await.map_err(|error| match error {
        BodyError::TooLarge(limit) => FetchError::RequestTooLarge { limit },
        BodyError::Incomplete
        | BodyError::Stalled(_)
        | BodyError::TooSlow(..)
        | BodyError::ClientGone
        | BodyError::Changed
        | BodyError::Abandoned => {
            FetchError::HttpRequestError { reason: "its body was incomplete" }
        }
    })
}

/// As for any origin. A failed shield is skipped for the next one or the origin, if the request can
/// be repeated or did not reach the shield.
fn what_next(upstream: &Upstream, tries: &Tries, ended: Ended<'_>) -> Next {
    match ended {
        Ended::Failed(error)
            if upstream.is_shield
                && tries.has_others
                && !error.is_of_client()
                && (tries.is_repeatable || error.nothing_was_sent()) =>
        {
            Next::Elsewhere
        }
        Ended::Failed(_) | Ended::Answered(..) => next(&upstream.guard.retry, tries, ended),
    }
}

impl<'a> Attempts<'a> {
    /// A shield matches the rules again, on a request that lacks dropped parameters, checked credentials and more. If
    /// it would treat the request differently, its response does not belong under this edge's key.
    fn skip_disagreeing_shields(&mut self) {
        let Self { site, client, .. } = *self;
        let Some(shield) = self.order.first().filter(|first| first.is_shield) else { return };
        if !site.rules.shapes_conditionally() {
            return;
        }
        let at_shield = self.request(shield, RequestBody::Empty, None).ok().and_then(|request| {
            Some(evaluate::matched(
                site,
                &request.method,
                &Destination::resolve(&request.target.parse().ok()?),
                &request.fields.to_map()?,
                &client.visitor,
            ))
        });
        if !at_shield.is_some_and(|matched| site.rules.shape_alike(matched, client.matched)) {
            self.order.retain(|upstream| !upstream.is_shield);
        }
    }

    fn of(&self, turn: &Turn) -> Result<&Arc<Upstream>, FetchError> {
        let at = turn.at % self.order.len().max(1);
        self.order.get(at).copied().ok_or(FetchError::ProxyInternalError)
    }

    /// The first of `count` origins, cyclically from index `from`, whose breaker admits a call.
    ///
    /// # Errors
    /// That of the last breaker, if none admits the call.
    fn turn(&self, from: usize, count: usize, now: Instant) -> Result<Turn, FetchError> {
        let mut refused = FetchError::ProxyInternalError;
        for at in from..from + count {
            let Some(upstream) = self.order.get(at % self.order.len().max(1)) else { continue };
            if upstream.guard.is_hung() {
                continue; // a shield, so an origin follows
            }
            let client = self.client.network(|address| self.core.edge.trusts(address));
            let asked = upstream.guard.asked(client, &self.client.target);
            if self.core.is_rehearsal() {
                return Ok(Turn { at, call: upstream.guard.admit_unreported(asked), since: now });
            }
            match upstream.guard.admit(asked, self.site.resilience.is_on, self.is_timed, now) {
                Ok(call) => return Ok(Turn { at, call, since: now }),
                Err(error) => {
                    let meter = self.core.meters.edge;
                    meter.increment(&upstream.guard.counters.refused);
                    meter.record(|| upstream.counters.failed(&error));
                    refused = error;
                }
            }
        }
        Err(refused)
    }

    fn tries(&self, upstream: &Upstream, at: usize, retries: u32) -> Tries {
        let is_sent =
            |name: &&HeaderName| !(self.purpose.is_shared() && is_override(name.as_str()));
        let names = self.client.headers.keys().filter(is_sent);
        Tries {
            is_on: upstream.guard.retry.enabled.unwrap_or(self.site.resilience.is_on),
            retries,
            is_repeatable: is_repeatable(&self.client.method, names),
            has_others: at + 1 < self.order.len(),
            is_needed: self.priority.need == Need::Client && !self.core.is_rehearsal(),
        }
    }

    /// The pause before a retry; `None`: no retry.
    fn pause(
        &self,
        failed: &Upstream,
        following: &Turn,
        outcome: &Result<Response<UpstreamBody>, FetchError>,
        retries: u32,
        deadline: Deadline,
    ) -> Option<Duration> {
        let now = self.core.now();
        let answer = outcome.as_ref().ok().map(Response::headers);
        let pause = failed.guard.retry.pause(retries, answer, now.wall)?;
        let fits = pause < deadline.left(now.mono);
        (fits && self.of(following).ok()?.guard.once_more(self.core.meters.edge, now.mono))
            .then_some(pause)
    }

    /// Makes one attempt, and reports the result to the guard of the origin. `earlier`: attempts before it.
    async fn attempt(
        &self,
        upstream: &Arc<Upstream>,
        turn: Turn,
        body: RequestBody,
        deadline: Deadline,
        earlier: u32,
    ) -> Result<Response<UpstreamBody>, Failed> {
        if let Some(refusal) = refuse_for_bucket(self.site, self.client, upstream) {
            return Ok(refusal);
        }
        let Turn { mut call, since, at } = turn;
        let tries = upstream.is_shield.then(|| self.tries(upstream, at, 0));
        let can_move = tries.is_some_and(|tries| tries.is_repeatable) && body.again().is_some();
        let span = span::begin(self.client, upstream, earlier);
        let told = span.as_ref();
        let exchanged = select! {
            biased;
            exchanged = self.exchange(upstream, &mut call, since, body, deadline, told) => exchanged,
            error = wait_until_abandoned(upstream, can_move) => Err(error.into()),
            // This says nothing about the origin.
            () = self.priority.outlived(upstream) => return Err(FetchError::Cancelled.into()),
        };
        let head = exchanged.as_ref().map(|(response, ..)| response.status());
        span::end(span, head.map_err(|failed| &failed.error));
        match exchanged {
            Ok((mut response, took, now)) => {
                upstream.silence.ends(now);
                if let Some(liveness) = &upstream.guard.liveness {
                    liveness.record_response();
                    if let UpstreamBody::Arriving(transfer) = response.body_mut() {
                        transfer.watch_shield(liveness, can_move);
                    }
                }
                if let Some(call) = call.answered(response.status(), took, now) {
                    response.body_mut().report_to(call, now);
                }
                if let Some(took) = took {
                    adapt(upstream, took);
                }
                Ok(response)
            }
            Err(failed) => {
                let error = &failed.error;
                debug!(upstream = upstream.name, %error, "no usable response");
                self.core.meters.edge.record(|| upstream.failed(error));
                call.failed(error, self.core.mono());
                if let FetchError::HttpResponseTimeout { limit, .. } = error {
                    adapt(upstream, *limit); // the origin takes at least that long
                }
                Err(failed)
            }
        }
    }

    /// The response, its latency if that says something about the origin, and the time of its
    /// arrival.
    async fn exchange(
        &self,
        upstream: &Arc<Upstream>,
        call: &mut Call,
        since: Instant,
        body: RequestBody,
        deadline: Deadline,
        span: Option<&Span>,
    ) -> Result<(Response<UpstreamBody>, Option<Duration>, Instant), Failed> {
        let core = self.core;
        // The time that a client needs to send its body says nothing about the origin.
        let is_timed = !body.is_of_client();
        let rank = match (self.priority.need, is_timed) {
            (Need::Background, _) => None,
            (Need::Client | Need::Covered, true) => Some(Rank::Client),
            (Need::Client | Need::Covered, false) => Some(Rank::Upload),
        };
        // Read after all stamps that the response may get.
        let need = if upstream.is_shield { core.edge.cursors.need() } else { None };
        let mut request = self.request(upstream, body, need.as_ref())?;
        span::add_trace_headers(&mut request.fields, self.client, span, self.purpose.is_shared());
        let place = match self.place(upstream, rank, since, deadline).await {
            Ok(place) => place,
            Err(Full { limit }) => {
                let upstream = upstream.name.clone();
                let error = FetchError::ConnectionLimitReached { upstream, limit };
                return Err(Failed { error, unsent: Some(request.body) });
            }
        };
        let began = core.mono();
        let interims =
            |status: StatusCode, fields: &HeaderMap| self.client.forward_interim(status, fields);
        // Held until the response: a gRPC call stays a stream after its request has ended.
        let (upload, upload_failed) = (request.body.open_ended(), request.body.watch_failure());
        let (index, tasks) = (core.index, &core.tasks);
        core.meters.edge.increment(&upstream.counters.requests);
        let slow_at = began.checked_add(upstream.guard.slow_call()).filter(|_| is_timed);
        let mut timer = CallTimer { began, deadline, slow_at, call, clock: &*core.edge.clock };
        let (response, lease) = if let Some(bucket) = &upstream.bucket {
            Box::pin(fetch_object(bucket, upstream, index, place, request, &mut timer, tasks))
                .await?
        } else {
            exchange(upstream, index, place, request, &interims, &mut timer, tasks).await?
        };
        let now = core.mono();
        let took = now.saturating_duration_since(began);
        let mut response = self.received(upstream, response, lease, need.as_ref(), now)?;
        if let UpstreamBody::Arriving(transfer) = response.body_mut() {
            transfer.upload_failed = upload_failed;
        }
        if let Some(upload) = upload.filter(|_| response.body().is_stream()) {
            upload.make_stream();
        }
        Ok((response, (is_timed && !core.is_rehearsal()).then_some(took), now))
    }

    /// The response in the edge's own HTTP version.
    fn received(
        &self,
        upstream: &Upstream,
        response: Response<()>,
        lease: Lease,
        need: Option<&Cursor>,
        now: Instant,
    ) -> Result<Response<UpstreamBody>, FetchError> {
        let core = self.core;
        let fill = self.fill(upstream, response.headers(), need)?;
        let (mut head, ()) = response.into_parts();
        if head.status == StatusCode::SWITCHING_PROTOCOLS {
            return match self.purpose {
                Purpose::Upgrade(protocol) if is_to(&head.headers, protocol) => {
                    Ok(switched(core, head, Far::new(lease)))
                }
                _ => {
                    let (upstream, reason) =
                        (upstream.name.clone(), "it switched protocols unasked");
                    Err(FetchError::HttpProtocolError { upstream, reason })
                }
            };
        }
        let received = std::mem::replace(&mut head.version, Version::HTTP_11); // RFC 9110 §2.5
        let kinds = HeaderKinds::classify(&head.headers);
        if kinds.has(HeaderKinds::HOP_BY_HOP) {
            remove_hop_by_hop(&mut head.headers);
        }
        if kinds.has(HeaderKinds::INTERNAL) {
            remove_internal(&mut head.headers);
        }
        // An edge of this CDN sends `Age`; other proxies may not.
        if fill.is_none() && kinds.has(HeaderKinds::PROXIED) {
            head.extensions.insert(AgeUnsure);
        }
        self.name_form(&mut head);
        if let Some(path) = OriginPath::of(self.site, self.client, upstream) {
            path.map_links(&self.find_target(), &mut head.headers);
        }
        offer_cookie(self.site, self.client, self.withheld, upstream, &mut head.extensions);
        if kinds.has(HeaderKinds::CORS) {
            vary_by_origin(&mut head.headers);
        }
        core.edge.via.add(&mut head.headers, received);
        if let Some(fill) = fill {
            head.extensions.insert(fill);
        }
        let body = UpstreamBody::new(lease, upstream, &mut head.headers, now);
        Ok(Response::from_parts(head, body))
    }

    /// A 304 to a client's own condition confirms the form that the client has (RFC 9111 §4.3.4).
    fn name_form(&self, head: &mut Parts) {
        if head.status == StatusCode::NOT_MODIFIED
            && matches!(self.purpose, Purpose::Pass)
            && let Some(tag) = Validators::of(&head.headers).etag
            && let Some(known) = known_as(&self.client.headers, &tag)
        {
            head.headers.insert(header::ETAG, known.to_value());
        }
    }

    /// Purge state and lifetime of a response that came through a shield.
    fn fill(
        &self,
        upstream: &Upstream,
        answer: &HeaderMap,
        need: Option<&Cursor>,
    ) -> Result<Option<Fill>, FetchError> {
        let Some(nodes) = self.core.edge.nodes.as_ref().filter(|_| upstream.is_shield) else {
            return Ok(None);
        };
        if is_signed(answer) {
            let cursors = &self.core.edge.cursors;
            let discarded = Counters::default();
            let counters = self.core.meters.shield.select(&nodes.counters).unwrap_or(&discarded);
            return Ok(Some(Fill::of_answer(answer, need, cursors, counters)));
        }
        // It did not understand the required purges, so its response may be of any age.
        nodes.counters.refused.fetch_add(1, Ordering::Relaxed);
        let upstream = upstream.name.clone();
        let reason = "it is not a shield of this edge: check the secret and the site";
        Err(FetchError::HttpProtocolError { upstream, reason })
    }

    /// The client's target. A shared response must not depend on anything outside the cache key.
    fn find_target(&self) -> Cow<'a, str> {
        let Self { site, client, .. } = *self;
        let counting = self.purpose.is_shared().then(|| evaluate::query(site, client.matched));
        let target = counting.and_then(|query| counted(&client.target, query));
        target.map_or(Cow::Borrowed(&client.target), Cow::Owned)
    }

    fn request(
        &self,
        upstream: &Upstream,
        body: RequestBody,
        need: Option<&Cursor>,
    ) -> Result<OriginRequest<'a>, FetchError> {
        let (edge, site, client) = (&self.core.edge, self.site, self.client);
        let sender = Sender {
            via: &edge.via,
            own_loop: &edge.own_loop,
            preserve_host: site.preserve_host,
            default_host: site.default_host.as_deref(),
            tells_host: !self.purpose.is_shared()
                || (site.preserve_host && client.effective_host() == client.authority.as_deref())
                || client.effective_host().is_some_and(|host| edge.knows(site, host)),
        };
        let mut target = self.find_target();
        if let Some(path) = OriginPath::of(site, client, upstream) {
            target = path.map_target(&target)?.into();
        }
        // A shield applies the rules itself, so it needs the headers that they match on.
        let withheld = upstream.is_shield.then_some(self.withheld);
        let mut request =
            request_head(client, withheld, target, body, upstream, &sender, self.purpose)?;
        // Deltas are made from unencoded bodies.
        let places = client.seen_as.as_ref().map_or(&*client.target, |seen_as| seen_as.as_str());
        if self.purpose.is_shared()
            && site.rules.find_delta_pattern(places).is_some()
            && !client.is_signed()
        {
            request.fields.set(&header::ACCEPT_ENCODING, &HeaderValue::from_static("identity"));
        }
        if upstream.bucket.is_some() {
            filter_request_headers(&mut request.fields);
        }
        match edge.nodes.as_ref().filter(|_| upstream.is_shield) {
            Some(nodes) => {
                let (seen_as, said) = (client.seen_as.as_deref(), client.said.as_deref());
                nodes.introduce(&mut request.fields, &site.name, need, seen_as, said);
                request.fields.extend(site.stage.as_ref().map(|stage| stage.to_header()));
                let visitor = client.visitor.format().and_then(|text| text.try_into().ok());
                request.fields.extend(visitor.map(|visitor| (VISITOR, visitor)));
                if matches!(self.core.asker, Asker::Console | Asker::Rehearsal) {
                    let mark = if self.core.is_rehearsal() { REHEARSAL } else { UNCOUNTED };
                    request.fields.set(&mark, &HeaderValue::from_static("yes"));
                }
            }
            None => site.rules.amend_request(client.matched, &mut request.fields, &client.values()),
        }
        // Credentials that a rule sets are the site's: the client must not inherit their login.
        let own =
            || client.headers.get_all(header::AUTHORIZATION).iter().map(HeaderValue::as_bytes);
        request.pin =
            pin_key(site, client, self.purpose).filter(|_| request.credentials().eq(own()));
        Ok(request)
    }

    /// Waits for a permit; `rank`: the priority of the waiting client, if there is one.
    async fn place(
        &self,
        upstream: &Upstream,
        rank: Option<Rank>,
        now: Instant,
        deadline: Deadline,
    ) -> Result<Permit, Full> {
        let Some(rank) = rank else { return upstream.bulkhead.enter_in_background() };
        if let Ok(permit) = upstream.bulkhead.enter_now(rank) {
            return Ok(permit);
        }
        let entering = upstream.bulkhead.enter(rank);
        let entered = deadline.bound(now, upstream.limits.queue, entering).await;
        entered.unwrap_or_else(|_limit| Err(upstream.bulkhead.full()))
    }
}

/// Adapts the limit of concurrent requests to the latency of `upstream`, if configured.
fn adapt(upstream: &Upstream, took: Duration) {
    if let Some(limit) = upstream.guard.adapted(took, upstream.bulkhead.in_flight()) {
        upstream.bulkhead.adapt(limit);
    }
}

/// The head of a 101 for the client, with the origin's end of the tunnel.
fn switched(core: &Core, mut head: Parts, far: Far) -> Response<UpstreamBody> {
    let protocol = head.headers.get(header::UPGRADE).cloned();
    let received = std::mem::replace(&mut head.version, Version::HTTP_11);
    remove_hop_by_hop(&mut head.headers);
    core.edge.via.add(&mut head.headers, received);
    if let Some(protocol) = protocol {
        head.headers.insert(header::UPGRADE, protocol);
    }
    head.headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    head.extensions.insert(far);
    Response::from_parts(head, UpstreamBody::Complete(Bytes::new()))
}
