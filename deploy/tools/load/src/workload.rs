//! The stream of requests: path, region, edge and expected size of each.
//!
//! # Invariants
//! - The stream depends only on the options, not on responses, threads or time.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use meridian_control_node::memory::find_process_limit;
use meridian_origin_trace::budget::ObjectBudget;
use meridian_origin_trace::part::{ObjectSize, Part};
use meridian_origin_trace::path::key_to_path;
use meridian_origin_trace::reader::{Reader, SkippedLines};
use meridian_origin_trace::row::Row;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

use crate::client::RequestHeaders;
use crate::error::LoadError;
use crate::hash::hash;
use crate::mix::{MixSampler, RequestChoice};
use crate::options::{ListedObject, Objects, Options, Pacing, Workload, ZIPF_REQUESTS};
use crate::placement::Placement;
use crate::schedule::Schedule;
use crate::sizes::SizeDistribution;

/// One request to be sent.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Job {
    /// Index of its region in the options.
    pub(crate) region: usize,
    /// Index of its edge in the region.
    pub(crate) edge: usize,
    /// The path.
    pub(crate) path: PathAndQuery,
    /// The expected length of the complete body, if known.
    pub(crate) size: Option<u64>,
    /// A hash of the host and path, to count distinct ones.
    pub(crate) key: u64,
    /// When the request is due, counted from the start. `None` means as soon as a connection is
    /// free.
    pub(crate) due: Option<Duration>,
    pub(crate) kind: ObjectKind,
    /// `None` for generated requests.
    pub(crate) logged: Option<Box<LoggedRequest>>,
}

/// What a trace has about a request, apart from its path.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LoggedRequest {
    pub(crate) headers: RequestHeaders,
    pub(crate) part: Option<Part>,
    pub(crate) time: Option<f64>,
    /// The log has a write to this URL since its last request. Writes are never sent.
    pub(crate) follows_write: bool,
}

/// What is known of a workload before its first request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Survey {
    pub(crate) requests: u64,
    pub(crate) skipped: SkippedLines,
    /// What was understood of the trace.
    pub(crate) input: Vec<String>,
    /// The time that the trace covers, if it has times.
    pub(crate) seconds: Option<f64>,
    /// The sizes of the objects that are read in parts.
    pub(crate) file_sizes: Arc<HashMap<u64, u64>>,
}

/// Reads the requests of a trace.
struct Replay {
    reader: Reader,
    sends_hosts: bool,
    file_sizes: Arc<HashMap<u64, u64>>,
    /// The region and key of each write that no request has followed yet.
    written: HashSet<(usize, u64)>,
}

impl Replay {
    fn open(file: &Path, options: &Options) -> Result<Self, LoadError> {
        Ok(Self {
            reader: Reader::open(file)?,
            sends_hosts: options.host.is_none(),
            file_sizes: Arc::default(),
            written: HashSet::new(),
        })
    }

    /// The next request or write, with its key.
    fn read_row(&mut self) -> Result<Option<(Row, u64)>, LoadError> {
        let Some(mut row) = self.reader.next_row_or_write()? else { return Ok(None) };
        row.host = row.host.filter(|_| self.sends_hosts);
        let key = hash(&*row.format_url());
        Ok(Some((row, key)))
    }

    /// The next request, still without its edge and due time.
    fn read_job(
        &mut self,
        placement: &Placement,
        random: &mut ChaCha8Rng,
    ) -> Result<Option<Job>, LoadError> {
        while let Some((row, key)) = self.read_row()? {
            let region = select_region(&row, placement, random);
            if row.is_write {
                self.written.extend(region.ok().map(|region| (region, key)));
                continue;
            }
            let region = region.map_err(|rule| self.reader.row_error(rule))?;
            let range =
                row.part.zip(self.file_sizes.get(&key)).map(|(part, size)| part.locate(*size));
            let logged = Some(Box::new(LoggedRequest {
                headers: RequestHeaders { host: row.host, range },
                part: row.part,
                time: row.time.ok(),
                follows_write: self.written.remove(&(region, key)),
            }));
            let kind = ObjectKind::Cacheable;
            return Ok(Some(Job {
                region,
                edge: 0,
                path: row.path,
                size: row.size,
                key,
                due: None,
                kind,
                logged,
            }));
        }
        Ok(None)
    }
}

