//! Seeds: URLs that edges fetch before clients request them. The leader distributes the tasks to
//! the edges and stores the results.
//!
//! A seed is one register, `seeds/ID`, which contains the seed order first and the result at the
//! end. The progress in between is in the caches of the edges, so a change of leader only costs
//! each edge one more lookup.
//!
//! # Invariants
//! - A register is only changed from the revision that was read: if two replicas end a seed, only
//!   one succeeds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_config::units::NodeName;
use meridian_control_node::sys;
use meridian_control_replication::command::{
    CommandRejection, Condition, RegisterChange, Revision,
};
use meridian_control_replication::store::OperationError;
use meridian_control_steering::seed_schedule::{MAX_SEEDS, SeedJob, Worker};
use meridian_control_wire::EdgeState;
use meridian_control_wire::seed::{Digest, SeedOrder, SeedState, SeedView, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::context::Context;
use crate::edges::edge_table::EdgeTable;

/// A seed stops waiting for an edge without heartbeats. A restarted one is back by then.
const EDGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Prefix of the registers' keys.
pub(crate) const PREFIX: &str = "seeds/";

/// The value of a seed's register.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SeedRecord {
    /// The seed is running.
    Running {
        order: SeedOrder,
        /// The name of the token that created the seed.
        by: String,
        at: Timestamp,
    },
    /// The seed has ended.
    Ended {
        view: SeedView,
        /// Fingerprint of the seed order, to recognize repeated requests.
        order: Digest,
    },
}

impl SeedRecord {
    /// Parses a register, if it contains a seed.
    pub(crate) fn from_revision(revision: &Revision) -> Option<Self> {
        let value = revision.value.clone()?;
        serde_json::from_value(value).map_err(|error| tracing::error!(%error, "no seed")).ok()
    }

    /// The fingerprint of the seed order.
    pub(crate) fn fingerprint(&self) -> Digest {
        match self {
            Self::Running { order, .. } => fingerprint(order),
            Self::Ended { order, .. } => *order,
        }
    }
}

/// A hash of the normalized seed order.
pub(crate) fn fingerprint(order: &SeedOrder) -> Digest {
    use sha2::Digest as _;
    Digest(sha2::Sha256::digest(serde_json::to_vec(order).unwrap_or_default()).into())
}

/// The change that stores `record` in the register of the seed `id`.
pub(crate) fn build_change(
    id: &str,
    record: &SeedRecord,
    condition: Condition,
    by: &str,
) -> RegisterChange {
    let value = serde_json::to_value(record).unwrap_or(Value::Null);
    RegisterChange {
        key: format!("{PREFIX}{id}"),
        value: Some(value),
        condition,
        by: by.to_owned(),
    }
}

/// Adds running seeds to the scheduler, with tasks for all current edges.
pub(crate) fn sync_scheduler(context: &Context) {
    let registers = context.store(DataClass::Config).registers(PREFIX);
    let id = |key: &str| key.strip_prefix(PREFIX).unwrap_or(key).to_owned();
    let live: BTreeMap<String, u64> = registers
        .iter()
        .filter(|(_, revision)| is_running(revision))
        .map(|(key, revision)| (id(key), revision.seq))
        .collect();
    let workers = list_workers(&mut context.registry.table(), EDGE_TIMEOUT);
    let mut scheduler = context.scheduler();
    scheduler.retain_jobs(&live);
    for (key, revision) in &registers {
        let id = id(key);
        if !live.contains_key(&id) || scheduler.has_job(&id, revision.seq) {
            continue;
        }
        if let Some(SeedRecord::Running { order, by, at }) = SeedRecord::from_revision(revision) {
            scheduler.add_job(Arc::new(SeedJob { id, revision: revision.seq, order, by, at }));
        }
    }
    scheduler.set_workers(&workers);
}

/// Whether `edge` should request tasks. Only the leader knows the remaining tasks; other replicas
/// return `true` while any seed is running.
pub(crate) fn has_work(context: &Context, edge: &NodeName) -> bool {
    let store = context.store(DataClass::Config);
    if store.leader_term().is_some() {
        return context.scheduler().has_work(edge, sys::now());
    }
    store.registers(PREFIX).iter().any(|(_, revision)| is_running(revision))
}

