//! Maps a path or prefix back to those from which a suffix of `try_files` leads to it.

use std::collections::BTreeSet;

use meridian_config::edge::Site as SiteConfig;
use meridian_config::site_rule::try_files::PATH_VARIABLE;

pub(super) fn list_templates(site: &SiteConfig) -> impl Iterator<Item = &str> {
    let of_rules = site.rule.iter().flat_map(|rule| &rule.try_files).flatten();
    site.try_files.iter().chain(of_rules).map(String::as_str)
}

fn list_suffixes(site: &SiteConfig) -> impl Iterator<Item = &str> {
    list_templates(site).filter_map(|template| template.strip_prefix(PATH_VARIABLE))
}

/// The other paths from which a suffix leads to `path`.
pub(super) fn list_purged_paths<'p>(site: &SiteConfig, path: &'p str) -> BTreeSet<&'p str> {
    let mut paths = BTreeSet::new();
    for suffix in list_suffixes(site).filter(|suffix| path.ends_with(suffix)) {
        paths.extend(path.strip_suffix(suffix));
        paths.extend(suffix.strip_prefix('/').and_then(|name| path.strip_suffix(name)));
    }
    paths.retain(|other| !other.is_empty() && *other != path);
    paths
}

/// A shorter prefix, if `prefix` ends within a suffix: `/a` for `/a.ht`.
pub(super) fn shorten_prefix<'p>(site: &SiteConfig, prefix: &'p str) -> Option<&'p str> {
    let starts = list_suffixes(site)
        .flat_map(|suffix| (1..=suffix.len()).filter_map(|end| suffix.get(..end)));
    let shortest = starts.filter_map(|start| prefix.strip_suffix(start)).min()?;
    Some(if shortest.is_empty() { "/" } else { shortest })
}
