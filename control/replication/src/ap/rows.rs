//! The tables of an AP replica: the same as in `machine/tables.rs`, but with some different row
//! formats.
//!
//! A log row begins with its replica index and sequence number, so that readers can filter without
//! parsing the rest.
//!
//! # Invariants
//! - All data of an operation is written in one transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::{EdgeState, Intent, Registration};
use redb::{ReadTransaction, ReadableTable, WriteTransaction};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ap::arrivals::Arrivals;
use crate::ap::operation::HashChain;
use crate::ap::registers::Registers;
use crate::ap::siblings::Register;
use crate::ap::vector::{Dot, Vector};
use crate::edge_observer::{EdgeRow, EdgesSnapshot};
use crate::folded_purges::FoldedPurges;
use crate::log_retention::LogSize;
use crate::machine::tables::{
    EDGES, FOLDED, INTENTS, KEYS, LOG, META, NOTES, REGISTERS, TxnError, WriteTables, parse_row,
    row_size, to_json,
};
use crate::machine::watermarks::Watermarks;

/// Keys in the notes table: own id, version vector before the log, replicas by index, reused
/// idempotency keys.
const SELF: &str = "self";
const BASE: &str = "base";
const SOURCES: &str = "source/";
const MISMATCHES: &str = "mismatch/";

/// A replica, possibly this one, whose operations have been applied here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) id: String,
    /// Number of known operations.
    pub(crate) n: u64,
    pub(crate) chain: HashChain,
}

/// A registration of an edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct EdgeRegistration {
    pub(crate) dot: Dot,
    pub(crate) at_ms: u64,
    pub(crate) registration: Registration,
    pub(crate) secret: Fingerprint,
}

impl EdgeRegistration {
    /// Sort key for concurrent registrations.
    pub(crate) fn sort_key(&self) -> (u64, &Dot) {
        (self.at_ms, &self.dot)
    }
}

/// An `Idempotency-Key` that was used with two requests at different replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mismatch {
    /// The ids of both purges, sorted.
    pub purges: [String; 2],
    /// When this replica noticed it, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Mismatch {
    /// The mismatch of `purges`, noticed at `at_ms`.
    pub(crate) fn new(mut purges: [String; 2], at_ms: u64) -> Self {
        purges.sort();
        Self { purges, at_ms }
    }
}

/// The state apart from the log. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaData {
    /// The id of this replica; empty until it has one.
    pub(crate) id: String,
    pub(crate) marks: Watermarks,
    /// The replicas that originated operations. Log entries refer to them by index.
    pub(crate) sources: Vec<Source>,
    /// The version vector before the first entry of the log.
    pub(crate) base: Vector,
    /// Total size of the log entries, in bytes.
    pub(crate) log_bytes: u64,
    pub(crate) registers: Registers,
    pub(crate) edges: Arc<BTreeMap<NodeName, Vec<EdgeRegistration>>>,
    /// Drain requests that were not cancelled.
    pub(crate) drains: Arc<BTreeMap<Region, Vec<Dot>>>,
    pub(crate) folded: Arc<FoldedPurges>,
    /// Reused idempotency keys, oldest first.
    pub(crate) mismatches: Arc<Vec<Mismatch>>,
}

impl ReplicaData {
    /// The current version vector.
    pub(crate) fn vector(&self) -> Vector {
        let sources = self.sources.iter().filter(|source| source.n > 0);
        Vector(sources.map(|source| (source.id.clone(), source.n)).collect())
    }

    /// A snapshot of the registered edges, for the `EdgeWatcher`.
    pub(crate) fn edges_snapshot(&self) -> EdgesSnapshot {
        let last = self.edges.values().filter_map(|all| all.last());
        let edge = |one: &EdgeRegistration| EdgeRow {
            registration: one.registration.clone(),
            secret: one.secret,
            // Not stored: each replica receives heartbeats itself.
            state: EdgeState::Healthy,
            heard_at_ms: one.at_ms,
        };
        EdgesSnapshot {
            edges: last.map(edge).collect(),
            intents: self.drains.keys().map(|region| (region.clone(), Intent::Drained)).collect(),
            position: self.marks.position,
        }
    }

