//! Applies operations within one transaction: new local ones, and those of other replicas.
//!
//! # Invariants
//! - The effect of an operation depends only on it and on the operations before it in causal order.
//!   So replicas with the same operations have the same state, whatever the order of arrival.
//! - The same request with the same key may have several dots. The history lists only the first,
//!   but all reach the edges: each replica forgets a key at its own time.
//! - An operation leaves the log when every replica has it, or when the log exceeds the retention
//!   limit for absent replicas.

use std::sync::Arc;

use bytes::Bytes;
use meridian_config::units::{NodeName, Region};
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::operation::Operation;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::{Intent, Registration};
use serde_json::Value;

use crate::ap::merge::{MergeRules, effective_value};
use crate::ap::mismatches::{find_conflicting_purge, record_mismatches};
use crate::ap::operation::{HashChain, LogRecord, Mutation, keyed_id, parse_key_part, plain_id};
use crate::ap::rows::{EdgeRegistration, LogEntry, Mismatch, ReplicaData, Source};
use crate::ap::siblings::{Register, Write};
use crate::ap::vector::{Dot, Vector};
use crate::command::{AcceptedPurge, PurgeRequest, StateLimits};
use crate::edge_observer::EdgeEvent;
use crate::log_retention::{LogSize, Retention};
use crate::machine::tables::{KeyRow, TxnError, WriteTables};
use crate::store::{EntryChange, is_sent_to_edges};
use crate::version;

/// Max idempotency keys expired and log entries compacted per batch, which bounds its duration.
const MAX_CLEANUP_STEPS: usize = 5_000;

/// Common parameters of all operations in a batch.
#[derive(Debug, Clone)]
pub(crate) struct BatchParams {
    pub(crate) bounds: StateLimits,
    /// How much log is retained beyond `bounds` for an absent replica.
    pub(crate) absent: LogSize,
    /// The time used to expire idempotency keys. Never goes backwards.
    pub(crate) now_ms: u64,
    /// Wall-clock time, for display.
    pub(crate) date_ms: u64,
    /// The operations that every replica has; `None` for a single replica.
    pub(crate) common: Option<Vector>,
    /// The last log position that every replica has reached.
    pub(crate) replicated_upto: u64,
    pub(crate) rules: Arc<MergeRules>,
}

impl BatchParams {
    fn is_replicated(&self, dot: &Dot) -> bool {
        self.common.as_ref().is_none_or(|common| common.contains(dot))
    }

    /// Idempotency keys older than this time have expired.
    pub(crate) fn keys_since_ms(&self) -> u64 {
        self.now_ms.saturating_sub(self.bounds.key_expiry_ms)
    }
}

/// The precondition of a register write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteCondition {
    Any,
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
        /// Writes that the client has observed; `None` if unknown.
        seen: Option<Vector>,
        condition: WriteCondition,
        by: String,
    },
    Enrol(Box<Registration>, Fingerprint),
    Remove {
        edge: NodeName,
        /// If set, the edge stays if it has registered again, with another secret.
        secret: Option<Fingerprint>,
    },
    Drain {
        region: Region,
        intent: Intent,
        /// Allows the change even if the region has no edge yet.
        ahead: bool,
    },
}

impl LocalChange {
    /// The format version needed to read the resulting operation: see `version`.
    pub(crate) fn required_version(&self) -> u64 {
        match self {
            Self::Purge(request) => version::find_purge_version(request.order.except_immutable),
            Self::Write { .. } | Self::Enrol(..) | Self::Remove { .. } | Self::Drain { .. } => {
                version::BASE_VERSION
            }
        }
    }
}

/// The result of a change.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ChangeResult {
    Purged(AcceptedPurge),
    /// The updated register, and the log position of the write.
    Written(Arc<Register>, u64),
    /// Whether the edge was already registered, or the region already had this intent.
    Existed(bool),
    Removed(Option<Box<Registration>>),
    Rejected(ChangeRejection),
}

/// Why a change has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ChangeRejection {
    /// The idempotency key was used with another request.
    Mismatch,
    /// The precondition failed: the register is missing, or has changed since the client read it.
    Missing,
    AlreadyExists,
    /// There is nothing to remove.
    Absent,
    Full,
    EdgesFull,
    UnknownRegion,
}

/// The pending in-memory state of a transaction, published once it commits.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) data: ReplicaData,
    /// New log entries: the index of the originating replica, and the change to send to edges.
    pub(crate) appended: Vec<(u16, EntryChange)>,
    pub(crate) events: Vec<EdgeEvent>,
}

