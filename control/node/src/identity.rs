//! The mTLS identity of this node: its certificate, and the cluster's CA.
//!
//! Nodes get their certificates one by one. Until `strict` is set, a node with a certificate still
//! uses plaintext with a node that has none: it tries TLS first, and remembers for
//! [`PLAINTEXT_TTL`] which node responded in plaintext.
//!
//! # Invariants
//! - Changed files take effect at the next handshake. While they are unusable or not valid, the
//!   last good ones stay.
//! - With `strict`, no connection to a node is in plaintext.
//! - Only a plaintext response causes a fallback to plaintext: a failed handshake or a closed
//!   connection does not.
//! - A revoked certificate authorizes no request, even on an open connection, and no new connection
//!   is made to a node that presents one.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::identity::IdentityConfig;
use meridian_config::units::NodeName;
use meridian_control_tls::certificate::Certificate;
use meridian_control_tls::config::{api_server_config, node_client_config};
use meridian_control_tls::error::TlsError;
use meridian_control_tls::node_role::NodeRole;
use meridian_control_tls::roots;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rustls::{ClientConfig, InvalidMessage, ServerConfig};

use crate::server_tls::Tls;
use crate::stream::{Handshake, Stream};
use crate::sys::{self, TcpStream};

/// How long TLS is not retried with a node that responded in plaintext.
pub const PLAINTEXT_TTL: Duration = Duration::from_secs(10);

/// Max remembered plaintext peers; beyond that, the list is cleared.
const MAX_PLAINTEXT_PEERS: usize = 4_096;

/// Interval between checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long before the certificate expires a daily warning is logged.
const RENEWAL_WINDOW: Duration = Duration::from_secs(30 * DAY.as_secs());

const DAY: Duration = Duration::from_hours(24);

/// Why a strict node rejects a token.
pub const PLAINTEXT_TOKEN_ERROR: &str = "tokens from other machines are refused over plain HTTP \
                                 (identity.strict = true): use https with the CA of this cluster";

/// The removed nodes. The certificates of a name are revoked if they were issued at or before this
/// Unix time, so a later node can have the same name.
pub type Revocations = BTreeMap<NodeName, u64>;

/// The identity of this node, if it has one. Without one, all connections are in clear text.
#[derive(Debug, Clone, Default)]
pub struct Identity(Option<Arc<Inner>>);

#[derive(Debug)]
struct Inner {
    role: NodeRole,
    config: IdentityConfig,
    files: Mutex<Files>,
    /// Addresses of nodes that responded in plaintext, each with the expiry of its entry.
    plaintext_peers: Mutex<BTreeMap<String, Instant>>,
    revoked: RwLock<Revocations>,
}

/// The state of the certificate files as last read.
#[derive(Debug)]
struct Files {
    loaded: LoadedTls,
    /// A reloaded certificate that is outside its validity period while the old one is still valid.
    /// Checked again later, since the clock may be wrong.
    pending: Option<LoadedTls>,
    versions: [Option<FileVersion>; 3],
    checked_at: Instant,
    warned_at: Option<Instant>,
}

#[derive(Debug, Clone)]
struct LoadedTls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
    certificate: Arc<Certificate>,
}

/// Inode, ctime (seconds, nanoseconds) and length of a file. Changes whenever the file or its
/// permissions do.
type FileVersion = (u64, i64, i64, u64);

/// Why an identity cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("identity: {}: {why}", file.display())]
pub struct IdentityError {
    /// The file.
    pub file: PathBuf,
    /// The error, with the remedy.
    pub why: String,
}

/// Why a client may not use a node-only resource.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NodeAuthError {
    /// The client presented no certificate.
    #[error("a node certificate of this cluster is required (identity.strict = true)")]
    NoCertificate,
    /// The client's certificate is for another role.
    #[error("the certificate of {0} has the wrong role for this request")]
    WrongRole(String),
    /// The certificate is that of a removed node.
    #[error("{0} was removed from the cluster, and its certificate is revoked")]
    Revoked(String),
}

