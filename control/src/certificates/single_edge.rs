//! Orders the certificates of an edge without a control plane, with the same [`Renewer`] as a replica.
//!
//! | file in `acme.state` | content |
//! | --- | --- |
//! | `certificates.json` | the registers: see [`file_board`](super::file_board) |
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
use meridian_control_node::sys;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_tls::kept_secrets::write_secret;
use meridian_control_tls::seal::Seals;
use meridian_control_tls::site_tls::{PREFIX, SingleEdge};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::certificates::board::Board;
use crate::certificates::ca::Ca;
use crate::certificates::file_board::{FILE, FileBoard, POLL, Stored};
use crate::certificates::records::{describe_site, list_unprovable, read};
use crate::certificates::renewal::Renewer;
use crate::certificates::views::view;
use crate::error::RunError;

/// The codes of problems, as replicas report them.
const FAILED: &str = "certificate_order_failed";
const INCOMPLETE: &str = "certificate_incomplete";
/// The subject of problems that concern all sites.
const STATE: &str = "acme.state";

/// The certificate orders of a single edge.
pub struct EdgeOrders {
    state: PathBuf,
    seals: Arc<Seals>,
    ca: Ca,
    /// As of the start.
    stored: Stored,
}

impl EdgeOrders {
    /// Reads `acme.state`, and creates it at the first start. The edge needs its encryption key, so this comes
    /// first. Blocks.
    ///
    /// # Errors
    /// If the state or a file of `acme` cannot be used.
    pub fn open(acme: &EdgeAcme) -> Result<Self, RunError> {
        let ca = Ca::read(&acme.to_replica_settings())?;
        create_state(acme).map_err(|error| describe_error(acme, error))?;
        let (seals, stored) = read_state(acme)?;
        Ok(Self { state: acme.state.clone(), seals: Arc::new(seals), ca, stored })
    }

    /// Reads what [`Self::open`] would, and writes nothing. Blocks.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn check_files(acme: &EdgeAcme) -> Result<(), RunError> {
        Ca::read(&acme.to_replica_settings())?;
        if is_new(acme) { Ok(()) } else { read_state(acme).map(drop) }
    }

    /// Those of `hosts` that no certificate is ordered for.
    pub fn list_unprovable(acme: &EdgeAcme, hosts: &[String]) -> Vec<String> {
        list_unprovable(&describe_site(hosts, acme.challenge), &acme.profile)
    }

    /// Gives `edge` the stored certificates at once. The future then orders and renews them, until `stop` or an upgrade.
    pub fn start(
        self,
        edge: Arc<dyn SingleEdge>,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send {
        self.stored.publish(&*edge);
        async move {
            // Cancel safe: registers say how far each order is.
            tokio::select! {
                biased; // a process that ends must not begin an order
                () = stop.cancelled() => {}
                () = handover::replaced() => {}
                () = self.order_certificates(edge) => {}
            }
        }
    }

    async fn order_certificates(self, edge: Arc<dyn SingleEdge>) {
        handover::reached(Step::Begun).await; // until then the CA would reach the old process
        let board = loop {
            let (state, reader) = (self.state.clone(), Arc::clone(&edge));
            let taken = sys::blocking(move || take_board(&state, reader)).await;
            match taken.map_err(io::Error::other).flatten() {
                Ok(board) => break Arc::new(board),
                Err(error) => {
                    let message = format!("this process orders no certificates: {error}");
                    edge.replace_problems(FAILED, [(STATE.to_owned(), message)].into());
                }
            }
            sleep(POLL).await;
        };
        // Without its sites, the first pass would mark every certificate as unwanted.
        let mut hosts = edge.list_hosts().unwrap_or_default();
        let challenge = self.ca.challenge;
        board.set_sites(&hosts, challenge);
        let renewer = Renewer::new(Arc::clone(&board), self.seals, self.ca, "edge".to_owned());
        let follow_edge = async {
            let mut last = board.last();
            loop {
                last.mark_unchanged();
                report_problems(&renewer, &*edge);
                while !last.has_changed().unwrap_or(true) {
                    sleep(POLL).await;
                    if let Some(changed) = edge.list_hosts().filter(|now| *now != hosts) {
                        hosts.clone_from(&changed);
                        let board = Arc::clone(&board);
                        drop(sys::blocking(move || board.set_sites(&changed, challenge)).await);
                    }
                }
            }
        };
        tokio::select! { () = renewer.run() => {}, () = follow_edge => {} }
    }
}

/// Gives `edge` what is stored now, and returns the board unless another process has it. Blocks.
fn take_board(state: &Path, edge: Arc<dyn SingleEdge>) -> io::Result<FileBoard> {
    let lock = lock_state(state); // first, so that no write comes after the read
    let stored = Stored::read(state)?;
    stored.publish(&*edge);
    Ok(FileBoard::new(state, lock?, stored, edge))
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

/// A new key must never replace a lost one: nothing that is stored would open.
fn is_new(acme: &EdgeAcme) -> bool {
    !acme.encryption_key_file().exists() && !acme.state.join(FILE).exists()
}

fn create_state(acme: &EdgeAcme) -> io::Result<()> {
    if !is_new(acme) {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&acme.state)?;
    let _lock = lock_state(&acme.state)?;
    if !is_new(acme) {
        return Ok(()); // another process was faster
    }
    let mut key = [0; 32];
    aws_lc_rs::rand::fill(&mut key).map_err(|_unspecified| io::Error::other("no randomness"))?;
    let key = hex::encode(&key);
    write_secret(&acme.encryption_key_file(), &format!("{key}\n"))
}

fn read_state(acme: &EdgeAcme) -> Result<(Seals, Stored), RunError> {
    let seals = Seals::read(&acme.encryption_key_file());
    let seals = seals.map_err(|error| describe_error(acme, error))?;
    let stored = Stored::read(&acme.state).map_err(|error| describe_error(acme, error))?;
    Ok((seals, stored))
}

fn describe_error(acme: &EdgeAcme, why: impl ToString) -> RunError {
    RunError::AcmeState { folder: acme.state.clone(), why: why.to_string() }
}

fn report_problems(renewer: &Renewer<Arc<FileBoard>>, edge: &dyn SingleEdge) {
    let Renewer { board, seals, ca, .. } = renewer;
    let (sites, tls) = (board.registers("site/"), board.registers(PREFIX));
    let (mut failed, mut incomplete) = (BTreeMap::new(), BTreeMap::new());
    failed.extend(board.write_error.lock().clone().map(|error| (STATE.to_owned(), error)));
    for (name, site) in read(seals, &ca.directory, &ca.profile, &sites, &tls) {
        let status = view(name.clone(), site, ca.validation());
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
