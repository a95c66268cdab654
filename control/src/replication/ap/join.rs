//! Joins the states of two replicas that were separated for so long that each lacks operations
//! which have left the other's log.
//!
//! # Invariants
//! - An item that one side knew and no longer has was replaced or removed: it does not return. An
//!   item that it never knew stays.
//! - All purges of both sides are folded, and no earlier cursor covers them: edges purge too much
//!   once, never too little.

use std::collections::BTreeSet;
use std::sync::Arc;

use redb::ReadTransaction;

use crate::replication::ap::draft::{Terms, count};
use crate::replication::ap::mismatches::{note_mismatches, other_order};
use crate::replication::ap::operation::{Done, Logged};
use crate::replication::ap::rows::{self, Arrival, Known, Mismatch};
use crate::replication::ap::siblings::Register;
use crate::replication::ap::vector::{Dot, Vector};
use crate::replication::folded_purges::{Edit, Folded};
use crate::replication::machine::tables::{Fault, KEYS, KeyRow, Writing};

/// The state in another replica's copy.
#[derive(Debug)]
pub(crate) struct Copied {
    known: Known,
    log: Vec<Arrival>,
    keys: Vec<(Vec<u8>, KeyRow)>,
}

impl Copied {
    /// Reads all rows of a copy.
    pub(crate) fn read(rows: &ReadTransaction) -> Result<Self, Fault> {
        let (known, _) = rows::read(rows)?;
        let (log, _) = rows::entries(rows, 0, usize::MAX, usize::MAX, |_, _| true)?;
        let mut keys = Vec::new();
        for row in redb::ReadableTable::iter(&rows.open_table(KEYS)?)? {
            let (key, row) = row?;
            keys.push((key.value().to_owned(), KeyRow::from(row.value())));
        }
        Ok(Self { known, log: log.into_iter().map(|(_, arrival)| arrival).collect(), keys })
    }
}

/// Merges both states into `here`, in memory and on disk.
pub(crate) fn join(
    disk: &mut Writing<'_>,
    terms: &Terms,
    mut here: Known,
    there: Copied,
) -> Result<(), Fault> {
    let Copied { known: there, log, keys } = there;
    let knew = Knew { here: here.vector(), there: there.vector() };
    let mut last = here.marks.last.max(there.marks.last);
    note_mismatches(disk, &mut here, there.mismatches.iter().cloned())?;
    for (key, row) in keys {
        if disk.key(&key)?.is_some() {
            continue;
        }
        let id = String::from_utf8_lossy(&key).into_owned();
        if let Some(other) = other_order(disk, terms.keys_since_ms(), &id)? {
            note_mismatches(disk, &mut here, [Mismatch::of([other, id], terms.date_ms)])?;
        }
        last = last.saturating_add(1); // keys are forgotten by time and entry, which must be unique
        disk.remember(&key, &KeyRow { seq: last, ..row })?;
    }
    last = last.saturating_add(1);

    fold_all(disk, terms, Arc::make_mut(&mut here.folded), &there.folded, &log, last)?;
    join_registers(disk, &mut here, &there, &knew)?;
    join_edges(disk, &mut here, &there, &knew)?;
    join_drains(disk, &mut here, &there, &knew)?;

    for source in there.sources {
        match here.sources.iter_mut().find(|one| one.id == source.id) {
            Some(one) if one.n >= source.n => {}
            Some(one) => *one = source,
            None => here.sources.push(source),
        }
    }
    for (number, source) in here.sources.iter().enumerate() {
        disk.put_source(number, source)?;
    }
    disk.put_base(&here.vector())?;
    (here.marks.last, here.marks.low_water, here.marks.floor) = (last, last, here.folded.floor());
    here.log_bytes = 0;
    here.marks.clock_ms = terms.now_ms.max(there.marks.clock_ms);
    here.marks.position = here.marks.position.max(there.marks.position).saturating_add(1);
    here.marks.needed = here.marks.needed.max(there.marks.needed);
    disk.mark(here.marks)
}

