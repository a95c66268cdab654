//! A list of patterns for cookies. A preset compares each cookie of a request with dozens of them,
//! so one comparison of integers rules out most.

use meridian_edge_base::message::cookies::Cookie;

use crate::rules::glob::Glob;

#[derive(Debug, Clone)]
pub(super) struct CookiePatterns(Box<[Pattern]>);

#[derive(Debug, Clone)]
struct Pattern {
    /// The [packed](pack_start) text before the first star, and the bits that it fills.
    start: u32,
    mask: u32,
    name: Glob,
    value: Option<Glob>,
}

impl CookiePatterns {
    /// Each pattern is `NAME` or `NAME=VALUE`.
    pub(super) fn new(patterns: &[String], ignore_case: bool) -> Self {
        Self(patterns.iter().map(|pattern| Pattern::new(pattern, ignore_case)).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn matches(&self, cookie: &Cookie<'_>) -> bool {
        let start = pack_start(cookie.name);
        let has_value = |glob: &Glob| glob.matches(cookie.value.unwrap_or_default());
        self.0.iter().any(|pattern| {
            start & pattern.mask == pattern.start
                && pattern.name.matches(cookie.name)
                && pattern.value.as_ref().is_none_or(has_value)
        })
    }
}

impl Pattern {
    fn new(text: &str, ignore_case: bool) -> Self {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(Glob::new(value, ignore_case))),
            None => (text, None),
        };
        let fixed = name.split('*').next().unwrap_or_default();
        Self {
            start: pack_start(fixed.as_bytes()),
            mask: pack_start(&vec![u8::MAX; fixed.len()]),
            name: Glob::new(name, ignore_case),
            value,
        }
    }
}

/// The first four bytes in lower case, padded with zeros.
fn pack_start(text: &[u8]) -> u32 {
    u32::from_le_bytes([0, 1, 2, 3].map(|index| text.get(index).map_or(0, u8::to_ascii_lowercase)))
}

#[cfg(test)]
mod tests {
    use meridian_config::pattern::glob_match;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn matches_like_each_pattern_alone(
            patterns in proptest::collection::vec("[aA_*]{1,6}", 0..8),
            name in "[aA_]{0,7}",
            ignore_case: bool,
        ) {
            let fold = |text: &str| if ignore_case { text.to_lowercase() } else { text.to_owned() };
            let cookie = Cookie { text: name.as_bytes(), name: name.as_bytes(), value: None };
            prop_assert_eq!(
                CookiePatterns::new(&patterns, ignore_case).matches(&cookie),
                patterns.iter().any(|pattern| glob_match(&fold(pattern), &fold(&name)))
            );
        }
    }
}
