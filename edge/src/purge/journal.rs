//! What the edge knows of purges, kept on disk for its next start.
//!
//! An edge that starts with a journal knows all purges up to its end, and follows the stream from there. What the
//! journal may have lost, the stream tells again. [`crate::purge::disk_validity`] hides old responses until then.
//!
//! # Invariants
//! - A record is added before what it says can be relied on, and after all that it relies on: a purge before its
//!   number is published, a position of the stream after the purges and registers up to there.
//! - Purges that no stream tells again are on disk before the client has its answer ([`PurgeJournal::keep_own`]).
//! - Nothing here waits for the disk, except at the start.
//!
//! Absent on purpose: what purges match, and files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};

use meridian_control_tls::site_tls::{PREFIX as SECRETS, TICKETS};
use meridian_control_wire::DiskHistory;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_disk::{Folder, Journal, JournalError, Past, Source, Waiting};
use meridian_edge_rules::time::Now;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::purge::disk_validity::DiskValidity;
use crate::purge::epochs::{Epochs, KeptEpochs, Limits, PurgeLog};
use crate::purge::journal_records::{Facts, KeptMoment, Memory, Record};
use crate::purge::selector_table::Newest;

/// How long an answer waits for a disk that hangs.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// How often the journal says that all purges are known.
const COMPLETE_EVERY: Duration = Duration::from_secs(1);

/// A moment on all clocks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) now: Now,
    /// Time since the system has started.
    pub(crate) since_boot: Duration,
}

/// What the control plane had told before the start.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Resumed {
    /// The position from which the stream goes on.
    pub(crate) cursor: Cursor,
    /// Registers for edges.
    pub(crate) told: BTreeMap<String, Value>,
    /// All purges are known that were acknowledged before.
    pub(crate) complete: Option<Instant>,
}

/// See the module.
pub(crate) struct PurgeJournal {
    pub(crate) epochs: Arc<Epochs>,
    pub(crate) validity: Arc<DiskValidity>,
    /// Unset: nothing outlives this process, so far.
    log: OnceLock<Arc<Log>>,
    facts: Arc<Mutex<Facts>>,
    /// Held while facts change, or while a journal begins: each change is in its beginning, or after it.
    changing: Mutex<()>,
    /// Whether the facts are complete: there is a disk, or there will be one.
    has_facts: bool,
    resumed: Option<Resumed>,
    has_old: bool,
    /// How sites wrote their keys at the end of the journal that this process has read.
    keys_before: BTreeMap<String, u64>,
    /// Distinguishes this process from an earlier one with the same counts.
    run: u32,
}

/// What a process knows of those before it.
struct Before {
    epochs: Arc<Epochs>,
    facts: Facts,
    /// See [`PurgeJournal::has_old`].
    has_old: bool,
    /// The system has not started anew since.
    is_same_boot: bool,
}

/// The journal, and what it has said.
struct Log {
    journal: Journal,
    /// Own purges that are on disk, or that the disk has refused.
    own_settled: Arc<AtomicU64>,
    /// An answer has waited for the disk in vain, so others do not, until it answers.
    hangs: Arc<AtomicBool>,
    /// When all purges were known, as written last.
    complete: Mutex<Option<Instant>>,
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl PurgeLog for Arc<Log> {
    fn purged(&self, purge: KeptEpochs) {
        self.journal.append(Record::Purge(purge).bytes());
    }
}

/// What a journal begins with, whenever it does.
struct Everything {
    /// Not counted: otherwise neither would ever be dropped.
    epochs: Weak<Epochs>,
    facts: Arc<Mutex<Facts>>,
    validity: Arc<DiskValidity>,
}

impl Source for Everything {
    fn snapshot(&self) -> Option<Vec<Vec<u8>>> {
        // Read first: the purges up to its position are then in the table.
        let facts = self.facts.lock().clone();
        let epochs = self.epochs.upgrade()?;
        Some(Memory { seed: epochs.seed(), epochs: epochs.kept(), facts }.snapshot())
    }

