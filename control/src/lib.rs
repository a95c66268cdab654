//! The control plane: replicas that order purges and configuration changes. The engines that
//! replicate them are in `control/replication`.
//!
//! Each module only imports from those below it in this list, which `tests/repo/tidy` checks:
//! - [`replica`] runs a control replica
//! - [`progress_log`] logs the progress of a slow start
//! - [`membership`] adds replicas that have joined
//! - [`observers`] collects the edge states of other replicas
//! - [`api`] the API, with one file per resource
//! - [`seeding`] seeds: URLs that edges fetch before clients request them
//! - [`disk_histories`] detects edge disks that were restored from older copies
//! - [`certificates`] certificates for sites, ordered from a CA
//! - [`reencryption`] encrypts the secrets of sites that were stored in clear text
//! - [`site_history`] the revisions of sites
//! - [`context`] the shared state of API resources
//! - [`front_contacts`] the reports of front doors
//! - [`policy_cache`] the query policies of sites, for steering
//! - [`rollout_plan`] decides whether a staged rollout continues
//! - [`joins`] invitations, and certificates for nodes
//! - [`edges`] the state of edges, and their change streams
//! - [`metrics`] all metrics, and the cost of consistency
//!
//! # Invariants
//! - Every change needs a token or the edge's own secret, and is logged with the name of its
//!   author.
//! - Acknowledged changes are on disk. Heartbeats are only kept in memory.
//! - Nodes are found by their names in `[peers]`. An address from the network is only used for the
//!   admin listener of an edge, if `[peers]` has none, and for a replica that has joined. The
//!   `peer_url` of an edge is only passed on to other edges.
//!
//! This crate deliberately contains nothing about HTTP caching.

mod api;
mod certificates;
mod context;
mod disk_histories;
mod edges;
mod front_contacts;
pub mod joins;
mod membership;
mod metrics;
mod observers;
mod policy_cache;
mod progress_log;
mod reencryption;
pub mod replica;
mod rollout_plan;
mod seeding;
mod site_history;

use std::sync::Arc;

use meridian_config::control::Control;
use meridian_control_node::reload::Reloader;
use meridian_control_replication::error::RunError;
use tokio_util::sync::CancellationToken;

pub use crate::certificates::single_edge::EdgeAcmeClient;

/// The control API as an OpenAPI document.
pub fn openapi() -> serde_json::Value {
    api::routes::openapi_document()
}

/// Checks the file of `acme.external_account.hmac_key_file`. Blocks.
///
/// # Errors
/// If the file is unusable. The message never contains the key.
pub fn check_hmac_key(file: &std::path::Path) -> Result<(), String> {
    certificates::binding::read_hmac_key(file).map(drop)
}

/// Like [`run`], but takes the configuration from `reloads`, including later changes.
///
/// # Errors
/// As for [`run`].
pub async fn run_reloading(
    reloads: Arc<Reloader<Control>>,
    stop: CancellationToken,
) -> Result<(), RunError> {
    replica::bind(reloads.running()).await?.with_reloads(reloads).serve(stop).await
}

/// Runs a replica until `stop`, then drains running requests and aborts those left after
/// `limits.drain_timeout`.
///
/// # Errors
/// If the replica cannot start, or one of its tasks fails.
pub async fn run(config: Control, stop: CancellationToken) -> Result<(), RunError> {
    replica::bind(config).await?.serve(stop).await
}
