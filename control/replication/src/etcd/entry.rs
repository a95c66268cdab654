//! Values stored in etcd: log entries, the snapshot reference, and the observer.

use meridian_config::units::NodeName;
use serde::{Deserialize, Serialize};

use crate::command::Batch;

/// A log entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    /// Random, so that the bytes of equal batches differ.
    pub(crate) nonce: u64,
    pub(crate) by: NodeName,
    pub(crate) batch: Batch,
}

/// The snapshot that replaces the log up to an entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotRef {
    pub(crate) index: u64,
    /// The name under `snapshot/` where the chunks are stored.
    pub(crate) name: String,
    pub(crate) pieces: u32,
}

/// The replica that receives heartbeats of edges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Observer {
    pub(crate) name: NodeName,
    /// Random; distinguishes this process from earlier runs of the same replica.
    pub(crate) run: u64,
}
