//! An authority that the clients of this process trust, certificates of it, and streams over TLS.

use std::fmt::Debug;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use meridian_control_tls::authority::{Authority, IssuedCertificate, Scope};
use meridian_control_tls::config::for_origins;
use meridian_control_tls::roots;
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

static AUTHORITY: LazyLock<Authority> =
    LazyLock::new(|| Authority::new("tests", Scope::Everything, now()).unwrap());

/// A connection, over TLS or not.
pub trait Stream: AsyncRead + AsyncWrite + Debug + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Debug + Send + Unpin> Stream for S {}

fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap()
}

/// Issues a certificate for these names, valid for `days`.
pub fn issue_identity(names: &[&str], days: u32) -> IssuedCertificate {
    AUTHORITY.issue(names, Duration::from_secs(86_400) * days, now()).unwrap()
}

/// Saves a new certificate for `names` as `NAME.pem` and `NAME.key`.
pub fn save_certificate(folder: &Path, name: &str, names: &[&str]) -> (PathBuf, PathBuf) {
    write_files(folder, name, issue_identity(names, 30))
}

/// Like [`save_certificate`], with an RSA key and a longer validity.
pub fn save_rsa(folder: &Path, name: &str, names: &[&str]) -> (PathBuf, PathBuf) {
    let key = KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap();
    let lifetime = Duration::from_secs(90 * 86_400);
    write_files(folder, name, AUTHORITY.issue_for_key(&key, names, lifetime, now()).unwrap())
}

/// Saves `identity` as `NAME.pem` and `NAME.key`.
pub fn write_files(folder: &Path, name: &str, identity: IssuedCertificate) -> (PathBuf, PathBuf) {
    let (chain, key) = (folder.join(format!("{name}.pem")), folder.join(format!("{name}.key")));
    fs::write(&chain, identity.chain).unwrap();
    fs::write(&key, identity.key).unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    (chain, key)
}

/// The CA certificate in PEM.
pub fn root_pem() -> &'static str {
    &AUTHORITY.certificate
}

/// The configuration of a client that trusts the test CA and offers these ALPN protocols.
pub fn client_config(protocols: &[&[u8]]) -> ClientConfig {
    let roots = roots::from_pem(root_pem().as_bytes()).unwrap();
    let mut settings = for_origins(roots, None, false).unwrap();
    settings.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    settings
}

/// Performs a TLS handshake with the server `name`, a host name or an IP address.
pub async fn tls_handshake<S: Stream>(
    stream: S,
    name: &str,
    settings: impl Into<Arc<ClientConfig>>,
) -> io::Result<TlsStream<S>> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    TlsConnector::from(settings.into()).connect(name, stream).await
}

/// Connects to the server at `url`, over TLS with these protocols if it is `https`.
pub async fn connect(url: &str, protocols: &[&[u8]]) -> io::Result<Box<dyn Stream>> {
    let authority = url.split_once("://").unwrap().1.trim_end_matches('/');
    let stream = TcpStream::connect(authority).await?;
    stream.set_nodelay(true)?;
    if !url.starts_with("https:") {
        return Ok(Box::new(stream));
    }
    let name = authority.rsplit_once(':').map_or(authority, |(host, _port)| host);
    Ok(Box::new(tls_handshake(stream, name, client_config(protocols)).await?))
}
