//! Resolves URLs to files of a site, and inserts versioned names into them.
//!
//! Reads URLs like browsers do (WHATWG URL), as far as they stay on the site.

use std::ops::Range;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Characters to percent-encode in a new path segment: all but the unreserved ones.
const ESCAPED: AsciiSet = NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// A URL within the site.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SiteUrl {
    /// Decoded path from the root: `/css/app.css`. Ends with a slash for a directory.
    pub(crate) path: String,
    /// Position of the last segment in the URL.
    last: Range<usize>,
}

impl SiteUrl {
    /// Resolves a `url` in a document at `base`, which is a decoded path or the URL of another
    /// host. `None` if it points to another site, or only within the document: `#top`.
    pub(crate) fn parse(base: &str, url: &str) -> Option<Self> {
        let start = url.len() - url.trim_start_matches(is_blank).len();
        let rest = url.get(start..)?.trim_end_matches(is_blank);
        let path = rest.split(['?', '#']).next()?;
        if path.is_empty() || path.contains('\\') || is_external(path) || is_external(base) {
            return None;
        }
        let mut full = String::with_capacity(base.len() + path.len());
        if !path.starts_with('/') {
            let (dir, _) = base.rsplit_once('/')?;
            full.push_str(dir.find('/').and_then(|start| dir.get(start..)).unwrap_or_default());
        }
        let mut is_dir = false;
        for segment in path.strip_prefix('/').unwrap_or(path).split('/') {
            let name = percent_decode_str(segment).decode_utf8().ok()?;
            is_dir = matches!(&*name, "" | "." | "..");
            match &*name {
                "." => {}
                ".." => full.truncate(full.rfind('/').unwrap_or_default()),
                "" => {} // a trailing slash; no file has an empty segment
                name if name.contains('/') => return None,
                name => full.extend(["/", name]),
            }
        }
        if is_dir {
            full.push('/');
        }
        let last = path.rfind('/').map_or(0, |slash| slash + 1);
        Some(Self { path: full, last: start + last..start + path.len() })
    }

    /// The original `url` with `hash` in its file name. Query, fragment and relative path stay
    /// unchanged.
    pub(crate) fn with_hash(&self, url: &str, hash: &str) -> String {
        let name = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
        let expected = name(&versioned_path(&self.path, hash));
        let raw = versioned_path(url.get(self.last.clone()).unwrap_or_default(), hash);
        let decodes_ok =
            percent_decode_str(&raw).decode_utf8().is_ok_and(|decoded| decoded == expected);
        let segment =
            if decodes_ok { raw } else { utf8_percent_encode(&expected, &ESCAPED).to_string() };
        let before = url.get(..self.last.start);
        let after = url.get(self.last.end..);
        format!("{}{segment}{}", before.unwrap_or_default(), after.unwrap_or_default())
    }
}

/// Inserts `hash` before the extension: `app.css`, `app.3f9a1c2e.css`.
pub(crate) fn versioned_path(path: &str, hash: &str) -> String {
    let name = path.rfind('/').map_or(0, |slash| slash + 1);
    match path.get(name..).and_then(|name| name.rfind('.')).filter(|dot| *dot > 0) {
        Some(dot) => {
            let (stem, extension) = path.split_at(name + dot);
            format!("{stem}.{hash}{extension}")
        }
        None => format!("{path}.{hash}"),
    }
}

fn is_blank(character: char) -> bool {
    character <= ' '
}

/// Whether `url` has a host or scheme (RFC 3986 §3.1).
pub(crate) fn is_external(url: &str) -> bool {
    if url.starts_with("//") {
        return true;
    }
    let Some((scheme, _)) = url.split_once(':') else { return false };
    let is_part = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    scheme.starts_with(|c: char| c.is_ascii_alphabetic()) && scheme.chars().all(is_part)
}

#[cfg(test)]
mod tests {
    use super::SiteUrl;

    #[test]
    fn resolves_urls_like_browsers() {
        let rows = [
            ("/a/b.html", "c.css", Some("/a/c.css"), "c.H.css"),
            ("/a/b.html", "../c.css?v=1#x", Some("/c.css"), "../c.H.css?v=1#x"),
            ("/a/b.html", "/c.tar.gz", Some("/c.tar.gz"), "/c.tar.H.gz"),
            ("/a/b.html", "../../../c.css", Some("/c.css"), "../../../c.H.css"),
            ("/b.html", " ./c.css\n", Some("/c.css"), " ./c.H.css\n"),
            ("/b.html", "caf%C3%A9.css", Some("/café.css"), "caf%C3%A9.H.css"),
            ("/b.html", "a%2Ecss", Some("/a.css"), "a.H.css"),
            ("/b.html", "LICENSE", Some("/LICENSE"), "LICENSE.H"),
            ("/b.html", "a/%2e%2E/c.css", Some("/c.css"), "a/%2e%2E/c.H.css"),
            ("/a/b.html", ".", Some("/a/"), ""),
            ("/a/b.html", "..", Some("/"), ""),
            ("/b.html", "a/", Some("/a/"), ""),
            ("/b.html", "a%2fb.css", None, ""),
            ("/b.html", "#top", None, ""),
            ("/b.html", "?x", None, ""),
            ("/b.html", "", None, ""),
            ("/b.html", "data:text/css,a", None, ""),
            ("/b.html", "HTTPS://other/c.css", None, ""),
            ("/b.html", "//other/c.css", None, ""),
            ("//other/b.html", "c.css", None, ""),
            ("//other/b.html", "/c.css", None, ""),
        ];
        for (base, url, path, renamed) in rows {
            let got = SiteUrl::parse(base, url);
            assert_eq!(got.as_ref().map(|got| got.path.as_str()), path, "{base} {url}");
            if !renamed.is_empty() {
                assert_eq!(got.unwrap().with_hash(url, "H"), renamed, "{base} {url}");
            }
        }
    }
}
