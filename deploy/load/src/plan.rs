//! `meridian load plan`: simulates how a trace would hit in stores of other sizes, with other
//! TTLs and policies, in one or two tiers. Sends nothing.
//!
//! A trace of up to [`KEPT`] requests is simulated completely; longer ones are sampled by object,
//! as described in [`crate::requests`].

use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::edge::Cache;
use meridian_config::units::{ByteSize, Region};
use meridian_origin_trace::error::TraceError;
use meridian_origin_trace::reader::{LeftOut, Reader};

use crate::curves::{Keeper, Store};
use crate::error::LoadError;
use crate::hash::hash;
use crate::options::{RegionTarget, Stores};
use crate::place::Spread;
use crate::plan::caching::{DATED, SiteRules, TraceClock, TtlSources};
use crate::plan::forecast::Forecaster;
use crate::plan::outlook::{Plan, RegionOutlook, Unit};
use crate::plan::work::Work;
use crate::policies::Policy;
use crate::requests::{Gathering, Requests};
use crate::spread::Shares;

pub mod caching;
mod forecast;
pub mod outlook;
pub mod page;
pub mod text;
pub(crate) mod work;

/// Parameters of a plan.
#[derive(Debug, Clone)]
pub struct Options {
    /// The trace, or the parts of a log; `-` is standard input.
    pub traces: Vec<PathBuf>,
    /// The policies. Empty: all.
    pub policies: Vec<Policy>,
    /// Memory sizes of each store. The forecast is for the first. Empty: from 0.5 % of all objects
    /// to all of them, and a forecast for the default of an edge.
    pub memory: Vec<Memory>,
    /// The requested hit ratio for which the memory is computed, from 0 to 1.
    pub goal: f64,
    /// Shares of the regions, each with its own store, unless the trace has them. Empty: one store
    /// for all.
    pub shares: Shares,
    /// Memory of a shield behind all stores.
    pub shield: Option<Memory>,
    /// Sizes of a disk behind each store. Empty: no such table.
    pub disk: Vec<Memory>,
    /// Size of objects without one in the trace.
    pub size: Option<u64>,
    /// Memory that each object needs in addition to its body.
    pub overhead: u64,
    /// Traces with more requests than this are sampled.
    pub kept: usize,
    /// The TTL that the origin sends for objects without one in the trace.
    pub ttl: Option<Duration>,
    /// Decides cache keys, TTLs and what is cacheable.
    pub site: Option<Arc<dyn SiteRules>>,
}

/// Limit of requests without sampling: a few seconds on a laptop.
pub const KEPT: usize = 2_000_000;

/// Memory of a store: `64MiB`, `10%` of the size of all objects, or a number of objects if sizes
/// are unknown.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Memory {
    /// Bytes or objects.
    Amount(u64),
    /// A share of all objects, from 0 to 1.
    Share(f64),
}

impl FromStr for Memory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(percent) = text.strip_suffix('%') else {
            let size: ByteSize = text.parse().map_err(|rule| format!("{text:?} {rule}, or 10%"))?;
            return Ok(Self::Amount(size.get()));
        };
        match percent.trim().parse::<f64>() {
            Ok(percent) if percent > 0.0 && percent <= 100.0 => Ok(Self::Share(percent / 100.0)),
            _ => Err(format!("{text:?} is not a share above 0% and up to 100%")),
        }
    }
}

impl Memory {
    #[expect(clippy::cast_possible_truncation, reason = "a share of a size is no larger")]
    pub(crate) fn of(self, all: u64) -> u64 {
        match self {
            Self::Amount(amount) => amount,
            Self::Share(share) => (all as f64 * share).round() as u64,
        }
    }
}

/// Sizes with commas between them.
#[derive(Debug, Clone, PartialEq)]
pub struct MemoryList {
    /// The sizes.
    pub sizes: Vec<Memory>,
    /// The error to report if the sizes are bytes: a comma may then be part of a number.
    pub ambiguity: Option<String>,
}

