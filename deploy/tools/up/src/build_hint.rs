//! Recognises a build directory whose pages need `try_files`, or that was made for another host,
//! and suggests the setting.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use meridian_support::local_site::name_new_file;

use crate::options::{Options, SiteSource};

/// The element that an app mounts into, in lower case.
const APP_PATTERNS: &[&str] = &["<div id=\"root\"></div>", "<div id=\"app\"></div>", "<app-root>"];

/// How much of `index.html` is searched.
const MAX_PAGE_SIZE: u64 = 256 << 10;

/// The files that configure Netlify and Cloudflare Pages, and what replaces each.
const NETLIFY_FILES: [(&str, &str); 2] = [
    (
        "_redirects",
        "redirects_file for exact paths, and rules for patterns: see `meridian help redirects`",
    ),
    ("_headers", "rules with response_set: see `meridian help headers`"),
];

/// A warning for each such file in the site's directories. Blocks.
pub(crate) fn list_unapplied_files(options: &Options) -> Vec<String> {
    let origins = options.site_file.iter().flat_map(|file| file.loaded.site.list_direct_origins());
    let mut roots: Vec<&Path> = origins.filter_map(|origin| origin.as_directory()).collect();
    if let SiteSource::Dir(root) = &options.site {
        roots.push(root);
    }
    let warnings = NETLIFY_FILES.into_iter().filter_map(|(name, remedy)| {
        let file = roots.iter().map(|root| root.join(name)).find(|file| file.is_file())?;
        Some(format!(
            "warning: {} is served as a file, and not applied. Use {remedy}",
            file.display()
        ))
    });
    warnings.collect()
}

/// `None` also if the site already handles missing files. Blocks.
pub(crate) fn suggest_try_files(options: &Options) -> Option<String> {
    if options.preset.is_some() {
        return None;
    }
    let Some(file) = &options.site_file else {
        let SiteSource::Dir(root) = &options.site else { return None };
        return format_hint(root, false);
    };
    let site = &file.loaded.site;
    let is_set = |key: &str| file.loaded.explicit_keys.contains(key);
    if ["preset", "try_files", "fallback_origin"].into_iter().any(is_set)
        || site.rule.iter().any(|rule| rule.try_files.is_some() || rule.error_pages.is_some())
    {
        return None;
    }
    format_hint(site.primary_origins().next()?.as_directory()?, true)
}

fn format_hint(root: &Path, has_site_file: bool) -> Option<String> {
    let home = read_page(&root.join("index.html")).unwrap_or_default();
    if APP_PATTERNS.iter().any(|pattern| home.contains(pattern)) {
        let how = if has_site_file {
            "add preset = \"spa\" at the top of the site file"
        } else {
            "restart with --preset spa"
        };
        return Some(format!(
            "hint: this looks like a single-page app. To serve index.html for its routes (try_files), {how}"
        ));
    }
    let has_error_page = root.join("404.html").is_file();
    let finding = if root.join("_next").is_dir() {
        "this looks like a Next.js export"
    } else if has_error_page {
        "this directory has a 404.html"
    } else {
        return None;
    };
    let how = if has_site_file {
        "add to the site file, before any table"
    } else {
        &format!("save this as {}, and restart up with that file", name_new_file())
    };
    let mut lines = vec![format!("hint: {finding}. To serve /about from about.html, {how}:")];
    if !has_site_file {
        lines.push(format!("origin = {}", toml::Value::from(root.to_str()?)));
    }
    lines.push("try_files = [\"$path\", \"$path.html\"]".to_owned());
    if has_error_page {
        lines.extend(["[[rule]]", "error_pages = { 404 = \"/404.html\" }"].map(str::to_owned));
    }
    Some(lines.join("\n    "))
}

/// The start of a page, in lower case.
fn read_page(path: &Path) -> Option<String> {
    if !path.is_file() {
        return None; // opening a FIFO would hang
    }
    let mut start = Vec::new();
    File::open(path).ok()?.take(MAX_PAGE_SIZE).read_to_end(&mut start).ok()?;
    Some(String::from_utf8_lossy(&start).to_lowercase())
}
