//! The directory that `meridian init` and `meridian join` create for a node. All functions block.
//!
//! ```text
//! ROLE.toml            the configuration; written last, so it marks a complete directory
//! node.pem, node.key   the node's certificate and key
//! renewal-secret       authenticates its renewals
//! replicas.json        the last known replicas
//! revoked.json         the last known removed nodes
//! secrets/             the CA's certificate, and the shared secrets of its role
//! ```

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_config::hex;
use meridian_config::shared::Peers;
use meridian_config::text::read_text_file;
use meridian_control_node::identity::Revocations;
use meridian_control_node::sys;
use meridian_control_node::tokens::read_secret;
use meridian_control_tls::authority::derive_public_key;
use meridian_control_tls::certificate::{parse_chain, parse_info, read_file};
use meridian_control_tls::ticket_key_store::write_secret;
use meridian_control_wire::join::{JoinRole, NodeCredentials};
use meridian_control_wire::secret::Secret;
use serde::de::DeserializeOwned;
use serde_json::json;
use sha2::{Digest, Sha256};

/// Lifetime of node certificates. Long enough that the renewal at half of the lifetime comes before
/// the expiry warnings of the last 30 days.
pub const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(90 * 24);

/// The secrets that edges share with replicas.
pub const NODE_SECRETS: [&str; 5] =
    ["admin-token", "edge-token", "encryption-key", "node-secret", "read-token"];

const MAX_FILE_SIZE: u64 = 1 << 20;

/// The paths of a node's files.
#[derive(Debug, Clone)]
pub struct NodeDirectory(PathBuf);

impl NodeDirectory {
    /// The directory at `path`, which need not exist.
    pub fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// The configuration file.
    pub fn config(&self, role: JoinRole) -> PathBuf {
        self.0.join(format!("{}.toml", role.as_str()))
    }

    /// The node's certificate.
    pub fn certificate(&self) -> PathBuf {
        self.0.join("node.pem")
    }

    /// The node's private key.
    pub fn key(&self) -> PathBuf {
        self.0.join("node.key")
    }

    /// The file with the node's own renewal secret.
    pub fn renewal_secret(&self) -> PathBuf {
        self.0.join("renewal-secret")
    }

    /// The file of the shared secret `name`.
    pub fn secret(&self, name: &str) -> PathBuf {
        self.0.join("secrets").join(name)
    }

    /// The saved replicas; empty if there is no file.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn read_replicas(&self) -> io::Result<Peers> {
        self.read_json("replicas.json")
    }

    /// The saved revocations; empty if there is no file.
    ///
    /// # Errors
    /// If the file is damaged.
    pub fn read_revocations(&self) -> io::Result<Revocations> {
        self.read_json("revoked.json")
    }

    /// Saves the revocations for the next start.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_revocations(&self, revoked: &Revocations) -> io::Result<()> {
        write_text(&self.0.join("revoked.json"), &format!("{:#}\n", json!(revoked)))
    }

    fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> io::Result<T> {
        let file = self.0.join(name);
        if !file.try_exists()? {
            return Ok(T::default());
        }
        serde_json::from_str(&read_text(&file)?).map_err(|error| file_error(&file, error))
    }

    /// Saves the replicas for the next start.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_replicas(&self, replicas: &Peers) -> io::Result<()> {
        write_text(&self.0.join("replicas.json"), &format!("{:#}\n", json!(replicas)))
    }

    /// The node's public key in PEM.
    ///
    /// # Errors
    /// If the private key cannot be read.
    pub fn read_public_key(&self) -> io::Result<String> {
        derive_public_key(&read_text(&self.key())?).map_err(|error| file_error(&self.key(), error))
    }

    /// The credentials with which the node joins and renews its certificate.
    ///
    /// # Errors
    /// If one of its files cannot be read.
    pub fn read_credentials(&self) -> io::Result<NodeCredentials> {
        let file = self.renewal_secret();
        let secret =
            read_secret(&file).and_then(Secret::new).map_err(|reason| file_error(&file, reason))?;
        Ok(NodeCredentials { public_key: self.read_public_key()?, secret })
    }

    /// Whether the certificate is past half of its lifetime, or unreadable.
    pub fn needs_renewal(&self) -> bool {
        let info = read_file(&self.certificate()).and_then(|pem| parse_info(&parse_chain(&pem)?));
        !info.is_ok_and(|info| info.not_after > sys::wall() + CERTIFICATE_LIFETIME / 2)
    }
}

/// Reads a small file.
///
/// # Errors
/// If the file cannot be read. The error names the file.
pub fn read_text(file: &Path) -> io::Result<String> {
    read_text_file(file, MAX_FILE_SIZE).map_err(|error| file_error(file, error))
}

/// Replaces a file atomically, readable only by its owner.
///
/// # Errors
/// If the file cannot be written. The error names the file.
pub fn write_text(file: &Path, text: &str) -> io::Result<()> {
    write_secret(file, text).map_err(|error| file_error(file, error))
}

fn file_error(file: &Path, error: impl Display) -> io::Error {
    io::Error::other(format!("{}: {error}", file.display()))
}

/// The SHA-256 of `bytes` in hexadecimal.
pub fn hash_hex(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

/// 256 random bits in hexadecimal.
pub fn generate_secret() -> String {
    hash_hex(&sys::random_key())
}
