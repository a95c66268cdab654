//! Folders that earlier releases wrote, kept for good: each has to open with all of its records.
//!
//! A release that raises the version of the format gets a folder of its own here: the test makes it.

use std::fs;
use std::path::Path;

use bytes::Bytes;

use super::{BOOT, bytes_of, options, read, record};
use crate::cache_dir::CacheDir;
use crate::format::VERSION;
use crate::record::Record;
use crate::store::DiskStore;

const RECORDS: [(&str, &[usize]); 4] = [
    ("https://a.example/", &[0]),
    ("https://a.example/b?c=d", &[12, 900]),
    ("large", &[66_000]),
    ("moved", &[5]),
];

/// Never changed, as the folders have these.
fn body(key: &str, len: usize) -> Vec<u8> {
    let start = key.bytes().fold(7_usize, |sum, byte| sum * 31 % 65_521 + usize::from(byte));
    (start..start + len).map(|n| ((n * n) >> 3).to_le_bytes()[0]).collect()
}

fn record_of(key: &str, lens: &[usize]) -> Record {
    let bodies = lens.iter().map(|&len| vec![Bytes::from(body(key, len))]).collect();
    Record { bodies, ..record(key, 1, &[]) }
}

fn is_whole(content: &DiskStore, key: &str, lens: &[usize]) -> bool {
    let found = read(content, key).unwrap();
    let bodies: Option<Vec<_>> = found.bodies.iter().map(bytes_of).collect();
    let want: Vec<_> = lens.iter().map(|&len| body(key, len)).collect();
    found.stamp == 1 && found.meta == format!("meta of {key}") && bodies == Some(want)
}

fn content(folder: &Path) -> DiskStore {
    let opened = CacheDir::open(&options(folder), "golden", BOOT).unwrap();
    assert!(!folder.join("aside-1").exists());
    let content = DiskStore::start(&opened, &options(folder), None).unwrap();
    content.flush();
    content
}

#[test]
fn folders_of_all_versions_open() {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/golden");
    let newest = all.join(VERSION.to_string());
    if !newest.exists() {
        for keys in RECORDS.chunks(3) {
            let content = content(&newest);
            keys.iter().for_each(|(key, lens)| assert!(content.write(record_of(key, lens))));
            assert!(content.write(record_of("dropped", &[10])));
            content.flush();
            content.remove(b"dropped");
        }
        panic!("made {}: commit it", newest.display());
    }
    for version in 1..=VERSION {
        let folder = tempfile::tempdir().unwrap();
        for entry in fs::read_dir(all.join(version.to_string())).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), folder.path().join(entry.file_name())).unwrap();
        }
        let content = content(folder.path());
        assert!(
            RECORDS.iter().all(|(key, lens)| is_whole(&content, key, lens)),
            "version {version}"
        );
        assert!(!content.contains(b"dropped"));
    }
}
