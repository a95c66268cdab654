//! The encrypted values from the control plane: site certificates, ACME challenges and session
//! ticket keys.
//!
//! Edges and front doors both use this. Values are persisted in the state directory, still
//! encrypted, so that HTTPS starts without the control plane.
//!
//! # Invariants
//! - A challenge can be served before its change is acknowledged: the CA validates it right after
//!   that.
//! - A value that cannot be decrypted changes nothing: clients get the last good certificate, also
//!   after a restart. The value is kept, and retried when the key file changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tracing::warn;

use crate::certificate::Certificate;
use crate::challenges::AlpnChallenges;
use crate::encryption::Keyring;
use crate::error::EncryptionError;
use crate::site_tls::{
    AcmeChallenge, CERT_PREFIX, CHALLENGE_PREFIX, FALLBACK_PREFIX, SiteCertificate, TICKETS_KEY,
    TLS_PREFIX, TicketSecrets,
};
use crate::tickets::TicketKeys;

/// The file name in the state directory.
const STATE_FILE: &str = "secrets.json";
const VERSION: u64 = 1;

/// The path prefix of HTTP-01 challenges (RFC 8555 §8.3).
pub const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The TLS values received from the control plane.
#[derive(Debug)]
pub struct SharedSecrets {
    /// `None`: this node has no `encryption_key_file`, and ignores all values.
    keyring: Option<Keyring>,
    file: Option<PathBuf>,
    /// Encrypted values by key.
    encrypted: Mutex<BTreeMap<String, String>>,
    /// ACME challenges by token.
    proofs: ArcSwap<HashMap<String, AcmeChallenge>>,
    /// The TLS-ALPN-01 challenges among `proofs`.
    challenges: Arc<AlpnChallenges>,
    /// The certificates of the last update, by site.
    active: Mutex<BTreeMap<String, ActiveCertificate>>,
    /// The sites whose newest certificate cannot be decrypted or parsed.
    unusable: Mutex<Vec<String>>,
    /// Whether certificates, tickets or sites have changed since the last update.
    has_update: AtomicBool,
    update_lock: Mutex<()>,
    /// Whether a missing or unreadable key file has been logged.
    has_warned: AtomicBool,
}