impl Identity {
    /// Loads the certificate files named in `config`, if given, for a node with this role. Blocks.
    ///
    /// # Errors
    /// If the files cannot be used. An expired certificate is accepted, because a node can serve
    /// clients without other nodes.
    pub fn read(config: Option<&IdentityConfig>, role: NodeRole) -> Result<Self, IdentityError> {
        let Some(config) = config.cloned() else { return Ok(Self::default()) };
        let versions = read_file_versions(&config);
        let loaded = load_tls(&config, role)?;
        let files =
            Files { loaded, pending: None, versions, checked_at: sys::now(), warned_at: None };
        let inner = Inner {
            role,
            config,
            files: Mutex::new(files),
            plaintext_peers: Mutex::default(),
            revoked: RwLock::default(),
        };
        inner.warn_if_expiring(&mut inner.files());
        Ok(Self(Some(Arc::new(inner))))
    }

    /// TLS for a listener of this node.
    pub fn tls(&self) -> Option<Tls> {
        let inner = Arc::clone(self.0.as_ref()?);
        Some(Tls::new(move || inner.current().server))
    }

    /// Reloads changed files, and warns if the certificate expires soon. Each handshake does so
    /// too, but nodes may stay connected for months. Reads files.
    pub fn refresh(&self) {
        if let Some(inner) = &self.0 {
            drop(inner.current());
        }
    }

    /// When this node's certificate expires, as Unix time.
    pub fn expires_at(&self) -> Option<Duration> {
        Some(self.0.as_ref()?.files().loaded.certificate.expires)
    }

    /// Whether nodes without a certificate are rejected.
    pub fn is_strict(&self) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.config.strict)
    }

    /// Replaces the list of removed nodes.
    pub fn set_revocations(&self, revoked: Revocations) {
        if let Some(inner) = &self.0 {
            *inner.revoked.write() = revoked;
        }
    }

    /// Checks that the peer of this handshake is not a removed node.
    ///
    /// # Errors
    /// If its certificate is revoked.
    pub fn check_revocation(&self, handshake: Option<&Handshake>) -> Result<(), NodeAuthError> {
        let Some((inner, handshake)) = self.0.as_ref().zip(handshake) else { return Ok(()) };
        let revoked = inner.revoked.read();
        let is_revoked = |name: &&String| {
            revoked.get(name.as_str()).is_some_and(|until| handshake.peer_issued <= *until)
        };
        let name = handshake.peer_names.iter().find(is_revoked);
        name.map_or(Ok(()), |name| Err(NodeAuthError::Revoked(name.clone())))
    }

    /// Like [`Self::authorize`], without the reason.
    pub fn is_authorized(&self, handshake: Option<&Handshake>, roles: &[NodeRole]) -> bool {
        match handshake.map(|handshake| handshake.peer_names.as_slice()) {
            None | Some([]) => !self.is_strict(),
            Some(names) => {
                NodeRole::from_names(names).is_some_and(|role| roles.contains(&role))
                    && self.check_revocation(handshake).is_ok()
            }
        }
    }

    /// Checks whether the client of a connection with this handshake may use a resource that is
    /// restricted to nodes with one of these `roles`.
    ///
    /// # Errors
    /// If its certificate has another role or is revoked; or if it has none, and this node is strict.
    pub fn authorize(
        &self,
        handshake: Option<&Handshake>,
        roles: &[NodeRole],
    ) -> Result<(), NodeAuthError> {
        if self.is_authorized(handshake, roles) {
            return Ok(());
        }
        self.check_revocation(handshake)?;
        match handshake.map(|handshake| handshake.peer_names.as_slice()) {
            None | Some([]) => Err(NodeAuthError::NoCertificate),
            Some(names) => Err(NodeAuthError::WrongRole(names.join(", "))),
        }
    }

    /// Connects to the node at `address` (`host:port`), which must have this role. The caller
    /// enforces the timeout.
    ///
    /// # Errors
    /// If connecting fails, or a different or removed node listens there.
    pub async fn connect(&self, address: &str, role: NodeRole) -> io::Result<Stream> {
        self.connect_with(address, role, || sys::connect(address)).await
    }

    /// Like [`Self::connect`], over connections that `dial` opens.
    ///
    /// # Errors
    /// Like [`Self::connect`].
    pub async fn connect_with<D: Future<Output = io::Result<TcpStream>>>(
        &self,
        address: &str,
        role: NodeRole,
        dial: impl Fn() -> D,
    ) -> io::Result<Stream> {
        let Some(inner) = &self.0 else { return dial().await.map(Stream::Plain) };
        if inner.is_plaintext_peer(address) {
            return match dial().await {
                Ok(stream) => Ok(Stream::Plain(stream)),
                Err(error) => {
                    self.expire_plaintext(address); // it may restart with a certificate
                    Err(error)
                }
            };
        }
        let stream = Stream::Plain(dial().await?);
        match stream.connect_tls(inner.current().client, role.server_name()).await {
            Err(error) if !inner.config.strict && is_plaintext_reply(&error) => {
                inner.record_plaintext(address);
                dial().await.map(Stream::Plain)
            }
            Err(error) => Err(error),
            Ok(stream) => {
                inner.plaintext_peers().remove(address);
                self.check_revocation(stream.handshake().as_ref())
                    .map_err(|revoked| io::Error::new(io::ErrorKind::InvalidData, revoked))?;
                Ok(stream)
            }
        }
    }

    /// Makes the next connection to `address` try TLS again: a connection to that node has ended,
    /// so it may have restarted with a certificate.
    pub fn expire_plaintext(&self, address: &str) {
        if let Some(inner) = &self.0
            && let Some(until) = inner.plaintext_peers().get_mut(address)
        {
            *until = sys::now();
        }
    }

    /// Whether a token is accepted on a connection from `from` with this handshake. A strict node
    /// accepts none in plaintext, except from programs on its own machine.
    pub fn accepts_tokens(&self, handshake: Option<&Handshake>, from: IpAddr) -> bool {
        !self.is_strict() || handshake.is_some() || from.to_canonical().is_loopback()
    }
}

