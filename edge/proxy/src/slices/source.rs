//! Gets the slices of one response: from memory, the disk, another client's `SliceRun`, or a new
//! one.
//!
//! # Invariants
//! - Every slice has the strong validator, the file length and the variant of the file's head.
//! - A download gets all its missing slices from one request, since the next one may reach a mirror
//!   with other validators. Only media players, which seek and retry, get short runs.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::HeaderValue;
use http::header::CONTENT_TYPE;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::RequiredEpoch;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::partial::varies_by_more;
use meridian_edge_semantics::ranges::{ByteRange, RangeSpec, requested_ranges};
use parking_lot::Mutex;
use tokio::sync::oneshot::Receiver;
use tokio::time::timeout;

use crate::collapse::fetch_result::FetchResult;
use crate::collapse::flight::{FetchPurpose, WaiterGuard};
use crate::collapse::shared_body::SharedBodyReader;
use crate::collapse::slice_runs::{RunClient, SliceError, SliceResult, SliceRun};
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::fetch::Fetch;
use crate::fetch::disk_read::{self, DiskLookup};
use crate::fetch::guest_check::build_guest_for;
use crate::fetch::sibling;
use crate::fetch::slice_run::RunTask;
use crate::respond::MAX_RANGES;
use crate::respond::from_store::forward_for_missing;
use crate::slices::run_fetch::fetch_run;
use crate::state::request_context::RequestContext;

/// Slices in the first `SliceRun` of an open-ended range; each further one has twice as many. Media
/// players send open-ended ranges and then seek.
const FIRST_OPEN_RUN: u64 = 4;
/// Max attempts for one slice. Only the first `MAX_JOINS` may join another client's `SliceRun`.
const MAX_ATTEMPTS: usize = 4;
const MAX_JOINS: usize = 2;
/// After this time a client stops waiting for a `SliceRun` that is more than `range_skip` behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// If a disk read takes longer, the rest of the response comes from upstream.
const DISK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) enum Slice {
    Stored(StoredBody),
    Arriving(SharedBodyReader),
}

type JoinedRun = (Arc<SliceRun>, WaiterGuard);

pub(super) struct SliceSource {
    pub(super) context: RequestContext,
    key: CacheKey,
    /// The head of the file.
    object: CacheObject,
    pub(super) size: u64,
    required: RequiredEpoch,
    /// See [`needs_one_run`].
    pub(super) is_download: bool,
    /// The max number of slices in the next `SliceRun`.
    window: AtomicU64,
    /// The last two `SliceRun`s that the client joined. Holding them makes them pause rather than
    /// end while the client is slow.
    joined: Mutex<[Option<JoinedRun>; 2]>,
    /// The last slice on disk was purged or of another version, so the following ones probably are, too.
    is_disk_outdated: AtomicBool,
    is_disk_slow: AtomicBool,
    has_started_run: AtomicBool,
    run_client: Arc<RunClient>,
}

/// Whether the client gets all that it lacks of the file `key` from one `SliceRun`. `head` is `None`
/// before the first response.
pub(crate) fn needs_one_run(
    context: &RequestContext,
    key: &CacheKey,
    head: Option<&CacheObject>,
) -> bool {
    let RequestContext { core, site, client, .. } = context;
    let is_media = |stored: &CacheObject| {
        let headers = stored.head().headers.to_map();
        let kind = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
        kind.starts_with(b"video/") || kind.starts_with(b"audio/")
    };
    let is_open = matches!(requested_ranges(&client.headers, MAX_RANGES)[..], [RangeSpec::From(_)]);
    let may_be_player = is_open && head.is_none_or(is_media);
    !site.ranges.limits_downloads && !may_be_player
        || core.edge.collapse.is_unstable(key, core.mono())
}

/// The max number of slices of `size` bytes in a client's first `SliceRun`.
pub(crate) fn choose_first_window(context: &RequestContext, size: u64) -> u64 {
    let max = count_max_run(context, size);
    match requested_ranges(&context.client.headers, MAX_RANGES)[..] {
        [RangeSpec::From(_)] => FIRST_OPEN_RUN.min(max),
        _ => max,
    }
}

/// The max number of slices per `SliceRun`; one if there is no free memory.
fn count_max_run(context: &RequestContext, size: u64) -> u64 {
    let has_capacity = context.core.edge.memory.can_reserve(size);
    if has_capacity { (context.site.ranges.slice_run / size).clamp(1, 1_024) } else { 1 }
}

