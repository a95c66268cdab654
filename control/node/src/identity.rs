//! Who this node is to the others: its certificate, and the authority of the cluster.
//!
//! Nodes get their certificates one by one. Until `strict` is set, a node with a certificate still speaks clear
//! text with one that has none: it tries TLS first, and remembers for [`REMEMBERED`] which node answered in
//! clear text.
//!
//! # Invariants
//! - Changed files count from the next handshake on. While they cannot be used, or are not valid, the last good
//!   ones stay.
//! - With `strict`, no connection to a node is in clear text.
//! - Only an answer in clear text leads to clear text: a failed handshake, or a connection that ends, does not.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::identity::Identity as Config;
use meridian_control_tls::certificate::Certificate;
use meridian_control_tls::config::{for_nodes_and_programs, to_nodes};
use meridian_control_tls::error::TlsError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use parking_lot::{Mutex, MutexGuard};
use rustls::{ClientConfig, InvalidMessage, ServerConfig};

use crate::server_tls::Tls;
use crate::stream::{Handshake, Stream};
use crate::sys::{self, TcpStream};

/// How long a node that answered in clear text is not asked for TLS again.
pub const REMEMBERED: Duration = Duration::from_secs(10);

/// Nodes that are remembered; beyond that, all are forgotten.
const MAX_REMEMBERED: usize = 4_096;

/// Interval between looks at the files.
const LOOK: Duration = Duration::from_secs(1);

/// The time before the end of a certificate in which the log reminds of it, once a day.
const RENEWAL: Duration = Duration::from_secs(30 * DAY.as_secs());

const DAY: Duration = Duration::from_secs(86_400);

/// Why a strict node refuses a token.
pub const IN_CLEAR_TEXT: &str = "tokens from other machines are refused over plain HTTP \
                                 (identity.strict = true): use https with the CA of this cluster";

/// The identity of this node, if it has one. Without one, all connections are in clear text.
#[derive(Debug, Clone, Default)]
pub struct Identity(Option<Arc<Own>>);

#[derive(Debug)]
struct Own {
    role: NodeRole,
    config: Config,
    files: Mutex<Files>,
    /// Addresses of nodes that answered in clear text, and until when that counts.
    clear_text: Mutex<BTreeMap<String, Instant>>,
}

/// What was read last.
#[derive(Debug)]
struct Files {
    loaded: Loaded,
    /// A new certificate that is not valid, while the old one is. The clock may be wrong.
    waiting: Option<Loaded>,
    stamps: [Option<Stamp>; 3],
    looked: Instant,
    reminded: Option<Instant>,
}

#[derive(Debug, Clone)]
struct Loaded {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    certificate: Arc<Certificate>,
}

/// Differs after each change of a file, its permissions included: its inode, time and length.
type Stamp = (u64, i64, i64, u64);

/// Why an identity cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("identity: {}: {why}", file.display())]
pub struct IdentityError {
    /// The file.
    pub file: PathBuf,
    /// The error, with the remedy.
    pub why: String,
}

/// Why a client may not use what is only for nodes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stranger {
    /// It has shown no certificate.
    #[error("a node certificate of this cluster is required (identity.strict = true)")]
    NoCertificate,
    /// Its certificate is of another role.
    #[error("the certificate of {0} has the wrong role for this request")]
    OtherRole(String),
}

impl Identity {
    /// Reads the files in `config`, if there is any, for a node with this role. Blocks.
    ///
    /// # Errors
    /// If they cannot be used. An expired certificate can: without other nodes a node still serves clients.
    pub fn read(config: Option<&Config>, role: NodeRole) -> Result<Self, IdentityError> {
        let Some(config) = config.cloned() else { return Ok(Self::default()) };
        let (stamps, loaded) = (stamps(&config), load(&config, role)?);
        let files = Files { loaded, waiting: None, stamps, looked: sys::now(), reminded: None };
        let own = Own { role, config, files: Mutex::new(files), clear_text: Mutex::default() };
        own.remind(&mut own.files());
        Ok(Self(Some(Arc::new(own))))
    }

    /// TLS for a listener of this node.
    pub fn tls(&self) -> Option<Tls> {
        let own = Arc::clone(self.0.as_ref()?);
        Some(Tls::new(move || own.current().server))
    }

