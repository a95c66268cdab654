//! The HTTP stack of all nodes. It knows nothing about caching.
//!
//! Servers:
//! - [`server`] the one server of all nodes, and how it serves a connection; [`listeners`] opens a listener
//! - [`http2`] HTTP/2, on the codec in `edge/http2`; [`http2_frames`] limits control frames; [`http3`] HTTP/3
//! - [`plain_request`] and [`plain_response`] the usual HTTP/1.1 exchange, without hyper
//! - [`http1_framing`] where HTTP/1 requests end; [`ambiguous_request`] rejects request smuggling
//! - [`client_body`] request bodies; [`interim`] 1xx responses; [`head`] final response heads; [`trailers`]
//! - [`forwarded`] the client behind trusted proxies; [`connection_auth`] NTLM and Negotiate
//! - [`loopback`] protects local listeners from requests of web pages
//! - [`linger`] closes a connection without losing its last response; [`early_response`] announces that
//! - [`close_delimited`] shows HTTP/1.0 clients that a body is incomplete
//! - [`error_page`] what browsers get if a request fails; [`clock`] the time
//!
//! Proxying:
//! - [`http1`] the HTTP/1.1 client, with its connection pool; [`overrides`] headers that replace a method
//! - [`http2::client`] the HTTP/2 client; [`file_server`] how an edge calls a directory
//! - [`flow`] sizes the windows of HTTP/2 and HTTP/3; [`rate_meter`] finds slow peers
//! - [`batch`] lets busy tasks take each step together; [`header_pool`] reuses header maps

pub mod ambiguous_request;
pub mod batch;
pub mod client_body;
pub mod clock;
pub mod close_delimited;
pub mod connection_auth;
pub mod early_response;
pub mod error_page;
pub mod file_server;
pub mod flow;
pub mod forwarded;
pub mod head;
pub mod header_pool;
pub mod http1;
pub mod http1_framing;
pub mod http2;
pub mod http2_frames;
pub mod http3;
pub mod interim;
pub mod linger;

pub mod listeners;
pub mod loopback;
pub mod overrides;
pub mod plain_request;
pub mod plain_response;
pub mod rate_meter;
pub mod server;
pub mod trailers;
