//! Metadata of the Raft log: its format and owner, and which of the files next to it belong to it.

use std::io;

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use crate::disk::reopenable::ReopenableDb;

const NUMBERS: TableDefinition<'_, &str, u64> = TableDefinition::new("numbers");
const FORMAT: &str = "format";
const NODE: &str = "node";
const EPOCH: &str = "epoch";
const MARK: &str = "mark";

/// The metadata at startup.
pub(super) struct LogMeta {
    /// `None` if the log is new.
    pub(super) format: Option<u64>,
    /// The member that owns the log.
    pub(super) node: u64,
    /// The valid epoch of the write-ahead log.
    pub(super) epoch: u64,
    /// When the last copy marker was created, if known: see `copy_marker`.
    pub(super) marker: Option<u64>,
}

impl LogMeta {
    /// Reads the metadata. A new log gets `new_format`, belongs to `new_node`, and has the tables
    /// that the callback creates.
    pub(super) fn read(
        database: &ReopenableDb,
        new_format: u64,
        new_node: u64,
        create_tables: impl FnOnce(&WriteTransaction) -> io::Result<()>,
    ) -> io::Result<Self> {
        let mut transaction = database.begin_write().map_err(db_error)?;
        transaction.set_quick_repair(true);
        let read = {
            let numbers = transaction.open_table(NUMBERS).map_err(db_error)?;
            let number = |name: &str| {
                let number = numbers.get(name).map_err(db_error)?;
                Ok::<_, io::Error>(number.map(|number| number.value()))
            };
            let node = number(NODE)?.unwrap_or(new_node);
            let epoch = number(EPOCH)?.unwrap_or_default();
            Self { format: number(FORMAT)?, node, epoch, marker: number(MARK)? }
        };
        if read.format.is_some() {
            transaction.abort().map_err(db_error)?;
            return Ok(read);
        }
        create_tables(&transaction)?;
        put(&transaction, FORMAT, new_format)?;
        put(&transaction, NODE, new_node)?;
        transaction.commit().map_err(db_error)?;
        Ok(read)
    }
}

/// Stores `epoch` as the valid epoch of the write-ahead log.
pub(super) fn begin_epoch(transaction: &WriteTransaction, epoch: u64) -> io::Result<()> {
    put(transaction, EPOCH, epoch)
}

/// Stores the creation time of the `CopyMarker` file made at this startup.
pub(super) fn put_marker(transaction: &WriteTransaction, created_ns: u64) -> io::Result<()> {
    put(transaction, MARK, created_ns)
}

fn put(transaction: &WriteTransaction, name: &str, number: u64) -> io::Result<()> {
    let mut numbers = transaction.open_table(NUMBERS).map_err(db_error)?;
    numbers.insert(name, number).map_err(db_error)?;
    Ok(())
}

/// Converts a redb error to an I/O error.
pub(super) fn db_error(error: impl Into<redb::Error>) -> io::Error {
    io::Error::other(error.into())
}
