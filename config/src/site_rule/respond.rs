//! `respond` of a rule: a fixed response.

use serde::{Deserialize, Serialize};

use crate::checks::is_header_value;
use crate::violation::{KeyPath, Violation};

const MAX_BODY: usize = 64 << 10;

/// A fixed response in place of the cache and the origin, with the headers of `response_set`. A
/// status of 400 or more is an access rule: it also applies to other spellings of the path, and
/// after rewrites. `{}` cancels an earlier rule. Adding or removing it keeps the cache.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Respond {
    /// Its status, other than 3xx.
    /// Range: 200 to 599.
    /// Default: `200`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Its body, at most 64KiB. Without one, `error_pages` applies.
    /// Example: `"ok"`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// The `Content-Type` of `body`.
    /// Default: `"text/plain; charset=utf-8"`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
}

impl Respond {
    /// The response status. `None` for `{}`, which cancels an earlier rule.
    pub fn effective_status(&self) -> Option<u16> {
        (*self != Self::default()).then(|| self.status.unwrap_or(200))
    }

    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let Some(status) = self.effective_status() else { return };
        let length = self.body.as_ref().map_or(0, String::len);
        let error = match status {
            ..200 | 600.. => Some("must be from 200 to 599"),
            300..400 => Some("is a redirect: use the key redirect"),
            444 => Some("does not close the connection, as in nginx: use 403"),
            206 => Some("needs a Content-Range, which rules cannot set"),
            204 | 205 if length > 0 => Some("cannot have a body"),
            _ => None,
        };
        errors.extend(error.map(|rule| at.key("status").invalid(&status, rule)));
        if length > MAX_BODY {
            errors.push(at.key("body").error("must be at most 64KiB"));
        }
        if let Some(media_type) = &self.content_type
            && !(is_header_value(media_type) && media_type.contains('/') && self.body.is_some())
        {
            let rule = "needs a body, and a media type such as \"application/json\"";
            errors.push(at.key("content_type").invalid(media_type, rule));
        }
    }
}
