//! Loads responses from the disk cache (`meridian_edge_cache::disk`), with one read for all concurrent
//! requests.

use std::ops::Range;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::{HeaderMap, Method, StatusCode};
use meridian_edge_cache::disk::pending_reads::PendingRead;
use meridian_edge_cache::disk::{Disk, LoadedVariants};
use meridian_edge_cache::purge::disk_validity::DiskUsability;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::disk_body::{DiskBody, precheck_range};
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::Decision;
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::partial::if_range;
use meridian_edge_semantics::ranges::RangeSelection;
use meridian_edge_semantics::validate::Precondition;
use meridian_edge_site::rules::RuleSet;
use tokio::time::{timeout, timeout_at};

use crate::downstream::request_state::Recipient;
use crate::respond::{self, negotiate};
use crate::site::Site;
use crate::state::{Core, Edge};

/// How long a request waits for the disk: about as long as for its origin, within these limits. A busy disk
/// takes some milliseconds.
const MIN_DISK_WAIT: Duration = Duration::from_millis(50);
const MAX_DISK_WAIT: Duration = Duration::from_secs(1);
/// The disk timeout if the origin's latency is unknown.
const DEFAULT_DISK_WAIT: Duration = Duration::from_millis(250);
/// The disk timeout if the origin is down.
const OUTAGE_DISK_WAIT: Duration = Duration::from_secs(10);

/// The start of a body, which has to be read from disk before the response is sent.
pub(crate) struct BodyPrefix {
    pub(crate) stored: CacheObject,
    /// The body of `stored`, or an encoding of it.
    pub(crate) body: Arc<DiskBody>,
    /// The bytes that must be read first.
    pub(crate) part: Range<u64>,
}

/// The disk, if it may have a response for `key` that is not in memory.
pub(crate) fn find_disk<'c>(core: &'c Core, site: &Site, key: &str) -> Option<&'c Arc<Disk>> {
    let disk = core.edge.disk.as_ref()?;
    let may_help = site.may_use_disk() && disk.may_contain(key);
    (may_help && !core.edge.store.contains(key)).then_some(disk)
}

/// Waits while `key` has left a full memory cache, but cannot be read from disk yet.
pub(crate) async fn wait_for_write(edge: &Edge, key: &str) {
    if let Some(disk) = &edge.disk {
        disk.wait_for_writer(|| edge.store.contains(key) || !disk.is_writing(key)).await;
    }
}

/// The result of a disk lookup.
#[derive(Debug, Default)]
pub(crate) enum DiskLookup {
    /// Not on disk, or already in memory.
    #[default]
    Miss,
    /// The variants that were read. A full memory cache may have rejected or immediately evicted
    /// them.
    Ready(Vec<CacheObject>),
    /// A read is in progress: see [`wait_for_read`].
    Pending(Arc<PendingRead>),
}

impl DiskLookup {
    /// The `detail` in `Cache-Status`.
    pub(crate) const fn source(&self) -> Option<&'static str> {
        if let Self::Ready(_) = self { Some("disk") } else { None }
    }
}

/// Looks up `key` on disk, and calls `decide` if the variants are available immediately.
pub(crate) fn look_up(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: &str,
    headers: &HeaderMap,
    decide: impl Fn(&[CacheObject]) -> Decision<CacheObject>,
) -> (DiskLookup, Option<Decision<CacheObject>>) {
    let Some(disk) = find_disk(core, site, key) else { return (DiskLookup::Miss, None) };
    if let Some(loaded) = read_without_promoting(core, site, disk, key) {
        let decision = decide(&loaded.variants);
        if can_serve_directly(site, headers, &decision) {
            disk.counters.reads.fetch_add(1, Ordering::Relaxed);
            return (DiskLookup::Ready(loaded.variants), Some(decision));
        }
    }
    let lookup = start_read(core, site, key);
    let decision = if let DiskLookup::Ready(found) = &lookup { Some(decide(found)) } else { None };
    (lookup, decision)
}

/// Reads a small response from the page cache without adding it to a full memory cache: most URLs
/// are not requested again before they would be evicted, and evicting costs more than reading.
fn read_without_promoting(
    core: &Core,
    site: &Site,
    disk: &Disk,
    key: &str,
) -> Option<LoadedVariants> {
    if !core.edge.store.is_full() || disk.recent_keys.check_and_record(key) {
        return None;
    }
    disk.try_read(&CacheKey::from(key), site, &core.edge.disk_validity)
}

/// Whether a response can be served without adding it to memory: it needs no validation, no missing
/// part and no new encoding.
fn can_serve_directly(site: &Site, request: &HeaderMap, decision: &Decision<CacheObject>) -> bool {
    matches!(decision, Decision::Serve { stored, revalidate: None, .. }
        if stored.body().is_complete() && !negotiate::lacks_encoding(site, request, stored))
}

/// Starts to load `key` from disk into memory. Data in the page cache is ready immediately.
pub(crate) fn start_read(core: &Arc<Core>, site: &Arc<Site>, key: &str) -> DiskLookup {
    let Some(disk) = find_disk(core, site, key) else { return DiskLookup::Miss };
    let key = CacheKey::from(key);
    let (read, is_first) = disk.join_read(&key);
    if !is_first {
        return DiskLookup::Pending(read);
    }
    let mut guard = ReadGuard { disk: Arc::clone(disk), key, read, found: None };
    let edge = &core.edge;
    let loaded = disk.try_read(&guard.key, &**site, &edge.disk_validity);
    if let Some(loaded) = loaded {
        guard.restore(core, loaded);
        let found = guard.found.clone().filter(|_| !guard.read.is_invalid());
        return found.map_or(DiskLookup::Miss, DiskLookup::Ready);
    }
    let read = Arc::clone(&guard.read);
    drop(core.tasks.spawn(guard.run(Arc::clone(core), Arc::clone(site))));
    DiskLookup::Pending(read)
}