    fn changed(&self, works: bool) {
        self.validity.set_off(!works);
    }
}

/// What was read at the start, if it can be used. Its end may be lost if there is a control plane: that tells its
/// purges again, and notices if own ones are missing.
fn read(past: Result<Past, JournalError>, has_control: bool) -> Result<Option<Memory>, String> {
    let past = past.map_err(|error| error.to_string())?;
    if let Some(at) = past.ended_at {
        if !has_control {
            return Err(format!("the journal is damaged after {at} bytes"));
        }
        info!(
            at,
            "the last purges before the power failure are lost: the control plane sends them again"
        );
    }
    Memory::read(&past.records).map_err(|error| error.to_string())
}

/// The same, unless there were purges that it lacks.
fn read_all(folder: &Folder, has_control: bool) -> Result<Option<Memory>, String> {
    let memory = read(Journal::read(folder), has_control)?;
    if memory.is_some() && folder.was_passed_over() {
        return Err("another process of this edge has run without the disk".to_owned());
    }
    Ok(memory)
}

/// The moment on this process's clock; `None` if a clock was set back.
fn instant(moment: KeptMoment, start: &Moment, is_same_boot: bool) -> Option<Instant> {
    let (now, then) = if is_same_boot {
        (start.since_boot, moment.since_boot)
    } else {
        (start.now.wall.duration_since(UNIX_EPOCH).ok()?, moment.wall)
    };
    start.now.mono.checked_sub(now.checked_sub(Duration::from_millis(then))?)
}

impl PurgeJournal {
    /// For an edge without a disk.
    pub(crate) fn none(limits: Limits, began: Instant) -> Self {
        let (epochs, validity) =
            (Epochs::new(limits, rand::random()), Arc::new(DiskValidity::open(began)));
        Self {
            epochs,
            validity,
            log: OnceLock::new(),
            facts: Arc::default(),
            changing: Mutex::default(),
            has_facts: false,
            resumed: None,
            has_old: false,
            keys_before: BTreeMap::new(),
            run: rand::random(),
        }
    }

    /// For an edge whose disk another process has now. If this one can read what that has written so far, it goes on
    /// from there, and may use the disk later: see [`Self::adopt`]. `patience` as for [`Self::open`].
    pub(crate) fn waiting(
        before: Option<&Waiting>,
        limits: Limits,
        patience: Option<Duration>,
        start: &Moment,
    ) -> Self {
        let memory = before.map_or(Ok(None), |before| read(before.past(), patience.is_some()));
        match memory {
            Ok(Some(Memory { seed, epochs, facts })) => {
                let epochs = Epochs::restored(limits, seed, epochs);
                let before = Before { epochs, facts, has_old: true, is_same_boot: true };
                Self::after(before, patience, start)
            }
            Ok(None) => Self { has_facts: true, ..Self::none(limits, start.now.mono) },
            Err(error) => {
                info!(
                    error,
                    "the purges of the other process are unknown: its disk cache will be discarded"
                );
                Self { has_facts: true, ..Self::none(limits, start.now.mono) }
            }
        }
    }

    /// Goes on with what is known from before.
    fn after(before: Before, patience: Option<Duration>, start: &Moment) -> Self {
        let Before { epochs, facts, has_old, is_same_boot } = before;
        let began = start.now.mono;
        let validity = patience
            .map_or_else(|| DiskValidity::open(began), |most| DiskValidity::behind(began, most));
        let resumed = patience.and_then(|_| resumed(&facts, start, is_same_boot));
        let keys_before = facts.keys.clone();
        let facts = Facts { starts: facts.starts.saturating_add(1), ..facts };
        Self {
            epochs,
            validity: Arc::new(validity),
            log: OnceLock::new(),
            facts: Arc::new(Mutex::new(facts)),
            changing: Mutex::default(),
            has_facts: true,
            resumed,
            has_old,
            keys_before,
            run: rand::random(),
        }
    }

