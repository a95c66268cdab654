//! `Idempotency-Key`s that were used with two different requests, at replicas that did not know of each
//! other's.

use std::sync::Arc;

use crate::replication::ap::operation::key_in;
use crate::replication::ap::rows::{Known, Mismatch};
use crate::replication::machine::tables::{Fault, Writing};

/// Limit of remembered mismatches.
const MAX_MISMATCHES: usize = 1_000;

/// The purge of a different request with the same key as `id`, if that key is from `since_ms` or
/// later.
pub(crate) fn other_order(
    disk: &Writing<'_>,
    since_ms: u64,
    id: &str,
) -> Result<Option<String>, Fault> {
    let Some(key) = key_in(id) else { return Ok(None) };
    let prefix = id.split_once(key).map_or(String::new(), |(first, _)| format!("{first}{key}-"));
    let Some(other) = disk.like(&prefix)?.filter(|other| other != id) else { return Ok(None) };
    let row = disk.key(other.as_bytes())?;
    Ok(row.filter(|row| row.at_ms >= since_ms).map(|_| other))
}

/// Records mismatches, and forgets the oldest ones.
pub(crate) fn note_mismatches(
    disk: &mut Writing<'_>,
    known: &mut Known,
    new: impl IntoIterator<Item = Mismatch>,
) -> Result<(), Fault> {
    let mismatches = Arc::make_mut(&mut known.mismatches);
    for mismatch in new {
        if mismatches.iter().all(|one| one.purges != mismatch.purges) {
            mismatches.push(mismatch);
        }
    }
    let surplus = mismatches.len().saturating_sub(MAX_MISMATCHES);
    mismatches.drain(..surplus);
    disk.put_mismatches(mismatches)
}
