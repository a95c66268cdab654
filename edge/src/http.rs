//! Parts of HTTP messages that are common to clients, origins and other edges.
//!
//! - [`host`], [`cookies`], [`via`], [`signed`], [`unkeyed_input`], [`links`], [`event_stream`]
//!   individual headers
//! - [`header_edits`] headers that the edge changes in a response · [`withheld_headers`] client
//!   headers that no origin gets
//! - [`proxy_headers`] port, path prefix and client address from a trusted proxy
//! - [`request_body`], [`request_body_memory`], [`min_rate`] request bodies
//! - [`digest`] hashes that compare responses
//! - [`header_value_cache`] formatted header values · [`header_kinds`] which headers a message has

pub(crate) mod cookies;
pub(crate) mod destination;
pub(crate) mod digest;
pub(crate) mod event_stream;
pub(crate) mod header_edits;
pub(crate) mod header_kinds;
pub(crate) mod header_value_cache;
pub(crate) mod host;
pub(crate) mod min_rate;
pub(crate) mod links;
pub(crate) mod proxy_headers;
pub(crate) mod request_body;
pub(crate) mod request_body_memory;
pub(crate) mod signed;
pub(crate) mod unkeyed_input;
pub(crate) mod via;
pub(crate) mod withheld_headers;
