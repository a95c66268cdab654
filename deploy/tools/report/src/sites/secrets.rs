//! Hides and preserves the secrets of a site while it is edited.
//!
//! The editor shows each secret as a marker, `(secret 1a2b3c4d)`. For validation and trials, the
//! marker is replaced by a dummy that is valid for its key. On a save, the stored text replaces the
//! dummy. `meridian site put` uses the same dummies for the output of `site get`.
//!
//! # Invariants
//! - A marker is a hash of the encrypted text or the placeholder, never of the secret.
//! - A marker is valid only as the entire value of its own key, so an edit cannot copy a secret
//!   into a response.

use std::cmp::Reverse;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use meridian_config::site_secrets::{is_encrypted, replace_secrets};
use meridian_control_tls::redacted_sites::redact;
use serde_json::Value;

const MARKER: &str = "(secret ";

/// The fixed part of a dummy. Together with an ID, it has the length of a SHA-256 password hash.
const DUMMY: &str = "TheStoredSecretIsValidOnlyInItsKey0";

/// The secrets of one stored site.
#[derive(Default)]
pub struct Secrets(Vec<Secret>);

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|secret| &secret.key_path)).finish()
    }
}

struct Secret {
    key_path: String,
    marker: String,
    dummy: String,
    stored: String,
}

/// A hash as eight hex digits.
pub fn compute_id(value: impl Hash) -> String {
    format!("{:08x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(value) >> 32)
}

/// [`replace_secrets`] for a change that cannot fail.
fn map_secrets(site: &mut Value, mut change: impl FnMut(&str, &str) -> Option<String>) {
    let Ok(()) = replace_secrets::<!>(site, &mut |key_path, text| Ok(change(key_path, text)));
}

/// Blanks all secrets so that sites can be compared: nodes show the same secret in different forms.
pub fn remove_secrets(mut site: Value) -> Value {
    map_secrets(&mut site, |_, _| Some(String::new()));
    site
}

impl Secrets {
    /// Replaces the secrets of `site` by dummies.
    pub fn extract(site: &mut Value) -> Self {
        Self::extract_if(site, |_| true)
    }

    /// Replaces the encrypted secrets and the placeholders of `site` by dummies.
    pub fn extract_encrypted(site: &mut Value) -> Self {
        Self::extract_if(site, is_encrypted)
    }

    fn extract_if(site: &mut Value, is_wanted: fn(&str) -> bool) -> Self {
        let mut public = site.clone();
        let mut ids = Vec::new();
        let mut all = Vec::new();
        redact(&mut public);
        map_secrets(&mut public, |key_path, text| {
            ids.push(compute_id((key_path, text)));
            None
        });
        let mut ids = ids.into_iter();
        map_secrets(site, |key_path, text| {
            let id = ids.next().unwrap_or_default();
            if !is_wanted(text) {
                return None;
            }
            let dummy = match key_path {
                "rule.passwords.htpasswd" => format!("{id}:$5$x${DUMMY}{id}"),
                "s3.key" | "upstream.s3.key" => format!("{id}:{DUMMY}{id}"),
                _ if key_path.starts_with("rule.passwords.") => format!("$5$x${DUMMY}{id}"),
                _ => format!("{DUMMY}{id}"),
            };
            let space = if key_path.starts_with("rule.request_set.") { " " } else { "" };
            let shown = format!("{space}{dummy}");
            let marker = format!("{MARKER}{id})");
            all.push(Secret {
                key_path: key_path.to_owned(),
                marker,
                dummy,
                stored: text.to_owned(),
            });
            Some(shown)
        });
        Self(all)
    }

    pub fn insert_markers(&self, text: String) -> String {
        self.0.iter().fold(text, |text, secret| text.replace(&secret.dummy, &secret.marker))
    }

    pub fn insert_dummies(&self, text: String) -> String {
        self.0.iter().fold(text, |text, secret| text.replace(&secret.marker, &secret.dummy))
    }

    /// Replaces the stored texts by dummies in `text`, the site as a file. Line numbers stay the same.
    pub fn replace_stored(&self, text: String) -> String {
        let mut secrets = Vec::from_iter(&self.0);
        secrets.sort_by_key(|secret| Reverse(secret.stored.len())); // placeholder 1 is a prefix of 10
        secrets.into_iter().fold(text, |text, Secret { key_path, dummy, stored, .. }| {
            if !key_path.starts_with("rule.request_set.") {
                return text.replace(stored, dummy);
            }
            // An encrypted header line has no colon, unless a user has added it.
            let value = format!(": {dummy}");
            text.replace(&format!(": {stored}"), &value).replace(&format!(" {stored}"), &value)
        })
    }

    /// Returns `site` with the stored texts in place of dummies. The error is a marker that is
    /// unknown or misplaced.
    pub fn restore(&self, site: &Value) -> Result<Value, String> {
        let mut site = site.clone();
        let mut unknown = None;
        map_secrets(&mut site, |key_path, text| {
            let marker =
                text.find(MARKER).and_then(|at| text.get(at..)?.split_inclusive(')').next());
            unknown = unknown.take().or(marker.map(str::to_owned));
            let found = self
                .0
                .iter()
                .find(|secret| secret.key_path == key_path && secret.dummy == text.trim());
            found.map(|secret| secret.stored.clone())
        });
        let rest = site.to_string();
        let misplaced = self.0.iter().find(|secret| rest.contains(&secret.dummy));
        unknown.or(misplaced.map(|secret| secret.marker.clone())).map_or(Ok(site), Err)
    }
}
