//! Errors in a configuration: the file, the key, the value and the rule.
//!
//! Formats errors; each role defines its own rules. Secrets of sites are never shown.

use std::fmt;

use serde::Serialize;

use crate::key::Key;
use crate::site_secrets;
use crate::syntax_errors::{SyntaxError, list_syntax_errors};

/// Max number of reported violations.
pub(crate) const MAX_VIOLATIONS: usize = 100;

/// A configuration error: a value that violates a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The file, as the user named it.
    pub file: String,
    /// The dotted key with indexes (`site[0].origins`); empty for the whole file.
    pub key: String,
    /// The value as TOML, shortened; `None` if the key is missing.
    pub value: Option<String>,
    /// The value is the default: it is not in the file.
    pub is_default: bool,
    /// The violated rule, such as `must be at least 1MiB`.
    pub rule: String,
    /// The line in the file, counted from 1, if there is one.
    pub line: Option<usize>,
    /// Whether `file` is an included file rather than the main one.
    pub is_included: bool,
    /// The parsed form of `key`.
    pub(crate) at: Key,
    /// Other keys that the rule involves.
    pub(crate) related: Vec<Key>,
    /// The key is missing or unknown, as opposed to having an invalid value.
    pub(crate) is_key_error: bool,
    /// Earlier releases accepted the value. A stored site with it still loads, and its rule rejects
    /// every client.
    pub(crate) fails_closed: bool,
    /// The value has the syntax of another program, which earlier releases misread. A stored site
    /// with it still loads.
    pub(crate) is_foreign_syntax: bool,
}

impl Violation {
    /// Adds another key that the rule involves. If that key is already invalid, this violation is
    /// dropped.
    #[must_use]
    pub fn with(mut self, other: &KeyPath<'_>) -> Self {
        self.related.push(other.key.clone());
        self
    }

    /// Whether this violation is tolerated in a site that the control plane has already accepted.
    pub(crate) const fn is_tolerated_if_stored(&self) -> bool {
        self.fails_closed || self.is_foreign_syntax
    }

    pub(crate) fn tolerate_if_stored(self) -> Self {
        Self { is_foreign_syntax: true, ..self }
    }

    pub(crate) fn mark_included(self) -> Self {
        Self { is_included: true, ..self }
    }
}

/// `config/examples/edge.toml: cache.capacity = "64KiB": must be at least 1MiB (line 12)`.
impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.file)?;
        match (&self.value, self.key.is_empty()) {
            (Some(value), false) => write!(f, "{} = {value}", self.key)?,
            (None, false) => write!(f, "{}", self.key)?,
            (_, true) => return self.write_rule(f),
        }
        f.write_str(if self.is_default { " (default): " } else { ": " })?;
        self.write_rule(f)
    }
}

impl Violation {
    fn write_rule(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rule)?;
        self.line.map_or(Ok(()), |line| write!(f, " (line {line})"))
    }
}

/// All errors in one or more files. Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violations(Vec<Violation>);

impl Violations {
    /// `Ok` if `errors` is empty.
    pub fn check_empty(errors: Vec<Violation>) -> Result<(), Self> {
        if errors.is_empty() { Ok(()) } else { Err(Self(errors)) }
    }

    /// The violations, in the order of the file.
    pub fn iter(&self) -> std::slice::Iter<'_, Violation> {
        self.0.iter()
    }
}

impl From<Violation> for Violations {
    fn from(violation: Violation) -> Self {
        Self(vec![violation])
    }
}

impl<'a> IntoIterator for &'a Violations {
    type Item = &'a Violation;
    type IntoIter = std::slice::Iter<'a, Violation>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl IntoIterator for Violations {
    type Item = Violation;
    type IntoIter = std::vec::IntoIter<Violation>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// One violation per line.
impl fmt::Display for Violations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, violation) in self.0.iter().enumerate() {
            if position > 0 {
                f.write_str("\n")?;
            }
            violation.fmt(f)?;
        }
        Ok(())
    }
}

impl std::error::Error for Violations {}

/// The path to a key, for reporting errors.
#[derive(Debug, Clone)]
pub struct KeyPath<'a> {
    file: &'a str,
    key: Key,
}

impl<'a> KeyPath<'a> {
    /// The root of `file`.
    pub fn root(file: &'a str) -> Self {
        Self { file, key: Key::default() }
    }

    /// The key `name` of this table.
    #[must_use]
    pub fn key(&self, name: &str) -> Self {
        Self { file: self.file, key: self.key.name(name) }
    }

    /// The element `index` of this array.
    #[must_use]
    pub fn index(&self, index: usize) -> Self {
        Self { file: self.file, key: self.key.index(index) }
    }

