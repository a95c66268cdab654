//! Signed URLs: which signatures a site requires, and how they are removed. Cache keys, purges,
//! seeds and `explain` use URLs without them.

use http::uri::PathAndQuery;
use http::{HeaderMap, Method, Uri};
use meridian_config::signed_path::split_token;
use meridian_edge_access::signature::{SignaturePolicy, extract_from_query};
use meridian_edge_base::message::destination::Destination;

use crate::access_rules::AccessRules;
use crate::compiled::CompiledSite;
use crate::evaluate;
use crate::plan::match_rules_by_url;
use crate::visitor::Visitor;

/// The signature policy for `target`, or for the URL that it is rewritten to.
pub fn find_signature_policy<'s>(
    site: &'s CompiledSite,
    target: &Uri,
) -> Option<&'s SignaturePolicy> {
    if site.access_rules.is_empty() {
        return None;
    }
    let headers = &HeaderMap::new();
    let find_rule = |target: &Uri| {
        let target = &Destination::resolve(target);
        let matched = match_rules_by_url(site, target);
        let rules =
            AccessRules::select(site, matched, &Method::GET, target, headers, &Visitor::UNKNOWN)
                .signed;
        site.access_rules.get(rules.indices().next_back()?)?.signed.as_ref()?.as_ref()
    };
    find_rule(target).or_else(|| {
        let target = &Destination::resolve(target);
        let matched = match_rules_by_url(site, target);
        find_rule(&evaluate::find_rewrite(site, matched, "http", target, headers)?)
    })
}

/// `target` without the signatures that the site would remove from a request. `None`: it has none.
pub fn without_signature(site: &CompiledSite, target: &Uri) -> Option<Uri> {
    let in_path = split_token(target.path()).filter(|_| site.rules.has_signed());
    let stripped = in_path.and_then(|(_, path)| replace_target(target, path, target.query()));
    remove_from_query(site, stripped.as_ref().unwrap_or(target)).or(stripped)
}

fn remove_from_query(site: &CompiledSite, target: &Uri) -> Option<Uri> {
    let signed = find_signature_policy(site, target)?;
    let (_signature, rest) = extract_from_query(target.query()?, &signed.parameter)?;
    replace_target(target, target.path(), rest.as_deref())
}

/// `target` with another path and query.
pub fn replace_target(target: &Uri, path: &str, query: Option<&str>) -> Option<Uri> {
    let text = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let mut parts = target.clone().into_parts();
    parts.path_and_query = Some(PathAndQuery::try_from(text).ok()?);
    Uri::from_parts(parts).ok()
}
