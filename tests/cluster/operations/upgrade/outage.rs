//! The new process has the disk while the old one still serves slow requests.

use http::Method;
use http_body_util::BodyExt as _;
use meridian_config::edge::Edge;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::{ClientProtocol, EdgeProcess};
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::{Signal, is_meridian_process, send_signal, wait_for_exits};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually, timer};
use serde_json::json;
use tokio::task::JoinSet;

use super::Service;
use super::content::{cluster, with_disk};

/// Larger than the buffers of a connection.
const DOWNLOAD: usize = 12 << 20;

fn with_long_drain(edge: &mut Edge) {
    with_disk(edge);
    edge.accept.drain_timeout = timer(30_000);
    // A page with one request is then only in memory.
    edge.disk.as_mut().unwrap().min_uses = Some(3.try_into().unwrap());
}

fn build_page() -> Script {
    ok("page").header("cache-control", "max-age=600")
}

/// Sends a request, and waits until the origin has it.
async fn begin_request(
    edge: &EdgeProcess,
    origin: &ScriptedOrigin,
    method: Method,
    path: &str,
) -> JoinSet<Reply> {
    let before = origin.count(path);
    let url = format!("{}{path}", edge.url());
    let mut request = JoinSet::new();
    request.spawn(async move { Client::request(method, &url, &[], "".into()).await });
    eventually("the origin has the request", WAIT_TIMEOUT, async || {
        (origin.count(path) > before).then_some(())
    })
    .await;
    request
}

async fn kill_new_process(service: &mut Service) {
    let new = std::mem::take(&mut service.pid);
    send_signal(new, Signal::KILL);
    wait_for_exits(&[new]).await;
}

