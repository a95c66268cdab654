//! The HTTP/1.1 client of edges, front doors and the load generator.
//!
//! - The codec has no I/O: [`head`] and [`body`] parse a response within [`limits`]
//! - [`writer`] sends a message, [`client`] is a connection, and [`pool`] keeps idle ones
//! - [`safe_idle`] decides which idle connections may carry a request that cannot be repeated
//! - [`edge_name`] checks which edge a new connection leads to

pub mod body;
pub mod client;
pub mod edge_name;
pub mod head;
pub mod limits;
pub mod pool;
mod read_size;
pub mod safe_idle;
pub mod writer;
