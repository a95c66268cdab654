//! `[acme]` of an edge that orders its own certificates.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::control::acme::{Acme, Challenge, ExternalAccount};
use crate::role::resolve;

/// Automatic certificates from Let's Encrypt or another ACME CA, for the sites with
/// `certificate = "acme"` of an edge without a control plane. It requires `[tls]`, and excludes
/// `[control]`: there the replicas order the certificates.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
pub struct EdgeAcme {
    /// An email address for the CA.
    /// Example: `"ops@shop.example"`
    pub contact: String,
    /// The URL of the CA's directory. By ordering there you agree to its terms of service.
    #[serde(default = "default_directory")]
    pub directory: String,
    /// The directory for the account, the certificates and their keys. The edge creates it. It must
    /// survive restarts, and each edge needs its own.
    #[serde(default = "default_state")]
    pub state: PathBuf,
    /// The CA's certificate profile. If empty, the CA uses its default. Let's Encrypt's
    /// `"shortlived"` is valid for six days, and is the only one for IP addresses.
    #[serde(default)]
    pub profile: String,
    /// How the CA validates a name. IP addresses are always validated over HTTP.
    #[serde(default)]
    pub challenge: Challenge,
    /// A PEM file with the CAs to trust for the directory's own certificate, for a private CA.
    /// Default: the CAs of the system.
    /// Example: `"roots.pem"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roots: Option<PathBuf>,
    /// See [`ExternalAccount`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_account: Option<ExternalAccount>,
}

fn default_directory() -> String {
    LETS_ENCRYPT.to_owned()
}

/// The ACME directory URL of the default CA.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

fn default_state() -> PathBuf {
    "acme-state".into()
}

impl EdgeAcme {
    /// The file with the key that encrypts the state. The first start generates it.
    pub fn encryption_key_file(&self) -> PathBuf {
        self.state.join("encryption-key")
    }

    /// Converts these settings to the `[acme]` table of a control replica.
    pub fn to_replica_settings(&self) -> Acme {
        Acme {
            directory: self.directory.clone(),
            contact: Some(self.contact.clone()),
            profile: self.profile.clone(),
            challenge: self.challenge,
            encryption_key_file: self.encryption_key_file(),
            roots: self.roots.clone(),
            external_account: self.external_account.clone(),
            dns: None,
        }
    }

    pub(super) fn resolve(&mut self, dir: &Path) {
        let hmac_key = self.external_account.as_mut().map(|account| &mut account.hmac_key_file);
        for file in [Some(&mut self.state), self.roots.as_mut(), hmac_key].into_iter().flatten() {
            resolve(file, dir);
        }
    }
}
