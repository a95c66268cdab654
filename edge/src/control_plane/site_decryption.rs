//! Decrypts site secrets received from the control plane, and remembers those that it cannot
//! decrypt.
//!
//! They are retried when the encryption key file changes, because the control plane sends each
//! value only once.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use meridian_control_tls::encrypted_sites::decrypt_secrets;
use meridian_control_tls::encryption::Keyring;
use meridian_control_tls::error::EncryptionError;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

#[derive(Default)]
pub(super) struct SiteDecryptor(Mutex<State>);

#[derive(Default)]
struct State {
    /// Values that could not be decrypted, by key.
    undecryptable: BTreeMap<String, Value>,
    /// The fingerprints of the keys in the encryption key file.
    fingerprints: Vec<[u8; 8]>,
}

impl SiteDecryptor {
    /// `keyring` is the keyring that decrypted the stored sites.
    pub(super) fn new(keyring: Option<&Keyring>) -> Self {
        let fingerprints = keyring.map(Keyring::fingerprints).unwrap_or_default();
        Self(Mutex::new(State { fingerprints, ..State::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Decrypts the secrets of the site `name` in the value of `key`.
    pub(super) fn decrypt<'v>(
        &self,
        keyring: Option<&Keyring>,
        key: &str,
        name: &str,
        value: &'v Value,
    ) -> Result<Cow<'v, Value>, EncryptionError> {
        let result = decrypt_secrets(keyring, name, value);
        match &result {
            Ok(_) => drop(self.lock().undecryptable.remove(key)),
            Err(_) => drop(self.lock().undecryptable.insert(key.to_owned(), value.clone())),
        }
        result
    }

    /// Drops the values whose keys the control plane has removed.
    pub(super) fn retain_keys(&self, keys: &BTreeSet<String>) {
        self.lock().undecryptable.retain(|key, _| keys.contains(key));
    }

    /// Drops a value that the control plane has removed.
    pub(super) fn remove(&self, key: &str) {
        self.lock().undecryptable.remove(key);
    }

    /// The values to retry, if the keyring has changed since the last call.
    pub(super) fn retry_candidates(&self, keyring: &Keyring) -> Option<BTreeMap<String, Value>> {
        let mut state = self.lock();
        let current = keyring.fingerprints();
        (std::mem::replace(&mut state.fingerprints, current.clone()) != current)
            .then(|| state.undecryptable.clone())
    }
}
