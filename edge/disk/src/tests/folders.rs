//! Whose folder it is, and what happens to that of another edge or a newer release.

use std::fs;
use std::sync::Arc;

use super::{BOOT, is_there, open, options, write};
use crate::DiskStore;
use crate::cache_dir::{CacheDir, OpenError};
use crate::file_system::OsFileSystem;

#[test]
fn a_folder_keeps_its_identity_and_knows_how_the_last_process_ended() {
    let folder = tempfile::tempdir().unwrap();
    let options = options(&folder.path().join("a/b"));
    let first = CacheDir::open(&options, "edge", BOOT).unwrap();
    assert!(first.closed_cleanly() && first.is_same_boot());
    let (id, seed) = (first.id(), first.seed());
    assert_eq!(first.starts(), 1);
    assert!(matches!(CacheDir::open(&options, "edge", BOOT), Err(OpenError::InUse(_))));
    drop(first);
    let second = CacheDir::open(&options, "edge", BOOT).unwrap();
    assert!(second.closed_cleanly() && second.is_same_boot());
    assert_eq!((second.id(), second.seed(), second.starts()), (id, seed, 2));
    // A part that does not end, as if the process was killed.
    second.begin_writing();
    drop(second);
    let third = CacheDir::open(&options, "edge", [2; 16]).unwrap();
    assert!(!third.closed_cleanly() && !third.is_same_boot() && third.starts() == 3);
    let other = CacheDir::open_with(
        &self::options(&folder.path().join("other")),
        "edge",
        BOOT,
        Arc::new(OsFileSystem),
    );
    assert_ne!(other.unwrap().id(), id);
}

#[test]
fn a_closed_folder_is_free_while_its_bodies_are_read() {
    let folder = tempfile::tempdir().unwrap();
    let options = options(folder.path());
    let first = CacheDir::open(&options, "edge", BOOT).unwrap();
    let content = DiskStore::open(&first, &options).unwrap();
    write(&content, "key", &[100_000]);
    content.flush();
    let kept = super::read(&content, "key").unwrap();
    assert!(matches!(CacheDir::open(&options, "edge", BOOT), Err(OpenError::InUse(_))));
    content.close();
    assert!(
        !content.write(super::record("late", 1, &[1])) && super::read(&content, "key").is_none()
    );
    let second = CacheDir::open(&options, "edge", BOOT).unwrap();
    assert!(second.closed_cleanly());
    assert!(matches!(DiskStore::open(&first, &options), Err(OpenError::InUse(_))));
    drop((first, kept, second));
    assert!(is_there(&open(folder.path()), "key", &[100_000]));
}

#[test]
fn folders_of_others_are_set_aside_whole() {
    let folder = tempfile::tempdir().unwrap();
    write(&open(folder.path()), "key", &[10]);
    fs::write(folder.path().join("notes.txt"), "not ours").unwrap();
    fs::write(folder.path().join("shopping.list"), "not ours").unwrap();
    let options = options(folder.path());
    let identity = folder.path().join("identity");
    let newer = |version: u8| {
        let mut bytes = fs::read(&identity).unwrap();
        bytes[12] = version;
        let sum = xxhash_rust::xxh3::xxh3_64_with_seed(&bytes[..56], 0);
        bytes[56..64].copy_from_slice(&sum.to_le_bytes());
        fs::write(&identity, bytes).unwrap();
    };
    let steps: [(&str, &dyn Fn()); 4] = [
        ("another owner", &|| {}),
        ("a newer version", &|| newer(2)),
        ("a damaged identity", &|| fs::write(&identity, "meridisk").unwrap()),
        ("no identity", &|| {
            fs::rename(&identity, folder.path().join("1.journal")).unwrap();
        }),
    ];
    for (n, (what, change)) in steps.into_iter().enumerate() {
        change();
        let opened = CacheDir::open(&options, "other", BOOT).unwrap();
        let aside = folder.path().join(format!("aside-{}", n + 1));
        assert_eq!((aside.is_dir(), opened.starts()), (true, 1), "{what}");
    }
    assert!(!folder.path().join("1.segment").exists() && folder.path().join("notes.txt").exists());
    assert!(folder.path().join("shopping.list").exists());
    assert!(is_there(&open(&folder.path().join("aside-1")), "key", &[10]));
    // An operator has to look at some time.
    for n in 5..=8 {
        fs::create_dir(folder.path().join(format!("aside-{n}"))).unwrap();
    }
    let refused = CacheDir::open(&options, "edge", BOOT).unwrap_err();
    assert!(refused.to_string().ends_with("remove those named aside-N"), "{refused}");
}