    /// Goes on with what the last process has left in `folder`. `patience` is that of a request for an old
    /// response; `None`: there is no control plane. Blocks.
    pub(crate) fn open(
        folder: &Folder,
        limits: Limits,
        patience: Option<Duration>,
        start: &Moment,
    ) -> Self {
        let memory = read_all(folder, patience.is_some()).unwrap_or_else(|error| {
            warn!(
                error,
                "the purges from before the start are unknown: the disk cache is discarded"
            );
            None
        });
        let has_old = memory.is_some();
        let (epochs, facts) = match memory {
            Some(Memory { seed, epochs, facts }) => (Epochs::restored(limits, seed, epochs), facts),
            None if folder.starts() <= 1 => {
                (Epochs::hashed_by(limits, folder.seed()), Facts::default())
            }
            None => (Epochs::restored(limits, folder.seed(), unknown(start)), Facts::default()),
        };
        let before = Before { epochs, facts, has_old, is_same_boot: folder.same_boot() };
        let journal = Self::after(before, patience, start);
        journal.begin(folder);
        folder.forget_passing_over();
        journal
    }

    /// From now on, what this process knows is kept in `folder`, which another process has had until now. `before` is
    /// how that folder was when this process began. `take` puts it to use: with `true`, what is there may stay, as all
    /// purges of it are known; else it has to go. Returns whether that worked. Blocks.
    ///
    /// The mark of `before` has to stay until then: a start in the middle of this uses nothing.
    pub(crate) fn adopt(
        &self,
        folder: &Folder,
        before: Option<&Waiting>,
        take: impl FnOnce(bool) -> bool,
    ) -> bool {
        let last = read(Journal::read(folder), true).ok().flatten();
        let may_stay = before.is_some_and(|before| before.is_followed_by(folder))
            && last.as_ref().is_some_and(|last| self.learn(last));
        if !may_stay && !Journal::remove(folder) || !take(may_stay) {
            return false;
        }
        {
            let (mut facts, last) = (self.facts.lock(), last.unwrap_or_default().facts);
            facts.starts = last.starts.saturating_add(1);
            facts.own_purges = last.own_purges;
        }
        self.begin(folder);
        true
    }

    /// Takes in what the last process has purged since this one has read its journal. `false`: that is not enough to
    /// judge what it has stored.
    fn learn(&self, last: &Memory) -> bool {
        // This process has purged the sites that it writes differently itself.
        let keys = &last.facts.keys;
        let are_known = *keys == self.keys_before || *keys == self.facts.lock().keys;
        self.has_old
            && are_known
            && last.seed == self.epochs.seed()
            && self.epochs.learn(&last.epochs)
    }

    fn begin(&self, folder: &Folder) {
        let own_settled = Arc::new(AtomicU64::new(self.facts.lock().own_purges));
        let (epochs, validity) = (Arc::downgrade(&self.epochs), Arc::clone(&self.validity));
        let everything = Everything { epochs, facts: Arc::clone(&self.facts), validity };
        let last = Journal::last(folder); // before the locks, for which threads that serve may wait
        let changing = self.changing.lock();
        let start = |last| Journal::start(folder, last, everything);
        self.epochs.log_to(|| match last.and_then(start) {
            Ok(journal) => {
                let log = Arc::new(Log {
                    journal,
                    own_settled,
                    hangs: Arc::default(),
                    complete: Mutex::default(),
                });
                drop(self.log.set(Arc::clone(&log)));
                Some(Box::new(log))
            }
            Err(error) => {
                warn!(%error, "the disk cache will be discarded at the next start");
                self.validity.set_off(true);
                None
            }
        });
        drop(changing); // purges do not wait for the disk
        if let Some(log) = self.log.get() {
            log.journal.wait();
        } else if !Journal::remove(folder) {
            warn!("could not remove the journal: do not start this edge with this folder again");
        }
    }

