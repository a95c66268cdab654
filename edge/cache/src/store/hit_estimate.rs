//! Estimates the hit ratio of the store with less and with more memory, and with another disk size.
//!
//! Feeds a sample of the requests into an LRU list of keys (SHARDS; Waldspurger et al., 2015). The
//! bytes requested between two requests for one key give the size that an LRU store needs to still
//! hold it. The store's own policy is not LRU, so only the ratio of the misses is used, and applied
//! to the real ones. The disk also holds what is in memory, but only keys that were requested often
//! enough.
//!
//! # Invariants
//! - A request outside the sample costs one hash and one comparison.
//! - At most [`MAX_SAMPLED`] keys are tracked, and requests never wait for the lock.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::RandomState;
use parking_lot::Mutex;

/// Sizes to estimate, as multiples of the current size. Must include 1.0.
const SIZES: [f64; 4] = [0.5, 1.0, 2.0, 4.0];

/// Max sampled keys. Beyond it, every other key is dropped and the sampling rate is halved.
const MAX_SAMPLED: usize = 8_192;

/// The initial sample has 1 of 32 keys, enough for a store of a few megabytes.
const INITIAL_MASK: u64 = 31;

/// Misses are halved after this many sampled requests, so that recent ones count more.
const WINDOW: u32 = 16_384;

/// Min number of misses needed for an estimate.
const MIN_MISSES: f64 = 32.0;

/// The configured cache sizes.
#[derive(Debug, Clone, Copy)]
pub struct CacheSizes {
    /// `cache.capacity`.
    pub memory: u64,
    /// `disk.capacity`; 0 without a disk.
    pub disk: u64,
    /// `disk.min_uses`.
    pub min_uses: Option<u16>,
}

#[derive(Debug)]
pub struct HitEstimator {
    hasher: RandomState,
    sizes: CacheSizes,
    /// The current memory and disk capacity, which may change.
    memory: AtomicU64,
    disk: AtomicU64,
    /// A key is in the sample if its hash has none of these bits.
    mask: AtomicU64,
    sample: Mutex<SampledKeys>,
}

/// Estimated misses at other cache sizes, as pairs of a size factor from [`SIZES`] and the misses
/// relative to those at the current size.
#[derive(Debug, Clone)]
pub struct MissRatios {
    pub by_memory: Vec<(f64, f64)>,
    /// Empty without a disk.
    pub by_disk: Vec<(f64, f64)>,
}

#[derive(Debug, Default)]
struct SampledKeys {
    /// Sampled keys by hash.
    keys: HashMap<u64, SampledKey, RandomState>,
    /// Weights by position, as a Fenwick tree (1994): updates and sums take logarithmic time.
    sums: Vec<u64>,
    /// The next free position.
    next: usize,
    /// Weight of all keys.
    weight: u64,
    /// Sampled requests since the misses were halved.
    requests: u32,
    /// Misses for each memory size, then for each disk size, in the order of [`SIZES`].
    misses: [[f64; SIZES.len()]; 2],
}

/// The last request for a key.
#[derive(Debug, Clone, Copy)]
struct SampledKey {
    position: usize,
    weight: u64,
    /// Requests so far.
    uses: u8,
}

impl HitEstimator {
    pub fn new(sizes: CacheSizes) -> Self {
        let mask = AtomicU64::new(INITIAL_MASK);
        let memory = sizes.memory.into();
        let disk = sizes.disk.into();
        Self { hasher: RandomState::default(), sizes, memory, disk, mask, sample: Mutex::default() }
    }

    /// Sets new capacities. Misses recorded for the old ones decay over time.
    pub fn resize(&self, memory: u64, disk: u64) {
        self.memory.store(memory, Ordering::Relaxed);
        self.disk.store(disk, Ordering::Relaxed);
    }

    /// Records a request for a stored response. `weight` is called only if the key is in the
    /// sample.
    pub fn record_request(&self, key: &str, weight: impl FnOnce() -> u32) {
        let hash = self.hasher.hash_one(key);
        let mask = self.mask.load(Ordering::Relaxed);
        if hash & mask == 0 {
            self.record_sample(hash, mask, u64::from(weight()));
        }
    }

