//! Queues stored responses for the disk, retries rejected writes, and slows large fills down to the
//! disk's speed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use crate::disk::Disk;
use crate::disk::write_queue::PendingWrite;
use crate::purge::epochs::PurgeState;
use crate::purge::relay::LateChange;
use crate::store::key::resource;
use crate::store::lower_tier::{CopyState, LowerTier};
use crate::store::tombstones::Tombstones;
use crate::store::{CacheObject, Store};

/// Cache fills and retries wait while more than this many bytes are queued. That leaves half of the
/// queue to responses that cannot wait.
const HIGH_WATERMARK: u64 = 32 << 20;
/// Max retries per call, because they run on a serving thread.
const MAX_RETRIES: usize = 1_024;
/// Max time to wait for the writer thread, which pauses for each sync.
const WRITER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Disk {
    /// Builds a write of the variants that may be persisted, stamped with the purges that they were
    /// checked against.
    pub(super) fn build_pending_write(
        &self,
        key: &str,
        variants: &[CacheObject],
    ) -> Option<PendingWrite> {
        let now = self.clock.now();
        let stamp = self.epochs.hold_stamp(self.epochs.current());
        let unpurged =
            |stored: &CacheObject| match self.epochs.purge_state(stored.mark(), || resource(key)) {
                PurgeState::Current => Some(stored.clone()),
                PurgeState::Outdated => Some(stored.to_outdated(now)),
                PurgeState::Purged => None,
            };
        let is_persistable = |stored: &&CacheObject| {
            stored.head().may_go_to_disk() && !stored.body().is_unavailable()
        };
        let persistable = variants.iter().filter(is_persistable);
        let variants: Vec<CacheObject> = persistable.filter_map(unpurged).collect();
        (!variants.is_empty()).then(|| PendingWrite::new(variants, stamp, now.mono))
    }

    pub fn queued_bytes(&self) -> u64 {
        let queued = self.write_queue.queued_bytes(); // read first, because bytes move from this queue to the next
        queued + self.content.load().as_ref().map_or(0, |content| content.queued_bytes())
    }

    /// Whether `size` more bytes fit without an eviction. `None`: the disk accepts no writes.
    pub fn has_room(&self, size: u64) -> Option<bool> {
        let content = self.content.load();
        let content = content.as_ref().filter(|content| content.is_writable())?;
        Some(content.has_room(self.queued_bytes() + size))
    }

    /// Whether a large response would fit into the write queue.
    pub fn has_short_queue(&self) -> bool {
        self.queued_bytes() < HIGH_WATERMARK
    }

    /// Whether `key` is queued for writing, and cannot be read from disk yet.
    pub fn is_writing(&self, key: &str) -> bool {
        self.write_queue.contains(key)
            || self.content.load().as_ref().is_some_and(|it| it.is_queued(key.as_bytes()))
    }

    /// Waits until `is_done`. After one timeout, no caller waits until the writer has caught up.
    pub async fn wait_for_writer(&self, is_done: impl Fn() -> bool) {
        let waiting = async {
            while !is_done() && !self.is_stalled.load(Ordering::Relaxed) {
                sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(WRITER_TIMEOUT, waiting).await.is_err() {
            self.is_stalled.store(true, Ordering::Relaxed);
        }
    }

    /// Retries rejected writes of responses that `store` still has, and updates the limits. Call it
    /// regularly.
    pub fn maintain_writes(&self, store: &Store) {
        let content = self.content.load();
        let Some(content) = &*content else { return };
        self.admission.set_url_count(content.stats().objects, self.capacity());
        if self.queued_bytes() == 0 {
            self.is_stalled.store(false, Ordering::Relaxed);
        }
        for _ in 0..self.write_queue.retry_count().min(MAX_RETRIES) {
            if !content.is_writable() || !self.has_short_queue() {
                break;
            }
            if let Some(key) = self.write_queue.pop_retry() {
                store.persist(&key);
            }
        }
    }
}

impl LowerTier<CacheObject> for Disk {
    fn min_uses(&self) -> u8 {
        u8::try_from(self.dir.config.effective_min_uses()).unwrap_or(u8::MAX)
    }

    fn admits(&self, stored: &CacheObject) -> bool {
        let has_spare_room =
            || self.content.load().as_ref().is_some_and(|it| it.has_spare_capacity());
        let admits_any = self.dir.config.min_uses.is_none()
            && stored.head().status.as_u16() < 400
            && self.admission.has_index_capacity()
            && has_spare_room();
        admits_any || self.admission.count_uses(stored.key()) >= self.min_uses()
    }

    fn remember_uses(&self, key: &str, uses: u8) {
        self.admission.remember_uses(key, uses);
    }

    fn persist(&self, variants: &[CacheObject]) {
        let Some(key) = variants.first().map(CacheObject::key) else { return };
        let Some(content) = self.content_for(key) else { return };
        let all = |min: CopyState| variants.iter().all(|stored| stored.copy_state() >= min);
        if all(CopyState::Current)
            && (content.contains(key.as_bytes()) || self.write_queue.contains(key))
        {
            content.touch(key.as_bytes());
            return;
        }
        // A queued write supersedes the record on disk.
        let keep_old = all(CopyState::Stale) && !self.write_queue.contains(key);
        let mut pending = self.build_pending_write(key, variants);
        if let Some(pending) = &mut pending {
            pending.keep_old = keep_old;
        }
        let is_queued = pending.is_some_and(|pending| self.write_queue.push(key, pending));
        self.pending_reads.invalidate(key); // a running read is outdated; later reads see the queued write
        if !is_queued && !keep_old {
            self.invalidate(key);
        }
    }

    fn invalidate(&self, key: &str) {
        self.pending_reads.invalidate(key);
        if let Some(content) = self.content_for(key) {
            self.write_queue.cancel(key, || content.remove(key.as_bytes()));
        }
    }

    fn report_withdrawal(&self, key: &str) {
        if let Some(relay) = self.relay.get() {
            relay.send(LateChange::Withdrawal(key.to_owned()));
        }
    }

    fn share_tombstones(&self) -> Arc<Tombstones> {
        Arc::clone(&self.tombstone_files.tombstones)
    }

    fn oldest_stamp(&self) -> Option<u64> {
        match &*self.content.load() {
            Some(content) => content.oldest_stamp(),
            // Keep all purges while the directory is in use: they apply to the records that the
            // next process will find there.
            None => self.dir.is_in_use().then_some(0),
        }
    }
}
