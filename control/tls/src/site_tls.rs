//! What the control plane tells edges and front doors about TLS: the values of registers below [`PREFIX`].
//!
//! # Invariants
//! - They are JSON that is sealed under the key of the register. Only nodes with the seal read them.
//! - Private keys and secrets are never in debug output.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Where the control plane keeps its secrets. Operators may have values of their own there, which are not sealed.
pub const PREFIX: &str = "tls/";
/// Then the name of a site: a [`SiteCertificate`].
pub const CERTIFICATE: &str = "tls/cert/";
/// Then the token of a challenge: a [`Proof`].
pub const PROOF: &str = "tls/proof/";
/// The [`TicketSecrets`].
pub const TICKETS: &str = "tls/tickets";

/// Whether edges and front doors get the register `key`.
pub fn is_for_edges(key: &str) -> bool {
    key.starts_with(CERTIFICATE) || key.starts_with(PROOF) || key == TICKETS
}

/// An edge without a control plane, as the task that orders its certificates sees it.
pub trait SingleEdge: Send + Sync {
    /// The hosts of its sites with `certificate = "acme"`, by site. `None`: it has stopped.
    fn list_hosts(&self) -> Option<BTreeMap<String, Vec<String>>>;
    /// Applies the values of all registers that are [for edges](is_for_edges). Blocks.
    fn replace_secrets(&self, sealed: &BTreeMap<&str, &Value>);
    /// Replaces the problems with this code in its status: messages by subject.
    fn replace_problems(&self, code: &'static str, messages: BTreeMap<String, String>);
}

/// A text that is never shown: a private key in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Private(pub String);

impl fmt::Debug for Private {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Private(..)")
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
    pub key: Private,
    /// Since when it is valid.
    pub valid_from: u64,
    /// Until when it is valid.
    pub expires: u64,
    /// The name by which its CA tells when to renew it (RFC 9773 §4.1).
    #[serde(default)]
    pub renewal_id: Option<String>,
    /// The directory of its CA, if that is known.
    #[serde(default)]
    pub directory: Option<String>,
}

/// The answer to a challenge of a CA (RFC 8555 §8.3).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proof {
    /// The site whose certificate is ordered.
    pub site: String,
    /// The body of `/.well-known/acme-challenge/TOKEN`.
    pub answer: String,
    /// The host that the CA asks for, if it asks within the handshake (RFC 8737).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// The name of the TXT record that the CA queries, with DNS-01 (RFC 8555 §8.4).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txt_name: Option<String>,
}

/// The secrets of session tickets, which all edges share.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketSecrets {
    /// Seals tickets after the next turn.
    pub next: [u8; 32],
    /// Seals tickets now.
    pub present: [u8; 32],
    /// Sealed tickets before the last turn.
    pub last: [u8; 32],
    /// When the present one began to count, in seconds since 1970.
    pub since: u64,
}

impl fmt::Debug for TicketSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TicketSecrets").field("since", &self.since).finish_non_exhaustive()
    }
}
