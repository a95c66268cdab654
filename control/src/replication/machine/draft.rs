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

use crate::replication::command::{
    Accepted, Batch, Bounds, Change, Command, Outcome, PurgeRequest, Refused, Revision,
};
use crate::replication::config_registers::Registers;
use crate::replication::edge_observer::EdgeEvent;
use crate::replication::folded_purges::Folded;
use crate::replication::incarnations::Incarnations;
use crate::replication::log_extent::{Extent, Keep};
use crate::replication::machine::edges;
use crate::replication::machine::marks::Marks;
use crate::replication::machine::tables::{Fault, KeyRow, Writing};
use crate::replication::store::{Entry, Row, What};

/// Limit for the keys that one batch forgets and the entries that it folds, which bounds its
/// duration.
const STEPS: usize = 5_000;

/// The state in memory after the transaction.
#[derive(Debug, Clone)]
pub(crate) struct Draft {
    pub(crate) marks: Marks,
    pub(crate) lives: Arc<Incarnations>,
    pub(crate) registers: Registers,
    pub(crate) folded: Arc<Folded>,
    /// The bytes of the entries in the log.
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
struct Terms {
    bounds: Bounds,
    /// Keys expire by this time, which never goes back.
    now_ms: u64,
    /// For people.
    date_ms: u64,
}

impl Terms {
    /// Older keys have expired.
    fn keys_since_ms(&self) -> u64 {
        self.now_ms.saturating_sub(self.bounds.key_expiry_ms)
    }
}

impl Draft {
    /// Applies `batch`.
    pub(crate) fn apply(
        &mut self,
        disk: &mut Writing<'_>,
        batch: Batch,
    ) -> Result<Vec<Outcome>, Fault> {
        let Batch { at_ms, date_ms, bounds, orders, agreed } = batch;
        self.follow(agreed, &orders);
        let now_ms = self.marks.clock_ms.max(at_ms);
        let terms = Terms { bounds, now_ms, date_ms: date_ms.unwrap_or(now_ms) };
        let before = self.marks;
        let most = u64::from(bounds.keys);
        let tidied = disk.forget_keys(terms.keys_since_ms(), most, STEPS)?;
        let mut outcomes = Vec::with_capacity(orders.len());
        for order in orders {
            outcomes.push(match order {
                Command::Purge { request, nonce } => self.purge(disk, terms, request, nonce)?,
                Command::Change(change) => self.change(disk, bounds, change)?,
                Command::Edge(change) => {
                    let (outcome, events) = edges::apply(disk, bounds, terms.date_ms, change)?;
                    let happened = u64::from(!events.is_empty());
                    self.marks.position = self.marks.position.saturating_add(happened);
                    self.events.extend(events);
                    outcome
                }
                Command::Begin { life, cluster } => {
                    Arc::make_mut(&mut self.lives).begin(cluster, self.marks.last, life);
                    disk.put_lives(&self.lives)?;
                    self.changed = true;
                    Outcome::Begun
                }
            });
        }
        if self.marks.last != before.last {
            self.compact(disk, bounds)?;
        }
        if tidied || self.marks != before {
            self.marks.follow(terms.now_ms, terms.date_ms, bounds.key_expiry_ms);
            self.changed = true;
        }
        Ok(outcomes)
    }

    /// Records the versions that members read, and that these rows need.
    fn follow(&mut self, agreed: u64, orders: &[Command]) {
        let before = self.marks;
        let needed = orders.iter().map(Command::needs).max().unwrap_or_default();
        self.marks.agreed = before.agreed.max(agreed);
        self.marks.needed = before.needed.max(needed);
        self.changed |= self.marks != before;
    }

