//! Brings back what only the disk has ([`crate::disk`]), once for all requests that ask for it.

use std::ops::Range;
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::{HeaderMap, Method, StatusCode};
use meridian_edge_rules::decide::Decision;
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::partial::if_range;
use meridian_edge_rules::ranges::Ranges;
use meridian_edge_rules::validate::Precondition;
use tokio::time::timeout;

use crate::disk::recalls::Recall;
use crate::disk::{Back, Disk};
use crate::purge::disk_validity::Old;
use crate::respond;
use crate::respond::negotiate;
use crate::site::Site;
use crate::site::rules::Matched;
use crate::state::Core;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::disk_body::{DiskBody, beginning};
use crate::store::key::CacheKey;

/// How long a request waits for the disk: about as long as for its origin, within these limits. A busy disk
/// takes some milliseconds.
const MIN_DISK_WAIT: Duration = Duration::from_millis(50);
const MAX_DISK_WAIT: Duration = Duration::from_secs(1);
/// If the latency of the origin is unknown.
const USUAL: Duration = Duration::from_millis(250);
/// If the origin is down.
const LONG: Duration = Duration::from_secs(10);

/// What a response begins with, if the disk has to read that first.
pub(crate) struct Unread {
    pub(crate) stored: Stored,
    /// The body of `stored`, or an encoding of it.
    pub(crate) body: Arc<DiskBody>,
    /// What has to be there before the response begins.
    pub(crate) part: Range<u64>,
}

/// The disk, if it may have something for `key` that the store lacks.
pub(crate) fn source<'c>(core: &'c Core, site: &Site, key: &str) -> Option<&'c Arc<Disk>> {
    let disk = core.edge.disk.as_ref()?;
    let may_help = site.may_use_disk() && disk.may_have(key);
    (may_help && !core.edge.store.holds(key)).then_some(disk)
}

/// What the disk has for a request.
#[derive(Debug, Default)]
pub(crate) enum Recalled {
    /// Nothing, or the store has it.
    #[default]
    Nothing,
    /// These variants. A full store may not have taken them, or has let them go at once.
    Now(Vec<Stored>),
    /// It is being read: see [`wait`].
    Soon(Arc<Recall>),
}

impl Recalled {
    /// The `detail` in `Cache-Status`.
    pub(crate) const fn source(&self) -> Option<&'static str> {
        if let Self::Now(_) = self { Some("disk") } else { None }
    }
}

/// What the disk has for a request with these `fields`, and what it will `decide` if that is there at once.
pub(crate) fn for_request(
    core: &Arc<Core>,
    site: &Arc<Site>,
    key: &str,
    fields: &HeaderMap,
    decide: impl Fn(&[Stored]) -> Decision<Stored>,
) -> (Recalled, Option<Decision<Stored>>) {
    let Some(disk) = source(core, site, key) else { return (Recalled::Nothing, None) };
    if let Some(back) = glance(core, site, disk, key) {
        let decision = decide(&back.variants);
        if is_enough(site, fields, &decision) {
            disk.counters.recalled.fetch_add(1, Ordering::Relaxed);
            return (Recalled::Now(back.variants), Some(decision));
        }
    }
    let recalled = begin(core, site, key);
    let decision = if let Recalled::Now(found) = &recalled { Some(decide(found)) } else { None };
    (recalled, decision)
}

/// A small response that the system has in memory, if a full store had better stay as it is: most URLs are not
/// requested again before they would be evicted, and evicting costs more than reading.
fn glance(core: &Core, site: &Site, disk: &Disk, key: &str) -> Option<Back> {
    if !core.edge.store.is_full() || disk.recent_keys.seen_before(key) {
        return None;
    }
    disk.read_now(&CacheKey::from(key), site.policy.language, &core.edge.disk_validity)
}

/// Whether a response is all that a request needs, so that the store does not have to keep it: an origin need not
/// confirm or complete it, and no encoding is to be made.
fn is_enough(site: &Site, request: &HeaderMap, decision: &Decision<Stored>) -> bool {
    matches!(decision, Decision::Serve { stored, revalidate: None, .. }
        if stored.body().is_whole() && !negotiate::lacks_form(site, request, stored))
}

