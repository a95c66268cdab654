//! The steps of a request: admit it, then answer from the store or fetch.
//!
//! - [`handler`] takes requests from a connection
//! - [`admit`] all steps before the lookup in the store: [`reject`], site,
//!   rules, key
//! - [`delta`] hits for clients that have another version of the file
//! - [`marks`] requests of the console and of outage rehearsals
//! - [`https`] which clients have to use HTTPS, or another connection
//! - [`fast_path`] writes hits without hyper · [`serve`] answers everything else · [`forward`] misses
//! - [`unchanged_request`] requests that go upstream unchanged · [`revalidate`] in the background
//! - [`upgrade`](mod@upgrade) requests for a tunnel · [`trial`] copies for `site try`
//! - [`side_effects`] changes of the store by uncached responses · [`span`] what traces record

mod admit;
mod delta;
pub(crate) mod fast_path;
mod forward;
pub(crate) mod handler;
mod https;
mod marks;
mod purge_method;
mod reject;
mod revalidate;
pub(crate) mod serve;
mod side_effects;
mod span;
mod trial;
mod unchanged_request;
mod upgrade;
