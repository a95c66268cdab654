//! Log and state machine, checked by openraft's test suite and with crashes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures_util::stream;
use meridian_config::control::Journal;
use meridian_control_node::sys;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::{RaftLogReader, RaftSnapshotBuilder, StorageError};
use tempfile::TempDir;

use super::log::RaftLog;
use super::snapshot::SnapshotFile;
use super::state::StateMachine;
use super::types::{Replica, TypeConfig};
use crate::command::{Batch, Command};
use crate::disk::faulty::{FaultState, FaultyDisk};
use crate::disk::space::DiskSpace;
use crate::disk::{Disk, FsDisk, MemoryDisk};
use crate::edge_observer::Unwatched;
use crate::error::StoreError;
use crate::machine::Machine;
use crate::machine::engine::Engine;
use crate::machine::tests::BOUNDS;

type Entry = openraft::alias::EntryOf<TypeConfig>;
type LogId = openraft::alias::LogIdOf<TypeConfig>;
type Vote = openraft::alias::VoteOf<TypeConfig>;

impl Default for Replica {
    fn default() -> Self {
        Self { name: "nobody".parse().unwrap() }
    }
}

pub(super) fn log_on(disk: &dyn Disk) -> Option<(RaftLog, JoinHandle<()>)> {
    let (log, writer) = RaftLog::open(disk, 7).ok()?;
    Some((log, std::thread::spawn(move || writer.run())))
}

pub(super) fn state_in(folder: &Path) -> StateMachine {
    let disk = FsDisk::new(folder.to_owned(), &Journal::default());
    let machine = Machine::open(&disk, Engine::Raft, Arc::new(Unwatched)).unwrap();
    let (log, _writer) = RaftLog::open(&MemoryDisk::default(), 7).unwrap();
    let snapshots = folder.join("snapshots");
    StateMachine::open(Arc::new(machine), log.reader(), DiskSpace::new(&disk), &snapshots).unwrap()
}

struct Stores;

impl StoreBuilder<TypeConfig, RaftLog, StateMachine, TempDir> for Stores {
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<TypeConfig>> {
        let folder = tempfile::tempdir().unwrap();
        let (log, _writer) =
            log_on(&FsDisk::new(folder.path().to_owned(), &Journal::default())).unwrap();
        let state = state_in(folder.path());
        Ok((folder, log, state))
    }
}

#[tokio::test]
async fn passes_the_test_suite_of_openraft() {
    Suite::test_all(Stores).await.unwrap();
}

pub(super) fn id(term: u64, index: u64) -> LogId {
    let leader = openraft::impls::leader_id_adv::LeaderId { term, node_id: 1 };
    LogId { leader_id: leader, index }
}

pub(super) fn entry(term: u64, index: u64) -> Entry {
    let orders = vec![Command::Begin { life: index, cluster: [1; 16] }];
    let batch = Batch { at_ms: index, date_ms: None, bounds: BOUNDS, orders, agreed: 0 };
    Entry::new(id(term, index), openraft::EntryPayload::Normal(batch))
}

#[tokio::test]
async fn a_log_keeps_its_member() {
    let disk = FaultyDisk::default();
    let (log, writer) = log_on(&disk).unwrap();
    drop(log);
    writer.join().unwrap();
    let (log, _writer) = RaftLog::open(&disk, 8).unwrap();
    assert_eq!(log.node(), 7);
}

pub(super) async fn append(log: &mut RaftLog, entries: Vec<Entry>) {
    let (flushed, done) = TypeConfig::oneshot();
    log.append(entries, IOFlushed::signal(flushed)).await.unwrap();
    done.await.unwrap().unwrap();
}

#[tokio::test]
async fn recovers_the_committed_index_up_to_the_last_write() {
    let disk = FaultyDisk::default();
    let rows = [
        // Committed before the next write; found after reopening.
        (None, None),
        (Some(id(1, 1)), Some(id(1, 1))),
        (Some(id(1, 9)), Some(id(1, 4))), // never beyond the last entry
    ];
    for (next, (agreed, found)) in (2..).zip(rows) {
        let (mut log, writer) = log_on(&disk).unwrap();
        if next == 2 {
            append(&mut log, vec![entry(1, 1)]).await;
        }
        log.save_committed(agreed).await.unwrap();
        append(&mut log, vec![entry(1, next)]).await;
        drop(log);
        writer.join().unwrap();
        let (mut log, writer) = log_on(&disk).unwrap();
        assert_eq!(log.read_committed().await.unwrap(), found, "{agreed:?}");
        drop(log);
        writer.join().unwrap();
    }
}

