//! The purge journal: persists the edge's purge state for its next start.
//!
//! An edge that starts with a journal has all purges up to its end, and follows the stream from
//! there. The stream resends whatever the journal may have lost. [`crate::purge::disk_validity`]
//! hides old responses until then.
//!
//! # Invariants
//! - A record is appended before anything relies on it, and after everything that it relies on: a
//!   purge before its epoch is published, a cursor after the purges and registers up to
//!   there.
//! - Local purges, which no stream resends, are on disk before the client gets its response
//!   ([`PurgeJournal::sync_local_purge`]).
//! - Nothing here blocks on the disk, except at startup.
//!
//! Out of scope: matching purges, and the file format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};

use meridian_control_tls::site_tls::{TICKETS_KEY, TLS_PREFIX as SECRETS};
use meridian_control_wire::DiskHistory;
use meridian_control_wire::cursor::Cursor;
use meridian_edge_disk::{
    CacheDir, Journal, JournalContents, JournalError, JournalSource, StandbyDir,
};
use meridian_edge_semantics::time::Now;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::purge::disk_validity::DiskValidity;
use crate::purge::epochs::{EpochLimits, Epochs, PersistedEpochs, PurgeLog};
use crate::purge::journal_records::{JournalMeta, JournalState, PersistedTimestamp, Record};
use crate::purge::relay::{LateChange, Relay};
use crate::purge::selector_table::NewestEpochs;

/// How long a response waits for a hung disk.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// How often the journal records that the edge is in sync.
const SYNC_RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// A point in time on all clocks.
#[derive(Debug, Clone, Copy)]
pub struct Timestamp {
    pub now: Now,
    pub since_boot: Duration,
}

/// Control plane state received before the restart.
#[derive(Debug, Clone, PartialEq)]
pub struct ResumeState {
    /// The cursor at which the stream resumes.
    pub cursor: Cursor,
    /// Registers for edges.
    pub registers: BTreeMap<String, Value>,
    /// All purges acknowledged before this time are applied.
    pub synced_at: Option<Instant>,
}

pub struct PurgeJournal {
    pub epochs: Arc<Epochs>,
    pub validity: Arc<DiskValidity>,
    /// The journal writer. Unset while nothing is persisted.
    log: OnceLock<Arc<JournalWriter>>,
    meta: Arc<Mutex<JournalMeta>>,
    /// Held while the metadata changes or a journal starts, so that each change is either in the
    /// initial snapshot or appended after it.
    change_lock: Mutex<()>,
    /// Whether the metadata is tracked: there is a disk, or there will be one.
    tracks_meta: bool,
    resumed: Option<ResumeState>,
    has_history: bool,
    /// The cache key fingerprints of the sites at the end of the journal that this process read.
    previous_key_rules: BTreeMap<String, u64>,
    /// Distinguishes this process from an earlier one with the same counts.
    run_id: u32,
}

/// State inherited from earlier processes.
struct PreviousState {
    epochs: Arc<Epochs>,
    meta: JournalMeta,
    /// See [`PurgeJournal::has_history`].
    has_history: bool,
    /// The machine has not rebooted since.
    is_same_boot: bool,
}

/// The open journal and its write state.
struct JournalWriter {
    journal: Journal,
    /// Number of local purges that are on disk, or whose write has failed.
    local_settled: Arc<AtomicU64>,
    /// A sync has timed out, so further responses do not wait until the disk recovers.
    is_stalled: Arc<AtomicBool>,
    /// The last sync time that was written.
    synced_at: Mutex<Option<Instant>>,
    /// Set once the journal goes to a new process.
    relay: OnceLock<Relay>,
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl PurgeLog for Arc<JournalWriter> {
    fn append(&self, purge: PersistedEpochs) {
        // In this order, a purge that comes too late for the journal finds the relay.
        self.journal.append(Record::Purge(purge.clone()).encode());
        if let Some(relay) = self.relay.get() {
            relay.send(LateChange::Purge(purge));
        }
    }
}

/// Provides the snapshot with which each journal file starts.
struct SnapshotSource {
    /// Weak, to avoid a reference cycle.
    epochs: Weak<Epochs>,
    meta: Arc<Mutex<JournalMeta>>,
    validity: Arc<DiskValidity>,
}

impl JournalSource for SnapshotSource {
    fn snapshot(&self) -> Option<Vec<Vec<u8>>> {
        // Read the metadata first, so that the purges up to its cursor are already in the table.
        let meta = self.meta.lock().clone();
        let epochs = self.epochs.upgrade()?;
        Some(JournalState { seed: epochs.seed(), epochs: epochs.snapshot(), meta }.into_records())
    }

