//! A register that keeps all concurrent writes: dotted version vectors. Pure.
//!
//! Each write has its own dot, and lists the writes that its client had seen. It replaces exactly
//! those; others stay as siblings until a client that has seen them writes again. No clock is
//! involved.
//!
//! # Invariants
//! - Registers with the same writes are equal, whatever the order of arrival; only writes of one
//!   replica must stay in order.
//! - The siblings are the writes that no other write has replaced.
//! - The effective value of a conflict depends only on the siblings: see [`Register::fork`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ap::vector::{Dot, Vector};

/// A write.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Write {
    pub dot: Dot,
    /// `None` deletes the register. `null` is a normal value.
    #[serde(
        default,
        deserialize_with = "crate::command::present",
        skip_serializing_if = "Option::is_none"
    )]
    pub value: Option<Value>,
    /// Writes that the client had observed: the causal context.
    #[serde(default)]
    pub seen: Vector,
    /// Higher than the rank of every write to this register that the accepting replica knew.
    pub rank: u64,
    /// The last conflict-free value that all replicas had, as far as the accepting replica knew.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fork: Option<Arc<StableWrite>>,
    /// Name of the token that made the write.
    pub by: String,
    /// Milliseconds since 1970, for display.
    pub at_ms: u64,
}

/// A write without siblings that every replica had.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StableWrite {
    pub(crate) dot: Dot,
    pub(crate) rank: u64,
    #[serde(
        default,
        deserialize_with = "crate::command::present",
        skip_serializing_if = "Option::is_none"
    )]
    pub(crate) value: Option<Value>,
}

/// A multi-value register.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Register {
    /// All applied writes, and those that their clients had seen.
    seen: Vector,
    /// The concurrent writes, ordered by dot.
    siblings: Vec<Arc<Write>>,
}

impl Register {
    /// Applies a write.
    pub fn apply(&mut self, write: Arc<Write>) {
        if !self.seen.contains(&write.dot) {
            self.siblings.retain(|sibling| !write.seen.contains(&sibling.dot));
            let at = self.siblings.partition_point(|sibling| sibling.dot < write.dot);
            self.siblings.insert(at, Arc::clone(&write));
        }
        self.seen.insert(&write.dot);
        self.seen.join(&write.seen);
    }

    /// Merges the registers of two replicas. `siblings` are the writes that survive.
    pub(crate) fn merge(&self, other: &Self, mut siblings: Vec<Arc<Write>>) -> Self {
        siblings.sort_by(|one, other| one.dot.cmp(&other.dot));
        let mut seen = self.seen.clone();
        seen.join(&other.seen);
        Self { seen, siblings }
    }

    /// Writes that no client has replaced.
    pub fn siblings(&self) -> &[Arc<Write>] {
        &self.siblings
    }

    /// The causal context of a client that has read all siblings.
    pub fn seen(&self) -> &Vector {
        &self.seen
    }

