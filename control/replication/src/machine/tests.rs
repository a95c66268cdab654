//! The state machine on a disk: effects of batches, and what remains after reopening.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use meridian_config::control::Journal;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::Selector;
use meridian_control_wire::{EdgeState, Intent};
use proptest::prelude::{any, proptest};
use proptest::strategy::Strategy;
use proptest::{prop_oneof, test_runner::Config};
use redb::{Database, DatabaseError, Durability};

use super::Machine;
use crate::command::{
    AcceptedPurge, Batch, Command, CommandRejection, Condition, EdgeChange, EdgeRecord,
    IdempotencyKey, Outcome, PurgeRequest, RegisterChange, StateLimits,
};
use crate::disk::FsDisk;
use crate::disk::faulty::FaultyDisk;
use crate::edge_observer::{EdgeEvent, EdgeWatcher, EdgesSnapshot, Unwatched};
use crate::error::StoreError;
use crate::machine::engine::Engine;
use crate::machine::tables::{EDGES, EngineNotes, FILE_META, META};
use crate::store::{EntryChange, OperationError};

pub(crate) const BOUNDS: StateLimits = StateLimits {
    keep: 16,
    keep_size: u64::MAX,
    folded: 5,
    keys: 6,
    key_expiry_ms: 1_000,
    registers: 3,
    edges: 2,
};

/// Events as text; a restored state replaces earlier ones.
#[derive(Debug, Default)]
struct EventLog {
    restored: Mutex<EdgesSnapshot>,
    happened: Mutex<Vec<EdgeEvent>>,
}

impl EdgeWatcher for EventLog {
    fn on_restore(&self, saved: EdgesSnapshot) {
        *self.restored.lock().unwrap() = saved;
    }

    fn on_events(&self, events: Vec<EdgeEvent>, _position: u64) {
        self.happened.lock().unwrap().extend(events);
    }
}

fn open(folder: &Path) -> Result<Machine, StoreError> {
    Machine::open(
        &FsDisk::new(folder.to_owned(), &Journal::default()),
        Engine::Single,
        Arc::new(Unwatched),
    )
}

fn batch(at_ms: u64, orders: Vec<Command>) -> Batch {
    Batch { at_ms, date_ms: None, bounds: BOUNDS, orders, agreed: 0 }
}

fn apply(machine: &Machine, at_ms: u64, orders: Vec<Command>) -> Vec<Outcome> {
    let batches = vec![batch(at_ms, orders)];
    machine.apply(batches, &Vec::new(), Durability::Immediate).unwrap().remove(0)
}

fn enrol(name: &str, secret: &str) -> Command {
    let text = format!(
        r#"{{"name":"{name}","region":"fra","city":"Frankfurt","location":[50.0,8.5],
            "url":"http://127.0.0.1:1","admin":"http://127.0.0.1:2"}}"#
    );
    let registration = serde_json::from_str(&text).unwrap();
    Command::Edge(EdgeChange::Enrol { registration, secret: Fingerprint::from_secret(secret) })
}

fn intend(region: &str, intent: Intent) -> Command {
    Command::Edge(EdgeChange::Intend { region: region.parse().unwrap(), intent, ahead: false })
}

fn purge(tag: &str, key: Option<u8>) -> Command {
    let order = PurgeSpec::new(vec![Selector::Tag(tag.to_owned())], false);
    let mut fingerprint = [0; 32];
    fingerprint[..tag.len()].copy_from_slice(tag.as_bytes());
    let key = key.map(|key| IdempotencyKey { key: [key; 32], fingerprint });
    Command::Purge { request: PurgeRequest { order, by: "ci".to_owned(), key }, nonce: 7 }
}

