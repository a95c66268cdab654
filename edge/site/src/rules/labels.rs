//! The labels of rules in cache keys. A named rule has its name. An unnamed one cannot have its
//! position, which every new rule in front of it would change.
//!
//! # Invariants
//! - No two rules of a site have the same label.
//! - The label of a rule in the fingerprint changes only with a rule for the same paths, and that
//!   change purges them.

use std::collections::{BTreeMap, HashMap};

use meridian_config::site_rule::SiteRule;
use serde_json::json;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::rules::rule::CompiledRule;

/// Keeps the keys of a disk that 0.4.0 or an earlier release has filled: the position that replaces
/// each label.
pub type OldKeys = BTreeMap<String, u64>;

/// The number in the default name of a rule, which `site get` also writes out.
pub(crate) fn parse_position(name: &str) -> Option<u64> {
    name.strip_prefix("rule-").filter(|number| !number.starts_with('0'))?.parse().ok()
}

/// Whether the rule responds or redirects, and otherwise at most sets headers for clients.
pub(crate) fn answers_by_itself(rule: &SiteRule) -> bool {
    if rule.redirect.as_ref().is_none_or(|redirect| redirect.to.is_empty()) {
        return rule.respond.as_ref().is_some_and(|respond| respond.effective_status().is_some());
    }
    // Compile the rule without its conditions, which are slow to compile.
    let rest = SiteRule {
        response_set: Vec::new(),
        when: Default::default(),
        unless: None,
        ..rule.clone()
    };
    rule.origin.is_none() && CompiledRule::new(&rest, &[], str::to_owned).is_access_only
}

pub(super) fn assign_labels(rules: &mut [CompiledRule], configs: &[SiteRule]) {
    let mut counts = HashMap::<u64, u64>::new();
    for (rule, config) in rules.iter_mut().zip(configs) {
        // Label access rules too: the keys of the Cache API name the rules that have admitted the
        // client.
        let is_guard = rule.is_access_rule;
        if parse_position(&rule.name).is_none() || !rule.in_key && !is_guard {
            continue;
        }
        let when = &config.when;
        let group = if rule.in_key && !answers_by_itself(config) {
            // Hash only the paths: other conditions may have secrets, and `Cache-Status` can show
            // the key.
            json!([when.path, when.path_regex, when.ignore_case])
        } else {
            // No purge follows a change of such a rule, so another must not take over its label.
            json!([when, config.unless, config.respond.is_some(), config.redirect.is_some()])
        };
        let group = xxh3_64(group.to_string().as_bytes());
        let count = counts.entry(group).or_default();
        rule.label = format!("~{:x}", xxh3_64_with_seed(&count.to_be_bytes(), group)).into();
        *count += 1;
    }
}
