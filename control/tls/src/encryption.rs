//! Encrypts secrets that are stored and sent to other nodes: private keys, ACME challenges,
//! passwords.
//!
//! All nodes have the same `encryption_key_file`, with the primary key in its first line. An older
//! or newer key in a second line also decrypts, so the key can be rotated while nodes run: add the
//! new one as the second line everywhere, then move it to the first, then remove the old one.
//!
//! # Invariants
//! - AES-256-GCM with the name of the value as associated data: a value decrypts only under its own
//!   name.
//! - A nonce is random, or a keyed hash of name and value (as in RFC 8452): no two values share
//!   one.
//! - Messages contain neither keys nor values; a key is identified by its fingerprint.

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
use crate::error::EncryptionError;

/// Length of a fingerprint, in bytes.
const FINGERPRINT_LEN: usize = 8;
/// Max size of the key file, in bytes.
const MAX_FILE_SIZE: u64 = 4_096;
/// Max keys in a file: the primary one, the previous one and the next one.
const MAX_KEYS: usize = 3;
/// Min length of a key, in characters. Encrypted values end up in backups, where they can be
/// brute-forced offline.
const MIN_KEY_LEN: usize = 32;

/// The keys of an `encryption_key_file`.
pub struct Keyring {
    file: PathBuf,
    /// The first key encrypts; all of them decrypt.
    keys: ArcSwap<Vec<Arc<Key>>>,
}

struct Key {
    id: [u8; FINGERPRINT_LEN],
    key: LessSafeKey,
    /// Derives the nonces of [`Keyring::encrypt_deterministic`].
    nonce_key: hmac::Key,
    /// A token with which a node proves that it has this key. It cannot decrypt anything.
    proof: String,
}

impl Keyring {
    /// Reads the key file. Blocks.
    ///
    /// # Errors
    /// If it has no usable key, or if other users can read it.
    pub fn read(file: &Path) -> Result<Self, EncryptionError> {
        Ok(Self { file: file.to_owned(), keys: ArcSwap::from_pointee(read_keys(file)?) })
    }

    /// Reloads the file, and returns whether its keys have changed. Blocks.
    ///
    /// # Errors
    /// As for [`Self::read`]; the previous keys stay in use.
    pub fn refresh(&self) -> Result<bool, EncryptionError> {
        let keys = read_keys(&self.file)?;
        let is_new = !keys.iter().map(|key| key.id).eq(self.keys.load().iter().map(|key| key.id));
        if is_new {
            self.keys.store(keys.into());
        }
        Ok(is_new)
    }

    /// Encrypts `plain`, the value of `name`.
    ///
    /// # Errors
    /// If the system has no random numbers.
    pub fn encrypt(&self, name: &str, plain: &[u8]) -> Result<String, EncryptionError> {
        let no_random = |Unspecified| EncryptionError::NoRandom { name: name.to_owned() };
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).map_err(no_random)?;
        Ok(self.primary_key().encrypt(name, plain, nonce))
    }

    /// Encrypts deterministically: the same name and value always give the same ciphertext, at
    /// every node.
    pub fn encrypt_deterministic(&self, name: &str, plain: &[u8]) -> String {
        let first = self.primary_key();
        first.encrypt(name, plain, first.derive_nonce(name, plain))
    }

    /// The key that encrypts.
    fn primary_key(&self) -> Arc<Key> {
        let keys = self.keys.load();
        Arc::clone(keys.first().expect("a file without a secret is refused"))
    }

    /// Decrypts the value of `name`.
    ///
    /// # Errors
    /// If it was modified, or encrypted with an unknown key.
    pub fn decrypt(&self, name: &str, encrypted: &str) -> Result<Vec<u8>, EncryptionError> {
        let corrupt = || EncryptionError::Corrupt { name: name.to_owned() };
        let (id, rest) = split_fingerprint(encrypted).ok_or_else(corrupt)?;
        let keys = self.keys.load();
        let Some(key) = keys.iter().find(|key| key.id == id) else {
            let fingerprints: Vec<String> = keys.iter().map(|key| hex::encode(&key.id)).collect();
            return Err(EncryptionError::UnknownKey {
                name: name.to_owned(),
                found: hex::encode(&id),
                path: self.file.clone(),
                own: fingerprints.join(", "),
            });
        };
        let (nonce, body) = rest.split_at_checked(NONCE_LEN).ok_or_else(corrupt)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(|_short| corrupt())?;
        let mut plain = body.to_vec();
        let aad = Aad::from(name.as_bytes());
        let decrypted = key.key.open_in_place(nonce, aad, &mut plain);
        let length = decrypted.map_err(|Unspecified| corrupt())?.len();
        plain.truncate(length);
        Ok(plain)
    }

    /// The fingerprint of the key that encrypts.
    pub fn primary_fingerprint(&self) -> Option<[u8; 8]> {
        self.keys.load().first().map(|key| key.id)
    }

    /// The fingerprints of all keys.
    pub fn fingerprints(&self) -> Vec<[u8; 8]> {
        self.keys.load().iter().map(|key| key.id).collect()
    }

    /// A token derived from the primary key. It proves possession of that key to a node with the
    /// same file.
    pub fn proof(&self) -> Option<String> {
        self.keys.load().first().map(|key| key.proof.clone())
    }

    /// Whether `presented` is the [`Self::proof`] of any key in this file. The comparison takes
    /// constant time.
    pub fn verify_proof(&self, presented: &str) -> bool {
        let is_same = |key: &Arc<Key>| {
            verify_slices_are_equal(key.proof.as_bytes(), presented.as_bytes()).is_ok()
        };
        self.keys.load().iter().any(is_same)
    }

    /// Whether the value was encrypted with the primary key.
    pub fn uses_primary_key(&self, encrypted: &str) -> bool {
        let keys = self.keys.load();
        split_fingerprint(encrypted)
            .is_some_and(|(id, _)| keys.first().is_some_and(|key| key.id == id))
    }
}

