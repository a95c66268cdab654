//! Fetches a single range. Requests for the same range share the answer, which is stored as a part
//! and combined with other parts (RFC 9111 §3.4).
//!
//! # Invariants
//! - Combined parts have the stamp of the oldest and the tags of all, so that a purge of one part
//!   removes all.
//! - A part is stored only if its fields agree on its range. Any other answer goes only to the
//!   client that asked for it.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Body as _;
use meridian_edge_rules::decide::{Forward, Fwd};
use meridian_edge_rules::exchange::{Exchange, ResponseView};
use meridian_edge_rules::groups;
use meridian_edge_rules::partial::{ContentRange, Limits, may_combine, whole_fields};
use meridian_edge_rules::ranges::Spec;
use meridian_edge_rules::validate::has_range_condition;
use meridian_edge_rules::verdict::{Source, Storable};
use tracing::debug;

use crate::collapse::arriving_body::{Ending, Flow};
use crate::collapse::flight::{FetchResult, Partial, WaiterGuard};
use crate::collapse::shared_fetch::{Found, SharedFetch, join_or_lead};
use crate::collapse::{Lead, Role};
use crate::fetch;
use crate::fetch::attempts::Answered;
use crate::fetch::body::pump;
use crate::fetch::request_head::{Condition, Purpose};
use crate::fetch::revalidation::merge_headers;
use crate::fetch::slice_run::SlicedBody;
use crate::fetch::storing::{prepare, set_length};
use crate::fetch::task::Fetch;
use crate::fetch::waiting_request::Waiter;
use crate::purge::epochs::{Demand, Mark};
use crate::purge::tags::{self, labels};
use crate::range::slices::serve_fetched;
use crate::respond::control_lag_policy::UNRESTRICTED;
use crate::respond::from_store::find_again;
use crate::respond::negotiate::{first_forms, will_have_forms};
use crate::respond::range_outcome::RangeOutcome;
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::body::{Rope, StoredBody};
use crate::store::commit::{Entry, Merge};
use crate::store::header_lines::Fields as _;
use crate::store::key::CacheKey;
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;
use crate::upstream::shield_response::Fill;

/// Answers a request for one range.
pub(crate) async fn serve(
    context: &RequestContext,
    key: &CacheKey,
    forward: &Forward<Stored>,
    spec: Spec,
) -> RangeOutcome {
    let flight_key = key.within(format_args!("bytes={spec}"));
    let demand = context.core.edge.epochs.demand();
    let forward = forward.clone();
    let mut request = RangeRequest { context, key, flight_key, forward, demand, spec };
    join_or_lead(&mut request).await.unwrap_or(RangeOutcome::Pass)
}

/// The fetch of a range, for one request.
struct RangeRequest<'a> {
    context: &'a RequestContext,
    /// Key of the complete response.
    key: &'a CacheKey,
    /// Key of the range.
    flight_key: CacheKey,
    forward: Forward<Stored>,
    /// Purges that the answer must take into account.
    demand: Demand,
    spec: Spec,
}

impl SharedFetch for RangeRequest<'_> {
    type Answer = RangeOutcome;

    async fn look(&mut self) -> Found<RangeOutcome> {
        let (core, is_partial) = (&self.context.core, self.forward.why == Fwd::Partial);
        if !is_partial && core.edge.collapse.is_apart(self.key, core.mono()) {
            return Found::Answer(RangeOutcome::Whole);
        }
        Found::Nothing
    }

    fn join(&self, tried: &[u64]) -> Option<Role> {
        Some(self.context.join_fetch(&self.flight_key, tried, self.demand))
    }

    fn look_again(&mut self) -> Found<RangeOutcome> {
        find_again(self.context, self.key, &mut self.forward).map(RangeOutcome::done)
    }

    fn start(&mut self, lead: Lead) {
        let (context, key) = (self.context.clone(), self.key.clone());
        let task = Fetch { context, key, forward: self.forward.clone(), lead };
        drop(self.context.core.tasks.spawn(RangeFetch(task).run(self.spec)));
    }

    async fn take(&mut self, guard: WaiterGuard, leads: bool) -> Option<RangeOutcome> {
        let Self { context, key, ref forward, demand, .. } = *self;
        let waiter = Waiter { context, key, forward, demand, leads, lag_policy: &UNRESTRICTED };
        let response = match waiter.take(&guard).await {
            None => serve_fetched(&waiter, &guard).await,
            response => response,
        };
        // Another shared fetch would lack the client's conditions again.
        let passes = leads && has_range_condition(&context.client.method, &context.client.headers);
        response.map(RangeOutcome::done).or(passes.then_some(RangeOutcome::Pass))
    }
}

