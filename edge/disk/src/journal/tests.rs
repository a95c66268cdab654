//! Journals on disks that lose what was not synced, change bytes, or refuse.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tempfile::TempDir;

use super::*;
use crate::cache_dir::Options;
use crate::file_system::{FileSystem, OsFileSystem};
use crate::format::VERSION;

const BOOT: [u8; 16] = [1; 16];
const OTHER_BOOT: [u8; 16] = [2; 16];

/// Refuses writes while it is told to, and counts them; or refuses to sync folders.
#[derive(Debug, Default)]
struct Stubborn(AtomicBool, AtomicUsize, AtomicBool);

impl FileSystem for Stubborn {
    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        if self.0.load(Ordering::Relaxed) {
            self.1.fetch_add(1, Ordering::Relaxed);
            return Err(io::Error::from_raw_os_error(5));
        }
        OsFileSystem.write_at(file, bytes, at)
    }

    fn sync_dir(&self, folder: &Path) -> io::Result<()> {
        if self.2.load(Ordering::Relaxed) {
            return Err(io::Error::from_raw_os_error(5));
        }
        OsFileSystem.sync_dir(folder)
    }
}

fn open_with(dir: &Path, boot: [u8; 16], files: Arc<dyn FileSystem>) -> CacheDir {
    let dir = dir.to_owned();
    let options = Options { dir, capacity: 1 << 30, keep_free: 0, write_rate: 0, readers: 1 };
    CacheDir::open_with(&options, "e", boot, files).unwrap()
}

fn open(folder: &TempDir, boot: [u8; 16]) -> CacheDir {
    open_with(folder.path(), boot, Arc::new(OsFileSystem))
}

/// All records so far, whether the journal is refused, and the number of snapshots.
#[derive(Clone, Default)]
struct Told(Arc<Mutex<Vec<Vec<u8>>>>, Arc<AtomicBool>, Arc<AtomicUsize>);

impl JournalSource for Told {
    fn snapshot(&self) -> Option<Vec<Vec<u8>>> {
        self.2.fetch_add(1, Ordering::Relaxed);
        Some(self.0.lock().unwrap().clone())
    }

    fn on_status_change(&self, works: bool) {
        self.1.store(!works, Ordering::Relaxed);
    }
}

impl Told {
    fn add(&self, journal: &Journal, record: &[u8]) {
        self.0.lock().unwrap().push(record.to_vec());
        journal.append(record.to_vec());
    }

    fn all(&self) -> Vec<Vec<u8>> {
        self.0.lock().unwrap().clone()
    }
}

fn sync(journal: &Journal) -> Result<(), JournalError> {
    let (tell, told) = channel();
    journal.on_synced(move |synced| tell.send(synced).unwrap());
    told.recv().unwrap()
}

/// Three processes, one after the other, and the file that the last has left.
fn file_of_three(folder: &TempDir) -> (Vec<Vec<u8>>, PathBuf) {
    let told = Told::default();
    for process in 0..3_u8 {
        let folder = open(folder, BOOT);
        assert_eq!(
            Journal::read(&folder).unwrap(),
            JournalContents { records: told.all(), truncated_at: None }
        );
        let journal = Journal::begin(&folder, told.clone()).unwrap();
        for n in 0..4_u8 {
            told.add(&journal, &vec![process; usize::from(n) * 7]);
        }
        sync(&journal).unwrap();
    }
    (told.all(), folder.path().join("3.journal"))
}

#[test]
fn each_process_finds_what_the_last_one_added() {
    let folder = tempfile::tempdir().unwrap();
    let (records, file) = file_of_three(&folder);
    assert!(file.exists() && !folder.path().join("2.journal").exists());
    let folder = open(&folder, BOOT);
    assert!(folder.closed_cleanly());
    assert_eq!(Journal::read(&folder).unwrap().records, records);
}

/// The file of three processes, its records, and the sums of its folder.
fn whole_file() -> (Vec<u8>, Vec<Vec<u8>>, Checksums) {
    let folder = tempfile::tempdir().unwrap();
    let (records, file) = file_of_three(&folder);
    (fs::read(&file).unwrap(), records, open(&folder, BOOT).checksums())
}

#[test]
fn a_cut_journal_ends_earlier_or_is_an_error() {
    let ((whole, records, sums), mut found) = (whole_file(), 0);
    for len in 0..whole.len() {
        // Cut by a killed process, or by a power failure.
        for is_same_boot in [true, false] {
            if let Ok(past) = decode_contents(&whole[..len], sums, is_same_boot) {
                assert_eq!(past.records, records[..past.records.len()]);
                assert!(past.records.len() >= 8, "the snapshot is whole");
                found += 1;
            }
        }
    }
    assert!(found > 100, "{found}");
}

#[test]
fn a_changed_byte_never_changes_a_record() {
    let (whole, records, sums) = whole_file();
    for at in HEADER_LEN..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        if let Ok(past) = decode_contents(&bytes, sums, false) {
            assert_eq!(past.records, records[..past.records.len()]);
            assert!(past.records.len() >= 8 && past.truncated_at.is_some());
        }
    }
}

