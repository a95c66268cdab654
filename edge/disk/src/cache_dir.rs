//! The cache directory of one edge: its lock, its identity file, and the handling of foreign files.
//!
//! After its header, the identity file holds the seed (8 bytes), the number of starts (8), 1 if the
//! last process shut down cleanly (1), the owner's name, and a checksum with seed 0 (8).
//!
//! # Invariants
//! - One process uses it at a time. It locks a lock file, which the OS unlocks when the process
//!   exits.
//! - Files written by another edge or a newer release are moved to a subdirectory `aside-N`, never
//!   changed or deleted. That also works if the directory is a mounted volume.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::file_system::{FileSystem, OsFileSystem, create_dir, read_file, replace_file};
use crate::format::{Checksums, FileHeader, FileKind, HEADER_LEN, HeaderError, take_array};

const IDENTITY: &str = "identity";
const KIND: FileKind = *b"iden";
const LOCK: &str = "lock";
/// A marker file that invalidates all segments in the directory while they are being removed.
pub(crate) const CLEARED: &str = "cleared";
/// Max size of the identity file; real ones are far smaller.
const MAX_IDENTITY_LEN: u64 = 64 << 10;
/// Max number of `aside-N` directories. Each may be as large as the disk cache, so an operator has
/// to clean up.
const MAX_ASIDE: u32 = 8;

/// The location and limits of an edge's disk cache.
#[derive(Debug, Clone)]
pub struct Options {
    /// The directory, which no other edge may use.
    pub dir: PathBuf,
    /// Max bytes of stored responses.
    pub capacity: u64,
    /// Bytes to leave free on the file system.
    pub keep_free: u64,
    /// Max bytes written per second, averaged over an hour. 0 means unlimited.
    pub write_rate: u64,
    /// Number of reader threads.
    pub readers: usize,
}

/// Why a cache directory cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has locked the directory: try again later.
    #[error("the folder {} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// A file operation failed.
    #[error("could not {what} {}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// Its path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The max number of `aside-N` directories is reached.
    #[error("{} has {MAX_ASIDE} folders that were set aside: remove those named aside-N", .0.display())]
    TooManyAside(PathBuf),
}

/// Returns a closure for `map_err` that adds the operation and its path to an I/O error.
pub(crate) fn io_error(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { what, path: path.to_owned(), source }
}

/// The locked cache directory of one edge. Cheap to clone. The lock lasts until all writers have
/// finished or the last clone is dropped.
#[derive(Debug, Clone)]
pub struct CacheDir(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    files: Arc<dyn FileSystem>,
    identity: DirIdentity,
    checksums: Checksums,
    is_same_boot: bool,
    lock_state: Mutex<LockState>,
}

/// The file lock, and the writers that need it.
#[derive(Debug)]
struct LockState {
    /// `None` once the directory is unlocked.
    lock: Option<File>,
    /// Number of components that are still writing.
    writers: usize,
    /// A writer has finished without syncing all of its data.
    has_unsynced: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct DirIdentity {
    id: u128,
    seed: u64,
    starts: u64,
    boot_id: [u8; 16],
    /// On disk: whether the last process shut down cleanly. In memory: whether the previous process
    /// did.
    closed_cleanly: bool,
    owner: String,
}

impl CacheDir {
    /// Opens or creates the cache directory of `owner`. `boot_id` must change with each reboot.
    pub fn open(options: &Options, owner: &str, boot_id: [u8; 16]) -> Result<Self, OpenError> {
        Self::open_with(options, owner, boot_id, Arc::new(OsFileSystem))
    }

    /// Opens the directory on the given file system, so that tests can inject failures.
    pub fn open_with(
        options: &Options,
        owner: &str,
        boot_id: [u8; 16],
        files: Arc<dyn FileSystem>,
    ) -> Result<Self, OpenError> {
        let path = options.dir.clone();
        create_dir(&path).map_err(io_error("make the folder", &path))?;
        let lock = lock_dir(&path)?;
        let existing = match DirIdentity::load(&*files, &path)? {
            IdentityLookup::Empty => None,
            IdentityLookup::Valid(identity) if identity.owner == owner => Some(identity),
            IdentityLookup::Valid(other) => {
                move_aside(&*files, &path, &format!("it belongs to {}", other.owner))?;
                None
            }
            IdentityLookup::Unusable(why) => {
                move_aside(&*files, &path, &why)?;
                None
            }
        };
        let is_same_boot = existing.as_ref().is_none_or(|existing| existing.boot_id == boot_id);
        let closed_cleanly = existing.as_ref().is_none_or(|existing| existing.closed_cleanly);
        let mut identity = existing.unwrap_or_else(|| DirIdentity::new(owner));
        identity.starts = identity.starts.saturating_add(1);
        identity.boot_id = boot_id;
        // Stays `false` on disk until a clean shutdown, so that the next start detects a crash.
        identity.closed_cleanly = false;
        identity.write(&*files, &path).map_err(io_error("write the identity of", &path))?;
        identity.closed_cleanly = closed_cleanly;
        let checksums = Checksums::new(identity.seed);
        let lock_state =
            Mutex::new(LockState { lock: Some(lock), writers: 0, has_unsynced: false });
        let inner = Inner { path, files, identity, checksums, is_same_boot, lock_state };
        Ok(Self(Arc::new(inner)))
    }

