//! Sizes of numbered objects, drawn from a distribution.
//!
//! # Invariants
//! - An object's size depends only on its number and the distribution, not on the seed. So the
//!   origin's file and all later runs agree.

use std::collections::HashMap;
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use meridian_config::rows::{Row, parse_table};
use meridian_config::text::read_text_file;
use meridian_config::units::ByteSize;
use meridian_control_node::memory::find_process_limit;
use meridian_origin_trace::budget::ObjectBudget;
use meridian_origin_trace::error::TraceError;
use meridian_origin_trace::part::ObjectSize;
use meridian_origin_trace::reader::Reader;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, LogNormal, Uniform};

use crate::hash::hash;

/// A distribution of sizes, written `13KiB`, `uniform:min=1KiB,max=1MiB`,
/// `lognormal:median=13KiB,p99=270KiB,max=64MiB` (`max` is optional: 64MiB), `quantiles:FILE` for a
/// CSV file with the columns `quantile` (from 0 to 1) and `size`, or `trace:FILE` for the sizes in
/// a trace.
#[derive(Debug, Clone, PartialEq)]
pub struct SizeDistribution {
    kind: SizeModel,
}

#[derive(Debug, Clone, PartialEq)]
enum SizeModel {
    Constant(ByteSize),
    Uniform {
        min: ByteSize,
        max: ByteSize,
        sampler: Uniform<u64>,
    },
    LogNormal {
        median: ByteSize,
        p99: ByteSize,
        max: ByteSize,
        sampler: LogNormal<f64>,
    },
    /// Quantiles and sizes in ascending order, interpolated logarithmically.
    Empirical {
        source: String,
        points: Arc<[(f64, f64)]>,
    },
}

/// Default max size: the largest body that edges cache by default.
const DEFAULT_MAX: ByteSize = ByteSize::mib(64);

/// 99 % of a normal distribution are below the median plus this many standard deviations.
const P99_DEVIATIONS: f64 = 2.326_347_874_040_841;

impl SizeDistribution {
    /// The size of object `number`, in bytes.
    pub fn size_for(&self, number: u64) -> u64 {
        match &self.kind {
            SizeModel::Constant(size) => size.get(),
            SizeModel::Uniform { sampler, .. } => {
                sampler.sample(&mut ChaCha8Rng::seed_from_u64(number))
            }
            SizeModel::LogNormal { sampler, max, .. } => {
                let drawn = sampler.sample(&mut ChaCha8Rng::seed_from_u64(number)).round();
                to_bytes(drawn).clamp(1, max.get())
            }
            SizeModel::Empirical { points, .. } => {
                let share = ChaCha8Rng::seed_from_u64(number).random::<f64>();
                to_bytes(interpolate(points, share).round())
            }
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "saturates, and the caller clamps it")]
fn to_bytes(size: f64) -> u64 {
    size as u64
}

impl FromStr for SizeDistribution {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let kind = match text.split_once(':') {
            None => SizeModel::Constant(text.parse().map_err(|rule| format!("{text:?} {rule}"))?),
            Some(("uniform", parameters)) => parse_uniform(&mut Parameters::parse(parameters)?)?,
            Some(("lognormal", parameters)) => {
                parse_lognormal(&mut Parameters::parse(parameters)?)?
            }
            Some(("quantiles", file)) => build_empirical(text, read_quantiles(Path::new(file))?)?,
            Some(("trace", file)) => build_empirical(text, read_trace_sizes(Path::new(file))?)?,
            Some((other, _)) => {
                let known = "uniform, lognormal, quantiles or trace";
                return Err(format!("{other:?} is not a distribution: {known}"));
            }
        };
        Ok(Self { kind })
    }
}

fn parse_uniform(parameters: &mut Parameters<'_>) -> Result<SizeModel, String> {
    let min = parameters.required("min")?;
    let max = parameters.required("max")?;
    parameters.reject_unknown()?;
    let sampler = Uniform::new_inclusive(min.get(), max.get())
        .map_err(|error| format!("min={min},max={max}: min must not be above max ({error})"))?;
    Ok(SizeModel::Uniform { min, max, sampler })
}

fn parse_lognormal(parameters: &mut Parameters<'_>) -> Result<SizeModel, String> {
    let median = parameters.required("median")?;
    let p99 = parameters.required("p99")?;
    let max = parameters.take("max")?.unwrap_or(DEFAULT_MAX);
    parameters.reject_unknown()?;
    if median.get() == 0 || p99 < median {
        return Err(format!("median={median},p99={p99}: must be above 0B, p99 not below median"));
    }
    if max < median {
        return Err(format!("median={median},max={max}: max must not be below median"));
    }
    let log_median = (median.get() as f64).ln();
    let log_p99 = (p99.get() as f64).ln();
    let sampler = LogNormal::new(log_median, (log_p99 - log_median) / P99_DEVIATIONS)
        .map_err(|error| format!("median={median},p99={p99}: {error}"))?;
    Ok(SizeModel::LogNormal { median, p99, max, sampler })
}

