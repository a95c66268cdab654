//! Content that edges fetch before clients ask for it.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use http::Method;
use meridian_tests::client::{Client, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::origin::{Gate, ScriptedOrigin, ok};
use meridian_tests::process::{Process, ProcessOutput};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::{Value, json};

fn path(number: usize) -> String {
    format!("/o/{number}")
}

/// An origin with `count` objects that stay fresh during the test.
async fn origin(count: usize) -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    for number in 0..count {
        let object = ok(format!("object {number}")).header("cache-control", "max-age=3600");
        origin.script(&path(number), object);
    }
    origin
}

/// A file that lists the objects, and the arguments to seed them.
fn manifest(folder: &tempfile::TempDir, count: usize) -> String {
    let file = folder.path().join("manifest");
    let mut text = String::new();
    for number in 0..count {
        writeln!(text, "{}", path(number)).unwrap();
    }
    std::fs::write(&file, text).unwrap();
    file.to_str().unwrap().to_owned()
}

async fn seed(cluster: &Cluster, words: &[&str]) -> ProcessOutput {
    let dir = cluster.dir().to_str().unwrap();
    Process::run(&[&["seed", "--dir", dir], words].concat()).await
}

/// Requests each object once from an edge: all must be stored.
async fn has_all(edge: &Node, count: usize) {
    let mut client = Client::http1(&edge.url).await.unwrap();
    for number in 0..count {
        let reply = client.get_path(&path(number)).await;
        let reported = reply.headers.get_all("cache-status").iter().next_back().unwrap();
        let hit = format!("{}; hit", edge.name);
        assert!(reported.to_str().unwrap().starts_with(&hit), "{reply:?}");
        assert_eq!(reply.text(), format!("object {number}"));
    }
}

async fn order(control: &Control, order: &Value, key: &str) -> (u16, Value) {
    let headers = [("idempotency-key", key)];
    let reply = control.call(Method::POST, "/v1/seeds", &headers, order.to_string()).await;
    (reply.status.as_u16(), reply.json())
}

async fn view(control: &Control, id: &str) -> Value {
    eventually("a replica tells of the seed", WAIT_TIMEOUT, async || {
        let reply = control.send(Method::GET, &format!("/v1/seeds/{id}"), &[], "").await.ok()?;
        (reply.status == 200).then(|| reply.json())
    })
    .await
}

async fn ended(control: &Control, id: &str) -> Value {
    eventually("the seed has ended", WAIT_TIMEOUT, async || {
        let view = view(control, id).await;
        (view["state"] != "running").then_some(view)
    })
    .await
}

#[tokio::test]
async fn seeded_and_pushed_objects_are_hits_at_every_edge() {
    let objects = choose_size(70, 1_000);
    let origin = origin(objects).await;
    let cluster =
        Cluster::start(&[&origin.url(), "--regions", "iad,fra,nrt", "--shield", "iad", "--direct"])
            .await;
    check_fetches_per_tier(&origin, &cluster, objects).await;
    check_pushed_content(&origin, &cluster).await;
}

async fn check_fetches_per_tier(origin: &ScriptedOrigin, cluster: &Cluster, objects: usize) {
    let folder = tempfile::tempdir().unwrap();
    let reported = seed(cluster, &["--manifest", &manifest(&folder, objects)]).await;
    assert_eq!(reported.status.code(), Some(0), "{reported:?}");
    assert!(reported.stdout.starts_with(&format!("done: {objects} URLs")), "{}", reported.stdout);
    let counts: BTreeSet<usize> = (0..objects).map(|n| origin.count(&path(n))).collect();
    assert_eq!(counts, BTreeSet::from([1]), "the shield has asked for each once, and nobody else");
    for edge in cluster.file().edges {
        has_all(&edge, objects).await;
    }
    assert_eq!(origin.count(&path(0)), 1);
}

