//! Parts of HTTP messages that are common to clients, origins and other edges.
//!
//! - [`host`], [`cookies`], [`via`], [`signed`], [`unkeyed_input`], [`links`], [`event_stream`]
//!   individual headers
//! - [`header_edits`] headers that the edge changes in a response · [`withheld_headers`] client
//!   headers that no origin gets
//! - [`proxy_headers`] port, path prefix and client address from a trusted proxy
//! - [`request_body`], [`request_body_file`], [`request_body_memory`], [`unsized_body`], [`upload_rate`] request bodies
//! - [`secret_parameters`] credentials in queries
//! - [`digest`] hashes that compare responses for reports · [`body_sample`] for the cache
//! - [`header_value_cache`] formatted header values · [`header_kinds`] which headers a message has

pub mod body_sample;
pub mod cookies;
pub mod destination;
pub mod digest;
pub mod header_edits;
pub mod header_kinds;
pub mod header_line;
pub mod header_value_cache;
pub mod host;
pub mod links;
pub mod proxy_headers;
pub mod request_body;
pub mod request_body_file;
pub mod request_body_memory;
pub mod secret_parameters;
pub mod signed;
pub mod unkeyed_input;
pub mod unsized_body;
pub mod upload_rate;
pub mod via;
pub mod withheld_headers;

pub use meridian_edge_semantics::event_stream;