    /// The current size of the log.
    pub(crate) fn extent(&self) -> LogSize {
        let entries = self.marks.last.saturating_sub(self.marks.low_water);
        LogSize { entries, bytes: self.log_bytes }
    }
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogEntry {
    /// A purge with this id was already logged under another dot, so the history omits this one.
    pub(crate) is_duplicate: bool,
    /// The index of the originating replica. `n` is the operation's sequence number there.
    pub(crate) source: u16,
    pub(crate) n: u64,
    pub(crate) line: Bytes,
}

/// Size of the row header before the JSON line: duplicate flag, replica index and sequence number.
const HEADER_LEN: usize = 11;

impl LogEntry {
    /// The size of the encoded row, in bytes.
    pub(crate) fn encoded_len(&self) -> u64 {
        u64::try_from(HEADER_LEN.saturating_add(self.line.len())).unwrap_or(u64::MAX)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_LEN + self.line.len());
        bytes.push(u8::from(self.is_duplicate));
        bytes.extend_from_slice(&self.source.to_be_bytes());
        bytes.extend_from_slice(&self.n.to_be_bytes());
        bytes.extend_from_slice(&self.line);
        bytes
    }

    /// Reads the replica index and the sequence number from a row's header.
    pub(crate) fn decode_dot(row: &[u8]) -> Option<(u16, u64)> {
        let source = row.get(1..3)?.first_chunk()?;
        let n = row.get(3..HEADER_LEN)?.first_chunk()?;
        Some((u16::from_be_bytes(*source), u64::from_be_bytes(*n)))
    }

    /// Parses a row.
    pub(crate) fn decode(row: &[u8]) -> Option<Self> {
        let (source, n) = Self::decode_dot(row)?;
        let line = Bytes::copy_from_slice(row.get(HEADER_LEN..)?);
        Some(Self { is_duplicate: *row.first()? != 0, source, n, line })
    }
}

/// Loads all state that is held in memory.
pub(crate) fn load(transaction: &ReadTransaction) -> Result<(ReplicaData, Arrivals), TxnError> {
    let marks = Watermarks::read(&transaction.open_table(META)?)?;
    let notes = transaction.open_table(NOTES)?;
    let note =
        |name: &str| Ok::<_, TxnError>(notes.get(name)?.map(|value| value.value().to_owned()));
    let id = note(SELF)?.map(|id| String::from_utf8_lossy(&id).into_owned()).unwrap_or_default();
    let base = match note(BASE)? {
        Some(bytes) => parse_row("notes", &BASE, &bytes)?,
        None => Vector::default(),
    };
    let mut folded = Vec::new();
    for row in transaction.open_table(FOLDED)?.iter()? {
        let (target, seq) = row?;
        folded.push((parse_row("folded", &seq.value(), target.value())?, seq.value()));
    }
    let mut edges = BTreeMap::new();
    for row in transaction.open_table(EDGES)?.iter()? {
        let (name, row) = row?;
        let text = name.value().to_owned();
        edges.insert(parse_name("edges", &text)?, parse_row("edges", &text, row.value())?);
    }
    let mut drains = BTreeMap::new();
    for row in transaction.open_table(INTENTS)?.iter()? {
        let (region, row) = row?;
        let text = region.value().to_owned();
        drains.insert(
            parse_name("intents", &text)?,
            parse_row("intents", &text, row.value().as_bytes())?,
        );
    }
    let mut registers = Registers::default();
    for row in transaction.open_table(REGISTERS)?.iter()? {
        let (key, row) = row?;
        registers
            .insert(key.value().to_owned(), parse_row("registers", &key.value(), row.value())?);
    }
    let mut data = ReplicaData {
        id,
        marks,
        sources: read_notes(&notes, SOURCES)?,
        base,
        log_bytes: 0,
        registers,
        edges: Arc::new(edges),
        drains: Arc::new(drains),
        folded: Arc::new(FoldedPurges::from_rows(folded, marks.floor)),
        mismatches: Arc::new(read_notes(&notes, MISMATCHES)?),
    };
    let arrivals = load_arrivals(transaction, &mut data)?;
    Ok((data, arrivals))
}

