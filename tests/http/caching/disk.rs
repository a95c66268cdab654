//! The disk behind the store: what outlives a restart of the edge, and what does not.

mod immutable;
mod larger_than_memory;
mod many_posts;

use std::fs;
use std::path::Path;

use bytes::Bytes;
use http::Method;
use meridian_config::edge::disk::Disk;
use meridian_config::edge::{Edge, Profile, RangeFill};
use meridian_config::units::ByteSize;
use meridian_tests::client::{Client, Reply, get};
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{Gate, Script, ScriptedOrigin, ok};
use meridian_tests::process::IS_PORTABLE;
use meridian_tests::raw_client::{RawClient, RawEvent};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::access::fixtures::site;
use crate::caching::purges::follow;
use crate::control_plane::mock_replica::Replica;

const URLS: &str = "edge_disk_urls";

/// An edge with a disk in `folder`.
async fn with_disk(
    origin: &ScriptedOrigin,
    folder: &Path,
    change: impl FnOnce(&mut Edge),
) -> EdgeProcess {
    EdgeProcess::start(origin, |edge| {
        let disk = Disk::new(folder.join("disk"));
        edge.disk = Some(Disk { capacity: ByteSize::gib(1), keep_free: ByteSize::mib(1), ..disk });
        // A request waits 250 ms for the disk, but 10 s if its origin is unhealthy. It is used all the same.
        for upstream in &mut edge.origin {
            upstream.health.path = Some("/unhealthy".to_owned());
            upstream.health.unhealthy_after = 1.try_into().unwrap();
            upstream.health.healthy_after = 1_000.try_into().unwrap();
        }
        change(edge);
    })
    .await
}

async fn start(change: impl FnOnce(&mut Edge)) -> (ScriptedOrigin, EdgeProcess, TempDir) {
    let (origin, folder) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let edge = with_disk(&origin, folder.path(), change).await;
    (origin, edge, folder)
}

fn lasting(body: impl Into<Bytes>) -> Script {
    ok(body).header("cache-control", "max-age=3600").header("etag", "\"v1\"")
}

/// Makes `paths` popular, and waits until the disk has them.
async fn keep(edge: &EdgeProcess, paths: &[&str]) {
    for path in paths {
        for _ in 0..3 {
            assert_eq!(edge.get(path).await.status, 200, "{path}");
        }
    }
    eventually("all is on disk", WAIT_TIMEOUT, async || {
        (edge.metric(URLS).await >= paths.len() as f64).then_some(())
    })
    .await;
}

