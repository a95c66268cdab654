//! Several replicas that exchange operations in any order, with crashes and lost disks, and edges
//! that follow any reachable replica.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_config::units::NodeName;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::Frame;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use proptest::prelude::{ProptestConfig, Strategy, proptest};
use serde_json::json;
use tokio::runtime::{Builder, Runtime};

use crate::ap::draft::{ChangeRejection, ChangeResult, LocalChange, WriteCondition};
use crate::ap::exchange::is_id_of;
use crate::ap::log::{Limits, Log, Work, WorkResult};
use crate::ap::peer_table::PeerTable;
use crate::ap::vector::{Vector, replica_id};
use crate::command::{AcceptedPurge, IdempotencyKey, PurgeRequest, StateLimits};
use crate::disk::faulty::FaultyDisk;
use crate::edge_observer::Unwatched;
use crate::log_retention::LogSize;
use crate::machine::build_frame;
use crate::machine::engine::Engine;
use crate::store::{CursorState, EntryChange, OperationError};

const REPLICAS: usize = 3;

fn name(at: usize) -> NodeName {
    format!("control-{at}").parse().unwrap()
}

fn limits(keep: u32) -> Limits {
    let bounds = StateLimits {
        keep,
        keep_size: u64::MAX,
        folded: 1_000,
        keys: 1_000,
        key_expiry_ms: 1_000_000,
        registers: 100,
        edges: 10,
    };
    let absent = LogSize { entries: 8, bytes: u64::MAX };
    Limits { bounds, absent, rules: Arc::default() }
}

pub(super) struct Replica {
    disk: FaultyDisk,
    pub(super) log: Log,
    reach: PeerTable,
}

impl Replica {
    fn open(at: usize, disk: FaultyDisk, life: u64, keep: u32) -> Self {
        let id = replica_id(&name(at), life);
        let own = |old: &str| is_id_of(old, &name(at));
        let log =
            Log::open(&disk, Engine::Ap, &id, own, limits(keep), Arc::new(Unwatched)).unwrap();
        let reach = PeerTable::new((0..REPLICAS).filter(|other| *other != at).map(name));
        log.set_common_vector(reach.common_vector());
        Self { disk, log, reach }
    }

    fn submit(&self, wish: LocalChange) -> ChangeResult {
        let outcomes = self.log.write(vec![Work::LocalChange(Box::new(wish))]).unwrap();
        match outcomes.into_iter().next().unwrap() {
            WorkResult::Applied(came) => came,
            WorkResult::Remote(_) => panic!("a wish is no news"),
        }
    }

    pub(super) fn purge(&self, tag: &str, key: Option<(u8, u8)>) -> Option<AcceptedPurge> {
        let order = PurgeSpec::new(vec![Selector::Tag(tag.to_owned())], false);
        let key =
            key.map(|(key, order)| IdempotencyKey { key: [key; 32], fingerprint: [order; 32] });
        match self.submit(LocalChange::Purge(PurgeRequest { order, by: "t".to_owned(), key })) {
            ChangeResult::Purged(accepted) => Some(accepted),
            ChangeResult::Rejected(ChangeRejection::Mismatch) => None,
            other => panic!("{other:?}"),
        }
    }

    fn write(&self, key: &str, value: u64, seen: bool) {
        let seen = seen.then(|| self.log.register(key)).flatten();
        let wish = LocalChange::Write {
            key: key.to_owned(),
            value: Some(json!(value)),
            seen: seen.map(|register| register.seen().clone()),
            condition: WriteCondition::Any,
            by: "t".to_owned(),
        };
        assert!(matches!(self.submit(wish), ChangeResult::Written(..)));
    }
}

/// What `tell` does about operations that have left the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Gone {
    /// The receiver gets a copy of the state.
    Copied,
    /// They are ignored: wrong.
    Forgotten,
}

/// `from` sends `to` the operations that it lacks.
fn tell(replicas: &mut [Replica], from: usize, to: usize, gone: Gone) {
    let theirs = replicas[to].log.vector();
    match replicas[from].log.read_missing(&theirs, 300).unwrap() {
        Some((lines, _)) => {
            let outcomes = replicas[to].log.write(vec![Work::Remote(lines)]).unwrap();
            assert!(matches!(outcomes.as_slice(), [WorkResult::Remote(Ok(()))]), "{outcomes:?}");
        }
        None if gone == Gone::Copied => {
            let mut copy = Vec::new();
            replicas[from].log.write_copy(&mut copy).unwrap();
            let has = replicas[from].log.vector();
            if has.covers(&theirs) {
                replicas[to].log.install_copy(&copy[..]).unwrap();
            } else if replicas[to].log.read_missing(&has, 300).unwrap().is_none() {
                replicas[to].log.merge_copy(&copy[..]).unwrap();
            }
        }
        None => {}
    }
    for (one, other) in [(from, to), (to, from)] {
        let (has, here) = (replicas[other].log.vector(), replicas[one].log.vector());
        let replica = &mut replicas[one];
        replica.reach.record_vector(&name(other), has, &here);
        replica.log.set_common_vector(replica.reach.common_vector());
    }
}