impl Key {
    fn encrypt(&self, name: &str, plain: &[u8], nonce: [u8; NONCE_LEN]) -> String {
        let mut encrypted = plain.to_vec();
        let aad = Aad::from(name.as_bytes());
        let unique = Nonce::assume_unique_for_key(nonce);
        let result = self.key.seal_in_place_append_tag(unique, aad, &mut encrypted);
        result.expect("only values above 64 GiB are too long");
        format!(
            "{ENCRYPTED_PREFIX}{}",
            STANDARD.encode([&self.id, &nonce[..], &encrypted].concat())
        )
    }

    fn derive_nonce(&self, name: &str, plain: &[u8]) -> [u8; NONCE_LEN] {
        let mut hash = hmac::Context::with_key(&self.nonce_key);
        hash.update(&name.len().to_be_bytes()); // length prefix separates name and value
        hash.update(name.as_bytes());
        hash.update(plain);
        *hash.sign().as_ref().first_chunk().expect("a hash is longer")
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring").field("file", &self.file).finish_non_exhaustive()
    }
}

/// Decodes an encrypted value into the key's fingerprint and the rest.
fn split_fingerprint(encrypted: &str) -> Option<([u8; FINGERPRINT_LEN], Vec<u8>)> {
    let bytes = STANDARD.decode(encrypted.strip_prefix(ENCRYPTED_PREFIX)?).ok()?;
    let (id, rest) = bytes.split_first_chunk()?;
    Some((*id, rest.to_vec()))
}

/// Whether `encrypted` is the ciphertext of an empty string. Needs no key, since the length reveals
/// it.
pub(crate) fn is_encrypted_empty(encrypted: &str) -> bool {
    split_fingerprint(encrypted)
        .is_some_and(|(_, rest)| rest.len() == NONCE_LEN + AES_256_GCM.tag_len())
}