/// The id of this replica, and its watermarks.
pub(crate) fn read_id_and_marks(
    transaction: &ReadTransaction,
) -> Result<(String, Watermarks), TxnError> {
    let notes = transaction.open_table(NOTES)?;
    let id = notes.get(SELF)?.map(|id| String::from_utf8_lossy(id.value()).into_owned());
    Ok((id.unwrap_or_default(), Watermarks::read(&transaction.open_table(META)?)?))
}

fn parse_name<T: std::str::FromStr<Err = String>>(
    table: &'static str,
    text: &str,
) -> Result<T, TxnError> {
    text.parse().map_err(|why| TxnError::Row { table, row: text.to_owned(), why })
}

/// All notes with this name prefix, in order.
fn read_notes<T: DeserializeOwned>(
    notes: &impl ReadableTable<&'static str, &'static [u8]>,
    prefix: &str,
) -> Result<Vec<T>, TxnError> {
    let mut found = Vec::new();
    for row in notes.range(prefix..)? {
        let (name, value) = row?;
        if !name.value().starts_with(prefix) {
            break;
        }
        found.push(parse_row("notes", &name.value(), value.value())?);
    }
    Ok(found)
}

fn load_arrivals(
    transaction: &ReadTransaction,
    data: &mut ReplicaData,
) -> Result<Arrivals, TxnError> {
    let ids = data.sources.iter().map(|source| source.id.clone()).collect();
    let mut arrivals = Arrivals::new(data.marks.low_water, ids, &data.base);
    for row in transaction.open_table(LOG)?.iter()? {
        let (seq, row) = row?;
        let (source, _) =
            LogEntry::decode_dot(row.value()).ok_or_else(|| truncated_row(seq.value()))?;
        arrivals.push(source);
        data.log_bytes = data.log_bytes.saturating_add(row_size(row.value()));
    }
    Ok(arrivals)
}

fn truncated_row(seq: u64) -> TxnError {
    TxnError::Row { table: "log", row: seq.to_string(), why: "too short".to_owned() }
}

/// The entries after `after` that `filter` selects by replica and number, until `max` or `size` is
/// reached; and the position up to which the result is complete.
pub(crate) fn read_entries(
    transaction: &ReadTransaction,
    after: u64,
    max: usize,
    size: usize,
    filter: impl Fn(u16, u64) -> bool,
) -> Result<(Vec<(u64, LogEntry)>, u64), TxnError> {
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut position = after;
    for row in transaction.open_table(LOG)?.range(after.saturating_add(1)..)? {
        let (seq, row) = row?;
        let (source, n) =
            LogEntry::decode_dot(row.value()).ok_or_else(|| truncated_row(seq.value()))?;
        if filter(source, n) {
            if found.len() >= max || (bytes > 0 && bytes + row.value().len() > size) {
                return Ok((found, position));
            }
            bytes += row.value().len();
            found.push((
                seq.value(),
                LogEntry::decode(row.value()).ok_or_else(|| truncated_row(seq.value()))?,
            ));
        }
        position = seq.value();
    }
    Ok((found, position))
}

/// The log position of the purge `id`, which has an idempotency key.
pub(crate) fn keyed_position(
    transaction: &ReadTransaction,
    id: &str,
) -> Result<Option<u64>, TxnError> {
    let row = transaction.open_table(KEYS)?.get(id.as_bytes())?.map(|row| row.value().1);
    Ok(row)
}

