//! Helpers that the cache, upstreams and the proxy share.
//!
//! - [`message`] headers and request bodies
//! - [`sys`] clock, sockets, memory
//! - [`error`] the error types

pub mod error;
pub mod message;
pub mod sys;
