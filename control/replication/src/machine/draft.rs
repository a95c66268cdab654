//! Applies batches within one transaction.
//!
//! # Invariants
//! - A command and its `Idempotency-Key` are stored in one transaction, so that neither exists
//!   without the other.
//! - Uses neither clock nor random numbers: both come with the batch. Time only decides when keys
//!   expire, and the date of a purge.
//! - The effect of a batch depends on the batch and the previous state, not on other batches in its
//!   transaction.

use std::sync::Arc;

use meridian_control_wire::operation::Operation;
use meridian_control_wire::purge::PurgeSpec;

use crate::command::{
    AcceptedPurge, Batch, Command, CommandRejection, Outcome, PurgeRequest, RegisterChange,
    Revision, StateLimits,
};
use crate::config_registers::Registers;
use crate::edge_observer::EdgeEvent;
use crate::folded_purges::FoldedPurges;
use crate::incarnations::Incarnations;
use crate::log_retention::{LogSize, Retention};
use crate::machine::edges;
use crate::machine::tables::{KeyRow, TxnError, WriteTables};
use crate::machine::watermarks::Watermarks;
use crate::store::{Entry, EntryChange, LogRow};

/// Max idempotency keys expired and log entries compacted per batch, which bounds its duration.
const MAX_CLEANUP_STEPS: usize = 5_000;

/// The pending in-memory state of a transaction, published once it commits.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    pub(crate) marks: Watermarks,
    pub(crate) incarnations: Arc<Incarnations>,
    pub(crate) registers: Registers,
    pub(crate) folded: Arc<FoldedPurges>,
    /// Total size of the log entries, in bytes.
    pub(crate) log_bytes: u64,
    /// New entries of the log.
    pub(crate) entries: Vec<Entry>,
    /// Events about edges.
    pub(crate) events: Vec<EdgeEvent>,
    /// Whether there is anything to write.
    pub(crate) changed: bool,
}

/// Common parameters of all commands in a batch.
#[derive(Debug, Clone, Copy)]
struct BatchParams {
    bounds: StateLimits,
    /// The time used to expire idempotency keys. Never goes backwards.
    now_ms: u64,
    /// Wall-clock time, for display.
    date_ms: u64,
}

impl BatchParams {
    /// Idempotency keys older than this time have expired.
    fn keys_since_ms(&self) -> u64 {
        self.now_ms.saturating_sub(self.bounds.key_expiry_ms)
    }
}

impl Draft {
    /// Applies `batch`, and returns the outcome of each command.
    pub(crate) fn apply(
        &mut self,
        disk: &mut WriteTables<'_>,
        batch: Batch,
    ) -> Result<Vec<Outcome>, TxnError> {
        let Batch { at_ms, date_ms, bounds, orders: commands, agreed } = batch;
        self.record_versions(agreed, &commands);
        let now_ms = self.marks.clock_ms.max(at_ms);
        let params = BatchParams { bounds, now_ms, date_ms: date_ms.unwrap_or(now_ms) };
        let before = self.marks;
        let max = u64::from(bounds.keys);
        let has_expired = disk.expire_keys(params.keys_since_ms(), max, MAX_CLEANUP_STEPS)?;
        let mut outcomes = Vec::with_capacity(commands.len());
        for command in commands {
            outcomes.push(match command {
                Command::Purge { request, nonce } => {
                    self.apply_purge(disk, params, request, nonce)?
                }
                Command::Change(change) => self.apply_change(disk, bounds, change)?,
                Command::Edge(change) => {
                    let (outcome, events) = edges::apply(disk, bounds, params.date_ms, change)?;
                    let increment = u64::from(!events.is_empty());
                    self.marks.position = self.marks.position.saturating_add(increment);
                    self.events.extend(events);
                    outcome
                }
                Command::Begin { life: seed, cluster } => {
                    Arc::make_mut(&mut self.incarnations).begin(cluster, self.marks.last, seed);
                    disk.put_incarnations(&self.incarnations)?;
                    self.changed = true;
                    Outcome::Begun
                }
            });
        }
        if self.marks.last != before.last {
            self.compact(disk, bounds)?;
        }
        if has_expired || self.marks != before {
            self.marks.advance_clock(params.now_ms, params.date_ms, bounds.key_expiry_ms);
            self.changed = true;
        }
        Ok(outcomes)
    }

    /// Records the format version that all members can read, and the version that `commands`
    /// require.
    fn record_versions(&mut self, agreed: u64, commands: &[Command]) {
        let before = self.marks;
        let needed = commands.iter().map(Command::required_version).max().unwrap_or_default();
        self.marks.agreed_version = before.agreed_version.max(agreed);
        self.marks.required_version = before.required_version.max(needed);
        self.changed |= self.marks != before;
    }

