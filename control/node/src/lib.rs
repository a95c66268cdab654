//! Common parts of every process that listens: sockets, clock, listener, tokens and a small HTTP
//! client.
//!
//! - [`listener`] accepts connections, detects their protocol, bounds them and drains them
//! - [`http2`] HTTP/2, for all listeners; [`http3`] HTTP/3, for edges and front doors
//! - [`http1`] the HTTP/1.1 client for proxied requests · [`batch`] busy tasks take each step together
//! - [`header_pool`] header maps for reuse · [`boxed`] boxed futures · [`tasks`] background tasks
//! - [`http1_framing`] where HTTP/1 requests end; [`ambiguous_request`] those that two parsers could read differently
//! - [`client_body`] the body of a request, [`interim`] responses before the final one, and [`head`] the final one, in
//!   every HTTP version
//! - [`trailers`] trailers between nodes; [`linger`] closing a connection without losing its last response
//! - [`http2_frames`] which frames of HTTP/2 belong to messages, and a limit for the others
//! - [`forwarded`] the client behind trusted proxies · [`connection_auth`] NTLM and Negotiate
//! - [`loopback`] refuses requests that a web page may have sent
//! - [`tokens`] bearer tokens and their secrets
//! - [`query`] query parameters of API requests
//! - [`problem`] errors as `application/problem+json`; [`response`] responses that no cache stores
//! - [`metrics_format`] `/metrics` in the format that a request asks for
//! - [`client`] requests to another process, limited in time and size; [`retry_after`] and [`backoff`] when to repeat one
//! - [`liveness`] detects an edge that hangs, and resumes its responses elsewhere
//! - [`trace_context`] which trace a request belongs to; [`traces`] records them
//! - [`stream`] the bytes of a connection, in clear text or over TLS
//! - [`reload`] a changed configuration file; [`upgrade`] a request for a new process
//! - [`identity`] the certificate of this node, and those that it accepts from others
//! - [`sys`] clock, randomness and sockets, real or simulated · [`open_files`] their limit
//!
//! Absent on purpose: application logic. This crate knows nothing about edges, caching, purges or
//! storage.

pub mod ambiguous_request;
pub mod backoff;
pub mod batch;
pub mod boxed;
pub mod client;
pub mod client_body;
pub mod connection_auth;
pub mod forwarded;
pub mod head;
pub mod header_pool;
pub mod http1;
pub mod http1_framing;
pub mod http2;
pub mod http2_frames;
pub mod http3;
pub mod identity;
pub mod interim;
pub mod linger;
pub mod listener;
pub mod liveness;
pub mod loopback;
pub mod metrics;
pub mod metrics_format;
pub mod open_files;
pub mod problem;
pub mod query;
pub mod reload;
pub mod response;
pub mod retry_after;
pub mod server_tls;
pub mod stream;
pub mod sys;
pub mod tasks;
pub mod tokens;
pub mod trace_context;
pub mod traces;
pub mod trailers;
pub mod upgrade;