/// The purges known to an edge.
#[derive(Default)]
struct Edge {
    cursor: Option<Cursor>,
    purged: BTreeSet<String>,
    operations: BTreeSet<String>,
    /// It dropped all stored responses, which covers every earlier purge.
    dropped: bool,
}

impl Edge {
    fn purge(&mut self, selectors: &[Selector]) {
        for selector in selectors {
            if let Selector::Tag(tag) = selector {
                self.purged.insert(tag.clone());
            }
        }
    }

    /// Follows a replica until there are no new entries.
    async fn follow(&mut self, log: &Log) {
        let mut at = match &self.cursor {
            None => 0,
            Some(cursor) => match log.cursor_state(cursor) {
                CursorState::Known(seq) => seq,
                CursorState::Foreign => {
                    self.dropped = true;
                    log.state().last
                }
            },
        };
        loop {
            match log.entries(at, 3).await {
                Ok(entries) if entries.is_empty() => break,
                Ok(entries) => {
                    for entry in entries {
                        at = entry.seq;
                        if let EntryChange::Purge(operation) = entry.row.what
                            && self.operations.insert(operation.id.clone())
                        {
                            self.purge(&operation.selectors);
                        }
                    }
                }
                Err(OperationError::Compacted { .. }) => {
                    let snapshot = log.snapshot(at);
                    at = snapshot.at;
                    match snapshot.items {
                        None => self.dropped = true,
                        Some(items) => items.iter().for_each(|item| self.purge(&item.selectors)),
                    }
                }
                Err(error) => panic!("{error}"),
            }
        }
        let cursor = log.cursor(at);
        self.cursor = Some(self.cursor.as_ref().map_or(cursor.clone(), |old| old.merge(&cursor)));
    }
}

