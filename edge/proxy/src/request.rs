//! Takes a request from its connection to its response. Start reading at [`driver`].
//!
//! - [`handler`] takes requests from a connection
//! - [`driver`] runs the phases on one [`session`], and applies the [`response_edits`] once
//! - before the phases: [`reject`] invalid requests, answer [`health`] checks, and [`route`] the
//!   others to a site
//! - the phases, in order: [`prepare`], [`check_access`], [`run_function`], [`lookup`],
//!   [`check_miss`], [`start_fetch`]
//! - [`hit`] serves from the cache, and [`wait`] awaits what a phase needs. The last phase hands the
//!   request to [`crate::miss`] or [`crate::pass`]
//!
//! Helpers of the phases:
//! - [`delta`]: delta hits for clients that have another version of the file
//! - [`hit_extent`]: 304s and ranges on the fast path
//! - [`markers`]: recognizes requests of the console and of outage rehearsals
//! - [`https`]: enforces HTTPS and client certificates
//! - [`site_alias`]: the addresses of a local CDN share one cache
//! - [`upgrade`](mod@upgrade): tunnels, such as WebSockets
//! - [`trial`]: copies requests for `site try`
//! - [`abandoned`]: an unsafe request still invalidates if its client has left
//! - [`edge_message`]: invalidations and handovers from other edges
//! - [`span`]: what traces record

mod abandoned;
mod check_access;
mod check_miss;
mod delta;
mod driver;
mod edge_message;
pub mod handler;
mod health;
mod hit;
mod hit_extent;
mod https;
mod lookup;
mod markers;
mod prepare;
mod purge_method;
mod reject;
mod response_edits;
pub mod response_future;
mod route;
mod run_function;
mod session;
mod site_alias;
mod span;
mod start_fetch;
mod trial;
mod upgrade;
mod wait;
