//! The tables of the state machine, on redb.
//!
//! Returns rows; the machine interprets them. Every call blocks on the disk.
//!
//! # Invariants
//! - Each call of [`Tables::write`] is atomic, for readers and after a crash. With
//!   [`Durability::Immediate`] it and everything before it is on disk when it returns. With `None`
//!   a crash may undo the latest calls, in order.
//! - Calls with `None` share one transaction until the next read, because a commit costs as much as
//!   a dozen writes.
//! - After a crash, a file whose last sync was quick to repair opens at once; any other one is read
//!   completely. Such a sync takes more than twice as long, so changes do not wait for it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use meridian_config::units::Region;
use meridian_control_wire::Intent;
use parking_lot::{Mutex, MutexGuard};
use redb::{
    Durability, ReadTransaction, ReadableTable, ReadableTableMetadata, Table, TableDefinition,
    WriteTransaction,
};
use serde::de::DeserializeOwned;

use crate::error::StoreError;
use crate::replication::command::Revision;
use crate::replication::disk::Disk;
use crate::replication::disk::reopening::Reopening;
use crate::replication::edge_observer::EdgeRow;
use crate::replication::folded_purges::Edit;
use crate::replication::incarnations::Incarnations;
use crate::replication::machine::engine::Engine;
use crate::replication::machine::marks::{Marks, NEEDED};
use crate::replication::store::{Entry, Row};
use crate::replication::version::VERSION;

const FILE: &str = "journal.redb";
const FORMAT: u64 = 3;

/// Byte limit of one read.
const PAGE_BYTES: usize = 2 << 20;

pub(crate) const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
pub(crate) const FOLDED: TableDefinition<'_, &[u8], u64> = TableDefinition::new("folded");
pub(crate) const REGISTERS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("registers");
/// Fingerprint of the request, entry, time and id, by key.
pub(crate) const KEYS: TableDefinition<'_, &[u8], (&[u8], u64, u64, &str)> =
    TableDefinition::new("keys");
/// Keys by time and entry.
pub(crate) const KEY_TIMES: TableDefinition<'_, (u64, u64), &[u8]> =
    TableDefinition::new("key_times");
pub(crate) const LIVES: TableDefinition<'_, u64, u64> = TableDefinition::new("lives");
pub(crate) const CLUSTER: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("cluster");
pub(crate) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
pub(crate) const EDGES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("edges");
pub(crate) const INTENTS: TableDefinition<'_, &str, &str> = TableDefinition::new("intents");
/// Engine data needed after a restart, written together with the rows it describes.
pub(crate) const NOTES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("notes");
/// Format and engine of this file.
pub(crate) const FILE_META: TableDefinition<'_, &str, u64> = TableDefinition::new("file");

/// A used key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyRow {
    pub(crate) fingerprint: Vec<u8>,
    pub(crate) seq: u64,
    pub(crate) at_ms: u64,
    pub(crate) id: String,
}

impl From<(&[u8], u64, u64, &str)> for KeyRow {
    fn from((fingerprint, seq, at_ms, id): (&[u8], u64, u64, &str)) -> Self {
        Self { fingerprint: fingerprint.to_owned(), seq, at_ms, id: id.to_owned() }
    }
}

/// Names and values that the engine stores.
pub(crate) type Notes = Vec<(String, Vec<u8>)>;

/// The open file.
pub(crate) struct Tables {
    /// A transaction that is not committed yet.
    open: Mutex<Option<WriteTransaction>>,
    database: Reopening,
    file: PathBuf,
    /// Makes every sync quick to repair: only for rare ones.
    repairs_quickly: bool,
    /// Whether the last sync was not.
    unsettled: AtomicBool,
    /// An error occurred: until [`Self::reopen`], redb may refuse everything.
    broken: AtomicBool,
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tables").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Tables {
    /// Opens or creates the file on `disk`.
    pub(crate) fn open(disk: &dyn Disk, engine: Engine) -> Result<Self, StoreError> {
        let database = Reopening::open(disk, FILE)?;
        let file = database.file().to_owned();
        let repairs_quickly = engine.has_own_log();
        let (unsettled, broken) = (AtomicBool::new(false), AtomicBool::new(false));
        let open = Mutex::default();
        let tables = Self { open, database, file, repairs_quickly, unsettled, broken };
        tables.prepare(engine)?;
        Ok(tables)
    }

