//! Takes a request from its connection to its response. Start reading at [`driver`].
//!
//! - [`handler`] takes requests from a connection
//! - [`driver`] runs the phases on one [`session`], and applies the [`response_edits`] once
//! - before the phases: [`reject`] invalid requests, and [`route`] the others to a site
//! - the phases, in order: [`prepare`], [`check_access`], [`run_function`], [`lookup`],
//!   [`check_miss`], [`start_fetch`]
//! - [`hit`] serves from the cache; [`miss`] waits for a shared fetch, [`pass`] for a request of its
//!   own, and [`wait`] for everything else
//!
//! Helpers of the phases:
//! - [`delta`]: delta hits for clients that have another version of the file
//! - [`hit_extent`]: 304s and ranges on the fast path
//! - [`markers`]: recognizes requests of the console and of outage rehearsals
//! - [`https`]: enforces HTTPS and client certificates
//! - [`site_alias`]: the addresses of a local CDN share one cache
//! - [`unchanged_request`]: decides which requests go upstream unchanged
//! - [`upgrade`](mod@upgrade): tunnels, such as WebSockets
//! - [`trial`]: copies requests for `site try`
//! - [`side_effects`]: how uncached responses change the cache; [`invalidation`]: after unsafe
//!   requests; [`parent_invalidation`]: also at shields and owners; [`abandoned`]: also if the client
//!   has left
//! - [`edge_message`]: invalidations and handovers from other edges
//! - [`span`]: what traces record

mod abandoned;
mod check_access;
mod check_miss;
mod delta;
mod driver;
mod edge_message;
pub mod handler;
mod hit;
mod hit_extent;
mod https;
mod invalidation;
mod lookup;
mod markers;
mod miss;
mod parent_invalidation;
mod pass;
mod prepare;
mod purge_method;
mod reject;
mod response_edits;
pub mod response_future;
mod route;
mod run_function;
mod session;
mod side_effects;
mod site_alias;
mod span;
mod start_fetch;
mod trial;
mod unchanged_request;
mod upgrade;
mod wait;
