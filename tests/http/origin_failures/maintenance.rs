//! An origin that answers quickly with 503: its open breaker refuses only what has an alternative.

use http::Method;
use meridian_config::edge::{Edge, Upstream};
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok, status};
use meridian_tests::wait::timer;

use crate::caching::shield::tiers;

const STAFF: &[(&str, &str)] = &[("cookie", "session=staff")];
const REFUSED: &str = "upstream_destination_unavailable";

fn stay_open(edge: &mut Edge) {
    let origin = &mut edge.origin[0];
    origin.retry.budget_floor = 1_000.0;
    origin.breaker.consecutive_failures = 4;
    origin.breaker.cool_down = HumanDuration::secs(600);
    origin.breaker.cool_down_max = HumanDuration::secs(600);
    edge.site[0].failure_ttl = Some(HumanDuration::millis(0));
}

/// Caches `/kept`, and then answers guests with a notice until the breaker of `last` is open.
async fn begin_maintenance(origin: &ScriptedOrigin, first: &EdgeProcess, last: &EdgeProcess) {
    origin.script(
        "/kept",
        ok("k".repeat(2_000)).header("cache-control", "max-age=0, stale-if-error=600"),
    );
    assert_eq!(first.get("/kept").await.text().len(), 2_000);
    origin.script("/kept", status(503));
    origin.script("/admin", ok("admin").header("cache-control", "private"));
    origin.script_default(status(503).body("back soon"));
    for n in 0..12 {
        first.get(&format!("/{n}")).await;
    }
    let url = format!("{}/v1/origins/origin-1/breaker", last.admin());
    assert_eq!(Client::get(&url).await.json()["phase"], "open");
}

async fn check_answers(origin: &ScriptedOrigin, edge: &EdgeProcess) {
    for n in 0..10 {
        assert_eq!(edge.get_with("/admin", STAFF).await.text(), "admin");
        let path = format!("/page-{n}");
        let notice = edge.get(&path).await;
        assert_eq!((notice.status.as_u16(), notice.text()), (503, "back soon"));
        assert_eq!(origin.count(&path), 1, "it is not retried");
    }
    let saved =
        Client::request(Method::POST, &format!("{}/admin", edge.url()), STAFF, "a".into()).await;
    assert_eq!(saved.text(), "admin");
    assert_eq!(edge.get("/kept").await.text().len(), 2_000);
    assert_eq!(origin.count("/kept"), 1, "a client with a stale response spares the origin");
}

#[tokio::test]
async fn guests_get_the_notice_and_staff_their_pages() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, stay_open).await;
    begin_maintenance(&origin, &edge, &edge).await;
    let refusals = edge.metric("edge_breaker_refusals_total").await;
    check_answers(&origin, &edge).await;
    assert_eq!(edge.metric("edge_breaker_refusals_total").await, refusals + 1.0);
    let explained = Client::get(&format!("{}/v1/explain?url=/kept", edge.admin())).await.json();
    assert_eq!(explained["origins"][0]["breaker"]["passes_clients"], true, "{explained}");
}

#[tokio::test]
async fn a_shield_passes_the_same_requests_as_one_edge() {
    let tiers = tiers(|edge| {
        stay_open(edge);
        // Only the child has a copy that may replace an error.
        if edge.origin.len() == 1 {
            edge.cache.max_body = ByteSize::kib(1);
        }
    })
    .await;
    begin_maintenance(&tiers.origin, &tiers.child, &tiers.shield).await;
    check_answers(&tiers.origin, &tiers.child).await;
}

#[tokio::test]
async fn an_origin_with_a_closed_breaker_comes_first() {
    let origin = ScriptedOrigin::start().await;
    let other = ScriptedOrigin::start().await;
    origin.script_default(status(503));
    other.script_default(ok("other").header("cache-control", "no-store"));
    let edge = EdgeProcess::start(&origin, |edge| {
        stay_open(edge);
        edge.origin[0].health.passive_failures = 0; // only the breaker decides
        edge.peers.insert("origin-2".parse().unwrap(), other.address().parse().unwrap());
        edge.origin.push(Upstream { name: "origin-2".parse().unwrap(), ..edge.origin[0].clone() });
        edge.site[0].origins.push("origin-2".parse().unwrap());
    })
    .await;
    for _ in 0..10 {
        assert_eq!(edge.get("/a").await.text(), "other");
    }
    assert_eq!(origin.count("/a"), 4);
}

#[tokio::test]
async fn it_fails_fast_once_the_answers_stop() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        stay_open(edge);
        edge.site[0].total_timeout = Some(timer(700));
    })
    .await;
    begin_maintenance(&origin, &edge, &edge).await;
    origin.script_default(ok("late").wait_for(&Gate::closed()));
    for n in 0..3 {
        assert_eq!(edge.get(&format!("/hangs-{n}")).await.status, 504);
    }
    assert_eq!(edge.get("/refused").await.problem_code(), REFUSED);
    assert_eq!(origin.count("/refused"), 0);
}