    /// Creates the tables, so that reads always find them. Refuses another format or engine.
    fn prepare(&self, engine: Engine) -> Result<(), StoreError> {
        let prepared = || {
            let mut transaction = self.database.begin_write()?;
            transaction.set_quick_repair(true);
            let found = {
                let mut file = transaction.open_table(FILE_META)?;
                let format = file.get("format")?.map(|format| format.value());
                // The first format stored it there.
                let meta = transaction.open_table(META)?;
                let first = meta.get("format")?.map(|format| format.value());
                let needed = meta.get(NEEDED)?.map_or(0, |needed| needed.value());
                let owner = file.get("engine")?.map(|engine| engine.value());
                if format.is_none() && first.is_none() {
                    file.insert("format", FORMAT)?;
                    file.insert("engine", engine as u64)?;
                }
                (format.or(first).unwrap_or(FORMAT), owner.unwrap_or(engine as u64), needed)
            };
            make(&transaction)?;
            let (format, owner, needed) = found;
            if (format, owner) == (FORMAT, engine as u64) && needed <= VERSION {
                transaction.commit()?;
            } else {
                transaction.abort()?;
            }
            Ok(found)
        };
        let (format, owner, needed) = prepared().map_err(|fault| self.store_error(fault))?;
        let file = self.file.clone();
        if format != FORMAT {
            return Err(StoreError::Format { file, found: format, known: FORMAT });
        }
        if owner != engine as u64 {
            return Err(StoreError::Engine { file });
        }
        if needed > VERSION {
            return Err(StoreError::Newer { file, found: needed, known: VERSION });
        }
        Ok(())
    }

    /// The engine's notes.
    pub(crate) fn notes(&self) -> Result<Notes, StoreError> {
        self.reading(|transaction| {
            let mut notes = Notes::new();
            for row in transaction.open_table(NOTES)?.iter()? {
                let (name, value) = row?;
                notes.push((name.value().to_owned(), value.value().to_owned()));
            }
            Ok(notes)
        })
    }

    /// At most `most` entries after `after`; fewer if they are large.
    pub(crate) fn entries(&self, after: u64, most: usize) -> Result<Vec<Entry>, StoreError> {
        self.reading(|transaction| {
            let log = transaction.open_table(LOG)?;
            let (mut entries, mut size) = (Vec::new(), 0);
            for row in log.range(after.saturating_add(1)..)?.take(most) {
                if size > PAGE_BYTES {
                    break;
                }
                let (seq, row) = row?;
                size += row.value().len();
                let seq = seq.value();
                entries.push(Entry { seq, row: parsed("log", &seq, row.value())? });
            }
            Ok(entries)
        })
    }

    /// A snapshot of the tables.
    pub(crate) fn view(&self) -> Result<ReadTransaction, StoreError> {
        self.seen().map_err(|fault| self.store_error(fault))
    }

