//! What clients of edges and front doors get over HTTPS: certificates from files, from the control plane and from a
//! local authority, and session tickets.
//!
//! The secrets of tickets are those of this node, kept in its folder for state, until the control plane sends some that
//! all nodes share. [`ClientTls::renew`] looks after what is of this node, [`ClientTls::take_over`] takes the rest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_config::tls::{CertificateFiles, Tls as Config, TlsVersion};
use parking_lot::{Mutex, MutexGuard};
use rustls::ServerConfig;
use tracing::{error, info, warn};

use crate::certificate::Certificate;
use crate::client_roots::ClientRoots;
use crate::config::{Least, for_clients, for_clients_of};
use crate::error::TlsError;
use crate::files::{Files, News};
use crate::kept_secrets::KeptSecrets;
use crate::local::Local;
use crate::names::Names;
use crate::tickets::{Secrets, Tickets};

/// The source of certificates from files, among those of [`Names`].
const FILES: &str = "files";
/// Those of the control plane. After `files`: clients that name no host get a certificate from there first, and for
/// a name in both the ordered one counts.
const ORDERED: &str = "ordered";
/// The file for the secrets of tickets, in the folder for state.
const SECRETS: &str = "tickets";

/// See the module.
#[derive(Debug)]
pub struct ClientTls {
    /// Certificates by name.
    pub names: Arc<Names>,
    /// Seals session tickets.
    pub tickets: Arc<Tickets>,
    /// For each handshake.
    pub config: Arc<ServerConfig>,
    least: Least,
    /// Locked while files are read, which may take long: the stream of purges must not wait for that.
    files: Mutex<Files>,
    /// A copy of their errors, so that the status does not wait for that lock either.
    file_errors: Mutex<Vec<(PathBuf, String)>>,
    kept: Mutex<Kept>,
}

/// The secrets of this node, which have to be looked after.
#[derive(Debug)]
struct Kept {
    secrets: KeptSecrets,
    /// Whether the secrets of the control plane count instead.
    shares_tickets: bool,
}

impl ClientTls {
    /// Reads certificates and secrets at `now`, since 1970. `clock` tells the same later. Without `state`, sessions do
    /// not resume after a restart.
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
        let files = Self::open(certificates)?;
        let local = tls.local_authority.as_deref().map(|folder| Local::read(folder, clock));
        let names = Arc::new(Names::new(local.transpose()?));
        names.look(now);
        names.replace_from(FILES, files.certificates());
        let path = state.map(|folder| folder.join(SECRETS));
        let (secrets, problem) = KeptSecrets::open(path, now)?;
        if let Some(problem) = problem {
            warn!(%problem, "TLS sessions do not resume after a restart");
        }
        let tickets = Arc::new(Tickets::new(secrets.secrets())?);
        let least = match tls.min_version {
            TlsVersion::Tls12 => Least::Tls12,
            TlsVersion::Tls13 => Least::Tls13,
        };
        let config = for_clients(Arc::clone(&names), Arc::clone(&tickets), least)?;
        let (files, kept) = (Mutex::new(files), Kept { secrets, shares_tickets: false });
        let (config, kept) = (Arc::new(config), Mutex::new(kept));
        Ok(Self { names, tickets, config, least, files, file_errors: Mutex::default(), kept })
    }

    /// Replaces [`Self::config`] in a handshake that requests a certificate from `roots`.
    ///
    /// # Errors
    /// If rustls does not support the TLS versions.
    pub fn request_certificate(&self, roots: &ClientRoots) -> Result<Arc<ServerConfig>, TlsError> {
        for_clients_of(roots, &self.config, self.least).map(Arc::new)
    }

    /// Reads the certificates in these files.
    ///
    /// # Errors
    /// If one of them cannot be used.
    pub fn open(certificates: &[CertificateFiles]) -> Result<Files, TlsError> {
        Files::open(certificates.iter().map(|pair| (pair.chain.clone(), pair.key.clone())))
    }

    /// Shows the certificates of `files` from now on, in the place of those from other files.
    pub fn show(&self, files: Files) {
        let mut shown = self.files.lock();
        *shown = files;
        self.file_errors.lock().clear();
        self.names.replace_from(FILES, shown.certificates());
    }

    /// Codes, subjects and messages for the status of the node. `now` counts since 1970.
    pub fn list_problems(&self, now: Duration) -> Vec<(&'static str, String, String)> {
        let expiring = self.names.list_expiring(now).into_iter().map(|(name, expires)| {
            let message = match expires.checked_sub(now) {
                Some(left) => format!("its certificate expires in {} h", left.as_secs() / 3_600),
                None => "its certificate has expired".to_owned(),
            };
            ("certificate_expiring", name, message)
        });
        let errors = self.file_errors.lock().clone().into_iter();
        let errors = errors.map(|(file, why)| ("file_rejected", file.display().to_string(), why));
        expiring.chain(errors).collect()
    }

    /// Takes over renewed certificates, and turns the secrets of tickets when that is due. Reads files.
    pub fn renew(&self, now: Duration) {
        let mut files = self.files.lock();
        for (chain, news) in files.look(now) {
            let chain = chain.display();
            match news {
                News::Renewed(certificate) => {
                    self.names.replace_from(FILES, files.certificates());
                    let names = certificate.names.join(" ");
                    info!(target: "event", %chain, names, "certificate renewed");
                }
                News::Stays(problem) => {
                    error!(target: "event", %chain, %problem, "certificate not reloaded; keeping the previous one");
                }
            }
        }
        *self.file_errors.lock() = files.list_errors();
        drop(files);
        self.names.look(now);
        let mut kept = self.kept();
        match kept.secrets.turn(now) {
            Ok(false) => return,
            Ok(true) => {}
            Err(problem) => warn!(%problem, "TLS sessions do not resume after a restart"),
        }
        if !kept.shares_tickets {
            self.turn_in(kept.secrets.secrets());
        }
    }

    /// Shows the certificates of the control plane from now on, and uses its secrets for tickets, with which
    /// sessions resume at every node.
    pub fn take_over(&self, certificates: Vec<Certificate>, tickets: Option<Secrets>) {
        self.names.replace_from(ORDERED, certificates);
        let mut kept = self.kept();
        kept.shares_tickets = tickets.is_some();
        self.turn_in(tickets.unwrap_or_else(|| kept.secrets.secrets()));
    }

    /// Has the local authority make the certificates of `hosts`, whose sites want them from there.
    pub fn make_for(&self, hosts: BTreeSet<String>) {
        for host in self.names.make_for(hosts) {
            warn!(
                host,
                "tls.local_authority does not apply to this host of a site: other certificates are used, if any"
            );
        }
    }

    fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock()
    }

    /// Seals session tickets with `secrets` from now on. All new ones go through here, from any source.
    fn turn_in(&self, secrets: Secrets) {
        if let Err(error) = self.tickets.turn(secrets) {
            warn!(%error, "the previous session ticket keys stay in use");
        }
    }
}
