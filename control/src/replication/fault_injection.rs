//! Faults injected on purpose, to prove that the simulation detects them.
//!
//! Exists only with the feature `simulation`, and does only what [`break_on_purpose`] selects.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU8, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::replication::command::{Accepted, PurgeRequest};
use crate::replication::store::Denied;

/// A guarantee to break.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Broken {
    /// The stream tells an edge that it is up to date before sending the rest.
    BookmarkFirst = 1,
    /// The leader remembers idempotency keys in its own memory instead of the replicated state.
    KeysBeside = 2,
    /// A vote is sent before it is on disk.
    VoteInMemory = 3,
    /// A restarted replica votes at once, although a leader may still hold its lease.
    PromiseForgotten = 4,
    /// A database is not opened anew after a full disk.
    NeverReopened = 5,
    /// Idempotency keys expire by the clock of the host, which jumps.
    HastyClock = 6,
    /// A replica that was put back from an older copy votes without asking the others.
    VoteAtOnce = 7,
    /// A rollout ignores the errors that edges report.
    BlindRollouts = 8,
}

static NOW: AtomicU8 = AtomicU8::new(0);

/// Purges by idempotency key, as remembered by each node.
static KEYS: Mutex<BTreeMap<(u64, [u8; 32]), Accepted>> = Mutex::new(BTreeMap::new());

/// Breaks `what` on every replica from now on.
pub fn break_on_purpose(what: Broken) {
    NOW.store(what as u8, Ordering::Relaxed);
}

/// Makes the clocks of all hosts jump by up to 400 days, as `chance` decides.
pub fn jump_clocks(chance: u64) {
    meridian_control_node::sys::jump(chance);
}

/// Whether `what` is broken.
pub(crate) fn is(what: Broken) -> bool {
    NOW.load(Ordering::Relaxed) == what as u8
}

fn keys() -> MutexGuard<'static, BTreeMap<(u64, [u8; 32]), Accepted>> {
    KEYS.lock()
}

/// Executes a purge. With [`Broken::KeysBeside`] only `node` remembers its key.
pub(crate) async fn with_keys_beside(
    node: u64,
    mut request: PurgeRequest,
    order: impl AsyncFnOnce(PurgeRequest) -> Result<Accepted, Denied>,
) -> Result<Accepted, Denied> {
    let Some(key) = request.key.take_if(|_| is(Broken::KeysBeside)) else {
        return order(request).await;
    };
    let place = (node, key.key);
    if let Some(first) = keys().get(&place) {
        return Ok(Accepted { replayed: true, ..first.clone() });
    }
    let accepted = order(request).await?;
    keys().insert(place, accepted.clone());
    Ok(accepted)
}