/// Why operations of another replica were rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    #[error("{dot} does not follow the {known} known operations of its replica")]
    Missing { dot: Dot, known: u64 },
    #[error("invalid operation: {0}")]
    Invalid(String),
}

impl Draft {
    pub(crate) fn new(data: ReplicaData) -> Self {
        Self { data, appended: Vec::new(), events: Vec::new() }
    }

    /// Applies a requested change as the next operation of this replica.
    pub(crate) fn apply_local(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        change: LocalChange,
    ) -> Result<ChangeResult, TxnError> {
        match change {
            LocalChange::Purge(request) => self.accept_purge(disk, params, request),
            LocalChange::Write { key, value, seen, condition, by } => {
                let mutation = match self.prepare_write(params, &key, value, seen, condition) {
                    Ok(mutation) => mutation,
                    Err(rejection) => return Ok(ChangeResult::Rejected(rejection)),
                };
                let seq = self.append_local(disk, params, by, mutation)?;
                let register = self.data.registers.get(&key).cloned().unwrap_or_default();
                Ok(ChangeResult::Written(register, seq))
            }
            LocalChange::Enrol(registration, secret) => {
                let edges = &self.data.edges;
                let name = &registration.name;
                let before = edges.get(name).map(Vec::as_slice).unwrap_or_default();
                if before.is_empty() && edges.len() >= to_usize(params.bounds.edges) {
                    return Ok(ChangeResult::Rejected(ChangeRejection::EdgesFull));
                }
                let seen = vector_from_dots(before.iter().map(|one| &one.dot));
                let existed = !before.is_empty();
                self.append_local(
                    disk,
                    params,
                    String::new(),
                    Mutation::Enrol { registration, secret, seen },
                )?;
                Ok(ChangeResult::Existed(existed))
            }
            LocalChange::Remove { edge, secret } => {
                let before = self.data.edges.get(&edge).map(Vec::as_slice).unwrap_or_default();
                let Some(last) = before.last() else { return Ok(ChangeResult::Removed(None)) };
                if secret.is_some_and(|secret| secret != last.secret) {
                    return Ok(ChangeResult::Removed(None));
                }
                let removed = Some(Box::new(last.registration.clone()));
                let seen = vector_from_dots(before.iter().map(|one| &one.dot));
                self.append_local(disk, params, String::new(), Mutation::Remove { edge, seen })?;
                Ok(ChangeResult::Removed(removed))
            }
            LocalChange::Drain { region, intent, ahead } => {
                let before = self.data.drains.get(&region).map(Vec::as_slice).unwrap_or_default();
                let mut edges = self.data.edges.values().flatten();
                if before.is_empty()
                    && !ahead
                    && !edges.any(|one| one.registration.region == region)
                {
                    return Ok(ChangeResult::Rejected(ChangeRejection::UnknownRegion));
                }
                let drained = intent == Intent::Drained;
                if drained != before.is_empty() {
                    return Ok(ChangeResult::Existed(true));
                }
                let seen = vector_from_dots(before);
                self.append_local(
                    disk,
                    params,
                    String::new(),
                    Mutation::Drain { region, drained, seen },
                )?;
                Ok(ChangeResult::Existed(false))
            }
        }
    }

    fn accept_purge(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        request: PurgeRequest,
    ) -> Result<ChangeResult, TxnError> {
        let PurgeRequest { order, by, key } = request;
        let id = match &key {
            None => plain_id(&self.next_dot()),
            Some(key) => keyed_id(key),
        };
        if let Some(row) = disk.get_key(id.as_bytes())?
            && row.at_ms >= params.keys_since_ms()
        {
            return Ok(ChangeResult::Purged(AcceptedPurge { id, seq: row.seq, replayed: true }));
        }
        if find_conflicting_purge(disk, params.keys_since_ms(), &id)?.is_some() {
            return Ok(ChangeResult::Rejected(ChangeRejection::Mismatch));
        }
        let PurgeSpec { selectors, soft, except_immutable, site } = order;
        let at_ms = params.date_ms;
        let retry_window_ms = if key.is_some() { compute_retry_window(disk, params)? } else { 0 };
        let operation = Operation {
            id: id.clone(),
            selectors,
            soft,
            except_immutable,
            site,
            at_ms,
            retry_window_ms,
        };
        let seq = self.append_local(disk, params, by, Mutation::Purge(operation))?;
        Ok(ChangeResult::Purged(AcceptedPurge { id, seq, replayed: false }))
    }

