//! The tables of the Raft log, and its state in memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeBounds;

use openraft::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::entry::RaftEntry;
use redb::{ReadableTable, TableDefinition, WriteTransaction};
use serde::de::DeserializeOwned;

use crate::disk::reopenable::ReopenableDb;
use crate::raft::log_meta::db_error;
use crate::raft::log_sizes::EntrySizes;
use crate::raft::types::TypeConfig;

/// Entries, each with the committed index at the time of writing. A separate row for that would
/// cost another page per write.
pub(super) const LOG: TableDefinition<'_, u64, (u64, &[u8])> = TableDefinition::new("entries");
pub(super) const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

/// Max entries that stay in memory after they are on disk.
const MAX_CACHED: usize = 1_024;
const MAX_CACHED_BYTES: usize = 16 << 20;

type Entry = EntryOf<TypeConfig>;
type LogId = LogIdOf<TypeConfig>;
type Vote = VoteOf<TypeConfig>;

/// The state in memory.
#[derive(Debug, Default)]
pub(super) struct MemoryState {
    /// The newest entries without gaps, and their sizes.
    pub(super) cached: BTreeMap<u64, (Entry, usize)>,
    /// Total size of the `cached` entries.
    cached_bytes: usize,
    /// Size of each entry in the log.
    pub(super) sizes: EntrySizes,
    /// Entries up to this index are in the database and may leave memory.
    pub(super) stored: Option<u64>,
    pub(super) last: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// The vote on disk.
    pub(super) vote: Option<Vote>,
    pub(super) committed: Option<LogId>,
}

impl MemoryState {
    pub(super) fn cache(&mut self, entry: Entry, size: usize) {
        self.cached_bytes += size;
        let before = self.cached.insert(entry.index(), (entry, size));
        self.cached_bytes -= before.map_or(0, |(_, size)| size);
    }

    /// Drops the oldest entries that are in the database, if there are too many.
    pub(super) fn evict(&mut self) {
        while (self.cached.len() > MAX_CACHED || self.cached_bytes > MAX_CACHED_BYTES)
            && let Some(first) = self.cached.first_entry()
            && Some(*first.key()) <= self.stored
        {
            self.cached_bytes -= first.remove().1;
        }
    }

    /// Keeps the entries within `range`.
    pub(super) fn retain(&mut self, range: impl RangeBounds<u64>) {
        self.cached.retain(|index, _| range.contains(index));
        self.cached_bytes = self.cached.values().map(|(_, size)| size).sum();
        self.sizes.retain(&range);
    }
}

/// Creates the tables, so that reads always find them.
pub(super) fn create_tables(transaction: &WriteTransaction) -> io::Result<()> {
    transaction.open_table(LOG).map_err(db_error)?;
    transaction.open_table(META).map_err(db_error)?;
    Ok(())
}

/// Loads the state of the log at startup.
pub(super) fn load_state(database: &ReopenableDb) -> io::Result<MemoryState> {
    let transaction = database.begin_read().map_err(db_error)?;
    let meta = transaction.open_table(META).map_err(db_error)?;
    fn read<T: DeserializeOwned>(
        meta: &impl ReadableTable<&'static str, &'static [u8]>,
        name: &str,
    ) -> io::Result<Option<T>> {
        match meta.get(name).map_err(db_error)? {
            Some(bytes) => Ok(Some(serde_json::from_slice(bytes.value())?)),
            None => Ok(None),
        }
    }
    let purged: Option<LogId> = read(&meta, "purged")?;
    let log = transaction.open_table(LOG).map_err(db_error)?;
    let id_of = |bytes: &[u8]| Ok::<_, io::Error>(serde_json::from_slice::<Entry>(bytes)?.log_id());
    let (last, commit_end) = match log.last().map_err(db_error)? {
        Some((_, row)) => (Some(id_of(row.value().1)?), row.value().0),
        None => (None, 0),
    };
    // If the committed entry has been purged, it was already applied and synced, so `None` is
    // enough.
    let committed = match commit_end.checked_sub(1) {
        Some(index) => {
            log.get(index).map_err(db_error)?.map(|row| id_of(row.value().1)).transpose()?
        }
        None => None,
    };
    let mut sizes = EntrySizes::default();
    for row in log.iter().map_err(db_error)? {
        let (index, row) = row.map_err(db_error)?;
        sizes.push(index.value(), row.value().1.len());
    }
    let last = last.or(purged);
    Ok(MemoryState {
        cached: BTreeMap::new(),
        cached_bytes: 0,
        sizes,
        stored: last.map(|last| last.index),
        last,
        purged,
        vote: read(&meta, "vote")?,
        committed,
    })
}
