//! Fetches a single range. Requests for the same range share the response, which is cached as a
//! part and combined with other parts (RFC 9111 §3.4).
//!
//! # Invariants
//! - Combined parts have the stamp of the oldest and the tags of all, so that a purge of one part
//!   removes all.
//! - A part is cached only if its headers agree on its range. Any other response goes only to the
//!   client that requested it.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_cache::purge::epochs::{PurgeMark, RequiredEpoch};
use meridian_edge_cache::purge::tags::{self, hash_labels};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::{Rope, StoredBody};
use meridian_edge_cache::store::commit::{MergeAction, NewEntry};
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::groups;
use meridian_edge_semantics::partial::{ContentRange, PartLimits, complete_headers, may_combine};
use meridian_edge_semantics::ranges::RangeSpec;
use meridian_edge_semantics::validate::has_range_condition;
use meridian_edge_semantics::verdict::{Source, Storable};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_response::ShieldFill;
use tracing::debug;

use crate::collapse::flight::{ArrivingResponse, FetchResult, WaiterGuard};
use crate::collapse::shared_body::{EndGuard, SharedBody};
use crate::collapse::shared_fetch::{LookupResult, SharedFetch, join_or_lead};
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::fetch;
use crate::fetch::attempts::UpstreamResponse;
use crate::fetch::body::{check_size, pump_body};
use crate::fetch::guest_check::follow_uncached;
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::revalidation::merge_headers;
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::{prepare_head, set_length};
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::Waiter;
use crate::range::recovery::wait_for_response;
use crate::respond::control_lag_policy::UNRESTRICTED;
use crate::respond::from_store::find_again;
use crate::respond::negotiate::{init_encodings, vary_if_compressible};
use crate::respond::range_outcome::RangeOutcome;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Serves a request for one range.
pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    spec: RangeSpec,
) -> RangeOutcome {
    let flight_key = key.subkey(format_args!("bytes={spec}"));
    let required = context.core.edge.epochs.required_epoch();
    let forward = forward.clone();
    let mut request = RangeRequest { context, key, flight_key, forward, required, spec };
    join_or_lead(&mut request).await.unwrap_or(RangeOutcome::Pass)
}

/// The fetch of a range, for one request.
struct RangeRequest<'a> {
    context: &'a RequestContext,
    /// Key of the complete response.
    key: &'a CacheKey,
    /// The key under which fetches of this range are collapsed.
    flight_key: CacheKey,
    forward: Forward<CacheObject>,
    /// Purges that the response must take into account.
    required: RequiredEpoch,
    spec: RangeSpec,
}

impl SharedFetch for RangeRequest<'_> {
    type Output = RangeOutcome;

    async fn lookup(&mut self) -> LookupResult<RangeOutcome> {
        let core = &self.context.core;
        let is_partial = self.forward.reason == Fwd::Partial;
        if !is_partial && core.edge.collapse.is_uncacheable(self.key, core.mono()) {
            return LookupResult::Hit(RangeOutcome::FetchFull);
        }
        LookupResult::Miss
    }

    fn join(&self, filter: JoinFilter<'_>) -> Option<CollapseRole> {
        Some(self.context.join_fetch(
            &self.flight_key,
            filter.with_cached(&self.forward),
            self.required,
        ))
    }

    fn lookup_again(&mut self) -> LookupResult<RangeOutcome> {
        find_again(self.context, self.key, &mut self.forward).map(RangeOutcome::done)
    }

    fn start(&mut self, leader: LeaderGuard) {
        let context = self.context.clone();
        let key = self.key.clone();
        let task = Fetch { context, key, forward: self.forward.clone(), leader };
        drop(self.context.core.tasks.spawn(RangeFetch(task).run(self.spec)));
    }

    async fn wait_for_response(
        &mut self,
        guard: WaiterGuard,
        is_leader: bool,
    ) -> Option<RangeOutcome> {
        let Self { context, key, ref forward, required, .. } = *self;
        let waiter =
            Waiter { context, key, forward, required, is_leader, lag_policy: &UNRESTRICTED };
        let response = wait_for_response(&waiter, &guard, None).await;
        // Another shared fetch would lack the client's conditions again.
        let passes =
            is_leader && has_range_condition(&context.client.method, &context.client.headers);
        response.map(RangeOutcome::done).or(passes.then_some(RangeOutcome::Pass))
    }
}

