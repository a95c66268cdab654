//! Encrypts the secrets of a site, wherever it is stored, sent or shown.
//!
//! Only the values that `SECRETS` names are encrypted, so that programs can read a site, change it,
//! and write it back.
//!
//! # Invariants
//! - A secret decrypts only in its own site and at its own path.
//! - Encryption is deterministic: all nodes with the same key file produce the same ciphertexts, so
//!   an unchanged site stays unchanged.

use std::borrow::Cow;

use meridian_config::site_secrets::{has_encrypted, is_encrypted, replace_secrets};
use meridian_config::stored_site::upgrade_site;
use serde_json::Value;

use crate::encryption::{Keyring, is_encrypted_empty};
use crate::error::EncryptionError;

/// The associated data that binds an encrypted secret to its site and path.
fn secret_name(site: &str, path: &str) -> String {
    format!("site/{site} {path}")
}

/// Encrypts the plaintext secrets of `site`.
pub fn encrypt_secrets(keyring: &Keyring, site: &str, value: &mut Value) {
    let Ok(()) = replace_secrets(value, &mut |path, text| {
        let encrypted = || keyring.encrypt_deterministic(&secret_name(site, path), text.as_bytes());
        Ok::<_, !>((!is_encrypted(text)).then(encrypted))
    });
}

/// The site with all secrets decrypted.
///
/// # Errors
/// If a secret cannot be decrypted. The error contains no secret.
pub fn decrypt_secrets<'v>(
    keyring: Option<&Keyring>,
    site: &str,
    value: &'v Value,
) -> Result<Cow<'v, Value>, EncryptionError> {
    if !has_encrypted(value) {
        return Ok(Cow::Borrowed(value));
    }
    let keyring = keyring.ok_or_else(|| EncryptionError::NoKeyFile { site: site.to_owned() })?;
    let mut value = value.clone();
    replace_secrets(&mut value, &mut |path, text| {
        if !is_encrypted(text) {
            return Ok(None);
        }
        let misplaced =
            || EncryptionError::Misplaced { site: site.to_owned(), place: path.to_owned() };
        let plain =
            keyring.decrypt(&secret_name(site, path), text).map_err(|error| match error {
                EncryptionError::Corrupt { .. } => misplaced(),
                error => error,
            })?;
        String::from_utf8(plain).map(Some).map_err(|_may_show_it| misplaced())
    })?;
    Ok(Cow::Owned(value))
}

/// [`upgrade_site`] for a site that may have encrypted secrets. 0.3.0 also encrypted an empty
/// `htpasswd`, which hides that the rule has no users.
pub fn upgrade_encrypted_site(mut site: Value) -> Value {
    let Ok(()) = replace_secrets(&mut site, &mut |path, text| {
        let is_empty = path == "rule.passwords.htpasswd" && is_encrypted_empty(text);
        Ok::<_, !>(is_empty.then(String::new))
    });
    upgrade_site(site)
}

/// The value with all secrets encrypted by the primary key; `None` if they already are.
///
/// # Errors
/// If a secret cannot be decrypted.
pub fn reencrypt_secrets(
    keyring: &Keyring,
    site: &str,
    value: &Value,
) -> Result<Option<Value>, EncryptionError> {
    let mut encrypted = decrypt_secrets(Some(keyring), site, value)?.into_owned();
    encrypt_secrets(keyring, site, &mut encrypted);
    Ok((encrypted != *value).then_some(encrypted))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use serde_json::json;

    use super::*;

    fn seals(secret: &str) -> Keyring {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("seal");
        fs::write(&file, secret).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        Keyring::read(&file).unwrap()
    }

    fn site() -> Value {
        json!({"origins": ["o"], "rule": [
            {"name": "a", "request_set": ["Authorization: Basic abc", "X-Key:def"]},
            {"name": "b", "basic_auth": {"users": {"ann": "hash"}}},
        ]})
    }

    #[test]
    fn a_site_can_change_around_its_sealed_texts() {
        let seals = seals(&"a".repeat(32));
        let mut sealed = site();
        encrypt_secrets(&seals, "shop", &mut sealed);
        let text = sealed.to_string();
        assert!(["abc", "def", "hash"].iter().all(|secret| !text.contains(secret)), "{text}");
        let before = sealed.clone();
        encrypt_secrets(&seals, "shop", &mut sealed);
        assert_eq!(sealed, before);
        assert_eq!(*decrypt_secrets(Some(&seals), "shop", &sealed).unwrap(), site());
        let rules = sealed["rule"].as_array_mut().unwrap();
        rules.reverse();
        rules[1]["request_set"][1] = json!("X-Key: new");
        let changed = decrypt_secrets(Some(&seals), "shop", &sealed).unwrap().into_owned();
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
        encrypt_secrets(&here, "shop", &mut sealed);
        assert!(matches!(
            decrypt_secrets(Some(&here), "blog", &sealed),
            Err(EncryptionError::Misplaced { .. })
        ));
        assert!(matches!(
            decrypt_secrets(None, "shop", &sealed),
            Err(EncryptionError::NoKeyFile { .. })
        ));
        let other = seals(&"b".repeat(32));
        assert!(matches!(
            decrypt_secrets(Some(&other), "shop", &sealed),
            Err(EncryptionError::UnknownKey { .. })
        ));
        let mut renamed = sealed.clone();
        let field = sealed["rule"][0]["request_set"][0].as_str().unwrap();
        renamed["rule"][0]["request_set"][0] = field.replace("Authorization", "X-Echo").into();
        let error = decrypt_secrets(Some(&here), "shop", &renamed).unwrap_err().to_string();
        assert!(
            error.starts_with("rule.request_set.x-echo of site shop was encrypted for"),
            "{error}"
        );
        let mut moved = sealed;
        moved["rule"][1]["basic_auth"]["users"] =
            json!({"bob": moved["rule"][1]["basic_auth"]["users"]["ann"]});
        assert!(decrypt_secrets(Some(&here), "shop", &moved).is_err());
    }
}