#[tokio::test]
async fn seeds_survive_the_failure_of_an_edge_and_the_leader() {
    let objects = choose_size(70, 1_000);
    let (origin, gate) = (origin(objects).await, Gate::closed());
    let last = ok(format!("object {}", objects - 1)).header("cache-control", "max-age=3600");
    origin.script(&path(objects - 1), last.wait_for(&gate)); // it cannot end before they fail
    let words = [
        &origin.url(),
        "--regions",
        "fra,nrt",
        "--replicas",
        "3",
        "--preserve-host",
        "no",
        "--direct",
    ];
    let mut cluster = Cluster::with_default_timeouts(&words).await;
    let controls = Control::all(&cluster);
    let urls: Vec<String> = (0..objects).map(path).collect();
    let (status, receipt) = order(&controls[0], &json!({ "urls": urls }), "release-7").await;
    assert_eq!(status, 202, "{receipt}");
    let id = receipt["id"].as_str().unwrap();
    eventually("an edge is in the middle of it", WAIT_TIMEOUT, async || {
        let view = view(&controls[0], id).await;
        let stored = view["edges"][0]["stored"].as_u64()?;
        (stored > 0).then_some(())
    })
    .await;
    let edge = cluster.kill("fra-1");
    gate.open();
    let leader = leader(&cluster).await;
    let killed = cluster.kill(&leader);
    cluster.wait_for_restart(&edge).await;
    cluster.wait_for_restart(&killed).await;
    let view = ended(&controls[1], id).await;
    assert_eq!(view["state"], "done", "{view}");
    for edge in cluster.file().edges {
        has_all(&edge, objects).await;
    }
    let (status, again) = order(&controls[1], &json!({ "urls": urls }), "release-7").await;
    assert_eq!((status, &again["id"], &again["replayed"]), (202, &receipt["id"], &json!(true)));
    let (status, other) = order(&controls[1], &json!({ "urls": ["/o/1"] }), "release-7").await;
    assert_eq!((status, &other["code"]), (422, &json!("idempotency_mismatch")));
}

async fn leader(cluster: &Cluster) -> String {
    eventually("somebody leads", WAIT_TIMEOUT, async || {
        for control in Control::all(cluster) {
            let Ok(reply) = control.send(Method::GET, "/v1/status", &[], "").await else {
                continue;
            };
            let status = reply.json();
            if status["role"] == "leader" {
                return status["name"].as_str().map(str::to_owned);
            }
        }
        None
    })
    .await
}

#[tokio::test]
async fn an_edge_keeps_only_valid_seeds_and_never_evicts_pinned_ones() {
    let origin = origin(3).await;
    let cluster = Cluster::start(&[&origin.url(), "--capacity", "1MiB", "--direct"]).await;
    check_invalid_seeds_and_purges(&origin, &cluster).await;
    check_content_from_before_a_purge(&cluster).await;
    check_pinned_content(&origin, &cluster).await;
}

async fn check_invalid_seeds_and_purges(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script("/private", ok("mine").header("cache-control", "private"));
    let control = Control::for_cluster(cluster);
    let large = json!({"urls": [{"url": "/o/1", "size": 1_u64 << 40}]});
    let (status, reported) = order(&control, &large, "a").await;
    assert_eq!((status, &reported["violations"][0]["key"]), (422, &json!("fra-1")), "{reported}");
    let (status, reported) =
        order(&control, &json!({"urls": ["/a"], "regions": ["nrt"]}), "b").await;
    assert_eq!(status, 400, "{reported}");
    assert_eq!(origin.count("/o/1"), 0, "nothing was started");

    let wrong = json!({"url": "/o/0", "sha256": "ab".repeat(32)});
    let urls = json!({"urls": [wrong, "/o/1", "/private", "/missing"]});
    let (_, receipt) = order(&control, &urls, "c").await;
    let view = ended(&control, receipt["id"].as_str().unwrap()).await;
    let failures: Vec<String> = view["failures"]
        .as_array()
        .unwrap()
        .iter()
        .map(|reported| {
            format!("{} {}", reported["url"].as_str().unwrap(), reported["why"].as_str().unwrap())
        })
        .collect();
    assert_eq!((&view["state"], failures.len()), (&json!("incomplete"), 3), "{view}");
    for (url, why) in [("/o/0", "sha256"), ("/private", "private"), ("/missing", "404")] {
        let reported =
            failures.iter().any(|reported| reported.starts_with(url) && reported.contains(why));
        assert!(reported, "{url} {why}: {failures:?}");
    }

    let edge = cluster.edge("fra");
    let ask = async || Client::get(&format!("{}/o/1", edge.url)).await;
    assert!(ask().await.cache_status().contains("; hit"));
    control.purge_everywhere(&json!({"url": "/o/1"})).await;
    assert!(ask().await.cache_status().contains("fwd=uri-miss"));
}

