//! Limits the requests in flight to one origin, and those in its queue.
//!
//! If the queue is full, a request is shed at once: waiting longer would not help. Background work
//! does not queue, and leaves a reserve to clients. Uploads get only a share of both, since slow
//! uploads hold their permits for long and must not block other clients. The same applies to slow
//! downloads of uncached responses: a body that waits for its client for a while exchanges its
//! permit for one of a separate margin.
//!
//! # Invariants
//! - At most `max_requests` are in flight, plus `max_slow_requests` in the margin.
//! - At most `max_requests` minus the reserve are background work.
//! - At most the upload share are uploads, but one is always allowed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use meridian_config::edge::Upstream as Config;
use meridian_control_node::open_files::fit;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};

use crate::sys::open_files;
use crate::upstream::resilience::permit::{Permit, Seen};

/// A client is slow once its body has waited this long for it in total.
const SLOW_AFTER: Duration = Duration::from_secs(1);
/// The same while other requests wait for a permit. It must be well below `queue_timeout`.
const SLOW_AFTER_WITH_QUEUE: Duration = Duration::from_millis(100);
/// From this many slow clients on, bodies get small buffers.
const CROWD: usize = 32;

/// The permits of one origin, shared by all cores.
#[derive(Debug)]
pub(crate) struct Bulkhead {
    places: Arc<Semaphore>,
    /// Permits for background work.
    background: Arc<Semaphore>,
    /// Permits for uploads.
    uploads: Arc<Semaphore>,
    /// Permits for requests with slow clients.
    margin: Arc<Semaphore>,
    /// Responses with longer bodies.
    bodies: Mutex<Vec<Seen>>,
    /// Permits withheld by the adaptive limit.
    withheld: Mutex<Vec<OwnedSemaphorePermit>>,
    max_requests: u32,
    max_slow: u32,
    /// The edge is under memory pressure.
    pub(crate) lacks_memory: AtomicBool,
    reserve: u32,
    waiting: AtomicU32,
    /// Notified when a request starts to wait.
    joined: Notify,
    max_queue: u32,
    /// The queue length at which uploads do not wait any more.
    upload_queue: u32,
}

/// The limits.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) max_requests: u32,
    pub(crate) max_slow: u32,
    pub(crate) max_queue: u32,
    /// The share of permits that background work leaves to clients.
    pub(crate) reserve: f64,
    /// The share of permits and queue for uploads.
    pub(crate) uploads: f64,
}

/// The type of a waiting client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rank {
    /// Its request is complete.
    Client,
    /// It is still uploading.
    Upload,
}

/// Permits and queue are exhausted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Full {
    pub(crate) limit: u32,
}

impl Size {
    /// The limits of `config`, within the files that an origin may use.
    pub(crate) fn of(config: &Config) -> Self {
        let fit = |key, wanted: u32, files: usize| {
            u32::try_from(fit(key, wanted as usize, files)).unwrap_or(wanted)
        };
        let files = open_files::for_origins();
        let max_requests = fit("origin.max_requests", config.max_requests.get(), files / 2);
        let files = files.saturating_sub(max_requests as usize);
        Self {
            max_requests,
            max_slow: fit("origin.max_slow_requests", config.slow_requests(), files),
            max_queue: config.max_queue.get(),
            reserve: config.client_reserve.get(),
            uploads: config.upload_share.get(),
        }
    }
}

impl Bulkhead {
    pub(crate) fn new(size: Size) -> Arc<Self> {
        let Size { max_requests, max_slow, max_queue, reserve, uploads } = size;
        let reserve = part(max_requests, reserve);
        let semaphore = |places: u32| Arc::new(Semaphore::new(places as usize));
        Arc::new(Self {
            places: semaphore(max_requests),
            background: semaphore(max_requests.saturating_sub(reserve)),
            uploads: semaphore(part(max_requests, uploads).max(1)),
            margin: semaphore(max_slow),
            bodies: Mutex::default(),
            withheld: Mutex::default(),
            max_requests,
            max_slow,
            lacks_memory: AtomicBool::new(false),
            reserve,
            waiting: AtomicU32::new(0),
            joined: Notify::new(),
            max_queue,
            upload_queue: part(max_queue, uploads).max(1),
        })
    }

    /// The error if no permit is free.
    pub(crate) fn full(&self) -> Full {
        Full { limit: self.max_requests }
    }

