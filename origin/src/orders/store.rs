//! Stores orders on disk, with a record for each `Idempotency-Key`.
//!
//! # Invariants
//! - An order and the record of its key are written in one transaction.
//! - Transactions are sequential: of two requests with one key, the second sees the first.
//! - The number of orders and records is limited; records expire.
//! - After a disk error the file is reopened, which shows whether the order was written.
//! - A file of a newer format is rejected and left unchanged.
//!
//! All calls block on the disk. Reads no clock.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use redb::{Database, ReadTransaction, ReadableTable, ReadableTableMetadata};
use redb::{TableDefinition, WriteTransaction};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::orders::database::{Opener, ReopenableDatabase};

/// Orders by number.
const ORDERS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("orders");
/// The request and result for each key.
const KEYS: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("keys");
/// The same keys by expiry, in milliseconds since 1970.
const EXPIRIES: TableDefinition<'_, (u64, &str), ()> = TableDefinition::new("ends");

/// The format version of this file; the oldest files have no such table.
const META: TableDefinition<'_, &str, u64> = TableDefinition::new("file");
const FORMAT: u64 = 1;

/// Memory for redb's pages; its own default is 1 GiB.
const PAGE_CACHE: usize = 4 << 20;
/// Max expired records removed per transaction. Each transaction adds at most one, so pruning keeps
/// up.
const PRUNE_BATCH: usize = 16;
/// After an order fails on a full disk, further orders are rejected without an attempt for this
/// long.
const DISK_FULL_BACKOFF_MS: u64 = 1_000;

#[derive(Debug)]
pub(crate) struct OrderStore {
    database: ReopenableDatabase,
    /// Allows one writer at a time.
    writer: Mutex<()>,
    /// When the disk was last found full, in milliseconds since 1970.
    full_at_ms: AtomicU64,
    max_orders: u64,
    max_keys: u64,
}

/// A requested order.
#[derive(Debug)]
pub(crate) struct OrderRequest {
    /// The request's `Idempotency-Key`.
    pub(crate) key: Option<String>,
    /// Hash of the request.
    pub(crate) fingerprint: String,
    pub(crate) order: Value,
    /// Milliseconds since 1970.
    pub(crate) now_ms: u64,
    /// How long the key is remembered, in milliseconds.
    pub(crate) key_ttl_ms: u64,
}

impl OrderRequest {
    /// The same request with `now_ms` updated.
    pub(crate) fn with_time(self, now_ms: u64) -> Self {
        Self { now_ms, ..self }
    }

    /// When the idempotency key expires, in milliseconds since 1970.
    const fn key_expiry_ms(&self) -> u64 {
        self.now_ms.saturating_add(self.key_ttl_ms)
    }
}

/// A stored order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Order {
    pub(crate) number: u64,
    pub(crate) order: Value,
    pub(crate) at_ms: u64,
    /// When the order's idempotency key expires, if it has one.
    pub(crate) key_ends_ms: Option<u64>,
}