async fn check_pushed_content(origin: &ScriptedOrigin, cluster: &Cluster) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("launch")).unwrap();
    let styles = "body { color: teal }\n".repeat(100);
    for (name, text) in [("launch/index.html", "<h1>today</h1>"), ("new.css", &styles)] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let old = b"<meta charset=\"Big5\">\xa4\xa4";
    std::fs::write(folder.path().join("old.html"), old).unwrap();
    let reported = seed(cluster, &["--push", folder.path().to_str().unwrap(), "--pin", "1h"]).await;
    assert_eq!(reported.status.code(), Some(0), "{reported:?}");
    assert!(reported.stdout.starts_with("uploaded: 3 URLs, pinned"), "{}", reported.stdout);
    let expected = [("/launch/", "text/html", "<h1>today</h1>"), ("/new.css", "text/css", &styles)];
    for edge in cluster.file().edges {
        for (path, kind, text) in expected {
            let reply = Client::get(&format!("{}{path}", edge.url)).await;
            assert!(reply.cache_status().contains("; hit"), "{path}: {reply:?}");
            assert!(reply.header("content-type").unwrap().starts_with(kind), "{reply:?}");
            assert_eq!(reply.text(), text);
        }
        let reply = Client::get(&format!("{}/old.html", edge.url)).await;
        assert_eq!(reply.header("content-type"), Some("text/html"), "{reply:?}");
        assert_eq!(reply.body, old[..]);
    }
    assert_eq!(origin.count("/new.css"), 0);
}

#[tokio::test]
async fn seeds_all_slices_of_an_object() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("index.html"), "start").unwrap();
    let cluster = Cluster::start(&[folder.path().to_str().unwrap(), "--direct"]).await;
    check_slices(&cluster, folder.path(), "range_fill", "slices").await;
    // Here the file only turns out to be large.
    check_slices(&cluster, folder.path(), "slice_above", "128KiB").await;
}

async fn check_slices(cluster: &Cluster, folder: &Path, key: &str, value: &str) {
    const SLICE: usize = 64 << 10;
    let (name, small) = (format!("{key}.bin"), format!("/small-{key}.bin"));
    let path = format!("/{name}");
    let film: Vec<u8> = (0..=250).cycle().take(9 * SLICE + 100).collect();
    std::fs::write(folder.join(&name), &film).unwrap();
    std::fs::write(folder.join(&small[1..]), "small").unwrap();
    let control = Control::for_cluster(cluster);
    let slices = json!({
        "default": true, "origins": ["origin-1"], key: value, "slice_size": "64KiB",
    });
    let dir = cluster.dir().to_str().unwrap();
    let put = ["config", "put", "site/default", &slices.to_string(), "--dir", dir];
    assert_eq!(Process::run(&put).await.status.code(), Some(0));
    control.purge_everywhere(&json!({"tag": "after"})).await;

    let reported = seed(cluster, &[&path, &small, "--pin", "1h"]).await;
    assert_eq!(reported.status.code(), Some(0), "{reported:?}");
    let asked = cluster.origin_requests(Some(&path)).await;
    assert_eq!(asked, 1, "one request for all slices");
    let url = format!("{}{path}", cluster.edge("fra").url);
    let end = Client::get_with(&url, &[("range", "bytes=-50")]).await;
    assert!(end.cache_status().contains("; hit"), "{end:?}");
    assert_eq!(end.body, film[film.len() - 50..]);
    let whole = Client::get(&url).await;
    assert!(whole.cache_status().contains("; hit") && whole.body == film, "{whole:?}");
    assert_eq!(cluster.origin_requests(Some(&path)).await, asked);

    // Another film is available while the old one is fresh: the hash tells which one is meant.
    let other: Vec<u8> = film.iter().map(|byte| byte ^ 1).collect();
    let target = format!("{}/v1/stored?url=/hashed", cluster.edge("fra").admin());
    let fresh = [("cache-control", "max-age=60")];
    let hashed = Client::request(Method::PUT, &target, &fresh, other.clone().into()).await;
    std::fs::write(folder.join(&name), &other).unwrap();
    let sum = hashed.json()["sha256"].as_str().unwrap().to_owned();
    std::fs::write(folder.join("sums"), format!("{sum}  {name}\n")).unwrap();
    let sums = folder.join("sums");
    let reported = seed(cluster, &["--manifest", sums.to_str().unwrap()]).await;
    assert_eq!(reported.status.code(), Some(0), "{reported:?}");
    assert!(Client::get(&url).await.body == other);
}