impl Inner {
    fn files(&self) -> MutexGuard<'_, Files> {
        // Each change is one assignment, so a panic leaves the state consistent.
        self.files.lock()
    }

    fn plaintext_peers(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.plaintext_peers.lock()
    }

    fn is_plaintext_peer(&self, address: &str) -> bool {
        !self.config.strict
            && self.plaintext_peers().get(address).is_some_and(|until| sys::now() < *until)
    }

    fn record_plaintext(&self, address: &str) {
        let mut plaintext_peers = self.plaintext_peers();
        if plaintext_peers.len() >= MAX_PLAINTEXT_PEERS {
            plaintext_peers.clear();
        }
        if plaintext_peers.insert(address.to_owned(), sys::now() + PLAINTEXT_TTL).is_none() {
            tracing::info!(address, "node presented no certificate; continuing without TLS");
        }
    }

    /// The TLS configuration for a handshake that starts now. Checks the files for changes; they
    /// are small and local.
    fn current(&self) -> LoadedTls {
        let now = sys::now();
        let mut files = self.files();
        if now.saturating_duration_since(files.checked_at) >= CHECK_INTERVAL {
            files.checked_at = now;
            self.reload_if_changed(&mut files);
            self.warn_if_expiring(&mut files);
        }
        files.loaded.clone()
    }

    fn reload_if_changed(&self, files: &mut Files) {
        let versions = read_file_versions(&self.config);
        let is_new = versions != files.versions;
        if is_new {
            files.versions = versions;
            files.pending = match load_tls(&self.config, self.role) {
                Ok(loaded) => Some(loaded),
                // The files are replaced one by one, so they may not match each other yet.
                Err(error) => {
                    tracing::warn!(%error, "cannot use the new node certificate yet");
                    None
                }
            };
        }
        let Some(new) = files.pending.take() else { return };
        let now = sys::wall();
        match new.certificate.check_validity(now) {
            Err(error) if files.loaded.certificate.check_validity(now).is_ok() => {
                if is_new {
                    let file = self.config.certificate_file();
                    let error = file_error(&file, error);
                    tracing::warn!(%error, "cannot use the new node certificate yet");
                }
                files.pending = Some(new);
            }
            _ => {
                files.loaded = new;
                tracing::info!(days = days_left(&files.loaded), "node certificate reloaded");
            }
        }
    }

    fn warn_if_expiring(&self, files: &mut Files) {
        let now = sys::now();
        let left = files.loaded.certificate.expires.saturating_sub(sys::wall());
        let is_recent = |at: Instant| now.saturating_duration_since(at) < DAY;
        if left >= RENEWAL_WINDOW || files.warned_at.is_some_and(is_recent) {
            return;
        }
        files.warned_at = Some(now);
        let file = self.config.certificate_file();
        let file = file.display();
        let days = days_left(&files.loaded);
        let advice = "unless the node joined by invitation, run meridian identity renew";
        if left.is_zero() {
            tracing::error!(%file, "node certificate has expired: {advice}");
        } else {
            tracing::warn!(%file, days, "node certificate expires soon: {advice}");
        }
    }
}