    /// The configuration for a handshake that another node begins now.
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        Some(self.0.as_ref()?.current().server)
    }

    /// Takes over changed files, and reminds of the end of the certificate. Each handshake does so, too, but nodes
    /// may stay connected for months. Reads files.
    pub fn look(&self) {
        if let Some(own) = &self.0 {
            drop(own.current());
        }
    }

    /// Until when the certificate of this node counts, since 1970.
    pub fn expires(&self) -> Option<Duration> {
        Some(self.0.as_ref()?.files().loaded.certificate.expires)
    }

    /// Whether nodes without a certificate are refused.
    pub fn is_strict(&self) -> bool {
        self.0.as_ref().is_some_and(|own| own.config.strict)
    }

    /// Like [`Self::admit`], without the reason.
    pub fn admits(&self, handshake: Option<&Handshake>, roles: &[NodeRole]) -> bool {
        match handshake.map(|handshake| handshake.peer_names.as_slice()) {
            None | Some([]) => !self.is_strict(),
            Some(names) => NodeRole::of(names).is_some_and(|role| roles.contains(&role)),
        }
    }

    /// Checks whether the client of a connection with this handshake may use what is only for nodes with one
    /// of these `roles`.
    ///
    /// # Errors
    /// If its certificate has another role; or if it has none, and this node is strict.
    pub fn admit(&self, handshake: Option<&Handshake>, roles: &[NodeRole]) -> Result<(), Stranger> {
        if self.admits(handshake, roles) {
            return Ok(());
        }
        match handshake.map(|handshake| handshake.peer_names.as_slice()) {
            None | Some([]) => Err(Stranger::NoCertificate),
            Some(names) => Err(Stranger::OtherRole(names.join(", "))),
        }
    }

    /// Connects to the node at `address`, which is `host:port` and must have this role. The caller limits the
    /// time.
    ///
    /// # Errors
    /// If there is no connection, or if another node listens there.
    pub async fn connect(&self, address: &str, role: NodeRole) -> io::Result<Stream> {
        self.connect_by(address, role, || sys::connect(address)).await
    }

    /// Like [`Self::connect`], over connections that `dial` opens.
    ///
    /// # Errors
    /// Like [`Self::connect`].
    pub async fn connect_by<D: Future<Output = io::Result<TcpStream>>>(
        &self,
        address: &str,
        role: NodeRole,
        dial: impl Fn() -> D,
    ) -> io::Result<Stream> {
        let Some(own) = &self.0 else { return dial().await.map(Stream::Clear) };
        if own.answered_in_clear_text(address) {
            return match dial().await {
                Ok(stream) => Ok(Stream::Clear(stream)),
                Err(error) => {
                    self.forget(address); // it may be back with a certificate
                    Err(error)
                }
            };
        }
        let stream = Stream::Clear(dial().await?);
        match stream.secure(own.current().client, role.server_name()).await {
            Err(error) if !own.config.strict && is_clear_text(&error) => {
                own.remember(address);
                dial().await.map(Stream::Clear)
            }
            Err(error) => Err(error),
            Ok(stream) => {
                own.clear_text().remove(address);
                Ok(stream)
            }
        }
    }

    /// Asks the node at `address` for TLS again: a connection to it has ended, so it may have restarted with a
    /// certificate.
    pub fn forget(&self, address: &str) {
        if let Some(own) = &self.0
            && let Some(until) = own.clear_text().get_mut(address)
        {
            *until = sys::now();
        }
    }

    /// Whether a token may come over a connection from `from` with this handshake. A strict node takes none in
    /// clear text, except from programs on its own machine.
    pub fn takes_tokens(&self, handshake: Option<&Handshake>, from: IpAddr) -> bool {
        !self.is_strict() || handshake.is_some() || from.to_canonical().is_loopback()
    }
}

impl Own {
    fn files(&self) -> MutexGuard<'_, Files> {
        // Each change is one assignment, so a panic leaves it whole.
        self.files.lock()
    }

    fn clear_text(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.clear_text.lock()
    }

    fn answered_in_clear_text(&self, address: &str) -> bool {
        !self.config.strict
            && self.clear_text().get(address).is_some_and(|until| sys::now() < *until)
    }

    fn remember(&self, address: &str) {
        let mut clear_text = self.clear_text();
        if clear_text.len() >= MAX_REMEMBERED {
            clear_text.clear();
        }
        if clear_text.insert(address.to_owned(), sys::now() + REMEMBERED).is_none() {
            tracing::info!(address, "node presented no certificate; continuing without TLS");
        }
    }

    /// For a handshake that begins now. Looks at the files, which are small and on this machine.
    fn current(&self) -> Loaded {
        let (now, mut files) = (sys::now(), self.files());
        if now.saturating_duration_since(files.looked) >= LOOK {
            files.looked = now;
            self.look(&mut files);
            self.remind(&mut files);
        }
        files.loaded.clone()
    }

    fn look(&self, files: &mut Files) {
        let stamps = stamps(&self.config);
        let is_new = stamps != files.stamps;
        if is_new {
            files.stamps = stamps;
            files.waiting = match load(&self.config, self.role) {
                Ok(loaded) => Some(loaded),
                // The files are replaced one by one.
                Err(error) => {
                    tracing::warn!(%error, "cannot use the new node certificate yet");
                    None
                }
            };
        }
        let Some(new) = files.waiting.take() else { return };
        let now = sys::wall();
        match new.certificate.valid_at(now) {
            Err(error) if files.loaded.certificate.valid_at(now).is_ok() => {
                if is_new {
                    let file = self.config.certificate_file();
                    let error = broken(&file, error);
                    tracing::warn!(%error, "cannot use the new node certificate yet");
                }
                files.waiting = Some(new);
            }
            _ => {
                files.loaded = new;
                tracing::info!(days = days_left(&files.loaded), "node certificate reloaded");
            }
        }
    }

    fn remind(&self, files: &mut Files) {
        let (now, left) =
            (sys::now(), files.loaded.certificate.expires.saturating_sub(sys::wall()));
        let is_recent = |at: Instant| now.saturating_duration_since(at) < DAY;
        if left >= RENEWAL || files.reminded.is_some_and(is_recent) {
            return;
        }
        files.reminded = Some(now);
        let file = self.config.certificate_file();
        let (file, days) = (file.display(), days_left(&files.loaded));
        if left.is_zero() {
            tracing::error!(%file, "node certificate has expired: meridian identity renew");
        } else {
            tracing::warn!(%file, days, "node certificate expires soon: meridian identity renew");
        }
    }
}

