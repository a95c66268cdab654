//! Receives the body of a cacheable response.
//!
//! One that arrived with its head is cached in one step. Any other is shared through a [`Flow`] while it arrives.

use std::sync::Arc;

use bytes::Bytes;
use http::header;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use meridian_control_node::http1::writer::has_content_length;
use meridian_edge_rules::exchange::Exchange;
use meridian_edge_rules::verdict::Storable;
use tokio::time::timeout;
use tracing::debug;

use crate::collapse::arriving_body::{Ending, Flow, Pushed};
use crate::collapse::flight::{FetchResult, Partial};
use crate::collapse::{Lead, Wanted};
use crate::error::{BodyError, FetchError};
use crate::fetch::fallback::is_covered;
use crate::fetch::storing::{prepare, whole};
use crate::fetch::task::Fetch;
use crate::purge::epochs::Mark;
use crate::purge::tags::labels;
use crate::respond::negotiate::{self, announce_dictionary, will_have_forms};
use crate::state::Core;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::commit::Entry;
use crate::store::header_lines::HeaderLines;
use crate::store::not_stored::Reason;
use crate::upstream::Upstream;
use crate::upstream::body::UpstreamBody;

/// Readers of a body up to this size get a copy: sharing its buffer would cost the cached response 32 bytes.
const SMALL: u64 = 4096;

impl Fetch {
    /// Lands the flight, and caches the response when it is complete.
    pub(crate) async fn store_body(
        &self,
        upstream: &Upstream,
        mut head: Storable,
        body: UpstreamBody,
        times: &Exchange,
    ) {
        let Self { context: RequestContext { core, site, .. }, key, lead, .. } = self;
        core.edge.collapse.bring_together(key);
        let UpstreamBody::Complete(bytes) = body else {
            // Boxed, so that the future of a small response stays small.
            return Box::pin(self.stream_body(upstream, head, body, times)).await;
        };
        let surrogate = prepare(site, &mut head, times);
        let tags = labels(&core.edge.epochs, || key.resource(), &surrogate, &head.headers);
        let mark = Mark::new(lead.flight.filled(), tags);
        let entry = whole(site, key, head, &surrogate, StoredBody::One(bytes), mark);

        lead.flight.land(FetchResult::Complete(self.insert_whole(entry)));
    }

    fn insert_whole(&self, entry: Entry) -> Stored {
        let RequestContext { core, site, client, .. } = &self.context;
        // First, so that the disk waits for the compressed copy.
        negotiate::prepare(core, site, &client.headers, Some(&entry));
        core.estimate(self.key.as_str(), || entry.weight());
        core.edge.store.commit(self.lead.flight.ticket(), entry, &client.headers)
    }

    /// Receives the body while clients read it.
    pub(crate) async fn stream_body(
        &self,
        upstream: &Upstream,
        mut head: Storable,
        mut body: UpstreamBody,
        times: &Exchange,
    ) {
        let Self { context: RequestContext { core, site, .. }, key, lead, .. } = self;
        let edge = &core.edge;
        // Without a TTL and a validator it is only kept in case of an outage; cameras and logs send `no-cache`.
        if let UpstreamBody::Arriving(transfer) = &mut body
            && (head.ttl(times.received) > 0 || head.validators.conditions().next().is_some())
        {
            transfer.expect_end(upstream, &head.headers);
        }
        let surrogate = prepare(site, &mut head, times);
        let length = body.size_hint().exact();
        let max_body = edge.settings().cache.max_body.get();
        let flow = Flow::new(&edge.memory, max_body, length);
        let _ending = Ending(&flow);
        let tags = labels(&edge.epochs, || key.resource(), &surrogate, &head.headers);
        let has_forms = will_have_forms(site, head.status, &mut head.headers, length);
        if has_forms {
            announce_dictionary(site, key, &mut head.headers);
        }
        let is_settled = length.is_some_and(|length| has_content_length(&head.headers, length))
            && !head.headers.contains_key(header::TRAILER);
        let lines =
            is_settled.then(|| HeaderLines::stored(key.as_str(), &head.headers, &surrogate));
        let partial = Arc::new(Partial {
            head,
            tags,
            surrogate,
            flow: Arc::clone(&flow),
            length,
            part: None,
            has_forms,
            lines,
        });
        lead.flight.land(FetchResult::Shared(Arc::clone(&partial)));

        let ended = pump(core, lead, body, &flow, length, upstream).await;
        match (ended, flow.whole()) {
            (Ok(()), Some(chunks)) => {
                let body = StoredBody::kept(&chunks, &edge.memory_files, &edge.memory).await;
                if body.len() > SMALL {
                    flow.hand_over(body.pieces());
                }
                let mark = Mark::new(lead.flight.filled(), partial.tags.clone());
                let whole = whole(site, key, partial.head.clone(), &partial.surrogate, body, mark);
                self.insert_whole(whole);
            }
            // The next response will be too large as well; lack of memory is temporary.
            (Ok(()), None) if flow.received() > max_body => {
                edge.not_stored.note(key, Reason::MAX_BODY, core.mono());
                edge.collapse.keep_apart(key, core.mono());
            }
            (Ok(()), None) => edge.not_stored.note(key, Reason::NO_ROOM, core.mono()),
            (Err(error), _) => self.record_incomplete(upstream, error),
        }
        // Readers see the end only now: a client that requests it again then finds it cached.
        flow.end(ended);
    }

    /// If a stale response may replace an incomplete one, requests get that for a while, since the next fetch would
    /// probably fail, too.
    fn record_incomplete(&self, upstream: &Upstream, source: BodyError) {
        let Self { context, key, forward, lead } = self;
        let RequestContext { core, site, .. } = context;
        core.edge.not_stored.note(key, Reason::INCOMPLETE, core.mono());
        debug!(error = %source, %key, "incomplete response body");
        let is_remembered = !site.resilience.failure_ttl.is_zero();
        if source.is_of_upstream() && is_remembered && is_covered(context, key, forward) {
            let upstream = upstream.name.clone();
            let error = FetchError::HttpResponseIncomplete { upstream, source };
            self.remember_failure();
            lead.flight.land(FetchResult::Failed(Arc::new(error)));
        }
    }
}

/// Moves a body into `flow`. After its last client has left, only `cache.finish_abandoned` more is received.
pub(crate) async fn pump(
    core: &Core,
    lead: &Lead,
    mut body: UpstreamBody,
    flow: &Flow,
    length: Option<u64>,
    upstream: &Upstream,
) -> Result<(), BodyError> {
    // When the last client left, and the number of bytes at that time.
    let mut left = None;
    let max_abandoned = core.edge.settings().cache.finish_abandoned.get();
    let mut has_spilled = false;
    while let Some(frame) = next_frame(lead, &mut body, flow, upstream).await? {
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
            Some(length) => length.saturating_sub(received) <= max_abandoned,
            None => received - by_then <= max_abandoned,
        };
        let in_time = now.saturating_duration_since(since) <= upstream.limits.total;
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
    upstream: &Upstream,
) -> Result<Option<Frame<Bytes>>, BodyError> {
    if !body.is_stream() {
        return body.frame().await.transpose();
    }
    loop {
        if let Ok(frame) = timeout(upstream.limits.between_bytes, body.frame()).await {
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
