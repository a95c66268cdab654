//! Disks that fail, are full, or do not answer.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::channel;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use rustix::io::Errno;

use super::{BOOT, LONG, is_there, open, open_with, options, read, write};
use crate::file_system::{FileSystem, OsFileSystem};
use crate::store::{DiskState, DiskStore};

/// A disk with faults that a test switches on and off.
#[derive(Debug, Default)]
pub(super) struct Faulty {
    pub(super) writes: Mutex<Option<Errno>>,
    syncs: Mutex<Option<Errno>>,
    reads: Mutex<Option<Errno>>,
    /// Reads wait while it is `true`.
    hangs: Mutex<bool>,
    answers: Condvar,
    /// Free room; 0: what the system says.
    free: AtomicU64,
}

fn fail(with: &Mutex<Option<Errno>>) -> io::Result<()> {
    with.lock().unwrap().map_or(Ok(()), |errno| Err(errno.into()))
}

impl FileSystem for Faulty {
    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        fail(&self.writes)?;
        OsFileSystem.write_at(file, bytes, at)
    }

    fn sync(&self, _: &File) -> io::Result<()> {
        fail(&self.syncs)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn read_at(&self, file: &File, into: &mut [u8], at: u64) -> io::Result<usize> {
        fail(&self.reads)?;
        drop(self.answers.wait_while(self.hangs.lock().unwrap(), |hangs| *hangs).unwrap());
        OsFileSystem.read_at(file, into, at)
    }

    /// All reads have to ask the disk.
    fn read_nowait(&self, _: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
        Err(Errno::AGAIN.into())
    }

    fn free_space(&self, folder: &Path) -> io::Result<u64> {
        match self.free.load(Ordering::Relaxed) {
            0 => OsFileSystem.free_space(folder),
            free => Ok(free),
        }
    }
}

fn faulty(folder: &Path) -> (Arc<Faulty>, DiskStore) {
    let files = Arc::new(Faulty::default());
    let content = open_with(&options(folder), BOOT, Arc::clone(&files) as Arc<dyn FileSystem>);
    (files, content)
}

#[test]
fn a_failed_write_costs_its_records_and_writing_goes_on_later() {
    for errno in [Errno::IO, Errno::NOSPC] {
        let folder = tempfile::tempdir().unwrap();
        let (files, content) = faulty(folder.path());
        write(&content, "first", &[100]);
        write(&content, "replaced", &[100]);
        content.flush();
        *files.writes.lock().unwrap() = Some(errno);
        write(&content, "lost", &[100]);
        // Refused if the first one has failed already.
        content.write(super::record("replaced", 1, &[200]));
        content.flush();
        assert!(!content.contains(b"lost") && !content.contains(b"replaced"));
        assert!(matches!(content.stats().state, DiskState::Off(_)));
        assert!(!content.write(super::record("refused", 1, &[1])));
        // On a full disk the oldest segment goes, so that there is room.
        assert_eq!(is_there(&content, "first", &[100]), errno == Errno::IO);
        *files.writes.lock().unwrap() = None;
        content.beat();
        write(&content, "later", &[100]);
        content.flush();
        assert!(is_there(&content, "later", &[100]));
        assert_eq!(content.stats().state, DiskState::On);
        drop(content);
        let content = open(folder.path());
        assert!(is_there(&content, "later", &[100]) && !content.contains(b"replaced"));
        assert_eq!(is_there(&content, "first", &[100]), errno == Errno::IO);
    }
}

#[test]
fn a_record_counts_as_waiting_until_it_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let (files, content) = faulty(folder.path());
    let blocked_writes = files.writes.lock().unwrap();
    write(&content, "slow", &[100]);
    while content.queued_bytes() > 0 {
        thread::yield_now(); // until the writer has taken it
    }
    let during = content.stats();
    drop(blocked_writes);
    content.flush();
    let after = content.stats();
    assert!(during.objects == 0 && during.queue >= 100, "{during:?}");
    assert_eq!((after.objects, after.queue), (1, 0));
}