    fn apply_purge(
        &mut self,
        disk: &mut WriteTables<'_>,
        params: BatchParams,
        request: PurgeRequest,
        nonce: u64,
    ) -> Result<Outcome, TxnError> {
        let PurgeRequest { order: purge, by, key } = request;
        if let Some(key) = &key
            && let Some(row) = disk.get_key(&key.key)?
            && row.at_ms >= params.keys_since_ms()
        {
            let same = row.fingerprint == key.fingerprint;
            let first = AcceptedPurge { id: row.id, seq: row.seq, replayed: true };
            return Ok(if same {
                Outcome::Purged(first)
            } else {
                Outcome::Refused(CommandRejection::Mismatch)
            });
        }
        let seq = self.marks.last.saturating_add(1);
        let id = purge_id(seq, nonce);
        let PurgeSpec { selectors, soft, except_immutable, site } = purge;
        let at_ms = params.date_ms;
        let operation = Operation {
            id: id.clone(),
            selectors,
            soft,
            except_immutable,
            site,
            at_ms,
            retry_window_ms: 0,
        };
        self.append(disk, by, EntryChange::Purge(operation))?;
        if let Some(key) = key {
            let fingerprint = key.fingerprint.to_vec();
            let at_ms = params.now_ms;
            disk.put_key(&key.key, &KeyRow { fingerprint, seq, at_ms, id: id.clone() })?;
        }
        Ok(Outcome::Purged(AcceptedPurge { id, seq, replayed: false }))
    }

    fn apply_change(
        &mut self,
        disk: &mut WriteTables<'_>,
        bounds: StateLimits,
        change: RegisterChange,
    ) -> Result<Outcome, TxnError> {
        let RegisterChange { key, value, condition, by } = change;
        let evicted =
            match self.registers.check_change(&key, &condition, to_usize(bounds.registers)) {
                Ok(evicted) => evicted,
                Err(rejection) => return Ok(Outcome::Refused(rejection)),
            };
        if value.is_none() && self.registers.get_live(&key).is_none() {
            return Ok(Outcome::Refused(CommandRejection::Absent));
        }
        if let Some(evicted) = evicted {
            self.registers.remove(&evicted);
            disk.remove_register(&evicted)?;
        }
        let seq = self.marks.last.saturating_add(1);
        let revision = Arc::new(Revision { value: value.clone(), seq });
        disk.put_register(&key, &revision)?;
        self.registers.put(key.clone(), Arc::clone(&revision));
        self.append(disk, by, EntryChange::Config { key, value })?;
        Ok(Outcome::Changed(revision))
    }

    fn append(
        &mut self,
        disk: &mut WriteTables<'_>,
        by: String,
        what: EntryChange,
    ) -> Result<(), TxnError> {
        let seq = self.marks.last.saturating_add(1);
        let row = LogRow { by, what };
        self.log_bytes = self.log_bytes.saturating_add(disk.append(seq, &row)?);
        self.marks.last = seq;
        self.entries.push(Entry { seq, row });
        Ok(())
    }

    /// The current size of the log.
    fn extent(&self) -> LogSize {
        let entries = self.marks.last.saturating_sub(self.marks.low_water);
        LogSize { entries, bytes: self.log_bytes }
    }

    /// Compacts entries beyond the log's limits into `FoldedPurges`, in bounded batches, so that
    /// compaction is rare and short.
    fn compact(&mut self, disk: &mut WriteTables<'_>, bounds: StateLimits) -> Result<(), TxnError> {
        let limit = LogSize { entries: bounds.keep.into(), bytes: bounds.keep_size };
        let retention = Retention::new(limit);
        let mut steps = MAX_CLEANUP_STEPS;
        if !retention.needs_compaction(self.extent()) {
            return Ok(());
        }
        while steps > 0 && retention.should_drop_oldest(self.extent(), true) {
            steps -= 1;
            let Some((seq, size, row)) = disk.take_oldest()? else { break };
            self.marks.low_water = seq;
            self.log_bytes = self.log_bytes.saturating_sub(size);
            let folded = Arc::make_mut(&mut self.folded);
            let max = to_usize(bounds.folded);
            match row.map(|row| row.what) {
                Some(EntryChange::Purge(operation) | EntryChange::RepeatedPurge(operation)) => {
                    disk.edit_folded(&folded.fold(&operation, seq, max))?;
                }
                Some(EntryChange::Config { .. } | EntryChange::Other) => {} // registers keep their own latest value
                None => folded.raise_floor(seq),
            }
        }
        self.marks.floor = self.folded.floor();
        Ok(())
    }
}

fn to_usize(bound: u32) -> usize {
    usize::try_from(bound).unwrap_or(usize::MAX)
}

/// The id of the purge in entry `seq`. `nonce` distinguishes it from the same entry in another
/// history.
fn purge_id(seq: u64, nonce: u64) -> String {
    format!("{seq:x}-{nonce:016x}")
}
