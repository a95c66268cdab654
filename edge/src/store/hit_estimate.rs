//! Estimates the hit ratio of the store with less and with more memory, and with another disk.
//!
//! Feeds a sample of the requests into a list of names, the latest last (SHARDS; Waldspurger et
//! al., 2015). The bytes requested between two requests for one name tell how large an LRU store
//! must be to still hold it. The store's own policy is not LRU, so only the ratio of the misses is
//! used, and applied to the real ones. The disk also has what is in memory, but only what was
//! requested often enough.
//!
//! # Invariants
//! - A request outside the sample costs one hash and one comparison.
//! - At most [`MAX_SAMPLED`] names are remembered, and requests never wait for the lock.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::fast::RandomState;
use parking_lot::Mutex;

/// Sizes to estimate, as multiples of those of the store. The store as it is has to be one of them.
const SIZES: [f64; 4] = [0.5, 1.0, 2.0, 4.0];

/// Limit of names. Beyond it, every other name is dropped and the sample is halved.
const MAX_SAMPLED: usize = 8_192;

/// The initial sample has 1 of 32 names, enough for a store of a few megabytes.
const FIRST_MASK: u64 = 31;

/// Misses are halved after this many sampled requests, so that recent ones count more.
const WINDOW: u32 = 16_384;

/// With fewer misses there is no estimate.
const MIN_MISSES: f64 = 32.0;

/// What the store has room for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Room {
    /// `cache.capacity`.
    pub(crate) memory: u64,
    /// `disk.capacity`; 0 without a disk.
    pub(crate) disk: u64,
    /// `disk.min_uses`.
    pub(crate) min_uses: Option<u16>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Ghosts {
    hasher: RandomState,
    room: Room,
    /// `room.memory` and `room.disk`, which may change.
    memory: AtomicU64,
    disk: AtomicU64,
    /// A name is in the sample if its hash has none of these bits.
    mask: AtomicU64,
    names: Mutex<Names>,
}

/// Misses with other sizes, relative to the current ones: pairs of a size from [`SIZES`] and a share.
#[derive(Debug, Clone)]
pub(crate) struct Misses {
    pub(crate) by_memory: Vec<(f64, f64)>,
    /// Empty without a disk.
    pub(crate) by_disk: Vec<(f64, f64)>,
}

#[derive(Debug, Default)]
struct Names {
    /// By hash.
    known: HashMap<u64, Name, RandomState>,
    /// Weights by position, as a Fenwick tree (1994): updates and sums take logarithmic time.
    sums: Vec<u64>,
    /// The next free position.
    next: usize,
    /// Weight of all names.
    weight: u64,
    /// Sampled requests since the misses were halved.
    asked: u32,
    /// Misses with other memory, then with another disk, in the order of [`SIZES`].
    missed: [[f64; SIZES.len()]; 2],
}

/// The last request for a name.
#[derive(Debug, Clone, Copy)]
struct Name {
    place: usize,
    weight: u64,
    /// Requests so far.
    uses: u8,
}

impl Ghosts {
    pub(crate) fn new(room: Room) -> Self {
        let mask = AtomicU64::new(FIRST_MASK);
        let (memory, disk) = (room.memory.into(), room.disk.into());
        Self { hasher: RandomState::default(), room, memory, disk, mask, names: Mutex::default() }
    }

    /// The store has another size now, or its disk. What was recorded for the old one counts less and less.
    pub(crate) fn resize(&self, memory: u64, disk: u64) {
        self.memory.store(memory, Ordering::Relaxed);
        self.disk.store(disk, Ordering::Relaxed);
    }

    /// Records a request for a stored response. `weight` is called only if the name is in the
    /// sample.
    pub(crate) fn record_request(&self, key: &str, weight: impl FnOnce() -> u32) {
        let (hash, mask) = (self.hasher.hash_one(key), self.mask.load(Ordering::Relaxed));
        if hash & mask == 0 {
            self.sampled(hash, mask, u64::from(weight()));
        }
    }

    #[cold]
    fn sampled(&self, hash: u64, mask: u64, weight: u64) {
        let Some(mut names) = self.names.try_lock() else { return };
        // The sample has a share of the names, so the simulated store has the same share of the
        // room.
        let (memory, disk) = (&self.memory, &self.disk);
        let now = |size: &AtomicU64| size.load(Ordering::Relaxed);
        let room = Room { memory: now(memory), disk: now(disk), ..self.room };
        names.request(hash, weight, room, 1.0 / (mask + 1) as f64);
        if names.known.len() > MAX_SAMPLED {
            let mask = mask * 2 + 1;
            names.arrange(|hash| hash & mask == 0);
            self.mask.store(mask, Ordering::Relaxed);
        }
    }

    /// `None` with too little data.
    pub(crate) fn misses(&self) -> Option<Misses> {
        let names = self.names.lock();
        let [by_memory, by_disk] = names.missed;
        let [_, now, ..] = by_memory;
        let relative = |missed: [f64; SIZES.len()]| {
            SIZES.into_iter().zip(missed).map(|(size, missed)| (size, missed / now)).collect()
        };
        (now >= MIN_MISSES).then(|| Misses {
            by_memory: relative(by_memory),
            by_disk: if self.room.disk > 0 { relative(by_disk) } else { Vec::new() },
        })
    }
}

