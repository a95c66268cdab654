//! Requests leave a frozen shield or edge, and stay with one that waits for a slow origin.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use meridian_config::edge::Upstream;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::cluster::{Cluster, address};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::{FrozenProcess, freeze};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, scaled, timer};
use tokio::time::timeout;

const SECRET: &str = "a-secret-of-all-the-nodes";

/// The probe timeout of edges, in milliseconds.
const PROBE_TIMEOUT: u64 = 600;

/// Responses that stop after their first half, and whether they can be resumed.
const DOWNLOADS: [(&str, bool); 5] = [
    ("/ranged", true),
    ("/ignores-range", true),
    ("/private", true),
    ("/changed", false),
    ("/no-validator", false),
];

/// A shield and an edge that uses it, without a control plane.
async fn start_tiers(origin: &ScriptedOrigin) -> (EdgeProcess, EdgeProcess) {
    let (mut shields, edge) = start_shields_and_edge(origin, &["iad-1"]).await;
    (shields.remove(0), edge)
}

async fn start_shields_and_edge(
    origin: &ScriptedOrigin,
    names: &[&str],
) -> (Vec<EdgeProcess>, EdgeProcess) {
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, SECRET).unwrap();
    let mut shields = Vec::new();
    for name in names {
        let shield = EdgeProcess::start(origin, |edge| {
            edge.name = name.parse().unwrap();
            edge.shield = Some(toml::from_str(&format!("secret_file = {secret:?}")).unwrap());
        });
        shields.push(shield.await);
    }
    let edge = EdgeProcess::start(origin, |edge| {
        let limit = timer(PROBE_TIMEOUT);
        let keys =
            format!("secret_file = {secret:?}\nnodes = {names:?}\nprobe_timeout = '{limit}'");
        edge.shield = Some(toml::from_str(&keys).unwrap());
        for (name, shield) in names.iter().zip(&shields) {
            let mut upstream = Upstream { name: name.parse().unwrap(), ..edge.origin[0].clone() };
            upstream.health.passive_failures = 0;
            upstream.breaker.enabled = Some(false);
            edge.origin.push(upstream);
            edge.peers.insert(name.parse().unwrap(), address(shield.url()).parse().unwrap());
        }
    })
    .await;
    (shields, edge)
}

fn is_via(reply: &Reply, node: &str) -> bool {
    reply.headers.get_all("via").iter().any(|via| via.to_str().unwrap().contains(node))
}

/// Answers the first request for `path` with `first`, and all others with `later`.
fn script_twice(origin: &ScriptedOrigin, path: &str, first: Script, later: Script) {
    let is_first = AtomicBool::new(true);
    origin.script_fn(path, move |_: &ReceivedRequest| {
        if is_first.swap(false, Ordering::Relaxed) { first.clone() } else { later.clone() }
    });
}

/// No first request gets its whole response.
fn script_stalls(origin: &ScriptedOrigin) {
    let never = Gate::closed();
    for path in ["/page", "/order"] {
        script_twice(origin, path, ok("first").wait_for(&never), ok("second"));
    }
    let half = ok("01234").header("content-length", "10").then_wait_for(&never, "56789");
    let whole = ok("0123456789");
    let rest = status(206).header("content-range", "bytes 5-9/10").body("56789");
    let tag = |script: &Script, tag, cache| {
        script.clone().header("etag", tag).header("cache-control", cache)
    };
    let public = |script| tag(script, "\"1\"", "max-age=600");
    let private = |script| tag(script, "\"1\"", "private");
    let (first, rest, all) = (public(&half), public(&rest), public(&whole));
    let is_first = AtomicBool::new(true);
    origin.script_fn("/ranged", move |seen: &ReceivedRequest| match seen.header("range") {
        _ if is_first.swap(false, Ordering::Relaxed) => first.clone(),
        Some("bytes=5-9") => rest.clone(),
        _ => all.clone(),
    });
    script_twice(origin, "/ignores-range", public(&half), public(&whole));
    script_twice(origin, "/private", private(&half), private(&whole));
    script_twice(origin, "/changed", public(&half), tag(&whole, "\"2\"", "max-age=600"));
    script_twice(origin, "/no-validator", half.clone(), whole.clone());
}

/// Reads the first half of a download.
async fn begin_download(url: &str, path: &str) -> (Client, Incoming) {
    let mut client = Client::http1(url).await.unwrap();
    let mut body = client.send_streaming(get(path)).await.unwrap().into_body();
    assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "01234", "{path}");
    (client, body)
}

