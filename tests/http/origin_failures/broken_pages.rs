//! What fails while its origin is well: one URL, one path, one client's requests. Others notice nothing.

use std::time::Duration;

use meridian_config::edge::Edge;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok, status};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

/// Clients are who they say they are, failures are not shared, and what is open stays so.
fn patient(edge: &mut Edge) {
    edge.accept.trusted_proxies = vec!["127.0.0.1".parse().unwrap()].into();
    edge.site[0].failure_ttl = Some(HumanDuration::millis(0));
    edge.origin[0].retry.enabled = Some(false);
    edge.origin[0].breaker.refuse_after_errors = true;
    edge.origin[0].breaker.cool_down = HumanDuration::secs(600);
    edge.origin[0].breaker.cool_down_max = HumanDuration::secs(600);
}

/// A failure that is of no use to the next request.
fn broken() -> Script {
    status(503).header("cache-control", "no-store")
}

/// Whether the origin was not asked.
fn is_refused(reply: &Reply) -> bool {
    let why = reply.header("proxy-status").unwrap_or_default();
    reply.status == 503 && why.contains("error=destination_unavailable")
}

async fn get(edge: &EdgeProcess, client: &str, path: &str) -> Reply {
    let url = format!("{}{path}", edge.url());
    Client::get_with(&url, &[("x-forwarded-for", client)]).await
}

#[tokio::test]
async fn one_url_one_path_or_one_client_cannot_take_a_site_down() {
    type Failing = fn(usize) -> (String, String);
    let (visitor, other) = ("192.0.2.1", "192.0.2.2");
    let rows: [(Failing, &str); 6] = [
        // Who asks for what in vain, and who gets another page all the same.
        (|n| (format!("198.51.100.{n}"), "/broken".to_owned()), other),
        (|_| ("192.0.2.1".to_owned(), "/broken".to_owned()), visitor),
        (|n| ("192.0.2.1".to_owned(), format!("/broken?{n}")), visitor),
        (|n| ("192.0.2.1".to_owned(), format!("/broken/{n}")), visitor),
        (|n| (format!("198.51.100.{n}"), format!("/broken/{n}")), other),
        (|n| ("192.0.2.1".to_owned(), format!("/broken-{n}")), other),
    ];
    for (row, (failing, client)) in rows.into_iter().enumerate() {
        let origin = ScriptedOrigin::start().await;
        origin.script("/page", ok("page").header("cache-control", "no-store"));
        let edge = EdgeProcess::start(&origin, patient).await;
        for n in 0..40 {
            let (client, path) = failing(n);
            origin.script(&path, broken());
            assert_eq!(get(&edge, &client, &path).await.status, 503, "row {row}");
        }
        let (same, path) = failing(0);
        assert!(is_refused(&get(&edge, &same, &path).await), "row {row}: it is left alone");
        for _ in 0..5 {
            let reply = get(&edge, client, "/page").await;
            assert_eq!((reply.status.as_u16(), reply.text()), (200, "page"), "row {row}");
        }
    }
}

#[tokio::test]
async fn an_origin_that_fails_for_everybody_is_left_alone_after_ten_requests() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, patient).await;
    for n in 0..20 {
        let path = format!("/{n}");
        origin.script(&path, broken());
        let reply = get(&edge, &format!("192.0.2.{n}"), &path).await;
        assert_eq!(is_refused(&reply), n >= 10, "{n}: {reply:?}");
    }
}

#[tokio::test]
async fn forty_quiet_long_polls_open_no_breaker() {
    let (origin, gate) = (ScriptedOrigin::start().await, Gate::closed());
    origin.script("/page", ok("page").header("cache-control", "no-store"));
    let edge = EdgeProcess::start(&origin, |edge| {
        patient(edge);
        edge.origin[0].breaker.slow_call = HumanDuration::millis(100);
    })
    .await;
    let mut polls = JoinSet::new();
    for n in 0..40 {
        let path = format!("/poll/{n}");
        origin.script(&path, ok("news").header("cache-control", "no-store").wait_for(&gate));
        let url = format!("{}{path}", edge.url());
        polls.spawn(async move { Client::get(&url).await });
    }
    eventually("all of them wait", WAIT_TIMEOUT, async || {
        (edge.metric("edge_upstream_in_flight").await == 40.0).then_some(())
    })
    .await;
    meridian_tests::wait::pause(Duration::from_secs(1)).await; // ten times what is slow
    assert_eq!(get(&edge, "192.0.2.1", "/page").await.text(), "page");
    let breaker = format!("{}/v1/origins/origin-1/breaker", edge.admin());
    assert_eq!(Client::get(&breaker).await.json()["phase"], "closed");
    gate.open();
    for poll in polls.join_all().await {
        assert_eq!((poll.status.as_u16(), poll.text()), (200, "news"));
    }
}
