//! Tables of an AP replica: those of `machine/tables.rs`, with some other rows.
//!
//! A log row begins with its replica and number, so that readers can skip the rest.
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

use crate::replication::ap::arrivals::Arrivals;
use crate::replication::ap::operation::Chain;
use crate::replication::ap::registers::Registers;
use crate::replication::ap::siblings::Register;
use crate::replication::ap::vector::{Dot, Vector};
use crate::replication::edge_observer::{EdgeRow, EdgesSaved};
use crate::replication::folded_purges::Folded;
use crate::replication::log_extent::Extent;
use crate::replication::machine::marks::Marks;
use crate::replication::machine::tables::{
    EDGES, FOLDED, Fault, INTENTS, KEYS, LOG, META, NOTES, REGISTERS, Writing, json, length, parsed,
};

/// Names of notes: own id, knowledge before the log, replicas by index, reused keys.
const SELF: &str = "self";
const BASE: &str = "base";
const SOURCES: &str = "source/";
const MISMATCHES: &str = "mismatch/";

/// A replica with known operations, possibly this one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    pub(crate) id: String,
    /// Number of known operations.
    pub(crate) n: u64,
    pub(crate) chain: Chain,
}

/// A registration of an edge.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Enrolled {
    pub(crate) dot: Dot,
    pub(crate) at_ms: u64,
    pub(crate) registration: Registration,
    pub(crate) secret: Fingerprint,
}

impl Enrolled {
    /// Sort key for concurrent registrations.
    pub(crate) fn order(&self) -> (u64, &Dot) {
        (self.at_ms, &self.dot)
    }
}

/// An `Idempotency-Key` that was used with two requests at different replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mismatch {
    /// The ids of both purges, sorted.
    pub(crate) purges: [String; 2],
    /// When this replica noticed it, in milliseconds since 1970.
    pub(crate) at_ms: u64,
}

impl Mismatch {
    /// The mismatch of `purges`, noticed at `at_ms`.
    pub(crate) fn of(mut purges: [String; 2], at_ms: u64) -> Self {
        purges.sort();
        Self { purges, at_ms }
    }
}

/// The state apart from the log. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Known {
    /// This replica; empty before it has an id.
    pub(crate) id: String,
    pub(crate) marks: Marks,
    /// By index.
    pub(crate) sources: Vec<Source>,
    /// The knowledge before the first entry of the log.
    pub(crate) base: Vector,
    /// The bytes of the entries in the log.
    pub(crate) log_bytes: u64,
    pub(crate) registers: Registers,
    pub(crate) edges: Arc<BTreeMap<NodeName, Vec<Enrolled>>>,
    /// Orders to drain that were not cancelled.
    pub(crate) drains: Arc<BTreeMap<Region, Vec<Dot>>>,
    pub(crate) folded: Arc<Folded>,
    /// The oldest first.
    pub(crate) mismatches: Arc<Vec<Mismatch>>,
}

impl Known {
    /// The known operations of all replicas.
    pub(crate) fn vector(&self) -> Vector {
        let sources = self.sources.iter().filter(|source| source.n > 0);
        Vector(sources.map(|source| (source.id.clone(), source.n)).collect())
    }

    /// The edges, for their watcher.
    pub(crate) fn edges_saved(&self) -> EdgesSaved {
        let last = self.edges.values().filter_map(|all| all.last());
        let edge = |one: &Enrolled| EdgeRow {
            registration: one.registration.clone(),
            secret: one.secret,
            // Not stored: each replica receives heartbeats itself.
            state: EdgeState::Healthy,
            heard_at_ms: one.at_ms,
        };
        EdgesSaved {
            edges: last.map(edge).collect(),
            intents: self.drains.keys().map(|region| (region.clone(), Intent::Drained)).collect(),
            position: self.marks.position,
        }
    }

    /// The log as it is now.
    pub(crate) fn extent(&self) -> Extent {
        let entries = self.marks.last.saturating_sub(self.marks.low_water);
        Extent { entries, bytes: self.log_bytes }
    }
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Arrival {
    /// A duplicate under another dot: it has no effect.
    pub(crate) again: bool,
    /// The index of its replica, and its number there.
    pub(crate) source: u16,
    pub(crate) n: u64,
    pub(crate) line: Bytes,
}

/// Bytes before the line.
const HEAD: usize = 11;

impl Arrival {
    /// The length of its row.
    pub(crate) fn length(&self) -> u64 {
        u64::try_from(HEAD.saturating_add(self.line.len())).unwrap_or(u64::MAX)
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEAD + self.line.len());
        bytes.push(u8::from(self.again));
        bytes.extend_from_slice(&self.source.to_be_bytes());
        bytes.extend_from_slice(&self.n.to_be_bytes());
        bytes.extend_from_slice(&self.line);
        bytes
    }

