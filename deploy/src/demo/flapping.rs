//! The origin fails and recovers every few seconds. A breaker that reacted to each change would
//! alternate between full load and full rejection.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::demo::outage::busiest;
use crate::demo::scene::{Paths, Phase, STORED, Scene, UNIQUE_SHARE};
use crate::demo::stage::{Setup, Stage};
use crate::demo::story::{Bound, Story};
use crate::demo::wait::TIMEOUT;
use crate::error::CommandError;

const FAILURES: u64 = 10;
const PROBES: u64 = 2;
/// Trips of an edge in one outage: the first two may each concern only one page.
const TRIPS: u64 = 3;

/// The rhythm of the failures and the breaker settings, all derived from half a period.
#[derive(Debug, Clone, Copy)]
struct Rhythm {
    /// Min seconds of each outage, and of each recovery.
    half: u32,
    flaps: u32,
    /// Requests per second.
    rate: f64,
}

impl Rhythm {
    fn cool_down(self) -> Duration {
        Duration::from_secs(self.half.into()) / 10
    }

    fn cool_down_max(self) -> Duration {
        self.cool_down() * 4
    }

    fn ramp_up(self) -> Duration {
        self.cool_down() * 6
    }

    fn settings(self, is_enabled: bool) -> String {
        let millis = |time: Duration| time.as_millis();
        format!(
            "[breaker]\nenabled = {is_enabled}\nconsecutive_failures = {FAILURES}\nprobes = {PROBES}\n\
             cool_down = \"{}ms\"\ncool_down_max = \"{}ms\"\nramp_up = \"{}ms\"\n",
            millis(self.cool_down()),
            millis(self.cool_down_max()),
            millis(self.ramp_up()),
        )
    }
}

/// How often a breaker probes at most in a time: cool-downs double up to their maximum, and jitter
/// shortens each by up to a quarter.
fn trials(cool_down: Duration, most: Duration, time: Duration) -> u64 {
    let (mut cool_down, mut passed, mut trials) = (cool_down, Duration::ZERO, 0);
    loop {
        passed += cool_down.mul_f64(0.75);
        if passed > time {
            return trials;
        }
        trials += 1;
        cool_down = (cool_down * 2).min(most);
    }
}

/// Sums over all outages.
#[derive(Debug, Default)]
struct Flaps {
    /// All phases combined.
    all: Phase,
    /// Outages in which the breakers let only probes through in the end.
    shielded: u32,
    /// Recoveries in which they admitted requests again.
    resumed: u32,
    /// The highest rate of requests that the origin counted during an outage.
    in_vain: f64,
    /// The most attempts in a second after a recovery.
    return_rush: f64,
    /// The most trips in one outage.
    trips: u64,
    changes: u64,
    probes: u64,
    /// How often the breakers that tripped may have probed, by the real length of each outage.
    trials: u64,
}

/// Runs the demo.
pub(crate) async fn play(running: Option<&Stage>, story: &mut Story) -> Result<(), CommandError> {
    if running.is_some() {
        let text = "this demo needs edges with its own settings: omit --dir";
        return Err(CommandError::Usage(text.to_owned()));
    }
    let rhythm = match story.is_long() {
        true => Rhythm { half: 5, flaps: 5, rate: 300.0 },
        false => Rhythm { half: 2, flaps: 2, rate: 60.0 },
    };
    let settings = rhythm.settings(!story.broken);
    let stage =
        Stage::open(&Setup { settings, ..Setup::new(story.regions(&["fra", "iad"], 1)) }).await?;
    let edges = stage.cluster.edges.len() as u64;
    let paths = Paths::of(&stage).await?;
    paths.warm(&stage).await?;
    story.narrate(
        "normal",
        &format!(
            "Each edge has {STORED} paths cached. {} requests arrive each second, one in five of \
         them for a path that is not cached.",
            rhythm.rate
        ),
    )?;
    let mut scene = Scene::begin(&stage, &paths, rhythm.rate, UNIQUE_SHARE, TIMEOUT).await?;
    let normal = scene.watch(story, story.seconds.div_ceil(2)).await?;

    let mut flaps = Flaps::default();
    for number in 1..=rhythm.flaps {
        flap(&mut scene, story, rhythm, number, &mut flaps).await?;
        if flaps.shielded < number {
            break; // the verdict is clear
        }
    }

    let none = Bound::Exactly(0.0);
    story.count("before: failed requests", normal.seen.all().errors as f64, "", none);
    judge(story, rhythm, edges, &flaps);
    if flaps.shielded < rhythm.flaps {
        return Ok(());
    }
    story.narrate("back", "The origin stays up. The breakers close.")?;
    let (_, has_closed) = scene.watch_recovery(story).await?;
    story.narrate("after", "All breakers are closed again.")?;
    let after = scene.watch(story, story.seconds.div_ceil(2)).await?;
    let errors = after.seen.all().errors + scene.end().await?.all().errors;
    story.check("after: all breakers are closed", has_closed);
    story.count("after: failed requests", errors as f64, "", none);
    Ok(())
}

