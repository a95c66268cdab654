//! Requests from an edge to origins and shields, with timeouts, retries and circuit breakers.
//!
//! - [`server`] one upstream: its address, connections and limits
//! - [`exchange`] one request, up to the response head · [`request`] the request type · [`body`]
//!   response bodies
//! - [`connect`] a connection for a request · [`origin_tls`] TLS files · [`networks`] allowed
//!   origin addresses
//! - [`spare`] connections that are opened in advance · [`vanished`] those to a machine that is gone
//! - [`spare_body`] a body for resending · [`restart_probe`] notices the return of an origin
//! - [`http1`] HTTP/1.1 · [`http2`] HTTP/2 · [`s3`] private buckets · [`directory`] local files
//! - [`http1_support`] origins that speak only HTTP/2
//! - [`pinned`] connections that belong to one client · [`pin_key`] their owners
//! - [`request_headers`] the headers of a request, as text
//! - [`idempotency`] which requests may be repeated · [`subrequest`] the edge's own requests
//! - [`resilience`] breaker, retries, limits, deadlines · [`health_check`] active health checks
//! - [`connection_check`] whether an origin accepts connections, for reports
//! - [`stale_timeout`] how long a client waits before it gets a stale response
//! - [`shields`], [`shield_response`] other edges as upstreams · [`peers`] the region cache ·
//!   [`owner_key`] the hash of both · [`siblings`] the edges that exchange their caches
//! - [`shield_protocol`] authenticates edges · [`hop_request`], [`hop_response`] their messages
//! - [`bypasses`] parents whose cache is not used · [`backlog`] invalidations that they lack

pub mod backlog;
pub mod body;
pub mod bypasses;
mod connect;
pub mod connection_check;
pub mod directory;
pub mod exchange;
pub mod health_check;
pub mod hop_request;
pub mod hop_response;
mod http1;
mod http1_support;
mod http2;
pub mod idempotency;
pub mod networks;
mod origin_tls;
pub mod owner_key;
pub mod peers;
pub mod pin_key;
pub mod pinned;
pub mod request;
pub mod request_headers;
pub mod resilience;
pub mod restart_probe;
pub mod s3;
pub mod server;
pub mod shield_protocol;
pub mod shield_response;
pub mod shields;
pub mod siblings;
mod spare;
mod spare_body;
pub mod stale_timeout;
pub mod subrequest;
mod vanished;