/// The task of one fetch.
struct RangeFetch(Fetch);

impl RangeFetch {
    async fn run(self, spec: RangeSpec) {
        let Ok(range) = HeaderValue::from_str(&format!("bytes={spec}")) else { return };
        let received = self.0.send_request(|validated| {
            let condition = validated.map_or(Condition::Always, |stored| {
                Condition::IfChanged(&stored.head().validators)
            });
            Purpose::Part(&range, condition)
        });
        let Some(received) = received.await else { return };
        match received.reply.response.status() {
            StatusCode::PARTIAL_CONTENT => {
                self.receive_and_store(received.reply, &received.times).await;
            }
            // A 416 applies only to this range, so it is not stored.
            StatusCode::RANGE_NOT_SATISFIABLE => self.deliver_to_leader(received.reply.response),
            _ => fetch::handle_response(&self.0, received).await,
        }
    }

    /// Gives the response to the leader alone.
    fn deliver_to_leader(&self, response: Response<UpstreamBody>) {
        self.0.leader.flight.set_private_response(response);
        self.0.leader.flight.complete(FetchResult::Private);
    }

    async fn receive_and_store(&self, reply: UpstreamResponse, times: &ExchangeTimes) {
        let Fetch { context, key, forward, .. } = &self.0;
        let RequestContext { core, .. } = context;
        let UpstreamResponse { mut response, upstream } = reply;
        let fill = ShieldFill::from_response(&response);
        let Some(content_range) = ContentRange::from_headers(response.headers()) else {
            return self.deliver_to_leader(response);
        };
        let headers = complete_headers(response.headers(), content_range.complete_length);
        let view = ResponseView { status: StatusCode::OK, headers: &headers };
        let verdict = self.0.judge(Source::Get, &view, fill, times);
        let head = match self.0.apply(verdict, fill) {
            Ok(_) if fill.is_some_and(|fill| !fill.may_be_stored()) => {
                return self.deliver_to_leader(response);
            }
            Ok(draft) => draft.finish(|| headers.clone()),
            Err(_) => {
                core.edge.collapse.mark_uncacheable(key, times.received.mono);
                follow_uncached(context, key, forward, &mut response);
                return self.deliver_to_leader(response);
            }
        };
        if self.0.needs_slices(&head, content_range.complete_length) {
            // The range is not aligned to slices, so only its head is used.
            let body = UpstreamBody::Complete(Bytes::new());
            let none = SlicedBody { status: response.status(), slices: 0..0, body };
            return self.0.store_sliced(head, content_range.complete_length, none, times);
        }
        let max_body = core.edge.settings().cache.max_body.get();
        if check_size(core, response.body()).is_err() || content_range.range.length() > max_body {
            return self.deliver_to_leader(response);
        }
        let body = response.into_body();
        if content_range.is_complete()
            && body.size_hint().exact() == Some(content_range.complete_length)
        {
            self.0.store_body(&upstream, head, body, times).await;
            return;
        }
        self.receive_part(content_range, head, &headers, body, times, &upstream).await;
    }

    async fn receive_part(
        &self,
        content_range: ContentRange,
        mut head: Storable,
        headers: &HeaderMap,
        body: UpstreamBody,
        times: &ExchangeTimes,
        upstream: &Upstream,
    ) {
        let Fetch { context, key, leader, .. } = &self.0;
        let RequestContext { core, site, client, .. } = context;
        let edge = &core.edge;
        let surrogate = prepare_head(site, head.edit(), times);
        let length = body.size_hint().exact();
        let max_body = edge.settings().cache.max_body.get();
        let shared = SharedBody::new(&edge.memory, max_body, length);
        let _end_guard = EndGuard(&shared);
        let tags = hash_labels(&edge.epochs, || key.resource(), &surrogate, &head);
        // Combined with other parts, this one may become a complete response, which can be
        // compressed.
        vary_if_compressible(
            site,
            head.status,
            head.edit().headers,
            Some(content_range.complete_length),
        );
        let shared_body = Arc::clone(&shared);
        let part = Some(content_range);
        let surrogate_copy = surrogate.clone();
        let arriving = ArrivingResponse {
            head,
            tags,
            surrogate: surrogate_copy,
            body: shared_body,
            length,
            part,
            has_encodings: false,
            header_lines: None,
        };
        let arriving = Arc::new(arriving);
        leader.flight.complete(FetchResult::Shared(Arc::clone(&arriving)));

        let result = pump_body(core, leader, body, &shared, length, upstream).await;
        match (result, shared.all_chunks(), self.received_range(content_range, shared.received())) {
            (Ok(()), Some(chunks), Some(content_range)) => {
                let content = compact_chunks(core, &shared, &chunks).await;
                let mark = PurgeMark::new(leader.flight.fill_stamp(), arriving.tags.clone());
                let part = StoredBody::from_part(content_range, content.clone());
                let entry = NewEntry::new(key, arriving.head.clone(), &surrogate, part, mark);
                let new = CacheObject::clone(&entry);
                let merge = |old: &CacheObject| {
                    self.combine(old, &new, headers, content_range, content, times)
                        .unwrap_or(MergeAction::Replace)
                };
                edge.store.commit_with(leader.flight.store_ticket(), entry, &client.headers, merge);
            }
            (Ok(()), _, _) => {}
            (Err(error), _, _) => debug!(%error, %key, "part incomplete"),
        }
        // Readers see the end only now: a client that repeats its request then finds the part
        // cached.
        shared.end(result);
    }

