//! A database that can be reopened. After any disk error, redb rejects all further work until then.
//!
//! # Invariants
//! - Readers wait while it is reopened.
//! - What was not on disk is lost, as in a crash: the caller retries it, or reports it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use redb::{
    Database, ReadTransaction, ReadableDatabase, StorageError, TransactionError, WriteTransaction,
};

use crate::disk::{self, Disk};
use crate::error::StoreError;

#[derive(Debug)]
pub(crate) struct ReopenableDb {
    disk: Arc<dyn Disk>,
    name: &'static str,
    file: PathBuf,
    /// `None` if it could not be opened again.
    database: RwLock<Option<Database>>,
}

impl ReopenableDb {
    /// Opens or creates `name` on `disk`.
    pub(crate) fn open(disk: &dyn Disk, name: &'static str) -> Result<Self, StoreError> {
        let (database, file) = disk::open(disk, name)?;
        Ok(Self { disk: disk.clone_handle(), name, file, database: RwLock::new(Some(database)) })
    }

    /// The path of the database file, for messages.
    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    fn current(&self) -> RwLockReadGuard<'_, Option<Database>> {
        self.database.read()
    }

    pub(crate) fn begin_read(&self) -> Result<ReadTransaction, TransactionError> {
        match &*self.current() {
            Some(database) => database.begin_read(),
            None => Err(TransactionError::Storage(StorageError::PreviousIo)),
        }
    }

    pub(crate) fn begin_write(&self) -> Result<WriteTransaction, TransactionError> {
        match &*self.current() {
            Some(database) => database.begin_write(),
            None => Err(TransactionError::Storage(StorageError::PreviousIo)),
        }
    }

    /// Reopens the database. The caller must have no open write transaction. Blocks.
    pub(crate) fn reopen(&self) -> Result<(), StoreError> {
        let mut database = self.database.write();
        #[cfg(feature = "simulation")]
        if crate::fault_injection::is_active(crate::fault_injection::InjectedFault::NeverReopened) {
            return Ok(());
        }
        drop(database.take()); // closed first, because it holds the file lock
        *database = Some(disk::open(&*self.disk, self.name)?.0);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use redb::{ReadableTable as _, TableDefinition};

    use super::ReopenableDb;
    use crate::disk::faulty::{FaultState, FaultyDisk};

    const TABLE: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("a");

    fn write(database: &ReopenableDb, key: u64) -> Result<(), redb::Error> {
        let transaction = database.begin_write()?;
        transaction.open_table(TABLE)?.insert(key, [7; 300_000].as_slice())?;
        Ok(transaction.commit()?)
    }

    fn has(database: &ReopenableDb, key: u64) -> Result<bool, redb::Error> {
        Ok(database.begin_read()?.open_table(TABLE)?.get(key)?.is_some())
    }

    #[test]
    fn goes_on_after_a_full_disk_only_if_opened_anew() {
        let disk = FaultyDisk::with(FaultState::default());
        let database = ReopenableDb::open(&disk, "a").unwrap();
        write(&database, 1).unwrap();
        disk.set_full(true, false);
        assert!(write(&database, 2).is_err());
        disk.set_full(false, false);
        assert!(write(&database, 3).is_err(), "redb takes changes again by itself");
        database.reopen().unwrap();
        write(&database, 4).unwrap();
        let found: Vec<bool> = (1..=4).map(|key| has(&database, key).unwrap()).collect();
        assert_eq!(found, [true, false, false, true]);
    }

    #[test]
    fn opens_while_the_disk_is_full() {
        let disk = FaultyDisk::with(FaultState::default());
        let database = ReopenableDb::open(&disk, "a").unwrap();
        write(&database, 1).unwrap();
        disk.set_full(true, false);
        for _ in 0..3 {
            assert!(write(&database, 2).is_err());
            database.reopen().unwrap();
            assert!(has(&database, 1).unwrap() && !has(&database, 2).unwrap());
        }
    }
}
