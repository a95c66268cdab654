//! Purges that an edge misses while it is stopped, and what one site can do to the cache of another.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::init_cluster::{InitCluster, InitNode};
use meridian_tests::origin::{ReceivedRequest, Script, ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;

const SLICE_SIZE: usize = 64 << 10;

/// Caches what it fetches, under a key of its own.
const COPYING_FUNCTION: &str = "export default { async fetch(request) {
  const cached = await caches.default.match(request);
  if (cached) return cached;
  const source = await fetch(request);
  const text = await source.text();
  await caches.default.put(request, new Response(text, { headers: { 'cache-control': 'max-age=600' } }));
  return new Response(text, source);
} };";

/// Caches a megabyte for each request, and makes it popular.
const GREEDY_FUNCTION: &str = "export default { async fetch(request) {
  const body = new Uint8Array(1 << 18);
  for (let n = 0; n < 4; n++) {
    const key = `${request.url}/${n}`;
    await caches.default.put(key, new Response(body));
    for (let use = 0; use < 8; use++) {
      if (!(await caches.default.match(key))) return new Response('not cached', { status: 500 });
    }
  }
  return new Response('cached');
} };";

const FUNCTION_LIMITS: &str = "[functions]\ncpu = '1m'\nstart = '1m'\nshare = 1.0\n";

/// An origin whose pages change all at once, except those below `/same`.
struct Pages {
    origin: ScriptedOrigin,
    version: Arc<AtomicUsize>,
    is_failing: Arc<AtomicBool>,
}

impl Pages {
    async fn start(paths: &[&str]) -> Self {
        let origin = ScriptedOrigin::start().await;
        let version = Arc::new(AtomicUsize::new(0));
        let is_failing = Arc::new(AtomicBool::new(false));
        for path in paths {
            let version = Arc::clone(&version);
            let is_failing = Arc::clone(&is_failing);
            let changes = !path.starts_with("/same");
            origin.script_fn(path, move |request| match is_failing.load(Ordering::Relaxed) {
                true => status(500),
                false => {
                    respond(request, if changes { version.load(Ordering::Relaxed) } else { 0 })
                }
            });
        }
        Self { origin, version, is_failing }
    }

    fn set_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }
}

/// The body is the version. For a range it fills one slice, which is the whole file.
fn respond(request: &ReceivedRequest, version: usize) -> Script {
    let etag = format!("\"{version}\"");
    let script = if request.header("if-none-match") == Some(&etag) {
        status(304)
    } else if request.header("range").is_some() {
        let range = format!("bytes 0-{}/{}", SLICE_SIZE - 1, SLICE_SIZE);
        status(206).body(version.to_string().repeat(SLICE_SIZE)).header("content-range", &range)
    } else {
        ok(version.to_string())
    };
    script.header("cache-control", "max-age=600").header("etag", &etag).header("cache-tag", "page")
}

async fn put_site(cluster: &InitCluster, name: &str, origin: &ScriptedOrigin, settings: &str) {
    let file = cluster.home().join(format!("{name}.toml"));
    let site = format!("hosts = ['{name}.example']\norigin = '{}'\n{settings}", origin.url());
    fs::write(&file, site).unwrap();
    cluster.run_json(&["site", "put", name, file.to_str().unwrap()]).await;
    purge(cluster, &["--tag", "none"]).await;
}

async fn deploy_function(cluster: &InitCluster, site: &str, code: &str) {
    let file = cluster.home().join("function.js");
    fs::write(&file, code).unwrap();
    cluster.run_json(&["function", "deploy", site, file.to_str().unwrap()]).await;
    purge(cluster, &["--tag", "none"]).await;
}

async fn purge(cluster: &InitCluster, selectors: &[&str]) {
    let command = ["purge", "--wait", "effective", "--timeout", "30s"];
    cluster.run_json(&[&command, selectors].concat()).await;
}

/// Requests a page, or one byte of it at the site `video`.
async fn get(edge: &InitNode, site: &str, path: &str) -> Reply {
    let host = format!("{site}.example");
    let mut headers = vec![("host", host.as_str())];
    headers.extend((site == "video").then_some(("range", "bytes=0-0")));
    Client::get_with(&format!("{}{path}", edge.url), &headers).await
}

/// Requests a page often enough for the disk, which gets it at the latest when the edge stops.
async fn warm(edge: &InitNode, site: &str, path: &str) {
    for _ in 0..3 {
        assert_eq!(get(edge, site, path).await.text(), "0", "{site} {path}");
    }
}

