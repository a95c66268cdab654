//! What a new process finds of the one before: after a good end, `kill -9`, or a power failure.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use super::{BOOT, Quick, is_there, open, open_with, options, read, record, write};
use crate::file_system::FileSystem;

const LENS: [&[usize]; 5] = [&[10], &[], &[0, 300, 65_536], &[65_537, 5], &[300_000]];

#[test]
fn records_come_back() {
    let folder = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let content = open(folder.path());
        for (n, lens) in LENS.iter().enumerate() {
            write(&content, &format!("key {n}"), lens);
        }
        content.flush();
        assert!(LENS.iter().enumerate().all(|(n, lens)| is_there(
            &content,
            &format!("key {n}"),
            lens
        )));
        assert_eq!(content.stats().objects, 5);
    }
    let content = open(folder.path());
    assert!(LENS.iter().enumerate().all(|(n, lens)| is_there(&content, &format!("key {n}"), lens)));
    assert_eq!((content.stats().objects, content.stats().errors), (5, 0));
    assert!(read(&content, "key 5").is_none() && !content.contains(b"key 5"));
}

#[test]
fn the_last_word_on_a_key_counts() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    for key in ["replaced", "removed", "removed late", "back"] {
        write(&content, key, &[100]);
    }
    content.remove(b"removed"); // while it waits, or just after
    write(&content, "replaced", &[7]);
    content.flush();
    content.remove(b"removed late");
    content.remove(b"back");
    write(&content, "back", &[8]);
    assert!(
        !content.contains(b"removed")
            && !content.contains(b"removed late")
            && content.contains(b"back")
    );
    let check = |content: &crate::DiskStore| {
        content.flush();
        assert!(is_there(content, "replaced", &[7]) && is_there(content, "back", &[8]));
        assert!(read(content, "removed").is_none() && read(content, "removed late").is_none());
        assert_eq!(content.stats().objects, 2);
    };
    check(&content);
    drop(content);
    check(&open(folder.path()));
    check(&open(folder.path()));
}

/// The broken variant: a disk that leaves out the notes of dropped keys.
#[derive(Debug)]
struct Forgetful;

impl FileSystem for Forgetful {
    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        // A batch of one entry without length.
        if bytes.len() == 48 && bytes.ends_with(&[0; 4]) {
            return Ok(());
        }
        Quick.write_at(file, bytes, at)
    }
}

#[test]
fn dropped_keys_come_back_if_that_is_not_noted() {
    let disks: [(Arc<dyn FileSystem>, bool); 2] =
        [(Arc::new(Quick), false), (Arc::new(Forgetful), true)];
    for (files, comes_back) in disks {
        let folder = tempfile::tempdir().unwrap();
        let start = || open_with(&options(folder.path()), BOOT, Arc::clone(&files));
        let content = start();
        write(&content, "key", &[100]);
        content.flush();
        content.remove(b"key");
        content.flush();
        assert!(!content.contains(b"key"));
        drop(content);
        assert_eq!(start().contains(b"key"), comes_back);
    }
}

#[test]
fn what_was_cleared_is_gone_for_good() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    write(&content, "old", &[100_000]);
    content.flush();
    write(&content, "waiting", &[100]);
    content.clear().unwrap();
    assert!(!content.contains(b"old") && !content.contains(b"waiting"));
    assert_eq!((content.oldest_stamp(), content.stats().bytes), (None, 0));
    write(&content, "new", &[100]);
    drop(content);
    let content = open(folder.path());
    assert!(is_there(&content, "new", &[100]));
    assert_eq!(content.stats().objects, 1);
}

#[test]
fn the_oldest_stamp_is_known_from_queue_to_file() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    assert_eq!(content.oldest_stamp(), None);
    for stamp in [9, 5, 7] {
        assert!(content.write(record(&format!("key {stamp}"), stamp, &[10])));
        assert_eq!(content.oldest_stamp(), Some(if stamp == 9 { 9 } else { 5 }));
    }
    content.flush();
    content.remove(b"key 5");
    content.flush();
    // The file still has it.
    assert_eq!(content.oldest_stamp(), Some(5));
    drop(content);
    assert_eq!(open(folder.path()).oldest_stamp(), Some(5));
}

/// A disk that removes no segment.
#[derive(Debug)]
struct Sticky;

