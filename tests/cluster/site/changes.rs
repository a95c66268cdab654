//! A change of a site has the same effect on cached responses, however it reaches the edge.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use http::Method;
use meridian_config::edge::disk::Disk;
use meridian_config::edge::{Edge, Site};
use meridian_config::units::ByteSize;
use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::{Process, Signal};
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

/// The sites of `list_sites` whose change keeps their responses.
const KEPT: [&str; 3] = ["added", "ttl", "access"];

/// One site for each kind of change, before or after it.
fn list_sites(origin: &ScriptedOrigin, is_changed: bool) -> Vec<Value> {
    let url = origin.url();
    // See `add_disk`.
    let health = json!({"path": "/unhealthy", "unhealthy_after": 1, "healthy_after": 1000});
    let upstream = |path: &str, host: &str| json!([{"name": "app", "url": format!("{url}{path}"), "authority": host, "health": health}]);
    let changes = [
        ("tags", "tag_headers", json!(["Page-Tags"])),
        ("removed", "hosts", json!(["removed.example"])),
        ("cookies", "store_with_cookies", json!(false)),
        ("base", "upstream", upstream("/v2", "a.example:80")),
        ("authority", "upstream", upstream("", "b.example:80")),
        ("strip", "rule", json!([{"set_cookie": "strip"}])),
        ("added", "hosts", json!(["added.example", "www.added.example", "new.example"])),
        ("ttl", "rule", json!([{"ttl": "1d", "response_set": ["X-A: b"]}])),
        ("access", "rule", json!([{"when": {"cookie": ["bot"]}, "respond": {"status": 403}}])),
    ];
    let sites = changes.map(|(name, key, value)| {
        let mut site = json!({
            "name": name,
            "hosts": [format!("{name}.example"), format!("www.{name}.example")],
            "origin": "app",
            "upstream": upstream("", "a.example:80"),
        });
        if is_changed {
            site[key] = value;
        }
        site
    });
    sites.into()
}

/// Requests a page of each site while the origin has `content`. Returns the sites that send `old`.
async fn list_old_pages(origin: &ScriptedOrigin, edge: &str, content: &'static str) -> Vec<String> {
    for path in ["/page", "/v2/page"] {
        origin.script(path, ok(content).header("cache-control", "max-age=3600"));
    }
    let mut old = Vec::new();
    for site in list_sites(origin, false) {
        let host = site["hosts"][0].as_str().unwrap();
        let reply = Client::get_with(&format!("{edge}/page"), &[("host", host)]).await;
        assert_eq!(reply.status, 200, "{host}: {reply:?}");
        old.extend((reply.text() == "old").then(|| site["name"].as_str().unwrap().to_owned()));
    }
    old
}

pub(crate) fn add_disk(edge: &mut Edge, folder: &Path) {
    let disk = Disk::new(folder.join("disk"));
    edge.disk = Some(Disk { capacity: ByteSize::gib(1), keep_free: ByteSize::mib(1), ..disk });
    // Only with an unhealthy origin does a request wait for the disk of a starved machine.
    edge.origin[0].health.path = Some("/unhealthy".to_owned());
    edge.origin[0].health.unhealthy_after = 1.try_into().unwrap();
    edge.origin[0].health.healthy_after = 1_000.try_into().unwrap();
}