async fn reconfigure(node: &mut InitNode, settings: &str) {
    node.stop(Signal::TERM).await;
    node.edit_config(settings);
    node.start().await;
}

/// Waits until `edge_disk_gate` has this state, and the disk is read.
async fn wait_for_disk(edge: &InitNode, state: &str) {
    let series = format!("edge_disk_gate{{state=\"{state}\"}} 1");
    eventually(format!("the disk of {} is {state}", edge.name), WAIT_TIMEOUT, async || {
        let is_read = edge.get_admin("/v1/status").await.json().pointer("/disk/state")? == "on";
        (is_read && edge.get_admin("/metrics").await.text().contains(&series)).then_some(())
    })
    .await;
}

/// Stops `edges`, changes and purges all pages, and starts the edges without the replica.
async fn miss_purge(cluster: &mut InitCluster, pages: &Pages, edges: &[&str]) {
    cluster.add("edge", "syd").await; // waiting fails without any edge
    for name in edges {
        cluster.node_mut(name).stop(Signal::TERM).await;
    }
    pages.version.store(1, Ordering::Relaxed);
    purge(cluster, &["--tag", "page"]).await;
    cluster.node_mut("control-1").stop(Signal::TERM).await;
    for name in edges {
        cluster.node_mut(name).spawn().await;
    }
    for name in edges {
        wait_for_disk(cluster.node(name), "alone").await;
    }
}

/// Waits until the edge has forgotten the origin's last error. An old body that was cached again
/// would outlast the wait.
async fn wait_for_new_page(edge: &InitNode, site: &str, path: &str) {
    eventually(format!("{site} has the new {path}"), WAIT_TIMEOUT, async || {
        (get(edge, site, path).await.text() == "1").then_some(())
    })
    .await;
}

#[track_caller]
fn assert_reply(reply: &Reply, body: &str, parts: &[&str]) {
    let status = reply.headers.get_all("cache-status").iter().map(|value| value.to_str().unwrap());
    let status = status.collect::<Vec<_>>().join(", ");
    assert_eq!(reply.text(), body, "{status}");
    assert!(parts.iter().all(|part| status.contains(part)), "{parts:?}: {status}");
}

#[tokio::test]
async fn an_effective_purge_does_not_come_back_from_disk() {
    let paths = ["/page", "/same", "/outage"];
    let pages = Pages::start(&paths).await;
    let mut cluster = InitCluster::start().await;
    reconfigure(cluster.node_mut("fra-1"), FUNCTION_LIMITS).await;
    for (site, settings) in [
        ("shop", ""),
        ("video", "range_fill = 'slices'\nslice_size = '64KiB'\n"),
        ("app", ""),
        ("bank", "control_loss = 'fail_closed'\n"),
    ] {
        let settings = format!("max_control_lag = '1h'\n{settings}");
        put_site(&cluster, site, &pages.origin, &settings).await;
    }
    deploy_function(&cluster, "app", COPYING_FUNCTION).await;
    for site in ["shop", "video", "app", "bank"] {
        for path in paths {
            warm(cluster.node("fra-1"), site, path).await;
        }
    }
    miss_purge(&mut cluster, &pages, &["fra-1"]).await;

    let edge = cluster.node("fra-1");
    for site in ["shop", "video"] {
        assert_reply(&get(edge, site, "/page").await, "1", &[]);
        assert_reply(&get(edge, site, "/same").await, "0", &["fwd-status=304"]);
        assert_reply(&get(edge, site, "/same").await, "0", &["fwd-status=304", "control-lag="]);
    }
    // A replica that the edge cannot reach would not wait for it with a second purge either.
    for version in [2, 1] {
        pages.version.store(version, Ordering::Relaxed);
        for site in ["shop", "video", "app"] {
            assert_reply(&get(edge, site, "/page").await, &version.to_string(), &[]);
        }
    }
    pages.set_failing(true);
    for site in ["shop", "video", "app"] {
        assert_reply(&get(edge, site, "/outage").await, "0", &["control-lag="]);
    }
    assert!(get(edge, "bank", "/outage").await.status.is_server_error());
    pages.set_failing(false);
    for site in ["shop", "video", "app", "bank"] {
        wait_for_new_page(edge, site, "/outage").await;
    }

    // The origin's confirmation does not replace the purge.
    cluster.node_mut("control-1").start().await;
    let edge = cluster.node("fra-1");
    wait_for_disk(edge, "current").await;
    assert_reply(&get(edge, "shop", "/same").await, "0", &["fwd-status=200"]);
}