impl FromStr for MemoryList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts: Vec<&str> = text.split(',').map(str::trim).collect();
        let count_digits = |part: &str| part.bytes().take_while(u8::is_ascii_digit).count();
        let mut ambiguity = None;
        for (before, after) in parts.iter().zip(parts.iter().skip(1)) {
            let digits = count_digits(after);
            if !(1..=3).contains(&before.len()) || count_digits(before) < before.len() {
                continue;
            }
            let cause = format!(
                "\"{before},{after}\" may be one size or two: commas separate sizes, so write \
                 numbers as 1500 or 1.5GiB, or repeat the option for each size"
            );
            let has_unit = after.ends_with(char::is_alphabetic);
            let is_thousands = digits == 3 && (before.len() == 1 || after.starts_with('0'));
            if digits > 0 && has_unit || is_thousands {
                return Err(cause);
            }
            ambiguity = ambiguity.or(Some(cause).filter(|_| digits == 3 || after.ends_with('%')));
        }
        Ok(Self { sizes: parts.into_iter().map(str::parse).collect::<Result<_, _>>()?, ambiguity })
    }
}

/// Default memory sizes, as shares of all objects.
pub(crate) const USUAL: [f64; 8] = [0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0];

/// Reads the trace and runs all simulations, on all processors. Blocks.
pub fn plan(options: &Options) -> Result<Plan, LoadError> {
    let mut ttls = TtlSources::new(options.ttl, options.site.as_deref());
    let mut clock = TraceClock::default();
    let (requests, names, left_out) = read(options, &mut ttls, &mut clock)?;
    let stores: Vec<Store<'_>> =
        requests.stores.iter().map(|asked| Store::new(&requests, asked)).collect();
    let everything = requests.upscaled(requests.weights.iter().sum());
    let usual = USUAL.map(Memory::Share);
    let memory = if options.memory.is_empty() { &usual[..] } else { &options.memory };
    let memory = sizes(memory, everything);
    let policies = if options.policies.is_empty() { &Policy::ALL[..] } else { &options.policies };
    let keepers: Vec<Keeper> =
        policies.iter().copied().map(Keeper::Policy).chain([Keeper::Bound]).collect();

    let work = Work { requests: &requests, stores: &stores, keepers: &keepers, memory: &memory };
    let hits = work.hits();
    let all: Vec<usize> = (0..stores.len()).collect();
    let several = names.iter().enumerate().filter(|_| names.len() > 1);
    let region = |(at, region): (usize, &String)| RegionOutlook {
        region: region.clone(),
        outlook: work.outlook(&hits, &[at]),
    };
    let is_of_edge = policies.contains(&Stores::EDGE_POLICY);
    let default = if requests.is_sized { Cache::default().capacity.get() } else { everything };
    let forecaster = Forecaster {
        work: &work,
        policy: policies.first().copied().filter(|_| !is_of_edge).unwrap_or(Stores::EDGE_POLICY),
        memory: options.memory.first().map_or(default, |memory| memory.of(everything)),
        has_ttls: ttls.has_any(),
        has_times: clock.has_times(),
    };
    let mut assumptions = ttls.list_assumptions(clock.has_times());
    assumptions.push(describe_memory(options, requests.is_sized));
    Ok(Plan {
        version: 1,
        trace: named(&options.traces),
        unit: if requests.is_sized { Unit::Bytes } else { Unit::Objects },
        sampled: (requests.halvings > 0).then(|| 1.0 / requests.scale()),
        notes: notes(&requests, &left_out).into_iter().chain(clock.describe_gaps()).collect(),
        goal: work.goal(&hits, options.goal, everything),
        total: work.outlook(&hits, &all),
        regions: several.map(region).collect(),
        shield: options.shield.map(|memory| work.shield(policies, memory.of(everything))),
        disk: work.disks(&sizes(&options.disk, everything)),
        forecast: forecaster.build_forecast(everything),
        assumptions,
    })
}

/// The assumption about what objects take of the memory.
fn describe_memory(options: &Options, is_sized: bool) -> String {
    match options.overhead {
        _ if !is_sized => "memory is a number of objects (set their size with --size)".to_owned(),
        0 => format!(
            "only bodies take memory (an edge needs about {}B more for each: --overhead)",
            Stores::EDGE_OVERHEAD
        ),
        overhead => format!("each object takes {overhead}B in addition to its body"),
    }
}

/// Each size once, in ascending order.
fn sizes(sizes: &[Memory], everything: u64) -> Vec<u64> {
    let mut sizes: Vec<u64> = sizes.iter().map(|size| size.of(everything)).collect();
    sizes.sort_unstable();
    sizes.dedup();
    sizes
}

fn notes(requests: &Requests, left_out: &LeftOut) -> Vec<String> {
    let mut notes = Vec::new();
    if requests.halvings > 0 {
        notes.push(format!(
            "only one of {} objects was simulated: expect errors of one point in the ratios, and \
             of two or three for the smallest caches",
            requests.scale()
        ));
    }
    notes.extend(left_out.notes());
    notes
}

