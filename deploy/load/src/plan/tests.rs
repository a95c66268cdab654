//! Tests of plans.

use std::path::PathBuf;

use proptest::prelude::{ProptestConfig, prop_assert, proptest};

use super::{KEPT, Memory, Options, plan};
use crate::plan::outlook::{Plan, Unit};
use crate::plan::page::page;
use crate::plan::text::render;
use crate::spread::Shares;

fn options(trace: PathBuf) -> Options {
    Options {
        traces: vec![trace],
        policies: Vec::new(),
        memory: Vec::new(),
        goal: 0.5,
        shares: Shares::default(),
        shield: None,
        disk: Vec::new(),
        size: None,
        overhead: 0,
        kept: KEPT,
    }
}

/// Plans for a trace with these rows, and the options changed by `change`.
fn planned(rows: &str, change: impl FnOnce(&mut Options)) -> Plan {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("t.csv");
    std::fs::write(&file, rows).unwrap();
    let mut options = options(file);
    change(&mut options);
    plan(&options).unwrap()
}

#[test]
fn memory_is_an_amount_or_a_share() {
    let rows = [
        ("64MiB", Memory::Amount(64 << 20)),
        ("100", Memory::Amount(100)),
        ("5%", Memory::Share(0.05)),
    ];
    for (text, want) in rows {
        assert_eq!(text.parse(), Ok(want), "{text}");
    }
    for text in ["0%", "101%", "x%", "5 parts"] {
        assert!(text.parse::<Memory>().is_err(), "{text}");
    }
}

#[test]
fn a_plan_has_the_hits_of_each_store() {
    // Two alternating objects: a store for one never hits, one for both always after the first
    // round.
    let rows = "key,size\n1,10\n2,10\n".to_owned() + &"1,10\n2,10\n".repeat(4);
    let found = planned(&rows, |options| {
        options.memory = vec![Memory::Amount(10), Memory::Share(1.0)];
        options.policies = vec!["lru".parse().unwrap()];
    });
    let total = &found.total;
    assert_eq!((total.requests, total.objects, total.working_set), (10, 2, 20));
    assert_eq!((total.unlimited.hit_ratio, total.unlimited.byte_hit_ratio), (0.8, Some(0.8)));
    let [lru, bound] = total.curves.as_slice() else { panic!("{found:?}") };
    let ratios: Vec<f64> = lru.points.iter().map(|point| point.ratios.hit_ratio).collect();
    assert_eq!((lru.policy.as_str(), &ratios[..]), ("lru", &[0.0, 0.8][..]));
    assert!(bound.points[0].ratios.hit_ratio >= 0.4, "keeping one of them: {bound:?}");
    assert_eq!(found.goal.needs[0].memory, Some(20));
    assert!(found.goal.needs[1].memory.unwrap() <= 13, "{:?}", found.goal);

    let text = render(&found);
    assert!(text.contains("\nmemory      lru    bound\n10B      0.00 %"), "{text}");
    assert!(text.contains("memory for 50.00 % of the requests: lru 20B, bound 1"), "{text}");
    let page = page(&found);
    assert!(page.matches("<figure>").count() == 1, "{page}");
    let json = serde_json::to_string(&found).unwrap();
    assert_eq!(serde_json::from_str::<Plan>(&json).unwrap(), found);
}

#[test]
fn regions_have_separate_stores_and_share_a_shield() {
    let rows = "region,key\nfra,1\niad,1\nfra,1\niad,2\nfra,3\n";
    let found = planned(rows, |options| options.shield = Some(Memory::Share(1.0)));
    assert_eq!(found.unit, Unit::Objects);
    let regions: Vec<(&str, u64, f64)> = found
        .regions
        .iter()
        .map(|one| (one.region.as_str(), one.outlook.requests, one.outlook.unlimited.hit_ratio))
        .collect();
    assert_eq!(regions, [("fra", 3, 1.0 / 3.0), ("iad", 2, 0.0)]);
    assert_eq!(found.total.unlimited.hit_ratio, 0.2);
    let shield = found.shield.as_ref().unwrap();
    let last = shield.curves[0].points.last().unwrap();
    assert_eq!((last.edges.hit_ratio, last.shield.hit_ratio), (0.2, 0.2));
    let text = render(&found);
    assert!(
        text.contains("region fra (3 requests)") && text.contains("with a shield of 3"),
        "{text}"
    );
}