    /// Opens the directory for reading while another process of `owner` has locked it. `None` if it
    /// belongs to another edge or has no valid identity file.
    pub(crate) fn open_unlocked(
        options: &Options,
        owner: &str,
        boot_id: [u8; 16],
        files: Arc<dyn FileSystem>,
    ) -> Result<Option<Self>, OpenError> {
        let path = options.dir.clone();
        let identity = match DirIdentity::load(&*files, &path)? {
            IdentityLookup::Valid(identity) if identity.owner == owner => identity,
            _ => return Ok(None),
        };
        let checksums = Checksums::new(identity.seed);
        let is_same_boot = identity.boot_id == boot_id;
        let lock_state = Mutex::new(LockState { lock: None, writers: 0, has_unsynced: true });
        let inner = Inner { path, files, identity, checksums, is_same_boot, lock_state };
        Ok(Some(Self(Arc::new(inner))))
    }

    /// A random id, generated when the directory was created.
    pub fn id(&self) -> u128 {
        self.0.identity.id
    }

    /// The seed of all hashes in this directory.
    pub fn seed(&self) -> u64 {
        self.0.identity.seed
    }

    /// How many times the directory has been opened, including this time.
    pub fn starts(&self) -> u64 {
        self.0.identity.starts
    }

    /// Whether the previous process had synced all of its data when it exited.
    pub fn closed_cleanly(&self) -> bool {
        self.0.identity.closed_cleanly
    }

    /// Whether the system has not rebooted since the previous start. Unsynced writes are then
    /// intact.
    pub fn is_same_boot(&self) -> bool {
        self.0.is_same_boot
    }

    pub(crate) fn files(&self) -> &Arc<dyn FileSystem> {
        &self.0.files
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0.path
    }

    pub(crate) fn checksums(&self) -> Checksums {
        self.0.checksums
    }

    /// The header for a new file in this directory.
    pub(crate) fn encode_header(&self, kind: FileKind, number: u64) -> Vec<u8> {
        FileHeader { kind, dir_id: self.id(), number, boot_id: self.0.identity.boot_id }.encode()
    }

    /// Whether a file was created since the last reboot, so that none of its data is lost. `None`
    /// if its header does not match this directory, kind and number.
    pub(crate) fn is_from_this_boot(
        &self,
        bytes: &[u8],
        kind: FileKind,
        number: u64,
    ) -> Option<bool> {
        let header = FileHeader::decode(bytes).ok()?;
        let is_match = (header.kind, header.dir_id, header.number) == (kind, self.id(), number);
        is_match.then_some(header.boot_id == self.0.identity.boot_id)
    }

    /// Whether this process still holds the lock.
    pub(crate) fn is_locked(&self) -> bool {
        self.0.lock_state().lock.is_some()
    }

    /// Fails if the directory was deleted or replaced. Writes to open files would still succeed,
    /// but no later process could read them.
    pub(crate) fn check_path(&self) -> io::Result<()> {
        if self.0.lock_state().lock.as_ref().is_some_and(|lock| is_detached(lock, self.path())) {
            return Err(io::Error::other("its folder was deleted or replaced: restart the edge"));
        }
        Ok(())
    }

    /// Registers a writer. Each component must call this before it writes.
    pub(crate) fn begin_writing(&self) {
        self.0.lock_state().writers += 1;
    }

    /// Unregisters a writer. `is_synced` means that all of its data is on disk. The last call
    /// unlocks the directory, though reads may continue.
    pub(crate) fn end_writing(&self, is_synced: bool) {
        let mut lock_state = self.0.lock_state();
        lock_state.writers = lock_state.writers.saturating_sub(1);
        lock_state.has_unsynced |= !is_synced;
        if lock_state.writers == 0 {
            self.0.unlock(&mut lock_state);
        }
    }

    /// A folder whose checksums are not looked at.
    #[cfg(test)]
    pub(crate) fn blind(self) -> Self {
        let mut opened = Arc::into_inner(self.0).unwrap();
        opened.checksums.accepts_all = true;
        Self(Arc::new(opened))
    }
}

impl Inner {
    fn lock_state(&self) -> MutexGuard<'_, LockState> {
        self.lock_state.lock()
    }

    /// Records a clean shutdown, if it was one, and releases the lock.
    fn unlock(&self, lock_state: &mut LockState) {
        let Some(lock) = lock_state.lock.take() else { return };
        if lock_state.writers == 0 && !lock_state.has_unsynced && !is_detached(&lock, &self.path) {
            let identity = DirIdentity { closed_cleanly: true, ..self.identity.clone() };
            if let Err(error) = identity.write(&*self.files, &self.path) {
                info!(%error, folder = %self.path.display(), "could not record the shutdown of the disk cache");
            }
        }
        drop(lock);
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.unlock(&mut self.lock_state());
    }
}

