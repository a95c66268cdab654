//! Real journals and tables on a disk that forgets what was not synced: what was purged never returns, wherever the
//! process or the power fails.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::mpsc::channel;
use std::time::SystemTime;

use meridian_edge_disk::{FileSystem, Options, OsFileSystem};
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::*;
use crate::purge::disk_validity::DiskUsability;
use crate::purge::epochs::{PurgeMark, PurgeState, Tags};
use crate::purge::selector::{PurgeStrength, Resource, Selector};

const LIMITS: EpochLimits = EpochLimits { selectors: 1_000, shards: 2 };
const SITE: &str = "shop";

#[expect(clippy::disallowed_methods, reason = "any moment will do")]
fn moment() -> Timestamp {
    let now = Now { wall: SystemTime::now(), mono: Instant::now() };
    Timestamp { now, since_boot: Duration::from_secs(1_000) }
}

fn later(moment: Timestamp, seconds: u64) -> Timestamp {
    let time = Duration::from_secs(seconds);
    let now = Now { wall: moment.now.wall + time, mono: moment.now.mono + time };
    Timestamp { now, since_boot: moment.since_boot + time }
}

/// Knows how much of each file is on disk, by inode. Hangs while the second lock is held, and syncs nothing while the
/// last one is set.
#[derive(Debug, Default)]
struct Forgetful(Mutex<HashMap<u64, u64>>, Mutex<()>, AtomicBool);

impl FileSystem for Forgetful {
    fn sync(&self, file: &File) -> io::Result<()> {
        let _answers = self.1.lock();
        if self.2.load(Ordering::Relaxed) {
            return Ok(());
        }
        let facts = file.metadata()?;
        self.0.lock().insert(facts.ino(), facts.len());
        Ok(())
    }

    fn sync_dir(&self, _folder: &Path) -> io::Result<()> {
        Ok(())
    }

    fn write_at(&self, file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
        OsFileSystem.write_at(file, bytes, at)
    }
}

fn open(dir: &Path, boot: u8, files: &Arc<Forgetful>) -> CacheDir {
    let dir = dir.to_owned();
    let options = Options { dir, capacity: 1 << 30, keep_free: 0, write_rate: 0, readers: 1 };
    CacheDir::open_with(&options, "e", [boot; 16], Arc::clone(files) as _).unwrap()
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap()
}

fn cursor(position: usize) -> Cursor {
    format!("c{position}").parse().unwrap()
}

/// How an edge keeps its knowledge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeps {
    Right,
    /// The position before the purges up to it: wrong.
    PositionFirst,
    /// Purges of its own without waiting for the disk: wrong.
    OwnUnsynced,
    /// Selectors only as long as memory needs them: wrong.
    ForMemory,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    /// The content of a URL changes, and the control plane accepts a purge of it.
    Purge(usize),
    /// The same for all URLs.
    PurgeAll,
    /// The edge applies this many purges.
    Follow(usize),
    /// An unsafe method changes the content of a URL.
    Change(usize),
    /// A response is fetched, and written to the disk.
    Store(usize),
    /// The oldest file on disk makes room.
    MakeRoom,
    Sweep,
    Kill,
    /// The power fails; this part of the unsynced bytes is on disk, in thousandths.
    Cut(u64),
}

/// A response on disk.
struct Stored {
    url: usize,
    version: usize,
    stamp: u64,
    life: u8,
}

struct World {
    keeps: Keeps,
    runtime: Runtime,
    files: Arc<Forgetful>,
    folder: TempDir,
    journal: PurgeJournal,
    life: u8,
    /// The content of each URL.
    versions: [usize; 3],
    /// Purges in the order of the control plane; `None`: of everything.
    stream: Vec<Option<usize>>,
    applied: usize,
    disk: Vec<Stored>,
    /// Old responses that could be used again.
    reused: usize,
}

fn target(url: usize) -> Resource<'static> {
    let target = ["/a", "/b", "/c"][url];
    Resource { site: SITE, host: "", target }
}

