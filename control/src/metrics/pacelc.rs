//! The cost of consistency for this replica's clients: latency, staleness and errors by operation,
//! level and engine, separately for normal operation and partitions (PACELC: if there is a
//! Partition, Availability or Consistency; Else, Latency or Consistency).
//!
//! Measured on outgoing responses, using their `Meridian-Consistency` header. A request forwarded
//! to the leader counts once, at the replica that received it from the client.
//!
//! # Invariants
//! - Bounded: at most [`MAX_ROWS`] rows of fixed size. Client input never creates a row.
//! - Recent: older samples weigh less. A row halves its samples each time it has [`MAX_SAMPLES`].

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use meridian_config::control::consistency::Engine;
use meridian_control_wire::pacelc::{Condition, CostRow};
use parking_lot::{Mutex, MutexGuard};

/// Limit for combinations of operation, level, engine and condition; more would be a defect.
const MAX_ROWS: usize = 256;

/// A row's sample counts are halved when their total reaches this.
const MAX_SAMPLES: u64 = 16_384;

/// Upper limit of recorded times, in microseconds.
const MAX_MICROS: u64 = 600_000_000;

/// The key of a row.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CostKey {
    /// The operation: `purge`, `read config` and so on.
    pub(crate) operation: &'static str,
    /// The level without its parameter: `bounded` for `bounded=250ms`.
    pub(crate) level: &'static str,
    pub(crate) engine: &'static str,
    pub(crate) condition: Condition,
}

/// The measurements of one response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) latency: Duration,
    /// Upper bound for the age of changes that the response may have missed; `None` if unknown.
    pub(crate) staleness: Option<Duration>,
    /// The request failed because replicas were unavailable.
    pub(crate) failed: bool,
}

/// The names of all consistency levels.
const LEVELS: [&str; 8] =
    ["linearizable", "lease", "bounded", "local", "committed", "one", "quorum", "all"];

/// The level named by `text`, with or without a parameter.
pub(crate) fn parse_level(text: &str) -> Option<&'static str> {
    let name = text.split('=').next().unwrap_or(text);
    LEVELS.into_iter().find(|level| *level == name)
}

/// Parses `Meridian-Consistency`: the level and, if known, the staleness.
pub(crate) fn parse_header(header: &str) -> Option<(&'static str, Option<Duration>)> {
    let value = |name: &str| {
        let mut members = header.split(';').filter_map(|member| member.trim().split_once('='));
        members.find(|(key, _)| *key == name).map(|(_, value)| value)
    };
    let staleness = value("staleness").and_then(parse_staleness);
    Some((parse_level(value("level")?)?, staleness))
}

/// Parses a staleness such as `0s`, `12.5ms` or `3s`. `None` for `unknown`.
fn parse_staleness(text: &str) -> Option<Duration> {
    let (number, unit) = match text.strip_suffix("ms") {
        Some(number) => (number, 1e-3),
        None => (text.strip_suffix('s')?, 1.0),
    };
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * unit).ok()
}

/// The metric label of an engine.
pub(crate) const fn engine_label(engine: Engine) -> &'static str {
    match engine {
        Engine::Cp => "cp",
        Engine::Ap => "ap",
    }
}

/// The table of consistency costs.
#[derive(Debug, Default)]
pub(crate) struct Pacelc(Mutex<BTreeMap<CostKey, Row>>);

/// The statistics for one `CostKey`.
#[derive(Debug)]
struct Row {
    /// In microseconds.
    latency: Histogram<u32>,
    /// In microseconds, for responses with a known staleness.
    staleness: Histogram<u32>,
    failed: u64,
    /// Total requests since startup. Never halved.
    requests: u64,
}

impl Pacelc {
    fn rows(&self) -> MutexGuard<'_, BTreeMap<CostKey, Row>> {
        // Only counters: after a panic they are off by one at most.
        self.0.lock()
    }

    /// Records a response.
    pub(crate) fn record(&self, key: CostKey, sample: Sample) {
        let mut rows = self.rows();
        if rows.len() >= MAX_ROWS && !rows.contains_key(&key) {
            return;
        }
        rows.entry(key).or_insert_with(Row::new).record(sample);
    }

    /// The table, by operation.
    pub(crate) fn cost_rows(&self) -> Vec<CostRow> {
        self.rows().iter().map(|(key, row)| row.to_cost_row(key)).collect()
    }
}

impl Row {
    fn new() -> Self {
        let empty = || {
            // Two significant digits: an error below one percent, in about ten kilobytes.
            Histogram::new_with_bounds(1, MAX_MICROS, 2).expect("the limits are constants")
        };
        Self { latency: empty(), staleness: empty(), failed: 0, requests: 0 }
    }

    fn record(&mut self, sample: Sample) {
        if self.latency.len() >= MAX_SAMPLES {
            halve(&mut self.latency);
            halve(&mut self.staleness);
            self.failed /= 2;
        }
        self.requests = self.requests.saturating_add(1);
        self.failed += u64::from(sample.failed);
        self.latency.saturating_record(micros(sample.latency));
        if let Some(staleness) = sample.staleness {
            self.staleness.saturating_record(micros(staleness));
        }
    }

