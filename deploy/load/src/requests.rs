//! The requests of a trace or run as object numbers, compact enough for repeated simulation.
//!
//! Long streams are sampled by object (SHARDS; Waldspurger et al., 2015): the hash of an object
//! decides whether all its requests are included. A cache reduced by the same factor then has about
//! the same hit ratio. The total number of requests is counted exactly, which removes most of the
//! error caused by a few very popular objects.
//!
//! # Invariants
//! - Keeps at most the number of requests given to [`TraceBuilder::new`].
//! - Equal streams give equal samples.

use std::collections::HashMap;

use foldhash::fast::FixedState;

use crate::expiry::{CacheOutcome, Freshness};
use crate::region_cache::Route;

/// The requests for one cache, which may be that of several edges.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct CacheRequests {
    /// The requested objects in order, only those in the sample.
    pub(crate) objects: Vec<u32>,
    /// The time of each request, in seconds.
    pub(crate) times: Vec<f64>,
    /// The edges of each request.
    pub(crate) routes: Vec<Route>,
    /// Number of edges that act as this cache.
    pub(crate) edges: usize,
    /// Number of initial requests that only warm the cache.
    pub(crate) warm_up: usize,
    /// Total of all measured requests, including those outside the sample.
    pub(crate) total: Traffic,
}

impl CacheRequests {
    /// The object, time and route of each request.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, f64, Route)> {
        let requests = self.objects.iter().zip(&self.times).zip(&self.routes);
        requests.map(|((object, time), route)| (*object, *time, *route))
    }
}

/// Where a request arrives.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) cache: u16,
    /// Number of edges that act as this cache.
    pub(crate) edges: usize,
    pub(crate) route: Route,
}

impl Arrival {
    /// At a cache of `edges` edges, of which there are at most 256.
    pub(crate) fn in_region(cache: u16, edges: usize, entry: usize, owner: usize) -> Self {
        let [entry, owner] = [entry, owner].map(|index| u8::try_from(index).unwrap_or(u8::MAX));
        Self { cache, edges, route: Route { entry, owner } }
    }
}

impl From<u16> for Arrival {
    /// At a cache of one edge.
    fn from(cache: u16) -> Self {
        Self { cache, edges: 1, route: Route::default() }
    }
}

/// A number of requests, and their body bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(crate) struct Traffic {
    pub(crate) requests: f64,
    pub(crate) bytes: f64,
}

impl Traffic {
    /// The origin traffic that is saved by a request with this outcome, for an object of this size.
    pub(crate) fn saved_by(outcome: CacheOutcome, size: f64) -> Self {
        match outcome {
            CacheOutcome::Hit => Self { requests: 1.0, bytes: size },
            CacheOutcome::Stale | CacheOutcome::Expired => Self { requests: 0.0, bytes: size },
            CacheOutcome::First | CacheOutcome::Evicted | CacheOutcome::Uncacheable => {
                Self::default()
            }
        }
    }

    pub(crate) fn sum(all: impl Iterator<Item = Self>) -> Self {
        all.fold(Self::default(), |mut sum, item| {
            sum.add(item.requests, item.bytes);
            sum
        })
    }

    pub(crate) fn add(&mut self, requests: f64, bytes: f64) {
        self.requests += requests;
        self.bytes += bytes;
    }

    /// The difference, but at least zero.
    pub(crate) fn minus(self, other: Self) -> Self {
        let subtract = |one: f64, other: f64| (one - other).max(0.0);
        let requests = self.requests;
        let bytes = self.bytes;
        Self { requests: subtract(requests, other.requests), bytes: subtract(bytes, other.bytes) }
    }

    pub(crate) fn scaled_by(self, factor: f64) -> Self {
        Self { requests: self.requests * factor, bytes: self.bytes * factor }
    }
}

/// A sampled stream of requests for one or more caches.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct SampledTrace {
    /// The requests of each cache.
    pub(crate) caches: Vec<CacheRequests>,
    /// The cache of each request, in the order of the stream.
    pub(crate) order: Vec<u16>,
    /// Size of each object in bytes, or 1 if unknown.
    pub(crate) sizes: Vec<u64>,
    /// Memory that each object takes in a cache.
    pub(crate) weights: Vec<u64>,
    /// The cacheability and TTL of each object.
    pub(crate) reuse: Vec<Freshness>,
    /// `sizes` are in bytes; otherwise each object counts as 1.
    pub(crate) is_sized: bool,
    /// The sample contains one in `2^sample_shift` objects.
    pub(crate) sample_shift: u32,
}