    /// Writes all of it, and leaves the folder to the next process. Blocks.
    pub(crate) fn close(&self) {
        if let Some(log) = self.log.get() {
            log.journal.close();
        }
    }

    /// Whether it has to know registers and the keys of sites.
    pub(crate) fn has_facts(&self) -> bool {
        self.has_facts
    }

    /// Whether anything outlives this process.
    pub(crate) fn is_kept(&self) -> bool {
        self.log.get().is_some()
    }

    /// Whether responses of an earlier life may be on disk, and their purges are known.
    pub(crate) fn has_old(&self) -> bool {
        self.has_old
    }

    /// Where the stream goes on; `None`: at the present.
    pub(crate) fn resumed(&self) -> Option<&Resumed> {
        self.resumed.as_ref()
    }

    fn change(&self, change: impl FnOnce(&mut Facts) -> Option<Record>) {
        if !self.has_facts {
            return;
        }
        let _changing = self.changing.lock();
        let record = change(&mut self.facts.lock());
        if let Some((log, record)) = self.log.get().zip(record) {
            log.journal.append(record.bytes());
        }
    }

    /// Everything up to `cursor` is applied.
    pub(crate) fn passed(&self, cursor: &Cursor) {
        self.change(|facts| {
            let is_news = facts.cursor.as_ref() != Some(cursor);
            facts.cursor = Some(cursor.clone());
            is_news.then(|| Record::Cursor(cursor.to_string()))
        });
    }

    /// The control plane has told the value of a register; `None`: it was removed.
    pub(crate) fn told(&self, key: &str, value: Option<&Value>) {
        self.change(|facts| {
            let value = value.map(Value::to_string);
            if facts.told.get(key) == value.as_ref() {
                return None;
            }
            match &value {
                Some(value) => drop(facts.told.insert(key.to_owned(), value.clone())),
                None => drop(facts.told.remove(key)),
            }
            Some(Record::Told { key: key.to_owned(), value })
        });
    }

    /// All other registers were removed. A replica that knows no secrets of tickets says nothing about secrets.
    pub(crate) fn keep_only(&self, keys: &BTreeSet<String>) {
        if !self.has_facts {
            return;
        }
        let is_gone = |key: &&String| {
            !keys.contains(*key) && (!key.starts_with(SECRETS) || keys.contains(TICKETS))
        };
        let gone: Vec<String> = self.facts.lock().told.keys().filter(is_gone).cloned().collect();
        gone.iter().for_each(|key| self.told(key, None));
    }

    /// What [`Self::writes_keys`] was told last, also before a restart.
    pub(crate) fn keys(&self) -> BTreeMap<String, u64> {
        self.facts.lock().keys.clone()
    }

    /// The sites write their keys by these rules. Call it after the purges of those that have changed.
    pub(crate) fn writes_keys(&self, now: &BTreeMap<String, u64>) {
        self.update_keys(&self.keys(), now);
    }

    /// Like [`Self::writes_keys`], for the sites in `before` and `now` only.
    pub(crate) fn update_keys(&self, before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) {
        let gone = before.keys().filter(|site| !now.contains_key(*site)).map(|site| (site, None));
        let new = now.iter().filter(|(site, rules)| before.get(*site) != Some(*rules));
        for (site, rules) in gone.chain(new.map(|(site, rules)| (site, Some(*rules)))) {
            self.change(|facts| {
                match rules {
                    Some(rules) => drop(facts.keys.insert(site.clone(), rules)),
                    None => drop(facts.keys.remove(site)),
                }
                Some(Record::Keys { site: site.clone(), rules })
            });
        }
    }

    /// All purges are known that were acknowledged before `at`.
    pub(crate) fn complete(&self, at: Instant, now: impl FnOnce() -> Moment) {
        let Some(log) = self.log.get() else { return };
        let mut last = log.complete.lock();
        if last.is_some_and(|last| at < last + COMPLETE_EVERY) {
            return;
        }
        *last = Some(at);
        let now = now();
        let age = now.now.mono.saturating_duration_since(at);
        let wall = now.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        let since_boot = millis(now.since_boot.saturating_sub(age));
        let moment = KeptMoment { since_boot, wall: millis(wall.saturating_sub(age)) };
        self.change(|facts| {
            facts.complete = Some(moment);
            Some(Record::Complete(moment))
        });
    }