fn days_left(loaded: &LoadedTls) -> u64 {
    loaded.certificate.expires.saturating_sub(sys::wall()).as_secs() / DAY.as_secs()
}

fn read_file_versions(config: &IdentityConfig) -> [Option<FileVersion>; 3] {
    let version = |path: &Path| {
        let file = std::fs::metadata(path).ok()?;
        Some((file.ino(), file.ctime(), file.ctime_nsec(), file.len()))
    };
    [version(&config.certificate_file()), version(&config.key_file()), version(&config.authority)]
}

fn load_tls(config: &IdentityConfig, role: NodeRole) -> Result<LoadedTls, IdentityError> {
    let file = config.certificate_file();
    let key = config.key_file();
    let certificate = Certificate::from_files(&file, &key).map_err(|error| {
        let is_key = matches!(
            &error,
            TlsError::Read { path, .. } | TlsError::Exposed { path } if *path == key
        );
        file_error(if is_key { &key } else { &file }, error)
    })?;
    let authority =
        roots::from_file(&config.authority).map_err(|e| file_error(&config.authority, e))?;
    if NodeRole::from_names(&certificate.names) != Some(role) {
        let names = certificate.names.join(", ");
        let role = role.as_str();
        let why = format!("is for {names}, not for a node with the role {role}");
        return Err(IdentityError { file, why });
    }
    let configurations = || {
        let server = api_server_config(&certificate, Arc::clone(&authority))?;
        Ok((server, node_client_config(&certificate, Arc::clone(&authority))?))
    };
    let (server, client) = configurations().map_err(|error| file_error(&file, error))?;
    Ok(LoadedTls {
        server: Arc::new(server),
        client: Arc::new(client),
        certificate: Arc::new(certificate),
    })
}

fn file_error(file: &Path, error: TlsError) -> IdentityError {
    let why = match error {
        TlsError::Read { source, .. } => format!("cannot be read: {source}"),
        TlsError::Exposed { .. } => "other accounts can read this key: chmod 600".to_owned(),
        other => other.to_string(),
    };
    IdentityError { file: file.to_owned(), why }
}

/// Whether the peer responded to the handshake with something other than TLS.
fn is_plaintext_reply(error: &io::Error) -> bool {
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
        let config =
            IdentityConfig { own: path("fra-1"), authority: path("ca.pem"), strict: false };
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
            files.versions = [None; 3]; // the times of files are coarse
            own.reload_if_changed(&mut files);
            assert_eq!(days_left(&files.loaded), want, "{days} days");
            own.reload_if_changed(&mut files);
            assert_eq!(days_left(&files.loaded), want, "{days} days, unchanged files");
        }
    }
}
