//! Seals secrets that are stored and sent to other nodes: private keys, proofs, passwords.
//!
//! All nodes have the same file, `encryption_key_file`, with a secret in its first line. A second line with an
//! earlier or later secret opens values, too, so that the secret can be replaced while nodes run: add the
//! new one as the second line everywhere, then move it to the first, then remove the old one.
//!
//! # Invariants
//! - AES-256-GCM with the name of the value as associated data: a value opens only under its own name.
//! - A nonce is random, or a hash of name and value under a key of its own (as in RFC 8452): no two values share one.
//! - Neither a secret nor a value is in a message; a secret is known by its fingerprint.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_config::hex;
use meridian_config::site_secrets::ENCRYPTED_PREFIX;
use meridian_config::text::read_all_text;

use crate::certificate::read_secret;
use crate::error::SealError;

/// Length of a fingerprint, in bytes.
const ID: usize = 8;
/// The longest file, in bytes.
const MAX_FILE: u64 = 4_096;
/// Secrets in a file: the present one, and those before and after it.
const MAX_KEYS: usize = 3;
/// The shortest secret, in characters. Sealed values are in backups, where there is time to guess.
const SHORTEST: usize = 32;

/// The secrets of a seal file.
pub struct Seals {
    file: PathBuf,
    /// The first one seals.
    keys: ArcSwap<Vec<Arc<Key>>>,
}

struct Key {
    id: [u8; ID],
    key: LessSafeKey,
    /// Makes the nonces of [`Seals::seal_alike`].
    nonces: hmac::Key,
    /// What nodes show each other to prove that they have the secret. It opens nothing.
    proof: String,
}

impl Seals {
    /// Reads the file. Blocks.
    ///
    /// # Errors
    /// If it has no usable secret, or if other accounts can read it.
    pub fn read(file: &Path) -> Result<Self, SealError> {
        Ok(Self { file: file.to_owned(), keys: ArcSwap::from_pointee(keys_in(file)?) })
    }

    /// Reads the file again, and returns whether it has other secrets now. Blocks.
    ///
    /// # Errors
    /// As for [`Self::read`]; the secrets stay as they were.
    pub fn refresh(&self) -> Result<bool, SealError> {
        let keys = keys_in(&self.file)?;
        let is_new = !keys.iter().map(|key| key.id).eq(self.keys.load().iter().map(|key| key.id));
        if is_new {
            self.keys.store(keys.into());
        }
        Ok(is_new)
    }

    /// Seals the value `plain` of `name`.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn seal(&self, name: &str, plain: &[u8]) -> Result<String, SealError> {
        let no_random = |Unspecified| SealError::NoRandom { name: name.to_owned() };
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).map_err(no_random)?;
        Ok(self.first().seal(name, plain, nonce))
    }

    /// The same, but equal values of a name get the same text, however often and
    /// at whatever node they are sealed.
    pub fn seal_alike(&self, name: &str, plain: &[u8]) -> String {
        let first = self.first();
        first.seal(name, plain, first.nonce_of(name, plain))
    }

    /// The secret that seals.
    fn first(&self) -> Arc<Key> {
        let keys = self.keys.load();
        Arc::clone(keys.first().expect("a file without a secret is refused"))
    }

    /// Opens the value of `name`.
    ///
    /// # Errors
    /// If it was changed, or sealed with an unknown secret.
    pub fn open(&self, name: &str, sealed: &str) -> Result<Vec<u8>, SealError> {
        let damaged = || SealError::Damaged { name: name.to_owned() };
        let (id, rest) = parts(sealed).ok_or_else(damaged)?;
        let keys = self.keys.load();
        let Some(key) = keys.iter().find(|key| key.id == id) else {
            let own: Vec<String> = keys.iter().map(|key| hex::encode(&key.id)).collect();
            return Err(SealError::Other {
                name: name.to_owned(),
                found: hex::encode(&id),
                path: self.file.clone(),
                own: own.join(", "),
            });
        };
        let (nonce, body) = rest.split_at_checked(NONCE_LEN).ok_or_else(damaged)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_short| damaged())?;
        let (mut plain, aad) = (body.to_vec(), Aad::from(name.as_bytes()));
        let opened = key.key.open_in_place(nonce, aad, &mut plain);
        let length = opened.map_err(|Unspecified| damaged())?.len();
        plain.truncate(length);
        Ok(plain)
    }

    /// The fingerprint of the first secret of the file, which seals.
    pub fn present(&self) -> Option<[u8; 8]> {
        self.keys.load().first().map(|key| key.id)
    }

    /// The fingerprints of all secrets of the file.
    pub fn fingerprints(&self) -> Vec<[u8; 8]> {
        self.keys.load().iter().map(|key| key.id).collect()
    }

    /// A text that only nodes with the first secret of the file know, to show that to a node with the same file.
    pub fn proof(&self) -> Option<String> {
        self.keys.load().first().map(|key| key.proof.clone())
    }

    /// Whether `shown` is [`Self::proof`] of a node with one of the secrets of this file. Takes the same time for each
    /// wrong text of its length.
    pub fn is_proof(&self, shown: &str) -> bool {
        let is_same = |key: &Arc<Key>| {
            verify_slices_are_equal(key.proof.as_bytes(), shown.as_bytes()).is_ok()
        };
        self.keys.load().iter().any(is_same)
    }

    /// Whether the first secret of the file sealed the value.
    pub fn is_present(&self, sealed: &str) -> bool {
        let keys = self.keys.load();
        parts(sealed).is_some_and(|(id, _)| keys.first().is_some_and(|key| key.id == id))
    }
}