/// Freezes the process `pid` while requests to `url` wait for it, and checks what becomes of each.
async fn freeze_under_requests(origin: &ScriptedOrigin, url: &str, pid: u32) -> FrozenProcess {
    script_stalls(origin);
    let mut downloads = Vec::new();
    for (path, _) in DOWNLOADS {
        downloads.push(begin_download(url, path).await);
    }
    let (page, order) = (format!("{url}/page"), format!("{url}/order"));
    let (page, order, frozen) = tokio::join!(
        Client::get(&page),
        Client::request(Method::POST, &order, &[], Bytes::from("one book")),
        async {
            let have_arrived = || origin.count("/page") > 0 && origin.count("/order") > 0;
            eventually("requests wait", WAIT_TIMEOUT, async || have_arrived().then_some(())).await;
            freeze(pid)
        }
    );
    assert_eq!((page.status.as_u16(), page.text()), (200, "second"), "{page:?}");
    assert_eq!((order.status.as_u16(), origin.count("/order")), (504, 1), "{order:?}");
    for ((path, resumes), (_client, body)) in DOWNLOADS.into_iter().zip(downloads) {
        let rest = timeout(scaled(WAIT_TIMEOUT), body.collect()).await.expect(path);
        let rest = rest.ok().map(|rest| rest.to_bytes());
        assert_eq!(rest, resumes.then(|| Bytes::from("56789")), "{path}");
    }
    frozen
}

#[tokio::test]
async fn requests_leave_a_frozen_shield_until_it_thaws() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("other"));
    let (mut shield, edge) = start_tiers(&origin).await;
    let frozen = freeze_under_requests(&origin, edge.url(), shield.process().pid()).await;
    assert_eq!(origin.requests("/ranged")[1].header("range"), Some("bytes=5-9"));
    let cached = edge.get("/ranged").await;
    assert_eq!((cached.text(), origin.count("/ranged")), ("0123456789", 2), "{cached:?}");

    let errors = edge.metric("edge_fetch_errors_total").await;
    let order = Client::request(Method::POST, &format!("{}/new", edge.url()), &[], "".into()).await;
    assert_eq!(order.status, 200, "{order:?}");
    assert_eq!(edge.metric("edge_fetch_errors_total").await, errors, "new requests avoid it");

    drop(frozen);
    eventually("the shield is used again", WAIT_TIMEOUT, async || {
        let url = format!("{}/new", edge.url());
        is_via(&Client::request(Method::POST, &url, &[], "".into()).await, "iad-1").then_some(())
    })
    .await;
}

#[tokio::test]
async fn edges_probe_a_shield_that_a_front_door_reports() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/page", ok("page").header("cache-control", "max-age=600"));
    let (mut shield, mut edge) = start_tiers(&origin).await;
    let url = format!("{}/page", edge.url());
    let from_front = [("meridian-secret", SECRET), ("x-forwarded-for", "127.0.0.1")];
    Client::get_with(&url, &from_front).await;
    let _frozen = freeze(shield.process().pid());
    let report = [&from_front[..], &[("meridian-hung-edge", "iad-1")]].concat();
    let reply = Client::get_with(&url, &report).await;
    assert!(is_via(&reply, "iad-1"), "a hit, so no request has waited: {reply:?}");
    eventually("the edge notices", WAIT_TIMEOUT, async || {
        edge.process().stderr().contains("edge does not respond").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_waiting_request_finds_out_that_its_next_shield_hangs() {
    let origin = ScriptedOrigin::start().await;
    let gate = Gate::closed();
    let page = ok("page").header("cache-control", "no-store");
    script_twice(&origin, "/page", page.clone(), page.wait_for(&gate));
    let names = ["iad-1", "iad-2"];
    let (mut shields, mut edge) = start_shields_and_edge(&origin, &names).await;
    let url = format!("{}/page", edge.url());
    let unused = usize::from(is_via(&Client::get(&url).await, "iad-1"));
    let _frozen = freeze(shields[unused].process().pid());
    let (reply, ()) = tokio::join!(Client::get(&url), async {
        eventually("the edge notices", WAIT_TIMEOUT, async || {
            let log = edge.process().stderr();
            let mut hung = log.lines().filter(|line| line.contains("edge does not respond"));
            hung.any(|line| line.contains(names[unused])).then_some(())
        })
        .await;
        gate.open();
    });
    assert!(is_via(&reply, names[1 - unused]), "the request has not moved: {reply:?}");
}

#[tokio::test]
async fn requests_stay_with_a_shield_whose_origin_is_slow() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/slow", ok("late").with_delay(timer(PROBE_TIMEOUT * 3).get()));
    let (_shield, edge) = start_tiers(&origin).await;
    let reply = edge.get("/slow").await;
    assert!(reply.text() == "late" && is_via(&reply, "iad-1"), "{reply:?}");
    assert_eq!(origin.count("/slow"), 1);
}

#[tokio::test]
async fn requests_leave_a_frozen_edge_without_the_control_plane() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("other"));
    let cluster = Cluster::start(&[&origin.url(), "--regions", "fra,nrt"]).await;
    let file = cluster.file();
    for edge in &file.edges {
        eventually(format!("{} has clients", edge.name), WAIT_TIMEOUT, async || {
            let url = format!("{}/other?meridian-from={}", file.site, edge.region);
            is_via(&Client::get(&url).await, &edge.name).then_some(())
        })
        .await;
    }
    let _control = freeze(file.controls[0].pid.unwrap());
    let _edge = freeze_under_requests(&origin, &file.site, cluster.edge("fra").pid.unwrap()).await;
    let order = Client::request(Method::POST, &format!("{}/new", file.site), &[], "".into()).await;
    assert!(order.status == 200 && is_via(&order, "nrt-1"), "new requests avoid it: {order:?}");
}