    fn open_one(&self) -> MutexGuard<'_, Option<WriteTransaction>> {
        // After a panic this is still a transaction or `None`.
        self.open.lock()
    }

    /// A read transaction that includes everything written so far.
    fn seen(&self) -> Result<ReadTransaction, Fault> {
        let mut open = self.open_one(); // held until the commit, so that no reader misses it
        if let Some(mut transaction) = open.take() {
            transaction.set_durability(Durability::None)?;
            transaction.commit()?;
        }
        Ok(self.database.begin_read()?)
    }

    /// The open transaction, or a new one.
    fn begun(
        &self,
        open: &mut Option<WriteTransaction>,
    ) -> Result<WriteTransaction, redb::TransactionError> {
        open.take().map_or_else(|| self.database.begin_write(), Ok)
    }

    /// Runs `job` in one transaction. It is on disk when this returns, or had no effect.
    pub(crate) fn replace(
        &self,
        job: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let replaced = || {
            drop(self.seen()?); // keeps earlier writes if this fails
            let mut transaction = self.database.begin_write()?;
            transaction.set_quick_repair(true);
            let done = job(&transaction);
            if done.is_ok() {
                transaction.commit()?;
            } else {
                transaction.abort()?;
            }
            Ok(done)
        };
        let done = replaced().map_err(|fault| self.store_error(fault))?;
        done.map_err(|source| StoreError::File { file: self.file.clone(), source })
    }

    /// Runs `job` in one transaction, which is committed if `job` reports a change. An error may
    /// undo writes that are not on disk yet.
    pub(crate) fn write<T>(
        &self,
        durability: Durability,
        job: impl FnOnce(&mut Writing<'_>) -> Result<(T, bool), Fault>,
    ) -> Result<T, StoreError> {
        let written = || {
            let mut open = self.open_one();
            let went_on = open.is_some();
            let transaction = self.begun(&mut open)?;
            let (done, changed) = job(&mut Writing::of(&transaction)?)?;
            match durability {
                Durability::None if changed || went_on => *open = Some(transaction),
                _ if changed || went_on => self.commit(transaction, self.repairs_quickly)?,
                _ => transaction.abort()?,
            }
            Ok(done)
        };
        written().map_err(|fault| self.store_error(fault))
    }

    /// Waits until everything written is on disk.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let synced = || {
            let mut open = self.open_one();
            let transaction = self.begun(&mut open)?;
            self.commit(transaction, true) // immediate: includes everything before it
        };
        synced().map_err(|fault| self.store_error(fault))
    }

    /// Whether an error occurred since the file was opened.
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }

    /// Notes that the file lacks changes, as after an error.
    pub(crate) fn set_broken(&self) {
        self.broken.store(true, Ordering::Relaxed);
    }

    /// Opens the file anew. Writes that were not on disk are lost.
    pub(crate) fn reopen(&self) -> Result<(), StoreError> {
        let mut open = self.open_one();
        drop(open.take());
        self.database.reopen()?;
        self.unsettled.store(true, Ordering::Relaxed);
        self.broken.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this file would be read completely after a crash now: [`Self::sync`] changes that.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.unsettled.load(Ordering::Relaxed)
    }

    /// Commits `transaction`, which is on disk then.
    fn commit(&self, mut transaction: WriteTransaction, quick: bool) -> Result<(), Fault> {
        transaction.set_quick_repair(quick);
        transaction.commit()?;
        self.unsettled.store(!quick, Ordering::Relaxed);
        Ok(())
    }

    /// Runs `job` on the current tables.
    pub(crate) fn reading<T>(
        &self,
        job: impl FnOnce(&ReadTransaction) -> Result<T, Fault>,
    ) -> Result<T, StoreError> {
        let read = || job(&self.seen()?);
        read().map_err(|fault| self.store_error(fault))
    }

    fn store_error(&self, fault: Fault) -> StoreError {
        let file = self.file.clone();
        match fault {
            Fault::Database(source) => {
                self.broken.store(true, Ordering::Relaxed);
                match *source {
                    redb::Error::Corrupted(why) => StoreError::Damaged { file, why },
                    source => StoreError::Database { file, source: Box::new(source) },
                }
            }
            Fault::Row { table, row, why } => StoreError::Row { file, table, row, why },
        }
    }
}

