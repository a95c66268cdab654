//! `redirect` of a rule: clients are sent to another URL.

use serde::{Deserialize, Serialize};

use crate::site_rule::template::{TemplatePart, find_capture_error, parse_template};
use crate::site_rule::when::When;
use crate::violation::{KeyPath, Violation};

pub(super) const STATUSES: [u16; 5] = [301, 302, 303, 307, 308];

/// Redirects clients to another path or URL. A client that is already there is not redirected. `{}`
/// cancels an earlier rule.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Redirect {
    /// The target path or URL. `$1` to `$9` are what the stars of the path pattern match: each as
    /// little as possible, the last one the rest. With `path_regex` they are its groups. `$host` (with port), `$path` and `$query` are
    /// those of the request, and `$$` is a dollar sign. The query string is appended unless the
    /// target has a `?`.
    /// Example: `"https://store.example/$1"`
    pub to: String,
    /// The status of the redirect.
    /// Range: one of 301, 302, 303, 307, 308.
    pub status: u16,
}

impl Default for Redirect {
    fn default() -> Self {
        Self { to: String::new(), status: 302 } // browsers cache a wrong 301 forever
    }
}

impl Redirect {
    /// Checks the redirect of a rule with the conditions `when`.
    pub(crate) fn check(&self, when: &When, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        if !STATUSES.contains(&self.status) {
            let rule = "must be 301, 302, 303, 307 or 308";
            errors.push(at.key("status").invalid(&self.status, rule));
        }
        if self == &Self::default() {
            return;
        }
        let error = match parse_template(&self.to) {
            Ok(parts) => {
                find_capture_error(&parts, when).or_else(|| find_target_error(&self.to, &parts))
            }
            Err(reason) => Some(reason),
        };
        errors.extend(error.map(|rule| at.key("to").invalid(&self.to, rule)));
    }
}

/// Why the redirect target is invalid, if it is.
fn find_target_error(to: &str, parts: &[TemplatePart]) -> Option<String> {
    let url = to.strip_prefix("https://").or_else(|| to.strip_prefix("http://"));
    let Some(url) = url else {
        let is_path = to.starts_with('/') || parts.first() == Some(&TemplatePart::Path);
        return if !is_path {
            Some(
                "must be a path such as \"/new/$1\", or a URL such as \"https://store.example/$1\""
                    .to_owned(),
            )
        } else if to.starts_with("//") {
            Some("must not start with '//': browsers would read what follows as a host".to_owned())
        } else {
            None
        };
    };
    let host = url.split(['/', '?', '#']).next().unwrap_or_default();
    let host = host.split("$path").next().unwrap_or_default();
    if host.is_empty() {
        return Some("must have a host after the scheme".to_owned());
    }
    host.replace("$host", "").contains(['$', '@', '\\']).then(|| {
        "must have a '/' between the host and a variable from the request: otherwise it is an open redirect".to_owned()
    })
}
