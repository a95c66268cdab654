//! The secrets of sites: where they are in a site's document, and how they are redacted.
//!
//! [`SECRETS`] lists all their locations. With an encryption key file, the control plane stores
//! them encrypted; edges decrypt them before they read the site. No error message shows them,
//! encrypted or not.
//!
//! The ciphertext replaces the whole value, except in a header line, which keeps its name:
//! `Authorization: abc` becomes `Authorization sealed:1:...`. Without the colon, an edge that
//! cannot decrypt the line rejects the site instead of sending the ciphertext to an origin.
//!
//! This module handles no encryption keys or ciphers.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::key::Key;

/// The location of secrets within a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SecretPath {
    /// The dotted key path within the site, without array indexes. `*`: any name. It is part of the
    /// authenticated data of the ciphertext, so it can never change: `passwords` stands for
    /// `basic_auth`.
    pub path: &'static str,
    /// The values are header lines, `Name: value`, of which only the value is secret.
    pub is_header: bool,
}

/// All locations of secrets. A new key that can contain a secret must be added here.
pub const SECRETS: [SecretPath; 7] = [
    header_secret("rule.request_set"), // such as the `Authorization` of an origin
    value_secret("rule.passwords.users.*"),
    value_secret("rule.passwords.htpasswd"),
    value_secret("rule.signed.keys"),
    value_secret("function.secrets.*"),
    value_secret("s3.key"),
    value_secret("upstream.s3.key"),
];

/// The tables that have secrets among many other settings.
const GENERAL_TABLES: [&str; 4] = ["site", "rule", "upstream", "function"];

const fn value_secret(path: &'static str) -> SecretPath {
    SecretPath { path, is_header: false }
}

const fn header_secret(path: &'static str) -> SecretPath {
    SecretPath { path, is_header: true }
}

/// The prefix of an encrypted value, including the format version.
pub const ENCRYPTED_PREFIX: &str = "sealed:1:";

/// Whether `text` is encrypted.
pub fn is_encrypted(text: &str) -> bool {
    text.starts_with(ENCRYPTED_PREFIX)
}

/// Passes each secret of `site` to `change`, with the name of its location, and replaces it with
/// the result.
///
/// That name consists of key and header names without indexes, so a site can be edited without
/// invalidating its encrypted values.
///
/// # Errors
/// The first error of `change`. The site is then partly changed.
pub fn replace_secrets<E>(
    site: &mut Value,
    change: &mut impl FnMut(&str, &str) -> Result<Option<String>, E>,
) -> Result<(), E> {
    SECRETS.iter().try_for_each(|location| {
        let steps: Vec<&str> = location.path.split('.').collect();
        replace_within(site, &steps, &mut Vec::new(), location.is_header, change)
    })
}

fn replace_within<E>(
    value: &mut Value,
    steps: &[&str],
    at: &mut Vec<String>,
    is_header: bool,
    change: &mut impl FnMut(&str, &str) -> Result<Option<String>, E>,
) -> Result<(), E> {
    match (value, steps) {
        (Value::Array(elements), _) => elements
            .iter_mut()
            .try_for_each(|element| replace_within(element, steps, at, is_header, change)),
        (Value::Object(fields), [step, rest @ ..]) => {
            for (name, field) in fields.iter_mut().filter(|(name, _)| matches_step(step, name)) {
                at.push(if *step == "*" { name.clone() } else { (*step).to_owned() });
                let replaced = replace_within(field, rest, at, is_header, change);
                at.pop();
                replaced?;
            }
            Ok(())
        }
        (Value::String(text), []) => {
            let location = at.join(".");
            let new = if is_header {
                let Some((name, secret)) = split_header(text) else { return Ok(()) };
                let new = change(&format!("{location}.{}", name.to_ascii_lowercase()), secret)?;
                let separator = |new: &String| if is_encrypted(new) { ' ' } else { ':' };
                new.map(|new| format!("{name}{}{new}", separator(&new)))
            } else {
                change(&location, text)?
            };
            if let Some(new) = new {
                *text = new;
            }
            Ok(())
        }
        _ => Ok(()), // not a valid site: validation reports why
    }
}

