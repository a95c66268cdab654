//! URLs in texts, and their replacement.
//!
//! Each language has a function `read(base, text, visit)`: it passes every URL to `visit`, and
//! returns the text with the replacements. All other bytes stay unchanged.

use std::ops::Range;

/// The purpose of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Loaded by the document.
    Load,
    /// Imported by a module: a path, or a name from an import map.
    Import,
    /// A link to a page, whose address users keep. Crawlers do not `follow` metadata and `nofollow`.
    Link { follow: bool },
    /// Must keep its name: a service worker or web manifest.
    Named,
    /// Not a URL, but code that computes one.
    Computed,
}

/// A URL in a text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mention<'a> {
    /// Base for relative URLs: a decoded path, or the URL of another host.
    pub(crate) base: &'a str,
    /// Without the quoting of its language.
    pub(crate) url: &'a str,
    pub(crate) role: Role,
}

/// A replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Instead {
    pub(crate) url: String,
    /// For `integrity` (Subresource Integrity §3.5) of the same element.
    pub(crate) integrity: Option<String>,
}

/// Receives every URL, and may return a replacement.
pub(crate) type Visit<'v> = dyn FnMut(Mention<'_>) -> Option<Instead> + 'v;

/// The text is invalid in the language of its extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Unreadable(pub(crate) String);

/// Replacements in a text.
#[derive(Debug, Default)]
pub(crate) struct Edits(Vec<(Range<usize>, String)>);

impl Edits {
    /// Replaces the bytes `at` by `new`. Replacements must not overlap.
    pub(crate) fn put(&mut self, at: Range<usize>, new: String) {
        self.0.push((at, new));
    }

    /// `text` with all replacements; `None` if there are none.
    pub(crate) fn apply(mut self, text: &str) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        self.0.sort_by_key(|(at, _)| (at.start, at.end));
        let mut whole = String::with_capacity(text.len() + self.0.len() * 16);
        let mut from = 0;
        for (at, new) in self.0 {
            whole.push_str(text.get(from..at.start).unwrap_or_default());
            whole.push_str(&new);
            from = at.end;
        }
        whole.push_str(text.get(from..).unwrap_or_default());
        Some(whole)
    }
}

/// For tests: adds `!` to every loaded URL, and lists all URLs.
#[cfg(test)]
pub(crate) fn marked(
    text: &str,
    read: impl Fn(&mut Visit<'_>) -> Result<Option<String>, Unreadable>,
) -> (String, Vec<(Role, String)>) {
    let mut seen = Vec::new();
    let mut visit = |mention: Mention<'_>| {
        seen.push((mention.role, mention.url.to_owned()));
        let is_loaded = matches!(mention.role, Role::Load | Role::Import);
        is_loaded.then(|| Instead { url: format!("{}!", mention.url), integrity: None })
    };
    let changed = read(&mut visit).unwrap();
    (changed.unwrap_or_else(|| text.to_owned()), seen)
}
