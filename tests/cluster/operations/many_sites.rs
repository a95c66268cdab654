//! Many run-time sites: the control plane stores them, and a new edge applies them in one batch.

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::control::Control;
use meridian_tests::many_sites::{format_host, put_sites, start_new_edge};
use meridian_tests::size::choose_size;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

async fn check_new_edge(consistency: &str, sites: usize) {
    let cluster = Cluster::start(&["--direct", "--consistency", consistency]).await;
    let control = Control::for_cluster(&cluster);
    put_sites(&control, 0..sites, "1m").await;
    let mut edge = start_new_edge(&cluster, "new-1").await;
    for number in [0, sites - 1] {
        let reply = Client::get_with(edge.url(), &[("host", &format_host(number))]).await;
        assert_ne!(reply.status, 421, "it is ready without site {number}");
    }
    let log = edge.process().stderr();
    assert_eq!(log.matches("sites changed").count(), 1, "swaps of the sites");

    put_sites(&control, sites..sites + 1, "1m").await;
    eventually("the edge has the next site, and gets clients", WAIT_TIMEOUT, async || {
        let reply = Client::get_with(edge.url(), &[("host", &format_host(sites))]).await;
        let edges = Client::get(&format!("{}/v1/edges", control.url())).await.json();
        let view = edges["edges"].as_array()?.iter().find(|view| view["name"] == "new-1")?;
        (reply.status != 421 && view["state"] == "healthy").then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_new_edge_gets_many_sites_in_one_batch() {
    check_new_edge("cp", choose_size(60, 1_001)).await;
}

#[tokio::test]
async fn a_new_edge_gets_sites_outside_the_log_in_one_batch() {
    check_new_edge("purges=cp,config=ap", choose_size(20, 50)).await;
}