/// Loads `key` from disk, and waits for it. `None` if nothing is usable, or on a timeout.
pub(crate) async fn read_variants(
    core: &Arc<Core>,
    site: &Arc<Site>,
    matched: RuleSet,
    key: &CacheKey,
) -> Option<Vec<CacheObject>> {
    match start_read(core, site, key.as_str()) {
        DiskLookup::Miss => None,
        DiskLookup::Ready(found) => Some(found),
        DiskLookup::Pending(read) => wait_for_read(core, site, matched, &read).await,
    }
}

/// Loads `key` for a request that arrived at `since` and has failed upstream. It may have skipped
/// a disk that was slow, or that was waiting for missed purges.
pub(crate) async fn read_after_failure(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: &CacheKey,
    since: Instant,
) {
    wait_for_write(&core.edge, key.as_str()).await;
    if find_disk(core, site, key.as_str()).is_none() {
        return;
    }
    let validity = &core.edge.disk_validity;
    let now = core.mono();
    if validity.usability(now) == DiskUsability::Unusable {
        validity.wait_for_sync(now + MAX_DISK_WAIT).await;
    }
    if let DiskLookup::Pending(read) = start_read(core, site, key.as_str()) {
        let deadline = (since + OUTAGE_DISK_WAIT).max(core.mono() + MIN_DISK_WAIT);
        timeout_at(deadline.into(), read.wait_for_result()).await.ok();
    }
}

/// Waits for a disk read, with a timeout.
pub(crate) async fn wait_for_read(
    core: &Core,
    site: &Site,
    matched: RuleSet,
    read: &PendingRead,
) -> Option<Vec<CacheObject>> {
    let now = core.mono();
    let ahead = match core.edge.disk_validity.usability(now) {
        DiskUsability::WaitUntil(until) => until.saturating_duration_since(now),
        DiskUsability::Usable | DiskUsability::Lagging | DiskUsability::Unusable => Duration::ZERO,
    };
    match timeout(ahead + disk_timeout(site, matched, now), read.wait_for_result()).await {
        Ok(found) => found.map(<[CacheObject]>::to_vec),
        Err(_elapsed) => {
            if let Some(disk) = &core.edge.disk {
                disk.counters.read_timeouts.fetch_add(1, Ordering::Relaxed);
            }
            None
        }
    }
}

/// The bytes to read from disk before `stored` is served, so that a disk error is detected before
/// the head is sent.
pub(crate) fn find_unread_prefix(
    core: &Core,
    site: &Site,
    recipient: Recipient<'_>,
    request: &RequestView<'_>,
    stored: &CacheObject,
) -> Option<BodyPrefix> {
    if *request.method != Method::GET || stored.body().source().is_none() {
        return None;
    }
    let selected = negotiate::select_cached(core, site, recipient, request, stored)?;
    if respond::evaluate_conditions(request, &selected.head) != Precondition::Proceed {
        return None;
    }
    let StoredBody::Disk(body) = selected.body else { return None };
    let has_ranges = selected.allows_ranges && selected.head.status == StatusCode::OK;
    let part = match respond::requested_ranges(request, &selected.head, body.len()) {
        RangeSelection::Single(range) if has_ranges => range,
        RangeSelection::Multiple(ranges) if has_ranges => *ranges.first()?,
        _ => body.full_range(),
    };
    // Whether the rest could be fetched from upstream, as in `disk_resume::can_resume`.
    let has_other_source =
        ptr::eq(selected.body, stored.body()) && if_range(&stored.head().validators).is_some();
    let part = precheck_range(part, has_other_source);
    let is_ready = body.is_ready(&part);
    (!is_ready).then(|| BodyPrefix { stored: stored.clone(), body: Arc::clone(body), part })
}

/// Reads the start of a body. If the disk fails or hangs, the cached response is treated as absent
/// from now on.
pub(crate) async fn read_prefix(core: &Core, site: &Site, matched: RuleSet, prefix: &BodyPrefix) {
    let BodyPrefix { stored, body, part } = prefix;
    let max_wait = disk_timeout(site, matched, core.mono()).max(MAX_DISK_WAIT);
    if !body.prefetch(part.clone(), max_wait).await
        && let StoredBody::Disk(original) = stored.body()
    {
        original.mark_unavailable();
    }
}

fn disk_timeout(site: &Site, matched: RuleSet, now: Instant) -> Duration {
    match site.origins_for(matched).first() {
        Some(origin) if !origin.guard.is_up(now) => OUTAGE_DISK_WAIT,
        Some(origin) => origin
            .guard
            .latency(0.9)
            .unwrap_or(DEFAULT_DISK_WAIT)
            .clamp(MIN_DISK_WAIT, MAX_DISK_WAIT),
        None => DEFAULT_DISK_WAIT,
    }
}

/// One disk read. Dropping it notifies all waiters.
struct ReadGuard {
    disk: Arc<Disk>,
    key: CacheKey,
    read: Arc<PendingRead>,
    found: Option<Vec<CacheObject>>,
}

impl ReadGuard {
    async fn run(mut self, core: Arc<Core>, site: Arc<Site>) {
        let edge = &core.edge;
        if let Some(loaded) = self.disk.read(&self.key, &*site, &edge.disk_validity).await {
            self.restore(&core, loaded);
        }
    }

    fn restore(&mut self, core: &Core, loaded: LoadedVariants) {
        core.edge.store.restore(&self.key, loaded.variants.clone(), || !self.read.is_invalid());
        self.found = Some(loaded.variants);
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        self.disk.finish_read(&self.key, &self.read, self.found.take());
    }
}
