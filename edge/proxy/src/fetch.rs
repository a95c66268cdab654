//! The origin's side of a cache miss: read [`run`] from top to bottom. The client's side is
//! [`crate::miss`].
//!
//! A fetch runs once for all requests that wait in its [`Flight`](crate::collapse::flight::Flight),
//! and ends by giving them one [`FetchResult`]. It builds no response for a client.
//!
//! *Upstream* is the origin, or another edge on the way: the *owner* of the URL in this region, or a
//! *shield* in front of the origin. *Siblings* are the other edges of the region. The fetch's *stamp*
//! and *ticket* show later whether a purge, or a refusal by the origin, has come in between.

pub(crate) mod affinity;
pub(crate) mod apply;
pub(crate) mod attempts;
pub(crate) mod body;
pub(crate) mod diagnosis;
pub(crate) mod disk_read;
pub(crate) mod failure_ttl;
pub(crate) mod fallback_search;
mod for_function;
pub(crate) mod guest_check;
mod guest_request;
pub(crate) mod last_resort;
mod not_storable;
mod origin_path;
mod recheck;
pub(crate) mod refresh;
pub(crate) mod request_head;
pub(crate) mod revalidation;
pub(crate) mod send_options;
pub mod sibling;
pub(crate) mod slice_run;
mod source_rank;
mod span;
pub(crate) mod storing;
pub(crate) mod stranger;
mod uncompressed;
mod upstream_order;

use http::header::SET_COOKIE;
use http::{Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::purge::epochs::{PurgeMark, PurgeState};
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::commit::NewEntry;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_http::batch::join_batch;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::verdict::{Draft, Source, Storable};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::LeaderGuard;
use crate::collapse::fetch_result::{FetchResult, PrivateResponse, Provenance, SharedResponse};
use crate::collapse::flight::FetchPurpose;
use crate::fetch::attempts::{UpstreamResponse, send_upstream};
use crate::fetch::fallback_search::{classify_server_error, has_stale_fallback, lacks_fallback};
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::storing::{build_entry, check_size, prepare_head};
use crate::respond::negotiate;
use crate::state::request_context::RequestContext;

/// A request to upstream that clients may share.
pub(crate) struct Fetch {
    /// The request that started it.
    pub(crate) context: RequestContext,
    /// The key of the complete response, even if only a range is fetched.
    pub(crate) key: CacheKey,
    pub(crate) forward: Forward<CacheObject>,
    /// If it is dropped without a result, the waiting requests get an error.
    pub(crate) leader: LeaderGuard,
}

/// A response whose body has not been read.
pub(crate) struct ReceivedHead<'t> {
    pub(crate) reply: UpstreamResponse,
    /// The stored response whose validators were sent.
    pub(crate) validated: Option<&'t CacheObject>,
    pub(crate) times: ExchangeTimes,
}

/// A response whose verdict has been applied to the older ones.
pub(crate) enum Judged {
    Cacheable(Draft, Provenance),
    /// It is for the leader alone, but the edge may keep a `last_resort` copy.
    Uncacheable {
        reason: NotStored,
        last_resort: Option<Box<Storable>>,
        provenance: Provenance,
    },
}

/// Fetches a complete response.
pub(crate) async fn run(fetch: Fetch) {
    // 1. Send the request.
    let received = match fetch.send_request(Purpose::for_complete).await {
        Ok(received) => received,
        Err(error) => return fetch.fail(error),
    };
    // Under load, yields so that ready fetches take the next steps together.
    join_batch().await;
    fetch.handle_response(received).await;
}

