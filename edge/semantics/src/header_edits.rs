//! How site rules edit the headers sent to clients, and how to undo that before a 304 freshens the
//! stored response.
//!
//! The caller decides which rules match.
//!
//! # Invariants
//! - Every edit can be undone: reuse is always decided from the origin's own headers.
//! - A browser TTL starts when the client receives the response: `max-age` grows with `Age`, and a
//!   contradicting `Expires` is removed.
//! - `no-store`, `no-cache` and `private` also apply to clients, unless a rule lifts them.

use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CACHE_CONTROL, EXPIRES, HeaderMap, HeaderName, HeaderValue};

use crate::list;

/// Memory that a header takes in addition to its bytes.
const HEADER_OVERHEAD: usize = 72;

/// Changes that site rules make to one response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleEdits {
    /// Names of the matching rules, in their order.
    pub rules: Vec<Arc<str>>,
    /// Identifies the set of rules; it changes with any of them.
    pub rule_set: u64,
    /// Headers to replace, in order. A header without a value is removed.
    pub changes: Vec<(HeaderName, Option<HeaderValue>)>,
    /// How long clients may reuse the response.
    pub browser_lifetime: Option<Duration>,
    /// Removes `no-store`, `no-cache` and `private` for clients, too.
    pub lift_restrictions: bool,
}

/// Changes already made to a stored response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEdits {
    /// Names of the matching rules, in their order.
    pub rules: Vec<Arc<str>>,
    /// Identifies the set of rules that made the edits.
    pub rule_set: u64,
    /// The original values of each changed header.
    pub(crate) original: Vec<(HeaderName, Vec<HeaderValue>)>,
    pub(crate) browser: Option<BrowserLifetime>,
}

/// The lifetime for clients, and the other directives of `Cache-Control`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BrowserLifetime {
    pub(crate) seconds: u64,
    /// The other directives. Begins with a comma, unless empty.
    pub(crate) others: String,
}

impl BrowserLifetime {
    /// `Cache-Control` for a response of this age. A response that may not be reused keeps its own
    /// directives.
    fn cache_control(&self, age: Duration) -> Option<HeaderValue> {
        let seconds = match self.seconds {
            0 => 0,
            lifetime => lifetime.saturating_add(age.as_secs()),
        };
        HeaderValue::from_bytes(format!("max-age={seconds}{}", self.others).as_bytes()).ok()
    }
}

impl RuleEdits {
    /// Whether nothing is changed.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.browser_lifetime.is_none()
    }

    /// Edits the headers of a response of this age, and returns what is needed to undo that.
    pub fn apply(&self, headers: &mut HeaderMap, age: Duration) -> AppliedEdits {
        let mut original: Vec<(HeaderName, Vec<HeaderValue>)> = Vec::new();
        let mut remember = |headers: &HeaderMap, name: &HeaderName| {
            if !original.iter().any(|(saved, _)| saved == name) {
                let values = headers.get_all(name).iter().cloned().collect();
                original.push((name.clone(), values));
            }
        };
        for (name, value) in &self.changes {
            remember(headers, name);
            match value {
                Some(value) => drop(headers.insert(name.clone(), value.clone())),
                None => drop(headers.remove(name)),
            }
        }
        let browser = self.browser_lifetime.map(|lifetime| BrowserLifetime {
            seconds: lifetime.as_secs(),
            others: other_directives(headers, self.lift_restrictions),
        });
        if let Some(browser) = &browser {
            remember(headers, &CACHE_CONTROL);
            remember(headers, &EXPIRES);
            headers.remove(EXPIRES);
            if let Some(value) = browser.cache_control(age) {
                headers.insert(CACHE_CONTROL, value);
            }
        }
        AppliedEdits { rules: self.rules.clone(), rule_set: self.rule_set, original, browser }
    }
}

impl AppliedEdits {
    /// Memory use, in bytes.
    pub fn memory_size(&self) -> usize {
        let values = |values: &[HeaderValue]| -> usize {
            values.iter().map(|value| value.len() + HEADER_OVERHEAD).sum()
        };
        let headers = self.original.iter();
        let headers: usize = headers.map(|(name, all)| name.as_str().len() + values(all)).sum();
        let browser = self.browser.as_ref().map_or(0, |browser| browser.others.len());
        size_of::<Self>() + headers + browser + self.rules.len() * size_of::<Arc<str>>()
    }

    /// The origin's values of a header; `None` if no rule has changed it.
    pub(crate) fn find_original(&self, name: &HeaderName) -> Option<&[HeaderValue]> {
        let (_, values) = self.original.iter().find(|(changed, _)| changed == name)?;
        Some(values)
    }

    /// Restores the original headers.
    pub fn undo(&self, headers: &mut HeaderMap) {
        for (name, values) in &self.original {
            headers.remove(name);
            for value in values {
                headers.append(name.clone(), value.clone());
            }
        }
    }

    /// Whether the headers for clients change with the age of the response.
    pub const fn depends_on_age(&self) -> bool {
        self.browser.is_some()
    }