#[test]
fn edges_survive_reopening() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("made/on/the/way");
    let machine = open(&data).unwrap();
    apply(&machine, 5, vec![enrol("a", "x"), enrol("b", "y"), intend("fra", Intent::Drained)]);
    let remove = Command::Edge(EdgeChange::Remove("a".parse().unwrap()));
    let record =
        EdgeRecord { name: "b".parse().unwrap(), state: EdgeState::Unhealthy, heard_at_ms: 3 };
    let keep = EdgeChange::Keep { states: vec![record], expired: Vec::new() };
    apply(&machine, 6, vec![remove, Command::Edge(keep)]);
    drop(machine);
    let reported = Arc::new(EventLog::default());
    let disk = FsDisk::new(data, &Journal::default());
    let _machine = Machine::open(&disk, Engine::Single, Arc::clone(&reported) as _).unwrap();
    let saved = reported.restored.lock().unwrap();
    let edge = &saved.edges[0];
    assert_eq!((saved.edges.len(), edge.registration.name.as_str()), (1, "b"));
    assert_eq!((edge.state, edge.heard_at_ms), (EdgeState::Unhealthy, 3));
    assert_eq!(saved.intents, [("fra".parse().unwrap(), Intent::Drained)]);
    assert_eq!(saved.position, 5);
}

#[test]
fn old_commands_do_not_affect_reregistered_edges() {
    let folder = tempfile::tempdir().unwrap();
    let reported = Arc::new(EventLog::default());
    let disk = FsDisk::new(folder.path().to_owned(), &Journal::default());
    let machine = Machine::open(&disk, Engine::Single, Arc::clone(&reported) as _).unwrap();
    let expire = |secret: &str| {
        let expired = vec![("a".parse().unwrap(), Fingerprint::from_secret(secret))];
        Command::Edge(EdgeChange::Keep { states: Vec::new(), expired })
    };
    let outcomes = apply(&machine, 1, vec![enrol("a", "x"), enrol("a", "y"), expire("x")]);
    let known = |known| Outcome::Enrolled { known };
    assert_eq!(outcomes, [known(false), known(true), Outcome::Kept(Vec::new())]);
    let gone = Outcome::Kept(vec!["a".parse().unwrap()]);
    assert_eq!(apply(&machine, 1, vec![expire("y")]), [gone]);
    let happened = reported.happened.lock().unwrap();
    assert!(matches!(happened[..], [_, _, EdgeEvent::Removed(_)]), "{happened:?}");
}

#[test]
fn edges_are_limited_and_intents_need_a_known_region() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    let full = Outcome::Refused(CommandRejection::EdgesFull);
    let unknown = Outcome::Refused(CommandRejection::UnknownRegion);
    let known = |known| Outcome::Enrolled { known };
    let orders = vec![intend("fra", Intent::Drained), enrol("a", "x"), enrol("b", "x")];
    assert_eq!(apply(&machine, 1, orders), [unknown.clone(), known(false), known(false)]);
    let orders = vec![enrol("c", "x"), enrol("b", "x"), intend("fra", Intent::Drained)];
    assert_eq!(apply(&machine, 1, orders), [full, known(true), Outcome::Intended]);
    // A drained region stays known without edges.
    let remove = |name: &str| Command::Edge(EdgeChange::Remove(name.parse().unwrap()));
    let orders = vec![remove("a"), remove("b"), remove("b"), intend("fra", Intent::Drained)];
    assert_eq!(apply(&machine, 1, orders)[2..], [Outcome::Removed(None), Outcome::Intended]);
    let orders = vec![intend("fra", Intent::Active), intend("fra", Intent::Active)];
    assert_eq!(apply(&machine, 1, orders), [Outcome::Intended, unknown]);
}

#[test]
fn keys_expire_by_batch_time() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    let order = |at_ms, tag| apply(&machine, at_ms, vec![purge(tag, Some(1))]).remove(0);
    let seq = |outcome| match outcome {
        Outcome::Purged(accepted) => (accepted.seq, accepted.replayed),
        other => panic!("{other:?}"),
    };
    assert_eq!(seq(order(10_000, "a")), (1, false));
    assert_eq!(seq(order(11_000, "a")), (1, true)); // at the limit
    assert_eq!(order(11_000, "b"), Outcome::Refused(CommandRejection::Mismatch));
    assert_eq!(seq(order(11_001, "b")), (2, false)); // one past the limit
    assert_eq!(seq(order(0, "b")), (2, true)); // a clock that stepped back
    drop(machine);
    let machine = open(folder.path()).unwrap();
    let outcome = apply(&machine, 0, vec![purge("b", Some(1))]).remove(0);
    assert_eq!(seq(outcome), (2, true));
}

