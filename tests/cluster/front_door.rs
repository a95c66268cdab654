//! The front door sends each client to the nearest edge that is healthy and not drained.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use meridian_tests::client::{Client, Reply};
use meridian_tests::cluster::Cluster;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use tokio::task::JoinSet;

/// Concurrent clients.
const CLIENTS: usize = 4;

async fn ask(cluster: &Cluster, from: &str) -> Reply {
    let url = format!("{}/style.css?x=1", cluster.file().front);
    Client::get_with(&url, &[("meridian-from", from)]).await
}

/// The redirect of a client from `from`, which must lead to the edge of `region`.
async fn expect_redirect(cluster: &Cluster, from: &str, region: &str) -> Reply {
    let want = format!("{}/style.css?x=1", cluster.edge(region).url);
    let attempt = async || {
        let reply = ask(cluster, from).await;
        (reply.header("location") == Some(want.as_str())).then_some(reply)
    };
    cluster.tolerate_failover(format!("clients of {from} are sent to {region}"), attempt).await
}

#[tokio::test]
async fn clients_get_the_nearest_edge_that_is_not_drained() {
    let cluster = Cluster::start(&["--regions", "iad,fra,nrt"]).await;
    check_city_names(&cluster).await;
    check_own_regions(&cluster).await;
    check_other_places(&cluster).await;
    check_drained_region(&cluster).await;
    check_drain_under_load(&cluster).await;
}

/// Clients get the edge of their region.
async fn check_own_regions(cluster: &Cluster) {
    for region in ["iad", "fra", "nrt"] {
        let reply = expect_redirect(cluster, region, region).await;
        assert_eq!(reply.status, 307, "{reply:?}");
        assert_eq!(reply.header("vary"), Some("*"));
        assert_eq!(reply.header("cache-control"), Some("no-store"));
    }
}

/// Places without an edge get the nearest one.
async fn check_other_places(cluster: &Cluster) {
    // London, Osaka and Chicago, by label and by latitude and longitude.
    let rows = [
        ("lhr", "fra"),
        ("51.5,-0.1", "fra"),
        ("kix", "nrt"),
        ("34.7,135.5", "nrt"),
        ("ord", "iad"),
        ("41.9,-87.6", "iad"),
    ];
    for (from, region) in rows {
        expect_redirect(cluster, from, region).await;
        let (front, edge) = (cluster.file().front, cluster.edge(region).url);
        let by_query = async || {
            let reply = Client::get(&format!("{front}/?meridian-from={from}")).await;
            reply.header("location")?.starts_with(&format!("{edge}/")).then_some(())
        };
        cluster.tolerate_failover(format!("the query {from} leads to {region}"), by_query).await;
    }
}

/// Drained regions get no new clients.
async fn check_drained_region(cluster: &Cluster) {
    let (token, control) = (cluster.token(), cluster.file().controls.first().unwrap().url.clone());
    let intent = format!("{control}/v1/regions/fra/intent");
    for (state, region) in [("drained", "iad"), ("active", "fra")] {
        let body = format!("{{\"state\":\"{state}\"}}");
        let reply = Client::put_json(&intent, &body, Some(&token)).await;
        assert!(reply.status.is_success(), "{reply:?}");
        let want = format!("{}/style.css?x=1", cluster.edge(region).url);
        eventually(format!("clients of fra are sent to {region}"), WAIT_TIMEOUT, async || {
            let reply = ask(cluster, "fra").await;
            (reply.header("location") == Some(want.as_str())).then_some(())
        })
        .await;
    }
    // A drained edge still serves clients.
    assert_eq!(Client::get(&format!("{}/", cluster.edge("fra").url)).await.status, 200);
}

/// Draining moves clients without errors.
async fn check_drain_under_load(cluster: &Cluster) {
    let (token, control) = (cluster.token(), cluster.file().controls.first().unwrap().url.clone());
    let (front, served) = (cluster.file().front, Arc::new(Mutex::new(BTreeMap::new())));
    let mut clients = JoinSet::new();
    for _ in 0..CLIENTS {
        let (front, served) = (format!("{front}/"), Arc::clone(&served));
        clients.spawn(async move {
            loop {
                let sent = Client::get_with(&front, &[("meridian-from", "nrt")]).await;
                let edge = sent.header("location").expect("somewhere to go").to_owned();
                assert_eq!(Client::get(&edge).await.status, 200, "{edge}");
                *served.lock().unwrap().entry(edge).or_insert(0) += 1;
            }
        });
    }
    for (state, region) in [("active", "nrt"), ("drained", "iad"), ("active", "nrt")] {
        let body = format!("{{\"state\":\"{state}\"}}");
        let intent = format!("{control}/v1/regions/nrt/intent");
        assert!(Client::put_json(&intent, &body, Some(&token)).await.status.is_success());
        let edge = format!("{}/", cluster.edge(region).url);
        served.lock().unwrap().clear();
        eventually(format!("clients of nrt are served in {region}"), WAIT_TIMEOUT, async || {
            assert_eq!(clients.len(), CLIENTS);
            if let Some(failed) = clients.try_join_next() {
                failed.unwrap();
            }
            (served.lock().unwrap().get(&edge)? > &choose_size(20, 100)).then_some(())
        })
        .await;
    }
}

/// A client may name its city.
async fn check_city_names(cluster: &Cluster) {
    for place in ["nrt", "tokyo", "Tokyo", "NRT"] {
        let reply = Client::get_with(&cluster.file().site, &[("meridian-from", place)]).await;
        assert!(reply.cache_status().starts_with("nrt-1"), "{place}: {reply:?}");
    }
}
