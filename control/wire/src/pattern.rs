//! Translates the URL patterns of purges into prefixes.
//!
//! # Invariants
//! - Every URL that a pattern matches from its start has the prefix. Edges run no regular expressions for purges.

/// The common prefix of all URLs that match a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prefix {
    /// The prefix. It has no query, and may be empty.
    pub text: String,
    /// Whether the pattern also matches every URL with this prefix.
    pub is_exact: bool,
}

/// The prefix of a URL pattern with `*`. The pattern is read as a regular expression if it contains
/// `.*`, and as a glob otherwise. `None`: it has no `*`.
pub fn wildcard_prefix(url: &str) -> Option<Prefix> {
    if url.contains(".*") {
        return Some(regex_prefix(url));
    }
    let (start, rest) = url.split_once('*')?;
    Some(strip_query(start, rest.bytes().all(|byte| byte == b'*')))
}

/// The prefix of a regular expression that matches from the start of a URL.
pub fn regex_prefix(regex: &str) -> Prefix {
    // Alternatives may have different prefixes, so fall back to the empty one.
    if regex.contains('|') {
        return Prefix { text: String::new(), is_exact: false };
    }
    let (mut text, rest) = split_literal(regex.strip_prefix('^').unwrap_or(regex));
    if rest.starts_with(['?', '*', '{']) {
        text.pop(); // the quantifier makes the last character optional
    }
    strip_query(&text, ["", ".*", ".*$", "(.*)", "(.*)$"].contains(&rest))
}

/// The literal text at the start of `regex` without its escapes, and the rest.
fn split_literal(regex: &str) -> (String, &str) {
    let mut text = String::new();
    let mut rest = regex.chars();
    loop {
        let before = rest.as_str();
        let next = match rest.next() {
            Some('\\') => rest.next().filter(|next| next.is_ascii_punctuation() || *next == ' '),
            next => next.filter(|next| !r".*+?()[]{}|^$".contains(*next)),
        };
        match next {
            Some(next) => text.push(next),
            None => return (text, before),
        }
    }
}

pub(crate) fn strip_query(start: &str, is_exact: bool) -> Prefix {
    let path = start.split(['?', '#']).next().unwrap_or_default();
    Prefix { text: path.to_owned(), is_exact: is_exact && path.len() == start.len() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::TestRunner;
    use regex::Regex;

    use super::{Prefix, regex_prefix, split_literal, wildcard_prefix};

    #[test]
    fn finds_the_prefix() {
        let rows = [
            ("/.*", "/", true),
            ("/blog/*", "/blog/", true),
            ("/blog/*.html", "/blog/", false),
            (r"/a\.b\-c/.*$", "/a.b-c/", true),
            ("/a.b/.*", "/a", false),
            ("/posts?/.*", "/post", false),
            (r"/a\?page=.*", "/a", false),
            ("/a?page=*", "/a", false),
            ("/a/.*|/b/.*", "", false),
        ];
        for (url, text, is_exact) in rows {
            assert_eq!(
                wildcard_prefix(url),
                Some(Prefix { text: text.to_owned(), is_exact }),
                "{url}"
            );
        }
        assert_eq!(wildcard_prefix("/a.b?c"), None);
    }

    /// Whether `read` covers every URL that generated expressions match, and no other where it claims to be exact.
    fn covers_all_matches(read: fn(&str) -> Prefix) -> bool {
        let parts = [
            "a", "b", "/", ".", "*", "?", "+", "|", "(a|b)", "(", ")", "[ab]", "{0,2}", "$", r"\.",
            r"\?", r"\w", ".*", "(?i)",
        ];
        let regexes = prop::collection::vec(prop::sample::select(parts.to_vec()), 0..6);
        let cases = (regexes, prop::collection::vec("/[abA/.?]{0,4}", 32));
        let outcome = TestRunner::deterministic().run(&cases, |(parts, urls)| {
            let text = format!("/{}", parts.concat());
            let Ok(regex) = Regex::new(&text) else { return Ok(()) };
            let prefix = read(&text);
            for url in urls {
                let matches = regex.find(&url).is_some_and(|found| found.start() == 0);
                let is_purged = url.starts_with(&prefix.text);
                prop_assert!(is_purged || !matches, "{text} leaves {url}");
                prop_assert!(
                    !prefix.is_exact || is_purged == matches,
                    "{text} is not exact for {url}"
                );
            }
            Ok(())
        });
        outcome.inspect_err(|error| eprintln!("{error}")).is_ok()
    }

    #[test]
    fn everything_that_a_pattern_matches_is_purged() {
        assert!(covers_all_matches(regex_prefix));
        let ignores_quantifiers =
            |regex: &str| Prefix { text: split_literal(regex).0, is_exact: false };
        assert!(!covers_all_matches(ignores_quantifiers));
    }
}
