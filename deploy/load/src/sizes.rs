//! Sizes of numbered objects, drawn from a distribution.
//!
//! # Invariants
//! - An object's size depends only on its number and the distribution, not on the seed. So the
//!   origin's file and all later runs agree.

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use csv::Trim;
use meridian_config::text::decode_utf8;
use meridian_config::units::ByteSize;
use meridian_origin_trace::error::TraceError;
use meridian_origin_trace::reader::Reader;
use rand::rngs::ChaCha8Rng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, LogNormal, Uniform};
use serde::Deserialize;

use crate::hash::hash;

/// A distribution of sizes, written `13KiB`, `uniform:min=1KiB,max=1MiB`,
/// `lognormal:median=13KiB,p99=270KiB,max=64MiB` (`max` is optional: 64MiB), `quantiles:FILE` for a
/// CSV file with the columns `quantile` (from 0 to 1) and `size`, or `trace:FILE` for the sizes in
/// a trace.
#[derive(Debug, Clone, PartialEq)]
pub struct Sizes {
    law: Law,
}

#[derive(Debug, Clone, PartialEq)]
enum Law {
    Constant(ByteSize),
    Uniform {
        min: ByteSize,
        max: ByteSize,
        draw: Uniform<u64>,
    },
    LogNormal {
        median: ByteSize,
        p99: ByteSize,
        max: ByteSize,
        draw: LogNormal<f64>,
    },
    /// Quantiles and sizes in ascending order, interpolated logarithmically.
    Known {
        from: String,
        points: Arc<[(f64, f64)]>,
    },
}

/// Default limit of sizes: the largest body that edges store by default.
const DEFAULT_MAX: ByteSize = ByteSize::mib(64);

/// 99 % of a normal distribution are below the median plus this many standard deviations.
const P99_DEVIATIONS: f64 = 2.326_347_874_040_841;

impl Sizes {
    /// The size of object `number`, in bytes.
    pub fn of(&self, number: u64) -> u64 {
        match &self.law {
            Law::Constant(size) => size.get(),
            Law::Uniform { draw, .. } => draw.sample(&mut ChaCha8Rng::seed_from_u64(number)),
            Law::LogNormal { draw, max, .. } => {
                let drawn = draw.sample(&mut ChaCha8Rng::seed_from_u64(number)).round();
                whole_bytes(drawn).clamp(1, max.get())
            }
            Law::Known { points, .. } => {
                let share = ChaCha8Rng::seed_from_u64(number).random::<f64>();
                whole_bytes(between(points, share).round())
            }
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "saturates, and the caller clamps it")]
fn whole_bytes(size: f64) -> u64 {
    size as u64
}

impl FromStr for Sizes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let law = match text.split_once(':') {
            None => Law::Constant(text.parse().map_err(|rule| format!("{text:?} {rule}"))?),
            Some(("uniform", parameters)) => uniform(&mut Parameters::parse(parameters)?)?,
            Some(("lognormal", parameters)) => lognormal(&mut Parameters::parse(parameters)?)?,
            Some(("quantiles", file)) => known(text, quantiles(Path::new(file))?)?,
            Some(("trace", file)) => known(text, sizes_of(Path::new(file))?)?,
            Some((other, _)) => {
                let known = "uniform, lognormal, quantiles or trace";
                return Err(format!("{other:?} is not a distribution: {known}"));
            }
        };
        Ok(Self { law })
    }
}

fn uniform(parameters: &mut Parameters<'_>) -> Result<Law, String> {
    let (min, max) = (parameters.required("min")?, parameters.required("max")?);
    parameters.all_known()?;
    let draw = Uniform::new_inclusive(min.get(), max.get())
        .map_err(|error| format!("min={min},max={max}: min must not be above max ({error})"))?;
    Ok(Law::Uniform { min, max, draw })
}

fn lognormal(parameters: &mut Parameters<'_>) -> Result<Law, String> {
    let (median, p99) = (parameters.required("median")?, parameters.required("p99")?);
    let max = parameters.take("max")?.unwrap_or(DEFAULT_MAX);
    parameters.all_known()?;
    if median.get() == 0 || p99 < median {
        return Err(format!("median={median},p99={p99}: must be above 0B, p99 not below median"));
    }
    if max < median {
        return Err(format!("median={median},max={max}: max must not be below median"));
    }
    let (log_median, log_p99) = ((median.get() as f64).ln(), (p99.get() as f64).ln());
    let draw = LogNormal::new(log_median, (log_p99 - log_median) / P99_DEVIATIONS)
        .map_err(|error| format!("median={median},p99={p99}: {error}"))?;
    Ok(Law::LogNormal { median, p99, max, draw })
}

/// The size at a quantile.
fn between(points: &[(f64, f64)], share: f64) -> f64 {
    let above = points.partition_point(|(quantile, _)| *quantile < share);
    let at = |at: usize| points.get(at).copied();
    match (above.checked_sub(1).and_then(at), at(above)) {
        (Some((low, small)), Some((high, large))) => {
            let part = (share - low) / (high - low);
            let (small, large) = (small.max(1.0).ln(), large.max(1.0).ln());
            (small + (large - small) * part).exp()
        }
        (Some((_, end)), None) | (None, Some((_, end))) => end,
        (None, None) => 0.0,
    }
}

fn known(text: &str, points: Vec<(f64, f64)>) -> Result<Law, String> {
    let (quantiles, sizes) = (points.iter().map(|at| at.0), points.iter().map(|at| at.1));
    if points.is_empty() || !quantiles.is_sorted() || !sizes.is_sorted() {
        return Err(format!("{text:?}: quantiles and sizes are required, and both must increase"));
    }
    if let Some((other, _)) = points.iter().find(|(at, _)| !(0.0..=1.0).contains(at)) {
        return Err(format!("{text:?}: {other} is not a quantile: they go from 0 to 1"));
    }
    Ok(Law::Known { from: text.to_owned(), points: points.into() })
}