#[test]
fn a_disk_adds_room_for_what_is_requested_twice() {
    // Three objects in turn, and memory for one of them.
    let rows = "key,size\n".to_owned() + &"1,10\n2,10\n3,10\n".repeat(5);
    let found = planned(&rows, |options| {
        options.memory = vec![Memory::Amount(10)];
        options.disk = vec![Memory::Share(1.0), Memory::Amount(10), Memory::Amount(30)];
    });
    let ratios: Vec<(u64, f64)> =
        found.disk.iter().map(|disk| (disk.disk, disk.points[0].ratios.hit_ratio)).collect();
    // After two rounds all three are on a disk that has room for them.
    assert_eq!(ratios, [(0, 0.0), (10, 0.0), (30, 9.0 / 15.0)]);
    let text = render(&found);
    assert!(text.contains("\nmemory  no disk     10B      30B\n10B      0.00 %"), "{text}");
    assert!(page(&found).contains("with a disk behind each cache"));
}

#[test]
fn clients_are_spread_over_named_regions() {
    let rows: String = (0..200).map(|at| format!("{},{at}\n", at % 50)).collect();
    let found = planned(&format!("client,key\n{rows}"), |options| {
        options.shares = "fra=3,iad=1".parse().unwrap();
    });
    let requests: Vec<u64> = found.regions.iter().map(|one| one.outlook.requests).collect();
    assert!(requests.iter().sum::<u64>() == 200 && requests[0] > requests[1], "{requests:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))] // each case runs hundreds of simulations

    #[test]
    fn goals_are_reached_with_the_stated_memory(keys in proptest::collection::vec(0_u32..30, 1..300)) {
        let rows: String = keys.iter().map(|key| format!("{key},{}\n", key % 7 + 1)).collect();
        let found = planned(&format!("key,size\n{rows}"), |_| {});
        for need in &found.goal.needs {
            let Some(memory) = need.memory else {
                prop_assert!(found.total.unlimited.hit_ratio < 0.5);
                continue;
            };
            let again = planned(&format!("key,size\n{rows}"), |options| {
                options.memory = vec![Memory::Amount(memory)];
            });
            let curve = again.total.curves.iter().find(|curve| curve.policy == need.policy).unwrap();
            prop_assert!(curve.points[0].ratios.hit_ratio >= 0.5, "{need:?}");
        }
    }
}

#[test]
fn a_goal_may_need_many_times_the_size_of_all_objects() {
    let found = planned("key,size\n0,1\n20,7\n4,5\n0,1\n0,1\n0,1\n1,2\n20,7\n", |_| {});
    let needs = found.goal.needs;
    assert!(needs.iter().all(|need| need.memory.is_some()), "{needs:?}");
    assert!(needs.iter().any(|need| need.memory > Some(2 * 15)), "{needs:?}");
}

#[test]
fn parts_of_a_log_are_read_in_order_of_time() {
    let folder = tempfile::tempdir().unwrap();
    let line = |minute: u32, path: &str| {
        format!("h - - [10/Oct/2000:13:{minute}:00 +0000] \"GET {path} HTTP/1.1\" 200 10\n")
    };
    // Names sort as log, log.1, log.10, log.2; the oldest is log.10.
    let parts = [
        ("log", line(40, "/c") + &line(41, "/d")),
        ("log.1", String::new()),
        ("log.10", line(10, "/a") + &line(11, "/b")),
        ("log.2", line(20, "/b") + "half a li\n" + &line(21, "/c")),
    ];
    let mut traces = Vec::new();
    for (name, text) in parts {
        traces.push(folder.path().join(name));
        std::fs::write(traces.last().unwrap(), text).unwrap();
    }
    let found = planned("", |options| {
        options.traces = traces.clone();
        options.memory = vec![Memory::Amount(10)];
        options.policies = vec!["lru".parse().unwrap()];
    });
    assert_eq!((found.total.requests, found.total.objects), (6, 4));
    // A store for one object hits only where two parts meet: a, b | b, c | c, d.
    assert_eq!(found.total.curves[0].points[0].ratios.hit_ratio, 2.0 / 6.0);
    assert!(found.trace.ends_with("log and 3 more"), "{}", found.trace);
    assert!(found.notes[0].contains("log.2:2: is not an entry like"), "{:?}", found.notes);
}

#[test]
fn the_letter_case_of_regions_does_not_count() {
    let found = planned("region;key\nfra;1\nFRA;1\niad;2\n", |_| {});
    let regions: Vec<&str> = found.regions.iter().map(|one| one.region.as_str()).collect();
    assert_eq!(regions, ["fra", "iad"]);
}

#[test]
fn refuses_traces_without_requests() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("t.csv");
    std::fs::write(&file, "key\n").unwrap();
    let error = plan(&options(file)).unwrap_err().to_string();
    assert!(error.ends_with(":1: the trace contains no request"), "{error}");
}