/// Waits until the edge knows again what is on its disk, and that its origin is unhealthy.
async fn known(edge: &EdgeProcess, urls: usize) {
    eventually("the lists are read", WAIT_TIMEOUT, async || {
        let is_unhealthy = edge.metric(r#"edge_upstream_up{upstream="origin-1"}"#).await == 0.0;
        (is_unhealthy && edge.metric(URLS).await >= urls as f64).then_some(())
    })
    .await;
}

async fn ask(edge: &EdgeProcess, method: Method, path: &str, fields: &[(&str, &str)]) -> Reply {
    Client::request(method, &format!("{}{path}", edge.url()), fields, Bytes::new()).await
}

#[tokio::test]
async fn content_outlives_restarts() {
    let (origin, mut edge, _folder) = start(|_| {}).await;
    let large = Bytes::from(vec![b'x'; 3 << 20]);
    origin.script("/small", lasting("small"));
    origin.script("/large", lasting(large.clone()).header("content-type", "image/png"));
    origin.script_fn("/varies", |seen| {
        lasting(seen.header("plan").unwrap_or("none").to_owned()).header("vary", "plan")
    });
    for plan in ["free", "paid"] {
        assert_eq!(ask(&edge, Method::GET, "/varies", &[("plan", plan)]).await.text(), plan);
    }
    keep(&edge, &["/small", "/large", "/varies"]).await;
    let before = ["/small", "/large", "/varies"].map(|path| origin.count(path));
    for signal in [Signal::TERM, Signal::KILL, Signal::TERM] {
        edge.restart(signal).await;
        known(&edge, 3).await;
        let first = edge.get("/small").await;
        assert_eq!((first.text(), first.header("etag")), ("small", Some("\"v1\"")));
        assert!(first.cache_status().starts_with("fra-1; hit; ttl="), "{}", first.cache_status());
        assert!(first.cache_status().ends_with("; detail=disk"), "{}", first.cache_status());
        let second = edge.get("/small").await;
        assert!(!second.cache_status().contains("detail"), "it is in memory by now");

        let part = ask(&edge, Method::GET, "/large", &[("range", "bytes=1048570-1048579")]).await;
        assert_eq!((part.status.as_u16(), part.text()), (206, "xxxxxxxxxx"));
        let same = ask(&edge, Method::GET, "/large", &[("if-none-match", "\"v1\"")]).await;
        assert_eq!(same.status, 304);
        let whole = edge.get("/large").await;
        assert!(whole.body == large && whole.cache_status().ends_with("; detail=disk"));
        let head = ask(&edge, Method::HEAD, "/varies", &[("plan", "paid")]).await;
        assert_eq!((head.status.as_u16(), head.header("content-length")), (200, Some("4")));
        let cached = [("plan", "free"), ("cache-control", "only-if-cached")];
        assert_eq!(ask(&edge, Method::GET, "/varies", &cached).await.text(), "free");
    }
    assert_eq!(["/small", "/large", "/varies"].map(|path| origin.count(path)), before);
}

#[tokio::test]
async fn purged_content_does_not_come_back() {
    let (origin, mut edge, _folder) = start(|_| {}).await;
    let paths = ["/tag", "/url", "/posted", "/prefix/a", "/soft", "/kept"];
    for path in paths {
        origin.script(path, lasting(path.to_owned()).header("surrogate-key", path));
    }
    keep(&edge, &paths).await;
    let purges = [
        r#"{"tag":"/tag"}"#,
        r#"{"url":"/url"}"#,
        r#"{"prefix":"/prefix/"}"#,
        r#"{"tag":"/soft","soft":true}"#,
    ];
    for purge in purges {
        let url = format!("{}/v1/purges", edge.admin());
        let reply =
            Client::request(Method::POST, &url, &[], Bytes::from_static(purge.as_bytes())).await;
        assert_eq!(reply.status, 200, "{purge}: {}", reply.text());
    }
    assert_eq!(ask(&edge, Method::DELETE, "/posted", &[]).await.status, 200);
    let before = paths.map(|path| origin.count(path));
    edge.restart(Signal::KILL).await;
    known(&edge, 1).await;
    for (path, before) in paths.into_iter().zip(before) {
        assert_eq!(edge.get(path).await.text(), path);
        let asked = origin.requests(path).split_off(before);
        let conditions: Vec<_> = asked.iter().map(|seen| seen.header("if-none-match")).collect();
        let want: &[Option<&str>] = match path {
            "/kept" => &[],
            "/soft" => &[Some("\"v1\"")], // stale, but known
            _ => &[None],                 // a 304 would bring it back
        };
        assert_eq!(conditions, want, "{path}");
    }
}

#[tokio::test]
async fn many_requests_cost_one_read() {
    let (origin, mut edge, _folder) = start(|_| {}).await;
    origin.script("/a", lasting(vec![b'a'; 50_000]));
    keep(&edge, &["/a"]).await;
    let before = origin.count("/a");
    edge.restart(Signal::TERM).await;
    known(&edge, 1).await;
    let mut crowd = JoinSet::new();
    for _ in 0..300 {
        let url = format!("{}/a", edge.url());
        crowd.spawn(async move { Client::get(&url).await });
    }
    let replies = crowd.join_all().await;
    assert!(replies.iter().all(|reply| reply.status == 200 && reply.body.len() == 50_000));
    assert_eq!(edge.metric("edge_disk_recalls_total").await, 1.0);
    assert_eq!(origin.count("/a"), before);
}

#[tokio::test]
async fn possibly_personal_responses_stay_off_the_disk() {
    let (origin, mut edge, _folder) = start(|edge| {
        let site = "name = \"default\"\ndefault = true\norigins = [\"origin-1\"]\n\
            [[rule]]\nname = \"ruled\"\ndisk = false\nwhen = { path = [\"/ruled\"] }";
        for site_ in &mut edge.site {
            *site_ = toml::from_str(site).unwrap();
            site_.profile = Profile::Rfc;
        }
    })
    .await;
    let public = |body: &'static str| lasting(body).header("cache-control", "public");
    origin.script("/kept", lasting("kept"));
    origin.script("/cookie", public("cookie").header("set-cookie", "a=b"));
    origin.script("/authorized", public("authorized"));
    origin.script("/ruled", lasting("ruled"));
    let fields =
        |path: &str| if path == "/authorized" { &[("authorization", "x")][..] } else { &[] };
    let paths = ["/cookie", "/authorized", "/ruled"];
    for path in paths.iter().chain(paths.iter()).chain(paths.iter()) {
        assert_eq!(ask(&edge, Method::GET, path, fields(path)).await.status, 200);
    }
    assert_eq!(paths.map(|path| origin.count(path)), [1, 1, 1], "all are stored");
    keep(&edge, &["/kept"]).await;
    edge.restart(Signal::TERM).await;
    known(&edge, 1).await;
    assert_eq!(edge.metric(URLS).await, 1.0);
    for path in paths {
        assert_eq!(ask(&edge, Method::GET, path, fields(path)).await.status, 200);
        assert_eq!(origin.count(path), 2, "{path}");
    }
}

#[tokio::test]
async fn slices_outlive_restarts() {
    let (origin, mut edge, folder) = start(|edge| {
        for site in &mut edge.site {
            site.range_fill = Some(RangeFill::Slices);
            site.slice_size = ByteSize::kib(128);
        }
    })
    .await;
    let content = crate::caching::origin_file::bytes(300_000, 1);
    crate::caching::origin_file::File::at(&origin, "/a", content.clone(), "\"v1\"");
    for _ in 0..3 {
        assert_eq!(edge.get("/a").await.body, content);
    }
    eventually("head and slices are on disk", WAIT_TIMEOUT, async || {
        (edge.metric(URLS).await >= 4.0).then_some(())
    })
    .await;
    let before = origin.count("/a");
    edge.restart(Signal::KILL).await;
    known(&edge, 4).await;
    let part = ask(&edge, Method::GET, "/a", &[("range", "bytes=131070-131080")]).await;
    assert_eq!((part.status.as_u16(), part.body), (206, content.slice(131_070..=131_080)));
    assert_eq!(edge.get("/a").await.body, content);
    assert_eq!(origin.count("/a"), before);

    // The store knows the slices, and the disk loses them.
    damage(folder.path(), 1);
    assert_eq!(edge.get("/a").await.body, content);
    assert!(origin.count("/a") > before);
}

/// Bytes that identify their position.
fn numbered(length: usize) -> Bytes {
    (0..length.div_ceil(8)).flat_map(|n| (n * 31).to_le_bytes()).take(length).collect()
}

#[tokio::test]
async fn a_full_store_takes_back_only_what_is_requested_again_or_needs_it() {
    let (origin, mut edge, _folder) = start(|edge| {
        edge.cache.capacity = ByteSize::mib(1);
        edge.cache.max_body = ByteSize::kib(32);
    })
    .await;
    let paths = ["/again", "/text", "/confirmed", "/removed"];
    for path in paths {
        let kind = if path == "/text" { "text/plain" } else { "image/png" };
        origin.script(path, lasting(vec![b'a'; 5_000]).header("content-type", kind));
    }
    keep(&edge, &paths).await;
    edge.restart(Signal::TERM).await;
    known(&edge, paths.len()).await;
    for path in (0..50).map(|number| format!("/fills/{number}")) {
        origin.script(&path, lasting(numbered(30_000)));
        edge.get(&path).await;
    }
    let in_memory = async |path: &str| {
        let explained = Client::get(&format!("{}/v1/explain?url={path}", edge.admin())).await;
        explained.json()["disk"]["in_memory"] == true
    };
    // What a reader thread has fetched is always kept, and only Linux can read without one.
    for is_taken in if IS_PORTABLE { vec![true] } else { vec![false, true] } {
        let hit = edge.get("/again").await;
        assert!(hit.body.len() == 5_000 && hit.cache_status().ends_with("; detail=disk"));
        assert_eq!(in_memory("/again").await, is_taken);
    }
    ask(&edge, Method::GET, "/text", &[("accept-encoding", "gzip")]).await;
    assert!(in_memory("/text").await, "its encoding would be made for each request");
    for (path, is_soft) in [("/confirmed", true), ("/removed", false)] {
        let purge = format!(r#"{{"selectors": [{{"url": "{path}"}}], "soft": {is_soft}}}"#);
        let purges = format!("{}/v1/purges", edge.admin());
        assert!(
            Client::request(Method::POST, &purges, &[], purge.into()).await.status.is_success()
        );
        let status = edge.get(path).await.cache_status().to_owned();
        assert!(status.contains(if is_soft { "fwd=stale" } else { "fwd=uri-miss" }), "{status}");
    }
}

#[tokio::test]
async fn large_bodies_are_sent_from_disk() {
    let (origin, mut edge, _folder) = start(|_| {}).await;
    let bodies = [("/0", 65_537), ("/1", 1 << 20), ("/2", (12 << 20) + 4_095)];
    for (path, length) in bodies {
        let image = lasting(numbered(length)).header("content-type", "image/png");
        origin.script(path, image);
    }
    keep(&edge, &bodies.map(|(path, _)| path)).await;
    let before = bodies.map(|(path, _)| origin.count(path));
    edge.restart(Signal::KILL).await;
    known(&edge, 3).await;
    let mut client = RawClient::connect(edge.url()).await;
    for (path, length) in bodies {
        let whole = numbered(length);
        for fields in ["", "", "Connection: x-nothing\r\n", ""] {
            let request = format!("GET {path} HTTP/1.1\r\nHost: h\r\n{fields}\r\n");
            client.send(request.as_bytes()).await;
            let RawEvent::Response(answer) = client.next_event().await else {
                panic!("{path}: it has ended")
            };
            assert!(answer.body == whole, "{path} {fields:?}");
            assert!(answer.header("cache-status").unwrap().ends_with("detail=disk"));
        }
        let mut http2 = Client::http2(edge.url()).await.unwrap();
        assert!(http2.send(get(path)).await.unwrap().body == whole, "{path} over HTTP/2");
        let last = length - 1;
        let ranges = format!("bytes=0-9,65530-65536,{}-{last}", last - 2);
        let several = ask(&edge, Method::GET, path, &[("range", &ranges)]).await;
        assert_eq!(several.status, 206);
        for part in [&whole[..10], &whole[65_530..=65_536], &whole[last - 2..]] {
            assert!(several.body.windows(part.len()).any(|found| found == part), "{path}");
        }
    }
    assert_eq!(bodies.map(|(path, _)| origin.count(path)), before);
    assert!(edge.metric("edge_store_bytes").await < 100_000.0, "they are not in memory");
    let url = format!("{}/v1/explain?url=/1", edge.admin());
    let explained = Client::get(&url).await.json();
    assert_eq!(
        (&explained["disk"]["in_memory"], &explained["next"]["decision"]),
        (&true.into(), &"hit".into())
    );
    edge.restart(Signal::TERM).await;
    known(&edge, 3).await;
    let explained = Client::get(&url).await.json();
    assert_eq!(
        (&explained["disk"]["in_memory"], &explained["next"]["decision"]),
        (&false.into(), &"hit".into())
    );
    assert_eq!(explained["stored"][0]["body_bytes"], 1 << 20);
}

/// Overwrites each file that has stored responses, except for so many per cent at its beginning.
fn damage(folder: &Path, spared: usize) {
    for entry in fs::read_dir(folder.join("disk")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|kind| kind == "segment") {
            let mut bytes = fs::read(&path).unwrap();
            let spared = bytes.len() * spared / 100;
            bytes.iter_mut().skip(spared).for_each(|byte| *byte ^= 0x55);
            fs::write(&path, bytes).unwrap();
        }
    }
}

#[tokio::test]
async fn disk_faults_cause_no_errors() {
    let (origin, mut edge, folder) = start(|_| {}).await;
    let paths: Vec<String> = (0..20).map(|n| format!("/{n}")).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    for path in &paths {
        origin.script(path, lasting(path.repeat(10_000)));
    }
    keep(&edge, &paths).await;
    edge.process().signal(Signal::KILL);
    edge.process().wait().await;
    damage(folder.path(), 50);
    edge.start_again().await;
    for path in &paths {
        assert_eq!(edge.get(path).await.text(), path.repeat(10_000), "{path}");
    }
    let fetched: usize = paths.iter().map(|path| origin.count(path) - 1).sum();
    assert!((1..=20).contains(&fetched), "{fetched} were damaged");

    let file = folder.path().join("file");
    fs::write(&file, "not a folder").unwrap();
    let edge = with_disk(&origin, &file, |_| {}).await;
    assert_eq!(edge.get("/1").await.text(), "/1".repeat(10_000));
    assert_eq!(edge.metric("edge_disk_on").await, 0.0);
}

/// An edge with a file on its disk whose last hundredth is damaged. That is further behind than what is checked when
/// it comes back.
async fn with_damaged_end() -> (ScriptedOrigin, EdgeProcess, TempDir, Bytes) {
    let (origin, mut edge, folder) = start(|_| {}).await;
    let content = numbered((10 << 20) + 200_000);
    let file = crate::caching::origin_file::File::at(&origin, "/a", content.clone(), "\"v1\"");
    file.says("cache-control", "max-age=3600");
    file.says("content-type", "image/png");
    damage_end(&mut edge, &folder).await;
    (origin, edge, folder, content)
}

/// Keeps `/a` on disk, and starts the edge again with the last hundredth of that damaged.
async fn damage_end(edge: &mut EdgeProcess, folder: &TempDir) {
    keep(edge, &["/a"]).await;
    edge.process().signal(Signal::TERM);
    edge.process().wait().await;
    damage(folder.path(), 99);
    edge.start_again().await;
    known(edge, 1).await;
}

#[tokio::test]
async fn a_body_without_a_validator_is_read_before_it_is_sent() {
    let (origin, mut edge, folder) = start(|_| {}).await;
    let content = numbered((10 << 20) + 200_000);
    let image = ok(content.clone()).header("content-type", "image/png");
    origin.script("/a", image.header("cache-control", "max-age=3600"));
    damage_end(&mut edge, &folder).await;
    let before = origin.count("/a");
    assert!(edge.get("/a").await.body == content, "it does not break off");
    assert_eq!(origin.count("/a"), before + 1);
}

#[tokio::test]
async fn ranges_that_cannot_be_read_come_from_the_origin() {
    let (origin, edge, _folder, content) = with_damaged_end().await;
    let before = origin.count("/a");
    let end = ask(&edge, Method::GET, "/a", &[("range", "bytes=-10")]).await;
    assert_eq!((end.status.as_u16(), end.body), (206, content.slice(content.len() - 10..)));
    let asked = origin.requests("/a").split_off(before);
    let ranges: Vec<_> = asked.iter().map(|seen| seen.header("range")).collect();
    assert_eq!(ranges, [Some("bytes=-10")]);
}

#[tokio::test]
async fn content_lost_from_disk_is_fetched_again() {
    let (origin, edge, _folder, content) = with_damaged_end().await;
    // From now on the store knows it. The kernel must not send it yet: nothing could take over from there.
    assert_eq!(ask(&edge, Method::GET, "/a", &[("range", "bytes=0-9")]).await.status, 206);
    let before = origin.count("/a");
    assert!(edge.get("/a").await.body == content);
    let asked = origin.requests("/a").split_off(before);
    let parts: Vec<_> =
        asked.iter().map(|seen| (seen.header("range"), seen.header("if-range"))).collect();
    assert_eq!(parts, [(Some("bytes=10485760-10685759"), Some("\"v1\""))]);
}

#[tokio::test]
async fn a_hit_that_has_waited_gets_lost_content_from_the_origin() {
    let auth = ScriptedOrigin::start().await;
    auth.script_default(ok(""));
    let url = auth.url();
    let rule = format!(
        "[[rule]]\nforward_auth = {{ url = '{url}/check', on = 'misses', timeout = '1m' }}"
    );
    let (origin, mut edge, folder) = start(site(&rule)).await;
    let content = numbered((10 << 20) + 200_000);
    let file = crate::caching::origin_file::File::at(&origin, "/a", content.clone(), "\"v1\"");
    file.says("cache-control", "max-age=3600");
    file.says("content-type", "image/png");
    damage_end(&mut edge, &folder).await;
    let purge = r#"{"selectors": [{"url": "/a"}], "soft": true}"#;
    let purges = format!("{}/v1/purges", edge.admin());
    assert!(Client::request(Method::POST, &purges, &[], purge.into()).await.status.is_success());

    // One request finds the file stale, and waits for the auth service while another revalidates it.
    let gate = Gate::closed();
    auth.script_default(ok("").wait_for(&gate));
    let checks = auth.count("/check");
    let revalidate = async {
        eventually("the first request waits", WAIT_TIMEOUT, async || {
            (auth.count("/check") > checks).then_some(())
        })
        .await;
        auth.script_default(ok(""));
        let start = ask(&edge, Method::GET, "/a", &[("range", "bytes=0-9")]).await;
        assert!(start.cache_status().contains("fwd-status=304"), "{}", start.cache_status());
        gate.open();
    };
    let (late, ()) = tokio::join!(edge.get("/a"), revalidate);
    assert!(late.cache_status().contains("hit"), "{}", late.cache_status());
    assert!(late.body == content);
    let last = origin.requests("/a").pop().unwrap();
    assert_eq!(last.header("range"), Some("bytes=10485760-10685759"));
}

#[tokio::test]
async fn a_revalidated_file_gets_lost_content_from_the_origin() {
    let (origin, mut edge, folder) = start(|_| {}).await;
    let content = numbered((10 << 20) + 200_000);
    let file = crate::caching::origin_file::File::at(&origin, "/a", content.clone(), "\"v1\"");
    file.says("cache-control", "max-age=3600");
    damage_end(&mut edge, &folder).await;
    let purge = r#"{"selectors": [{"url": "/a"}], "soft": true}"#;
    let purges = format!("{}/v1/purges", edge.admin());
    assert!(Client::request(Method::POST, &purges, &[], purge.into()).await.status.is_success());
    let reply = edge.get("/a").await;
    assert!(reply.cache_status().contains("fwd-status=304"), "{}", reply.cache_status());
    assert!(reply.body == content);
}

#[tokio::test]
async fn the_next_process_takes_the_folder_over() {
    let (origin, mut first, folder) = start(|_| {}).await;
    let paths = ["/kept", "/asked", "/gone", "/first", "/second"];
    for path in paths {
        origin.script(path, lasting(path));
    }
    keep(&first, &paths).await;
    let second = with_disk(&origin, folder.path(), |_| {}).await;
    assert_eq!(second.metric("edge_disk_on").await, 0.0);
    for _ in 0..3 {
        assert_eq!(second.get("/asked").await.text(), "/asked");
    }
    // What was stored before may not be used after that, wherever it is.
    origin.script("/gone", ok("new").header("cache-control", "no-store"));
    assert_eq!(second.get("/gone").await.text(), "new");
    for (edge, path) in [(&first, "/first"), (&second, "/second")] {
        assert_eq!(ask(edge, Method::DELETE, path, &[]).await.status, 200);
    }
    first.process().signal(Signal::TERM);
    first.process().wait().await;
    let status = format!("{}/v1/status", second.admin());
    eventually("it knows what is on the disk", WAIT_TIMEOUT, async || {
        (Client::get(&status).await.json()["disk"]["state"] == "on").then_some(())
    })
    .await;
    let before = paths.map(|path| origin.count(path));
    for path in paths {
        let text = if path == "/gone" { "new" } else { path };
        assert_eq!(second.get(path).await.text(), text);
    }
    let fetched = [0, 1, 2, 3, 4].map(|n| origin.count(paths[n]) - before[n]);
    assert_eq!(fetched, [0, 0, 1, 1, 1]);
}

#[tokio::test]
async fn a_failed_request_returns_to_the_disk_that_it_skipped() {
    let (replica, home) = (Replica::start().await, tempfile::tempdir().unwrap());
    let (origin, mut edge, _folder) = start(|edge| {
        follow(edge, home.path(), &[&replica]);
        edge.control.as_mut().unwrap().ready_after = "100ms".parse().unwrap();
    })
    .await;
    replica.purged("first", r#"{"tag":"other"}"#, false).await;
    origin.script("/kept", lasting("page"));
    origin.script("/purged", lasting("page").header("surrogate-key", "gone"));
    keep(&edge, &["/kept", "/purged"]).await;
    replica.lag(true);
    let cursor = replica.purge("missed", r#"{"tag":"gone"}"#, false);
    edge.restart(Signal::TERM).await;
    known(&edge, 2).await;
    replica.pinged().await;

    let gate = Gate::closed();
    for path in ["/kept", "/purged"] {
        origin.script(path, meridian_tests::origin::status(500).wait_for(&gate));
    }
    let count_fetches = || origin.count("/kept") + origin.count("/purged");
    let before = count_fetches();
    let catch_up = async {
        let have_skipped = async || (count_fetches() == before + 2).then_some(());
        eventually("both requests skip the disk", WAIT_TIMEOUT, have_skipped).await;
        replica.lag(false);
        replica.acked(&cursor).await;
        gate.open();
    };
    let (kept, purged, ()) = tokio::join!(edge.get("/kept"), edge.get("/purged"), catch_up);
    assert_eq!((kept.text(), purged.status.as_u16()), ("page", 500));
}
