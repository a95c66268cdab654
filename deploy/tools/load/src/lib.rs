//! The load generator behind `meridian load`. It browses like visitors, requests objects with a Zipf
//! distribution, or replays a trace, against the edges of several regions. It reports the
//! share of requests that reached the origin, the cache status that the edges reported ("claimed"),
//! and what a simulation predicts.
//!
//! Modules in reading order:
//! - [`options`] parameters of a run; [`endpoint`], [`sizes`], [`ttls`], [`region_shares`], [`mix`]
//!   their value types
//! - [`catalogue`] the available objects: trace files for origins, and lists from running origins
//! - `placement` assigns regions and edges; `schedule` sets send times; `workload` creates the
//!   stream of requests; `job_queue` distributes it to connections
//! - `client` a connection; [`cache_status`] and `redirects` interpret responses; `counters` counts
//!   them; [`timeline`] statistics over time
//! - `workers` runs all connections; `upstream_counts` reads the origin's counters; `origin_series`
//!   polls them; [`run`](mod@run) a complete run; `summary` computes its report
//! - `visitors` take the place of the stream and the workers; [`crawl`] finds their URLs, and
//!   crawls a whole site for other commands; [`recorded`] a browser's requests, which they can repeat
//! - [`report`] the results; [`thresholds`] checks them; [`compare`](mod@compare) compares two reports
//! - [`plan`](mod@plan) simulates a trace offline with other caches: `requests` the sampled trace,
//!   [`slices`] ranges and large files,
//!   [`policies`] eviction, `expiry` TTLs, `region_cache` edges that act as one cache,
//!   `simulated_cache` one cache at each size, `tiers` edges with a shield;
//!   [`predict`] does this for a run
//! - [`estimate`] the edges' own estimates for other memory sizes
//! - [`document`] the text and the page of each report, with `format` for numbers, [`columns`] for
//!   tables and [`page`] for HTML and plots; [`machine`] describes the machine
//! - [`arrivals`] requests at a fixed rate or in a burst, for the demos; [`client_stats`] their
//!   results
//!
//! Absent on purpose: the edge's own crates, because only what crosses the sockets is measured; and
//! printing, which callers do.
//!
//! [`run::run`] spreads its connections over the threads of the current tokio runtime. Use a
//! multi-thread runtime with as many workers as the machine can spare, with time and I/O enabled.
//!
//! # Invariants
//! - Equal options, including the seed, give equal requests in equal order within each region,
//!   except for visitors, who follow the responses.
//! - Memory grows only with the number of distinct objects: 8 bytes for each at each edge, 24 more
//!   if it is fetched, and 16 more if its size is unknown. A replay needs 60 more.

pub mod arrivals;
pub mod cache_status;
pub mod catalogue;
mod client;
pub mod client_stats;
pub mod columns;
pub mod compare;
mod counters;
pub mod crawl;
pub mod document;
pub mod endpoint;
pub mod error;
pub mod estimate;
mod expiry;
mod format;
mod hash;
mod http1;
mod job_queue;
pub mod machine;
pub mod mix;
pub mod options;
mod origin_series;
pub mod page;
mod placement;
pub mod plan;
pub mod policies;
pub mod predict;
pub mod progress;
pub mod recorded;
mod redirects;
mod region_cache;
pub mod region_shares;
pub mod report;
mod requests;
pub mod run;
mod schedule;
mod simulated_cache;
pub mod sizes;
pub mod slices;
mod summary;
pub mod thresholds;
mod tiers;
pub mod timeline;
pub mod ttls;
mod upstream_counts;
mod visitors;
mod workers;
mod workload;
