//! Accounts for the memory of bodies outside the cache: those that are arriving, and evicted ones that clients
//! still read. [`budget`] decides how much they and the cache may use.
//!
//! # Invariants
//! - Evicted bodies use up the limit of arriving ones. So slow clients cannot keep more and more of them alive:
//!   further large responses are passed through instead.
//! - Large bodies that are still being sent to the clients of their fetch have a limit, too. Evicting them frees nothing.
//! - Small and medium bodies each have a share that large ones cannot take, so pages and images are still cached then.

pub mod budget;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use meridian_control_wire::edge_status::MemoryStatus;
use meridian_edge_base::sys::memory_file::{CHUNK_SIZE, MIN_FILE_SIZE};
use parking_lot::Mutex;

/// Min size of bodies that are tracked after their eviction. A smaller body takes no more memory
/// than its connection's buffers.
pub(crate) const MIN_TRACKED: u64 = MIN_FILE_SIZE as u64;

/// Size classes of bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SizeClass {
    Small,
    Medium,
    Large,
}

impl SizeClass {
    const fn for_length(length: u64) -> Self {
        if length < MIN_TRACKED {
            Self::Small
        } else if length < CHUNK_SIZE as u64 {
            Self::Medium
        } else {
            Self::Large // includes slices of the default size
        }
    }
}

#[derive(Debug, Default)]
pub struct MemoryTracker {
    /// Arriving and evicted bytes of each class.
    small: AtomicU64,
    medium: AtomicU64,
    large: AtomicU64,
    /// Bytes of evicted bodies, across all classes.
    evicted: AtomicU64,
    /// `cache.in_flight`, or less under pressure.
    in_flight_limit: AtomicU64,
    /// Bytes that small and medium bodies may each use even when `in_flight_limit` is reached.
    share: AtomicU64,
    /// Bytes of large bodies that are cached but still being sent to the clients of their fetch.
    /// `sending_limit` caps them together with arriving large bodies.
    sending: AtomicU64,
    sending_limit: AtomicU64,
    /// Bytes in memory files, cached or evicted. They are not part of the heap.
    files: AtomicU64,
    /// The latest measurement.
    pub status: Mutex<MemoryStatus>,
}

impl MemoryTracker {
    pub fn new(in_flight: u64) -> Arc<Self> {
        let memory = Self::default();
        memory.set_limits(in_flight, in_flight / 8, u64::MAX);
        Arc::new(memory)
    }

    pub fn set_limits(&self, in_flight: u64, share: u64, sending: u64) {
        self.sending_limit.store(sending, Relaxed);
        self.in_flight_limit.store(in_flight, Relaxed);
        self.share.store(share, Relaxed);
    }

    /// Bytes of arriving and evicted bodies.
    pub fn in_flight(&self) -> u64 {
        self.small.load(Relaxed) + self.medium.load(Relaxed) + self.large.load(Relaxed)
    }

    pub fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    pub fn file_bytes(&self) -> u64 {
        self.files.load(Relaxed)
    }

    /// Whether a body of this length could be reserved now.
    #[inline]
    pub fn can_reserve(&self, length: u64) -> bool {
        self.fits(SizeClass::for_length(length), length)
    }

    /// Whether there is memory for the buffers of another download of this length. The last quarter
    /// of the limit is for the cache, for pages, and for buffers that are still filling.
    pub fn can_stream(&self, length: u64) -> bool {
        if SizeClass::for_length(length) != SizeClass::Large {
            return true;
        }
        let status = self.status.lock();
        status.used_bytes.saturating_sub(status.cache_bytes) <= status.limit_bytes / 4 * 3
    }

    fn fits(&self, class: SizeClass, additional: u64) -> bool {
        let is_within =
            |used: u64, max: &AtomicU64| used.saturating_add(additional) <= max.load(Relaxed);
        let fits = is_within(self.in_flight(), &self.in_flight_limit);
        let class_used = self.used_by(class).load(Relaxed);
        match class {
            SizeClass::Large => {
                fits && is_within(class_used + self.sending.load(Relaxed), &self.sending_limit)
            }
            SizeClass::Small | SizeClass::Medium => fits || is_within(class_used, &self.share),
        }
    }

    const fn used_by(&self, class: SizeClass) -> &AtomicU64 {
        match class {
            SizeClass::Small => &self.small,
            SizeClass::Medium => &self.medium,
            SizeClass::Large => &self.large,
        }
    }

    /// Starts to track a body of `length` bytes that is meant for the cache.
    pub(crate) fn track(self: &Arc<Self>, length: u64, is_file: bool) -> CacheRef {
        if is_file {
            self.files.fetch_add(length, Relaxed);
        }
        let memory = Arc::clone(self);
        let is_evicted = AtomicBool::new(false);
        CacheRef(Arc::new(Allocation { memory, length, is_file, is_evicted }))
    }
}

/// Memory for an arriving body, released on drop.
#[derive(Debug)]
pub struct Reservation {
    memory: Arc<MemoryTracker>,
    class: SizeClass,
    bytes: u64,
    sending: u64,
}

impl Reservation {
    pub const fn new(memory: Arc<MemoryTracker>) -> Self {
        Self { memory, class: SizeClass::Small, bytes: 0, sending: 0 }
    }