    /// Takes a permit, at once or after waiting in the queue.
    ///
    /// Cancel-safe: a dropped waiter leaves the queue.
    pub(crate) async fn enter(self: &Arc<Self>, rank: Rank) -> Result<Permit, Full> {
        match self.enter_now(rank) {
            Ok(place) => return Ok(place),
            Err(TryAcquireError::NoPermits) => {}
            Err(TryAcquireError::Closed) => return Err(self.full()),
        }
        let most = if rank == Rank::Upload { self.upload_queue } else { self.max_queue };
        let Some(_waiter) = Waiter::join(self, most) else { return Err(self.full()) };
        let wait = async |places: &Arc<Semaphore>| Arc::clone(places).acquire_owned().await;
        let of_kind = match rank {
            Rank::Client => None,
            Rank::Upload => Some(wait(&self.uploads).await.map_err(|_closed| self.full())?),
        };
        let place = wait(&self.places).await.map_err(|_closed| self.full())?;
        Ok(Permit::new(place, of_kind))
    }

    /// Takes a permit, if one is free.
    pub(crate) fn enter_now(&self, rank: Rank) -> Result<Permit, TryAcquireError> {
        let of_kind = match rank {
            Rank::Client => None,
            Rank::Upload => Some(Arc::clone(&self.uploads).try_acquire_owned()?),
        };
        let place = Arc::clone(&self.places).try_acquire_owned()?;
        Ok(Permit::new(place, of_kind))
    }

    /// Takes a permit for background work, only if one is free.
    pub(crate) fn enter_in_background(self: &Arc<Self>) -> Result<Permit, Full> {
        let background = Arc::clone(&self.background).try_acquire_owned();
        let background = background.map_err(|_none| self.full())?;
        if self.places.available_permits() <= self.reserve as usize {
            return Err(self.full());
        }
        let place = Arc::clone(&self.places).try_acquire_owned().map_err(|_none| self.full())?;
        Ok(Permit::new(place, Some(background)))
    }

    /// Reports that a body waits for its client.
    pub(crate) fn rests(&self, place: &mut Permit, now: Instant) {
        if let Some(seen) = place.rests(now) {
            self.bodies.lock().push(seen);
        }
    }

    /// Moves requests with slow clients to the margin, as far as it has room.
    pub(crate) fn relieve(&self, now: Instant) {
        self.move_to_margin(SLOW_AFTER, now);
    }

    /// The same, sooner, if requests wait for their permits.
    pub(crate) fn relieve_queue(&self, now: Instant) {
        if self.waiting() > 0 {
            self.move_to_margin(SLOW_AFTER_WITH_QUEUE, now);
        }
    }

    /// Whether so many bodies wait for slow clients that their buffers add up.
    pub(crate) fn is_crowded(&self) -> bool {
        (self.max_slow as usize).saturating_sub(self.margin.available_permits()) >= CROWD
    }

    fn move_to_margin(&self, slow_after: Duration, now: Instant) {
        let margin = || Arc::clone(&self.margin).try_acquire_owned().ok();
        self.bodies.lock().retain(|body| !body.exchange(margin, slow_after, now));
    }

    /// Waits until a request waits for a permit.
    ///
    /// Cancel-safe.
    pub(crate) async fn pressed(&self) {
        while self.waiting() == 0 {
            self.joined.notified().await;
        }
    }

    /// Limits the concurrent requests to `limit`, as far as permits are free; the rest follows with
    /// the next call.
    pub(crate) fn adapt(&self, limit: u32) {
        let mut withheld = self.withheld.lock();
        let wanted = self.max_requests.saturating_sub(limit.max(1)) as usize;
        withheld.truncate(wanted);
        while withheld.len() < wanted
            && let Ok(place) = Arc::clone(&self.places).try_acquire_owned()
        {
            withheld.push(place);
        }
    }

    fn withheld(&self) -> u32 {
        u32::try_from(self.withheld.lock().len()).unwrap_or(u32::MAX)
    }

    pub(crate) fn in_flight(&self) -> u32 {
        let free = u32::try_from(self.places.available_permits()).unwrap_or(u32::MAX);
        self.max_requests.saturating_sub(free).saturating_sub(self.withheld())
    }

    pub(crate) fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::Relaxed)
    }

    /// The current limits of permits and queue.
    pub(crate) fn limits(&self) -> (u32, u32) {
        (self.max_requests.saturating_sub(self.withheld()), self.max_queue)
    }
}

/// A share of `whole`, rounded up.
fn part(whole: u32, share: f64) -> u32 {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a share of a u32")]
    let part = (f64::from(whole) * share.clamp(0.0, 1.0)).ceil() as u32;
    part
}

/// A position in the queue.
struct Waiter<'a>(&'a AtomicU32);

