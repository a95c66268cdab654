//! Client connections from accept to drain, and the bytes read from and written to them.
//!
//! - [`accept`] listeners, [`connection_limit`] connection permits · [`serve`] serves one
//!   connection · [`connection`] its state and timeouts
//! - [`http1_socket`] HTTP/1 I/O · [`http2`] HTTP/2
//! - [`tls_acceptor`] TLS handshakes with clients · [`node_acceptor`] with other nodes ·
//!   [`tls_stream`] the TLS stream
//! - [`idle`] keep-alive connections · [`uncounted`] requests that are excluded from statistics
//! - [`client_request`] a client's request · [`function_subrequest`] a function's subrequest ·
//!   [`login`] NTLM and Negotiate
//! - [`body`] response bodies · [`disk_body`] bodies read from disk · [`gzip_stream`] streaming
//!   compression
//! - [`http1_response`] responses written without hyper · [`tunnel`] upgraded connections
//! - [`record`] per-request data for metrics and the [`access_log`] · [`counters`] edge-wide
//!   counters
//! - [`problem_tracker`], [`error_window`] the state behind the problems in the status

pub mod accept;
pub mod access_log;
pub mod body;
pub(crate) mod client_request;
pub mod connection;
pub mod connection_limit;
pub mod counters;
pub(crate) mod disk_body;
pub(crate) mod error_window;
pub(crate) mod function_subrequest;
pub(crate) mod gzip_stream;
pub(crate) mod http1_response;
pub mod http1_socket;
pub(crate) mod http2;
mod idle;
pub(crate) mod login;
pub mod node_acceptor;
pub mod problem_tracker;
pub(crate) mod record;
pub(crate) mod request_state;
pub mod serve;
pub mod tls_acceptor;
mod tls_stream;
pub mod tunnel;
pub(crate) mod uncounted;
