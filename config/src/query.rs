//! The query string in the cache key: selected parameters and their order.

use serde::{Deserialize, Serialize};

use crate::checks::check_unique;
use crate::site_rule::foreign_syntax;
use crate::violation::{KeyPath, Violation};

/// The query parameters in the cache key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Query {
    /// Uses only these parameters. A `*` at the end of a name matches any suffix.
    /// Default: all parameters.
    /// Example: `["id", "page"]`
    pub keep: Option<Vec<String>>,
    /// Ignores these parameters.
    /// Example: `["utm_*"]`
    pub drop: Vec<String>,
    /// Sorts the parameters by name. Parameters with the same name keep their order.
    pub sort: bool,
}

impl Query {
    /// Checks names of parameters.
    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let lists = [("keep", self.keep.as_deref().unwrap_or_default()), ("drop", &self.drop)];
        for (key, names) in lists {
            let here = at.key(key);
            check_unique(&here, None, names.iter().map(String::as_str), errors);
            foreign_syntax::check_names(names, &here, errors);
            for (index, name) in names.iter().enumerate() {
                let stem = name.strip_suffix('*').unwrap_or(name);
                let is_valid = stem.bytes().all(|b| b.is_ascii_graphic() && !b"*&=#".contains(&b));
                if name.is_empty() || !is_valid {
                    let rule = "must be a parameter name, optionally ending in '*'";
                    errors.push(here.index(index).invalid(name, rule));
                }
            }
        }
    }
}