/// Whether redb would read all of this open database after a crash now.
pub(crate) fn needs_repair(file: &Path) -> bool {
    let copy = file.with_extension("copy");
    std::fs::copy(file, &copy).unwrap();
    let mut builder = Database::builder();
    match builder.set_repair_callback(redb::RepairSession::abort).open(copy) {
        Ok(_) => false,
        Err(DatabaseError::RepairAborted) => true,
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn a_synced_file_opens_at_once_after_a_crash() {
    for (engine, has_own_log) in [(Engine::Single, false), (Engine::Raft, true)] {
        let folder = tempfile::tempdir().unwrap();
        let disk = FsDisk::new(folder.path().to_owned(), &Journal::default());
        let machine = Machine::open(&disk, engine, Arc::new(Unwatched)).unwrap();
        let needs_repair = || needs_repair(&folder.path().join("journal.redb"));
        apply(&machine, 5, vec![purge("a", None)]);
        assert_eq!((needs_repair(), machine.needs_checkpoint()), (!has_own_log, !has_own_log));
        machine.sync().unwrap();
        assert!(!needs_repair() && !machine.needs_checkpoint());
    }
}

#[test]
fn dates_recover_from_a_clock_that_was_ahead() {
    const DAY: u64 = 86_400_000;
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    let purged = |at_ms, date_ms, tag| {
        let batch = Batch { date_ms, ..batch(at_ms, vec![purge(tag, Some(1))]) };
        match machine.apply(vec![batch], &Vec::new(), Durability::Immediate).unwrap()[0][0] {
            Outcome::Purged(AcceptedPurge { replayed, .. }) => replayed,
            ref other => panic!("{other:?}"),
        }
    };
    let ahead = 900 * DAY; // so an earlier version dated a purge, and the state
    assert!(!purged(ahead, None, "a"));
    assert!(!purged(ahead + 2_000, Some(500 * DAY), "b"), "the key has expired");
    assert!(purged(ahead + 2_001, Some(500 * DAY + 1), "b"), "it is known");
    assert!(!purged(ahead + 4_000, Some(500 * DAY + 2), "c"), "it has expired again");
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let entries = runtime.block_on(machine.entries(0, 9)).unwrap();
    let dates = entries.into_iter().map(|entry| match entry.row.what {
        EntryChange::Purge(operation) => operation.at_ms / DAY,
        other => panic!("{other:?}"),
    });
    assert_eq!(dates.collect::<Vec<_>>(), [900, 500, 500]);
}

#[test]
fn the_date_of_the_last_change_survives_reopening() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    let dated = Batch { date_ms: Some(9), ..batch(5, vec![purge("a", None)]) };
    machine.apply(vec![dated], &Vec::new(), Durability::Immediate).unwrap();
    drop(machine);
    let machine = open(folder.path()).unwrap();
    assert_eq!((machine.clock_ms(), machine.date_ms()), (5, 9));
}

fn stream_of(machine: &Machine) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.write_copy(&mut bytes).unwrap();
    bytes
}

fn any_order() -> impl Strategy<Value = Command> {
    prop_oneof![
        6 => (0..4_u8, proptest::option::of(0..9_u8))
            .prop_map(|(tag, key)| purge(&format!("t{tag}"), key)),
        3 => (0..5_u8, any::<bool>()).prop_map(|(key, there)| Command::Change(RegisterChange {
            key: format!("site/k{key}"),
            value: there.then(|| key.into()),
            condition: Condition::Any,
            by: "ops".to_owned(),
        })),
        2 => (0..4_u8, 0..2_u8).prop_map(|(name, secret)| {
            enrol(&format!("e{name}"), &format!("s{secret}"))
        }),
        1 => (0..4_u8).prop_map(|name| {
            Command::Edge(EdgeChange::Remove(format!("e{name}").parse().unwrap()))
        }),
        1 => any::<bool>().prop_map(|drained| {
            intend("fra", if drained { Intent::Drained } else { Intent::Active })
        }),
        1 => (1..9_u64).prop_map(|life| Command::Begin { life, cluster: [4; 16] }),
    ]
}

