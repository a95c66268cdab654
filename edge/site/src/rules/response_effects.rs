//! The effects of the matching rules on one response.

use std::borrow::Cow;

use http::HeaderMap;
use http::header::SET_COOKIE;
use meridian_edge_semantics::header_edits::RuleEdits;
use meridian_edge_semantics::policy::Policy;

#[derive(Debug, Clone)]
pub struct ResponseEffects {
    /// The site's policy with the changes by rules.
    pub policy: Policy,
    /// Header edits that apply only to the response sent to clients.
    pub edits: RuleEdits,
    /// Whether `Set-Cookie` is removed.
    pub strips_cookie: bool,
}

impl ResponseEffects {
    /// Whether the rules send each request to the origin.
    pub fn forbids_reuse(&self) -> bool {
        let overrides = &self.policy.overrides;
        overrides.bypass || overrides.lifetime.is_some_and(|ttl| ttl.is_zero())
    }

    /// The effects if no rule matches.
    pub fn none(policy: &Policy) -> Self {
        let policy = policy.clone();
        let edits = RuleEdits::default();
        Self { policy, edits, strips_cookie: false }
    }

    /// A view of `headers` without the headers that no client may get.
    pub fn filter_headers<'f>(&self, headers: &'f HeaderMap) -> Cow<'f, HeaderMap> {
        let mut filtered = Cow::Borrowed(headers);
        if self.strips_cookie && headers.contains_key(SET_COOKIE) {
            self.strip_headers(filtered.to_mut());
        }
        filtered
    }

    /// Removes the headers that no client may get.
    pub fn strip_headers(&self, headers: &mut HeaderMap) {
        if self.strips_cookie {
            headers.remove(SET_COOKIE);
        }
    }
}
