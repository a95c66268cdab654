//! The trait between the API and the engines that order changes: purges, registers, edges.
//!
//! Implemented for a single replica (`single`), for replicas that agree, and for AP replicas
//! (`ap`). Callers need not know the engine.
//!
//! # Invariants
//! - A change is acknowledged only when it is durable. Every later read here sees it.
//! - Sequence numbers grow by one, and each names one entry. A cursor is a number with its history.
//! - Dropping a future cancels nothing: a change that has begun may still take effect.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_config::units::{CODE_PREFIX, NodeName};
use meridian_control_tls::site_tls::is_for_edges;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::{Mode, SnapItem};
use meridian_control_wire::lineage::Lineage;
use meridian_control_wire::operation::Operation;
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use crate::command::{
    AcceptedPurge, CommandRejection, EdgeChange, Outcome, PurgeRequest, RegisterChange, Revision,
};
use crate::quorum_status::ReplicationView;
use crate::version::UnsupportedVersion;

/// Max changes that wait for the disk: the largest batch of one sync. Further ones wait at the API.
pub(crate) const MAX_QUEUE: usize = 1_024;

/// The boxed future that `ControlStore` methods return.
pub type StoreFuture<'s, T> = Pin<Box<dyn Future<Output = Result<T, OperationError>> + Send + 's>>;

/// An entry of the log.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub seq: u64,
    pub row: LogRow,
}

/// An entry as stored on disk.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LogRow {
    /// Name of the token that requested the change.
    pub by: String,
    pub what: EntryChange,
}

/// The change in an entry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EntryChange {
    Purge(Operation),
    /// A purge whose id is in the history already, because another AP replica accepted it too. That
    /// replica may have forgotten the key, so edges get it, and decide whether it is a retry.
    #[serde(skip)]
    RepeatedPurge(Operation),
    Config {
        key: String,
        /// `None` if it was deleted. `null` is a normal value.
        #[serde(
            default,
            deserialize_with = "crate::command::present",
            skip_serializing_if = "Option::is_none"
        )]
        value: Option<Value>,
    },
    /// A change that edges do not need.
    Other,
}

/// Freshness of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadLevel {
    /// Sees everything acknowledged before it.
    Linearizable,
    /// Like `Linearizable`, assuming limited clock drift.
    Lease,
    /// Sees everything acknowledged longer ago than this.
    Bounded(Duration),
    /// Sees local data.
    Local,
    /// Sees local data, in AP mode.
    One,
    /// Sees everything that a majority of AP replicas has.
    Quorum,
}

/// The result of a read barrier: how fresh the following read is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Barrier {
    /// The read sees everything up to this entry.
    pub seq: u64,
    /// How freshness was established, such as `read-index` or `lease`, for the API response.
    pub basis: &'static str,
    /// `None` for engines without terms.
    pub term: Option<u64>,
    /// Upper bound for the age of changes that the read may miss; `None` if unknown.
    pub staleness: Option<Duration>,
}

/// The replica that orders changes and receives heartbeats.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderLocation {
    /// This replica.
    Local,
    /// The replica with this name.
    Remote(NodeName),
}

/// The position of an entry, valid for one [`ControlStore::numbering`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogPosition {
    /// The numbering generation. It must be read before `seq`.
    pub numbering: u64,
    pub seq: u64,
}

/// How a cursor relates to this log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorState {
    /// The cursor belongs to this history, and covers everything up to this entry.
    Known(u64),
    /// The cursor belongs to another cluster, or to a history that this one does not continue.
    Foreign,
}

/// A snapshot that replaces the log up to an entry.
#[derive(Debug, PartialEq)]
pub struct Snapshot {
    pub at: u64,
    /// Purges up to that entry that the reader may have missed; `None` if they are not completely
    /// known.
    pub items: Option<Vec<SnapItem>>,
}