    /// The part of `content_range` that arrived, given the number of `bytes` received. `None`: it
    /// must not be stored.
    fn received_range(&self, content_range: ContentRange, bytes: u64) -> Option<ContentRange> {
        let mut arrived = content_range;
        if bytes != content_range.range.length() {
            // A truncated part still begins at the stated position (RFC 9111 §3.3).
            let is_short = (1..content_range.range.length()).contains(&bytes);
            arrived.range.last = content_range.range.first.checked_add(bytes.checked_sub(1)?)?;
            (is_short && self.0.context.site.ranges.store_short).then_some(())?;
        }
        Some(arrived)
    }

    /// Combines `new` with the stored parts. `None` if `new` remains separate.
    fn combine(
        &self,
        old: &CacheObject,
        new: &CacheObject,
        headers: &HeaderMap,
        content_range: ContentRange,
        content: Rope,
        times: &ExchangeTimes,
    ) -> Option<MergeAction> {
        let Fetch { context, key, .. } = &self.0;
        let RequestContext { core, site, .. } = context;
        let edge = &core.edge;
        if !may_combine(&old.head().validators, &new.head().validators) {
            return None;
        }
        if !matches!(old.body(), StoredBody::Parts(_)) {
            return (old.body().len() == content_range.complete_length)
                .then_some(MergeAction::KeepOld);
        }
        let settings = core.edge.settings();
        let limits = PartLimits {
            parts: usize::from(settings.cache.max_parts.get()),
            bytes: settings.cache.max_body.get(),
        };
        let body = old.body().with_part(content_range, content, limits)?;
        let stamp = old.mark().stamp().min(new.mark().stamp());
        let update = merge_headers(context, old, headers);
        let draft = context
            .site_request()
            .judge(Source::Update(&update), &update.view(), times)
            .new
            .ok()?;
        let mut head = draft.finish(|| update.view().headers.clone());
        // Keeps the tags and groups of all parts, for later parts and for other edges.
        let surrogate =
            tags::merge_tags(&prepare_head(site, head.edit(), times), &old.surrogate())?;
        set_length(head.edit(), content_range.complete_length);
        if head.find_replaced(&groups::CACHE_GROUPS)
            != old.head().find_replaced(&groups::CACHE_GROUPS)
        {
            return None; // a rule hides the groups, so the old ones cannot be added to the header
        }
        groups::merge_groups(head.edit().headers, &old.head().headers.to_map())?;
        let mark =
            PurgeMark::new(stamp, hash_labels(&edge.epochs, || key.resource(), &surrogate, &head));
        head.limit_lifetime(new.head().lifetime.get()); // a shield may have shortened it
        let encodings = init_encodings(site, key, head.edit(), &body);
        Some(MergeAction::Combine(
            NewEntry::new(key, head, &surrogate, body, mark).with_encodings(encodings),
        ))
    }
}

/// Copies the chunks of a shared body for the cache; its readers continue with the copy.
async fn compact_chunks(core: &Core, shared: &SharedBody, chunks: &[Bytes]) -> Rope {
    let content = Rope::compact(chunks).await.track(&core.edge.memory);
    shared.switch_to_stored(content.chunks());
    content
}