impl SliceSource {
    pub(super) fn new(
        context: RequestContext,
        key: CacheKey,
        object: CacheObject,
        size: u64,
        required: RequiredEpoch,
    ) -> Arc<Self> {
        Arc::new(Self {
            window: choose_first_window(&context, size).into(),
            is_download: needs_one_run(&context, &key, Some(&object)),
            context,
            key,
            object,
            size,
            required,
            joined: Mutex::default(),
            is_disk_outdated: false.into(),
            is_disk_slow: false.into(),
            has_started_run: false.into(),
            run_client: Arc::default(),
        })
    }

    pub(super) fn mark_begun(&self) {
        self.run_client.has_begun.store(true, Relaxed);
    }

    /// Whether slice `index` is probably cached, so that a `SliceRun` should stop before it.
    fn has_slice(&self, index: u64) -> bool {
        let RequestContext { core, site, .. } = &self.context;
        let key = self.key.for_slice(self.size, index);
        let trusts_disk = !self.is_disk_outdated.load(Relaxed) && !self.is_disk_slow.load(Relaxed);
        self.peek_slice(&key, index).is_some()
            || trusts_disk && disk_read::find_disk(core, site, key.as_str()).is_some()
    }

    /// Whether the cache and the fetches of other clients supply all these slices.
    pub(super) fn is_supplied(&self, slices: impl Iterator<Item = u64>) -> bool {
        !self.has_started_run.load(Relaxed) && self.find_unsupplied(slices).is_none()
    }

    /// Looks up a slice in memory, without counting an access for eviction.
    fn peek_slice(&self, key: &CacheKey, index: u64) -> Option<StoredBody> {
        self.select_slice(key, index, &self.context.core.edge.store.variants(key.as_str()))
    }

    fn select_slice(
        &self,
        key: &CacheKey,
        index: u64,
        variants: &[CacheObject],
    ) -> Option<StoredBody> {
        let RequestContext { core, client, .. } = &self.context;
        // An immutable slice may have outlived a purge, which counts if the file is no longer immutable.
        let is_usable = |slice: &&CacheObject| {
            self.has_same_content(slice)
                && (self.object.mark().tags().is_immutable() || !slice.mark().tags().is_immutable())
        };
        let variants: Vec<_> = variants.iter().filter(is_usable).cloned().collect();
        let found = core.edge.store.select(key.as_str(), &variants, &client.headers, core.now());
        let Lookup::Found(slice) = found else { return None };
        let length = self.object.body().len().saturating_sub(index * self.size).min(self.size);
        (slice.body().len() == length).then(|| slice.body().clone())
    }

    /// Whether `other` has the version and the variant of the head.
    fn has_same_content(&self, other: &CacheObject) -> bool {
        let request = &self.context.client.headers;
        let head = self.object.head();
        let vary = &other.head().vary;
        other.has_version_of(&self.object)
            && vary.matches(request)
            && !varies_by_more(vary, &head.vary, request)
            && !varies_by_more(&head.vary, vary, request)
    }

    /// The slice with the first byte of `range`.
    pub(super) async fn get_slice(&self, range: ByteRange) -> Result<Slice, SliceError> {
        let result = self.find_or_fetch(range).await;
        let Err(SliceError::Failed(_)) = result else { return result };
        let index = range.first / self.size;
        let key = self.key.for_slice(self.size, index);
        Box::pin(sibling::search(&self.context.core, &self.context.site, &key, true)).await;
        self.peek_slice(&key, index).map_or(result, |body| Ok(Slice::Stored(body)))
    }

    async fn find_or_fetch(&self, range: ByteRange) -> Result<Slice, SliceError> {
        let RequestContext { core, client, .. } = &self.context;
        let index = range.first / self.size;
        let end = range.last / self.size + 1;
        let key = self.key.for_slice(self.size, index);
        if range.first.is_multiple_of(self.size) {
            // Count an access for eviction only at the start of a slice, so that a player's many
            // small ranges within it count once.
            drop(core.edge.store.lookup(key.as_str(), &client.headers, core.now()));
        }
        let mut tried = Vec::new();
        for _ in 0..MAX_ATTEMPTS {
            let own = self.find_own_run(index).filter(|_| tried.is_empty());
            if own.is_none()
                && let Some(body) = self.find_cached(&key, index).await
            {
                return Ok(Slice::Stored(body));
            }
            let request =
                |run: &Arc<SliceRun>| (Arc::clone(run), run.request_slice(index, &self.run_client));
            let joined = match &own {
                Some(run) => Some(request(run)),
                None => self.join_run(index, end, &tried, request)?,
            };
            let Some((run, receiver)) = joined else { continue };
            self.prefetch_run(&run, index, end);
            match self.wait_for_slice(&run, index, receiver).await.transpose()? {
                Some(reader) => return Ok(Slice::Arriving(reader)),
                None => tried.push(run.flight.id),
            }
        }
        Err(SliceError::Failed(Arc::new(FetchError::ProxyInternalError)))
    }

