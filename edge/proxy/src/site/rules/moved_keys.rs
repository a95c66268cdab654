//! Reads the rules of a response from its cache key, when it moves to another edge.

use http::{HeaderMap, Method};
use meridian_edge_cache::store::key::resource;
use percent_encoding::percent_decode_str;

use crate::site::rules::{RuleInput, RuleSet, SiteRules};
use crate::site::visitor::Visitor;

/// The values with this prefix among the parts that follow the scheme of `key`.
fn list_parts<'k>(key: &'k str, prefix: &'k str) -> impl Iterator<Item = &'k str> {
    let parts = key.split(' ').nth(1).unwrap_or_default().split(';');
    // Those of a proxy or a function come last, and may have any text.
    let own =
        parts.take_while(|part| !part.starts_with("prefix=") && !part.starts_with("function="));
    own.filter_map(move |part| part.strip_prefix(prefix))
}

impl SiteRules {
    /// The rules that shape the responses under `key`: those of its path, and those that it names.
    pub(crate) fn match_cached(&self, key: &str) -> RuleSet {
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
                return list_parts(key, "rule=").any(|label| label == &*rule.name);
            }
            // The response was cached, so no bypass has applied to its request.
            if rule.affects_key { rule.bypass == Some(false) } else { by_path.contains(*index) }
        });
        matching.map(|(index, _)| index).collect()
    }
}
