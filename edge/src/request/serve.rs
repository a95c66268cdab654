//! Answers an admitted request ([`crate::request::admit`]): from the store, by a fetch that other
//! clients may share, or by a request to the origin for this client alone.
//!
//! A hit needs no future; only requests that go upstream do.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::limit::in_flight::Places;
use meridian_edge_rules::cache_control::RequestDirectives;
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::invalidate::invalidates;
use meridian_edge_rules::time::Now;

use crate::access_rules::error_pages::ErrorPages;
use crate::access_rules::limits;
use crate::access_rules::link_map::LinkMap;
use crate::collapse::flight::WaiterGuard;
use crate::collapse::shared_fetch::{Found, SharedFetch, join_or_lead};
use crate::collapse::{Lead, Role};
use crate::downstream::body::Body;
use crate::downstream::client_request::{ClientRequest, Peer};
use crate::error::FetchError;
use crate::fetch;
use crate::fetch::priority::{Priority, is_covered};
use crate::fetch::recall::{self, Recalled, Unread};
use crate::fetch::request_head::Purpose;
use crate::fetch::resume::send_upstream;
use crate::fetch::task::FetchTask;
use crate::fetch::waiting_request::Waiter;
use crate::http::extra_fields::{self, Extra, ExtraFields};
use crate::http::host;
use crate::http::request_body::RequestBody;
use crate::http::withheld::Withheld;
use crate::purge::epochs::Demand;
use crate::range;
use crate::range::after_disk;
use crate::range::slices;
use crate::request::revalidate::in_background;
use crate::request::side_effects::{self, Before};
use crate::request::unchanged_request::{goes_alone, learn};
use crate::request::{purge_method, reject};
use crate::respond;
use crate::respond::control_lag_policy::{Closed, ControlLagPolicy};
use crate::respond::from_store::{StoredAnswer, find_again, hit, missing, unsatisfiable};
use crate::respond::range_outcome::RangeOutcome;
use crate::site::origin_links::restore_query;
use crate::site::outcome::Outcome;
use crate::site::{Site, evaluate};
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::CacheKey;

/// A request that has passed all steps of [`crate::request::admit`].
pub(crate) struct Admitted<'a> {
    pub(crate) site: &'a Arc<Site>,
    /// In the place where it was read: moving a request is a measurable part of a hit.
    pub(crate) request: &'a mut Request<ClientBody>,
    /// What rules have taken out of it. A hit that is written at once only drops this.
    pub(crate) withheld: Withheld,
    /// Contains the rules that match the request.
    pub(crate) peer: Peer<'a>,
    /// What the edge changes in the response for this client. [`Answered::with`] does it for all that is not
    /// written at once.
    pub(crate) extra: ExtraFields<'a>,
    pub(crate) key: &'a str,
    /// How to answer it, given the stored response.
    pub(crate) decision: Decision<Stored>,
    /// What was not in memory.
    pub(crate) recalled: Recalled,
    /// Time of the lookup.
    pub(crate) now: Now,
}

impl Admitted<'_> {
    pub(crate) fn view(&self) -> RequestView<'_> {
        RequestView { method: self.request.method(), headers: self.request.headers() }
    }
}

pub(crate) enum Answer {
    Ready(Option<Response<Body>>),
    Later(Pin<Box<dyn Future<Output = Response<Body>> + Send>>),
}

/// What the steps of a request lead to.
pub(crate) trait Answered: From<Answer> {
    /// Changes fields of the response.
    fn with(self, extra: ExtraFields<'_>) -> Self;

    /// Keeps places in limits of requests in flight until the response is sent.
    fn holding(self, places: Places) -> Self;

    /// Puts a page of the site in place of an error.
    fn with_pages(self, pages: Option<ErrorPages>) -> Self;

    /// Undoes a rewrite in the links of the response.
    fn map_links(self, site: &Arc<Site>, links: Option<LinkMap>) -> Self;

    /// Sets `Alt-Svc`. That of an origin would lead clients past this edge.
    fn announcing(self, alternative: &HeaderValue) -> Self;
}

impl Answered for Answer {
    fn with(self, extra: ExtraFields<'_>) -> Self {
        if extra.is_empty() {
            return self;
        }
        let changes = extra.to_vec();
        self.changed(move |response| {
            let fields = mem::take(response.headers_mut());
            let has = |name: &HeaderName| response.body().has_in_head(name);
            let fields = extra_fields::applied(changes, fields, has);
            *response.headers_mut() = fields;
        })
    }