/// Kinds of requests that are counted differently.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ObjectKind {
    /// A cacheable object.
    Cacheable,
    /// An object that must not be cached.
    Private,
    /// A missing object: 404 is correct.
    Missing,
}

/// The stream of requests of a run.
pub(crate) struct JobSource {
    stream: Stream,
    placement: Placement,
    random: ChaCha8Rng,
    schedule: Schedule,
    remaining: u64,
    seed: u64,
}

enum Stream {
    Generated {
        ranks: Zipf<f64>,
        objects: ObjectSet,
        sampler: MixSampler,
        sizes: Option<SizeDistribution>,
    },
    Trace(Box<Replay>),
}

/// Objects of a generated stream, the most popular first.
enum ObjectSet {
    Numbered(u64),
    Listed(Vec<ListedObject>),
}

impl JobSource {
    /// The stream of a run with at most `requests` requests. A trace must have been checked with
    /// [`scan_trace`].
    pub(crate) fn new(options: &Options, requests: u64) -> Result<Self, LoadError> {
        let placement = Placement::new(&options.regions, &options.shares)?;
        let random = ChaCha8Rng::seed_from_u64(options.seed);
        let seed = options.seed;
        let schedule = Schedule::new(options.pacing, seed);
        let (objects, alpha, sizes) = match &options.workload {
            Workload::Trace { file } => {
                let stream = Stream::Trace(Box::new(Replay::open(file, options)?));
                return Ok(Self { stream, placement, random, schedule, remaining: requests, seed });
            }
            Workload::Zipf { objects: Objects::Numbered { count, sizes }, alpha } => {
                (ObjectSet::Numbered(count.get()), alpha, sizes.clone())
            }
            Workload::Zipf { objects: Objects::Listed(list), alpha } => {
                (ObjectSet::Listed(list.clone()), alpha, None)
            }
            Workload::Visitors { .. } => {
                return Err(LoadError::options("visitors follow no stream"));
            }
        };
        let ranks = build_zipf(objects.count(), alpha.get())?;
        let sampler = MixSampler::new(options.mix, objects.count(), requests);
        let stream = Stream::Generated { ranks, objects, sampler, sizes };
        Ok(Self { stream, placement, random, schedule, remaining: requests, seed })
    }

    /// Like `new`, with the ranges of a trace.
    pub(crate) fn from_survey(options: &Options, survey: &Survey) -> Result<Self, LoadError> {
        let mut source = Self::new(options, survey.requests)?;
        if let Stream::Trace(replay) = &mut source.stream {
            replay.file_sizes = Arc::clone(&survey.file_sizes);
        }
        Ok(source)
    }

    pub(crate) fn region_count(&self) -> usize {
        self.placement.region_count()
    }

    /// The index of the edge that owns the job's path in its region.
    pub(crate) fn find_owner(&self, job: &Job) -> usize {
        self.placement.find_owner(job.region, job.path.as_str())
    }

    /// Restarts the schedule now.
    pub(crate) fn restart_schedule(&mut self) {
        self.schedule.restart();
    }

