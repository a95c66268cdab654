//! Least recently used.

use crate::policies::cache::Cache;
use crate::policies::queues::Queues;

pub(super) struct Lru<'a> {
    sizes: &'a [u64],
    capacity: u64,
    used: u64,
    cached: Vec<bool>,
    order: Queues,
}

impl<'a> Lru<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64]) -> Self {
        let cached = vec![false; sizes.len()];
        let order = Queues::new(sizes.len(), 1);
        Self { sizes, capacity, used: 0, cached, order }
    }
}

impl Cache for Lru<'_> {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        let size = self.sizes[object as usize];
        if self.cached[index] {
            self.order.remove(object);
            self.order.push(0, object);
            return true;
        }
        if size > self.capacity {
            return false;
        }
        while self.used + size > self.capacity {
            let Some(oldest) = self.order.oldest(0) else { break };
            self.order.remove(oldest);
            self.cached[oldest as usize] = false;
            self.used -= self.sizes[oldest as usize];
        }
        self.order.push(0, object);
        self.cached[index] = true;
        self.used += size;
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.cached[object as usize]
    }
}