#[test]
fn damage_within_one_boot_is_an_error() {
    let folder = tempfile::tempdir().unwrap();
    let (_, file) = file_of_three(&folder);
    let mut bytes = fs::read(&file).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1; // in a record that was synced
    fs::write(&file, &bytes).unwrap();
    assert!(matches!(Journal::read(&open(&folder, BOOT)), Err(JournalError::Damaged { .. })));
    assert_eq!(Journal::read(&open(&folder, OTHER_BOOT)).unwrap().records.len(), 11);
}

#[test]
fn a_long_journal_begins_anew() {
    let folder = tempfile::tempdir().unwrap();
    let (told, opened) = (Told::default(), open(&folder, BOOT));
    let journal = Journal::begin(&opened, told.clone()).unwrap();
    let long = vec![7; 1 << 20];
    for _ in 0..8 {
        journal.append(long.clone()); // the snapshot does not need them
        sync(&journal).unwrap();
    }
    told.add(&journal, b"last");
    drop((journal, opened));
    let records = Journal::read(&open(&folder, BOOT)).unwrap().records;
    assert!(records == [b"last"], "{} records", records.len());
    assert!(folder.path().join("2.journal").exists());
}

#[test]
fn no_start_relies_on_a_journal_that_the_disk_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (told, disk) = (Told::default(), Arc::new(Stubborn::default()));
    let opened = open_with(folder.path(), BOOT, Arc::clone(&disk) as Arc<dyn FileSystem>);
    let journal = Journal::begin(&opened, told.clone()).unwrap();
    told.add(&journal, b"a");
    sync(&journal).unwrap();
    disk.0.store(true, Ordering::Relaxed);
    told.add(&journal, b"b");
    assert!(matches!(sync(&journal), Err(JournalError::Off)));
    assert_eq!(list_numbers(&opened).unwrap(), [0; 0]);
    told.add(&journal, b"c");
    assert!(sync(&journal).is_err());
    while disk.1.load(Ordering::Relaxed) < 4 {
        thread::yield_now();
    }
    assert!(told.1.load(Ordering::Relaxed), "the source was told");
    assert_eq!(told.2.load(Ordering::Relaxed), 1, "attempts make no snapshots");
    disk.0.store(false, Ordering::Relaxed);
    while sync(&journal).is_err() {
        thread::yield_now();
    }
    let is_draft = |entry: io::Result<fs::DirEntry>| {
        entry.unwrap().path().extension().is_some_and(|kind| kind == "new")
    };
    assert!(!fs::read_dir(folder.path()).unwrap().any(is_draft), "a full disk would stay full");
    told.add(&journal, b"d");
    drop((journal, opened));
    assert!(!told.1.load(Ordering::Relaxed));
    assert_eq!(Journal::read(&open(&folder, BOOT)).unwrap().records, [b"a", b"b", b"c", b"d"]);
}

#[test]
fn no_start_relies_on_a_journal_that_only_half_began() {
    let folder = tempfile::tempdir().unwrap();
    let (told, disk) = (Told::default(), Arc::new(Stubborn::default()));
    let opened = open_with(folder.path(), BOOT, Arc::clone(&disk) as Arc<dyn FileSystem>);
    disk.2.store(true, Ordering::Relaxed);
    let _journal = Journal::begin(&opened, told.clone()).unwrap();
    while told.2.load(Ordering::Relaxed) < 3 {
        thread::yield_now();
    }
    // From now on no attempt gets as far as that. The second one begins after the last that did.
    disk.0.store(true, Ordering::Relaxed);
    while disk.1.load(Ordering::Relaxed) < 2 {
        thread::yield_now();
    }
    assert_eq!(list_numbers(&opened).unwrap(), [0; 0]);
}

#[test]
fn journals_of_all_versions_open() {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/tests/golden");
    for version in 1..=VERSION {
        let (golden, folder) = (all.join(version.to_string()), tempfile::tempdir().unwrap());
        for entry in fs::read_dir(&golden).unwrap() {
            let entry = entry.unwrap();
            fs::copy(entry.path(), folder.path().join(entry.file_name())).unwrap();
        }
        let options = Options {
            dir: folder.path().to_owned(),
            capacity: 1 << 30,
            keep_free: 0,
            write_rate: 0,
            readers: 1,
        };
        let opened = CacheDir::open(&options, "golden", OTHER_BOOT).unwrap();
        let file = golden.join("1.journal");
        if !file.exists() {
            let told = Told::default();
            told.0.lock().unwrap().push(b"a".to_vec());
            Journal::begin(&opened, told).unwrap().append(b"b".to_vec());
            fs::copy(folder.path().join("1.journal"), &file).unwrap();
            panic!("made {}: commit it", file.display());
        }
        assert_eq!(Journal::read(&opened).unwrap().records, [b"a", b"b"], "version {version}");
    }
}
