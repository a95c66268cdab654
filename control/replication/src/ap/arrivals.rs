//! The local arrival order of operations, and the version vector at each position. Pure.
//!
//! Every replica has its own order. Another replica's vector corresponds to a position here: the
//! last one up to which it has every operation. A replica that receives everything after it, in
//! this order, gets each operation after those that it depends on.
//!
//! # Invariants
//! - Operations of one replica arrive in order, without gaps.
//! - The version vector only grows from position to position.

use std::collections::VecDeque;

use crate::ap::vector::{Dot, Vector};

/// Positions between two checkpoints of the version vector.
const STRIDE: u64 = 512;

/// A compact version vector: the operation count of each replica, indexed like
/// `Arrivals::replicas`.
type Counts = Vec<u64>;

#[derive(Debug, Clone, Default)]
pub(crate) struct Arrivals {
    /// Replica IDs, in the order of their first operation here.
    replicas: Vec<String>,
    /// The last dropped position. `base` is the version vector there.
    low: u64,
    base: Counts,
    /// The replica of each operation after `low`.
    order: VecDeque<u16>,
    /// The version vector at each multiple of [`STRIDE`].
    checkpoints: VecDeque<(u64, Counts)>,
    /// The current version vector.
    head: Counts,
}

fn get_count(counts: &[u64], replica: u16) -> u64 {
    counts.get(usize::from(replica)).copied().unwrap_or_default()
}

fn increment(counts: &mut Counts, replica: u16) {
    let at = usize::from(replica);
    if counts.len() <= at {
        counts.resize(at + 1, 0);
    }
    if let Some(count) = counts.get_mut(at) {
        *count = count.saturating_add(1);
    }
}

impl Arrivals {
    /// An empty order that starts after position `low`, with the version vector `base`.
    pub(crate) fn new(low: u64, replicas: Vec<String>, base: &Vector) -> Self {
        let base: Counts = replicas.iter().map(|replica| base.get(replica)).collect();
        Self { replicas, low, head: base.clone(), base, ..Self::default() }
    }

    /// The last position.
    pub(crate) fn last(&self) -> u64 {
        self.low.saturating_add(u64::try_from(self.order.len()).unwrap_or(u64::MAX))
    }

    /// Adds the replica `id` with the index `index`.
    pub(crate) fn add_replica(&mut self, index: u16, id: &str) {
        if usize::from(index) == self.replicas.len() {
            self.replicas.push(id.to_owned());
        }
    }

    /// Adds the next operation of a replica.
    pub(crate) fn push(&mut self, replica: u16) {
        self.order.push_back(replica);
        increment(&mut self.head, replica);
        if self.last().is_multiple_of(STRIDE) {
            self.checkpoints.push_back((self.last(), self.head.clone()));
        }
    }

    /// Drops the positions up to `low`.
    pub(crate) fn truncate_front(&mut self, low: u64) {
        while self.low < low {
            let Some(replica) = self.order.pop_front() else { break };
            increment(&mut self.base, replica);
            self.low = self.low.saturating_add(1);
        }
        while self.checkpoints.front().is_some_and(|(position, _)| *position <= self.low) {
            self.checkpoints.pop_front();
        }
    }

    fn to_vector(&self, counts: &[u64]) -> Vector {
        let vector = self.replicas.iter().zip(counts).filter(|(_, count)| **count > 0);
        Vector(vector.map(|(replica, count)| (replica.clone(), *count)).collect())
    }

    /// The current version vector.
    pub(crate) fn head(&self) -> Vector {
        self.to_vector(&self.head)
    }

    /// The version vector at a position; for a dropped position, the oldest stored vector.
    pub(crate) fn vector_at(&self, position: u64) -> Vector {
        if position >= self.last() {
            return self.head();
        }
        let (from, mut counts) = self.find_checkpoint(|checkpoint, _| checkpoint <= position);
        let skipped = usize::try_from(from - self.low).unwrap_or(usize::MAX);
        let left = usize::try_from(position.saturating_sub(from)).unwrap_or_default();
        for replica in self.order.iter().skip(skipped).take(left) {
            increment(&mut counts, *replica);
        }
        self.to_vector(&counts)
    }

    /// The last checkpoint that satisfies the predicate.
    fn find_checkpoint(&self, predicate: impl Fn(u64, &[u64]) -> bool) -> (u64, Counts) {
        let checkpoints =
            self.checkpoints.partition_point(|(position, counts)| predicate(*position, counts));
        let checkpoint = checkpoints.checked_sub(1).and_then(|last| self.checkpoints.get(last));
        checkpoint.cloned().unwrap_or_else(|| (self.low, self.base.clone()))
    }