#[tokio::test]
async fn a_restarted_shield_does_not_confirm_what_it_cannot_know() {
    let pages = Pages::start(&["/both", "/outage", "/shield-only", "/copied"]).await;
    let mut cluster = InitCluster::start().await;
    let edge = cluster.add("edge", "iad").await;
    let secret = cluster.home().join("shield-secret");
    fs::write(&secret, "0123456789abcdef0123456789abcdef").unwrap();
    let shield = format!("[shield]\nsecret_file = {secret:?}\n");
    let shield = format!("{FUNCTION_LIMITS}{shield}");
    reconfigure(cluster.node_mut("fra-1"), &shield).await;
    let address = cluster.node("fra-1").url.replace("http://", "");
    let child = format!(
        "{shield}nodes = ['fra-1']\n[peers]\nfra-1 = '{address}'\n[[origin]]\nname = 'fra-1'\n"
    );
    reconfigure(cluster.node_mut(&edge), &child).await;
    put_site(&cluster, "shop", &pages.origin, "max_control_lag = '1h'").await;
    put_site(&cluster, "app", &pages.origin, "max_control_lag = '1h'").await;
    deploy_function(&cluster, "app", COPYING_FUNCTION).await;
    for path in ["/both", "/outage"] {
        warm(cluster.node("fra-1"), "shop", path).await;
        warm(cluster.node(&edge), "shop", path).await;
    }
    warm(cluster.node("fra-1"), "shop", "/shield-only").await;
    warm(cluster.node("fra-1"), "app", "/copied").await;
    miss_purge(&mut cluster, &pages, &["fra-1", &edge]).await;

    let edge = cluster.node(&edge);
    assert_reply(&get(edge, "shop", "/both").await, "1", &["fra-1; fwd=stale"]);
    for (site, path) in [("shop", "/outage"), ("shop", "/shield-only"), ("app", "/copied")] {
        pages.set_failing(true);
        assert_reply(&get(edge, site, path).await, "0", &["fra-1; fwd=stale", "control-lag="]);
        pages.set_failing(false);
        wait_for_new_page(edge, site, path).await;
    }
}

#[tokio::test]
async fn a_snapshot_keeps_a_tag_within_its_site() {
    let pages = Pages::start(&["/page"]).await;
    let mut cluster = InitCluster::start().await;
    reconfigure(cluster.node_mut("control-1"), "journal.keep = 10").await;
    for site in ["shop", "blog"] {
        put_site(&cluster, site, &pages.origin, "").await;
        warm(cluster.node("fra-1"), site, "/page").await;
    }
    cluster.node_mut("fra-1").stop(Signal::TERM).await;
    pages.version.store(1, Ordering::Relaxed);
    let replica = cluster.node("control-1");
    let control = Control::for_url(&replica.admin, &replica.read_secret("token"));
    control.purge(&json!({"tag": "page", "site": "shop"}), "ack=none").await;
    control.purge_sequentially((0..40).map(|_| json!({"tag": "other"}))).await;
    reconfigure(cluster.node_mut("control-1"), "").await; // the snapshot comes from its disk
    cluster.node_mut("fra-1").start().await;

    let edge = cluster.node("fra-1");
    wait_for_disk(edge, "current").await;
    let metrics = edge.get_admin("/metrics").await;
    assert!(metrics.text().contains("edge_purge_snapshots_total 1"), "{}", metrics.text());
    assert_reply(&get(edge, "shop", "/page").await, "1", &[]);
    assert_reply(&get(edge, "blog", "/page").await, "0", &["; hit"]);
}

#[tokio::test]
async fn cache_api_entries_do_not_evict_another_site() {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok(vec![b'x'; 100_000]).header("cache-control", "max-age=600"));
    let mut cluster = InitCluster::start().await;
    let cache = "[cache]\ncapacity = '8MiB'\nmax_body = '1MiB'\nfinish_abandoned = '1MiB'\n";
    reconfigure(cluster.node_mut("fra-1"), &format!("{FUNCTION_LIMITS}{cache}")).await;
    // The disk would hide an eviction.
    put_site(&cluster, "shop", &origin, "disk = false").await;
    put_site(&cluster, "app", &origin, "").await;
    deploy_function(&cluster, "app", GREEDY_FUNCTION).await;
    let edge = cluster.node("fra-1");
    let count_hits = async || {
        let mut hits = 0;
        for page in 0..50 {
            let reply = get(edge, "shop", &format!("/{page}")).await;
            hits += usize::from(reply.cache_status().contains("; hit"));
        }
        hits
    };
    assert_eq!([count_hits().await, count_hits().await], [0, 50]);
    // Either size is more than the whole cache.
    let megabytes = choose_size(12, 30);
    let mut cached = 0;
    for n in 0..megabytes {
        cached += usize::from(get(edge, "app", &format!("/{n}")).await.text() == "cached");
    }
    assert_eq!([count_hits().await, cached], [50, megabytes]);
}

