//! HTTP/2 to origins, over TLS or in clear text: one connection carries many requests (RFC 9113).
//!
//! [`connection`] one of them · [`connections`] those that are open, per core · [`upload`] request bodies ·
//! [`answer`] a request, up to the end of its response
//!
//! Absent on purpose: upgrades, which go over HTTP/1.1; interim responses, which the
//! client of hyper does not pass on.

pub(crate) mod answer;
pub(crate) mod connection;
pub(crate) mod connections;
mod upload;
