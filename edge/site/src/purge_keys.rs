//! The keys that a purge of a URL covers. They select responses: none is cached under them.

use http::Uri;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::purge::selector::fold_target;
use meridian_edge_cache::store::key::{KeyParts, resource, widen_to_path};
use meridian_edge_upstream::s3::object_path::fold_path;

use crate::compiled::CompiledSite;
use crate::evaluate;
use crate::plan::{format_purge_key, match_rules_by_url};

/// The keys that a purge of `target` covers. A purge does not know which origin a request went to.
pub fn list_purge_keys(site: &CompiledSite, host: Option<&str>, target: &Uri) -> Vec<String> {
    let destination = Destination::resolve(target);
    let matched = match_rules_by_url(site, &destination);
    let host = host.filter(|_| site.preserve_host);
    let format_key = |path: &str, query: Option<&str>| {
        let parts = KeyParts { site: &site.name, scheme: "http", host, path, query };
        format_purge_key(site, &parts, matched)
    };
    let mut keys = vec![format_key(destination.path(), destination.query())];
    if evaluate::has_bucket(site) {
        keys.push(format_key(&fold_path(destination.path()), None));
    }
    if site.config.function.is_some() {
        keys.extend(keys.clone().iter().map(|key| widen_to_path(key)));
    }
    keys.extend(keys.clone().iter().filter_map(|key| fold_key(key)));
    keys.dedup();
    keys
}

/// The key whose purge covers all encodings of the target of `key`, if that is another one.
///
/// Cache keys keep `@` and `%40` apart, because an origin may. So a purge adds a selector in one
/// common encoding, and a response is checked in both its own encoding and that one.
fn fold_key(key: &str) -> Option<String> {
    let target = resource(key).target;
    Some(format!("{}{}", key.strip_suffix(target)?, fold_target(target)?))
}
