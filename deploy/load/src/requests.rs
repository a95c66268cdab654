//! The requests of a trace or run as numbers, compact enough for repeated simulation.
//!
//! Long streams are sampled by object (SHARDS; Waldspurger et al., 2015): the hash of an object
//! decides whether all its requests are included. A cache reduced by the same factor then has about
//! the same hit ratio. The total number of requests is counted exactly, which removes most of the
//! error caused by a few very popular objects.
//!
//! # Invariants
//! - Keeps at most the number of requests given to [`Gathering::new`].
//! - Equal streams give equal samples.

use std::collections::HashMap;

use foldhash::fast::FixedState;

use crate::expiry::{Outcome, Reuse};

/// The requests for one store.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct StoreRequests {
    /// The requested objects in order, only those in the sample.
    pub(crate) objects: Vec<u32>,
    /// The time of each, in seconds.
    pub(crate) times: Vec<f64>,
    /// Number of them that only warm the store.
    pub(crate) warming: usize,
    /// Total of all counted requests, including those outside the sample.
    pub(crate) total: Amount,
}

/// A number of requests, and their body bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(crate) struct Amount {
    pub(crate) requests: f64,
    pub(crate) bytes: f64,
}

impl Amount {
    /// What the origin is spared by a request for an object of this size.
    pub(crate) fn saved_by(outcome: Outcome, size: f64) -> Self {
        match outcome {
            Outcome::Hit => Self { requests: 1.0, bytes: size },
            Outcome::Stale | Outcome::Expired => Self { requests: 0.0, bytes: size },
            Outcome::First | Outcome::Evicted | Outcome::Uncacheable => Self::default(),
        }
    }

    pub(crate) fn sum(all: impl Iterator<Item = Self>) -> Self {
        all.fold(Self::default(), |mut sum, one| {
            sum.add(one.requests, one.bytes);
            sum
        })
    }

    pub(crate) fn add(&mut self, requests: f64, bytes: f64) {
        self.requests += requests;
        self.bytes += bytes;
    }

    /// The difference, but at least zero.
    pub(crate) fn minus(self, other: Self) -> Self {
        let left = |one: f64, other: f64| (one - other).max(0.0);
        let (requests, bytes) = (self.requests, self.bytes);
        Self { requests: left(requests, other.requests), bytes: left(bytes, other.bytes) }
    }

    pub(crate) fn times(self, factor: f64) -> Self {
        Self { requests: self.requests * factor, bytes: self.bytes * factor }
    }
}

/// A stream of requests for one or more stores.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Requests {
    /// By store.
    pub(crate) stores: Vec<StoreRequests>,
    /// The store of each request, in the order of the stream.
    pub(crate) order: Vec<u16>,
    /// Size of each object in bytes, or 1 if unknown.
    pub(crate) sizes: Vec<u64>,
    /// Memory that each object takes in a store.
    pub(crate) weights: Vec<u64>,
    /// How each object may be reused.
    pub(crate) reuse: Vec<Reuse>,
    /// The sizes are bytes.
    pub(crate) is_sized: bool,
    /// One of 2 to the power of this many objects is in the sample.
    pub(crate) halvings: u32,
}

/// Collects a stream.
pub(crate) struct Gathering {
    most: usize,
    numbers: HashMap<u64, u32, FixedState>,
    hashes: Vec<u64>,
    sizes: Vec<Option<u64>>,
    reuse: Vec<Reuse>,
    totals: Vec<Amount>,
    /// Store, object and time of each request.
    requests: Vec<(u16, u32, f64)>,
    /// Number of them that only warm the stores.
    warming: usize,
    halvings: u32,
    /// Sum and number of known sizes, to estimate unknown ones.
    reported: (u64, f64),
}

impl Gathering {
    /// Keeps at most `most` requests.
    pub(crate) fn new(most: usize) -> Self {
        Self {
            most,
            numbers: HashMap::with_hasher(FixedState::with_seed(0)),
            hashes: Vec::new(),
            sizes: Vec::new(),
            reuse: Vec::new(),
            totals: Vec::new(),
            requests: Vec::new(),
            warming: 0,
            halvings: 0,
            reported: (0, 0.0),
        }
    }

    /// Adds a request; `key` is the hash of its object.
    pub(crate) fn add(&mut self, store: u16, key: u64, size: Option<u64>) {
        self.add_timed(store, key, size, 0.0, Reuse::FOREVER);
    }

