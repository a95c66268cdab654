//! Encrypts the secrets of sites that were stored before there was an encryption key, or with an
//! earlier key.
//!
//! The API encrypts what it stores, and this task handles the rest. In `cp` mode it runs on the
//! leader; in `ap` mode on each replica, since all of them write the same value.
//!
//! # Invariants
//! - A register only changes from the revision that was read. A register in conflict waits for an
//!   operator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_control_node::sys;
use meridian_control_replication::command::{CommandRejection, Condition, RegisterChange};
use meridian_control_replication::store::{ControlStore, OperationError};
use meridian_control_tls::encrypted_sites::reencrypt_secrets;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::error::EncryptionError;
use meridian_control_wire::frame::Mode;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::site_history::HistoryReencryptor;

/// Prefix of the registers with sites.
pub(crate) const SITE: &str = "site/";

/// Interval between two checks of the registers.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How often the encryption key file is reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Keeps all secrets of sites encrypted with the first key of the file, until `stop`.
pub(crate) async fn run(context: Arc<Context>, keyring: Arc<Keyring>, stop: CancellationToken) {
    // Cancel safe: each change is atomic.
    tokio::select! {
        () = reload_keys(Arc::clone(&keyring)) => {}
        () = encrypt_all(&context, &keyring) => {}
        () = stop.cancelled() => {}
    }
}

/// Reloads the encryption key file periodically.
async fn reload_keys(keyring: Arc<Keyring>) {
    let mut has_failed = false;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let shared = Arc::clone(&keyring);
        let result = sys::blocking(move || shared.refresh()).await;
        match result {
            Ok(Ok(is_new)) => {
                if is_new {
                    tracing::info!("the keys in encryption_key_file have changed");
                }
                has_failed = false;
            }
            Ok(Err(error)) => warn_once(&mut has_failed, &error),
            Err(error) => tracing::error!(%error, "the task that reads encryption_key_file failed"),
        }
    }
}

fn warn_once(has_failed: &mut bool, error: &EncryptionError) {
    if !std::mem::replace(has_failed, true) {
        tracing::warn!(%error, "cannot reload encryption_key_file: the previous keys stay in use");
    }
}

async fn encrypt_all(context: &Context, keyring: &Keyring) {
    let mut done = None;
    let mut unreadable = BTreeSet::new();
    let mut histories = HistoryReencryptor::default();
    loop {
        tokio::time::sleep(sys::jittered(CHECK_INTERVAL)).await;
        let store = context.store(DataClass::Config);
        if store.leader_term().is_none() && store.mode() == Mode::Cp {
            done = None;
            continue;
        }
        let version = (sites_version(store), keyring.primary_fingerprint());
        if done == Some(version) {
            continue;
        }
        let mut is_complete = histories.reencrypt_all(context, keyring).await;
        let mut failed = BTreeSet::new();
        for (key, value) in store.sites(u64::MAX) {
            let (Some(site), Some(value)) = (key.strip_prefix(SITE), value) else { continue };
            match reencrypt_secrets(keyring, site, &value) {
                Ok(None) => {}
                Ok(Some(_)) => is_complete &= encrypt_site(context, keyring, &key).await,
                Err(error) => {
                    if !unreadable.contains(&key) {
                        tracing::error!(%error, "cannot decrypt the secrets of a site");
                    }
                    failed.insert(key);
                }
            }
        }
        unreadable = failed;
        done = is_complete.then_some(version);
    }
}

/// A value that changes when a site changes; in `ap` mode, with every log entry.
fn sites_version(store: &dyn ControlStore) -> (u64, usize) {
    if store.mode() == Mode::Ap {
        return (store.state().last, 0);
    }
    let sites = store.registers(SITE);
    (sites.iter().map(|(_, revision)| revision.seq).max().unwrap_or_default(), sites.len())
}

/// Encrypts the secrets in the register `key`. Returns `false` if this must be retried.
async fn encrypt_site(context: &Context, keyring: &Keyring, key: &str) -> bool {
    let is_in_conflict = context.ap_store(DataClass::Config).is_some_and(|store| {
        store.log.register(key).is_some_and(|register| register.is_in_conflict())
    });
    // Leave it to the operator. Resolving the conflict triggers another pass.
    if is_in_conflict {
        return true;
    }
    let encrypted = async {
        let store = context.store(DataClass::Config);
        let Some(stored) = store.register(key).await? else { return Ok(()) };
        let site = key.strip_prefix(SITE).unwrap_or(key);
        let encrypted = stored.value.as_ref().map(|value| reencrypt_secrets(keyring, site, value));
        let Some(Ok(Some(value))) = encrypted else { return Ok(()) };
        let condition = Condition::Revisions(vec![stored.seq]);
        let by = context.config.name.to_string();
        store
            .change_register(RegisterChange {
                key: key.to_owned(),
                value: Some(value),
                condition,
                by,
            })
            .await?;
        tracing::info!(key, "encrypted the secrets of a site");
        Ok(())
    };
    match encrypted.await {
        Ok(()) => true,
        // Another replica wrote first.
        Err(
            OperationError::Rejected(CommandRejection::Conflict { .. }) | OperationError::NotLeader,
        ) => false,
        Err(denied) => {
            tracing::warn!(key, %denied, "cannot encrypt the secrets of a site; retrying");
            false
        }
    }
}
