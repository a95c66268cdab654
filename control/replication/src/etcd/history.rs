//! This replica's position in the etcd log, and checks that it is still the same log.
//!
//! # Invariants
//! - Each entry is applied once and in order, whatever watch events are repeated, late or missing.
//! - The position is stored in the same transaction as the applied changes, with the hash of the
//!   last entry. This detects a log that was restored from a backup or started anew.
//! - After a full disk it continues from what is on the disk: the log has the rest.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_control_node::sys;
use redb::Durability;
use sha2::{Digest, Sha256};

use crate::command::Outcome;
use crate::etcd::applied::AppliedPosition;
use crate::etcd::entry::{Proposal, SnapshotRef};
use crate::etcd::log::{EtcdError, Log, Page};
use crate::etcd::shared::Shared;
use crate::etcd::snapshot;
use crate::machine::Machine;
use crate::store::OperationError;

/// Entries applied between two fsyncs. After a crash, unsynced entries are read from etcd again.
const SYNC_EVERY: u64 = 512;

/// The state machine, driven by the log.
#[derive(Debug)]
pub(crate) struct History {
    pub(crate) log: Arc<Log>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) shared: Arc<Shared>,
    /// Directory for temporary snapshot files.
    pub(crate) dir: PathBuf,
    pub(crate) position: AppliedPosition,
    pub(crate) base: Option<SnapshotRef>,
    /// Bytes of the entries applied since the snapshot `base` last changed.
    pub(crate) bytes: usize,
    /// The last entry that is certainly on disk.
    pub(crate) synced: u64,
}

impl History {
    /// Checks that the log in etcd is the one that this replica followed.
    pub(crate) async fn check_same_log(&self, deadline: Instant) -> Result<(), EtcdError> {
        if self.position.index == 0 {
            return Ok(());
        }
        match self.log.read_entry(self.position.index, deadline).await? {
            Some(bytes) if hash(&bytes) == self.position.hash => Ok(()),
            Some(_) => Err(foreign_history(self.position.index, "its content has changed")),
            None => Ok(()), // in a snapshot or missing: the next page shows which
        }
    }

    /// Applies everything up to the head, and returns the revision to continue from. Each request
    /// may take `timeout`.
    pub(crate) async fn catch_up(&mut self, timeout: Duration) -> Result<i64, EtcdError> {
        loop {
            let deadline = sys::now() + timeout;
            let Page { head, base, entries, revision } =
                self.log.read_page(self.position.index, deadline).await?;
            self.set_base(base);
            self.shared.advance_head(head);
            let next = entries.first().map(|(index, _)| *index);
            if head < self.position.index {
                return Err(foreign_history(self.position.index, "the log ends before it"));
            }
            if next == Some(self.position.index + 1) {
                self.apply(entries).await?;
            } else if head > self.position.index {
                self.install_snapshot().await?;
            }
            if self.position.index >= head {
                return Ok(revision);
            }
        }
    }

    /// Records the snapshot that replaces the beginning of the log.
    pub(crate) fn set_base(&mut self, base: Option<SnapshotRef>) {
        if base != self.base {
            let index = base.as_ref().map_or(0, |base| base.index);
            self.shared.base.store(index, Ordering::Relaxed);
            (self.base, self.bytes) = (base, 0);
        }
    }

    /// Installs the snapshot, because the log no longer reaches back to this replica's position.
    async fn install_snapshot(&mut self) -> Result<(), EtcdError> {
        let Some(base) = self.base.clone().filter(|base| base.index > self.position.index) else {
            return Err(foreign_history(self.position.index, "the next entries are missing"));
        };
        let index = base.index;
        let from = self.position.index;
        let Some(position) =
            snapshot::fetch_and_install(&self.log, &self.machine, &self.dir, &base).await?
        else {
            return Ok(()); // a newer snapshot has replaced it
        };
        tracing::info!(from, index, "installed a snapshot from etcd");
        (self.position, self.synced) = (position, position.index);
        self.shared.applied.send_replace(position.index);
        Ok(())
    }

    async fn reload_after_error(&mut self) {
        let machine = Arc::clone(&self.machine);
        // If the file cannot be reopened yet, the next entry fails too.
        if let Ok(Ok(())) = sys::blocking(move || machine.reopen_if_broken()).await {
            self.position = AppliedPosition::load(&self.machine);
            self.synced = self.position.index;
            self.shared.applied.send_replace(self.position.index);
        }
    }

    /// Applies those `entries` that directly continue the log, and returns the results of their
    /// commands.
    pub(crate) async fn apply(
        &mut self,
        entries: Vec<(u64, Bytes)>,
    ) -> Result<Vec<Vec<Outcome>>, EtcdError> {
        let mut position = self.position;
        let mut batches = Vec::new();
        let mut size = 0;
        for (index, bytes) in entries {
            if index <= position.index {
                continue; // already applied
            }
            if index != position.index + 1 {
                break; // a gap: the caller reads the missing entries from the log
            }
            let proposal: Proposal = serde_json::from_slice(&bytes)
                .map_err(|why| EtcdError::Foreign(format!("entry {index} of the log: {why}")))?;
            position = AppliedPosition { index, hash: hash(&bytes) };
            size += bytes.len();
            batches.push(proposal.batch);
        }
        if batches.is_empty() {
            return Ok(Vec::new());
        }
        let notes = position.to_notes();
        let sync = position.index.saturating_sub(self.synced) >= SYNC_EVERY;
        let durability = if sync { Durability::Immediate } else { Durability::None };
        let machine = Arc::clone(&self.machine);
        let applied = sys::blocking(move || machine.apply(batches, &notes, durability)).await;
        let applied = applied.map_err(|error| EtcdError::Foreign(error.to_string()))?;
        let outcomes = match applied {
            Ok(outcomes) => outcomes,
            Err(error) if self.shared.space.should_retry(&error, sys::now()) => {
                self.reload_after_error().await;
                return Err(EtcdError::NoEffect(error.to_string()));
            }
            Err(error) => return Err(EtcdError::Foreign(error.to_string())),
        };
        if sync {
            self.shared.space.record_success();
            self.synced = position.index;
        }
        self.position = position;
        self.bytes = self.bytes.saturating_add(size);
        self.shared.applied.send_replace(position.index);
        self.shared.advance_head(position.index);
        Ok(outcomes)
    }
}

fn hash(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

fn foreign_history(index: u64, why: &str) -> EtcdError {
    EtcdError::Foreign(format!(
        "etcd has a different history than this replica, which followed it up to entry {index}: \
         {why}. Check etcd.endpoints and etcd.prefix; if this etcd was restored from a copy, \
         remove the folder `data` of every replica"
    ))
}

/// Converts an etcd error for the sender of a command.
pub(crate) fn to_operation_error(fault: &EtcdError) -> OperationError {
    match fault {
        EtcdError::NoEffect(_) | EtcdError::Foreign(_) => OperationError::NoQuorum,
        EtcdError::Unknown(_) => OperationError::Unknown,
        EtcdError::TooLarge => {
            OperationError::Unsupported("change exceeds etcd's request limit (--max-request-bytes)")
        }
    }
}