    fn purge(
        &mut self,
        disk: &mut Writing<'_>,
        terms: Terms,
        request: PurgeRequest,
        nonce: u64,
    ) -> Result<Outcome, Fault> {
        let PurgeRequest { order, by, key } = request;
        if let Some(key) = &key
            && let Some(row) = disk.key(&key.key)?
            && row.at_ms >= terms.keys_since_ms()
        {
            let same = row.fingerprint == key.fingerprint;
            let first = Accepted { id: row.id, seq: row.seq, replayed: true };
            return Ok(if same {
                Outcome::Purged(first)
            } else {
                Outcome::Refused(Refused::Mismatch)
            });
        }
        let seq = self.marks.last.saturating_add(1);
        let id = id_of(seq, nonce);
        let (selectors, soft, at_ms) = (order.selectors, order.soft, terms.date_ms);
        let operation = Operation { id: id.clone(), selectors, soft, site: order.site, at_ms };
        self.append(disk, by, What::Purge(operation))?;
        if let Some(key) = key {
            let (fingerprint, at_ms) = (key.fingerprint.to_vec(), terms.now_ms);
            disk.remember(&key.key, &KeyRow { fingerprint, seq, at_ms, id: id.clone() })?;
        }
        Ok(Outcome::Purged(Accepted { id, seq, replayed: false }))
    }

    fn change(
        &mut self,
        disk: &mut Writing<'_>,
        bounds: Bounds,
        change: Change,
    ) -> Result<Outcome, Fault> {
        let Change { key, value, condition, by } = change;
        let gone = match self.registers.judge(&key, &condition, count(bounds.registers)) {
            Ok(gone) => gone,
            Err(refused) => return Ok(Outcome::Refused(refused)),
        };
        if value.is_none() && self.registers.live(&key).is_none() {
            return Ok(Outcome::Refused(Refused::Absent));
        }
        if let Some(gone) = gone {
            self.registers.forget(&gone);
            disk.forget_register(&gone)?;
        }
        let seq = self.marks.last.saturating_add(1);
        let revision = Arc::new(Revision { value: value.clone(), seq });
        disk.put_register(&key, &revision)?;
        self.registers.put(key.clone(), Arc::clone(&revision));
        self.append(disk, by, What::Config { key, value })?;
        Ok(Outcome::Changed(revision))
    }

    fn append(&mut self, disk: &mut Writing<'_>, by: String, what: What) -> Result<(), Fault> {
        let seq = self.marks.last.saturating_add(1);
        let row = Row { by, what };
        self.log_bytes = self.log_bytes.saturating_add(disk.append(seq, &row)?);
        self.marks.last = seq;
        self.entries.push(Entry { seq, row });
        Ok(())
    }

    /// The log as it is now.
    fn extent(&self) -> Extent {
        let entries = self.marks.last.saturating_sub(self.marks.low_water);
        Extent { entries, bytes: self.log_bytes }
    }

    /// Removes entries beyond the log's limits, several at once, so that this is rare and short.
    fn compact(&mut self, disk: &mut Writing<'_>, bounds: Bounds) -> Result<(), Fault> {
        let limit = Extent { entries: bounds.keep.into(), bytes: bounds.keep_size };
        let (keep, mut steps) = (Keep::usual(limit), STEPS);
        if !keep.is_due(self.extent()) {
            return Ok(());
        }
        while steps > 0 && keep.drops_oldest(self.extent(), true) {
            steps -= 1;
            let Some((seq, size, row)) = disk.take_oldest()? else { break };
            self.marks.low_water = seq;
            self.log_bytes = self.log_bytes.saturating_sub(size);
            let (folded, most) = (Arc::make_mut(&mut self.folded), count(bounds.folded));
            match row.map(|row| row.what) {
                Some(What::Purge(operation)) => {
                    disk.edit_folded(&folded.fold(&operation, seq, most))?;
                }
                Some(What::Config { .. } | What::Other) => {} // registers keep their own latest value
                None => folded.lose(seq),
            }
        }
        self.marks.floor = self.folded.floor();
        Ok(())
    }
}

fn count(bound: u32) -> usize {
    usize::try_from(bound).unwrap_or(usize::MAX)
}

/// The id of the purge in entry `seq`: it names the entry and, with `nonce`, the history.
fn id_of(seq: u64, nonce: u64) -> String {
    format!("{seq:x}-{nonce:016x}")
}
