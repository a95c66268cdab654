//! An edge: serves clients from its cache, and fetches missing responses from origins and shields.
//!
//! A request goes from [`downstream`] through [`request`] to the modules that it names. Each module
//! only imports from those below it in this list, which `tests/tidy` checks:
//! - [`run`](mod@run) builds, starts and drains an edge
//! - [`upkeep`] closes idle connections, checks origins, expires pins, removes purged responses
//! - [`admin`] metrics, health, `explain`, changes by operators
//! - [`control_plane`] registration, heartbeats, purges, sites and seed tasks
//! - [`request`] the phases of a request, in order
//! - [`access_rules`] access control and other rules that run before the cache lookup
//! - [`seeding`] prefills the cache
//! - [`range`] ranges and slices
//! - [`fetch`] sends requests to origins, judges their responses, and receives the bodies
//! - [`respond`] responses from the cache, an arriving body or upstream, and errors
//! - [`state`] global and per-core state
//! - [`http3`] client connections over QUIC
//! - [`downstream`] client connections
//! - [`site`] sites, their rules, and other reloadable settings
//! - [`functions`] the code of sites, and its runtime
//! - [`collapse`] one fetch for many clients
//! - [`upstream`] connections to origins and shields, with limits and breakers
//! - [`disk`] the disk cache, which outlives a restart
//! - [`store`] the memory cache: eviction, encodings, the memory budget
//! - [`http`] parts of messages
//! - [`purge`] which cached responses are invalid
//! - [`tls`] certificates and session tickets of HTTPS
//! - [`sys`] clock, sockets, memory
//! - [`error`] all errors
//!
//! Absent on purpose: consensus, which is up to the control replicas; a third tier of edges.

mod access_rules;
mod admin;
mod collapse;
mod control_plane;
mod disk;
mod downstream;
pub mod error;
mod fetch;
mod functions;
mod http;
mod http3;
pub mod purge;
mod range;
mod request;
mod respond;
mod run;
mod seeding;
mod site;
mod state;
mod store;
pub mod sys;
mod tls;
mod upkeep;
mod upstream;

/// The OpenAPI document of the edge's admin API.
pub fn openapi() -> serde_json::Value {
    admin::routes::build_openapi()
}

pub use crate::functions::code_store::suggest_bundling;
pub use crate::functions::{code_parts, standalone};
pub use crate::run::preflight::check_files;
#[cfg(feature = "simulation")]
pub use crate::run::run;
pub use crate::run::site_model::{CachePrediction, SiteModel};
pub use crate::run::test_bench::{TestBench, EdgeTotals};
pub use crate::run::{Addresses, BoundEdge, EdgeFuture, bind};
