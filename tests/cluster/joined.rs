//! Operator commands and recovery on a cluster from `meridian init` and `join`.
//!
//! - [`commands`] every command, with and without a quorum · [`status`] diagnosis
//! - [`tokens`] which credential goes where · [`secrets`] sites with secrets
//! - [`restore`] a new control plane from a backup · [`removal`] revoked nodes
//! - [`purges`] an edge that restarts without the control plane · [`front_restarts`] a front door
//! - [`shields`] invited shields, and the members of a region · [`addresses`] where a new node listens
//! - [`metrics`] scrape targets and common series · [`idle_traffic`] traffic without clients
//! - [`site_job`] `site put --home` while the nodes start · [`ap_purges`] `purges = "ap"`

mod addresses;
mod ap_purges;
mod commands;
mod front_restarts;
mod idle_traffic;
mod metrics;
mod outage;
mod purges;
mod removal;
mod restore;
mod secrets;
mod shields;
mod site_job;
mod status;
mod tokens;

use meridian_tests::init_cluster::InitCluster;

#[tokio::test]
async fn a_new_cluster_takes_its_first_site_and_further_nodes() {
    let mut cluster = InitCluster::start().await;
    site_job::check_early_job(&mut cluster).await;
    tokens::check_rotated_edge_token(&mut cluster).await;
    shields::check_refused_shields(&cluster).await;
    addresses::check_listeners(&cluster).await;
}