async fn check_content_from_before_a_purge(cluster: &Cluster) {
    let edge = cluster.edge("fra");
    let target = format!("{}/v1/stored?url=/news", edge.admin());
    let put = async |fields: &[(&str, &str)]| {
        let fields = [&[("cache-control", "max-age=60")], fields].concat();
        Client::request(Method::PUT, &target, &fields, "old".into()).await
    };
    let store = Client::get(&format!("{}/v1/store", edge.admin())).await.json();
    let place = store["cursor"].as_str().unwrap();
    assert_eq!(put(&[("meridian-fill-cursor", place)]).await.status, 201);
    Control::for_cluster(cluster).purge_everywhere(&json!({"url": "/news"})).await;
    let late = put(&[("meridian-fill-cursor", place)]).await;
    assert_eq!(
        (late.status.as_u16(), late.problem_code()),
        (422, "not_stored".to_owned()),
        "{late:?}"
    );
    let ask = async || Client::get(&format!("{}/news", edge.url)).await;
    assert_eq!(ask().await.status, 404, "the origin's word");
    // Without a time of creation the content counts as new.
    assert_eq!(put(&[]).await.status, 201);
    assert_eq!(ask().await.text(), "old");
    let sum = "sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:"; // of an empty body
    let rows = [
        (("repr-digest", sum), 422, "not_stored"),
        (("cache-control", "no-store"), 422, "not_stored"),
        (("repr-digest", "sha-256=abc"), 400, "bad_request"),
        (("meridian-fill-cursor", "nowhere"), 400, "bad_request"),
    ];
    for (field, status, code) in rows {
        let reply = put(&[field]).await;
        assert_eq!(
            (reply.status.as_u16(), reply.problem_code().as_str()),
            (status, code),
            "{reply:?}"
        );
    }
    assert_eq!(ask().await.text(), "old");
}

async fn check_pinned_content(origin: &ScriptedOrigin, cluster: &Cluster) {
    const PINNED: usize = 5;
    let objects = choose_size(150, 400); // three or eight times the capacity
    let path = |number: usize| format!("/large/{number}");
    origin.script_default(ok("x".repeat(20_000)).header("cache-control", "max-age=3600"));
    let paths: Vec<String> = (0..PINNED).map(path).collect();
    let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
    let reported = seed(cluster, &[&["--pin", "1h"], &paths[..]].concat()).await;
    assert_eq!(reported.status.code(), Some(0), "{reported:?}");
    let edge = cluster.edge("fra");
    let mut client = Client::http1(&edge.url).await.unwrap();
    for _ in 0..3 {
        for number in PINNED..objects {
            client.get_path(&path(number)).await;
        }
    }
    assert!(metric(edge.admin(), "edge_store_evictions_total").await > 0.0, "the cache is full");
    for path in paths {
        assert!(client.get_path(path).await.cache_status().contains("; hit"), "{path}");
    }
}

#[tokio::test]
async fn a_seed_makes_last_resort_copies() {
    let (origin, folder) = (ScriptedOrigin::start().await, tempfile::tempdir().unwrap());
    let bodies = ["small".to_owned(), "streamed".repeat(10_000)];
    for (number, body) in bodies.iter().enumerate() {
        origin.script(&path(number), ok(body.clone()));
    }
    let cluster = Cluster::start(&[&origin.url(), "--preset", "drupal"]).await;
    let ended = seed(&cluster, &["--manifest", &manifest(&folder, 2)]).await;
    assert!(ended.status.success(), "{ended:?}");
    drop(origin);
    for (number, body) in bodies.iter().enumerate() {
        let reply = Client::get(&format!("{}{}", cluster.edge("fra").url, path(number))).await;
        assert!(
            reply.cache_status().contains("last-resort") && reply.text() == body,
            "{:?}",
            reply.headers
        );
    }
}