    /// Waits until a purge is on disk that no stream tells again: of an unsafe method, or by an operator of an
    /// edge without a control plane. Call it after the purge, and before the client has its answer.
    pub(crate) async fn keep_own(&self) {
        let Some(log) = self.log.get() else { return };
        let mut number = 0;
        self.change(|facts| {
            facts.own_purges += 1;
            number = facts.own_purges;
            Some(Record::Counts { starts: facts.starts, own_purges: number })
        });
        if log.hangs.load(Ordering::Relaxed) {
            log.own_settled.fetch_max(number, Ordering::Relaxed);
            return;
        }
        let (tell, told) = oneshot::channel();
        let (settled, hangs) = (Arc::clone(&log.own_settled), Arc::clone(&log.hangs));
        log.journal.synced(move |synced| {
            // Of a refused one, too: the control plane then knows that the disk misses it.
            settled.fetch_max(number, Ordering::Relaxed);
            hangs.store(false, Ordering::Relaxed);
            drop(tell.send(synced));
        });
        if timeout(MAX_WAIT, told).await.is_err() {
            log.own_settled.fetch_max(number, Ordering::Relaxed);
            log.hangs.store(true, Ordering::Relaxed);
            // The disk may have answered just now: its next answer counts.
            let hangs = Arc::clone(&log.hangs);
            log.journal.synced(move |_synced| hangs.store(false, Ordering::Relaxed));
            warn!(
                "the disk does not respond: a restart now may bring back responses that an unsafe \
                 method invalidated"
            );
        }
    }

    /// What the control plane remembers of this disk; `None`: there is none.
    pub(crate) fn history(&self) -> Option<DiskHistory> {
        let log = self.log.get()?;
        let (starts, own_purges) =
            (self.facts.lock().starts, log.own_settled.load(Ordering::Relaxed));
        Some(DiskHistory { starts, own_purges, run: self.run })
    }

    /// Whether the control plane remembers a later state than that of this disk: it was put back from an
    /// older copy.
    pub(crate) fn is_older_than(&self, known: &DiskHistory) -> bool {
        self.history().is_some_and(|own| own.is_older_than(known))
    }

    /// Goes on from the counts that the control plane knows. Call it after the purge of everything.
    pub(crate) fn go_on_after(&self, known: &DiskHistory) {
        let Some(log) = self.log.get() else { return };
        log.own_settled.fetch_max(known.own_purges, Ordering::Relaxed);
        self.change(|facts| {
            facts.starts = facts.starts.max(known.starts.saturating_add(1));
            facts.own_purges = facts.own_purges.max(known.own_purges);
            let (starts, own_purges) = (facts.starts, facts.own_purges);
            Some(Record::Counts { starts, own_purges })
        });
    }
}

/// Without a journal: everything that may be on disk counts as purged.
fn unknown(start: &Moment) -> KeptEpochs {
    // Larger than any number that was given before.
    let wall = start.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    let number = wall.as_secs() << 20;
    let all = Newest { hard: number + 1, soft: 0 };
    KeptEpochs { number, all, selectors: Vec::new() }
}

fn resumed(facts: &Facts, start: &Moment, is_same_boot: bool) -> Option<Resumed> {
    let told = facts.told.iter().filter_map(|(key, value)| {
        let value = serde_json::from_str(value).ok()?;
        Some((key.clone(), value))
    });
    Some(Resumed {
        cursor: facts.cursor.clone()?,
        told: told.collect(),
        complete: facts.complete.and_then(|moment| instant(moment, start, is_same_boot)),
    })
}

#[cfg(test)]
mod tests;