    /// Whether the register exists.
    pub fn exists(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.value.is_some())
    }

    /// Whether its siblings differ.
    pub fn is_in_conflict(&self) -> bool {
        let first = self.siblings.first().map(|first| &first.value);
        self.siblings.iter().any(|sibling| Some(&sibling.value) != first)
    }

    /// The rank of the next write.
    pub(crate) fn next_rank(&self) -> u64 {
        let ranks = self.siblings.iter().map(|sibling| sibling.rank);
        ranks.max().unwrap_or_default().saturating_add(1)
    }

    /// The last value before the conflict: the newest stable write that all siblings build on.
    pub(crate) fn fork(&self) -> Option<&Arc<StableWrite>> {
        let descends_from = |sibling: &Write, stable: &StableWrite| {
            sibling.dot == stable.dot
                || sibling.seen.contains(&stable.dot)
                || sibling.fork.as_ref().is_some_and(|fork| fork.rank >= stable.rank)
        };
        let is_common =
            |stable: &&Arc<StableWrite>| self.siblings.iter().all(|one| descends_from(one, stable));
        let forks = self.siblings.iter().filter_map(|sibling| sibling.fork.as_ref());
        forks.filter(is_common).max_by_key(|stable| (stable.rank, &stable.dot))
    }

    /// The fork point for the next write. `is_replicated` returns whether all replicas have an
    /// operation.
    pub(crate) fn next_fork(
        &self,
        is_replicated: impl Fn(&Dot) -> bool,
    ) -> Option<Arc<StableWrite>> {
        match self.siblings.as_slice() {
            [only] if is_replicated(&only.dot) => {
                let dot = only.dot.clone();
                let value = only.value.clone();
                Some(Arc::new(StableWrite { dot, rank: only.rank, value }))
            }
            _ => self.fork().cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, VecDeque};
    use std::sync::Arc;

    use proptest::prelude::{Strategy, any, proptest};
    use proptest::sample::Index;
    use serde_json::json;

    use super::{Register, Write};
    use crate::ap::vector::{Dot, Vector};

    /// Actions of clients and replicas, in true order.
    #[derive(Debug, Clone)]
    enum Step {
        /// A client that last read at one replica writes at another, or writes without reading.
        Write { at: usize, read: Option<usize> },
        /// A replica gets everything that another one has.
        Exchange { from: usize, to: usize },
    }

    const REPLICAS: [&str; 3] = ["a", "b", "c"];

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = (0..4_u8, 0..3_usize, 0..3_usize).prop_map(|(kind, at, other)| match kind {
            0 => Step::Write { at, read: None },
            1 | 2 => Step::Write { at, read: Some(other) },
            _ => Step::Exchange { from: other, to: at },
        });
        proptest::collection::vec(step, 1..40)
    }

    fn write(dot: Dot, seen: Vector) -> Arc<Write> {
        let value = Some(json!(dot.to_string()));
        Arc::new(Write { dot, value, seen, rank: 1, fork: None, by: "t".to_owned(), at_ms: 0 })
    }

    /// All writes, each with its causal past: the ground truth.
    type History = Vec<(Arc<Write>, BTreeSet<Dot>)>;

    /// Writes of `known` that are in no other write's past.
    fn maximal(known: &BTreeSet<Dot>, history: &History) -> BTreeSet<Dot> {
        let past = |dot: &&Dot| {
            let taken = history.iter().filter(|(write, _)| known.contains(&write.dot));
            taken.into_iter().any(|(_, past)| past.contains(*dot))
        };
        known.iter().filter(|dot| !past(dot)).cloned().collect()
    }

    fn played(steps: &[Step]) -> (Vec<Register>, Vec<BTreeSet<Dot>>, History) {
        let mut registers = vec![Register::default(); 3];
        let mut known: Vec<BTreeSet<Dot>> = vec![BTreeSet::new(); 3];
        let (mut history, mut accepted): (History, _) = (Vec::new(), [0; 3]);
        for step in steps {
            match step {
                Step::Write { at, read } => {
                    accepted[*at] += 1;
                    let dot = Dot { at: REPLICAS[*at].to_owned(), n: accepted[*at] };
                    let seen = read.map(|read| registers[read].seen().clone());
                    let past = read.map(|read| known[read].clone()).unwrap_or_default();
                    let write = write(dot.clone(), seen.unwrap_or_default());
                    registers[*at].apply(Arc::clone(&write));
                    known[*at].insert(dot);
                    known[*at].extend(past.iter().cloned());
                    history.push((write, past));
                }
                Step::Exchange { from, to } => {
                    let theirs = known[*from].clone();
                    for (write, _) in &history {
                        if theirs.contains(&write.dot) {
                            registers[*to].apply(Arc::clone(write));
                        }
                    }
                    known[*to].extend(theirs);
                }
            }
        }
        (registers, known, history)
    }

    fn dots(register: &Register) -> BTreeSet<Dot> {
        register.siblings().iter().map(|sibling| sibling.dot.clone()).collect()
    }

    proptest! {
        #[test]
        fn siblings_are_the_unreplaced_writes(steps in steps()) {
            let (registers, known, history) = played(&steps);
            for (register, known) in registers.iter().zip(&known) {
                assert_eq!(dots(register), maximal(known, &history));
            }
        }

        #[test]
        fn order_of_arrival_does_not_matter(
            steps in steps(),
            turns in proptest::collection::vec(any::<Index>(), 40),
        ) {
            let (_, _, history) = played(&steps);
            let (mut plain, mut mixed) = (Register::default(), Register::default());
            history.iter().for_each(|(write, _)| plain.apply(Arc::clone(write)));
            let of = |at: &str| history.iter().filter(|(write, _)| write.dot.at == at).collect();
            let mut queues: Vec<VecDeque<_>> = REPLICAS.map(of).into();
            for turn in turns {
                queues.retain(|queue| !queue.is_empty());
                if queues.is_empty() {
                    break;
                }
                let queue = turn.index(queues.len());
                let (write, _) = queues[queue].pop_front().unwrap();
                mixed.apply(Arc::clone(write));
            }
            assert_eq!(mixed, plain);
        }
    }

    /// Negative control: a merge that uses one dot for equal clocks loses one of two concurrent
    /// writes.
    #[test]
    fn detects_writes_that_share_a_dot() {
        let dot = || Dot { at: "a".to_owned(), n: 1 };
        let (first, mut second) =
            (write(dot(), Vector::default()), write(dot(), Vector::default()));
        Arc::make_mut(&mut second).value = Some(json!("another"));
        let mut register = Register::default();
        register.apply(first);
        register.apply(second);
        assert_eq!(register.siblings().len(), 1, "two clients wrote, one value is left");
    }

    #[test]
    fn the_value_before_the_conflict_stays_effective() {
        let dot = |at: &str, n| Dot { at: at.to_owned(), n };
        let mut register = Register::default();
        let put = |register: &mut Register, at: &str, n, blind: bool, settled: bool| {
            let seen = if blind { Vector::default() } else { register.seen().clone() };
            let mut write = write(dot(at, n), seen);
            let fork = register.next_fork(|_| settled);
            let inner = Arc::make_mut(&mut write);
            (inner.rank, inner.fork) = (register.next_rank(), fork);
            register.apply(write);
        };
        put(&mut register, "a", 1, false, true);
        assert_eq!(register.fork(), None, "nothing was there before");
        let before = register.clone();
        // Both sides continue from a:1, one twice, the other without reading.
        put(&mut register, "a", 2, false, true);
        put(&mut register, "a", 3, false, false);
        let mut other = before;
        put(&mut other, "b", 1, true, true);
        for sibling in other.siblings() {
            register.apply(Arc::clone(sibling));
        }
        assert_eq!(dots(&register), [dot("a", 3), dot("b", 1)].into());
        assert_eq!(register.fork().unwrap().dot, dot("a", 1));
        assert!(register.is_in_conflict());
    }
}
