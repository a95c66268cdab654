//! Fetches the responses of one key from a sibling's cache, and caches them here.
//!
//! # Invariants
//! - As on any hop, the sibling must have this edge's purges and its version of the site, and the
//!   response needs a verdict and a ticket.
//! - A copy undoes nothing newer: no response, withdrawal or invalidation.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use meridian_edge_cache::purge::disk_validity::DiskUsability;
use meridian_edge_cache::purge::epochs::{PurgeMark, PurgeState};
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::{Rope, StoredBody};
use meridian_edge_cache::store::commit::{MergeAction, NewEntry};
use meridian_edge_cache::store::key::{CacheKey, ERROR_PAGE, split_subkey};
use meridian_edge_cache::store::memory::Reservation;
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_cache::store::tombstones::{AGE_TOLERANCE, list_response_names};
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::partial::{ContentRange, PartLimits};
use meridian_edge_semantics::ranges::ByteRange;
use meridian_edge_semantics::reusable::may_serve_fresh;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::verdict::{Source, Storable};
use meridian_edge_site::rules::RuleSet;
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::hop_request::{HopKind, HopRequest};
use meridian_edge_upstream::hop_response::{HopResponse, HopVerdict};
use meridian_edge_upstream::siblings::Sibling;
use tokio::time::timeout;
use tracing::debug;

use crate::fetch::disk_read::read_variants;
use crate::fetch::sibling::copy::{BodyLayout, COPY, CopyHead};
use crate::fetch::sibling::message::{CopyRequest, Message, MoveResult, send_message};
use crate::fetch::storing::{build_entry, prepare_head, strip_slice_head};
use crate::site::Site;
use crate::state::Core;

/// Max time for one response.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Import<'a> {
    pub(crate) core: &'a Arc<Core>,
    pub(crate) site: &'a Arc<Site>,
    pub(crate) sibling: &'a Sibling,
    pub(crate) accepts_hot_copy: bool,
    /// Whether a client needs the response, so that it displaces others as any miss does.
    pub(crate) may_evict: bool,
    /// Set if the sibling has another version of the site, or lacks purges.
    pub(crate) has_conflict: &'a AtomicBool,
}