    /// The key in dotted form: `tls.listen`.
    pub(crate) fn name(&self) -> String {
        self.key.to_string()
    }

    /// A violation of `rule` by this `value`.
    pub fn invalid(&self, value: &impl Serialize, rule: impl Into<String>) -> Violation {
        let value = toml::Value::try_from(value).ok();
        self.violation(
            value.and_then(|value| display_value(&self.key, &value.to_string())),
            rule.into(),
        )
    }

    /// A violation of `rule` that shows no value, for example because the key is missing.
    pub fn error(&self, rule: impl Into<String>) -> Violation {
        self.violation(None, rule.into())
    }

    /// A violation by a key that is missing or unknown.
    pub(crate) fn key_error(&self, rule: String) -> Violation {
        Violation { is_key_error: true, ..self.violation(None, rule) }
    }

    /// A violation by an access rule that is not `{}` but has no users, keys or networks.
    pub(crate) fn empty_access_rule(&self, rule: &str) -> Violation {
        Violation { fails_closed: true, ..self.error(rule) }
    }

    /// A violation by a `value` in the syntax of another server.
    pub(crate) fn foreign_syntax(
        &self,
        value: &impl Serialize,
        rule: impl Into<String>,
    ) -> Violation {
        Violation { is_foreign_syntax: true, ..self.invalid(value, rule) }
    }

    /// A violation that earlier releases accepted, by a value that is secret or too long to quote.
    pub(crate) fn misread(&self, rule: impl Into<String>) -> Violation {
        Violation { is_foreign_syntax: true, ..self.error(rule) }
    }

    pub(crate) fn new(file: &'a str, key: &Key) -> Self {
        Self { file, key: key.clone() }
    }

    fn violation(&self, value: Option<String>, rule: String) -> Violation {
        Violation {
            file: self.file.to_owned(),
            key: self.key.to_string(),
            value,
            is_default: false,
            rule,
            line: None,
            is_included: false,
            at: self.key.clone(),
            related: Vec::new(),
            is_key_error: false,
            fails_closed: false,
            is_foreign_syntax: false,
        }
    }
}

/// Formats `text`, the value at `key`, for an error message: on one line, and without secrets.
pub(crate) fn display_value(key: &Key, text: &str) -> Option<String> {
    let names: Vec<&str> = key.names().collect();
    let may_be_secret = match names.as_slice() {
        // A collector's headers have API keys. A token may be written in place of its table.
        ["telemetry", "headers", ..] | ["token"] => true,
        ["origin"] => text.contains('{'),
        [.., "key_file" | "htpasswd_file"] => text.contains(':'), // the content instead of the path
        _ => false,
    };
    if may_be_secret || text.contains("PRIVATE KEY") {
        return None;
    }
    site_secrets::redact_value(key, text).map(|text| truncate_value(&redact_password(&text)))
}

/// `text` without the `user:password` of a URL.
pub(crate) fn redact_password(text: &str) -> String {
    let Some((before, host)) = text.rsplit_once('@') else { return text.to_owned() };
    let user =
        before.split_once("//").map_or(before.trim_start_matches(['"', '\'']), |(_, rest)| rest);
    if !user.contains(':') || user.starts_with("mailto:") {
        return text.to_owned();
    }
    format!("{}…@{host}", before.strip_suffix(user).unwrap_or_default())
}

/// Describes an error in the TOML `text`. Its own `Display` quotes the line, which may have a secret.
pub fn describe_toml_error(text: &str, error: &toml::de::Error) -> String {
    match list_syntax_errors(text, std::slice::from_ref(error), 1).pop() {
        Some(SyntaxError { line: Some(line), rule }) => format!("{rule} (line {line})"),
        _ => format!("is not valid TOML: {}", error.message()),
    }
}

/// The message of a serde `error` without the string that it quotes, which may be a secret.
pub fn redact_error(error: &dyn fmt::Display) -> String {
    let message = error.to_string();
    let Some((before, rest)) = message.split_once(" \"") else { return message };
    format!("{before}{}", rest.rsplit_once('"').unwrap_or_default().1)
}

/// A value on one line, limited to 60 characters.
fn truncate_value(value: &str) -> String {
    const MAX_LENGTH: usize = 60; // with file, key and rule it still fits into a wide terminal
    let line = value.split_whitespace().collect::<Vec<_>>().join(" ");
    let visible = |c: char| if c.is_control() { '\u{fffd}' } else { c };
    let mut truncated: String = line.chars().take(MAX_LENGTH).map(visible).collect();
    if truncated.len() < line.len() && line.chars().nth(MAX_LENGTH).is_some() {
        truncated.push('…');
    }
    truncated
}