#[derive(Debug, Clone)]
enum Step {
    Purge { at: usize, key: Option<u8> },
    Write { at: usize, seen: bool },
    Tell { from: usize, to: usize },
    Crash { at: usize },
    Follow { at: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step =
        (0..14_u8, 0..REPLICAS, 1..REPLICAS, 0..4_u8).prop_map(
            |(kind, at, other, key)| match kind {
                0..4 => Step::Purge { at, key: (key > 0).then_some(key) },
                4..7 => Step::Write { at, seen: key > 0 },
                7..12 => Step::Tell { from: at, to: (at + other) % REPLICAS },
                12 => Step::Follow { at },
                _ => Step::Crash { at },
            },
        );
    proptest::collection::vec(step, 1..60)
}

fn runtime() -> Runtime {
    Builder::new_current_thread().build().unwrap()
}

pub(super) fn opened(keep: u32) -> Vec<Replica> {
    let life = |at| 7 + 10 * at as u64; // each disk has its own
    let open = |at| Replica::open(at, FaultyDisk::default(), life(at), keep);
    (0..REPLICAS).map(open).collect()
}

/// Exchanges until all replicas are equal.
fn heal(replicas: &mut [Replica], gone: Gone) {
    for _ in 0..200 {
        for from in 0..REPLICAS {
            for to in (0..REPLICAS).filter(|to| *to != from) {
                tell(replicas, from, to, gone);
            }
        }
        let first = replicas[0].log.vector();
        if replicas.iter().all(|replica| replica.log.vector() == first) {
            return;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Checks every acknowledged operation, at each replica and at an edge that followed any of
    /// them.
    #[test]
    fn replicas_converge_without_losing_operations(
        steps in steps(),
        keep in proptest::sample::select(vec![4_u32, 1_000]),
    ) {
        let (mut replicas, mut edge, runtime) = (opened(keep), Edge::default(), runtime());
        let mut accepted = BTreeSet::new();
        for (moment, step) in steps.into_iter().enumerate() {
            match step {
                Step::Purge { at, key } => {
                    let tag = key.map_or(format!("plain-{moment}"), |key| format!("key-{key}"));
                    if replicas[at].purge(&tag, key.map(|key| (key, 0))).is_some() {
                        accepted.insert(tag);
                    }
                }
                Step::Write { at, seen } => replicas[at].write("a", moment as u64, seen),
                Step::Tell { from, to } => tell(&mut replicas, from, to, Gone::Copied),
                Step::Crash { at } => {
                    let disk = replicas[at].disk.after_crash(0);
                    replicas[at] = Replica::open(at, disk, 8, keep);
                }
                Step::Follow { at } => runtime.block_on(edge.follow(&replicas[at].log)),
            }
        }
        heal(&mut replicas, Gone::Copied);
        let register = replicas[0].log.register("a");
        for replica in &replicas {
            let sorted = |log: &Log| BTreeSet::from_iter(log.chains());
            assert_eq!(sorted(&replica.log), sorted(&replicas[0].log));
            assert_eq!(replica.log.register("a"), register);
            let mut other = Edge::default();
            runtime.block_on(other.follow(&replica.log));
            assert!(other.dropped || other.purged == accepted, "{:?}", other.purged);
        }
        runtime.block_on(edge.follow(&replicas[1].log));
        assert!(edge.dropped || edge.purged == accepted, "{:?}", edge.purged);
    }
}

#[test]
fn reused_keys_are_executed_once_or_reported() {
    let mut replicas = opened(1_000);
    let (same, again) =
        (replicas[0].purge("x", Some((1, 1))), replicas[1].purge("x", Some((1, 1))));
    assert_eq!(same.as_ref().map(|one| &one.id), again.as_ref().map(|one| &one.id));
    assert!(replicas[0].purge("x", Some((1, 1))).is_some_and(|repeated| repeated.replayed));
    assert_eq!(replicas[0].purge("y", Some((1, 2))), None, "the first one is known here");
    replicas[2].purge("y", Some((1, 2))).unwrap();
    heal(&mut replicas, Gone::Copied);
    for replica in &replicas {
        let mut edge = Edge::default();
        runtime().block_on(edge.follow(&replica.log));
        assert_eq!(edge.operations.len(), 2, "one for each order");
        assert_eq!(edge.purged, ["x".to_owned(), "y".to_owned()].into());
        let mismatches = replica.log.mismatches();
        assert_eq!(mismatches.len(), 1, "{mismatches:?}");
    }
}

#[test]
fn a_key_that_only_one_replica_has_forgotten_reaches_all_edges() {
    let mut replicas = opened(1_000);
    let limits =
        Limits { bounds: StateLimits { keys: 1, ..limits(1_000).bounds }, ..limits(1_000) };
    let id = replica_id(&name(0), 1);
    replicas[0].log =
        Log::open(&FaultyDisk::default(), Engine::Ap, &id, |_| false, limits, Arc::new(Unwatched))
            .unwrap();
    let [first, _, again] = [1, 2, 1].map(|key| replicas[0].purge("x", Some((key, 0))).unwrap());
    assert_eq!((&again.id, again.replayed), (&first.id, false));
    heal(&mut replicas, Gone::Copied);
    for Replica { log, .. } in &replicas {
        let entry = runtime().block_on(log.entries(2, 1)).unwrap().remove(0);
        let frame = build_frame(entry, log.cursor(3));
        assert!(
            matches!(&frame, Frame::Op { operation, .. } if operation.id == first.id),
            "{frame:?}"
        );
        assert_eq!(runtime().block_on(log.purge_position(&first.id)), Ok(Some(3)));
    }
}

/// Negative control: operations that leave the log too early are lost without a copy.
#[test]
fn detects_operations_that_leave_the_log_too_early() {
    for (gone, is_there) in [(Gone::Copied, true), (Gone::Forgotten, false)] {
        let mut replicas = opened(4);
        replicas[0].purge("early", None).unwrap();
        for n in 0..40 {
            replicas[0].purge(&format!("later-{n}"), None).unwrap();
        }
        heal(&mut replicas, gone);
        let mut edge = Edge::default();
        runtime().block_on(edge.follow(&replicas[1].log));
        assert_eq!(edge.purged.contains("early"), is_there);
    }
}

#[test]
fn long_separated_replicas_keep_both_histories() {
    let mut replicas = opened(4);
    replicas[1].write("gone", 1, false);
    replicas[1].write("kept", 1, false);
    heal(&mut replicas, Gone::Copied);
    for (at, replica) in replicas.iter().enumerate() {
        for n in 0..30 {
            replica.purge(&format!("{at}-{n}"), None).unwrap();
        }
        replica.purge("x", Some((1, u8::from(at == 2)))).unwrap();
        replica.write("both", at as u64, false);
    }
    replicas[0].write("kept", 2, true);
    let seen = replicas[2].log.register("gone").map(|register| register.seen().clone());
    let (key, condition, by) = ("gone".to_owned(), WriteCondition::Any, "t".to_owned());
    replicas[2].submit(LocalChange::Write { key, value: None, seen, condition, by });

    heal(&mut replicas, Gone::Copied);
    for replica in &replicas {
        assert_eq!(replica.log.vector(), replicas[0].log.vector());
        let mut edge = Edge::default();
        runtime().block_on(edge.follow(&replica.log));
        assert_eq!(edge.purged.len(), 3 * 30 + 1);
        let siblings = |key: &str| replica.log.register(key).map_or(0, |one| one.siblings().len());
        assert_eq!((siblings("both"), siblings("kept")), (3, 1));
        assert_eq!(replica.log.register("kept"), replicas[0].log.register("kept"));
        assert!(!replica.log.register("gone").is_some_and(|register| register.exists()));
        assert_eq!(replica.log.mismatches().len(), 1);
        assert!(replica.purge("x", Some((1, 0))).is_some_and(|accepted| accepted.replayed));
    }
}

/// Negative control: a replica that lost its disk reuses its dots.
#[test]
fn detects_reused_dots() {
    for (life, is_there) in [(8, true), (7, false)] {
        let mut replicas = opened(1_000);
        replicas[0].purge("before", None).unwrap();
        heal(&mut replicas, Gone::Copied);
        replicas[0] = Replica::open(0, FaultyDisk::default(), life, 1_000);
        replicas[0].purge("after", None).unwrap();
        heal(&mut replicas, Gone::Copied);
        let mut edge = Edge::default();
        runtime().block_on(edge.follow(&replicas[1].log));
        assert!(edge.purged.contains("before"));
        assert_eq!(edge.purged.contains("after"), is_there, "life {life}");
        let chains = |replica: &Replica| BTreeSet::from_iter(replica.log.chains());
        assert_eq!(chains(&replicas[0]) == chains(&replicas[1]), is_there, "the chains tell");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn full_disks_lose_and_repeat_nothing(
        steps in proptest::collection::vec((proptest::bool::ANY, 1..150_usize), 1..20),
    ) {
        let (replicas, mut accepted) = (opened(10_000), BTreeSet::new());
        for (number, (is_full, purges)) in steps.into_iter().enumerate() {
            replicas[0].disk.set_full(is_full, false);
            let tag = |n| format!("{number}-{n}-{}", "x".repeat(900));
            let tags: Vec<String> = (0..purges).map(tag).collect();
            let purge = |tag: &String| {
                let order = PurgeSpec::new(vec![Selector::Tag(tag.clone())], false);
                let request = PurgeRequest { order, by: "t".to_owned(), key: None };
                Work::LocalChange(Box::new(LocalChange::Purge(request)))
            };
            match replicas[0].log.write(tags.iter().map(purge).collect()) {
                Ok(_) => accepted.extend(tags),
                Err(unwritten) => assert_eq!((is_full, unwritten.to_operation_error()), (true, OperationError::DiskFull)),
            }
        }
        replicas[0].disk.set_full(false, false);
        let (lines, whole) =
            replicas[0].log.read_missing(&Vector::default(), usize::MAX).unwrap().unwrap();
        assert!(whole);
        replicas[1].log.write(vec![Work::Remote(lines)]).unwrap();
        for replica in replicas.iter().take(2) {
            let mut edge = Edge::default();
            runtime().block_on(edge.follow(&replica.log));
            assert_eq!((edge.operations.len(), &edge.purged), (accepted.len(), &accepted));
        }
    }
}

#[test]
fn what_absent_replicas_lack_is_limited_by_bytes() {
    let replicas = opened(1_000);
    let absent = LogSize { entries: 1_000, bytes: 20_000 };
    let bounds = StateLimits { keep_size: 10_000, ..limits(1_000).bounds };
    let limits = Limits { bounds, absent, ..limits(1_000) };
    let disk = FaultyDisk::default();
    let (id, own) = (replica_id(&name(0), 1), |_: &str| false);
    let log = Log::open(&disk, Engine::Ap, &id, own, limits, Arc::new(Unwatched)).unwrap();
    log.set_common_vector(replicas[0].reach.common_vector()); // the others have nothing of it
    let replica = Replica { disk, log, reach: PeerTable::new([]) };
    for n in 0..100 {
        replica.purge(&format!("{n}-{}", "x".repeat(1_000)), None).unwrap();
    }
    let state = replica.log.state();
    assert!((20..30).contains(&(state.last - state.low_water)), "{state:?}");
}
