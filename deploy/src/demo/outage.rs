//! The origin fails under load: stored responses are still served, the rest fails fast, and the
//! recovery does not overload the origin.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::demo::scene::{Paths, Phase, STORED, Scene, UNIQUE_SHARE};
use crate::demo::stage::{Setup, Stage, StageRef};
use crate::demo::story::{Bound, Second, Story};
use crate::demo::wait::TIMEOUT;
use crate::error::CommandError;

/// Shorter than the defaults, so that the demo takes about a minute, but longer than a busy machine
/// delays a response.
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

/// The most probes of a half-open breaker at a time.
const PROBES: u64 = 3;

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    let no_stale =
        || json!({ "stale_if_error": "0s", "stale_if_disconnected": "0s", "stale_max": "0s" });
    let setup = Setup {
        settings: SETTINGS.to_owned(),
        site: story.broken.then(no_stale),
        ..Setup::new(story.regions(&["fra", "iad"], 1))
    };
    let stage = StageRef::of(running, &setup).await?;
    let edges = stage.cluster.edges.len() as u64;
    let paths = Paths::of(&stage).await?;
    paths.warm(&stage).await?;
    let (seconds, rate) = (story.seconds, if story.is_long() { 300.0 } else { 60.0 });

    story.narrate(
        "normal",
        &format!(
            "Each edge has {STORED} paths cached. {rate} requests arrive each second, one in five \
         of them for a path that is not cached."
        ),
    )?;
    let mut scene = Scene::begin(&stage, &paths, rate, UNIQUE_SHARE, TIMEOUT * 2).await?;
    let normal = scene.watch(story, seconds.div_ceil(2)).await?;

    stage.cut_origin().await?; // first, or edges would revalidate in between
    stage.expire_all().await?;
    story.narrate(
        "gone",
        "The links to the origin are cut, and all cached responses are marked as stale. Cached \
         paths are served stale; the other requests wait for their deadline until the breakers \
         open.",
    )?;
    // Until only probes still wait for a deadline.
    let is_over = |phase: &Phase| phase.is_shielded() && phase.end.in_flight <= PROBES * edges;
    let (gone, has_opened) = scene.watch_until(story, is_over).await?;

    story.narrate(
        "open",
        "The breakers are open: requests no longer wait for the origin. From time to time, a probe \
         tests it.",
    )?;
    let opened = Instant::now();
    let open = scene.watch(story, seconds.max(2)).await?;
    let (open_for, healed) = (opened.elapsed(), Instant::now());

    stage.heal().await?;
    story.narrate(
        "back",
        "The links work again. A probe succeeds, the breakers close, and admit a growing share of \
         requests.",
    )?;
    let (back, has_closed) = scene.watch_recovery(story).await?;
    story.narrate("after", "All breakers are closed again.")?;
    let mut after = scene.watch(story, seconds.div_ceil(2)).await?;
    after.seen.add(&scene.end().await?);
    after.end = stage.pulse().await;

    let course = Course { edges, normal, gone, open, back, after };
    course.judge_outage(story, has_opened, open_for);
    course.judge_recovery(story, has_closed, healed.elapsed());
    Ok(())
}

struct Course {
    edges: u64,
    normal: Phase,
    gone: Phase,
    open: Phase,
    back: Phase,
    after: Phase,
}

impl Course {
    fn judge_outage(&self, story: &mut Story, has_opened: bool, open_for: Duration) {
        let Self { normal, gone, open, back, .. } = self;
        let none = Bound::Exactly(0.0);
        story.count("before: failed requests", normal.seen.all().errors as f64, "", none);
        let without = [gone, open, back];
        let errors: u64 = without.iter().map(|phase| phase.seen.stored.errors).sum();
        story.count("outage: errors on cached paths", errors as f64, "", none);
        let stale: u64 = without.iter().map(|phase| phase.seen.stored.stale).sum();
        story.count("outage: stale responses instead", stale as f64, "", Bound::AtLeast(1.0));

        self.count_edges(story, "breakers opened", has_opened);
        let attempts: u64 = open.seconds.iter().map(|second| second.attempts).sum();
        // The slowest failures are those of the probes, which wait for the origin.
        let refused = 1.0 - (attempts as f64 / open.seen.unique.errors.max(1) as f64).min(1.0);
        let p99 = open.seen.unique.failure_latency(0.99 * refused);
        story.time("breakers open: p99 of refusals", p99);
        let most = Bound::AtMost((PROBES * self.edges * (open_for.as_secs() + 2)) as f64);
        story.count("breakers open: attempts at the origin", attempts as f64, "", most);
    }

    fn judge_recovery(&self, story: &mut Story, has_closed: bool, took: Duration) {
        let Self { edges, open, back, after, .. } = self;
        self.count_edges(story, "recovery: breakers that closed", has_closed);
        let ramps = after.end.ramps.saturating_sub(open.end.ramps) as f64;
        let claim = "recovery: ramps that admitted a growing share";
        story.count(claim, ramps, "", Bound::AtLeast(*edges as f64));
        // Each request for an unstored path, with retries, and one per stored path, edge and TTL.
        let unique = (back.seen.unique.requests + after.seen.unique.requests) as f64;
        let stored = STORED as u64 * edges * (1 + took.as_secs() / TTL.as_secs());
        let most = Bound::AtMost(1.2 * unique + (stored + PROBES * edges) as f64);
        let attempts = after.end.attempts.saturating_sub(open.end.attempts) as f64;
        story.count("recovery: attempts at the origin", attempts, "", most);
        let rate = busiest(back.seconds.iter().chain(&after.seconds));
        story.measure("recovery: attempts at the origin in the busiest second", rate, "per second");
        let errors = after.seen.all().errors as f64;
        story.count("after: failed requests", errors, "", Bound::Exactly(0.0));
    }

    fn count_edges(&self, story: &mut Story, claim: &str, is_true_of_all: bool) {
        let edges = self.edges as f64;
        let count = if is_true_of_all { edges } else { 0.0 };
        story.count(claim, count, "edges", Bound::Exactly(edges));
    }
}

/// The highest rate of attempts between two measurements.
pub(crate) fn busiest<'a>(seconds: impl Iterator<Item = &'a Second>) -> f64 {
    let mut last: Option<f64> = None;
    let mut most: f64 = 0.0;
    for second in seconds {
        let span = last.map_or(1.0, |last| (second.at - last).max(1.0));
        most = most.max(second.attempts as f64 / span);
        last = Some(second.at);
    }
    most
}