/// Assigns the rows copied from another replica to `id`, and returns their version vector.
pub(crate) fn adopt_copy(transaction: &WriteTransaction, id: &str) -> Result<Vector, TxnError> {
    let mut notes = transaction.open_table(NOTES)?;
    notes.insert(SELF, id.as_bytes())?;
    let sources: Vec<Source> = read_notes(&notes, SOURCES)?;
    Ok(Vector(sources.into_iter().map(|source| (source.id, source.n)).collect()))
}

impl WriteTables<'_> {
    /// Appends an operation to the log.
    pub(crate) fn append_operation(
        &mut self,
        seq: u64,
        arrival: &LogEntry,
    ) -> Result<(), TxnError> {
        self.log.insert(seq, arrival.encode().as_slice())?;
        Ok(())
    }

    /// Removes the oldest entry.
    pub(crate) fn pop_oldest(&mut self) -> Result<Option<(u64, LogEntry)>, TxnError> {
        let Some((seq, row)) = self.log.pop_first()? else { return Ok(None) };
        let arrival = LogEntry::decode(row.value()).ok_or_else(|| truncated_row(seq.value()))?;
        Ok(Some((seq.value(), arrival)))
    }

    /// The first purge id in the idempotency key table that begins with `prefix`.
    pub(crate) fn find_key_by_prefix(&self, prefix: &str) -> Result<Option<String>, TxnError> {
        let Some(row) = self.keys.range(prefix.as_bytes()..)?.next() else { return Ok(None) };
        let (id, _) = row?;
        let id = String::from_utf8_lossy(id.value()).into_owned();
        Ok(id.starts_with(prefix).then_some(id))
    }

    pub(crate) fn put_siblings(&mut self, key: &str, register: &Register) -> Result<(), TxnError> {
        let mut registers = self.transaction.open_table(REGISTERS)?;
        registers.insert(key, to_json(register).as_slice())?;
        Ok(())
    }

    /// Sets the registrations of an edge; an empty list removes it.
    pub(crate) fn put_registrations(
        &mut self,
        name: &str,
        all: &[EdgeRegistration],
    ) -> Result<(), TxnError> {
        let mut edges = self.transaction.open_table(EDGES)?;
        if all.is_empty() {
            edges.remove(name)?;
        } else {
            edges.insert(name, to_json(&all).as_slice())?;
        }
        Ok(())
    }

    /// Sets the drain requests of a region; an empty list removes them.
    pub(crate) fn put_drains(&mut self, region: &Region, all: &[Dot]) -> Result<(), TxnError> {
        let mut intents = self.transaction.open_table(INTENTS)?;
        if all.is_empty() {
            intents.remove(region.as_str())?;
        } else {
            let text = String::from_utf8(to_json(&all)).unwrap_or_default();
            intents.insert(region.as_str(), text.as_str())?;
        }
        Ok(())
    }

    /// Sets the id of this replica.
    pub(crate) fn put_replica_id(&mut self, id: &str) -> Result<(), TxnError> {
        self.put_notes(&vec![(SELF.to_owned(), id.as_bytes().to_owned())])
    }

    /// Sets the version vector before the first entry.
    pub(crate) fn put_base(&mut self, base: &Vector) -> Result<(), TxnError> {
        self.put_notes(&vec![(BASE.to_owned(), to_json(base))])
    }

    pub(crate) fn put_source(&mut self, index: usize, source: &Source) -> Result<(), TxnError> {
        // Zero-padded, so that key order equals index order when the rows are loaded.
        self.put_notes(&vec![(format!("{SOURCES}{index:05}"), to_json(source))])
    }

    /// Replaces the list of reused idempotency keys.
    pub(crate) fn put_mismatches(&mut self, all: &[Mismatch]) -> Result<(), TxnError> {
        let mut notes = self.transaction.open_table(NOTES)?;
        notes.retain(|name, _| !name.starts_with(MISMATCHES))?;
        for (index, mismatch) in all.iter().enumerate() {
            notes
                .insert(format!("{MISMATCHES}{index:05}").as_str(), to_json(mismatch).as_slice())?;
        }
        Ok(())
    }
}
