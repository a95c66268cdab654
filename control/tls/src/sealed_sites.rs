//! The secrets of a site under seal, wherever it is stored, sent or shown.
//!
//! Only the texts that `SECRETS` names are sealed, so that programs can read a site, change it, and write it back.
//!
//! # Invariants
//! - A sealed text opens only in its own site and place.
//! - Sealing is repeatable: all nodes with the same seal file get the same texts, and changed nodes nothing to change.

use std::borrow::Cow;
use std::convert::Infallible;

use meridian_config::site_secrets::{has_encrypted, is_encrypted, replace_secrets};
use serde_json::Value;

use crate::error::SealError;
use crate::seal::Seals;

/// The name under which a secret is sealed.
fn name(site: &str, place: &str) -> String {
    format!("site/{site} {place}")
}

/// Seals the secrets of `site` that are not.
pub fn conceal(seals: &Seals, site: &str, value: &mut Value) {
    let Ok(()) = replace_secrets(value, &mut |place, text| {
        let sealed = || seals.seal_alike(&name(site, place), text.as_bytes());
        Ok::<_, Infallible>((!is_encrypted(text)).then(sealed))
    });
}

/// The site as it was written, without sealed texts.
///
/// # Errors
/// If one does not open. The error shows no secret.
pub fn opened<'v>(
    seals: Option<&Seals>,
    site: &str,
    value: &'v Value,
) -> Result<Cow<'v, Value>, SealError> {
    if !has_encrypted(value) {
        return Ok(Cow::Borrowed(value));
    }
    let seals = seals.ok_or_else(|| SealError::NoFile { site: site.to_owned() })?;
    let mut value = value.clone();
    replace_secrets(&mut value, &mut |place, text| {
        if !is_encrypted(text) {
            return Ok(None);
        }
        let misplaced = || SealError::Misplaced { site: site.to_owned(), place: place.to_owned() };
        let plain = seals.open(&name(site, place), text).map_err(|error| match error {
            SealError::Damaged { .. } => misplaced(),
            error => error,
        })?;
        String::from_utf8(plain).map(Some).map_err(|_may_show_it| misplaced())
    })?;
    Ok(Cow::Owned(value))
}

/// The value with all secrets sealed by the first secret of the file; `None`: it is so already.
///
/// # Errors
/// If a secret cannot be decrypted.
pub fn reseal(seals: &Seals, site: &str, value: &Value) -> Result<Option<Value>, SealError> {
    let mut sealed = opened(Some(seals), site, value)?.into_owned();
    conceal(seals, site, &mut sealed);
    Ok((sealed != *value).then_some(sealed))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use serde_json::json;

    use super::*;

    fn seals(secret: &str) -> Seals {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("seal");
        fs::write(&file, secret).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        Seals::read(&file).unwrap()
    }

    fn site() -> Value {
        json!({"origins": ["o"], "rule": [
            {"name": "a", "request_set": ["Authorization: Basic abc", "X-Key:def"]},
            {"name": "b", "passwords": {"users": {"ann": "hash"}}},
        ]})
    }

    #[test]
    fn a_site_can_change_around_its_sealed_texts() {
        let seals = seals(&"a".repeat(32));
        let mut sealed = site();
        conceal(&seals, "shop", &mut sealed);
        let text = sealed.to_string();
        assert!(["abc", "def", "hash"].iter().all(|secret| !text.contains(secret)), "{text}");
        let before = sealed.clone();
        conceal(&seals, "shop", &mut sealed);
        assert_eq!(sealed, before);
        assert_eq!(*opened(Some(&seals), "shop", &sealed).unwrap(), site());
        let rules = sealed["rule"].as_array_mut().unwrap();
        rules.reverse();
        rules[1]["request_set"][1] = json!("X-Key: new");
        let changed = opened(Some(&seals), "shop", &sealed).unwrap().into_owned();
        assert_eq!(changed["rule"][0], site()["rule"][1]);
        assert_eq!(
            changed["rule"][1]["request_set"],
            json!(["Authorization: Basic abc", "X-Key: new"])
        );
    }

    #[test]
    fn a_sealed_text_opens_only_in_its_site_and_place() {
        let here = seals(&"a".repeat(32));
        let mut sealed = site();
        conceal(&here, "shop", &mut sealed);
        assert!(matches!(opened(Some(&here), "blog", &sealed), Err(SealError::Misplaced { .. })));
        assert!(matches!(opened(None, "shop", &sealed), Err(SealError::NoFile { .. })));
        let other = seals(&"b".repeat(32));
        assert!(matches!(opened(Some(&other), "shop", &sealed), Err(SealError::Other { .. })));
        let mut renamed = sealed.clone();
        let field = sealed["rule"][0]["request_set"][0].as_str().unwrap();
        renamed["rule"][0]["request_set"][0] = field.replace("Authorization", "X-Echo").into();
        let error = opened(Some(&here), "shop", &renamed).unwrap_err().to_string();
        assert!(
            error.starts_with("rule.request_set.x-echo of site shop was encrypted for"),
            "{error}"
        );
        let mut moved = sealed;
        moved["rule"][1]["passwords"]["users"] =
            json!({"bob": moved["rule"][1]["passwords"]["users"]["ann"]});
        assert!(opened(Some(&here), "shop", &moved).is_err());
    }
}
