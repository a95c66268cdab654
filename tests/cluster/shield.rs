//! A region as the shield of the others, in a complete cluster.

use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::wait::WAIT_TIMEOUT;
use serde_json::json;

fn publish(origin: &ScriptedOrigin, version: &str) {
    let page = ok(version.to_owned()).header("cache-control", "max-age=600");
    origin.script("/page", page.header("surrogate-key", "page"));
}

#[tokio::test]
async fn edges_use_the_shield_while_they_reach_it() {
    let origin = ScriptedOrigin::start().await;
    let words = ["--regions", "iad,fra,nrt", "--shield", "iad", "--console", "off"];
    let cluster = Cluster::start(&[&[origin.url().as_str()], &words[..]].concat()).await;
    check_fetches_and_purges(&origin, &cluster).await;
    check_withdrawals(&origin, &cluster).await;
    check_fallback_to_origin(&origin, &cluster).await;
}

async fn check_fetches_and_purges(origin: &ScriptedOrigin, cluster: &Cluster) {
    publish(origin, "old");
    let [shield, fra, nrt] = ["iad", "fra", "nrt"].map(|region| cluster.edge(region));
    let first = fra.get("/page").await.cache_statuses();
    assert!(first.starts_with("iad-1; fwd=uri-miss") && first.contains("fra-1; fwd=uri-miss"));
    let second = nrt.get("/page").await.cache_statuses();
    assert!(second.starts_with("iad-1; hit") && second.contains("nrt-1; fwd=uri-miss"), "{second}");
    assert_eq!(origin.count("/page"), 1);

    // The shield does not get a purge; the others do, and bypass its store.
    let control = Control::for_cluster(cluster);
    cluster.net(&["cut", "iad-1", "control"]).await;
    publish(origin, "new");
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

/// The error of a shield reports a withdrawal.
async fn check_withdrawals(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script_default(ok("page").header("cache-control", "max-age=0, stale-if-error=600"));
    let [shield, child] = ["iad", "fra"].map(|region| cluster.edge(region));
    let refusals = [
        status(404),
        status(403),
        status(302).header("location", "/login"),
        ok("").header("cache-control", "private"),
    ];
    for (number, refusal) in refusals.into_iter().enumerate() {
        let path = format!("/{number}");
        assert_eq!(child.get(&path).await.text(), "page");
        origin.script(&path, refusal.header("cache-control", "no-store"));
        shield.get(&path).await;
        origin.script(&path, status(500));
        assert_eq!(child.get(&path).await.status, 500, "{path}");
    }
}

async fn check_fallback_to_origin(origin: &ScriptedOrigin, cluster: &Cluster) {
    origin.script("/cut", ok("page").header("cache-control", "max-age=600"));
    let edge = cluster.edge("nrt");
    cluster.net(&["cut", "nrt-1", "iad-1", "--one-way"]).await;
    let reply = edge.get("/cut").await;
    assert_eq!((reply.status.as_u16(), reply.text()), (200, "page"), "{reply:?}");
    assert!(!reply.cache_statuses().contains("iad-1"), "{}", reply.cache_statuses());
    // The fallback came after the shield's own short timeout, not after that of an origin.
    let config = std::fs::read_to_string(cluster.dir().join("nodes/nrt-1.toml")).unwrap();
    let config: meridian_config::edge::Edge = toml::from_str(&config).unwrap();
    let [to_origin, to_shield] = &config.origin[..] else { panic!("{:?}", config.origin) };
    assert!(to_shield.connect_timeout < to_origin.connect_timeout, "{to_shield:?}");
}
