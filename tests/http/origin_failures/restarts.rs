//! Errors end with the restart of an origin, and `retry.wait_for_restart` prevents them.

use futures_util::future::join_all;
use http::Method;
use meridian_config::edge::Edge;
use meridian_config::units::HumanDuration;
use meridian_tests::client::{Client, Reply};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::tls_relay::TestAuthority;
use meridian_tests::variant::keep_origins_direct;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

use crate::caching::shield::tiers;
use crate::origin_failures::faulty_origin::{Fault, FaultyOrigin, Link};

const HOUR: HumanDuration = HumanDuration::secs(3_600);

/// Uses `origin`, with timers that outlast the test.
fn use_origin(edge: &mut Edge, origin: &FaultyOrigin) {
    edge.peers.retain(|name, _| name.as_str() != "origin-1");
    edge.origin[0] = origin.to_upstream("origin-1");
    let breaker = &mut edge.origin[0].breaker;
    breaker.cool_down = HOUR;
    breaker.cool_down_max = HOUR;
    breaker.ramp_up = HOUR;
    breaker.window = HOUR;
    edge.site[0].failure_ttl = Some(HOUR);
}

fn enable_wait(edge: &mut Edge) {
    edge.origin[0].retry.wait_for_restart = Some(HumanDuration::secs(60));
    edge.origin[0].retry.retries = 0;
}

/// An edge whose origin is down.
async fn start_edge(link: Link, change: impl FnOnce(&mut Edge)) -> (FaultyOrigin, EdgeProcess) {
    keep_origins_direct();
    let authority = TestAuthority::new();
    let origin = FaultyOrigin::new(link, &authority, false);
    let edge = EdgeProcess::in_front_of("127.0.0.1:1", |edge| {
        use_origin(edge, &origin);
        change(edge);
    })
    .await;
    (origin, edge)
}

async fn post(edge: &EdgeProcess, length: usize) -> Reply {
    Client::request(Method::POST, &format!("{}/", edge.url()), &[], vec![7; length].into()).await
}

async fn get_many(edge: &EdgeProcess) -> Vec<u16> {
    join_all((0..20).map(async |n| edge.get(&format!("/{n}")).await.status.as_u16())).await
}

async fn open_breaker(edge: &EdgeProcess) {
    eventually("the breaker is open", WAIT_TIMEOUT, async || {
        (post(edge, 0).await.status == 503).then_some(())
    })
    .await;
}

async fn wait_for_metric(edge: &EdgeProcess, name: &str, want: f64) {
    eventually(format!("{name} is {want}"), WAIT_TIMEOUT, async || {
        (edge.metric(name).await == want).then_some(())
    })
    .await;
}

async fn wait_for_ramp(edge: &EdgeProcess) {
    wait_for_metric(edge, "edge_breaker_state{upstream=\"origin-1\",state=\"ramping-up\"}", 1.0)
        .await;
}