    /// A joined `SliceRun` that the client uses even for a cached slice. A download would otherwise
    /// lose its run. After a purge, the file may have changed although its validator has not.
    fn find_own_run(&self, index: u64) -> Option<Arc<SliceRun>> {
        let epochs = &self.context.core.edge.epochs;
        let purge = epochs.newest(&self.key.resource(), self.object.mark().tags()).hard;
        let joined = self.joined.lock();
        let mut runs = joined.iter().flatten().map(|(run, _)| run);
        let is_kept = |run: &SliceRun| self.is_download || run.flight.stamp() < purge;
        runs.find(|run| is_kept(run) && run.remaining().contains(&index)).cloned()
    }

    async fn find_cached(&self, key: &CacheKey, index: u64) -> Option<StoredBody> {
        let RequestContext { core, site, client, .. } = &self.context;
        if let Some(body) = self.find_local(key, index).await {
            return Some(body);
        }
        if sibling::may_be_moving(core, site, key.as_str(), client.is_from_edge()) {
            Box::pin(sibling::search(core, site, key, false)).await;
        }
        self.peek_slice(key, index)
    }

    async fn find_local(&self, key: &CacheKey, index: u64) -> Option<StoredBody> {
        let RequestContext { core, site, .. } = &self.context;
        if let Some(body) = self.peek_slice(key, index) {
            return Some(body);
        }
        let disk = core.edge.disk.as_ref().filter(|_| !self.is_disk_slow.load(Relaxed))?;
        disk.wait_for_writer(|| !disk.is_writing(key.as_str())).await;
        let variants = match disk_read::start_read(core, site, key.as_str()) {
            DiskLookup::Miss => return None,
            DiskLookup::Ready(variants) => variants,
            DiskLookup::Pending(read) => {
                let found =
                    timeout(DISK_TIMEOUT.min(self.slice_timeout() / 2), read.wait_for_result())
                        .await;
                self.is_disk_slow.store(found.is_err(), Relaxed);
                disk.counters.read_timeouts.fetch_add(found.is_err().into(), Relaxed);
                found.ok()?.unwrap_or_default().to_vec()
            }
        };
        let body = self.select_slice(key, index, &variants);
        self.is_disk_outdated.store(body.is_none(), Relaxed);
        body
    }

    /// A client waits for each slice as long as for a response.
    pub(super) fn slice_timeout(&self) -> Duration {
        let RequestContext { site, client, .. } = &self.context;
        let origin = site.origins_for(client.plan.rules()).first();
        let total = site.resilience.total_timeout;
        origin.map_or(total, |origin| origin.limits.total.min(total))
    }

    /// Waits for slice `index` of `run`. `None`: the slice has to come from elsewhere.
    async fn wait_for_slice(
        &self,
        run: &SliceRun,
        index: u64,
        mut receiver: Receiver<SliceResult>,
    ) -> Option<SliceResult> {
        if let Ok(result) = timeout(CATCH_UP_TIMEOUT, &mut receiver).await {
            return result.ok();
        }
        let max_ahead = (self.context.site.ranges.skip / self.size).max(1);
        if index > run.remaining().start.saturating_add(max_ahead) {
            None
        } else {
            receiver.await.ok()
        }
    }

    /// Starts the `SliceRun` after `current` when that is half read, so that the client does not
    /// wait for a round trip.
    fn prefetch_run(&self, current: &SliceRun, index: u64, end: u64) {
        let next = current.remaining().end;
        let is_near = index < next && next - index <= self.window.load(Relaxed) / 4;
        if is_near
            && !self.is_download
            && next < end
            && self.context.core.edge.memory.can_reserve(self.size)
        {
            drop(self.join_run(next, end, &[], |_| ())); // any error recurs when the slice is needed
        }
    }