/// Reads `quantile,size` rows; sizes may have units.
fn quantiles(file: &Path) -> Result<Vec<(f64, f64)>, String> {
    #[derive(Deserialize)]
    struct Row {
        quantile: f64,
        size: ByteSize,
    }

    let failed = |error: csv::Error| format!("{}: {error}", file.display());
    let text = File::open(file).and_then(decode_utf8).map_err(|error| failed(error.into()))?;
    let mut rows = csv::ReaderBuilder::new().trim(Trim::All).from_reader(text);
    let point = |row: csv::Result<Row>| row.map(|row| (row.quantile, row.size.get() as f64));
    rows.deserialize().map(point).collect::<Result<_, _>>().map_err(failed)
}

/// Limit of quantiles taken from a trace.
const MAX_POINTS: usize = 1_000;

/// The distribution of sizes in a trace, each object counted once.
fn sizes_of(file: &Path) -> Result<Vec<(f64, f64)>, String> {
    let failed = |error: TraceError| error.to_string();
    let mut reader = Reader::open(file).map_err(failed)?;
    let mut objects: HashMap<u64, u64> = HashMap::new();
    while let Some(row) = reader.next_row().map_err(failed)? {
        if let Some(size) = row.size.or(row.sent) {
            let known = objects.entry(hash(row.path.as_str())).or_default();
            *known = size.max(*known);
        }
    }
    let mut sizes: Vec<u64> = objects.into_values().collect();
    sizes.sort_unstable();
    let last = sizes.len().saturating_sub(1);
    let steps = last.clamp(1, MAX_POINTS);
    let at =
        |step: usize| Some((step as f64 / steps as f64, *sizes.get(last * step / steps)? as f64));
    Ok((0..=steps).filter_map(at).collect())
}

/// Parameters `name=size,name=size`, each used once.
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
        let at = self.0.iter().position(|(known, _)| *known == name);
        Ok(at.map(|at| self.0.remove(at).1))
    }

    fn required(&mut self, name: &str) -> Result<ByteSize, String> {
        self.take(name)?.ok_or_else(|| format!("{name}=SIZE is missing"))
    }

    fn all_known(&self) -> Result<(), String> {
        match self.0.first() {
            None => Ok(()),
            Some((name, _)) => Err(format!("{name:?} is not a parameter of this distribution")),
        }
    }
}

impl fmt::Display for Sizes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.law {
            Law::Constant(size) => size.fmt(f),
            Law::Uniform { min, max, .. } => write!(f, "uniform:min={min},max={max}"),
            Law::LogNormal { median, p99, max, .. } => {
                write!(f, "lognormal:median={median},p99={p99},max={max}")
            }
            Law::Known { from, .. } => f.write_str(from),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Sizes;

    #[test]
    fn distributions_round_trip() {
        for text in
            ["13KiB", "uniform:min=1KiB,max=1MiB", "lognormal:median=13KiB,p99=270KiB,max=64MiB"]
        {
            assert_eq!(text.parse::<Sizes>().unwrap().to_string(), text);
        }
        let defaulted: Sizes = "lognormal:median=13KiB,p99=270KiB".parse().unwrap();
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
            let error = text.parse::<Sizes>().unwrap_err();
            assert!(error.contains(rule), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_follow_their_distribution() {
        let sizes: Sizes = "lognormal:median=13KiB,p99=270KiB".parse().unwrap();
        let mut drawn: Vec<u64> = (1..=20_000).map(|number| sizes.of(number)).collect();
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
        let quantiles = written("q.csv", "quantile,size\n0,1KiB\n0.5,1KiB\n1,4KiB\n");
        let trace = written("t.csv", "key,size\n1,10\n1,10\n2,1000\n");
        let rows = [
            (format!("quantiles:{quantiles}"), 1_024, 4_096),
            (format!("trace:{trace}"), 10, 1_000),
        ];
        for (text, min, max) in rows {
            let sizes: Sizes = text.parse().unwrap();
            assert_eq!(sizes.to_string(), text);
            let drawn: Vec<u64> = (0..1_000).map(|number| sizes.of(number)).collect();
            assert!(drawn.iter().all(|size| (min..=max).contains(size)), "{text}");
            let large = drawn.iter().filter(|size| **size > (min * max).isqrt()).count();
            let want = if min == 10 { 500 } else { 250 };
            assert!(large.abs_diff(want) < 60, "{text}: {large}");
        }
        let falling = written("f.csv", "quantile,size\n0,2\n1,1\n");
        assert!(format!("quantiles:{falling}").parse::<Sizes>().unwrap_err().contains("increase"));
        let percent = written("p.csv", "quantile,size\n0,1\n50,2\n100,3\n");
        assert!(format!("quantiles:{percent}").parse::<Sizes>().unwrap_err().contains("50 is no"));
        assert!("trace:/none".parse::<Sizes>().is_err());
    }

    #[test]
    fn an_object_keeps_its_size() {
        let sizes: Sizes = "uniform:min=10B,max=20B".parse().unwrap();
        let first: Vec<u64> = (0..100).map(|number| sizes.of(number)).collect();
        let again: Vec<u64> = (0..100).map(|number| sizes.of(number)).collect();
        assert_eq!(first, again);
        assert!(first.iter().all(|size| (10..=20).contains(size)));
        assert!((10..=20).all(|size| first.contains(&size)), "{first:?}");
    }
}
