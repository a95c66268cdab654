//! The server's side of HTTP/2 (RFC 9113): bytes in, events and bytes out.
//!
//! - [`session`] a connection: streams, windows, limits · [`window`] what the client may send
//! - [`request`] fields as a request · [`frame`] frames and error codes
//! - [`decoder`], [`encoder`] header blocks (RFC 7541), with their [`table`] and the [`huffman`] code
//!
//! An edge has its own, because h2 keeps 20 kB of buffers for an idle connection, and needs a map of fields and a
//! task for each response. Connections to origins, and the other nodes, use h2.
//!
//! Absent on purpose: sockets and clocks; push; priorities, which RFC 9113 has deprecated.

mod decoder;
mod encoder;
mod frame;
mod huffman;
mod request;
mod session;
mod table;
mod window;

pub use crate::frame::{Code, Fault};
pub use crate::session::reading::{Content, Event};
pub use crate::session::{Limits, Session};
