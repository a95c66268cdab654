//! References in HTML: attributes, scripts and styles.
//!
//! Uses a conforming tokenizer that reports the position of each attribute, so that all other bytes
//! stay unchanged.

use std::ops::Range;

use html5gum::emitters::callback::{CallbackEmitter, CallbackEvent};
use html5gum::{Span, Tokenizer};

use crate::css;
use crate::json;
use crate::script;
use crate::site_url::is_external;
use crate::srcset;
use crate::url_ref::{Edits, Replacement, SyntaxError, UrlRef, UrlRole, Visitor};

/// Values of `rel` for links that the browser loads. Other links are for people and crawlers.
const LOADED_LINKS: [&str; 9] = [
    "stylesheet",
    "icon",
    "apple-touch-icon",
    "apple-touch-icon-precomposed",
    "mask-icon",
    "preload",
    "modulepreload",
    "prefetch",
    "apple-touch-startup-image",
];

/// Passes the URLs of the page `text` at `path` to `visit`. `integrity` adds hashes to all elements
/// that support them; existing ones are always updated.
pub(crate) fn rewrite(
    path: &str,
    text: &str,
    integrity: bool,
    visit: &mut Visitor<'_>,
) -> Result<Option<String>, SyntaxError> {
    let mut rewriter = Rewriter {
        base: path.to_owned(),
        has_base: false,
        text,
        integrity,
        visit,
        edits: Edits::default(),
        inline: None,
        error: None,
    };
    let is_xml = path.ends_with(".svg");
    let mut element = Element::default();
    let on_event = |event: CallbackEvent<'_>, span: Span<usize>| {
        let to_string = |bytes| String::from_utf8_lossy(bytes).into_owned();
        match event {
            CallbackEvent::OpenStartTag { name } => {
                element = Element { tag: to_string(name), attributes: Vec::new() };
            }
            CallbackEvent::AttributeName { name } => {
                element.attributes.push(Attribute { name: to_string(name), value: None });
            }
            CallbackEvent::AttributeValue { value } => {
                if let Some(attribute) = element.attributes.last_mut() {
                    attribute.value = Some((to_string(value), value_span(text, span.start)));
                }
            }
            // The self-closing slash has a meaning in XML, but not in HTML.
            CallbackEvent::CloseStartTag { self_closing } => {
                rewriter.visit_element(&element, span.end);
                if self_closing && is_xml {
                    rewriter.inline = None;
                }
            }
            CallbackEvent::EndTag { .. } => rewriter.visit_end_tag(span.end),
            _ => {}
        }
        None::<!>
    };
    let mut emitter = CallbackEmitter::new(on_event);
    emitter.naively_switch_states(!is_xml); // for scripts and styles, which contain no tags in HTML
    let Ok(()) = Tokenizer::new_with_emitter(text, emitter).finish();
    match rewriter.error {
        Some(error) => Err(error),
        None => Ok(rewriter.edits.apply(text)),
    }
}

/// Position of the value that begins at `start`, without its quotes (HTML §13.1.2.3).
fn value_span(text: &str, start: usize) -> Range<usize> {
    let rest = text.get(start..).unwrap_or_default();
    let end = match opening_quote(text, start) {
        Some(quote) => rest.find(quote),
        None => rest.find(|character: char| character.is_ascii_whitespace() || character == '>'),
    };
    start..start + end.unwrap_or(rest.len())
}

/// The quote before a value.
fn opening_quote(text: &str, start: usize) -> Option<char> {
    let before = text.get(..start)?.chars().next_back()?;
    "'\"".contains(before).then_some(before)
}

/// A start tag.
#[derive(Debug, Default)]
struct Element {
    tag: String,
    attributes: Vec<Attribute>,
}

#[derive(Debug)]
struct Attribute {
    name: String,
    /// The decoded value and its position.
    value: Option<(String, Range<usize>)>,
}

impl Element {
    /// The value of the first attribute with this name; later ones are ignored.
    fn value(&self, name: &str) -> Option<&str> {
        let found = self.attributes.iter().find(|attribute| attribute.name == name)?;
        Some(found.value.as_ref().map_or("", |(value, _)| value.as_str()))
    }
}

/// The language of an element's inline content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Inline {
    Style,
    Script,
    ImportMap,
    /// `<noscript>`: HTML for browsers without scripts, plain text for others.
    NoScript,
}

