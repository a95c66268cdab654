//! Logins, tokens and proxies: what must not reach another client, and what must not fail open.

mod admin_tokens;
mod connection_auth;
mod empty_lists;
mod orders;
mod proxy_protocol;
mod read_token;
mod refused_edge;
mod site_tokens;

use std::fs;
use std::net::SocketAddr;

use meridian_tests::client::Client;
use meridian_tests::cluster::Cluster;
use meridian_tests::wait::{WAIT_TIMEOUT, eventually};

/// Restarts the replicas and edges after `change` has edited their configuration.
pub(crate) async fn reconfigure(cluster: &mut Cluster, change: impl Fn(&mut toml::Table)) {
    let file = cluster.file();
    for node in file.controls.iter().chain(&file.edges) {
        edit_node(cluster, &node.name, &change);
    }
    for node in file.controls.iter().chain(&file.edges) {
        let killed = cluster.kill(&node.name);
        cluster.wait_for_restart(&killed).await;
    }
}

/// Edits the configuration file of a node.
fn edit_node(cluster: &Cluster, name: &str, change: impl FnOnce(&mut toml::Table)) {
    let config = cluster.dir().join("nodes").join(format!("{name}.toml"));
    let mut table: toml::Table = fs::read_to_string(&config).unwrap().parse().unwrap();
    change(&mut table);
    fs::write(&config, table.to_string()).unwrap();
}

/// Restarts the front door, waits until it knows an edge, and returns its admin URL.
async fn restart_front(cluster: &Cluster) -> String {
    let mut admin = None::<SocketAddr>;
    edit_node(cluster, "front", |front| admin = front["admin"].as_str().unwrap().parse().ok());
    let (admin, killed) = (format!("http://{}", admin.unwrap()), cluster.kill_front());
    eventually("the new front door knows an edge", WAIT_TIMEOUT, async || {
        cluster.front_pid().filter(|pid| *pid != killed)?;
        Client::try_get(&format!("{admin}/readyz?edges=1")).await.ok().filter(|it| it.status == 200)
    })
    .await;
    admin
}