#[test]
fn pauses_after_errors_double() {
    let folder = tempfile::tempdir().unwrap();
    let (files, content) = faulty(folder.path());
    *files.syncs.lock().unwrap() = Some(Errno::IO);
    let mut tries = 0;
    for n in 0..40 {
        tries += usize::from(content.write(super::record(&n.to_string(), 1, &[1])));
        content.flush();
        content.beat();
    }
    // Each try has five beats until its sync.
    assert!((3..=27).contains(&tries), "{tries}");
    *files.syncs.lock().unwrap() = None;
    (0..64).for_each(|_| content.beat());
    write(&content, "later", &[1]);
    content.flush();
    assert!(is_there(&content, "later", &[1]));
}

#[test]
fn a_failed_read_is_a_miss_and_many_give_up_the_segment() {
    let folder = tempfile::tempdir().unwrap();
    let (files, content) = faulty(folder.path());
    let keys: Vec<String> = (0..12).map(|n| format!("key {n}")).collect();
    keys.iter().for_each(|key| write(&content, key, &[100]));
    content.flush();
    *files.reads.lock().unwrap() = Some(Errno::IO);
    assert!(!is_there(&content, &keys[0], &[100]) && !content.contains(keys[0].as_bytes()));
    *files.reads.lock().unwrap() = None;
    assert!(is_there(&content, &keys[1], &[100]));
    content.beat();
    assert_eq!(content.stats().objects, 11);
    *files.reads.lock().unwrap() = Some(Errno::IO);
    assert!(keys[2..9].iter().all(|key| !is_there(&content, key, &[100])));
    content.beat();
    assert_eq!(content.stats().objects, 0);
    assert!(!folder.path().join("1.segment").exists());
    write(&content, "later", &[100]);
    content.flush();
    *files.reads.lock().unwrap() = None;
    assert!(is_there(&content, "later", &[100]));
}

#[test]
fn a_disk_that_hangs_holds_no_more_than_its_readers() {
    let folder = tempfile::tempdir().unwrap();
    let (files, content) = faulty(folder.path());
    write(&content, "key", &[100]);
    content.flush();
    *files.hangs.lock().unwrap() = true;
    let (send, receive) = channel();
    // Two readers, 1024 that wait, and some for which the queue is full.
    let all = 2 + 1024 + 10;
    for _ in 0..all {
        let send = send.clone();
        content.read(b"key", move |kept| send.send(kept.is_some()).unwrap());
    }
    assert!((0..10).all(|_| !receive.recv_timeout(LONG).unwrap()));
    write(&content, "meanwhile", &[100]);
    content.flush();
    *files.hangs.lock().unwrap() = false;
    files.answers.notify_all();
    let read = (10..all).filter(|_| receive.recv_timeout(LONG).unwrap()).count();
    assert!(read >= 1024, "{read}");
    assert!(is_there(&content, "meanwhile", &[100]));
}

#[test]
fn room_is_left_for_others() {
    let folder = tempfile::tempdir().unwrap();
    let files = Arc::new(Faulty::default());
    let options = crate::Options { keep_free: 1 << 30, ..options(folder.path()) };
    let content = open_with(&options, BOOT, Arc::clone(&files) as Arc<dyn FileSystem>);
    files.free.store(2 << 30, Ordering::Relaxed);
    write(&content, "first", &[100]);
    content.flush();
    files.free.store(1 << 20, Ordering::Relaxed);
    content.beat();
    write(&content, "second", &[100]);
    content.flush();
    // The older one went for the others, which was not enough.
    assert!(!content.contains(b"first") && !content.contains(b"second"));
    assert!(matches!(content.stats().state, DiskState::Off(why) if why.contains("1048576 bytes")));
    files.free.store(2 << 30, Ordering::Relaxed);
    write(&content, "third", &[100]);
    content.flush();
    assert!(read(&content, "third").is_some());
    assert_eq!(content.stats().state, DiskState::On);
}
