//! Objects ordered by a rank that only grows.
//!
//! A higher rank is only recorded, and the order is corrected when the object comes up for removal.
//! So a hit costs one write.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// The score, then the time of the last request as a tie-breaker.
pub(super) type Rank = (u64, u64);

pub(super) struct RankHeap {
    heap: BinaryHeap<Reverse<(Rank, u32)>>,
    current: Vec<Rank>,
}

impl RankHeap {
    pub(super) fn new(objects: usize) -> Self {
        Self { heap: BinaryHeap::new(), current: vec![(0, 0); objects] }
    }

    pub(super) fn push(&mut self, object: u32, rank: Rank) {
        self.current[object as usize] = rank;
        self.heap.push(Reverse((rank, object)));
    }

    /// Raises the rank of an object in the heap.
    pub(super) fn raise(&mut self, object: u32, rank: Rank) {
        self.current[object as usize] = rank;
    }

    /// Removes the object with the lowest rank.
    pub(super) fn pop(&mut self) -> Option<(u32, Rank)> {
        loop {
            let mut top = self.heap.peek_mut()?;
            let Reverse((queued, object)) = *top;
            let current = self.current[object as usize];
            if queued == current {
                std::collections::binary_heap::PeekMut::pop(top);
                return Some((object, current));
            }
            *top = Reverse((current, object));
        }
    }
}
