//! A database that is reopened after a disk error: until then redb rejects every transaction.

use std::fmt;

use parking_lot::RwLock;
use redb::{
    Database, DatabaseError, ReadTransaction, ReadableDatabase, StorageError, TransactionError,
    WriteTransaction,
};

/// Opens the database.
pub(crate) type Opener = Box<dyn Fn() -> Result<Database, DatabaseError> + Send + Sync>;

pub(crate) struct ReopenableDatabase {
    opener: Opener,
    /// `None` if it could not be opened again.
    database: RwLock<Option<Database>>,
}

impl fmt::Debug for ReopenableDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReopenableDatabase").finish_non_exhaustive()
    }
}

impl ReopenableDatabase {
    pub(crate) fn open(opener: Opener) -> Result<Self, DatabaseError> {
        let database = RwLock::new(Some(opener()?));
        Ok(Self { opener, database })
    }

    /// Runs `begin` on the database. If an earlier I/O error has left the database unusable,
    /// reopens it and retries.
    fn begin<T>(
        &self,
        begin: impl Fn(&Database) -> Result<T, TransactionError>,
    ) -> Result<T, redb::Error> {
        let first = match &*self.database.read() {
            Some(database) => begin(database),
            None => Err(StorageError::PreviousIo.into()),
        };
        match first {
            Err(TransactionError::Storage(StorageError::PreviousIo)) => {
                self.reopen()?;
                match &*self.database.read() {
                    Some(database) => Ok(begin(database)?),
                    None => Err(redb::Error::PreviousIo),
                }
            }
            first => Ok(first?),
        }
    }

    pub(crate) fn begin_read(&self) -> Result<ReadTransaction, redb::Error> {
        self.begin(Database::begin_read)
    }

    /// Begins a write transaction. Only one can be open at a time.
    pub(crate) fn begin_write(&self) -> Result<WriteTransaction, redb::Error> {
        self.begin(Database::begin_write)
    }

    /// Reopens the database. No write transaction may be open.
    pub(crate) fn reopen(&self) -> Result<(), DatabaseError> {
        let mut database = self.database.write();
        drop(database.take()); // releases the file lock
        *database = Some((self.opener)()?);
        Ok(())
    }
}
