//! The last fetch of each path, in fixed memory, to compare the next one with.

use meridian_edge_base::message::digest::Digest;
use parking_lot::Mutex;

use crate::traffic::inputs::RequestInputs;

const WAYS: usize = 4;
/// One path is remembered for this many keys of `traffic.remembered`.
const KEYS_PER_PATH: usize = 32;

#[derive(Debug)]
pub(crate) struct RecentPaths(Box<[Mutex<Bucket>]>);

#[derive(Debug, Default)]
struct Bucket {
    /// The low bits of each entry's path hash, and its index, newest first. Looking up a new path
    /// then reads no entry, which avoids a CPU cache miss.
    order: [(u16, u8); WAYS],
    /// Allocated on first use, so that a small site needs little memory.
    entries: Vec<RecentFetch>,
}

impl Bucket {
    /// The position of `path` in the order, and its entry.
    fn find(&mut self, path: u64) -> Option<(usize, &mut RecentFetch)> {
        let is_same = |(tag, index): &(u16, u8)| {
            *tag == make_tag(path)
                && self.entries.get(usize::from(*index)).is_some_and(|entry| entry.path == path)
        };
        let position = self.order.iter().position(is_same)?;
        Some((position, self.entries.get_mut(usize::from(self.order.get(position)?.1))?))
    }

    /// Replaces the entry with the same path, or else the oldest.
    fn replace(&mut self, entry: &RecentFetch) -> Option<RecentFetch> {
        let found = self.find(entry.path).map(|(position, old)| (position, *old));
        let moved = self.order.get_mut(..=found.map_or(WAYS - 1, |(position, _)| position))?;
        moved.rotate_right(1);
        let (tag, index) = moved.first_mut()?;
        *tag = make_tag(entry.path);
        if found.is_none() && self.entries.len() < WAYS {
            *index = u8::try_from(self.entries.len()).ok()?;
            self.entries.reserve_exact(WAYS - self.entries.len());
            self.entries.push(*entry);
        } else {
            *self.entries.get_mut(usize::from(*index))? = *entry;
        }
        found.map(|(_, old)| old)
    }
}

const fn make_tag(path: u64) -> u16 {
    let [low, high, ..] = path.to_le_bytes();
    u16::from_le_bytes([low, high])
}

/// A summary of one fetch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecentFetch {
    /// The hash of the cache key without the `inputs`.
    pub(crate) path: u64,
    pub(crate) inputs: RequestInputs,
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

    fn find_bucket(&self, path: u64) -> Option<&Mutex<Bucket>> {
        self.0.get(usize::try_from(path >> 32).ok()?.checked_rem(self.0.len())?)
    }

    /// Records a fetch, and returns the one before it.
    pub(crate) fn replace(&self, entry: &RecentFetch) -> Option<RecentFetch> {
        self.find_bucket(entry.path)?.lock().replace(entry)
    }

    /// The inputs of the last fetch of `path`.
    pub(crate) fn find_inputs(&self, path: u64) -> Option<RequestInputs> {
        self.find_bucket(path)?.lock().find(path).map(|(_, old)| old.inputs)
    }

    /// Adds the digest of a fetch, unless a later one has replaced it.
    pub(crate) fn set_digest(&self, entry: &RecentFetch, digest: Digest) {
        let Some(mut bucket) = self.find_bucket(entry.path).map(Mutex::lock) else { return };
        if let Some((_, old)) =
            bucket.find(entry.path).filter(|(_, old)| old.inputs == entry.inputs)
        {
            old.digest = Some(digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Paths that differ only in their high bits have the same tag.
        #[test]
        fn a_bucket_keeps_its_newest_paths(paths in prop::collection::vec((0..3_u64, 0..3_u64), 0..40)) {
            let (recent, mut newest) = (RecentPaths::new(1), Vec::<RecentFetch>::new());
            for (number, (high, low)) in paths.into_iter().enumerate() {
                let mut entry = RecentFetch { path: high << 16 | low, inputs: RequestInputs::NONE, digest: None };
                entry.inputs.add_query(&format!("n={number}"));
                let before = newest.iter().position(|old| old.path == entry.path).map(|at| newest.remove(at));
                prop_assert_eq!(recent.replace(&entry).map(|old| old.inputs), before.map(|old| old.inputs));
                newest.insert(0, entry);
                newest.truncate(WAYS);
            }
        }
    }
}
