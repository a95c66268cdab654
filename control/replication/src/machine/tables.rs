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
//! - After a crash, a file whose last commit used redb's quick repair opens immediately; any other
//!   file is scanned completely. Such a commit takes more than twice as long, so changes do not
//!   wait for it.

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

use crate::command::Revision;
use crate::disk::Disk;
use crate::disk::reopenable::ReopenableDb;
use crate::edge_observer::EdgeRow;
use crate::error::StoreError;
use crate::folded_purges::FoldEdit;
use crate::incarnations::Incarnations;
use crate::machine::engine::Engine;
use crate::machine::watermarks::{NEEDED, Watermarks};
use crate::store::{Entry, LogRow};
use crate::version::VERSION;

const FILE: &str = "journal.redb";
const FORMAT: u64 = 3;

/// Byte limit of one read.
const PAGE_BYTES: usize = 2 << 20;

pub(crate) const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
pub(crate) const FOLDED: TableDefinition<'_, &[u8], u64> = TableDefinition::new("folded");
pub(crate) const REGISTERS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("registers");
/// Maps an idempotency key to the request's fingerprint, the entry number, the time and the purge
/// id.
pub(crate) const KEYS: TableDefinition<'_, &[u8], (&[u8], u64, u64, &str)> =
    TableDefinition::new("keys");
/// Expiry index: idempotency keys by time and entry number.
pub(crate) const KEY_TIMES: TableDefinition<'_, (u64, u64), &[u8]> =
    TableDefinition::new("key_times");
pub(crate) const INCARNATIONS: TableDefinition<'_, u64, u64> = TableDefinition::new("lives");
pub(crate) const CLUSTER: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("cluster");
pub(crate) const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
pub(crate) const EDGES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("edges");
pub(crate) const INTENTS: TableDefinition<'_, &str, &str> = TableDefinition::new("intents");
/// Engine data needed after a restart, written together with the rows it describes.
pub(crate) const NOTES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("notes");
/// Format and engine of this file.
pub(crate) const FILE_META: TableDefinition<'_, &str, u64> = TableDefinition::new("file");

/// A used idempotency key.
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

/// Engine-specific key-value pairs, such as its log position, stored atomically with the state.
pub(crate) type EngineNotes = Vec<(String, Vec<u8>)>;

