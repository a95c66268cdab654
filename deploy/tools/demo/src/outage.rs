//! The origin fails under load: cached responses are still served, the rest fails fast, and the
//! recovery does not overload the origin.

use std::path::Path;
use std::time::{Duration, Instant};

use meridian_load::client_stats::RequestStats;
use meridian_support::error::CommandError;
use serde_json::json;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::load::{CACHED_PATHS, Load, Paths, Phase, UNIQUE_SHARE, describe_load};
use crate::report::{Bound, Report, Sample};
use crate::results::{format_served, format_time};
use crate::wait::TIMEOUT;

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

/// What the times in the table would be without [`SETTINGS`].
const TIMEOUT_CAVEAT: &str =
    "This demo cuts the timeouts to 4 s. With the defaults, as under `up`, an error can take 60 s.";

/// The TTL of the origin's files.
const TTL: Duration = Duration::from_secs(60);

/// Max concurrent probes of a half-open breaker.
const MAX_PROBES: u64 = 3;

pub(crate) async fn run(dir: Option<&Path>, report: &mut Report) -> Result<(), CommandError> {
    let no_stale =
        || json!({ "stale_if_error": "0s", "stale_if_disconnected": "0s", "stale_max": "0s" });
    let options = ClusterOptions {
        settings: format!("{SETTINGS}enabled = {}\n", !report.broken),
        site: report.broken.then(no_stale),
        ..ClusterOptions::new(report.regions(&["fra", "iad"], 1))
    };
    let cluster = DemoCluster::open(dir, &options).await?;
    let edges = cluster.info.edges.len() as u64;
    let paths = Paths::discover(&cluster).await?;
    paths.warm(&cluster).await?;
    let seconds = report.seconds;
    let rate = if report.is_long() { 300.0 } else { 60.0 };

    report.begin_phase("normal", &describe_load(rate));
    let mut load = Load::start(&cluster, &paths, rate, UNIQUE_SHARE, TIMEOUT * 2).await?;
    let normal = load.measure_for(report, seconds.div_ceil(2)).await;

    cluster.cut_origin().await?; // before the purge, or edges would revalidate in between
    cluster.expire_all().await?;
    report.begin_phase("gone", "The links to the origin are cut, and all cached pages expire.");
    // With breakers, the phase ends once only probes are still waiting for the origin.
    let is_open =
        |phase: &Phase| phase.is_only_probing() && phase.last_stats.in_flight <= MAX_PROBES * edges;
    let has_failed = |phase: &Phase| phase.traffic.unique.errors > 0;
    let is_broken = report.broken;
    let is_done = |phase: &Phase| if is_broken { has_failed(phase) } else { is_open(phase) };
    let (down, _) = load.measure_until(report, is_done).await;
    let has_opened = is_open(&down);

    if has_opened {
        report
            .begin_phase("open", "The links stay cut. The breakers only send probes (half-open).");
    } else {
        report.begin_phase("down", "The links stay cut.");
    }
    let opened = Instant::now();
    let open = load.measure_for(report, seconds.max(2)).await;
    let open_for = opened.elapsed();
    let healed = Instant::now();

    cluster.heal().await?;
    report.begin_phase("back", "The links are restored.");
    let (recovery, has_closed) = load.measure_recovery(report).await?;
    report.begin_phase("after", "The requests continue.");
    let mut after = load.measure_for(report, seconds.div_ceil(2)).await;
    after.traffic.merge(&load.stop().await?);
    after.last_stats = cluster.edge_stats().await;

    let results = Results { edges, normal, down, open, recovery, after };
    results.show(report);
    if dir.is_none() {
        report.results.caveat = Some(TIMEOUT_CAVEAT);
    }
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
    fn show(&self, report: &mut Report) {
        report.show("origin is up", "requests served", format_served(&self.normal.traffic.total()));
        let mut outage = RequestStats::default();
        for (name, phase, label, quantile) in [
            ("it goes down", &self.down, "other pages: slowest error", 1.0),
            ("it stays down", &self.open, "other pages: median time to error", 0.5),
        ] {
            let mut expired = phase.traffic.cached.clone();
            expired.requests -= expired.hits; // fresh hits are from just before the phase
            outage.merge(&expired);
            report.show(name, "cached pages served", format_served(&expired));
            report.show(name, label, format_time(phase.traffic.unique.failure_latency(quantile)));
        }
        report.show("it stays down", "attempts to reach the origin", self.count_open_attempts());
        report.show(
            "it comes back",
            "requests served",
            format_served(&self.recovery.traffic.total()),
        );
        report.show("afterwards", "requests served", format_served(&self.after.traffic.total()));
        let total = outage.requests;
        let rest = format!("of {total} requests for cached pages were served with the origin down");
        report.set_answer(format_served(&outage), &rest);
    }

    fn count_open_attempts(&self) -> u64 {
        self.open.samples.iter().map(|sample| sample.attempts).sum()
    }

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
        if !has_opened {
            return;
        }
        let attempts = self.count_open_attempts();
        // The slowest failures are those of the probes, which wait for the origin.
        let probes = attempts + down.last_stats.in_flight;
        let rejected_share =
            1.0 - (probes as f64 / open.traffic.unique.errors.max(1) as f64).min(1.0);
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
