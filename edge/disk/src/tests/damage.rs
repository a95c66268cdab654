//! Any cut and any changed byte of any file: fewer records, never other ones, never a panic.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use proptest::prelude::*;

use super::{BOOT, Quick, bytes_of, is_there, open, open_with, options, read, write};
use crate::cache_dir::CacheDir;
use crate::store::DiskStore;

const KEYS: [(&str, &[usize]); 5] =
    [("a", &[40]), ("b", &[0, 500, 3_000]), ("c", &[70_000]), ("d", &[900]), ("e", &[1])];

/// A folder with two segments, as names and bytes.
fn files() -> &'static BTreeMap<String, Vec<u8>> {
    static FILES: OnceLock<BTreeMap<String, Vec<u8>>> = OnceLock::new();
    FILES.get_or_init(|| {
        let folder = tempfile::tempdir().unwrap();
        for keys in KEYS.chunks(3) {
            let content = open(folder.path());
            write(&content, "e", &[1]);
            content.flush();
            content.remove(b"e");
            keys.iter().for_each(|(key, lens)| write(&content, key, lens));
            // A batch after the last mark.
            content.flush();
            (0..5).for_each(|_| content.beat());
            write(&content, keys[0].0, keys[0].1);
            content.flush();
        }
        let names = ["identity", "1.segment", "1.list", "2.segment", "2.list"];
        names.map(|name| (name.to_owned(), fs::read(folder.path().join(name)).unwrap())).into()
    })
}

fn unpack(into: &Path) {
    for (name, bytes) in files() {
        fs::write(into.join(name), bytes).unwrap();
    }
}

#[test]
fn without_damage_all_is_there() {
    let folder = tempfile::tempdir().unwrap();
    unpack(folder.path());
    let content = open(folder.path());
    assert!(KEYS.iter().all(|(key, lens)| is_there(&content, key, lens)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn damage_costs_records_and_never_changes_them(
        file in 0_usize..5, place: prop::sample::Index, cut: bool, bit in 0_u8..8, boot in 1_u8..3,
    ) {
        let folder = tempfile::tempdir().unwrap();
        unpack(folder.path());
        let (name, bytes) = files().iter().nth(file).unwrap();
        let (mut bytes, place) = (bytes.clone(), place.index(bytes.len()));
        if cut {
            bytes.truncate(place);
        } else {
            bytes[place] ^= 1 << bit;
        }
        fs::write(folder.path().join(name), bytes).unwrap();
        // Twice: what the first start did about it must be right, too.
        for _ in 0..2 {
            let content = open_with(&options(folder.path()), [boot; 16], Arc::new(Quick));
            let there = KEYS.iter().filter(|(key, lens)| is_there(&content, key, lens)).count();
            prop_assert!(there > 0 || name == "identity" || place < 64, "nothing is left");
            write(&content, "new", &[100]);
        }
        prop_assert!(is_there(&open(folder.path()), "new", &[100]));
    }
}

/// The broken variant: the same damage without checksums.
#[test]
fn without_checksums_another_body_is_read() {
    for is_blind in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        unpack(folder.path());
        let segment = folder.path().join("1.segment");
        let mut bytes = fs::read(&segment).unwrap();
        let body = super::body("b", 3_000);
        let place = bytes.windows(3_000).position(|window| window == body).unwrap();
        bytes[place + 1_000] ^= 1;
        fs::write(&segment, bytes).unwrap();
        let options = options(folder.path());
        let opened = CacheDir::open_with(&options, "edge", BOOT, Arc::new(Quick)).unwrap();
        let opened = if is_blind { opened.blind() } else { opened };
        let content = DiskStore::start(&opened, &options, None).unwrap();
        content.flush();
        let found = read(&content, "b").map(|kept| bytes_of(&kept.bodies[2]).unwrap());
        assert_eq!(found.is_some_and(|found| found != body), is_blind);
    }
}