/// A certificate, and the encrypted value that it comes from.
#[derive(Debug, Clone)]
struct ActiveCertificate {
    encrypted: String,
    certificate: Certificate,
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
struct StateFile {
    version: u64,
    sealed: BTreeMap<String, String>,
    /// The last good values of keys whose newest value cannot be used.
    #[serde(default)]
    last_good: BTreeMap<String, String>,
}

/// The certificates and ticket keys to install.
#[derive(Debug)]
pub struct TlsUpdate {
    /// Certificates by site.
    pub certificates: BTreeMap<String, Certificate>,
    /// The session ticket keys, if the control plane has any.
    pub tickets: Option<TicketKeys>,
}

impl SharedSecrets {
    /// Reads the encryption key and the values persisted before a restart. Blocks.
    ///
    /// # Errors
    /// If the key file cannot be used.
    pub fn open(
        encryption_key_file: Option<&Path>,
        state: Option<&Path>,
    ) -> Result<Self, EncryptionError> {
        let keyring = encryption_key_file.map(Keyring::read).transpose()?;
        let file = state.map(|dir| dir.join(STATE_FILE));
        let persisted = match file.as_deref().map(read_state) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                let path = file.as_deref().unwrap_or(Path::new(STATE_FILE)).display();
                warn!(%path, %error, "stored certificates are not used: the control plane sends them again");
                StateFile::default()
            }
            Some(Ok(persisted)) => persisted,
            Some(Err(_)) | None => StateFile::default(),
        };
        let StateFile { sealed: encrypted, last_good, .. } = persisted;
        let has_update = AtomicBool::new(!encrypted.is_empty());
        let proofs = ArcSwap::default();
        let has_warned = AtomicBool::new(false);
        let encrypted = Mutex::new(encrypted);
        let update_lock = Mutex::default();
        let active = Mutex::default();
        let unusable = Mutex::default();
        let challenges = Arc::default();
        let secrets = Self {
            keyring,
            file,
            encrypted,
            proofs,
            challenges,
            active,
            unusable,
            has_update,
            update_lock,
            has_warned,
        };
        let active =
            last_good.iter().filter_map(|(key, value)| secrets.decrypt_certificate(key, value));
        let active = Mutex::new(active.collect());
        Ok(Self { active, ..secrets })
    }

    fn lock_encrypted(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.encrypted.lock()
    }

    /// Applies a change of the control plane; `None`: the value was removed.
    pub fn apply(&self, key: &str, value: Option<&Value>) {
        if !key.starts_with(TLS_PREFIX) {
            return;
        }
        if self.keyring.is_none() {
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                warn!(
                    "this node has no encryption_key_file: it cannot answer ACME challenges, so \
                       certificate orders fail"
                );
            }
            return;
        }
        let mut encrypted = self.lock_encrypted();
        let before = match value.and_then(Value::as_str) {
            Some(value) => encrypted.insert(key.to_owned(), value.to_owned()),
            None => encrypted.remove(key),
        };
        if before.as_deref() == value.and_then(Value::as_str) {
            return;
        }
        if let Some(token) = key.strip_prefix(CHALLENGE_PREFIX) {
            let proof =
                encrypted.get(key).and_then(|value| self.decrypt_json::<AcmeChallenge>(key, value));
            drop(encrypted);
            self.proofs.rcu(|old| {
                let mut new = HashMap::clone(old);
                match &proof {
                    Some(proof) => new.insert(token.to_owned(), proof.clone()),
                    None => new.remove(token),
                };
                new
            });
            self.challenges.replace(self.proofs.load().values());
        } else {
            self.has_update.store(true, Ordering::Relaxed);
        }
    }

    /// The encryption keys, if this node has any.
    pub const fn keyring(&self) -> Option<&Keyring> {
        self.keyring.as_ref()
    }

    /// The TLS-ALPN-01 challenges, for [`CertResolver::set_challenges`].
    ///
    /// [`CertResolver::set_challenges`]: crate::cert_resolver::CertResolver::set_challenges
    pub const fn challenges(&self) -> &Arc<AlpnChallenges> {
        &self.challenges
    }

    /// Removes every value whose key is not in `keys`. Does nothing if the ticket keys are missing:
    /// such a control plane is new, so its list is not reliable.
    pub fn retain_keys(&self, keys: &BTreeSet<String>) {
        if !keys.contains(TICKETS_KEY) {
            return;
        }
        let removed: Vec<String> =
            self.lock_encrypted().keys().filter(|key| !keys.contains(*key)).cloned().collect();
        for key in removed {
            self.apply(&key, None);
        }
    }

    /// The response body for the HTTP-01 challenge at `path`.
    pub fn challenge_response(&self, path: &str) -> Option<Bytes> {
        let token = path.strip_prefix(CHALLENGE_PATH)?; // checked first, since this runs for every request
        self.proofs.load().get(token).map(|proof| proof.answer.clone().into())
    }

    /// The values of the TXT records at `name`. A host and its wildcard share one name.
    pub fn list_txt_values(&self, name: &str) -> Vec<String> {
        let proofs = self.proofs.load();
        let found = proofs.values().filter(|proof| proof.txt_name.as_deref() == Some(name));
        found
            .map(|proof| URL_SAFE_NO_PAD.encode(digest(&SHA256, proof.answer.as_bytes())))
            .collect()
    }

    /// The token that proves to the control plane that this node has the encryption key; `None`
    /// without a key.
    pub fn key_proof(&self) -> Option<String> {
        self.keyring.as_ref()?.proof()
    }

    /// Reloads the encryption key file. Blocks.
    pub fn reload_keys(&self) {
        let Some(keyring) = &self.keyring else { return };
        let result = keyring.refresh();
        let has_warned = self.has_warned.swap(result.is_err(), Ordering::Relaxed);
        match result {
            Ok(true) => self.has_update.store(true, Ordering::Relaxed),
            Err(error) if !has_warned => {
                warn!(%error, "cannot reload encryption_key_file: the previous keys stay in use");
            }
            Ok(false) | Err(_) => {}
        }
    }

    /// Whether the last attempt to read the key file again has failed.
    pub fn is_key_file_broken(&self) -> bool {
        self.keyring.is_some() && self.has_warned.load(Ordering::Relaxed)
    }

    /// Whether the control plane has sent a certificate for `site`, other than as a fallback.
    pub fn has_certificate(&self, site: &str) -> bool {
        self.lock_encrypted().contains_key(&format!("{CERT_PREFIX}{site}"))
    }

    /// The sites whose newest certificate from the control plane cannot be used.
    pub fn list_unusable(&self) -> Vec<String> {
        self.unusable.lock().clone()
    }

    /// Forces an update. Called when the sites have changed, which determine the certificates in
    /// use.
    pub fn mark_changed(&self) {
        self.has_update.fetch_or(self.keyring.is_some(), Ordering::Relaxed);
    }

    /// Whether an update is pending.
    pub fn has_update(&self) -> bool {
        self.has_update.load(Ordering::Relaxed)
    }

    /// Passes the certificates and ticket keys to `install`, if they have changed since the last
    /// call. Blocks.
    pub fn take_update(&self, install: impl FnOnce(TlsUpdate)) {
        // Serializes updates, so that an older state is never installed after a newer one.
        let _guard = self.update_lock.lock();
        if self.has_update.swap(false, Ordering::Relaxed) {
            install(self.build_update());
        }
    }

    /// Decrypts the certificates and ticket keys, and persists the values for the next start.
    fn build_update(&self) -> TlsUpdate {
        let encrypted = self.lock_encrypted();
        let mut active = self.active.lock();
        let usable = encrypted.iter().filter_map(|(key, value)| {
            let last_good = || {
                let (site, previous) = active.get_key_value(parse_site(key)?)?;
                Some((site.clone(), previous.clone()))
            };
            self.decrypt_certificate(key, value).or_else(last_good)
        });
        let usable: BTreeMap<String, ActiveCertificate> = usable.collect();
        *active = usable;
        let unusable = encrypted.iter().filter_map(|(key, value)| {
            let site = parse_site(key)?;
            active.get(site).is_none_or(|entry| entry.encrypted != *value).then(|| site.to_owned())
        });
        *self.unusable.lock() = unusable.collect();
        let certificates =
            active.iter().map(|(site, entry)| (site.clone(), entry.certificate.clone()));
        let certificates = certificates.collect();
        let tickets =
            encrypted.get(TICKETS_KEY).and_then(|value| self.decrypt_json(TICKETS_KEY, value));
        let tickets =
            tickets.map(|TicketSecrets { next, present: current, last: previous, .. }| {
                TicketKeys { next, current, previous }
            });
        let persisted = build_state_file(&encrypted, &active);
        drop((encrypted, active)); // the purge stream needs these locks, and the disk may be slow
        if let Some(file) = &self.file
            && let Err(error) = write_state(file, &persisted)
        {
            warn!(path = %file.display(), %error, "cannot store certificates for the next start");
        }
        TlsUpdate { certificates, tickets }
    }

    /// The site of `key`, and the certificate in its value, if that is usable.
    fn decrypt_certificate(&self, key: &str, value: &str) -> Option<(String, ActiveCertificate)> {
        let site = parse_site(key)?;
        let decrypted: SiteCertificate =
            self.decrypt_json(&format!("{CERT_PREFIX}{site}"), value)?;
        match Certificate::from_pem(decrypted.chain.as_bytes(), decrypted.key.0.as_bytes()) {
            Ok(certificate) => Some((
                site.to_owned(),
                ActiveCertificate { encrypted: value.to_owned(), certificate },
            )),
            Err(error) => {
                warn!(site, %error, "ignoring a certificate from the control plane");
                None
            }
        }
    }

    fn decrypt_json<T: DeserializeOwned>(&self, key: &str, value: &str) -> Option<T> {
        match self.keyring.as_ref()?.decrypt(key, value) {
            Ok(plain) => serde_json::from_slice(&plain).ok(),
            Err(error) => {
                warn!(%error, "ignoring a value from the control plane");
                None
            }
        }
    }
}

