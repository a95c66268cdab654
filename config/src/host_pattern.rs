//! Host patterns of sites and rules: an exact name, or `*.shop.example` for all subdomains.

use std::fmt;
use std::str::FromStr;

use crate::units::{Host, serde_as_text};

/// A [`Host`], optionally prefixed with `*.`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPattern(String);

impl HostPattern {
    /// The pattern, in lower-case ASCII.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the pattern starts with `*.`.
    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// Whether the pattern matches `host`, which has no port and no trailing dot.
    pub fn matches(&self, host: &str) -> bool {
        match self.0.strip_prefix('*') {
            Some(parent) => list_parents(host).any(|suffix| suffix.eq_ignore_ascii_case(parent)),
            None => self.0.eq_ignore_ascii_case(host),
        }
    }
}

/// The parent domains of `host`, most specific first: `.b.c` and `.c` for `a.b.c`. A wildcard
/// matches if its suffix is among them.
pub fn list_parents(host: &str) -> impl Iterator<Item = &str> {
    host.match_indices('.')
        .filter(|(index, _)| *index > 0)
        .filter_map(|(index, _)| host.get(index..))
}

impl FromStr for HostPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (star, name) = text.strip_prefix("*.").map_or(("", text), |name| ("*.", name));
        if name.contains(['*', '~']) {
            let rule = "may have a star only as its first label, such as \"*.shop.example\"; \
                        default = true serves all hosts";
            return Err(rule.to_owned());
        }
        Ok(Self(format!("{star}{}", name.parse::<Host>()?)))
    }
}

impl fmt::Display for HostPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

serde_as_text! {
    HostPattern: "a host name such as \"shop.example\" or \"*.shop.example\"",
}

#[cfg(test)]
mod tests {
    use super::HostPattern;

    #[test]
    fn a_wildcard_matches_only_names_below_it() {
        let rows = [
            ("*.shop.example", "a.shop.example", true),
            ("*.shop.example", "A.b.SHOP.example", true),
            ("*.shop.example", "shop.example", false),
            ("*.shop.example", ".shop.example", false),
            ("*.shop.example", "ashop.example", false),
            ("*.Bücher.example", "a.xn--bcher-kva.example", true),
            ("shop.example", "a.shop.example", false),
        ];
        for (pattern, host, want) in rows {
            assert_eq!(pattern.parse::<HostPattern>().unwrap().matches(host), want, "{host}");
        }
        for wrong in ["*", "*.", "a.*.example", "*shop.example", "~^www"] {
            assert!(wrong.parse::<HostPattern>().is_err(), "{wrong}");
        }
    }
}
