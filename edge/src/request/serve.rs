//! Answers an admitted request ([`crate::request::admit`]): from the store, by a fetch that other
//! clients may share, or by a request to the origin for this client alone.
//!
//! A hit needs no future; only requests that go upstream do.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header};
use http_body::Body as _;
use meridian_control_node::boxed::pin_in_place;
use meridian_control_node::client_body::ClientBody;
use meridian_edge_access::limit::in_flight::Places;
use meridian_edge_rules::cache_control::RequestDirectives;
use meridian_edge_rules::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::time::Now;

use crate::access_rules::error_pages::ErrorPages;
use crate::access_rules::link_map::LinkMap;
use crate::access_rules::signed_link::SignedLink;
use crate::access_rules::{forward_auth, limits};
use crate::downstream::body::Body;
use crate::downstream::client_request::{ClientRequest, Peer};
use crate::downstream::socket::Pending;
use crate::fetch::recall::{self, Recalled, Unread};
use crate::fetch::request_head::Purpose;
use crate::http::extra_fields::{self, Extra, ExtraFields};
use crate::http::host;
use crate::http::request_body::RequestBody;
use crate::http::withheld::Withheld;
use crate::range::after_disk;
use crate::range::slices;
use crate::request::forward::{WholeFetch, forward_to, rehearse_miss, serve_miss, too_large};
use crate::request::revalidate::in_background;
use crate::request::unchanged_request::{goes_alone, learn};
use crate::request::{purge_method, reject, trial};
use crate::respond;
use crate::respond::from_store::{StoredAnswer, hit, missing, unsatisfiable};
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

#[expect(clippy::large_enum_variant, reason = "a box would cost each response an allocation")]
pub(crate) enum Answer {
    Ready(Option<Response<Body>>),
    Later(Pending),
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

    /// Puts the signature of the client's path back into a redirect.
    fn sign_redirect(self, site: &Arc<Site>, link: SignedLink) -> Self;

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
            let outcome = response.body().record.as_ref().and_then(|record| record.outcome);
            let fields = extra_fields::applied(
                changes,
                fields,
                outcome.unwrap_or(Outcome::Refused).words(),
                has,
            );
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

    fn sign_redirect(self, site: &Arc<Site>, link: SignedLink) -> Self {
        let site = Arc::clone(site);
        self.changed(move |response| link.map_redirect(&site, response))
    }

    fn announcing(self, alternative: &HeaderValue) -> Self {
        let value = alternative.clone();
        // No head that is written ahead has this field (`respond::write_head`).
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

    pub(super) fn into_pending(self) -> Pending {
        match self {
            Self::Ready(_) => Box::pin(self),
            Self::Later(pending) => pending,
        }
    }

    /// With what the limits add that let the request leave.
    #[inline]
    pub(super) fn within(self, mut extra: Extra) -> Self {
        if extra.is_empty() {
            return self;
        }
        let places = extra.take_places();
        self.with(ExtraFields::default().and(&extra)).holding(places)
    }

    /// Changes the response as soon as it is there.
    pub(super) fn changed(self, change: impl FnOnce(&mut Response<Body>) + Send + 'static) -> Self {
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
    let (mut request, matched, peer) = (mem::take(request), *peer.matched, peer.kept());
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
            trial::note_decision(&request, &decision);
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
            let (matched, child) = (*peer.matched, peer.child.map(|child| &**child));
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
            if revalidate.is_some() && !core.is_rehearsal() {
                in_background(core, site, CacheKey::from(key), request, peer);
            }
            Answer::ready(response)
        }
        Decision::Serve { stored, revalidate, .. } => {
            let (is_get, key) = (*view.method == Method::GET, CacheKey::from(key));
            if RequestDirectives::of(view.headers).only_if_cached
                && !slices::are_here(&core.edge, &view, &stored)
            {
                Answer::ready(unsatisfiable(core, site, &view))
            } else if is_get
                && revalidate.is_none()
                && slices::is_probable_hit(&core.edge, &view, &stored)
            {
                // Rate limits and auth services for misses do not apply.
                stopped(core, site, &request)
                    .unwrap_or_else(|| start_shared(core, site, key, request, missing(None), peer))
            } else if is_get {
                share(core, site, key, request, missing(revalidate), peer)
            } else {
                pass_or_stale(
                    core,
                    site,
                    key,
                    request,
                    Forward { store: false, ..missing(None) },
                    peer,
                )
            }
        }
        Decision::Forward(forward) if forward.store && *request.method() == Method::GET => {
            share(core, site, CacheKey::from(key), request, forward, peer)
        }
        Decision::Forward(forward)
            if forward.why != Fwd::Method && !site.rules.bypasses(*peer.matched) =>
        {
            pass_or_stale(core, site, CacheKey::from(key), request, forward, peer)
        }
        Decision::Forward(forward) => pass(core, site, request, forward.why, peer),
        Decision::Unsatisfiable => Answer::ready(unsatisfiable(core, site, &view)),
    }
}