    fn on_status_change(&self, is_writable: bool) {
        self.validity.set_off(!is_writable);
    }
}

/// Parses the journal read at startup. With a control plane, a lost tail is acceptable: the control
/// plane resends its purges, and detects missing local ones.
fn load_state(
    past: Result<JournalContents, JournalError>,
    has_control: bool,
) -> Result<Option<JournalState>, String> {
    let past = past.map_err(|error| error.to_string())?;
    if let Some(at) = past.truncated_at {
        if !has_control {
            return Err(format!("the journal is damaged after {at} bytes"));
        }
        info!(
            at,
            "the last purges before the power failure are lost: the control plane sends them again"
        );
    }
    JournalState::from_records(&past.records).map_err(|error| error.to_string())
}

/// Loads the journal, and fails if another process has applied purges without recording them.
fn load_complete_state(dir: &CacheDir, has_control: bool) -> Result<Option<JournalState>, String> {
    let state = load_state(Journal::read(dir), has_control)?;
    if state.is_some() && dir.has_standby_marker() {
        return Err("another process of this edge has run without the disk".to_owned());
    }
    Ok(state)
}

/// Converts a timestamp to this process's monotonic clock; `None` if a clock was set back.
fn to_instant(
    timestamp: PersistedTimestamp,
    start: &Timestamp,
    is_same_boot: bool,
) -> Option<Instant> {
    let (now, then) = if is_same_boot {
        (start.since_boot, timestamp.since_boot)
    } else {
        (start.now.wall.duration_since(UNIX_EPOCH).ok()?, timestamp.wall)
    };
    start.now.mono.checked_sub(now.checked_sub(Duration::from_millis(then))?)
}

impl PurgeJournal {
    /// Creates the purge state for an edge without a disk.
    pub(crate) fn without_disk(limits: EpochLimits, started_at: Instant) -> Self {
        let epochs = Epochs::new(limits, rand::random());
        let validity = Arc::new(DiskValidity::new_synced(started_at));
        Self {
            epochs,
            validity,
            log: OnceLock::new(),
            meta: Arc::default(),
            change_lock: Mutex::default(),
            tracks_meta: false,
            resumed: None,
            has_history: false,
            previous_key_rules: BTreeMap::new(),
            run_id: rand::random(),
        }
    }

    /// Creates the purge state for an edge whose disk is held by another process. If the journal
    /// written so far is readable, this process continues from there, and may use the disk later:
    /// see [`Self::take_over`]. `sync_timeout` as for [`Self::open`].
    pub(crate) fn for_handover(
        handover: Option<&StandbyDir>,
        limits: EpochLimits,
        sync_timeout: Option<Duration>,
        start: &Timestamp,
    ) -> Self {
        let state = handover.map_or(Ok(None), |handover| {
            load_state(handover.read_journal(), sync_timeout.is_some())
        });
        match state {
            Ok(Some(JournalState { seed, epochs, meta })) => {
                let epochs = Epochs::restore(limits, seed, epochs);
                let previous =
                    PreviousState { epochs, meta, has_history: true, is_same_boot: true };
                Self::from_previous(previous, sync_timeout, start)
            }
            Ok(None) => Self { tracks_meta: true, ..Self::without_disk(limits, start.now.mono) },
            Err(error) => {
                info!(
                    error,
                    "the purges of the other process are unknown: its disk cache will be discarded"
                );
                Self { tracks_meta: true, ..Self::without_disk(limits, start.now.mono) }
            }
        }
    }

    /// Continues from the state of earlier processes.
    fn from_previous(
        previous: PreviousState,
        sync_timeout: Option<Duration>,
        start: &Timestamp,
    ) -> Self {
        let PreviousState { epochs, meta, has_history, is_same_boot } = previous;
        let started_at = start.now.mono;
        let validity = sync_timeout.map_or_else(
            || DiskValidity::new_synced(started_at),
            |limit| DiskValidity::new_unsynced(started_at, limit),
        );
        let resumed = sync_timeout.and_then(|_| build_resume_state(&meta, start, is_same_boot));
        let previous_key_rules = meta.key_rules.clone();
        let meta = JournalMeta { starts: meta.starts.saturating_add(1), ..meta };
        Self {
            epochs,
            validity: Arc::new(validity),
            log: OnceLock::new(),
            meta: Arc::new(Mutex::new(meta)),
            change_lock: Mutex::default(),
            tracks_meta: true,
            resumed,
            has_history,
            previous_key_rules,
            run_id: rand::random(),
        }
    }

