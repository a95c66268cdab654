//! `security_headers` of a rule: response headers that turn on protections in browsers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::checks::{is_header_value, is_token};
use crate::violation::{KeyPath, Violation};

/// Safe for every site: no content type sniffing, no framing by other sites, and no paths or queries
/// in the `Referer` that other sites get.
const DEFAULT_HEADERS: [(&str, &str); 3] = [
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "SAMEORIGIN"),
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
];

/// The security headers of a rule. The origin's headers take precedence.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(untagged, expecting = "must be true, false, or a table of headers and their values")]
pub enum SecurityHeaders {
    /// The default headers; `false` cancels those of an earlier rule.
    Usual(bool),
    /// The default headers with these values, and further ones. An empty value leaves one out.
    Own(BTreeMap<String, String>),
}

impl SecurityHeaders {
    /// The names and values of the headers to add.
    pub fn list_headers(&self) -> Vec<(&str, &str)> {
        let custom = match self {
            Self::Usual(false) => return Vec::new(),
            Self::Usual(true) => None,
            Self::Own(custom) => Some(custom),
        };
        let custom =
            || custom.into_iter().flatten().map(|(name, value)| (name.as_str(), value.as_str()));
        let is_custom =
            |default: &str| custom().any(|(name, _)| name.eq_ignore_ascii_case(default));
        let default = DEFAULT_HEADERS.into_iter().filter(|(name, _)| !is_custom(name));
        default.chain(custom()).filter(|(_, value)| !value.is_empty()).collect()
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let Self::Own(custom) = self else { return };
        for (name, value) in custom {
            let is_known =
                DEFAULT_HEADERS.iter().any(|(default, _)| default.eq_ignore_ascii_case(name));
            let suffixes = ["policy", "options", "protection", "policies", "report-only"];
            let lower = name.to_ascii_lowercase();
            let rule = if !is_token(name) {
                "must be a header name"
            } else if !value.is_empty() && !is_header_value(value) {
                "must be a value of visible characters"
            } else if lower == "strict-transport-security" {
                "is set by the site's hsts key"
            } else if !suffixes.iter().any(|suffix| lower.ends_with(suffix)) {
                "is not a security header: use response_set for other headers"
            } else if value.is_empty() && !is_known {
                "must have a value: only the default headers can be omitted"
            } else {
                continue;
            };
            errors.push(at.key(name).invalid(value, rule));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_values_replace_the_usual_ones() {
        let own = |pairs: &[(&str, &str)]| {
            let pairs = pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            SecurityHeaders::Own(pairs.collect())
        };
        assert_eq!(SecurityHeaders::Usual(true).list_headers(), DEFAULT_HEADERS);
        assert_eq!(SecurityHeaders::Usual(false).list_headers(), []);
        let some = own(&[("x-frame-options", "DENY"), ("Referrer-Policy", "")]);
        assert_eq!(some.list_headers(), [DEFAULT_HEADERS[0], ("x-frame-options", "DENY")]);
        let more = own(&[("Content-Security-Policy", "default-src 'self'")]);
        assert_eq!(more.list_headers().len(), DEFAULT_HEADERS.len() + 1);
    }
}
