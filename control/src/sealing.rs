//! Seals the secrets of sites that were stored before there was a seal file, or with an earlier secret of it.
//!
//! The API seals what it stores. This catches up on the rest: in `cp` mode the leader does, in `ap` mode each replica,
//! since all of them write the same.
//!
//! # Invariants
//! - A register only changes from the revision that was read. One in conflict waits for an operator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_config::control::consistency::DataClass;
use meridian_control_node::sys;
use meridian_control_tls::error::SealError;
use meridian_control_tls::seal::Seals;
use meridian_control_tls::sealed_sites::reseal;
use meridian_control_wire::frame::Mode;
use tokio_util::sync::CancellationToken;

use crate::context::Context;
use crate::replication::command::{Change, Condition, Refused};
use crate::replication::store::{ControlStore, Denied};
use crate::site_history::Resealer;

/// Prefix of the registers with sites.
pub(crate) const SITE: &str = "site/";

/// Pause between two looks at the registers.
const LOOK: Duration = Duration::from_secs(2);
/// How often the seal file is read.
const REREAD: Duration = Duration::from_secs(10);

/// Keeps all secrets of sites sealed with the first secret of the file, until the stop.
pub(crate) async fn tend(context: Arc<Context>, seals: Arc<Seals>, stop: CancellationToken) {
    // Cancel safe: each change is whole.
    tokio::select! {
        () = reread(Arc::clone(&seals)) => {}
        () = seal_all(&context, &seals) => {}
        () = stop.cancelled() => {}
    }
}

/// Takes over other secrets in the seal file.
async fn reread(seals: Arc<Seals>) {
    let mut is_broken = false;
    loop {
        tokio::time::sleep(REREAD).await;
        let again = Arc::clone(&seals);
        let read = sys::blocking(move || again.refresh()).await;
        match read {
            Ok(Ok(is_new)) => {
                if is_new {
                    tracing::info!("the keys in encryption_key_file have changed");
                }
                is_broken = false;
            }
            Ok(Err(error)) => warn_once(&mut is_broken, &error),
            Err(error) => tracing::error!(%error, "the task that reads encryption_key_file failed"),
        }
    }
}

fn warn_once(is_broken: &mut bool, error: &SealError) {
    if !std::mem::replace(is_broken, true) {
        tracing::warn!(%error, "cannot reload encryption_key_file: the previous keys stay in use");
    }
}

async fn seal_all(context: &Context, seals: &Seals) {
    let (mut done, mut unreadable) = (None, BTreeSet::new());
    let mut histories = Resealer::default();
    loop {
        tokio::time::sleep(sys::jittered(LOOK)).await;
        let store = context.store(DataClass::Config);
        if store.leads().is_none() && store.mode() == Mode::Cp {
            done = None;
            continue;
        }
        let now = (newest(store), seals.present());
        if done == Some(now) {
            continue;
        }
        let (mut is_whole, mut damaged) =
            (histories.reseal_all(context, seals).await, BTreeSet::new());
        for (key, value) in store.sites(u64::MAX) {
            let (Some(site), Some(value)) = (key.strip_prefix(SITE), value) else { continue };
            match reseal(seals, site, &value) {
                Ok(None) => {}
                Ok(Some(_)) => is_whole &= seal(context, seals, &key).await,
                Err(error) => {
                    if !unreadable.contains(&key) {
                        tracing::error!(%error, "cannot decrypt the secrets of a site");
                    }
                    damaged.insert(key);
                }
            }
        }
        unreadable = damaged;
        done = is_whole.then_some(now);
    }
}

/// Changes with the sites; in `ap` mode with everything.
fn newest(store: &dyn ControlStore) -> (u64, usize) {
    if store.mode() == Mode::Ap {
        return (store.state().last, 0);
    }
    let sites = store.registers(SITE);
    (sites.iter().map(|(_, revision)| revision.seq).max().unwrap_or_default(), sites.len())
}

/// Seals the secrets in a register, and returns whether that is done.
async fn seal(context: &Context, seals: &Seals, key: &str) -> bool {
    let is_in_conflict = context.exchanged(DataClass::Config).is_some_and(|store| {
        store.log.register(key).is_some_and(|register| register.is_in_conflict())
    });
    if is_in_conflict {
        return true;
    }
    let sealed = async {
        let store = context.store(DataClass::Config);
        let Some(held) = store.register(key).await? else { return Ok(()) };
        let site = key.strip_prefix(SITE).unwrap_or(key);
        let sealed = held.value.as_ref().map(|value| reseal(seals, site, value));
        let Some(Ok(Some(value))) = sealed else { return Ok(()) };
        let condition = Condition::Revisions(vec![held.seq]);
        let by = context.config.name.to_string();
        store.change(Change { key: key.to_owned(), value: Some(value), condition, by }).await?;
        tracing::info!(key, "encrypted the secrets of a site");
        Ok(())
    };
    match sealed.await {
        Ok(()) => true,
        // Another replica has not said yet that it reads them, or was faster.
        Err(Denied::Older(_) | Denied::Refused(Refused::Conflict { .. }) | Denied::NotLeader) => {
            false
        }
        Err(denied) => {
            tracing::warn!(key, %denied, "cannot encrypt the secrets of a site; retrying");
            false
        }
    }
}