fn read_keys(file: &Path) -> Result<Vec<Arc<Key>>, EncryptionError> {
    let invalid = |rule: String| EncryptionError::InvalidKeyFile { path: file.to_owned(), rule };
    let bytes = read_secret(file)?;
    let text = read_all_text(bytes.as_slice(), MAX_FILE_SIZE)
        .map_err(|_may_show_it| invalid("must be a text file with one key per line".to_owned()))?;
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let is_valid =
        |line: &&str| line.len() >= MIN_KEY_LEN && line.bytes().all(|byte| byte.is_ascii_graphic());
    if lines.is_empty() || lines.len() > MAX_KEYS || !lines.iter().all(is_valid) {
        return Err(invalid(format!(
            "must contain a key of at least {MIN_KEY_LEN} visible characters in its first line, and \
             at most {} others below it; `openssl rand -hex 32` generates one",
            MAX_KEYS - 1
        )));
    }
    let key = |line: &&str| {
        let secret = hmac::Key::new(HMAC_SHA256, line.as_bytes());
        let derived = |label: &[u8]| hmac::sign(&secret, label);
        let key = UnboundKey::new(&AES_256_GCM, derived(b"key").as_ref()).ok()?;
        let id = *derived(b"id").as_ref().first_chunk()?;
        let proof = hex::encode(derived(b"proof").as_ref());
        let nonce_key = hmac::Key::new(HMAC_SHA256, derived(b"nonces").as_ref());
        Some(Arc::new(Key { id, key: LessSafeKey::new(key), nonce_key, proof }))
    };
    let keys: Option<Vec<Arc<Key>>> = lines.iter().map(key).collect();
    keys.ok_or_else(|| invalid("cannot be used by the crypto library".to_owned()))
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

    fn seals(text: &str) -> Result<Keyring, EncryptionError> {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("seal"), text);
        Keyring::read(&dir.path().join("seal"))
    }

    #[test]
    fn a_value_opens_only_under_its_name() {
        let one = seals(&format!("\u{feff}{OLD}\r\n")).unwrap();
        let sealed = one.encrypt("tls/a", b"private").unwrap();
        assert!(sealed.starts_with(ENCRYPTED_PREFIX) && !sealed.contains("private"));
        assert_ne!(sealed, one.encrypt("tls/a", b"private").unwrap());
        assert_eq!(seals(OLD).unwrap().decrypt("tls/a", &sealed).unwrap(), b"private");
        assert!(matches!(one.decrypt("tls/b", &sealed), Err(EncryptionError::Corrupt { .. })));
        for at in 0..sealed.len() {
            let mut changed = sealed.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).unwrap();
            assert!(one.decrypt("tls/a", &changed).is_err(), "byte {at}");
            assert!(one.decrypt("tls/a", &sealed[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn equal_values_of_a_name_are_sealed_alike() {
        let (one, other) = (seals(OLD).unwrap(), seals(&format!("{OLD}\n{NEW}")).unwrap());
        let sealed = one.encrypt_deterministic("a", b"1");
        assert_eq!(sealed, other.encrypt_deterministic("a", b"1"));
        assert_eq!(one.decrypt("a", &sealed).unwrap(), b"1");
        let nonce = |sealed: &str| split_fingerprint(sealed).unwrap().1[..NONCE_LEN].to_vec();
        let others = [
            one.encrypt_deterministic("a", b"2"),
            one.encrypt_deterministic("b", b"1"),
            one.encrypt_deterministic("a1", b""),
        ];
        assert!(others.iter().all(|other| nonce(other) != nonce(&sealed)));
        assert_ne!(seals(NEW).unwrap().encrypt_deterministic("a", b"1"), sealed);
    }

    #[test]
    fn names_both_secrets_where_they_differ() {
        let sealed = seals(OLD).unwrap().encrypt("tls/a", b"private").unwrap();
        let error = seals(NEW).unwrap().decrypt("tls/a", &sealed).unwrap_err().to_string();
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
        let node = Keyring::read(&file).unwrap();
        let before = node.encrypt("a", b"1").unwrap();
        assert!(!node.refresh().unwrap());
        write(&file, &format!("{OLD}\n{NEW}\n"));
        let sealing = node.primary_fingerprint();
        assert!(node.refresh().unwrap() && node.uses_primary_key(&before));
        assert_eq!(node.primary_fingerprint(), sealing);
        let other = seals(&format!("{NEW}\n{OLD}\n")).unwrap(); // is one step ahead
        let after = other.encrypt("a", b"2").unwrap();
        assert_eq!(node.decrypt("a", &after).unwrap(), b"2");
        assert_eq!(other.decrypt("a", &before).unwrap(), b"1");
        assert!(other.uses_primary_key(&after) && !other.uses_primary_key(&before));
        let proofs = [&node, &other].map(|seals| seals.proof().unwrap());
        assert!(proofs.iter().all(|proof| node.verify_proof(proof) && other.verify_proof(proof)));
        assert!(!seals(OLD).unwrap().verify_proof(&proofs[1]) && !node.verify_proof(""));
        assert_ne!(other.primary_fingerprint(), sealing);
        write(&file, "short");
        assert!(node.refresh().is_err());
        assert_eq!(node.decrypt("a", &before).unwrap(), b"1", "the last good secrets stay");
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
        assert!(Keyring::read(&file).unwrap_err().to_string().contains("chmod 600"));
    }
}