/// Lets the auth service of [`Peer::miss_auth`] decide before a request leads or joins a fetch, so that a refusal is
/// never shared.
pub(super) fn authorize_miss(
    core: &Arc<Core>,
    site: &Arc<Site>,
    request: Request<ClientBody>,
    peer: Peer<'_>,
    forward: impl FnOnce(&Arc<Core>, &Arc<Site>, Request<ClientBody>, Peer<'_>) -> Answer
    + Send
    + 'static,
) -> Answer {
    let verdict = forward_auth::check_miss(core, site, &request, peer);
    let (core, site, peer) =
        (Arc::clone(core), Arc::clone(site), Peer { miss_auth: None, ..peer }.kept());
    Answer::later(async move {
        match verdict.await {
            Ok(grant) => forward(&core, &site, request, peer.peer()).within(grant.extra).await,
            Err(refusal) => *refusal,
        }
    })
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
        && let Some(purging) = purge_method::answer(core, site, &request, peer)
    {
        return Answer::later(purging);
    }
    if peer.miss_auth.is_some() {
        return authorize_miss(core, site, request, peer, move |core, site, request, peer| {
            pass(core, site, request, why, peer)
        });
    }
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let (limit, _) =
        site.find_body_size(*peer.matched, core.edge.settings().accept.body_size.get());
    if request.body().size_hint().lower() > limit {
        let response = too_large(core, site, request.method(), *peer.matched);
        return Answer::ready(core.counted(site, Outcome::Refused, response));
    }
    let (context, body) = outbound(core, site, request, peer);
    let body = RequestBody::of(body, limit, &peer.connection.paced);
    let forward = || async move { forward_to(&context, body, Purpose::Pass, why, None).await };
    Answer::Later(pin_in_place(forward)).within(extra)
}

/// The same for a request with a cache key, such as a HEAD. Its response may change what is cached, and its client gets a
/// stale response on failure.
fn pass_or_stale(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: CacheKey,
    request: Request<ClientBody>,
    forward: Forward<Stored>,
    peer: Peer<'_>,
) -> Answer {
    if peer.miss_auth.is_some() {
        return authorize_miss(core, site, request, peer, move |core, site, request, peer| {
            pass_or_stale(core, site, key, request, forward, peer)
        });
    }
    let extra = match leave(core, site, &request, peer) {
        Ok(extra) => extra,
        Err(refused) => return *refused,
    };
    let (context, _empty) = outbound(core, site, request, peer);
    Answer::later(async move { WholeFetch::new(&context, &key, forward).pass().await })
        .within(extra)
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
    if peer.miss_auth.is_some() {
        return authorize_miss(core, site, request, peer, move |core, site, request, peer| {
            share(core, site, key, request, forward, peer)
        });
    }
    match leave(core, site, &request, peer) {
        Ok(extra) => start_shared(core, site, key, request, forward, peer).within(extra),
        Err(refused) => *refused,
    }
}

/// The same after the checks for misses.
#[inline]
fn start_shared(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: CacheKey,
    request: Request<ClientBody>,
    forward: Forward<Stored>,
    peer: Peer<'_>,
) -> Answer {
    let may_own = peer.is_plain
        && request.version() == Version::HTTP_11
        && peer.inner.is_none()
        && site.function.is_none();
    let (context, _empty) = outbound(core, site, request, peer);
    if core.is_rehearsal() {
        return Answer::later(async move { rehearse_miss(&context, &key, forward).await });
    }
    Answer::Later(pin_in_place(|| async move {
        if !goes_alone(&context, &key, &forward) {
            return serve_miss(&context, &key, forward, may_own).await;
        }
        let response = WholeFetch::new(&context, &key, forward).pass().await;
        learn(&context, &key, response.status(), response.headers());
        response
    }))
}