struct Rewriter<'r, 'v> {
    base: String,
    /// Whether a `<base>` was seen: only the first one applies.
    has_base: bool,
    text: &'r str,
    integrity: bool,
    visit: &'r mut Visitor<'v>,
    edits: Edits,
    /// The open element with inline content, and the offset at which that content starts.
    inline: Option<(Inline, usize)>,
    /// The first invalid inline script.
    error: Option<SyntaxError>,
}

impl Rewriter<'_, '_> {
    fn visit_element(&mut self, element: &Element, end: usize) {
        let tag = element.tag.as_str();
        self.inline = match tag {
            "style" => Some((Inline::Style, end)),
            "noscript" => Some((Inline::NoScript, end)),
            "script" if element.value("src").is_none() => {
                script_kind(element.value("type")).map(|kind| (kind, end))
            }
            _ => None,
        };
        if tag == "base" && !self.has_base {
            self.set_base(element.value("href"));
            return;
        }
        let rel = element.value("rel").unwrap_or_default();
        let mut integrity = None;
        for attribute in &element.attributes {
            let Some((value, span)) = &attribute.value else { continue };
            match attribute.name.as_str() {
                "style" => self
                    .visit_nested(value, span, |base, text, visit| css::rewrite(base, text, visit)),
                "srcset" | "imagesrcset" => self.visit_nested(value, span, srcset::rewrite),
                name => {
                    let Some(role) = url_role(tag, name, rel) else { continue };
                    if let Some(replacement) = self.visit_url(value, span, role) {
                        integrity = replacement.integrity.map(|hash| (span.end, hash));
                    }
                }
            }
        }
        let allows_integrity = tag == "script" || tag == "link" && supports_integrity(rel);
        if let Some((end, hash)) = integrity.filter(|_| allows_integrity) {
            self.set_integrity(element, end, hash);
        }
    }

    /// Applies `<base href>` to relative URLs in the rest of the page.
    fn set_base(&mut self, href: Option<&str>) {
        let Some(href) = href else { return };
        self.has_base = true;
        self.base = join_base(&self.base, href);
    }

    fn visit_url(&mut self, url: &str, span: &Range<usize>, role: UrlRole) -> Option<Replacement> {
        let replacement = (self.visit)(UrlRef { base: &self.base, url, role })?;
        let new = escape_attribute(&replacement.url, opening_quote(self.text, span.start));
        self.edits.replace(span.clone(), new);
        Some(replacement)
    }

