//! Orders the certificates of an edge without a control plane, with the same [`Renewer`] as a replica.
//!
//! | file in `acme.state` | content |
//! | --- | --- |
//! | `certificates.json` | the registers: see [`file_store`](super::file_store) |
//! | `encryption-key` | encrypts their values |
//! | `lock` | locked by the process that orders |
//!
//! During an upgrade the old process drops the lock when it stops accepting, and the new one continues its open orders.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_config::edge::acme::EdgeAcme;
use meridian_config::hex;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_node::sys::{self};
use meridian_control_replication::error::RunError;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::site_tls::{StandaloneEdge, TLS_PREFIX};
use meridian_control_tls::ticket_key_store::write_secret;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::certificates::ca::Ca;
use crate::certificates::file_store::{FILE_NAME, FileStore, POLL_INTERVAL, StateFile};
use crate::certificates::records::{describe_site, list_ineligible, read_sites};
use crate::certificates::renewal::Renewer;
use crate::certificates::status::build_status;
use crate::certificates::store::AcmeStore;

/// Problem codes, the same as replicas report.
const FAILED: &str = "certificate_order_failed";
const INCOMPLETE: &str = "certificate_incomplete";
/// The subject of problems that concern all sites.
const STATE: &str = "acme.state";

/// The certificate orders of a single edge.
pub struct EdgeAcmeClient {
    state: PathBuf,
    keyring: Arc<Keyring>,
    ca: Ca,
    /// The state at startup.
    stored: StateFile,
}

impl EdgeAcmeClient {
    /// Reads `acme.state`, and creates it at the first start. Call before starting the edge, which
    /// needs the encryption key in it. Blocks.
    ///
    /// # Errors
    /// If the state or a file of `acme` cannot be used.
    pub fn open(acme: &EdgeAcme) -> Result<Self, RunError> {
        let ca = Ca::load(&acme.to_replica_settings())?;
        create_state(acme).map_err(|error| describe_error(acme, error))?;
        let (keyring, stored) = read_state(acme)?;
        Ok(Self { state: acme.state.clone(), keyring: Arc::new(keyring), ca, stored })
    }

    /// Checks the files that [`Self::open`] reads, without writing anything. Blocks.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn check_files(acme: &EdgeAcme) -> Result<(), RunError> {
        Ca::load(&acme.to_replica_settings())?;
        if is_new(acme) { Ok(()) } else { read_state(acme).map(drop) }
    }

    /// The `hosts` for which no certificate can be ordered.
    pub fn list_ineligible(acme: &EdgeAcme, hosts: &[String]) -> Vec<String> {
        list_ineligible(&describe_site(hosts, acme.challenge), &acme.profile)
    }

    /// Gives `edge` the stored certificates immediately. The future then orders and renews them,
    /// until `stop` or an upgrade.
    pub fn start(
        self,
        edge: Arc<dyn StandaloneEdge>,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send {
        self.stored.publish(&*edge);
        async move {
            // Cancel safe: the progress of each order is stored in registers.
            tokio::select! {
                biased; // a stopping process must not start an order
                () = stop.cancelled() => {}
                () = handover::wait_until_replaced() => {}
                () = self.order_certificates(edge) => {}
            }
        }
    }

    async fn order_certificates(self, edge: Arc<dyn StandaloneEdge>) {
        handover::wait_for(Step::Accepting).await; // until then the CA would reach the old process
        let store = loop {
            let state = self.state.clone();
            let reader = Arc::clone(&edge);
            let acquired = sys::blocking(move || acquire_store(&state, reader)).await;
            match acquired.map_err(io::Error::other).flatten() {
                Ok(store) => break Arc::new(store),
                Err(error) => {
                    let message = format!("this process orders no certificates: {error}");
                    edge.replace_problems(FAILED, [(STATE.to_owned(), message)].into());
                }
            }
            sleep(POLL_INTERVAL).await;
        };
        // Load the sites first, or the first pass would mark every certificate as unwanted.
        let mut hosts = edge.list_hosts().unwrap_or_default();
        let challenge = self.ca.challenge;
        store.set_sites(&hosts, challenge);
        let renewer = Renewer::new(Arc::clone(&store), self.keyring, self.ca, "edge".to_owned());
        let follow_edge = async {
            let mut last = store.watch_log();
            loop {
                last.mark_unchanged();
                report_problems(&renewer, &*edge);
                while !last.has_changed().unwrap_or(true) {
                    sleep(POLL_INTERVAL).await;
                    if let Some(changed) = edge.list_hosts().filter(|current| *current != hosts) {
                        hosts.clone_from(&changed);
                        let store = Arc::clone(&store);
                        drop(sys::blocking(move || store.set_sites(&changed, challenge)).await);
                    }
                }
            }
        };
        tokio::select! { () = renewer.run() => {}, () = follow_edge => {} }
    }
}

