//! What goes when the capacity is reached, what survives, and who may still read.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::{BOOT, Quick, body, bytes_of, is_there, open, open_with, options, read, record, write};
use crate::cache_dir::Options;
use crate::file_system::{FileSystem, OsFileSystem, create_dir};
use crate::store::DiskStore;
use crate::stored_record::RecordBody;

/// A record of 100 kB; a segment has three.
const LENS: [usize; 1] = [100_000];

/// Writes more than fits, after `first`.
fn overflow(content: &DiskStore) {
    for n in 0..250 {
        write(content, &format!("key {n}"), &LENS);
        if n % 50 == 49 {
            content.flush();
        }
    }
}

#[test]
fn the_oldest_go_and_what_was_used_survives() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    write(&content, "used", &[20_000]);
    assert!(content.write(record("unused", 0, &[20_000])));
    content.flush();
    assert!(is_there(&content, "used", &[20_000]));
    overflow(&content);
    assert!(
        content.contains(b"used") && !content.contains(b"unused") && !content.contains(b"key 0")
    );
    assert!((0..=249).rev().take(130).all(|n| is_there(&content, &format!("key {n}"), &LENS)));
    assert_eq!(content.oldest_stamp(), Some(1));
    let bytes = content.stats().bytes;
    assert!((13 << 20..=16 << 20).contains(&bytes), "{bytes}");
    drop(content);
    let content = open(folder.path());
    assert!(is_there(&content, "used", &[20_000]) && !content.contains(b"unused"));
    assert!(content.stats().written == 0 && content.stats().bytes <= 16 << 20);
}

#[test]
fn what_is_used_does_not_keep_purges_for_good() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options { capacity: 4 << 20, ..options(folder.path()) };
    let content = open_with(&options, BOOT, Arc::new(Quick));
    write(&content, "used", &[1_000]);
    for n in 1..=1_000 {
        assert!(content.write(record(&format!("key {n}"), n * 100_000, &[20_000])));
        if n % 20 == 0 {
            content.flush();
            content.touch(b"used");
        }
        // There is room for 200.
        assert!(n != 300 || content.contains(b"used"));
    }
    assert!(!content.contains(b"used") && content.oldest_stamp() > Some(1));
}

#[test]
fn it_can_become_smaller_and_larger() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    let fill = |name: &str| {
        for n in 0..250 {
            assert!(content.write(record(&format!("{name} {n}"), 1, &[40_000])));
        }
        content.flush();
    };
    fill("first");
    assert!(content.stats().bytes > 8 << 20);
    content.resize(4 << 20);
    content.beat();
    content.flush();
    let bytes = content.stats().bytes;
    assert!(bytes <= 4 << 20 && content.contains(b"first 249"), "{bytes}");
    content.resize(16 << 20);
    fill("second");
    assert!(content.stats().bytes > 8 << 20);
}

#[test]
fn records_that_are_too_large_or_too_many_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    write(&content, "key", &[10]);
    content.flush();
    assert!(!content.rewrite(record("key", 1, &[2 << 20])) && is_there(&content, "key", &[10]));
    assert!(!content.write(record("key", 1, &[2 << 20])));
    // It was superseded.
    assert!(!content.contains(b"key") && content.stats().dropped == 2);
    drop(content);
    let options = Options { write_rate: 100, ..options(folder.path()) };
    let content = open_with(&options, BOOT, Arc::new(Quick));
    let mut accepted = 0;
    while content.write(record(&accepted.to_string(), 1, &[50_000])) {
        content.flush();
        accepted += 1;
    }
    // 100 bytes a second are 360,000 in an hour.
    assert_eq!(accepted, 8);
    (0..1_000).for_each(|_| content.beat());
    assert!(content.write(record("later", 1, &[50_000])));
}

/// Reads a large body after its segment has gone, as a slow client does.
fn reads_right_after_all(folder: &Path, files: Arc<dyn FileSystem>) -> bool {
    let content = open_with(&options(folder), BOOT, files);
    write(&content, "slow", &LENS);
    content.flush();
    let kept = read(&content, "slow").unwrap();
    let RecordBody::File(range) = &kept.bodies[0] else { panic!("a file") };
    assert!(!range.is_discarded() && range.len() == 100_000);
    overflow(&content);
    overflow(&content);
    assert!(range.is_discarded());
    // Without a checksum, as `sendfile` does after the first look.
    let mut sent = vec![0; 100_000];
    let file = File::from(range.as_fd().try_clone_to_owned().unwrap());
    let read = OsFileSystem.read_at(&file, &mut sent, range.offset()).unwrap();
    let is_right = read == sent.len() && sent == body("slow", 100_000);
    assert_eq!(bytes_of(&kept.bodies[0]).is_some(), is_right);
    is_right
}

#[test]
fn slow_clients_get_their_bytes_after_the_segment_went() {
    let folder = tempfile::tempdir().unwrap();
    assert!(reads_right_after_all(folder.path(), Arc::new(Quick)));
}

/// The broken variant: files of old segments are used again in place.
#[derive(Debug, Default)]
struct Reusing {
    old: Mutex<Vec<PathBuf>>,
}

impl FileSystem for Reusing {
    fn unlink(&self, path: &Path) -> io::Result<()> {
        if path.extension().is_some_and(|kind| kind == "segment") {
            let bin = path.with_file_name("bin");
            create_dir(&bin)?;
            let old = bin.join(path.file_name().unwrap());
            self.old.lock().unwrap().push(old.clone());
            return OsFileSystem.rename(path, &old);
        }
        OsFileSystem.unlink(path)
    }

    fn create(&self, path: &Path) -> io::Result<File> {
        let is_segment = path.extension().is_some_and(|kind| kind == "segment");
        let mut olds = self.old.lock().unwrap();
        match is_segment && !olds.is_empty() {
            true => {
                let old = olds.remove(0);
                OsFileSystem.rename(&old, path)?;
                OpenOptions::new().read(true).write(true).open(path)
            }
            false => OsFileSystem.create(path),
        }
    }
}

#[test]
fn slow_clients_get_other_bytes_if_segments_are_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    assert!(!reads_right_after_all(folder.path(), Arc::new(Reusing::default())));
}

#[test]
fn large_bodies_can_be_checked_and_read_in_parts() {
    let folder = tempfile::tempdir().unwrap();
    let content = open(folder.path());
    write(&content, "key", &[5, 300_000]);
    content.flush();
    let kept = read(&content, "key").unwrap();
    let RecordBody::File(range) = &kept.bodies[1] else { panic!("a file") };
    assert!(!range.is_verified(), "only its beginning was read");
    let body = body("key", 300_000);
    let part = |from: u64, to: u64| {
        let (send, receive) = std::sync::mpsc::channel();
        range.read(from..to, move |read| send.send(read).unwrap());
        receive.recv_timeout(super::LONG).unwrap()
    };
    for (from, to) in
        [(0, 0), (0, 1), (65_535, 65_537), (65_536, 65_536), (1_000, 300_000), (300_000, 300_000)]
    {
        let read = part(from as u64, to as u64).unwrap();
        assert_eq!(read, body[from..to], "{from} to {to}");
    }
    assert!(range.is_verified());
    assert!(part(1, 300_001).is_err() && part(9, 8).is_err());
    for _ in 0..2 {
        let (send, receive) = std::sync::mpsc::channel();
        range.prefetch(100_000..200_000, move |checked| send.send(checked).unwrap());
        receive.recv_timeout(super::LONG).unwrap().unwrap();
    }
}
