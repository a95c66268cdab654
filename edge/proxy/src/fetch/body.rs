//! Receives a cacheable body that did not arrive with its head, and shares it through a
//! [`SharedBody`] meanwhile.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use meridian_edge_base::error::{BodyError, FetchError};
use meridian_edge_cache::purge::epochs::PurgeMark;
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::HeaderLines;
use meridian_edge_http::http1::writer::has_content_length;
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::partial::ContentRange;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::verdict::Storable;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::server::Upstream;
use tokio::time::timeout;
use tracing::debug;

use crate::collapse::LeaderGuard;
use crate::collapse::fetch_result::{ArrivingResponse, FetchResult, Provenance, SharedResponse};
use crate::collapse::flight::FetchPurpose;
use crate::collapse::shared_body::{EndGuard, PushResult, SharedBody};
use crate::fetch::Fetch;
use crate::fetch::fallback_search::has_stale_fallback;
use crate::fetch::storing::{build_entry, prepare_head};
use crate::respond::negotiate::{announce_dictionary, vary_if_compressible};
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// Readers of a body up to this size get a copy: sharing its buffer would cost the cached response 32 bytes.
const MAX_COPIED_LEN: u64 = 4096;

/// How often, at least, an idle stream checks whether it still has a client.
const MAX_IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Fetch {
    /// Receives the body while clients read it.
    pub(crate) async fn stream_body(
        &self,
        upstream: &Upstream,
        head: Storable,
        provenance: Provenance,
        mut body: UpstreamBody,
        times: &ExchangeTimes,
    ) {
        let Self { context: RequestContext { core, site, .. }, key, leader, .. } = self;
        let edge = &core.edge;
        let max_body = edge.settings().cache.max_body.get();
        // Expect an end only with a TTL or a validator. Without either, the response is only cached
        // in case of an outage, and may be an endless stream: cameras and logs send `no-cache`.
        if let UpstreamBody::Arriving(transfer) = &mut body
            && (head.ttl(times.received) > 0
                || head.validators.conditional_headers().next().is_some())
        {
            transfer.expect_end(upstream, &head.headers);
        }
        let partial = self.share_arriving(head, provenance.clone(), &body, None, times);
        let shared = &partial.body;
        let _end_guard = EndGuard(shared);
        let result = pump_body(core, leader, body, shared, partial.length, upstream).await;
        match (result, shared.all_chunks()) {
            (Ok(()), Some(chunks)) => {
                let body = StoredBody::from_chunks(&chunks, &edge.memory_files, &edge.memory).await;
                if body.len() > MAX_COPIED_LEN {
                    shared.switch_to_stored(body.chunks());
                }
                let mark = PurgeMark::new(provenance.fill_stamp, partial.tags.clone());
                let entry =
                    build_entry(site, key, partial.head.clone(), &partial.surrogate, body, mark);
                self.insert_complete(entry, &provenance);
            }
            // The next response will be too large as well; lack of memory is temporary.
            (Ok(()), None) if shared.received() > max_body => {
                edge.not_stored.record_reason(key, NotStored::MaxBody, core.mono());
                edge.collapse.mark_uncacheable(key, core.mono());
            }
            (Ok(()), None) => edge.not_stored.record_reason(key, NotStored::NoMemory, core.mono()),
            (Err(error), _) => self.record_incomplete(upstream, error),
        }
        // Readers see the end only now: a client that requests it again then finds it cached.
        shared.end(result);
    }

    /// Gives the waiting requests a response whose `body` is yet to be received. `part`: set if it
    /// is only a range.
    pub(crate) fn share_arriving(
        &self,
        mut head: Storable,
        provenance: Provenance,
        body: &UpstreamBody,
        part: Option<ContentRange>,
        times: &ExchangeTimes,
    ) -> Arc<ArrivingResponse> {
        let Self { context: RequestContext { core, site, .. }, key, leader, .. } = self;
        let edge = &core.edge;
        let surrogate = prepare_head(site, head.edit(), times);
        let tags = hash_labels(&edge.epochs, || key.resource(), &surrogate, &head);
        let length = body.size_hint().exact();
        // Combined with others, a part may become a complete response, which can be compressed.
        let file_length = part.map(|part| part.complete_length).or(length);
        let varies = vary_if_compressible(site, head.status, head.edit().headers, file_length);
        let has_encodings = varies && part.is_none();
        if has_encodings {
            announce_dictionary(site, key, head.edit().headers);
        }
        let is_head_final = part.is_none()
            && length.is_some_and(|length| has_content_length(&head.headers, length))
            && !head.headers.contains_key(header::TRAILER);
        let header_lines =
            is_head_final.then(|| HeaderLines::from_maps(key.as_str(), &head.headers, &surrogate));
        let arriving = Arc::new(ArrivingResponse {
            head,
            tags,
            surrogate,
            body: SharedBody::new(&edge.memory, edge.settings().cache.max_body.get(), length),
            length,
            part,
            has_encodings,
            header_lines,
        });
        let response = SharedResponse::Arriving(Arc::clone(&arriving));
        leader.flight.complete(FetchResult::Shared(response, provenance));
        arriving
    }

    /// Records that the body was incomplete. If a stale response may replace it, requests get the
    /// stale one for a while, since the next fetch would probably fail, too.
    fn record_incomplete(&self, upstream: &Upstream, source: BodyError) {
        let Self { context, key, forward, leader } = self;
        let RequestContext { core, site, .. } = context;
        core.edge.not_stored.record_reason(key, NotStored::Incomplete, core.mono());
        debug!(error = %source, %key, "incomplete response body");
        let is_remembered = !site.resilience.failure_ttl.is_zero();
        if source.is_upstream_error() && is_remembered && has_stale_fallback(context, key, forward)
        {
            let upstream = upstream.name.clone();
            let error = FetchError::HttpResponseIncomplete { upstream, source };
            leader.flight.break_off(Arc::new(error), self.share_failure(Duration::MAX));
        }
    }
}

