//! Applies operations within one transaction: new local ones, and those of other replicas.
//!
//! # Invariants
//! - The effect of an operation depends only on it and on the operations before it in causal order.
//!   So replicas with the same operations have the same state, whatever the order of arrival.
//! - The same request with the same key may have several dots; only the first has an effect.
//! - An operation leaves the log when every replica has it, or when the log exceeds what is kept for
//!   absent ones.

use std::sync::Arc;

use bytes::Bytes;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::operation::Operation;
use meridian_control_wire::{Intent, Registration};
use serde_json::Value;

use crate::replication::ap::merge::{Rules, counting};
use crate::replication::ap::mismatches::{note_mismatches, other_order};
use crate::replication::ap::operation::{Chain, Done, Logged, key_in, keyed_id, plain_id};
use crate::replication::ap::rows::{Arrival, Enrolled, Known, Mismatch, Source};
use crate::replication::ap::siblings::{Register, Write};
use crate::replication::ap::vector::{Dot, Vector};
use crate::replication::command::{Accepted, Bounds, PurgeRequest};
use crate::replication::edge_observer::EdgeEvent;
use crate::replication::log_extent::{Extent, Keep};
use crate::replication::machine::tables::{Fault, KeyRow, Writing};
use crate::replication::store::{What, is_site};
use crate::replication::version;

/// Limit for the keys that one batch forgets and the entries that it folds, which bounds its
/// duration.
const STEPS: usize = 5_000;

/// Common parameters of all operations in a batch.
#[derive(Debug, Clone)]
pub(crate) struct Terms {
    pub(crate) bounds: Bounds,
    /// Kept beyond `bounds` for an absent replica.
    pub(crate) absent: Extent,
    /// Keys expire by this time, which never goes back.
    pub(crate) now_ms: u64,
    /// For people.
    pub(crate) date_ms: u64,
    /// What every replica has; `None` for a single one.
    pub(crate) common: Option<Vector>,
    /// Every replica has everything up to this entry.
    pub(crate) shared: u64,
    pub(crate) rules: Arc<Rules>,
}

impl Terms {
    fn is_everywhere(&self, dot: &Dot) -> bool {
        self.common.as_ref().is_none_or(|common| common.has(dot))
    }

    /// Older keys have expired.
    pub(crate) fn keys_since_ms(&self) -> u64 {
        self.now_ms.saturating_sub(self.bounds.key_expiry_ms)
    }
}

/// The condition of a register change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Demand {
    Nothing,
    Exists,
    Absent,
    /// No write since the client read it.
    Unchanged,
}

/// A change requested from this replica.
#[derive(Debug, Clone)]
pub(crate) enum LocalChange {
    Purge(PurgeRequest),
    Write {
        key: String,
        /// `None` deletes the register.
        value: Option<Value>,
        /// Writes that the client has seen; `None` if unknown.
        seen: Option<Vector>,
        demand: Demand,
        by: String,
    },
    Enrol(Box<Registration>, Fingerprint),
    Remove(NodeName),
    Drain {
        region: Region,
        intent: Intent,
        /// The region may have no edge yet.
        ahead: bool,
    },
}

impl LocalChange {
    /// The version that reads its operation: see `version`.
    pub(crate) fn needs(&self) -> u64 {
        match self {
            Self::Purge(request) => {
                version::of_purge(&request.order.selectors, request.order.site.as_deref())
            }
            Self::Write { key, value, .. } => version::of_value(key, value.as_ref()),
            Self::Enrol(..) | Self::Remove(_) | Self::Drain { .. } => version::FIRST,
        }
    }
}

/// The result of a change.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Applied {
    Purged(Accepted),
    /// The new register, and its entry.
    Written(Arc<Register>, u64),
    /// Whether the edge was known before, or the region did not change.
    Known(bool),
    Removed(Option<Box<Registration>>),
    Refused(Rejected),
}

/// Why a change has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejected {
    /// The key was used with another request.
    Mismatch,
    /// The register does not exist as required, or exists although it must not.
    Missing,
    There,
    /// There is nothing to remove.
    Absent,
    Full,
    EdgesFull,
    UnknownRegion,
}

