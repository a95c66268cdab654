//! The age of a response and its limits (RFC 9111 §4.2.3, §5.1, §1.2.2).

use std::time::{Duration, SystemTime};

use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};

use crate::caching::freshness::Demand::{Optimal, Required};
use crate::caching::freshness::Second::{Asked, Reused};
use crate::caching::freshness::{Row, all_hold};

const HOUR: (&str, &str) = ("cache-control", "max-age=3600");

#[tokio::test]
async fn received_age_reduces_the_lifetime() {
    let rows: [Row; 8] = [
        (Optimal, &[HOUR, ("age", "3000")], Reused),
        (Required, &[HOUR, ("age", "3600")], Asked), // fresh only while the lifetime exceeds it
        (Required, &[HOUR, ("age", "7200")], Asked),
        (Required, &[HOUR, ("age", "2147483647")], Asked),
        (Required, &[HOUR, ("age", "2147483648")], Asked),
        (Required, &[HOUR, ("age", "4294967296")], Asked),
        (Required, &[HOUR, ("age", "18446744073709551616")], Asked),
        (Required, &[("cache-control", "max-age=9999999999"), ("age", "9999999999")], Asked),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn uses_the_first_valid_age() {
    let rows: [Row; 9] = [
        (Required, &[HOUR, ("age", "7200, 0")], Asked),
        (Required, &[HOUR, ("age", "7200"), ("age", "0")], Asked),
        (Optimal, &[HOUR, ("age", "0, 7200")], Reused),
        (Optimal, &[HOUR, ("age", "0"), ("age", "7200")], Reused),
        (Optimal, &[HOUR, ("age", "abc")], Reused),
        (Optimal, &[HOUR, ("age", "-7200")], Reused),
        (Optimal, &[HOUR, ("age", "7200.0")], Reused),
        (Optimal, &[HOUR, ("age", "7200;a=1")], Reused),
        (Optimal, &[HOUR, ("age", "")], Reused),
    ];
    all_hold(&rows).await;
}

#[tokio::test]
async fn caches_origins_with_slow_clocks_and_explains_it() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let began = SystemTime::now();
    let behind = began - Duration::from_secs(900);
    let answer = ok("a")
        .header("date", &httpdate::fmt_http_date(behind))
        .header("cache-control", "max-age=600");
    origin.script("/direct", answer.clone());
    // A hop in between may have kept it for so long.
    origin.script("/hop", answer.header("via", "1.1 cache"));
    for (path, is_reused, want) in [("/direct", true, 900), ("/hop", false, 0)] {
        edge.get(path).await;
        let second = edge.get(path).await;
        assert_eq!(second.cache_status().contains("; hit"), is_reused, "{path}: {second:?}");
        let url = format!("{}/v1/explain?url={path}", edge.admin());
        let explained = Client::get(&url).await.json();
        let behind = explained["stored"][0]["clock_behind_seconds"].as_u64().unwrap();
        // `Date` has whole seconds, and was set before the fetch.
        let max_error = 1 + began.elapsed().unwrap().as_secs();
        assert!(behind.abs_diff(want) <= max_error, "{path}: {explained}");
    }
}

#[tokio::test]
async fn reports_ages_near_two_to_the_31() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |_| {}).await;
    let old = ok("a").header("cache-control", "max-age=4294967296").header("age", "2147483000");
    origin.script("/a", old);
    edge.get("/a").await;
    let second = edge.get("/a").await;
    assert!(second.cache_status().contains("; hit"), "{}", second.cache_status());
    let age: u64 = second.header("age").unwrap().parse().unwrap();
    assert!((2_147_483_000..2_147_483_600).contains(&age), "{age}");
    assert_eq!(origin.count("/a"), 1);
}
