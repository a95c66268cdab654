//! The folder of one edge: which process has it, what it is called, and what is not ours in it.
//!
//! `identity` holds, after its head: the seed (8 bytes), the number of starts (8), 1 if the last
//! process ended well (1), the owner's name, and a checksum with seed 0 (8).
//!
//! # Invariants
//! - One process at a time: a lock on the file `lock`, which the system gives back when it ends.
//! - What another edge or a newer release wrote is moved to a folder `aside-N` in here, never
//!   changed and never deleted. That works where the folder itself is a mounted volume.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tracing::{info, warn};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::files::{Files, SystemFiles, make_folder, read_whole, replace};
use crate::format::{HEAD, Head, Kind, Sums, Unreadable, take};

const IDENTITY: &str = "identity";
const KIND: Kind = *b"iden";
const LOCK: &str = "lock";
/// A note that no segment in the folder counts, while they are being removed.
pub(crate) const CLEARED: &str = "cleared";
/// An identity is far smaller.
const MAX_IDENTITY: u64 = 64 << 10;
/// Folders that were set aside. Each may be as large as the disk tier, so an operator has to look.
const MAX_ASIDE: u32 = 8;

/// Where the disk tier of an edge is, and what it may take.
#[derive(Debug, Clone)]
pub struct Options {
    /// The folder, for one edge alone.
    pub folder: PathBuf,
    /// Bytes for stored responses.
    pub capacity: u64,
    /// Bytes that stay free on the file system for others.
    pub keep_free: u64,
    /// Bytes written in a second, on average over an hour. 0 means unlimited.
    pub write_rate: u64,
    /// Threads that read.
    pub readers: usize,
}

/// Why a folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has it: try again later.
    #[error("the folder {} is in use by another process", .0.display())]
    InUse(PathBuf),
    /// The file system refused.
    #[error("could not {what} {}", path.display())]
    Io {
        /// What was tried.
        what: &'static str,
        /// On what.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Nothing more is set aside.
    #[error("{} has {MAX_ASIDE} folders that were set aside: remove those named aside-N", .0.display())]
    TooManyAside(PathBuf),
}

/// For `map_err`: what was tried, on what.
pub(crate) fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { what, path: path.to_owned(), source }
}

/// The folder of one edge: locked, with its identity. Cheap to clone; the lock lasts until all that
/// writes in it was closed, or as long as the last clone.
#[derive(Debug, Clone)]
pub struct Folder(Arc<Opened>);

#[derive(Debug)]
struct Opened {
    path: PathBuf,
    files: Arc<dyn Files>,
    identity: Identity,
    sums: Sums,
    is_same_boot: bool,
    aside: Option<PathBuf>,
    use_of: Mutex<Use>,
}

/// Who writes, and whether another process may come.
#[derive(Debug)]
struct Use {
    /// `None`: the folder was given back.
    lock: Option<File>,
    /// Parts of the package that write.
    writers: usize,
    /// One of them could not say that all of its bytes are on disk.
    has_lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Identity {
    id: u128,
    seed: u64,
    starts: u64,
    boot_id: [u8; 16],
    /// In the file: whether the last process ended well. In memory: whether the one before did.
    closed_well: bool,
    owner: String,
}

impl Folder {
    /// Opens or makes the folder of `owner`. `boot_id` is another one after each start of the
    /// system.
    pub fn open(options: &Options, owner: &str, boot_id: [u8; 16]) -> Result<Self, OpenError> {
        Self::open_with(options, owner, boot_id, Arc::new(SystemFiles))
    }

    /// The same on files that a test lets fail.
    pub fn open_with(
        options: &Options,
        owner: &str,
        boot_id: [u8; 16],
        files: Arc<dyn Files>,
    ) -> Result<Self, OpenError> {
        let path = options.folder.clone();
        make_folder(&path).map_err(failed("make the folder", &path))?;
        let lock = lock(&path)?;
        let (known, aside) = match Identity::find(&*files, &path)? {
            Found::Nothing => (None, None),
            Found::Known(identity) if identity.owner == owner => (Some(identity), None),
            Found::Known(other) => {
                (None, Some(set_aside(&*files, &path, &format!("it belongs to {}", other.owner))?))
            }
            Found::Strange(why) => (None, Some(set_aside(&*files, &path, &why)?)),
        };
        let is_same_boot = known.as_ref().is_none_or(|known| known.boot_id == boot_id);
        let closed_well = known.as_ref().is_none_or(|known| known.closed_well);
        let mut identity = known.unwrap_or_else(|| Identity::new(owner));
        identity.starts = identity.starts.saturating_add(1);
        identity.boot_id = boot_id;
        identity.closed_well = false;
        identity.write(&*files, &path).map_err(failed("write the identity of", &path))?;
        identity.closed_well = closed_well;
        let sums = Sums::new(identity.seed);
        let use_of = Mutex::new(Use { lock: Some(lock), writers: 0, has_lost: false });
        let opened = Opened { path, files, identity, sums, is_same_boot, aside, use_of };
        Ok(Self(Arc::new(opened)))
    }

