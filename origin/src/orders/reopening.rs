//! A database that is opened anew after an error of the disk: until then redb refuses everything.

use std::fmt;

use parking_lot::RwLock;
use redb::{
    Database, DatabaseError, ReadTransaction, ReadableDatabase, StorageError, TransactionError,
    WriteTransaction,
};

/// Opens the database.
pub(crate) type Opener = Box<dyn Fn() -> Result<Database, DatabaseError> + Send + Sync>;

/// See the module.
pub(crate) struct Reopening {
    opener: Opener,
    /// `None` if it could not be opened again.
    database: RwLock<Option<Database>>,
}

impl fmt::Debug for Reopening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reopening").finish_non_exhaustive()
    }
}

impl Reopening {
    pub(crate) fn open(opener: Opener) -> Result<Self, DatabaseError> {
        let database = RwLock::new(Some(opener()?));
        Ok(Self { opener, database })
    }

    /// Runs `begin` on the database. If an earlier error has left it unusable, opens it first.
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

    /// Begins the only write transaction.
    pub(crate) fn begin_write(&self) -> Result<WriteTransaction, redb::Error> {
        self.begin(Database::begin_write)
    }

    /// Opens it anew. There is no write transaction.
    pub(crate) fn reopen(&self) -> Result<(), DatabaseError> {
        let mut database = self.database.write();
        drop(database.take()); // it holds the lock of the file
        *database = Some((self.opener)()?);
        Ok(())
    }
}
