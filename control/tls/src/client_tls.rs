//! TLS termination at edges and front doors: certificates from files, from the control plane and
//! from a local CA, and session tickets.
//!
//! A node uses its own ticket keys, persisted in its state directory, until the control plane sends
//! keys that all nodes share. [`ClientTls::renew`] refreshes this node's own certificates and keys;
//! [`ClientTls::install_shared`] installs those of the control plane.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::tls::{CertificateFiles, Tls as Config, TlsVersion};
use parking_lot::{Mutex, MutexGuard};
use rustls::ServerConfig;
use tracing::{error, info, warn};

use crate::cert_resolver::CertResolver;
use crate::certificate_files::{ReloadResult, WatchedCertificates};
use crate::client_roots::ClientRoots;
use crate::config::{MinTlsVersion, for_clients, for_mtls_clients};
use crate::error::TlsError;
use crate::local_ca::LocalCa;
use crate::shared_secrets::TlsUpdate;
use crate::ticket_key_store::TicketKeyStore;
use crate::tickets::{TicketKeys, Ticketer};

/// The source name of certificates from files, in [`CertResolver`].
const FILES_SOURCE: &str = "files";
/// The source name of the control plane's certificates. It sorts after the files: clients without
/// SNI get a certificate from a file first, and for a name in both sources the ACME certificate
/// wins.
const ACME_SOURCE: &str = "ordered";
/// The file with the ticket keys, in the state directory.
const TICKETS_FILE: &str = "tickets";

/// The certificates, session ticket keys and rustls configuration for client connections.
#[derive(Debug)]
pub struct ClientTls {
    /// Certificates by name.
    pub names: Arc<CertResolver>,
    /// Encrypts session tickets.
    pub tickets: Arc<Ticketer>,
    /// The rustls configuration for handshakes.
    pub config: Arc<ServerConfig>,
    min_version: MinTlsVersion,
    /// Locked while files are read, which may take long: the stream of purges must not wait for that.
    files: Mutex<WatchedCertificates>,
    /// A copy of the errors in `files`, so that the status does not wait for that lock.
    file_errors: Mutex<Vec<(PathBuf, String)>>,
    ticket_state: Mutex<TicketState>,
}

/// This node's own ticket keys, which it has to rotate.
#[derive(Debug)]
struct TicketState {
    secrets: TicketKeyStore,
    /// Whether the control plane's keys are used instead.
    shares_tickets: bool,
}

impl ClientTls {
    /// Loads certificates and ticket keys. `now` and `clock` give the Unix time. Without `state`,
    /// sessions do not resume after a restart.
    ///
    /// # Errors
    /// If a certificate cannot be used.
    pub fn read(
        tls: &Config,
        certificates: &[CertificateFiles],
        state: Option<&Path>,
        now: Duration,
        clock: fn() -> Duration,
    ) -> Result<Self, TlsError> {
        let files = Self::load_files(certificates)?;
        let local = tls.local_authority.as_deref().map(|dir| LocalCa::read(dir, clock));
        let names = Arc::new(CertResolver::new(local.transpose()?));
        names.update_time(now);
        names.replace_from(FILES_SOURCE, files.certificates());
        let path = state.map(|dir| dir.join(TICKETS_FILE));
        let (secrets, problem) = TicketKeyStore::open(path, now)?;
        if let Some(problem) = problem {
            warn!(%problem, "TLS sessions do not resume after a restart");
        }
        let tickets = Arc::new(Ticketer::new(secrets.secrets())?);
        let min_version = match tls.min_version {
            TlsVersion::Tls12 => MinTlsVersion::Tls12,
            TlsVersion::Tls13 => MinTlsVersion::Tls13,
        };
        let config = for_clients(Arc::clone(&names), Arc::clone(&tickets), min_version)?;
        let files = Mutex::new(files);
        let ticket_state = TicketState { secrets, shares_tickets: false };
        let config = Arc::new(config);
        let ticket_state = Mutex::new(ticket_state);
        Ok(Self {
            names,
            tickets,
            config,
            min_version,
            files,
            file_errors: Mutex::default(),
            ticket_state,
        })
    }

    /// Builds the configuration to use instead of [`Self::config`] for a handshake that requests a
    /// client certificate issued by `roots`.
    ///
    /// # Errors
    /// If rustls does not support the TLS versions.
    pub fn mtls_config(&self, roots: &ClientRoots) -> Result<Arc<ServerConfig>, TlsError> {
        for_mtls_clients(roots, &self.config, self.min_version).map(Arc::new)
    }