/// One outage and one recovery. On a slow machine each lasts until the breakers have reacted.
async fn flap(
    scene: &mut Scene<'_>,
    story: &mut Story,
    rhythm: Rhythm,
    number: u32,
    flaps: &mut Flaps,
) -> Result<(), CommandError> {
    let (stage, Rhythm { half, flaps: all, .. }) = (scene.stage, rhythm);
    let has_lasted = |phase: &Phase| phase.seconds.len() >= half as usize;
    let (begun, requests) = (stage.pulse().await, stage.origin_requests().await?);
    let failed = Instant::now();
    stage.faults(&json!([{ "reset": true }])).await?;
    stage.expire_all().await?;
    story.narrate("down", &format!(
        "Outage {number} of {all}: all cached responses are marked as stale, and for {half} s the \
         origin resets every connection with a request."
    ))?;
    let is_over = |phase: &Phase| has_lasted(phase) && (phase.is_shielded() || phase.is_overdue());
    let (down, _) = scene.watch_until(story, is_over).await?;
    flaps.shielded += u32::from(down.is_shielded());
    let in_vain = stage.origin_requests().await? - requests;
    stage.faults(&json!([])).await?;
    let down_for = failed.elapsed();
    flaps.in_vain = flaps.in_vain.max(in_vain as f64 / down_for.as_secs_f64());

    story.narrate("up", &format!("The origin is up for {half} s."))?;
    let (up, has_resumed) =
        scene.watch_until(story, |phase| has_lasted(phase) && phase.end.none_broken()).await?;
    flaps.resumed += u32::from(has_resumed);
    flaps.return_rush = flaps.return_rush.max(busiest(up.seconds.iter()));

    let trips = up.end.trips.saturating_sub(begun.trips);
    flaps.trips = flaps.trips.max(trips);
    flaps.changes += up.end.changes.saturating_sub(begun.changes);
    flaps.probes += up.end.probes.saturating_sub(begun.probes);
    // One trial may be in flight at the recovery, and the next one succeeds.
    flaps.trials += trips * (trials(rhythm.cool_down(), rhythm.cool_down_max(), down_for) + 2);
    for phase in [down, up] {
        flaps.all.seen.add(&phase.seen);
    }
    Ok(())
}

fn judge(story: &mut Story, rhythm: Rhythm, edges: u64, flaps: &Flaps) {
    let Flaps { all, shielded, resumed, in_vain, return_rush, trips, changes, probes, trials } =
        flaps;
    let at_most = |most: u64| Bound::AtMost(most as f64);
    let errors = all.seen.stored.errors as f64;
    story.count("flapping: errors on cached paths", errors, "", Bound::Exactly(0.0));
    let stale = all.seen.stored.stale as f64;
    story.count("flapping: stale responses instead", stale, "", Bound::AtLeast(1.0));
    let each = Bound::Exactly(f64::from(rhythm.flaps));
    let claim = "down: outages that ended with only probes at the origin";
    story.count(claim, f64::from(*shielded), "", each);
    story.count("up: recoveries in which the origin was used again", f64::from(*resumed), "", each);
    let claim = "flapping: breaker trips, worst outage";
    story.count(claim, *trips as f64, "times", at_most(TRIPS * edges));
    // Each trial has two transitions; in addition there are the trips and their ramps.
    let most = 2 * trials + 2 * TRIPS * edges * u64::from(rhythm.flaps);
    story.count("flapping: breaker transitions", *changes as f64, "", at_most(most));
    story.count("flapping: probes", *probes as f64, "", at_most(PROBES * trials));
    let share = 100.0 * all.seen.unique.errors as f64 / all.seen.unique.requests.max(1) as f64;
    story.measure("flapping: errors on other paths", share, "%");
    story.measure("down: requests that reached the origin, worst outage", *in_vain, "per second");
    story.measure("up: attempts in the busiest second, worst recovery", *return_rush, "");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Rhythm, trials};

    #[test]
    fn derives_limits_from_the_rhythm() {
        let rhythm = Rhythm { half: 5, flaps: 5, rate: 300.0 };
        // After 0.375, 1.125, 2.625 and 4.125 s at the earliest.
        assert_eq!(trials(rhythm.cool_down(), rhythm.cool_down_max(), Duration::from_secs(5)), 4);
        let settings = rhythm.settings(true);
        assert!(settings.contains("cool_down_max = \"2000ms\"\nramp_up = \"3000ms\""));
    }
}