/// An error within a transaction.
#[derive(Debug)]
pub(crate) enum Fault {
    Database(Box<redb::Error>),
    Row { table: &'static str, row: String, why: String },
}

macro_rules! faults {
    ($($error:ident),*) => {$(
        impl From<redb::$error> for Fault {
            fn from(error: redb::$error) -> Self {
                Self::Database(Box::new(error.into()))
            }
        }
    )*};
}

faults!(TransactionError, TableError, StorageError, CommitError, SetDurabilityError);

pub(crate) fn parsed<T: DeserializeOwned>(
    table: &'static str,
    row: &impl ToString,
    bytes: &[u8],
) -> Result<T, Fault> {
    serde_json::from_slice(bytes).map_err(|why| nonsense(table, row, &why))
}

pub(crate) fn nonsense(table: &'static str, row: &impl ToString, why: &impl ToString) -> Fault {
    Fault::Row { table, row: row.to_string(), why: why.to_string() }
}

fn make(transaction: &WriteTransaction) -> Result<(), Fault> {
    transaction.open_table(LOG)?;
    transaction.open_table(FOLDED)?;
    transaction.open_table(REGISTERS)?;
    transaction.open_table(KEYS)?;
    transaction.open_table(KEY_TIMES)?;
    transaction.open_table(LIVES)?;
    transaction.open_table(CLUSTER)?;
    transaction.open_table(META)?;
    transaction.open_table(EDGES)?;
    transaction.open_table(INTENTS)?;
    transaction.open_table(NOTES)?;
    Ok(())
}

/// The tables within one transaction. Rarely used ones are opened on demand.
pub(crate) struct Writing<'t> {
    pub(crate) transaction: &'t WriteTransaction,
    pub(crate) log: Table<'t, u64, &'static [u8]>,
    pub(crate) keys: Table<'t, &'static [u8], (&'static [u8], u64, u64, &'static str)>,
    key_times: Table<'t, (u64, u64), &'static [u8]>,
}

impl<'t> Writing<'t> {
    fn of(transaction: &'t WriteTransaction) -> Result<Self, Fault> {
        Ok(Self {
            transaction,
            log: transaction.open_table(LOG)?,
            keys: transaction.open_table(KEYS)?,
            key_times: transaction.open_table(KEY_TIMES)?,
        })
    }

    /// Appends an entry, and returns its bytes.
    pub(crate) fn append(&mut self, seq: u64, row: &Row) -> Result<u64, Fault> {
        let row = json(row);
        self.log.insert(seq, row.as_slice())?;
        Ok(length(&row))
    }

    /// Removes the oldest entry, and returns its bytes. An unreadable one is returned as `None`:
    /// readers that miss it must not rely on the folded purges.
    pub(crate) fn take_oldest(&mut self) -> Result<Option<(u64, u64, Option<Row>)>, Fault> {
        let Some((seq, row)) = self.log.pop_first()? else { return Ok(None) };
        let (seq, row) = (seq.value(), row.value());
        Ok(Some((seq, length(row), serde_json::from_slice(row).ok())))
    }

    pub(crate) fn edit_folded(&mut self, edits: &[Edit]) -> Result<(), Fault> {
        let mut folded = self.transaction.open_table(FOLDED)?;
        for edit in edits {
            match edit {
                Edit::Put(target, seq) => drop(folded.insert(json(&**target).as_slice(), seq)?),
                Edit::Remove(target) => drop(folded.remove(json(&**target).as_slice())?),
            }
        }
        Ok(())
    }

    pub(crate) fn put_register(&mut self, key: &str, to: &Revision) -> Result<(), Fault> {
        self.transaction.open_table(REGISTERS)?.insert(key, json(to).as_slice())?;
        Ok(())
    }

    pub(crate) fn forget_register(&mut self, key: &str) -> Result<(), Fault> {
        self.transaction.open_table(REGISTERS)?.remove(key)?;
        Ok(())
    }

    pub(crate) fn key(&self, key: &[u8]) -> Result<Option<KeyRow>, Fault> {
        Ok(self.keys.get(key)?.map(|row| KeyRow::from(row.value())))
    }

    pub(crate) fn remember(&mut self, key: &[u8], row: &KeyRow) -> Result<(), Fault> {
        self.keys.insert(key, (row.fingerprint.as_slice(), row.seq, row.at_ms, row.id.as_str()))?;
        self.key_times.insert((row.at_ms, row.seq), key)?;
        Ok(())
    }

