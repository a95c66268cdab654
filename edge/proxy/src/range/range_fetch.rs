//! Fetches a single range. Requests for the same range share the response, which is cached as a
//! part and combined with other parts (RFC 9111 §3.4).
//!
//! # Invariants
//! - Combined parts have the stamp of the oldest and the tags of all, so that a purge of one part
//!   removes all.
//! - A part is cached only if its headers agree on its range. Any other response goes only to the
//!   client that requested it.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body::Body as _;
use meridian_edge_cache::purge::epochs::PurgeMark;
use meridian_edge_cache::purge::tags::{self, hash_labels};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::{Rope, StoredBody};
use meridian_edge_cache::store::commit::{MergeAction, NewEntry};
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::ticket::NO_TICKET;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::groups;
use meridian_edge_semantics::partial::{ContentRange, PartLimits, complete_headers, may_combine};
use meridian_edge_semantics::ranges::RangeSpec;
use meridian_edge_semantics::validate::has_range_condition;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::shield_response::ShieldFill;
use tracing::debug;

use crate::collapse::CollapseRole;
use crate::collapse::shared_body::EndGuard;
use crate::fetch::attempts::UpstreamResponse;
use crate::fetch::body::pump_body;
use crate::fetch::guest_check::follow_uncached;
use crate::fetch::request_head::Purpose;
use crate::fetch::revalidation::merge_headers;
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::{check_size, prepare_head, set_length};
use crate::fetch::{Fetch, Judged};
use crate::miss::{MAX_FETCHES, Miss};
use crate::range::outcome::RangeOutcome;
use crate::respond::negotiate::init_encodings;
use crate::state::request_context::RequestContext;

/// Max separately cached ranges of a response: the start and index of a video, and some seeks.
const MAX_PARTS: usize = 16;

/// Serves a request for one range.
pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<CacheObject>,
    spec: RangeSpec,
) -> RangeOutcome {
    let flight_key = key.subkey(format_args!("bytes={spec}"));
    let core = &context.core;
    let mut miss = Miss::for_part(context, key, forward.clone());
    for _ in 0..MAX_FETCHES {
        if miss.forward.reason != Fwd::Partial
            && core.edge.collapse.is_uncacheable(key, core.mono())
        {
            return RangeOutcome::FetchFull;
        }
        let flight = match miss.join_or_lead_as(&flight_key) {
            CollapseRole::Follower(flight) => flight,
            CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => {
                // Another fetch may have ended since the lookup.
                if let Some(hit) = miss.look_up_again() {
                    leader.finish_cached();
                    return RangeOutcome::done(hit);
                }
                let flight = leader.add_waiter();
                drop(core.tasks.spawn(miss.build_fetch(leader).fetch_range(spec)));
                flight
            }
        };
        if let Some(response) = miss.wait_and_respond(&flight, None).await {
            return RangeOutcome::done(response);
        }
        // Forward the request alone: another shared fetch would lack the client's conditions again.
        if miss.is_leader && has_range_condition(&context.client.method, &context.client.headers) {
            break;
        }
        miss.exclude(&flight);
    }
    RangeOutcome::Pass
}

impl Fetch {
    async fn fetch_range(self, spec: RangeSpec) {
        let Ok(range) = HeaderValue::from_str(&format!("bytes={spec}")) else { return };
        let received = self.send_request(|validated| Purpose::for_part(&range, validated));
        let received = match received.await {
            Ok(received) => received,
            Err(error) => return self.fail(error),
        };
        match received.reply.response.status() {
            StatusCode::PARTIAL_CONTENT => {
                self.receive_part(received.reply, &received.times).await;
            }
            // A 416 applies only to this range, so it is not stored.
            StatusCode::RANGE_NOT_SATISFIABLE => {
                self.complete_private(received.reply.response, None)
            }
            _ => self.handle_response(received).await,
        }
    }

    async fn receive_part(&self, reply: UpstreamResponse, times: &ExchangeTimes) {
        let Fetch { context, key, forward, leader } = self;
        let RequestContext { core, client, .. } = context;
        let UpstreamResponse { mut response, upstream } = reply;
        let fill = ShieldFill::from_response(&response);
        let Some(content_range) = ContentRange::from_headers(response.headers()) else {
            return self.complete_private(response, None);
        };
        let headers = complete_headers(response.headers(), content_range.complete_length);
        let view = ResponseView { status: StatusCode::OK, headers: &headers };
        let verdict = context.judge(Source::Get, &view, fill, times);
        let (head, provenance) = match self.apply(verdict, fill) {
            Judged::Cacheable(..) if fill.is_some_and(|fill| !fill.may_be_stored()) => {
                return self.complete_private(response, None);
            }
            Judged::Cacheable(draft, provenance) => (draft.finish(|| headers.clone()), provenance),
            Judged::Uncacheable { .. } => {
                core.edge.collapse.mark_uncacheable(key, times.received.mono);
                let kind = ContentKind::from_headers(response.headers());
                follow_uncached(context, key, forward, &mut response, kind);
                return self.complete_private(response, None);
            }
        };
        if self.needs_slices(&head, content_range.complete_length) {
            // The range is not aligned to slices, so only its head is used.
            let body = UpstreamBody::Complete(Bytes::new());
            let none = SlicedBody { status: response.status(), slices: 0..0, body };
            return self.store_sliced(head, provenance, content_range.complete_length, none, times);
        }
        let max_body = core.edge.settings().cache.max_body.get();
        if check_size(core, response.body()).is_err() || content_range.range.length() > max_body {
            return self.complete_private(response, None);
        }
        let body = response.into_body();
        if content_range.is_complete()
            && body.size_hint().exact() == Some(content_range.complete_length)
        {
            return self.store_body(&upstream, head, provenance, body, times).await;
        }
        let part = Some(content_range);
        let arriving = self.share_arriving(head, provenance.clone(), &body, part, times);
        let shared = &arriving.body;
        let _end_guard = EndGuard(shared);
        let result = pump_body(core, leader, body, shared, arriving.length, &upstream).await;
        match (result, shared.all_chunks(), self.received_range(content_range, shared.received())) {
            (Ok(()), Some(chunks), Some(content_range)) => {
                let content = Rope::compact(&chunks).await.track(&core.edge.memory);
                shared.switch_to_stored(content.chunks());
                let mark = PurgeMark::new(provenance.fill_stamp, arriving.tags.clone());
                let part = StoredBody::from_part(content_range, content.clone());
                let entry =
                    NewEntry::new(key, arriving.head.clone(), &arriving.surrogate, part, mark);
                let new = CacheObject::clone(&entry);
                let merge = |old: &CacheObject| {
                    self.combine_parts(old, &new, &headers, content_range, content, times)
                        .unwrap_or(MergeAction::Replace)
                };
                let ticket = if provenance.is_stored() { self.ticket() } else { &NO_TICKET };
                core.edge.store.commit_with(ticket, entry, &client.headers, merge);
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
            (is_short && self.context.site.ranges.store_short).then_some(())?;
        }
        Some(arrived)
    }

    /// Combines `new` with the stored parts. `None` if `new` remains separate.
    fn combine_parts(
        &self,
        old: &CacheObject,
        new: &CacheObject,
        headers: &HeaderMap,
        content_range: ContentRange,
        content: Rope,
        times: &ExchangeTimes,
    ) -> Option<MergeAction> {
        let Fetch { context, key, .. } = self;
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
        let limits = PartLimits { parts: MAX_PARTS, bytes: settings.cache.max_body.get() };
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