/// Puts what the disk has for `key` into the store. What the system has in memory is there at once.
pub(crate) fn begin(core: &Arc<Core>, site: &Arc<Site>, key: &str) -> Recalled {
    let Some(disk) = source(core, site, key) else { return Recalled::Nothing };
    let key = CacheKey::from(key);
    let (recall, is_first) = disk.join(&key);
    if !is_first {
        return Recalled::Soon(recall);
    }
    let mut reading = Reading { disk: Arc::clone(disk), key, recall, found: None };
    let (edge, language) = (&core.edge, site.policy.language);
    let back = disk.read_now(&reading.key, language, &edge.disk_validity);
    if let Some(back) = back {
        reading.restore(core, back);
        let found = reading.found.clone().filter(|_| !reading.recall.is_void());
        return found.map_or(Recalled::Nothing, Recalled::Now);
    }
    let recall = Arc::clone(&reading.recall);
    drop(core.tasks.spawn(reading.run(Arc::clone(core), Arc::clone(site))));
    Recalled::Soon(recall)
}

/// The same for callers that can wait. `None` if there is nothing that may be used, or if it takes too long.
pub(crate) async fn recall(
    core: &Arc<Core>,
    site: &Arc<Site>,
    matched: Matched,
    key: &CacheKey,
) -> Option<Vec<Stored>> {
    match begin(core, site, key.as_str()) {
        Recalled::Nothing => None,
        Recalled::Now(found) => Some(found),
        Recalled::Soon(recall) => wait(core, site, matched, &recall).await,
    }
}

/// Waits for the disk, but not for long.
pub(crate) async fn wait(
    core: &Core,
    site: &Site,
    matched: Matched,
    recall: &Recall,
) -> Option<Vec<Stored>> {
    let now = core.mono();
    let ahead = match core.edge.disk_validity.now(now) {
        Old::Soon(until) => until.saturating_duration_since(now),
        Old::Yes | Old::Lagging | Old::No => Duration::ZERO,
    };
    match timeout(ahead + patience(site, matched, now), recall.found()).await {
        Ok(found) => found.map(<[Stored]>::to_vec),
        Err(_elapsed) => {
            if let Some(disk) = &core.edge.disk {
                disk.counters.overtaken.fetch_add(1, Ordering::Relaxed);
            }
            None
        }
    }
}

/// What the disk has to read before a response with `stored` begins: an error must come before the head.
pub(crate) fn first_read(
    core: &Core,
    site: &Site,
    request: &RequestView<'_>,
    stored: &Stored,
) -> Option<Unread> {
    if *request.method != Method::GET || stored.body().source().is_none() {
        return None;
    }
    let form = negotiate::of_stored(core, site, request, stored)?;
    if respond::evaluate_conditions(request, &form.head) != Precondition::Proceed {
        return None;
    }
    let StoredBody::Disk(body) = form.body else { return None };
    let has_ranges = form.ranges && form.head.status == StatusCode::OK;
    let part = match respond::wanted(request, &form.head, body.len()) {
        Ranges::One(range) if has_ranges => range,
        Ranges::Several(ranges) if has_ranges => *ranges.first()?,
        _ => body.whole(),
    };
    // As in `after_disk`.
    let has_other_source =
        ptr::eq(form.body, stored.body()) && if_range(&stored.head().validators).is_some();
    let part = beginning(part, has_other_source);
    let is_ready = body.is_ready(&part);
    (!is_ready).then(|| Unread { stored: stored.clone(), body: Arc::clone(body), part })
}

/// Reads what a response begins with. If the disk fails or hangs, the stored response counts as absent from
/// now on.
pub(crate) async fn prepare(core: &Core, site: &Site, matched: Matched, unread: &Unread) {
    let Unread { stored, body, part } = unread;
    let most = patience(site, matched, core.mono()).max(MAX_DISK_WAIT);
    if !body.prepare(part.clone(), most).await
        && let StoredBody::Disk(whole) = stored.body()
    {
        whole.give_up();
    }
}

fn patience(site: &Site, matched: Matched, now: Instant) -> Duration {
    match site.origins_for(matched).first() {
        Some(origin) if !origin.guard.is_up(now) => LONG,
        Some(origin) => {
            origin.guard.latency(0.9).unwrap_or(USUAL).clamp(MIN_DISK_WAIT, MAX_DISK_WAIT)
        }
        None => USUAL,
    }
}

/// One read. However it ends, all who wait are told.
struct Reading {
    disk: Arc<Disk>,
    key: CacheKey,
    recall: Arc<Recall>,
    found: Option<Vec<Stored>>,
}

impl Reading {
    async fn run(mut self, core: Arc<Core>, site: Arc<Site>) {
        let (edge, reading) = (&core.edge, site.policy.language);
        if let Some(back) = self.disk.read(&self.key, reading, &edge.disk_validity).await {
            self.restore(&core, back);
        }
    }

    fn restore(&mut self, core: &Core, back: Back) {
        core.edge.store.restore(&self.key, back.variants.clone(), || !self.recall.is_void());
        self.found = Some(back.variants);
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        self.disk.end(&self.key, &self.recall, self.found.take());
    }
}