    /// Continues from the journal that the last process left in `dir`. `sync_timeout` is how long a
    /// request for an old response waits for missed purges; `None`: there is no control plane.
    /// Blocks.
    pub(crate) fn open(
        dir: &CacheDir,
        limits: EpochLimits,
        sync_timeout: Option<Duration>,
        start: &Timestamp,
    ) -> Self {
        let state = load_complete_state(dir, sync_timeout.is_some()).unwrap_or_else(|error| {
            warn!(
                error,
                "the purges from before the start are unknown: the disk cache is discarded"
            );
            None
        });
        let has_history = state.is_some();
        let (epochs, meta) = match state {
            Some(JournalState { seed, epochs, meta }) => {
                (Epochs::restore(limits, seed, epochs), meta)
            }
            None if dir.starts() <= 1 => (Epochs::new(limits, dir.seed()), JournalMeta::default()),
            None => (
                Epochs::restore(limits, dir.seed(), purge_all_epochs(start)),
                JournalMeta::default(),
            ),
        };
        let previous =
            PreviousState { epochs, meta, has_history, is_same_boot: dir.is_same_boot() };
        let journal = Self::from_previous(previous, sync_timeout, start);
        journal.start_log(dir);
        dir.remove_standby_markers();
        journal
    }

    /// Starts to persist the state in `dir`, which another process held until now. `handover` is
    /// the view of that directory from when this process started. `open_content` opens the cached
    /// content: with `true` it may stay, as all its purges are known; otherwise it must be cleared.
    /// Returns whether the takeover succeeded. Blocks.
    ///
    /// The standby marker of `handover` must stay until this returns, so that a restart in the
    /// middle of the takeover discards the content.
    pub(crate) fn take_over(
        &self,
        dir: &CacheDir,
        handover: Option<&StandbyDir>,
        open_content: impl FnOnce(bool) -> bool,
    ) -> bool {
        let last = load_state(Journal::read(dir), true).ok().flatten();
        let keep_content = handover.is_some_and(|handover| handover.is_clean_handover(dir))
            && last.as_ref().is_some_and(|last| self.merge_previous(last));
        if !keep_content && !Journal::remove(dir) || !open_content(keep_content) {
            return false;
        }
        {
            let mut meta = self.meta.lock();
            let last = last.unwrap_or_default().meta;
            meta.starts = last.starts.saturating_add(1);
            meta.local_purges = last.local_purges;
        }
        self.start_log(dir);
        true
    }

    /// Merges the purges that the previous process applied after this one read its journal.
    /// `false`: its stored responses still cannot be checked reliably.
    fn merge_previous(&self, last: &JournalState) -> bool {
        // This process has itself purged the sites whose cache key rules it changed.
        let keys = &last.meta.key_rules;
        let keys_match = *keys == self.previous_key_rules || *keys == self.meta.lock().key_rules;
        self.has_history
            && keys_match
            && last.seed == self.epochs.seed()
            && self.epochs.merge_previous(&last.epochs)
    }

