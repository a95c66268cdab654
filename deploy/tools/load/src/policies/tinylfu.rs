//! TinyLFU (Einziger et al., 2017): a new object is admitted only if it was requested more often
//! than all objects together that it would evict.
//!
//! Requests are counted exactly, up to 15 per object, and halved periodically; real caches use an
//! approximate sketch.

use crate::policies::cache::Cache;
use crate::policies::queues::Queues;

const WINDOW: usize = 0;
const PROBATION: usize = 1;
const PROTECTED: usize = 2;

/// Segments of the cache.
#[derive(Clone, Copy)]
pub(super) struct Segments {
    /// Percentage for new objects, which are always admitted.
    window: u64,
    /// Percentage of the rest for objects that were requested again.
    protected: u64,
}

impl Segments {
    /// A single segment, as in moka.
    pub(super) const PLAIN: Self = Self { window: 0, protected: 0 };
    /// As in the paper and in Caffeine.
    pub(super) const WINDOW: Self = Self { window: 1, protected: 80 };
}

pub(super) struct TinyLfu<'a> {
    sizes: &'a [u64],
    capacity: u64,
    /// Capacity of each segment.
    limits: [u64; 3],
    used: [u64; 3],
    order: Queues,
    location: Vec<Option<u8>>,
    frequency: Vec<u8>,
    cached: u64,
    counted: u64,
}

/// Counts are halved after this many requests per cached object, as in the paper.
const SAMPLE_FACTOR: u64 = 10;

impl<'a> TinyLfu<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64], segments: Segments) -> Self {
        let window = (capacity * segments.window).div_ceil(100);
        let main = capacity - window;
        Self {
            sizes,
            capacity,
            limits: [window, main, main * segments.protected / 100],
            used: [0; 3],
            order: Queues::new(sizes.len(), 3),
            location: vec![None; sizes.len()],
            frequency: vec![0; sizes.len()],
            cached: 0,
            counted: 0,
        }
    }

    fn enqueue(&mut self, segment: usize, object: u32) {
        self.order.push(segment, object);
        self.used[segment] += self.sizes[object as usize];
        self.location[object as usize] = u8::try_from(segment).ok();
        self.cached += 1;
    }

    fn dequeue(&mut self, object: u32) {
        let Some(segment) = self.location[object as usize].take() else { return };
        self.order.remove(object);
        self.used[usize::from(segment)] -= self.sizes[object as usize];
        self.cached -= 1;
    }

    fn record_use(&mut self, object: u32) {
        let frequency = &mut self.frequency[object as usize];
        *frequency = (*frequency + 1).min(15);
        self.counted += 1;
        if self.counted >= SAMPLE_FACTOR * self.cached.max(10) {
            self.frequency.iter_mut().for_each(|frequency| *frequency /= 2);
            self.counted = 0;
        }
    }

    /// Handles a hit: moves the object to the newest end of the window if it is there, otherwise of
    /// the protected segment. This may demote others to probation.
    fn promote(&mut self, object: u32) {
        let segment = if self.location[object as usize] == Some(0) { WINDOW } else { PROTECTED };
        self.dequeue(object);
        self.enqueue(segment, object);
        while self.used[PROTECTED] > self.limits[PROTECTED] {
            let Some(oldest) = self.order.oldest(PROTECTED) else { break };
            self.dequeue(oldest);
            self.enqueue(PROBATION, oldest);
        }
    }

    /// Admits a candidate if the objects that it would evict were requested less often.
    fn admit(&mut self, candidate: u32) {
        let size = self.sizes[candidate as usize];
        if size > self.limits[PROBATION] {
            return;
        }
        let main_used = self.used[PROBATION] + self.used[PROTECTED];
        let needed = (main_used + size).saturating_sub(self.limits[PROBATION]);
        let mut freed = 0;
        let mut frequency = 0;
        let mut victims = 0;
        let mut segment = PROBATION;
        let mut next = self.order.oldest(segment);
        while freed < needed {
            let Some(victim) = next else {
                if segment == PROTECTED {
                    break;
                }
                segment = PROTECTED;
                next = self.order.oldest(segment);
                continue;
            };
            frequency += u32::from(self.frequency[victim as usize]);
            if u32::from(self.frequency[candidate as usize]) <= frequency {
                return;
            }
            freed += self.sizes[victim as usize];
            victims += 1;
            next = self.order.newer(victim);
        }
        for _ in 0..victims {
            let oldest = self.order.oldest(PROBATION).or_else(|| self.order.oldest(PROTECTED));
            oldest.into_iter().for_each(|victim| self.dequeue(victim));
        }
        self.enqueue(PROBATION, candidate);
    }
}

impl Cache for TinyLfu<'_> {
    fn access(&mut self, object: u32) -> bool {
        self.record_use(object);
        if self.location[object as usize].is_some() {
            self.promote(object);
            return true;
        }
        if self.sizes[object as usize] > self.capacity {
            return false;
        }
        self.enqueue(WINDOW, object);
        while self.used[WINDOW] > self.limits[WINDOW] {
            let Some(candidate) = self.order.oldest(WINDOW) else { break };
            self.dequeue(candidate);
            self.admit(candidate);
        }
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.location[object as usize].is_some()
    }
}