impl Key {
    fn seal(&self, name: &str, plain: &[u8], nonce: [u8; NONCE_LEN]) -> String {
        let (mut sealed, aad) = (plain.to_vec(), Aad::from(name.as_bytes()));
        let unique = Nonce::assume_unique_for_key(nonce);
        let done = self.key.seal_in_place_append_tag(unique, aad, &mut sealed);
        done.expect("only values above 64 GiB are too long");
        format!("{ENCRYPTED_PREFIX}{}", STANDARD.encode([&self.id, &nonce[..], &sealed].concat()))
    }

    fn nonce_of(&self, name: &str, plain: &[u8]) -> [u8; NONCE_LEN] {
        let mut hash = hmac::Context::with_key(&self.nonces);
        hash.update(&name.len().to_be_bytes()); // where the name ends
        hash.update(name.as_bytes());
        hash.update(plain);
        *hash.sign().as_ref().first_chunk().expect("a hash is longer")
    }
}

impl fmt::Debug for Seals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Seals").field("file", &self.file).finish_non_exhaustive()
    }
}

/// The fingerprint of the secret, and the rest.
fn parts(sealed: &str) -> Option<([u8; ID], Vec<u8>)> {
    let bytes = STANDARD.decode(sealed.strip_prefix(ENCRYPTED_PREFIX)?).ok()?;
    let (id, rest) = bytes.split_first_chunk()?;
    Some((*id, rest.to_vec()))
}

/// Whether `sealed` is an encrypted empty text, which its length shows without the key.
pub fn is_sealed_empty(sealed: &str) -> bool {
    parts(sealed).is_some_and(|(_, rest)| rest.len() == NONCE_LEN + AES_256_GCM.tag_len())
}