/// Acknowledged votes and entries.
#[derive(Debug, Default)]
struct Acknowledged {
    vote: Option<Vote>,
    entries: BTreeMap<u64, u64>,
}

/// Writes votes and entries until the end of the script or a disk failure, which returns `true`.
async fn script(log: &mut RaftLog, reported: &mut Acknowledged) -> bool {
    for round in 1..=6_u64 {
        let vote = Vote::new(round, 1);
        if log.save_vote(&vote).await.is_err() {
            return true;
        }
        reported.vote = Some(vote);
        let first = reported.entries.keys().last().map_or(1, |last| last + 1);
        let entries: Vec<Entry> = (first..first + 3).map(|index| entry(round, index)).collect();
        let (flushed, done) = TypeConfig::oneshot();
        if log.append(entries, IOFlushed::signal(flushed)).await.is_err()
            || !matches!(done.await, Ok(Ok(())))
        {
            return true;
        }
        reported.entries.extend((first..first + 3).map(|index| (index, round)));
        if round % 3 == 0 {
            // The last entry may be missing until it is acknowledged.
            let (last, _) = reported.entries.pop_last().unwrap();
            let keep = id(round, last - 1);
            if log.truncate_after(Some(keep)).await.is_err() {
                return true;
            }
        }
    }
    false
}

/// Acknowledged data that was lost.
async fn lost(disk: &FaultyDisk, reported: &Acknowledged) -> Option<String> {
    let (mut log, _writer) = match RaftLog::open(disk, 7) {
        Ok(opened) => opened,
        // An unfinished file is still empty.
        Err(error) => return reported.vote.map(|_| format!("the file: {error}")),
    };
    let vote = log.read_vote().await.unwrap();
    if vote < reported.vote {
        return Some(format!("the vote: {vote:?} instead of {:?}", reported.vote));
    }
    let entries = log.try_get_log_entries(0..).await.unwrap();
    let there: BTreeMap<u64, u64> =
        entries.iter().map(|entry| (entry.index(), entry.log_id.leader_id.term)).collect();
    let gone = reported.entries.iter().find(|(index, term)| there.get(index) != Some(term));
    gone.map(|gone| format!("entry {gone:?} of {there:?}"))
}

/// Runs the script with a crash at each sync in turn, and returns all losses.
async fn crashes(ignores_syncs: bool) -> Vec<String> {
    let mut losses = Vec::new();
    for syncs in 0..u32::MAX {
        let disk = FaultyDisk::with(FaultState {
            syncs_left: Some(syncs.into()),
            ignores_syncs,
            ..FaultState::default()
        });
        let (mut reported, mut broke) = (Acknowledged::default(), true);
        if let Some((mut log, writer)) = log_on(&disk) {
            broke = script(&mut log, &mut reported).await;
            drop(log);
            writer.join().unwrap();
        }
        for luck in [0, u64::MAX, 0xA5A5_5A5A_F00F_1234_u64.rotate_left(syncs)] {
            losses.extend(lost(&disk.after_crash(luck), &reported).await);
        }
        if !broke {
            assert!(syncs > 15, "{syncs} syncs: what has been tried?");
            break;
        }
    }
    losses
}

#[tokio::test]
async fn crashes_never_lose_acknowledged_data() {
    assert_eq!(crashes(false).await, [""; 0]);
}

#[tokio::test]
async fn detects_disks_that_do_not_sync() {
    let losses = crashes(true).await;
    assert!(losses.iter().any(|loss| loss.starts_with("the file")), "{losses:?}");
}

pub(super) async fn apply(state: &mut StateMachine, entries: Vec<Entry>) {
    state.apply(stream::iter(entries.into_iter().map(|entry| Ok((entry, None))))).await.unwrap();
}

