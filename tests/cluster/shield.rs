//! A region as the shield of the others, in a complete cluster.

use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::wait::WAIT_TIMEOUT;
use serde_json::json;

fn publish(origin: &ScriptedOrigin, version: &str) {
    let page = ok(version.to_owned()).header("cache-control", "max-age=600");
    origin.script("/page", page.header("surrogate-key", "page"));
}

#[tokio::test]
async fn edges_use_the_shield_and_purges_reach_both() {
    let origin = ScriptedOrigin::start().await;
    publish(&origin, "old");
    let words = ["--regions", "iad,fra,nrt", "--shield", "iad"];
    let cluster = Cluster::start(&[&[origin.url().as_str()], &words[..]].concat()).await;
    let [shield, fra, nrt] = ["iad", "fra", "nrt"].map(|region| cluster.edge(region));
    let first = fra.get("/page").await.cache_statuses();
    assert!(first.starts_with("iad-1; fwd=uri-miss") && first.contains("fra-1; fwd=uri-miss"));
    let second = nrt.get("/page").await.cache_statuses();
    assert!(second.starts_with("iad-1; hit") && second.contains("nrt-1; fwd=uri-miss"), "{second}");
    assert_eq!(origin.count("/page"), 1);

    // The shield does not get a purge; the others do, and bypass its store.
    let control = Control::for_cluster(&cluster);
    cluster.net(&["cut", "iad-1", "control"]).await;
    publish(&origin, "new");
    let order = json!({"tag": "page"});
    let receipt = control.purge(&order, "ack=region:fra&timeout=20s").await;
    let reply = fra.get("/page").await;
    assert_eq!(reply.text(), "new", "{}", reply.cache_statuses());
    assert!(reply.cache_statuses().contains("detail=purges-behind"), "{}", reply.cache_statuses());
    assert_eq!(shield.get("/page").await.text(), "old", "it cannot know of the purge");
    cluster.net(&["heal"]).await;
    control.wait_until_applied(receipt["id"].as_str().unwrap(), WAIT_TIMEOUT).await;
    for edge in [&shield, &fra, &nrt] {
        assert_eq!(edge.get("/page").await.text(), "new", "{}", edge.name);
    }
}

#[tokio::test]
async fn edges_without_the_shield_use_the_origin() {
    let origin = ScriptedOrigin::start().await;
    publish(&origin, "page");
    let words = ["--regions", "iad,fra", "--shield", "iad"];
    let cluster = Cluster::start(&[&[origin.url().as_str()], &words[..]].concat()).await;
    let edge = cluster.edge("fra");
    cluster.net(&["cut", "fra-1", "iad-1", "--one-way"]).await;
    let reply = edge.get("/page").await;
    assert_eq!((reply.status.as_u16(), reply.text()), (200, "page"), "{reply:?}");
    assert!(!reply.cache_statuses().contains("iad-1"), "{}", reply.cache_statuses());
    // The fallback came after the shield's own short timeout, not after that of an origin.
    let config = std::fs::read_to_string(cluster.dir().join("nodes/fra-1.toml")).unwrap();
    let config: meridian_config::edge::Edge = toml::from_str(&config).unwrap();
    let [to_origin, to_shield] = &config.origin[..] else { panic!("{:?}", config.origin) };
    assert!(to_shield.connect_timeout < to_origin.connect_timeout, "{to_shield:?}");
}

#[tokio::test]
async fn refuses_unknown_shield_regions() {
    let ended =
        Process::run(&["up", "--port", "0", "--regions", "iad,fra", "--shield", "sin"]).await;
    assert_eq!(ended.status.code(), Some(2), "{ended:?}");
    assert!(ended.stderr.contains("not a region with edges: iad, fra"), "{}", ended.stderr);
}
