//! The requests of a trace or run as object numbers, compact enough for repeated simulation.
//!
//! Long streams are sampled by object (SHARDS; Waldspurger et al., 2015): the hash of an object
//! decides whether all its requests are included. A cache reduced by the same factor then has about
//! the same hit ratio. The total number of requests is counted exactly, which removes most of the
//! error caused by a few very popular objects.
//!
//! # Invariants
//! - Keeps at most the number of requests given to [`TraceBuilder::new`]. A request for several
//!   slices becomes one for each; [`MAX_SLICE_READS`] limits those.
//! - Equal streams give equal samples.

use std::collections::{HashMap, HashSet};

use foldhash::fast::FixedState;
use meridian_origin_trace::outcome::Outcome;
use meridian_origin_trace::part::{ObjectSize, Part};

use crate::expiry::{CacheOutcome, Freshness};
use crate::region_cache::Route;
use crate::slices::{FileParts, Slicing};

/// With more reads of slices than this, larger slices are simulated.
const MAX_SLICE_READS: u64 = 2_000_000;

/// A request to simulate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Request {
    /// The hash of its object.
    pub(crate) key: u64,
    /// The length of the complete body.
    pub(crate) size: Option<u64>,
    pub(crate) part: Option<Part>,
    pub(crate) time: f64,
    /// Only that of an object's first request is used.
    pub(crate) reuse: Freshness,
    pub(crate) logged: Option<Outcome>,
    /// The hash of the URL in the log. The site may give several URLs one `key`.
    pub(crate) url: u64,
}

/// What a request reads of one object or slice.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Read {
    pub(crate) bytes: f64,
    /// False for all slices of a request but one.
    pub(crate) is_counted: bool,
    /// A write has invalidated the object since the previous request at this cache.
    pub(crate) is_invalidated: bool,
    /// The log shows a miss for the whole object.
    pub(crate) has_missed: bool,
}

impl Read {
    pub(crate) fn to_traffic(self) -> Traffic {
        Traffic { requests: f64::from(self.is_counted), bytes: self.bytes }
    }

    /// The origin traffic that this outcome saves. A miss fetches the object's whole `size`, which
    /// may be more than the client reads.
    pub(crate) fn count_saved(self, outcome: CacheOutcome, size: f64) -> Traffic {
        let bytes = match outcome {
            CacheOutcome::Hit => return self.to_traffic(),
            CacheOutcome::Stale | CacheOutcome::Expired => self.bytes,
            CacheOutcome::First | CacheOutcome::Evicted | CacheOutcome::Invalidated => {
                self.bytes - size
            }
            CacheOutcome::Uncacheable => 0.0,
        };
        Traffic { requests: 0.0, bytes }
    }
}

/// The requests for one cache, which may be that of several edges.
#[derive(Debug, Default, Clone, PartialEq)]
pub(crate) struct CacheRequests {
    /// The requested objects in order, only those in the sample.
    pub(crate) objects: Vec<u32>,
    /// The time of each request, in seconds.
    pub(crate) times: Vec<f64>,
    /// The edges of each request.
    pub(crate) routes: Vec<Route>,
    pub(crate) reads: Vec<Read>,
    /// Number of edges that act as this cache.
    pub(crate) edges: usize,
    /// Number of initial requests that only warm the cache.
    pub(crate) warm_up: usize,
    /// Total of all measured requests, including those outside the sample.
    pub(crate) total: Traffic,
}

impl CacheRequests {
    /// The object, time, route and read of each request.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u32, f64, Route, Read)> {
        let requests = self.objects.iter().zip(&self.times).zip(&self.routes).zip(&self.reads);
        requests.map(|(((object, time), route), read)| (*object, *time, *route, *read))
    }

    /// Total of the measured requests in the sample.
    pub(crate) fn sum_sample(&self) -> Traffic {
        Traffic::sum(self.reads.iter().skip(self.warm_up).map(|read| read.to_traffic()))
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
    /// Some object missed repeatedly in the log, and never hit.
    pub(crate) has_hitless_object: bool,
    /// `sizes` are in bytes; otherwise each object counts as 1.
    pub(crate) is_sized: bool,
    /// The sample contains one in `2^sample_shift` objects.
    pub(crate) sample_shift: u32,
    /// How ranges are simulated, if there are any.
    pub(crate) slicing: Option<Slicing>,
}

/// A request or a write in the sample.
struct Event {
    key: u64,
    cache: u16,
    route: Route,
    time: f64,
    part: Option<Box<Part>>,
    logged: Option<Outcome>,
    url: u64,
    is_write: bool,
    is_warm_up: bool,
}

