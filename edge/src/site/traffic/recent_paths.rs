//! The last fetch of each path, in fixed memory, to compare the next one with.

use parking_lot::Mutex;

use crate::http::digest::Digest;
use crate::site::traffic::inputs::Inputs;

const WAYS: usize = 4;
/// One path is remembered for this many keys of `traffic.remembered`.
const KEYS_PER_PATH: usize = 32;

/// Buckets with their newest entry first. Each is allocated on first use, so that a small site needs
/// little memory.
#[derive(Debug)]
pub(crate) struct RecentPaths(Box<[Mutex<Vec<Entry>>]>);

/// One fetch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    /// The hash of its key without the inputs.
    pub(crate) path: u64,
    pub(crate) inputs: Inputs,
    /// `None` while the body arrives, or if it cannot be hashed.
    pub(crate) digest: Option<Digest>,
}

impl RecentPaths {
    pub(crate) fn new(keys: u32) -> Self {
        let buckets = (keys as usize).div_ceil(KEYS_PER_PATH * WAYS);
        Self((0..buckets).map(|_| Mutex::default()).collect())
    }

    pub(crate) const fn is_off(&self) -> bool {
        self.0.is_empty()
    }

    fn find_bucket(&self, path: u64) -> Option<&Mutex<Vec<Entry>>> {
        self.0.get(usize::try_from(path >> 32).ok()?.checked_rem(self.0.len())?)
    }

    /// Records a fetch, and returns the one before it.
    pub(crate) fn replace(&self, entry: &Entry) -> Option<Entry> {
        let mut bucket = self.find_bucket(entry.path)?.lock();
        let known = bucket.iter().position(|old| old.path == entry.path);
        let before = known.map(|at| bucket.remove(at));
        bucket.truncate(WAYS - 1);
        let room = WAYS - bucket.len();
        bucket.reserve_exact(room);
        bucket.insert(0, *entry);
        before
    }

    /// The inputs of the last fetch of `path`.
    pub(crate) fn find_inputs(&self, path: u64) -> Option<Inputs> {
        self.find_bucket(path)?.lock().iter().find(|old| old.path == path).map(|old| old.inputs)
    }

    /// Adds the digest of a fetch, unless a later one has replaced it.
    pub(crate) fn set_digest(&self, entry: &Entry, digest: Digest) {
        let Some(mut bucket) = self.find_bucket(entry.path).map(Mutex::lock) else { return };
        let is_same = |old: &&mut Entry| old.path == entry.path && old.inputs == entry.inputs;
        if let Some(old) = bucket.iter_mut().find(is_same) {
            old.digest = Some(digest);
        }
    }
}
