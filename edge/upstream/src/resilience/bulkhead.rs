//! Limits the requests in flight to one origin, and those in its queue.
//!
//! If the queue is full, a request is shed immediately: waiting longer would not help. Background
//! work does not queue, and leaves a reserve to clients. Uploads get only a share of both, since
//! slow uploads hold their permits for long and must not block other clients. The same applies to
//! slow downloads of uncached responses: a body that waits for its client for a while exchanges its
//! permit for one from a separate slow pool.
//!
//! # Invariants
//! - At most `max_requests` are in flight, plus `max_slow_requests` in the slow pool.
//! - At most `max_requests` minus the reserve are background work.
//! - At most the upload share are uploads, but one is always allowed.
//! - Origins with the default limit share one pool for their requests beyond [`MIN_REQUESTS`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use meridian_control_node::reached_limits::ReachedLimits;
use meridian_edge_base::sys::default_limits::MIN_REQUESTS;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};

use crate::resilience::bulkhead_limits::BulkheadLimits;
use crate::resilience::permit::{BulkheadPermit, PermitHandle};

/// A client is slow once its body has waited this long for it in total.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The lower threshold while other requests wait for a permit. It must be well below
/// `queue_timeout`.
const SLOW_AFTER_WITH_QUEUE: Duration = Duration::from_millis(100);
/// With at least this many slow clients, bodies get small buffers.
const MANY_SLOW_CLIENTS: usize = 32;

/// The permits of one origin, shared by all cores.
#[derive(Debug)]
pub struct Bulkhead {
    permits: Arc<Semaphore>,
    /// Permits for background work.
    background: Arc<Semaphore>,
    /// Permits for uploads.
    uploads: Arc<Semaphore>,
    /// Permits for requests with slow clients.
    slow_pool: Arc<Semaphore>,
    /// See [`BulkheadLimits::common_pool`].
    common_pool: Option<Arc<Semaphore>>,
    pub reached_limits: ReachedLimits,
    /// The permits of responses whose bodies have waited for their clients.
    bodies: Mutex<Vec<PermitHandle>>,
    /// Permits withheld by the adaptive limit.
    withheld: Mutex<Vec<OwnedSemaphorePermit>>,
    max_requests: u32,
    max_slow: u32,
    /// The edge is under memory pressure.
    pub lacks_memory: AtomicBool,
    reserve: u32,
    waiting: AtomicU32,
    /// Notified when a request starts to wait.
    waiter_added: Notify,
    max_queue: u32,
    /// Uploads are rejected once the queue has this length.
    upload_queue: u32,
}

/// The type of a waiting client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// The request has been received completely.
    Client,
    /// The request body is still being uploaded.
    Upload,
}

/// Permits and queue are exhausted.
#[derive(Debug, PartialEq, Eq)]
pub struct BulkheadFull {
    pub limit: u32,
}

impl Bulkhead {
    pub(crate) fn new(limits: BulkheadLimits) -> Arc<Self> {
        let BulkheadLimits { max_requests, max_slow, max_queue, reserve, uploads, common_pool } =
            limits;
        let reserve = share_of(max_requests, reserve);
        let semaphore = |permits: u32| Arc::new(Semaphore::new(permits as usize));
        Arc::new(Self {
            permits: semaphore(max_requests),
            background: semaphore(max_requests.saturating_sub(reserve)),
            uploads: semaphore(share_of(max_requests, uploads).max(1)),
            slow_pool: semaphore(max_slow),
            common_pool,
            reached_limits: ReachedLimits::default(),
            bodies: Mutex::default(),
            withheld: Mutex::default(),
            max_requests,
            max_slow,
            lacks_memory: AtomicBool::new(false),
            reserve,
            waiting: AtomicU32::new(0),
            waiter_added: Notify::new(),
            max_queue,
            upload_queue: share_of(max_queue, uploads).max(1),
        })
    }

    /// The error if no permit is free.
    pub fn full_error(&self) -> BulkheadFull {
        BulkheadFull { limit: self.max_requests }
    }

    /// Records which limit has refused a client's request.
    pub fn record_refusal(&self, kind: RequestKind, now: Instant) {
        let has_permits = self.permits.available_permits() > 0;
        let key = if has_permits
            && kind == RequestKind::Upload
            && self.uploads.available_permits() == 0
        {
            "origin.upload_share"
        } else if self.withheld() > 0 {
            "origin.adaptive_limit"
        } else {
            "origin.max_requests"
        };
        self.reached_limits.record(key, now);
        if self.waiting() >= self.max_queue {
            self.reached_limits.record("origin.max_queue", now);
        }
        if self.slow_pool.available_permits() == 0 {
            self.reached_limits.record("origin.max_slow_requests", now);
        }
    }

