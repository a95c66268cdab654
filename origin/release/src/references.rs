//! The URLs in a response, as they are written: with their hosts and queries.

use crate::site_url::is_external;
use crate::url_ref::{UrlRef, UrlRole};
use crate::{css, html, script};

/// Max references that are read from one response.
const MAX_REFERENCES: usize = 10_000;
/// Max length of a reference with its base. No longer URL is requested.
const MAX_LENGTH: usize = 4_096;

/// The language of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Syntax {
    /// A page.
    Html,
    /// A style sheet.
    Css,
    /// A script or module.
    JavaScript,
}

impl Syntax {
    /// The language of a `Content-Type`, if it can contain references.
    pub fn from_content_type(content_type: &str) -> Option<Self> {
        match content_type.split(';').next()?.trim().to_ascii_lowercase().as_str() {
            "text/html" | "application/xhtml+xml" => Some(Self::Html),
            "text/css" => Some(Self::Css),
            other => other.ends_with("javascript").then_some(Self::JavaScript),
        }
    }
}

/// A URL that a browser loads, or that a crawler may follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The base for a relative `url`: the path of the response, or its `<base>`.
    pub base: String,
    /// The URL, unquoted and unescaped.
    pub url: String,
    /// Whether the URL is a link, which a browser does not load by itself.
    pub is_link: bool,
    /// The link has `rel="nofollow"`, as those to actions and logins often do.
    pub is_nofollow: bool,
}

/// Adds a reference, within limits: each has a copy of a `<base>`, which may be as long as its page.
pub(crate) fn add_reference(references: &mut Vec<Reference>, base: &str, url: &str, is_link: bool) {
    if references.len() < MAX_REFERENCES && base.len() + url.len() <= MAX_LENGTH {
        references.push(Reference {
            base: base.to_owned(),
            url: url.to_owned(),
            is_link,
            is_nofollow: false,
        });
    }
}

/// The references of the response at `path`, in order. Invalid scripts are skipped.
pub fn list_references(syntax: Syntax, path: &str, text: &str) -> Vec<Reference> {
    let mut references = Vec::new();
    let mut visit = |UrlRef { base, url, role }: UrlRef<'_>| {
        let is_url = match role {
            UrlRole::Load => true,
            // Other imports are names from an import map, which lists their URLs itself.
            UrlRole::Import => url.starts_with(['/', '.']) || is_external(url),
            UrlRole::Link { is_metadata, .. } => !is_metadata,
            UrlRole::FixedName | UrlRole::Computed => false,
        };
        if is_url && !url.is_empty() && !url.starts_with('#') {
            let is_link = matches!(role, UrlRole::Link { .. });
            let before = references.len();
            add_reference(&mut references, base, url, is_link);
            if let Some(added) = references.get_mut(before) {
                added.is_nofollow = matches!(role, UrlRole::Link { is_nofollow: true, .. });
            }
        }
        None
    };
    let _unreadable = match syntax {
        Syntax::Html => html::rewrite(path, text, false, &mut visit),
        Syntax::Css => Ok(css::rewrite(path, text, &mut visit)),
        Syntax::JavaScript => script::rewrite(path, text, &mut visit),
    };
    references
}