fn days_left(loaded: &Loaded) -> u64 {
    loaded.certificate.expires.saturating_sub(sys::wall()).as_secs() / DAY.as_secs()
}

fn stamps(config: &Config) -> [Option<Stamp>; 3] {
    let stamp = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        Some((file.ino(), file.ctime(), file.ctime_nsec(), file.len()))
    };
    [stamp(&config.certificate_file()), stamp(&config.key_file()), stamp(&config.authority)]
}

fn load(config: &Config, role: NodeRole) -> Result<Loaded, IdentityError> {
    let (file, key) = (config.certificate_file(), config.key_file());
    let own = Certificate::from_files(&file, &key).map_err(|error| {
        let of_key = matches!(
            &error,
            TlsError::Read { path, .. } | TlsError::Exposed { path } if *path == key
        );
        broken(if of_key { &key } else { &file }, error)
    })?;
    let authority = roots::file(&config.authority).map_err(|e| broken(&config.authority, e))?;
    if NodeRole::of(&own.names) != Some(role) {
        let (names, role) = (own.names.join(", "), role.as_str());
        let why = format!("is for {names}, not for a node with the role {role}");
        return Err(IdentityError { file, why });
    }
    let configurations = || {
        let server = for_nodes_and_programs(&own, Arc::clone(&authority))?;
        Ok((server, to_nodes(&own, Arc::clone(&authority))?))
    };
    let (server, client) = configurations().map_err(|error| broken(&file, error))?;
    Ok(Loaded { server: Arc::new(server), client: Arc::new(client), certificate: Arc::new(own) })
}

fn broken(file: &Path, error: TlsError) -> IdentityError {
    let why = match error {
        TlsError::Read { source, .. } => format!("cannot be read: {source}"),
        TlsError::Exposed { .. } => "other accounts can read this key: chmod 600".to_owned(),
        other => other.to_string(),
    };
    IdentityError { file: file.to_owned(), why }
}

/// Whether the other side answered a handshake with something that is no TLS.
fn is_clear_text(error: &io::Error) -> bool {
    let error = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
    matches!(error, Some(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::authority::{Authority, Scope};

    use super::*;

    #[test]
    fn a_good_certificate_stays_until_the_new_one_is_valid() {
        let (dir, now) = (tempfile::tempdir().unwrap(), sys::wall());
        let path = |file: &str| dir.path().join(file);
        let config = Config { own: path("fra-1"), authority: path("ca.pem"), strict: false };
        let authority = Authority::new("ours", Scope::Everything, now).unwrap();
        fs::write(&config.authority, &authority.certificate).unwrap();
        let write = |made: Duration, days: u32| {
            let lifetime = DAY * days + DAY / 2;
            let names = ["fra-1", NodeRole::Edge.name()];
            let made = authority.issue(&names, lifetime, made).unwrap();
            fs::write(config.key_file(), made.key).unwrap();
            fs::set_permissions(config.key_file(), Permissions::from_mode(0o600)).unwrap();
            fs::write(config.certificate_file(), made.chain).unwrap();
        };
        write(now - DAY * 9, 1);
        let identity = Identity::read(Some(&config), NodeRole::Edge).unwrap();
        let own = identity.0.as_ref().unwrap();
        let (expired, early) = (now - DAY * 9, now + DAY * 9);
        for (made, days, want) in [(now, 50, 50), (expired, 2, 50), (early, 70, 50), (now, 60, 60)]
        {
            write(made, days);
            let mut files = own.files();
            files.stamps = [None; 3]; // the times of files are coarse
            own.look(&mut files);
            assert_eq!(days_left(&files.loaded), want, "{days} days");
            own.look(&mut files);
            assert_eq!(days_left(&files.loaded), want, "{days} days, unchanged files");
        }
    }
}
