//! Connections between replicas.
//!
//! - [`replica_client`] requests to other replicas · [`replica_secret`] authenticates them

pub mod replica_client;
pub mod replica_secret;