    /// Reads the certificates in these files.
    ///
    /// # Errors
    /// If one of them cannot be used.
    pub fn load_files(certificates: &[CertificateFiles]) -> Result<WatchedCertificates, TlsError> {
        WatchedCertificates::open(
            certificates.iter().map(|pair| (pair.chain.clone(), pair.key.clone())),
        )
    }

    /// Replaces the certificates that come from files.
    pub fn replace_files(&self, files: WatchedCertificates) {
        let mut current = self.files.lock();
        *current = files;
        self.file_errors.lock().clear();
        self.names.replace_from(FILES_SOURCE, current.certificates());
    }

    /// Lists certificate problems for the node's status, as (code, subject, message). `now` is the
    /// Unix time.
    pub fn list_problems(&self, now: Duration) -> Vec<(&'static str, String, String)> {
        let expiring = self.names.list_expiring(now).into_iter().map(|(name, expires)| {
            let message = match expires.checked_sub(now) {
                Some(remaining) => {
                    format!("its certificate expires in {} h", remaining.as_secs() / 3_600)
                }
                None => "its certificate has expired".to_owned(),
            };
            ("certificate_expiring", name, message)
        });
        let errors = self.file_errors.lock().clone().into_iter();
        let errors = errors.map(|(file, why)| ("file_rejected", file.display().to_string(), why));
        let fallbacks = self.names.list_fallbacks().into_iter().map(|(name, expires)| {
            let days = expires.saturating_sub(now).as_secs() / 86_400;
            let message = format!(
                "its only certificate has {days} days left and is not renewed: its site no longer \
                 has certificate = \"acme\""
            );
            ("certificate_not_renewed", name, message)
        });
        expiring.chain(errors).chain(fallbacks).collect()
    }

    /// Reloads renewed certificates, and rotates the ticket keys when that is due. Blocks on file
    /// I/O.
    pub fn renew(&self, now: Duration) {
        let mut files = self.files.lock();
        for (chain, change) in files.reload(now) {
            let chain = chain.display();
            match change {
                ReloadResult::Renewed(certificate) => {
                    self.names.replace_from(FILES_SOURCE, files.certificates());
                    let names = certificate.names.join(" ");
                    info!(target: "event", %chain, names, "certificate renewed");
                }
                ReloadResult::Failed(problem) => {
                    error!(target: "event", %chain, %problem, "certificate not reloaded; keeping the previous one");
                }
            }
        }
        *self.file_errors.lock() = files.list_errors();
        drop(files);
        self.names.update_time(now);
        let mut ticket_state = self.lock_ticket_state();
        match ticket_state.secrets.rotate(now) {
            Ok(false) => return,
            Ok(true) => {}
            Err(problem) => warn!(%problem, "TLS sessions do not resume after a restart"),
        }
        if !ticket_state.shares_tickets {
            self.set_ticket_keys(ticket_state.secrets.secrets());
        }
    }

    /// Installs the control plane's certificates and its ticket keys, with which sessions resume at
    /// every node. The certificate of a site that no longer `uses_acme` becomes a fallback, so that
    /// a mistake in a site does not end its HTTPS.
    pub fn install_shared(&self, update: TlsUpdate, uses_acme: impl Fn(&str) -> bool) {
        let TlsUpdate { certificates, tickets } = update;
        let (ordered, fallbacks): (BTreeMap<_, _>, BTreeMap<_, _>) =
            certificates.into_iter().partition(|(site, _)| uses_acme(site));
        self.names.replace_with_fallbacks(
            ACME_SOURCE,
            ordered.into_values().collect(),
            fallbacks.into_values().collect(),
        );
        let mut ticket_state = self.lock_ticket_state();
        ticket_state.shares_tickets = tickets.is_some();
        self.set_ticket_keys(tickets.unwrap_or_else(|| ticket_state.secrets.secrets()));
    }

    /// Sets the hosts whose certificates the local CA issues.
    pub fn set_local_hosts(&self, hosts: BTreeSet<String>) {
        for host in self.names.set_local_hosts(hosts) {
            warn!(
                host,
                "tls.local_authority does not apply to this host of a site: other certificates are used, if any"
            );
        }
    }

    fn lock_ticket_state(&self) -> MutexGuard<'_, TicketState> {
        self.ticket_state.lock()
    }

    /// Replaces the ticket keys. Keys from every source go through this function.
    fn set_ticket_keys(&self, secrets: TicketKeys) {
        if let Err(error) = self.tickets.set_keys(secrets) {
            warn!(%error, "the previous session ticket keys stay in use");
        }
    }
}