    /// The next request, or `None` at the end.
    pub(crate) fn next_job(&mut self) -> Result<Option<Job>, LoadError> {
        let Some(remaining) = self.remaining.checked_sub(1) else { return Ok(None) };
        self.remaining = remaining;
        let mut job = match &mut self.stream {
            Stream::Generated { ranks, objects, sampler, sizes } => {
                let target = match sampler.choose(&mut self.random) {
                    RequestChoice::Private(number) => {
                        Target::special("private", number, ObjectKind::Private)?
                    }
                    RequestChoice::Missing(number) => {
                        Target::special("missing", number, ObjectKind::Missing)?
                    }
                    choice => {
                        let rank = match choice {
                            RequestChoice::FlashCrowd => objects.count(),
                            RequestChoice::Scan(number) => number + 1,
                            _ => sample_rank(ranks, &mut self.random),
                        };
                        let Some(object) = objects.by_rank(rank, sizes.as_ref())? else {
                            return Ok(None);
                        };
                        if let RequestChoice::Once(number) = choice {
                            object.with_unique_query(number)?
                        } else {
                            object
                        }
                    }
                };
                let Target { path, size, kind } = target;
                let region = self.placement.region_at(self.random.random());
                let key = hash(path.as_str());
                Job { region, edge: 0, path, size, key, due: None, kind, logged: None }
            }
            Stream::Trace(replay) => {
                let Some(job) = replay.read_job(&self.placement, &mut self.random)? else {
                    return Ok(None);
                };
                job
            }
        };
        job.due = self.schedule.next_due(job.logged.as_ref().and_then(|logged| logged.time));
        job.edge = self.placement.select_edge(job.region, job.path.as_str(), self.seed, remaining);
        Ok(Some(job))
    }
}

/// The requested object.
struct Target {
    path: PathAndQuery,
    size: Option<u64>,
    kind: ObjectKind,
}

impl Target {
    fn special(dir: &str, number: u64, kind: ObjectKind) -> Result<Self, LoadError> {
        let path = key_to_path(&format!("/{dir}/{number}")).map_err(LoadError::options)?;
        Ok(Self { path, size: None, kind })
    }

    /// The same object with a unique query.
    fn with_unique_query(self, number: u64) -> Result<Self, LoadError> {
        let query = if self.path.query().is_some() { '&' } else { '?' };
        let path = key_to_path(&format!("{}{query}once={number}", self.path));
        Ok(Self { path: path.map_err(LoadError::options)?, ..self })
    }
}

impl ObjectSet {
    fn count(&self) -> u64 {
        match self {
            Self::Numbered(count) => *count,
            Self::Listed(list) => list.len() as u64,
        }
    }

    /// The object with this rank, counted from 1.
    fn by_rank(
        &self,
        rank: u64,
        sizes: Option<&SizeDistribution>,
    ) -> Result<Option<Target>, LoadError> {
        Ok(match self {
            Self::Numbered(_) => {
                let path = key_to_path(&rank.to_string()).map_err(LoadError::options)?;
                Some(Target {
                    path,
                    size: sizes.map(|sizes| sizes.size_for(rank)),
                    kind: ObjectKind::Cacheable,
                })
            }
            Self::Listed(list) => {
                let listed = usize::try_from(rank - 1).ok().and_then(|index| list.get(index));
                listed.cloned().map(|ListedObject { path, size }| Target {
                    path,
                    size,
                    kind: ObjectKind::Cacheable,
                })
            }
        })
    }
}

fn select_region(
    row: &Row,
    placement: &Placement,
    random: &mut ChaCha8Rng,
) -> Result<usize, String> {
    match (&row.region, &row.client) {
        (Some(name), _) => placement.find_region(name),
        (None, Some(client)) => Ok(placement.region_for_client(client)),
        (None, None) => Ok(placement.region_at(random.random())),
    }
}

