//! HTTP/2 (RFC 9113), for servers and clients: bytes in, events and bytes out.
//!
//! - [`session`] a connection: streams, windows, limits · [`window`] receive flow control
//! - [`request`] builds a request from headers · [`target`] escapes its path · [`priority`] its
//!   urgency (RFC 9218) · [`response`] builds a response
//! - [`browser_headers`] caches the parsed headers that most requests have
//! - [`frame`] frames and error codes
//! - [`decoder`], [`encoder`] HPACK (RFC 7541), with its [`table`] and the [`huffman`] code
//!
//! Nodes have their own implementation, because h2 keeps 20 kB of buffers for an idle connection,
//! needs a header map and a task for each response, and rejects targets that browsers send.
//! As a client, it cannot enlarge the window of a single stream.
//!
//! Absent on purpose: sockets and clocks; push; the priority tree, which RFC 9113 has deprecated.

mod browser_headers;
mod decoder;
mod encoder;
mod frame;
pub mod huffman;
pub mod priority;
pub mod request;
mod response;
mod session;
mod table;
pub mod target;
pub mod window;

pub use crate::frame::{Code, ProtocolError};
pub use crate::request::HeaderLimits;
pub use crate::session::receive::{BodyInfo, Event, StreamInfo};
pub use crate::session::{Limits, Session};