impl World {
    fn new(keeps: Keeps) -> Self {
        let (folder, files) = (tempfile::tempdir().unwrap(), Arc::new(Forgetful::default()));
        let opened = open(folder.path(), 0, &files);
        let journal = PurgeJournal::open(&opened, LIMITS, Some(Duration::ZERO), &moment());
        let (runtime, versions) = (runtime(), [0; 3]);
        let (stream, disk) = (Vec::new(), Vec::new());
        let world = Self {
            keeps,
            runtime,
            files,
            folder,
            journal,
            life: 0,
            versions,
            stream,
            applied: 0,
            disk,
            reused: 0,
        };
        world.journal.record_cursor(&cursor(0));
        world
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Purge(url) => {
                self.versions[url] += 1;
                self.stream.push(Some(url));
            }
            Event::PurgeAll => {
                self.versions.iter_mut().for_each(|version| *version += 1);
                self.stream.push(None);
            }
            Event::Follow(count) => self.follow(count),
            Event::Change(url) => {
                self.versions[url] += 1;
                self.journal.epochs.apply([Selector::Url(target(url))], PurgeStrength::Hard);
                if self.keeps != Keeps::OwnUnsynced {
                    self.runtime.block_on(self.journal.sync_local_purge());
                }
            }
            Event::Store(url) => {
                let stamp = self.journal.epochs.stamp().epoch();
                let (version, life) = (self.versions[url], self.life);
                self.disk.push(Stored { url, version, stamp, life });
            }
            Event::MakeRoom => {
                if !self.disk.is_empty() {
                    self.disk.remove(0);
                }
            }
            Event::Sweep => {
                let epochs = &self.journal.epochs;
                let oldest = self.disk.iter().map(|stored| stored.stamp).min();
                let oldest = oldest.filter(|_| self.keeps != Keeps::ForMemory);
                epochs.end_sweep(epochs.begin_sweep(), oldest);
            }
            Event::Kill => self.restart(None),
            Event::Cut(share) => self.restart(Some(share)),
        }
    }

    fn follow(&mut self, count: usize) {
        let upto = self.stream.len().min(self.applied + count);
        for position in self.applied..upto {
            let selector =
                self.stream[position].map_or(Selector::All, |url| Selector::Url(target(url)));
            if self.keeps == Keeps::PositionFirst {
                self.journal.record_cursor(&cursor(position + 1));
            }
            self.journal.epochs.apply([selector], PurgeStrength::Hard);
            self.journal.record_cursor(&cursor(position + 1));
        }
        self.applied = upto;
    }

    /// Waits until the file has all that was said, which need not be on disk.
    fn write_out(&self) {
        let Some(log) = self.journal.log.get() else { return };
        self.files.2.store(true, Ordering::Relaxed);
        let (tell, told) = channel();
        log.journal.on_synced(move |_synced| tell.send(()).unwrap());
        told.recv().unwrap();
        self.files.2.store(false, Ordering::Relaxed);
    }

    /// Copies what the disk has, and starts a new process with it.
    fn restart(&mut self, share: Option<u64>) {
        if share.is_some() {
            self.write_out();
        }
        let after = tempfile::tempdir().unwrap();
        for entry in fs::read_dir(self.folder.path()).unwrap() {
            let entry = entry.unwrap();
            let mut bytes = fs::read(entry.path()).unwrap();
            if let Some(share) = share
                && entry.path().extension().is_some_and(|kind| kind == "journal")
            {
                let inode = entry.metadata().unwrap().ino();
                let synced = self.files.0.lock().get(&inode).copied().unwrap_or(0);
                let rest = (bytes.len() as u64).saturating_sub(synced);
                bytes.truncate(usize::try_from(synced + rest * share / 1_000).unwrap());
            }
            fs::write(after.path().join(entry.file_name()), bytes).unwrap();
        }
        self.life += 1;
        let boot = if share.is_some() { self.life } else { 0 };
        let opened = open(after.path(), boot, &self.files);
        self.journal = PurgeJournal::open(&opened, LIMITS, Some(Duration::ZERO), &moment());
        self.folder = after;
        if let Some(resumed) = self.journal.resume_state() {
            self.applied = resumed.cursor.as_str()[1..].parse().unwrap();
        } else {
            // The stream begins at the present then.
            assert!(self.journal.has_history());
            self.journal.epochs.apply([Selector::All], PurgeStrength::Hard);
            self.applied = self.stream.len();
            self.journal.record_cursor(&cursor(self.applied));
        }
    }

    /// Follows the stream to its end. Returns what is wrong then.
    fn wrong(&mut self) -> Option<String> {
        self.follow(usize::MAX - self.applied);
        let epochs = &self.journal.epochs;
        for Stored { url, version, stamp, life } in &self.disk {
            let mark = PurgeMark::new(epochs.map_disk_stamp(*stamp), Tags::default());
            let state = epochs.purge_state(&mark, || target(*url));
            if state == PurgeState::Purged {
                continue;
            }
            let now = self.versions[*url];
            if *version < now {
                return Some(format!("version {version} of URL {url} is back, after {now}"));
            }
            self.reused += usize::from(*life < self.life);
        }
        None
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        3 => (0..3_usize).prop_map(Event::Purge),
        1 => Just(Event::PurgeAll),
        4 => (1..3_usize).prop_map(Event::Follow),
        2 => (0..3_usize).prop_map(Event::Change),
        6 => (0..3_usize).prop_map(Event::Store),
        1 => Just(Event::MakeRoom),
        2 => Just(Event::Sweep),
        1 => Just(Event::Kill),
        1 => (0..1_000_u64).prop_map(Event::Cut),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn purged_responses_never_return(events in prop::collection::vec(event(), 1..40)) {
        let mut world = World::new(Keeps::Right);
        for event in events {
            world.step(event);
        }
        assert_eq!(world.wrong(), None);
    }
}

