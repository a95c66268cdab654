//! `try_files`: the paths that a request may read at its origin, and the reverse for purges.
//!
//! The cache key has only the request's own path. If it had `/index.html` too, a POST to one page
//! would invalidate all others. So a purge is mapped back to the paths that have its URL as a
//! candidate, or to a tag if that candidate is fixed.

use std::collections::BTreeSet;

use http::Method;
use meridian_config::edge::Site as SiteConfig;
use meridian_config::site_rule::try_files::PATH_VARIABLE;

use crate::compiled::CompiledSite;
use crate::rules::RuleSet;
use crate::try_suffixes::{is_fixed, list_templates};

pub struct Candidate {
    /// Its index in `try_files`.
    pub rank: usize,
    pub path: String,
    /// It is the page of a single-page app, which stands in for every path without a file.
    pub is_app_page: bool,
}

/// The setting for requests that match these rules. A rule with its own origin inherits none.
fn find_templates(site: &CompiledSite, matched: RuleSet) -> &[String] {
    let mut rules = matched.indices().filter_map(|index| site.config.rule.get(index));
    match rules.rfind(|rule| rule.try_files.is_some() || rule.origin.is_some()) {
        Some(rule) => rule.try_files.as_deref().unwrap_or_default(),
        None => &site.config.try_files,
    }
}

/// The paths to try for the normalised `path`. If there are none, the origin gets `path` itself.
pub fn list_candidates(
    site: &CompiledSite,
    matched: RuleSet,
    method: &Method,
    path: &str,
) -> Vec<Candidate> {
    let mut candidates = Vec::<Candidate>::new();
    if !matches!(*method, Method::GET | Method::HEAD) || !path.starts_with('/') {
        return candidates;
    }
    let route = site.find_route(matched);
    let templates = find_templates(site, matched);
    for (rank, template) in templates.iter().enumerate() {
        let is_app_page = rank + 1 == templates.len()
            && !candidates.is_empty()
            && is_fixed(template)
            && template.ends_with(".html")
            && template.strip_prefix(path) != Some("index.html")
            && site.find_fallback_origin(matched).is_none();
        let Some(path) = expand_template(template, path) else { continue };
        // A route can only rewrite the paths of its rule.
        let is_reachable = route.is_none_or(|route| site.rules.matches_path(route.rule, &path));
        if is_reachable && candidates.iter().all(|earlier| earlier.path != path) {
            candidates.push(Candidate { rank, path, is_app_page });
        }
    }
    candidates
}

/// `None`: the template has an extension, but `path` has no file name.
fn expand_template(template: &str, path: &str) -> Option<String> {
    let Some(mut suffix) = template.strip_prefix(PATH_VARIABLE) else {
        return Some(template.to_owned());
    };
    if path.ends_with('/') && !suffix.is_empty() {
        suffix = suffix.strip_prefix('/')?;
    }
    Some(format!("{path}{suffix}"))
}

fn format_tag(path: &str) -> String {
    format!("try_files:{path}")
}

/// The tags of the response for `path` that the source with this `rank` has made. Later candidates
/// have no part in it, except for the index file of `path`.
pub fn list_tags(site: &CompiledSite, matched: RuleSet, path: &str, rank: usize) -> Vec<String> {
    let mut tags = Vec::new();
    for (index, template) in find_templates(site, matched).iter().enumerate() {
        if is_fixed(template)
            && (index <= rank || template.strip_prefix(path) == Some("index.html"))
        {
            tags.push(format_tag(template));
        }
    }
    tags
}

/// The tags of the fixed candidates that a purge covers.
pub fn list_purged_tags(site: &SiteConfig, covers: impl Fn(&str) -> bool) -> BTreeSet<String> {
    list_templates(site).filter(|path| is_fixed(path) && covers(path)).map(format_tag).collect()
}
