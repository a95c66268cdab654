//! Applies the `rewrite` of a rule to a target.

use std::sync::Arc;

use http::{HeaderMap, Uri};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::purge::client_targets::ClientTargets;

use crate::site::Site;
use crate::site::cache_key::format_purge_target;
use crate::site::evaluate::request_url;
use crate::site::rules::RuleSet;

/// The rewritten target, which the cache key and the origin use, and the client-facing URL. `None`:
/// no rule rewrites it. Caching follows the rules that match the new target, after
/// [`crate::site::rules::SiteRules::follow_rewrite`].
pub fn rewrite_target(
    site: &Site,
    matched: RuleSet,
    scheme: &str,
    target: &Destination<'_>,
    headers: &HeaderMap,
    client_targets: Option<&ClientTargets>,
) -> Option<(Uri, Arc<ClientTargets>)> {
    let rewritten = target
        .replace_target(&site.rewrite(matched)?.target(&request_url(scheme, target, headers)))?;
    if Destination::resolve(&rewritten).format_target() == target.format_target() {
        return None;
    }
    Some((rewritten, ClientTargets::prepend(&format_purge_target(site, target), client_targets)))
}
