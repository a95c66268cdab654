//! The demos in their short versions, and each with its guarantee turned off.

use std::path::Path;
use std::time::{Duration, Instant};

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::process::{
    Process, ProcessOutput, Signal, list_children, list_descendants, wait_for_exits,
};
use meridian_tests::wait::eventually;
use serde_json::{Value, json};

use crate::demo_output::{assert_readable, find_bad_line};

/// Time limit of a demo on a busy machine.
const DEMO_PATIENCE: Duration = Duration::from_secs(300);
/// How often the processes of a demo are listed, which reads every process of the machine.
const LISTING_INTERVAL: Duration = Duration::from_millis(500);

/// Runs a demo to its end.
async fn play(arguments: &[&str]) -> ProcessOutput {
    let logs = tempfile::tempdir().unwrap();
    let mut all = vec!["demo"];
    all.extend(arguments);
    let mut demo = Process::start(logs.path(), &all);
    let mut seen = Vec::new();
    let mut next_listing = Instant::now();
    eventually("the demo has ended", DEMO_PATIENCE, async || {
        if Instant::now() >= next_listing {
            seen.extend(list_descendants(demo.pid()));
            next_listing = Instant::now() + LISTING_INTERVAL;
        }
        (!demo.is_running()).then_some(())
    })
    .await;
    wait_for_exits(&seen).await;
    demo.wait().await
}

/// Its JSON output.
fn document(ended: &ProcessOutput) -> Value {
    serde_json::from_str(&ended.stdout).unwrap_or_else(|error| panic!("{error}: {ended:?}"))
}

/// The claims with the verdict `word`.
fn claims(document: &Value, word: &str) -> Vec<String> {
    let verdicts = document["verdicts"].as_array().unwrap();
    let found = verdicts.iter().filter(|verdict| verdict["verdict"] == word);
    found.map(|verdict| verdict["claim"].as_str().unwrap().to_owned()).collect()
}

/// The value of the claim that begins with `start`.
fn find_measured<'d>(document: &'d Value, start: &str) -> &'d str {
    let mut verdicts = document["verdicts"].as_array().unwrap().iter();
    let found = verdicts.find(|verdict| verdict["claim"].as_str().unwrap().starts_with(start));
    found.expect(start)["measured"].as_str().unwrap()
}

/// Runs a demo with its own cluster, and expects that every claim holds and that its text is readable.
async fn holds(name: &str) -> Value {
    let ended = play(&[name, "--seconds", "1", "--json"]).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    let document = document(&ended);
    assert_eq!((&document["demo"], &document["ok"]), (&json!(name), &json!(true)), "{document}");
    assert_eq!(claims(&document, "FAILED"), Vec::<String>::new(), "{document}");
    assert!(claims(&document, "ok").len() >= 3, "{document}");
    assert!(ended.stderr.contains('['), "it narrates beside the document: {ended:?}");
    assert_readable(&ended.stderr);
    assert!(!ended.stderr.contains("verdict"), "checks that pass are not printed: {ended:?}");
    document
}

#[tokio::test]
async fn demo_outage() {
    let document = holds("outage").await;
    let seconds = document["timeline"].as_array().unwrap();
    let was = |state: &str| seconds.iter().any(|second| second["breaker"] == state);
    assert!(was("closed") && was("open"), "{document}");
    assert!(claims(&document, "measured").iter().any(|claim| claim.contains("p99")), "{document}");
}

#[tokio::test]
async fn demo_slow_origin() {
    holds("slow-origin").await;
}

#[tokio::test]
async fn demo_retry_storm() {
    holds("retry-storm").await;
}

/// The numbers in each line of `text` that contains `label`.
fn find_numbers(text: &str, label: &str) -> Vec<Vec<u64>> {
    let lines = text.lines().filter(|line| line.contains(label));
    lines
        .map(|line| line.split([' ', '.']).filter_map(|word| word.parse().ok()).collect())
        .collect()
}

/// 200 clients at two edges: the origin gets a request from each edge, or from each client.
#[tokio::test]
async fn compares_runs_with_and_without_the_protection() {
    let ended = play(&["herd", "--seconds", "1", "--details"]).await;
    assert_eq!(ended.status.code(), Some(0), "only the first run is checked: {ended:?}");
    assert_readable(&ended.stdout);
    assert_eq!(find_bad_line(&ended.stderr), None);
    assert!(ended.stdout.lines().filter(|line| line.starts_with("ok ")).count() >= 3, "{ended:?}");
    assert_eq!(find_numbers(&ended.stdout, "")[..2], [[2, 200], [200, 200]], "{ended:?}");
    let rows = find_numbers(&ended.stdout, "requests that reached the origin");
    assert_eq!(rows, [[2, 200], [2, 200], [2, 2], [2, 2]], "two phases, two checks: {ended:?}");
}

