//! Faults injected on purpose, to prove that the simulation detects them.
//!
//! Exists only with the feature `simulation`, and does only what [`inject`] selects.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::command::{AcceptedPurge, PurgeRequest};
use crate::store::OperationError;

/// A guarantee to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum InjectedFault {
    /// The stream reports to an edge that it is up to date before sending the remaining entries.
    BookmarkFirst = 1,
    /// The leader remembers idempotency keys in its own memory instead of the replicated state.
    LocalKeys = 2,
    /// A vote is sent before it is on disk.
    VoteInMemory = 3,
    /// A restarted replica votes immediately, although a leader may still hold its lease.
    LeaseIgnored = 4,
    /// A database is not reopened after a full disk.
    NeverReopened = 5,
    /// Idempotency keys expire by the clock of the host, which jumps.
    WallClockExpiry = 6,
    /// A replica that was restored from an older copy votes without querying the others.
    VoteWithoutRecovery = 7,
    /// A rollout ignores the errors that edges report.
    BlindRollouts = 8,
    /// Edges do not get the lineage of the log, so they cannot compare cursors across elections.
    NoLineage = 9,
    /// A message to another replica gets one second, whatever its size.
    SizeIgnored = 10,
}

static ACTIVE: AtomicU8 = AtomicU8::new(0);

/// Purges by idempotency key, as remembered by each node.
static KEYS: Mutex<BTreeMap<(u64, [u8; 32]), AcceptedPurge>> = Mutex::new(BTreeMap::new());

/// Injects the fault on every replica from now on.
pub fn inject(fault: InjectedFault) {
    ACTIVE.store(fault as u8, Ordering::Relaxed);
}

/// Makes the clocks of all hosts jump by up to 400 days, by amounts derived from `seed`.
pub fn jump_clocks(seed: u64) {
    meridian_control_node::sys::jump_clocks(seed);
}

/// Makes the names of two hosts lead to each other, or ends that.
pub fn swap_addresses(hosts: Option<[&'static str; 2]>) {
    meridian_control_node::sys::swap_addresses(hosts);
}

/// Whether the fault is injected.
pub fn is_active(fault: InjectedFault) -> bool {
    ACTIVE.load(Ordering::Relaxed) == fault as u8
}

fn keys() -> MutexGuard<'static, BTreeMap<(u64, [u8; 32]), AcceptedPurge>> {
    KEYS.lock()
}

/// Executes a purge. With [`InjectedFault::LocalKeys`] only `node` remembers its key.
pub(crate) async fn purge_with_local_keys(
    node: u64,
    mut request: PurgeRequest,
    submit: impl AsyncFnOnce(PurgeRequest) -> Result<AcceptedPurge, OperationError>,
) -> Result<AcceptedPurge, OperationError> {
    let Some(key) = request.key.take_if(|_| is_active(InjectedFault::LocalKeys)) else {
        return submit(request).await;
    };
    let entry_key = (node, key.key);
    if let Some(first) = keys().get(&entry_key) {
        return Ok(AcceptedPurge { replayed: true, ..first.clone() });
    }
    let accepted = submit(request).await?;
    keys().insert(entry_key, accepted.clone());
    Ok(accepted)
}
