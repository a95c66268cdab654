//! Certificates that the control plane orders for sites, and the answers for its CA, as edges have them.
//!
//! # Invariants
//! - A CA may ask before this front door knows the answer: its question waits for that, up to [`PATIENCE`]. No more than
//!   [`MAX_WAITING`] wait, since every client can ask like a CA.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::{HeaderValue, Method, Request, StatusCode};
use meridian_config::control::Front;
use meridian_control_node::response::{Answer, bytes_of};
use meridian_control_tls::client_tls::ClientTls;
use meridian_control_tls::error::SealError;
use meridian_control_tls::shared_secrets::{CHALLENGE, News, SharedSecrets};
use serde_json::Value;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// How long a CA waits for an answer: for as long as the leader waits for edges to know it.
const PATIENCE: Duration = Duration::from_secs(2);
/// Questions that wait at one time.
const MAX_WAITING: usize = 64;

/// See the module.
#[derive(Debug)]
pub(crate) struct Ordered {
    secrets: SharedSecrets,
    /// Changes with what is known.
    known: watch::Sender<()>,
    waiting: Semaphore,
}

impl Ordered {
    /// Reads the seal, and what was told before a restart. `None`: there is no `encryption_key_file`. Blocks.
    ///
    /// # Errors
    /// If the seal cannot be used.
    pub(crate) fn read(config: &Front) -> Result<Option<Self>, SealError> {
        let Some(encryption_key_file) = &config.encryption_key_file else { return Ok(None) };
        let secrets = SharedSecrets::open(Some(encryption_key_file), config.state.as_deref())?;
        let (known, waiting) = (watch::Sender::new(()), Semaphore::new(MAX_WAITING));
        Ok(Some(Self { secrets, known, waiting }))
    }

    /// What this node shows the control plane, in `Authorization`.
    pub(crate) fn proof_of_seal(&self) -> HeaderValue {
        let proof = format!("Bearer {}", self.secrets.proof_of_seal().unwrap_or_default());
        let mut proof = HeaderValue::try_from(proof).expect("digits are valid in a field");
        proof.set_sensitive(true);
        proof
    }

    /// Takes over what the control plane tells.
    pub(crate) fn learn(&self, told: BTreeMap<String, String>) {
        let keys: BTreeSet<String> = told.keys().cloned().collect();
        for (key, value) in told {
            self.secrets.apply(&key, Some(&Value::String(value)));
        }
        self.secrets.keep_only(&keys);
        self.known.send_replace(());
    }

    /// Has CAs see proofs within the handshake.
    pub(crate) fn answer_within(&self, tls: &ClientTls) {
        tls.names.answer_cas(self.secrets.challenges());
    }

    /// The TXT records of open DNS-01 challenges at `name`.
    pub(crate) fn list_txt_values(&self, name: &str) -> Vec<String> {
        self.secrets.list_txt_values(name)
    }

    /// Reads the seal file again. Blocks.
    pub(crate) fn refresh(&self) {
        self.secrets.refresh();
    }

    /// Shows clients what has changed. Blocks.
    pub(crate) fn show(&self, tls: &ClientTls) {
        self.secrets.take_news(|News { certificates, tickets }| {
            tls.take_over(certificates.into_values().collect(), tickets);
        });
    }

    /// The path of `request`, if that may come from a CA.
    pub(crate) fn question<B>(request: &Request<B>) -> Option<String> {
        let path = request.uri().path();
        let may_be = *request.method() == Method::GET && path.starts_with(CHALLENGE);
        may_be.then(|| path.to_owned())
    }

    /// The answer to a CA that asks for `path`. `None`: this is another question, or one about something old.
    pub(crate) async fn answer(&self, path: &str) -> Option<Answer> {
        let mut known = self.known.subscribe();
        let proof = match self.secrets.proof(path) {
            Some(proof) => proof,
            None => {
                let _place = self.waiting.try_acquire().ok()?;
                let coming = async {
                    while known.changed().await.is_ok() {
                        if let Some(proof) = self.secrets.proof(path) {
                            return Some(proof);
                        }
                    }
                    None
                };
                timeout(PATIENCE, coming).await.ok().flatten()?
            }
        };
        Some(bytes_of(StatusCode::OK, HeaderValue::from_static("application/octet-stream"), proof))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use meridian_control_tls::seal::Seals;
    use meridian_control_tls::site_tls::Proof;

    use super::*;

    #[tokio::test]
    async fn a_ca_that_comes_early_waits_for_its_answer() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("seal");
        fs::write(&file, "0123456789abcdef0123456789abcdef").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let secrets = SharedSecrets::open(Some(&file), None).unwrap();
        let (known, waiting) = (watch::Sender::new(()), Semaphore::new(1));
        let ordered = Ordered { secrets, known, waiting };
        let (key, site, answer) = ("tls/proof/abc", "shop".to_owned(), "abc.xyz".to_owned());
        let proof =
            serde_json::to_vec(&Proof { site, answer, host: None, txt_name: None }).unwrap();
        let sealed = Seals::read(&file).unwrap().seal(key, &proof).unwrap();
        let path = format!("{CHALLENGE}abc");
        let question = ordered.answer(&path);
        let telling = async {
            tokio::task::yield_now().await;
            assert!(ordered.answer(&path).await.is_none(), "one waits, and no more");
            ordered.learn([(key.to_owned(), sealed)].into());
        };
        let (answer, ()) = tokio::join!(question, telling);
        assert_eq!(answer.unwrap().status(), StatusCode::OK);
    }
}
