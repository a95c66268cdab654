//! What the control plane tells under seal: certificates of sites, answers for CAs, secrets of session tickets.
//!
//! The same at edges and front doors. Values stay sealed on disk, in the folder for state, so that HTTPS starts without
//! the control plane.
//!
//! # Invariants
//! - A proof can be answered before its change is acknowledged: the CA looks right after that.
//! - A value that cannot be opened changes nothing: clients get the last good certificate, also after a restart.
//!   It is kept, and tried again when the file with the seal changes.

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
use crate::challenges::Challenges;
use crate::error::SealError;
use crate::seal::Seals;
use crate::site_tls::{CERTIFICATE, PREFIX, PROOF, Proof, SiteCertificate, TICKETS, TicketSecrets};
use crate::tickets::Secrets;

/// The file in the folder for state.
const FILE: &str = "secrets.json";
const VERSION: u64 = 1;

/// Where CAs look for a proof (RFC 8555 §8.3).
pub const CHALLENGE: &str = "/.well-known/acme-challenge/";

/// What the control plane has told.
#[derive(Debug)]
pub struct SharedSecrets {
    /// `None`: this node has no `encryption_key_file`, and ignores all values.
    seals: Option<Seals>,
    file: Option<PathBuf>,
    /// Sealed values by key.
    sealed: Mutex<BTreeMap<String, String>>,
    /// By token.
    proofs: ArcSwap<HashMap<String, Proof>>,
    /// Of these, what CAs see within the handshake.
    challenges: Arc<Challenges>,
    /// The certificates that were passed on last, by site.
    shown: Mutex<BTreeMap<String, Shown>>,
    /// The sites whose newest certificate cannot be decrypted or parsed.
    unusable: Mutex<Vec<String>>,
    /// Whether certificates, tickets or sites have changed since they were taken.
    has_news: AtomicBool,
    taking: Mutex<()>,
    /// Whether an operator was told that the seal is missing, or cannot be read again.
    has_warned: AtomicBool,
}

/// A certificate, and the sealed value that it comes from.
#[derive(Debug, Clone)]
struct Shown {
    sealed: String,
    certificate: Certificate,
}

/// The content of the file.
#[derive(Default, Serialize, Deserialize)]
struct Kept {
    version: u64,
    sealed: BTreeMap<String, String>,
    /// The last good values of keys whose value in `sealed` cannot be used.
    #[serde(default)]
    last_good: BTreeMap<String, String>,
}

/// What nodes show to clients.
#[derive(Debug)]
pub struct News {
    /// Certificates by site.
    pub certificates: BTreeMap<String, Certificate>,
    /// The secrets of session tickets, if the control plane has any.
    pub tickets: Option<Secrets>,
}

