//! Tests of plans.

use std::num::NonZeroU8;
use std::path::PathBuf;
use std::time::Duration;

use proptest::prelude::{ProptestConfig, prop_assert, proptest};

use super::{MAX_REQUESTS, MemoryList, MemorySize, Options, Scope, plan_capacity};
use crate::plan::document::describe_plan;
use crate::plan::results::{Plan, Unit};
use crate::region_shares::RegionShares;

mod answers;

fn render_forecast(plan: &Plan) -> String {
    describe_plan(plan, false).render_text(false)
}

fn render(plan: &Plan) -> String {
    describe_plan(plan, true).render_text(true)
}

fn render_page(plan: &Plan) -> String {
    describe_plan(plan, false).render_html()
}

/// A cell of the first table in `text` that has this column.
fn read_cell<'t>(text: &'t str, row: &str, column: &str) -> &'t str {
    let split = |line: &'t str| {
        Vec::from_iter(line.split("  ").map(str::trim).filter(|cell| !cell.is_empty()))
    };
    let mut rows = text.lines().map(split).filter(|cells| !cells.is_empty());
    let header = rows.find(|cells| cells[0] == "memory" && cells.contains(&column)).expect(text);
    let index = header.iter().position(|name| *name == column).unwrap();
    rows.find(|cells| cells[0] == row).expect(text)[index]
}

fn options(trace: PathBuf) -> Options {
    Options {
        traces: vec![trace],
        policies: Vec::new(),
        memory: Vec::new(),
        goal: Some(0.5),
        scope: Scope::Json,
        shares: RegionShares::default(),
        edges: NonZeroU8::MIN,
        shield: None,
        disk: Vec::new(),
        size: None,
        overhead: 0,
        max_requests: MAX_REQUESTS,
        ttl: None,
        site: None,
    }
}

/// Plans for a trace with these rows, and the options changed by `change`.
fn planned(rows: &str, change: impl FnOnce(&mut Options)) -> Plan {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("t.csv");
    std::fs::write(&file, rows).unwrap();
    let mut options = options(file);
    change(&mut options);
    plan_capacity(&options, &drop).unwrap()
}

#[test]
fn the_edges_of_a_region_add_up_their_memory() {
    // A loop over 100 objects, which LRU never hits in less memory.
    let rows: String = (0..1_000).map(|request| format!("{},10\n", request % 100)).collect();
    let plan_for = |edges| {
        planned(&format!("key,size\n{rows}"), |options| {
            options.edges = NonZeroU8::new(edges).unwrap();
            options.policies = vec![crate::policies::Policy::Lru];
            options.memory = vec![MemorySize::Amount(700)];
            options.shield = Some(MemorySize::Amount(1_000));
        })
    };
    let single = plan_for(1);
    assert_eq!((single.forecast.ratios.hit_ratio, single.region_cache), (0.0, None));
    let plan = plan_for(4);
    let point = plan.region_cache.as_ref().unwrap().points[0];
    assert_eq!([plan.forecast.ratios.hit_ratio, point.ratios.hit_ratio], [0.9; 2]);
    assert_eq!(plan.shield.as_ref().unwrap().curves[0].points[0].edges.hit_ratio, 0.9);
    // Three of four requests reach another edge than the owner, and some of those find a copy.
    assert!((0.6..0.74).contains(&point.peer_ratio), "{point:?}");
    assert!((0.24..0.35).contains(&point.local_hit_ratio), "{point:?}");
    assert!(render_forecast(&plan).contains("one cache of 4 edges with 700 B each"));
    assert!(render_page(&plan).contains("traffic between 4 edges"));
}

#[test]
fn memory_is_an_amount_or_a_share() {
    let rows = [
        ("64MiB", MemorySize::Amount(64 << 20)),
        ("100", MemorySize::Amount(100)),
        ("5%", MemorySize::Share(0.05)),
    ];
    for (text, want) in rows {
        assert_eq!(text.parse(), Ok(want), "{text}");
    }
    for text in ["0%", "101%", "x%", "5 parts"] {
        assert!(text.parse::<MemorySize>().is_err(), "{text}");
    }
}

