//! An edge node: starts the proxy, connects it to the control plane, and serves the admin API.
//!
//! Requests are handled in the crates below this directory; start with `edge/proxy`.
//!
//! Each module only imports from those below it in this list, which `tests/repo/tidy` checks:
//! - [`run`](mod@run) builds, starts and drains an edge
//! - [`upkeep`] closes idle connections, checks origins, expires pins, removes purged responses
//! - [`admin`] metrics, health, `explain`, changes by operators
//! - [`local_seeds`] the seeds of an edge without a control plane
//! - [`control_plane`] registration, heartbeats, purges, sites and seed tasks
//!
//! An edge takes no part in consensus, and a request passes at most three edges.

mod admin;
mod control_plane;
mod local_seeds;
mod run;
mod upkeep;

/// The OpenAPI document of the edge's admin API.
pub fn openapi() -> serde_json::Value {
    admin::routes::build_openapi()
}

pub use crate::admin::reload::hash_config_files;
pub use crate::control_plane::site_updates::homes::read_stored_site;
pub use crate::control_plane::site_updates::old_journal::is_purged_by_upgrade;
pub use crate::run::preflight::check_files;
#[cfg(feature = "simulation")]
pub use crate::run::run;
pub use crate::run::site_model::{CachePrediction, SiteModel};
pub use crate::run::test_bench::{EdgeTotals, TestBench};
pub use crate::run::{Addresses, BoundEdge, EdgeFuture, bind};
pub use meridian_edge_proxy::function_runtime::code_store::suggest_bundling;
pub use meridian_edge_proxy::function_runtime::{code_parts, standalone};
pub use meridian_edge_proxy::respond::decode::decode_bytes;
pub use meridian_edge_proxy::site::guest_checks::GuestChecks;
pub use meridian_edge_proxy::state::keep_alive::KEEP_ALIVE_TIMEOUT;
pub use meridian_edge_proxy::trials::recording;
pub use meridian_edge_site::fingerprint;
pub use meridian_edge_upstream::directory::set_file_server;
