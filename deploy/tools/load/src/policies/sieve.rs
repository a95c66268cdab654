//! SIEVE (Zhang et al., NSDI 2024): a queue without reordering. A hand moves from the oldest to the
//! newest object, skips those requested since its last pass, and evicts the others.

use crate::policies::cache::Cache;
use crate::policies::queues::Queues;

pub(super) struct Sieve<'a> {
    sizes: &'a [u64],
    capacity: u64,
    used: u64,
    order: Queues,
    state: Vec<State>,
    hand: Option<u32>,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Absent,
    Cached,
    Visited,
}

impl<'a> Sieve<'a> {
    pub(super) fn new(capacity: u64, sizes: &'a [u64]) -> Self {
        let order = Queues::new(sizes.len(), 1);
        let state = vec![State::Absent; sizes.len()];
        Self { sizes, capacity, used: 0, order, state, hand: None }
    }

    fn evict(&mut self) -> Option<()> {
        let mut victim = self.hand.or_else(|| self.order.oldest(0))?;
        while self.state[victim as usize] == State::Visited {
            self.state[victim as usize] = State::Cached;
            victim = self.order.newer(victim).or_else(|| self.order.oldest(0))?;
        }
        self.hand = self.order.newer(victim);
        self.order.remove(victim);
        self.state[victim as usize] = State::Absent;
        self.used -= self.sizes[victim as usize];
        Some(())
    }
}

impl Cache for Sieve<'_> {
    fn access(&mut self, object: u32) -> bool {
        let index = object as usize;
        let size = self.sizes[object as usize];
        if self.state[index] != State::Absent {
            self.state[index] = State::Visited;
            return true;
        }
        if size > self.capacity {
            return false;
        }
        while self.used + size > self.capacity && self.evict().is_some() {}
        self.order.push(0, object);
        self.state[index] = State::Cached;
        self.used += size;
        false
    }

    fn contains(&self, object: u32) -> bool {
        self.state[object as usize] != State::Absent
    }
}
