//! Reads selectors and URLs as users type them, for the command line and the console.
//!
//! The API of nodes takes all input literally. If a typed input is ambiguous, a purge covers both
//! meanings, because that costs only an extra fetch.

use std::net::Ipv4Addr;

use meridian_config::text::trim_blank;
use meridian_config::units::Host;
use percent_encoding::{AsciiSet, utf8_percent_encode};
use schemars::JsonSchema;
use serde::Deserialize;

use crate::pattern::{Prefix, wildcard_prefix};
use crate::selector::Selector;
use crate::tag::ALL_SEPARATORS;

/// Extensions that identify `index.html` as a file rather than a host. None of them is a top-level
/// domain.
const FILE_EXTENSIONS: [&str; 26] = [
    "avif",
    "css",
    "csv",
    "gif",
    "htm",
    "html",
    "ico",
    "jpeg",
    "jpg",
    "js",
    "json",
    "mjs",
    "mp3",
    "mp4",
    "pdf",
    "php",
    "png",
    "svg",
    "txt",
    "wasm",
    "webm",
    "webmanifest",
    "webp",
    "woff",
    "woff2",
    "xml",
];

/// What a typed text is: the name of its option in `meridian purge`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SelectorKind {
    /// A URL or a path; with `*` or `.*`, the prefix before it.
    Url,
    /// The beginning of a path, with or without a host.
    Prefix,
    /// A cache tag.
    Tag,
    /// The site of a host.
    Host,
    /// Everything. The text is ignored.
    All,
}

/// The meaning of a typed text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedSelector {
    /// One selector, or more if the text is ambiguous. They belong into the same purge.
    pub selectors: Vec<Selector>,
    /// How that differs from what the user may expect.
    pub note: Option<String>,
}

/// Reads one selector.
///
/// # Errors
/// The rule that `text` breaks.
pub fn read_typed_selector(kind: SelectorKind, text: &str) -> Result<TypedSelector, String> {
    let trimmed = trim_blank(text);
    let (selectors, note) = match kind {
        SelectorKind::All => (vec![Selector::All], None),
        _ if trimmed.is_empty() => return Err(use_all_hint("a selector must not be blank")),
        _ if trimmed == "*" => return Err(use_all_hint("'*' is not a selector")),
        SelectorKind::Host => (vec![Selector::host(trimmed.to_owned())?], None),
        SelectorKind::Tag => return read_tags(text),
        SelectorKind::Url if !text.contains('*') => {
            let urls = list_readings(trimmed)?.into_iter().map(Selector::url);
            (urls.collect::<Result<_, _>>()?, None)
        }
        SelectorKind::Url | SelectorKind::Prefix => return read_prefix(trimmed),
    };
    Ok(TypedSelector { selectors, note })
}

/// Reads a text that is one tag, or a list of them.
fn read_tags(text: &str) -> Result<TypedSelector, String> {
    // A tag keeps its invisible characters, as it does in a response.
    let mut tags = vec![text.trim()];
    // Like `Cache-Tag`, a list with commas may have spaces within its tags.
    let separators = if text.contains(',') { &[','] } else { ALL_SEPARATORS };
    for part in text.split(separators).map(str::trim) {
        if !part.is_empty() && !tags.contains(&part) {
            tags.push(part);
        }
    }
    let selectors = tags.iter().map(|tag| Selector::tag(tag)).collect::<Result<_, _>>()?;
    let note = match tags.as_slice() {
        _ if text.contains('*') => {
            Some(format!("{}: the * is an ordinary character in a tag", trim_blank(text)))
        }
        [whole, parts @ ..] if parts.len() > 1 => {
            Some(format!("{whole}: this may be a list, so each of its tags is purged too"))
        }
        _ => None,
    };
    Ok(TypedSelector { selectors, note })
}

