//! Hashes the rules of a site by path prefix, so that a change purges only where it applies.
//!
//! # Invariants
//! - The hash of the longest prefix of a path covers every rule that can match it, in order.
//! - A rewritten response has both paths in its key, so a purge of either prefix removes it.
//! - Only access rules match other spellings of a path, and nothing cached depends on them.

use std::collections::{BTreeMap, BTreeSet};

use meridian_config::edge::Site;
use meridian_config::site_rule::When;
use meridian_config::site_rule::try_files::PATH_VARIABLE;
use meridian_edge_base::message::destination::normalize_path;
use meridian_edge_cache::store::key::normalize_prefix;

use crate::fingerprint::encoder::{Encoder, KeyHashes};
use crate::rules::When as Matcher;
use crate::try_suffixes::shorten_prefix;

/// The prefix that means a whole site.
pub const ALL_PATHS: &str = "/";
/// Longer prefixes are cut, since the journal has them.
const MAX_PREFIX_LEN: usize = 128;

/// A hash for each prefix whose rules differ from those of the next shorter one.
pub(super) type PathHashes = BTreeMap<String, u64>;

/// What cached responses depend on in one rule.
pub(super) struct RuleDigest {
    pub(super) name: String,
    pub(super) prefixes: BTreeSet<String>,
    /// `when` and `unless`.
    pub(super) conditions: [u64; 2],
    /// `None`: it matters only where it cancels an earlier rule.
    pub(super) effects: Option<u64>,
    /// The keys that it cancels in earlier rules.
    pub(super) cancels: Vec<&'static str>,
    pub(super) keys: KeyHashes,
}

/// Each path that `when` matches starts with one of these.
pub(crate) fn list_prefixes(when: &When) -> BTreeSet<String> {
    let globs = when.path.iter().map(|pattern| normalize_path(pattern.as_str()));
    let regexes = when.path_regex.iter().map(|regex| regex.literal_prefix().into());
    let is_variable = |ch: char| ch == '*' || when.ignore_case && ch.is_ascii_alphabetic();
    let prefixes = globs.chain(regexes).map(|pattern| {
        let fixed = pattern.chars().take_while(|ch| !is_variable(*ch)).take(MAX_PREFIX_LEN);
        let prefix = normalize_prefix(&fixed.collect::<String>());
        if prefix.starts_with('/') { prefix } else { ALL_PATHS.to_owned() }
    });
    let prefixes: BTreeSet<_> = prefixes.collect();
    if prefixes.is_empty() { [ALL_PATHS.to_owned()].into() } else { prefixes }
}

/// Each path that has a candidate of `try_files` that `when` matches starts with one of these.
pub(super) fn list_dependents(site: &Site, when: &When) -> BTreeSet<String> {
    let everywhere = When::default();
    let of_rules = site.rule.iter().filter_map(|rule| Some((&rule.when, rule.try_files.as_ref()?)));
    let mut dependents = BTreeSet::new();
    for (scope, templates) in of_rules.chain([(&everywhere, &site.try_files)]) {
        let scopes = list_prefixes(scope);
        for source in templates.iter().flat_map(|template| list_sources(site, template, when)) {
            if scopes.iter().any(|scope| source.starts_with(scope)) {
                dependents.insert(source);
            } else {
                dependents
                    .extend(scopes.iter().filter(|scope| scope.starts_with(&source)).cloned());
            }
        }
    }
    dependents
}

/// The prefixes from which `template` can lead to another path that `when` matches.
fn list_sources(site: &Site, template: &str, when: &When) -> Vec<String> {
    let Some(suffix) = template.strip_prefix(PATH_VARIABLE) else {
        let matcher = Matcher::new(when, |text: &str| normalize_path(text).into_owned());
        let is_match = matcher.matches_path(&normalize_path(template));
        return Vec::from_iter(is_match.then(|| ALL_PATHS.to_owned()));
    };
    let suffix = suffix.to_ascii_lowercase();
    let may_have_suffix = when.path.iter().any(|pattern| {
        let pattern = normalize_path(pattern.as_str()).to_ascii_lowercase();
        pattern.ends_with(&suffix)
            || pattern.rsplit_once('*').is_some_and(|(_, end)| suffix.ends_with(end))
    });
    let has_only_globs = when.has_path() && when.path_regex.is_empty();
    if suffix.is_empty() || has_only_globs && !may_have_suffix {
        return Vec::new();
    }
    let prefixes = list_prefixes(when);
    prefixes
        .iter()
        .map(|prefix| shorten_prefix(site, prefix).unwrap_or(prefix).to_owned())
        .collect()
}

pub(super) fn hash_paths(rules: &[RuleDigest]) -> PathHashes {
    let mut by_prefix = BTreeMap::<&str, Vec<usize>>::new();
    for (index, rule) in rules.iter().enumerate() {
        for prefix in &rule.prefixes {
            by_prefix.entry(prefix).or_default().push(index);
        }
    }
    let mut hashes = PathHashes::new();
    for prefix in by_prefix.keys() {
        let indices: BTreeSet<_> =
            list_starts(prefix).filter_map(|start| by_prefix.get(start)).flatten().collect();
        let hash = hash_sequence(indices.into_iter().filter_map(|index| rules.get(*index)));
        if let Some(hash) = hash.filter(|hash| find_hash(&hashes, prefix) != Some(*hash)) {
            hashes.insert((*prefix).to_owned(), hash);
        }
    }
    hashes
}

/// `None` if no cached response depends on these rules.
fn hash_sequence<'r>(rules: impl Iterator<Item = &'r RuleDigest>) -> Option<u64> {
    let mut out = Encoder::default();
    let mut earlier = BTreeSet::new();
    for rule in rules {
        out.add("rule", rule.effects.map(|effects| (effects, rule.conditions)));
        let cancelled = rule.cancels.iter().filter(|key| earlier.contains(**key));
        out.add("cancels", cancelled.map(|key| (key, rule.conditions)));
        earlier.extend(rule.keys.keys().map(String::as_str));
    }
    (!out.is_empty()).then(|| out.finish())
}

pub(super) fn find_hash(hashes: &PathHashes, path: &str) -> Option<u64> {
    list_starts(path).find_map(|start| hashes.get(start).copied())
}

/// The prefixes of `path`, from itself to the shortest.
fn list_starts(path: &str) -> impl Iterator<Item = &str> {
    (1..=path.len()).rev().filter_map(|end| path.get(..end))
}
