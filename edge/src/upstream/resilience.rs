//! Protects an edge from a failing origin, and the origin from the edge.
//!
//! - [`guard`] combines all of this for one origin
//! - [`breakers`], each a [`breaker`] for all requests or for those to [`blame`]
//! - [`bulkhead`] with its [`permit`]s, [`gradient`] how many requests at once
//! - [`retry`], [`budget`], [`backoff`] retries · [`choice`] the order of origins
//! - [`deadline`], [`slow_call`], [`latency`], [`silence`], [`body_rate`] time limits of responses
//! - [`health`], [`window`] evaluate recent calls and checks

mod backoff;
pub(crate) mod blame;
pub(crate) mod body_rate;
pub(crate) mod breaker;
#[cfg(test)]
mod breaker_flaps;
#[cfg(test)]
mod breaker_laws;
mod breakers;
#[cfg(test)]
mod breakers_laws;
mod budget;
pub(crate) mod bulkhead;
pub(crate) mod choice;
pub(crate) mod deadline;
mod gradient;
pub(crate) mod guard;
pub(crate) mod health;
mod latency;
pub(crate) mod permit;
pub(crate) mod retry;
pub(crate) mod silence;
pub(crate) mod slow_call;
mod window;