/// The first error in many runs, and how often an old response could be used again.
fn found(keeps: Keeps, runs: u64) -> (Option<String>, usize) {
    let mut reused = 0;
    for seed in 0..runs {
        let (mut rng, mut world) = (StdRng::seed_from_u64(seed), World::new(keeps));
        for _ in 0..30 {
            let (url, share) = (rng.random_range(0..3), rng.random_range(0..1_000));
            let events = [
                Event::Purge(url),
                Event::Follow(2),
                Event::Change(url),
                Event::Store(url),
                Event::Store(url),
                Event::Sweep,
                Event::Cut(share),
            ];
            world.step(events[rng.random_range(0..events.len())]);
        }
        let wrong = world.wrong();
        reused += world.reused;
        if wrong.is_some() {
            return (wrong, reused);
        }
    }
    (None, reused)
}

#[test]
fn detects_knowledge_that_is_kept_wrongly() {
    let (wrong, reused) = found(Keeps::Right, 30);
    assert_eq!(wrong, None);
    assert!(reused > 0, "old responses are used again");
    for keeps in [Keeps::PositionFirst, Keeps::OwnUnsynced, Keeps::ForMemory] {
        assert!(found(keeps, 300).0.is_some(), "{keeps:?}");
    }
}

/// A journal in `folder`, by a process that starts at `now`.
fn start(folder: &TempDir, boot: u8, now: &Timestamp) -> PurgeJournal {
    let opened = open(folder.path(), boot, &Arc::default());
    PurgeJournal::open(&opened, LIMITS, Some(Duration::from_secs(1)), now)
}

#[test]
fn the_next_process_knows_what_the_control_plane_has_told() {
    let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
    let journal = start(&folder, 0, &zero);
    assert!(journal.resume_state().is_none() && !journal.has_history());
    let site = json!({"hosts": ["a.example"]});
    for key in ["site/a", "site/b", "tls/cert/a", TICKETS_KEY] {
        journal.record_register(key, Some(&site));
    }
    journal.record_register("site/b", None);
    journal.retain_registers(&BTreeSet::from(["site/a".to_owned()])); // says nothing about secrets
    journal.record_sync(zero.now.mono, || later(zero, 2));
    journal.record_cursor(&cursor(7));
    drop(journal);
    for (boot, seconds) in [(0, 10), (1, 20)] {
        let now = later(zero, seconds);
        let journal = start(&folder, boot, &now);
        let ResumeState { cursor: at, registers, synced_at } = journal.resume_state().unwrap();
        assert_eq!((at, registers.len(), &registers["site/a"]), (&cursor(7), 3, &site));
        let age = now.now.mono - synced_at.unwrap();
        assert_eq!(age.as_millis() / 10, u128::from(seconds) * 100, "{age:?}");
        assert!(
            journal.has_history()
                && matches!(journal.validity.usability(now.now.mono), DiskUsability::WaitUntil(_))
        );
    }
    // The clock was set back while the system was off.
    let journal =
        start(&folder, 2, &Timestamp { now: Now { wall: UNIX_EPOCH, ..zero.now }, ..zero });
    assert_eq!(journal.resume_state().unwrap().synced_at, None);
}

#[test]
fn a_disk_that_becomes_free_later_gets_all_that_is_known() {
    let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
    runtime().block_on(start(&folder, 0, &zero).sync_local_purge());
    for (journal, knows) in [
        (PurgeJournal::for_handover(None, LIMITS, None, &zero), true),
        (PurgeJournal::without_disk(LIMITS, zero.now.mono), false),
    ] {
        journal.record_register("site/a", Some(&json!({})));
        journal.epochs.apply([Selector::Url(target(0))], PurgeStrength::Hard);
        assert!(
            journal.take_over(&open(folder.path(), 0, &Arc::default()), None, |may_stay| !may_stay)
        );
        journal.record_cursor(&cursor(1));
        journal.epochs.apply([Selector::Url(target(1))], PurgeStrength::Hard);
        assert_eq!(journal.history().unwrap().own_purges, 1, "counts go on");
        drop(journal);
        let next = start(&folder, 0, &zero);
        assert_eq!(next.resume_state().map(|resumed| resumed.registers.len()), knows.then_some(1));
        let newest = [0, 1].map(|url| next.epochs.newest(&target(url), &Tags::default()).hard);
        assert_eq!(newest, [1, 2]);
    }
}