    /// The same with its time. The first `reuse` of an object counts.
    pub(crate) fn add_timed(
        &mut self,
        store: u16,
        key: u64,
        size: Option<u64>,
        time: f64,
        reuse: Reuse,
    ) {
        let at = usize::from(store);
        if self.totals.len() <= at {
            self.totals.resize(at + 1, Amount::default());
        }
        if let Some(size) = size {
            self.reported = (self.reported.0 + 1, self.reported.1 + size as f64);
        }
        let mean = self.reported.1 / self.reported.0.max(1) as f64;
        if let Some(total) = self.totals.get_mut(at) {
            total.requests += 1.0;
            total.bytes += size.map_or(mean, |size| size as f64);
        }
        if !self.is_in(key) {
            return;
        }
        let object = *self.numbers.entry(key).or_insert_with(|| {
            self.hashes.push(key);
            self.sizes.push(None);
            self.reuse.push(reuse);
            u32::try_from(self.hashes.len() - 1).unwrap_or(u32::MAX)
        });
        if let Some(known) = self.sizes.get_mut(object as usize) {
            *known = (*known).max(size);
        }
        self.requests.push((store, object, time));
        if self.requests.len() > self.most {
            self.halve();
        }
    }

    /// Orders the requests by time: logs of several servers overlap. Those without a time, which
    /// have [`f64::NEG_INFINITY`], get the earliest one.
    pub(crate) fn sort_by_time(&mut self) {
        let times = self.requests.iter().map(|(.., time)| *time);
        let start = times.filter(|time| time.is_finite()).reduce(f64::min).unwrap_or(0.0);
        self.requests.iter_mut().for_each(|(.., time)| *time = time.max(start));
        self.requests.sort_by(|(.., one), (.., other)| one.total_cmp(other));
    }

    /// Gives all requests the same time.
    pub(crate) fn clear_times(&mut self) {
        self.requests.iter_mut().for_each(|(.., time)| *time = 0.0);
    }

    /// All requests so far only warm the stores.
    pub(crate) fn begin(&mut self) {
        self.warming = self.requests.len();
        self.totals.iter_mut().for_each(|total| *total = Amount::default());
    }

    fn is_in(&self, key: u64) -> bool {
        key.trailing_zeros() >= self.halvings
    }

    /// Removes half of the objects with their requests.
    fn halve(&mut self) {
        while self.requests.len() > self.most && self.halvings < 60 {
            self.halvings += 1;
            let mut numbers = vec![None; self.hashes.len()];
            let (hashes, sizes) =
                (std::mem::take(&mut self.hashes), std::mem::take(&mut self.sizes));
            self.numbers.clear();
            let objects = hashes.into_iter().zip(sizes).zip(std::mem::take(&mut self.reuse));
            for (((key, size), reuse), number) in objects.zip(&mut numbers) {
                if self.is_in(key) {
                    let new = u32::try_from(self.hashes.len()).unwrap_or(u32::MAX);
                    *number = Some(new);
                    self.numbers.insert(key, new);
                    self.hashes.push(key);
                    self.sizes.push(size);
                    self.reuse.push(reuse);
                }
            }
            let (mut at, mut warming) = (0, 0);
            self.requests.retain_mut(|(_, object, _)| {
                let new = numbers.get(*object as usize).copied().flatten();
                let stays = new.inspect(|new| *object = *new).is_some();
                warming += usize::from(stays && at < self.warming);
                at += 1;
                stays
            });
            self.warming = warming;
        }
    }

    /// Finishes the stream. Objects without a size get `default`, or the average; each object needs
    /// `overhead` in addition.
    pub(crate) fn finish(self, default: Option<u64>, overhead: u64) -> Requests {
        let known = self.sizes.iter().flatten();
        let (count, sum) = known.fold((0_u64, 0_u64), |(count, sum), size| (count + 1, sum + size));
        let mean = sum.checked_div(count);
        let stand_in = default.or(mean).unwrap_or(1);
        let sizes: Vec<u64> = self.sizes.into_iter().map(|size| size.unwrap_or(stand_in)).collect();
        let totals = self.totals.into_iter();
        let mut stores: Vec<StoreRequests> =
            totals.map(|total| StoreRequests { total, ..StoreRequests::default() }).collect();
        for (at, (store, object, time)) in self.requests.iter().enumerate() {
            if let Some(asked) = stores.get_mut(usize::from(*store)) {
                asked.objects.push(*object);
                asked.times.push(*time);
                asked.warming += usize::from(at < self.warming);
            }
        }
        for asked in &mut stores {
            if self.halvings == 0 {
                // Without sampling, the sizes of the objects are exact.
                let counted = asked.objects.iter().skip(asked.warming);
                let sizes = counted.filter_map(|object| sizes.get(*object as usize));
                asked.total.bytes = sizes.map(|size| *size as f64).sum();
            } else if count == 0 {
                asked.total.bytes = asked.total.requests * stand_in as f64;
            }
        }
        let order = self.requests.into_iter().map(|(store, ..)| store).collect();
        let is_sized = default.is_some() || mean.is_some();
        let weights = sizes.iter().map(|size| size + overhead).collect();
        Requests {
            stores,
            order,
            sizes,
            weights,
            reuse: self.reuse,
            is_sized,
            halvings: self.halvings,
        }
    }
}

