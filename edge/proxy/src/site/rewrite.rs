//! Applies the `rewrite` of a rule to a target.

use std::sync::Arc;

use http::{HeaderMap, Uri};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::purge::client_targets::ClientTargets;

use crate::site::Site;
use crate::site::cache_key::format_purge_target;
use crate::site::evaluate::{must_inherit_bypass, request_url};
use crate::site::rules::RuleSet;

/// A request after its rewrite.
pub struct Rewritten {
    pub target: Uri,
    pub client_targets: Arc<ClientTargets>,
    /// The rules that caching follows.
    pub matched: RuleSet,
}

/// Like [`rewrite_target`], with the rules for the result. `match_rules` matches the same request
/// under another URL.
pub fn rewrite_request(
    site: &Site,
    matched: RuleSet,
    scheme: &str,
    target: &Destination<'_>,
    headers: &HeaderMap,
    client_targets: Option<&ClientTargets>,
    match_rules: impl FnOnce(&Uri) -> RuleSet,
) -> Option<Rewritten> {
    let (target, client_targets) =
        rewrite_target(site, matched, scheme, target, headers, client_targets)?;
    let own = match_rules(&target);
    let matched = own.inherit_bypass(must_inherit_bypass(site, matched, own, headers));
    Some(Rewritten { target, client_targets, matched })
}

/// The rewritten target, which the cache key and the origin use, and the client-facing URL. `None`:
/// no rule rewrites it.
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
