//! Protects an edge from a failing origin, and the origin from the edge.
//!
//! - [`guard`] combines all of this for one origin
//! - [`breaker_set`]: a [`breaker`] for all requests, and one for each failing scope that
//!   [`failure_scope`] finds
//! - [`bulkhead`] with its [`permit`]s and [`bulkhead_limits`], and [`gradient`]: concurrency limits
//! - [`retry`], [`budget`], [`backoff`] retries · [`load_balancing`] the order of origins
//! - [`deadline`], [`slow_call`], [`latency`], [`silence`], [`body_rate`] response timeouts
//! - [`health`], [`window`] evaluate recent calls and checks · [`last_failure`], [`check_results`] for
//!   operators
//! - [`restart`] an origin that refuses connections for a while · [`hang`] one that answers nothing

mod backoff;
pub(crate) mod body_rate;
pub mod breaker;
#[cfg(test)]
mod breaker_flaps;
#[cfg(test)]
mod breaker_laws;
mod breaker_set;
#[cfg(test)]
mod breakers_laws;
mod budget;
pub mod bulkhead;
pub(crate) mod bulkhead_limits;
pub mod check_results;
pub mod deadline;
pub mod failure_scope;
mod gradient;
pub mod guard;
mod hang;
pub(crate) mod health;
pub mod last_failure;
mod latency;
pub mod load_balancing;
pub mod permit;
pub mod restart;
pub mod retry;
pub(crate) mod silence;
pub mod slow_call;
mod window;