/// The size at a quantile.
fn interpolate(points: &[(f64, f64)], share: f64) -> f64 {
    let above = points.partition_point(|(quantile, _)| *quantile < share);
    let point = |point: usize| points.get(point).copied();
    match (above.checked_sub(1).and_then(point), point(above)) {
        (Some((low, small)), Some((high, large))) => {
            let part = (share - low) / (high - low);
            let small = small.max(1.0).ln();
            let large = large.max(1.0).ln();
            (small + (large - small) * part).exp()
        }
        (Some((_, end)), None) | (None, Some((_, end))) => end,
        (None, None) => 0.0,
    }
}

fn build_empirical(text: &str, points: Vec<(f64, f64)>) -> Result<SizeModel, String> {
    let quantiles = points.iter().map(|point| point.0);
    let sizes = points.iter().map(|point| point.1);
    if points.is_empty() || !quantiles.is_sorted() || !sizes.is_sorted() {
        return Err(format!("{text:?}: quantiles and sizes are required, and both must increase"));
    }
    if let Some((other, _)) = points.iter().find(|(point, _)| !(0.0..=1.0).contains(point)) {
        return Err(format!("{text:?}: {other} is not a quantile: they go from 0 to 1"));
    }
    Ok(SizeModel::Empirical { source: text.to_owned(), points: points.into() })
}

/// Max size of a file of quantiles.
const MAX_FILE_SIZE: u64 = 64 << 20;

/// Reads `quantile,size` rows; sizes may have units.
fn read_quantiles(file: &Path) -> Result<Vec<(f64, f64)>, String> {
    let text = read_text_file(file, MAX_FILE_SIZE).map_err(|error| error.to_string());
    let points = text.and_then(|text| parse_quantiles(&text));
    points.map_err(|rule| format!("{}: {rule}", file.display()))
}

fn parse_quantiles(text: &str) -> Result<Vec<(f64, f64)>, String> {
    let find_columns = |row: &Row| row.find_column(&["quantile"]).zip(row.find_column(&["size"]));
    let missing = "needs a heading with the columns quantile and size";
    let mut rows = parse_table(text);
    rows.take_head(|row| find_columns(row).is_some())?;
    let heading = rows.next().ok_or(missing)??;
    let (quantile, size) = find_columns(&heading).ok_or(missing)?;
    let parse_point = |row: Row| {
        let invalid = |rule: &str| format!("line {}: {rule}", row.line);
        if row.width() > heading.width() {
            return Err(invalid("has more columns than the heading"));
        }
        let quantile = row.cell(quantile).replace(',', ".").parse::<f64>().ok();
        let quantile =
            quantile.ok_or_else(|| invalid("the quantile is not a number, such as 0.5"))?;
        let size = row.cell(size).parse::<ByteSize>();
        Ok((quantile, size.map_err(|rule| invalid(&format!("the size {rule}")))?.get() as f64))
    };
    rows.map(|row| parse_point(row?)).collect()
}

/// Max quantiles taken from a trace.
const MAX_POINTS: usize = 1_000;

/// The distribution of sizes in a trace, each object counted once.
fn read_trace_sizes(file: &Path) -> Result<Vec<(f64, f64)>, String> {
    let to_error = |error: TraceError| error.to_string();
    let mut reader = Reader::open(file).map_err(to_error)?;
    let mut objects: HashMap<u64, ObjectSize> = HashMap::new();
    let mut budget = ObjectBudget::new(find_process_limit());
    while let Some(row) = reader.next_row().map_err(to_error)? {
        let key = hash(&*row.format_url());
        if !objects.contains_key(&key) {
            budget.add_object(0).map_err(|rule| to_error(reader.row_error(rule)))?;
        }
        objects.entry(key).or_default().merge(row.measure_object());
    }
    let mut sizes: Vec<u64> = objects.into_values().filter_map(ObjectSize::estimate).collect();
    sizes.sort_unstable();
    let last = sizes.len().saturating_sub(1);
    let steps = last.clamp(1, MAX_POINTS);
    let point =
        |step: usize| Some((step as f64 / steps as f64, *sizes.get(last * step / steps)? as f64));
    Ok((0..=steps).filter_map(point).collect())
}

/// Parameters in the form `name=size,name=size`. A name may appear only once.
struct Parameters<'a>(Vec<(&'a str, ByteSize)>);

impl<'a> Parameters<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        let mut found = Vec::new();
        for part in text.split(',') {
            let Some((name, value)) = part.split_once('=') else {
                return Err(format!("{part:?} must be name=size"));
            };
            let value: ByteSize = value.parse().map_err(|rule| format!("{part:?} {rule}"))?;
            if found.iter().any(|(known, _)| *known == name) {
                return Err(format!("{name:?} is given twice"));
            }
            found.push((name, value));
        }
        Ok(Self(found))
    }

    fn take(&mut self, name: &str) -> Result<Option<ByteSize>, String> {
        let index = self.0.iter().position(|(known, _)| *known == name);
        Ok(index.map(|index| self.0.remove(index).1))
    }

    fn required(&mut self, name: &str) -> Result<ByteSize, String> {
        self.take(name)?.ok_or_else(|| format!("{name}=SIZE is missing"))
    }

    fn reject_unknown(&self) -> Result<(), String> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => Err(format!("{name:?} is not a parameter of this distribution")),
        }
    }
}