    /// Joins or starts a `SliceRun` that includes slice `index`, and calls `register` before
    /// another client can. A new one stops before `end`, and for a media player before a cached slice
    /// or another `SliceRun`.
    /// `None`: the slice is cached by now.
    fn join_run<T>(
        &self,
        index: u64,
        end: u64,
        tried: &[u64],
        register: impl FnOnce(&Arc<SliceRun>) -> T,
    ) -> Result<Option<T>, SliceError> {
        let Self { context, key, .. } = self;
        let max_run = count_max_run(context, self.size);
        let last_missing = self
            .is_download
            .then(|| (index..end).rfind(|last| !self.has_slice(*last)).unwrap_or(index));
        let mut started = None;
        let registered = context.core.edge.collapse.runs.update(key, |runs| {
            let usable = runs.iter().filter(|run| {
                tried.len() < MAX_JOINS && !tried.contains(&run.flight.id) && self.may_join(run)
            });
            let usable: Vec<_> = usable.map(|run| (run, run.remaining())).collect();
            let covering = usable.iter().filter(|(_, rest)| {
                rest.contains(&index)
                    && index - rest.start <= max_run
                    && last_missing.is_none_or(|last| last < rest.end)
            });
            let run = if let Some((run, _)) = covering.max_by_key(|(_, rest)| rest.start) {
                Arc::clone(run)
            } else {
                if self.has_slice(index) {
                    return Ok(None);
                }
                let end = last_missing.map_or_else(
                    || self.choose_run_end(index..end, usable.iter().map(|(_, rest)| rest.start)),
                    |last| last + 1,
                );
                let leader = self.lead_fetch(index)?;
                let run = SliceRun::new(
                    self.object.clone(),
                    self.size,
                    index..end,
                    &leader.flight,
                    Arc::clone(&self.run_client),
                );
                if !context.core.is_rehearsal() {
                    runs.push(Arc::clone(&run));
                }
                started = Some((leader, Arc::clone(&run)));
                run
            };
            self.hold_run(&run);
            Ok(Some(register(&run)))
        });
        if let Some((leader, run)) = started {
            self.has_started_run.store(true, Relaxed);
            let guest = build_guest_for(context, key, &self.object);
            let is_for_guest = guest.is_some();
            let sender = guest.unwrap_or_else(|| context.clone());
            let task = RunTask { context: sender.clone(), key: key.clone(), run };
            let forward = forward_for_missing(None);
            let fetch = Fetch { context: sender, key: key.clone(), forward, leader };
            drop(context.core.tasks.spawn(fetch_run(fetch, task, is_for_guest)));
        }
        registered
    }

    /// Where a media player's next `SliceRun` for `wanted` ends. `others` are the starts of other runs.
    fn choose_run_end(&self, wanted: Range<u64>, others: impl Iterator<Item = u64>) -> u64 {
        let window = self.window.load(Relaxed).min(count_max_run(&self.context, self.size));
        self.window.store(window * 2, Relaxed);
        let later = others.filter(|start| *start > wanted.start);
        let end = later.fold(wanted.end.min(wanted.start + window), u64::min);
        (wanted.start + 1..end).find(|next| self.has_slice(*next)).unwrap_or(end)
    }

    /// The first slice of `wanted` that neither the cache nor a running `SliceRun` will supply.
    pub(super) fn find_unsupplied(&self, mut wanted: impl Iterator<Item = u64>) -> Option<u64> {
        let coming = self.list_coming();
        wanted
            .find(|index| !coming.iter().any(|run| run.contains(index)) && !self.has_slice(*index))
    }

    fn list_coming(&self) -> Vec<Range<u64>> {
        self.context.core.edge.collapse.runs.update(&self.key, |runs| {
            runs.iter().filter(|run| self.may_join(run)).map(|run| run.remaining()).collect()
        })
    }

    fn may_join(&self, run: &SliceRun) -> bool {
        let RequestContext { core, client, .. } = &self.context;
        let tags = run.object.mark().tags();
        !core.is_rehearsal()
            && (!client.is_from_edge() || run.flight.start.owner.is_none()) // see `crate::collapse`
            && run.slice_size == self.size
            && self.has_same_content(&run.object)
            && run.is_open_to(&self.run_client)
            && core.edge.epochs.may_share(
                self.required,
                run.flight.stamp(),
                &self.key.resource(),
                tags,
            )
    }

    /// Becomes the leader of a slice fetch, unless one has failed within `failure_ttl`. The
    /// `Collapser` only shares such failures here; slices are shared through `SliceRuns`.
    fn lead_fetch(&self, index: u64) -> Result<LeaderGuard, SliceError> {
        let Self { context, key, .. } = self;
        let slice_key = &key.for_slice(self.size, index);
        let purpose = FetchPurpose::Slices;
        match context.join_fetch(key, slice_key, purpose, JoinFilter::new(self.required)) {
            CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => Ok(leader),
            CollapseRole::Follower(flight) => match flight.result() {
                Some(FetchResult::Failed { error, shared_until: Some(_) }) => {
                    Err(SliceError::Failed(Arc::clone(error)))
                }
                _ => Ok(context.lead_alone(key, slice_key, purpose)),
            },
        }
    }

    fn hold_run(&self, run: &Arc<SliceRun>) {
        let mut joined = self.joined.lock();
        if !joined.iter().flatten().any(|(held, _)| Arc::ptr_eq(held, run)) {
            let [older, newer] = &mut *joined;
            *older = newer.replace((Arc::clone(run), WaiterGuard::new(&run.flight)));
        }
    }
}
