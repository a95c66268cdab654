//! Front doors, replicas, seeds and reports find the edge that owns a URL by its cache key.

use std::collections::BTreeSet;
use std::fs;

use meridian_tests::client::{Client, Reply, metric};
use meridian_tests::cluster::{Cluster, Node};
use meridian_tests::control::Control;
use meridian_tests::init_cluster::InitCluster;
use meridian_tests::origin::{ScriptedOrigin, ok};
use meridian_tests::process::Process;
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};
use serde_json::Value;

/// The preset drops `fbclid`.
const SITE: &str = "preset = 'wordpress'\n[[rule]]\nwhen.path = ['/img/*']\nquery.keep = ['w']";

async fn start_origin() -> ScriptedOrigin {
    let origin = ScriptedOrigin::start().await;
    origin.script_default(ok("page").header("cache-control", "max-age=7200"));
    origin
}

/// Three edges in one region, with a site that is only in their files.
async fn start_cluster(origin: &ScriptedOrigin, region_cache: &str) -> Cluster {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("site.toml");
    fs::write(&file, format!("origin = '{}'\npreserve_host = false\n{SITE}", origin.url()))
        .unwrap();
    let arguments = [
        file.to_str().unwrap(),
        "--edges",
        "3",
        "--region-cache",
        region_cache,
        "--console",
        "off",
    ];
    let cluster = Cluster::start_in(home, &arguments).await;
    let front = cluster.file().front;
    eventually("the front door knows the query policy", WAIT_TIMEOUT, async || {
        let edge = find_redirect(&front, "/").await;
        for click in 0..20 {
            (find_redirect(&front, &format!("/?fbclid={click}")).await == edge).then_some(())?;
        }
        Some(())
    })
    .await;
    cluster
}

/// The member of `Cache-Status` of each edge that a response has passed, the client's edge last.
fn list_statuses(reply: &Reply) -> Vec<&str> {
    let lines = reply.headers.get_all("cache-status").iter();
    lines.flat_map(|line| line.to_str().unwrap().split(", ")).collect()
}

/// Asserts that `edge` serves `path` from its own cache.
pub(super) async fn assert_local_hit(edge: &Node, path: &str) {
    let reply = Client::get(&format!("{}{path}", edge.url)).await;
    let statuses = list_statuses(&reply);
    let own = format!("{}; hit", edge.name);
    assert!(statuses.last().unwrap().starts_with(&own), "{path}: {statuses:?}");
}

/// The URL of the edge that the front door redirects `target` to.
async fn find_redirect(front: &str, target: &str) -> String {
    let reply = Client::get(&format!("{front}{target}")).await;
    reply.header("location").unwrap().strip_suffix(target).unwrap().to_owned()
}

#[tokio::test]
async fn targets_with_one_cache_key_reach_one_edge() {
    let origin = start_origin().await;
    let cluster = start_cluster(&origin, "no").await;
    let file = cluster.file();
    let control = Control::for_cluster(&cluster);
    let pages = choose_size(3, 10);
    for page in 0..pages {
        let spellings = [
            [format!("/{page}"), format!("/{page}?fbclid=1"), format!("/x/../%3{page}?fbclid=2")],
            ["w=1", "w=1&v=1", "v=2&w=%31"].map(|query| format!("/img/{page}?{query}")),
        ];
        for targets in spellings {
            let edge = find_redirect(&file.front, &targets[0]).await;
            for target in &targets {
                assert_eq!(Client::get(&format!("{}{target}", file.site)).await.status, 200);
                assert_eq!(find_redirect(&file.front, target).await, edge, "{target}");
                let url = target.replace('%', "%25").replace('&', "%26");
                let steer = format!("{}/v1/steer?from=fra&url={url}", control.url());
                assert_eq!(Client::get(&steer).await.json()["edge"]["url"], edge, "{target}");
            }
        }
    }
    // The origin gets `%31` as it was written, so that spelling has its own response.
    assert_eq!(origin.all_requests().len(), 3 * pages, "{:?}", origin.all_requests());
}

#[tokio::test]
async fn replicas_get_query_policies_from_edges_that_require_tokens() {
    let origin = start_origin().await;
    let mut cluster = InitCluster::start().await;
    cluster.add("edge", "fra").await;
    let front = cluster.add("front", "fra").await;
    cluster.put_site(&origin.url(), "query.drop = ['fbclid']").await;
    let front = cluster.node(&front);
    let count_edges = async |parameter: &str| {
        let mut edges = BTreeSet::new();
        for value in 0..20 {
            let reply = front.get(&format!("/?{parameter}={value}")).await;
            let last = list_statuses(&reply).pop().and_then(|status| status.split(';').next());
            edges.insert(last.map(str::to_owned));
        }
        edges.len()
    };
    eventually("the front door sends all clicks to one edge", WAIT_TIMEOUT, async || {
        // A parameter that is in the key shows that both edges get requests.
        (count_edges("page").await == 2 && count_edges("fbclid").await == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn what_an_owner_has_survives_at_every_edge_and_seeds_reach_them_all() {
    let origin = start_origin().await;
    let cluster = start_cluster(&origin, "yes").await;
    let file = cluster.file();
    for edge in &file.edges {
        eventually("the edge knows its peers", WAIT_TIMEOUT, async || {
            (metric(edge.admin(), "edge_peers").await == 3.0).then_some(())
        })
        .await;
    }
    let run = async |line: &str| {
        let dir = ["--dir", cluster.dir().to_str().unwrap()];
        let ended = Process::run(&line.split(' ').chain(dir).collect::<Vec<_>>()).await;
        assert!(ended.status.success(), "{line}: {ended:?}");
        ended.stdout
    };

    for page in 0..4 {
        let reply = Client::get(&format!("{}/{page}?fbclid=1", file.site)).await;
        assert_eq!(list_statuses(&reply).len(), 1, "not sent to the owner: {reply:?}");
        for edge in &file.edges {
            Client::get(&format!("{}/{page}", edge.url)).await;
            Client::get(&format!("{}/{page}?fbclid=2", edge.url)).await;
        }
    }
    assert_eq!(origin.all_requests().len(), 4);
    // An edge may count a response just after the client has it.
    let report = eventually("all requests are counted", WAIT_TIMEOUT, async || {
        let report: Value = serde_json::from_str(&run("outage --json").await).unwrap();
        (report["urls"].as_array()?.len() == 12).then_some(report)
    })
    .await;
    assert_eq!(report["share"], 1.0, "{report:#}");
    let rows = report["urls"].as_array().unwrap();
    assert_eq!(rows.iter().filter(|row| row["reason"] == "owner").count(), 8, "{report:#}");

    run("seed /seeded").await;
    assert_eq!(origin.count("/seeded"), 1);
    for edge in &file.edges {
        assert_local_hit(edge, "/seeded").await;
    }
}