impl SharedSecrets {
    /// Reads the seal, and what was told before a restart. Blocks.
    ///
    /// # Errors
    /// If the seal cannot be used.
    pub fn open(
        encryption_key_file: Option<&Path>,
        state: Option<&Path>,
    ) -> Result<Self, SealError> {
        let seals = encryption_key_file.map(Seals::read).transpose()?;
        let file = state.map(|folder| folder.join(FILE));
        let kept = match file.as_deref().map(read) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                let path = file.as_deref().unwrap_or(Path::new(FILE)).display();
                warn!(%path, %error, "stored certificates are not used: the control plane sends them again");
                Kept::default()
            }
            Some(Ok(kept)) => kept,
            Some(Err(_)) | None => Kept::default(),
        };
        let Kept { sealed, last_good, .. } = kept;
        let has_news = AtomicBool::new(!sealed.is_empty());
        let (proofs, has_warned) = (ArcSwap::default(), AtomicBool::new(false));
        let (sealed, taking) = (Mutex::new(sealed), Mutex::default());
        let (shown, unusable) = (Mutex::default(), Mutex::default());
        let challenges = Arc::default();
        let told = Self {
            seals,
            file,
            sealed,
            proofs,
            challenges,
            shown,
            unusable,
            has_news,
            taking,
            has_warned,
        };
        let shown = last_good.iter().filter_map(|(key, value)| told.certificate(key, value));
        let shown = Mutex::new(shown.collect());
        Ok(Self { shown, ..told })
    }

    fn sealed(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.sealed.lock()
    }

    /// Applies a change of the control plane; `None`: the value was removed.
    pub fn apply(&self, key: &str, value: Option<&Value>) {
        if !key.starts_with(PREFIX) {
            return;
        }
        if self.seals.is_none() {
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                warn!(
                    "this node has no encryption_key_file: it cannot answer ACME challenges, so \
                       certificate orders fail"
                );
            }
            return;
        }
        let mut sealed = self.sealed();
        let before = match value.and_then(Value::as_str) {
            Some(value) => sealed.insert(key.to_owned(), value.to_owned()),
            None => sealed.remove(key),
        };
        if before.as_deref() == value.and_then(Value::as_str) {
            return;
        }
        if let Some(token) = key.strip_prefix(PROOF) {
            let proof = sealed.get(key).and_then(|value| self.opened::<Proof>(key, value));
            drop(sealed);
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
            self.has_news.store(true, Ordering::Relaxed);
        }
    }

    /// The seal, if this node has one.
    pub const fn seals(&self) -> Option<&Seals> {
        self.seals.as_ref()
    }

    /// The proofs that CAs see within the handshake, for [`Names::answer_cas`].
    ///
    /// [`Names::answer_cas`]: crate::names::Names::answer_cas
    pub const fn challenges(&self) -> &Arc<Challenges> {
        &self.challenges
    }

    /// Removes every value whose key is not in `keys`: the control plane has removed it. One without secrets of
    /// tickets tells nothing about certificates: it is new, or of an earlier version.
    pub fn keep_only(&self, keys: &BTreeSet<String>) {
        if !keys.contains(TICKETS) {
            return;
        }
        let gone: Vec<String> =
            self.sealed().keys().filter(|key| !keys.contains(*key)).cloned().collect();
        for key in gone {
            self.apply(&key, None);
        }
    }

    /// The answer to a CA that asks for `path`.
    pub fn proof(&self, path: &str) -> Option<Bytes> {
        let token = path.strip_prefix(CHALLENGE)?; // first, since every request comes here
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

    /// What this node shows the control plane to prove that it has the seal; `None`: it has none.
    pub fn proof_of_seal(&self) -> Option<String> {
        self.seals.as_ref()?.proof()
    }

    /// Reads the seal file again. Blocks.
    pub fn refresh(&self) {
        let Some(seals) = &self.seals else { return };
        let read = seals.refresh();
        let has_warned = self.has_warned.swap(read.is_err(), Ordering::Relaxed);
        match read {
            Ok(true) => self.has_news.store(true, Ordering::Relaxed),
            Err(error) if !has_warned => {
                warn!(%error, "cannot reload encryption_key_file: the previous keys stay in use");
            }
            Ok(false) | Err(_) => {}
        }
    }

    /// Whether the last attempt to read the key file again has failed.
    pub fn is_key_file_broken(&self) -> bool {
        self.seals.is_some() && self.has_warned.load(Ordering::Relaxed)
    }

    /// The sites whose newest certificate from the control plane cannot be used.
    pub fn list_unusable(&self) -> Vec<String> {
        self.unusable.lock().clone()
    }

    /// Something that decides which certificates are shown has changed: the sites.
    pub fn look_again(&self) {
        self.has_news.fetch_or(self.seals.is_some(), Ordering::Relaxed);
    }

    /// Whether there is something to take.
    pub fn has_news(&self) -> bool {
        self.has_news.load(Ordering::Relaxed)
    }

    /// Passes certificates and secrets of tickets to `take`, if they have changed since the last call. Blocks.
    pub fn take_news(&self, take: impl FnOnce(News)) {
        // An older state must not come after a newer one.
        let _one_at_a_time = self.taking.lock();
        if self.has_news.swap(false, Ordering::Relaxed) {
            take(self.news());
        }
    }

    /// What clients get. Also stores it for the next start.
    fn news(&self) -> News {
        let sealed = self.sealed();
        let mut shown = self.shown.lock();
        let usable = sealed.iter().filter_map(|(key, value)| {
            let last_good = || {
                let (site, last) = shown.get_key_value(key.strip_prefix(CERTIFICATE)?)?;
                Some((site.clone(), last.clone()))
            };
            self.certificate(key, value).or_else(last_good)
        });
        let usable: BTreeMap<String, Shown> = usable.collect();
        *shown = usable;
        let unusable = sealed.iter().filter_map(|(key, value)| {
            let site = key.strip_prefix(CERTIFICATE)?;
            shown.get(site).is_none_or(|one| one.sealed != *value).then(|| site.to_owned())
        });
        *self.unusable.lock() = unusable.collect();
        let certificates = shown.iter().map(|(site, one)| (site.clone(), one.certificate.clone()));
        let certificates = certificates.collect();
        let tickets = sealed.get(TICKETS).and_then(|value| self.opened(TICKETS, value));
        let tickets = tickets.map(|TicketSecrets { next, present, last, .. }| Secrets {
            next,
            present,
            last,
        });
        let kept = kept(&sealed, &shown);
        drop((sealed, shown)); // the stream needs them, and the disk may be slow
        if let Some(file) = &self.file
            && let Err(error) = write(file, &kept)
        {
            warn!(path = %file.display(), %error, "cannot store certificates for the next start");
        }
        News { certificates, tickets }
    }

    /// The site that `key` is about, and the certificate in its value, if there is one that can be used.
    fn certificate(&self, key: &str, value: &str) -> Option<(String, Shown)> {
        let site = key.strip_prefix(CERTIFICATE)?;
        let told: SiteCertificate = self.opened(key, value)?;
        match Certificate::from_pem(told.chain.as_bytes(), told.key.0.as_bytes()) {
            Ok(certificate) => {
                Some((site.to_owned(), Shown { sealed: value.to_owned(), certificate }))
            }
            Err(error) => {
                warn!(site, %error, "ignoring a certificate from the control plane");
                None
            }
        }
    }

    fn opened<T: DeserializeOwned>(&self, key: &str, value: &str) -> Option<T> {
        match self.seals.as_ref()?.open(key, value) {
            Ok(plain) => serde_json::from_slice(&plain).ok(),
            Err(error) => {
                warn!(%error, "ignoring a value from the control plane");
                None
            }
        }
    }
}

