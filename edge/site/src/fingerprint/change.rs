//! What a change of a site outdates, and which keys cause that. The keys are only for reports.

use std::collections::{BTreeMap, BTreeSet};

use meridian_control_wire::site_change::DroppedPaths;

use crate::fingerprint::digest::{RuleTtl, SiteDigest};
use crate::fingerprint::encoder::KeyHashes;
use crate::fingerprint::paths::{ALL_PATHS, RuleDigest};

/// Beyond this, the whole site is purged: a full table of selectors would cost other sites too.
const MAX_PREFIXES: usize = 256;

/// The cached responses that another version of their site must not use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outdated {
    pub(super) prefixes: BTreeSet<String>,
    keys: BTreeSet<String>,
}

impl Outdated {
    pub fn from_prefixes(prefixes: BTreeSet<String>) -> Self {
        Self { prefixes, keys: BTreeSet::new() }
    }

    pub fn for_removed_site() -> Self {
        Self { prefixes: [ALL_PATHS.to_owned()].into(), keys: ["site".to_owned()].into() }
    }

    /// The site gets a host whose purges went to another one.
    pub fn for_moved_host() -> Self {
        Self { prefixes: [ALL_PATHS.to_owned()].into(), keys: ["hosts".to_owned()].into() }
    }

    pub fn merge(&mut self, other: Self) {
        self.prefixes.extend(other.prefixes);
        self.keys.extend(other.keys);
    }

    /// What to purge and to report. `None`: nothing.
    pub fn into_paths(self, site: &str) -> Option<DroppedPaths> {
        let mut prefixes = Vec::from_iter(self.prefixes);
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
        if prefixes.len() > MAX_PREFIXES {
            prefixes = vec![ALL_PATHS.to_owned()];
        }
        let keys = Vec::from_iter(self.keys);
        (!prefixes.is_empty()).then(|| DroppedPaths { site: site.to_owned(), prefixes, keys })
    }
}

/// A digest, with the keys that it was made from.
#[derive(Default)]
pub(super) struct ClassifiedSite {
    pub(super) digest: SiteDigest,
    pub(super) keys: KeyHashes,
    /// The key of each member.
    pub(super) members: BTreeMap<u64, &'static str>,
    pub(super) rules: Vec<RuleDigest>,
    /// The name of the rule for each of those in the digest.
    pub(super) rule_ttls: BTreeMap<RuleTtl, String>,
}

impl ClassifiedSite {
    pub(super) fn find_outdated(&self, new: &Self) -> Outdated {
        let prefixes = self.digest.list_outdated_prefixes(&new.digest);
        let mut keys = BTreeSet::new();
        if self.digest.settings != new.digest.settings {
            keys.extend(list_changed_keys(&self.keys, &new.keys).map(str::to_owned));
        }
        let removed = self.members.iter().filter(|(member, _)| !new.members.contains_key(member));
        keys.extend(removed.map(|(_, key)| (*key).to_owned()));
        if !self.digest.shares_origin(&new.digest) {
            keys.insert("origins".to_owned());
        }
        if self.digest.paths != new.digest.paths {
            keys.extend(list_rule_keys(&self.rules, &new.rules));
        }
        let lost = self.rule_ttls.iter().filter(|(ttl, _)| !new.rule_ttls.contains_key(ttl));
        keys.extend(lost.map(|(_, name)| format!("rule.{name}.ttl")));
        Outdated { prefixes, keys }
    }
}

fn list_changed_keys<'k>(old: &'k KeyHashes, new: &'k KeyHashes) -> impl Iterator<Item = &'k str> {
    old.keys().chain(new.keys()).map(String::as_str).filter(|key| old.get(*key) != new.get(*key))
}

/// Just `rule` if only the order has changed.
fn list_rule_keys(old: &[RuleDigest], new: &[RuleDigest]) -> Vec<String> {
    let mut removed = list_missing_rules(old, new);
    let mut keys = Vec::new();
    for rule in list_missing_rules(new, old) {
        // Pair the rules by conditions or keys, because a name may be only a position.
        let is_edited =
            |old: &&RuleDigest| old.conditions == rule.conditions || old.keys == rule.keys;
        let before = removed.iter().position(is_edited).map(|index| removed.remove(index));
        keys.extend(describe_rule(rule, before));
    }
    keys.extend(removed.into_iter().flat_map(|rule| describe_rule(rule, None)));
    if keys.is_empty() { vec!["rule".to_owned()] } else { keys }
}

fn list_missing_rules<'r>(rules: &'r [RuleDigest], others: &[RuleDigest]) -> Vec<&'r RuleDigest> {
    let is_same = |one: &RuleDigest, other: &RuleDigest| {
        (one.effects, one.conditions, &one.cancels)
            == (other.effects, other.conditions, &other.cancels)
    };
    rules.iter().filter(|rule| !others.iter().any(|other| is_same(rule, other))).collect()
}

/// The keys in which `rule` differs from its version `before`, or else from no rule.
fn describe_rule(rule: &RuleDigest, before: Option<&RuleDigest>) -> Vec<String> {
    let mut keys: Vec<&str> = match before {
        Some(before) => {
            let pairs = before.conditions.into_iter().zip(rule.conditions).zip(["when", "unless"]);
            let conditions = pairs.filter(|((old, new), _)| old != new).map(|(_, key)| key);
            list_changed_keys(&before.keys, &rule.keys).chain(conditions).collect()
        }
        None => rule.keys.keys().map(String::as_str).collect(),
    };
    // List `name` only if both versions have it. Otherwise the rule was not renamed, but has
    // entered or left the cache key.
    if !before.is_some_and(|old| old.keys.contains_key("name") && rule.keys.contains_key("name")) {
        keys.retain(|key| *key != "name");
    }
    if keys.is_empty() {
        return vec![format!("rule.{}", rule.name)];
    }
    keys.into_iter().map(|key| format!("rule.{}.{key}", rule.name)).collect()
}