/// The task of one fetch.
struct RangeFetch(Fetch);

impl RangeFetch {
    async fn run(self, spec: Spec) {
        let Ok(range) = HeaderValue::from_str(&format!("bytes={spec}")) else { return };
        let received = self.0.send_request(|validated| {
            let condition = validated
                .map_or(Condition::Always, |stored| Condition::Other(&stored.head().validators));
            Purpose::Part(&range, condition)
        });
        let Some(received) = received.await else { return };
        match received.answered.response.status() {
            StatusCode::PARTIAL_CONTENT => {
                self.receive_and_store(received.answered, &received.times).await;
            }
            // Applies only to this range, so it is not stored.
            StatusCode::RANGE_NOT_SATISFIABLE => self.leave(received.answered.response),
            _ => fetch::receive(&self.0, received).await,
        }
    }

    /// Gives the response to the leader alone.
    fn leave(&self, response: Response<UpstreamBody>) {
        self.0.lead.flight.leave(response);
        self.0.lead.flight.land(FetchResult::Private);
    }

    async fn receive_and_store(&self, answered: Answered, times: &Exchange) {
        let Fetch { context, key, .. } = &self.0;
        let RequestContext { core, .. } = context;
        let Answered { response, upstream } = answered;
        let fill = Fill::of(&response);
        let Some(of) = ContentRange::of(response.headers()) else { return self.leave(response) };
        let fields = whole_fields(response.headers(), of.complete_length);
        let view = ResponseView { status: StatusCode::OK, headers: &fields };
        let verdict = self.0.judge(Source::Get, &view, times);
        let head = match self.0.apply(verdict, fill) {
            Ok(_) if fill.is_some_and(|fill| !fill.may_be_stored()) => {
                return self.leave(response);
            }
            Ok(draft) => draft.finish(|| fields.clone()),
            Err(_) => {
                core.edge.collapse.keep_apart(key, times.received.mono);
                return self.leave(response);
            }
        };
        if self.0.needs_slices(&head, of.complete_length) {
            // The range is not aligned to slices, so only its head is used.
            let body = UpstreamBody::Complete(Bytes::new());
            let none = SlicedBody { status: response.status(), slices: 0..0, body };
            return self.0.store_sliced(head, of.complete_length, none, times);
        }
        let max_body = core.edge.settings().cache.max_body.get();
        if fetch::check_size(core, response.body()).is_err() || of.range.length() > max_body {
            return self.leave(response);
        }
        let body = response.into_body();
        if of.is_whole() && body.size_hint().exact() == Some(of.complete_length) {
            self.0.store_body(&upstream, head, body, times).await;
            return;
        }
        self.receive_part(of, head, &fields, body, times, &upstream).await;
    }