impl Import<'_> {
    pub(crate) async fn fetch_variants(&self, key: &CacheKey) -> MoveResult {
        let Self { core, site, sibling, .. } = *self;
        let edge = &core.edge;
        // Until it has caught up, this edge does not know which purges to require. Without a
        // replica it relies on the sibling's, and applies those that it has missed later.
        let is_alone = edge.disk_validity.usability(core.mono()) == DiskUsability::Lagging
            && edge.cursors.required_cursor().is_some();
        if !(edge.counters.caught_up.load(Relaxed) == 1 || is_alone)
            || edge.peers.backlogs.affects(sibling.name(), key.as_str()) && sibling.is_owner
        {
            return MoveResult::Failed;
        }
        if let Err(result) = self.check_room(key, 0) {
            self.count_result(result);
            return result;
        }
        read_variants(core, site, RuleSet::NONE, key).await; // the disk may have newer ones
        let max_variants = usize::from(edge.settings().cache.max_variants.get());
        let mut overall = MoveResult::Absent;
        // Allow one more than `max_variants`, because an outage copy does not count as a variant.
        for variant in 0..=max_variants {
            let mut has_more = false;
            let fetching = timeout(COPY_TIMEOUT, self.fetch_variant(key, variant, &mut has_more));
            let result = match fetching.await {
                Ok(Ok(())) => MoveResult::Moved,
                Ok(Err(result)) => result,
                Err(_elapsed) => MoveResult::Failed,
            };
            self.count_result(result);
            overall = overall.max(result);
            if !has_more {
                break;
            }
        }
        overall
    }

    /// Checks that `size` more bytes evict nothing, unless they may.
    fn check_room(&self, key: &CacheKey, size: u64) -> Result<(), MoveResult> {
        if self.may_evict {
            return Ok(());
        }
        let edge = &self.core.edge;
        // With a disk, memory makes room by writing to it.
        let disk = edge.disk.as_ref().filter(|_| self.site.may_use_disk());
        if disk.and_then(|disk| disk.has_room(size)).unwrap_or_else(|| edge.store.has_room(size)) {
            return Ok(());
        }
        edge.store.record_no_room(key.as_str());
        Err(MoveResult::Refused)
    }

    fn count_result(&self, result: MoveResult) {
        let counters = &self.core.edge.handover.counters;
        let counter = match result {
            MoveResult::Absent => return,
            MoveResult::Moved => &counters.moved,
            MoveResult::Obsolete | MoveResult::Refused => &counters.skipped,
            MoveResult::Failed => &counters.failed,
        };
        counter.fetch_add(1, Relaxed);
    }

    async fn fetch_variant(
        &self,
        key: &CacheKey,
        variant: usize,
        has_more: &mut bool,
    ) -> Result<(), MoveResult> {
        let Self { core, site, .. } = *self;
        let (public_key, subkey) = split_subkey(key.as_str());
        // Take the stamp and the ticket before the request, so that purges and withdrawals during
        // the transfer apply.
        let stamp = core.edge.epochs.stamp();
        // Take a real ticket even in a rehearsal, whose client gets the copy from the cache.
        let ticket = core.edge.store.issue_ticket(&public_key.into());
        let sent = core.now();
        let (copy, body) = self.request_copy(key, variant).await?;
        *has_more = copy.has_more;
        let body = self.receive_body(&copy.layout, body).await?;

        let times = ExchangeTimes { sent, received: core.now(), is_age_reliable: true };
        let source = if subkey == Some(ERROR_PAGE) { Source::ErrorPage } else { Source::Get };
        let (mut head, request) =
            copy.judge(site, public_key, source, &times).ok_or(MoveResult::Refused)?;
        self.check_tombstones(public_key, &head)?;
        // Keep only a hot copy, because the owner keeps the original and sees what happens to it.
        if self.sibling.is_owner && !core.edge.peers.load().siblings.owns(public_key) {
            head.mark_hot_copy();
            head.keep_in_memory();
        }
        let surrogate = prepare_head(site, head.edit(), &times);
        let tags = hash_labels(&core.edge.epochs, || key.resource(), &surrogate, &head);
        let mark = PurgeMark::new(stamp.epoch(), tags);
        let entry = if subkey.is_some_and(|name| name != ERROR_PAGE) {
            strip_slice_head(head.edit());
            NewEntry::new(key, head, &surrogate, body, mark)
        } else if body.is_complete() {
            build_entry(site, key, head, &surrogate, body, mark)
        } else {
            NewEntry::new(key, head, &surrogate, body, mark)
        };
        if site.retired.get().is_some() {
            return Err(MoveResult::Failed); // the stamp may be newer than the purge of its change
        }
        self.check_room(key, entry.weight().into())?;
        self.commit(&ticket, entry, &request)
    }

    async fn request_copy(
        &self,
        key: &CacheKey,
        variant: usize,
    ) -> Result<(CopyHead, UpstreamBody), MoveResult> {
        let Self { core, site, sibling, accepts_hot_copy, has_conflict, .. } = *self;
        let protocol = core.edge.shield_protocol.as_ref().ok_or(MoveResult::Refused)?;
        let hop = HopRequest {
            fingerprint: Some(site.fingerprint.to_wire(&protocol.secrets.load().digest)),
            rollout: site.stage.as_ref().map(|stage| stage.id),
            required_cursor: core.edge.cursors.required_cursor(),
            restored_cursor: core.edge.cursors.restored_cursor(),
            ..HopRequest::for_message(HopKind::Handover, &site.name)
        };
        let key = core.edge.sites.load().export_key(key.as_str());
        let message = Message::Fetch(CopyRequest { key, variant, accepts_hot_copy });
        let response =
            send_message(core, &sibling.upstream, &hop, &message).await.map_err(|error| {
                debug!(sibling = sibling.name(), %error, "cannot fetch a cached response");
                MoveResult::Failed
            })?;
        has_conflict.fetch_or(response.status() == StatusCode::CONFLICT, Relaxed);
        if response.status() == StatusCode::NOT_FOUND {
            return Err(MoveResult::Absent);
        }
        if HopResponse::read(response.headers()).is_none_or(|hop| hop.verdict != HopVerdict::Shared)
        {
            return Err(MoveResult::Failed);
        }
        let json = response.headers().get(COPY);
        let copy = json.and_then(|json| serde_json::from_slice(json.as_bytes()).ok());
        let mut copy: CopyHead = copy.ok_or(MoveResult::Refused)?;
        // A sibling that has not noticed a restore yet confirms nothing.
        let cursors = &core.edge.cursors;
        copy.is_unconfirmed |= hop.required_cursor.is_some_and(|it| cursors.is_before_restore(&it));
        Ok((copy, response.into_body()))
    }

    async fn receive_body(
        &self,
        layout: &BodyLayout,
        mut body: UpstreamBody,
    ) -> Result<StoredBody, MoveResult> {
        let edge = &self.core.edge;
        let max = edge.settings().cache.max_body.get().max(self.site.ranges.slice_size);
        let length = body.size_hint().exact().filter(|length| *length <= max);
        let length = length.ok_or(MoveResult::Refused)?;
        if let Some(disk) = &edge.disk {
            disk.wait_for_writer(|| disk.has_short_queue()).await;
        }
        let mut reservation = Reservation::new(Arc::clone(&edge.memory));
        if length > 0 && !reservation.grow_to(length) {
            return Err(MoveResult::Failed);
        }
        let mut chunks = Vec::new();
        while let Some(frame) = body.frame().await {
            chunks.extend(frame.map_err(|_incomplete| MoveResult::Failed)?.into_data());
        }
        match layout {
            BodyLayout::Whole => {
                Ok(StoredBody::from_chunks(&chunks, &edge.memory_files, &edge.memory).await)
            }
            BodyLayout::Sliced { size: 0, .. } => Err(MoveResult::Refused),
            &BodyLayout::Sliced { length, size } => Ok(StoredBody::Sliced { len: length, size }),
            BodyLayout::Parts { length, ranges } => self
                .split_parts(chunks.concat().into(), *length, ranges)
                .await
                .ok_or(MoveResult::Refused),
        }
    }

    /// `None`: the ranges do not fit the bytes.
    async fn split_parts(
        &self,
        mut bytes: Bytes,
        length: u64,
        ranges: &[(u64, u64)],
    ) -> Option<StoredBody> {
        let limits = PartLimits { parts: ranges.len(), bytes: u64::MAX };
        let mut body: Option<StoredBody> = None;
        for &(first, last) in ranges {
            if first > last || last >= length || last - first >= bytes.len() as u64 {
                return None;
            }
            let part = ContentRange { range: ByteRange { first, last }, complete_length: length };
            let content = bytes.split_to(usize::try_from(part.range.length()).ok()?);
            let content = Rope::compact(&[content]).await.track(&self.core.edge.memory);
            body = Some(match body {
                None => StoredBody::from_part(part, content),
                Some(earlier) => earlier.with_part(part, content, limits)?,
            });
        }
        body
    }

    /// Checks that this edge has not seen the response withdrawn or invalidated.
    fn check_tombstones(&self, key: &str, head: &Storable) -> Result<(), MoveResult> {
        let edge = &self.core.edge;
        let tombstones = &edge.store.tombstones;
        let names = list_response_names(key, head).into_iter();
        if names.filter_map(|name| tombstones.get(name.as_str())).any(|it| it.covers(head)) {
            return Err(MoveResult::Obsolete);
        }
        // A former owner has seen all that happened before the owners changed. An edge with a hot
        // copy has not, but its URL was cached here.
        let changed_at = edge.peers.load().siblings.changed_at;
        for was_cached in [true, false] {
            let forgotten_at = tombstones.find_forgotten(was_cached);
            let may_be_unseen = forgotten_at >= changed_at || was_cached && head.is_hot_copy;
            if may_be_unseen && forgotten_at >= Some(head.arrived) {
                return Err(MoveResult::Refused);
            }
        }
        Ok(())
    }

    fn commit(
        &self,
        ticket: &Ticket,
        entry: NewEntry,
        request: &HeaderMap,
    ) -> Result<(), MoveResult> {
        let store = &self.core.edge.store;
        let now = self.core.now();
        let new = CacheObject::clone(&entry);
        let is_better = |old: &CacheObject| self.should_replace(old, &new, now);
        // Also compare with a variant that has another `Vary`, which the commit would remove.
        if !new.head().is_outage_copy()
            && let Lookup::Found(old) =
                store.select(new.key(), &store.variants(new.key()), request, now)
            && !is_better(&old)
            && old.head().vary.names().ne(new.head().vary.names())
        {
            return Err(MoveResult::Obsolete);
        }
        let mut result = Ok(());
        store.commit_with(ticket, entry, request, |old| {
            if is_better(old) {
                return MergeAction::Replace;
            }
            result = Err(MoveResult::Obsolete);
            MergeAction::KeepOld
        });
        result
    }

    /// Whether a sibling's response `new` replaces `old`.
    fn should_replace(&self, old: &CacheObject, new: &CacheObject, now: Now) -> bool {
        if old.head().status.is_server_error() {
            return true;
        }
        if new.head().is_hot_copy {
            return false;
        }
        let old_age = old.head().current_age(now);
        let new_age = new.head().current_age(now);
        let old_rank = self.rank_copy(old, now);
        let new_rank = self.rank_copy(new, now);
        // A hot copy is not on disk, so it yields unless only it is usable. It arrives later than
        // its original, so only their ages can be compared.
        if old.head().is_hot_copy {
            let is_only_usable = old_rank == CopyRank::Fresh && new_rank != CopyRank::Fresh;
            return !is_only_usable && new_age <= old_age + AGE_TOLERANCE;
        }
        // Times shift in transit, so they cannot decide between two copies of one response.
        let may_be_same = new_age.abs_diff(old_age) <= AGE_TOLERANCE;
        if may_be_same && new_rank != old_rank && old.head().is_latest() {
            return new_rank > old_rank;
        }
        new.head().arrived > old.head().arrived
    }

    fn rank_copy(&self, stored: &CacheObject, now: Now) -> CopyRank {
        let purge_state = self.core.edge.store.purge_state(stored.key(), stored);
        if purge_state != PurgeState::Current || !may_serve_fresh(stored.head(), now) {
            return CopyRank::Expired;
        }
        if self.site.is_unconfirmed(stored) { CopyRank::Unconfirmed } else { CopyRank::Fresh }
    }
}

/// From the least useful copy of a response to the most useful one.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CopyRank {
    Expired,
    Unconfirmed,
    Fresh,
}
