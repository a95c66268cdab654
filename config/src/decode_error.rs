//! Translates serde's errors into messages for users.

use std::fmt;

use serde::de::{self, Expected, Unexpected};

use crate::key::Key;

/// A deserialization error and its position.
#[derive(Debug)]
pub(crate) struct DecodeError {
    /// The key of the invalid value, or of the table that lacks a required key. Set by the
    /// innermost deserializer.
    at: Option<Key>,
    cause: Cause,
}

#[derive(Debug)]
enum Cause {
    Rule(String),
    Missing(&'static str),
}

impl DecodeError {
    /// Sets the position to `key`, unless a nested value has already set it.
    pub(crate) fn with_key(mut self, key: &Key) -> Self {
        self.at.get_or_insert_with(|| key.clone());
        self
    }

    /// The key and the error message. The message is `None` if the key is missing.
    pub(crate) fn into_parts(self) -> (Key, Option<String>) {
        let at = self.at.unwrap_or_default();
        match self.cause {
            Cause::Rule(rule) => (at, Some(rule)),
            Cause::Missing(name) => (at.name(name), None),
        }
    }

    fn rule(text: String) -> Self {
        Self { at: None, cause: Cause::Rule(text) }
    }
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::rule(message.to_string())
    }

    fn invalid_type(unexpected: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::rule(format!(
            "must be {}, not {}",
            describe_expected(expected),
            describe_unexpected(&unexpected)
        ))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::rule(format!("must be {}", describe_expected(expected)))
    }

    fn invalid_length(length: usize, expected: &dyn Expected) -> Self {
        Self::rule(format!("must be {}, not {length} elements", describe_expected(expected)))
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        let known: Vec<String> = expected.iter().map(|name| format!("\"{name}\"")).collect();
        let hint = find_similar(variant, expected)
            .map_or_else(String::new, |name| format!("; did you mean \"{name}\"?"));
        Self::rule(format!("must be one of {}{hint}", known.join(", ")))
    }

    fn missing_field(field: &'static str) -> Self {
        Self { at: None, cause: Cause::Missing(field) }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cause {
            Cause::Rule(rule) => f.write_str(rule),
            Cause::Missing(name) => write!(f, "{name} is required"),
        }
    }
}

impl std::error::Error for DecodeError {}

/// Describes what serde expected, in terms that users know.
fn describe_expected(expected: &dyn Expected) -> String {
    let text = expected.to_string();
    match text.as_str() {
        "a nonzero u8" => "a whole number from 1 to 255".to_owned(),
        "a nonzero u16" => "a whole number from 1 to 65535".to_owned(),
        "a nonzero u32" => "a whole number from 1 to 4294967295".to_owned(),
        "u8" => "a whole number from 0 to 255".to_owned(),
        "u16" => "a whole number from 0 to 65535".to_owned(),
        "u32" => "a whole number from 0 to 4294967295".to_owned(),
        "a boolean" => "true or false".to_owned(),
        "path string" => "a path".to_owned(),
        "f64" => "a number".to_owned(),
        "a sequence" => "an array".to_owned(),
        "a map" => "a table".to_owned(),
        text if text.starts_with("tuple struct Location") => {
            "an array of latitude and longitude".to_owned()
        }
        text if text.starts_with("struct ") => "a table".to_owned(),
        text if text.starts_with("enum ") => "a string".to_owned(),
        text => text.to_owned(),
    }
}

fn describe_unexpected(unexpected: &Unexpected<'_>) -> &'static str {
    match unexpected {
        Unexpected::Bool(_) => "a boolean",
        Unexpected::Unsigned(_) | Unexpected::Signed(_) => "a whole number",
        Unexpected::Float(_) => "a number with a fraction",
        Unexpected::Str(_) => "a string",
        Unexpected::Seq => "an array",
        Unexpected::Map => "a table",
        _ => "a date or time",
    }
}

/// The word in `known` that is most similar to `word`, if at most a third of its letters differ.
pub(crate) fn find_similar<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let char_count = |word: &str| word.chars().count();
    known
        .iter()
        .map(|known| (strsim::damerau_levenshtein(word, known), *known))
        .filter(|(distance, known)| distance * 3 <= char_count(word).max(char_count(known)))
        .min()
        .map(|(_, known)| known)
}