proptest! {
    #![proptest_config(Config { cases: 16, ..Config::default() })]
    #[test]
    fn equal_batches_give_equal_machines(
        batches in proptest::collection::vec(
            (0..4_000_u64, proptest::collection::vec(any_order(), 0..6)), 1..25),
        cuts in proptest::collection::vec(any::<bool>(), 25),
    ) {
        let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (one, other) = (open(here.path()).unwrap(), open(there.path()).unwrap());
        let mut outcomes = Vec::new();
        for (at_ms, orders) in &batches {
            outcomes.push(apply(&one, *at_ms, orders.clone()));
        }
        let (mut run, mut gathered) = (Vec::new(), Vec::new());
        for ((at_ms, orders), cut) in batches.into_iter().zip(cuts) {
            run.push(batch(at_ms, orders));
            if cut {
                let run = std::mem::take(&mut run);
                gathered.extend(other.apply(run, &Vec::new(), Durability::None).unwrap());
            }
        }
        gathered.extend(other.apply(run, &Vec::new(), Durability::None).unwrap());
        assert_eq!(outcomes, gathered);
        assert!(stream_of(&one) == stream_of(&other));
        // The same holds for one that installed a copy.
        let third = tempfile::tempdir().unwrap();
        let third = open(third.path()).unwrap();
        third.install_copy(&stream_of(&one)[..]).unwrap();
        assert!(stream_of(&third) == stream_of(&one));
        assert_eq!(third.state(), one.state());
    }
}

#[test]
fn batches_without_changes_write_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    apply(&machine, 1, vec![purge("a", Some(1))]);
    let file = folder.path().join("journal.redb");
    let before = std::fs::read(&file).unwrap();
    apply(&machine, 2, vec![purge("a", Some(1)), purge("b", Some(1))]);
    assert_eq!(machine.state().last, 1);
    assert!(std::fs::read(&file).unwrap() == before);
    apply(&machine, 2, vec![purge("b", None)]);
    assert!(std::fs::read(&file).unwrap() != before); // a write would have been detected
}

#[test]
fn engine_notes_are_stored_with_their_rows() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    assert_eq!((machine.cluster(), machine.get_note("applied")), (None, None));
    let begin = Command::Begin { life: 3, cluster: [9; 16] };
    let notes = vec![("applied".to_owned(), b"7".to_vec())];
    machine.apply(vec![batch(1, vec![begin])], &notes, Durability::None).unwrap();
    machine.sync().unwrap();
    drop(machine);
    let machine = open(folder.path()).unwrap();
    assert_eq!((machine.cluster(), machine.state().incarnation), (Some([9; 16]), 3));
    assert_eq!(machine.get_note("applied"), Some(b"7".to_vec()));
}

#[test]
fn stores_the_versions_that_members_and_rows_need() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    let purge = |tag: &str| {
        let order = PurgeSpec::new(vec![Selector::Tag(tag.to_owned())], false);
        let request = PurgeRequest { order, by: "ci".to_owned(), key: None };
        Command::Purge { request, nonce: 1 }
    };
    let order = |order, agreed| {
        let batch = Batch { agreed, ..batch(1, vec![order]) };
        machine.apply(vec![batch], &Vec::new(), Durability::Immediate).unwrap();
        machine.versions()
    };
    assert_eq!(order(purge("sale"), 7), (7, 5));
    assert_eq!(order(purge("sale"), 6), (7, 5), "they never go back");
    drop(machine);
    assert_eq!(open(folder.path()).unwrap().versions(), (7, 5));
}

#[test]
fn refuses_a_file_that_is_open_elsewhere() {
    let folder = tempfile::tempdir().unwrap();
    let _open = open(folder.path()).unwrap();
    let error = open(folder.path()).unwrap_err();
    assert!(matches!(error, StoreError::Locked { .. }), "{error}");
}