/// The first file, and how many more there are.
fn named(traces: &[PathBuf]) -> String {
    let first = traces.first().map(|file| file.display().to_string()).unwrap_or_default();
    match traces.len() {
        0 | 1 => first,
        all => format!("{first} and {} more", all - 1),
    }
}

/// The requests, names of the regions, and the lines that are no request.
fn read(
    options: &Options,
    ttls: &mut TtlSources<'_>,
    clock: &mut TraceClock,
) -> Result<(Requests, Vec<String>, LeftOut), LoadError> {
    let mut gathering = Gathering::new(options.kept);
    let mut places = Places::new(&options.shares)?;
    let (mut number, mut left_out) = (0_u64, LeftOut::default());
    let mut empty = LoadError::options("there is no trace to read");
    for file in in_order(&options.traces)? {
        let mut reader = Reader::open(file)?;
        clock.start_file();
        while let Some(row) = reader.next_row()? {
            number += 1;
            let store = places.store(row.region.as_deref(), row.client.as_deref(), number);
            let (key, reuse) = ttls.classify_row(&row);
            let time = clock.read_time(&row, |cause| reader.broken(cause).to_string());
            let store = store.map_err(|rule| reader.broken(rule))?;
            let (size, time) = (row.size.or(row.sent), time.unwrap_or(f64::NEG_INFINITY));
            gathering.add_timed(store, key, size, time, reuse);
        }
        left_out.add(reader.left_out());
        empty = reader.without_requests().into();
    }
    if number == 0 {
        return Err(empty);
    }
    if options.ttl.is_some() {
        clock.require_times()?;
    }
    if clock.has_times() {
        gathering.sort_by_time();
    } else {
        gathering.clear_times();
    }
    Ok((gathering.finish(options.size, options.overhead), places.names, left_out))
}

/// The parts of a log by their first request: the names of rotated logs are in another order. Parts
/// without dates stay as they are.
fn in_order(files: &[PathBuf]) -> Result<Vec<&PathBuf>, TraceError> {
    let given = files.iter().collect();
    // Pipes can be read only once.
    if files.len() < 2 || files.iter().any(|file| !file.is_file()) {
        return Ok(given);
    }
    let mut dated = Vec::new();
    for file in files {
        match Reader::open(file)?.next_row()?.map(|row| row.at.ok().filter(|at| *at > DATED)) {
            Some(Some(at)) => dated.push((at, file)),
            Some(None) => return Ok(given),
            None => dated.push((0.0, file)), // without requests
        }
    }
    dated.sort_by(|(one, _), (other, _)| one.total_cmp(other));
    Ok(dated.into_iter().map(|(_, file)| file).collect())
}

/// Assigns requests to stores.
struct Places {
    names: Vec<String>,
    spread: Option<Spread>,
}

/// With more regions than this, the column must hold something else.
const MAX_REGIONS: usize = 1_000;

impl Places {
    fn new(shares: &Shares) -> Result<Self, LoadError> {
        let target = |name: &Region| RegionTarget { name: name.clone(), edges: Vec::new() };
        let regions: Vec<RegionTarget> = shares.iter().map(|(name, _)| target(name)).collect();
        let names = regions.iter().map(|region| region.name.to_string()).collect();
        let spread = (!regions.is_empty()).then(|| Spread::new(&regions, shares)).transpose()?;
        Ok(Self { names, spread })
    }

    fn store(
        &mut self,
        region: Option<&str>,
        client: Option<&str>,
        number: u64,
    ) -> Result<u16, String> {
        let at = match (region, client, &self.spread) {
            (Some(region), ..) => self.named(region),
            (None, Some(client), Some(spread)) => spread.of_client(client),
            (None, None, Some(spread)) => spread.at(hash(&number) as f64 / u64::MAX as f64),
            (None, _, None) => self.named("all"),
        };
        let at = u16::try_from(at).ok().filter(|at| usize::from(*at) < MAX_REGIONS);
        at.ok_or_else(|| format!("there are more than {MAX_REGIONS} regions"))
    }

    fn named(&mut self, name: &str) -> usize {
        self.names.iter().position(|known| known == name).unwrap_or_else(|| {
            self.names.push(name.to_owned());
            self.names.len() - 1
        })
    }
}

#[cfg(test)]
mod tests;