/// The site whose certificate has this key.
fn parse_site(key: &str) -> Option<&str> {
    key.strip_prefix(CERT_PREFIX).or_else(|| key.strip_prefix(FALLBACK_PREFIX))
}

/// The content to persist. Challenges are left out: they are useful only for seconds.
fn build_state_file(
    encrypted: &BTreeMap<String, String>,
    active: &BTreeMap<String, ActiveCertificate>,
) -> StateFile {
    let durable = encrypted.iter().filter(|(key, _)| !key.starts_with(CHALLENGE_PREFIX));
    let durable = durable.map(|(key, value)| (key.clone(), value.clone())).collect();
    let active =
        active.iter().map(|(site, entry)| (format!("{CERT_PREFIX}{site}"), &entry.encrypted));
    let last_good = active.filter(|(key, value)| encrypted.get(key) != Some(*value));
    let last_good = last_good.map(|(key, value)| (key, value.clone())).collect();
    StateFile { version: VERSION, sealed: durable, last_good }
}

fn read_state(file: &Path) -> io::Result<StateFile> {
    let persisted: StateFile = serde_json::from_slice(&fs::read(file)?)?;
    if persisted.version == VERSION {
        return Ok(persisted);
    }
    let why = format!("a newer Meridian wrote it: it has version {}", persisted.version);
    Err(io::Error::other(why))
}

