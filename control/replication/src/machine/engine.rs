//! The engine that owns a file. A replica keeps the engine and data classes that it began with.

/// The engine that owns a state file. No other engine may open the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    /// A single replica.
    Single = 1,
    /// Replicas that agree by Raft.
    Raft = 2,
    /// Replicas that use etcd.
    #[cfg(feature = "etcd")]
    Etcd = 3,
    /// AP replicas: see `ap/rows.rs`.
    Ap = 4,
    /// AP for purges; the other classes use consensus.
    ApPurges = 5,
    /// AP for purges and registers.
    ApConfig = 6,
    /// AP for purges and registered edges.
    ApHealth = 7,
    /// AP for registers.
    ApConfigOnly = 8,
    /// AP for registered edges.
    ApHealthOnly = 9,
    /// AP for registers and registered edges.
    ApExceptPurges = 10,
}

impl Engine {
    /// Whether the engine's own log makes changes durable, so that this file is synced only rarely.
    pub(crate) fn has_own_log(self) -> bool {
        match self {
            Self::Raft => true,
            #[cfg(feature = "etcd")]
            Self::Etcd => true,
            _ => false,
        }
    }
}
