//! Disks that fail, are full, or do not answer: a response from there is a miss, and an origin is asked.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use meridian_edge_disk::{CacheDir, FileSystem, OsFileSystem};
use meridian_edge_http::clock::SystemClock;
use meridian_edge_semantics::policy::Policy;
use parking_lot::Condvar;

use super::*;
use crate::disk::record::tests::stored;
use crate::store::body::StoredBody;

const KEY: &str = "s http  /k";
const CONFIG: &str = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\n\
                      admin = '127.0.0.1:2'\n[peers]\no = 'o:1'\n[[origin]]\nname = 'o'\n\
                      [[site]]\nname = 's'\nhosts = ['s.example']\norigins = ['o']\n\
                      [disk]\nkeep_free = '0B'\n";
/// Far longer than anything here takes.
const LONG: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Reads,
    Full,
    Hangs,
}

#[derive(Debug)]
struct Faulty {
    fault: Mutex<Fault>,
    changed: Condvar,
}

impl Faulty {
    fn set(&self, fault: Fault) {
        *self.fault.lock() = fault;
        self.changed.notify_all();
    }
}

impl FileSystem for Faulty {
    fn read_at(&self, file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
        let mut guard = self.fault.lock();
        self.changed.wait_while(&mut guard, |fault| *fault == Fault::Hangs);
        let fault = *guard;
        drop(guard);
        if fault == Fault::Reads {
            return Err(io::Error::other("a bad sector"));
        }
        OsFileSystem.read_at(file, into, at)
    }

    /// All reads have to ask the disk.
    fn read_nowait(&self, _: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
        Err(ErrorKind::WouldBlock.into())
    }

    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        if *self.fault.lock() == Fault::Full {
            return Err(ErrorKind::StorageFull.into());
        }
        OsFileSystem.write_at(file, bytes, at)
    }
}

fn start(dir: &Path) -> (Arc<Faulty>, Arc<Disk>) {
    let config: EdgeConfig = toml::from_str(&format!("{CONFIG}folder = {dir:?}\n")).unwrap();
    let place = DirManager::from_config(&config).unwrap();
    let files = Arc::new(Faulty { fault: Mutex::new(Fault::None), changed: Condvar::new() });
    let faulty: Arc<dyn FileSystem> = Arc::<Faulty>::clone(&files);
    let dir = CacheDir::open_with(&place.options(), "e", place.boot_id, faulty).unwrap();
    let clock: SharedClock = Arc::new(SystemClock);
    let epochs = Epochs::new(EpochLimits { selectors: 100, shards: 1 }, 1);
    let taken = AcquiredDir { dir, modified_at: None, handover: None };
    (files, Disk::new(place, Some(&taken), true, &clock, &epochs, Weak::new()))
}

/// Writes a response with a large body, and waits for that.
fn write(disk: &Disk) {
    let body = StoredBody::One(Bytes::from(vec![b'x'; 100_000]));
    let offer =
        disk.build_pending_write(KEY, &[stored(&disk.epochs, body, disk.clock.now())]).unwrap();
    let write = disk.prepare_write(KEY, &offer).unwrap();
    assert_eq!(write(), WriteOutcome::Accepted);
    disk.content.load_full().unwrap().flush();
}

async fn read(disk: &Disk) -> Option<LoadedVariants> {
    let validity = DiskValidity::new_synced(disk.clock.mono());
    disk.read(&CacheKey::from(KEY), &Policy::cdn(), &validity).await
}

#[tokio::test]
async fn cached_bodies_do_not_make_a_full_disk_evict_more() {
    for clients_hold_files in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let (_files, disk) = start(folder.path());
        disk.resize(4 << 20);
        let (mut cached, mut files) = (Vec::new(), Vec::new());
        for _ in 0..50 {
            write(&disk);
            let Some(back) = read(&disk).await else { break };
            let StoredBody::Disk(body) = back.variants[0].body() else { panic!("it is in memory") };
            files.extend(body.file().filter(|_| clients_hold_files));
            cached.push(back);
        }
        assert_eq!(disk.totals().unwrap().bytes > 3 << 20, !clients_hold_files);
    }
}

#[tokio::test]
async fn bodies_that_cannot_be_read_are_gone_before_a_response_begins() {
    let folder = tempfile::tempdir().unwrap();
    let (files, disk) = start(folder.path());
    write(&disk);
    let back = read(&disk).await.unwrap();
    let StoredBody::Disk(body) = back.variants[0].body() else { panic!("it is in memory") };
    let all = || 0..body.len();
    assert!(body.prefetch(all(), LONG).await);
    files.set(Fault::Hangs);
    assert!(!body.prefetch(all(), Duration::from_millis(1)).await);
    files.set(Fault::Reads);
    assert!(!body.prefetch(all(), LONG).await && body.is_unavailable());
    assert!(read(&disk).await.is_none() && !disk.may_contain(KEY));
}

#[tokio::test]
async fn a_full_disk_has_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let (files, disk) = start(folder.path());
    files.set(Fault::Full);
    write(&disk);
    assert!(read(&disk).await.is_none() && !disk.may_contain(KEY));
}

#[tokio::test]
async fn what_waits_to_be_written_hides_what_it_replaces() {
    let folder = tempfile::tempdir().unwrap();
    let (_files, disk) = start(folder.path());
    write(&disk);
    assert!(read(&disk).await.is_some());
    let newer = StoredBody::One(Bytes::from_static(b"newer"));
    disk.persist(&[stored(&disk.epochs, newer, disk.clock.now())]);
    assert!(read(&disk).await.is_none());
    disk.close();
    disk.write_queue.run(|| disk.clock.mono(), |key, offer| disk.prepare_write(key, offer));
    disk.content.load_full().unwrap().flush();
    assert_eq!(read(&disk).await.unwrap().variants[0].body().len(), 5);
}

#[test]
fn a_disk_that_hangs_at_the_start_is_taken_over_later() {
    let folder = tempfile::tempdir().unwrap();
    // A pipe in place of a file: reading it waits for a writer.
    let identity = folder.path().join("identity");
    assert!(Command::new("mkfifo").arg(&identity).status().unwrap().success());
    let node = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n";
    let text = format!("{node}[disk]\nfolder = {:?}\ncapacity = '1GiB'\n", folder.path());
    let config: EdgeConfig = toml::from_str(&text).unwrap();
    let clock: SharedClock = Arc::new(SystemClock);
    let (journal, disk) = open_within(
        &config,
        EpochLimits { selectors: 1_000, shards: 2 },
        &clock,
        Duration::from_millis(20),
    );
    let disk = disk.unwrap();
    assert!(disk.is_waiting() && disk.try_acquire_dir().is_none() && !journal.is_persistent());
    fs::write(&identity, "").unwrap();
    let taken = loop {
        match disk.try_acquire_dir() {
            Some(taken) => break taken,
            None => thread::yield_now(),
        }
    };
    disk.take_over(taken, &journal);
    assert!(!disk.is_waiting() && journal.is_persistent());
}