/// The state in memory after the transaction.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) known: Known,
    /// New entries: the index of their replica, and the change for edges.
    pub(crate) arrived: Vec<(u16, What)>,
    pub(crate) events: Vec<EdgeEvent>,
}

/// Why operations of another replica were refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Gap {
    #[error("{dot} does not follow the {known} known operations of its replica")]
    Missing { dot: Dot, known: u64 },
    #[error("invalid operation: {0}")]
    Nonsense(String),
}

impl Draft {
    pub(crate) fn of(known: Known) -> Self {
        Self { known, arrived: Vec::new(), events: Vec::new() }
    }

    /// Applies a requested change as the next operation of this replica.
    pub(crate) fn accept(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        wish: LocalChange,
    ) -> Result<Applied, Fault> {
        match wish {
            LocalChange::Purge(request) => self.purge(disk, terms, request),
            LocalChange::Write { key, value, seen, demand, by } => {
                let done = match self.write(terms, &key, value, seen, demand) {
                    Ok(done) => done,
                    Err(unfit) => return Ok(Applied::Refused(unfit)),
                };
                let seq = self.log_own(disk, terms, by, done)?;
                let register = self.known.registers.get(&key).cloned().unwrap_or_default();
                Ok(Applied::Written(register, seq))
            }
            LocalChange::Enrol(registration, secret) => {
                let (edges, name) = (&self.known.edges, &registration.name);
                let before = edges.get(name).map(Vec::as_slice).unwrap_or_default();
                if before.is_empty() && edges.len() >= count(terms.bounds.edges) {
                    return Ok(Applied::Refused(Rejected::EdgesFull));
                }
                let (seen, is_known) =
                    (seen(before.iter().map(|one| &one.dot)), !before.is_empty());
                self.log_own(
                    disk,
                    terms,
                    String::new(),
                    Done::Enrol { registration, secret, seen },
                )?;
                Ok(Applied::Known(is_known))
            }
            LocalChange::Remove(edge) => {
                let before = self.known.edges.get(&edge).map(Vec::as_slice).unwrap_or_default();
                let Some(last) = before.last() else { return Ok(Applied::Removed(None)) };
                let removed = Some(Box::new(last.registration.clone()));
                let seen = seen(before.iter().map(|one| &one.dot));
                self.log_own(disk, terms, String::new(), Done::Remove { edge, seen })?;
                Ok(Applied::Removed(removed))
            }
            LocalChange::Drain { region, intent, ahead } => {
                let before = self.known.drains.get(&region).map(Vec::as_slice).unwrap_or_default();
                let mut edges = self.known.edges.values().flatten();
                if before.is_empty()
                    && !ahead
                    && !edges.any(|one| one.registration.region == region)
                {
                    return Ok(Applied::Refused(Rejected::UnknownRegion));
                }
                let drained = intent == Intent::Drained;
                if drained != before.is_empty() {
                    return Ok(Applied::Known(true));
                }
                let seen = seen(before);
                self.log_own(disk, terms, String::new(), Done::Drain { region, drained, seen })?;
                Ok(Applied::Known(false))
            }
        }
    }

    fn purge(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        request: PurgeRequest,
    ) -> Result<Applied, Fault> {
        let PurgeRequest { order, by, key } = request;
        let id = match &key {
            None => plain_id(&self.next_dot()),
            Some(key) => keyed_id(key),
        };
        if let Some(row) = disk.key(id.as_bytes())?
            && row.at_ms >= terms.keys_since_ms()
        {
            return Ok(Applied::Purged(Accepted { id, seq: row.seq, replayed: true }));
        }
        if other_order(disk, terms.keys_since_ms(), &id)?.is_some() {
            return Ok(Applied::Refused(Rejected::Mismatch));
        }
        let (selectors, soft, at_ms) = (order.selectors, order.soft, terms.date_ms);
        let operation = Operation { id: id.clone(), selectors, soft, site: order.site, at_ms };
        let seq = self.log_own(disk, terms, by, Done::Purge(operation))?;
        Ok(Applied::Purged(Accepted { id, seq, replayed: false }))
    }

