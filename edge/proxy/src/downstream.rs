//! What the edge sends to its clients, and what it keeps about them. `meridian_edge_http::server` serves
//! their connections.
//!
//! - [`tls_acceptor`] TLS handshakes with clients · [`uncounted`] requests that are excluded from
//!   statistics
//! - [`client_request`] a client's request · [`function_subrequest`] a function's subrequest ·
//!   [`login`] NTLM and Negotiate
//! - [`body`] response bodies · [`disk_body`], [`disk_file`] bodies from disk · [`gzip_stream`] streaming
//!   compression
//! - [`unsent`] the rest of a response that is written without hyper · [`tunnel`] upgraded connections
//! - [`record`] per-request data for metrics and the [`access_log`] · [`counters`] edge-wide
//!   counters
//! - [`problem_tracker`], [`error_window`] the state behind the problems in the status

pub mod access_log;
pub mod body;
pub(crate) mod client_request;
pub mod counters;
pub(crate) mod disk_body;
pub(crate) mod disk_file;
pub(crate) mod error_window;
pub(crate) mod function_subrequest;
pub(crate) mod gzip_stream;
pub(crate) mod login;
pub mod problem_tracker;
pub(crate) mod record;
pub(crate) mod request_state;
pub mod tls_acceptor;
pub mod tunnel;
pub(crate) mod uncounted;
pub mod unsent;