/// Collects and samples a stream of requests.
pub(crate) struct TraceBuilder {
    max_requests: usize,
    numbers: HashMap<u64, u32, FixedState>,
    hashes: Vec<u64>,
    sizes: Vec<Option<u64>>,
    reuse: Vec<Freshness>,
    /// So far only their totals and numbers of edges.
    caches: Vec<CacheRequests>,
    /// Cache, route, object and time of each request.
    requests: Vec<(u16, Route, u32, f64)>,
    /// Number of initial requests that only warm the caches.
    warm_up: usize,
    sample_shift: u32,
    /// Number and sum of known sizes, to estimate unknown ones.
    known_sizes: (u64, f64),
}

/// The sample size for caches of `edges` edges: each simulated edge needs memory for every object.
pub(crate) fn limit_sample(max_requests: usize, edges: usize) -> usize {
    max_requests.div_ceil(edges.div_ceil(8).max(1))
}

impl TraceBuilder {
    /// Keeps at most `max_requests` requests.
    pub(crate) fn new(max_requests: usize) -> Self {
        Self {
            max_requests,
            numbers: HashMap::with_hasher(FixedState::with_seed(0)),
            hashes: Vec::new(),
            sizes: Vec::new(),
            reuse: Vec::new(),
            caches: Vec::new(),
            requests: Vec::new(),
            warm_up: 0,
            sample_shift: 0,
            known_sizes: (0, 0.0),
        }
    }

    /// Adds a request; `key` is the hash of its object.
    pub(crate) fn add(&mut self, arrival: impl Into<Arrival>, key: u64, size: Option<u64>) {
        self.add_timed(arrival, key, size, 0.0, Freshness::FOREVER);
    }

    /// Adds a request with its time. Only the first `reuse` of an object is used.
    pub(crate) fn add_timed(
        &mut self,
        arrival: impl Into<Arrival>,
        key: u64,
        size: Option<u64>,
        time: f64,
        reuse: Freshness,
    ) {
        let Arrival { cache, edges, route } = arrival.into();
        let index = usize::from(cache);
        if self.caches.len() <= index {
            self.caches.resize(index + 1, CacheRequests { edges: 1, ..CacheRequests::default() });
        }
        if let Some(size) = size {
            self.known_sizes = (self.known_sizes.0 + 1, self.known_sizes.1 + size as f64);
        }
        let mean = self.known_sizes.1 / self.known_sizes.0.max(1) as f64;
        if let Some(stream) = self.caches.get_mut(index) {
            stream.edges = edges;
            stream.total.add(1.0, size.map_or(mean, |size| size as f64));
        }
        if !self.is_sampled(key) {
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
        self.requests.push((cache, route, object, time));
        if self.requests.len() > self.max_requests {
            self.halve_sample();
        }
    }

    /// Sorts the requests by time, because logs of several servers overlap. Requests without a time
    /// ([`f64::NEG_INFINITY`]) get the earliest time.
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

    /// Marks all requests so far as warm-up.
    pub(crate) fn end_warm_up(&mut self) {
        self.warm_up = self.requests.len();
        self.caches.iter_mut().for_each(|stream| stream.total = Traffic::default());
    }

    fn is_sampled(&self, key: u64) -> bool {
        key.trailing_zeros() >= self.sample_shift
    }

    /// Removes half of the objects with their requests.
    fn halve_sample(&mut self) {
        while self.requests.len() > self.max_requests && self.sample_shift < 60 {
            self.sample_shift += 1;
            let mut numbers = vec![None; self.hashes.len()];
            let hashes = std::mem::take(&mut self.hashes);
            let sizes = std::mem::take(&mut self.sizes);
            self.numbers.clear();
            let objects = hashes.into_iter().zip(sizes).zip(std::mem::take(&mut self.reuse));
            for (((key, size), reuse), number) in objects.zip(&mut numbers) {
                if self.is_sampled(key) {
                    let new = u32::try_from(self.hashes.len()).unwrap_or(u32::MAX);
                    *number = Some(new);
                    self.numbers.insert(key, new);
                    self.hashes.push(key);
                    self.sizes.push(size);
                    self.reuse.push(reuse);
                }
            }
            let mut index = 0;
            let mut warm_up = 0;
            self.requests.retain_mut(|(_, _, object, _)| {
                let new = numbers.get(*object as usize).copied().flatten();
                let keep = new.inspect(|new| *object = *new).is_some();
                warm_up += usize::from(keep && index < self.warm_up);
                index += 1;
                keep
            });
            self.warm_up = warm_up;
        }
    }

    /// Finishes the stream. Objects without a size get `default`, or the average; each object needs
    /// `overhead` in addition.
    pub(crate) fn finish(self, default: Option<u64>, overhead: u64) -> SampledTrace {
        let known = self.sizes.iter().flatten();
        let (count, sum) = known.fold((0_u64, 0_u64), |(count, sum), size| (count + 1, sum + size));
        let mean = sum.checked_div(count);
        let fallback = default.or(mean).unwrap_or(1);
        let sizes: Vec<u64> = self.sizes.into_iter().map(|size| size.unwrap_or(fallback)).collect();
        let mut caches = self.caches;
        for (index, (cache, route, object, time)) in self.requests.iter().enumerate() {
            if let Some(stream) = caches.get_mut(usize::from(*cache)) {
                stream.objects.push(*object);
                stream.times.push(*time);
                stream.routes.push(*route);
                stream.warm_up += usize::from(index < self.warm_up);
            }
        }
        for stream in &mut caches {
            if self.sample_shift == 0 {
                // Without sampling, the sizes of the objects are exact.
                let counted = stream.objects.iter().skip(stream.warm_up);
                let sizes = counted.filter_map(|object| sizes.get(*object as usize));
                stream.total.bytes = sizes.map(|size| *size as f64).sum();
            } else if count == 0 {
                stream.total.bytes = stream.total.requests * fallback as f64;
            }
        }
        let order = self.requests.into_iter().map(|(cache, ..)| cache).collect();
        let is_sized = default.is_some() || mean.is_some();
        let weights = sizes.iter().map(|size| size + overhead).collect();
        SampledTrace {
            caches,
            order,
            sizes,
            weights,
            reuse: self.reuse,
            is_sized,
            sample_shift: self.sample_shift,
        }
    }
}

impl SampledTrace {
    /// Total of all measured requests at all caches.
    pub(crate) fn total(&self) -> Traffic {
        Traffic::sum(self.caches.iter().map(|stream| stream.total))
    }