/// The open redb file of the state machine.
pub(crate) struct Tables {
    /// A transaction that is not committed yet.
    pending: Mutex<Option<WriteTransaction>>,
    database: ReopenableDb,
    file: PathBuf,
    /// Enables quick repair for every commit: only for engines that sync rarely.
    always_quick_repair: bool,
    /// Whether the last commit was made without quick repair.
    needs_checkpoint: AtomicBool,
    /// An error occurred: until [`Self::reopen`], redb may reject everything.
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
        let database = ReopenableDb::open(disk, FILE)?;
        let file = database.file().to_owned();
        let always_quick_repair = engine.has_own_log();
        let needs_checkpoint = AtomicBool::new(false);
        let broken = AtomicBool::new(false);
        let pending = Mutex::default();
        let tables =
            Self { pending, database, file, always_quick_repair, needs_checkpoint, broken };
        tables.prepare(engine)?;
        Ok(tables)
    }

    /// Creates the tables, so that reads always find them. Rejects another format or engine.
    fn prepare(&self, engine: Engine) -> Result<(), StoreError> {
        let prepared = || {
            let mut transaction = self.database.begin_write()?;
            transaction.set_quick_repair(true);
            let found = {
                let mut file = transaction.open_table(FILE_META)?;
                let format = file.get("format")?.map(|format| format.value());
                // The first file format stored its version in `META`.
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
            create_tables(&transaction)?;
            let (format, owner, needed) = found;
            if (format, owner) == (FORMAT, engine as u64) && needed <= VERSION {
                transaction.commit()?;
            } else {
                transaction.abort()?;
            }
            Ok(found)
        };
        let (format, owner, needed) = prepared().map_err(|error| self.store_error(error))?;
        let file = self.file.clone();
        if format != FORMAT {
            return Err(StoreError::Format { file, found: format, known: FORMAT });
        }
        if owner != engine as u64 {
            return Err(StoreError::EngineMismatch { file });
        }
        if needed > VERSION {
            return Err(StoreError::NewerVersion { file, found: needed, known: VERSION });
        }
        Ok(())
    }

    /// The engine's notes.
    pub(crate) fn notes(&self) -> Result<EngineNotes, StoreError> {
        self.read(|transaction| {
            let mut notes = EngineNotes::new();
            for row in transaction.open_table(NOTES)?.iter()? {
                let (name, value) = row?;
                notes.push((name.value().to_owned(), value.value().to_owned()));
            }
            Ok(notes)
        })
    }

    /// At most `max` entries after `after`; fewer if they are large.
    pub(crate) fn entries(&self, after: u64, max: usize) -> Result<Vec<Entry>, StoreError> {
        self.read(|transaction| {
            let log = transaction.open_table(LOG)?;
            let mut entries = Vec::new();
            let mut size = 0;
            for row in log.range(after.saturating_add(1)..)?.take(max) {
                if size > PAGE_BYTES {
                    break;
                }
                let (seq, row) = row?;
                size += row.value().len();
                let seq = seq.value();
                entries.push(Entry { seq, row: parse_row("log", &seq, row.value())? });
            }
            Ok(entries)
        })
    }

    /// A snapshot of the tables.
    pub(crate) fn snapshot(&self) -> Result<ReadTransaction, StoreError> {
        self.begin_read().map_err(|error| self.store_error(error))
    }

    fn lock_pending(&self) -> MutexGuard<'_, Option<WriteTransaction>> {
        // After a panic this is still a transaction or `None`.
        self.pending.lock()
    }

    /// A read transaction that includes everything written so far.
    fn begin_read(&self) -> Result<ReadTransaction, TxnError> {
        let mut pending = self.lock_pending(); // held until the commit, so that no reader misses it
        if let Some(mut transaction) = pending.take() {
            transaction.set_durability(Durability::None)?;
            transaction.commit()?;
        }
        Ok(self.database.begin_read()?)
    }

    /// The open transaction, or a new one. Fails after an error: the file may lack changes, and a
    /// write on top would hide that.
    fn resume_or_begin(
        &self,
        pending: &mut Option<WriteTransaction>,
    ) -> Result<WriteTransaction, redb::TransactionError> {
        if self.is_broken() {
            return Err(redb::StorageError::PreviousIo.into());
        }
        pending.take().map_or_else(|| self.database.begin_write(), Ok)
    }

    /// Runs `job` in one transaction. It is on disk when this returns, or had no effect.
    pub(crate) fn replace(
        &self,
        job: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> Result<(), StoreError> {
        let replaced = || {
            drop(self.begin_read()?); // keeps earlier writes if this fails
            let mut transaction = self.database.begin_write()?;
            transaction.set_quick_repair(true);
            let result = job(&transaction);
            if result.is_ok() {
                transaction.commit()?;
            } else {
                transaction.abort()?;
            }
            Ok(result)
        };
        let result = replaced().map_err(|error| self.store_error(error))?;
        result.map_err(|source| StoreError::File { file: self.file.clone(), source })
    }

    /// Runs `job` in one transaction, which is committed if `job` reports a change. An error may
    /// undo writes that are not on disk yet.
    pub(crate) fn write<T>(
        &self,
        durability: Durability,
        job: impl FnOnce(&mut WriteTables<'_>) -> Result<(T, bool), TxnError>,
    ) -> Result<T, StoreError> {
        let written = || {
            let mut pending = self.lock_pending();
            let had_pending = pending.is_some();
            let transaction = self.resume_or_begin(&mut pending)?;
            let (result, changed) = job(&mut WriteTables::new(&transaction)?)?;
            match durability {
                Durability::None if changed || had_pending => *pending = Some(transaction),
                _ if changed || had_pending => {
                    self.commit(transaction, self.always_quick_repair)?
                }
                _ => transaction.abort()?,
            }
            Ok(result)
        };
        written().map_err(|error| self.store_error(error))
    }

    /// Waits until everything written is on disk.
    pub(crate) fn sync(&self) -> Result<(), StoreError> {
        let synced = || {
            let mut pending = self.lock_pending();
            let transaction = self.resume_or_begin(&mut pending)?;
            self.commit(transaction, true) // a durable commit, which also persists all earlier ones
        };
        synced().map_err(|error| self.store_error(error))
    }

    /// Whether an error occurred since the file was opened.
    pub(crate) fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Relaxed)
    }

    /// Marks the file as missing changes, as after an error.
    pub(crate) fn set_broken(&self) {
        self.broken.store(true, Ordering::Relaxed);
    }

    /// Reopens the file. Writes that were not on disk are lost.
    pub(crate) fn reopen(&self) -> Result<(), StoreError> {
        let mut pending = self.lock_pending();
        drop(pending.take());
        self.database.reopen()?;
        self.needs_checkpoint.store(true, Ordering::Relaxed);
        self.broken.store(false, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this file would be scanned completely after a crash now. [`Self::sync`] clears that.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        self.needs_checkpoint.load(Ordering::Relaxed)
    }

    /// Commits `transaction` durably. `quick` enables redb's quick repair.
    fn commit(&self, mut transaction: WriteTransaction, quick: bool) -> Result<(), TxnError> {
        transaction.set_quick_repair(quick);
        transaction.commit()?;
        self.needs_checkpoint.store(!quick, Ordering::Relaxed);
        Ok(())
    }

    /// Runs `job` on the current tables.
    pub(crate) fn read<T>(
        &self,
        job: impl FnOnce(&ReadTransaction) -> Result<T, TxnError>,
    ) -> Result<T, StoreError> {
        let read = || job(&self.begin_read()?);
        read().map_err(|error| self.store_error(error))
    }

    fn store_error(&self, error: TxnError) -> StoreError {
        let file = self.file.clone();
        match error {
            TxnError::Database(source) => {
                self.broken.store(true, Ordering::Relaxed);
                match *source {
                    redb::Error::Corrupted(reason) => StoreError::Corrupt { file, reason },
                    source => StoreError::Database { file, source: Box::new(source) },
                }
            }
            TxnError::Row { table, row, why: reason } => {
                StoreError::InvalidRow { file, table, row, reason }
            }
        }
    }
}