/// Reads a prefix, with or without a wildcard.
fn read_prefix(text: &str) -> Result<TypedSelector, String> {
    let Prefix { text: start, is_exact } =
        find_prefix(text).unwrap_or_else(|| Prefix { text: text.to_owned(), is_exact: true });
    if start.is_empty() {
        return Err(use_all_hint(&format!("'{text}' has no prefix")));
    }
    let readings = list_readings(&start)?;
    let selectors =
        readings.iter().map(|start| Selector::prefix(start)).collect::<Result<_, _>>()?;
    let note = format!("{text}: edges purge by prefix, so all that starts with {start} is purged");
    Ok(TypedSelector { selectors, note: (!is_exact).then_some(note) })
}

/// The literal prefix of a URL with a wildcard. Its scheme and host are not part of the pattern.
fn find_prefix(text: &str) -> Option<Prefix> {
    let text = text.trim_start_matches('^');
    let after_scheme = text.find("://").map_or(0, |at| at + 3);
    let path = text.get(after_scheme..)?.find('/').map(|at| after_scheme + at);
    let (host, pattern) = text.split_at(path.filter(|at| text.find('*') > Some(*at)).unwrap_or(0));
    let prefix = wildcard_prefix(pattern)?;
    let slash = if prefix.text.is_empty() && pattern.starts_with('/') { "/" } else { "" };
    Some(Prefix { text: format!("{host}{slash}{}", prefix.text), ..prefix })
}

fn use_all_hint(problem: &str) -> String {
    format!("{problem}: use --all to purge everything")
}

/// The possible meanings of a URL: `index.html` is a path, and `shop.example/a` has a host.
/// `web/a` can be either; the path is listed first.
///
/// # Errors
/// If it has an invalid international host.
pub fn list_readings(text: &str) -> Result<Vec<String>, String> {
    let text = trim_blank(text);
    if text.is_empty() || text.starts_with('/') {
        return Ok(vec![percent_encode(text)]);
    }
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (first, rest) = rest.split_at(end);
    if !scheme.is_empty() || is_host(first) {
        if first.is_ascii() {
            return Ok(vec![percent_encode(text)]);
        }
        // Browsers send an international name in Punycode.
        let (name, port) = first.split_at(first.find(':').unwrap_or(first.len()));
        let name: Host = name.parse().map_err(|rule| format!("{text}: the host {rule}"))?;
        let separator = if scheme.is_empty() { "" } else { "://" };
        return Ok(vec![percent_encode(&format!("{scheme}{separator}{name}{port}{rest}"))]);
    }
    let path = percent_encode(&format!("/{text}"));
    let may_be_host = !first.contains('.') && first.is_ascii() && rest.len() > 1;
    let is_both = may_be_host && rest.starts_with('/');
    Ok(if is_both { vec![path, percent_encode(text)] } else { vec![path] })
}

/// Whether the text before the first slash is surely a host.
fn is_host(text: &str) -> bool {
    if text == "localhost" || text.contains(':') || text.parse::<Ipv4Addr>().is_ok() {
        return true;
    }
    let text = text.strip_suffix('.').unwrap_or(text);
    let Some((name, suffix)) = text.rsplit_once('.') else { return false };
    let suffix = suffix.to_ascii_lowercase();
    let is_domain = suffix.starts_with("xn--") || suffix.bytes().all(|b| b.is_ascii_alphabetic());
    !name.is_empty() && is_domain && !suffix.is_empty() && !is_web_extension(&suffix)
}

/// Whether sites commonly serve files with this extension, which is in lower case.
pub fn is_web_extension(extension: &str) -> bool {
    FILE_EXTENSIONS.contains(&extension)
}