async fn wait_for_connections(origin: &FaultyOrigin, count: usize) {
    let want = origin.state().sockets.len() + count;
    eventually("the origin is probed", WAIT_TIMEOUT, async || {
        (origin.state().sockets.len() >= want).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_restart_ends_the_errors_unless_the_origin_flaps() {
    for link in Link::ALL {
        let (mut origin, edge) = start_edge(link, |_| {}).await;
        open_breaker(&edge).await;
        origin.start();
        wait_for_ramp(&edge).await;
        assert_eq!(get_many(&edge).await, [204; 20], "{link:?}");
        assert_eq!(origin.state().taken.len(), 20, "a probe is no request");

        origin.stop().await;
        open_breaker(&edge).await;
        origin.start();
        wait_for_connections(&origin, 1).await;
        eventually("the probe has ended", WAIT_TIMEOUT, async || {
            (origin.state().open == 0).then_some(())
        })
        .await;
        assert_eq!(post(&edge, 0).await.status, 503, "{link:?}");
    }
}

#[tokio::test]
async fn a_restart_behind_a_proxy_ends_the_errors_unless_the_origin_flaps() {
    let origin = ScriptedOrigin::start().await;
    let edge = EdgeProcess::start(&origin, |edge| {
        let breaker = &mut edge.origin[0].breaker;
        breaker.refuse_after_errors = true;
        breaker.cool_down = HOUR;
        breaker.cool_down_max = HOUR;
        breaker.ramp_up = HOUR;
        breaker.window = HOUR;
    })
    .await;
    origin.script_default(status(502));
    open_breaker(&edge).await;
    origin.script_default(status(204));
    eventually("a request reaches the origin", WAIT_TIMEOUT, async || {
        (post(&edge, 0).await.status == 204).then_some(())
    })
    .await;
    assert_eq!(get_many(&edge).await, [204; 20]);

    origin.script_default(status(502));
    open_breaker(&edge).await;
    origin.script_default(status(204));
    assert_eq!(post(&edge, 0).await.status, 503);
}

#[tokio::test]
async fn a_port_forwarder_does_not_hide_a_restart() {
    let (mut origin, edge) = start_edge(Link::Tls, |_| {}).await;
    origin.state().closes_at_once = true;
    origin.start();
    open_breaker(&edge).await;
    wait_for_connections(&origin, 2).await;
    assert_eq!(post(&edge, 0).await.status, 503);
    origin.state().closes_at_once = false;
    wait_for_ramp(&edge).await;
}

#[tokio::test]
async fn no_edge_remembers_a_refused_connection_for_long() {
    keep_origins_direct();
    let mut origin = FaultyOrigin::new(Link::Tcp, &TestAuthority::new(), false);
    let tiers = tiers(|edge| use_origin(edge, &origin)).await;
    assert_eq!(tiers.child.get("/").await.status, 502);
    origin.start();
    eventually("the page is served", WAIT_TIMEOUT, async || {
        (tiers.child.get("/").await.status == 204).then_some(())
    })
    .await;
}

#[tokio::test]
async fn requests_wait_for_a_restart_up_to_max_queue() {
    for link in Link::ALL {
        let (mut origin, edge) = start_edge(link, |edge| {
            enable_wait(edge);
            edge.origin[0].max_queue = Some(21.try_into().unwrap());
            edge.origin[0].breaker.consecutive_failures = 1;
        })
        .await;
        let restarting = async {
            wait_for_metric(&edge, "edge_upstream_queue", 21.0).await;
            let shed = post(&edge, 0).await;
            assert!(shed.header("proxy-status").unwrap().contains("max_queue"), "{shed:?}");
            origin.start();
        };
        let (gets, upload, ()) = tokio::join!(get_many(&edge), post(&edge, 100_000), restarting);
        assert_eq!((gets, upload.status.as_u16()), (vec![204; 20], 204), "{link:?}");
        let taken = origin.state().taken.clone();
        assert_eq!((taken.len(), taken.concat().len()), (21, 100_000), "{link:?}");
    }
}

#[tokio::test]
async fn only_repeatable_requests_survive_a_crash() {
    let (mut origin, edge) = start_edge(Link::Tcp, enable_wait).await;
    origin.state().faults = vec![Fault::Hang; 21];
    origin.start();
    let restarting = async {
        eventually("all requests are taken", WAIT_TIMEOUT, async || {
            origin.state().faults.is_empty().then_some(())
        })
        .await;
        origin.stop().await;
        wait_for_metric(&edge, "edge_upstream_queue", 20.0).await;
        // This is refused at the latest, so the edge has seen that the origin is down.
        let starting = async {
            wait_for_metric(&edge, "edge_upstream_queue", 21.0).await;
            origin.start();
        };
        assert_eq!(tokio::join!(edge.get("/late"), starting).0.status, 204);
    };
    let (gets, order, ()) = tokio::join!(get_many(&edge), post(&edge, 1), restarting);
    assert_eq!((gets, order.status.as_u16()), (vec![204; 20], 502));
    assert_eq!(origin.state().taken.concat(), [7]);
}

#[tokio::test]
async fn the_wait_ends() {
    let wait = Some(HumanDuration::millis(200));
    let (_origin, edge) =
        start_edge(Link::Tcp, |edge| edge.origin[0].retry.wait_for_restart = wait).await;
    for _ in 0..2 {
        assert_eq!(post(&edge, 1).await.problem_code(), "upstream_connection_refused");
    }
}

#[tokio::test]
async fn a_backup_or_a_stale_response_comes_before_the_wait() {
    let backup = ScriptedOrigin::start().await;
    backup.script_default(
        ok("backup")
            .header("cache-control", "max-age=1")
            .header("age", "9")
            .header("etag", "\"1\""),
    );
    let (_origin, edge) = start_edge(Link::Tcp, |edge| {
        enable_wait(edge);
        edge.site[0].backup_origins.push(backup.url().parse().unwrap());
    })
    .await;
    let requests = async {
        for _ in 0..2 {
            assert_eq!(edge.get("/").await.text(), "backup");
        }
        drop(backup);
        assert_eq!(edge.get("/").await.text(), "backup");
    };
    tokio::select! {
        () = requests => {}
        () = wait_for_metric(&edge, "edge_upstream_queue", 1.0) => panic!("a request waits"),
    }
}