impl Requests {
    /// Total of all counted requests at all stores.
    pub(crate) fn total(&self) -> Amount {
        Amount::sum(self.stores.iter().map(|asked| asked.total))
    }

    /// The factor between the sample and the whole stream.
    pub(crate) fn scale(&self) -> f64 {
        2_f64.powi(i32::try_from(self.halvings).unwrap_or(i32::MAX))
    }

    /// The capacity of a store, scaled to the sample.
    pub(crate) fn scaled(&self, capacity: u64) -> u64 {
        capacity >> self.halvings
    }

    /// An amount of the sample, scaled to the whole stream.
    pub(crate) fn upscaled(&self, sampled: u64) -> u64 {
        sampled.saturating_mul(1 << self.halvings.min(63))
    }

    /// Number of distinct objects of these stores in the sample, and their total size.
    pub(crate) fn distinct(&self, stores: &[usize]) -> (u64, u64) {
        let mut seen = vec![false; self.sizes.len()];
        for asked in stores.iter().filter_map(|at| self.stores.get(*at)) {
            for object in &asked.objects {
                if let Some(seen) = seen.get_mut(*object as usize) {
                    *seen = true;
                }
            }
        }
        let sizes = self.sizes.iter().zip(seen).filter(|(_, seen)| *seen);
        sizes.fold((0, 0), |(count, sum), (size, _)| (count + 1, sum + size))
    }
}

#[cfg(test)]
mod tests {
    use super::Gathering;

    #[test]
    fn numbers_requests_by_store_and_completes_sizes() {
        let mut all = Gathering::new(100);
        for (store, key, size) in
            [(0, 10, Some(4)), (1, 20, None), (0, 20, Some(8)), (0, 10, Some(6)), (1, 30, None)]
        {
            all.add(store, key, size);
        }
        let requests = all.finish(None, 0);
        let objects: Vec<&[u32]> = requests.stores.iter().map(|one| &one.objects[..]).collect();
        assert_eq!(objects, [&[0, 1, 0][..], &[1, 2]]);
        assert_eq!(requests.order, [0, 1, 0, 0, 1]);
        assert_eq!(requests.sizes, [6, 8, 7], "the largest size told, else the mean");
        let bytes: Vec<f64> = requests.stores.iter().map(|one| one.total.bytes).collect();
        assert_eq!(bytes, [20.0, 15.0]);
        assert_eq!(requests.distinct(&[0]), (2, 14));
        assert!(requests.is_sized && requests.halvings == 0);
    }

    #[test]
    fn warming_requests_are_kept_but_not_counted() {
        let mut all = Gathering::new(100);
        [1, 2, 3].into_iter().for_each(|key| all.add(0, key, Some(10)));
        all.begin();
        [1, 4].into_iter().for_each(|key| all.add(0, key, Some(10)));
        let requests = all.finish(None, 0);
        let asked = &requests.stores[0];
        assert_eq!((asked.objects.len(), asked.warming), (5, 3));
        assert_eq!((asked.total.requests, asked.total.bytes), (2.0, 20.0));
    }

    #[test]
    fn samples_long_streams_by_object() {
        let mut all = Gathering::new(1_000);
        let key = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
        for number in 0..20_000_u64 {
            all.add(0, key(number % 2_000), None);
        }
        let requests = all.finish(None, 0);
        let asked = &requests.stores[0];
        assert!(asked.objects.len() <= 1_000 && asked.objects.len() > 250);
        assert_eq!((asked.total.requests, asked.total.bytes), (20_000.0, 20_000.0));
        assert!(!requests.is_sized);
        // Each included object has all its ten requests, except possibly the first.
        let mut counts = vec![0; requests.sizes.len()];
        asked.objects.iter().for_each(|object| counts[*object as usize] += 1);
        assert!(counts.iter().all(|count| *count == 10), "{counts:?}");
        let about = requests.upscaled(requests.distinct(&[0]).0) as f64;
        assert!((about / 2_000.0 - 1.0).abs() < 0.4, "{about}");
    }
}