/// Percent-encodes what browsers encode in every part of a URL. ASCII control characters are left
/// as they are, to be rejected later.
fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &AsciiSet::EMPTY.add(b' ').add(b'"').add(b'<').add(b'>');
    utf8_percent_encode(text, ENCODED).to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{SelectorKind, read_typed_selector};

    /// The selectors as `kind:text`, or the error.
    fn show(kind: SelectorKind, text: &str) -> String {
        match read_typed_selector(kind, text) {
            Ok(typed) => json!(typed.selectors)
                .to_string()
                .replace("},{", ", ")
                .replace(['[', ']', '{', '}', '"'], ""),
            Err(error) => error,
        }
    }

    #[test]
    fn urls_mean_what_people_type() {
        let rows = [
            ("/index.html", "url:/index.html"),
            ("index.html", "url:/index.html"),
            ("about", "url:/about"),
            ("v1.2/notes.txt", "url:/v1.2/notes.txt"),
            (".well-known/security.txt", "url:/.well-known/security.txt"),
            ("shop.example/a?b=1", "url:shop.example/a?b=1"),
            ("shop.example", "url:shop.example"),
            ("localhost:8080/a", "url:localhost:8080/a"),
            ("127.0.0.1/a", "url:127.0.0.1/a"),
            ("http://shop.example/a", "url:http://shop.example/a"),
            ("web/a", "url:/web/a, url:web/a"),
            ("/blog/*", "prefix:/blog/"),
            ("blog/*", "prefix:/blog/"),
            ("/*", "prefix:/"),
            ("http://shop.example/blog/*", "prefix:shop.example/blog/"),
            ("/search?q=*", "prefix:/search"),
            ("/blog/.*", "prefix:/blog/"),
            ("https://shop.example/blog/.*", "prefix:shop.example/blog/"),
            ("^/a/.*|/b/.*", "prefix:/"),
            ("/*.css", "prefix:/"),
            ("/%2A", "url:/%2A"),
            ("/über uns.html", "url:/%C3%BCber%20uns.html"),
            ("/%C3%BCber%20uns.html", "url:/%C3%BCber%20uns.html"),
            (" /a\n", "url:/a"),
            ("müller.example/a", "url:xn--mller-kva.example/a"),
            ("\u{feff}/a\r", "url:/a"),
            ("\u{feff}https://shop.example/a", "url:https://shop.example/a"),
            ("*", "'*' is not a selector: use --all to purge everything"),
        ];
        for (text, want) in rows {
            assert_eq!(show(SelectorKind::Url, text), want, "{text}");
        }
    }

    #[test]
    fn a_list_of_tags_covers_each_of_them() {
        assert_eq!(show(SelectorKind::Tag, "pics, news"), "tag:pics, news, tag:pics, tag:news");
        assert_eq!(show(SelectorKind::Tag, "pics"), "tag:pics");
    }

    #[test]
    fn prefixes_and_tags_mean_what_people_type() {
        let rows = [
            ("/blog/*", "prefix:/blog/"),
            ("/blog/", "prefix:/blog/"),
            ("blog/", "prefix:/blog/"),
            ("/über uns/*", "prefix:/%C3%BCber%20uns/"),
            ("shop.example/img/*", "prefix:shop.example/img/"),
            ("web/img/", "prefix:/web/img/, prefix:web/img/"),
            ("*.js", "'*.js' has no prefix: use --all to purge everything"),
        ];
        for (text, want) in rows {
            assert_eq!(show(SelectorKind::Prefix, text), want, "{text}");
        }
        assert!(show(SelectorKind::Prefix, "shop.example").contains("must contain a path"));
        assert_eq!(show(SelectorKind::Tag, " sale "), "tag:sale");
        for kind in [SelectorKind::Url, SelectorKind::Prefix, SelectorKind::Tag, SelectorKind::Host]
        {
            for text in ["", " ", "\u{a0}\u{feff}", " * "] {
                assert!(show(kind, text).ends_with("use --all to purge everything"), "{text:?}");
            }
        }
    }

    #[test]
    fn reports_wildcards_that_match_more_or_nothing() {
        let has_note = |kind, text| read_typed_selector(kind, text).unwrap().note.is_some();
        for (text, want) in [("/*.css", true), ("/a", false), ("/a/*", false)] {
            assert_eq!(has_note(SelectorKind::Url, text), want, "{text}");
        }
        assert!(has_note(SelectorKind::Tag, "sale-*") && !has_note(SelectorKind::Tag, "sale"));
    }
}
