//! Connections between replicas.
//!
//! - [`replica_client`] requests to other replicas · [`replica_secret`] authenticates them
//! - [`links`] what those requests show about the links, and deadlines that fit them

pub mod links;
pub mod replica_client;
pub mod replica_secret;