    fn prepare_write(
        &self,
        params: &BatchParams,
        key: &str,
        value: Option<Value>,
        seen: Option<Vector>,
        condition: WriteCondition,
    ) -> Result<Mutation, ChangeRejection> {
        let register = self.data.registers.get(key).cloned().unwrap_or_default();
        let exists = register.exists();
        match condition {
            WriteCondition::Exists if !exists => return Err(ChangeRejection::Missing),
            WriteCondition::Absent if exists => return Err(ChangeRejection::AlreadyExists),
            WriteCondition::Unchanged if seen.as_ref() != Some(register.seen()) => {
                return Err(ChangeRejection::Missing);
            }
            WriteCondition::Any
            | WriteCondition::Exists
            | WriteCondition::Absent
            | WriteCondition::Unchanged => {}
        }
        if value.is_none() && !exists {
            return Err(ChangeRejection::Absent);
        }
        if self.data.registers.get(key).is_none()
            && self.data.registers.len() >= to_usize(params.bounds.registers)
        {
            return Err(ChangeRejection::Full);
        }
        // Without a client-supplied `seen`: a write to a missing register has no unseen values to
        // overwrite, and a deletion covers all local values.
        let seen = seen.unwrap_or_else(|| match (&value, exists) {
            (_, false) => self.data.vector(),
            (None, true) => register.seen().clone(),
            (Some(_), true) => Vector::default(),
        });
        let rank = register.next_rank();
        let fork = register.next_fork(|dot| params.is_replicated(dot));
        Ok(Mutation::Write { key: key.to_owned(), value, seen, rank, fork })
    }

    fn next_dot(&self) -> Dot {
        let own = self.data.sources.iter().find(|source| source.id == self.data.id);
        Dot { at: self.data.id.clone(), n: own.map_or(0, |own| own.n).saturating_add(1) }
    }

    fn append_local(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        by: String,
        what: Mutation,
    ) -> Result<u64, TxnError> {
        let record = LogRecord { dot: self.next_dot(), by, at_ms: params.date_ms, what };
        let line = record.to_line();
        // Re-parses the serialized line, so that this replica applies exactly what its peers will.
        let record = match &record.what {
            Mutation::Write { .. } => LogRecord::parse(&line).unwrap_or(record),
            _ => record,
        };
        self.append(disk, params, record, line)
    }

    /// Applies an operation of another replica, unless it was already applied.
    pub(crate) fn apply_remote(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        line: Bytes,
    ) -> Result<Result<(), ApplyError>, TxnError> {
        let record = match LogRecord::parse(&line) {
            Ok(record) => record,
            Err(error) => return Ok(Err(ApplyError::Invalid(error.to_string()))),
        };
        let count = self.data.sources.iter().find(|source| source.id == record.dot.at);
        let count = count.map_or(0, |source| source.n);
        if record.dot.n <= count {
            return Ok(Ok(()));
        }
        // A replica's operations must arrive without gaps, and replica indexes must fit a `u16`.
        if record.dot.n != count + 1 || self.data.sources.len() >= usize::from(u16::MAX) {
            return Ok(Err(ApplyError::Missing { dot: record.dot, known: count }));
        }
        self.append(disk, params, record, line)?;
        Ok(Ok(()))
    }

    fn source_index(&mut self, id: &str) -> usize {
        let index = self.data.sources.iter().position(|source| source.id == id);
        index.unwrap_or_else(|| {
            self.data.sources.push(Source { id: id.to_owned(), n: 0, chain: HashChain::default() });
            self.data.sources.len() - 1
        })
    }

    /// Appends an operation to the log, and applies it.
    fn append(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        record: LogRecord,
        line: Bytes,
    ) -> Result<u64, TxnError> {
        let LogRecord { dot, by, at_ms, what } = record;
        let index = self.source_index(&dot.at);
        if let Some(source) = self.data.sources.get_mut(index) {
            (source.n, source.chain) = (dot.n, source.chain.append(&line));
        }
        let seq = self.data.marks.last.saturating_add(1);
        self.data.marks.last = seq;
        self.data.marks.required_version =
            self.data.marks.required_version.max(what.required_version());
        let (is_duplicate, reported) = match what {
            Mutation::Purge(operation) => self.apply_purge(disk, params, operation, seq)?,
            Mutation::Write { key, value, seen, rank, fork } => {
                let write = Write { dot: dot.clone(), value, seen, rank, fork, by, at_ms };
                (false, self.apply_write(disk, params, key, Arc::new(write))?)
            }
            Mutation::Enrol { registration, secret, seen } => {
                let enrolled = EdgeRegistration {
                    dot: dot.clone(),
                    at_ms,
                    registration: *registration,
                    secret,
                };
                let edge = enrolled.registration.name.clone();
                self.apply_registration(disk, edge, Some(enrolled), &seen)?;
                (false, EntryChange::Other)
            }
            Mutation::Remove { edge, seen } => {
                self.apply_registration(disk, edge, None, &seen)?;
                (false, EntryChange::Other)
            }
            Mutation::Drain { region, drained, seen } => {
                self.apply_drain(disk, region, drained.then(|| dot.clone()), &seen)?;
                (false, EntryChange::Other)
            }
            Mutation::Other => (false, EntryChange::Other),
        };
        let source = u16::try_from(index).unwrap_or(u16::MAX);
        let arrival = LogEntry { is_duplicate, source, n: dot.n, line };
        disk.append_operation(seq, &arrival)?;
        self.data.log_bytes = self.data.log_bytes.saturating_add(arrival.encoded_len());
        self.appended.push((source, reported));
        Ok(seq)
    }