#[test]
fn refuses_invalid_files_and_names_the_error() {
    let spoilt = |spoil: &dyn Fn(&redb::WriteTransaction)| {
        let folder = tempfile::tempdir().unwrap();
        drop(open(folder.path()).unwrap());
        let database = Database::open(folder.path().join("journal.redb")).unwrap();
        let transaction = database.begin_write().unwrap();
        spoil(&transaction);
        transaction.commit().unwrap();
        drop(database);
        open(folder.path()).unwrap_err().to_string()
    };
    let error = spoilt(&|t| drop(t.open_table(FILE_META).unwrap().insert("format", 9).unwrap()));
    assert!(error.contains("has format 9, but this version reads format 3"), "{error}");
    assert!(error.contains("newer Meridian") && !error.contains("--fresh"), "{error}");
    let error = spoilt(&|t| drop(t.open_table(META).unwrap().insert("needed", 99).unwrap()));
    assert!(error.contains("newer Meridian: its changes need version 99"), "{error}");
    let error = spoilt(&|t| drop(t.open_table(FILE_META).unwrap().insert("engine", 2).unwrap()));
    assert!(error.contains("belongs to a single replica"), "{error}");
    let error = spoilt(&|t| drop(t.open_table(EDGES).unwrap().insert("x", &b"{"[..]).unwrap()));
    assert!(error.contains("table edges, row x"), "{error}");
}