/// Collects and samples a stream of requests.
pub(crate) struct TraceBuilder {
    max_requests: usize,
    pub(crate) slicing: Slicing,
    /// The index of each key in `objects`.
    numbers: HashMap<u64, u32, FixedState>,
    objects: Vec<(u64, ObjectSize, Freshness)>,
    /// So far only their totals and numbers of edges.
    caches: Vec<CacheRequests>,
    events: Vec<Event>,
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
            slicing: Slicing::default(),
            numbers: HashMap::with_hasher(FixedState::with_seed(0)),
            objects: Vec::new(),
            caches: Vec::new(),
            events: Vec::new(),
            sample_shift: 0,
            known_sizes: (0, 0.0),
        }
    }

    /// Adds a request for a whole object that never expires.
    #[cfg(test)]
    pub(crate) fn add(&mut self, arrival: impl Into<Arrival>, key: u64, size: Option<u64>) {
        let request = Request {
            key,
            url: key,
            size,
            part: None,
            time: 0.0,
            reuse: Freshness::FOREVER,
            logged: None,
        };
        self.add_request(arrival.into(), request);
    }

    pub(crate) fn add_request(&mut self, arrival: Arrival, request: Request) {
        let Arrival { cache, edges, route } = arrival;
        let Request { key, url, size, part, time, reuse, logged } = request;
        let index = usize::from(cache);
        if self.caches.len() <= index {
            self.caches.resize(index + 1, CacheRequests { edges: 1, ..CacheRequests::default() });
        }
        let sent = part.map(|part| part.length).or(size);
        if let Some(sent) = sent {
            self.known_sizes = (self.known_sizes.0 + 1, self.known_sizes.1 + sent as f64);
        }
        let mean = self.known_sizes.1 / self.known_sizes.0.max(1) as f64;
        if let Some(stream) = self.caches.get_mut(index) {
            stream.edges = edges;
            stream.total.add(1.0, sent.map_or(mean, |sent| sent as f64));
        }
        if !is_sampled(key, self.sample_shift) {
            return;
        }
        let object = *self.numbers.entry(key).or_insert_with(|| {
            self.objects.push((key, ObjectSize::default(), reuse));
            u32::try_from(self.objects.len() - 1).unwrap_or(u32::MAX)
        });
        if let Some((_, known, _)) = self.objects.get_mut(object as usize) {
            known.merge(ObjectSize::new(size, part));
        }
        let part = part.map(Box::new);
        self.add_event(Event {
            key,
            cache,
            route,
            time,
            part,
            logged,
            url,
            is_write: false,
            is_warm_up: false,
        });
    }

    /// Invalidates an object at one cache, if it has been requested.
    pub(crate) fn add_write(&mut self, cache: u16, key: u64, time: f64) {
        if self.numbers.contains_key(&key) {
            let route = Route::default();
            self.add_event(Event {
                key,
                cache,
                route,
                time,
                part: None,
                logged: None,
                url: key,
                is_write: true,
                is_warm_up: false,
            });
        }
    }

    /// Removes half of the objects with their requests if the sample is full.
    fn add_event(&mut self, event: Event) {
        self.events.push(event);
        while self.events.len() > self.max_requests && self.sample_shift < 60 {
            self.sample_shift += 1;
            self.events.retain(|event| is_sampled(event.key, self.sample_shift));
            self.objects.retain(|(key, ..)| is_sampled(*key, self.sample_shift));
            self.numbers.clear();
            self.numbers.extend(self.objects.iter().map(|(key, ..)| *key).zip(0_u32..));
        }
    }

    /// Sorts the requests by time, because logs of several servers overlap. Requests without a time
    /// ([`f64::NEG_INFINITY`]) get the earliest time.
    pub(crate) fn sort_by_time(&mut self) {
        let times = self.events.iter().map(|event| event.time);
        let start = times.filter(|time| time.is_finite()).reduce(f64::min).unwrap_or(0.0);
        self.events.iter_mut().for_each(|event| event.time = event.time.max(start));
        self.events.sort_by(|one, other| one.time.total_cmp(&other.time));
    }

    /// Gives all requests the same time.
    pub(crate) fn clear_times(&mut self) {
        self.events.iter_mut().for_each(|event| event.time = 0.0);
    }

    /// Marks all requests so far as warm-up.
    pub(crate) fn end_warm_up(&mut self) {
        self.events.iter_mut().for_each(|event| event.is_warm_up = true);
        self.caches.iter_mut().for_each(|stream| stream.total = Traffic::default());
    }

    /// Finishes the stream. Objects without a size get `default`, or the average; each object needs
    /// `overhead` in addition.
    pub(crate) fn finish(mut self, default: Option<u64>, overhead: u64) -> SampledTrace {
        let sizes = self.objects.iter().map(|(_, size, _)| size.estimate());
        let known = sizes.clone().flatten();
        let mean = known.clone().fold(0, u64::saturating_add).checked_div(known.count() as u64);
        let fallback = default.or(mean).unwrap_or(1);
        let refetched = self.list_refetched();
        let mut trace = SampledTrace {
            caches: std::mem::take(&mut self.caches),
            order: Vec::new(),
            sizes: sizes.map(|size| size.unwrap_or(fallback)).collect(),
            weights: Vec::new(),
            reuse: self.infer_freshness(&refetched),
            has_hitless_object: self.has_hitless_object(&refetched),
            is_sized: default.is_some() || mean.is_some(),
            sample_shift: self.sample_shift,
            slicing: self.choose_slicing(),
        };
        self.append_reads(&mut trace);
        trace.weights = trace.sizes.iter().map(|size| size + overhead).collect();
        for stream in &mut trace.caches {
            if self.sample_shift == 0 {
                // Without sampling, the sizes of the objects are exact.
                stream.total = stream.sum_sample();
            } else if mean.is_none() {
                stream.total.bytes = stream.total.requests * fallback as f64;
            }
        }
        trace
    }

    /// The freshness of each object. Without known headers, its TTL is the shortest that explains
    /// the hits in the log; or unlimited, unless it is among `refetched`.
    fn infer_freshness(&self, refetched: &HashSet<u64>) -> Vec<Freshness> {
        let mut all: Vec<Freshness> = self.objects.iter().map(|(.., reuse)| *reuse).collect();
        let mut fetch_times = HashMap::new();
        for event in &self.events {
            let Some(logged) = event.logged else { continue };
            let Some(&object) = self.numbers.get(&event.key) else { continue };
            let is_unknown =
                self.objects.get(object as usize).is_some_and(|(.., given)| given.lacks_headers);
            let Some(reuse) = all.get_mut(object as usize).filter(|_| is_unknown) else { continue };
            let fetched_at = fetch_times.entry((event.cache, object)).or_insert(event.time);
            match logged {
                _ if !refetched.contains(&event.key) => reuse.ttl = f64::INFINITY,
                Outcome::Hit => reuse.ttl = reuse.ttl.max((event.time - *fetched_at).floor() + 1.0),
                Outcome::Shared | Outcome::Miss | Outcome::Variant => *fetched_at = event.time,
                Outcome::Bypass => {}
                Outcome::Expired => {
                    reuse.lacks_headers = false;
                    *fetched_at = event.time;
                }
            }
        }
        all
    }

    /// The keys with a miss in the log that is neither the first for its URL nor for a variant.
    fn list_refetched(&self) -> HashSet<u64> {
        let mut seen = HashSet::new();
        let mut refetched = HashSet::new();
        for event in &self.events {
            let Some(logged) = event.logged else { continue };
            let is_first = seen.insert((event.cache, event.url)) && logged == Outcome::Miss;
            if !is_first && !logged.is_hit() && logged != Outcome::Variant {
                refetched.insert(event.key);
            }
        }
        refetched
    }

    fn has_hitless_object(&self, refetched: &HashSet<u64>) -> bool {
        let mut missed = HashSet::new();
        let mut repeated = HashSet::new();
        let mut cached = HashSet::new();
        for event in self.events.iter().filter(|event| refetched.contains(&event.key)) {
            let Some(logged) = event.logged else { continue };
            let Some(&object) = self.numbers.get(&event.key) else { continue };
            if logged.is_hit() {
                cached.insert(object);
            } else if event.part.is_none() && !missed.insert((event.cache, object)) {
                repeated.insert(object);
            }
        }
        !repeated.is_subset(&cached)
    }

    /// The size of an object, if it is cached in slices. Without ranges, slices would change little.
    fn find_sliced_size(&self, object: u32) -> Option<u64> {
        let (_, size, _) = self.objects.get(object as usize)?;
        size.estimate().filter(|bytes| size.has_parts() && *bytes > self.slicing.above)
    }

    fn choose_slicing(&self) -> Option<Slicing> {
        self.events.iter().find(|event| event.part.is_some())?;
        let bytes = self.events.iter().filter_map(|event| {
            let size = self.find_sliced_size(*self.numbers.get(&event.key)?)?;
            Some(event.part.as_ref().map_or(size, |part| part.length))
        });
        Some(self.slicing.limit(bytes.fold(0, u64::saturating_add), MAX_SLICE_READS))
    }

    /// Turns the events into reads of objects and slices.
    fn append_reads(&self, trace: &mut SampledTrace) {
        let mut written = HashSet::new();
        let mut slices = HashMap::new();
        let mut files = HashMap::<_, FileParts>::new();
        for event in &self.events {
            let Some(&object) = self.numbers.get(&event.key) else { continue };
            if event.is_write {
                written.insert((event.cache, object));
                files.remove(&(event.cache, object));
                continue;
            }
            let is_invalidated = !written.is_empty() && written.remove(&(event.cache, object));
            let has_missed =
                event.part.is_none() && event.logged.is_some_and(|logged| !logged.is_hit());
            let sliced = self.find_sliced_size(object);
            let size = sliced.or(trace.sizes.get(object as usize).copied()).unwrap_or(0);
            let range = event.part.as_ref().map_or(0..size, |part| part.locate(size));
            let Some(slicing) = sliced.and(trace.slicing) else {
                let length = range.end - range.start;
                let mut part = None;
                if size > self.slicing.skip {
                    let file = files.entry((event.cache, object)).or_default();
                    part = file
                        .select_part(&range, self.slicing.skip, || trace.add_seek(object, length));
                }
                if is_invalidated && part.is_some() {
                    written.insert((event.cache, object)); // it still applies to the whole file
                }
                let is_invalidated = is_invalidated && part.is_none();
                let read =
                    Read { bytes: length as f64, is_counted: true, is_invalidated, has_missed };
                trace.append_read(event, part.unwrap_or(object), read);
                continue;
            };
            // The last slice is the most likely to be missing, so it decides the outcome.
            for (index, number) in slicing.list_slices(&range).rev().enumerate() {
                let slice = *slices.entry((object, number)).or_insert_with(|| {
                    trace.add_slice(object, slicing.count_bytes(number, &(0..size)))
                });
                let bytes = slicing.count_bytes(number, &range) as f64;
                trace.append_read(
                    event,
                    slice,
                    Read { bytes, is_counted: index == 0, is_invalidated, has_missed },
                );
            }
        }
    }
}