#[tokio::test]
async fn a_purge_works_at_an_ap_replica_restored_from_a_snapshot() {
    let pages = Pages::start(&["/page"]).await;
    let mut cluster = start_ap_cluster(&pages, "1").await;
    let data = cluster.dir().join("data/control-1");
    let control = Control::for_cluster(&cluster);
    let edge = cluster.edge("fra");
    // Like a snapshot, links keep the creation times. The database changes in place.
    let snapshot = cluster.home().join("snapshot");
    fs::create_dir(&snapshot).unwrap();
    for file in fs::read_dir(&data).unwrap().map(Result::unwrap) {
        let copy = snapshot.join(file.file_name());
        if file.metadata().unwrap().len() == 0 {
            fs::hard_link(file.path(), copy).unwrap();
        } else {
            fs::copy(file.path(), copy).unwrap();
        }
    }
    control.purge_everywhere(&json!({"tag": "lost"})).await;
    assert_eq!(edge.get("/page").await.text(), "0");
    cluster.net(&["cut", "control-1", "fra-1"]).await;
    fs::rename(&data, cluster.home().join("lost")).unwrap();
    fs::rename(&snapshot, &data).unwrap();
    let killed = cluster.kill("control-1");
    cluster.wait_for_restart(&killed).await;
    let control = Control::for_cluster(&cluster);
    pages.version.store(1, Ordering::Relaxed);
    control.purge(&json!({"tag": "page"}), "ack=none").await;
    cluster.net(&["heal"]).await;
    control.purge_everywhere(&json!({"tag": "later"})).await;
    assert_reply(&edge.get("/page").await, "1", &[]);
}

async fn start_ap_cluster(pages: &Pages, replicas: &str) -> Cluster {
    let words = [&pages.origin.url(), "--replicas", replicas, "--consistency", "ap"];
    let cluster = Cluster::with_default_timeouts(&words).await;
    Control::for_cluster(&cluster).purge_everywhere(&json!({"tag": "first"})).await;
    cluster
}

#[tokio::test]
async fn a_purged_page_does_not_return_with_its_host() {
    let pages = Pages::start(&["/page"]).await;
    let mut cluster = InitCluster::start().await;
    let file = cluster.home().join("shop.toml");
    let file = file.to_str().unwrap();
    let put_shop = async |cluster: &InitCluster, hosts: &str| {
        fs::write(
            file,
            format!("origin = '{}'\npreserve_host = false\n{hosts}", pages.origin.url()),
        )
        .unwrap();
        cluster.run_json(&["site", "put", "shop", file]).await
    };
    let alone = "hosts = ['shop.example']";
    let both = "hosts = ['shop.example', 'blog.example']";
    let default = "hosts = ['shop.example']\ndefault = true";
    for (away, back, restarts) in
        [(alone, both, false), (alone, both, true), (default, default, false)]
    {
        pages.version.store(0, Ordering::Relaxed);
        put_shop(&cluster, away).await;
        put_site(&cluster, "blog", &pages.origin, "").await;
        warm(cluster.node("fra-1"), "shop", "/page").await;
        pages.version.store(1, Ordering::Relaxed);
        purge(&cluster, &["--url", "http://blog.example/page"]).await;
        if restarts {
            reconfigure(cluster.node_mut("fra-1"), "").await;
            wait_for_disk(cluster.node("fra-1"), "current").await;
        }
        let edge = cluster.node("fra-1");
        assert_reply(&get(edge, "shop", "/page").await, "0", &["; hit"]);
        cluster.run_json(&["site", "remove", "blog"]).await;
        purge(&cluster, &["--tag", "none"]).await;
        let report = put_shop(&cluster, back).await;
        assert_eq!(report["dropped"] == json!([]), away == back, "{report}");
        if back == default {
            // The purge was for the removed site, so the default site keeps its pages.
            assert_reply(&get(edge, "shop", "/page").await, "0", &["; hit"]);
            continue;
        }
        assert_reply(&get(edge, "blog", "/page").await, "1", &[]);
        assert_reply(&get(edge, "shop", "/page").await, "1", &[]);
        // Only once, and the site still caches.
        put_site(&cluster, &format!("other-{restarts}"), &pages.origin, "").await;
        assert_reply(&get(edge, "shop", "/page").await, "1", &["; hit"]);
    }
}
