//! The HTTP/1.1 client of edges, front doors and the load generator.
//!
//! - The codec has no I/O: [`head`] and [`body`] parse a response within [`limits`]
//! - [`writer`] sends a message, [`client`] is a connection, and [`pool`] keeps idle ones

pub mod body;
pub mod client;
pub mod head;
pub mod limits;
pub mod pool;
pub mod writer;
