//! Connections between replicas.
//!
//! - [`replica_client`] requests to other replicas · [`replica_secret`] authenticates them

pub(crate) mod replica_client;
pub(crate) mod replica_secret;
