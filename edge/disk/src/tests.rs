//! The whole package on a real file system: what was written comes back, or nothing does.

mod damage;
mod faults;
mod folders;
mod golden;
mod histories;
mod residency;
mod restarts;
mod room;

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::Duration;

use bytes::Bytes;

use crate::cache_dir::{CacheDir, Options};
use crate::file_system::FileSystem;
use crate::record::Record;
use crate::store::DiskStore;
use crate::stored_record::{RecordBody, StoredRecord};

/// Far longer than anything here takes.
const LONG: Duration = Duration::from_secs(30);
const BOOT: [u8; 16] = [1; 16];

/// The files of the system without syncs, which no process notices.
#[derive(Debug)]
struct Quick;

impl FileSystem for Quick {
    fn sync(&self, _: &File) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

fn options(dir: &Path) -> Options {
    let dir = dir.to_owned();
    Options { dir, capacity: 16 << 20, keep_free: 0, write_rate: 0, readers: 2 }
}

/// The content of a folder with all lists read. Time passes only by [`DiskStore::beat`].
fn open(folder: &Path) -> DiskStore {
    open_with(&options(folder), BOOT, Arc::new(Quick))
}

fn open_with(options: &Options, boot_id: [u8; 16], files: Arc<dyn FileSystem>) -> DiskStore {
    let folder = CacheDir::open_with(options, "edge", boot_id, files).unwrap();
    let content = DiskStore::start(&folder, options, None).unwrap();
    content.flush();
    content
}

/// A body that its key and length tell.
fn body(key: &str, len: usize) -> Vec<u8> {
    let start = key.bytes().fold(7_usize, |sum, byte| sum * 31 % 65_521 + usize::from(byte));
    let part: Vec<u8> = (start..start + 1_009).map(|n| ((n * n) >> 3).to_le_bytes()[0]).collect();
    let mut body = part.repeat(len / part.len() + 1);
    body.truncate(len);
    body
}

fn record(key: &str, stamp: u64, lens: &[usize]) -> Record {
    Record {
        key: Bytes::copy_from_slice(key.as_bytes()),
        stamp,
        meta: format!("meta of {key}").into_bytes(),
        bodies: lens.iter().map(|&len| vec![Bytes::from(body(key, len))]).collect(),
    }
}

fn write(content: &DiskStore, key: &str, lens: &[usize]) {
    assert!(content.write(record(key, 1, lens)));
}

fn read(content: &DiskStore, key: &str) -> Option<StoredRecord> {
    content.try_read_cached(key.as_bytes()).or_else(|| {
        let (send, receive) = channel();
        content.read(key.as_bytes(), move |kept| send.send(kept).unwrap());
        receive.recv_timeout(LONG).unwrap()
    })
}

/// All bytes of a body; `None` if a part of it cannot be read.
fn bytes_of(kept: &RecordBody) -> Option<Vec<u8>> {
    let range = match kept {
        RecordBody::Memory(bytes) => return Some(bytes.to_vec()),
        RecordBody::File(range) => range,
    };
    let mut found = Vec::new();
    while (found.len() as u64) < range.len() {
        let from = found.len() as u64;
        let (send, receive) = channel();
        let to = range.len().min(from + 100_000);
        range.read(from..to, move |read| send.send(read).unwrap());
        found.extend(receive.recv_timeout(LONG).unwrap().ok()?);
    }
    Some(found)
}

/// Whether the record of `key` is there and whole; one that is not what was written is a failure.
fn is_there(content: &DiskStore, key: &str, lens: &[usize]) -> bool {
    let Some(kept) = read(content, key) else { return false };
    assert_eq!(
        (&kept.key[..], &kept.meta[..]),
        (key.as_bytes(), format!("meta of {key}").as_bytes())
    );
    let bodies: Option<Vec<_>> = kept.bodies.iter().map(bytes_of).collect();
    let Some(bodies) = bodies else { return false };
    let want: Vec<_> = lens.iter().map(|&len| body(key, len)).collect();
    assert!(bodies == want, "other bodies of {key}");
    true
}