    /// Grows the reservation to at least `bytes`. Returns `false`, without a change, if they do not
    /// fit.
    pub fn grow_to(&mut self, bytes: u64) -> bool {
        let before = self.bytes;
        if bytes <= before {
            return true;
        }
        // Adding before checking keeps two cores from reserving the same memory.
        self.set(SizeClass::for_length(bytes), bytes);
        let fits = self.memory.fits(self.class, 0);
        if !fits {
            self.set(SizeClass::for_length(before), before);
        }
        fits
    }

    /// The cache accounts for the body from now on.
    pub fn transfer_to_cache(&mut self) {
        if self.class == SizeClass::Large {
            self.sending += self.bytes;
            self.memory.sending.fetch_add(self.bytes, Relaxed);
        }
        self.shrink_to(0);
    }

    /// Releases all but `bytes`.
    pub fn shrink_to(&mut self, bytes: u64) {
        if bytes < self.bytes {
            self.set(self.class, bytes);
        }
    }

    fn set(&mut self, class: SizeClass, bytes: u64) {
        if self.bytes > 0 {
            self.memory.used_by(self.class).fetch_sub(self.bytes, Relaxed);
        }
        if bytes > 0 {
            self.memory.used_by(class).fetch_add(bytes, Relaxed);
        }
        (self.class, self.bytes) = (class, bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
        if self.sending > 0 {
            self.memory.sending.fetch_sub(self.sending, Relaxed);
        }
    }
}

/// The cache's reference to a body. Once it is dropped, the body is accounted as evicted until its
/// last chunk is dropped, too.
#[derive(Debug)]
pub struct CacheRef(Arc<Allocation>);

#[derive(Debug)]
struct Allocation {
    memory: Arc<MemoryTracker>,
    length: u64,
    is_file: bool,
    is_evicted: AtomicBool,
}

/// Bytes of a tracked body.
struct TrackedChunk<T> {
    bytes: T,
    _allocation: Arc<Allocation>,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for TrackedChunk<T> {
    fn as_ref(&self) -> &[u8] {
        self.bytes.as_ref()
    }
}

impl CacheRef {
    /// Ties `bytes` to this body as one of its chunks.
    pub(crate) fn attach(&self, bytes: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        Bytes::from_owner(TrackedChunk { bytes, _allocation: Arc::clone(&self.0) })
    }
}

impl Drop for CacheRef {
    fn drop(&mut self) {
        let Allocation { memory, length, is_evicted, .. } = &*self.0;
        is_evicted.store(true, Relaxed);
        memory.used_by(SizeClass::for_length(*length)).fetch_add(*length, Relaxed);
        memory.evicted.fetch_add(*length, Relaxed);
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        if *self.is_evicted.get_mut() {
            self.memory.used_by(SizeClass::for_length(self.length)).fetch_sub(self.length, Relaxed);
            self.memory.evicted.fetch_sub(self.length, Relaxed);
        }
        if self.is_file {
            self.memory.files.fetch_sub(self.length, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn reserve(memory: &Arc<MemoryTracker>, bytes: u64) -> Option<Reservation> {
        let mut reservation = Reservation::new(Arc::clone(memory));
        reservation.grow_to(bytes).then_some(reservation)
    }

    #[test]
    fn evicted_bodies_use_the_limit_until_their_last_piece_is_dropped() {
        let memory = MemoryTracker::new(16 * MIB);
        let cached = memory.track(12 * MIB, true);
        let piece = cached.attach(vec![1, 2, 3]).slice(1..);
        assert_eq!((memory.in_flight(), memory.file_bytes()), (0, 12 * MIB));
        drop(cached);
        assert_eq!((memory.in_flight(), memory.evicted()), (12 * MIB, 12 * MIB));
        assert!(memory.can_reserve(4 * MIB) && !memory.can_reserve(4 * MIB + 1));
        drop(piece);
        assert_eq!((memory.in_flight(), memory.evicted(), memory.file_bytes()), (0, 0, 0));
    }

    #[test]
    fn cached_bodies_that_are_still_being_sent_hold_back_large_ones() {
        let memory = MemoryTracker::new(0);
        memory.set_limits(16 * MIB, 0, 20 * MIB);
        let mut first = reserve(&memory, 12 * MIB).unwrap();
        first.transfer_to_cache();
        assert_eq!(memory.in_flight(), 0);
        assert!(memory.can_reserve(8 * MIB) && !memory.can_reserve(8 * MIB + 1));
        drop(first);
        assert!(memory.can_reserve(16 * MIB));
    }

    #[test]
    fn large_bodies_leave_a_share_to_each_smaller_class() {
        let memory = MemoryTracker::new(16 * MIB);
        let large = reserve(&memory, 16 * MIB).unwrap();
        assert!(reserve(&memory, MIB).is_none());
        let medium = [reserve(&memory, MIB - 1).unwrap(), reserve(&memory, MIB - 1).unwrap()];
        assert!(reserve(&memory, MIN_TRACKED).is_none());
        let mut growing = reserve(&memory, MIN_TRACKED - 1).unwrap();
        assert!(!growing.grow_to(MIN_TRACKED), "it would join a class without room");
        assert_eq!(memory.in_flight(), 18 * MIB + MIN_TRACKED - 3);
        drop((large, medium, growing));
        assert_eq!(memory.in_flight(), 0);
    }
}
