//! `cors` of a rule: which web pages of other origins may read responses.

use serde::{Deserialize, Serialize};

use crate::limits::{is_token, within};
use crate::units::HumanDuration;
use crate::violation::{KeyPath, Violation};

/// CORS: which web pages of other origins may read responses. The edge answers preflight requests
/// itself. `{}` cancels an earlier rule.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Cors {
    /// The allowed web origins, or `"*"` for all.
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
            max_age: HumanDuration::secs(3_600), // half of what Chromium keeps at most
        }
    }
}

impl Cors {
    pub(crate) fn check(&self, at: &KeyPath<'_>, found: &mut Vec<Violation>) {
        if self.origins.is_empty() && self != &Self::default() {
            found.push(at.lacks("needs origins: the web origins that may read responses"));
        }
        for (index, origin) in self.origins.iter().enumerate() {
            let broken = match origin.as_str() {
                "*" if self.credentials => Some(
                    "cannot be combined with credentials: any page could read a visitor's private responses",
                ),
                "*" | "null" => None,
                origin if is_web_origin(origin) => None,
                _ => Some(
                    "must be a scheme and a host without a path, such as \"https://app.example\"",
                ),
            };
            found.extend(broken.map(|rule| at.key("origins").index(index).breaks(origin, rule)));
        }
        let lists =
            [("methods", &self.methods), ("headers", &self.headers), ("expose", &self.expose)];
        for (key, names) in lists {
            let wrong = names.iter().enumerate().filter(|(_, name)| !is_token(name));
            for (index, name) in wrong {
                let rule = "must be a name, without spaces";
                found.push(at.key(key).index(index).breaks(name, rule));
            }
        }
        let (min, max) = (HumanDuration::millis(0), HumanDuration::secs(86_400));
        within(&at.key("max_age"), self.max_age, min, max, found);
    }
}

fn is_web_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return false };
    let name = host.strip_prefix("*.").unwrap_or(host);
    let is_host = !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte));
    is_host && !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric())
}