    /// The common pool, if the request that has just taken a permit needs it.
    fn find_common_pool(&self) -> Option<&Arc<Semaphore>> {
        self.common_pool.as_ref().filter(|_| self.is_crowded())
    }

    fn is_crowded(&self) -> bool {
        let taken = (self.max_requests as usize).saturating_sub(self.permits.available_permits());
        taken > MIN_REQUESTS as usize && self.in_flight() > MIN_REQUESTS // the first takes no lock
    }

    /// Adds a permit of the common pool, if needed. Waiting for one would hold `permit`, and keep
    /// the origin from the requests that it is guaranteed.
    fn complete_permit(
        &self,
        permit: OwnedSemaphorePermit,
        kind_permit: Option<OwnedSemaphorePermit>,
    ) -> Result<BulkheadPermit, TryAcquireError> {
        let common = self.find_common_pool().map(|pool| Arc::clone(pool).try_acquire_owned());
        Ok(BulkheadPermit::new(permit, kind_permit, common.transpose()?))
    }

    /// Takes a permit, waiting in the queue if necessary.
    ///
    /// Cancel-safe: a dropped waiter leaves the queue.
    pub async fn acquire(
        self: &Arc<Self>,
        kind: RequestKind,
    ) -> Result<BulkheadPermit, BulkheadFull> {
        match self.try_acquire(kind) {
            Ok(permit) => return Ok(permit),
            Err(TryAcquireError::NoPermits) => {}
            Err(TryAcquireError::Closed) => return Err(self.full_error()),
        }
        let max = if kind == RequestKind::Upload { self.upload_queue } else { self.max_queue };
        let Some(_waiter) = Waiter::join(self, max) else { return Err(self.full_error()) };
        let wait = async |permits: &Arc<Semaphore>| Arc::clone(permits).acquire_owned().await;
        let kind_permit = match kind {
            RequestKind::Client => None,
            RequestKind::Upload => {
                Some(wait(&self.uploads).await.map_err(|_closed| self.full_error())?)
            }
        };
        let permit = wait(&self.permits).await.map_err(|_closed| self.full_error())?;
        self.complete_permit(permit, kind_permit).map_err(|_none| self.full_error())
    }

    /// Takes a permit, if one is free.
    pub fn try_acquire(&self, kind: RequestKind) -> Result<BulkheadPermit, TryAcquireError> {
        let kind_permit = match kind {
            RequestKind::Client => None,
            RequestKind::Upload => Some(Arc::clone(&self.uploads).try_acquire_owned()?),
        };
        let permit = Arc::clone(&self.permits).try_acquire_owned()?;
        self.complete_permit(permit, kind_permit)
    }

    /// Takes a permit for background work, only if one is free.
    pub fn try_acquire_background(self: &Arc<Self>) -> Result<BulkheadPermit, BulkheadFull> {
        let background = Arc::clone(&self.background).try_acquire_owned();
        let background = background.map_err(|_none| self.full_error())?;
        if self.permits.available_permits() <= self.reserve as usize {
            return Err(self.full_error());
        }
        let permit =
            Arc::clone(&self.permits).try_acquire_owned().map_err(|_none| self.full_error())?;
        self.complete_permit(permit, Some(background)).map_err(|_none| self.full_error())
    }

    /// Reports that a body waits for its client.
    pub(crate) fn mark_waiting_for_client(&self, permit: &mut BulkheadPermit, now: Instant) {
        if let Some(handle) = permit.mark_waiting_for_client(now) {
            self.bodies.lock().push(handle);
        }
    }

    /// Moves requests with slow clients to the slow pool, while that has permits.
    pub fn offload_slow(&self, now: Instant) {
        self.move_to_slow_pool(SLOW_AFTER, now);
    }

    /// Like `offload_slow`, with a lower threshold, if requests wait for permits, or if so many are
    /// in flight that their buffers matter.
    pub fn offload_slow_if_queued(&self, now: Instant) {
        if self.waiting() > 0 || self.is_crowded() {
            self.move_to_slow_pool(SLOW_AFTER_WITH_QUEUE, now);
        }
    }

    /// Whether so many bodies wait for slow clients that their buffers should be shrunk.
    pub fn has_many_slow_clients(&self) -> bool {
        (self.max_slow as usize).saturating_sub(self.slow_pool.available_permits())
            >= MANY_SLOW_CLIENTS
    }

    fn move_to_slow_pool(&self, slow_after: Duration, now: Instant) {
        let slow_pool = || Arc::clone(&self.slow_pool).try_acquire_owned().ok();
        self.bodies.lock().retain(|body| !body.move_if_slow(slow_pool, slow_after, now));
    }

