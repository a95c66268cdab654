//! A test disk that loses unsynced writes in a crash, all or some of them, and can be full.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "only for tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use redb::{Builder, Database, StorageBackend};

use crate::error::StoreError;
use crate::replication::disk::trouble::Trouble;
use crate::replication::disk::{Disk, FileFacts, not_opened};

/// Bytes of a block, the unit in which a disk gives room to a file.
const BLOCK: usize = 4_096;

/// Number of the last file that was made.
static MADE: AtomicU64 = AtomicU64::new(0);

/// Files by name. Clones are the same disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct LyingDisk {
    files: Arc<Mutex<BTreeMap<String, Platter>>>,
    power: Arc<Mutex<Power>>,
    trouble: Arc<Trouble>,
}

/// Power supply and honesty of the disk.
#[derive(Debug, Default)]
pub(crate) struct Power {
    /// Syncs that succeed before the power fails; `None` means it never fails.
    pub(crate) syncs_left: Option<u64>,
    /// Syncs are reported as successful, but do nothing.
    pub(crate) lies: bool,
    pub(crate) off: bool,
    /// Files get no new blocks. They keep those that they have, as in most file systems.
    pub(crate) full: bool,
    /// Replicas can see that there is little room, before a write fails.
    pub(crate) short: bool,
}

#[derive(Debug, Clone)]
struct Platter(Arc<Mutex<Content>>);

impl Platter {
    fn made() -> Self {
        let made = MADE.fetch_add(1, Ordering::Relaxed) + 1;
        Self(Arc::new(Mutex::new(Content { made, ..Content::default() })))
    }
}

#[derive(Debug, Default)]
struct Content {
    /// Content for readers.
    seen: Vec<u8>,
    /// Content after a crash, without pending writes.
    durable: Vec<u8>,
    pending: Vec<Write>,
    /// The blocks that the file has.
    blocks: BTreeSet<usize>,
    /// Number of the file, in place of the time when it was made.
    made: u64,
}

#[derive(Debug, Clone)]
enum Write {
    Bytes(usize, Vec<u8>),
    Length(usize),
}

impl Write {
    fn done(&self, content: &mut Vec<u8>) {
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

impl LyingDisk {
    #[cfg(test)]
    pub(crate) fn with(power: Power) -> Self {
        Self { power: Arc::new(Mutex::new(power)), ..Self::default() }
    }

    /// Fills the disk, or makes room; `short` if that can be seen before a write fails.
    pub(crate) fn set_full(&self, full: bool, short: bool) {
        let mut power = self.power.lock();
        (power.full, power.short) = (full, short);
    }

    /// The disk after a power failure. Each bit of `luck` decides whether an unsynced write
    /// survived.
    pub(crate) fn after_the_crash(&self, mut luck: u64) -> Self {
        let after = Self::default();
        {
            let (before, mut after) = (self.power.lock(), after.power.lock());
            (after.lies, after.full, after.short) = (before.lies, before.full, before.short);
        }
        for (name, platter) in self.files.lock().iter() {
            let before = platter.0.lock();
            let mut durable = before.durable.clone();
            for write in &before.pending {
                if luck & 1 == 1 {
                    write.done(&mut durable);
                }
                luck = luck.rotate_right(1);
            }
            let (seen, blocks, made) = (durable.clone(), before.blocks.clone(), before.made);
            let content = Content { seen, durable, pending: Vec::new(), blocks, made };
            let platter = Platter(Arc::new(Mutex::new(content)));
            after.files.lock().insert(name.clone(), platter);
        }
        after
    }
}

impl LyingDisk {
    /// A copy of what is on the disk now, on another one. Its files are new ones.
    pub(crate) fn copied(&self) -> Self {
        let copy = self.after_the_crash(0);
        copy.set_full(false, false);
        for platter in copy.files.lock().values() {
            platter.0.lock().made = MADE.fetch_add(1, Ordering::Relaxed) + 1;
        }
        copy
    }
}

#[cfg(feature = "simulation")]
impl LyingDisk {
    /// Ignores all later writes.
    pub(crate) fn power_off(&self) {
        self.power.lock().off = true;
    }

    /// From now on, syncs do nothing.
    pub(crate) fn lie(&self) {
        self.power.lock().lies = true;
    }
}

impl LyingDisk {
    fn spindle(&self, name: &str) -> Spindle {
        let mut files = self.files.lock();
        let platter = files.entry(name.to_owned()).or_insert_with(Platter::made).clone();
        Spindle { platter, power: Arc::clone(&self.power) }
    }
}

impl Disk for LyingDisk {
    fn open(&self, name: &str, builder: &Builder) -> Result<Database, StoreError> {
        let made = builder.create_with_backend(self.spindle(name));
        made.map_err(|error| not_opened(name.into(), error))
    }

    fn bytes(&self, name: &str) -> Result<Box<dyn StorageBackend>, StoreError> {
        Ok(Box::new(self.spindle(name)))
    }

    fn facts(&self, name: &str) -> Option<FileFacts> {
        let platter = self.files.lock().get(name)?.clone();
        let content = platter.0.lock();
        Some(FileFacts { size: content.seen.len() as u64, made: content.made })
    }

    fn make(&self, name: &str) -> Result<(), io::Error> {
        self.files.lock().insert(name.to_owned(), Platter::made());
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), io::Error> {
        self.files.lock().remove(name);
        Ok(())
    }

    fn folder(&self) -> &Path {
        Path::new("/lying")
    }

    fn is_short(&self) -> bool {
        self.power.lock().short
    }

    fn trouble(&self) -> &Trouble {
        &self.trouble
    }

    fn share(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }
}

#[derive(Debug)]
struct Spindle {
    platter: Platter,
    power: Arc<Mutex<Power>>,
}

impl Spindle {
    fn powered(&self) -> Result<(), io::Error> {
        let off = self.power.lock().off;
        if off { Err(io::Error::other("there is no power")) } else { Ok(()) }
    }

    fn write_down(&self, write: Write) -> Result<(), io::Error> {
        self.powered()?;
        let full = self.power.lock().full;
        let mut content = self.platter.0.lock();
        if let Write::Bytes(offset, bytes) = &write {
            let blocks = offset / BLOCK..(offset + bytes.len()).div_ceil(BLOCK);
            if full && blocks.clone().any(|block| !content.blocks.contains(&block)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            content.blocks.extend(blocks);
        }
        write.done(&mut content.seen);
        content.pending.push(write);
        Ok(())
    }
}

impl StorageBackend for Spindle {
    fn len(&self) -> Result<u64, io::Error> {
        self.powered()?;
        Ok(self.platter.0.lock().seen.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.powered()?;
        let offset = usize::try_from(offset).unwrap();
        let content = self.platter.0.lock();
        match content.seen.get(offset..offset + out.len()) {
            Some(bytes) => out.copy_from_slice(bytes),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        self.write_down(Write::Length(usize::try_from(len).unwrap()))
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        self.powered()?;
        let mut power = self.power.lock();
        if let Some(left) = &mut power.syncs_left {
            match left.checked_sub(1) {
                Some(less) => *left = less,
                None => {
                    power.off = true;
                    return Err(io::Error::other("the power goes"));
                }
            }
        }
        if !power.lies {
            let mut content = self.platter.0.lock();
            let Content { durable, pending, .. } = &mut *content;
            pending.drain(..).for_each(|write| write.done(durable));
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        self.write_down(Write::Bytes(usize::try_from(offset).unwrap(), data.to_owned()))
    }
}