impl fmt::Display for SizeDistribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.kind {
            SizeModel::Constant(size) => size.fmt(f),
            SizeModel::Uniform { min, max, .. } => write!(f, "uniform:min={min},max={max}"),
            SizeModel::LogNormal { median, p99, max, .. } => {
                write!(f, "lognormal:median={median},p99={p99},max={max}")
            }
            SizeModel::Empirical { source, .. } => f.write_str(source),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::SizeDistribution;

    #[test]
    fn distributions_round_trip() {
        for text in
            ["13KiB", "uniform:min=1KiB,max=1MiB", "lognormal:median=13KiB,p99=270KiB,max=64MiB"]
        {
            assert_eq!(text.parse::<SizeDistribution>().unwrap().to_string(), text);
        }
        let defaulted: SizeDistribution = "lognormal:median=13KiB,p99=270KiB".parse().unwrap();
        assert_eq!(defaulted.to_string(), "lognormal:median=13KiB,p99=270KiB,max=64MiB");
    }

    #[test]
    fn rejects_invalid_distributions() {
        let rows = [
            ("13Kib?", "is not a size"),
            ("pareto:min=1KiB", "is not a distribution"),
            ("uniform:min=1KiB", "max=SIZE is missing"),
            ("uniform:min=2KiB,max=1KiB", "must not be above max"),
            ("uniform:min=1KiB,max=2KiB,p99=3KiB", "is not a parameter"),
            ("uniform:min=1KiB,min=2KiB", "given twice"),
            ("lognormal:median=1KiB", "p99=SIZE is missing"),
            ("lognormal:median=2KiB,p99=1KiB", "p99 not below median"),
            ("lognormal:median=0B,p99=1KiB", "must be above 0B"),
            ("lognormal:median=2KiB,p99=4KiB,max=1KiB", "max must not be below"),
            ("lognormal:", "must be name=size"),
        ];
        for (text, rule) in rows {
            let error = text.parse::<SizeDistribution>().unwrap_err();
            assert!(error.contains(rule), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_follow_their_distribution() {
        let sizes: SizeDistribution = "lognormal:median=13KiB,p99=270KiB".parse().unwrap();
        let mut drawn: Vec<u64> = (1..=20_000).map(|number| sizes.size_for(number)).collect();
        drawn.sort_unstable();
        let (median, p99) = (drawn[10_000] as f64, drawn[19_800] as f64);
        assert!((median / 13_312.0 - 1.0).abs() < 0.05, "median {median}");
        assert!((p99 / 276_480.0 - 1.0).abs() < 0.15, "p99 {p99}");
        assert!(drawn.iter().all(|size| (1..=64 << 20).contains(size)));
    }

    #[test]
    fn reads_sizes_from_files() {
        let folder = tempfile::tempdir().unwrap();
        let written = |name: &str, text: &str| {
            let file = folder.path().join(name);
            std::fs::write(&file, text).unwrap();
            file.display().to_string()
        };
        let quantiles = written("q.csv", "Sizes\nSize;Quantile\n1KiB;0\n1KiB;0,5\n4KiB;1\n");
        let trace = written("t.csv", "key,size\n1,10\n1,10\n2,1000\n");
        let rows = [
            (format!("quantiles:{quantiles}"), 1_024, 4_096),
            (format!("trace:{trace}"), 10, 1_000),
        ];
        for (text, min, max) in rows {
            let sizes: SizeDistribution = text.parse().unwrap();
            assert_eq!(sizes.to_string(), text);
            let drawn: Vec<u64> = (0..1_000).map(|number| sizes.size_for(number)).collect();
            assert!(drawn.iter().all(|size| (min..=max).contains(size)), "{text}");
            let large = drawn.iter().filter(|size| **size > (min * max).isqrt()).count();
            let want = if min == 10 { 500 } else { 250 };
            assert!(large.abs_diff(want) < 60, "{text}: {large}");
        }
        let falling = written("f.csv", "quantile,size\n0,2\n1,1\n");
        assert!(
            format!("quantiles:{falling}")
                .parse::<SizeDistribution>()
                .unwrap_err()
                .contains("increase")
        );
        let percent = written("p.csv", "quantile,size\n0,1\n50,2\n100,3\n");
        assert!(
            format!("quantiles:{percent}")
                .parse::<SizeDistribution>()
                .unwrap_err()
                .contains("50 is no")
        );
        assert!("trace:/none".parse::<SizeDistribution>().is_err());
    }

    #[test]
    fn an_object_keeps_its_size() {
        let sizes: SizeDistribution = "uniform:min=10B,max=20B".parse().unwrap();
        let first: Vec<u64> = (0..100).map(|number| sizes.size_for(number)).collect();
        let again: Vec<u64> = (0..100).map(|number| sizes.size_for(number)).collect();
        assert_eq!(first, again);
        assert!(first.iter().all(|size| (10..=20).contains(size)));
        assert!((10..=20).all(|size| first.contains(&size)), "{first:?}");
    }
}
