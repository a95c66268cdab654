//! `security_headers` of a rule: response headers that turn on protections in browsers.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::{is_token, is_value};
use crate::violation::{KeyPath, Violation};

/// Safe for every site: no content type sniffing, no framing by other sites, and no paths or queries
/// in the `Referer` that other sites get.
const DEFAULT_HEADERS: [(&str, &str); 3] = [
    ("X-Content-Type-Options", "nosniff"),
    ("X-Frame-Options", "SAMEORIGIN"),
    ("Referrer-Policy", "strict-origin-when-cross-origin"),
];

/// See the module. The origin's headers take precedence.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(untagged, expecting = "must be true, false, or a table of headers and their values")]
pub enum SecurityHeaders {
    /// The default headers; `false` cancels those of an earlier rule.
    Usual(bool),
    /// The default headers with these values, and further ones. An empty value leaves one out.
    Own(BTreeMap<String, String>),
}

impl SecurityHeaders {
    /// Their names and values.
    pub fn all(&self) -> Vec<(&str, &str)> {
        let own = match self {
            Self::Usual(false) => return Vec::new(),
            Self::Usual(true) => None,
            Self::Own(own) => Some(own),
        };
        let own = || own.into_iter().flatten().map(|(name, value)| (name.as_str(), value.as_str()));
        let is_own = |usual: &str| own().any(|(name, _)| name.eq_ignore_ascii_case(usual));
        let usual = DEFAULT_HEADERS.into_iter().filter(|(name, _)| !is_own(name));
        usual.chain(own()).filter(|(_, value)| !value.is_empty()).collect()
    }

    pub(crate) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        let Self::Own(own) = self else { return };
        for (name, value) in own {
            let is_known =
                DEFAULT_HEADERS.iter().any(|(usual, _)| usual.eq_ignore_ascii_case(name));
            let about_security = ["policy", "options", "protection", "policies", "report-only"];
            let lower = name.to_ascii_lowercase();
            let rule = if !is_token(name) {
                "must be a header name"
            } else if !value.is_empty() && !is_value(value) {
                "must be a value of visible characters"
            } else if lower == "strict-transport-security" {
                "is set by the site's hsts key"
            } else if !about_security.iter().any(|end| lower.ends_with(end)) {
                "is not a security header: use response_set for other headers"
            } else if value.is_empty() && !is_known {
                "must have a value: only the default headers can be omitted"
            } else {
                continue;
            };
            found.push(at.key(name).breaks(value, rule));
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
        assert_eq!(SecurityHeaders::Usual(true).all(), DEFAULT_HEADERS);
        assert_eq!(SecurityHeaders::Usual(false).all(), []);
        let some = own(&[("x-frame-options", "DENY"), ("Referrer-Policy", "")]);
        assert_eq!(some.all(), [DEFAULT_HEADERS[0], ("x-frame-options", "DENY")]);
        let more = own(&[("Content-Security-Policy", "default-src 'self'")]);
        assert_eq!(more.all().len(), DEFAULT_HEADERS.len() + 1);
    }
}
