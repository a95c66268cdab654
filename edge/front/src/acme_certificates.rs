//! The ACME certificates that the control plane orders for sites, and the challenge responses for
//! its CA. Edges have the same data.
//!
//! # Invariants
//! - A CA may request a challenge before this front door has received it. The request then waits
//!   for up to [`CHALLENGE_TIMEOUT`]. At most [`MAX_WAITING`] requests wait, since any client can
//!   send one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderValue, Method, Request, StatusCode};
use meridian_config::control::Front;
use meridian_control_node::response::{ApiResponse, from_bytes};
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::error::EncryptionError;
use meridian_control_tls::shared_secrets::{CHALLENGE_PATH, SharedSecrets};
use meridian_control_wire::node_problem::Problems;
use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// How long a challenge request waits: as long as the leader waits for edges to receive the
/// challenge.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Max challenge requests that wait concurrently.
const MAX_WAITING: usize = 64;

#[derive(Debug)]
pub(crate) struct AcmeCertificates {
    secrets: SharedSecrets,
    /// Notifies waiting challenge requests of new values.
    updated: watch::Sender<()>,
    waiting: Semaphore,
    is_refused: AtomicBool,
}

impl AcmeCertificates {
    /// Reads the encryption key and the values persisted before a restart. `None` without
    /// `encryption_key_file`. Blocks.
    ///
    /// # Errors
    /// If the key file cannot be used.
    pub(crate) fn load(config: &Front) -> Result<Option<Self>, EncryptionError> {
        let Some(encryption_key_file) = &config.encryption_key_file else { return Ok(None) };
        let secrets = SharedSecrets::open(Some(encryption_key_file), config.state.as_deref())?;
        let updated = watch::Sender::new(());
        let waiting = Semaphore::new(MAX_WAITING);
        Ok(Some(Self { secrets, updated, waiting, is_refused: AtomicBool::new(false) }))
    }

    /// The `Authorization` header that proves to the control plane that this node has the
    /// encryption key.
    pub(crate) fn authorization(&self) -> HeaderValue {
        let proof = format!("Bearer {}", self.secrets.key_proof().unwrap_or_default());
        let mut proof = HeaderValue::try_from(proof).expect("digits are valid in a field");
        proof.set_sensitive(true);
        proof
    }

    /// Records whether the control plane has refused the last request for certificates.
    pub(crate) fn set_refused(&self, is_refused: bool) {
        self.is_refused.store(is_refused, Ordering::Relaxed);
    }

    pub(crate) fn add_problems(&self, problems: &mut Problems) {
        if self.is_refused.load(Ordering::Relaxed) {
            let message = "it gets no new certificates: compare its encryption_key_file with \
                           that of the replicas";
            problems.add("encryption_key_refused", "", message);
        }
        for site in self.secrets.list_unusable() {
            let message =
                "cannot use its certificate from the control plane: check encryption_key_file";
            problems.add("certificate_rejected", &site, message);
        }
        if self.secrets.is_key_file_broken() {
            let message = "cannot be reloaded: the previous keys stay in use";
            problems.add("file_rejected", "encryption_key_file", message);
        }
    }

    /// Applies the values received from the control plane.
    pub(crate) fn replace_values(&self, values: BTreeMap<String, String>) {
        let keys: BTreeSet<String> = values.keys().cloned().collect();
        for (key, value) in values {
            self.secrets.apply(&key, Some(&Value::String(value)));
        }
        self.secrets.retain_keys(&keys);
        self.updated.send_replace(());
    }

    /// Enables TLS-ALPN-01 challenges in the handshake.
    pub(crate) fn enable_tls_alpn(&self, tls: &ClientTls) {
        tls.names.set_challenges(self.secrets.challenges());
    }

    /// The TXT records of open DNS-01 challenges at `name`.
    pub(crate) fn list_txt_values(&self, name: &str) -> Vec<String> {
        self.secrets.list_txt_values(name)
    }

    /// Reloads the encryption key file. Blocks.
    pub(crate) fn reload_keys(&self) {
        self.secrets.reload_keys();
    }

    /// Installs changed certificates and session ticket keys. Blocks.
    pub(crate) fn install(&self, tls: &ClientTls) {
        self.secrets.take_update(|update| {
            tls.install_shared(update, |site| self.secrets.has_certificate(site));
        });
    }

    /// The path of `request`, if it may be an HTTP-01 challenge.
    pub(crate) fn challenge_path<B>(request: &Request<B>) -> Option<String> {
        let path = request.uri().path();
        let is_challenge = *request.method() == Method::GET && path.starts_with(CHALLENGE_PATH);
        is_challenge.then(|| path.to_owned())
    }

    /// The response to the HTTP-01 challenge at `path`. `None` if the challenge is unknown or
    /// outdated.
    pub(crate) async fn serve_challenge(&self, path: &str) -> Option<ApiResponse> {
        let mut updated = self.updated.subscribe();
        let proof = match self.secrets.challenge_response(path) {
            Some(proof) => proof,
            None => {
                let _permit = self.waiting.try_acquire().ok()?;
                let arrival = async {
                    while updated.changed().await.is_ok() {
                        if let Some(proof) = self.secrets.challenge_response(path) {
                            return Some(proof);
                        }
                    }
                    None
                };
                timeout(CHALLENGE_TIMEOUT, arrival).await.ok().flatten()?
            }
        };
        Some(from_bytes(
            StatusCode::OK,
            HeaderValue::from_static("application/octet-stream"),
            proof,
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::encryption::Keyring;
    use meridian_control_tls::site_tls::AcmeChallenge;

    use super::*;

    #[tokio::test]
    async fn a_ca_that_comes_early_waits_for_its_answer() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("seal");
        fs::write(&file, "0123456789abcdef0123456789abcdef").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let secrets = SharedSecrets::open(Some(&file), None).unwrap();
        let (updated, waiting) = (watch::Sender::new(()), Semaphore::new(1));
        let ordered =
            AcmeCertificates { secrets, updated, waiting, is_refused: AtomicBool::new(false) };
        let (key, site, answer) = ("tls/proof/abc", "shop".to_owned(), "abc.xyz".to_owned());
        let proof = serde_json::to_vec(&AcmeChallenge { site, answer, host: None, txt_name: None })
            .unwrap();
        let sealed = Keyring::read(&file).unwrap().encrypt(key, &proof).unwrap();
        let path = format!("{CHALLENGE_PATH}abc");
        let question = ordered.serve_challenge(&path);
        let telling = async {
            tokio::task::yield_now().await;
            assert!(ordered.serve_challenge(&path).await.is_none(), "one waits, and no more");
            ordered.replace_values([(key.to_owned(), sealed)].into());
        };
        let (answer, ()) = tokio::join!(question, telling);
        assert_eq!(answer.unwrap().status(), StatusCode::OK);
    }
}
