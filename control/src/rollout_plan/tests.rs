//! Rollouts over three regions with random traffic and a virtual clock.

use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::rollout::{Rollout, RolloutCounts, RolloutReport};
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::json;

use super::{Decision, StageMonitor};
use crate::edges::edge_table::RolloutEdge;

const REGIONS: [&str; 3] = ["nrt", "fra", "iad"];
/// Percentages of 4xx, 5xx and misses.
type Mix = [u32; 3];
const USUAL: Mix = [5, 1, 30];

fn draw_counts(rng: &mut TestRng, requests: u64, mix: Mix) -> RolloutCounts {
    let [client_errors, server_errors, forwarded] =
        mix.map(|percent| (0..requests).map(|_| u64::from(rng.next_u32() % 100 < percent)).sum());
    RolloutCounts { requests, client_errors, server_errors, forwarded }
}

/// Plays `stage` with 20 requests a second in each region, and returns its last decision with the second. `mix` gets
/// the index of a region and the second.
fn play(
    seed: u8,
    stage: usize,
    prepare: fn(&mut RolloutEdge),
    mix: impl Fn(usize, u64) -> Mix,
) -> (Decision, u64) {
    let rollout = json!({"id": 0, "state": "running", "by": "", "started_at": "", "stages": REGIONS,
        "stage": stage, "hold": "30s", "tolerate": 0.02, "min_requests": 200, "reason": ""});
    let rollout: Rollout = serde_json::from_value(rollout).unwrap();
    let mut rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[seed; 32]);
    let mut edges = REGIONS.map(|region| RolloutEdge {
        name: region.parse().unwrap(),
        region: region.parse().unwrap(),
        is_silent: false,
        report: Some(RolloutReport {
            stage,
            before: draw_counts(&mut rng, 500, USUAL),
            ..RolloutReport::default()
        }),
    });
    prepare(&mut edges[stage]);
    let (mut watch, start, mut second) = (StageMonitor::default(), sys::now(), 0);
    loop {
        let decision = watch.decide(&rollout, &edges, start + Duration::from_secs(second));
        if second == 300 || !matches!(decision, Decision::Wait(_)) {
            return (decision, second);
        }
        for (region, edge) in edges.iter_mut().enumerate() {
            let report = edge.report.as_mut().unwrap();
            report.now = report.now.plus(draw_counts(&mut rng, 20, mix(region, second)));
        }
        second += 1;
    }
}

#[test]
fn a_hundred_good_rollouts_pass() {
    for (seed, stage) in (0..100).flat_map(|seed| [(seed, 0), (seed, 1), (seed, 2)]) {
        assert_eq!(play(seed, stage, |_| (), |_, _| USUAL).0, Decision::Advance, "{seed}");
    }
}

#[test]
fn a_rise_in_one_stage_rolls_back() {
    let restarted: fn(&mut RolloutEdge) =
        |edge| edge.report.as_mut().unwrap().before = RolloutCounts::default();
    // The 200th request is in second 10, and the hold ends in second 30.
    for (bad, name, at) in
        [([100, 0, 0], "4xx", 12), ([5, 20, 30], "5xx", 12), ([5, 1, 90], "origin", 32)]
    {
        for (stage, prepare) in [(0, restarted), (1, |_| ()), (2, |_| ())] {
            let (decision, second) =
                play(1, stage, prepare, |region, _| if region == stage { bad } else { USUAL });
            assert!(
                matches!(&decision, Decision::RollBack(why) if why.starts_with(name)),
                "{decision:?}"
            );
            assert_eq!(second, at);
        }
    }
}

#[test]
fn an_outage_delays_a_stage_even_if_it_is_worse_and_longer_there() {
    for (seed, stage) in (0..10).flat_map(|seed| [(seed, 0), (seed, 1), (seed, 2)]) {
        let (decision, second) = play(
            seed,
            stage,
            |_| (),
            |region, second| match second {
                15..130 if region == stage => [0, 90, 90],
                16..100 => [0, 50, 50],
                _ => USUAL,
            },
        );
        assert!(decision == Decision::Advance && second > 150, "{seed}: {decision:?} at {second}");
    }
}

#[test]
fn a_cache_may_fill_in_the_first_half_of_the_hold() {
    let mix = |region, second| if region == 0 && second < 15 { [5, 1, 100] } else { USUAL };
    assert_eq!(play(1, 0, |_| (), mix), (Decision::Advance, 30));
}

#[test]
fn silent_edges_stop_a_rollout() {
    let decide = |stage, prepare| play(1, stage, prepare, |_, _| USUAL).0;
    assert_eq!(
        decide(1, |edge| edge.is_silent = true),
        Decision::Wait("waiting for a report from fra".to_owned())
    );
}
