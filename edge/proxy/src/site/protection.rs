//! Whether an access rule or the site's function decides who may read a URL.

use http::{HeaderMap, Method, Uri};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_site::access_rules::AccessRules;
use meridian_edge_site::evaluate::{has_files, rule_input};
use meridian_edge_site::plan::match_rules;
use meridian_edge_site::resolved::{Alias, Resolved};
use meridian_edge_site::rules::RuleSet;
use meridian_edge_site::visitor::Visitor;

use crate::site::Site;
use crate::site::function::SiteFunction;

/// Which requests for a URL are restricted to some clients. Rate limits do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    None,
    /// An auth service protects the origin, but anybody may read a cached response.
    Misses,
    /// An access rule or the site's function decides who may read it.
    All,
}

/// `matched`: the rules that match the request literally.
pub(crate) fn find_protection(
    site: &Site,
    matched: RuleSet,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    visitor: &Visitor,
) -> Protection {
    let required = AccessRules::select(site, matched, method, target, headers, visitor);
    let for_hits = AccessRules { limits: RuleSet::NONE, miss_auth: RuleSet::NONE, ..required };
    if for_hits != AccessRules::default()
        || find_function(site, method, target, headers, visitor).is_some()
    {
        return Protection::All;
    }
    if required.miss_auth.is_empty() { Protection::None } else { Protection::Misses }
}

/// The function of `site`, if its `when` matches the request or another URL with the same content:
/// the function may protect either.
pub fn find_function<'s>(
    site: &'s Site,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    visitor: &Visitor,
) -> Option<&'s SiteFunction> {
    let function = site.function.as_deref()?;
    let is_for = |target: &Destination<'_>| {
        function.matches(&rule_input(method, target, headers, &Visitor::UNKNOWN))
    };
    let is_for_url = |url: &Uri| is_for(&Destination::resolve(url));
    let is_for_alias = || {
        let matched = match_rules(site, method, target, headers, visitor);
        let Resolved { aliases, is_unknown } =
            Resolved::new(site, matched, method, target, headers);
        let guards = |alias: &Alias| {
            is_for_url(&alias.url) && !alias.whole_route.as_ref().is_some_and(is_for_url)
        };
        is_unknown && function.may_guard() || aliases.iter().any(guards)
    };
    let has_aliases = || site.routes.has_overlaps() || site.has_try_files() || has_files(site);
    (is_for(target) || has_aliases() && is_for_alias()).then_some(function)
}