/// An error within a transaction.
#[derive(Debug)]
pub(crate) enum TxnError {
    Database(Box<redb::Error>),
    Row { table: &'static str, row: String, why: String },
}

macro_rules! faults {
    ($($error:ident),*) => {$(
        impl From<redb::$error> for TxnError {
            fn from(error: redb::$error) -> Self {
                Self::Database(Box::new(error.into()))
            }
        }
    )*};
}

faults!(TransactionError, TableError, StorageError, CommitError, SetDurabilityError);

pub(crate) fn parse_row<T: DeserializeOwned>(
    table: &'static str,
    row: &impl ToString,
    bytes: &[u8],
) -> Result<T, TxnError> {
    serde_json::from_slice(bytes).map_err(|why| invalid_row(table, row, &why))
}

pub(crate) fn invalid_row(
    table: &'static str,
    row: &impl ToString,
    why: &impl ToString,
) -> TxnError {
    TxnError::Row { table, row: row.to_string(), why: why.to_string() }
}

fn create_tables(transaction: &WriteTransaction) -> Result<(), TxnError> {
    transaction.open_table(LOG)?;
    transaction.open_table(FOLDED)?;
    transaction.open_table(REGISTERS)?;
    transaction.open_table(KEYS)?;
    transaction.open_table(KEY_TIMES)?;
    transaction.open_table(INCARNATIONS)?;
    transaction.open_table(CLUSTER)?;
    transaction.open_table(META)?;
    transaction.open_table(EDGES)?;
    transaction.open_table(INTENTS)?;
    transaction.open_table(NOTES)?;
    Ok(())
}

/// The tables within one transaction. Rarely used ones are opened on demand.
pub(crate) struct WriteTables<'t> {
    pub(crate) transaction: &'t WriteTransaction,
    pub(crate) log: Table<'t, u64, &'static [u8]>,
    pub(crate) keys: Table<'t, &'static [u8], (&'static [u8], u64, u64, &'static str)>,
    key_times: Table<'t, (u64, u64), &'static [u8]>,
}