fn keys_in(file: &Path) -> Result<Vec<Arc<Key>>, SealError> {
    let broken = |rule: String| SealError::Secret { path: file.to_owned(), rule };
    let bytes = read_secret(file)?;
    let text = read_all_text(bytes.as_slice(), MAX_FILE)
        .map_err(|_may_show_it| broken("must be a text file with one key per line".to_owned()))?;
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let is_good =
        |line: &&str| line.len() >= SHORTEST && line.bytes().all(|byte| byte.is_ascii_graphic());
    if lines.is_empty() || lines.len() > MAX_KEYS || !lines.iter().all(is_good) {
        return Err(broken(format!(
            "must contain a key of at least {SHORTEST} visible characters in its first line, and \
             at most {} others below it; `openssl rand -hex 32` generates one",
            MAX_KEYS - 1
        )));
    }
    let key = |line: &&str| {
        let secret = hmac::Key::new(HMAC_SHA256, line.as_bytes());
        let derived = |what: &[u8]| hmac::sign(&secret, what);
        let key = UnboundKey::new(&AES_256_GCM, derived(b"key").as_ref()).ok()?;
        let id = *derived(b"id").as_ref().first_chunk()?;
        let proof = hex::encode(derived(b"proof").as_ref());
        let nonces = hmac::Key::new(HMAC_SHA256, derived(b"nonces").as_ref());
        Some(Arc::new(Key { id, key: LessSafeKey::new(key), nonces, proof }))
    };
    let keys: Option<Vec<Arc<Key>>> = lines.iter().map(key).collect();
    keys.ok_or_else(|| broken("cannot be used by the crypto library".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const OLD: &str = "0123456789abcdef0123456789abcdef";
    const NEW: &str = "fedcba9876543210fedcba9876543210";

    fn write(file: &Path, text: &str) {
        fs::write(file, text).unwrap();
        fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
    }

    fn seals(text: &str) -> Result<Seals, SealError> {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("seal"), text);
        Seals::read(&dir.path().join("seal"))
    }

    #[test]
    fn a_value_opens_only_under_its_name() {
        let one = seals(&format!("\u{feff}{OLD}\r\n")).unwrap();
        let sealed = one.seal("tls/a", b"private").unwrap();
        assert!(sealed.starts_with(ENCRYPTED_PREFIX) && !sealed.contains("private"));
        assert_ne!(sealed, one.seal("tls/a", b"private").unwrap());
        assert_eq!(seals(OLD).unwrap().open("tls/a", &sealed).unwrap(), b"private");
        assert!(matches!(one.open("tls/b", &sealed), Err(SealError::Damaged { .. })));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            assert!(one.open("tls/a", &changed).is_err(), "byte {at}");
            assert!(one.open("tls/a", &sealed[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn equal_values_of_a_name_are_sealed_alike() {
        let (one, other) = (seals(OLD).unwrap(), seals(&format!("{OLD}\n{NEW}")).unwrap());
        let sealed = one.seal_alike("a", b"1");
        assert_eq!(sealed, other.seal_alike("a", b"1"));
        assert_eq!(one.open("a", &sealed).unwrap(), b"1");
        let nonce = |sealed: &str| parts(sealed).unwrap().1[..NONCE_LEN].to_vec();
        let others =
            [one.seal_alike("a", b"2"), one.seal_alike("b", b"1"), one.seal_alike("a1", b"")];
        assert!(others.iter().all(|other| nonce(other) != nonce(&sealed)));
        assert_ne!(seals(NEW).unwrap().seal_alike("a", b"1"), sealed);
    }

    #[test]
    fn names_both_secrets_where_they_differ() {
        let sealed = seals(OLD).unwrap().seal("tls/a", b"private").unwrap();
        let error = seals(NEW).unwrap().open("tls/a", &sealed).unwrap_err().to_string();
        assert!(
            error.contains("a different encryption_key_file") && error.contains("same file"),
            "{error}"
        );
        assert!(!error.contains(OLD) && !error.contains(NEW), "{error}");
    }

    #[test]
    fn a_secret_is_replaced_while_nodes_run() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("seal");
        write(&file, OLD);
        let node = Seals::read(&file).unwrap();
        let before = node.seal("a", b"1").unwrap();
        assert!(!node.refresh().unwrap());
        write(&file, &format!("{OLD}\n{NEW}\n"));
        let sealing = node.present();
        assert!(node.refresh().unwrap() && node.is_present(&before));
        assert_eq!(node.present(), sealing);
        let other = seals(&format!("{NEW}\n{OLD}\n")).unwrap(); // is one step ahead
        let after = other.seal("a", b"2").unwrap();
        assert_eq!(node.open("a", &after).unwrap(), b"2");
        assert_eq!(other.open("a", &before).unwrap(), b"1");
        assert!(other.is_present(&after) && !other.is_present(&before));
        let proofs = [&node, &other].map(|seals| seals.proof().unwrap());
        assert!(proofs.iter().all(|proof| node.is_proof(proof) && other.is_proof(proof)));
        assert!(!seals(OLD).unwrap().is_proof(&proofs[1]) && !node.is_proof(""));
        assert_ne!(other.present(), sealing);
        write(&file, "short");
        assert!(node.refresh().is_err());
        assert_eq!(node.open("a", &before).unwrap(), b"1", "the last good secrets stay");
    }

    #[test]
    fn refuses_weak_and_exposed_files() {
        for text in ["", "\n", "0123456789abcdef", "two words of more than thirty-two characters"] {
            let error = seals(text).unwrap_err().to_string();
            assert!(error.contains("at least 32 visible characters"), "{text:?}: {error}");
        }
        assert!(seals(&format!("{OLD}\n{NEW}\n{OLD}1\n{NEW}1")).is_err());
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("seal");
        write(&file, OLD);
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        assert!(Seals::read(&file).unwrap_err().to_string().contains("chmod 600"));
    }
}
