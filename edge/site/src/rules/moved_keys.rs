//! Reads the rules of a response from its cache key, when it moves to another edge.
//!
//! Keys between edges have the current labels of rules, even if an edge keeps those of 0.4.0.

use http::{HeaderMap, Method};
use meridian_edge_cache::store::key::resource;
use percent_encoding::percent_decode_str;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::rules::labels::parse_position;
use crate::rules::{RuleInput, RuleSet, SiteRules};
use crate::visitor::Visitor;

/// The values with this prefix among the parts that follow the scheme of `key`.
fn list_parts<'k>(key: &'k str, prefix: &'k str) -> impl Iterator<Item = &'k str> {
    let parts = key.split(' ').nth(1).unwrap_or_default().split(';');
    // Stop at the parts from a proxy or a function, which come last and may have any text.
    let own =
        parts.take_while(|part| !part.starts_with("prefix=") && !part.starts_with("function="));
    own.filter_map(move |part| part.strip_prefix(prefix))
}

fn replace_labels(key: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(key.len());
    let mut rest = key;
    for label in list_parts(key, "rule=") {
        let Some((before, after)) = rest.split_once(";rule=") else { break };
        out.extend([before, ";rule=", replace(label).as_deref().unwrap_or(label)]);
        rest = after.get(label.len()..).unwrap_or_default();
    }
    out + rest
}

impl SiteRules {
    pub fn export_key(&self, key: &str) -> String {
        replace_labels(key, |old| {
            let position = parse_position(old)?;
            let (label, _) = self.old_keys.get()?.iter().find(|(_, at)| **at == position)?;
            Some(label.clone())
        })
    }

    pub fn import_key(&self, key: &str) -> String {
        replace_labels(key, |label| Some(format!("rule-{}", self.find_old_key(label)?)))
    }

    /// Differs between edges for which the labels in `key` may mean different rules. The fingerprint
    /// of a hop leaves the names of rules out.
    pub fn hash_labels(&self, key: &str) -> u64 {
        if list_parts(key, "rule=").next().is_none() {
            return 0;
        }
        let labels = self.rules.iter().filter(|rule| rule.in_key).map(|rule| rule.label.as_bytes());
        labels.fold(0, |hash, label| xxh3_64_with_seed(label, hash))
    }

    /// The rules that shape the responses under `key`: those of its path, and those that it names.
    pub fn match_cached(&self, key: &str) -> RuleSet {
        let key = &self.export_key(key);
        let literal = list_parts(key, "path=")
            .next()
            .map(|path| percent_decode_str(path).decode_utf8_lossy());
        let url = resource(key).split_targets().next();
        let by_path = self.match_request(&RuleInput {
            method: &Method::GET,
            host: None,
            path: literal.as_deref().or(url.map(|url| url.path())).unwrap_or_default(),
            query: None,
            headers: &HeaderMap::new(),
            visitor: &Visitor::UNKNOWN,
        });
        let matching = self.rules.iter().enumerate().filter(|(index, rule)| {
            if rule.in_key {
                return list_parts(key, "rule=").any(|label| label == &*rule.label);
            }
            // The response was cached, so no bypass has applied to its request.
            if rule.affects_key { rule.bypass == Some(false) } else { by_path.contains(*index) }
        });
        matching.map(|(index, _)| index).collect()
    }
}
