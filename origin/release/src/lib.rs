//! Releases of a site: files with versioned names, and rewritten references.
//!
//! [`version_assets()`] converts a map of files to another one, with a [`report`]. Each asset
//! appears twice: under its own name, and under one that contains its SHA-256 (`app.3f9a1c2e.css`),
//! whose content never changes and can be cached for a year. References that are not rewritten
//! still work with the original name.
//!
//! - [`site`]: input and output; [`references`]: the URLs in a response, for crawlers
//! - [`browser`]: those of them that a browser loads; `screen`: its media queries and image sizes
//! - `site_url`: resolves URLs to files; `url_ref`: URLs in texts, and their replacement
//! - `html`, `srcset`, `css`, `script`, `json`: one language each
//! - `components`: cyclic references; `naming`: hashes and names
//!
//! # Invariants
//! - Equal sites give equal releases.
//! - Every rewritten reference leads to a file of the release.
//! - A change of a file changes its versioned name and the names of assets that load it, directly
//!   or indirectly, and no others.
//! - All bytes except references stay unchanged.
//!
//! This crate does no I/O and reads no clock.

pub mod browser;
mod components;
mod css;
mod html;
mod json;
mod naming;
pub mod references;
pub mod report;
mod screen;
mod script;
pub mod site;
mod site_url;
mod srcset;
mod url_ref;

use std::collections::BTreeSet;

use crate::site::{Options, Release, Site};

/// Whether a file with this name may contain references, so that its text is needed.
pub fn may_have_references(path: &str) -> bool {
    naming::detect_language(path).is_some()
}

/// The paths that the text of the file at `path` loads, even if they do not exist.
pub fn list_dependencies(path: &str, text: &str) -> BTreeSet<String> {
    naming::list_dependencies(path, text)
}

/// Creates a release of `site`.
pub fn version_assets(site: &Site, options: &Options) -> Release {
    naming::version_assets(site, options)
}

#[cfg(test)]
mod laws;
#[cfg(test)]
mod tests;