/// Reads an entire trace, so that errors are reported before the first request. Blocks on the disk.
pub(crate) fn scan_trace(file: &Path, options: &Options) -> Result<Survey, LoadError> {
    let placement = Placement::new(&options.regions, &options.shares)?;
    let max = options.requests.map_or(u64::MAX, std::num::NonZeroU64::get);
    let needs_times = matches!(options.pacing, Pacing::Trace { .. });
    let mut replay = Replay::open(file, options)?;
    let mut count = 0;
    let mut sizes = HashMap::<u64, ObjectSize>::new();
    let mut budget = ObjectBudget::new(find_process_limit());
    let mut first = f64::INFINITY;
    let mut last = f64::NEG_INFINITY;
    while count < max {
        let Some((row, key)) = replay.read_row()? else { break };
        if !sizes.contains_key(&key) {
            budget.add_object(0).map_err(|rule| replay.reader.row_error(rule))?;
        }
        let size = sizes.entry(key).or_default();
        if row.is_write {
            continue;
        }
        size.merge(row.measure_object());
        if let Ok(time) = row.time {
            first = first.min(time);
            last = last.max(time);
        }
        let reader = &replay.reader;
        if needs_times && let Err(cause) = row.time {
            return Err(reader
                .row_error(format!("{cause}; the pace of the trace needs it"))
                .into());
        }
        let unknown = row.region.and_then(|name| placement.find_region(&name).err());
        if let Some(rule) = unknown {
            return Err(reader.row_error(rule).into());
        }
        count += 1;
    }
    let reader = replay.reader;
    if count == 0 {
        return Err(reader.no_requests_error().into());
    }
    let mut input = reader.summarize().describe();
    if let Some(host) = &options.host {
        input.push(format!("every request is sent to {host} (--host)"));
    } else if reader.has_several_hosts() {
        input.push(
            "predictions assume that each host has its own objects, as with preserve_host"
                .to_owned(),
        );
    }
    let files = sizes.into_iter().filter(|(_, size)| size.has_parts());
    Ok(Survey {
        requests: count,
        skipped: reader.skipped().clone(),
        input,
        seconds: (last > first).then_some(last - first),
        file_sizes: Arc::new(
            files.filter_map(|(key, size)| Some((key, size.estimate()?))).collect(),
        ),
    })
}

/// Max requests of a run without a trace.
pub(crate) fn plan_requests(options: &Options) -> u64 {
    let is_open = options.duration.is_some() || options.has_visitors();
    let default = if is_open { u64::MAX } else { ZIPF_REQUESTS };
    options.requests.map_or(default, std::num::NonZeroU64::get)
}

/// The Zipf distribution over `1..=objects`, sampled in constant time (rejection-inversion).
fn build_zipf(objects: u64, alpha: f64) -> Result<Zipf<f64>, LoadError> {
    Zipf::new(objects as f64, alpha)
        .map_err(|error| LoadError::options(format!("{objects} objects, alpha {alpha}: {error}")))
}

