//! The TLS values that the control plane sends to edges and front doors: the registers below
//! [`TLS_PREFIX`].
//!
//! # Invariants
//! - Each value is JSON, encrypted with the register's key as its name. Only nodes with the
//!   encryption key can read it.
//! - Private keys and secrets are never in debug output.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The key prefix of the control plane's secrets. Operators may store their own values there, which
/// are not encrypted.
pub const TLS_PREFIX: &str = "tls/";
/// Key prefix of certificates, followed by the site name. The value is a [`SiteCertificate`].
pub const CERT_PREFIX: &str = "tls/cert/";
/// Replaces [`CERT_PREFIX`] in what front doors get, for a site that no longer has
/// `certificate = "acme"`. The value is unchanged, and no register has such a key.
pub const FALLBACK_PREFIX: &str = "tls/fallback/";
/// Key prefix of challenges, followed by the token. The value is an [`AcmeChallenge`].
pub const CHALLENGE_PREFIX: &str = "tls/proof/";
/// Key of the register with the [`TicketSecrets`].
pub const TICKETS_KEY: &str = "tls/tickets";

/// Whether edges and front doors get the register `key`.
pub fn is_for_edges(key: &str) -> bool {
    key.starts_with(CERT_PREFIX) || key.starts_with(CHALLENGE_PREFIX) || key == TICKETS_KEY
}

/// The interface that the ACME task needs from an edge without a control plane.
pub trait StandaloneEdge: Send + Sync {
    /// The hosts of the sites with `certificate = "acme"`, by site. `None`: the edge has stopped.
    fn list_hosts(&self) -> Option<BTreeMap<String, Vec<String>>>;
    /// Applies the values of all registers that are [for edges](is_for_edges). Blocks.
    fn replace_secrets(&self, encrypted: &BTreeMap<&str, &Value>);
    /// Replaces the problems with this `code` in the edge's status. `messages` is keyed by subject.
    fn replace_problems(&self, code: &'static str, messages: BTreeMap<String, String>);
}

/// A private key in PEM, hidden from debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PrivateKeyPem(pub String);

impl fmt::Debug for PrivateKeyPem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKeyPem(..)")
    }
}

/// The certificate of a site. Times are seconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteCertificate {
    /// Its host names and IP addresses.
    pub names: Vec<String>,
    /// The chain in PEM.
    pub chain: String,
    /// Its private key.
    pub key: PrivateKeyPem,
    /// The start of its validity.
    pub valid_from: u64,
    /// The end of its validity.
    pub expires: u64,
    /// Its identifier for ACME Renewal Information (RFC 9773 §4.1).
    #[serde(default)]
    pub renewal_id: Option<String>,
    /// The ACME directory of its CA, if known.
    #[serde(default)]
    pub directory: Option<String>,
}

/// The response to an ACME challenge (RFC 8555 §8.3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeChallenge {
    /// The site whose certificate is ordered.
    pub site: String,
    /// The body of `/.well-known/acme-challenge/TOKEN`.
    pub answer: String,
    /// The host to validate, with TLS-ALPN-01 (RFC 8737).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of the TXT record that the CA queries, with DNS-01 (RFC 8555 §8.4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txt_name: Option<String>,
}

/// The session ticket keys that all edges share.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketSecrets {
    /// Encrypts tickets after the next rotation.
    pub next: [u8; 32],
    /// Encrypts tickets now.
    pub present: [u8; 32],
    /// The previous key, which now only decrypts.
    pub last: [u8; 32],
    /// When the current key took effect, in seconds since 1970.
    pub since: u64,
}

impl fmt::Debug for TicketSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TicketSecrets").field("since", &self.since).finish_non_exhaustive()
    }
}