impl Fetch {
    /// Takes the steps after the first. A fetch of a range calls it too, unless it gets a 206.
    pub(crate) async fn handle_response(&self, received: ReceivedHead<'_>) {
        let Self { context, key, forward, leader } = self;
        let ReceivedHead { mut reply, validated, times } = received;
        let status = reply.response.status();
        let fill = ShieldFill::from_response(&reply.response);
        // A shield's last-resort copy is not the origin's answer, so it must not change this cache.
        if fill.is_some_and(ShieldFill::is_last_resort) {
            return self.deliver_to_leader(reply, NotStored::LastResort, &times);
        }
        if leader.flight.start.purpose == FetchPurpose::Renewal {
            remove_unneeded_cookie(&mut reply.response);
        }
        if status == StatusCode::NOT_MODIFIED {
            let Some(stored) = validated else {
                let upstream = reply.upstream.name.clone();
                let reason = "304 to a request without conditions";
                return self.fail(FetchError::HttpProtocolError { upstream, reason });
            };
            return self.apply_not_modified(stored, reply.response.headers(), fill, &times);
        }
        // A shield that has not reported its purges may have sent a purged response.
        let is_age_unknown = fill.is_some_and(|fill| !fill.may_be_stored());

        // 2. Judge: may the response be cached and shared, and what does it mean for older ones?
        let proves = |old: &CacheObject| old.head().proves(reply.response.headers());
        let source = if forward.validate.as_ref().is_some_and(proves) {
            Source::Proven
        } else {
            Source::Get
        };
        let verdict = context.judge(source, &view(&reply.response), fill, &times);

        // 3. Apply that to the older responses, which may be outdated or withdrawn now.
        let (draft, provenance) = match self.apply(verdict, fill) {
            Judged::Cacheable(draft, provenance) => (draft, provenance),
            Judged::Uncacheable { reason, last_resort, provenance } => {
                if let Some(copy) = last_resort.filter(|_| !is_age_unknown) {
                    self.take_last_resort_copy(*copy, &provenance, &mut reply.response, &times);
                }
                return self.deliver_uncached(reply, reason, &times);
            }
        };

        // 4. Check this edge's own limits. Even a cacheable 5xx must not replace a good page.
        if status.is_server_error() && (is_age_unknown || self.has_older_response()) {
            return self.deliver_uncached(reply, NotStored::ServerError, &times);
        }
        if is_age_unknown {
            return self.deliver_unknown_age(reply.response, times.received);
        }
        let sliced_length = self.find_sliced_length(&draft, &reply.response);
        if sliced_length.is_none()
            && let Err(too_large) = check_size(&context.core, reply.response.body())
        {
            // The verdict assumed that this response replaces the older one, which is outdated now.
            self.apply_unstored(&reply.response, fill, &times);
            return self.deliver_uncached(reply, too_large, &times);
        }

        // 5. Cache it, and give it to all waiting requests. They read the body while it arrives.
        let (parts, mut body) = reply.response.into_parts();
        let head = draft.finish(|| parts.headers);
        diagnosis::compare_stored(context, key, forward.reason, &head, &mut body);
        match sliced_length {
            Some(length) => self.store_in_slices(head, provenance, length, body, &times),
            None => self.store_body(&reply.upstream, head, provenance, body, &times).await,
        }
    }