/// The folder while another process has it.
fn wait_for(dir: &TempDir, owner: &str) -> Option<StandbyDir> {
    let dir = dir.path().to_owned();
    let options = Options { dir, capacity: 1 << 30, keep_free: 0, write_rate: 0, readers: 1 };
    assert!(CacheDir::open(&options, owner, [0; 16]).is_err());
    let waiting = StandbyDir::open(&options, owner, [0; 16]).unwrap();
    waiting.iter().for_each(|waiting| waiting.create_marker().unwrap());
    waiting
}

#[test]
fn a_process_without_the_disk_may_have_purged_what_is_there() {
    let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
    for (owner, has_old) in [("e", [false, true]), ("other", [true, true])] {
        let journal = start(&folder, 0, &zero);
        drop(wait_for(&folder, owner));
        drop(journal);
        for has_old in has_old {
            assert_eq!(start(&folder, 0, &zero).has_history(), has_old, "{owner}");
        }
    }
    let (journal, still) = (start(&folder, 0, &zero), wait_for(&folder, "e"));
    drop(journal);
    for has_old in [false, false] {
        assert_eq!(start(&folder, 0, &zero).has_history(), has_old, "it goes on without the disk");
    }
    drop(still);
    for has_old in [false, true] {
        assert_eq!(start(&folder, 0, &zero).has_history(), has_old, "it has ended");
    }
}

/// What happens while one process ends and the next one waits for its disk.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Meanwhile {
    Nothing,
    /// Another process has the disk for a while.
    Another,
    /// Another process waits, too.
    Others,
    /// The old process writes its keys differently, which the new one does not hear.
    OtherKeys,
}

#[test]
fn a_disk_is_handed_over_with_the_purges_of_both_processes() {
    for meanwhile in
        [Meanwhile::Nothing, Meanwhile::Another, Meanwhile::Others, Meanwhile::OtherKeys]
    {
        let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
        let old = start(&folder, 0, &zero);
        old.record_cursor(&cursor(1));
        let stamp = old.epochs.stamp().epoch();
        let (sync, told) = channel();
        old.log.get().unwrap().journal.on_synced(move |synced| sync.send(synced.is_ok()).unwrap());
        assert!(told.recv().unwrap());

        let before = wait_for(&folder, "e");
        let new = PurgeJournal::for_handover(before.as_ref(), LIMITS, Some(Duration::ZERO), &zero);
        assert_eq!(
            new.resume_state().unwrap().cursor,
            cursor(1),
            "it hears what is purged from now on"
        );
        let purge = |by: &PurgeJournal, url| {
            by.epochs.apply([Selector::Url(target(url))], PurgeStrength::Hard)
        };
        purge(&old, 0);
        purge(&new, 1);
        let later = old.epochs.stamp().epoch();
        if meanwhile == Meanwhile::OtherKeys {
            old.update_key_rules(&old.key_rules(), &BTreeMap::from([("a".to_owned(), 1)]));
        }
        let others = (meanwhile == Meanwhile::Others).then(|| wait_for(&folder, "e"));
        drop(old);
        if meanwhile == Meanwhile::Another {
            drop(start(&folder, 0, &zero));
        }
        let folder = open(folder.path(), 0, &Arc::default());
        let mut stays = false;
        assert!(new.take_over(&folder, before.as_ref(), |may_stay| {
            stays = may_stay;
            true
        }));
        drop(others);
        assert_eq!(stays, meanwhile == Meanwhile::Nothing, "{meanwhile:?}");
        if stays {
            let state = |stamp, url| {
                let mark = PurgeMark::new(new.epochs.map_disk_stamp(stamp), Tags::default());
                new.epochs.purge_state(&mark, || target(url))
            };
            let all = [0, 1, 2].map(|url| state(stamp, url));
            assert_eq!(all, [PurgeState::Purged, PurgeState::Purged, PurgeState::Current]);
            assert_eq!(state(later, 2), PurgeState::Current);
            assert!(new.epochs.is_before_restart(later), "it waits until all purges are known");
        }
    }
}

