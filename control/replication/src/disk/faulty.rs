//! A test disk that loses unsynced writes in a crash, all or some of them, and can be full.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "only for tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use redb::{BackendError, Builder, Database, StorageBackend};

use crate::disk::write_status::WriteStatus;
use crate::disk::{Disk, FileMetadata, open_error};
use crate::error::StoreError;

/// Size of a block, the unit in which a disk allocates space.
const BLOCK: usize = 4_096;

/// ID of the last file that was created.
static LAST_FILE_ID: AtomicU64 = AtomicU64::new(0);

/// An in-memory disk with fault injection. Clones share its files.
#[derive(Debug, Clone, Default)]
pub(crate) struct FaultyDisk {
    files: Arc<Mutex<BTreeMap<String, SharedFile>>>,
    faults: Arc<Mutex<FaultState>>,
    write_status: Arc<WriteStatus>,
}

/// The injected faults of the disk.
#[derive(Debug, Default)]
pub(crate) struct FaultState {
    /// Syncs that succeed before the power fails; `None` means it never fails.
    pub(crate) syncs_left: Option<u64>,
    /// Syncs are reported as successful, but do nothing.
    pub(crate) ignores_syncs: bool,
    pub(crate) off: bool,
    /// The disk is full: writes to new blocks fail, but allocated blocks can be overwritten, as in
    /// most file systems.
    pub(crate) full: bool,
    /// Replicas can see that space is low before a write fails.
    pub(crate) is_low: bool,
}

#[derive(Debug, Clone)]
struct SharedFile(Arc<Mutex<Content>>);

impl SharedFile {
    fn new() -> Self {
        let file_id = LAST_FILE_ID.fetch_add(1, Ordering::Relaxed) + 1;
        Self(Arc::new(Mutex::new(Content { file_id, ..Content::default() })))
    }
}

#[derive(Debug, Default)]
struct Content {
    /// The content that reads return, including unsynced writes.
    visible: Vec<u8>,
    /// Content after a crash, without pending writes.
    durable: Vec<u8>,
    pending: Vec<Write>,
    /// Indexes of the file's allocated blocks.
    blocks: BTreeSet<usize>,
    /// ID of the file, in place of its creation time.
    file_id: u64,
}

#[derive(Debug, Clone)]
enum Write {
    Bytes(usize, Vec<u8>),
    Length(usize),
}

impl Write {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Bytes(offset, bytes) => {
                let end = offset + bytes.len();
                content.resize(content.len().max(end), 0);
                content[*offset..end].copy_from_slice(bytes);
            }
            Self::Length(length) => content.resize(*length, 0),
        }
    }
}

impl FaultyDisk {
    #[cfg(test)]
    pub(crate) fn with(power: FaultState) -> Self {
        Self { faults: Arc::new(Mutex::new(power)), ..Self::default() }
    }

    /// Marks the disk as full or not. With `is_low`, replicas can detect low space before a write
    /// fails.
    pub(crate) fn set_full(&self, full: bool, is_low: bool) {
        let mut faults = self.faults.lock();
        (faults.full, faults.is_low) = (full, is_low);
    }

    /// The disk after a power failure. Each bit of `seed` decides whether an unsynced write
    /// survived.
    pub(crate) fn after_crash(&self, mut seed: u64) -> Self {
        let after = Self::default();
        {
            let before = self.faults.lock();
            let mut after = after.faults.lock();
            (after.ignores_syncs, after.full, after.is_low) =
                (before.ignores_syncs, before.full, before.is_low);
        }
        for (name, file) in self.files.lock().iter() {
            let before = file.0.lock();
            let mut durable = before.durable.clone();
            for write in &before.pending {
                if seed & 1 == 1 {
                    write.apply(&mut durable);
                }
                seed = seed.rotate_right(1);
            }
            let visible = durable.clone();
            let blocks = before.blocks.clone();
            let file_id = before.file_id;
            let content = Content { visible, durable, pending: Vec::new(), blocks, file_id };
            let file = SharedFile(Arc::new(Mutex::new(content)));
            after.files.lock().insert(name.clone(), file);
        }
        after
    }
}

