//! Tests of the answer and the recommendation of a plan.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, prop_assert_eq, proptest};

use super::{planned, read_cell, render_forecast};
use crate::plan::{MemorySize, Options, Scope};
use crate::policies::Policy;

/// The options of `meridian load plan --ttl`.
fn set_ttl(options: &mut Options, seconds: u64) {
    options.ttl = Some(Duration::from_secs(seconds));
    options.policies = vec![Policy::Meridian];
    options.scope = Scope::Answer;
    options.goal = None;
}

#[test]
fn recommends_the_shortest_ttl_and_the_smallest_cache_with_all_hits() {
    // Six files of 1 MiB are read ten times within 45 minutes. Then 40 others are read once.
    let popular = (0..60).map(|at| format!("{},{},1048576\n", at / 6 * 300, at % 6));
    let others = (100..140).map(|key| format!("9000,{key},1048576\n"));
    let rows = format!("t,key,size\n{}", String::from_iter(popular.chain(others)));
    let plan = planned(&rows, |options| set_ttl(options, 600));

    let best = plan.recommendation.unwrap();
    assert_eq!(
        (best.ttl_seconds, best.memory, best.ratios.hit_ratio),
        (Some(3_600), 8 << 20, 0.54)
    );
    let text = render_forecast(&plan);
    let lines = Vec::from_iter(text.lines());
    assert!(lines.len() <= 24 && lines.iter().all(|line| line.len() <= 100), "{text}");
    for (line, size, ttl, hits) in [(0, "256 MiB", "10m", "30 %"), (1, "8 MiB", "1h", "54 %")] {
        assert!([size, ttl, hits].iter().all(|part| lines[line].contains(part)), "{text}");
        assert_eq!(read_cell(&text, size, ttl), hits);
    }
    assert!(plan.total.curves.is_empty(), "what is not shown is not simulated");
}

#[test]
fn recommends_nothing_if_no_url_repeats() {
    let plan = planned("t,key\n1,1\n2,2\n3,3\n", |options| set_ttl(options, 60));
    assert_eq!(plan.recommendation, None);
    assert!(render_forecast(&plan).contains("100 % first requests"));
}

#[test]
fn the_spared_share_counts_all_requests_and_no_other_lines() {
    let entry = |status| format!("{{\"url\":\"/a?b\",\"status\":{status}}}\n");
    let log = entry(200).repeat(4) + &entry(500).repeat(16) + "{\"msg\":\"reloaded\"}\n";
    let text = render_forecast(&planned(&log, |_| {}));
    assert!(text.starts_with("75 % of 4 "), "{text}");
    assert!(text.lines().nth(1).unwrap().contains("15 % of all 20 requests"), "{text}");
}

#[test]
fn only_small_objects_raise_a_doubt_about_their_headers() {
    for (size, has_doubt) in [(100, true), (100_000, false)] {
        let rows: String = (0..1_000).map(|key| format!("{key},{key},{size}\n")).collect();
        let plan = planned(&format!("t,key,size\n{rows}"), |options| set_ttl(options, 60));
        assert_eq!(render_forecast(&plan).contains("Note:"), has_doubt);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))] // each case makes several plans

    /// The grid shares one run of the policy between TTLs. The curves of policies do not.
    #[test]
    fn each_ttl_gives_what_a_plan_with_that_ttl_gives(requests in vec((0_u32..20, 0_u32..9), 2..300)) {
        let mut rows = "time,method,url,bytes\n".to_owned();
        for (at, (key, kind)) in requests.into_iter().enumerate() {
            let method = if kind == 0 && at > 0 { "POST" } else { "GET" };
            rows += &format!("{},{method},/{key},{}\n", 1_800_000_000 + at * 40, key + 1);
        }
        let plan_with = |ttl| planned(&rows, |options| {
            set_ttl(options, ttl);
            options.scope = Scope::Details;
            options.memory = [20, 80, 300].map(MemorySize::Amount).to_vec();
        });
        let by_ttl = plan_with(1).forecast.by_ttl;
        prop_assert_eq!(by_ttl.len(), 5);
        for curve in by_ttl {
            prop_assert_eq!(&curve.points, &plan_with(curve.ttl_seconds).total.curves[0].points);
        }
    }
}

#[test]
fn the_size_for_the_given_ttl_is_where_its_column_stops_rising() {
    // Small files are read all day. Four large ones are read twice, and add bytes but few hits.
    let small = (0..1_000).map(|at| format!("{},{},1000\n", at * 60, at % 5));
    let large = (0..8).map(|at| format!("{},{},16000000\n", 60_000 + at, 100 + at % 4));
    let rows = format!("t,key,size\n{}", String::from_iter(small.chain(large)));
    let text = render_forecast(&planned(&rows, |options| set_ttl(options, 600)));
    assert!(text.contains("If you keep a TTL of 10m, 1 MiB is enough, for 50 %."), "{text}");
    assert_eq!(read_cell(&text, "1 MiB", "10m"), "50 %");
    assert!(text.contains("With 64 MiB, the cache sends 50 % of the bytes instead of"), "{text}");
}