    fn apply_purge(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        operation: Operation,
        seq: u64,
    ) -> Result<(bool, EntryChange), TxnError> {
        let id = operation.id.clone();
        if parse_key_part(&id).is_none() {
            return Ok((false, EntryChange::Purge(operation)));
        }
        if let Some(row) = disk.get_key(id.as_bytes())?
            && row.at_ms >= params.keys_since_ms()
        {
            // Clients that wait for this id now wait for its latest use.
            disk.move_key(id.as_bytes(), row, seq)?;
            return Ok((true, EntryChange::RepeatedPurge(operation)));
        }
        if let Some(other) = find_conflicting_purge(disk, params.keys_since_ms(), &id)? {
            record_mismatches(
                disk,
                &mut self.data,
                [Mismatch::new([other, id.clone()], params.date_ms)],
            )?;
        }
        let fingerprint = Vec::new();
        let at_ms = params.now_ms;
        disk.put_key(id.as_bytes(), &KeyRow { fingerprint, seq, at_ms, id: String::new() })?;
        Ok((false, EntryChange::Purge(operation)))
    }

    fn apply_write(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        key: String,
        write: Arc<Write>,
    ) -> Result<EntryChange, TxnError> {
        let mut register = self.data.registers.get(&key).cloned().unwrap_or_default();
        Arc::make_mut(&mut register).apply(write);
        disk.put_siblings(&key, &register)?;
        let value = if is_sent_to_edges(&key) {
            effective_value(&key, &register, &params.rules)
        } else {
            None
        };
        self.data.registers.insert(key.clone(), register);
        Ok(EntryChange::Config { key, value })
    }

    /// Registers or removes an edge, replacing the registrations in `seen`.
    fn apply_registration(
        &mut self,
        disk: &mut WriteTables<'_>,
        edge: NodeName,
        enrolled: Option<EdgeRegistration>,
        seen: &Vector,
    ) -> Result<(), TxnError> {
        let edges = Arc::make_mut(&mut self.data.edges);
        let all = edges.entry(edge.clone()).or_default();
        let before = all.last().cloned();
        all.retain(|one| !seen.contains(&one.dot));
        all.extend(enrolled);
        // Of several concurrent registrations the last in this order is used. An edge with another
        // secret registers again, which resolves the conflict.
        all.sort_by(|one, other| one.sort_key().cmp(&other.sort_key()));
        disk.put_registrations(edge.as_str(), all)?;
        let after = all.last().cloned();
        if after.is_none() {
            edges.remove(&edge);
        }
        if after == before {
            return Ok(());
        }
        self.data.marks.position = self.data.marks.position.saturating_add(1);
        self.events.push(match after {
            None => EdgeEvent::Removed(edge),
            Some(EdgeRegistration { registration, secret, .. }) => {
                EdgeEvent::Enrolled { registration: Box::new(registration), secret }
            }
        });
        Ok(())
    }

    /// Adds a drain request for a region, or removes the requests in `seen`.
    fn apply_drain(
        &mut self,
        disk: &mut WriteTables<'_>,
        region: Region,
        drain: Option<Dot>,
        seen: &Vector,
    ) -> Result<(), TxnError> {
        let drains = Arc::make_mut(&mut self.data.drains);
        let all = drains.entry(region.clone()).or_default();
        let before = all.is_empty();
        all.retain(|dot| !seen.contains(dot));
        all.extend(drain);
        all.sort();
        disk.put_drains(&region, all)?;
        let after = all.is_empty();
        if after {
            drains.remove(&region);
        }
        if after != before {
            self.data.marks.position = self.data.marks.position.saturating_add(1);
            let intent = if after { Intent::Active } else { Intent::Drained };
            self.events.push(EdgeEvent::IntentChanged { region, intent });
        }
        Ok(())
    }