    fn write(
        &self,
        terms: &Terms,
        key: &str,
        value: Option<Value>,
        seen: Option<Vector>,
        demand: Demand,
    ) -> Result<Done, Rejected> {
        let register = self.known.registers.get(key).cloned().unwrap_or_default();
        let is_there = register.is_there();
        match demand {
            Demand::Exists if !is_there => return Err(Rejected::Missing),
            Demand::Absent if is_there => return Err(Rejected::There),
            Demand::Unchanged if seen.as_ref() != Some(register.seen()) => {
                return Err(Rejected::Missing);
            }
            Demand::Nothing | Demand::Exists | Demand::Absent | Demand::Unchanged => {}
        }
        if value.is_none() && !is_there {
            return Err(Rejected::Absent);
        }
        if self.known.registers.get(key).is_none()
            && self.known.registers.len() >= count(terms.bounds.registers)
        {
            return Err(Rejected::Full);
        }
        // A missing register has no unseen values to overwrite, and a deletion covers all local
        // values.
        let seen = seen.unwrap_or_else(|| match (&value, is_there) {
            (_, false) => self.known.vector(),
            (None, true) => register.seen().clone(),
            (Some(_), true) => Vector::default(),
        });
        let rank = register.next_rank();
        let fork = register.next_fork(|dot| terms.is_everywhere(dot));
        Ok(Done::Write { key: key.to_owned(), value, seen, rank, fork })
    }

    fn next_dot(&self) -> Dot {
        let own = self.known.sources.iter().find(|source| source.id == self.known.id);
        Dot { at: self.known.id.clone(), n: own.map_or(0, |own| own.n).saturating_add(1) }
    }

    fn log_own(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        by: String,
        what: Done,
    ) -> Result<u64, Fault> {
        let logged = Logged { dot: self.next_dot(), by, at_ms: terms.date_ms, what };
        let line = logged.line();
        // Parses the logged line again, so that the stored bytes decide.
        let logged = match &logged.what {
            Done::Write { .. } => Logged::read(&line).unwrap_or(logged),
            _ => logged,
        };
        self.log(disk, terms, logged, line)
    }

    /// Applies an operation of another replica, unless it is known.
    pub(crate) fn take_over(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        line: Bytes,
    ) -> Result<Result<(), Gap>, Fault> {
        let logged = match Logged::read(&line) {
            Ok(logged) => logged,
            Err(error) => return Ok(Err(Gap::Nonsense(error.to_string()))),
        };
        let known = self.known.sources.iter().find(|source| source.id == logged.dot.at);
        let known = known.map_or(0, |source| source.n);
        if logged.dot.n <= known {
            return Ok(Ok(()));
        }
        if logged.dot.n != known + 1 || self.known.sources.len() >= usize::from(u16::MAX) {
            return Ok(Err(Gap::Missing { dot: logged.dot, known }));
        }
        self.log(disk, terms, logged, line)?;
        Ok(Ok(()))
    }

    fn source(&mut self, id: &str) -> usize {
        let known = self.known.sources.iter().position(|source| source.id == id);
        known.unwrap_or_else(|| {
            self.known.sources.push(Source { id: id.to_owned(), n: 0, chain: Chain::default() });
            self.known.sources.len() - 1
        })
    }

