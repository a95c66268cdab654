//! Cuts one upstream body into slices, and stores each of them.
//!
//! # Invariants
//! - Every slice has the stamp of the request, so a purge also covers slices that arrive after it.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use http::header::{ACCEPT_RANGES, TRAILER};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use meridian_edge_base::error::BodyError;
use meridian_edge_cache::purge::epochs::{PurgeMark, Tags};
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::commit::NewEntry;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_cache::store::ticket::NO_TICKET;
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::partial::if_range;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::verdict::{Draft, Storable};
use meridian_edge_upstream::body::UpstreamBody;
use tracing::debug;

use crate::collapse::fetch_result::{FetchResult, Provenance, SharedResponse};
use crate::collapse::shared_body::{EndGuard, PushResult, SharedBody};
use crate::collapse::slice_runs::SliceRun;
use crate::fetch::Fetch;
use crate::fetch::storing::{prepare_head, set_length, strip_slice_head};
use crate::state::request_context::RequestContext;

/// The metadata that all slices of one response are cached with.
pub(crate) struct SliceHead {
    head: Storable,
    surrogate: HeaderMap,
    tags: Tags,
    fill_stamp: u64,
    is_stored: bool,
}

impl SliceHead {
    pub(crate) fn new(
        fetch: &Fetch,
        mut head: Storable,
        surrogate: HeaderMap,
        provenance: &Provenance,
    ) -> Self {
        let epochs = &fetch.context.core.edge.epochs;
        let tags = hash_labels(epochs, || fetch.key.resource(), &surrogate, &head);
        strip_slice_head(head.edit());
        let fill_stamp = provenance.fill_stamp;
        Self { head, surrogate, tags, fill_stamp, is_stored: provenance.is_stored() }
    }
}

/// The slices in a response.
pub(crate) struct SlicedBody {
    pub(crate) status: StatusCode,
    pub(crate) slices: Range<u64>,
    pub(crate) body: UpstreamBody,
}

impl Fetch {
    /// Whether a cacheable file of this length is cached in slices, if its origin supports ranges.
    pub(crate) fn needs_slices<F>(&self, head: &StoredHead<F>, length: u64) -> bool {
        let RequestContext { site, client, .. } = &self.context;
        length > site.ranges.slice_above
            && head.status == StatusCode::OK
            && if_range(&head.validators).is_some()
            && !client.is_signed() // an added `Range` would break the signature
    }

    /// The length of a complete response, if it is to be cut into slices.
    pub(super) fn find_sliced_length(
        &self,
        head: &Draft,
        response: &Response<UpstreamBody>,
    ) -> Option<u64> {
        let RequestContext { core, site, .. } = &self.context;
        let length = response.body().size_hint().exact()?;
        if !self.needs_slices(head, length) {
            return None;
        }
        let headers = head.headers.as_ref().unwrap_or(response.headers());
        let has_ranges = headers.get(ACCEPT_RANGES)?.as_bytes().eq_ignore_ascii_case(b"bytes");
        let settings = site.compression.as_ref();
        let is_compressed = length <= core.edge.settings().cache.max_body.get()
            && settings
                .is_some_and(|settings| settings.applies_to(head.status, headers, Some(length)));
        (has_ranges && !is_compressed && core.edge.memory.can_reserve(site.ranges.slice_size))
            .then_some(length)
    }

    /// Caches a complete response of `length` bytes in slices.
    pub(super) fn store_in_slices(
        &self,
        head: Storable,
        provenance: Provenance,
        length: u64,
        body: UpstreamBody,
        times: &ExchangeTimes,
    ) {
        let slices = 0..length.div_ceil(self.context.site.ranges.slice_size);
        let all = SlicedBody { status: StatusCode::OK, slices, body };
        self.store_sliced(head, provenance, length, all, times);
    }

    /// Caches the head of a file of `length` bytes, publishes the result, and starts a `SliceRun`
    /// for the slices in `first`.
    pub(crate) fn store_sliced(
        &self,
        mut head: Storable,
        provenance: Provenance,
        length: u64,
        first: SlicedBody,
        times: &ExchangeTimes,
    ) {
        let Self { context, key, leader, .. } = self;
        let RequestContext { core, site, client, .. } = context;
        let surrogate = prepare_head(site, head.edit(), times);
        set_length(head.edit(), length);
        head.edit().headers.remove(TRAILER);
        head.edit().headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes")); // nginx omits it in a 206
        let slice_head = SliceHead::new(self, head.clone(), surrogate.clone(), &provenance);
        let size = site.ranges.slice_size;
        let mark = PurgeMark::new(provenance.fill_stamp, slice_head.tags.clone());
        let entry =
            NewEntry::new(key, head, &surrogate, StoredBody::Sliced { len: length, size }, mark);
        let run = SliceRun::new(
            CacheObject::clone(&entry),
            size,
            first.slices,
            &leader.flight,
            Arc::default(),
        );
        // Register the `SliceRun` before the head is visible, so that no client starts a second
        // one.
        core.edge.collapse.runs.update(key, |runs| runs.push(Arc::clone(&run)));
        let task = RunTask { context: context.clone(), key: key.clone(), run };
        let object = core.edge.store.commit(self.ticket(), entry, &client.headers);
        core.edge.collapse.clear_uncacheable(key);
        let response = SharedResponse::Sliced(object, first.status);
        leader.flight.complete(FetchResult::Shared(response, provenance));
        drop(core.tasks.spawn(task.receive_slices(Some(slice_head), RunBody::new(first.body, 0))));
    }
}