/// The result of a request.
#[derive(Debug)]
pub(crate) enum PlaceResult {
    /// The order was added.
    Created(Order),
    /// An earlier request with this key added the order.
    Replayed(Order),
    /// The key was used with a different request.
    Mismatch,
    /// A limit is reached; contains its name.
    Full(&'static str),
}

/// The stored request for an idempotency key.
#[derive(Serialize, Deserialize)]
struct KeyRecord {
    fingerprint: String,
    number: u64,
    ends_ms: u64,
}

/// An error of the order store.
#[derive(Debug, thiserror::Error)]
pub enum OrderStoreError {
    /// The file is open in another process.
    #[error("{0:?} is open in another process")]
    Locked(PathBuf),
    /// The file was written by a newer version.
    #[error("it was written by a newer Meridian: it has format {found}, this one reads {FORMAT}")]
    Newer {
        /// The file's format version.
        found: u64,
    },
    /// The file's directory cannot be created.
    #[error("its folder cannot be created")]
    CreateDir(#[source] std::io::Error),
    /// The disk is full; nothing was ordered.
    #[error("the disk is full")]
    DiskFull,
    /// Error of the disk or the file.
    #[error("the database failed")]
    Database(#[source] Box<redb::Error>),
    /// Invalid row.
    #[error("invalid row")]
    Row(#[from] serde_json::Error),
}

macro_rules! database_errors {
    ($($error:ident),*) => {$(
        impl From<redb::$error> for OrderStoreError {
            fn from(error: redb::$error) -> Self {
                Self::Database(Box::new(error.into()))
            }
        }
    )*};
}

impl From<redb::Error> for OrderStoreError {
    fn from(error: redb::Error) -> Self {
        Self::Database(Box::new(error))
    }
}

impl OrderStoreError {
    /// The remedy to suggest in the error message.
    pub(crate) fn remedy(&self) -> &'static str {
        match self {
            Self::Newer { .. } => "start the newer one, the file is unchanged",
            _ => "name a dedicated, writable file",
        }
    }
}

database_errors!(CommitError, DatabaseError, StorageError, TableError, TransactionError);

impl OrderStore {
    /// Opens or creates the file.
    pub(crate) fn open(
        file: &Path,
        max_orders: u64,
        max_keys: u64,
    ) -> Result<Self, OrderStoreError> {
        if let Some(dir) = file.parent() {
            std::fs::create_dir_all(dir).map_err(OrderStoreError::CreateDir)?;
        }
        let path = file.to_owned();
        let opener = move || Database::builder().set_cache_size(PAGE_CACHE).create(&path);
        match Self::with_opener(Box::new(opener), max_orders, max_keys) {
            Err(OrderStoreError::Database(error))
                if matches!(*error, redb::Error::DatabaseAlreadyOpen) =>
            {
                Err(OrderStoreError::Locked(file.to_owned()))
            }
            result => result,
        }
    }

    fn with_opener(
        opener: Opener,
        max_orders: u64,
        max_keys: u64,
    ) -> Result<Self, OrderStoreError> {
        let database = ReopenableDatabase::open(opener)?;
        let transaction = database.begin_write()?;
        let found = {
            let mut file = transaction.open_table(META)?;
            let found = file.get("format")?.map(|format| format.value());
            if found.is_none() {
                file.insert("format", FORMAT)?;
            }
            found.unwrap_or(FORMAT)
        };
        if found > FORMAT {
            transaction.abort()?;
            return Err(OrderStoreError::Newer { found });
        }
        transaction.open_table(ORDERS)?;
        transaction.open_table(KEYS)?;
        transaction.open_table(EXPIRIES)?;
        transaction.commit()?;
        let writer = Mutex::default();
        let full_at_ms = AtomicU64::new(u64::MAX);
        Ok(Self { database, writer, full_at_ms, max_orders, max_keys })
    }

    /// Adds the order, unless its key was used before. It is on disk when this returns.
    pub(crate) fn place(&self, request: OrderRequest) -> Result<PlaceResult, OrderStoreError> {
        let _guard = self.writer.lock();
        let now_ms = request.now_ms;
        // `abs_diff`, because the clock may have been set back since.
        if now_ms.abs_diff(self.full_at_ms.load(Ordering::Relaxed)) < DISK_FULL_BACKOFF_MS {
            return Err(OrderStoreError::DiskFull);
        }
        let last_number = self.last()?.map_or(0, |order| order.number);
        match self.try_place(request) {
            Err(OrderStoreError::Database(error)) if is_disk_full(&error) => {
                self.full_at_ms.store(now_ms, Ordering::Relaxed);
                self.database.reopen()?;
                // The order may be on disk, although the disk reported an error.
                let order = self.last()?.filter(|order| order.number > last_number);
                order.map(PlaceResult::Created).ok_or(OrderStoreError::DiskFull)
            }
            placed => placed,
        }
    }

    /// The newest order.
    fn last(&self) -> Result<Option<Order>, OrderStoreError> {
        let orders = self.database.begin_read()?.open_table(ORDERS)?;
        let row = orders.last()?;
        Ok(row.map(|(_, row)| serde_json::from_slice(row.value())).transpose()?)
    }

    fn try_place(&self, request: OrderRequest) -> Result<PlaceResult, OrderStoreError> {
        let transaction = self.database.begin_write()?;
        let placed = self.place_in(&transaction, request)?;
        match placed {
            PlaceResult::Created(_) => transaction.commit()?,
            PlaceResult::Replayed(_) | PlaceResult::Mismatch | PlaceResult::Full(_) => {
                transaction.abort()?
            }
        }
        Ok(placed)
    }

    /// The earlier result for the key of `request`, if there is one. Changes nothing.
    pub(crate) fn find_earlier(
        &self,
        request: &OrderRequest,
    ) -> Result<Option<PlaceResult>, OrderStoreError> {
        let transaction = self.database.begin_read()?;
        lookup_key(&transaction.open_table(KEYS)?, &transaction.open_table(ORDERS)?, request)
    }

    fn place_in(
        &self,
        transaction: &WriteTransaction,
        request: OrderRequest,
    ) -> Result<PlaceResult, OrderStoreError> {
        let mut orders = transaction.open_table(ORDERS)?;
        let mut keys = transaction.open_table(KEYS)?;
        let mut expiries = transaction.open_table(EXPIRIES)?;
        if let Some(placed) = lookup_key(&keys, &orders, &request)? {
            return Ok(placed);
        }
        let expired: Vec<(u64, String)> = expiries
            .range(..(request.now_ms.saturating_add(1), ""))?
            .take(PRUNE_BATCH)
            .map(|row| row.map(|(expiry, _)| (expiry.value().0, expiry.value().1.to_owned())))
            .collect::<Result<_, _>>()?;
        for (expiry, key) in &expired {
            expiries.remove((*expiry, key.as_str()))?;
            keys.remove(key.as_str())?;
        }
        if orders.len()? >= self.max_orders {
            return Ok(PlaceResult::Full("orders.max_orders"));
        }
        if request.key.is_some() && keys.len()? >= self.max_keys {
            return Ok(PlaceResult::Full("orders.max_keys"));
        }
        let number = orders.last()?.map_or(0, |(number, _)| number.value()).saturating_add(1);
        let ends_ms = request.key_expiry_ms();
        let key_ends_ms = request.key.as_ref().map(|_| ends_ms);
        let order = Order { number, order: request.order, at_ms: request.now_ms, key_ends_ms };
        orders.insert(number, serde_json::to_vec(&order)?.as_slice())?;
        if let Some(key) = request.key {
            let fingerprint = request.fingerprint;
            // An expired record that has not been pruned yet still has an entry in the expiry
            // table.
            if let Some(row) = keys.get(key.as_str())? {
                let old: KeyRecord = serde_json::from_slice(row.value())?;
                expiries.remove((old.ends_ms, key.as_str()))?;
            }
            let record = KeyRecord { fingerprint, number, ends_ms };
            keys.insert(key.as_str(), serde_json::to_vec(&record)?.as_slice())?;
            expiries.insert((ends_ms, key.as_str()), ())?;
        }
        Ok(PlaceResult::Created(order))
    }

    /// The order with this number.
    pub(crate) fn get(&self, number: u64) -> Result<Option<Order>, OrderStoreError> {
        let transaction = self.database.begin_read()?;
        let orders = transaction.open_table(ORDERS)?;
        let row = orders.get(number)?;
        Ok(row.map(|row| serde_json::from_slice(row.value())).transpose()?)
    }

    /// The number of orders, and up to `limit` of them with a number above `after`.
    pub(crate) fn list(
        &self,
        after: u64,
        limit: usize,
    ) -> Result<(u64, Vec<Order>), OrderStoreError> {
        let transaction: ReadTransaction = self.database.begin_read()?;
        let orders = transaction.open_table(ORDERS)?;
        let mut page = Vec::new();
        for row in orders.range(after.saturating_add(1)..)?.take(limit) {
            page.push(serde_json::from_slice(row?.1.value())?);
        }
        Ok((orders.len()?, page))
    }
}

fn is_disk_full(error: &redb::Error) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};