    /// Appends an operation to the log, and applies it.
    fn log(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        logged: Logged,
        line: Bytes,
    ) -> Result<u64, Fault> {
        let Logged { dot, by, at_ms, what } = logged;
        let number = self.source(&dot.at);
        if let Some(source) = self.known.sources.get_mut(number) {
            (source.n, source.chain) = (dot.n, source.chain.then(&line));
        }
        let seq = self.known.marks.last.saturating_add(1);
        self.known.marks.last = seq;
        self.known.marks.needed = self.known.marks.needed.max(what.needs());
        let (again, reported) = match what {
            Done::Purge(operation) => self.purged(disk, terms, operation, seq)?,
            Done::Write { key, value, seen, rank, fork } => {
                let write = Write { dot: dot.clone(), value, seen, rank, fork, by, at_ms };
                (false, self.written(disk, terms, key, Arc::new(write))?)
            }
            Done::Enrol { registration, secret, seen } => {
                let enrolled =
                    Enrolled { dot: dot.clone(), at_ms, registration: *registration, secret };
                let edge = enrolled.registration.name.clone();
                self.enrolled(disk, edge, Some(enrolled), &seen)?;
                (false, What::Other)
            }
            Done::Remove { edge, seen } => {
                self.enrolled(disk, edge, None, &seen)?;
                (false, What::Other)
            }
            Done::Drain { region, drained, seen } => {
                self.drained(disk, region, drained.then(|| dot.clone()), &seen)?;
                (false, What::Other)
            }
            Done::Other => (false, What::Other),
        };
        let source = u16::try_from(number).unwrap_or(u16::MAX);
        let arrival = Arrival { again, source, n: dot.n, line };
        disk.arrive(seq, &arrival)?;
        self.known.log_bytes = self.known.log_bytes.saturating_add(arrival.length());
        self.arrived.push((source, reported));
        Ok(seq)
    }

    fn purged(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        operation: Operation,
        seq: u64,
    ) -> Result<(bool, What), Fault> {
        let id = operation.id.clone();
        if key_in(&id).is_none() {
            return Ok((false, What::Purge(operation)));
        }
        if disk.key(id.as_bytes())?.is_some_and(|row| row.at_ms >= terms.keys_since_ms()) {
            return Ok((true, What::Other));
        }
        if let Some(other) = other_order(disk, terms.keys_since_ms(), &id)? {
            note_mismatches(
                disk,
                &mut self.known,
                [Mismatch::of([other, id.clone()], terms.date_ms)],
            )?;
        }
        let (fingerprint, at_ms) = (Vec::new(), terms.now_ms);
        disk.remember(id.as_bytes(), &KeyRow { fingerprint, seq, at_ms, id: String::new() })?;
        Ok((false, What::Purge(operation)))
    }

    fn written(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        key: String,
        write: Arc<Write>,
    ) -> Result<What, Fault> {
        let mut register = self.known.registers.get(&key).cloned().unwrap_or_default();
        Arc::make_mut(&mut register).take(write);
        disk.put_siblings(&key, &register)?;
        let value = if is_site(&key) { counting(&key, &register, &terms.rules) } else { None };
        self.known.registers.insert(key.clone(), register);
        Ok(What::Config { key, value })
    }

    /// Registers an edge, replacing all known registrations.
    fn enrolled(
        &mut self,
        disk: &mut Writing<'_>,
        edge: NodeName,
        enrolled: Option<Enrolled>,
        seen: &Vector,
    ) -> Result<(), Fault> {
        let edges = Arc::make_mut(&mut self.known.edges);
        let all = edges.entry(edge.clone()).or_default();
        let before = all.last().cloned();
        all.retain(|one| !seen.has(&one.dot));
        all.extend(enrolled);
        // Of several concurrent registrations the last in this order is used. An edge with another
        // secret registers again, which resolves the conflict.
        all.sort_by(|one, other| one.order().cmp(&other.order()));
        disk.put_enrolled(edge.as_str(), all)?;
        let after = all.last().cloned();
        if after.is_none() {
            edges.remove(&edge);
        }
        if after == before {
            return Ok(());
        }
        self.known.marks.position = self.known.marks.position.saturating_add(1);
        self.events.push(match after {
            None => EdgeEvent::Removed(edge),
            Some(Enrolled { registration, secret, .. }) => {
                EdgeEvent::Enrolled { registration: Box::new(registration), secret }
            }
        });
        Ok(())
    }

    /// Adds an order to drain a region, or removes all known ones.
    fn drained(
        &mut self,
        disk: &mut Writing<'_>,
        region: Region,
        drain: Option<Dot>,
        seen: &Vector,
    ) -> Result<(), Fault> {
        let drains = Arc::make_mut(&mut self.known.drains);
        let all = drains.entry(region.clone()).or_default();
        let before = all.is_empty();
        all.retain(|dot| !seen.has(dot));
        all.extend(drain);
        all.sort();
        disk.put_drains(&region, all)?;
        let after = all.is_empty();
        if after {
            drains.remove(&region);
        }
        if after != before {
            self.known.marks.position = self.known.marks.position.saturating_add(1);
            let intent = if after { Intent::Active } else { Intent::Drained };
            self.events.push(EdgeEvent::Intended { region, intent });
        }
        Ok(())
    }

