//! The caching proxy: takes a request from its client connection to its response.
//!
//! Start reading at `request/driver.rs`, which runs the phases of a request. A hit is answered in
//! `request/hit.rs` or `from_cache.rs`, and a miss in `miss.rs` and `fetch.rs`. Rules and cache keys
//! are in [`meridian_edge_site`].
//!
//! Each module only imports from those below it in this list, which `tests/repo/tidy` checks:
//! - [`listeners`] serves the sockets of one core
//! - [`request`] the phases of a request, in order
//! - [`function_call`] runs a site's function for one request
//! - [`access_rules`] access control and other rules that run before the cache lookup
//! - [`handover`] moves cached responses to their new owners
//! - [`seeding`] prefills the cache
//! - [`range`] misses that fetch only a part of a response
//! - [`miss`] the client's side of a miss: waits for a fetch, and responds
//! - [`pass`] requests for one client, such as a POST, and what they invalidate
//! - [`from_cache`] builds the response of a hit, also for a request that has waited
//! - [`slices`] the bodies of large files
//! - [`fetch`] the origin's side of a miss: sends the request, and caches the response
//! - [`respond`] builds responses from the cache, an arriving body or upstream, and errors
//! - [`state`] global and per-core state
//! - [`downstream`] client connections
//! - [`trials`] replays live requests against a proposed site
//! - [`site`] the running sites, their purges, and other reloadable settings
//! - [`traffic`] counters and traffic reports
//! - [`function_runtime`] what calls of functions share: code, processes, logs and cache options
//! - [`collapse`] one fetch for many clients
//! - [`tls`] certificates and session tickets of HTTPS

pub mod access_rules;
pub mod collapse;
pub mod downstream;
pub mod fetch;
mod from_cache;
pub mod function_call;
pub mod function_runtime;
pub mod handover;
pub mod listeners;
mod miss;
mod pass;
mod range;
pub mod request;
pub mod respond;
pub mod seeding;
pub mod site;
pub mod slices;
pub mod state;
pub mod tls;
pub mod traffic;
pub mod trials;
