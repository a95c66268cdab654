//! Queues responses of the store for the disk, repeats refused writes, and slows large fills down to the disk's speed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::disk::Disk;
use crate::disk::keeper::Offer;
use crate::purge::epochs::PurgeState;
use crate::store::behind::{Behind, Copied};
use crate::store::key::resource;
use crate::store::{Store, Stored};

/// Fills and retries wait above this many queued bytes. That leaves half of the queue to responses that cannot wait.
const LONG_QUEUE: u64 = 32 << 20;
/// Retries for each call, because they run on a serving thread.
const MAX_RETRIES: usize = 1_024;
/// The max wait for the writer, which pauses for each sync.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Disk {
    /// The variants that may be written, and the purges that they were compared with.
    pub(super) fn offer(&self, key: &str, variants: &[Stored]) -> Option<Offer> {
        let now = self.clock.now();
        let stamp = self.epochs.hold(self.epochs.current());
        let unpurged =
            |stored: &Stored| match self.epochs.purge_state(stored.mark(), || resource(key)) {
                PurgeState::Current => Some(stored.clone()),
                PurgeState::Outdated => Some(stored.outdated(now)),
                PurgeState::Purged => None,
            };
        let may_stay = |stored: &&Stored| !stored.head().memory_only && !stored.body().is_gone();
        let lasting = variants.iter().filter(may_stay);
        let variants: Vec<Stored> = lasting.filter_map(unpurged).collect();
        (!variants.is_empty()).then(|| Offer::new(variants, stamp, now.mono))
    }

    /// Bytes that wait to be written.
    pub(crate) fn queued_bytes(&self) -> u64 {
        let offered = self.keeper.waiting(); // first, because bytes move on from there
        offered + self.content.load().as_ref().map_or(0, |content| content.queued_bytes())
    }

    /// Whether a large response would find room in the write queue.
    pub(crate) fn has_short_queue(&self) -> bool {
        self.queued_bytes() < LONG_QUEUE
    }

    /// Whether `key` is on its way to the disk, and cannot be read from there yet.
    pub(crate) fn is_writing(&self, key: &str) -> bool {
        self.keeper.has(key)
            || self.content.load().as_ref().is_some_and(|it| it.is_queued(key.as_bytes()))
    }

    /// Waits until `is_done`. After one timeout, no caller waits until the writer has caught up.
    pub(crate) async fn wait_for_writer(&self, is_done: impl Fn() -> bool) {
        let waiting = async {
            while !is_done() && !self.is_stalled.load(Ordering::Relaxed) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(WRITER_TIMEOUT, waiting).await.is_err() {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
    }

    /// Repeats refused writes of responses that `store` still has, and updates the limits. Call it regularly.
    pub(crate) fn maintain_writes(&self, store: &Store) {
        let content = self.content.load();
        let Some(content) = &*content else { return };
        self.admission.set_urls(content.totals().objects, self.capacity());
        if self.queued_bytes() == 0 {
            self.is_stalled.store(false, Ordering::Relaxed);
        }
        for _ in 0..self.keeper.count_refused().min(MAX_RETRIES) {
            if !content.is_writable() || !self.has_short_queue() {
                break;
            }
            if let Some(key) = self.keeper.take_refused() {
                store.offer(&key);
            }
        }
    }
}

impl Behind<Stored> for Disk {
    fn min_uses(&self) -> u8 {
        u8::try_from(self.place.config.effective_min_uses()).unwrap_or(u8::MAX)
    }

    fn admits(&self, stored: &Stored) -> bool {
        let has_spare_room = || self.content.load().as_ref().is_some_and(|it| it.has_spare_room());
        let takes_any = self.place.config.min_uses.is_none()
            && stored.head().status.as_u16() < 400
            && self.admission.has_room_for_urls()
            && has_spare_room();
        takes_any || self.admission.count_uses(stored.key()) >= self.min_uses()
    }

    fn remember_uses(&self, key: &str, uses: u8) {
        self.admission.remember_uses(key, uses);
    }

    fn keep(&self, variants: &[Stored]) {
        let Some(key) = variants.first().map(Stored::key) else { return };
        let Some(content) = self.content_for(key) else { return };
        let all = |is: Copied| variants.iter().all(|stored| stored.copied() >= is);
        if all(Copied::Yes) && (content.has(key.as_bytes()) || self.keeper.has(key)) {
            content.touch(key.as_bytes());
            return;
        }
        // What waits to be written replaces what the disk has.
        let can_stay = all(Copied::Older) && !self.keeper.has(key);
        let mut offer = self.offer(key, variants);
        if let Some(offer) = &mut offer {
            offer.can_stay = can_stay;
        }
        let is_offered = offer.is_some_and(|offer| self.keeper.put(key, offer));
        self.recalls.void(key); // what is being read is older; later reads see the offer
        if !is_offered && !can_stay {
            self.forget(key);
        }
    }

    fn forget(&self, key: &str) {
        self.recalls.void(key);
        if let Some(content) = self.content_for(key) {
            self.keeper.withdraw(key, || content.remove(key.as_bytes()));
        }
    }

    fn oldest_stamp(&self) -> Option<u64> {
        match &*self.content.load() {
            Some(content) => content.oldest_stamp(),
            // Purges also count for what the next process finds there.
            None => self.place.is_in_use().then_some(0),
        }
    }
}