    #[cold]
    fn record_sample(&self, hash: u64, mask: u64, weight: u64) {
        let Some(mut sample) = self.sample.try_lock() else { return };
        // The sample has a fraction of the keys, so the simulated store has the same fraction of
        // the capacity.
        let memory = &self.memory;
        let disk = &self.disk;
        let load = |size: &AtomicU64| size.load(Ordering::Relaxed);
        let sizes = CacheSizes { memory: load(memory), disk: load(disk), ..self.sizes };
        sample.record(hash, weight, sizes, 1.0 / (mask + 1) as f64);
        if sample.keys.len() > MAX_SAMPLED {
            let mask = mask * 2 + 1;
            sample.compact(|hash| hash & mask == 0);
            self.mask.store(mask, Ordering::Relaxed);
        }
    }

    /// The estimate, or `None` if there is too little data.
    pub fn miss_ratios(&self) -> Option<MissRatios> {
        let sample = self.sample.lock();
        let [by_memory, by_disk] = sample.misses;
        let [_, current, ..] = by_memory;
        let relative = |misses: [f64; SIZES.len()]| {
            SIZES.into_iter().zip(misses).map(|(size, misses)| (size, misses / current)).collect()
        };
        (current >= MIN_MISSES).then(|| MissRatios {
            by_memory: relative(by_memory),
            by_disk: if self.sizes.disk > 0 { relative(by_disk) } else { Vec::new() },
        })
    }
}

impl SampledKeys {
    /// Records a request for a sampled key. `share` is the sampling rate.
    fn record(&mut self, hash: u64, weight: u64, sizes: CacheSizes, share: f64) {
        if self.next >= 2 * MAX_SAMPLED || self.sums.is_empty() {
            self.compact(|_| true);
        }
        let previous = self.keys.get(&hash).copied();
        let uses = previous.map_or(0, |entry| entry.uses);
        let entry = SampledKey { position: self.next, weight, uses: uses.saturating_add(1) };
        self.keys.insert(hash, entry);
        let distance = previous.map(|entry| (self.weight - self.prefix_sum(entry.position)) as f64);
        if let Some(SampledKey { position, weight, .. }) = previous {
            self.update_sums(position, |sum| *sum -= weight);
            self.weight -= weight;
        }
        self.update_sums(self.next, |sum| *sum += weight);
        self.weight += weight;
        self.next += 1;
        let memory = sizes.memory as f64 * share;
        let disk = |size: f64| {
            let capacity = sizes.disk as f64 * share * size;
            let min_uses =
                sizes.min_uses.unwrap_or(if self.weight as f64 <= capacity { 1 } else { 2 });
            if u16::from(uses) >= min_uses { capacity } else { 0.0 }
        };
        let is_miss = |cache_size: f64| {
            if distance.is_some_and(|bytes| bytes <= cache_size) { 0.0 } else { 1.0 }
        };
        let [by_memory, by_disk] = &mut self.misses;
        for ((with_memory, with_disk), size) in by_memory.iter_mut().zip(by_disk).zip(SIZES) {
            *with_memory += is_miss((memory * size).max(disk(1.0)));
            *with_disk += is_miss(disk(size).max(memory));
        }
        self.requests += 1;
        if self.requests >= WINDOW {
            self.requests = 0;
            self.misses.as_flattened_mut().iter_mut().for_each(|misses| *misses /= 2.0);
        }
    }

    /// Closes gaps between positions, and drops the keys that `keep` rejects.
    fn compact(&mut self, keep: impl Fn(u64) -> bool) {
        let mut remaining: Vec<(u64, SampledKey)> =
            self.keys.drain().filter(|(hash, _)| keep(*hash)).collect();
        remaining.sort_unstable_by_key(|(_, entry)| entry.position);
        (self.sums, self.next, self.weight) = (vec![0; 2 * MAX_SAMPLED + 1], 0, 0);
        for (hash, entry) in remaining {
            self.keys.insert(hash, SampledKey { position: self.next, ..entry });
            self.update_sums(self.next, |sum| *sum += entry.weight);
            self.next += 1;
            self.weight += entry.weight;
        }
    }

