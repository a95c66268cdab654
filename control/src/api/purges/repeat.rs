//! `journal.repeat_after`: repeats each purge softly.
//!
//! # Invariants
//! - The log is the only state. A repetition names its purge, so a replica that restarts or becomes
//!   the leader sees which purges still lack one.
//! - Its idempotency key depends only on the purge, so the repetitions of several AP replicas are one.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use meridian_config::control::consistency::DataClass;
use meridian_control_node::sys;
use meridian_control_replication::command::{IdempotencyKey, PurgeRequest};
use meridian_control_replication::store::{ControlStore, Entry, EntryChange};
use meridian_control_steering::api_error::ApiError;
use meridian_control_wire::operation::Operation;
use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::wait::PurgeWait;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::api::consistency::{Level, store_error};
use crate::api::purges::{
    DEFAULT_WAIT, MAX_SCANNED, PAGE_SIZE, PurgeOptions, derive_key, hash_purge, submit_purge,
};
use crate::context::Context;

/// In the history, this and the id of its purge are the author of a repetition.
const AUTHOR_PREFIX: &str = "repeat of ";

/// An older purge is not repeated, so that turning the setting on does not replay the history.
const MAX_LATENESS: Duration = Duration::from_hours(1);

/// Max repetitions that wait for the disk at once. Clients share that queue.
const BATCH_SIZE: usize = 128;

/// How often a replica checks whether it has become the leader, or tries again after an error.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn repeat_purges(context: Arc<Context>, stop: CancellationToken) {
    // A task that ends stops the replica.
    let Some(delay) = context.config.journal.repeat_after else { return stop.cancelled().await };
    let repeat = async {
        loop {
            if let Err(error) = follow_log(&context, delay.get()).await {
                tracing::warn!(code = ?error.code(), "cannot repeat a purge; trying again");
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(repeat).await;
}

/// Returns when this replica does not order the purges, or when their log gets new numbers.
async fn follow_log(context: &Context, delay: Duration) -> Result<(), ApiError> {
    let store = context.store(DataClass::Purges);
    let read_role = || Some((store.observer_term()?, store.numbering()));
    let Some(role) = read_role() else { return Ok(()) };
    let state = store.state();
    let mut after = state.last.saturating_sub(MAX_SCANNED as u64).max(state.low_water);
    let repeated = list_repeated(store, after).await?;
    let mut last = store.watch_last();
    while last.wait_for(|last| *last > after || read_role() != Some(role)).await.is_ok() {
        if read_role() != Some(role) {
            break;
        }
        let entries = store.entries(after, BATCH_SIZE).await.map_err(store_error)?;
        let Some(newest) = entries.last() else { break };
        after = newest.seq;
        let purges = entries.into_iter().filter_map(to_original);
        let pending = purges.filter(|purge| !repeated.contains(&purge.id));
        try_join_all(pending.map(|purge| repeat_purge(context, purge, delay))).await?;
    }
    Ok(())
}

/// The ids of the purges that have a repetition after the entry `after`.
async fn list_repeated(
    store: &dyn ControlStore,
    mut after: u64,
) -> Result<HashSet<String>, ApiError> {
    let end = store.state().last;
    let mut ids = HashSet::new();
    while after < end {
        let entries = store.entries(after, PAGE_SIZE).await.map_err(store_error)?;
        let Some(newest) = entries.last() else { break };
        after = newest.seq;
        let named = entries.iter().filter_map(|entry| entry.row.by.strip_prefix(AUTHOR_PREFIX));
        ids.extend(named.map(str::to_owned));
    }
    Ok(ids)
}

/// `None`: the entry is no purge, or is a repetition.
fn to_original(entry: Entry) -> Option<Operation> {
    let EntryChange::Purge(purge) = entry.row.what else { return None };
    (!entry.row.by.starts_with(AUTHOR_PREFIX)).then_some(purge)
}

async fn repeat_purge(
    context: &Context,
    purge: Operation,
    delay: Duration,
) -> Result<(), ApiError> {
    let Operation { id, selectors, site, except_immutable, at_ms, .. } = purge;
    let age = sys::wall().saturating_sub(Duration::from_millis(at_ms));
    if age > delay + MAX_LATENESS {
        return Ok(());
    }
    sleep(delay.saturating_sub(age)).await;
    let by = format!("{AUTHOR_PREFIX}{id}");
    let order = PurgeSpec { selectors, soft: true, except_immutable, site };
    let fingerprint = hash_purge(&order);
    // A reused idempotency key gives a later purge the same id.
    let key =
        IdempotencyKey { key: derive_key(fingerprint, &format!("{by} {at_ms}")), fingerprint };
    let options = PurgeOptions {
        wait: PurgeWait::None,
        timeout: DEFAULT_WAIT,
        trace: None,
        started_at: sys::now(),
        level: Level::Committed,
    };
    submit_purge(context, PurgeRequest { order, by, key: Some(key) }, options).await.map(drop)
}
