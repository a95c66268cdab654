//! What a response leads to: its redirect, its assets and its links. Visitors and the crawler of
//! `demo outage URL` both find their way with it.
//!
//! # Invariants
//! - Every path is on the site, and is percent-encoded, so it is safe to print in a terminal.

use std::collections::BTreeSet;

use meridian_origin_release::references::{Syntax, list_references};
use url::{Position, Url};

/// Max references that are read from one response.
const MAX_REFERENCES: usize = 10_000;

/// The URLs in a response.
#[derive(Debug, Default)]
pub struct References {
    /// The paths that it loads.
    pub assets: BTreeSet<String>,
    /// The paths that it links to, in order.
    pub links: Vec<String>,
    /// The URLs that it loads from other hosts.
    pub external: BTreeSet<String>,
}

/// Reads the response for `path`. `site` is any URL with the scheme and host that visitors use.
pub fn find_references(site: &Url, path: &str, syntax: Syntax, text: &str) -> References {
    let mut found = References::default();
    let base = path.split('?').next().unwrap_or_default();
    for reference in list_references(syntax, base, text).into_iter().take(MAX_REFERENCES) {
        let path = resolve_url(site, &reference.base, &reference.url);
        if reference.is_link {
            found.links.extend(path);
        } else if let Some(path) = path {
            found.assets.insert(path);
        } else {
            found
                .external
                .extend(site.join(&reference.url).ok().filter(Url::has_host).map(Into::into));
        }
    }
    found
}

/// The path and query of `url` in a document at `base`, or `None` if it leaves the site.
pub fn resolve_url(site: &Url, base: &str, url: &str) -> Option<String> {
    let url = site.join(base).ok()?.join(url).ok()?;
    let is_same_site =
        matches!(url.scheme(), "http" | "https") && url.authority() == site.authority();
    is_same_site.then(|| extract_path(&url))
}

/// Returns the path and query.
pub fn extract_path(url: &Url) -> String {
    url[Position::BeforePath..Position::AfterQuery].to_owned()
}