    fn update_sums(&mut self, position: usize, update: impl Fn(&mut u64)) {
        let mut index = position + 1;
        while let Some(sum) = self.sums.get_mut(index) {
            update(sum);
            index += index.isolate_lowest_one();
        }
    }

    /// The weight of all keys before a position.
    fn prefix_sum(&self, position: usize) -> u64 {
        let mut index = position;
        let mut sum = 0;
        while index > 0 {
            sum += self.sums.get(index).copied().unwrap_or_default();
            index &= index - 1;
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher as _;

    use super::{CacheSizes, HitEstimator, INITIAL_MASK, MAX_SAMPLED};

    fn format_key(n: u64) -> String {
        format!("s http  /{n}")
    }

    /// Estimates vary with the size of the sample, which depends on the random hash seed. This
    /// picks a seed that samples the expected share of 20,000 names, 625.
    fn pick_ghosts(room: CacheSizes) -> HitEstimator {
        let is_typical = |ghosts: &HitEstimator| {
            let hashes = (0..20_000).map(|n| ghosts.hasher.hash_one(format_key(n).as_str()));
            (605..=645).contains(&hashes.filter(|hash| hash & INITIAL_MASK == 0).count())
        };
        (0..1_000).map(|_| HitEstimator::new(room)).find(is_typical).unwrap()
    }

    /// Requests `things` names of weight 100 in turn and at random, `rounds` times each.
    fn requested(memory: u64, things: u64, rounds: u64) -> HitEstimator {
        requested_with(CacheSizes { memory, disk: 0, min_uses: None }, things, rounds)
    }

    fn requested_with(room: CacheSizes, things: u64, rounds: u64) -> HitEstimator {
        let ghosts = pick_ghosts(room);
        let mut random = 1_u64;
        for _ in 0..things * rounds {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            ghosts.record_request(&format_key((random >> 33) % things), || 100);
        }
        ghosts
    }

    #[test]
    fn misses_depend_on_memory() {
        // The store holds half of the names, requested evenly: half of the requests miss. With half
        // the memory three quarters miss, with twice as much only the first request of each name.
        let ghosts = requested(20_000 * 50, 20_000, 30);
        let misses = ghosts.miss_ratios().unwrap();
        let [half, now, twice, four_times] = misses.by_memory[..] else { panic!("{misses:?}") };
        let [half, twice, four_times] = [half, twice, four_times].map(|(_, missed)| missed);
        assert_eq!((now, misses.by_disk.len()), ((1.0, 1.0), 0));
        assert!((half - 1.5).abs() < 0.15, "{half}");
        assert!(twice < 0.3 && four_times <= twice, "{twice}, {four_times}");
    }

    #[test]
    fn more_memory_does_not_help_before_a_larger_disk() {
        // A tenth of the names is in memory, half of them on disk.
        let room = CacheSizes { memory: 20_000 * 10, disk: 20_000 * 50, min_uses: None };
        let misses = requested_with(room, 20_000, 30).miss_ratios().unwrap();
        let of = |all: &[(f64, f64)], size: f64| all.iter().find(|one| one.0 == size).unwrap().1;
        assert!(of(&misses.by_memory, 4.0) > 0.9, "{misses:?}");
        let (half, twice) = (of(&misses.by_disk, 0.5), of(&misses.by_disk, 2.0));
        assert!((half - 1.5).abs() < 0.15 && twice < 0.35, "{misses:?}");
    }

    #[test]
    fn names_are_limited() {
        let ghosts = requested(1 << 30, 400_000, 2);
        let names = ghosts.sample.lock();
        assert!(names.keys.len() <= MAX_SAMPLED && names.keys.len() > MAX_SAMPLED / 4);
        assert!(names.sums.len() <= 2 * MAX_SAMPLED + 1);
        let weight: u64 = names.keys.values().map(|name| name.weight).sum();
        assert_eq!((names.weight, names.prefix_sum(names.next)), (weight, weight));
    }

    #[test]
    fn needs_enough_data() {
        assert!(requested(1_000, 10, 1).miss_ratios().is_none());
    }
}