impl<'t> WriteTables<'t> {
    fn new(transaction: &'t WriteTransaction) -> Result<Self, TxnError> {
        Ok(Self {
            transaction,
            log: transaction.open_table(LOG)?,
            keys: transaction.open_table(KEYS)?,
            key_times: transaction.open_table(KEY_TIMES)?,
        })
    }

    /// Appends an entry, and returns its size.
    pub(crate) fn append(&mut self, seq: u64, row: &LogRow) -> Result<u64, TxnError> {
        let row = to_json(row);
        self.log.insert(seq, row.as_slice())?;
        Ok(row_size(&row))
    }

    /// Removes the oldest entry, and returns it with its number and size. An unreadable one is
    /// returned as `None`: readers that miss it must not rely on the folded purges.
    pub(crate) fn take_oldest(&mut self) -> Result<Option<(u64, u64, Option<LogRow>)>, TxnError> {
        let Some((seq, row)) = self.log.pop_first()? else { return Ok(None) };
        let seq = seq.value();
        let row = row.value();
        Ok(Some((seq, row_size(row), serde_json::from_slice(row).ok())))
    }

    pub(crate) fn edit_folded(&mut self, edits: &[FoldEdit]) -> Result<(), TxnError> {
        let mut folded = self.transaction.open_table(FOLDED)?;
        for edit in edits {
            match edit {
                FoldEdit::Put(target, seq) => {
                    drop(folded.insert(to_json(&target.to_row_key(*seq)).as_slice(), seq)?)
                }
                FoldEdit::Remove(target, seq) => {
                    folded.remove(to_json(&target.to_row_key(*seq)).as_slice())?;
                    folded.remove(to_json(&**target).as_slice())?; // the key in earlier releases
                }
            }
        }
        Ok(())
    }

    pub(crate) fn put_register(&mut self, key: &str, revision: &Revision) -> Result<(), TxnError> {
        self.transaction.open_table(REGISTERS)?.insert(key, to_json(revision).as_slice())?;
        Ok(())
    }

    pub(crate) fn remove_register(&mut self, key: &str) -> Result<(), TxnError> {
        self.transaction.open_table(REGISTERS)?.remove(key)?;
        Ok(())
    }

    pub(crate) fn get_key(&self, key: &[u8]) -> Result<Option<KeyRow>, TxnError> {
        Ok(self.keys.get(key)?.map(|row| KeyRow::from(row.value())))
    }

    pub(crate) fn put_key(&mut self, key: &[u8], row: &KeyRow) -> Result<(), TxnError> {
        self.keys.insert(key, (row.fingerprint.as_slice(), row.seq, row.at_ms, row.id.as_str()))?;
        self.key_times.insert((row.at_ms, row.seq), key)?;
        Ok(())
    }

    /// Points the existing `row` of an idempotency key to the entry `seq`.
    pub(crate) fn move_key(&mut self, key: &[u8], row: KeyRow, seq: u64) -> Result<(), TxnError> {
        self.key_times.remove((row.at_ms, row.seq))?;
        self.put_key(key, &KeyRow { seq, ..row })
    }

    /// Removes idempotency keys older than `since_ms` and those beyond `max`: oldest first, and at
    /// most `steps`. Returns whether any were removed.
    pub(crate) fn expire_keys(
        &mut self,
        since_ms: u64,
        max: u64,
        steps: usize,
    ) -> Result<bool, TxnError> {
        for step in 0..steps {
            let is_over_limit = self.key_times.len()? > max;
            let oldest = self.key_times.first()?.map(|(at, _)| at.value());
            let Some((at_ms, seq)) = oldest.filter(|(at_ms, _)| is_over_limit || *at_ms < since_ms)
            else {
                return Ok(step > 0);
            };
            // An expired key may have been used again; its newer row has another `seq`, and stays.
            let key = self.key_times.remove((at_ms, seq))?.map(|key| key.value().to_owned());
            if let Some(key) = key
                && self.get_key(&key)?.is_some_and(|row| row.seq == seq)
            {
                self.keys.remove(key.as_slice())?;
            }
        }
        Ok(true)
    }

