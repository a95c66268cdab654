//! The origin fails and recovers every few seconds. A breaker that reacted to each change would
//! alternate between full load and full rejection.

use std::time::{Duration, Instant};

use meridian_load::client_stats::ClientStats;
use meridian_support::error::CommandError;
use serde_json::json;

use crate::cluster::{ClusterOptions, DemoCluster};
use crate::load::{Load, Paths, Phase, UNIQUE_SHARE, describe_load};
use crate::outage::peak_attempt_rate;
use crate::report::{Bound, Report};
use crate::results::format_served;
use crate::wait::TIMEOUT;

const FAILURES: u64 = 10;
const PROBES: u64 = 2;
/// Max breaker trips of an edge in one outage: the first two may each affect only one page.
const MAX_TRIPS: u64 = 3;

/// The timing of the failures and the breaker settings, all derived from half a period.
#[derive(Debug, Clone, Copy)]
struct Schedule {
    /// Min seconds of each outage, and of each recovery.
    half_period: u32,
    flaps: u32,
    /// Requests per second.
    rate: f64,
}

impl Schedule {
    fn cool_down(self) -> Duration {
        Duration::from_secs(self.half_period.into()) / 10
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

/// Max probe rounds of a breaker within `time`: cool-downs double up to their maximum, and jitter
/// shortens each by up to a quarter.
fn max_probe_rounds(mut cool_down: Duration, max: Duration, time: Duration) -> u64 {
    let mut elapsed = Duration::ZERO;
    let mut probe_rounds = 0;
    loop {
        elapsed += cool_down.mul_f64(0.75);
        if elapsed > time {
            return probe_rounds;
        }
        probe_rounds += 1;
        cool_down = (cool_down * 2).min(max);
    }
}

/// Sums over all outages.
#[derive(Debug, Default)]
struct FlapStats {
    /// The traffic of all phases, and of the recoveries alone.
    all: ClientStats,
    up: ClientStats,
    /// Outages in which the breakers let only probes through in the end.
    only_probing: u32,
    /// Recoveries in which the breakers admitted requests again.
    resumed: u32,
    /// The highest rate of requests that the origin counted during an outage.
    max_rate_down: f64,
    /// The highest rate of attempts after a recovery.
    max_rate_up: f64,
    /// Max trips in one outage.
    trips: u64,
    transitions: u64,
    probes: u64,
    /// Max probe rounds of the tripped breakers, given the actual length of each outage.
    probe_rounds: u64,
}

pub(crate) async fn run(report: &mut Report) -> Result<(), CommandError> {
    let schedule = match report.is_long() {
        true => Schedule { half_period: 5, flaps: 5, rate: 300.0 },
        false => Schedule { half_period: 2, flaps: 2, rate: 60.0 },
    };
    let settings = schedule.settings(!report.broken);
    let options = ClusterOptions::new(report.regions(&["fra", "iad"], 1));
    let cluster = DemoCluster::start(&ClusterOptions { settings, ..options }).await?;
    let edges = cluster.info.edges.len() as u64;
    let paths = Paths::discover(&cluster).await?;
    paths.warm(&cluster).await?;
    report.begin_phase("normal", &describe_load(schedule.rate));
    let mut load = Load::start(&cluster, &paths, schedule.rate, UNIQUE_SHARE, TIMEOUT).await?;
    let normal = load.measure_for(report, report.seconds.div_ceil(2)).await;

    let mut flaps = FlapStats::default();
    for number in 1..=schedule.flaps {
        run_flap(&mut load, report, schedule, number, &mut flaps).await?;
    }

    let rate = flaps.max_rate_down.round();
    let outages = schedule.flaps;
    let rest = format!("requests per second reached the origin in the worst of {outages} outages");
    report.set_answer(rate, &rest);
    report.show("origin is down", "origin requests per second", rate);
    report.show("it is up again", "uncached pages served", format_served(&flaps.up.unique));
    report.show("whole demo", "outages", outages);
    report.show("whole demo", "cached pages served", format_served(&flaps.all.cached));
    let zero = Bound::Exactly(0.0);
    report.check_count("before: failed requests", normal.traffic.total().errors as f64, zero);
    check_flaps(report, schedule, edges, &flaps);
    if flaps.only_probing < schedule.flaps {
        return Ok(());
    }
    report.begin_phase("back", "The origin stays up.");
    let (_, has_closed) = load.measure_recovery(report).await?;
    report.begin_phase("after", "The requests continue.");
    let after = load.measure_for(report, report.seconds.div_ceil(2)).await;
    let errors = after.traffic.total().errors + load.stop().await?.total().errors;
    report.check("after: all breakers are closed", has_closed);
    report.check_count("after: failed requests", errors as f64, zero);
    Ok(())
}

/// One outage and one recovery. On a slow machine each lasts until the breakers have reacted.
async fn run_flap(
    load: &mut Load<'_>,
    report: &mut Report,
    schedule: Schedule,
    number: u32,
    flaps: &mut FlapStats,
) -> Result<(), CommandError> {
    let cluster = load.cluster;
    let has_lasted = |phase: &Phase| phase.samples.len() >= schedule.half_period as usize;
    let before = cluster.edge_stats().await;
    let requests = cluster.origin_requests().await?;
    let failed = Instant::now();
    cluster.set_faults(&json!([{ "reset": true }])).await?;
    cluster.expire_all().await?;
    let text = format!("Outage {number}: all pages expire, and the origin resets connections.");
    report.begin_phase("down", &text);
    let is_broken = report.broken;
    let is_done = |phase: &Phase| has_lasted(phase) && (is_broken || phase.is_only_probing());
    let (down, _) = load.measure_until(report, is_done).await;
    flaps.only_probing += u32::from(down.is_only_probing());
    let while_down = cluster.origin_requests().await? - requests;
    cluster.set_faults(&json!([])).await?;
    let down_for = failed.elapsed();
    flaps.max_rate_down = flaps.max_rate_down.max(while_down as f64 / down_for.as_secs_f64());

    report.begin_phase("up", "The origin works again.");
    let (up, has_resumed) =
        load.measure_until(report, |phase| has_lasted(phase) && phase.last_stats.none_open()).await;
    flaps.resumed += u32::from(has_resumed);
    flaps.max_rate_up = flaps.max_rate_up.max(peak_attempt_rate(up.samples.iter()));

    let trips = up.last_stats.trips.saturating_sub(before.trips);
    flaps.trips = flaps.trips.max(trips);
    flaps.transitions += up.last_stats.transitions.saturating_sub(before.transitions);
    flaps.probes += up.last_stats.probes.saturating_sub(before.probes);
    // One round may be in flight at the recovery, and the next one succeeds.
    flaps.probe_rounds +=
        trips * (max_probe_rounds(schedule.cool_down(), schedule.cool_down_max(), down_for) + 2);
    flaps.all.merge(&down.traffic);
    flaps.all.merge(&up.traffic);
    flaps.up.merge(&up.traffic);
    Ok(())
}

fn check_flaps(report: &mut Report, schedule: Schedule, edges: u64, flaps: &FlapStats) {
    let FlapStats { all, trips, transitions, probes, probe_rounds, .. } = flaps;
    let at_most = |max: u64| Bound::AtMost(max as f64);
    let errors = all.cached.errors as f64;
    report.check_count("flapping: errors on cached paths", errors, Bound::Exactly(0.0));
    let stale = all.cached.stale as f64;
    report.check_count("flapping: stale responses instead", stale, Bound::AtLeast(1.0));
    let every_flap = Bound::Exactly(f64::from(schedule.flaps));
    let claim = "down: outages that ended with only probes at the origin";
    report.check_count(claim, f64::from(flaps.only_probing), every_flap);
    report.check_count(
        "up: recoveries in which the origin was used again",
        f64::from(flaps.resumed),
        every_flap,
    );
    let claim = "flapping: breaker trips, worst outage";
    report.check_count(claim, *trips as f64, at_most(MAX_TRIPS * edges));
    // Each round of probes has two transitions; in addition there are the trips and their ramps.
    let max = 2 * probe_rounds + 2 * MAX_TRIPS * edges * u64::from(schedule.flaps);
    report.check_count("flapping: breaker transitions", *transitions as f64, at_most(max));
    report.check_count("flapping: probes", *probes as f64, at_most(PROBES * probe_rounds));
    let share = 100.0 * all.unique.errors as f64 / all.unique.requests.max(1) as f64;
    report.record_value("flapping: errors on other paths", share, "%");
    report.record_value("down: origin requests per second, worst outage", flaps.max_rate_down, "");
    report.record_value(
        "up: attempts in the busiest second, worst recovery",
        flaps.max_rate_up,
        "",
    );
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Schedule, max_probe_rounds};

    #[test]
    fn derives_limits_from_the_schedule() {
        let schedule = Schedule { half_period: 5, flaps: 5, rate: 300.0 };
        // After 0.375, 1.125, 2.625 and 4.125 s at the earliest.
        assert_eq!(
            max_probe_rounds(
                schedule.cool_down(),
                schedule.cool_down_max(),
                Duration::from_secs(5)
            ),
            4
        );
        let settings = schedule.settings(true);
        assert!(settings.contains("cool_down_max = \"2000ms\"\nramp_up = \"3000ms\""));
    }
}
