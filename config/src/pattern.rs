//! Path patterns of rules and faults: `/img/*`, `*.css`, `/exact`.
//!
//! A `*` matches any run of characters, including `/`; every other character matches itself.

use std::fmt;
use std::str::FromStr;

use crate::units::serde_as_text;

/// A pattern for paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathPattern(String);

impl PathPattern {
    /// Whether all of `path` matches. Linear in the length of `path` times the number of wildcards.
    pub fn matches(&self, path: &str) -> bool {
        glob_match(&self.0, path)
    }

    /// The text that each `*` matches in `path`: as little as possible, and the last one takes the
    /// rest. `None`: no match.
    pub fn captures<'p>(&self, path: &'p str) -> Option<Vec<&'p str>> {
        let mut parts = self.0.split('*');
        let mut rest = path.strip_prefix(parts.next()?)?;
        let Some(last) = parts.next_back() else { return rest.is_empty().then(Vec::new) };
        let mut captures = Vec::new();
        for part in parts {
            let (before, after) = rest.split_once(part)?;
            captures.push(before);
            rest = after;
        }
        captures.push(rest.strip_suffix(last)?);
        Some(captures)
    }

    /// The number of `*` wildcards.
    pub fn wildcard_count(&self) -> usize {
        self.0.matches('*').count()
    }

    /// The pattern as written.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Whether all of `text` matches `pattern`; a `*` matches any run of characters.
#[inline(always)]
pub fn glob_match(pattern: &str, text: &str) -> bool {
    let differs =
        |expected: Option<&u8>, actual: Option<&u8>| expected != actual && expected != Some(&b'*');
    let expected = pattern.as_bytes();
    let actual = text.as_bytes();
    // Fast path: most mismatches show in the first or last byte.
    !differs(expected.last(), actual.last())
        && !differs(expected.first(), actual.first())
        && match_parts(pattern, text)
}

#[inline]
fn match_parts(pattern: &str, text: &str) -> bool {
    let Some((start, parts)) = pattern.split_once('*') else { return pattern == text };
    let Some(mut rest) = text.strip_prefix(start) else { return false };
    let mut parts = parts.split('*');
    let last = parts.next_back().unwrap_or_default();
    for part in parts {
        let Some(index) = rest.find(part) else { return false };
        rest = rest.get(index + part.len()..).unwrap_or_default();
    }
    rest.ends_with(last)
}

impl FromStr for PathPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.starts_with('/') || text.starts_with('*') {
            Ok(Self(text.to_owned()))
        } else if text.starts_with(['^', '~', '\\']) {
            Err("must start with '/' or '*': regular expressions belong in path_regex".to_owned())
        } else {
            Err("must start with '/' or '*', such as \"/img/*\" or \"*.css\"".to_owned())
        }
    }
}

impl fmt::Display for PathPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

serde_as_text!(PathPattern);

#[cfg(test)]
mod tests {
    use super::PathPattern;

    #[test]
    fn stars_match_any_run() {
        let rows = [
            ("/a", "/a", true),
            ("/a", "/ab", false),
            ("/a*", "/a/b/c", true),
            ("*.css", "/x/y.css", true),
            ("*.css", "/x/y.css.map", false),
            ("/a*b*c", "/a1b2c", true),
            ("/a*b*c", "/a1c2b", false),
            ("/ab*ba", "/aba", false), // both ends must not share characters
            ("*", "/anything", true),
        ];
        for (pattern, path, want) in rows {
            let parsed: PathPattern = pattern.parse().unwrap();
            assert_eq!(parsed.matches(path), want, "{pattern} on {path}");
            assert_eq!(parsed.captures(path).is_some(), want, "{pattern} on {path}");
        }
    }

    #[test]
    fn captures_are_what_the_stars_match() {
        let rows: [(&str, &str, &[&str]); 7] = [
            ("/a", "/a", &[]),
            ("/old/*", "/old/a/b", &["a/b"]),
            ("/old/*", "/old/", &[""]),
            ("/*/img/*.png", "/de/img/x/img/y.png", &["de", "x/img/y"]),
            ("/a*b*c", "/a1b2b3c", &["1", "2b3"]),
            ("*.css", "/x/y.css", &["/x/y"]),
            ("/**", "/a", &["", "a"]),
        ];
        for (pattern, path, want) in rows {
            let parsed: PathPattern = pattern.parse().unwrap();
            assert_eq!(parsed.captures(path).as_deref(), Some(want), "{pattern} on {path}");
            assert_eq!(parsed.wildcard_count(), want.len());
        }
    }
}
