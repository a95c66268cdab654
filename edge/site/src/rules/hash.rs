//! The hash of a site's rules, which is stored with each response that a rule has matched.
//!
//! Only `meridian explain` compares it. Whether a response may still be served after a change is
//! decided by [`crate::fingerprint`].
//!
//! # Invariants
//! - No secret affects the hash: it is on disk, and fast enough to test guesses against.

use meridian_config::site_rule::SiteRule;
use meridian_config::site_secrets::redact_site;
use meridian_config::stored_site::with_old_names;
use serde_json::json;
use xxhash_rust::xxh3::Xxh3;

pub(super) fn hash_rules(rules: &[SiteRule]) -> u64 {
    let mut hasher = Xxh3::new();
    for mut rule in rules.iter().cloned() {
        // Another user or auth service does not change a cached response.
        let realm = rule.basic_auth.take().map(|auth| auth.realm);
        rule.forward_auth = None;
        // The file has been read into `redirects`, which may be too large to copy into JSON.
        rule.redirects_file = None;
        if let Some(table) = rule.redirects.take() {
            hasher.update(table.as_str().as_bytes());
        }
        let redacted = redact_site(&with_old_names(json!({"rule": [rule], "realm": realm})));
        hasher.update(redacted.to_string().as_bytes());
    }
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the hash of `rule` depends on the text in place of its `@`.
    fn affects_hash(rule: &str) -> bool {
        let hash = |text| hash_rules(&[toml::from_str(&rule.replace('@', text)).unwrap()]);
        hash("a") != hash("b")
    }

    #[test]
    fn conditions_and_effects_change_the_hash() {
        for rule in [
            "when.path = ['/@']",
            "unless.path = ['/@']",
            "request_set = ['X-@: 1']",
            "response_set = ['X-A: @']",
            "redirects = '/old,/@'",
            "basic_auth = { realm = '@', users.ann = 'x' }",
        ] {
            assert!(affects_hash(rule), "{rule}");
        }
    }

    #[test]
    fn secrets_and_users_do_not_change_the_hash() {
        for rule in [
            "request_set = ['Authorization: @']",
            "signed.keys = ['@']",
            "basic_auth.users.@ = '@'",
            "basic_auth.htpasswd = 'ann:@'",
        ] {
            assert!(!affects_hash(rule), "{rule}");
        }
    }
}