    /// Forgets keys from before `since_ms` and those beyond `most`, the oldest first, but at most
    /// `steps`. Returns whether there were any.
    pub(crate) fn forget_keys(
        &mut self,
        since_ms: u64,
        most: u64,
        steps: usize,
    ) -> Result<bool, Fault> {
        for step in 0..steps {
            let surplus = self.key_times.len()? > most;
            let oldest = self.key_times.first()?.map(|(at, _)| at.value());
            let Some((at_ms, seq)) = oldest.filter(|(at_ms, _)| surplus || *at_ms < since_ms)
            else {
                return Ok(step > 0);
            };
            let key = self.key_times.remove((at_ms, seq))?.map(|key| key.value().to_owned());
            if let Some(key) = key
                && self.key(&key)?.is_some_and(|row| row.seq == seq)
            {
                self.keys.remove(key.as_slice())?;
            }
        }
        Ok(true)
    }

    /// Number of edges.
    pub(crate) fn edge_count(&self) -> Result<u64, Fault> {
        Ok(self.transaction.open_table(EDGES)?.len()?)
    }

    pub(crate) fn edge(&self, name: &str) -> Result<Option<EdgeRow>, Fault> {
        let edges = self.transaction.open_table(EDGES)?;
        let Some(row) = edges.get(name)? else { return Ok(None) };
        Ok(Some(parsed("edges", &name, row.value())?))
    }

    pub(crate) fn put_edge(&mut self, row: &EdgeRow) -> Result<(), Fault> {
        let mut edges = self.transaction.open_table(EDGES)?;
        edges.insert(row.registration.name.as_str(), json(row).as_slice())?;
        Ok(())
    }

    pub(crate) fn remove_edge(&mut self, name: &str) -> Result<(), Fault> {
        self.transaction.open_table(EDGES)?.remove(name)?;
        Ok(())
    }

    /// Whether `region` has a registered edge.
    pub(crate) fn has_edge_of(&self, region: &Region) -> Result<bool, Fault> {
        for row in self.transaction.open_table(EDGES)?.iter()? {
            let (name, row) = row?;
            let row: EdgeRow = parsed("edges", &name.value(), row.value())?;
            if row.registration.region == *region {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn intent(&self, region: &Region) -> Result<Intent, Fault> {
        let found = self.transaction.open_table(INTENTS)?.get(region.as_str())?.is_some();
        Ok(if found { Intent::Drained } else { Intent::Active })
    }

    pub(crate) fn intend(&mut self, region: &Region, intent: Intent) -> Result<(), Fault> {
        let mut intents = self.transaction.open_table(INTENTS)?;
        match intent {
            Intent::Drained => drop(intents.insert(region.as_str(), intent.token())?),
            Intent::Active => drop(intents.remove(region.as_str())?),
        }
        Ok(())
    }

    /// Stores the incarnations and the cluster's id.
    pub(crate) fn put_lives(&mut self, lives: &Incarnations) -> Result<(), Fault> {
        let mut table = self.transaction.open_table(LIVES)?;
        table.retain(|_, _| false)?;
        for life in lives.all() {
            table.insert(life.id, life.start)?;
        }
        if let Some(cluster) = lives.cluster() {
            self.transaction.open_table(CLUSTER)?.insert("id", &cluster[..])?;
        }
        Ok(())
    }

    pub(crate) fn note(&mut self, notes: &Notes) -> Result<(), Fault> {
        let mut table = self.transaction.open_table(NOTES)?;
        for (name, value) in notes {
            table.insert(name.as_str(), value.as_slice())?;
        }
        Ok(())
    }

    pub(crate) fn mark(&mut self, marks: Marks) -> Result<(), Fault> {
        Ok(marks.write(&mut self.transaction.open_table(META)?)?)
    }
}

/// `value` as JSON, for a row.
pub(crate) fn json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("cannot fail: keys are strings")
}

/// The bytes of a row.
pub(crate) fn length(row: &[u8]) -> u64 {
    u64::try_from(row.len()).unwrap_or(u64::MAX)
}