impl Names {
    /// `share` is that of the sample.
    fn request(&mut self, hash: u64, weight: u64, room: Room, share: f64) {
        if self.next >= 2 * MAX_SAMPLED || self.sums.is_empty() {
            self.arrange(|_| true);
        }
        let before = self.known.get(&hash).copied();
        let uses = before.map_or(0, |name| name.uses);
        let name = Name { place: self.next, weight, uses: uses.saturating_add(1) };
        self.known.insert(hash, name);
        let distance = before.map(|name| (self.weight - self.sum(name.place)) as f64);
        if let Some(Name { place, weight, .. }) = before {
            self.change(place, |sum| *sum -= weight);
            self.weight -= weight;
        }
        self.change(self.next, |sum| *sum += weight);
        self.weight += weight;
        self.next += 1;
        let memory = room.memory as f64 * share;
        let disk = |size: f64| {
            let capacity = room.disk as f64 * share * size;
            let min_uses =
                room.min_uses.unwrap_or(if self.weight as f64 <= capacity { 1 } else { 2 });
            if u16::from(uses) >= min_uses { capacity } else { 0.0 }
        };
        let is_miss = |room: f64| if distance.is_some_and(|far| far <= room) { 0.0 } else { 1.0 };
        let [by_memory, by_disk] = &mut self.missed;
        for ((with_memory, with_disk), size) in by_memory.iter_mut().zip(by_disk).zip(SIZES) {
            *with_memory += is_miss((memory * size).max(disk(1.0)));
            *with_disk += is_miss(disk(size).max(memory));
        }
        self.asked += 1;
        if self.asked >= WINDOW {
            self.asked = 0;
            self.missed.as_flattened_mut().iter_mut().for_each(|missed| *missed /= 2.0);
        }
    }

    /// Closes gaps between positions, and drops the names that `stays` rejects.
    fn arrange(&mut self, stays: impl Fn(u64) -> bool) {
        let mut left: Vec<(u64, Name)> =
            self.known.drain().filter(|(hash, _)| stays(*hash)).collect();
        left.sort_unstable_by_key(|(_, name)| name.place);
        (self.sums, self.next, self.weight) = (vec![0; 2 * MAX_SAMPLED + 1], 0, 0);
        for (hash, name) in left {
            self.known.insert(hash, Name { place: self.next, ..name });
            self.change(self.next, |sum| *sum += name.weight);
            self.next += 1;
            self.weight += name.weight;
        }
    }

    fn change(&mut self, place: usize, change: impl Fn(&mut u64)) {
        let mut at = place + 1;
        while let Some(sum) = self.sums.get_mut(at) {
            change(sum);
            at += at & at.wrapping_neg();
        }
    }

    /// The weight of all names before a position.
    fn sum(&self, place: usize) -> u64 {
        let (mut at, mut sum) = (place, 0);
        while at > 0 {
            sum += self.sums.get(at).copied().unwrap_or_default();
            at &= at - 1;
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher as _;

    use super::{FIRST_MASK, Ghosts, MAX_SAMPLED, Room};

    fn format_key(n: u64) -> String {
        format!("s http  /{n}")
    }

    /// Estimates vary with the size of the sample, which depends on the random hash seed. This
    /// picks a seed that samples the expected share of 20,000 names, 625.
    fn pick_ghosts(room: Room) -> Ghosts {
        let is_typical = |ghosts: &Ghosts| {
            let hashes = (0..20_000).map(|n| ghosts.hasher.hash_one(format_key(n).as_str()));
            (605..=645).contains(&hashes.filter(|hash| hash & FIRST_MASK == 0).count())
        };
        (0..1_000).map(|_| Ghosts::new(room)).find(is_typical).unwrap()
    }

    /// Requests `things` names of weight 100 in turn and at random, `rounds` times each.
    fn requested(memory: u64, things: u64, rounds: u64) -> Ghosts {
        requested_with(Room { memory, disk: 0, min_uses: None }, things, rounds)
    }

    fn requested_with(room: Room, things: u64, rounds: u64) -> Ghosts {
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
        let misses = ghosts.misses().unwrap();
        let [half, now, twice, four_times] = misses.by_memory[..] else { panic!("{misses:?}") };
        let [half, twice, four_times] = [half, twice, four_times].map(|(_, missed)| missed);
        assert_eq!((now, misses.by_disk.len()), ((1.0, 1.0), 0));
        assert!((half - 1.5).abs() < 0.15, "{half}");
        assert!(twice < 0.3 && four_times <= twice, "{twice}, {four_times}");
    }

    #[test]
    fn more_memory_does_not_help_before_a_larger_disk() {
        // A tenth of the names is in memory, half of them on disk.
        let room = Room { memory: 20_000 * 10, disk: 20_000 * 50, min_uses: None };
        let misses = requested_with(room, 20_000, 30).misses().unwrap();
        let of = |all: &[(f64, f64)], size: f64| all.iter().find(|one| one.0 == size).unwrap().1;
        assert!(of(&misses.by_memory, 4.0) > 0.9, "{misses:?}");
        let (half, twice) = (of(&misses.by_disk, 0.5), of(&misses.by_disk, 2.0));
        assert!((half - 1.5).abs() < 0.15 && twice < 0.35, "{misses:?}");
    }

    #[test]
    fn names_are_limited() {
        let ghosts = requested(1 << 30, 400_000, 2);
        let names = ghosts.names.lock();
        assert!(names.known.len() <= MAX_SAMPLED && names.known.len() > MAX_SAMPLED / 4);
        assert!(names.sums.len() <= 2 * MAX_SAMPLED + 1);
        let weight: u64 = names.known.values().map(|name| name.weight).sum();
        assert_eq!((names.weight, names.sum(names.next)), (weight, weight));
    }

    #[test]
    fn needs_enough_data() {
        assert!(requested(1_000, 10, 1).misses().is_none());
    }
}
