//! The server's side of HTTP/2 (RFC 9113): bytes in, events and bytes out.
//!
//! - [`session`] a connection: streams, windows, limits · [`window`] what the client may send
//! - [`request`] headers as a request · [`target`] escaping of its path · [`priority`] its urgency (RFC 9218)
//! - [`frame`] frames and error codes
//! - [`decoder`], [`encoder`] header blocks (RFC 7541), with their [`table`] and the [`huffman`] code
//!
//! Nodes have their own, because h2 keeps 20 kB of buffers for an idle connection, needs a header map and a task for
//! each response, and refuses targets that browsers send. Connections to origins use h2.
//!
//! Absent on purpose: sockets and clocks; push; the priority tree, which RFC 9113 has deprecated.

mod decoder;
mod encoder;
mod frame;
pub mod huffman;
pub mod priority;
pub mod request;
mod session;
mod table;
pub mod target;
pub mod window;

pub use crate::frame::{Code, Fault};
pub use crate::request::HeaderLimits;
pub use crate::session::reading::{Content, Event, Opened};
pub use crate::session::{Limits, Session};
