//! Maps a path or prefix back to those from which `try_files` leads to it: by removing a suffix, or
//! by a tag for a fixed candidate.

use std::collections::BTreeSet;

use http::HeaderName;
use meridian_config::edge::Site as SiteConfig;
use meridian_config::site_rule::try_files::PATH_VARIABLE;

/// Has a tag for each fixed candidate that a response depends on.
pub const SURROGATE_FILES: HeaderName = HeaderName::from_static("surrogate-files");

/// The tag header that `site` needs in addition to its own.
pub(crate) fn find_tag_header(site: &SiteConfig) -> Option<HeaderName> {
    list_templates(site).any(is_fixed).then_some(SURROGATE_FILES)
}

pub(crate) fn is_fixed(template: &str) -> bool {
    template.starts_with('/')
}

pub(crate) fn list_templates(site: &SiteConfig) -> impl Iterator<Item = &str> {
    let of_rules = site.rule.iter().flat_map(|rule| &rule.try_files).flatten();
    site.try_files.iter().chain(of_rules).map(String::as_str)
}

fn list_suffixes(site: &SiteConfig) -> impl Iterator<Item = &str> {
    list_templates(site).filter_map(|template| template.strip_prefix(PATH_VARIABLE))
}

/// The other paths from which a suffix leads to `path`.
pub fn list_purged_paths<'p>(site: &SiteConfig, path: &'p str) -> BTreeSet<&'p str> {
    let mut paths = BTreeSet::new();
    for suffix in list_suffixes(site).filter(|suffix| path.ends_with(suffix)) {
        paths.extend(path.strip_suffix(suffix));
        paths.extend(suffix.strip_prefix('/').and_then(|name| path.strip_suffix(name)));
    }
    paths.retain(|other| !other.is_empty() && *other != path);
    paths
}

/// A shorter prefix, if `prefix` ends within a suffix: `/a` for `/a.ht`.
pub fn shorten_prefix<'p>(site: &SiteConfig, prefix: &'p str) -> Option<&'p str> {
    let starts = list_suffixes(site)
        .flat_map(|suffix| (1..=suffix.len()).filter_map(|end| suffix.get(..end)));
    let shortest = starts.filter_map(|start| prefix.strip_suffix(start)).min()?;
    Some(if shortest.is_empty() { "/" } else { shortest })
}
