//! The last fetch of each path, in fixed memory, to compare the next one with.

use std::sync::OnceLock;

use parking_lot::Mutex;

use crate::http::digest::Digest;
use crate::site::traffic::inputs::Inputs;

const WAYS: usize = 4;
/// One path is remembered for this many keys of `traffic.remembered`.
const KEYS_PER_PATH: usize = 32;
/// Buckets are allocated in groups, so that a small site needs little memory.
const GROUP: usize = 8;

type Group = [Mutex<[Entry; WAYS]>; GROUP];

#[derive(Debug)]
pub(crate) struct RecentPaths(Box<[OnceLock<Box<Group>>]>);

/// One fetch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    /// The hash of its key without the inputs; 0 marks a free entry.
    pub(crate) path: u64,
    pub(crate) inputs: Inputs,
    /// `None` while the body arrives, or if it cannot be hashed.
    pub(crate) digest: Option<Digest>,
}

impl Default for Entry {
    fn default() -> Self {
        Self { path: 0, inputs: Inputs::NONE, digest: None }
    }
}

impl RecentPaths {
    pub(crate) fn new(keys: u32) -> Self {
        let groups = (keys as usize).div_ceil(KEYS_PER_PATH * WAYS * GROUP);
        Self((0..groups).map(|_| OnceLock::new()).collect())
    }

    pub(crate) const fn is_off(&self) -> bool {
        self.0.is_empty()
    }

    fn find_bucket(&self, path: u64) -> Option<&Mutex<[Entry; WAYS]>> {
        let index = usize::try_from(path >> 32).ok()?;
        let group = self.0.get((index / GROUP).checked_rem(self.0.len())?)?;
        group.get_or_init(Box::default).get(index % GROUP)
    }

    /// Records a fetch, and returns the one before it.
    pub(crate) fn replace(&self, entry: &Entry) -> Option<Entry> {
        let mut bucket = self.find_bucket(entry.path)?.lock();
        // The newest entry is first, so the least recently fetched path is dropped.
        let at = bucket.iter().position(|old| old.path == entry.path).unwrap_or(WAYS - 1);
        let before = bucket.get(at).filter(|old| old.path == entry.path).copied();
        bucket.copy_within(..at, 1);
        *bucket.first_mut()? = *entry;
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
