//! HTTP/2 to origins, over TLS or in plaintext: one connection carries many requests (RFC 9113).
//!
//! [`connection`] one connection · [`pool`] the per-core pool · [`upload`] request bodies ·
//! [`head`] request headers · [`stream`] one request and its response
//!
//! Absent on purpose: upgrades, which go over HTTP/1.1; interim responses.

pub(crate) mod connection;
pub(crate) mod head;
pub(crate) mod pool;
pub(crate) mod stream;
mod upload;