    /// The last position that satisfies the predicate, which must be monotonic. `None` if it is
    /// false at the first stored position.
    fn last_where(&self, predicate: impl Fn(&[u64]) -> bool) -> Option<u64> {
        if predicate(&self.head) {
            return Some(self.last());
        }
        if !predicate(&self.base) {
            return None;
        }
        let (mut position, mut counts) = self.find_checkpoint(|_, counts| predicate(counts));
        let skipped = usize::try_from(position - self.low).unwrap_or(usize::MAX);
        for replica in self.order.iter().skip(skipped) {
            increment(&mut counts, *replica);
            if !predicate(&counts) {
                break;
            }
            position += 1;
        }
        Some(position)
    }

    /// The last position up to which `vector` includes every operation. `None` if `vector` lacks an
    /// operation before the first stored position.
    pub(crate) fn position_for(&self, vector: &Vector) -> Option<u64> {
        let vector: Counts = self.replicas.iter().map(|replica| vector.get(replica)).collect();
        self.last_where(|counts| counts.iter().zip(&vector).all(|(count, vector)| count <= vector))
    }

    /// The position of `dot`, if it is stored.
    pub(crate) fn position_of(&self, dot: &Dot) -> Option<u64> {
        let index = self.replicas.iter().position(|replica| *replica == dot.at)?;
        let index = u16::try_from(index).ok()?;
        if get_count(&self.head, index) < dot.n {
            return None;
        }
        self.last_where(|counts| get_count(counts, index) < dot.n).map(|before| before + 1)
    }

    /// Whether the vector names any replica that is known here.
    pub(crate) fn has_any_replica(&self, vector: &Vector) -> bool {
        self.replicas.iter().any(|replica| vector.get(replica) > 0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::Arrivals;
    use crate::ap::vector::{Dot, Vector};

    fn ids() -> Vec<String> {
        ["a", "b", "c"].map(str::to_owned).to_vec()
    }

    proptest! {
        /// Compared with a simple search through all vectors.
        #[test]
        fn positions_and_vectors_match(
            order in proptest::collection::vec(0..3_u16, 1..1_500),
            forgotten in 0..1_500_u64,
            asked in any::<proptest::sample::Index>(),
            lacks in (0..3_usize, 0..40_u64),
        ) {
            let mut arrivals = Arrivals::new(0, Vec::new(), &Vector::default());
            let mut vectors = vec![Vector::default()];
            for (number, id) in ids().iter().enumerate() {
                arrivals.add_replica(u16::try_from(number).unwrap(), id);
            }
            for replica in &order {
                let mut next = vectors.last().unwrap().clone();
                *next.0.entry(ids()[usize::from(*replica)].clone()).or_default() += 1;
                vectors.push(next);
                arrivals.push(*replica);
            }
            arrivals.truncate_front(forgotten);
            let low = usize::try_from(forgotten).unwrap().min(order.len());
            let place = low + asked.index(vectors.len() - low);
            let vector = arrivals.vector_at(place as u64);
            assert_eq!(vector, vectors[place]);
            assert_eq!(arrivals.position_for(&vector), Some(place as u64));
            let mut less = vector;
            if let Some(n) = less.0.get_mut(&ids()[lacks.0]) {
                *n = n.saturating_sub(lacks.1);
            }
            let last = vectors.iter().rposition(|vector| less.covers(vector)).unwrap();
            assert_eq!(arrivals.position_for(&less), (last >= low).then_some(last as u64));
            if place > low {
                let at = ids()[usize::from(order[place - 1])].clone();
                let dot = Dot { n: vectors[place].get(&at), at };
                assert_eq!(arrivals.position_of(&dot), Some(place as u64));
            }
        }
    }

    #[test]
    fn unknown_operations_have_no_position() {
        let mut arrivals = Arrivals::new(7, ids(), &Vector([("a".to_owned(), 3)].into()));
        arrivals.push(1);
        let dot = |at: &str, n| Dot { at: at.to_owned(), n };
        assert_eq!(arrivals.position_of(&dot("b", 1)), Some(8));
        assert_eq!(arrivals.position_of(&dot("b", 2)), None);
        assert_eq!(arrivals.position_of(&dot("z", 1)), None);
        assert_eq!(arrivals.position_of(&dot("a", 3)), None, "before what is remembered");
        assert_eq!(arrivals.position_for(&Vector::default()), None);
        assert!(!arrivals.has_any_replica(&Vector([("z".to_owned(), 3)].into())));
    }
}