    /// Expires idempotency keys, compacts the log, and writes the changed sources and watermarks.
    /// Returns whether anything changed.
    pub(crate) fn finish(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
        before: &ReplicaData,
    ) -> Result<bool, TxnError> {
        let max_keys = u64::from(params.bounds.keys);
        let has_expired = disk.expire_keys(params.keys_since_ms(), max_keys, MAX_CLEANUP_STEPS)?;
        if self.data.marks.last != before.marks.last {
            self.compact(disk, params)?;
            self.drop_tombstone(disk, params)?;
        }
        for (index, source) in self.data.sources.iter().enumerate() {
            if before.sources.get(index) != Some(source) {
                disk.put_source(index, source)?;
            }
        }
        if self.data.marks != before.marks || has_expired {
            self.data.marks.advance_clock(
                params.now_ms,
                params.date_ms,
                params.bounds.key_expiry_ms,
            );
            disk.put_marks(self.data.marks)?;
        }
        Ok(has_expired || self.data.marks != before.marks)
    }

    /// Compacts log entries beyond the retention limits into `FoldedPurges`. Entries that a replica
    /// still lacks are kept up to the larger limit for absent replicas.
    fn compact(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
    ) -> Result<(), TxnError> {
        let StateLimits { keep, keep_size, .. } = params.bounds;
        let normal = LogSize { entries: keep.into(), bytes: keep_size };
        let keep = Retention { normal, absent: params.absent };
        let before = self.data.marks.low_water;
        if !keep.needs_compaction(self.data.extent()) {
            return Ok(());
        }
        for _ in 0..MAX_CLEANUP_STEPS {
            let is_replicated = self.data.marks.low_water < params.replicated_upto;
            if !keep.should_drop_oldest(self.data.extent(), is_replicated) {
                break;
            }
            let Some((seq, arrival)) = disk.pop_oldest()? else { break };
            self.data.marks.low_water = seq;
            self.data.log_bytes = self.data.log_bytes.saturating_sub(arrival.encoded_len());
            let folded = Arc::make_mut(&mut self.data.folded);
            if let Some(source) = self.data.sources.get(usize::from(arrival.source)) {
                self.data.base.insert(&Dot { at: source.id.clone(), n: arrival.n });
            }
            match LogRecord::parse(&arrival.line).map(|record| record.what) {
                Ok(Mutation::Purge(operation)) => {
                    let edits = folded.fold(&operation, seq, to_usize(params.bounds.folded));
                    disk.edit_folded(&edits)?;
                }
                Ok(_) => {} // registers and edges have their own state
                Err(_) => folded.raise_floor(seq),
            }
        }
        if self.data.marks.low_water == before {
            return Ok(());
        }
        self.data.marks.floor = self.data.folded.floor();
        disk.put_base(&self.data.base)
    }

    /// Drops one tombstone that every replica has, once the number of registers exceeds half its
    /// limit.
    fn drop_tombstone(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: &BatchParams,
    ) -> Result<(), TxnError> {
        if self.data.registers.len() * 2 <= to_usize(params.bounds.registers) {
            return Ok(());
        }
        let is_replicated = |register: &Register| {
            register.siblings().iter().all(|one| params.is_replicated(&one.dot))
        };
        let tombstone = self.data.registers.iter_deleted().find(|(_, one)| is_replicated(one));
        if let Some(key) = tombstone.map(|(key, _)| key.clone()) {
            disk.remove_register(&key)?;
            self.data.registers.remove(&key);
        }
        Ok(())
    }
}

/// Half the time for which this replica remembers idempotency keys. A use of a key that it has
/// forgotten is outside this window, even if clocks differ by nearly as much.
fn compute_retry_window(disk: &WriteTables<'_>, params: &BatchParams) -> Result<u64, TxnError> {
    let cutoff_ms = disk.find_key_cutoff(params.bounds.keys.into())?.unwrap_or_default();
    Ok(params.now_ms.saturating_sub(cutoff_ms.max(params.keys_since_ms())) / 2)
}

/// The smallest vector that includes `dots`.
fn vector_from_dots<'d>(dots: impl IntoIterator<Item = &'d Dot>) -> Vector {
    let mut seen = Vector::default();
    dots.into_iter().for_each(|dot| seen.insert(dot));
    seen
}

pub(crate) fn to_usize(bound: u32) -> usize {
    usize::try_from(bound).unwrap_or(usize::MAX)
}
