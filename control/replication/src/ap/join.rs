//! Merges the states of two replicas that were partitioned for so long that each is missing
//! operations which have left the other's log.
//!
//! # Invariants
//! - An item that one side has observed and no longer has was replaced or removed: it does not
//!   return. An item that it never observed stays.
//! - All purges of both sides are folded, and no earlier cursor covers them: edges purge too much
//!   once, never too little.

use std::collections::BTreeSet;
use std::sync::Arc;

use redb::ReadTransaction;

use crate::ap::draft::{BatchParams, to_usize};
use crate::ap::mismatches::{find_conflicting_purge, record_mismatches};
use crate::ap::operation::{LogRecord, Mutation};
use crate::ap::rows::{self, LogEntry, Mismatch, ReplicaData};
use crate::ap::siblings::Register;
use crate::ap::vector::{Dot, Vector};
use crate::folded_purges::{FoldEdit, FoldedPurges};
use crate::machine::tables::{KEYS, KeyRow, TxnError, WriteTables};

/// The state in another replica's copy.
#[derive(Debug)]
pub(crate) struct RemoteState {
    data: ReplicaData,
    log: Vec<LogEntry>,
    keys: Vec<(Vec<u8>, KeyRow)>,
}

impl RemoteState {
    /// Reads all rows of a copy.
    pub(crate) fn read(rows: &ReadTransaction) -> Result<Self, TxnError> {
        let (data, _) = rows::load(rows)?;
        let (log, _) = rows::read_entries(rows, 0, usize::MAX, usize::MAX, |_, _| true)?;
        let mut keys = Vec::new();
        for row in redb::ReadableTable::iter(&rows.open_table(KEYS)?)? {
            let (key, row) = row?;
            keys.push((key.value().to_owned(), KeyRow::from(row.value())));
        }
        Ok(Self { data, log: log.into_iter().map(|(_, arrival)| arrival).collect(), keys })
    }
}

/// Merges both states into `local`, in memory and on disk.
pub(crate) fn merge_states(
    disk: &mut WriteTables<'_>,
    params: &BatchParams,
    mut local: ReplicaData,
    remote: RemoteState,
) -> Result<(), TxnError> {
    let RemoteState { data: remote, log, keys } = remote;
    let vectors = SideVectors { local: local.vector(), remote: remote.vector() };
    let mut last = local.marks.last.max(remote.marks.last);
    record_mismatches(disk, &mut local, remote.mismatches.iter().cloned())?;
    for (key, row) in keys {
        if disk.get_key(&key)?.is_some() {
            continue;
        }
        let id = String::from_utf8_lossy(&key).into_owned();
        if let Some(other) = find_conflicting_purge(disk, params.keys_since_ms(), &id)? {
            record_mismatches(disk, &mut local, [Mismatch::new([other, id], params.date_ms)])?;
        }
        last = last.saturating_add(1); // the expiry index is by time and `seq`, so `seq` must be unique
        disk.put_key(&key, &KeyRow { seq: last, ..row })?;
    }
    last = last.saturating_add(1);

    fold_all(disk, params, Arc::make_mut(&mut local.folded), &remote.folded, &log, last)?;
    join_registers(disk, &mut local, &remote, &vectors)?;
    join_edges(disk, &mut local, &remote, &vectors)?;
    join_drains(disk, &mut local, &remote, &vectors)?;

    for source in remote.sources {
        match local.sources.iter_mut().find(|one| one.id == source.id) {
            Some(one) if one.n >= source.n => {}
            Some(one) => *one = source,
            None => local.sources.push(source),
        }
    }
    for (index, source) in local.sources.iter().enumerate() {
        disk.put_source(index, source)?;
    }
    disk.put_base(&local.vector())?;
    (local.marks.last, local.marks.low_water, local.marks.floor) =
        (last, last, local.folded.floor());
    local.log_bytes = 0;
    local.marks.clock_ms = params.now_ms.max(remote.marks.clock_ms);
    local.marks.position = local.marks.position.max(remote.marks.position).saturating_add(1);
    local.marks.required_version = local.marks.required_version.max(remote.marks.required_version);
    disk.put_marks(local.marks)
}