/// Whether `lock` is no longer the lock file of `dir`, which another process may then hold.
fn is_detached(lock: &File, dir: &Path) -> bool {
    match fs::metadata(dir.join(LOCK)) {
        Ok(found) => {
            lock.metadata().is_ok_and(|own| own.dev() != found.dev() || own.ino() != found.ino())
        }
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

fn lock_dir(dir: &Path) -> Result<File, OpenError> {
    let path = dir.join(LOCK);
    let mut options = OpenOptions::new();
    let opened = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = opened.map_err(io_error("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse(dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(io_error("lock", &path)(source)),
    }
}

/// The result of loading the identity file at startup.
enum IdentityLookup {
    Empty,
    Valid(DirIdentity),
    /// There are cache files, but no identity that this release can read. Holds the reason.
    Unusable(String),
}

impl DirIdentity {
    fn new(owner: &str) -> Self {
        // `RandomState` is seeded with random numbers from the OS.
        let random = || RandomState::new().hash_one(owner);
        Self {
            id: u128::from(random()) << 64 | u128::from(random()),
            seed: random(),
            starts: 0,
            boot_id: [0; 16],
            closed_cleanly: true,
            owner: owner.to_owned(),
        }
    }

    fn load(files: &dyn FileSystem, dir: &Path) -> Result<IdentityLookup, OpenError> {
        let path = dir.join(IDENTITY);
        let bytes = match read_file(files, &path, MAX_IDENTITY_LEN) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Some(Vec::new()),
            read => read.map_err(io_error("read", &path))?,
        };
        let Some(bytes) = bytes else {
            let is_empty = list_cache_files(dir)?.is_empty();
            let why = "its identity file is missing".to_owned();
            return Ok(if is_empty {
                IdentityLookup::Empty
            } else {
                IdentityLookup::Unusable(why)
            });
        };
        Ok(match FileHeader::decode(&bytes) {
            Err(HeaderError::Newer(version)) => {
                IdentityLookup::Unusable(format!("a newer release wrote it, in version {version}"))
            }
            Ok(header) if header.kind == KIND => match Self::decode(&header, &bytes) {
                Some(identity) => IdentityLookup::Valid(identity),
                None => IdentityLookup::Unusable("its identity file is damaged".to_owned()),
            },
            _ => IdentityLookup::Unusable("its identity file is damaged".to_owned()),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out =
            FileHeader { kind: KIND, dir_id: self.id, number: 0, boot_id: self.boot_id }.encode();
        out.extend_from_slice(&self.seed.to_le_bytes());
        out.extend_from_slice(&self.starts.to_le_bytes());
        out.push(u8::from(self.closed_cleanly));
        out.extend_from_slice(self.owner.as_bytes());
        let checksum = xxh3_64_with_seed(&out, 0);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    fn decode(header: &FileHeader, bytes: &[u8]) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk::<8>()?;
        if xxh3_64_with_seed(content, 0) != u64::from_le_bytes(*checksum) {
            return None;
        }
        let mut fields = content.get(HEADER_LEN..)?;
        let seed = u64::from_le_bytes(take_array(&mut fields)?);
        let starts = u64::from_le_bytes(take_array(&mut fields)?);
        let [closed] = take_array(&mut fields)?;
        let owner = String::from_utf8(fields.to_vec()).ok()?;
        let id = header.dir_id;
        let boot_id = header.boot_id;
        Some(Self { id, seed, starts, boot_id, closed_cleanly: closed == 1, owner })
    }

    fn write(&self, files: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        replace_file(files, dir, IDENTITY, &self.encode())
    }
}

/// Lists the disk cache's files in the directory, except the lock file.
fn list_cache_files(dir: &Path) -> Result<Vec<PathBuf>, OpenError> {
    let list = || {
        let mut found = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(is_cache_file) {
                found.push(entry.path());
            }
        }
        Ok(found)
    };
    list().map_err(io_error("list", dir))
}

fn is_cache_file(name: &str) -> bool {
    let name = name.strip_suffix(".new").unwrap_or(name);
    let is_numbered = |(stem, kind): (&str, &str)| {
        stem.parse::<u64>().is_ok() && ["segment", "list", "journal"].contains(&kind)
    };
    [IDENTITY, CLEARED].contains(&name)
        || name.ends_with(".tombstones")
        || name.rsplit_once('.').is_some_and(is_numbered)
}

/// Moves the disk cache's files to a new subdirectory, and returns its path.
fn move_aside(files: &dyn FileSystem, dir: &Path, why: &str) -> Result<(), OpenError> {
    let mut names = (1..=MAX_ASIDE).map(|n| dir.join(format!("aside-{n}")));
    let Some(aside) = names.find(|path| !path.exists()) else {
        return Err(OpenError::TooManyAside(dir.to_owned()));
    };
    create_dir(&aside).map_err(io_error("make the folder", &aside))?;
    for path in list_cache_files(dir)? {
        if let Some(name) = path.file_name() {
            files.rename(&path, &aside.join(name)).map_err(io_error("set aside", &path))?;
        }
    }
    files.sync_dir(dir).map_err(io_error("sync", dir))?;
    warn!(why, aside = %aside.display(), "moved the previous contents of the disk cache folder aside");
    Ok(())
}