/// Splits a header line after its name without trimming, so that decryption restores the exact
/// line.
fn split_header(line: &str) -> Option<(&str, &str)> {
    match line.split_once(' ') {
        Some((name, text)) if is_encrypted(text) => Some((name.trim_end_matches(':'), text)),
        _ => line.split_once(':'),
    }
}

fn matches_step(step: &str, name: &str) -> bool {
    step == "*" || step == name || (step == "passwords" && name == "basic_auth")
}

/// Whether any secret of `site` is encrypted.
pub fn has_encrypted(site: &Value) -> bool {
    // `Err` stops the search at the first encrypted value.
    let mut probe = |_: &str, text: &str| if is_encrypted(text) { Err(()) } else { Ok(None) };
    replace_secrets(&mut site.clone(), &mut probe).is_err()
}

/// `site` for display, with its unencrypted secrets redacted.
pub fn redact_site(site: &Value) -> Value {
    let mut site = site.clone();
    let Ok(()) = replace_secrets(&mut site, &mut |_, text| {
        Ok::<_, !>((!is_encrypted(text)).then(|| "…".to_owned()))
    });
    site
}

/// `text`, the value at `key`, with secrets redacted. `None` if none of it may be shown.
pub(crate) fn redact_value(key: &Key, text: &str) -> Option<String> {
    let Some(secret) = find_secret(key) else { return Some(text.to_owned()) };
    // A scalar cannot contain a nested secret, but may be one in place of its table: `signed = "KEY"`.
    let is_general = key.names().last().is_some_and(|name| GENERAL_TABLES.contains(&name));
    if !secret.is_inside && is_general && !text.starts_with(['[', '{']) {
        return Some(text.to_owned());
    }
    if !secret.is_header_line {
        return None;
    }
    let (name, _) = text.split_once(':').filter(|(name, _)| !name.trim().contains([' ', '=']))?;
    let quote = text.chars().next().filter(|first| ['"', '\''].contains(first));
    Some(format!("{name}: …{}", quote.map(String::from).unwrap_or_default()))
}

/// How the value at a key relates to a secret: it is the secret, contains it, or is part of it.
pub(crate) struct SecretOverlap {
    /// The value is a secret, or part of one.
    is_inside: bool,
    /// The value is a single header line, `Name: value`.
    is_header_line: bool,
}

/// Finds the secret that overlaps the value at `key`, if any. `key` starts at a site, or at the
/// root of an edge's file.
pub(crate) fn find_secret(key: &Key) -> Option<SecretOverlap> {
    if key.steps().is_empty() {
        return None; // the whole document is never shown
    }
    let names: Vec<&str> = key.names().collect();
    let names = names.strip_prefix(&["site"]).unwrap_or(&names);
    // The bucket of an edge's `[[origin]]` has the same table as a site.
    let names = names.strip_prefix(&["origin"]).filter(|rest| !rest.is_empty()).unwrap_or(names);
    let overlaps = |location: &&SecretPath| {
        location.path.split('.').zip(names).all(|(step, name)| matches_step(step, name))
    };
    let location = SECRETS.iter().find(overlaps)?;
    let is_inside = names.len() >= location.path.split('.').count();
    let is_header_line = location.is_header && is_inside && key.is_element();
    Some(SecretOverlap { is_inside, is_header_line })
}

/// A secret text. It is written as it is, but never shown by `Debug`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Deserialize, Serialize)]
#[serde(transparent)]
pub struct SecretText(String);

impl Deref for SecretText {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<String> for SecretText {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// Fields with secret values, `Name: value`. `Debug` shows only their names.
#[derive(Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(transparent)]
pub struct SecretFields(Vec<String>);

impl Deref for SecretFields {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.0
    }
}

impl From<Vec<String>> for SecretFields {
    fn from(lines: Vec<String>) -> Self {
        Self(lines)
    }
}

impl fmt::Debug for SecretFields {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |line: &String| line.split_once(':').map_or("", |(name, _)| name).to_owned();
        f.debug_list().entries(self.iter().map(name)).finish()
    }
}

