//! The origin fails every request: compares the attempts per miss without retry budget and breaker,
//! with the budget, and with both.

use std::time::{Duration, Instant};

use meridian_config::edge::resilience::Retry;
use meridian_lab::scenarios::UNLIMITED_RETRIES;
use meridian_support::error::CommandError;
use serde_json::json;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::load::{Load, Paths, Phase};
use crate::report::{Bound, Report};
use crate::wait::TIMEOUT;

/// Attempts for a request that always fails, with the settings below.
const ATTEMPTS: f64 = 4.0;

/// Like [`UNLIMITED_RETRIES`], with the default budget.
const WITH_BUDGET: &str = "\
[retry]
retries = 3
[breaker]
enabled = false
";

const WITH_BUDGET_AND_BREAKER: &str = "\
[retry]
retries = 3
";

/// Requests per second, each for a path that is not cached.
const RATE: f64 = 60.0;

/// Each configuration runs until it has had this many requests.
const MIN_MISSES: u64 = 60;

/// The result for one configuration.
struct Run {
    /// Requests that the clients counted.
    misses: u64,
    /// Requests that the origin counted.
    attempts: u64,
    elapsed: Duration,
    /// Whether only probes reached the origin in the end.
    is_only_probing: bool,
}

impl Run {
    fn ratio(&self) -> f64 {
        self.attempts as f64 / self.misses.max(1) as f64
    }
}

/// The max attempts that the default retry budget allows for `misses` requests within `time`: it
/// grants a share of the requests in its window, or a minimum for each window.
fn max_attempts_with_budget(misses: u64, time: Duration) -> f64 {
    let Retry { budget_share, budget_floor, budget_window, .. } = Retry::default();
    let minimum = budget_floor * (budget_window.get() + time).as_secs_f64();
    misses as f64 * (1.0 + budget_share.get()) + minimum
}

pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    report.column = "unlimited";
    let text = "The origin answers 503 to everything. The edge retries up to three times.";
    let without = run_config(report, "neither", text, UNLIMITED_RETRIES).await?;
    let (column, settings) = if report.broken {
        ("budget off", UNLIMITED_RETRIES)
    } else {
        ("retry budget", WITH_BUDGET)
    };
    report.column = column;
    let budget =
        run_config(report, "budget", &format!("The same with the {column}."), settings).await?;
    report.column = "budget and breaker";
    let text = "The same with the retry budget and the circuit breaker.";
    let both = run_config(report, "both", text, WITH_BUDGET_AND_BREAKER).await?;

    let rest = format!(
        "attempts per request hit the failing origin with the {column}, and {:.1} with no limit",
        without.ratio()
    );
    report.set_answer(format!("{:.1}", budget.ratio()), &rest);
    let misses = without.misses.min(budget.misses).min(both.misses);
    report.check_count(
        "misses per configuration",
        misses as f64,
        Bound::AtLeast(MIN_MISSES as f64),
    );
    let per_miss = |run: &Run, attempts: f64| attempts / run.misses.max(1) as f64;
    let claim = "neither budget nor breaker: attempts per miss";
    report.check_count(claim, without.ratio(), Bound::AtLeast(ATTEMPTS));
    let max = per_miss(&budget, max_attempts_with_budget(budget.misses, budget.elapsed));
    report.check_count("budget: attempts per miss", budget.ratio(), Bound::AtMost(max));
    report
        .check("budget and breaker: only probes reach the origin in the end", both.is_only_probing);
    report.record_value("budget and breaker: attempts per miss", both.ratio(), "");
    Ok(())
}

/// Runs a cluster with these origin settings while the origin fails every request.
async fn run_config(
    report: &mut Report,
    phase: &str,
    text: &str,
    settings: &str,
) -> Result<Run, CommandError> {
    let options = ClusterOptions { settings: settings.to_owned(), ..ClusterOptions::new("fra") };
    let cluster = DemoCluster::start(&options).await?;
    let paths = Paths::discover(&cluster).await?;
    cluster.set_faults(&json!([{ "status": 503 }])).await?;
    let before = cluster.origin_requests().await?;
    report.begin_phase(phase, text);
    let started = Instant::now();
    let mut load = Load::start(&cluster, &paths, RATE, 1.0, TIMEOUT).await?;
    let seconds = report.seconds as usize;
    let has_breaker = settings == WITH_BUDGET_AND_BREAKER;
    let is_done = |phase: &Phase| {
        let is_enough =
            phase.samples.len() >= seconds && phase.traffic.unique.requests >= MIN_MISSES;
        is_enough && (!has_breaker || phase.is_only_probing())
    };
    let (observed, _) = load.measure_until(report, is_done).await;
    let rest = load.stop().await?;
    let attempts = cluster.origin_requests().await? - before;
    let misses = observed.traffic.unique.requests + rest.unique.requests;
    let is_only_probing = observed.is_only_probing();
    let run = Run { misses, attempts, elapsed: started.elapsed(), is_only_probing };
    report.show("origin fails", "client requests", misses);
    report.show("origin fails", "attempts at the origin", attempts);
    report.show("origin fails", "attempts per request", format!("{:.2}", run.ratio()));
    Ok(run)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::max_attempts_with_budget;

    #[test]
    fn the_limit_is_that_of_the_budget() {
        // Of 600 requests a fifth, and the minimum: ten at the start, and one each second.
        assert_eq!(max_attempts_with_budget(600, Duration::from_secs(10)), 740.0);
    }
}