impl FileSystem for Sticky {
    fn unlink(&self, path: &Path) -> io::Result<()> {
        let is_kept = path.extension().is_some_and(|kind| kind == "segment");
        if is_kept { Err(io::ErrorKind::PermissionDenied.into()) } else { Quick.unlink(path) }
    }
}

#[test]
fn what_could_not_be_removed_does_not_come_back() {
    let folder = tempfile::tempdir().unwrap();
    let content = open_with(&options(folder.path()), BOOT, Arc::new(Sticky));
    write(&content, "old", &[10]);
    content.flush();
    content.clear().unwrap();
    drop(content);
    assert!(folder.path().join("1.segment").exists());
    for objects in 0..2 {
        let content = open(folder.path());
        assert_eq!((content.stats().objects, content.contains(b"old")), (objects, false));
        write(&content, "new", &[10]);
    }
}

#[test]
fn older_records_stay_away_when_a_newer_segment_is_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    ["replaced", "removed", "kept"].iter().for_each(|key| write(&content, key, &[10]));
    drop(content);
    let content = open(folder.path());
    write(&content, "replaced", &[20]);
    content.remove(b"removed");
    drop(content);
    fs::write(folder.path().join("2.segment"), "damaged").unwrap();
    for _ in 0..2 {
        let content = open(folder.path());
        assert!(!content.contains(b"replaced") && !content.contains(b"removed"));
        assert!(is_there(&content, "kept", &[10]));
    }
}

/// What was not synced is lost, or zeros.
#[test]
fn a_power_failure_costs_what_was_not_synced() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    write(&content, "synced", &[100_000]);
    write(&content, "replaced", &[10]);
    content.flush();
    (0..5).for_each(|_| content.beat());
    let segment = folder.path().join("1.segment");
    let synced = fs::metadata(&segment).unwrap().len();
    write(&content, "lost", &[100_000]);
    write(&content, "replaced", &[20]);
    content.flush();
    let len = usize::try_from(fs::metadata(&segment).unwrap().len()).unwrap();
    for is_longer in [true, false] {
        let copy = copy_of(folder.path());
        let segment = copy.path().join("1.segment");
        let mut bytes = fs::read(&segment).unwrap();
        bytes.truncate(usize::try_from(synced).unwrap());
        if is_longer {
            bytes.resize(len, 0);
        }
        fs::write(&segment, bytes).unwrap();
        for boot in 2..4 {
            let content = open_with(&options(copy.path()), [boot; 16], Arc::new(Quick));
            // Known before anything was read; what had been replaced is not back.
            assert!(!content.contains(b"lost") && !content.contains(b"replaced"));
            assert!(is_there(&content, "synced", &[100_000]));
            assert_eq!(content.stats().objects, 1);
        }
    }
}

/// The files as they are now, for another owner of the lock.
pub(super) fn copy_of(folder: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(folder).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
    }
    copy
}

/// Tells the child process of the next test where to write.
const CHILD: &str = "MERIDIAN_DISK_TEST_FOLDER";

/// The child repeats its keys, so that they are known however late it is killed.
const KEYS: usize = 2_000;

fn lens_of(n: usize) -> [usize; 1] {
    [n * 7_919 % 90_000]
}

/// Does nothing unless the next test runs it as a process of its own.
#[test]
fn child_that_writes_until_it_is_killed() {
    let Some(folder) = std::env::var_os(CHILD) else { return };
    let content = open(folder.as_ref());
    for (count, n) in (0..KEYS).cycle().enumerate() {
        while !content.write(record(&format!("key {n}"), 1, &lens_of(n))) {
            content.flush();
        }
        if count == 100 {
            content.flush(); // otherwise all records may still be queued at the kill
        }
        if count == 300 {
            println!("\nwriting");
        }
    }
}

#[test]
fn nothing_wrong_is_read_after_kill() {
    let folder = tempfile::tempdir().unwrap();
    let mut objects = 0;
    for _ in 0..2 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "--nocapture",
                "tests::restarts::child_that_writes_until_it_is_killed",
            ])
            .env(CHILD, folder.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == "writing"));
        child.kill().unwrap();
        child.wait().unwrap();
        let content = open_with(&options(folder.path()), BOOT, Arc::new(Quick));
        objects =
            (0..KEYS).filter(|&n| is_there(&content, &format!("key {n}"), &lens_of(n))).count();
    }
    assert!(objects > 50, "{objects}");
}
