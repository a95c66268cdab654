//! Decrypts site secrets received from the control plane, and remembers those that it cannot decrypt.
//!
//! They are tried again when the seal file changes: the control plane tells each value once.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use meridian_control_tls::error::SealError;
use meridian_control_tls::seal::Seals;
use meridian_control_tls::sealed_sites::opened;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

/// See the module.
#[derive(Default)]
pub(super) struct SealedValues(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// What does not open, by key.
    closed: BTreeMap<String, Value>,
    /// The fingerprints of the secrets in the seal file.
    seal: Vec<[u8; 8]>,
}

impl SealedValues {
    /// `seals` have opened the stored sites.
    pub(super) fn new(seals: Option<&Seals>) -> Self {
        let seal = seals.map(Seals::fingerprints).unwrap_or_default();
        Self(Mutex::new(Known { seal, ..Known::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock()
    }

    /// The site `name` without sealed texts, from the value of `key`.
    pub(super) fn open<'v>(
        &self,
        seals: Option<&Seals>,
        key: &str,
        name: &str,
        value: &'v Value,
    ) -> Result<Cow<'v, Value>, SealError> {
        let opened = opened(seals, name, value);
        match &opened {
            Ok(_) => drop(self.lock().closed.remove(key)),
            Err(_) => drop(self.lock().closed.insert(key.to_owned(), value.clone())),
        }
        opened
    }

    /// The control plane has removed all others.
    pub(super) fn keep_only(&self, keys: &BTreeSet<String>) {
        self.lock().closed.retain(|key, _| keys.contains(key));
    }

    /// The control plane has removed this one.
    pub(super) fn forget(&self, key: &str) {
        self.lock().closed.remove(key);
    }

    /// What to try again, if `seals` have changed since the last call.
    pub(super) fn after_change(&self, seals: &Seals) -> Option<BTreeMap<String, Value>> {
        let (mut known, now) = (self.lock(), seals.fingerprints());
        (std::mem::replace(&mut known.seal, now.clone()) != now).then(|| known.closed.clone())
    }
}
