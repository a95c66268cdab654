//! Regular expressions in conditions. Matching takes time linear in the length of the text.

use std::fmt;
use std::str::FromStr;

use regex::bytes::{Regex, RegexBuilder};

use crate::units::serde_as_text;

/// Max size of a compiled expression, and of the cache that each thread has for it.
const MAX_SIZE: usize = 128 << 10;

/// A valid regular expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegexPattern {
    text: String,
    groups: usize,
}

impl RegexPattern {
    /// The expression as written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The number of capture groups, not counting the whole match.
    pub const fn groups(&self) -> usize {
        self.groups
    }

    /// Compiles the expression.
    pub fn compile(&self, ignore_case: bool) -> Regex {
        build_regex(&self.text, ignore_case).expect("parsing has compiled both forms")
    }

    /// A prefix of every match, ignoring case. May be empty.
    pub fn literal_prefix(&self) -> &str {
        let Some(rest) = self.text.strip_prefix('^').filter(|rest| !has_top_level_choice(rest))
        else {
            return "";
        };
        let is_literal = |ch: char| ch.is_ascii_alphanumeric() || "/-_".contains(ch);
        let (literal, after) = rest.split_at(rest.find(|c| !is_literal(c)).unwrap_or(rest.len()));
        // A quantifier applies to the last literal character, so that character is left out.
        let is_last_optional = after.starts_with(['?', '*', '{', '+']);
        literal.get(..literal.len().saturating_sub(is_last_optional.into())).unwrap_or_default()
    }
}

/// Whether there may be a `|` outside of all groups. Character classes and escapes can hide
/// parentheses, so any `|` after one is treated as top-level.
fn has_top_level_choice(text: &str) -> bool {
    let mut depth = 0_i32;
    for byte in text.bytes() {
        match byte {
            b'|' if depth <= 0 => return true,
            b'(' => depth += 1,
            b')' => depth -= 1,
            b'[' | b'\\' | b'#' => depth = i32::MIN / 2,
            _ => {}
        }
    }
    false
}

fn build_regex(text: &str, ignore_case: bool) -> Result<Regex, regex::Error> {
    RegexBuilder::new(text)
        .unicode(false)
        .dot_matches_new_line(true) // a decoded path may have line breaks
        .case_insensitive(ignore_case)
        .size_limit(MAX_SIZE)
        .dfa_size_limit(MAX_SIZE)
        .build()
}

impl FromStr for RegexPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Try both case modes here, so that `compile` cannot fail later.
        let compiled = build_regex(text, true).and_then(|_| build_regex(text, false));
        let regex = compiled.map_err(|error| match error {
            regex::Error::CompiledTooBig(_) => {
                format!("is too large: it must compile to at most {} KiB", MAX_SIZE >> 10)
            }
            error => {
                let message = error.to_string();
                let cause =
                    message.lines().last().unwrap_or_default().trim_start_matches("error: ");
                let hint = if cause.contains("look-around") { ": use unless" } else { "" };
                format!("is not a regular expression: {cause}{hint}")
            }
        })?;
        Ok(Self { text: text.to_owned(), groups: regex.captures_len() - 1 })
    }
}

impl fmt::Display for RegexPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

serde_as_text! {
    RegexPattern: "a regular expression such as '^/blog/[0-9]+$'",
}

#[cfg(test)]
mod tests {
    use super::RegexPattern;

    #[test]
    fn every_match_has_the_literal_prefix() {
        let rows = [
            ("^/blog/[0-9]+$", "/blog/"),
            ("^/blogs?/", "/blog"),
            ("^/a/(b|c)", "/a/"),
            ("^/a|/b", ""),
            ("^/a[(]|/b", ""),
            (r"^/a\(|/b", ""),
            ("/a", ""),
            ("^/a.b", "/a"),
        ];
        for (text, want) in rows {
            assert_eq!(text.parse::<RegexPattern>().unwrap().literal_prefix(), want, "{text}");
        }
    }

    #[test]
    fn refuses_what_it_cannot_bound() {
        let rows = [("^/(?!api)", "use unless"), ("(a{500}){500}", "too large"), ("(", "unclosed")];
        for (text, want) in rows {
            let error = text.parse::<RegexPattern>().unwrap_err();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
