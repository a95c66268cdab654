//! The disk cache of 0.4.0: an upgrade purges the sites that its faults can have touched, once.

use std::fs;

use meridian_tests::client::Client;
use meridian_tests::edge::EdgeProcess;
use meridian_tests::origin::{ScriptedOrigin, ok, status};
use meridian_tests::process::Signal;

use super::{released, unpack};
use crate::site::changes::{add_disk, reload, wait_for_disk};

const SITES: [&str; 6] = ["plain", "routed", "vary", "host", "tags", "numbered"];

/// The recorded responses have expired, so the origin confirms whatever the edge has.
fn script_page(origin: &ScriptedOrigin, content: &'static str) {
    origin.script_fn("/page.bin", move |seen| match seen.header("if-none-match") {
        Some(etag) => status(304).header("etag", etag),
        None => ok(content).header("cache-control", "max-age=3600"),
    });
}

async fn fetch_pages(edge: &EdgeProcess) -> Vec<String> {
    wait_for_disk(edge).await;
    let url = format!("{}/page.bin", edge.url());
    let mut pages = Vec::new();
    for site in SITES {
        let reply = Client::get_with(&url, &[("host", &format!("{site}.example"))]).await;
        pages.push(reply.text().to_owned());
    }
    pages
}

async fn assert_pages_after_upgrade(is_in_cluster: bool, want: [&str; 6]) {
    let home = unpack(&released("../68695bb8/disk.tar.gz")).await;
    let secret = home.path().join("node-secret");
    fs::write(&secret, "a-secret-for-this-test").unwrap();
    let sites = home.path().join("sites.toml");
    let text = fs::read_to_string(released("../68695bb8/sites.toml")).unwrap();
    fs::write(&sites, &text).unwrap();
    let origin = ScriptedOrigin::start().await;
    let mut edge = EdgeProcess::start(&origin, |edge| {
        edge.site.clear();
        edge.include = vec![sites.clone()];
        edge.shield =
            is_in_cluster.then(|| toml::from_str(&format!("secret_file = {secret:?}")).unwrap());
        add_disk(edge, &home.path().join("meridian"));
    })
    .await;
    script_page(&origin, "new");
    assert_eq!(fetch_pages(&edge).await, want);
    // The keys of 0.4.0 also outlast a change of positions.
    fs::write(&sites, text.replace("{ when.cookie", "# ")).unwrap();
    reload(&edge).await;
    wait_for_disk(&edge).await;
    edge.restart(Signal::TERM).await;
    script_page(&origin, "purged twice");
    assert_eq!(fetch_pages(&edge).await, want);
}

#[tokio::test]
async fn an_edge_of_a_cluster_keeps_only_unaffected_sites() {
    assert_pages_after_upgrade(true, ["recorded", "recorded", "new", "new", "new", "recorded"])
        .await;
}

#[tokio::test]
async fn a_single_edge_also_keeps_sites_that_only_hops_affect() {
    assert_pages_after_upgrade(
        false,
        ["recorded", "recorded", "recorded", "recorded", "new", "recorded"],
    )
    .await;
}