#[test]
fn a_plan_has_the_hits_of_each_store() {
    // Two alternating objects: a store for one never hits, one for both always after the first
    // round.
    let rows = "key,size\n1,10\n2,10\n".to_owned() + &"1,10\n2,10\n".repeat(4);
    let found = planned(&rows, |options| {
        options.memory = vec![MemorySize::Amount(10), MemorySize::Share(1.0)];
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
    assert_eq!(read_cell(&text, "10 B", "lru"), "0.00 %");
    assert_eq!(read_cell(&text, "for 50 %", "lru"), "20 B");
    let page = render_page(&found);
    assert!(page.matches("<figure>").count() == 1, "{page}");
    let json = serde_json::to_string(&found).unwrap();
    assert_eq!(Plan { view: found.view.clone(), ..serde_json::from_str(&json).unwrap() }, found);
}

#[test]
fn regions_have_separate_stores_and_share_a_shield() {
    let rows = "region,key\nfra,1\niad,1\nfra,1\niad,2\nfra,3\n";
    let found = planned(rows, |options| options.shield = Some(MemorySize::Share(1.0)));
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
fn a_disk_adds_room() {
    // Three objects in turn, and memory for one of them.
    let rows = "key,size\n".to_owned() + &"1,10\n2,10\n3,10\n".repeat(5);
    let found = planned(&rows, |options| {
        options.memory = vec![MemorySize::Amount(10)];
        options.disk = vec![MemorySize::Share(1.0), MemorySize::Amount(10), MemorySize::Amount(30)];
    });
    let ratios: Vec<(u64, f64)> =
        found.disk.iter().map(|disk| (disk.disk, disk.points[0].ratios.hit_ratio)).collect();
    // After one round all three are on a disk that has room for them.
    assert_eq!(ratios, [(0, 0.0), (10, 1.0 / 15.0), (30, 12.0 / 15.0)]);
    let text = render(&found);
    assert_eq!(
        ["no disk", "30 B"].map(|disk| read_cell(&text, "10 B", disk)),
        ["0.00 %", "80.00 %"]
    );
    assert!(text.lines().nth(1).unwrap().contains("30 B makes that 80 %"), "{text}");
    assert!(render_page(&found).contains("with a disk at each edge"));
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
                options.memory = vec![MemorySize::Amount(memory)];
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
        options.memory = vec![MemorySize::Amount(10)];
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
    let error = plan_capacity(&options(file), &drop).unwrap_err().to_string();
    assert!(error.ends_with(":1: the trace contains no request"), "{error}");
}

/// One object of 10 bytes, requested every 100 seconds, 100 times.
fn build_steady_trace(lifetime: &str) -> String {
    let rows: String = (0..100).map(|at| format!("{},1,10,{lifetime}\n", at * 100)).collect();
    format!("t,key,size,lifetime\n{rows}")
}

#[test]
fn no_policy_hits_if_every_response_has_expired() {
    let found = planned(&build_steady_trace("100"), |options| {
        options.shield = Some(MemorySize::Share(1.0));
        options.disk = vec![MemorySize::Share(1.0)];
    });
    let curves = found.total.curves.iter().flat_map(|curve| &curve.points);
    let mut points = curves.chain(found.disk.iter().flat_map(|disk| &disk.points));
    assert!(points.all(|point| point.ratios.hit_ratio == 0.0), "{found:?}");
    assert!(found.goal.needs.iter().all(|need| need.memory.is_none()), "{:?}", found.goal);
    let mut tiers = found.shield.iter().flat_map(|all| &all.curves).flat_map(|one| &one.points);
    assert!(tiers.all(|point| point.edges.hit_ratio + point.shield.hit_ratio == 0.0));
    let text = render(&found);
    assert!(
        text.starts_with("0 % of 100 requests") && text.contains("0 % to 99 % of the bytes"),
        "{text}"
    );
    assert!(text.contains("99 % expired, 1 % first requests") && text.contains("sieve"), "{text}");
    assert!(!render_forecast(&found).contains("sieve"));
    let longer = found.forecast.longer_ttl.unwrap();
    assert_eq!((longer.ttl_seconds, longer.ratios.hit_ratio), (600, 0.83));
}

#[test]
fn the_ttl_option_is_for_objects_without_a_lifetime() {
    let predict = |lifetime| {
        let ttl = Some(Duration::from_secs(200));
        planned(&build_steady_trace(lifetime), |options| options.ttl = ttl)
            .forecast
            .ratios
            .hit_ratio
    };
    assert_eq!((predict(""), predict("400"), predict("0")), (0.5, 0.75, 0.0));
}

#[test]
fn without_ttls_the_answer_is_an_upper_limit() {
    let text = render_forecast(&planned(&build_steady_trace(""), |_| {}));
    let answer = text.lines().next().unwrap();
    assert!(answer.starts_with("99 % of 100") && answer.contains("no expiry"), "{text}");
    assert_eq!(["1m", "10m"].map(|ttl| read_cell(&text, "256 MiB", ttl)), ["0 %", "83 %"]);
}

#[test]
fn explains_a_negative_lower_limit() {
    // Without a validator, the origin sends 3,000 bytes for these 2,900.
    let rows = "time,url,bytes,status\n1800000000,/a,1000,200\n1800000100,/a,900,206\n\
                1800000200,/a,1000,200\n";
    let plan = planned(rows, |options| options.ttl = Some(Duration::from_secs(1)));
    let text = render(&plan);
    assert!(text.contains("-3 % to") && text.contains("more bytes than clients read"), "{text}");
}

#[test]
fn advises_more_memory_if_objects_are_evicted() {
    let rows = "key,size\n".to_owned() + &"1,10\n2,10\n".repeat(5);
    let found = planned(&rows, |options| {
        options.memory = vec![MemorySize::Amount(10), MemorySize::Amount(5)];
        options.policies = vec!["lru".parse().unwrap()];
    });
    let text = render(&found);
    assert_eq!(
        found.forecast.more_memory.map(|more| (more.memory, more.ratios.hit_ratio)),
        Some((20, 0.8))
    );
    assert!(text.contains("1 MiB, for 80 %"), "{text}");
    assert!(text.contains("80 % evicted, 20 % first requests."), "{text}");
}

#[test]
fn an_edge_inherits_the_age_of_its_shield() {
    let rows = "t,region,key,lifetime\n0,fra,1,60\n50,iad,1,60\n55,iad,1,60\n70,iad,1,60\n";
    let found = planned(rows, |options| options.shield = Some(MemorySize::Share(1.0)));
    let last = *found.shield.unwrap().curves[0].points.last().unwrap();
    assert_eq!((last.edges.hit_ratio, last.shield.hit_ratio), (0.25, 0.25));
}

#[test]
fn requests_are_simulated_in_order_of_time() {
    let rows = "t,key,lifetime\n,2,60\n100,1,60\n300,1,60\n0,1,60\n200,1,60\n,1,60\n";
    let found = planned(rows, |_| {});
    assert_eq!(found.forecast.ratios.hit_ratio, 1.0 / 6.0);
    assert!(found.notes[0].contains("request before: 2; the first: "), "{:?}", found.notes);
}

#[test]
fn samples_keep_the_ttl_of_each_object() {
    let row = |at: u32| format!("{at},{},{}\n", at % 2_000, at % 2 * 1_000_000);
    let rows: String = (0..20_000).map(row).collect();
    let found = planned(&format!("t,key,lifetime\n{rows}"), |options| {
        options.max_requests = 8_000;
        options.policies = vec!["lru".parse().unwrap()];
    });
    assert!(found.sampled.is_some());
    assert!((found.total.unlimited.hit_ratio - 0.45).abs() < 0.06, "{:?}", found.total.unlimited);
}

#[test]
fn refuses_a_ttl_for_a_trace_without_times() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("t.csv");
    std::fs::write(&file, "key\n1\n1\n").unwrap();
    let options = Options { ttl: Some(Duration::from_secs(60)), ..options(file) };
    let error = plan_capacity(&options, &drop).unwrap_err().to_string();
    assert!(error.starts_with("--ttl needs the time of each request: "), "{error}");
    assert!(error.ends_with("t.csv:2: there is no time (t)"), "{error}");
}

#[test]
fn commas_in_numbers_are_not_taken_for_lists() {
    for text in ["1,500", "10,000", "1,500MiB", "1,5GiB", "64MiB,1,024MiB"] {
        let error = text.parse::<MemoryList>().unwrap_err();
        assert!(error.contains("may be one size or two"), "{text}: {error}");
    }
    let rows = [("64MiB,256MiB", false), ("1%,100%", false), ("1000,500", false), ("50,100", true)];
    for (text, is_ambiguous) in rows {
        let list: MemoryList = text.parse().unwrap();
        assert_eq!((list.sizes.len(), list.ambiguity.is_some()), (2, is_ambiguous), "{text}");
    }
}

#[test]
fn hosts_have_their_own_objects() {
    let formats = [
        r#"HOST:443 ::1 - - [10/Oct/2000:13:55:36 +0000] "GET PATH HTTP/1.1" 200 9"#,
        r#"{"server.address":"HOST","url.path":"PATH"}"#,
        "https://HOSTPATH",
    ];
    for format in formats {
        let line = |at| {
            format
                .replace("HOST", &format!("h{}.example", at / 50))
                .replace("PATH", &format!("/{}", at % 50))
                + "\n"
        };
        let plan = planned(&(0..500).map(line).collect::<String>(), |_| {});
        assert_eq!((plan.total.objects, plan.forecast.ratios.hit_ratio), (500, 0.0), "{format}");
    }
}

#[test]
fn ranges_are_parts_of_their_file() {
    // A small file is fetched whole, and a large one in slices of four ranges.
    for (mib, viewers, hits, bytes) in
        [(8, 1, 31.0 / 32.0, 0.0), (20, 1, 0.75, 0.0), (20, 2, 0.875, 0.5)]
    {
        let line = |at| format!("/{}.mp4,206,262144,{}\n", at % 5, at % viewers);
        let rows: String = (0..5 * mib * 4 * viewers).map(line).collect();
        let plan = planned(&format!("url,status,bytes,client\n{rows}"), |_| {});
        let ratios = plan.forecast.ratios;
        assert_eq!((ratios.hit_ratio, ratios.byte_hit_ratio), (hits, Some(bytes)));
        assert_eq!((plan.total.objects, plan.total.working_set), (5, (5 * mib) << 20));
        assert!(render_forecast(&plan).contains("no Content-Range"));
    }
}

#[test]
fn only_a_successful_write_invalidates_its_url() {
    let log = "method,url,status\nGET,/a,200\nPOST,/a,403\nGET,/a,200\nPOST,/a,303\nGET,/a,200\nGET,/a,200\n";
    let forecast = planned(log, |_| {}).forecast;
    assert_eq!((forecast.ratios.hit_ratio, forecast.misses.invalidated), (0.5, 0.25));
}

#[test]
fn a_plan_is_compared_with_the_hits_in_its_log() {
    let up = r#"2000-10-10T20:55:36.000000Z ::1 "GET /" 200 WORD 9 0.1"#;
    let nginx =
        r#"::1 - - [10/Oct/2000:13:55:36 +0000] "GET / HTTP/1.1" 200 9 "-" "a hit" cs=WORD"#;
    let fastly = r#"{"url":"/","response_state":"WORD-CLUSTER"}"#;
    let cloudfront = r#"{"cs-uri-stem":"/","x-edge-result-type":"WORD"}"#;
    for (format, words, logged, min, cause) in [
        (up, "uri-miss hit hit hit", 0.75, None, None),
        (up, "uri-miss vary-miss hit vary-miss", 0.25, Some(0.25), Some("Accept-Language")),
        (up, "uri-miss uri-miss uri-miss hit", 0.25, Some(0.25), Some("not cached")),
        (up, "hit hit hit hit", 1.0, None, Some("already filled")),
        (nginx, "MISS BYPASS HIT HIT", 0.5, Some(0.5), Some("bypassed")),
        (fastly, "MISS PASS HIT HIT", 0.5, Some(0.5), Some("bypassed")),
        (cloudfront, "Miss Hit RefreshHit Hit", 0.5, Some(0.5), Some("shorter TTLs")),
    ] {
        let log: String =
            words.split(' ').map(|word| format.replace("WORD", word) + "\n").collect();
        let plan = planned(&log, |_| {});
        let text = render_forecast(&plan);
        assert_eq!(
            (plan.forecast.logged_hit_ratio, plan.forecast.min_hit_ratio),
            (Some(logged), min),
            "{text}"
        );
        assert_eq!(text.contains("The log itself"), cause.is_some(), "{text}");
        assert!(text.replace("\n  ", " ").contains(cause.unwrap_or_default()), "{text}");
    }
}