    /// The index of its replica, and its number there.
    pub(crate) fn dot(row: &[u8]) -> Option<(u16, u64)> {
        let source = row.get(1..3)?.first_chunk()?;
        let n = row.get(3..HEAD)?.first_chunk()?;
        Some((u16::from_be_bytes(*source), u64::from_be_bytes(*n)))
    }

    /// Parses a row.
    pub(crate) fn read(row: &[u8]) -> Option<Self> {
        let (source, n) = Self::dot(row)?;
        let line = Bytes::copy_from_slice(row.get(HEAD..)?);
        Some(Self { again: *row.first()? != 0, source, n, line })
    }
}

/// Reads everything that is kept in memory.
pub(crate) fn read(transaction: &ReadTransaction) -> Result<(Known, Arrivals), Fault> {
    let marks = Marks::read(&transaction.open_table(META)?)?;
    let notes = transaction.open_table(NOTES)?;
    let note = |name: &str| Ok::<_, Fault>(notes.get(name)?.map(|value| value.value().to_owned()));
    let id = note(SELF)?.map(|id| String::from_utf8_lossy(&id).into_owned()).unwrap_or_default();
    let base = match note(BASE)? {
        Some(bytes) => parsed("notes", &BASE, &bytes)?,
        None => Vector::default(),
    };
    let mut folded = Vec::new();
    for row in transaction.open_table(FOLDED)?.iter()? {
        let (target, seq) = row?;
        folded.push((parsed("folded", &seq.value(), target.value())?, seq.value()));
    }
    let mut edges = BTreeMap::new();
    for row in transaction.open_table(EDGES)?.iter()? {
        let (name, row) = row?;
        let text = name.value().to_owned();
        edges.insert(named("edges", &text)?, parsed("edges", &text, row.value())?);
    }
    let mut drains = BTreeMap::new();
    for row in transaction.open_table(INTENTS)?.iter()? {
        let (region, row) = row?;
        let text = region.value().to_owned();
        drains.insert(named("intents", &text)?, parsed("intents", &text, row.value().as_bytes())?);
    }
    let mut registers = Registers::default();
    for row in transaction.open_table(REGISTERS)?.iter()? {
        let (key, row) = row?;
        registers.insert(key.value().to_owned(), parsed("registers", &key.value(), row.value())?);
    }
    let mut known = Known {
        id,
        marks,
        sources: noted(&notes, SOURCES)?,
        base,
        log_bytes: 0,
        registers,
        edges: Arc::new(edges),
        drains: Arc::new(drains),
        folded: Arc::new(Folded::restored(folded, marks.floor)),
        mismatches: Arc::new(noted(&notes, MISMATCHES)?),
    };
    let arrivals = arrivals(transaction, &mut known)?;
    Ok((known, arrivals))
}

/// The id of this replica, and the positions.
pub(crate) fn head(transaction: &ReadTransaction) -> Result<(String, Marks), Fault> {
    let notes = transaction.open_table(NOTES)?;
    let id = notes.get(SELF)?.map(|id| String::from_utf8_lossy(id.value()).into_owned());
    Ok((id.unwrap_or_default(), Marks::read(&transaction.open_table(META)?)?))
}

fn named<T: std::str::FromStr<Err = String>>(table: &'static str, text: &str) -> Result<T, Fault> {
    text.parse().map_err(|why| Fault::Row { table, row: text.to_owned(), why })
}

/// All notes with this name prefix, in order.
fn noted<T: DeserializeOwned>(
    notes: &impl ReadableTable<&'static str, &'static [u8]>,
    prefix: &str,
) -> Result<Vec<T>, Fault> {
    let mut found = Vec::new();
    for row in notes.range(prefix..)? {
        let (name, value) = row?;
        if !name.value().starts_with(prefix) {
            break;
        }
        found.push(parsed("notes", &name.value(), value.value())?);
    }
    Ok(found)
}

fn arrivals(transaction: &ReadTransaction, known: &mut Known) -> Result<Arrivals, Fault> {
    let ids = known.sources.iter().map(|source| source.id.clone()).collect();
    let mut arrivals = Arrivals::after(known.marks.low_water, ids, &known.base);
    for row in transaction.open_table(LOG)?.iter()? {
        let (seq, row) = row?;
        let (source, _) = Arrival::dot(row.value()).ok_or_else(|| torn(seq.value()))?;
        arrivals.arrive(source);
        known.log_bytes = known.log_bytes.saturating_add(length(row.value()));
    }
    Ok(arrivals)
}

fn torn(seq: u64) -> Fault {
    Fault::Row { table: "log", row: seq.to_string(), why: "too short".to_owned() }
}