    fn holding(self, places: Places) -> Self {
        if places.is_empty() {
            return self;
        }
        self.changed(move |response| response.body_mut().keep(places))
    }

    fn with_pages(self, pages: Option<ErrorPages>) -> Self {
        match pages {
            Some(pages) => self.changed(move |response| pages.put(response)),
            None => self,
        }
    }

    fn map_links(self, site: &Arc<Site>, links: Option<LinkMap>) -> Self {
        let Some(links) = links else { return self };
        let site = Arc::clone(site);
        self.changed(move |response| links.apply(&site, response))
    }

    fn announcing(self, alternative: &HeaderValue) -> Self {
        let value = alternative.clone();
        // No head that is written ahead has this field (`respond::kept_head`).
        self.changed(move |response| drop(response.headers_mut().insert(header::ALT_SVC, value)))
    }
}

impl Answer {
    pub(crate) const fn ready(response: Response<Body>) -> Self {
        Self::Ready(Some(response))
    }

    pub(crate) fn later(response: impl Future<Output = Response<Body>> + Send + 'static) -> Self {
        Self::Later(Box::pin(response))
    }

    /// With what the limits add that let the request leave.
    pub(super) fn within(self, mut extra: Extra) -> Self {
        let places = extra.take_places();
        self.with(ExtraFields::default().and(&extra)).holding(places)
    }