    matches!(error, redb::Error::Io(error) if matches!(error.kind(), StorageFull | QuotaExceeded))
}

/// The result of an earlier request with the key of `request`.
fn lookup_key(
    keys: &impl ReadableTable<&'static str, &'static [u8]>,
    orders: &impl ReadableTable<u64, &'static [u8]>,
    request: &OrderRequest,
) -> Result<Option<PlaceResult>, OrderStoreError> {
    let Some(key) = &request.key else { return Ok(None) };
    let Some(row) = keys.get(key.as_str())? else { return Ok(None) };
    let record: KeyRecord = serde_json::from_slice(row.value())?;
    if record.ends_ms <= request.now_ms {
        return Ok(None);
    }
    if record.fingerprint != request.fingerprint {
        return Ok(Some(PlaceResult::Mismatch));
    }
    let order = orders.get(record.number)?;
    let order = order.map(|row| serde_json::from_slice(row.value())).transpose()?;
    Ok(order.map(PlaceResult::Replayed))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io;
    use std::sync::Arc;

    use parking_lot::Mutex;
    use redb::{BackendError, Database, StorageBackend};
    use tempfile::TempDir;

    use super::{
        DISK_FULL_BACKOFF_MS, META, OrderRequest, OrderStore, OrderStoreError, PlaceResult,
    };

    fn wish(key: &str, order: &str, now_ms: u64) -> OrderRequest {
        OrderRequest {
            key: (!key.is_empty()).then(|| key.to_owned()),
            fingerprint: order.to_owned(),
            order: order.parse().unwrap(),
            now_ms,
            key_ttl_ms: 100,
        }
    }

    fn reported(placed: PlaceResult) -> String {
        match placed {
            PlaceResult::Created(order) => format!("now {}", order.number),
            PlaceResult::Replayed(order) => format!("before {} {}", order.number, order.order),
            PlaceResult::Mismatch => "mismatch".to_owned(),
            PlaceResult::Full(limit) => format!("full {limit}"),
        }
    }

    #[test]
    fn keys_belong_to_one_order_until_they_expire() {
        let dir = TempDir::new().unwrap();
        let file = dir.path().join("orders");
        let book = OrderStore::open(&file, 5, 2).unwrap();
        let rows = [
            ("a", "1", 0, "now 1"),
            ("a", "1", 99, "before 1 1"),
            ("a", "2", 99, "mismatch"),
            ("", "1", 99, "now 2"), // without a key, each request is a new order
            ("", "1", 99, "now 3"),
            ("b", "1", 99, "now 4"),
            ("c", "1", 99, "full orders.max_keys"),
            ("a", "2", 100, "now 5"), // the key has expired
            ("d", "2", 500, "full orders.max_orders"),
        ];
        for (key, order, now, want) in rows {
            let recorded = book.find_earlier(&wish(key, order, now)).unwrap().map(reported);
            let is_repeat = want.starts_with("before") || want == "mismatch";
            assert_eq!(recorded.as_deref(), is_repeat.then_some(want), "{key} {order}");
            assert_eq!(reported(book.place(wish(key, order, now)).unwrap()), want, "{key} {order}");
        }
        drop(book);
        let book = OrderStore::open(&file, 5, 2).unwrap();
        assert_eq!(reported(book.place(wish("a", "2", 150)).unwrap()), "before 5 2");
        let (count, page) = book.list(1, 2).unwrap();
        assert_eq!((count, page.iter().map(|o| o.number).collect::<Vec<_>>()), (5, vec![2, 3]));
        assert!(book.get(5).unwrap().is_some() && book.get(6).unwrap().is_none());
    }

    #[test]
    fn refuses_later_formats_and_opens_files_without_one() {
        let dir = TempDir::new().unwrap();
        let file = dir.path().join("orders");
        assert_eq!(
            reported(OrderStore::open(&file, 5, 5).unwrap().place(wish("a", "1", 0)).unwrap()),
            "now 1"
        );
        let write = |change: &dyn Fn(&redb::WriteTransaction)| {
            let database = Database::open(&file).unwrap();
            let transaction = database.begin_write().unwrap();
            change(&transaction);
            transaction.commit().unwrap();
        };
        write(&|to| {
            to.open_table(META).unwrap().insert("format", 2).unwrap();
        });
        for _ in 0..2 {
            let error = OrderStore::open(&file, 5, 5).unwrap_err();
            assert!(matches!(error, OrderStoreError::Newer { found: 2 }), "{error}");
        }
        write(&|to| assert!(to.delete_table(META).unwrap()));
        let book = OrderStore::open(&file, 5, 5).unwrap();
        assert_eq!(reported(book.place(wish("a", "1", 0)).unwrap()), "before 1 1");
    }

    /// A file on a disk that can be full: then it gets no new blocks.
    #[derive(Debug, Clone, Default)]
    struct Disk(Arc<Mutex<Blocks>>);

    #[derive(Debug, Default)]
    struct Blocks {
        bytes: Vec<u8>,
        used: BTreeSet<u64>,
        is_full: bool,
    }

    impl StorageBackend for Disk {
        fn len(&self) -> Result<u64, BackendError> {
            Ok(self.0.lock().bytes.len() as u64)
        }

        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
            let offset = usize::try_from(offset).unwrap();
            out.copy_from_slice(&self.0.lock().bytes[offset..offset + out.len()]);
            Ok(())
        }

        fn set_len(&self, length: u64) -> Result<(), BackendError> {
            self.0.lock().bytes.resize(usize::try_from(length).unwrap(), 0);
            Ok(())
        }

        fn sync_data(&self) -> Result<(), BackendError> {
            Ok(())
        }

        fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), BackendError> {
            let mut disk = self.0.lock();
            let blocks = offset / 4_096..(offset + bytes.len() as u64).div_ceil(4_096);
            if disk.is_full && blocks.clone().any(|block| !disk.used.contains(&block)) {
                return Err(io::Error::from(io::ErrorKind::StorageFull).into());
            }
            disk.used.extend(blocks);
            let offset = usize::try_from(offset).unwrap();
            disk.bytes[offset..offset + bytes.len()].copy_from_slice(bytes);
            Ok(())
        }
    }

    #[test]
    fn goes_on_after_a_full_disk() {
        let disk = Disk::default();
        let file = disk.clone();
        let opener = move || Database::builder().create_with_backend(file.clone());
        let book = OrderStore::with_opener(Box::new(opener), 1_000, 1_000).unwrap();
        let large = format!("\"{}\"", "x".repeat(60_000));
        let mut placed = 0;
        for n in 0..60_u64 {
            let (is_full, now) = (n % 3 == 1, n * 2 * DISK_FULL_BACKOFF_MS);
            disk.0.lock().is_full = is_full;
            for order in [wish(&format!("k{n}"), &large, now), wish("", &large, now + 1)] {
                match book.place(OrderRequest { key_ttl_ms: u64::MAX, ..order }) {
                    Ok(PlaceResult::Created(order)) => {
                        placed += 1;
                        assert_eq!(order.number, placed);
                    }
                    Err(OrderStoreError::DiskFull) => assert!(is_full),
                    other => panic!("{n}: {other:?}"),
                }
            }
            assert_eq!(book.list(0, 1).unwrap().0, placed, "readers go on");
        }
        assert!((80..120).contains(&placed), "{placed} orders: was the disk ever full?");
        disk.0.lock().is_full = false;
        let again = book.place(wish("k0", &large, 1 << 40)).unwrap();
        assert!(matches!(again, PlaceResult::Replayed(order) if order.number == 1));
    }

    #[test]
    fn expired_records_make_room() {
        let dir = TempDir::new().unwrap();
        let book = OrderStore::open(&dir.path().join("orders"), 1_000, 3).unwrap();
        for n in 0..300_u64 {
            let placed = reported(book.place(wish(&format!("k{n}"), "1", n * 50)).unwrap());
            assert_eq!(placed, format!("now {}", n + 1));
        }
    }
}
