//! Everything fails: compares the attempts per miss without retry budget and breaker, with the
//! budget, and with both.

use std::time::{Duration, Instant};

use meridian_config::edge::resilience::Retry;
use serde_json::json;

use crate::demo::scene::{Paths, Phase, Scene};
use crate::demo::stage::{Setup, Stage};
use crate::demo::story::{Bound, Story};
use crate::demo::wait::TIMEOUT;
use crate::error::CommandError;

/// Attempts for a request that always fails, with the settings below.
const ATTEMPTS: f64 = 4.0;

/// Retries without a budget or a breaker.
const WITHOUT: &str = "\
[retry]
retries = 3
budget_floor = 1000000.0
[breaker]
enabled = false
";

/// The same with the default budget.
const BUDGET: &str = "\
[retry]
retries = 3
[breaker]
enabled = false
";

/// The same with a breaker.
const BOTH: &str = "\
[retry]
retries = 3
";

/// Requests per second, each for a path that is not stored.
const RATE: f64 = 60.0;

/// Each configuration runs until it has had this many requests.
const MIN_MISSES: u64 = 60;

/// The result for one configuration.
struct Arm {
    /// Requests that the clients counted.
    misses: u64,
    /// Requests that the origin counted.
    attempts: u64,
    took: Duration,
    /// Whether only probes reached the origin in the end.
    is_shielded: bool,
}

impl Arm {
    fn ratio(&self) -> f64 {
        self.attempts as f64 / self.misses.max(1) as f64
    }
}

/// The most attempts with the default budget in `time`: it grants a share of the requests in its
/// window, or a minimum for each window.
fn most_with_budget(misses: u64, time: Duration) -> f64 {
    let Retry { budget_share, budget_floor, budget_window, .. } = Retry::default();
    let minimum = budget_floor * (budget_window.get() + time).as_secs_f64();
    misses as f64 * (1.0 + budget_share.get()) + minimum
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    if running.is_some() {
        let text = "this demo needs edges with its own settings: omit --dir";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let without = arm(
        story,
        "neither",
        "The origin answers 503 to everything. An edge may retry each request three times, without \
         a budget and without a breaker.",
        WITHOUT,
    )
    .await?;
    let budget = arm(
        story,
        "budget",
        "The same with the default budget: at most a fifth of the requests may be retries, and ten \
         more at the start.",
        if story.broken { WITHOUT } else { BUDGET },
    )
    .await?;
    let both = arm(
        story,
        "both",
        "The same with budget and breaker: soon the origin gets hardly any requests.",
        BOTH,
    )
    .await?;

    story.show(&format!(
        "\n  attempts per miss: {:.2} with neither, {:.2} with the budget, {:.2} with both",
        without.ratio(),
        budget.ratio(),
        both.ratio(),
    ))?;
    let misses = without.misses.min(budget.misses).min(both.misses);
    story.count("misses per configuration", misses as f64, "", Bound::AtLeast(MIN_MISSES as f64));
    let per_miss = |arm: &Arm, attempts: f64| attempts / arm.misses.max(1) as f64;
    let claim = "neither budget nor breaker: attempts per miss";
    story.count(claim, without.ratio(), "", Bound::AtLeast(ATTEMPTS));
    let most = per_miss(&budget, most_with_budget(budget.misses, budget.took));
    story.count("budget: attempts per miss", budget.ratio(), "", Bound::AtMost(most));
    story.check("budget and breaker: only probes reach the origin in the end", both.is_shielded);
    story.measure("budget and breaker: attempts per miss", both.ratio(), "");
    Ok(())
}

/// Runs a cluster with these settings while everything fails.
async fn arm(
    story: &mut Story,
    phase: &str,
    text: &str,
    settings: &str,
) -> Result<Arm, CommandError> {
    let stage = Stage::open(&Setup { settings: settings.to_owned(), ..Setup::new("fra") }).await?;
    let paths = Paths::of(&stage).await?;
    stage.faults(&json!([{ "status": 503 }])).await?;
    let before = stage.origin_requests().await?;
    story.narrate(phase, text)?;
    let begun = Instant::now();
    let mut scene = Scene::begin(&stage, &paths, RATE, 1.0, TIMEOUT).await?;
    let (seconds, has_breaker) = (story.seconds as usize, settings == BOTH);
    let is_done = |phase: &Phase| {
        let is_enough = phase.seconds.len() >= seconds && phase.seen.unique.requests >= MIN_MISSES;
        is_enough && (!has_breaker || phase.is_shielded() || phase.is_overdue())
    };
    let (watched, _) = scene.watch_until(story, is_done).await?;
    let rest = scene.end().await?;
    let attempts = stage.origin_requests().await? - before;
    let misses = watched.seen.unique.requests + rest.unique.requests;
    Ok(Arm { misses, attempts, took: begun.elapsed(), is_shielded: watched.is_shielded() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::most_with_budget;

    #[test]
    fn the_limit_is_that_of_the_budget() {
        // Of 600 requests a fifth, and the minimum: ten at the start, and one each second.
        assert_eq!(most_with_budget(600, Duration::from_secs(10)), 740.0);
    }
}