/// Folds all purges of both logs into `folded`, as if they had happened at `seq`.
fn fold_all(
    disk: &mut WriteTables<'_>,
    params: &BatchParams,
    folded: &mut FoldedPurges,
    remote: &FoldedPurges,
    log: &[LogEntry],
    seq: u64,
) -> Result<(), TxnError> {
    let max = to_usize(params.bounds.folded);
    let mut edits: Vec<FoldEdit> = Vec::new();
    let mut fold = |folded: &mut FoldedPurges, arrival: &LogEntry| {
        match LogRecord::parse(&arrival.line).map(|logged| logged.what) {
            Ok(Mutation::Purge(operation)) => edits.extend(folded.fold(&operation, seq, max)),
            Ok(_) => {} // registers and edges have their own state
            Err(_) => folded.raise_floor(seq),
        }
    };
    while let Some((_, arrival)) = disk.pop_oldest()? {
        fold(folded, &arrival);
    }
    log.iter().for_each(|arrival| fold(folded, arrival));
    edits.extend(folded.join(remote, seq, max));
    disk.edit_folded(&edits)
}

/// The version vector of each side.
struct SideVectors {
    local: Vector,
    remote: Vector,
}

/// Merges two lists: keeps items that are on both sides, and those that the other side never
/// observed.
fn merge_lists<T: Clone>(
    local: &[T],
    remote: &[T],
    dot: impl Fn(&T) -> &Dot,
    vectors: &SideVectors,
) -> Vec<T> {
    let is_in_both = |one: &T| remote.iter().any(|other| dot(other) == dot(one));
    let retained = local.iter().filter(|one| !vectors.remote.contains(dot(one)) || is_in_both(one));
    retained.chain(remote.iter().filter(|one| !vectors.local.contains(dot(one)))).cloned().collect()
}

fn join_registers(
    disk: &mut WriteTables<'_>,
    local: &mut ReplicaData,
    remote: &ReplicaData,
    vectors: &SideVectors,
) -> Result<(), TxnError> {
    let empty = Arc::new(Register::default());
    // Includes the register's own `seen`: a received write may have superseded one that was never
    // received.
    let extend = |vector: &Vector, register: &Register| {
        let mut joined = vector.clone();
        joined.join(register.seen());
        joined
    };
    let registers = &mut local.registers;
    let keys: BTreeSet<String> =
        registers.iter().chain(remote.registers.iter()).map(|(key, _)| key.clone()).collect();
    for key in keys {
        let one = registers.get(&key).unwrap_or(&empty);
        let other = remote.registers.get(&key).unwrap_or(&empty);
        let vectors = SideVectors {
            local: extend(&vectors.local, one),
            remote: extend(&vectors.remote, other),
        };
        let siblings = merge_lists(one.siblings(), other.siblings(), |write| &write.dot, &vectors);
        let register = one.merge(other, siblings);
        disk.put_siblings(&key, &register)?;
        registers.insert(key, Arc::new(register));
    }
    Ok(())
}

fn join_edges(
    disk: &mut WriteTables<'_>,
    local: &mut ReplicaData,
    remote: &ReplicaData,
    vectors: &SideVectors,
) -> Result<(), TxnError> {
    let edges = Arc::make_mut(&mut local.edges);
    let names: BTreeSet<_> = edges.keys().chain(remote.edges.keys()).cloned().collect();
    for name in names {
        let one = edges.get(&name).map(Vec::as_slice).unwrap_or_default();
        let other = remote.edges.get(&name).map(Vec::as_slice).unwrap_or_default();
        let mut all = merge_lists(one, other, |enrolled| &enrolled.dot, vectors);
        all.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        disk.put_registrations(name.as_str(), &all)?;
        edges.insert(name, all);
    }
    edges.retain(|_, all| !all.is_empty());
    Ok(())
}

fn join_drains(
    disk: &mut WriteTables<'_>,
    local: &mut ReplicaData,
    remote: &ReplicaData,
    vectors: &SideVectors,
) -> Result<(), TxnError> {
    let drains = Arc::make_mut(&mut local.drains);
    let regions: BTreeSet<_> = drains.keys().chain(remote.drains.keys()).cloned().collect();
    for region in regions {
        let one = drains.get(&region).map(Vec::as_slice).unwrap_or_default();
        let other = remote.drains.get(&region).map(Vec::as_slice).unwrap_or_default();
        let mut all = merge_lists(one, other, |dot| dot, vectors);
        all.sort();
        disk.put_drains(&region, &all)?;
        drains.insert(region, all);
    }
    drains.retain(|_, all| !all.is_empty());
    Ok(())
}