fn is_sampled(key: u64, sample_shift: u32) -> bool {
    key.trailing_zeros() >= sample_shift
}

impl SampledTrace {
    fn append_read(&mut self, event: &Event, object: u32, read: Read) {
        let Some(stream) = self.caches.get_mut(usize::from(event.cache)) else { return };
        stream.objects.push(object);
        stream.times.push(event.time);
        stream.routes.push(event.route);
        stream.reads.push(read);
        stream.warm_up += usize::from(event.is_warm_up);
        self.order.push(event.cache);
    }

    /// Adds an object for a slice of `file`, which then has no body of its own.
    fn add_slice(&mut self, file: u32, size: u64) -> u32 {
        if let Some(whole) = self.sizes.get_mut(file as usize) {
            *whole = 0;
        }
        self.add_part(file, size, false)
    }

    fn add_seek(&mut self, file: u32, size: u64) -> u32 {
        self.add_part(file, size, true)
    }

    fn add_part(&mut self, file: u32, size: u64, is_seek: bool) -> u32 {
        let reuse = self.reuse.get(file as usize).copied().unwrap_or(Freshness::FOREVER);
        self.reuse.push(Freshness {
            file: Some(file),
            is_seek,
            stale_while_revalidate: 0.0,
            ..reuse
        });
        self.sizes.push(size);
        u32::try_from(self.sizes.len() - 1).unwrap_or(u32::MAX)
    }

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
        // A whole file replaces its parts.
        let is_replaced =
            |reuse: &Freshness| reuse.file.and_then(|file| seen.get(file as usize)) == Some(&true);
        let objects = self.sizes.iter().zip(&self.reuse).zip(&seen);
        let objects = objects.filter(|((_, reuse), seen)| **seen && !is_replaced(reuse));
        let files = objects.clone().map(|((_, reuse), _)| reuse.file);
        let sliced: HashSet<u32> = files.clone().flatten().collect();
        let count = sliced.len() + files.filter(Option::is_none).count();
        (count as u64, objects.map(|((size, _), _)| size).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_miss_for_a_variant_does_not_limit_the_ttl() {
        for (last, want) in [(Outcome::Variant, f64::INFINITY), (Outcome::Expired, 2.0)] {
            let mut all = TraceBuilder::new(100);
            let reuse = Freshness { ttl: 0.0, lacks_headers: true, ..Freshness::FOREVER };
            for (time, outcome) in [(0.0, Outcome::Miss), (1.0, Outcome::Hit), (9.0, last)] {
                let logged = Some(outcome);
                let request =
                    Request { key: 1, url: 1, size: None, part: None, time, reuse, logged };
                all.add_request(0.into(), request);
            }
            assert_eq!(Some(all.finish(None, 0).reuse[0].ttl), Some(want));
        }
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