    /// Changes the response as soon as it is there.
    fn changed(self, change: impl FnOnce(&mut Response<Body>) + Send + 'static) -> Self {
        match self {
            Self::Ready(mut response) => {
                if let Some(response) = &mut response {
                    change(response);
                }
                Self::Ready(response)
            }
            Self::Later(later) => Self::later(async move {
                let mut response = later.await;
                change(&mut response);
                response
            }),
        }
    }
}

impl Future for Answer {
    type Output = Response<Body>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Response<Body>> {
        match &mut *self {
            Self::Ready(response) => {
                Poll::Ready(response.take().expect("a future is not polled after it is ready"))
            }
            Self::Later(later) => later.as_mut().poll(context),
        }
    }
}

/// Answers an admitted request. What only the disk has is brought back before.
pub(crate) fn answer(core: &Arc<Core>, mut admitted: Admitted<'_>) -> Answer {
    mem::take(&mut admitted.withheld).attach(admitted.request.extensions_mut());
    let (is_hit, unread) = match &admitted.decision {
        Decision::Serve { stored, .. } => {
            (true, recall::first_read(core, admitted.site, &admitted.view(), stored))
        }
        Decision::Forward(_) | Decision::Unsatisfiable => (false, None),
    };
    if unread.is_some() || matches!(admitted.recalled, Recalled::Soon(_)) {
        return after_recall(core, admitted, unread);
    }
    let is_back = is_hit && admitted.recalled.source().is_some();
    let answer = decided(core, admitted);
    if !is_back {
        return answer;
    }
    answer.changed(|response| respond::add_disk(response.headers_mut()))
}

/// Decides again when the disk has answered.
fn after_recall(core: &Arc<Core>, admitted: Admitted<'_>, unread: Option<Unread>) -> Answer {
    let Admitted { site, request, peer, key, recalled, .. } = admitted;
    let (core, site, key) = (Arc::clone(core), Arc::clone(site), CacheKey::from(key));
    let (mut request, matched, peer) = (mem::take(request), peer.matched, peer.kept());
    Answer::later(async move {
        if let Some(unread) = unread {
            recall::prepare(&core, &site, matched, &unread).await;
        }
        let found = match recalled {
            Recalled::Soon(recall) => recall::wait(&core, &site, matched, &recall).await,
            Recalled::Nothing | Recalled::Now(_) => {
                recall::recall(&core, &site, matched, &key).await
            }
        };
        let unread = found.as_ref().and_then(|found| {
            let view = RequestView { method: request.method(), headers: request.headers() };
            match core.edge.store.select(key.as_str(), found, view.headers, core.now()) {
                Lookup::Found(stored) => recall::first_read(&core, &site, &view, &stored),
                Lookup::UriMiss | Lookup::VaryMiss => None,
            }
        });
        if let Some(unread) = unread {
            recall::prepare(&core, &site, matched, &unread).await;
        }
        let (answer, is_back) = {
            let (now, fields, store) = (core.now(), request.headers(), &core.edge.store);
            let lookup = match (store.lookup(key.as_str(), fields, now), &found) {
                (Lookup::UriMiss, Some(found)) => store.select(key.as_str(), found, fields, now),
                (lookup, _) => lookup,
            };
            let view = RequestView { method: request.method(), headers: fields };
            let decision = evaluate::decision(&site, matched, &view, lookup, now);
            let is_back = found.is_some() && matches!(decision, Decision::Serve { .. });
            let (site, key, request) = (&site, key.as_str(), &mut request);
            let (peer, extra) = (peer.peer(), ExtraFields::default());
            let (withheld, recalled) = (Withheld::default(), Recalled::Nothing);
            let admitted =
                Admitted { site, request, withheld, peer, extra, key, decision, recalled, now };
            (decided(&core, admitted), is_back)
        };
        let mut response = answer.await;
        if is_back {
            respond::add_disk(response.headers_mut());
        }
        response
    })
}

/// Answers from the store, or starts a request to upstream.
fn decided(core: &Arc<Core>, admitted: Admitted<'_>) -> Answer {
    let Admitted { site, request, peer, key, decision, now, .. } = admitted;
    let request = mem::take(request);
    let view = RequestView { method: request.method(), headers: request.headers() };
    match decision {
        Decision::Serve { stored, age, ttl, revalidate } if respond::suffices(&view, &stored) => {
            let (matched, child) = (peer.matched, peer.child.map(|child| &**child));
            let answer = StoredAnswer { key, stored: &stored, age, ttl, matched, child };
            let mut response = hit(core, site, &view, &answer, now.mono);
            if response.status().is_redirection() {
                let own = host::authority(request.uri(), view.headers);
                restore_query(site, matched, request.uri().query(), own, &mut response);
            }
            if stored.body().source().is_some()
                && !response.body().is_end_stream()
                && let Some(rest) = after_disk::elsewhere(core, site, key, &request, &stored, peer)
            {
                response.body_mut().go_on_with(rest);
            }
            if revalidate.is_some() {
                in_background(core, site, CacheKey::from(key), request, peer);
            }
            Answer::ready(response)
        }
        Decision::Serve { stored, revalidate, .. } => {
            let (is_get, key) = (*view.method == Method::GET, CacheKey::from(key));
            if RequestDirectives::of(view.headers).only_if_cached
                && !slices::are_here(core, &key, &view, &stored)
            {
                Answer::ready(unsatisfiable(core, site, &view))
            } else if is_get {
                share(core, site, key, request, missing(revalidate), peer)
            } else {
                pass(core, site, request, Fwd::Partial, peer)
            }
        }
        Decision::Forward(forward) if forward.store && *request.method() == Method::GET => {
            share(core, site, CacheKey::from(key), request, forward, peer)
        }
        Decision::Forward(forward) if is_covered(core, site, &forward) => {
            pass_or_stale(core, site, CacheKey::from(key), request, forward, peer)
        }
        Decision::Forward(forward) => pass(core, site, request, forward.why, peer),
        Decision::Unsatisfiable => Answer::ready(unsatisfiable(core, site, &view)),
    }
}

/// Lets a request leave for upstream, with what the limits add that count only such requests.
///
/// # Errors
/// The answer, if it may not be forwarded.
pub(super) fn leave(
    core: &Core,
    site: &Site,
    request: &Request<ClientBody>,
    peer: Peer<'_>,
) -> Result<Extra, Box<Answer>> {
    match stopped(core, site, request) {
        Some(refused) => Err(Box::new(refused)),
        None => limits::upstream(core, site, request, peer)
            .map_err(|refusal| Box::new(Answer::ready(*refusal))),
    }
}

/// Whether the request must not be forwarded: it has passed this edge before (RFC 8586), or its
/// expectation cannot be met.
fn stopped(core: &Core, site: &Site, request: &Request<ClientBody>) -> Option<Answer> {
    let looped = core.edge.own_loop.closes(request.headers()).then(|| {
        let detail = "request loop detected: the address of an origin points back to this edge";
        let (edge, error) = (&core.edge.name, "proxy_loop_detected");
        let (method, status) = (request.method(), StatusCode::LOOP_DETECTED);
        respond::own_error(edge, error, method, status, "loop_detected", detail)
    });
    let unmet = || {
        let refusal = reject::unmet_expectation(request)?;
        Some(respond::with_proxy_status(&core.edge.name, refusal))
    };
    let response = looped.or_else(unmet)?;
    Some(Answer::ready(core.counted(site, Outcome::Refused, response)))
}

/// Splits a request into the parts that upstream needs.
fn outbound(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: Request<ClientBody>,
    peer: Peer<'_>,
) -> (RequestContext, ClientBody) {
    let (head, body) = request.into_parts();
    let withheld = Withheld::of(&head.extensions);
    let client = ClientRequest::new(head, peer).interim(site, peer);
    (RequestContext::new(core, site, client, withheld), body)
}

/// Forwards a request for one client: its response is not shared.
pub(crate) fn pass(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: Request<ClientBody>,
    why: Fwd,
    peer: Peer<'_>,
) -> Answer {
    if peer.child.is_none()
        && let Some(purged) = purge_method::answer(&core.edge, &request, peer)
    {
        let is_done = purged.status().is_success();
        let outcome = if is_done { Outcome::Purged } else { Outcome::Refused };
        let purged = core.counted(site, outcome, purged);
        if !is_done || !core.edge.journal.is_kept() {
            return Answer::ready(purged);
        }
        let core = Arc::clone(core);
        return Answer::later(async move {
            core.edge.journal.keep_own().await;
            purged
        });
    }
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let limit = core.edge.settings().accept.body_size.get();
    if request.body().size_hint().lower() > limit {
        let response = too_large(core, site, request.method(), limit);
        return Answer::ready(core.counted(site, Outcome::Refused, response));
    }
    let (context, body) = outbound(core, site, request, peer);
    let body = RequestBody::of(body, limit, &peer.connection.paced);
    Answer::later(async move { forward_to(&context, body, Purpose::Pass, why, None).await })
        .within(extra)
}

/// The same for a request, such as a HEAD, whose client gets a stale response on failure.
fn pass_or_stale(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: CacheKey,
    request: Request<ClientBody>,
    forward: Forward<Stored>,
    peer: Peer<'_>,
) -> Answer {
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let (context, _empty) = outbound(core, site, request, peer);
    Answer::later(async move { WholeFetch::new(&context, &key, forward).pass().await })
        .within(extra)
}

/// The request body exceeds `accept.body_size`.
fn too_large(core: &Core, site: &Site, method: &Method, limit: u64) -> Response<Body> {
    let detail = format!("the request body is larger than accept.body_size ({limit} bytes)");
    core.edge.log_limit("accept.body_size", Some(site), &detail);
    let (error, status) = ("http_request_error", StatusCode::PAYLOAD_TOO_LARGE);
    respond::own_error(&core.edge.name, error, method, status, "too_large", &detail)
}

/// Asks upstream for one client. `stale`: the same request, if a stale response may replace a
/// failed or late one.
pub(super) async fn forward_to(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    why: Fwd,
    stale: Option<&Waiter<'_>>,
) -> Response<Body> {
    let RequestContext { core, site, client, .. } = context;
    let by_rule = why == Fwd::Bypass && site.rules.bypasses(client.matched);
    let is_behind = client.child.as_ref().is_some_and(|child| child.passes);
    let closed = Closed::of(core, site, client, why);
    let lag = stale.and_then(|waiter| waiter.lag_policy.detail());
    let behind = is_behind.then_some("purges-behind");
    let detail = by_rule.then_some("rule").or(behind).or(closed.detail()).or(lag);
    let status = site.cache_status(&core.edge.name, None);
    let mut status = CacheStatus { fwd: Some(why), detail, ..status };
    let before = Before::of(core, site, client);
    let priority = Priority::of_client(client, stale.is_some());
    let sending = send_upstream(context, body, purpose, priority);
    let answered = match stale {
        None => sending.await,
        Some(waiter) => match waiter.patient(sending).await {
            Ok(answered) => answered,
            Err(response) => return response,
        },
    };
    let instead = stale.and_then(|waiter| match &answered {
        Ok(answered) => waiter.instead_of_answer(answered.response.status()),
        Err(error) => waiter.instead_of(error),
    });
    if let Some(response) = instead {
        return response;
    }
    let mut response = match answered {
        Ok(answered) => {
            status.fwd_status = Some(answered.response.status());
            let keep = side_effects::apply(context, before, &answered);
            if invalidates(&client.method, answered.response.status()) {
                core.edge.journal.keep_own().await;
            }
            match keep {
                None => {
                    let (matched, response) = (client.matched, answered.response);
                    let response =
                        fetch::for_client(site, matched, client.child.as_deref(), response);
                    respond::from_upstream(response, &status)
                }
                Some(keep) => {
                    side_effects::kept(core, client, &keep.begin(core, site, answered), status)
                        .await
                }
            }
        }
        Err(FetchError::RequestTooLarge { limit }) => too_large(core, site, &client.method, limit),
        Err(error) => closed
            .refused(core, site, client, &error, &status)
            .unwrap_or_else(|| respond::upstream_error(&core.edge.name, client, &error, &status)),
    };
    context.lead_back(&mut response);
    context.counted(Outcome::Forwarded(why), response)
}

/// Fetches a response that concurrent requests share.
fn share(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: CacheKey,
    request: Request<ClientBody>,
    forward: Forward<Stored>,
    peer: Peer<'_>,
) -> Answer {
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let (context, _empty) = outbound(core, site, request, peer);
    Answer::later(async move {
        if !goes_alone(&context, &key, &forward) {
            return shared(&context, &key, forward).await;
        }
        let response = WholeFetch::new(&context, &key, forward).pass().await;
        learn(&context, &key, response.status(), response.headers());
        response
    })
    .within(extra)
}

async fn shared(
    context: &RequestContext,
    key: &CacheKey,
    forward: Forward<Stored>,
) -> Response<Body> {
    let mut fetch = WholeFetch::new(context, key, forward);
    let answer = match range::try_serve(context, key, &fetch.forward).await {
        RangeOutcome::Done(response) => Some(*response),
        RangeOutcome::Pass => None,
        RangeOutcome::Whole => join_or_lead(&mut fetch).await,
    };
    match answer {
        Some(response) => response,
        None => fetch.pass().await,
    }
}

/// A shared fetch from the view of one request.
struct WholeFetch<'a> {
    context: &'a RequestContext,
    key: &'a CacheKey,
    forward: Forward<Stored>,
    /// The purges that the response must take into account.
    demand: Demand,
    lag_policy: ControlLagPolicy,
}

