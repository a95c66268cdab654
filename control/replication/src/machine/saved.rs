//! Loads the part of the tables that is also held in memory, at startup.

use std::sync::Arc;

use meridian_config::units::Region;
use meridian_control_wire::Intent;
use redb::{ReadTransaction, ReadableTable};

use crate::command::Revision;
use crate::edge_observer::EdgesSnapshot;
use crate::folded_purges::PurgeTarget;
use crate::incarnations::{Incarnation, Incarnations};
use crate::machine::tables::{
    CLUSTER, EDGES, FOLDED, INCARNATIONS, INTENTS, LOG, META, REGISTERS, TxnError, invalid_row,
    parse_row, row_size,
};
use crate::machine::watermarks::Watermarks;

#[derive(Debug)]
pub(crate) struct SavedState {
    pub(crate) incarnations: Incarnations,
    pub(crate) marks: Watermarks,
    /// Total size of the log entries, in bytes.
    pub(crate) log_bytes: u64,
    pub(crate) folded: Vec<(PurgeTarget, u64)>,
    pub(crate) registers: Vec<(String, Arc<Revision>)>,
    pub(crate) edges: EdgesSnapshot,
}

impl SavedState {
    pub(crate) fn read(transaction: &ReadTransaction) -> Result<Self, TxnError> {
        let marks = Watermarks::read(&transaction.open_table(META)?)?;
        let mut saved = Self {
            incarnations: read_incarnations(transaction)?,
            marks,
            log_bytes: 0,
            folded: Vec::new(),
            registers: Vec::new(),
            edges: read_edges(transaction)?,
        };
        saved.edges.position = marks.position;
        for row in transaction.open_table(LOG)?.iter()? {
            saved.log_bytes = saved.log_bytes.saturating_add(row_size(row?.1.value()));
        }
        for row in transaction.open_table(FOLDED)?.iter()? {
            let (target, seq) = row?;
            let target = parse_row("folded", &seq.value(), target.value())?;
            saved.folded.push((target, seq.value()));
        }
        for row in transaction.open_table(REGISTERS)?.iter()? {
            let (key, revision) = row?;
            let revision = parse_row("registers", &key.value(), revision.value())?;
            saved.registers.push((key.value().to_owned(), Arc::new(revision)));
        }
        Ok(saved)
    }
}

pub(crate) fn read_incarnations(transaction: &ReadTransaction) -> Result<Incarnations, TxnError> {
    let names = transaction.open_table(CLUSTER)?;
    let cluster = match names.get("id")? {
        None => None,
        Some(id) => {
            let id = <[u8; 16]>::try_from(id.value());
            Some(id.map_err(|why| invalid_row("cluster", &"id", &why))?)
        }
    };
    let mut incarnations = Vec::new();
    for row in transaction.open_table(INCARNATIONS)?.iter()? {
        let (id, start) = row?;
        incarnations.push(Incarnation { id: id.value(), start: start.value() });
    }
    Ok(Incarnations::from_rows(cluster, incarnations))
}

fn read_edges(transaction: &ReadTransaction) -> Result<EdgesSnapshot, TxnError> {
    let mut saved = EdgesSnapshot::default();
    for row in transaction.open_table(EDGES)?.iter()? {
        let (name, row) = row?;
        saved.edges.push(parse_row("edges", &name.value(), row.value())?);
    }
    for row in transaction.open_table(INTENTS)?.iter()? {
        let (label, intent) = row?;
        let region: Result<Region, String> = label.value().parse();
        let region = region.map_err(|why| invalid_row("intents", &label.value(), &why))?;
        let intent = match intent.value() {
            "drained" => Intent::Drained,
            other => {
                let why = format!("{other:?} is not an intent");
                return Err(invalid_row("intents", &region, &why));
            }
        };
        saved.intents.push((region, intent));
    }
    Ok(saved)
}
