//! Calls to other processes: the one API client of commands, the console and nodes.
//!
//! - [`client`] requests that are limited in time and size, and their connection pool
//! - [`distance`] what round trips and large bodies add to those limits
//! - [`retry_after`] parses the header of that name
//! - [`liveness`] probes an edge that may hang, and resumes its responses elsewhere
//! - [`traces`] records traces, and exports them to a collector
//!
//! Proxied requests do not use this client: see `edge/http`.

pub mod client;
pub mod distance;
pub mod liveness;
pub mod retry_after;
pub mod traces;
