//! Finds, parses and resolves links in headers.
//!
//! # Invariants
//! - The path of a link never begins like an authority (`//host`), whatever the link was.

use http::header::{self, HeaderName, HeaderValue};
use meridian_edge_access::target::split_query;
use meridian_edge_semantics::authority::is_authority;
use meridian_edge_url::target::write_target;
use percent_encoding::percent_encode_byte;

/// The headers whose links the edge adjusts for clients.
pub const LINK_HEADERS: [HeaderName; 3] =
    [header::LOCATION, header::CONTENT_LOCATION, header::REFRESH];

/// For which clients a link from the origin may have to be rewritten.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LinkKind {
    #[default]
    None,
    /// A relative link: adjusted for clients whose request was rewritten.
    Relative,
    /// An absolute link: adjusted for all clients, if it names the origin.
    Absolute,
}

impl LinkKind {
    /// The kind of link in this header.
    #[inline]
    pub fn classify(name: &[u8], value: &[u8]) -> Self {
        if !LINK_HEADERS.iter().any(|other| other.as_str().as_bytes() == name) {
            Self::None
        } else if value.windows(3).any(|part| part == b"://") {
            Self::Absolute
        } else {
            Self::Relative
        }
    }
}

/// A reference to an `http` or `https` URL (RFC 3986 §4.1).
#[derive(Debug, Clone, Copy)]
pub struct Link<'a> {
    /// Scheme and authority as written; may be empty.
    start: &'a str,
    pub authority: Option<&'a str>,
    path: &'a str,
    pub query: Option<&'a str>,
    /// The fragment, including its `#`; may be empty.
    fragment: &'a str,
}

impl<'a> Link<'a> {
    /// Parses a link. `None` for other schemes than HTTP(S), and if browsers may read a different
    /// host from `text` than RFC 3986 does.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (rest, fragment) = text.split_at(text.find('#').unwrap_or(text.len()));
        let (rest, query) = split_query(rest);
        if rest.contains(['\\', '\t']) || rest.starts_with(' ') || rest.ends_with(' ') {
            return None;
        }
        let scheme = rest.split('/').next().filter(|first| first.contains(':')).unwrap_or_default();
        let Some(after) = rest.get(scheme.len()..)?.strip_prefix("//") else {
            let link = Self { start: "", authority: None, path: rest, query, fragment };
            return scheme.is_empty().then_some(link);
        };
        let (authority, path) = after.split_at(after.find('/').unwrap_or(after.len()));
        let is_http =
            ["", "http:", "https:"].iter().any(|allowed| scheme.eq_ignore_ascii_case(allowed));
        let start = rest.strip_suffix(path)?;
        let link = Self { start, authority: Some(authority), path, query, fragment };
        (is_http && is_authority(authority.as_bytes())).then_some(link)
    }

    /// The normalised path and query that the link resolves to in a response for `base` (RFC 3986
    /// §5.2).
    pub fn resolve(&self, base: &str) -> String {
        let (base_path, base_query) = split_query(base);
        let directory = base_path.rsplit_once('/').map_or("", |(directory, _)| directory);
        let (path, query) = match self.path {
            "" if self.authority.is_some() => ("/".to_owned(), self.query),
            "" => (base_path.to_owned(), self.query.or(base_query)),
            path if path.starts_with('/') => (path.to_owned(), self.query),
            path => (format!("{directory}/{path}"), self.query),
        };
        let mut target = String::new();
        write_target(&mut target, &path, query);
        target.replace(' ', "%20") // as browsers do
    }

    /// The link with another path and query.
    pub fn replace_target(&self, target: &str) -> String {
        let start = if self.authority.is_some() { self.start } else { safe_path_prefix(target) };
        [start, target, self.fragment].concat()
    }

    /// The link with more query parameters. `None` if it is only a fragment, which keeps the
    /// client's query.
    pub fn add_parameters(&self, parameters: &str) -> Option<String> {
        let Self { start, path, query, fragment, .. } = *self;
        if start.is_empty() && path.is_empty() && query.is_none() {
            return None;
        }
        let query = query.unwrap_or_default();
        let separator = if query.is_empty() || query.ends_with('&') { "" } else { "&" };
        Some([start, path, "?", query, separator, parameters, fragment].concat())
    }
}

/// Normalises a path and query to the form that is sent upstream.
pub fn normalise_target(target: &str) -> String {
    let (path, query) = split_query(target);
    let mut normalised = String::with_capacity(target.len());
    write_target(&mut normalised, path, query);
    normalised
}

/// The text of one of [`LINK_HEADERS`]. Bytes that are not UTF-8 are escaped, as browsers do.
pub fn read_link_header(value: &HeaderValue) -> String {
    let mut text = String::with_capacity(value.len());
    for chunk in value.as_bytes().utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().copied().map(percent_encode_byte));
    }
    text
}

/// The text before the link, the link, and the text after it, in one of [`LINK_HEADERS`].
pub fn split_link<'v>(name: &HeaderName, text: &'v str) -> Option<[&'v str; 3]> {
    let start = if *name == header::REFRESH { find_refresh_url(text)? } else { 0 };
    let (before, rest) = text.split_at_checked(start)?;
    let quote = before.chars().next_back().filter(|last| matches!(last, '"' | '\''));
    let (link, after) =
        rest.split_at(quote.and_then(|quote| rest.find(quote)).unwrap_or(rest.len()));
    Some([before, link, after])
}