#[test]
fn the_next_process_knows_how_sites_wrote_their_keys() {
    let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
    let rules = |all: &[(&str, u64)]| -> BTreeMap<String, u64> {
        all.iter().map(|(site, rules)| ((*site).to_owned(), *rules)).collect()
    };
    let before = rules(&[("a", 1), ("b", 1), ("c", 1)]);
    let journal = start(&folder, 0, &zero);
    assert_eq!(journal.key_rules(), BTreeMap::new());
    journal.update_key_rules(&journal.key_rules(), &before);
    drop(journal);
    let (after, journal) = (rules(&[("a", 1), ("b", 2), ("d", 1)]), start(&folder, 0, &zero));
    assert_eq!(journal.key_rules(), before);
    journal.update_key_rules(&journal.key_rules(), &after);
    drop(journal);
    assert_eq!(start(&folder, 0, &zero).key_rules(), after);
}

#[test]
fn an_older_copy_of_the_disk_is_noticed_until_it_has_dropped_everything() {
    let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
    let known = DiskHistory { starts: 3, own_purges: 2, run: 1 };
    let journal = start(&folder, 0, &zero);
    runtime().block_on(journal.sync_local_purge());
    let own = journal.history().unwrap();
    assert_eq!((own.starts, own.own_purges), (1, 1));
    assert!(journal.is_older_than(&known));
    drop(journal);
    let journal = start(&folder, 0, &zero);
    assert!(journal.is_older_than(&known), "the purge of everything may have been lost");
    journal.resume_counts_after(&known);
    let own = journal.history().unwrap();
    assert_eq!((own.starts, own.own_purges), (4, 2));
    drop(journal);
    assert!(!start(&folder, 0, &zero).is_older_than(&known.merge(own)));
}

#[test]
fn only_the_first_answers_wait_for_a_disk_that_hangs() {
    let (folder, files) = (tempfile::tempdir().unwrap(), Arc::new(Forgetful::default()));
    let opened = open(folder.path(), 0, &files);
    let journal = PurgeJournal::open(&opened, LIMITS, None, &moment());
    let (runtime, log) = (runtime(), Arc::clone(journal.log.get().unwrap()));
    let hangs = || log.is_stalled.load(Ordering::Relaxed);
    let hanging = files.1.lock();
    for purges in 1..=3 {
        runtime.block_on(journal.sync_local_purge());
        assert!(hangs());
        // A disk that is put back without them is noticed.
        assert_eq!(journal.history().unwrap().own_purges, purges);
    }
    drop(hanging);
    while hangs() {
        std::thread::yield_now();
    }
    runtime.block_on(journal.sync_local_purge());
    assert!(!hangs());
}

/// Nothing tells it which purges were at the damaged end.
#[test]
fn an_edge_alone_uses_nothing_after_damage() {
    for (patience, has_old) in [(None, false), (Some(Duration::ZERO), true)] {
        let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
        runtime().block_on(start(&folder, 0, &zero).sync_local_purge());
        let file = folder.path().join("1.journal");
        let mut bytes = fs::read(&file).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&file, bytes).unwrap();
        drop(open(folder.path(), 1, &Arc::default())); // killed before it had read the journal
        let opened = open(folder.path(), 1, &Arc::default());
        let journal = PurgeJournal::open(&opened, LIMITS, patience, &zero);
        assert_eq!(journal.has_history(), has_old, "{patience:?}");
    }
}

#[test]
fn without_its_journal_a_disk_has_nothing_of_use() {
    let (folder, zero) = (tempfile::tempdir().unwrap(), moment());
    let journal = start(&folder, 0, &zero);
    journal.epochs.apply([Selector::Site("other")], PurgeStrength::Hard);
    let stamp = journal.epochs.stamp().epoch();
    drop(journal);
    let is_usable = |journal: &PurgeJournal| {
        let mark = PurgeMark::new(journal.epochs.map_disk_stamp(stamp), Tags::default());
        journal.epochs.purge_state(&mark, || target(0)) == PurgeState::Current
    };
    assert!(is_usable(&start(&folder, 0, &zero)));
    fs::remove_file(folder.path().join("2.journal")).unwrap();
    let journal = start(&folder, 0, &zero);
    assert!(!journal.has_history() && !is_usable(&journal));
    let new = journal.epochs.stamp().epoch();
    let mark = PurgeMark::new(journal.epochs.map_disk_stamp(new), Tags::default());
    assert_eq!(journal.epochs.purge_state(&mark, || target(0)), PurgeState::Current);
}
