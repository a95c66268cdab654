//! Interprets URLs, prefixes and tags as users type them on the command line.
//!
//! The API takes all input literally; only the command line is lenient. If an input is ambiguous, a
//! purge covers both meanings, because that costs only an extra fetch.

use std::net::Ipv4Addr;

use meridian_config::units::Host;
use meridian_control_wire::pattern::{Prefix, wildcard_prefix};
use meridian_control_wire::selector::Selector;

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

/// Whether `text` is a prefix pattern: it ends with `*` and has no query.
pub(crate) fn is_prefix(text: &str) -> bool {
    text.trim().strip_suffix('*').is_some_and(|start| !start.contains('?'))
}

/// The selectors for `--url`. A `*` or `.*` makes it a prefix.
pub(crate) fn url_selectors(text: &str) -> Result<Vec<Selector>, String> {
    match text.trim() {
        "*" => Err(use_all_hint("--url")),
        text if text.contains('*') => prefix_selectors(text),
        text => candidate_urls(text)?.into_iter().map(Selector::url).collect(),
    }
}

/// The selectors for `--prefix`, with or without a wildcard.
pub(crate) fn prefix_selectors(text: &str) -> Result<Vec<Selector>, String> {
    let prefix = find_prefix(text);
    match prefix.as_ref().map_or(text.trim(), |prefix| &prefix.text) {
        "" if text.contains('*') => Err(use_all_hint("--prefix")),
        start => candidate_urls(start)?.iter().map(|start| Selector::prefix(start)).collect(),
    }
}

/// The literal prefix of a URL with a wildcard. Its scheme and host are not part of the pattern.
fn find_prefix(text: &str) -> Option<Prefix> {
    let text = text.trim().trim_start_matches('^');
    let after_scheme = text.find("://").map_or(0, |at| at + 3);
    let path = text.get(after_scheme..)?.find('/').map(|at| after_scheme + at);
    let (host, pattern) = text.split_at(path.filter(|at| text.find('*') > Some(*at)).unwrap_or(0));
    let prefix = wildcard_prefix(pattern)?;
    let slash = if prefix.text.is_empty() && pattern.starts_with('/') { "/" } else { "" };
    Some(Prefix { text: format!("{host}{slash}{}", prefix.text), ..prefix })
}

/// A notice if the pattern `text` purges more than it matches.
pub(crate) fn describe_widening(text: &str) -> Option<String> {
    let prefix = find_prefix(text).filter(|prefix| !prefix.is_exact)?;
    Some(format!(
        "{text}: edges purge by prefix, so all that starts with {} is purged",
        prefix.text
    ))
}

/// The selector for `--tag`.
pub(crate) fn tag_selector(text: &str) -> Result<Selector, String> {
    if text.trim() == "*" { Err(use_all_hint("--tag")) } else { Selector::tag(text) }
}

fn use_all_hint(option: &str) -> String {
    format!("{option} '*': use --all to purge everything")
}

/// A warning if `selector` may match less than the user expects.
pub(crate) fn selector_warning(selector: &Selector) -> Option<String> {
    let Selector::Tag(text) = selector else { return None };
    let rule = "is an ordinary character in a tag";
    text.contains('*').then(|| format!("{text}: the * {rule}"))
}

/// One URL for `explain` and `seed`: a path, or a URL with scheme and host.
pub(crate) fn parse_url(text: &str) -> Result<String, String> {
    let first = candidate_urls(text)?.into_iter().next().unwrap_or_default();
    let is_absolute = first.starts_with('/') || first.contains("://");
    Ok(if is_absolute { first } else { format!("http://{first}") })
}

/// The possible meanings of `text`: `index.html` is a path, and `shop.example/a` has a host.
/// `web/a` can be either; the path is listed first.
fn candidate_urls(text: &str) -> Result<Vec<String>, String> {
    let text = text.trim();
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
    !name.is_empty()
        && is_domain
        && !suffix.is_empty()
        && !FILE_EXTENSIONS.contains(&suffix.as_str())
}

/// Percent-encodes what browsers encode in every part of a URL. Control characters are left as they
/// are, to be rejected later.
fn percent_encode(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || c.is_ascii() && !matches!(c, ' ' | '"' | '<' | '>') {
            encoded.push(c);
            continue;
        }
        for byte in c.encode_utf8(&mut [0; 4]).bytes() {
            encoded.push_str(&format!("%{byte:02X}"));
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::selector::Selector;

    use super::{parse_url, prefix_selectors, selector_warning, tag_selector, url_selectors};
    use crate::commands::purge::format::format_selectors;

    /// What `meridian purge` prints for the selectors, or the error.
    fn shown(selectors: Result<Vec<Selector>, String>) -> String {
        selectors.map_or_else(|error| error, |selectors| format_selectors(&selectors))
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
            ("*", "--url '*': use --all to purge everything"),
        ];
        for (text, want) in rows {
            assert_eq!(shown(url_selectors(text)), want, "{text}");
        }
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
            ("*", "--prefix '*': use --all to purge everything"),
        ];
        for (text, want) in rows {
            assert_eq!(shown(prefix_selectors(text)), want, "{text}");
        }
        assert!(prefix_selectors("shop.example").unwrap_err().contains("must contain a path"));
        assert!(prefix_selectors("").is_err() && url_selectors("").is_err());
        assert_eq!(tag_selector("*").unwrap_err(), "--tag '*': use --all to purge everything");
        assert_eq!(shown(tag_selector(" sale ").map(|tag| vec![tag])), "tag:sale");
    }

    #[test]
    fn reports_wildcards_that_match_more_or_nothing() {
        for (text, doubted) in [("/*.css", true), ("/a", false), ("/a/*", false)] {
            assert_eq!(super::describe_widening(text).is_some(), doubted, "{text}");
        }
        assert!(selector_warning(&tag_selector("sale-*").unwrap()).is_some());
        assert!(selector_warning(&Selector::All).is_none());
    }

    #[test]
    fn single_urls_have_a_path_or_a_scheme() {
        let rows = [
            ("index.html", "/index.html"),
            ("web/a", "/web/a"),
            ("shop.example/a", "http://shop.example/a"),
            ("https://shop.example/a", "https://shop.example/a"),
            ("/über uns.html", "/%C3%BCber%20uns.html"),
        ];
        for (text, want) in rows {
            assert_eq!(parse_url(text).unwrap(), want);
        }
    }
}