/// What the file has to say. Proofs are of use for seconds only.
fn kept(sealed: &BTreeMap<String, String>, shown: &BTreeMap<String, Shown>) -> Kept {
    let lasting = sealed.iter().filter(|(key, _)| !key.starts_with(PROOF));
    let lasting = lasting.map(|(key, value)| (key.clone(), value.clone())).collect();
    let shown = shown.iter().map(|(site, one)| (format!("{CERTIFICATE}{site}"), &one.sealed));
    let last_good = shown.filter(|(key, value)| sealed.get(key) != Some(*value));
    let last_good = last_good.map(|(key, value)| (key, value.clone())).collect();
    Kept { version: VERSION, sealed: lasting, last_good }
}

fn read(file: &Path) -> io::Result<Kept> {
    let kept: Kept = serde_json::from_slice(&fs::read(file)?)?;
    if kept.version == VERSION {
        return Ok(kept);
    }
    let why = format!("a newer Meridian wrote it: it has version {}", kept.version);
    Err(io::Error::other(why))
}

/// Replaces the file as a whole, unless it has this content.
fn write(file: &Path, kept: &Kept) -> io::Result<()> {
    if let Some(folder) = file.parent() {
        fs::create_dir_all(folder)?;
    }
    let text = serde_json::to_vec(kept)?;
    if fs::read(file).is_ok_and(|known| known == text) {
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
    use crate::site_tls::Private;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn open(folder: &TempDir) -> SharedSecrets {
        let file = folder.path().join("seal");
        fs::write(&file, SECRET).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        SharedSecrets::open(Some(&file), Some(folder.path())).unwrap()
    }

    fn sealed(told: &SharedSecrets, key: &str, value: &impl Serialize) -> Value {
        let plain = serde_json::to_vec(value).unwrap();
        told.seals.as_ref().unwrap().seal(key, &plain).unwrap().into()
    }

    #[test]
    fn answers_a_ca_as_long_as_the_proof_counts() {
        let folder = tempfile::tempdir().unwrap();
        let told = open(&folder);
        let (key, answer) = ("tls/proof/abc", "abc.xyz".to_owned());
        let proof = sealed(
            &told,
            key,
            &Proof { site: "shop".to_owned(), answer, host: None, txt_name: None },
        );
        told.apply(key, Some(&proof));
        assert_eq!(told.proof("/.well-known/acme-challenge/abc").unwrap(), "abc.xyz");
        for path in ["/.well-known/acme-challenge/", "/.well-known/acme-challenge/ab", "/abc"] {
            assert_eq!(told.proof(path), None, "{path}");
        }
        told.apply("tls/proof/other", Some(&proof)); // sealed for another key
        assert_eq!(told.proof("/.well-known/acme-challenge/other"), None);
        told.keep_only(&BTreeSet::new()); // by a replica that knows no secrets
        assert!(told.proof("/.well-known/acme-challenge/abc").is_some());
        told.keep_only(&BTreeSet::from([TICKETS.to_owned()]));
        assert_eq!(told.proof("/.well-known/acme-challenge/abc"), None);
    }

    #[test]
    fn certificates_outlive_a_restart_sealed() {
        let folder = tempfile::tempdir().unwrap();
        let told = open(&folder);
        let now = Duration::from_secs(1_800_000_000);
        let authority = Authority::new("test", Scope::Everything, now).unwrap();
        let made = authority.issue(&["a.example"], Duration::from_secs(86_400), now).unwrap();
        let certificate = SiteCertificate {
            names: vec!["a.example".to_owned()],
            chain: made.chain,
            key: Private(made.key),
            valid_from: 0,
            expires: 0,
            renewal_id: None,
            directory: None,
        };
        let key = "tls/cert/shop";
        told.apply(key, Some(&sealed(&told, key, &certificate)));
        let secrets = TicketSecrets { next: [3; 32], present: [2; 32], last: [1; 32], since: 0 };
        told.apply(TICKETS, Some(&sealed(&told, TICKETS, &secrets)));
        let mut times = 0;
        told.take_news(|_| times += 1);
        told.take_news(|_| times += 1);
        assert_eq!(times, 1);
        let file = folder.path().join(FILE);
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!fs::read_to_string(&file).unwrap().contains("PRIVATE KEY"));
        let News { certificates, tickets } = open(&folder).news();
        assert_eq!(certificates["shop"].names, ["a.example"]);
        assert_eq!(tickets.unwrap().present, [2; 32]);
        // The control plane seals with a secret that this edge does not have yet.
        let file = folder.path().join("other");
        fs::write(&file, SECRET.to_uppercase()).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        let other = Seals::read(&file).unwrap().seal(key, b"{}").unwrap();
        told.apply(key, Some(&Value::String(other)));
        assert!(told.news().certificates.contains_key("shop"), "the last good one stays");
        assert!(open(&folder).news().certificates.contains_key("shop"), "also after a restart");
        told.apply(key, None);
        assert!(told.news().certificates.is_empty());
    }
}
