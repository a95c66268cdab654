//! Stores the history of each edge's disk cache, in one register per edge.
//!
//! A disk that was restored from an older copy is missing the edge's local purges. The edge detects
//! that from the response to its registration, and drops its cached responses.
//!
//! While an edge runs, its heartbeats report the history to each replica; the register is written
//! when it registers, leaves or becomes unhealthy. If an edge registers without a disk, the disk
//! will be missing local purges when it comes back: the directory was in use, or none was configured.
//!
//! # Invariants
//! - A history only grows, so that a repeated registration gets the same response.
//! - An edge registers whether or not its history can be stored.

use std::collections::BTreeMap;
use std::mem;
use std::num::NonZeroU32;
use std::sync::Arc;

use meridian_config::control::consistency::DataClass;
use meridian_control_replication::command::{Condition, RegisterChange};
use meridian_control_replication::store::OperationError;
use meridian_control_wire::DiskHistory;
use serde_json::Value;
use tokio::task::JoinSet;

use crate::context::Context;

/// Prefix of the register keys, followed by the name of the edge.
pub(crate) const PREFIX: &str = "edge-disk-history/";
/// Histories may use at most 1/N of the register capacity that other registers leave free.
const CAPACITY_DIVISOR: usize = 4;

/// The stored history of the disk of `edge`, merged with the one from its last heartbeat.
pub(crate) async fn load_merged(context: &Context, edge: &str) -> Option<DiskHistory> {
    let reported = context.registry.table().member(edge).and_then(|member| member.disk());
    let stored = load_stored(context, edge).await;
    match (stored, reported) {
        (Some(stored), Some(reported)) => Some(stored.merge(reported)),
        (stored, reported) => stored.or(reported),
    }
}

async fn load_stored(context: &Context, edge: &str) -> Option<DiskHistory> {
    let key = format!("{PREFIX}{edge}");
    if let Some(store) = context.ap_store(DataClass::Health) {
        // Replicas that write concurrently may have received different reports.
        let register = store.log.register(&key)?;
        let values = register.siblings().iter().filter_map(|write| write.value.clone());
        let histories =
            values.filter_map(|value| serde_json::from_value::<DiskHistory>(value).ok());
        return histories.reduce(DiskHistory::merge);
    }
    let found = context.store(DataClass::Health).register(&key).await;
    let value = found.ok()??.value.clone()?;
    serde_json::from_value(value).ok()
}

/// Merges `update` into the stored history of the disk of `edge`.
pub(crate) async fn save(context: &Context, edge: &str, update: Option<DiskHistory>) {
    let Some(update) = update else { return };
    let before = load_stored(context, edge).await;
    let history = before.map_or(update, |before| before.merge(update));
    if before == Some(history) {
        return;
    }
    let value = serde_json::to_value(history).unwrap_or(Value::Null);
    if let Err(denied) = write_register(context, format!("{PREFIX}{edge}"), Some(value)).await {
        tracing::warn!(edge, %denied, "cannot record the disk history of the edge: a restored \
            older copy of its disk would go unnoticed");
    }
    if before.is_none() {
        prune_oldest(context).await;
    }
}

/// Stores the disk histories of unhealthy edges one by one in the background, so that the leader is
/// not blocked.
#[derive(Debug, Default)]
pub(crate) struct HistoryWriter {
    /// Keyed by edge name, so it is bounded by the number of edges.
    pending: BTreeMap<String, DiskHistory>,
    /// One task at most.
    task: JoinSet<()>,
}

impl HistoryWriter {
    /// Queues the history of `edge` for the next [`HistoryWriter::flush`].
    pub(crate) fn enqueue(&mut self, edge: &str, disk: Option<DiskHistory>) {
        if let Some(disk) = disk {
            self.pending.insert(edge.to_owned(), disk);
        }
    }

    /// Starts writing the queued histories, unless a write is still running. Call it regularly.
    pub(crate) fn flush(&mut self, context: &Arc<Context>) {
        while let Some(result) = self.task.try_join_next() {
            if let Err(error) = result {
                tracing::error!(%error, "cannot record the disk histories of edges");
            }
        }
        if self.pending.is_empty() || !self.task.is_empty() {
            return;
        }
        let context = Arc::clone(context);
        let pending = mem::take(&mut self.pending);
        self.task.spawn(async move {
            for (edge, disk) in pending {
                save(&context, &edge, Some(disk)).await;
            }
        });
    }

    /// Aborts the write task. The edges report the unwritten histories to the next leader.
    pub(crate) async fn shutdown(mut self) {
        self.task.shutdown().await;
    }
}

async fn write_register(
    context: &Context,
    key: String,
    value: Option<Value>,
) -> Result<(), OperationError> {
    let by = context.config.name.to_string();
    let change = RegisterChange { key, value, condition: Condition::Any, by };
    context.store(DataClass::Health).change_register(change).await.map(drop)
}

/// The keys of all registers, each with the log position of its last change.
fn list_registers(context: &Context) -> Vec<(String, u64)> {
    let Some(store) = context.ap_store(DataClass::Health) else {
        let all = context.store(DataClass::Health).registers("").into_iter();
        return all.map(|(key, revision)| (key, revision.seq)).collect();
    };
    let all = store.log.registers().into_iter();
    all.map(|(key, register)| (key, store.log.revision(&register))).collect()
}

/// Deletes the oldest histories. Retains at most `limits.max_edges`, and leaves most of the
/// capacity to other registers: edge names may change with each deployment.
async fn prune_oldest(context: &Context) {
    let limits = &context.config.limits;
    let journal = &context.config.journal;
    let size = |limit: NonZeroU32| usize::try_from(limit.get()).unwrap_or(usize::MAX);
    let (mut histories, others): (Vec<_>, Vec<_>) =
        list_registers(context).into_iter().partition(|(key, _)| key.starts_with(PREFIX));
    let free = size(journal.max_registers).saturating_sub(others.len());
    let max = size(limits.max_edges).min(free / CAPACITY_DIVISOR);
    histories.sort_by_key(|(_, seq)| *seq);
    let excess = histories.len().saturating_sub(max);
    for (key, _) in histories.into_iter().take(excess) {
        if let Err(denied) = write_register(context, key, None).await {
            tracing::debug!(%denied, "cannot remove the disk history of an edge");
        }
    }
}