pub(crate) async fn wait_for_disk(edge: &EdgeProcess) {
    eventually("the disk is read, and has nothing to write", WAIT_TIMEOUT, async || {
        let is_read = edge.metric(r#"edge_disk_gate{state="current"}"#).await > 0.0;
        (is_read && edge.metric("edge_disk_queue_bytes").await == 0.0).then_some(())
    })
    .await;
}

fn parse_sites(sites: Vec<Value>) -> Vec<Site> {
    serde_json::from_value(sites.into()).unwrap()
}

/// An edge that has cached all pages, and whose file has the changed sites.
async fn start_with_changed_file(origin: &ScriptedOrigin, disk: Option<&Path>) -> EdgeProcess {
    let edge = EdgeProcess::start(origin, |edge| {
        edge.site = parse_sites(list_sites(origin, false));
        disk.into_iter().for_each(|folder| add_disk(edge, folder));
    })
    .await;
    if disk.is_some() {
        wait_for_disk(&edge).await;
    }
    let all = list_old_pages(origin, edge.url(), "old").await;
    assert_eq!(list_old_pages(origin, edge.url(), "new").await, all);
    write_sites(&edge, parse_sites(list_sites(origin, true)));
    edge
}

pub(super) fn write_sites(edge: &EdgeProcess, sites: Vec<Site>) {
    let file = edge.home().join("edge.toml");
    let mut config: Edge = toml::from_str(&fs::read_to_string(&file).unwrap()).unwrap();
    config.site = sites;
    fs::write(file, toml::to_string(&config).unwrap()).unwrap();
}

pub(crate) async fn reload(edge: &EdgeProcess) -> Value {
    let url = format!("{}/v1/reload", edge.admin());
    let reply = Client::request(Method::POST, &url, &[], Bytes::new()).await;
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()
}

pub(super) async fn restart(edge: &mut EdgeProcess) {
    wait_for_disk(edge).await;
    edge.restart(Signal::TERM).await;
    wait_for_disk(edge).await;
}

#[tokio::test]
async fn a_reload_purges_incompatible_sites_without_a_disk() {
    let origin = ScriptedOrigin::start().await;
    let edge = start_with_changed_file(&origin, None).await;
    reload(&edge).await;
    assert_eq!(list_old_pages(&origin, edge.url(), "new").await, KEPT);
}

#[tokio::test]
async fn a_reload_or_a_restart_purges_incompatible_sites_on_disk_once() {
    for is_reload in [true, false] {
        let origin = ScriptedOrigin::start().await;
        let folder = tempfile::tempdir().unwrap();
        let mut edge = start_with_changed_file(&origin, Some(folder.path())).await;
        if is_reload {
            reload(&edge).await;
        } else {
            restart(&mut edge).await;
        }
        assert_eq!(list_old_pages(&origin, edge.url(), "new").await, KEPT, "{is_reload}");
        restart(&mut edge).await;
        // A site that is purged again would get this content.
        assert_eq!(list_old_pages(&origin, edge.url(), "old").await, KEPT, "{is_reload}");
    }
}

async fn put_sites(cluster: &Cluster, sites: Vec<Value>) {
    for site in sites {
        let path = format!("/v1/config/site/{}", site["name"].as_str().unwrap());
        let body = json!({"value": site}).to_string();
        let reply = Control::for_cluster(cluster).call(Method::PUT, &path, &[], body).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }
    // The edge gets this purge after the sites.
    let dir = cluster.dir().to_str().unwrap();
    let purge = ["purge", "--tag", "none", "--wait", "effective", "--timeout", "60s", "--dir", dir];
    let purged = Process::run(&purge).await;
    assert!(purged.status.success(), "{purged:?}");
}

#[tokio::test]
async fn the_control_plane_purges_incompatible_sites_without_a_disk() {
    let origin = ScriptedOrigin::start().await;
    let cluster = Cluster::start(&["--disk", "off", "--origin-networks", "127.0.0.0/8"]).await;
    let edge = cluster.edge("fra").url;
    put_sites(&cluster, list_sites(&origin, false)).await;
    list_old_pages(&origin, &edge, "old").await;
    put_sites(&cluster, list_sites(&origin, true)).await;
    assert_eq!(list_old_pages(&origin, &edge, "new").await, KEPT);
}

#[tokio::test]
async fn a_restart_with_another_origin_address_outdates_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let [old, new] = [ScriptedOrigin::start().await, ScriptedOrigin::start().await];
    old.script("/page", ok("old").header("cache-control", "max-age=3600"));
    new.script("/page", ok("new").header("cache-control", "max-age=3600"));
    let mut edge = EdgeProcess::start(&old, |edge| {
        add_disk(edge, folder.path());
        edge.disk.as_mut().unwrap().min_uses = Some(1.try_into().unwrap());
    })
    .await;
    wait_for_disk(&edge).await;
    edge.get("/page").await;
    wait_for_disk(&edge).await;
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge).await;
    assert!(edge.get("/page").await.is_hit());

    let file = edge.home().join("edge.toml");
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace(&old.address(), &new.address())).unwrap();
    edge.restart(Signal::TERM).await;
    wait_for_disk(&edge).await;
    assert_eq!(edge.get("/page").await.text(), "new");
}