#[expect(clippy::cast_possible_truncation, reason = "ranks are whole numbers from 1 to 2^53")]
fn sample_rank(ranks: &Zipf<f64>, random: &mut ChaCha8Rng) -> u64 {
    ranks.sample(random).max(1.0) as u64
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::num::{NonZeroU32, NonZeroU64};
    use std::time::Duration;

    use rand::SeedableRng;
    use rand::rngs::ChaCha8Rng;

    use super::{Job, JobSource, ObjectKind, build_zipf, plan_requests, sample_rank, scan_trace};
    use crate::mix::RequestMix;
    use crate::options::{
        EdgeTarget, ListedObject, Objects, Options, Pacing, Protocol, RegionTarget, Workload,
    };
    use crate::region_shares::RegionShares;

    fn options(workload: Workload) -> Options {
        let region = |name: &str| RegionTarget {
            name: name.parse().unwrap(),
            edges: vec![EdgeTarget {
                name: format!("{name}-1").parse().unwrap(),
                url: "http://127.0.0.1:1".parse().unwrap(),
                admin: None,
                is_member: false,
            }],
        };
        Options {
            regions: vec![region("fra"), region("iad")],
            other_regions: Vec::new(),
            entrance: crate::options::Entrance::Edges,
            origins: Vec::new(),
            is_third_party: false,
            caches: None,
            host: None,
            workload,
            mix: RequestMix::default(),
            requests: NonZeroU64::new(1_000),
            duration: None,
            default_host: None,
            headers: http::HeaderMap::new(),
            compares_policies: true,
            warm_up: 0,
            repeats_visits: false,
            pacing: Pacing::ClosedLoop { think_time: Duration::ZERO },
            connections: NonZeroU32::MIN,
            protocol: Protocol::Http1,
            shares: RegionShares::default(),
            seed: 7,
            timeout: Duration::from_secs(1),
        }
    }

    fn numbered(count: u64) -> Workload {
        let objects = Objects::Numbered { count: NonZeroU64::new(count).unwrap(), sizes: None };
        Workload::Zipf { objects, alpha: "0.9".parse().unwrap() }
    }

    fn all(options: &Options, requests: u64) -> Vec<Job> {
        let mut source = JobSource::new(options, requests).unwrap();
        std::iter::from_fn(|| source.next_job().unwrap()).collect()
    }

    /// Pearson's chi-square test of the drawn ranks: with a fixed seed the result is one number per
    /// row, which must be below the 0.9999 quantile.
    #[test]
    fn frequencies_follow_the_zipf_distribution() {
        const DRAWS: u32 = 200_000;
        for alpha in [0.0, 0.6, 0.9, 1.0, 1.2, 2.0] {
            let ranks = build_zipf(50, alpha).unwrap();
            let mut random = ChaCha8Rng::seed_from_u64(42);
            let mut found = [0_u32; 50];
            for _ in 0..DRAWS {
                found[usize::try_from(sample_rank(&ranks, &mut random) - 1).unwrap()] += 1;
            }
            let weight = |at: usize| (at as f64 + 1.0).powf(-alpha);
            let sum: f64 = (0..50).map(weight).sum();
            let chi_square: f64 = found
                .iter()
                .enumerate()
                .map(|(at, count)| {
                    let expected = weight(at) / sum * f64::from(DRAWS);
                    (f64::from(*count) - expected).powi(2) / expected
                })
                .sum();
            // 49 degrees of freedom: 95.1 is the quantile of 0.9999.
            assert!(chi_square < 95.1, "alpha {alpha}: chi-square {chi_square}");
        }
    }

    #[test]
    fn equal_seeds_give_equal_streams() {
        let one = options(numbered(500));
        let other = Options { seed: 8, ..one.clone() };
        assert_eq!(plan_requests(&one), 1_000);
        assert_eq!(all(&one, 1_000), all(&one, 1_000));
        assert_ne!(all(&one, 1_000), all(&other, 1_000));
        assert_eq!(all(&one, 1_000).len(), 1_000);
    }

    #[test]
    fn lists_keep_their_order_and_sizes() {
        let list: Vec<ListedObject> = (0..40)
            .map(|at| ListedObject { path: format!("/{at}").parse().unwrap(), size: Some(at) })
            .collect();
        let workload =
            Workload::Zipf { objects: Objects::Listed(list), alpha: "1.2".parse().unwrap() };
        let one = options(workload);
        let favourite = |seed: u64| {
            let mut counts = std::collections::HashMap::new();
            for job in all(&Options { seed, ..one.clone() }, 2_000) {
                assert_eq!(job.path.as_str(), format!("/{}", job.size.unwrap()));
                *counts.entry(job.path.to_string()).or_insert(0) += 1;
            }
            counts.into_iter().max_by_key(|(_, count)| *count).unwrap().0
        };
        let favourites: std::collections::HashSet<String> = (0..8).map(favourite).collect();
        assert_eq!(Vec::from_iter(favourites), ["/0"]);
    }

    #[test]
    fn mixes_follow_their_shares() {
        let mix = RequestMix { once: 0.2, scan: 0.2, private: 0.1, missing: 0.1, flash_crowd: 0.4 };
        let one = Options { mix, ..options(numbered(500)) };
        let jobs = all(&one, 1_000);
        let count = |of: &dyn Fn(&Job) -> bool| jobs.iter().filter(|job| of(job)).count();
        let once = count(&|job| job.path.query().is_some());
        let distinct: std::collections::HashSet<u64> =
            jobs.iter().filter(|job| job.path.query().is_some()).map(|job| job.key).collect();
        assert!(distinct.len() == once && (150..250).contains(&once), "{once}");
        let sort = |sort| count(&|job| job.kind == sort);
        assert!(
            (70..130).contains(&sort(ObjectKind::Private))
                && (70..130).contains(&sort(ObjectKind::Missing))
        );
        let crowd =
            |from: usize| jobs[from..from + 200].iter().filter(|job| job.path == "/o/500").count();
        assert!(crowd(400) > 60 && crowd(0) < 5 && crowd(800) < 5, "{} {}", crowd(400), crowd(0));
    }

    fn trace(text: &str) -> (tempfile::NamedTempFile, Options) {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let options = options(Workload::Trace { file: file.path().into() });
        (file, options)
    }

    #[test]
    fn traces_keep_order_and_regions() {
        let (file, options) = trace("key,region,size\n/a,iad,1\n/b,FRA,2\n3,Iad,\n");
        assert_eq!(scan_trace(file.path(), &options).unwrap().requests, 3);
        let found: Vec<_> = all(&options, 3)
            .into_iter()
            .map(|job| (job.region, job.path.to_string(), job.size))
            .collect();
        let want = [(1, "/a", Some(1)), (0, "/b", Some(2)), (1, "/o/3", None)];
        assert_eq!(found, want.map(|(region, path, size)| (region, path.to_owned(), size)));
    }

    #[test]
    fn clients_of_a_trace_stay_in_their_region() {
        let rows: String = (0..100).map(|at| format!("{},{at}\n", at % 10)).collect();
        let (_file, options) = trace(&format!("client,key\n{rows}"));
        let jobs = all(&options, 100);
        for (at, job) in jobs.iter().enumerate() {
            assert_eq!(job.region, jobs[at % 10].region, "request {at}");
        }
        assert!(jobs.iter().any(|job| job.region == 0) && jobs.iter().any(|job| job.region == 1));
    }

    #[test]
    fn surveys_find_errors_before_the_run() {
        let rows = [
            ("key,region\n1,fra\n2,sfo\n", ":3: region \"sfo\" is not one of fra, iad"),
            ("key\n", ":1: the trace contains no request"),
            ("key\n1\n2\nx\n", ":4: key \"x\" must be a number or begin with '/'"),
        ];
        for (text, rule) in rows {
            let (file, options) = trace(text);
            let error = scan_trace(file.path(), &options).unwrap_err().to_string();
            assert!(error.ends_with(rule), "{text:?}: {error}");
        }
    }

    #[test]
    fn traces_without_times_cannot_set_the_pace() {
        let (file, options) = trace("t,key\n0,1\n,2\n");
        let options = Options { pacing: Pacing::Trace { speed: 1.0 }, ..options };
        let error = scan_trace(file.path(), &options).unwrap_err().to_string();
        assert!(error.contains(":3: there is no time (t)"), "{error}");
        let (file, _) = trace("time,key\n01/02/2024 10:00,1\n");
        let error = scan_trace(file.path(), &options).unwrap_err().to_string();
        assert!(error.contains(":2: \"01/02/2024 10:00\" is neither seconds"), "{error}");
    }

    #[test]
    fn limits_end_a_trace_early() {
        let (file, options) = trace("key\n1\n2\nx\n");
        let options = Options { requests: NonZeroU64::new(2), ..options };
        assert_eq!(scan_trace(file.path(), &options).unwrap().requests, 2);
        assert_eq!(all(&options, 2).len(), 2);
    }
}