    /// Waits until a request is queued for a permit.
    ///
    /// Cancel-safe.
    pub async fn wait_for_contention(&self) {
        while self.waiting() == 0 {
            self.waiter_added.notified().await;
        }
    }

    /// Limits concurrent requests to `limit` by withholding free permits. If too few are free,
    /// later calls withhold the rest.
    pub fn set_adaptive_limit(&self, limit: u32) {
        let mut withheld = self.withheld.lock();
        let wanted = self.max_requests.saturating_sub(limit.max(1)) as usize;
        withheld.truncate(wanted);
        while withheld.len() < wanted
            && let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned()
        {
            withheld.push(permit);
        }
    }

    fn withheld(&self) -> u32 {
        u32::try_from(self.withheld.lock().len()).unwrap_or(u32::MAX)
    }

    #[inline]
    pub fn in_flight(&self) -> u32 {
        let free = u32::try_from(self.permits.available_permits()).unwrap_or(u32::MAX);
        self.max_requests.saturating_sub(free).saturating_sub(self.withheld())
    }

    pub fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// The current concurrency limit and the max queue length.
    pub fn limits(&self) -> (u32, u32) {
        (self.max_requests.saturating_sub(self.withheld()), self.max_queue)
    }
}

/// A share of `total`, rounded up.
fn share_of(total: u32, share: f64) -> u32 {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of a u32")]
    let part = (f64::from(total) * share.clamp(0.0, 1.0)).ceil() as u32;
    part
}

/// A position in the queue.
struct Waiter<'a>(&'a AtomicU32);