impl FaultyDisk {
    /// A copy of the durable content on another disk, with new file IDs.
    pub(crate) fn duplicate(&self) -> Self {
        let copy = self.after_crash(0);
        copy.set_full(false, false);
        for file in copy.files.lock().values() {
            file.0.lock().file_id = LAST_FILE_ID.fetch_add(1, Ordering::Relaxed) + 1;
        }
        copy
    }
}

#[cfg(feature = "simulation")]
impl FaultyDisk {
    /// Ignores all later writes.
    pub(crate) fn power_off(&self) {
        self.faults.lock().off = true;
    }

    /// From now on, syncs do nothing.
    pub(crate) fn ignore_syncs(&self) {
        self.faults.lock().ignores_syncs = true;
    }
}

impl FaultyDisk {
    fn open_file(&self, name: &str) -> FileHandle {
        let mut files = self.files.lock();
        let file = files.entry(name.to_owned()).or_insert_with(SharedFile::new).clone();
        FileHandle { file, faults: Arc::clone(&self.faults) }
    }
}

impl Disk for FaultyDisk {
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError> {
        let created = builder.create_with_backend(self.open_file(name));
        created.map_err(|error| open_error(name.into(), error))
    }

    fn open_raw(&self, name: &str) -> Result<Box<dyn StorageBackend>, StoreError> {
        Ok(Box::new(self.open_file(name)))
    }

    fn metadata(&self, name: &str) -> Option<FileMetadata> {
        let file = self.files.lock().get(name)?.clone();
        let content = file.0.lock();
        Some(FileMetadata { size: content.visible.len() as u64, created_ns: content.file_id })
    }

    fn create_empty(&self, name: &str) -> Result<(), io::Error> {
        self.files.lock().insert(name.to_owned(), SharedFile::new());
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), io::Error> {
        self.files.lock().remove(name);
        Ok(())
    }

    fn dir(&self) -> &Path {
        Path::new("/lying")
    }

    fn is_low_on_space(&self) -> bool {
        self.faults.lock().is_low
    }

    fn write_status(&self) -> &WriteStatus {
        &self.write_status
    }

    fn clone_handle(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }
}

#[derive(Debug)]
struct FileHandle {
    file: SharedFile,
    faults: Arc<Mutex<FaultState>>,
}

impl FileHandle {
    fn check_power(&self) -> Result<(), io::Error> {
        let off = self.faults.lock().off;
        if off { Err(io::Error::other("there is no power")) } else { Ok(()) }
    }

    fn apply_write(&self, write: Write) -> Result<(), io::Error> {
        self.check_power()?;
        let full = self.faults.lock().full;
        let mut content = self.file.0.lock();
        if let Write::Bytes(offset, bytes) = &write {
            let blocks = offset / BLOCK..(offset + bytes.len()).div_ceil(BLOCK);
            if full && blocks.clone().any(|block| !content.blocks.contains(&block)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            content.blocks.extend(blocks);
        }
        write.apply(&mut content.visible);
        content.pending.push(write);
        Ok(())
    }
}

impl StorageBackend for FileHandle {
    fn len(&self) -> Result<u64, BackendError> {
        self.check_power()?;
        Ok(self.file.0.lock().visible.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.check_power()?;
        let offset = usize::try_from(offset).unwrap();
        let content = self.file.0.lock();
        match content.visible.get(offset..offset + out.len()) {
            Some(bytes) => out.copy_from_slice(bytes),
            None => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.apply_write(Write::Length(usize::try_from(len).unwrap()))?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.check_power()?;
        let mut faults = self.faults.lock();
        if let Some(left) = &mut faults.syncs_left {
            match left.checked_sub(1) {
                Some(rest) => *left = rest,
                None => {
                    faults.off = true;
                    return Err(io::Error::other("the power goes").into());
                }
            }
        }
        if !faults.ignores_syncs {
            let mut content = self.file.0.lock();
            let Content { durable, pending, .. } = &mut *content;
            pending.drain(..).for_each(|write| write.apply(durable));
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.apply_write(Write::Bytes(usize::try_from(offset).unwrap(), data.to_owned()))?)
    }
}