#[test]
fn refuses_files_of_the_first_format() {
    let folder = tempfile::tempdir().unwrap();
    let database = Database::create(folder.path().join("journal.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    let meta = redb::TableDefinition::<&str, u64>::new("meta");
    transaction.open_table(meta).unwrap().insert("format", 1).unwrap();
    transaction.commit().unwrap();
    drop(database);
    let error = open(folder.path()).unwrap_err().to_string();
    assert!(error.contains("has format 1, but this version reads format 3"), "{error}");
}

#[test]
fn names_a_folder_that_cannot_be_created() {
    let error = open(Path::new("/dev/null/data")).unwrap_err().to_string();
    assert!(error.contains("data = /dev/null/data"), "{error}");
}

proptest! {
    #![proptest_config(Config { cases: 24, ..Config::default() })]

    /// A disk that fills at any time refuses changes without an effect, or takes them once.
    #[test]
    fn full_disks_lose_and_repeat_nothing(
        steps in proptest::collection::vec((any::<bool>(), 0..200_000_usize), 1..30),
    ) {
        let disk = FaultyDisk::default();
        let machine = Machine::open(&disk, Engine::Single, Arc::new(Unwatched)).unwrap();
        let mut kept = Vec::new();
        for (number, (is_full, size)) in steps.iter().enumerate() {
            disk.set_full(*is_full, false);
            let tag = format!("{number}-{}", "x".repeat(*size));
            let request = PurgeRequest {
                order: PurgeSpec::new(vec![Selector::Tag(tag)], false),
                by: "ci".to_owned(),
                key: None,
            };
            match machine.commit(batch(1, vec![Command::Purge { request, nonce: 7 }])) {
                Ok(outcomes) => {
                    assert!(matches!(outcomes.as_slice(), [Outcome::Purged(_)]));
                    kept.push(number);
                }
                Err(unwritten) => assert_eq!((is_full, unwritten.to_operation_error()), (&true, OperationError::DiskFull)),
            }
            assert_eq!(machine.state().last, kept.len() as u64);
        }
        drop(machine);
        disk.set_full(false, false);
        let machine = Machine::open(&disk.after_crash(0), Engine::Single, Arc::new(Unwatched));
        assert_eq!(machine.unwrap().state().last, kept.len() as u64);
    }
}

#[test]
fn what_an_error_lost_is_repeated_until_that_succeeds() {
    let disk = FaultyDisk::default();
    let machine = Machine::open(&disk, Engine::Raft, Arc::new(Unwatched)).unwrap();
    let notes = |number: u8| vec![("applied".to_owned(), vec![number])];
    let large = || {
        let order = PurgeSpec::new(vec![Selector::Tag("a".to_owned())], false);
        let request = PurgeRequest { order, by: "x".repeat(300_000), key: None };
        vec![batch(1, vec![Command::Purge { request, nonce: 7 }])]
    };
    machine.apply(large(), &notes(1), Durability::Immediate).unwrap();
    machine.apply(large(), &notes(2), Durability::None).unwrap();
    disk.set_full(true, false);
    assert!(machine.sync().is_err() && machine.is_broken());
    disk.set_full(false, false);
    let unreadable: io::Result<(Vec<Batch>, EngineNotes)> =
        Err(io::Error::other("the log is broken"));
    assert!(machine.restore(|_, _| Ok([unreadable])).is_err());
    assert!(machine.is_broken(), "it goes on without what it has lost");
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let count_after = |seq| runtime.block_on(machine.entries(seq, 9)).map(|page| page.len());
    assert_eq!(count_after(1), Err(OperationError::Incomplete), "the log does not end here");
    let on_top = machine.apply(large(), &notes(3), Durability::Immediate);
    assert!(on_top.is_err(), "the lost batch would never be replayed");
    let repeated = machine.restore(|on_disk, last| {
        assert_eq!((on_disk, last), (&notes(1), &notes(2)));
        Ok([Ok((large(), notes(2)))])
    });
    repeated.unwrap();
    assert_eq!((count_after(1), count_after(2)), (Ok(1), Ok(0)));
    machine.sync().unwrap();
    drop(machine);
    let machine = Machine::open(&disk, Engine::Raft, Arc::new(Unwatched)).unwrap();
    assert_eq!(machine.state().last, 2);
    assert!(machine.lock_state().log_bytes > 600_000, "both are in the file");
}

#[test]
fn a_read_during_a_compaction_skips_no_entry() {
    let machine = Machine::open(&FaultyDisk::default(), Engine::Raft, Arc::new(Unwatched)).unwrap();
    let bounds = StateLimits { keep: 2, ..BOUNDS };
    let one_purge = || vec![Batch { bounds, ..batch(1, vec![purge("a", None)]) }];
    let notes = EngineNotes::new();
    for _ in 0..2 {
        machine.apply(one_purge(), &notes, Durability::None).unwrap();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let first_after = |seq| runtime.block_on(machine.entries(seq, 9)).map(|page| page[0].seq);
    assert_eq!(first_after(0), Ok(1));

    // The two halves of `apply`, with a read between them.
    let mut draft = machine.lock_state().draft();
    machine.write(&mut draft, &mut Vec::new(), one_purge(), &notes, Durability::None).unwrap();
    assert_eq!((first_after(0), first_after(1)), (Err(OperationError::Incomplete), Ok(2)));
    machine.publish(draft, &notes);
    assert_eq!(first_after(0), Err(OperationError::Compacted { low_water: 1 }));
}

#[test]
fn the_log_is_limited_by_bytes() {
    let folder = tempfile::tempdir().unwrap();
    let machine = open(folder.path()).unwrap();
    let bounds = StateLimits { keep: 1_000, keep_size: 10_000, ..BOUNDS };
    for n in 0..100 {
        let value = serde_json::Value::from("x".repeat(1_000));
        let (key, condition) = (format!("a{}", n % 2), Condition::Any);
        let change = RegisterChange { key, value: Some(value), condition, by: "ci".to_owned() };
        let batch = Batch { bounds, ..batch(1, vec![Command::Change(change)]) };
        machine.commit(batch).unwrap();
    }
    let state = machine.state();
    assert_eq!((state.last, state.low_water), (100, 91), "9 entries and their heads");
    drop(machine);
    let machine = open(folder.path()).unwrap();
    let batch = Batch { bounds, ..batch(1, vec![purge("a", None)]) };
    machine.commit(batch).unwrap();
    assert_eq!(machine.state().low_water, 91, "the bytes are known after a restart");
}