/// The result of a lookup in the in-memory cache of the newest frames.
#[derive(Debug, PartialEq)]
pub enum RecentFrames {
    /// Encoded frames, and the entry number of the last one.
    Frames(Vec<Bytes>, u64),
    /// There is nothing newer.
    UpToDate,
    /// Older entries are needed: read the log.
    Older,
}

/// Status of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreState {
    pub incarnation: u64,
    pub last: u64,
    /// Entries after this one are in the log.
    pub low_water: u64,
    /// Whether the last write reached the disk, and there is space for the next one.
    pub is_healthy: bool,
}

/// Why a store operation was rejected or failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// Rejected without effect.
    #[error(transparent)]
    Rejected(#[from] CommandRejection),
    /// The log no longer has these entries.
    #[error("the log begins after {low_water}")]
    Compacted {
        /// Entries after this one are in the log.
        low_water: u64,
    },
    /// It is unknown whether the change is durable.
    #[error("outcome unknown; safe to retry with the same Idempotency-Key")]
    Unknown,
    /// No majority is reachable; no effect.
    #[error("no majority of replicas reachable; nothing was changed")]
    NoQuorum,
    /// Another replica is the leader; no effect.
    #[error("this replica is no longer the leader; nothing was changed")]
    NotLeader,
    /// Some replicas run an older version that cannot read the change; no effect.
    #[error(transparent)]
    OlderVersion(#[from] UnsupportedVersion),
    /// Too many changes are waiting; no effect.
    #[error("too many changes are waiting; nothing was changed")]
    Busy,
    /// This store does not support the level.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The disk is full; no effect.
    #[error("the disk of `data` is full, below journal.min_free; nothing was changed")]
    DiskFull,
    /// The disk write failed; no effect.
    #[error("the disk of `data` failed: see the log; nothing was changed")]
    DiskFailed,
    /// The data on disk is unreadable.
    #[error("cannot read the log")]
    Unreadable,
    /// The file lacks the requested entries for the moment.
    #[error("the log is being restored or compacted; retry, or ask another replica")]
    Incomplete,
    /// The replica is shutting down.
    #[error("this replica is shutting down")]
    ShuttingDown,
}

/// Checks that a page of the log begins right after `after`. `first`: its first entry. `last`: the
/// log's last entry before the read.
///
/// The file and memory can disagree: a compaction reaches the file first, and after a disk error the
/// file lacks its newest entries until they are replayed. A reader would then miss purges.
pub(crate) fn check_page_start(
    after: u64,
    first: Option<u64>,
    last: u64,
) -> Result<(), OperationError> {
    let is_complete = first.map_or(after >= last, |first| first.checked_sub(1) == Some(after));
    is_complete.then_some(()).ok_or(OperationError::Incomplete)
}

/// The error message of non-AP engines for the AP consistency levels.
pub(crate) const AP_LEVELS_ONLY: &str = "the levels one, quorum and all require consistency ap";

/// Orders, stores and returns changes.
pub trait ControlStore: std::fmt::Debug + Send + Sync {
    /// Adds a purge.
    fn purge(&self, request: PurgeRequest) -> StoreFuture<'_, AcceptedPurge>;
    /// Changes a register.
    fn change_register(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>>;
    /// Changes registered edges or an operator's intent for a region.
    fn change_edges(&self, change: EdgeChange) -> StoreFuture<'_, Outcome>;
    /// The value of a register, as of the last barrier; `None` if it does not exist.
    fn register(&self, key: &str) -> StoreFuture<'_, Option<Arc<Revision>>>;
    /// Waits until a read is as fresh as `level` requires.
    fn barrier(&self, level: ReadLevel) -> StoreFuture<'_, Barrier>;
    /// The leader, after it confirmed that a majority is reachable from here.
    fn locate_leader(&self) -> StoreFuture<'_, LeaderLocation>;
    /// The term in which this replica leads; `None` if it does not.
    fn leader_term(&self) -> Option<u64>;
    /// The term in which this replica receives heartbeats of edges; `None` if it does not.
    fn observer_term(&self) -> Option<u64> {
        self.leader_term()
    }
    /// The level of reads that specify none.
    fn default_read_level(&self) -> ReadLevel {
        ReadLevel::Linearizable
    }
    /// Fetches the changes that other reachable replicas have.
    fn catch_up(&self) -> StoreFuture<'_, ()> {
        Box::pin(async { self.barrier(ReadLevel::Linearizable).await.map(drop) })
    }
    /// Upper bound for the age of other replicas' changes that may be missing here; `None` if
    /// unknown. Used after a change on this replica.
    fn staleness(&self) -> Option<Duration> {
        Some(Duration::ZERO)
    }
    /// The log position of the purge `id`.
    fn purge_position<'s>(&'s self, id: &'s str) -> StoreFuture<'s, Option<u64>> {
        Box::pin(std::future::ready(Ok(parse_purge_seq(id))))
    }
    /// Whether this replica has recovered all data from before its restart.
    fn has_recovered(&self) -> bool {
        true
    }
    /// The replication mode.
    fn mode(&self) -> Mode {
        Mode::Cp
    }
    /// Changes whenever entries get new numbers, which invalidates all earlier positions. Odd
    /// during such a change: no number is valid then.
    fn numbering(&self) -> u64 {
        0
    }
    /// The durability mechanism, such as `fsync` or `quorum`, for the API response.
    fn durability_basis(&self) -> &'static str;
    /// At most `max` entries after `after`.
    fn entries(&self, after: u64, max: usize) -> StoreFuture<'_, Vec<Entry>>;
    /// The cached frames of the entries after `after`.
    fn recent(&self, after: u64) -> RecentFrames;
    /// A snapshot in place of compacted entries, for a reader that has everything up to `after`.
    fn snapshot(&self, after: u64) -> Snapshot;
    /// The registers for edges whose last change is at or before `upto`, including deleted ones.
    fn sites(&self, upto: u64) -> Vec<(String, Option<Value>)>;
    /// Existing registers with this key prefix, from the local state. Empty if there is no total
    /// order of changes.
    fn registers(&self, _prefix: &str) -> Vec<(String, Arc<Revision>)> {
        Vec::new()
    }
    /// Classifies a cursor as known or foreign.
    fn cursor_state<'s>(&'s self, cursor: &'s Cursor) -> StoreFuture<'s, CursorState>;
    /// Whether a known cursor, received at `since`, includes operations that no replica has any
    /// more. `None` until all replicas have reported. Only AP replicas can lose operations.
    fn has_lost_operations(&self, _cursor: &Cursor, _since: Instant) -> Option<bool> {
        Some(false)
    }
    /// The cursor of an entry.
    fn cursor(&self, seq: u64) -> Cursor;
    /// The incarnations of the log, if it has several.
    fn lineage(&self) -> Option<Lineage> {
        None
    }
    /// The current status.
    fn state(&self) -> StoreState;
    /// Watches the number of the last entry.
    fn watch_last(&self) -> watch::Receiver<u64>;
    /// Checks the free disk space, so that [`StoreState::is_healthy`] reflects it without a write.
    fn check_disk_space(&self, now: Instant);
    /// Status of the replication; `None` if it is reported elsewhere.
    fn replication_view(&self) -> Option<ReplicationView> {
        None
    }
}

/// The log position encoded in the purge id `id`, if any.
pub(crate) fn parse_purge_seq(id: &str) -> Option<u64> {
    u64::from_str_radix(id.split_once('-')?.0, 16).ok()
}

/// Whether the register `key` is sent to edges: sites, their rollouts, the code of their functions, and what edges need for
/// their TLS.
pub fn is_sent_to_edges(key: &str) -> bool {
    ["site/", ROLLOUT_PREFIX, CODE_PREFIX].iter().any(|prefix| key.starts_with(prefix))
        || is_for_edges(key)
}