/// Moves a body into `shared`. After its last client has left, only `cache.finish_abandoned` more is received.
pub(crate) async fn pump_body(
    core: &Core,
    leader: &LeaderGuard,
    mut body: UpstreamBody,
    shared: &SharedBody,
    length: Option<u64>,
    upstream: &Upstream,
) -> Result<(), BodyError> {
    // When the last client left, and the number of bytes at that time.
    let mut abandoned = None;
    let max_abandoned = core.edge.settings().cache.finish_abandoned.get();
    let mut has_spilled = false;
    while let Some(frame) = next_frame(leader, &mut body, shared, upstream).await? {
        let data = match frame.into_data() {
            Ok(data) => data,
            Err(frame) => {
                if let Ok(trailers) = frame.into_trailers() {
                    shared.set_trailers(trailers);
                }
                continue;
            }
        };
        if shared.push(data) == PushResult::Spilled {
            if !has_spilled {
                has_spilled = true;
                // No new request can join a spilled body, so stop collapsing: they must not queue
                // behind each other.
                core.edge.collapse.mark_uncacheable(&leader.key, core.mono());
            }
            if !wait_for_capacity(leader, shared).await {
                return Err(BodyError::Abandoned);
            }
        }
        if leader.flight.start.purpose != FetchPurpose::Clients
            || leader.flight.has_waiters()
            || shared.reader_count() > 0
        {
            abandoned = None;
            continue;
        }
        let now = core.mono();
        let received = shared.received();
        let (since, received_before) = *abandoned.get_or_insert((now, received));
        let may_finish = match length {
            Some(length) => length.saturating_sub(received) <= max_abandoned,
            None => received - received_before <= max_abandoned,
        };
        let in_time = now.saturating_duration_since(since) <= upstream.limits.total;
        if !(may_finish && in_time) && shared.abandon() {
            return Err(BodyError::Abandoned);
        }
    }
    Ok(())
}

/// The next frame of a body. A stream may be idle indefinitely, unless its last client has left.
async fn next_frame(
    leader: &LeaderGuard,
    body: &mut UpstreamBody,
    shared: &SharedBody,
    upstream: &Upstream,
) -> Result<Option<Frame<Bytes>>, BodyError> {
    if !body.is_stream() {
        return body.frame().await.transpose();
    }
    loop {
        let interval = upstream.limits.between_bytes.min(MAX_IDLE_CHECK_INTERVAL);
        if let Ok(frame) = timeout(interval, body.frame()).await {
            return frame.transpose();
        }
        if !leader.flight.has_waiters() && shared.reader_count() == 0 && shared.abandon() {
            return Err(BodyError::Abandoned);
        }
    }
}

/// Waits until a spilled body can accept more data. `false`: no client reads it any more.
async fn wait_for_capacity(leader: &LeaderGuard, shared: &SharedBody) -> bool {
    while !shared.wait_for_capacity().await {
        if leader.flight.has_waiters() {
            leader.flight.wait_for_departure().await;
        } else if shared.abandon() {
            return false;
        }
    }
    true
}