/// Replaces the file atomically, unless it already has this content.
fn write_state(file: &Path, persisted: &StateFile) -> io::Result<()> {
    if let Some(dir) = file.parent() {
        fs::create_dir_all(dir)?;
    }
    let text = serde_json::to_vec(persisted)?;
    if fs::read(file).is_ok_and(|existing| existing == text) {
        return Ok(());
    }
    write_atomically(file, &text, OWNER_ONLY)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use tempfile::TempDir;

    use super::*;
    use crate::authority::{Authority, Scope};
    use crate::site_tls::PrivateKeyPem;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn open(folder: &TempDir) -> SharedSecrets {
        let file = folder.path().join("seal");
        fs::write(&file, SECRET).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        SharedSecrets::open(Some(&file), Some(folder.path())).unwrap()
    }

    fn sealed(told: &SharedSecrets, key: &str, value: &impl Serialize) -> Value {
        let plain = serde_json::to_vec(value).unwrap();
        told.keyring.as_ref().unwrap().encrypt(key, &plain).unwrap().into()
    }

    #[test]
    fn answers_a_ca_as_long_as_the_proof_counts() {
        let folder = tempfile::tempdir().unwrap();
        let told = open(&folder);
        let (key, answer) = ("tls/proof/abc", "abc.xyz".to_owned());
        let proof = sealed(
            &told,
            key,
            &AcmeChallenge { site: "shop".to_owned(), answer, host: None, txt_name: None },
        );
        told.apply(key, Some(&proof));
        assert_eq!(told.challenge_response("/.well-known/acme-challenge/abc").unwrap(), "abc.xyz");
        for path in ["/.well-known/acme-challenge/", "/.well-known/acme-challenge/ab", "/abc"] {
            assert_eq!(told.challenge_response(path), None, "{path}");
        }
        told.apply("tls/proof/other", Some(&proof)); // sealed for another key
        assert_eq!(told.challenge_response("/.well-known/acme-challenge/other"), None);
        told.retain_keys(&BTreeSet::new()); // by a replica that knows no secrets
        assert!(told.challenge_response("/.well-known/acme-challenge/abc").is_some());
        told.retain_keys(&BTreeSet::from([TICKETS_KEY.to_owned()]));
        assert_eq!(told.challenge_response("/.well-known/acme-challenge/abc"), None);
    }

    #[test]
    fn certificates_outlive_a_restart_sealed() {
        let folder = tempfile::tempdir().unwrap();
        let told = open(&folder);
        let now = Duration::from_secs(1_800_000_000);
        let authority = Authority::new("test", Scope::Everything, now).unwrap();
        let made = authority.issue(&["a.example"], Duration::from_hours(24), now).unwrap();
        let certificate = SiteCertificate {
            names: vec!["a.example".to_owned()],
            chain: made.chain,
            key: PrivateKeyPem(made.key),
            valid_from: 0,
            expires: 0,
            renewal_id: None,
            directory: None,
        };
        let key = "tls/cert/shop";
        told.apply(key, Some(&sealed(&told, key, &certificate)));
        let secrets = TicketSecrets { next: [3; 32], present: [2; 32], last: [1; 32], since: 0 };
        told.apply(TICKETS_KEY, Some(&sealed(&told, TICKETS_KEY, &secrets)));
        let mut times = 0;
        told.take_update(|_| times += 1);
        told.take_update(|_| times += 1);
        assert_eq!(times, 1);
        let file = folder.path().join(STATE_FILE);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!fs::read_to_string(&file).unwrap().contains("PRIVATE KEY"));
        let TlsUpdate { certificates, tickets } = open(&folder).build_update();
        assert_eq!(certificates["shop"].names, ["a.example"]);
        assert_eq!(tickets.unwrap().current, [2; 32]);
        // The control plane seals with a secret that this edge does not have yet.
        let file = folder.path().join("other");
        fs::write(&file, SECRET.to_uppercase()).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let other = Keyring::read(&file).unwrap().encrypt(key, b"{}").unwrap();
        told.apply(key, Some(&Value::String(other)));
        assert!(told.build_update().certificates.contains_key("shop"), "the last good one stays");
        assert!(
            open(&folder).build_update().certificates.contains_key("shop"),
            "also after a restart"
        );
        told.apply(key, None);
        assert!(told.build_update().certificates.is_empty());
    }
}
