//! The origin fails under load: cached responses are still served, the rest fails fast, and the
//! recovery does not overload the origin.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::commands::demo::cluster::{ClusterOptions, ClusterRef, DemoCluster};
use crate::commands::demo::load::{CACHED_PATHS, Load, Paths, Phase, UNIQUE_SHARE};
use crate::commands::demo::report::{Bound, Report, Sample};
use crate::commands::demo::wait::TIMEOUT;
use crate::error::CommandError;

/// The origin settings. Timeouts are shorter than the defaults, so that the demo takes about a
/// minute, but longer than the delays on a busy machine.
const SETTINGS: &str = "\
connect_timeout = \"4s\"
first_byte_timeout = \"4s\"
[breaker]
probes = 2
cool_down_max = \"2s\"
ramp_up = \"3s\"
";

/// The TTL of the origin's files.
const TTL: Duration = Duration::from_secs(60);

/// Max concurrent probes of a half-open breaker.
const MAX_PROBES: u64 = 3;

pub(crate) async fn run(
    running: Option<&DemoCluster>,
    report: &mut Report,
) -> Result<(), CommandError> {
    let no_stale =
        || json!({ "stale_if_error": "0s", "stale_if_disconnected": "0s", "stale_max": "0s" });
    let options = ClusterOptions {
        settings: SETTINGS.to_owned(),
        site: report.broken.then(no_stale),
        ..ClusterOptions::new(report.regions(&["fra", "iad"], 1))
    };
    let cluster = ClusterRef::reuse_or_start(running, &options).await?;
    let edges = cluster.info.edges.len() as u64;
    let paths = Paths::discover(&cluster).await?;
    paths.warm(&cluster).await?;
    let seconds = report.seconds;
    let rate = if report.is_long() { 300.0 } else { 60.0 };

    report.begin_phase(
        "normal",
        &format!(
            "Each edge has {CACHED_PATHS} paths cached. {rate} requests arrive each second, one \
             in five of them for a path that is not cached."
        ),
    )?;
    let mut load = Load::start(&cluster, &paths, rate, UNIQUE_SHARE, TIMEOUT * 2).await?;
    let normal = load.measure_for(report, seconds.div_ceil(2)).await?;

    cluster.cut_origin().await?; // before the purge, or edges would revalidate in between
    cluster.expire_all().await?;
    report.begin_phase(
        "gone",
        "The links to the origin are cut, and all cached responses are marked as stale. Cached \
         paths are served stale; the other requests wait for their deadline until the breakers \
         open.",
    )?;
    // The phase ends once only probes are still waiting for the origin.
    let is_done =
        |phase: &Phase| phase.is_only_probing() && phase.last_stats.in_flight <= MAX_PROBES * edges;
    let (down, has_opened) = load.measure_until(report, is_done).await?;

    report.begin_phase(
        "open",
        "The breakers are open: requests no longer wait for the origin. From time to time, a probe \
         tests it.",
    )?;
    let opened = Instant::now();
    let open = load.measure_for(report, seconds.max(2)).await?;
    let open_for = opened.elapsed();
    let healed = Instant::now();

    cluster.heal().await?;
    report.begin_phase(
        "back",
        "The links work again. A probe succeeds, the breakers close, and admit a growing share of \
         requests.",
    )?;
    let (recovery, has_closed) = load.measure_recovery(report).await?;
    report.begin_phase("after", "All breakers are closed again.")?;
    let mut after = load.measure_for(report, seconds.div_ceil(2)).await?;
    after.traffic.merge(&load.stop().await?);
    after.last_stats = cluster.edge_stats().await;

    let results = Results { edges, normal, down, open, recovery, after };
    results.check_outage(report, has_opened, open_for);
    results.check_recovery(report, has_closed, healed.elapsed());
    Ok(())
}

struct Results {
    edges: u64,
    normal: Phase,
    down: Phase,
    open: Phase,
    recovery: Phase,
    after: Phase,
}

impl Results {
    fn check_outage(&self, report: &mut Report, has_opened: bool, open_for: Duration) {
        let Self { normal, down, open, recovery, .. } = self;
        let zero = Bound::Exactly(0.0);
        report.check_count("before: failed requests", normal.traffic.total().errors as f64, zero);
        let phases = [down, open, recovery];
        let errors: u64 = phases.iter().map(|phase| phase.traffic.cached.errors).sum();
        report.check_count("outage: errors on cached paths", errors as f64, zero);
        let stale: u64 = phases.iter().map(|phase| phase.traffic.cached.stale).sum();
        report.check_count("outage: stale responses instead", stale as f64, Bound::AtLeast(1.0));

        self.check_all_edges(report, "breakers opened", has_opened);
        let attempts: u64 = open.samples.iter().map(|sample| sample.attempts).sum();
        // The slowest failures are those of the probes, which wait for the origin.
        let rejected_share =
            1.0 - (attempts as f64 / open.traffic.unique.errors.max(1) as f64).min(1.0);
        let p99 = open.traffic.unique.failure_latency(0.99 * rejected_share);
        report.record_time("breakers open: p99 of refusals", p99);
        let max = Bound::AtMost((MAX_PROBES * self.edges * (open_for.as_secs() + 2)) as f64);
        report.check_count("breakers open: attempts at the origin", attempts as f64, max);
    }

    fn check_recovery(&self, report: &mut Report, has_closed: bool, elapsed: Duration) {
        let Self { edges, open, recovery, after, .. } = self;
        self.check_all_edges(report, "recovery: breakers that closed", has_closed);
        let ramps = after.last_stats.ramps.saturating_sub(open.last_stats.ramps) as f64;
        let claim = "recovery: ramps that admitted a growing share";
        report.check_count(claim, ramps, Bound::AtLeast(*edges as f64));
        // Allow one attempt per uncached request, plus retries, and one per cached path, edge and
        // TTL.
        let unique = (recovery.traffic.unique.requests + after.traffic.unique.requests) as f64;
        let cached = CACHED_PATHS as u64 * edges * (1 + elapsed.as_secs() / TTL.as_secs());
        let max = Bound::AtMost((1.2 * unique).floor() + (cached + MAX_PROBES * edges) as f64);
        let attempts = after.last_stats.attempts.saturating_sub(open.last_stats.attempts) as f64;
        report.check_count("recovery: attempts at the origin", attempts, max);
        let rate = peak_attempt_rate(recovery.samples.iter().chain(&after.samples));
        report.record_value("recovery: attempts at the origin in the busiest second", rate, "");
        let errors = after.traffic.total().errors as f64;
        report.check_count("after: failed requests", errors, Bound::Exactly(0.0));
    }

    fn check_all_edges(&self, report: &mut Report, claim: &str, is_true_of_all: bool) {
        let edges = self.edges as f64;
        let count = if is_true_of_all { edges } else { 0.0 };
        report.check_count(claim, count, Bound::Exactly(edges));
    }
}

/// The highest rate of attempts between two measurements.
pub(crate) fn peak_attempt_rate<'a>(samples: impl Iterator<Item = &'a Sample>) -> f64 {
    let mut last: Option<f64> = None;
    let mut max: f64 = 0.0;
    for sample in samples {
        let span = last.map_or(1.0, |last| (sample.at - last).max(1.0));
        max = max.max(sample.attempts as f64 / span);
        last = Some(sample.at);
    }
    max
}