    fn to_cost_row(&self, key: &CostKey) -> CostRow {
        let at = |histogram: &Histogram<u32>, quantile: f64| {
            let micros = Duration::from_micros(histogram.value_at_quantile(quantile));
            (micros.as_secs_f64() * 100_000.0).round() / 100.0
        };
        let stale = |quantile| (!self.staleness.is_empty()).then(|| at(&self.staleness, quantile));
        CostRow {
            operation: key.operation.to_owned(),
            level: key.level.to_owned(),
            engine: key.engine.to_owned(),
            condition: key.condition,
            requests: self.requests,
            error_share: self.failed as f64 / self.latency.len().max(1) as f64,
            p50_ms: at(&self.latency, 0.5),
            p99_ms: at(&self.latency, 0.99),
            staleness_p50_ms: stale(0.5),
            staleness_p99_ms: stale(0.99),
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Halves all counts of `histogram`.
fn halve(histogram: &mut Histogram<u32>) {
    let halved: Vec<(u64, u32)> = histogram
        .iter_recorded()
        .map(|step| (step.value_iterated_to(), step.count_at_value() / 2))
        .collect();
    histogram.reset();
    for (value, count) in halved {
        histogram.saturating_record_n(value, count);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert, prop_assert_eq, proptest};

    use super::*;

    const CASE: CostKey = CostKey {
        operation: "purge",
        level: "committed",
        engine: "cp",
        condition: Condition::Healthy,
    };

    fn ms(n: u64) -> Duration {
        Duration::from_millis(n)
    }

    fn sample(took: u64) -> Sample {
        Sample { latency: ms(took), staleness: Some(Duration::ZERO), failed: false }
    }

    #[test]
    fn parses_level_and_staleness() {
        let rows = [
            (
                "level=linearizable; basis=read-index; term=5; position=9; wait=3.1ms; staleness=0s",
                Some(("linearizable", Some(ms(0)))),
            ),
            ("level=bounded=250ms; staleness=250.0ms", Some(("bounded", Some(ms(250))))),
            ("level=one; staleness=1.5s; origin=control-2", Some(("one", Some(ms(1_500))))),
            ("level=local; staleness=unknown", Some(("local", None))),
            ("level=committed", Some(("committed", None))),
            ("level=whatever a client wrote; staleness=0s", None),
            ("staleness=-1s", None),
            ("level=one; staleness=-1s", Some(("one", None))),
            ("", None),
        ];
        for (field, want) in rows {
            assert_eq!(parse_header(field), want, "{field}");
        }
    }

    #[test]
    fn each_case_has_its_own_row() {
        let table = Pacelc::default();
        for took in 1..=100 {
            table.record(CASE, sample(took));
        }
        let cut = CostKey { condition: Condition::Partitioned, ..CASE };
        table.record(cut.clone(), Sample { failed: true, staleness: None, ..sample(800) });
        table.record(cut, Sample { staleness: None, ..sample(1) });
        let lines = table.cost_rows();
        let reported = lines.iter().map(|line| (line.condition, line.requests, line.error_share));
        let want = [(Condition::Healthy, 100, 0.0), (Condition::Partitioned, 2, 0.5)];
        assert_eq!(reported.collect::<Vec<_>>(), want);
        let [healthy, cut] = lines.as_slice() else { panic!("{lines:?}") };
        assert!((49.0..52.0).contains(&healthy.p50_ms), "{healthy:?}");
        assert!((98.0..101.0).contains(&healthy.p99_ms), "{healthy:?}");
        assert_eq!(healthy.staleness_p99_ms.map(|ms| ms < 0.01), Some(true));
        assert_eq!(cut.staleness_p99_ms, None);
    }

    #[test]
    fn older_samples_weigh_less() {
        let table = Pacelc::default();
        for _ in 0..MAX_SAMPLES {
            table.record(CASE, Sample { failed: true, ..sample(500) });
        }
        for _ in 0..4 * MAX_SAMPLES {
            table.record(CASE, sample(1));
        }
        let line = table.cost_rows().remove(0);
        assert!(line.p50_ms < 2.0 && line.error_share < 0.1, "{line:?}");
        assert_eq!(line.requests, 5 * MAX_SAMPLES);
    }

    proptest! {
        #[test]
        fn shares_and_quantiles_stay_consistent(
            samples in proptest::collection::vec((0_u64..700_000, proptest::bool::ANY), 1..300),
        ) {
            let mut row = Row::new();
            for (took, failed) in &samples {
                row.record(Sample { latency: ms(*took), staleness: Some(ms(*took)), failed: *failed });
            }
            let line = row.to_cost_row(&CASE);
            prop_assert!((0.0..=1.0).contains(&line.error_share));
            prop_assert!(line.p50_ms <= line.p99_ms);
            prop_assert_eq!(Some(line.p99_ms), line.staleness_p99_ms);
        }
    }
}
