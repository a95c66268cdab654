//! Standalone site files: their detection, their defaults, and the keys that refer to other files.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::PathBuf;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::edge::Site;
use crate::origin_url::{OriginRef, OriginUrl};

/// The keys that refer to files which are read together with the site.
const FILE_KEYS: [&str; 4] = ["key_file", "redirects_file", "htpasswd_file", "roots"];

/// A loaded site file.
#[derive(Debug, Clone, PartialEq)]
pub struct SiteFile {
    /// The site, with the defaults of a site file and the content of the files that it refers to.
    pub site: Site,
    /// The top-level keys that are set in the file itself.
    pub explicit_keys: BTreeSet<String>,
}

/// Whether `root` is the root table of a site file rather than of a node's file.
pub(crate) fn is_site_file(root: &DeTable<'_>) -> bool {
    let node_keys = ["listen", "admin", "region", "site", "peers"];
    let site_keys = ["hosts", "origins", "upstream", "rule", "preset"];
    !node_keys.iter().any(|key| root.contains_key(*key))
        && (site_keys.iter().any(|key| root.contains_key(*key))
            || root.get("origin").is_some_and(|origin| origin.get_ref().is_str()))
}

/// Adds the defaults that most applications need to the `root` of a site file, unless the keys are
/// set. `has_acme`: the edge orders certificates itself.
pub(crate) fn add_defaults(root: &mut DeTable<'_>, has_acme: bool) {
    let has_hosts = root.contains_key("hosts");
    let text = |text| DeValue::String(Cow::Borrowed(text));
    let mut defaults = vec![("name", text("default")), ("default", DeValue::Boolean(!has_hosts))];
    // An application compares `Host` with `Origin` and writes it into links. A public server expects its own name.
    if !root.contains_key("default_host")
        && find_first_url(root).is_some_and(|url| !url.has_domain() && !url.is_bucket())
    {
        defaults.push(("preserve_host", DeValue::Boolean(true)));
    }
    if has_acme && has_hosts {
        defaults.extend([("certificate", text("acme")), ("https", text("redirect"))]);
    }
    for (key, value) in defaults {
        root.entry(Spanned::new(0..0, key.into())).or_insert(Spanned::new(0..0, value));
    }
}

/// The URL of the first origin that is no directory.
fn find_first_url(root: &DeTable<'_>) -> Option<OriginUrl> {
    let first = root.get("origin").or_else(|| root.get("origins"))?;
    let first = first.get_ref().get(0).unwrap_or(first); // a single value may stand for the list
    let rules = root.get("rule").and_then(|list| list.get_ref().as_array());
    let in_rules = rules.into_iter().flatten().flat_map(|rule| {
        ["origin", "fallback_origin"].into_iter().filter_map(|key| rule.get_ref().get(key))
    });
    let all = [first].into_iter().chain(root.get("fallback_origin")).chain(in_rules);
    let first = all
        .filter_map(|origin| origin.get_ref().as_str())
        .find(|text| text.parse().is_ok_and(|origin: OriginRef| origin.as_directory().is_none()))?;
    let upstreams = root.get("upstream").and_then(|list| list.get_ref().as_array());
    let url = upstreams.into_iter().flatten().find_map(|upstream| {
        let read = |key| upstream.get_ref().get(key)?.get_ref().as_str();
        read("url").filter(|_| read("name") == Some(first))
    });
    url.unwrap_or(first).parse().ok()
}

/// Whether the `text` of a file may refer to files that are read with a site.
pub(crate) fn may_refer_to_files(text: &str) -> bool {
    FILE_KEYS.iter().any(|key| text.contains(key))
}

/// Collects the paths of the files that `table` refers to, as written.
pub(crate) fn collect_files(table: &DeTable<'_>, paths: &mut Vec<PathBuf>) {
    for (key, value) in table {
        let value = value.get_ref();
        if FILE_KEYS.contains(&&**key.get_ref()) {
            paths.extend(value.as_str().map(PathBuf::from));
        }
        let elements = value.as_array().into_iter().flatten().map(Spanned::get_ref);
        for inner in elements.chain([value]).filter_map(DeValue::as_table) {
            collect_files(inner, paths);
        }
    }
}
