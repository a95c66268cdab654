//! S3-FIFO (Yang et al., SOSP 2023): new objects enter a small queue. Those requested again move to
//! the main queue; the others leave a ghost entry, and enter the main queue if they return. Objects
//! larger than the small queue are never cached, as in the authors' simulator.

use crate::policies::cache::Cache;
use crate::policies::queues::Queues;

const SMALL: usize = 0;
const MAIN: usize = 1;
const GHOSTS: usize = 2;

pub(super) struct S3Fifo<'a> {
    sizes: &'a [u64],
    capacity: u64,
    /// Capacity of the small queue: a tenth.
    small: u64,
    /// Size of each queue.
    used: [u64; 3],
    order: Queues,
    location: Vec<Option<u8>>,
    /// Requests since each object entered its queue, up to 3.
    uses: Vec<u8>,
}

impl<'a> S3Fifo<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64]) -> Self {
        let objects = sizes.len();
        Self {
            sizes,
            capacity,
            small: capacity / 10,
            used: [0; 3],
            order: Queues::new(objects, 3),
            location: vec![None; objects],
            uses: vec![0; objects],
        }
    }

    fn enqueue(&mut self, queue: usize, object: u32) {
        self.order.push(queue, object);
        self.used[queue] += self.sizes[object as usize];
        self.location[object as usize] = u8::try_from(queue).ok();
    }

    fn dequeue(&mut self, queue: usize, object: u32) {
        self.order.remove(object);
        self.used[queue] -= self.sizes[object as usize];
        self.location[object as usize] = None;
    }

    /// Evicts or moves the oldest object; `false` if the queue is empty.
    fn evict_next(&mut self) -> bool {
        let from_small = self.used[SMALL] > self.small || self.used[MAIN] == 0;
        let queue = if from_small { SMALL } else { MAIN };
        let Some(oldest) = self.order.oldest(queue) else { return false };
        let uses = self.uses[oldest as usize];
        self.dequeue(queue, oldest);
        if from_small && uses > 1 {
            self.uses[oldest as usize] = 0;
            self.enqueue(MAIN, oldest);
        } else if from_small {
            self.enqueue(GHOSTS, oldest);
            self.trim_ghosts();
        } else if uses > 0 {
            self.uses[oldest as usize] = uses - 1;
            self.enqueue(MAIN, oldest);
        }
        true
    }

    /// Trims the ghost queue to the capacity of the main queue.
    fn trim_ghosts(&mut self) {
        while self.used[GHOSTS] > self.capacity - self.small {
            let Some(oldest) = self.order.oldest(GHOSTS) else { break };
            self.dequeue(GHOSTS, oldest);
        }
    }
}

impl Cache for S3Fifo<'_> {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        let location = self.location[index].map(usize::from);
        if location == Some(SMALL) || location == Some(MAIN) {
            self.uses[index] = (self.uses[index] + 1).min(3);
            return true;
        }
        if self.sizes[index] > self.small {
            return false;
        }
        if location.is_some() {
            self.dequeue(GHOSTS, object);
        }
        let cached_size = |used: &[u64; 3]| used[SMALL] + used[MAIN];
        while cached_size(&self.used) + self.sizes[index] > self.capacity && self.evict_next() {}
        self.uses[index] = 0;
        self.enqueue(if location.is_some() { MAIN } else { SMALL }, object);
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.location[object as usize].is_some_and(|location| usize::from(location) != GHOSTS)
    }
}