/// An upstream body that is read in chunks of a given size.
pub(crate) struct RunBody {
    body: UpstreamBody,
    unread: Bytes,
    /// Bytes before the first slice, if upstream has ignored `Range`.
    skip: u64,
}

impl RunBody {
    pub(crate) const fn new(body: UpstreamBody, skip: u64) -> Self {
        Self { body, unread: Bytes::new(), skip }
    }

    /// Reads up to `max` bytes. Returns an empty chunk while it is still skipping.
    async fn read_chunk(&mut self, max: u64) -> Result<Bytes, BodyError> {
        if self.unread.is_empty() {
            let frame = self.body.frame().await.ok_or(BodyError::Incomplete)??;
            self.unread = frame.into_data().unwrap_or_default();
        }
        let limit =
            |bytes: &Bytes, max: u64| bytes.len().min(usize::try_from(max).unwrap_or(usize::MAX));
        let skipped = limit(&self.unread, self.skip);
        self.unread.advance(skipped);
        self.skip -= skipped as u64;
        Ok(self.unread.split_to(limit(&self.unread, max)))
    }
}

/// Owns a `SliceRun` that is registered in `SliceRuns`. Dropping it unregisters and closes the
/// `SliceRun`.
pub(crate) struct RunTask {
    pub(crate) context: RequestContext,
    /// The key of the file.
    pub(crate) key: CacheKey,
    pub(crate) run: Arc<SliceRun>,
}

impl Drop for RunTask {
    fn drop(&mut self) {
        let runs = &self.context.core.edge.collapse.runs;
        runs.update(&self.key, |runs| runs.retain(|run| !Arc::ptr_eq(run, &self.run)));
        self.run.close(None);
    }
}

impl RunTask {
    /// Receives the slices, and caches them if there is a `head`. After the last client has left, it
    /// continues only to cache a remainder within `cache.finish_abandoned`.
    pub(crate) async fn receive_slices(self, head: Option<SliceHead>, mut body: RunBody) {
        let run = &self.run;
        let edge = &self.context.core.edge;
        while let Some(index) = run.remaining().next() {
            let rest = (run.remaining().end - index).saturating_mul(run.slice_size);
            if !run.wait_for_demand().await
                && (head.is_none() || rest > edge.settings().cache.finish_abandoned.get())
            {
                return;
            }
            let length = run.slice_size.min(run.object.body().len() - index * run.slice_size);
            if let Some(disk) = &edge.disk {
                // Evicted slices use `cache.in_flight` until they are written.
                disk.wait_for_writer(|| {
                    edge.memory.can_reserve(length) || disk.queued_bytes() == 0
                })
                .await;
            }
            let shared = SharedBody::new(&edge.memory, length, Some(length));
            let _end_guard = EndGuard(&shared);
            if shared.is_spilled() {
                run.set_end(index + 1); // the reader of a spilled slice could stall all other clients
            }
            run.begin_slice(&shared);
            if let Err(error) = self.fill_slice(&shared, &mut body, length).await {
                debug!(%error, key = %self.key, index, "slice incomplete");
                run.close(None);
                return shared.end(Err(error));
            }
            if let Some(head) = &head {
                self.store_slice(head, index, &shared).await;
            }
            run.finish_slice();
            shared.end(Ok(()));
        }
        if body.body.size_hint().exact().is_none() {
            drop(body.body.frame().await); // the last chunk, after which the connection can be reused
        }
    }

    async fn fill_slice(
        &self,
        shared: &SharedBody,
        body: &mut RunBody,
        length: u64,
    ) -> Result<(), BodyError> {
        while shared.received() < length {
            let chunk = body.read_chunk(length - shared.received()).await?;
            let has_client = if chunk.is_empty() {
                body.skip == 0 || shared.reader_count() > 0 || self.run.flight.has_waiters()
            } else {
                shared.push(chunk) == PushResult::Buffered || shared.wait_for_capacity().await
            };
            if !has_client {
                return Err(BodyError::Abandoned);
            }
        }
        Ok(())
    }

    async fn store_slice(&self, head: &SliceHead, index: u64, shared: &SharedBody) {
        let RequestContext { core, client, .. } = &self.context;
        let Some(chunks) = shared.all_chunks() else { return };
        let body = StoredBody::compact(&chunks, &core.edge.memory).await;
        drop(chunks);
        shared.switch_to_stored(body.chunks());
        let key = self.key.for_slice(self.run.slice_size, index);
        let mark = PurgeMark::new(head.fill_stamp, head.tags.clone());
        let slice = NewEntry::new(&key, head.head.clone(), &head.surrogate, body, mark);
        if let Some(disk) = core.edge.disk.as_ref().filter(|_| head.head.may_go_to_disk()) {
            // A file that arrives faster than the disk writes would be evicted before a retry.
            disk.wait_for_writer(|| disk.has_short_queue()).await;
        }
        let ticket = if head.is_stored { &self.run.flight.start.ticket } else { &NO_TICKET };
        core.edge.store.commit(ticket, slice, &client.headers);
    }
}