    /// Sends the request, with the validators of the cached response if there is one.
    pub(crate) async fn send_request<'t>(
        &'t self,
        purpose: impl Fn(Option<&'t CacheObject>) -> Purpose<'t> + Send + Sync,
    ) -> Result<ReceivedHead<'t>, FetchError> {
        let Self { context, key, forward, leader } = self;
        let core = &context.core;
        diagnosis::record_removal(context, key, forward);
        // Read the clock after the `Flight` has taken its stamp.
        let sent = core.now();
        let mut validated = self.select_validated();
        // Tries the URL's owner, shields and origins in turn, within one deadline and their circuit
        // breakers. It retries a failure, unless the leader can get a stale response instead.
        let options =
            SendOptions::for_flight(&leader.flight, has_stale_fallback(context, key, forward));
        let send = |purpose| send_upstream(context, RequestBody::Empty, purpose, options);
        let mut reply = send(purpose(validated)).await;
        if let (Ok(reply_304), Some(stored)) = (&reply, validated)
            && confirms_other_response(&reply_304.response, stored)
        {
            validated = None;
            reply = send(purpose(None)).await;
        }
        // After a failure, load a copy from the disk or a sibling. Do it before the verdict, so
        // that a 5xx is not cached over it. Box the call, so that the future of every fetch stays
        // small.
        if sibling::needs_search(context, &reply) {
            let is_missing = lacks_fallback(context, key, forward);
            Box::pin(sibling::load_fallbacks(context, key, is_missing)).await;
        }
        let reply = reply?;
        let times = reply.times(sent, core.now());
        Ok(ReceivedHead { reply, validated, times })
    }

    /// Gives a cacheable response to the waiting requests, and caches it when it is complete.
    pub(crate) async fn store_body(
        &self,
        upstream: &Upstream,
        mut head: Storable,
        provenance: Provenance,
        body: UpstreamBody,
        times: &ExchangeTimes,
    ) {
        let Self { context: RequestContext { core, site, .. }, key, leader, .. } = self;
        core.edge.collapse.clear_uncacheable(key);
        let UpstreamBody::Complete(bytes) = body else {
            // Boxed, so that the future of a small response stays small.
            return Box::pin(self.stream_body(upstream, head, provenance, body, times)).await;
        };
        let surrogate = prepare_head(site, head.edit(), times);
        let tags = hash_labels(&core.edge.epochs, || key.resource(), &surrogate, &head);
        let mark = PurgeMark::new(provenance.fill_stamp, tags);
        let entry = build_entry(site, key, head, &surrogate, StoredBody::One(bytes), mark);
        let response = SharedResponse::Complete(self.insert_complete(entry, &provenance));
        leader.flight.complete(FetchResult::Shared(response, provenance));
    }

    fn insert_complete(&self, entry: NewEntry, provenance: &Provenance) -> CacheObject {
        let RequestContext { core, site, client, .. } = &self.context;
        if !provenance.is_stored() {
            return CacheObject::clone(&entry);
        }
        // Most URLs are not requested again, so a gzip stream is enough for now. But a disk record
        // is written only once, and waits for a compressed copy that was queued before the commit.
        // A delta is only sent if it is smaller than that copy.
        if entry.encodings().is_some()
            && (core.edge.disk.is_some()
                || entry.is_dictionary()
                || !negotiate::accepts_gzip_stream(site, &self.context.view()))
        {
            negotiate::precompress(core, site, &client.headers, Some(&entry));
        }
        core.record_for_estimate(self.key.as_str(), || entry.weight());
        core.edge.store.commit(self.ticket(), entry, &client.headers)
    }

    /// Ends the fetch without a response.
    pub(crate) fn fail(&self, error: FetchError) {
        // The fetch has yielded its permit. The origin has not failed, so followers try again.
        if let FetchError::Cancelled = error {
            return self.leader.flight.complete(FetchResult::Retry);
        }
        // Requests that come within `failure_ttl` get this result too, without another attempt.
        let shared_until = self.share_error(&error);
        self.leader.flight.complete(FetchResult::Failed { error: error.into(), shared_until });
    }

    /// Like `deliver_to_leader`, and lets traffic reports explain the origin's response.
    fn deliver_uncached(&self, reply: UpstreamResponse, reason: NotStored, times: &ExchangeTimes) {
        let Self { context, key, forward, .. } = self;
        diagnosis::examine_unstored(context, key, forward.reason, reason, &reply.response, times);
        self.deliver_to_leader(reply, reason, times);
    }

    /// Ends the fetch with a response that is not cached. Only the leader gets it; of a 5xx, the
    /// followers learn the status.
    fn deliver_to_leader(
        &self,
        mut reply: UpstreamResponse,
        reason: NotStored,
        times: &ExchangeTimes,
    ) {
        let Self { context, key, forward, leader } = self;
        let status = reply.response.status();
        self.record_uncached(reason, &mut reply.response, times.received);
        if status.is_server_error() {
            // Clients with a cached response need not try again within `failure_ttl`.
            let shared_until = self.share_server_error(&reply.response);
            let cause = classify_server_error(&reply.response);
            let response = PrivateResponse::new(reply.response, Some(reason));
            let result = FetchResult::ServerError { response, status, cause, shared_until };
            return leader.flight.complete(result);
        }
        // Requests for this URL stop waiting for each other, unless it has a response for other clients.
        if !forward.is_for_others() {
            context.core.edge.collapse.mark_uncacheable(key, times.received.mono);
        }
        self.complete_private(reply.response, Some(reason));
    }

    pub(crate) fn complete_private(
        &self,
        response: Response<UpstreamBody>,
        reason: Option<NotStored>,
    ) {
        self.leader.flight.complete(FetchResult::ForLeader(PrivateResponse::new(response, reason)));
    }

    pub(crate) fn ticket(&self) -> &Ticket {
        &self.leader.flight.start.ticket
    }

    /// Whether caching an error could hide a good response, including one on a disk that is slow or
    /// still loading.
    fn has_older_response(&self) -> bool {
        let RequestContext { core, site, .. } = &self.context;
        let store = &core.edge.store;
        let key = self.key.as_str();
        let is_good = |old: &CacheObject| {
            !old.head().status.is_server_error()
                && store.purge_state(key, old) != PurgeState::Purged
        };
        self.forward.stale.iter().chain(&store.variants(key)).any(is_good)
            || disk_read::find_disk(core, site, key).is_some()
            || core.edge.disk.as_ref().is_some_and(|disk| disk.is_loading())
    }
}

/// Whether `response` is a 304 for another response than `stored`, so that the body is needed.
fn confirms_other_response(response: &Response<UpstreamBody>, stored: &CacheObject) -> bool {
    response.status() == StatusCode::NOT_MODIFIED
        && (!stored.head().validators.is_confirmed_by(response.headers())
            || source_rank::has_other_source(response.headers(), stored))
}

/// A sticky load balancer sets a cookie for every guest, and no client gets that of the edge's own
/// request. A new page may depend on its cookie, so that stays, and keeps it out of the cache.
fn remove_unneeded_cookie(response: &mut Response<UpstreamBody>) {
    if response.status() == StatusCode::NOT_MODIFIED
        || ContentKind::from_headers(response.headers()).is_static_asset()
    {
        response.headers_mut().remove(SET_COOKIE);
    }
}

fn view(response: &Response<UpstreamBody>) -> ResponseView<'_> {
    ResponseView { status: response.status(), headers: response.headers() }
}