    /// The folder as another process of `owner` has it now: for reading what that has written. `None`: it belongs to
    /// another edge, or to none.
    pub(crate) fn of_another(
        options: &Options,
        owner: &str,
        boot_id: [u8; 16],
        files: Arc<dyn Files>,
    ) -> Result<Option<Self>, OpenError> {
        let path = options.folder.clone();
        let identity = match Identity::find(&*files, &path)? {
            Found::Known(identity) if identity.owner == owner => identity,
            _ => return Ok(None),
        };
        let (sums, is_same_boot) = (Sums::new(identity.seed), identity.boot_id == boot_id);
        let use_of = Mutex::new(Use { lock: None, writers: 0, has_lost: true });
        let opened = Opened { path, files, identity, sums, is_same_boot, aside: None, use_of };
        Ok(Some(Self(Arc::new(opened))))
    }

    /// A random number, made once.
    pub fn id(&self) -> u128 {
        self.0.identity.id
    }

    /// The seed of all hashes in this folder.
    pub fn seed(&self) -> u64 {
        self.0.identity.seed
    }

    /// How often the folder was opened, this time included.
    pub fn starts(&self) -> u64 {
        self.0.identity.starts
    }

    /// Where the files went that another edge or a newer release had left here.
    pub fn set_aside(&self) -> Option<&Path> {
        self.0.aside.as_deref()
    }

    /// Whether the process before this one had all of its bytes on disk when it ended.
    pub fn closed_well(&self) -> bool {
        self.0.identity.closed_well
    }

    /// Whether the system has not started anew since: what was written is there, synced or not.
    pub fn same_boot(&self) -> bool {
        self.0.is_same_boot
    }

    pub(crate) fn files(&self) -> &Arc<dyn Files> {
        &self.0.files
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0.path
    }

    pub(crate) fn sums(&self) -> Sums {
        self.0.sums
    }

    /// The first bytes of a file of this folder.
    pub(crate) fn head(&self, kind: Kind, number: u64) -> Vec<u8> {
        Head { kind, folder: self.id(), number, boot_id: self.0.identity.boot_id }.encode()
    }

    /// Whether a file of this folder was begun since the system started: then nothing of it is
    /// lost. `None` if it does not begin as the file of that kind and number does.
    pub(crate) fn is_recent(&self, bytes: &[u8], kind: Kind, number: u64) -> Option<bool> {
        let head = Head::decode(bytes).ok()?;
        let is_it = (head.kind, head.folder, head.number) == (kind, self.id(), number);
        is_it.then_some(head.boot_id == self.0.identity.boot_id)
    }

    /// Whether it was not given back yet.
    pub(crate) fn is_held(&self) -> bool {
        self.0.use_of().lock.is_some()
    }

    /// To be called by each part of the package before it writes.
    pub(crate) fn begin_writing(&self) {
        self.0.use_of().writers += 1;
    }

    /// To be called by the same part when it writes no more. `is_synced`: all of its bytes are on
    /// disk. The last one gives the folder back, though others may still read.
    pub(crate) fn end_writing(&self, is_synced: bool) {
        let mut use_of = self.0.use_of();
        use_of.writers = use_of.writers.saturating_sub(1);
        use_of.has_lost |= !is_synced;
        if use_of.writers == 0 {
            self.0.give_back(&mut use_of);
        }
    }

    /// A folder whose checksums are not looked at.
    #[cfg(test)]
    pub(crate) fn blind(self) -> Self {
        let mut opened = Arc::into_inner(self.0).unwrap();
        opened.sums.is_blind = true;
        Self(Arc::new(opened))
    }
}

impl Opened {
    fn use_of(&self) -> MutexGuard<'_, Use> {
        self.use_of.lock()
    }

    /// Notes how it ended, and lets another process have the folder.
    fn give_back(&self, use_of: &mut Use) {
        let Some(lock) = use_of.lock.take() else { return };
        if use_of.writers == 0 && !use_of.has_lost {
            let identity = Identity { closed_well: true, ..self.identity.clone() };
            if let Err(error) = identity.write(&*self.files, &self.path) {
                info!(%error, folder = %self.path.display(), "could not record the shutdown of the disk cache");
            }
        }
        drop(lock);
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.give_back(&mut self.use_of());
    }
}

