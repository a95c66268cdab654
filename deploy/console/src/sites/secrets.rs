//! Keeps the secrets of a site while it is edited.
//!
//! The editor shows each as a marker, `(secret 1a2b3c4d)`. For validation and trials, a dummy that is valid in its place
//! replaces the marker. On a save, the stored text replaces the dummy.
//!
//! # Invariants
//! - A marker is a hash of the encrypted text or the placeholder, never of the secret.
//! - A marker is valid only as the whole value of its own key, so an edit cannot copy a secret into a response.

use std::convert::Infallible;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use meridian_config::site_secrets::replace_secrets;
use meridian_control_tls::redacted_sites::redact;
use serde_json::Value;

const MARKER: &str = "(secret ";

/// With an id, as long as a SHA-256 password hash.
const DUMMY: &str = "TheStoredSecretIsValidOnlyInItsKey0";

/// The secrets of one stored site.
#[derive(Default)]
pub(super) struct Secrets(Vec<Secret>);

struct Secret {
    place: String,
    marker: String,
    dummy: String,
    stored: String,
}

/// Eight hex digits.
pub(super) fn compute_id(of: impl Hash) -> String {
    format!("{:08x}", BuildHasherDefault::<DefaultHasher>::default().hash_one(of) >> 32)
}

/// [`replace_secrets`] for a change that cannot fail.
fn map_secrets(site: &mut Value, mut change: impl FnMut(&str, &str) -> Option<String>) {
    let Ok(()) = replace_secrets::<Infallible>(site, &mut |place, text| Ok(change(place, text)));
}

/// For comparisons: nodes show the same secret in different forms.
pub(super) fn remove_secrets(mut site: Value) -> Value {
    map_secrets(&mut site, |_, _| Some(String::new()));
    site
}

impl Secrets {
    /// Replaces the secrets of `site` by dummies.
    pub(super) fn extract(site: &mut Value) -> Self {
        let (mut public, mut ids, mut all) = (site.clone(), Vec::new(), Vec::new());
        redact(&mut public);
        map_secrets(&mut public, |place, text| {
            ids.push(compute_id((place, text)));
            None
        });
        let mut ids = ids.into_iter();
        map_secrets(site, |place, text| {
            let id = ids.next().unwrap_or_default();
            let dummy = match place {
                "rule.passwords.htpasswd" => format!("{id}:$5$x${DUMMY}{id}"),
                "s3.key" | "upstream.s3.key" => format!("{id}:{DUMMY}{id}"),
                _ if place.starts_with("rule.passwords.") => format!("$5$x${DUMMY}{id}"),
                _ => format!("{DUMMY}{id}"),
            };
            let space = if place.starts_with("rule.request_set.") { " " } else { "" };
            let (shown, marker) = (format!("{space}{dummy}"), format!("{MARKER}{id})"));
            all.push(Secret { place: place.to_owned(), marker, dummy, stored: text.to_owned() });
            Some(shown)
        });
        Self(all)
    }

    pub(super) fn insert_markers(&self, text: String) -> String {
        self.0.iter().fold(text, |text, one| text.replace(&one.dummy, &one.marker))
    }

    pub(super) fn insert_dummies(&self, text: String) -> String {
        self.0.iter().fold(text, |text, one| text.replace(&one.marker, &one.dummy))
    }

    /// `site` with the stored texts in place of dummies, or else the marker that is unknown or misplaced.
    pub(super) fn restore(&self, site: &Value) -> Result<Value, String> {
        let (mut site, mut unknown) = (site.clone(), None);
        map_secrets(&mut site, |place, text| {
            let marker =
                text.find(MARKER).and_then(|at| text.get(at..)?.split_inclusive(')').next());
            unknown = unknown.take().or(marker.map(str::to_owned));
            let found = self.0.iter().find(|one| one.place == place && one.dummy == text.trim());
            found.map(|one| one.stored.clone())
        });
        let rest = site.to_string();
        let misplaced = self.0.iter().find(|one| rest.contains(&one.dummy));
        unknown.or(misplaced.map(|one| one.marker.clone())).map_or(Ok(site), Err)
    }
}