    /// The factor between the sample and the entire stream.
    pub(crate) fn scale(&self) -> f64 {
        2_f64.powi(i32::try_from(self.sample_shift).unwrap_or(i32::MAX))
    }

    /// The capacity of a cache, scaled to the sample.
    pub(crate) fn scaled(&self, capacity: u64) -> u64 {
        capacity >> self.sample_shift
    }

    /// Scales an amount from the sample up to the entire stream.
    pub(crate) fn upscaled(&self, sampled: u64) -> u64 {
        sampled.saturating_mul(1 << self.sample_shift.min(63))
    }

    /// Number of distinct objects of these caches in the sample, and their total size.
    pub(crate) fn count_distinct(&self, caches: &[usize]) -> (u64, u64) {
        let mut seen = vec![false; self.sizes.len()];
        for stream in caches.iter().filter_map(|index| self.caches.get(*index)) {
            for object in &stream.objects {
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
    use super::TraceBuilder;

    #[test]
    fn numbers_requests_by_store_and_completes_sizes() {
        let mut all = TraceBuilder::new(100);
        for (store, key, size) in
            [(0, 10, Some(4)), (1, 20, None), (0, 20, Some(8)), (0, 10, Some(6)), (1, 30, None)]
        {
            all.add(store, key, size);
        }
        let requests = all.finish(None, 0);
        let objects: Vec<&[u32]> = requests.caches.iter().map(|one| &one.objects[..]).collect();
        assert_eq!(objects, [&[0, 1, 0][..], &[1, 2]]);
        assert_eq!(requests.order, [0, 1, 0, 0, 1]);
        assert_eq!(requests.sizes, [6, 8, 7], "the largest size told, else the mean");
        let bytes: Vec<f64> = requests.caches.iter().map(|one| one.total.bytes).collect();
        assert_eq!(bytes, [20.0, 15.0]);
        assert_eq!(requests.count_distinct(&[0]), (2, 14));
        assert!(requests.is_sized && requests.sample_shift == 0);
    }

    #[test]
    fn warming_requests_are_kept_but_not_counted() {
        let mut all = TraceBuilder::new(100);
        [1, 2, 3].into_iter().for_each(|key| all.add(0, key, Some(10)));
        all.end_warm_up();
        [1, 4].into_iter().for_each(|key| all.add(0, key, Some(10)));
        let requests = all.finish(None, 0);
        let asked = &requests.caches[0];
        assert_eq!((asked.objects.len(), asked.warm_up), (5, 3));
        assert_eq!((asked.total.requests, asked.total.bytes), (2.0, 20.0));
    }

    #[test]
    fn samples_long_streams_by_object() {
        let mut all = TraceBuilder::new(1_000);
        let key = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32);
        for number in 0..20_000_u64 {
            all.add(0, key(number % 2_000), None);
        }
        let requests = all.finish(None, 0);
        let asked = &requests.caches[0];
        assert!(asked.objects.len() <= 1_000 && asked.objects.len() > 250);
        assert_eq!((asked.total.requests, asked.total.bytes), (20_000.0, 20_000.0));
        assert!(!requests.is_sized);
        // Each included object has all its ten requests, except possibly the first.
        let mut counts = vec![0; requests.sizes.len()];
        asked.objects.iter().for_each(|object| counts[*object as usize] += 1);
        assert!(counts.iter().all(|count| *count == 10), "{counts:?}");
        let about = requests.upscaled(requests.count_distinct(&[0]).0) as f64;
        assert!((about / 2_000.0 - 1.0).abs() < 0.4, "{about}");
    }
}