#[tokio::test]
async fn demo_lost_reply() {
    let document = holds("lost-reply").await;
    let orders = |phase| find_measured(&document, &format!("{phase}: new orders"));
    assert!(orders("without a key").parse::<u32>().unwrap() > 100, "{document}");
    assert_eq!([orders("with a key"), orders("at once")], ["100", "1"]);
}

#[tokio::test]
async fn demo_stale_purge() {
    holds("stale-purge").await;
}

#[tokio::test]
async fn demo_consistency_versus_availability() {
    let document = holds("partition").await;
    let claims = ["cp: no stale read", "ap: stale read"];
    let values = claims.map(|claim| find_measured(&document, claim));
    assert_eq!(values, ["v1 / v2", "v1 / v2 and v3 / v4"]);
}

#[tokio::test]
async fn demo_release() {
    holds("release").await;
}

#[tokio::test]
async fn demo_cold_region() {
    holds("cold-region").await;
}

#[tokio::test]
async fn demo_restart() {
    holds("restart").await;
}

#[tokio::test]
async fn demo_replace() {
    let document = holds("replace").await;
    assert_eq!(find_measured(&document, "after: pages that are served"), "40 of 40");
}

/// Runs a demo with its guarantee turned off, and expects that the claim about it fails.
async fn fails(name: &str, claim: &str) -> Vec<String> {
    let ended = play(&[name, "--seconds", "1", "--json", "--broken"]).await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    let failed = claims(&document(&ended), "FAILED");
    assert!(failed.iter().any(|failed| failed.starts_with(claim)), "{claim}: {failed:?}");
    assert_readable(&ended.stderr);
    assert!(ended.stderr.contains("--broken turned off"), "{ended:?}");
    assert!(failed.iter().all(|claim| ended.stderr.contains(claim)), "{ended:?}");
    failed
}

#[tokio::test]
async fn broken_outage_fails() {
    fails("outage", "outage: errors on cached paths").await;
}

#[tokio::test]
async fn broken_outage_stands_beside_the_protected_one() {
    let ended = play(&["outage", "--seconds", "1"]).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    assert_readable(&ended.stdout);
    let phases = find_numbers(&ended.stdout, "cached pages served");
    assert_eq!(phases.first().unwrap(), &[100, 0], "percent, with and without: {ended:?}");
    let lines = find_numbers(&ended.stdout, "");
    assert_eq!([lines[0][0], lines[1][0]], [100, 0], "the answer: {ended:?}");
    assert_eq!(find_numbers(&ended.stdout, "timeouts"), [[4, 60]], "its own, and the default");
}

#[tokio::test]
async fn flapping_has_as_many_outages_without_the_breaker() {
    let home = tempfile::tempdir().unwrap();
    let report = home.path().join("report.html");
    let ended = play(&["flapping", "--seconds", "1", "--report", report.to_str().unwrap()]).await;
    assert_eq!(ended.status.code(), Some(0), "{ended:?}");
    assert_readable(&ended.stdout);
    assert_eq!(find_bad_line(&ended.stderr), None);
    let page = std::fs::read_to_string(report).unwrap();
    assert!(page.matches(">ok – ").count() >= 3 && !page.contains(">FAILED – "), "{page}");
    assert_eq!(find_numbers(&ended.stdout, "whole demo")[0], [2, 2], "{ended:?}");
}

#[tokio::test]
async fn broken_slow_origin_fails() {
    fails("slow-origin", "slow: requests in flight to the origin").await;
}

#[tokio::test]
async fn broken_flapping_fails() {
    fails("flapping", "down: outages that ended with only probes").await;
}

#[tokio::test]
async fn broken_retry_storm_fails() {
    fails("retry-storm", "budget: attempts per miss").await;
}

#[tokio::test]
async fn broken_herd_fails() {
    fails("herd", "cold: requests that reached the origin").await;
}

#[tokio::test]
async fn broken_lost_reply_fails() {
    fails("lost-reply", "with a key: new orders").await;
}

#[tokio::test]
async fn broken_stale_purge_fails() {
    fails("stale-purge", "in flight: purged responses in later requests").await;
}

#[tokio::test]
async fn broken_partition_fails() {
    let failed = fails("partition", "cp: calls that C refuses").await;
    assert!(failed.iter().any(|claim| claim.starts_with("ap: calls that C")), "{failed:?}");
}

#[tokio::test]
async fn broken_release_fails() {
    fails("release", "changed: old pages in later requests").await;
}

#[tokio::test]
async fn broken_cold_region_fails() {
    fails("cold-region", "added: first requests that were not hits").await;
}

#[tokio::test]
async fn broken_restart_fails() {
    fails("restart", "back: URLs whose old content").await;
}

#[tokio::test]
async fn broken_replace_fails() {
    fails("replace", "after: pages that are served").await;
}