/// The entries after `after` that `wanted` selects by replica and number, until `most` or `size` is
/// reached; and the position up to which the result is complete.
pub(crate) fn entries(
    transaction: &ReadTransaction,
    after: u64,
    most: usize,
    size: usize,
    wanted: impl Fn(u16, u64) -> bool,
) -> Result<(Vec<(u64, Arrival)>, u64), Fault> {
    let (mut found, mut bytes, mut place) = (Vec::new(), 0, after);
    for row in transaction.open_table(LOG)?.range(after.saturating_add(1)..)? {
        let (seq, row) = row?;
        let (source, n) = Arrival::dot(row.value()).ok_or_else(|| torn(seq.value()))?;
        if wanted(source, n) {
            if found.len() >= most || (bytes > 0 && bytes + row.value().len() > size) {
                return Ok((found, place));
            }
            bytes += row.value().len();
            found.push((seq.value(), Arrival::read(row.value()).ok_or_else(|| torn(seq.value()))?));
        }
        place = seq.value();
    }
    Ok((found, place))
}

/// The log position of the purge `id`, which has a key.
pub(crate) fn keyed(transaction: &ReadTransaction, id: &str) -> Result<Option<u64>, Fault> {
    let row = transaction.open_table(KEYS)?.get(id.as_bytes())?.map(|row| row.value().1);
    Ok(row)
}

/// Gives another replica's copied rows to `id`, and returns their knowledge.
pub(crate) fn adopt(transaction: &WriteTransaction, id: &str) -> Result<Vector, Fault> {
    let mut notes = transaction.open_table(NOTES)?;
    notes.insert(SELF, id.as_bytes())?;
    let sources: Vec<Source> = noted(&notes, SOURCES)?;
    Ok(Vector(sources.into_iter().map(|source| (source.id, source.n)).collect()))
}

impl Writing<'_> {
    /// Appends an operation to the log.
    pub(crate) fn arrive(&mut self, seq: u64, arrival: &Arrival) -> Result<(), Fault> {
        self.log.insert(seq, arrival.bytes().as_slice())?;
        Ok(())
    }

    /// Removes the oldest entry.
    pub(crate) fn depart(&mut self) -> Result<Option<(u64, Arrival)>, Fault> {
        let Some((seq, row)) = self.log.pop_first()? else { return Ok(None) };
        let arrival = Arrival::read(row.value()).ok_or_else(|| torn(seq.value()))?;
        Ok(Some((seq.value(), arrival)))
    }

    /// A purge whose id begins with `prefix`.
    pub(crate) fn like(&self, prefix: &str) -> Result<Option<String>, Fault> {
        let Some(row) = self.keys.range(prefix.as_bytes()..)?.next() else { return Ok(None) };
        let (id, _) = row?;
        let id = String::from_utf8_lossy(id.value()).into_owned();
        Ok(id.starts_with(prefix).then_some(id))
    }

    pub(crate) fn put_siblings(&mut self, key: &str, register: &Register) -> Result<(), Fault> {
        let mut registers = self.transaction.open_table(REGISTERS)?;
        registers.insert(key, json(register).as_slice())?;
        Ok(())
    }

    /// Sets the registrations of an edge; an empty list removes it.
    pub(crate) fn put_enrolled(&mut self, name: &str, all: &[Enrolled]) -> Result<(), Fault> {
        let mut edges = self.transaction.open_table(EDGES)?;
        if all.is_empty() {
            edges.remove(name)?;
        } else {
            edges.insert(name, json(&all).as_slice())?;
        }
        Ok(())
    }

    /// Sets the orders to drain a region; an empty list removes them.
    pub(crate) fn put_drains(&mut self, region: &Region, all: &[Dot]) -> Result<(), Fault> {
        let mut intents = self.transaction.open_table(INTENTS)?;
        if all.is_empty() {
            intents.remove(region.as_str())?;
        } else {
            let text = String::from_utf8(json(&all)).unwrap_or_default();
            intents.insert(region.as_str(), text.as_str())?;
        }
        Ok(())
    }

    /// Sets the id of this replica.
    pub(crate) fn put_self(&mut self, id: &str) -> Result<(), Fault> {
        self.note(&vec![(SELF.to_owned(), id.as_bytes().to_owned())])
    }

    /// Sets the knowledge before the first entry.
    pub(crate) fn put_base(&mut self, base: &Vector) -> Result<(), Fault> {
        self.note(&vec![(BASE.to_owned(), json(base))])
    }

    pub(crate) fn put_source(&mut self, number: usize, source: &Source) -> Result<(), Fault> {
        self.note(&vec![(format!("{SOURCES}{number:05}"), json(source))])
    }

    /// Replaces the list of reused keys.
    pub(crate) fn put_mismatches(&mut self, all: &[Mismatch]) -> Result<(), Fault> {
        let mut notes = self.transaction.open_table(NOTES)?;
        notes.retain(|name, _| !name.starts_with(MISMATCHES))?;
        for (number, mismatch) in all.iter().enumerate() {
            notes.insert(format!("{MISMATCHES}{number:05}").as_str(), json(mismatch).as_slice())?;
        }
        Ok(())
    }
}
