//! `Idempotency-Key`s that were used with two different requests, concurrently at different
//! replicas.

use std::sync::Arc;

use crate::ap::operation::parse_key_part;
use crate::ap::rows::{Mismatch, ReplicaData};
use crate::machine::tables::{TxnError, WriteTables};

/// Max recorded mismatches.
const MAX_MISMATCHES: usize = 1_000;

/// The id of a purge with the same idempotency key as `id` but a different request, if it was
/// recorded at `since_ms` or later.
pub(crate) fn find_conflicting_purge(
    disk: &WriteTables<'_>,
    since_ms: u64,
    id: &str,
) -> Result<Option<String>, TxnError> {
    let Some(key) = parse_key_part(id) else { return Ok(None) };
    let prefix = id.split_once(key).map_or(String::new(), |(first, _)| format!("{first}{key}-"));
    let Some(other) = disk.find_key_by_prefix(&prefix)?.filter(|other| other != id) else {
        return Ok(None);
    };
    let row = disk.get_key(other.as_bytes())?;
    Ok(row.filter(|row| row.at_ms >= since_ms).map(|_| other))
}

/// Records mismatches, and drops the oldest ones.
pub(crate) fn record_mismatches(
    disk: &mut WriteTables<'_>,
    data: &mut ReplicaData,
    new: impl IntoIterator<Item = Mismatch>,
) -> Result<(), TxnError> {
    let mismatches = Arc::make_mut(&mut data.mismatches);
    for mismatch in new {
        if mismatches.iter().all(|one| one.purges != mismatch.purges) {
            mismatches.push(mismatch);
        }
    }
    let excess = mismatches.len().saturating_sub(MAX_MISMATCHES);
    mismatches.drain(..excess);
    disk.put_mismatches(mismatches)
}