/// Whether a seed is running, without parsing the complete value.
fn is_running(revision: &Revision) -> bool {
    revision.value.as_ref().is_some_and(|value| value.get("running").is_some())
}

fn list_workers(table: &mut EdgeTable, timeout: Duration) -> Vec<Worker> {
    let edges = table.edges(sys::now());
    let worker = |edge: meridian_control_wire::EdgeView| {
        let member = table.member(edge.name.as_str())?;
        let silent_for = edge.heard_ms_ago.map(Duration::from_millis);
        let is_lost = edge.state == EdgeState::Unhealthy && silent_for > Some(timeout);
        Some(Worker { name: edge.name, region: edge.region, secret: member.secret, is_lost })
    };
    edges.into_iter().filter_map(worker).collect()
}

/// Maintains all seeds: starts new ones, stores the results of finished ones, removes the oldest.
pub(crate) async fn maintain_seeds(context: &Context) {
    sync_scheduler(context);
    let ended = context.scheduler().finished_jobs();
    for (job, view) in ended {
        let id = job.id.clone();
        let state = view.state.as_str();
        let [stored, failed] = [
            view.edges.iter().map(|edge| edge.stored).sum::<u64>(),
            view.edges.iter().map(|edge| edge.failed).sum::<u64>(),
        ];
        match store_result(context, &job, view).await {
            Ok(()) => tracing::info!(seed = id, state, stored, failed, "seed ended"),
            Err(denied) => {
                tracing::warn!(seed = id, %denied, "cannot store the result of a seed")
            }
        }
    }
    if let Err(denied) = prune_oldest(context).await {
        tracing::warn!(%denied, "cannot remove old seeds");
    }
}

/// Stores the result of a seed, unless it has already ended.
pub(crate) async fn store_result(
    context: &Context,
    job: &SeedJob,
    view: SeedView,
) -> Result<(), OperationError> {
    let record = SeedRecord::Ended { view, order: fingerprint(&job.order) };
    let condition = Condition::Revisions(vec![job.revision]);
    match context
        .store(DataClass::Config)
        .change_register(build_change(&job.id, &record, condition, &job.by))
        .await
    {
        Ok(_) | Err(OperationError::Rejected(CommandRejection::Conflict { .. })) => Ok(()),
        Err(denied) => Err(denied),
    }
}

async fn prune_oldest(context: &Context) -> Result<(), OperationError> {
    let mut registers = context.store(DataClass::Config).registers(PREFIX);
    let excess = registers.len().saturating_sub(MAX_SEEDS);
    if excess == 0 {
        return Ok(());
    }
    registers.sort_by_key(|(_, revision)| revision.seq);
    let ended = registers.into_iter().filter(|(_, revision)| !is_running(revision));
    for (key, revision) in ended.take(excess) {
        let condition = Condition::Revisions(vec![revision.seq]);
        let by = context.config.name.to_string();
        match context
            .store(DataClass::Config)
            .change_register(RegisterChange { key, value: None, condition, by })
            .await
        {
            Ok(_) | Err(OperationError::Rejected(_)) => {}
            Err(denied) => return Err(denied),
        }
    }
    Ok(())
}

/// Cancels a seed. `None`: it has already ended, or does not exist.
pub(crate) async fn cancel(
    context: &Context,
    id: &str,
) -> Result<Option<SeedView>, OperationError> {
    sync_scheduler(context);
    let Some(mut view) = context.scheduler().view(id) else { return Ok(None) };
    view.state = SeedState::Cancelled;
    let Some(revision) =
        context.store(DataClass::Config).register(&format!("{PREFIX}{id}")).await?
    else {
        return Ok(None);
    };
    let Some(SeedRecord::Running { order, by, at }) = SeedRecord::from_revision(&revision) else {
        return Ok(None);
    };
    let job = SeedJob { id: id.to_owned(), revision: revision.seq, order, by, at };
    store_result(context, &job, view.clone()).await?;
    sync_scheduler(context);
    Ok(Some(view))
}
