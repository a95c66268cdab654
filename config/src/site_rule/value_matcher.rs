//! A condition on one header or query parameter.

use serde::{Deserialize, Serialize};

use crate::regex_pattern::RegexPattern;

/// The name that stands for every query parameter.
pub const ANY_PARAMETER: &str = "*";

/// A condition on a header or query parameter.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
pub struct FieldTest {
    /// The name of the header (in any case) or parameter. Set at most one of `present`, `equals`,
    /// `one_of`, `matches` and `regex`; with none, it only has to be present.
    /// Example: `"x-beta"`
    pub name: String,
    /// With `false`, it must be absent.
    /// Example: `false`
    #[serde(default)]
    pub present: Option<bool>,
    /// The complete value. For a repeated header, one of its lines must have it.
    /// Example: `"1"`
    #[serde(default)]
    pub equals: Option<String>,
    /// Like `equals`, for any of these values.
    /// Example: `["1", "yes"]`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub one_of: Option<Vec<String>>,
    /// A pattern for the value. `*` matches any characters.
    /// Example: `"1*"`
    #[serde(default)]
    pub matches: Option<String>,
    /// A regular expression that matches somewhere in the value.
    /// Example: `"bot|spider"`
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regex: Option<RegexPattern>,
    /// Ignores letter case in the value.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_case: bool,
}
