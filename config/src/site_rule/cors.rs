//! `cors` of a rule: which web pages of other origins may read responses.

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, is_token};
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// CORS: which web pages of other origins may read responses. The edge answers preflight requests
/// itself. `{}` cancels an earlier rule.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Cors {
    /// The allowed web origins, or `"*"` for all. A default port, such as `:443`, is ignored.
    /// Example: `["https://app.example", "https://*.app.example"]`
    pub origins: Vec<String>,
    /// Allowed methods, in addition to GET, HEAD and POST.
    /// Example: `["PUT"]`
    pub methods: Vec<String>,
    /// Allowed request headers, or `"*"` for all.
    /// Example: `["X-Token"]`
    pub headers: Vec<String>,
    /// Response headers that scripts may read, in addition to the safelisted ones.
    /// Example: `["X-Total"]`
    pub expose: Vec<String>,
    /// Allows requests with cookies and other credentials. It cannot be combined with the origin
    /// `"*"`.
    pub credentials: bool,
    /// How long browsers may cache the answer to a preflight request.
    /// Range: 0s to 1d.
    pub max_age: HumanDuration,
}

impl Default for Cors {
    fn default() -> Self {
        Self {
            origins: Vec::new(),
            methods: Vec::new(),
            headers: Vec::new(),
            expose: Vec::new(),
            credentials: false,
            max_age: HumanDuration::secs(3_600), // half of Chromium's max
        }
    }
}

impl Cors {
    pub(crate) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if self.origins.is_empty() && self != &Self::default() {
            errors.push(at.error("needs origins: the web origins that may read responses"));
        }
        for (index, origin) in self.origins.iter().enumerate() {
            let error = match origin.as_str() {
                "*" if self.credentials => Some(
                    "cannot be combined with credentials: any page could read a visitor's private responses",
                ),
                "*" | "null" => None,
                origin if is_web_origin(origin) => None,
                _ => Some(
                    "must be a scheme and a host without a path, such as \"https://app.example\"",
                ),
            };
            errors.extend(error.map(|rule| at.key("origins").index(index).invalid(origin, rule)));
        }
        let lists =
            [("methods", &self.methods), ("headers", &self.headers), ("expose", &self.expose)];
        for (key, names) in lists {
            let invalid = names.iter().enumerate().filter(|(_, name)| !is_token(name));
            for (index, name) in invalid {
                let rule = "must be a name, without spaces";
                errors.push(at.key(key).index(index).invalid(name, rule));
            }
        }
        let min = HumanDuration::millis(0);
        let max = HumanDuration::secs(86_400);
        check_range(&at.key("max_age"), self.max_age, min, max, errors);
    }

    /// Warns about entries that no browser matches. They allow nothing, and released versions
    /// accept them, so they are not errors.
    pub(crate) fn add_warnings(&self, at: &KeyPath<'_>, warnings: &mut Vec<Violation>) {
        for (index, origin) in self.origins.iter().enumerate() {
            if has_invalid_port(origin) {
                let text = "never matches: a port is a number up to 65535 without leading zeros";
                warnings.push(at.key("origins").index(index).invalid(origin, text));
            }
        }
        for (key, names) in [("methods", &self.methods), ("expose", &self.expose)] {
            for (index, name) in names.iter().enumerate() {
                let text = if name == "*" && self.credentials {
                    "is not a wildcard in requests with credentials: list the names"
                } else if key == "methods" && is_miscased_method(name) {
                    "never matches: browsers send this method in upper case"
                } else {
                    continue;
                };
                warnings.push(at.key(key).index(index).invalid(name, text));
            }
        }
    }
}

fn has_invalid_port(origin: &str) -> bool {
    let host = origin.split_once("://").map_or("", |(_, host)| host);
    let after_address = host.rsplit_once(']').map_or(host, |(_, rest)| rest);
    let port = after_address.split_once(':').map(|(_, port)| port);
    port.is_some_and(|port| !port.parse::<u16>().is_ok_and(|number| number.to_string() == port))
}

/// Whether `name` is a method that browsers convert to upper case, written in another case.
/// Browsers compare case-sensitively, so it never matches.
fn is_miscased_method(name: &str) -> bool {
    ["DELETE", "OPTIONS", "PUT"]
        .iter()
        .any(|method| name.eq_ignore_ascii_case(method) && name != *method)
}

fn is_web_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return false };
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_host = !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte));
    is_host && !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_of_entries_that_never_match() {
        let rows = [
            ("origins = ['https://a:443', 'http://[::1]:81', 'http://[::1]', 'null']", 0),
            ("origins = ['https://a:', 'https://a:0443', 'https://a:70000', 'http://[::1]:x']", 4),
            ("origins = ['*']\nmethods = ['*', 'PUT', 'patch']\nexpose = ['*', 'put']", 0),
            ("origins = ['*']\nmethods = ['put', 'Delete']", 2),
            ("origins = ['https://a']\ncredentials = true\nheaders = ['*']", 0),
            ("origins = ['https://a']\ncredentials = true\nmethods = ['*']\nexpose = ['*']", 2),
        ];
        for (text, want) in rows {
            let cors: Cors = toml::from_str(text).unwrap();
            let (at, mut found) = (KeyPath::root("site"), Vec::new());
            cors.check(&at, &mut found);
            assert!(found.is_empty(), "{text} must still load");
            cors.add_warnings(&at, &mut found);
            assert_eq!(found.len(), want, "{text}");
        }
    }
}