#[tokio::test]
async fn snapshots_are_installed_completely() {
    let (here, there) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut one = state_in(here.path());
    apply(&mut one, (1..=5).map(|index| entry(1, index)).collect()).await;
    let built = one.build_snapshot().await.unwrap();
    assert_eq!(built.meta.last_log_id, Some(id(1, 5)));
    let mut other = state_in(there.path());
    apply(&mut other, vec![entry(1, 1)]).await;
    // As received over the network, optionally with one damaged byte.
    let received = |spoil: bool| {
        let file = SnapshotFile::create(&there.path().join("snapshots"), "received").unwrap();
        let mut at = 0;
        while let Some(piece) =
            Some(built.snapshot.read(at, 100).unwrap()).filter(|p| !p.is_empty())
        {
            file.write(at, &piece).unwrap();
            at += piece.len() as u64;
        }
        if spoil {
            file.write(at / 2, &[built.snapshot.read(at / 2, 1).unwrap()[0] ^ 1]).unwrap();
        }
        file
    };
    assert!(other.install_snapshot(&built.meta, received(true)).await.is_err());
    assert_eq!(other.applied_state().await.unwrap().0, Some(id(1, 1)));
    other.install_snapshot(&built.meta, received(false)).await.unwrap();
    assert_eq!(other.applied_state().await.unwrap(), one.applied_state().await.unwrap());
    let again = other.build_snapshot().await.unwrap();
    let bytes = |folder: &Path| std::fs::read(folder.join("snapshots/snapshot")).unwrap();
    assert!(bytes(here.path()) == bytes(there.path()));
    drop((other, again));
    let mut other = state_in(there.path());
    assert_eq!(other.applied_state().await.unwrap(), one.applied_state().await.unwrap());
    let kept = other.get_current_snapshot().await.unwrap().unwrap();
    assert_eq!(kept.meta, built.meta);
}

#[tokio::test]
async fn keeps_snapshots_that_it_cannot_read() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("snapshots/snapshot");
    let mut state = state_in(folder.path());
    apply(&mut state, vec![entry(1, 1)]).await;
    drop(state.build_snapshot().await.unwrap());
    drop(state);
    let whole = std::fs::read(&path).unwrap();
    let newer = [&b"MRDNSNP2"[..], &whole[8..]].concat();
    for (number, content) in [(1, &newer), (2, &b"something else".to_vec())] {
        std::fs::write(&path, content).unwrap();
        let mut state = state_in(folder.path());
        assert!(state.get_current_snapshot().await.unwrap().is_none());
        drop(state.build_snapshot().await.unwrap()); // takes the name
        let kept = folder.path().join(format!("snapshots/snapshot.unread-{number}"));
        assert_eq!(&std::fs::read(kept).unwrap(), content);
        assert_eq!(std::fs::read(&path).unwrap(), whole);
    }
}

#[tokio::test]
async fn the_log_waits_until_a_full_disk_has_room() {
    let disk = FaultyDisk::default();
    let (mut log, writer) = log_on(&disk).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    let room = DiskSpace::new(&disk);
    let mut looks = tokio::time::interval(std::time::Duration::from_millis(5));
    let mut waited = 0;
    for round in 0..4_u64 {
        disk.set_full(true, false);
        let first = round * 2_000;
        // More than the write-ahead log takes at once, so that the database meets the full disk too.
        let entries: Vec<Entry> = (first..first + 2_000).map(|index| entry(1, index)).collect();
        let (flushed, done) = TypeConfig::oneshot();
        log.append(entries, IOFlushed::signal(flushed)).await.unwrap();
        let mut done = std::pin::pin!(done);
        let early = loop {
            tokio::select! {
                ended = &mut done => break Some(ended), // old blocks were enough
                _ = looks.tick() => if room.is_write_blocked(sys::now()) { break None },
            }
        };
        disk.set_full(false, false);
        waited += u32::from(early.is_none());
        let ended = match early {
            Some(ended) => ended,
            None => done.await,
        };
        assert!(matches!(ended, Ok(Ok(()))));
    }
    assert!(waited > 0, "the disk was never full");
    drop(log);
    writer.join().unwrap();
    let (mut log, _writer) = log_on(&disk.after_crash(0)).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(1, 1)));
    assert_eq!(log.try_get_log_entries(0..).await.unwrap().len(), 8_000);
}