#[cfg(test)]
mod tests {

    use serde_json::{Value, json};

    use super::{
        ENCRYPTED_PREFIX, has_encrypted, is_encrypted, redact_site, redact_value, replace_secrets,
    };
    use crate::key::Key;

    fn site() -> Value {
        json!({"origins": ["o"], "rule": [
            {"name": "a", "request_set": ["Authorization: Basic abc", "X-Key:  b:c "]},
            {"name": "b", "basic_auth": {"realm": "r", "users": {"ann": "hash", "b.c": "other"}}},
            {"name": "c", "request_set": ["no field", 7], "signed": {"keys": ["s", "t"]}},
        ]})
    }

    #[test]
    fn finds_all_secrets_and_restores_them() {
        let (mut changed, mut places) = (site(), Vec::new());
        let seal = &mut |place: &str, text: &str| {
            places.push(format!("{place}={text}"));
            Ok::<_, !>(Some(format!("{ENCRYPTED_PREFIX}{text}")))
        };
        replace_secrets(&mut changed, seal).unwrap();
        let want = [
            "rule.request_set.authorization= Basic abc",
            "rule.request_set.x-key=  b:c ",
            "rule.passwords.users.ann=hash",
            "rule.passwords.users.b.c=other",
            "rule.signed.keys=s",
            "rule.signed.keys=t",
        ];
        assert_eq!(places, want);
        assert_eq!(changed["rule"][0]["request_set"][0], "Authorization sealed:1: Basic abc");
        assert!(has_encrypted(&changed) && !has_encrypted(&site()));
        assert_eq!(redact_site(&changed), changed);
        assert_eq!(
            redact_site(&site())["rule"][0]["request_set"],
            json!(["Authorization:…", "X-Key:…"])
        );
        let open = &mut |_: &str, text: &str| {
            Ok::<_, !>(text.strip_prefix(ENCRYPTED_PREFIX).map(str::to_owned))
        };
        replace_secrets(&mut changed, open).unwrap();
        assert_eq!(changed, site());
    }

    #[test]
    fn a_sealed_field_may_have_its_colon() {
        for line in ["A sealed:1:x", "A: sealed:1:x", "A:sealed:1:x"] {
            let mut site = json!({"rule": {"request_set": [line]}});
            assert!(has_encrypted(&site), "{line}");
            let open = &mut |_: &str, text: &str| {
                assert!(is_encrypted(text));
                Ok::<_, !>(Some(" y".to_owned()))
            };
            replace_secrets(&mut site, open).unwrap();
            assert_eq!(site["rule"]["request_set"][0], "A: y");
        }
    }

    #[test]
    fn shows_no_value_that_has_a_secret() {
        let rule =
            |name: &str| Key::default().name("site").index(0).name("rule").index(1).name(name);
        let users = rule("basic_auth").name("users");
        let rows = [
            (rule("response_set").index(0), "'A: b'", Some("'A: b'")),
            (rule("request_set").index(0), "'A: b'", Some("'A: …'")),
            (rule("request_set").index(0), "A: b", Some("A: …")),
            (rule("request_set").index(0), "'b'", None),
            (rule("request_set"), "['A: b']", None),
            (Key::default().name("rule").index(0), "{ request_set = ['A: b'] }", None),
            (rule("basic_auth").name("realm"), "'r'", Some("'r'")),
            (users.name("ann"), "'hash'", None),
            (users, "{ ann = 'hash' }", None),
            (Key::default().name("rule").index(0).name("origin"), "'o'", Some("'o'")),
            (Key::default().name("site"), "[{ rule = [] }]", None),
            (Key::default().name("site"), "'127.0.0.1:8080'", Some("'127.0.0.1:8080'")),
            (Key::default().name("site").index(0), "{ rule = [{ request_set = ['A: b'] }] }", None),
        ];
        for (key, text, want) in rows {
            assert_eq!(redact_value(&key, text).as_deref(), want, "{key}");
        }
    }
}