/// The prefix to put before `path` so that it is read as an absolute path, never as an authority.
fn safe_path_prefix(path: &str) -> &'static str {
    match path.as_bytes() {
        // Browsers read a backslash as a slash, and ignore tabs.
        [b'/', b'/' | b'\\' | b'\t', ..] => "/.",
        [b'/', ..] => "",
        _ => "/",
    }
}

/// Removes the scheme and authority from `link` if they belong to an origin. `is_origin` is called
/// with whether the scheme is `https`, and with the authority.
pub fn strip_origin(link: &str, is_origin: impl Fn(bool, &str) -> bool) -> Option<String> {
    let (scheme, rest) = link.split_once("://")?;
    let is_https = scheme.eq_ignore_ascii_case("https");
    if !is_https && !scheme.eq_ignore_ascii_case("http") {
        return None;
    }
    let end = rest.find(['/', '?', '#', '\\', '\'', '"']).unwrap_or(rest.len());
    let (authority, path) = rest.split_at(end);
    if !is_origin(is_https, authority) {
        return None;
    }
    Some([safe_path_prefix(path), path].concat())
}

/// The offset of the URL in a `Refresh` header: `5; url=http://...`, possibly in quotes.
fn find_refresh_url(text: &str) -> Option<usize> {
    let after = text.find([';', ','])? + 1;
    let rest = text.get(after..)?.trim_start();
    let (name, rest) = rest.split_at_checked("url".len())?;
    if !name.eq_ignore_ascii_case("url") {
        return None;
    }
    let rest = rest.trim_start().strip_prefix('=')?.trim_start();
    let link = rest.strip_prefix(['"', '\'']).unwrap_or(rest);
    Some(text.len() - link.len())
}

#[cfg(test)]
mod tests {
    use super::{Link, find_refresh_url, strip_origin};

    #[test]
    fn links_resolve_against_the_request() {
        let rows = [
            // link, its authority, its target
            ("/x?y#z", None, "/x?y"),
            ("/x y?z z", None, "/x%20y?z%20z"),
            ("x", None, "/a/x"),
            ("../x/%7e", None, "/x/~"),
            ("x/y:z", None, "/a/x/y:z"),
            ("?y", None, "/a/b?y"),
            ("#z", None, "/a/b?c"),
            ("/x?to=http://h/", None, "/x?to=http://h/"),
            ("HTTPS://h:1", Some("h:1"), "/"),
            ("//h/x", Some("h"), "/x"),
        ];
        for (text, authority, target) in rows {
            let link = Link::parse(text).unwrap();
            assert_eq!((link.authority, &*link.resolve("/a/b?c")), (authority, target), "{text}");
        }
        for text in [
            "mailto:a",
            "ftp://h/",
            "http:h",
            "///h",
            " //h",
            "//h h/",
            "/\\h",
            "/\t/h",
            "//h:1@other/",
        ] {
            assert!(Link::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn changed_links_keep_host_and_fragment() {
        let rows = [
            // link, with the target //t, with the parameter p
            ("/x", "/.//t", Some("/x?p")),
            ("x?#z", "/.//t#z", Some("x?p#z")),
            ("https://h?y#z", "https://h//t#z", Some("https://h?y&p#z")),
            ("#z", "/.//t#z", None),
        ];
        for (text, replaced, added) in rows {
            let link = Link::parse(text).unwrap();
            assert_eq!(link.replace_target("//t"), replaced);
            assert_eq!(link.add_parameters("p").as_deref(), added);
        }
    }

    #[test]
    fn only_links_to_exactly_the_origin_lose_their_host() {
        let rows = [
            ("http://127.0.0.1:5000/login?next=/a#b", Some("/login?next=/a#b")),
            ("HTTP://127.0.0.1:5000", Some("/")),
            ("http://127.0.0.1:5000?a", Some("/?a")),
            ("http://127.0.0.1:5000#a", Some("/#a")),
            ("http://127.0.0.1:5000/a'", Some("/a'")), // of a quoted Refresh
            ("http://127.0.0.1:5000//evil.example/", Some("/.//evil.example/")),
            ("http://127.0.0.1:5000/\\evil.example/", Some("/./\\evil.example/")),
            ("http://127.0.0.1:5000/\t/evil.example/", Some("/./\t/evil.example/")),
            ("http://127.0.0.1:5000\\evil", Some("/\\evil")),
            ("https://127.0.0.1:5000/", None),
            ("HTTPS://shop.example/a", Some("/a")),
            ("http://shop.example/a", None),
            ("ftp://127.0.0.1:5000/", None),
            ("/a?next=http://127.0.0.1:5000/", None),
            ("http://127.0.0.1:5001/", None),
            ("http://127.0.0.1/", None),
            ("http://user@127.0.0.1:5000/", None),
            ("http://127.0.0.1:5000.evil.example/", None),
            ("//127.0.0.1:5000/", None),
            ("/login", None),
            ("", None),
        ];
        for (link, want) in rows {
            let got = strip_origin(link, |is_https, authority| {
                authority == if is_https { "shop.example" } else { "127.0.0.1:5000" }
            });
            assert_eq!(got.as_deref(), want, "{link}");
        }
    }

    #[test]
    fn the_link_of_a_refresh_is_found() {
        let rows = [
            ("5; url=http://a/", Some("http://a/")),
            ("0;URL='http://a/'", Some("http://a/'")),
            ("0, url = \"http://a/\"", Some("http://a/\"")),
            ("5", None),
            ("5; http://a/", None),
        ];
        for (text, want) in rows {
            assert_eq!(find_refresh_url(text).and_then(|at| text.get(at..)), want, "{text}");
        }
    }
}