fn lock(folder: &Path) -> Result<File, OpenError> {
    let path = folder.join(LOCK);
    let mut options = OpenOptions::new();
    let opened = options.write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = opened.map_err(failed("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OpenError::InUse(folder.to_owned())),
        Err(TryLockError::Error(source)) => Err(failed("lock", &path)(source)),
    }
}

/// What is in the folder at the start.
enum Found {
    Nothing,
    Known(Identity),
    /// Files without an identity that this release can read, and why.
    Strange(String),
}

impl Identity {
    fn new(owner: &str) -> Self {
        // The system's random numbers are the keys of this hash.
        let random = || RandomState::new().hash_one(owner);
        Self {
            id: u128::from(random()) << 64 | u128::from(random()),
            seed: random(),
            starts: 0,
            boot_id: [0; 16],
            closed_well: true,
            owner: owner.to_owned(),
        }
    }

    fn find(files: &dyn Files, folder: &Path) -> Result<Found, OpenError> {
        let path = folder.join(IDENTITY);
        let bytes = match read_whole(files, &path, MAX_IDENTITY) {
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => Some(Vec::new()),
            read => read.map_err(failed("read", &path))?,
        };
        let Some(bytes) = bytes else {
            let is_empty = ours(folder)?.is_empty();
            let why = "its identity file is missing".to_owned();
            return Ok(if is_empty { Found::Nothing } else { Found::Strange(why) });
        };
        Ok(match Head::decode(&bytes) {
            Err(Unreadable::Newer(version)) => {
                Found::Strange(format!("a newer release wrote it, in version {version}"))
            }
            Ok(head) if head.kind == KIND => match Self::decode(&head, &bytes) {
                Some(identity) => Found::Known(identity),
                None => Found::Strange("its identity file is damaged".to_owned()),
            },
            _ => Found::Strange("its identity file is damaged".to_owned()),
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out =
            Head { kind: KIND, folder: self.id, number: 0, boot_id: self.boot_id }.encode();
        out.extend_from_slice(&self.seed.to_le_bytes());
        out.extend_from_slice(&self.starts.to_le_bytes());
        out.push(u8::from(self.closed_well));
        out.extend_from_slice(self.owner.as_bytes());
        let sum = xxh3_64_with_seed(&out, 0);
        out.extend_from_slice(&sum.to_le_bytes());
        out
    }

    fn decode(head: &Head, bytes: &[u8]) -> Option<Self> {
        let (signed, sum) = bytes.split_last_chunk::<8>()?;
        if xxh3_64_with_seed(signed, 0) != u64::from_le_bytes(*sum) {
            return None;
        }
        let mut fields = signed.get(HEAD..)?;
        let seed = u64::from_le_bytes(take(&mut fields)?);
        let starts = u64::from_le_bytes(take(&mut fields)?);
        let [closed] = take(&mut fields)?;
        let owner = String::from_utf8(fields.to_vec()).ok()?;
        let (id, boot_id) = (head.folder, head.boot_id);
        Some(Self { id, seed, starts, boot_id, closed_well: closed == 1, owner })
    }

    fn write(&self, files: &dyn Files, folder: &Path) -> io::Result<()> {
        replace(files, folder, IDENTITY, &self.encode())
    }
}

/// The files of a disk tier in `folder`, without the lock.
fn ours(folder: &Path) -> Result<Vec<PathBuf>, OpenError> {
    let list = || {
        let mut found = Vec::new();
        for entry in fs::read_dir(folder)? {
            let entry = entry?;
            if entry.file_name().to_str().is_some_and(is_ours) {
                found.push(entry.path());
            }
        }
        Ok(found)
    };
    list().map_err(failed("list", folder))
}

fn is_ours(name: &str) -> bool {
    let name = name.strip_suffix(".new").unwrap_or(name);
    let is_numbered = |(stem, kind): (&str, &str)| {
        stem.parse::<u64>().is_ok() && ["segment", "list", "journal"].contains(&kind)
    };
    [IDENTITY, CLEARED].contains(&name) || name.rsplit_once('.').is_some_and(is_numbered)
}

/// Moves the files of a disk tier to a folder of their own, and returns it.
fn set_aside(files: &dyn Files, folder: &Path, why: &str) -> Result<PathBuf, OpenError> {
    let mut names = (1..=MAX_ASIDE).map(|n| folder.join(format!("aside-{n}")));
    let Some(aside) = names.find(|path| !path.exists()) else {
        return Err(OpenError::TooManyAside(folder.to_owned()));
    };
    make_folder(&aside).map_err(failed("make the folder", &aside))?;
    for path in ours(folder)? {
        if let Some(name) = path.file_name() {
            files.rename(&path, &aside.join(name)).map_err(failed("set aside", &path))?;
        }
    }
    files.sync_folder(folder).map_err(failed("sync", folder))?;
    warn!(why, aside = %aside.display(), "moved the previous contents of the disk cache folder aside");
    Ok(aside)
}