/// On a running cluster that serves no stale responses.
#[tokio::test]
async fn demo_outage_reports_failures_and_heals_a_running_cluster() {
    let home = tempfile::tempdir().unwrap();
    let (settings, report) = (home.path().join("origin.toml"), home.path().join("report.html"));
    let quick =
        "first_byte_timeout = \"4s\"\n[breaker]\ncool_down_max = \"2s\"\nramp_up = \"2s\"\n";
    std::fs::write(&settings, quick).unwrap();
    let settings = settings.to_str().unwrap();
    let cluster = Cluster::with_default_timeouts(&[
        "--regions",
        "fra",
        "--replicas",
        "1",
        "--origin-settings",
        settings,
    ])
    .await;
    without_stale(&cluster).await;

    let (dir, file) = (cluster.dir().to_str().unwrap(), report.to_str().unwrap());
    let arguments = ["outage", "--seconds", "1", "--json", "--dir", dir, "--report", file];
    let ended = play(&arguments).await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    let failed = claims(&document(&ended), "FAILED");
    let claim = "outage: errors on cached paths";
    assert!(failed.iter().any(|failed| failed == claim), "{failed:?}");
    assert!(std::fs::read_to_string(&report).unwrap().contains("Some checks failed."));

    // Its links are healed.
    let unstored = format!("{}/app.js?after-the-demo", cluster.edge("fra").url);
    eventually("the origin is reached again", DEMO_PATIENCE, async || {
        (Client::get(&unstored).await.status == 200).then_some(())
    })
    .await;
}

/// Turns off all stale responses.
async fn without_stale(cluster: &Cluster) {
    let value = json!({ "value": {
        "name": "default",
        "default": true,
        "origins": ["origin-1"],
        "stale_if_error": "0s",
        "stale_if_disconnected": "0s",
        "stale_max": "0s",
    }});
    let control = &cluster.file().controls[0].url;
    let url = format!("{control}/v1/config/site/default");
    let token = cluster.token();
    let put = Client::put_json(&url, &value.to_string(), Some(&token)).await;
    assert_eq!(put.status, 200, "{put:?}");
    let admin = cluster.edge("fra").admin().to_owned();
    eventually("the edge obeys", DEMO_PATIENCE, async || {
        let metrics = Client::get(&format!("{admin}/metrics")).await;
        metrics.text().contains("edge_site_changes_total 1").then_some(())
    })
    .await;
}

#[tokio::test]
async fn interrupted_demos_leave_nothing_behind() {
    let logs = tempfile::tempdir().unwrap();
    let mut demo = Process::start(logs.path(), &["demo", "slow-origin", "--seconds", "60"]);
    let up = eventually("its clients ask", DEMO_PATIENCE, async || {
        assert!(demo.is_running(), "{}", demo.stderr());
        demo.stderr().contains("[normal]").then(|| list_descendants(demo.pid()))
    })
    .await;
    assert!(up.len() >= 5, "up, front, control, origin, edges: {up:?}");
    let home = folder(&demo);
    assert!(home.exists(), "{home:?}");
    demo.signal(Signal::INT);
    let ended = demo.wait().await;
    assert_eq!(ended.status.code(), Some(1), "{ended:?}");
    wait_for_exits(&up).await;
    assert!(!home.exists(), "{home:?} is left");
}

/// A killed demo cannot stop its cluster, which therefore stops itself.
#[tokio::test]
async fn killed_demos_leave_no_process() {
    let logs = tempfile::tempdir().unwrap();
    let mut demo = Process::start(logs.path(), &["demo", "slow-origin", "--seconds", "60"]);
    let up = eventually("its clients ask", DEMO_PATIENCE, async || {
        demo.stderr().contains("[normal]").then(|| list_descendants(demo.pid()))
    })
    .await;
    let home = folder(&demo);
    demo.signal(Signal::KILL);
    demo.wait().await;
    wait_for_exits(&up).await;
    std::fs::remove_dir_all(home).unwrap(); // the killed demo could not remove it
}

/// The folder of a demo, from the command line of its `up`.
fn folder(demo: &Process) -> std::path::PathBuf {
    let up = list_children(demo.pid())[0];
    let words = std::fs::read(format!("/proc/{up}/cmdline")).unwrap();
    let words = String::from_utf8(words).unwrap();
    let dir = words.split('\0').skip_while(|word| *word != "--dir").nth(1).unwrap();
    Path::new(dir).parent().unwrap().to_owned()
}

#[tokio::test]
async fn lists_demos_and_rejects_unknown_ones() {
    let list = Process::run(&["demo"]).await;
    assert_eq!(list.status.code(), Some(0), "{list:?}");
    assert_eq!(find_bad_line(&list.stdout), None);
    let offered = ["outage", "slow-origin", "flapping", "retry-storm", "herd", "lost-reply"];
    let control = ["stale-purge", "partition"];
    let changes = ["release", "cold-region", "restart", "replace"];
    for name in offered.iter().chain(&control).chain(&changes) {
        assert!(list.stdout.lines().any(|line| line.starts_with(*name)), "{name}: {list:?}");
    }
    let storm = Process::run(&["demo", "retry-storm", "--dir", "/nonexistent"]).await;
    assert_ne!(storm.status.code(), Some(0), "{storm:?}");
}