impl<'a> WholeFetch<'a> {
    fn new(context: &'a RequestContext, key: &'a CacheKey, forward: Forward<Stored>) -> Self {
        let RequestContext { core, site, client, .. } = context;
        let demand = core.edge.epochs.demand(&key.resource());
        let lag_policy = ControlLagPolicy::of(core, site, client, &forward, core.mono());
        Self { context, key, forward, demand, lag_policy }
    }

    fn waiter(&self, leads: bool) -> Waiter<'_> {
        let Self { context, key, forward, demand, lag_policy } = self;
        Waiter { context, key, forward, demand: *demand, leads, lag_policy }
    }

    /// Asks upstream for this client alone. Boxed, because thousands of requests wait at a time,
    /// and few need this.
    async fn pass(&self) -> Response<Body> {
        let RequestContext { core, site, .. } = self.context;
        let (body, why, waiter) = (RequestBody::Empty, self.forward.why, self.waiter(true));
        let stale = is_covered(core, site, &self.forward).then_some(&waiter);
        Box::pin(forward_to(self.context, body, Purpose::Pass, why, stale)).await
    }
}

impl SharedFetch for WholeFetch<'_> {
    type Answer = Response<Body>;

    fn join(&self, tried: &[u64]) -> Option<Role> {
        let RequestContext { core, client, .. } = self.context;
        let (headers, now) = (&client.headers, core.mono());
        let role = core.edge.collapse.join(self.key, headers, tried, self.demand, now);
        // The response is not shared, so the client's own range or condition may go upstream.
        let is_for_client = matches!(role, Role::Apart(_)) && client.is_particular();
        (!is_for_client).then_some(role)
    }

    fn look_again(&mut self) -> Found<Response<Body>> {
        find_again(self.context, self.key, &mut self.forward)
    }

    fn start(&mut self, lead: Lead) {
        let (context, key) = (self.context.clone(), self.key.clone());
        let task = FetchTask { context, key, forward: self.forward.clone(), lead };
        drop(self.context.core.tasks.spawn(Box::pin(fetch::run(task)))); // boxed, as it is large and moved several times
    }

    async fn take(&mut self, guard: WaiterGuard, leads: bool) -> Option<Response<Body>> {
        let may_share = leads || self.lag_policy.allows(guard.began(), self.context.core.mono());
        if may_share { self.waiter(leads).take(&guard).await } else { None }
    }
}