    /// Rewrites an attribute whose value has its own syntax, such as CSS.
    fn visit_nested(
        &mut self,
        value: &str,
        span: &Range<usize>,
        rewrite: impl FnOnce(&str, &str, &mut Visitor<'_>) -> Option<String>,
    ) {
        if let Some(new) = rewrite(&self.base, value, self.visit) {
            self.edits.replace(
                span.clone(),
                escape_attribute(&new, opening_quote(self.text, span.start)),
            );
        }
    }

    /// Sets the hash of the loaded file: after the attribute value that ends at `end`, or in an
    /// existing `integrity`. An old hash would block the changed file.
    fn set_integrity(&mut self, element: &Element, end: usize, hash: String) {
        let old = element.attributes.iter().find(|attribute| attribute.name == "integrity");
        match old.and_then(|old| old.value.as_ref()) {
            Some((_, span)) => self.edits.replace(span.clone(), hash),
            None if self.integrity => {
                let quoted = self.text.get(end..).is_some_and(|rest| rest.starts_with(['"', '\'']));
                let end = end + usize::from(quoted);
                self.edits.replace(end..end, format!(" integrity=\"{hash}\""));
            }
            None => {}
        }
    }

    /// Handles an end tag at `end`: the text before it may be a script or style.
    fn visit_end_tag(&mut self, end: usize) {
        let Some((inline, start)) = self.inline.take() else { return };
        let rest = self.text.get(start..end).unwrap_or_default();
        let text = rest.rfind("</").and_then(|length| rest.get(..length)).unwrap_or_default();
        let changed = match inline {
            Inline::Style => Ok(css::rewrite(&self.base, text, self.visit)),
            Inline::Script => script::rewrite(&self.base, text, self.visit),
            Inline::ImportMap => json::rewrite_import_map(&self.base, text, self.visit),
            Inline::NoScript => rewrite(&self.base, text, self.integrity, self.visit),
        };
        match changed {
            Ok(Some(new)) => self.edits.replace(start..start + text.len(), new),
            Ok(None) => {}
            Err(SyntaxError(reason)) => {
                let error = || SyntaxError(format!("an inline script cannot be read: {reason}"));
                self.error.get_or_insert_with(error);
            }
        }
    }
}

/// The base of a page at `path` that has `<base href>`.
pub(crate) fn join_base(path: &str, href: &str) -> String {
    let href = href.split(['?', '#']).next().unwrap_or_default();
    if is_external(href) || href.starts_with('/') {
        return href.to_owned();
    }
    path.rsplit_once('/').map_or_else(|| path.to_owned(), |(dir, _)| format!("{dir}/{href}"))
}

/// The language of a script with this type, if it can contain references.
fn script_kind(kind: Option<&str>) -> Option<Inline> {
    match kind.unwrap_or_default().trim().to_ascii_lowercase().as_str() {
        "" | "text/javascript" | "application/javascript" | "module" => Some(Inline::Script),
        "importmap" => Some(Inline::ImportMap),
        _ => None,
    }
}

/// The purpose of the URL in attribute `name`, if it is one.
fn url_role(tag: &str, name: &str, rel: &str) -> Option<UrlRole> {
    let has_rel = |kinds: &[&str]| {
        rel.split_ascii_whitespace().any(|word| kinds.iter().any(|k| word.eq_ignore_ascii_case(k)))
    };
    match (tag, name) {
        ("link", "href") if has_rel(&["manifest"]) => Some(UrlRole::FixedName),
        ("link", "href") if has_rel(&LOADED_LINKS) => Some(UrlRole::Load),
        ("link" | "a" | "area", "href") | ("a", "xlink:href") => {
            Some(UrlRole::Link { is_metadata: tag == "link", is_nofollow: has_rel(&["nofollow"]) })
        }
        ("use" | "image" | "feimage" | "script", "href" | "xlink:href")
        | ("img" | "script" | "source" | "video" | "audio" | "track", "src")
        | ("embed" | "input" | "iframe" | "frame", "src")
        | ("video", "poster")
        | ("object", "data")
        | ("body" | "table" | "td" | "th", "background") => Some(UrlRole::Load),
        _ => None,
    }
}

/// Whether browsers check `integrity` for this `rel`.
fn supports_integrity(rel: &str) -> bool {
    let supported = ["stylesheet", "preload", "modulepreload"];
    rel.split_ascii_whitespace().any(|word| supported.iter().any(|c| word.eq_ignore_ascii_case(c)))
}

/// Encodes `value` for these quotes, or for none.
fn escape_attribute(value: &str, quote: Option<char>) -> String {
    let mut encoded = String::with_capacity(value.len());
    for character in value.chars() {
        match character {
            '&' => encoded.push_str("&amp;"),
            '"' if quote != Some('\'') => encoded.push_str("&quot;"),
            '\'' if quote != Some('"') => encoded.push_str("&#39;"),
            // Without quotes these characters end the value.
            ' ' | '\t' | '\n' | '\r' | '\u{c}' | '>' if quote.is_none() => {
                encoded.push_str(&format!("&#{};", u32::from(character)));
            }
            _ => encoded.push(character),
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::{escape_attribute, rewrite};
    use crate::url_ref::{Replacement, UrlRef, UrlRole, marked};

    #[test]
    fn finds_all_loaded_urls_and_changes_nothing_else() {
        let rows = [
            ("<img src=a.png>", "<img src=a.png!>"),
            ("<IMG  SRC = 'a.png'  alt>", "<IMG  SRC = 'a.png!'  alt>"),
            ("<img src='a&amp;b.png' alt='&lt;'>", "<img src='a&amp;b.png!' alt='&lt;'>"),
            ("<img srcset='a.png, b.png 2x'>", "<img srcset='a.png!, b.png! 2x'>"),
            (
                "<link rel='preload stylesheet' href=a.css>",
                "<link rel='preload stylesheet' href=a.css!>",
            ),
            (
                "<link rel=canonical href=a.html><a href=a.pdf>",
                "<link rel=canonical href=a.html><a href=a.pdf>",
            ),
            ("<link rel=manifest href=m.json>", "<link rel=manifest href=m.json>"),
            (
                "<p style='background:url(&quot;a.png&quot;)'>",
                "<p style='background:url(\"a.png!\")'>",
            ),
            (
                "<style>a{b:url('a.png')}</style><p>url(a.png)",
                "<style>a{b:url('a.png!')}</style><p>url(a.png)",
            ),
            ("<script>import('./a.js')</script>", "<script>import('./a.js!')</script>"),
            (
                "<script type=module>import './a.js'</script>",
                "<script type=module>import './a.js!'</script>",
            ),
            (
                "<script type=importmap>{\"imports\":{\"a\":\"/a.js\"}}</script>",
                "<script type=importmap>{\"imports\":{\"a\":\"/a.js!\"}}</script>",
            ),
            (
                "<script type=text/x-template><img src=a.png></script>",
                "<script type=text/x-template><img src=a.png></script>",
            ),
            (
                "<svg><use href='a.svg#x'/><image xlink:href=a.png /></svg>",
                "<svg><use href='a.svg#x!'/><image xlink:href=a.png! /></svg>",
            ),
            (
                "<video poster=a.png src=a.mp4><track src=a.vtt>",
                "<video poster=a.png! src=a.mp4!><track src=a.vtt!>",
            ),
            ("<noscript><img src=a.png></noscript>", "<noscript><img src=a.png!></noscript>"),
            (
                "<!-- <img src=a.png> --><textarea><img src=a.png></textarea>",
                "<!-- <img src=a.png> --><textarea><img src=a.png></textarea>",
            ),
            (
                "<select><xmp><script>a</script></select>\u{e9}<img src=a.png",
                "<select><xmp><script>a</script></select>\u{e9}<img src=a.png",
            ),
        ];
        for (text, want) in rows {
            let (got, _) = marked(text, |visit| rewrite("/a.html", text, false, visit));
            assert_eq!(got, want, "{text}");
        }
    }

    #[test]
    fn only_the_first_base_counts() {
        let rows = [
            ("<img src=a>", "/x/y.html"),
            ("<base href=/b/><img src=a>", "/b/"),
            ("<base href=b/c?d><base href=/e/><img src=a>", "/x/b/c"),
            ("<base target=_top><base href=//cdn/><img src=a>", "//cdn/"),
        ];
        for (text, want) in rows {
            let mut base = String::new();
            let mut visit = |mention: UrlRef<'_>| {
                mention.base.clone_into(&mut base);
                None
            };
            rewrite("/x/y.html", text, false, &mut visit).unwrap();
            assert_eq!(base, want, "{text}");
        }
    }

    #[test]
    fn updates_integrity_on_request_and_where_it_exists() {
        let rows = [
            (true, "<script src=\"a.js\"></script>", "<script src=\"b\" integrity=\"H\"></script>"),
            (
                true,
                "<script src=a.js async></script>",
                "<script src=b integrity=\"H\" async></script>",
            ),
            (false, "<script src=a.js></script>", "<script src=b></script>"),
            (
                false,
                "<script integrity='old' src=a.js></script>",
                "<script integrity='H' src=b></script>",
            ),
            (true, "<link rel=icon href=a.png>", "<link rel=icon href=b>"),
            (
                true,
                "<link rel=stylesheet href=a.css>",
                "<link rel=stylesheet href=b integrity=\"H\">",
            ),
            (true, "<img src=a.png>", "<img src=b>"),
        ];
        for (integrity, text, want) in rows {
            let mut visit = |mention: UrlRef<'_>| {
                assert_eq!(mention.role, UrlRole::Load);
                Some(Replacement { url: "b".to_owned(), integrity: Some("H".to_owned()) })
            };
            let got = rewrite("/a.html", text, integrity, &mut visit).unwrap();
            assert_eq!(got.as_deref(), Some(want), "{text}");
        }
    }

    #[test]
    fn reports_invalid_inline_scripts() {
        let text = "<img src=a.png><script>let = = 1</script>";
        let broken = rewrite("/a.html", text, false, &mut |_| None).unwrap_err();
        assert!(broken.0.starts_with("an inline script cannot be read: "), "{broken:?}");
    }

    #[test]
    fn encoded_values_round_trip() {
        let value = "a b=\"c\"&amp;'d'>`\n<\u{e9}";
        for quote in ["\"", "'", ""] {
            let written = escape_attribute(value, quote.chars().next());
            let text = format!("<img src={quote}{written}{quote} alt>");
            let (_, seen) = marked(&text, |visit| rewrite("/a.html", &text, false, visit));
            assert_eq!(seen, [(UrlRole::Load, value.to_owned())], "{text}");
        }
    }

    #[test]
    fn reads_svg_as_xml() {
        let text =
            "<?xml version='1.0'?><svg><script href='a.js'/><style>a{b:url(a.png)}</style></svg>";
        let (got, _) = marked(text, |visit| rewrite("/a.svg", text, false, visit));
        let want = text.replace("a.js", "a.js!").replace("url(a.png)", "url(\"a.png!\")");
        assert_eq!(got, want);
    }
}