    async fn receive_part(
        &self,
        of: ContentRange,
        mut head: Storable,
        fields: &HeaderMap,
        body: UpstreamBody,
        times: &Exchange,
        upstream: &Upstream,
    ) {
        let Fetch { context, key, lead, .. } = &self.0;
        let RequestContext { core, site, client, .. } = context;
        let edge = &core.edge;
        let surrogate = prepare(site, &mut head, times);
        let (length, max_body) = (body.size_hint().exact(), edge.settings().cache.max_body.get());
        let flow = Flow::new(&edge.memory, max_body, length);
        let _ending = Ending(&flow);
        let tags = labels(&edge.epochs, || key.resource(), &surrogate, &head.headers);
        // Combined with others it may become a complete response, which can be compressed.
        will_have_forms(site, head.status, &mut head.headers, Some(of.complete_length));
        let (flow_, part) = (Arc::clone(&flow), Some(of));
        let of_edges = surrogate.clone();
        let partial = Partial {
            head,
            tags,
            surrogate: of_edges,
            flow: flow_,
            length,
            part,
            has_forms: false,
            lines: None,
        };
        let partial = Arc::new(partial);
        lead.flight.land(FetchResult::Shared(Arc::clone(&partial)));

        let ended = pump(core, lead, body, &flow, length, upstream).await;
        match (ended, flow.whole(), self.arrived(of, flow.received())) {
            (Ok(()), Some(chunks), Some(of)) => {
                let content = compacted(core, &flow, &chunks).await;
                let mark = Mark::new(lead.flight.filled(), partial.tags.clone());
                let part = StoredBody::part(of, content.clone());
                let entry = Entry::new(key, partial.head.clone(), &surrogate, part, mark);
                let new = Stored::clone(&entry);
                let merge = |old: &Stored| {
                    self.combine(old, &new, fields, of, content, times).unwrap_or(Merge::Replace)
                };
                edge.store.commit_with(lead.flight.ticket(), entry, &client.headers, merge);
            }
            (Ok(()), _, _) => {}
            (Err(error), _, _) => debug!(%error, %key, "part incomplete"),
        }
        // Readers see the end only now: a client that asks again then finds the part stored.
        flow.end(ended);
    }

    /// Which part of `of` arrived, given its number of bytes.
    fn arrived(&self, of: ContentRange, bytes: u64) -> Option<ContentRange> {
        let mut arrived = of;
        if bytes != of.range.length() {
            // Cut off early: it still begins at the stated position (RFC 9111 §3.3).
            let is_short = (1..of.range.length()).contains(&bytes);
            arrived.range.last = of.range.first.checked_add(bytes.checked_sub(1)?)?;
            (is_short && self.0.context.site.ranges.store_short).then_some(())?;
        }
        Some(arrived)
    }

    /// Combines `new` with the stored parts. `None` if `new` remains separate.
    fn combine(
        &self,
        old: &Stored,
        new: &Stored,
        fields: &HeaderMap,
        of: ContentRange,
        content: Rope,
        times: &Exchange,
    ) -> Option<Merge> {
        let Fetch { context, key, .. } = &self.0;
        let RequestContext { core, site, .. } = context;
        let edge = &core.edge;
        if !may_combine(&old.head().validators, &new.head().validators) {
            return None;
        }
        if !matches!(old.body(), StoredBody::Parts(_)) {
            return (old.body().len() == of.complete_length).then_some(Merge::KeepOld);
        }
        let settings = core.edge.settings();
        let limits = Limits {
            parts: usize::from(settings.cache.max_parts.get()),
            bytes: settings.cache.max_body.get(),
        };
        let body = old.body().with(of, content, limits)?;
        let stamp = old.mark().stamp().min(new.mark().stamp());
        let update = merge_headers(context, old, fields);
        let draft = context
            .site_request()
            .judge(Source::Update(&update), &update.view(), times)
            .new
            .ok()?;
        let mut head = draft.finish(|| update.view().headers.clone());
        // Keeps the tags and groups of all parts, for later parts and for other edges.
        let surrogate = tags::combined(&prepare(site, &mut head, times), &old.surrogate())?;
        set_length(&mut head, of.complete_length);
        groups::combine(&mut head.headers, &old.head().headers.to_map())?;
        let mark =
            Mark::new(stamp, labels(&edge.epochs, || key.resource(), &surrogate, &head.headers));
        head.lifetime = head.lifetime.min(new.head().lifetime); // a shield may have shortened it
        let forms = first_forms(site, key, &mut head, &body);
        Some(Merge::Combine(Entry::new(key, head, &surrogate, body, mark).with_forms(forms)))
    }
}

/// Copies the bytes of a flow for the store; its readers continue with the copy.
async fn compacted(core: &Core, flow: &Flow, chunks: &[Bytes]) -> Rope {
    let content = Rope::compact(chunks).await.tracked(&core.edge.memory);
    flow.hand_over(content.pieces());
    content
}