/// Gives `edge` the stored state, and returns the store unless another process has locked it.
/// Blocks.
fn acquire_store(state: &Path, edge: Arc<dyn StandaloneEdge>) -> io::Result<FileStore> {
    let lock = lock_state(state); // lock first, so that no write can follow the read
    let stored = StateFile::read(state)?;
    stored.publish(&*edge);
    Ok(FileStore::new(state, lock?, stored, edge))
}

fn lock_state(state: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let file = options.append(true).create(true).mode(0o600).open(state.join("lock"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another process uses the directory; each edge needs its own"))
        }
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Whether there is no state yet. A new key must never replace a lost one: it could not decrypt the
/// stored values.
fn is_new(acme: &EdgeAcme) -> bool {
    !acme.encryption_key_file().exists() && !acme.state.join(FILE_NAME).exists()
}

fn create_state(acme: &EdgeAcme) -> io::Result<()> {
    if !is_new(acme) {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&acme.state)?;
    let _lock = lock_state(&acme.state)?;
    if !is_new(acme) {
        return Ok(()); // another process created it first
    }
    let mut key = [0; 32];
    aws_lc_rs::rand::fill(&mut key).map_err(|_unspecified| io::Error::other("no randomness"))?;
    let key = hex::encode(&key);
    write_secret(&acme.encryption_key_file(), &format!("{key}\n"))
}

fn read_state(acme: &EdgeAcme) -> Result<(Keyring, StateFile), RunError> {
    let keyring = Keyring::read(&acme.encryption_key_file());
    let keyring = keyring.map_err(|error| describe_error(acme, error))?;
    let stored = StateFile::read(&acme.state).map_err(|error| describe_error(acme, error))?;
    Ok((keyring, stored))
}

fn describe_error(acme: &EdgeAcme, why: impl ToString) -> RunError {
    RunError::AcmeState { dir: acme.state.clone(), reason: why.to_string() }
}

fn report_problems(renewer: &Renewer<Arc<FileStore>>, edge: &dyn StandaloneEdge) {
    let Renewer { store, keyring, ca, .. } = renewer;
    let sites = store.registers("site/");
    let tls = store.registers(TLS_PREFIX);
    let mut failed = BTreeMap::new();
    let mut incomplete = BTreeMap::new();
    failed.extend(store.write_error.lock().clone().map(|error| (STATE.to_owned(), error)));
    for (name, site) in read_sites(keyring, &ca.directory, &ca.profile, &sites, &tls) {
        let status = build_status(name.clone(), site, ca.validation());
        if !status.left_out.is_empty() {
            let why = status.rejection.map(|why| format!(": {why}")).unwrap_or_default();
            let message = format!("the CA cannot validate {}{why}", status.left_out.join(", "));
            incomplete.insert(name.clone(), message);
        }
        failed.extend(status.failure.map(|failure| (name, failure)));
    }
    edge.replace_problems(FAILED, failed);
    edge.replace_problems(INCOMPLETE, incomplete);
}
