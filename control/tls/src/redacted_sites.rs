//! Placeholders for the secrets of a site, where no encryption key protects them.
//!
//! A program reads a site with placeholders, edits it, and writes it back; [`restore`] puts the
//! stored secrets in again.
//!
//! # Invariants
//! - A placeholder does not depend on its secret, so it reveals nothing.
//! - It is valid only at its own path, and only while the stored site has its secrets in the same
//!   order. So it never resolves to the secret of another rule.
//! - It looks like an encrypted value, which nodes reject instead of using it as a secret.

use aws_lc_rs::digest::{SHA256, digest};
use meridian_config::hex;
use meridian_config::site_secrets::{is_encrypted, redact_site, replace_secrets};
use serde_json::{Value, json};

const PREFIX: &str = "sealed:1:redacted:";

/// A placeholder that no stored secret belongs to.
#[derive(Debug, thiserror::Error)]
#[error(
    "{place} is a placeholder, but the stored site has no such secret there: read the site again, or write the \
     secret itself"
)]
pub struct UnresolvedPlaceholder {
    place: String,
}

/// The secrets of `site` in order, each with its path.
fn list_secrets(site: &Value) -> Vec<(String, String)> {
    let mut all = Vec::new();
    let Ok(()) = replace_secrets(&mut site.clone(), &mut |path, text| {
        all.push((path.to_owned(), text.to_owned()));
        Ok::<_, !>(None)
    });
    all
}

/// The prefix of all placeholders of `site`. It changes with the paths of the secrets, and with
/// their rules.
fn layout_prefix(site: &Value) -> String {
    let paths = |site: &Value| -> Vec<String> {
        list_secrets(site).into_iter().map(|(path, _)| path).collect()
    };
    let rules = site.get("rule").and_then(Value::as_array).into_iter().flatten();
    let rules = rules.filter_map(|rule| {
        let single_rule = json!({ "rule": [rule] });
        let rule_paths = paths(&single_rule);
        let name = rule.get("name").cloned().unwrap_or_else(|| redact_site(&single_rule));
        (!rule_paths.is_empty()).then_some((name, rule_paths))
    });
    let layout = json!([rules.collect::<Vec<_>>(), paths(site)]).to_string();
    let hash = digest(&SHA256, layout.as_bytes());
    let hash = hex::encode(hash.as_ref().iter().take(6));
    format!("{PREFIX}{hash}:")
}

/// Replaces the secrets of `site` that are not encrypted by placeholders.
pub fn redact(site: &mut Value) {
    let prefix = layout_prefix(site);
    let mut number = 0;
    let Ok(()) = replace_secrets(site, &mut |_, text| {
        number += 1;
        Ok::<_, !>((!is_encrypted(text)).then(|| format!("{prefix}{number}")))
    });
}

/// Whether `site` has a placeholder.
pub fn is_redacted(site: &Value) -> bool {
    list_secrets(site).iter().any(|(_, text)| text.starts_with(PREFIX))
}

/// Replaces the placeholders in `site` by the secrets of `stored`: one site, or several in conflict.
///
/// # Errors
/// If a placeholder has no secret, or different ones in conflicting sites.
pub fn restore(site: &mut Value, stored: &[Value]) -> Result<(), UnresolvedPlaceholder> {
    let stored: Vec<_> = stored.iter().map(|one| (layout_prefix(one), list_secrets(one))).collect();
    replace_secrets(site, &mut |path, text| {
        if !text.starts_with(PREFIX) {
            return Ok(None);
        }
        let mut found = stored.iter().filter_map(|(prefix, secrets)| {
            let number: usize = text.strip_prefix(prefix)?.parse().ok()?;
            let (stored_path, secret) = secrets.get(number.checked_sub(1)?)?;
            (stored_path == path).then_some(secret)
        });
        let secret = found.next().filter(|first| found.all(|other| other == *first));
        secret.cloned().map(Some).ok_or_else(|| UnresolvedPlaceholder { place: path.to_owned() })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(first_key: &str) -> Value {
        json!({"rule": [
            {"name": "a", "signed": {"keys": [first_key]}, "request_set": ["X-Key: secret-2"]},
            {"name": "b", "signed": {"keys": ["secret-3"]}},
        ]})
    }

    fn redacted(mut site: Value) -> Value {
        redact(&mut site);
        site
    }

    fn reversed(mut site: Value) -> Value {
        site["rule"].as_array_mut().unwrap().reverse();
        site
    }

    #[test]
    fn secrets_follow_their_rules_through_an_edit() {
        let stored = site("secret-1");
        let shown = redacted(stored.clone());
        assert!(is_redacted(&shown) && !shown.to_string().contains("secret-"), "{shown}");
        assert_eq!(shown, redacted(site("another")));
        let mut edited = reversed(shown);
        restore(&mut edited, std::slice::from_ref(&stored)).unwrap();
        assert_eq!(edited, reversed(stored));
    }

    #[test]
    fn a_placeholder_never_gets_another_secret() {
        let stored = site("secret-1");
        let shown = redacted(stored.clone());
        let mut moved = shown.clone();
        let line = shown["rule"][0]["request_set"][0].as_str().unwrap();
        moved["rule"][0]["request_set"][0] = line.replace("X-Key", "X-Echo").into();
        let rows = [
            (shown.clone(), vec![]),
            (shown.clone(), vec![reversed(stored.clone())]),
            (shown, vec![stored.clone(), site("another")]),
            (moved, vec![stored]),
        ];
        for (mut written, stored) in rows {
            assert!(restore(&mut written, &stored).is_err(), "{written}");
        }
    }
}