#[tokio::test]
async fn the_machine_repeats_what_it_lost_with_an_error() {
    let (folder, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::default());
    let (mut log, _writer) = log_on(&disk).unwrap();
    let (flushed, done) = TypeConfig::oneshot();
    let all = |range: std::ops::Range<u64>| range.map(|index| entry(1, index)).collect::<Vec<_>>();
    log.append(all(0..90), IOFlushed::signal(flushed)).await.unwrap();
    assert!(matches!(done.await, Ok(Ok(()))));
    let machine = Arc::new(Machine::open(&disk, Engine::Raft, Arc::new(Unwatched)).unwrap());
    let (room, snapshots) = (DiskSpace::new(&disk), folder.path().join("snapshots"));
    let mut state =
        StateMachine::open(Arc::clone(&machine), log.reader(), room, &snapshots).unwrap();
    apply(&mut state, all(0..10)).await;
    machine.sync().unwrap();
    apply(&mut state, all(10..80)).await;
    disk.set_full(true, false);
    assert!(machine.sync().is_err() && machine.is_broken());
    disk.set_full(false, false);
    apply(&mut state, all(80..90)).await;
    drop(state.build_snapshot().await.unwrap());

    let whole = tempfile::tempdir().unwrap();
    let mut other = state_in(whole.path());
    apply(&mut other, all(0..90)).await;
    drop(other.build_snapshot().await.unwrap());
    let bytes = |folder: &Path| std::fs::read(folder.join("snapshots/snapshot")).unwrap();
    assert!(bytes(folder.path()) == bytes(whole.path()));
}

/// The vote and the entries of the log on `disk`.
async fn content(disk: &FaultyDisk) -> Result<(Option<Vote>, Vec<Entry>), StoreError> {
    let (mut log, _writer) = RaftLog::open(disk, 7)?;
    let vote = log.read_vote().await.unwrap();
    Ok((vote, log.try_get_log_entries(0..).await.unwrap()))
}

#[tokio::test]
async fn a_damaged_log_never_goes_back_to_an_older_state() {
    let disk = FaultyDisk::default();
    let (mut log, writer) = log_on(&disk).unwrap();
    assert!(!script(&mut log, &mut Acknowledged::default()).await);
    drop(log);
    writer.join().unwrap();
    let whole = content(&disk.after_crash(0)).await.unwrap();
    let size = disk.metadata("raft.redb").unwrap().size;
    let mut refused = 0;
    for at in (0..size).step_by(331) {
        let bent = disk.after_crash(0);
        let file = bent.open_raw("raft.redb").unwrap();
        let mut byte = [0];
        file.read(at, &mut byte).unwrap();
        file.write(at, &[byte[0] ^ 8]).unwrap();
        match content(&bent).await {
            Ok(content) => assert!(content == whole, "byte {at}: {content:?}"),
            Err(StoreError::Corrupt { .. }) => refused += 1,
            Err(error) => panic!("byte {at}: {error}"),
        }
    }
    assert!(refused > 5, "{refused} of {size} bytes matter");
}

#[tokio::test]
async fn a_log_without_its_newest_entries_is_refused() {
    let disk = FaultyDisk::default();
    let (mut log, _writer) = log_on(&disk).unwrap();
    append(&mut log, vec![entry(1, 1)]).await;
    let crashed = disk.after_crash(0);
    assert!(RaftLog::open(&crashed.after_crash(0), 7).is_ok());
    crashed.remove("raft.wal").unwrap();
    let error = RaftLog::open(&crashed, 7).unwrap_err().to_string();
    assert!(error.contains("remove the folder `data`"), "{error}");
}

#[tokio::test]
async fn a_copy_is_taken_for_one_until_it_is_complete_again() {
    let disk = FaultyDisk::default();
    let (mut log, writer) = log_on(&disk).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    drop(log);
    writer.join().unwrap();
    let old = disk.duplicate();
    for (disk, is_copy) in [(&disk, false), (&old, true), (&old, true)] {
        let (log, _writer) = RaftLog::open(disk, 7).unwrap();
        assert_eq!(log.is_copy(), is_copy);
    }
    let (log, writer) = log_on(&old).unwrap();
    log.mark_recovered().await.unwrap();
    drop(log);
    writer.join().unwrap();
    let (log, _writer) = RaftLog::open(&old, 7).unwrap();
    assert!(!log.is_copy());
}