impl<'a> Waiter<'a> {
    /// Unless `most` already wait.
    fn join(bulkhead: &'a Bulkhead, most: u32) -> Option<Self> {
        let more = |n: u32| (n < most).then_some(n + 1);
        bulkhead.waiting.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more).ok()?;
        bulkhead.joined.notify_one(); // wakes a waiter when one leaves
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
        Bulkhead::new(Size {
            max_requests,
            max_slow: max_requests,
            max_queue,
            reserve,
            uploads: 0.5,
        })
    }

    #[tokio::test]
    async fn uploads_leave_permits_and_queue_to_others() {
        let rows = [(4, 0.5, 2), (4, 0.0, 1), (4, 1.0, 4), (1, 0.5, 1), (10, 0.25, 3)];
        for (places, uploads, want) in rows {
            let size = Size {
                max_requests: places,
                max_slow: places,
                max_queue: 4,
                reserve: 0.0,
                uploads,
            };
            let bulkhead = Bulkhead::new(size);
            let mut held = Vec::new();
            while let Ok(place) = bulkhead.enter_now(Rank::Upload) {
                held.push(place);
            }
            assert_eq!(held.len(), want, "{places} {uploads}");
            let rest = places as usize - want;
            let others: Vec<_> =
                std::iter::from_fn(|| bulkhead.enter_now(Rank::Client).ok()).collect();
            assert_eq!(others.len(), rest, "{places} {uploads}: who only reads has the rest");
            // Other requests can fill the queue so that uploads do not fit, but not the reverse.
            let mut waiting = Vec::new();
            let mut uploading = 0;
            loop {
                let mut upload = Box::pin(bulkhead.enter(Rank::Upload));
                if !futures_pending(&mut upload).await {
                    break;
                }
                uploading += 1;
                waiting.push(upload);
            }
            let most = part(4, uploads).max(1);
            assert_eq!(uploading, most, "{places} {uploads}");
            let mut reader = Box::pin(bulkhead.enter(Rank::Client));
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
                let mut place = bulkhead.enter(Rank::Client).await.unwrap();
                // None of its client's pauses is long.
                for part in 0..4 {
                    bulkhead.rests(&mut place, now + Duration::from_millis(400 * part));
                }
                slow.push(place);
            }
            assert!(bulkhead.enter(Rank::Client).await.is_err(), "both places are taken");
            bulkhead.relieve(seconds(2));
            assert_eq!(bulkhead.in_flight(), in_flight, "the margin takes two");
        }
        drop(slow);
        assert_eq!(bulkhead.in_flight(), 0);

        let mut quick = bulkhead.enter(Rank::Client).await.unwrap();
        for second in 0..100 {
            bulkhead.rests(&mut quick, seconds(second));
            quick.goes_on(seconds(second)); // then the origin is slow
        }
        bulkhead.relieve(seconds(100));
        assert_eq!(bulkhead.in_flight(), 1, "a slow origin has its place");
    }

    #[expect(clippy::disallowed_methods, reason = "any start time is fine")]
    fn began() -> Instant {
        Instant::now()
    }

    #[tokio::test]
    async fn sheds_requests_beyond_permits_and_queue() {
        let bulkhead = bulkhead(1, 1, 0.0);
        let first = bulkhead.enter(Rank::Client).await.unwrap();
        let mut second = Box::pin(bulkhead.enter(Rank::Client));
        assert!(futures_pending(&mut second).await, "the second waits");
        assert_eq!(bulkhead.waiting(), 1);
        assert_eq!(bulkhead.enter(Rank::Client).await.map(drop), Err(Full { limit: 1 }));
        drop(first);
        assert!(second.await.is_ok(), "the second moves up");
        assert_eq!(bulkhead.waiting(), 0);
    }

    #[tokio::test]
    async fn a_dropped_waiter_leaves_the_queue() {
        let bulkhead = bulkhead(1, 1, 0.0);
        let _first = bulkhead.enter(Rank::Client).await.unwrap();
        let mut second = Box::pin(bulkhead.enter(Rank::Client));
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
                std::iter::from_fn(|| bulkhead.enter_in_background().ok()).collect();
            assert_eq!(background.len(), want, "{places} {reserve}");
            for _ in want..places as usize {
                std::mem::forget(bulkhead.enter(Rank::Client).await.unwrap());
            }
            drop(background);
        }
        // The unused reserve is not available to background work either.
        let bulkhead = bulkhead(4, 0, 0.25);
        let clients = [
            bulkhead.enter(Rank::Client).await,
            bulkhead.enter(Rank::Client).await,
            bulkhead.enter(Rank::Client).await,
        ];
        assert!(clients.iter().all(Result::is_ok));
        assert!(bulkhead.enter_in_background().is_err());
    }

    #[tokio::test]
    async fn the_limit_adapts_as_permits_are_returned() {
        let bulkhead = bulkhead(4, 0, 0.0);
        let first = bulkhead.enter(Rank::Client).await.unwrap();
        let second = bulkhead.enter(Rank::Client).await.unwrap();
        bulkhead.adapt(1); // one more than that are already in flight
        assert_eq!((bulkhead.in_flight(), bulkhead.limits().0), (2, 2));
        drop(first);
        bulkhead.adapt(1);
        assert_eq!((bulkhead.in_flight(), bulkhead.limits().0), (1, 1));
        assert!(bulkhead.enter(Rank::Client).await.is_err());
        bulkhead.adapt(9);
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
