//! Client connections from accept to drain, and the bytes read from and written to them.
//!
//! - [`accept`] listeners, [`arrivals`] permits · [`conversation`] one connection · [`connection`] its time limits
//! - [`socket`] its bytes over HTTP/1, [`http2`] over HTTP/2
//! - [`handshake`] begins HTTPS · [`node_handshakes`] TLS with other nodes · [`secured`] its bytes
//! - [`idle`] connections between two requests · [`uncounted`] requests that no figure has
//! - [`client_request`] a request as the client sent it, [`inner`] or as a function did · [`body`] response bodies
//! - [`login`] clients that authenticate their connection
//! - [`from_disk`] those that stay on disk · [`gzip_stream`] those that are compressed on their way
//! - [`http1_response`] responses written without hyper, [`http_library`] what it needs · [`tunnel`] after a protocol switch
//! - [`record`] what is known of a request at its end: metrics and the [`access_log`] · [`counters`]
//! - [`problem_board`], [`error_window`] the state behind the problems in the status

pub(crate) mod accept;
pub(crate) mod access_log;
pub(crate) mod arrivals;
pub(crate) mod body;
pub(crate) mod client_request;
pub(crate) mod connection;
pub(crate) mod conversation;
pub(crate) mod counters;
pub(crate) mod error_window;
pub(crate) mod from_disk;
pub(crate) mod gzip_stream;
pub(crate) mod handshake;
pub(crate) mod http1_response;
pub(crate) mod http2;
mod http_library;
mod idle;
pub(crate) mod inner;
pub(crate) mod login;
pub(crate) mod node_handshakes;
pub(crate) mod problem_board;
pub(crate) mod record;
pub(crate) mod request_state;
mod secured;
pub(crate) mod socket;
pub(crate) mod tunnel;
pub(crate) mod uncounted;
