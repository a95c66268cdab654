//! Measures what a million records cost: to write, to know again after a cold start, to read.
//!
//! `cargo bench -p meridian-edge-disk --bench loading`. It writes about 1.3 GB to a temporary folder;
//! `TMPDIR` says on which disk. With `-- NUMBER` it takes another number of records.

#![expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::unwrap_used,
    reason = "a benchmark reads the clock and prints its results"
)]

use std::fs::{self, File};
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_edge_disk::{CacheDir, DiskStore, Options, Record};
use rustix::fs::{Advice, fadvise};
use rustix::time::{ClockId, clock_gettime};

const RECORDS: u32 = 1_000_000;
const BODY: usize = 1024;
const READS: u32 = 20_000;

fn key(n: u32) -> String {
    format!("https://shop.example/img/{}/photo-{n}.jpg?w=640", n % 100)
}

/// Processor time of the whole process.
fn worked() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
}

fn timed<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let (begin, before) = (Instant::now(), worked());
    let made = work();
    println!("{what:44} {:>10.2?}, processor {:>10.2?}", begin.elapsed(), worked() - before);
    made
}

fn open(options: &Options) -> DiskStore {
    let folder = CacheDir::open(options, "bench", [0; 16]).unwrap();
    let content = DiskStore::open(&folder, options).unwrap();
    content.flush();
    content
}

fn fill(content: &DiskStore, records: u32) {
    let body = Bytes::from(vec![7; BODY]);
    for n in 0..records {
        let record = || Record {
            key: Bytes::from(key(n)),
            stamp: 1,
            meta: vec![0; 100],
            bodies: vec![vec![body.clone()]],
        };
        while !content.write(record()) {
            content.flush();
        }
    }
    content.flush();
}

/// Makes the system forget the pages of all files.
fn forget(folder: &Path) {
    for entry in fs::read_dir(folder).unwrap() {
        let file = File::open(entry.unwrap().path()).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }
}

fn read(content: &DiskStore, records: u32, what: &str) {
    let mut times = Vec::new();
    for n in 0..READS {
        let (send, receive) = channel();
        let begin = Instant::now();
        let key = key(n * 7_919 % records);
        if content.try_read_cached(key.as_bytes()).is_none() {
            content.read(key.as_bytes(), move |kept| send.send(kept.is_some()).unwrap());
            assert!(receive.recv().unwrap());
        }
        times.push(begin.elapsed());
    }
    times.sort_unstable();
    let at = |share: usize| times.get(times.len() * share / 100).copied().unwrap_or_default();
    println!("{what:44} p50 {:.2?}, p99 {:.2?}", at(50), at(99));
}

fn main() {
    let records = std::env::args().find_map(|arg| arg.parse().ok()).unwrap_or(RECORDS);
    let folder = tempfile::tempdir().unwrap();
    let capacity = 16 << 30;
    let path = folder.path().to_owned();
    let options = Options { dir: path, capacity, keep_free: 0, write_rate: 0, readers: 4 };
    let content = open(&options);
    timed(&format!("write {records} records of {BODY} bytes"), || fill(&content, records));
    read(&content, records, "read one, from memory");
    timed("close", || drop(content));
    forget(folder.path());
    let content = timed("know them again, cold", || open(&options));
    let totals = content.stats();
    assert_eq!(totals.objects, u64::from(records));
    println!("{:44} {:.1} bytes", "memory of each", totals.memory as f64 / f64::from(records));
    read(&content, records, "read one, cold");
}
