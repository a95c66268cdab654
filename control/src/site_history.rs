//! The history of each site, in the register `site_history/<name>`.
//!
//! An ordinary register needs no new format: all engines replicate it and put it into snapshots, and
//! edges never get it. It is a second write, so a crash may leave a change out. The site's current
//! value then becomes a revision without author and time.
//!
//! - [`revisions`] the content of the register
//!
//! # Invariants
//! - With an encryption key, a history is written with encrypted secrets only.

pub(crate) mod revisions;

use std::collections::BTreeMap;

use meridian_config::control::consistency::DataClass;
use meridian_control_replication::ap::draft::WriteCondition;
use meridian_control_replication::ap::vector::Vector;
use meridian_control_replication::command::{Condition, RegisterChange};
use meridian_control_replication::store::OperationError;
use meridian_control_tls::encryption::Keyring;
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_control_wire::site_history::HISTORY_PREFIX;
use serde_json::json;
use tokio::sync::MutexGuard;

use crate::context::Context;
use crate::site_history::revisions::Revisions;

/// Max size of a history in bytes, apart from its two newest revisions. Each change writes all of it.
const MAX_SIZE: usize = 512 << 10;
/// Max histories of removed sites. Short-lived sites would fill `journal.max_registers` otherwise.
const MAX_REMOVED: usize = 100;

/// The history of one site. No other task of this replica changes the site while it is open.
pub(crate) struct History<'c> {
    context: &'c Context,
    site: &'c str,
    pub(crate) revisions: Revisions,
    /// The precondition of the next write in `cp` mode.
    condition: Condition,
    /// The writes that the next write replaces in `ap` mode.
    pub(crate) observed: Option<Vector>,
    _lock: Option<MutexGuard<'c, ()>>,
}

impl<'c> History<'c> {
    /// Reads the history of `site`. In `ap` mode, concurrent versions are merged.
    pub(crate) async fn open(context: &'c Context, site: &'c str) -> Result<Self, OperationError> {
        let hash =
            site.bytes().fold(0_usize, |sum, byte| sum.wrapping_mul(11).wrapping_add(byte.into()));
        let lock = match context.site_locks.get(hash % context.site_locks.len()) {
            Some(lock) => Some(lock.lock().await),
            None => None,
        };
        let key = format!("{HISTORY_PREFIX}{site}");
        let mut condition = Condition::Absent;
        let mut observed = None;
        let revisions = if let Some(store) = context.ap_store(DataClass::Config) {
            let register = store.log.register(&key).unwrap_or_default();
            observed = register.exists().then(|| register.seen().clone());
            Revisions::merge(register.siblings().iter().filter_map(|write| write.value.as_ref()))
        } else if let Some(stored) = context.store(DataClass::Config).register(&key).await? {
            condition = Condition::Revisions(vec![stored.seq]);
            Revisions::merge(&stored.value)
        } else {
            Revisions::default()
        };
        Ok(Self { context, site, revisions, condition, observed, _lock: lock })
    }

    /// Trims the history to its limits, and writes it.
    pub(crate) async fn save(&mut self) -> Result<(), OperationError> {
        let context = self.context;
        let config = &self.context.config;
        if let Some(keyring) = &context.keyring {
            self.revisions.reencrypt(keyring, self.site);
        }
        let max_size = MAX_SIZE.min(config.limits.body_size.to_usize() / 2);
        self.revisions.trim(
            config.journal.site_revisions.get(),
            max_size,
            config.max_history_size(),
        );
        let key = format!("{HISTORY_PREFIX}{}", self.site);
        let by = config.name.to_string();
        let value = Some(json!(self.revisions));
        if let Some(store) = context.ap_store(DataClass::Config) {
            let (register, _) =
                store.write(&key, value, self.observed.clone(), WriteCondition::Any, by).await?;
            // A sibling that arrived meanwhile is not merged yet, and must survive the next write.
            if register.siblings().len() == 1 {
                self.observed = Some(register.seen().clone());
            }
        } else {
            let change = RegisterChange { key, value, condition: self.condition.clone(), by };
            let written = context.store(DataClass::Config).change_register(change).await?;
            self.condition = Condition::Revisions(vec![written.seq]);
        }
        Ok(())
    }
}

/// Deletes the oldest histories of removed sites beyond [`MAX_REMOVED`], with their last rollouts.
pub(crate) async fn prune_removed(context: &Context) -> Result<(), OperationError> {
    let store = context.store(DataClass::Config);
    let mut removed = Vec::new();
    for (key, history) in context.list_config(HISTORY_PREFIX) {
        if store.register(&key.replacen(HISTORY_PREFIX, "site/", 1)).await?.is_none() {
            removed.push((history.seq, key));
        }
    }
    removed.sort_unstable();
    // Delete at most two per call, to keep the request short.
    removed.truncate(removed.len().saturating_sub(MAX_REMOVED).min(2));
    for (seq, key) in removed {
        let condition = Condition::Revisions(vec![seq]);
        let by = context.config.name.to_string();
        let rollout = key.replacen(HISTORY_PREFIX, ROLLOUT_PREFIX, 1);
        if store.register(&rollout).await?.is_some() {
            let condition = Condition::Any;
            let by = by.clone();
            store
                .change_register(RegisterChange { key: rollout, value: None, condition, by })
                .await?;
        }
        store.change_register(RegisterChange { key, value: None, condition, by }).await?;
    }
    Ok(())
}

/// Keeps histories encrypted with the newest key, so that a rollback works after the old key is gone.
#[derive(Default)]
pub(crate) struct HistoryReencryptor {
    /// The revision of each register at its last check, and the fingerprint of the primary key at
    /// that time.
    checked: BTreeMap<String, (u64, Option<[u8; 8]>)>,
}

impl HistoryReencryptor {
    /// Re-encrypts the histories that were not checked yet. Returns `false` if one failed and must
    /// be retried.
    pub(crate) async fn reencrypt_all(&mut self, context: &Context, keyring: &Keyring) -> bool {
        let before = std::mem::take(&mut self.checked);
        for (key, stored) in context.list_config(HISTORY_PREFIX) {
            let state = (stored.seq, keyring.primary_fingerprint());
            let site = key.strip_prefix(HISTORY_PREFIX).unwrap_or_default();
            if before.get(&key) != Some(&state)
                && let Err(denied) = reencrypt_history(context, keyring, site).await
            {
                tracing::warn!(site, %denied, "cannot encrypt the history of a site; retrying");
                return false;
            }
            self.checked.insert(key, state);
        }
        true
    }
}

async fn reencrypt_history(
    context: &Context,
    keyring: &Keyring,
    site: &str,
) -> Result<(), OperationError> {
    let mut history = History::open(context, site).await?;
    if history.revisions.reencrypt(keyring, site) { history.save().await } else { Ok(()) }
}