/// Folds all purges of both logs, as if they had happened at `seq`.
fn fold_all(
    disk: &mut Writing<'_>,
    terms: &Terms,
    folded: &mut Folded,
    theirs: &Folded,
    log: &[Arrival],
    seq: u64,
) -> Result<(), Fault> {
    let most = count(terms.bounds.folded);
    let mut edits: Vec<Edit> = Vec::new();
    let mut fold = |folded: &mut Folded, arrival: &Arrival| {
        match Logged::read(&arrival.line).map(|logged| logged.what) {
            Ok(Done::Purge(operation)) => edits.extend(folded.fold(&operation, seq, most)),
            Ok(_) => {} // registers and edges have their own state
            Err(_) => folded.lose(seq),
        }
    };
    while let Some((_, arrival)) = disk.depart()? {
        fold(folded, &arrival);
    }
    log.iter().for_each(|arrival| fold(folded, arrival));
    edits.extend(folded.join(theirs, seq, most));
    disk.edit_folded(&edits)
}

/// The writes known to each side.
struct Knew {
    here: Vector,
    there: Vector,
}

/// Merges two lists: keeps items on both sides, and those that the other side never knew.
fn joined<T: Clone>(here: &[T], there: &[T], dot: impl Fn(&T) -> &Dot, knew: &Knew) -> Vec<T> {
    let both = |one: &T| there.iter().any(|other| dot(other) == dot(one));
    let stays = here.iter().filter(|one| !knew.there.has(dot(one)) || both(one));
    stays.chain(there.iter().filter(|one| !knew.here.has(dot(one)))).cloned().collect()
}

fn join_registers(
    disk: &mut Writing<'_>,
    here: &mut Known,
    there: &Known,
    knew: &Knew,
) -> Result<(), Fault> {
    let nothing = Arc::new(Register::default());
    // A received write may have replaced one that was never received.
    let with = |knew: &Vector, register: &Register| {
        let mut knew = knew.clone();
        knew.join(register.seen());
        knew
    };
    let registers = &mut here.registers;
    let keys: BTreeSet<String> =
        registers.iter().chain(there.registers.iter()).map(|(key, _)| key.clone()).collect();
    for key in keys {
        let one = registers.get(&key).unwrap_or(&nothing);
        let other = there.registers.get(&key).unwrap_or(&nothing);
        let knew = Knew { here: with(&knew.here, one), there: with(&knew.there, other) };
        let siblings = joined(one.siblings(), other.siblings(), |write| &write.dot, &knew);
        let register = one.joined(other, siblings);
        disk.put_siblings(&key, &register)?;
        registers.insert(key, Arc::new(register));
    }
    Ok(())
}

fn join_edges(
    disk: &mut Writing<'_>,
    here: &mut Known,
    there: &Known,
    knew: &Knew,
) -> Result<(), Fault> {
    let edges = Arc::make_mut(&mut here.edges);
    let names: BTreeSet<_> = edges.keys().chain(there.edges.keys()).cloned().collect();
    for name in names {
        let one = edges.get(&name).map(Vec::as_slice).unwrap_or_default();
        let other = there.edges.get(&name).map(Vec::as_slice).unwrap_or_default();
        let mut all = joined(one, other, |enrolled| &enrolled.dot, knew);
        all.sort_by(|one, other| one.order().cmp(&other.order()));
        disk.put_enrolled(name.as_str(), &all)?;
        edges.insert(name, all);
    }
    edges.retain(|_, all| !all.is_empty());
    Ok(())
}

fn join_drains(
    disk: &mut Writing<'_>,
    here: &mut Known,
    there: &Known,
    knew: &Knew,
) -> Result<(), Fault> {
    let drains = Arc::make_mut(&mut here.drains);
    let regions: BTreeSet<_> = drains.keys().chain(there.drains.keys()).cloned().collect();
    for region in regions {
        let one = drains.get(&region).map(Vec::as_slice).unwrap_or_default();
        let other = there.drains.get(&region).map(Vec::as_slice).unwrap_or_default();
        let mut all = joined(one, other, |dot| dot, knew);
        all.sort();
        disk.put_drains(&region, &all)?;
        drains.insert(region, all);
    }
    drains.retain(|_, all| !all.is_empty());
    Ok(())
}
