//! Seeds: URLs that edges fetch before clients request them. The leader distributes the tasks to
//! the edges and stores the results.
//!
//! A seed is one register, `seeds/ID`, which contains the order first and the result at the end.
//! The progress in between is in the stores of the edges, so a change of leader only costs each
//! edge one more lookup.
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
use meridian_control_wire::EdgeState;
use meridian_control_wire::seed::{Digest, Moment, SeedOrder, SeedState, SeedView};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::context::Context;
use crate::edges::registry::Register;
use crate::edges::seed_schedule::{Job, Worker};
use crate::replication::command::{Change, Condition, Refused, Revision};
use crate::replication::store::Denied;

/// Prefix of the registers' keys.
pub(crate) const PREFIX: &str = "seeds/";

/// The value of a seed's register.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Record {
    /// The seed is running.
    Running {
        order: SeedOrder,
        /// The name of the token.
        by: String,
        at: Moment,
    },
    /// The seed has ended.
    Ended {
        view: SeedView,
        /// Fingerprint of the order, to recognize repeated requests.
        order: Digest,
    },
}

impl Record {
    /// Parses a register, if it contains a seed.
    pub(crate) fn of(revision: &Revision) -> Option<Self> {
        let value = revision.value.clone()?;
        serde_json::from_value(value).map_err(|error| tracing::error!(%error, "no seed")).ok()
    }

    /// Distinguishes orders.
    pub(crate) fn fingerprint(&self) -> Digest {
        match self {
            Self::Running { order, .. } => fingerprint(order),
            Self::Ended { order, .. } => *order,
        }
    }
}

/// A hash of the normalized order.
pub(crate) fn fingerprint(order: &SeedOrder) -> Digest {
    use sha2::Digest as _;
    Digest(sha2::Sha256::digest(serde_json::to_vec(order).unwrap_or_default()).into())
}

/// The change that stores `record` in the register of the seed `id`.
pub(crate) fn change(id: &str, record: &Record, condition: Condition, by: &str) -> Change {
    let value = serde_json::to_value(record).unwrap_or(Value::Null);
    Change { key: format!("{PREFIX}{id}"), value: Some(value), condition, by: by.to_owned() }
}

/// Adds running seeds to the desk, with tasks for all current edges.
pub(crate) fn take_up(context: &Context) {
    let registers = context.store(DataClass::Config).registers(PREFIX);
    let id = |key: &str| key.strip_prefix(PREFIX).unwrap_or(key).to_owned();
    let live: BTreeMap<String, u64> = registers
        .iter()
        .filter(|(_, revision)| is_running(revision))
        .map(|(key, revision)| (id(key), revision.seq))
        .collect();
    let patience = context.config.seeds.edge_timeout.get();
    let workers = workers(&mut context.ledger.register(), patience);
    let mut desk = context.desk();
    desk.keep_only(&live);
    for (key, revision) in &registers {
        let id = id(key);
        if !live.contains_key(&id) || desk.knows(&id, revision.seq) {
            continue;
        }
        if let Some(Record::Running { order, by, at }) = Record::of(revision) {
            desk.open(Arc::new(Job { id, revision: revision.seq, order, by, at }));
        }
    }
    desk.staff(&workers);
}

/// Whether `edge` should ask for tasks. Only the leader knows the remaining tasks; other replicas
/// say yes while any seed is running.
pub(crate) fn has_work(context: &Context, edge: &NodeName) -> bool {
    let store = context.store(DataClass::Config);
    if store.leads().is_some() {
        return context.desk().has_work(edge, sys::now());
    }
    store.registers(PREFIX).iter().any(|(_, revision)| is_running(revision))
}

/// Without parsing the whole value.
fn is_running(revision: &Revision) -> bool {
    revision.value.as_ref().is_some_and(|value| value.get("running").is_some())
}

fn workers(register: &mut Register, patience: Duration) -> Vec<Worker> {
    let edges = register.edges(sys::now());
    let worker = |edge: meridian_control_wire::EdgeView| {
        let member = register.member(edge.name.as_str())?;
        let unheard = edge.heard_ms_ago.map(Duration::from_millis);
        let lost = edge.state == EdgeState::Unhealthy && unheard > Some(patience);
        Some(Worker { name: edge.name, region: edge.region, secret: member.secret, lost })
    };
    edges.into_iter().filter_map(worker).collect()
}

/// Maintains all seeds: starts new ones, stores the results of finished ones, removes the oldest.
pub(crate) async fn tend(context: &Context) {
    take_up(context);
    let ended = context.desk().ended();
    for (job, view) in ended {
        let (id, state) = (job.id.clone(), view.state.token());
        let [stored, failed] = [
            view.edges.iter().map(|edge| edge.stored).sum::<u64>(),
            view.edges.iter().map(|edge| edge.failed).sum::<u64>(),
        ];
        match conclude(context, &job, view).await {
            Ok(()) => tracing::info!(seed = id, state, stored, failed, "seed ended"),
            Err(denied) => {
                tracing::warn!(seed = id, %denied, "cannot store the result of a seed")
            }
        }
    }
    if let Err(denied) = forget_oldest(context).await {
        tracing::warn!(%denied, "cannot remove old seeds");
    }
}

/// Stores the result of a seed, unless it has already ended.
pub(crate) async fn conclude(context: &Context, job: &Job, view: SeedView) -> Result<(), Denied> {
    let record = Record::Ended { view, order: fingerprint(&job.order) };
    let condition = Condition::Revisions(vec![job.revision]);
    match context.store(DataClass::Config).change(change(&job.id, &record, condition, &job.by)).await {
        Ok(_) | Err(Denied::Refused(Refused::Conflict { .. })) => Ok(()),
        Err(denied) => Err(denied),
    }
}

async fn forget_oldest(context: &Context) -> Result<(), Denied> {
    let most = usize::try_from(context.config.seeds.keep.get()).unwrap_or(usize::MAX);
    let mut registers = context.store(DataClass::Config).registers(PREFIX);
    let surplus = registers.len().saturating_sub(most);
    if surplus == 0 {
        return Ok(());
    }
    registers.sort_by_key(|(_, revision)| revision.seq);
    let ended = registers.into_iter().filter(|(_, revision)| !is_running(revision));
    for (key, revision) in ended.take(surplus) {
        let condition = Condition::Revisions(vec![revision.seq]);
        let by = context.config.name.to_string();
        match context.store(DataClass::Config).change(Change { key, value: None, condition, by }).await
        {
            Ok(_) | Err(Denied::Refused(_)) => {}
            Err(denied) => return Err(denied),
        }
    }
    Ok(())
}

/// Cancels a seed. `None`: it has already ended, or does not exist.
pub(crate) async fn cancel(context: &Context, id: &str) -> Result<Option<SeedView>, Denied> {
    take_up(context);
    let Some(mut view) = context.desk().view(id) else { return Ok(None) };
    view.state = SeedState::Cancelled;
    let Some(revision) = context.store(DataClass::Config).register(&format!("{PREFIX}{id}")).await?
    else {
        return Ok(None);
    };
    let Some(Record::Running { order, by, at }) = Record::of(&revision) else { return Ok(None) };
    let job = Job { id: id.to_owned(), revision: revision.seq, order, by, at };
    conclude(context, &job, view.clone()).await?;
    take_up(context);
    Ok(Some(view))
}