    /// The time of the oldest idempotency key, if there are at least `max`: older ones may then
    /// have been removed before they expired.
    pub(crate) fn find_key_cutoff(&self, max: u64) -> Result<Option<u64>, TxnError> {
        if self.key_times.len()? < max {
            return Ok(None);
        }
        Ok(self.key_times.first()?.map(|(at, _)| at.value().0))
    }

    /// Number of edges.
    pub(crate) fn edge_count(&self) -> Result<u64, TxnError> {
        Ok(self.transaction.open_table(EDGES)?.len()?)
    }

    pub(crate) fn get_edge(&self, name: &str) -> Result<Option<EdgeRow>, TxnError> {
        let edges = self.transaction.open_table(EDGES)?;
        let Some(row) = edges.get(name)? else { return Ok(None) };
        Ok(Some(parse_row("edges", &name, row.value())?))
    }

    pub(crate) fn put_edge(&mut self, row: &EdgeRow) -> Result<(), TxnError> {
        let mut edges = self.transaction.open_table(EDGES)?;
        edges.insert(row.registration.name.as_str(), to_json(row).as_slice())?;
        Ok(())
    }

    pub(crate) fn remove_edge(&mut self, name: &str) -> Result<(), TxnError> {
        self.transaction.open_table(EDGES)?.remove(name)?;
        Ok(())
    }

    /// Whether `region` has a registered edge.
    pub(crate) fn has_edge_in(&self, region: &Region) -> Result<bool, TxnError> {
        for row in self.transaction.open_table(EDGES)?.iter()? {
            let (name, row) = row?;
            let row: EdgeRow = parse_row("edges", &name.value(), row.value())?;
            if row.registration.region == *region {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn intent(&self, region: &Region) -> Result<Intent, TxnError> {
        let found = self.transaction.open_table(INTENTS)?.get(region.as_str())?.is_some();
        Ok(if found { Intent::Drained } else { Intent::Active })
    }

    pub(crate) fn put_intent(&mut self, region: &Region, intent: Intent) -> Result<(), TxnError> {
        let mut intents = self.transaction.open_table(INTENTS)?;
        match intent {
            Intent::Drained => drop(intents.insert(region.as_str(), intent.as_str())?),
            Intent::Active => drop(intents.remove(region.as_str())?),
        }
        Ok(())
    }

    /// Stores the incarnations and the cluster's id.
    pub(crate) fn put_incarnations(&mut self, incarnations: &Incarnations) -> Result<(), TxnError> {
        let mut table = self.transaction.open_table(INCARNATIONS)?;
        table.retain(|_, _| false)?;
        for incarnation in incarnations.iter() {
            table.insert(incarnation.id, incarnation.start)?;
        }
        if let Some(cluster) = incarnations.cluster() {
            self.transaction.open_table(CLUSTER)?.insert("id", &cluster[..])?;
        }
        Ok(())
    }

    pub(crate) fn put_notes(&mut self, notes: &EngineNotes) -> Result<(), TxnError> {
        let mut table = self.transaction.open_table(NOTES)?;
        for (name, value) in notes {
            table.insert(name.as_str(), value.as_slice())?;
        }
        Ok(())
    }

    pub(crate) fn put_marks(&mut self, marks: Watermarks) -> Result<(), TxnError> {
        Ok(marks.write(&mut self.transaction.open_table(META)?)?)
    }
}

/// `value` as JSON, for a row.
pub(crate) fn to_json(value: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("cannot fail: keys are strings")
}

/// The size of a row.
pub(crate) fn row_size(row: &[u8]) -> u64 {
    u64::try_from(row.len()).unwrap_or(u64::MAX)
}