async fn start_again(service: &mut Service) {
    service.edge.start_again().await;
    let status = format!("{}/v1/status", service.edge.admin());
    eventually("the disk is loaded", WAIT_TIMEOUT, async || {
        (Client::get(&status).await.json().pointer("/disk/state")? == "on").then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_upgrade_during_a_slow_download_loses_no_page() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(build_page());
    origin.script("/download", build_page().body(vec![b'x'; DOWNLOAD]));
    let (_replica, control, edge, _home) = cluster(&origin, with_long_drain).await;
    let mut service = Service::of(edge);
    let mut paths: Vec<String> = (0..20).map(|n| format!("/{n}")).collect();
    for path in paths.iter().map(String::as_str).chain(["/download"]) {
        assert_eq!(service.edge.get(path).await.status, 200);
    }
    origin.script_default(status(503));
    origin.script("/download", status(503));
    // The second download comes from the disk that its process gives away.
    for _ in 0..2 {
        let mut client = Client::http1(service.edge.url()).await.unwrap();
        let download = client.send_streaming(get("/download")).await.unwrap();
        let old = service.begin_upgrade().await;
        for path in &paths {
            let reply = service.edge.get(path).await;
            assert!(reply.is_hit(), "{path}: {reply:?}");
        }
        let purged = paths.pop().unwrap();
        control.purge_everywhere(&json!({"url": purged})).await;
        assert_eq!(service.edge.get(&purged).await.status, 503);
        assert!(is_meridian_process(old));
        assert_eq!(download.into_body().collect().await.unwrap().to_bytes().len(), DOWNLOAD);
        drop(client);
        wait_for_exits(&[old]).await;
    }
}

#[tokio::test]
async fn the_new_process_drops_what_the_old_one_invalidates_or_withdraws() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(build_page());
    origin.script(
        "/withdrawn",
        ok("page").header("cache-control", "max-age=0, stale-if-error=600").header("etag", "\"1\""),
    );
    let edge = EdgeProcess::start(&origin, |edge| {
        with_long_drain(edge);
        edge.site[0].serve_stale_after = Some(timer(30_000));
    })
    .await;
    let mut service = Service::of(edge);
    let paths = ["/kept", "/posted", "/withdrawn"];
    for path in paths {
        service.edge.get(path).await;
    }
    let [saved, removed] = [Gate::closed(), Gate::closed()];
    origin.script("/form", status(303).header("location", "/posted").wait_for(&saved));
    origin.script("/withdrawn", status(403).wait_for(&removed));
    let post = begin_request(&service.edge, &origin, Method::POST, "/form").await;
    let revalidation = begin_request(&service.edge, &origin, Method::GET, "/withdrawn").await;
    paths.iter().for_each(|path| origin.script(path, status(503)));

    let old = service.begin_upgrade().await;
    for path in paths {
        assert_eq!(service.edge.get(path).await.text(), "page", "{path}");
    }
    removed.open();
    assert_eq!(revalidation.join_all().await[0].status, 403);
    saved.open();
    assert_eq!(post.join_all().await[0].status, 303);
    for restarts in [false, true] {
        if restarts {
            wait_for_exits(&[old]).await;
            kill_new_process(&mut service).await;
            start_again(&mut service).await;
        }
        for (path, want) in paths.into_iter().zip([200, 503, 503]) {
            assert_eq!(service.edge.get(path).await.status, want, "{path}, {restarts}");
        }
    }
}

#[tokio::test]
async fn an_invalidation_outlives_a_new_process_that_dies() {
    let origin = ScriptedOrigin::start().await;
    origin.script("/posted", build_page());
    let mut service = Service::of(EdgeProcess::start(&origin, with_long_drain).await);
    service.edge.get("/posted").await;
    let saved = Gate::closed();
    origin.script("/posted", status(204).wait_for(&saved));
    let post = begin_request(&service.edge, &origin, Method::POST, "/posted").await;
    origin.script("/posted", status(503));
    let old = service.begin_upgrade().await;
    assert_eq!(service.edge.get("/posted").await.text(), "page");
    kill_new_process(&mut service).await;
    saved.open();
    assert_eq!(post.join_all().await[0].status, 204);
    wait_for_exits(&[old]).await;
    start_again(&mut service).await;
    assert_eq!(service.edge.get("/posted").await.status, 503);
}

#[tokio::test]
async fn the_tombstones_of_a_shield_outlast_its_process() {
    let origin = ScriptedOrigin::start().await;
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, "a-secret-of-all-the-nodes").unwrap();
    let table = format!("secret_file = {secret:?}");
    let folder = home.path().join("disk");
    let mut shield =
        EdgeProcess::with_protocol(ClientProtocol::ClearText, &origin.address(), |edge| {
            with_long_drain(edge);
            edge.disk.as_mut().unwrap().folder.clone_from(&folder);
            edge.name = "iad-1".parse().unwrap();
            edge.shield = Some(toml::from_str(&table).unwrap());
        })
        .await;
    let child = EdgeProcess::start(&origin, |edge| {
        edge.site[0].serve_stale_after = Some(timer(30_000));
        edge.peers.insert("iad-1".parse().unwrap(), shield.address().parse().unwrap());
        edge.origin.push(toml::from_str("name = 'iad-1'\nconnect_timeout = '1m'").unwrap());
        edge.shield = Some(toml::from_str(&format!("nodes = ['iad-1']\n{table}")).unwrap());
    })
    .await;
    let paths = ["/crash", "/restart", "/upgrade", "/late", "/kept"];
    origin.script_default(ok("page").header("cache-control", "max-age=0, stale-if-error=600"));
    for path in paths {
        assert_eq!(child.get(path).await.text(), "page");
    }

    origin.script_default(status(403));
    shield.get("/crash").await;
    let is_saved = async || folder.join("cached.tombstones").exists().then_some(());
    eventually("the tombstone is on disk", WAIT_TIMEOUT, is_saved).await;
    shield.restart(Signal::KILL).await;
    shield.get("/restart").await;
    shield.restart(Signal::TERM).await;
    shield.get("/upgrade").await;
    let deleted = Gate::closed();
    origin.script_default(status(204).wait_for(&deleted));
    let late = begin_request(&shield, &origin, Method::DELETE, "/late").await;
    origin.script_default(status(500));
    let mut service = Service::of(shield);
    let old = service.begin_upgrade().await;
    service.edge.get("/other").await; // answered once the new process has the disk
    deleted.open();
    assert_eq!(late.join_all().await[0].status, 204);
    wait_for_exits(&[old]).await;

    for path in paths {
        let reply = child.get(path).await;
        assert_eq!(reply.text() == "page", path == "/kept", "{path}: {reply:?}");
    }
}

#[tokio::test]
async fn an_old_connection_gets_no_page_after_its_purge_is_effective() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(build_page());
    let (_replica, control, edge, _home) = cluster(&origin, with_long_drain).await;
    let mut service = Service::of(edge);
    let mut client = Client::http1(service.edge.url()).await.unwrap();
    assert_eq!(client.get_path("/page").await.status, 200);
    origin.script_default(status(503));
    let old = service.begin_upgrade().await;
    control.purge_everywhere(&json!({"url": "/page"})).await;
    // The old process may have closed the idle connection.
    if let Ok(reply) = client.send(get("/page")).await {
        assert_eq!(reply.status, 503, "{reply:?}");
    }
    assert_eq!(service.edge.get("/page").await.status, 503);
    wait_for_exits(&[old]).await;
}
