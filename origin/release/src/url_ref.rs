//! URLs in texts, and their replacement.
//!
//! Each language has a function `rewrite(base, text, visit)`: it passes every URL to `visit`, and
//! returns the text with the replacements. All other bytes stay unchanged.

use std::ops::Range;

/// The purpose of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UrlRole {
    /// Loaded by the document.
    Load,
    /// Imported by a module: a path, or a name from an import map.
    Import,
    /// A link to a page, whose URL must stay stable.
    Link { is_metadata: bool, is_nofollow: bool },
    /// Must keep its name: a service worker or web manifest.
    FixedName,
    /// Not a URL, but code that computes one.
    Computed,
}

/// A URL in a text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UrlRef<'a> {
    /// Base for relative URLs: a decoded path, or the URL of another host.
    pub(crate) base: &'a str,
    /// The URL, unquoted and unescaped.
    pub(crate) url: &'a str,
    pub(crate) role: UrlRole,
}

/// The replacement for a URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Replacement {
    pub(crate) url: String,
    /// The hash for the element's `integrity` attribute (Subresource Integrity §3.5).
    pub(crate) integrity: Option<String>,
}

/// Receives every URL, and may return a replacement.
pub(crate) type Visitor<'v> = dyn FnMut(UrlRef<'_>) -> Option<Replacement> + 'v;

/// The text is invalid in the language of its extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SyntaxError(pub(crate) String);

/// Replacements in a text.
#[derive(Debug, Default)]
pub(crate) struct Edits(Vec<(Range<usize>, String)>);

impl Edits {
    /// Replaces the bytes `span` by `new`. Replacements must not overlap.
    pub(crate) fn replace(&mut self, span: Range<usize>, new: String) {
        self.0.push((span, new));
    }

    /// `text` with all replacements; `None` if there are none.
    pub(crate) fn apply(mut self, text: &str) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        self.0.sort_by_key(|(span, _)| (span.start, span.end));
        let mut result = String::with_capacity(text.len() + self.0.len() * 16);
        let mut offset = 0;
        for (span, new) in self.0 {
            result.push_str(text.get(offset..span.start).unwrap_or_default());
            result.push_str(&new);
            offset = span.end;
        }
        result.push_str(text.get(offset..).unwrap_or_default());
        Some(result)
    }
}

/// For tests: adds `!` to every loaded URL, and lists all URLs.
#[cfg(test)]
pub(crate) fn marked(
    text: &str,
    read: impl Fn(&mut Visitor<'_>) -> Result<Option<String>, SyntaxError>,
) -> (String, Vec<(UrlRole, String)>) {
    let mut seen = Vec::new();
    let mut visit = |mention: UrlRef<'_>| {
        seen.push((mention.role, mention.url.to_owned()));
        let is_loaded = matches!(mention.role, UrlRole::Load | UrlRole::Import);
        is_loaded.then(|| Replacement { url: format!("{}!", mention.url), integrity: None })
    };
    let changed = read(&mut visit).unwrap();
    (changed.unwrap_or_else(|| text.to_owned()), seen)
}