    /// `Cache-Control` for clients, if a rule sets their lifetime.
    pub fn cache_control(&self, age: Duration) -> Option<HeaderValue> {
        self.browser.as_ref()?.cache_control(age)
    }
}

/// Directives of `Cache-Control` other than `max-age`, each after a comma.
fn other_directives(headers: &HeaderMap, lift_restrictions: bool) -> String {
    let mut others = String::new();
    let lines = headers.get_all(CACHE_CONTROL).iter();
    for member in lines.flat_map(|line| list::split_members(line.as_bytes())) {
        let Ok(text) = std::str::from_utf8(member.text) else { continue };
        let name = text.split('=').next().unwrap_or_default().trim();
        let is = |directive: &str| name.eq_ignore_ascii_case(directive);
        let lifted = lift_restrictions && (is("no-store") || is("no-cache") || is("private"));
        if !text.is_empty() && !is("max-age") && !lifted {
            // Writing to a String cannot fail.
            let _written = write!(others, ", {text}");
        }
    }
    others
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{at, headers, secs, store, update};
    use crate::policy::Policy;

    fn amendment(remove: &[&str], set: &str, browser: Option<u64>) -> RuleEdits {
        let remove = remove.iter().map(|name| (name.parse().unwrap(), None));
        let set = headers(set).into_iter().map(|(name, value)| (name.unwrap(), Some(value)));
        RuleEdits {
            rules: vec!["r".into()],
            rule_set: 1,
            changes: remove.chain(set).collect(),
            browser_lifetime: browser.map(secs),
            lift_restrictions: false,
        }
    }

    #[test]
    fn fields_are_removed_and_set_in_order() {
        let rows = [
            ("Server: x\nX-A: 1", amendment(&["server"], "", None), "X-A: 1"),
            ("X-A: 1\nX-A: 2", amendment(&[], "X-A: 3", None), "X-A: 3"),
            ("X-B: 1", amendment(&["x-a"], "X-C: 2", None), "X-B: 1\nX-C: 2"),
            ("X-A: 1", amendment(&["x-a"], "X-A: 2", None), "X-A: 2"), // of two rules
        ];
        for (before, amendment, after) in rows {
            let mut fields = headers(before);
            amendment.apply(&mut fields, secs(0));
            assert_eq!(fields, headers(after), "{before}");
        }
    }

    #[test]
    fn client_lifetime_counts_from_delivery() {
        let rows = [
            // fields, lifetime, age, Cache-Control
            ("", 300, 0, "max-age=300"),
            ("", 300, 40, "max-age=340"),
            ("", 0, 40, "max-age=0"),
            ("Cache-Control: public, max-age=9\nExpires: @5", 300, 1, "max-age=301, public"),
            ("Cache-Control: MAX-AGE=9, s-maxage=60", 5, 0, "max-age=5, s-maxage=60"),
            ("Cache-Control: no-store", 300, 0, "max-age=300, no-store"),
            ("Cache-Control: private=\"a, b\"", 300, 0, "max-age=300, private=\"a, b\""),
        ];
        for (before, lifetime, age, want) in rows {
            let mut fields = headers(before);
            let amended = amendment(&[], "", Some(lifetime)).apply(&mut fields, secs(age));
            assert_eq!(fields.get(CACHE_CONTROL).unwrap(), want, "{before}");
            assert_eq!(amended.cache_control(secs(age)).unwrap(), want, "{before}");
            assert!(!fields.contains_key(EXPIRES), "{before}");
        }
        let lift_restrictions =
            RuleEdits { lift_restrictions: true, ..amendment(&[], "", Some(300)) };
        let mut fields = headers("Cache-Control: no-store, private, no-cache, no-transform");
        lift_restrictions.apply(&mut fields, secs(0));
        assert_eq!(fields, headers("Cache-Control: max-age=300, no-transform"));
    }

    #[test]
    fn restores_original_fields_before_a_304() {
        let response = "Cache-Control: max-age=60\nExpires: @5\nETag: \"a\"\nServer: x\nDate: @0";
        let policy = Policy::cdn();
        let mut head = store(response, &policy).unwrap();
        let before = head.headers.clone();
        let amendment = amendment(&["server"], "Cache-Control: no-store\nX-A: 1", Some(5));
        head.apply_edits(&amendment);
        assert_eq!(head.headers.get(CACHE_CONTROL).unwrap(), "max-age=5, no-store");
        assert_eq!(head.original_headers(), before);
        head.apply_edits(&amendment); // again, as a newer set of rules would
        assert_eq!(head.original_headers(), before);

        let fresh = update(&head, "", "X-B: 2\nDate: @70", &policy, 70).unwrap();
        assert_eq!(fresh.lifetime, secs(60), "the origin's own field governs");
        assert!(fresh.headers.contains_key("server") && !fresh.headers.contains_key("x-a"));
        assert_eq!(fresh.ttl(at(70)), 60);
    }
}