    fn start_log(&self, dir: &CacheDir) {
        let local_settled = Arc::new(AtomicU64::new(self.meta.lock().local_purges));
        let epochs = Arc::downgrade(&self.epochs);
        let validity = Arc::clone(&self.validity);
        let source = SnapshotSource { epochs, meta: Arc::clone(&self.meta), validity };
        let last = Journal::last_number(dir); // before taking the locks, on which serving threads may wait
        let change_lock = self.change_lock.lock();
        let start = |last| Journal::start(dir, last, source);
        self.epochs.attach_log(|| match last.and_then(start) {
            Ok(journal) => {
                let log = Arc::new(JournalWriter {
                    journal,
                    local_settled,
                    is_stalled: Arc::default(),
                    synced_at: Mutex::default(),
                    relay: OnceLock::new(),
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
        drop(change_lock); // purges do not wait for the disk
        if let Some(log) = self.log.get() {
            log.journal.wait_for_snapshot();
        } else if !Journal::remove(dir) {
            warn!("could not remove the journal: do not start this edge with this folder again");
        }
    }

    /// Sends all further purges to `relay`, too. Call it before [`Self::close`].
    pub(crate) fn attach_relay(&self, relay: Relay) {
        if let Some(log) = self.log.get() {
            drop(log.relay.set(relay));
        }
    }

    /// Flushes the journal and releases it for the next process. Blocks.
    pub fn close(&self) {
        if let Some(log) = self.log.get() {
            log.journal.close();
        }
    }

    /// Whether registers and the cache key rules of sites have to be recorded.
    pub fn tracks_meta(&self) -> bool {
        self.tracks_meta
    }

    /// Whether the state is being written to disk.
    pub fn is_persistent(&self) -> bool {
        self.log.get().is_some()
    }

    /// Whether responses of an earlier process may be on disk, and their purges are known.
    pub fn has_history(&self) -> bool {
        self.has_history
    }

    /// Where the stream resumes; `None`: at its current end.
    pub fn resume_state(&self) -> Option<&ResumeState> {
        self.resumed.as_ref()
    }

    fn update_meta(&self, change: impl FnOnce(&mut JournalMeta) -> Option<Record>) {
        if !self.tracks_meta {
            return;
        }
        let _guard = self.change_lock.lock();
        let record = change(&mut self.meta.lock());
        if let Some((log, record)) = self.log.get().zip(record) {
            log.journal.append(record.encode());
        }
    }

    /// Records that everything up to `cursor` is applied.
    pub fn record_cursor(&self, cursor: &Cursor) {
        self.update_meta(|meta| {
            let is_new = meta.cursor.as_ref() != Some(cursor);
            meta.cursor = Some(cursor.clone());
            is_new.then(|| Record::Cursor(cursor.to_string()))
        });
    }

    /// Records a register value from the control plane; `None`: the register was removed.
    pub fn record_register(&self, key: &str, value: Option<&Value>) {
        self.update_meta(|meta| {
            let value = value.map(Value::to_string);
            if meta.registers.get(key) == value.as_ref() {
                return None;
            }
            match &value {
                Some(value) => drop(meta.registers.insert(key.to_owned(), value.clone())),
                None => drop(meta.registers.remove(key)),
            }
            Some(Record::Told { key: key.to_owned(), value })
        });
    }

    /// Removes all registers that are not in `keys`. Secrets stay if the replica lacks the ticket
    /// secrets, since its list then omits all secrets.
    pub fn retain_registers(&self, keys: &BTreeSet<String>) {
        if !self.tracks_meta {
            return;
        }
        let is_removed = |key: &&String| {
            !keys.contains(*key) && (!key.starts_with(SECRETS) || keys.contains(TICKETS_KEY))
        };
        let removed: Vec<String> =
            self.meta.lock().registers.keys().filter(is_removed).cloned().collect();
        removed.iter().for_each(|key| self.record_register(key, None));
    }

    /// The fingerprints last passed to [`Self::update_key_rules`], even before a restart.
    pub fn key_rules(&self) -> BTreeMap<String, u64> {
        self.meta.lock().key_rules.clone()
    }

    /// Replaces the fingerprints `old` with `current`. Call it after purging the sites that have changed.
    pub fn update_key_rules(&self, old: &BTreeMap<String, u64>, current: &BTreeMap<String, u64>) {
        let removed =
            old.keys().filter(|site| !current.contains_key(*site)).map(|site| (site, None));
        let new = current.iter().filter(|(site, rules)| old.get(*site) != Some(*rules));
        for (site, rules) in removed.chain(new.map(|(site, rules)| (site, Some(*rules)))) {
            self.update_meta(|meta| {
                match rules {
                    Some(rules) => drop(meta.key_rules.insert(site.clone(), rules)),
                    None => drop(meta.key_rules.remove(site)),
                }
                Some(Record::Keys { site: site.clone(), rules })
            });
        }
    }

    /// Records that all purges acknowledged before `at` are applied.
    pub fn record_sync(&self, at: Instant, now: impl FnOnce() -> Timestamp) {
        let Some(log) = self.log.get() else { return };
        let mut last = log.synced_at.lock();
        if last.is_some_and(|last| at < last + SYNC_RECORD_INTERVAL) {
            return;
        }
        *last = Some(at);
        let now = now();
        let age = now.now.mono.saturating_duration_since(at);
        let wall = now.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
        let since_boot = millis(now.since_boot.saturating_sub(age));
        let timestamp = PersistedTimestamp { since_boot, wall: millis(wall.saturating_sub(age)) };
        self.update_meta(|meta| {
            meta.synced_at = Some(timestamp);
            Some(Record::Complete(timestamp))
        });
    }

    /// Waits until a local purge is on disk. No stream resends these: they come from an unsafe
    /// method, or from the operator of an edge without a control plane. Call it after the purge,
    /// and before responding to the client.
    pub async fn sync_local_purge(&self) {
        let Some(log) = self.log.get() else { return };
        if let Some(relay) = log.relay.get() {
            let _elapsed = timeout(SYNC_TIMEOUT, relay.flush()).await;
            return;
        }
        let mut number = 0;
        self.update_meta(|meta| {
            meta.local_purges += 1;
            number = meta.local_purges;
            Some(Record::Counts { starts: meta.starts, own_purges: number })
        });
        if log.is_stalled.load(Ordering::Relaxed) {
            log.local_settled.fetch_max(number, Ordering::Relaxed);
            return;
        }
        let (sender, receiver) = oneshot::channel();
        let settled = Arc::clone(&log.local_settled);
        let is_stalled = Arc::clone(&log.is_stalled);
        log.journal.on_synced(move |synced| {
            // Also after a failed write, so that the control plane can detect that the disk lacks
            // this purge.
            settled.fetch_max(number, Ordering::Relaxed);
            is_stalled.store(false, Ordering::Relaxed);
            drop(sender.send(synced));
        });
        if timeout(SYNC_TIMEOUT, receiver).await.is_err() {
            log.local_settled.fetch_max(number, Ordering::Relaxed);
            log.is_stalled.store(true, Ordering::Relaxed);
            // The sync may have finished just now, before the flag was set, so let the next sync
            // clear it.
            let is_stalled = Arc::clone(&log.is_stalled);
            log.journal.on_synced(move |_synced| is_stalled.store(false, Ordering::Relaxed));
            warn!(
                "the disk does not respond: a restart now may bring back responses that an unsafe \
                 method invalidated"
            );
        }
    }

    /// The counters (starts and local purges) by which the control plane tracks this disk; `None`
    /// without a disk.
    pub fn history(&self) -> Option<DiskHistory> {
        let log = self.log.get()?;
        let (starts, own_purges) =
            (self.meta.lock().starts, log.local_settled.load(Ordering::Relaxed));
        Some(DiskHistory { starts, own_purges, run: self.run_id })
    }

    /// Whether the control plane has seen a later state of this disk, which means that it was
    /// restored from a backup.
    pub fn is_older_than(&self, reported: &DiskHistory) -> bool {
        self.history().is_some_and(|own| own.is_older_than(reported))
    }

    /// Continues from the counts that the control plane reports. Call it after purging everything.
    pub fn resume_counts_after(&self, reported: &DiskHistory) {
        let Some(log) = self.log.get() else { return };
        log.local_settled.fetch_max(reported.own_purges, Ordering::Relaxed);
        self.update_meta(|meta| {
            meta.starts = meta.starts.max(reported.starts.saturating_add(1));
            meta.local_purges = meta.local_purges.max(reported.own_purges);
            let starts = meta.starts;
            let own_purges = meta.local_purges;
            Some(Record::Counts { starts, own_purges })
        });
    }
}

/// The state without a journal: everything on disk is treated as purged.
fn purge_all_epochs(start: &Timestamp) -> PersistedEpochs {
    // Larger than any epoch assigned before.
    let wall = start.now.wall.duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = wall.as_secs() << 20;
    let all = NewestEpochs { hard: epoch + 1, soft: 0 };
    PersistedEpochs { epoch, all, selectors: Vec::new() }
}

fn build_resume_state(
    meta: &JournalMeta,
    start: &Timestamp,
    is_same_boot: bool,
) -> Option<ResumeState> {
    let registers = meta.registers.iter().filter_map(|(key, value)| {
        let value = serde_json::from_str(value).ok()?;
        Some((key.clone(), value))
    });
    Some(ResumeState {
        cursor: meta.cursor.clone()?,
        registers: registers.collect(),
        synced_at: meta.synced_at.and_then(|timestamp| to_instant(timestamp, start, is_same_boot)),
    })
}

#[cfg(test)]
mod tests;