impl<'a> Waiter<'a> {
    /// Joins the queue, unless `max` requests already wait.
    fn join(bulkhead: &'a Bulkhead, max: u32) -> Option<Self> {
        let increment = |n: u32| (n < max).then_some(n + 1);
        bulkhead.waiting.try_update(Ordering::Relaxed, Ordering::Relaxed, increment).ok()?;
        bulkhead.waiter_added.notify_one(); // wakes the task that waits in `wait_for_contention`
        Some(Self(&bulkhead.waiting))
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulkhead(max_requests: u32, max_queue: u32, reserve: f64) -> Arc<Bulkhead> {
        Bulkhead::new(BulkheadLimits {
            max_requests,
            max_slow: max_requests,
            max_queue,
            reserve,
            uploads: 0.5,
            common_pool: None,
        })
    }

    #[tokio::test]
    async fn uploads_leave_permits_and_queue_to_others() {
        let rows = [(4, 0.5, 2), (4, 0.0, 1), (4, 1.0, 4), (1, 0.5, 1), (10, 0.25, 3)];
        for (places, uploads, want) in rows {
            let size = BulkheadLimits {
                max_requests: places,
                max_slow: places,
                max_queue: 4,
                reserve: 0.0,
                uploads,
                common_pool: None,
            };
            let bulkhead = Bulkhead::new(size);
            let mut held = Vec::new();
            while let Ok(place) = bulkhead.try_acquire(RequestKind::Upload) {
                held.push(place);
            }
            assert_eq!(held.len(), want, "{places} {uploads}");
            let rest = places as usize - want;
            let others: Vec<_> =
                std::iter::from_fn(|| bulkhead.try_acquire(RequestKind::Client).ok()).collect();
            assert_eq!(others.len(), rest, "{places} {uploads}: who only reads has the rest");
            // Other requests can fill the queue so that uploads do not fit, but not the reverse.
            let mut waiting = Vec::new();
            let mut uploading = 0;
            loop {
                let mut upload = Box::pin(bulkhead.acquire(RequestKind::Upload));
                if !futures_pending(&mut upload).await {
                    break;
                }
                uploading += 1;
                waiting.push(upload);
            }
            let most = share_of(4, uploads).max(1);
            assert_eq!(uploading, most, "{places} {uploads}");
            let mut reader = Box::pin(bulkhead.acquire(RequestKind::Client));
            let waits = futures_pending(&mut reader).await;
            assert_eq!(waits, most < 4, "{places} {uploads}: there is room left in the queue");
        }
    }

    #[tokio::test]
    async fn slow_clients_move_to_the_margin() {
        let (bulkhead, now) = (bulkhead(2, 0, 0.0), began());
        let seconds = |n| now + Duration::from_secs(n);
        let mut slow = Vec::new();
        for in_flight in [0, 2] {
            for _ in 0..2 {
                let mut place = bulkhead.acquire(RequestKind::Client).await.unwrap();
                // None of its client's pauses is long.
                for part in 0..4 {
                    bulkhead.mark_waiting_for_client(
                        &mut place,
                        now + Duration::from_millis(400 * part),
                    );
                }
                slow.push(place);
            }
            assert!(bulkhead.acquire(RequestKind::Client).await.is_err(), "both places are taken");
            bulkhead.offload_slow(seconds(2));
            assert_eq!(bulkhead.in_flight(), in_flight, "the margin takes two");
        }
        drop(slow);
        assert_eq!(bulkhead.in_flight(), 0);

        let mut quick = bulkhead.acquire(RequestKind::Client).await.unwrap();
        for second in 0..100 {
            bulkhead.mark_waiting_for_client(&mut quick, seconds(second));
            quick.mark_waiting_for_origin(seconds(second)); // then the origin is slow
        }
        bulkhead.offload_slow(seconds(100));
        assert_eq!(bulkhead.in_flight(), 1, "a slow origin has its place");
    }

    #[expect(clippy::disallowed_methods, reason = "any start time is fine")]
    fn began() -> Instant {
        Instant::now()
    }

    #[tokio::test]
    async fn sheds_requests_beyond_permits_and_queue() {
        let bulkhead = bulkhead(1, 1, 0.0);
        let first = bulkhead.acquire(RequestKind::Client).await.unwrap();
        let mut second = Box::pin(bulkhead.acquire(RequestKind::Client));
        assert!(futures_pending(&mut second).await, "the second waits");
        assert_eq!(bulkhead.waiting(), 1);
        assert_eq!(
            bulkhead.acquire(RequestKind::Client).await.map(drop),
            Err(BulkheadFull { limit: 1 })
        );
        drop(first);
        assert!(second.await.is_ok(), "the second moves up");
        assert_eq!(bulkhead.waiting(), 0);
    }

    #[tokio::test]
    async fn a_dropped_waiter_leaves_the_queue() {
        let bulkhead = bulkhead(1, 1, 0.0);
        let _first = bulkhead.acquire(RequestKind::Client).await.unwrap();
        let mut second = Box::pin(bulkhead.acquire(RequestKind::Client));
        assert!(futures_pending(&mut second).await);
        drop(second);
        assert_eq!(bulkhead.waiting(), 0);
    }

    #[tokio::test]
    async fn background_work_leaves_the_reserve() {
        let rows = [(4, 0.25, 3), (4, 0.0, 4), (4, 1.0, 0), (1, 0.25, 0), (10, 0.25, 7)];
        for (places, reserve, want) in rows {
            let bulkhead = bulkhead(places, 0, reserve);
            let background: Vec<_> =
                std::iter::from_fn(|| bulkhead.try_acquire_background().ok()).collect();
            assert_eq!(background.len(), want, "{places} {reserve}");
            for _ in want..places as usize {
                std::mem::forget(bulkhead.acquire(RequestKind::Client).await.unwrap());
            }
            drop(background);
        }
        // The unused reserve is not available to background work either.
        let bulkhead = bulkhead(4, 0, 0.25);
        let clients = [
            bulkhead.acquire(RequestKind::Client).await,
            bulkhead.acquire(RequestKind::Client).await,
            bulkhead.acquire(RequestKind::Client).await,
        ];
        assert!(clients.iter().all(Result::is_ok));
        assert!(bulkhead.try_acquire_background().is_err());
    }

    #[tokio::test]
    async fn the_limit_adapts_as_permits_are_returned() {
        let bulkhead = bulkhead(4, 0, 0.0);
        let first = bulkhead.acquire(RequestKind::Client).await.unwrap();
        let second = bulkhead.acquire(RequestKind::Client).await.unwrap();
        bulkhead.set_adaptive_limit(1); // one more than that are already in flight
        assert_eq!((bulkhead.in_flight(), bulkhead.limits().0), (2, 2));
        drop(first);
        bulkhead.set_adaptive_limit(1);
        assert_eq!((bulkhead.in_flight(), bulkhead.limits().0), (1, 1));
        assert!(bulkhead.acquire(RequestKind::Client).await.is_err());
        bulkhead.set_adaptive_limit(9);
        assert_eq!((bulkhead.in_flight(), bulkhead.limits().0), (1, 4));
        drop(second);
        assert_eq!(bulkhead.in_flight(), 0);
    }

    /// Polls once; returns whether the future is pending.
    async fn futures_pending<F: Future + Unpin>(future: &mut F) -> bool {
        std::future::poll_fn(|context| {
            std::task::Poll::Ready(std::pin::Pin::new(&mut *future).poll(context).is_pending())
        })
        .await
    }
}
