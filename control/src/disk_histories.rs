//! Remembers what the disks of edges have gone through, in one register for each.
//!
//! A disk that was put back from an older copy lacks purges that only its edge had made. The edge notices that by
//! the answer to its registration, and drops what it has stored.
//!
//! While an edge runs, its heartbeats tell each replica; the register is written when it registers, leaves or falls
//! silent. An edge that registers without a disk has purges of its own that the disk lacks, if it comes back: the
//! folder was not free, the configuration had none, or an earlier release ran.
//!
//! # Invariants
//! - A history only grows, so that a repeated registration gets the same answer.
//! - An edge registers whether or not its history can be stored.

use std::collections::BTreeMap;
use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;

use meridian_config::control::consistency::DataClass;
use meridian_control_wire::DiskHistory;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::context::Context;
use crate::replication::command::{Change, Condition};
use crate::replication::store::Denied;

/// Prefix of the registers' keys. Then comes the name of the edge.
pub(crate) const PREFIX: &str = "edge-disk-history/";
/// Of the registers that others leave free, histories take one in so many.
const SHARE: usize = 4;

/// What was known of the disk of `edge` before; `None`: nothing.
pub(crate) async fn known(context: &Context, edge: &str) -> Option<DiskHistory> {
    let heard = context.ledger.register().member(edge).and_then(|member| member.disk());
    let stored = stored(context, edge).await;
    match (stored, heard) {
        (Some(stored), Some(heard)) => Some(stored.joined(heard)),
        (stored, heard) => stored.or(heard),
    }
}

async fn stored(context: &Context, edge: &str) -> Option<DiskHistory> {
    let key = format!("{PREFIX}{edge}");
    if let Some(store) = context.exchanged(DataClass::Health) {
        // Replicas that write at the same time may have heard different things.
        let register = store.log.register(&key)?;
        let values = register.siblings().iter().filter_map(|write| write.value.clone());
        let histories =
            values.filter_map(|value| serde_json::from_value::<DiskHistory>(value).ok());
        return histories.reduce(DiskHistory::joined);
    }
    let found = context.store(DataClass::Health).register(&key).await;
    let value = found.ok()??.value.clone()?;
    serde_json::from_value(value).ok()
}

/// Stores what is known of the disk of `edge`, and `news` of it.
pub(crate) async fn remember(context: &Context, edge: &str, news: Option<DiskHistory>) {
    let Some(news) = news else { return };
    let before = stored(context, edge).await;
    let history = before.map_or(news, |before| before.joined(news));
    if before == Some(history) {
        return;
    }
    let value = serde_json::to_value(history).unwrap_or(Value::Null);
    if let Err(denied) = change(context, format!("{PREFIX}{edge}"), Some(value)).await {
        tracing::warn!(edge, %denied, "cannot record the disk history of the edge: a restored \
            older copy of its disk would go unnoticed");
    }
    if before.is_none() {
        forget_oldest(context).await;
    }
}

/// Remembers the disks of edges that fell silent, one after the other: the leader goes on meanwhile.
#[derive(Debug, Default)]
pub(crate) struct Silent {
    /// By the name of the edge, so there are no more than edges.
    waiting: BTreeMap<String, DiskHistory>,
    /// One task at most.
    writing: JoinSet<()>,
}

impl Silent {
    /// Leaves the disk of `edge` to the next [`Silent::write`].
    pub(crate) fn add(&mut self, edge: &str, disk: Option<DiskHistory>) {
        if let Some(disk) = disk {
            self.waiting.insert(edge.to_owned(), disk);
        }
    }

    /// Writes what waits, unless it is still writing. Call it regularly.
    pub(crate) fn write(&mut self, context: &Arc<Context>) {
        while let Some(ended) = self.writing.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "cannot record the disk histories of edges");
            }
        }
        if self.waiting.is_empty() || !self.writing.is_empty() {
            return;
        }
        let (context, waiting) = (Arc::clone(context), mem::take(&mut self.waiting));
        self.writing.spawn(async move {
            for (edge, disk) in waiting {
                remember(&context, &edge, Some(disk)).await;
            }
        });
    }

    /// Ends at the next step. The edges tell the next leader what is missing then.
    pub(crate) async fn end(mut self) {
        self.writing.shutdown().await;
    }
}

async fn change(context: &Context, key: String, value: Option<Value>) -> Result<(), Denied> {
    let by = context.config.name.to_string();
    let change = Change { key, value, condition: Condition::Any, by };
    context.store(DataClass::Health).change(change).await.map(drop)
}

/// All registers, each with the entry of its last change.
fn registers(context: &Context) -> Vec<(String, u64)> {
    let Some(store) = context.exchanged(DataClass::Health) else {
        let all = context.store(DataClass::Health).registers("").into_iter();
        return all.map(|(key, revision)| (key, revision.seq)).collect();
    };
    let all = store.log.registers().into_iter();
    all.map(|(key, register)| (key, store.log.revision(&register))).collect()
}

/// Keeps as many histories as edges may be registered, but leaves most of the room to other registers: names of edges
/// may change with each deployment.
async fn forget_oldest(context: &Context) {
    let (limits, journal) = (&context.config.limits, &context.config.journal);
    let size = |limit: NonZeroU32| usize::try_from(limit.get()).unwrap_or(usize::MAX);
    let (mut own, others): (Vec<_>, Vec<_>) =
        registers(context).into_iter().partition(|(key, _)| key.starts_with(PREFIX));
    let free = size(journal.max_registers).saturating_sub(others.len());
    let most = size(limits.max_edges).min(free / SHARE);
    own.sort_by_key(|(_, seq)| *seq);
    let surplus = own.len().saturating_sub(most);
    for (key, _) in own.into_iter().take(surplus) {
        if let Err(denied) = change(context, key, None).await {
            tracing::debug!(%denied, "cannot remove the disk history of an edge");
        }
    }
}