    /// Writes the data that a batch shares.
    pub(crate) fn finish(
        &mut self,
        disk: &mut Writing<'_>,
        terms: &Terms,
        before: &Known,
    ) -> Result<bool, Fault> {
        let most = u64::from(terms.bounds.keys);
        let tidied = disk.forget_keys(terms.keys_since_ms(), most, STEPS)?;
        if self.known.marks.last != before.marks.last {
            self.compact(disk, terms)?;
            self.forget_gone(disk, terms)?;
        }
        for (number, source) in self.known.sources.iter().enumerate() {
            if before.sources.get(number) != Some(source) {
                disk.put_source(number, source)?;
            }
        }
        if self.known.marks != before.marks || tidied {
            self.known.marks.follow(terms.now_ms, terms.date_ms, terms.bounds.key_expiry_ms);
            disk.mark(self.known.marks)?;
        }
        Ok(tidied || self.known.marks != before.marks)
    }

    /// Folds entries beyond the log's limits: those that every replica has, and the others if there
    /// are too many.
    fn compact(&mut self, disk: &mut Writing<'_>, terms: &Terms) -> Result<(), Fault> {
        let Bounds { keep, keep_size, .. } = terms.bounds;
        let usual = Extent { entries: keep.into(), bytes: keep_size };
        let (keep, before) = (Keep { usual, absent: terms.absent }, self.known.marks.low_water);
        if !keep.is_due(self.known.extent()) {
            return Ok(());
        }
        for _ in 0..STEPS {
            let is_shared = self.known.marks.low_water < terms.shared;
            if !keep.drops_oldest(self.known.extent(), is_shared) {
                break;
            }
            let Some((seq, arrival)) = disk.depart()? else { break };
            self.known.marks.low_water = seq;
            self.known.log_bytes = self.known.log_bytes.saturating_sub(arrival.length());
            let folded = Arc::make_mut(&mut self.known.folded);
            if let Some(source) = self.known.sources.get(usize::from(arrival.source)) {
                self.known.base.learn(&Dot { at: source.id.clone(), n: arrival.n });
            }
            match Logged::read(&arrival.line).map(|logged| logged.what) {
                Ok(Done::Purge(operation)) if !arrival.again => {
                    let edits = folded.fold(&operation, seq, count(terms.bounds.folded));
                    disk.edit_folded(&edits)?;
                }
                Ok(_) => {} // registers and edges have their own state
                Err(_) => folded.lose(seq),
            }
        }
        if self.known.marks.low_water == before {
            return Ok(());
        }
        self.known.marks.floor = self.known.folded.floor();
        disk.put_base(&self.known.base)
    }

    /// Forgets registers that are deleted on every replica, once they take more than half of the
    /// limit.
    fn forget_gone(&mut self, disk: &mut Writing<'_>, terms: &Terms) -> Result<(), Fault> {
        if self.known.registers.len() * 2 <= count(terms.bounds.registers) {
            return Ok(());
        }
        let is_over = |register: &Register| {
            register.siblings().iter().all(|one| terms.is_everywhere(&one.dot))
        };
        let over = self.known.registers.iter_deleted().find(|(_, one)| is_over(one));
        if let Some(key) = over.map(|(key, _)| key.clone()) {
            disk.forget_register(&key)?;
            self.known.registers.remove(&key);
        }
        Ok(())
    }
}

/// The smallest vector that includes `dots`.
fn seen<'d>(dots: impl IntoIterator<Item = &'d Dot>) -> Vector {
    let mut seen = Vector::default();
    dots.into_iter().for_each(|dot| seen.learn(dot));
    seen
}

pub(crate) fn count(bound: u32) -> usize {
    usize::try_from(bound).unwrap_or(usize::MAX)
}
