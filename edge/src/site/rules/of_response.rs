//! The effects of the matching rules on one response.

use std::borrow::Cow;

use http::HeaderMap;
use http::header::SET_COOKIE;
use meridian_edge_rules::amend::Amendment;
use meridian_edge_rules::policy::Policy;

/// See the module.
#[derive(Debug, Clone)]
pub(crate) struct OfResponse {
    /// The site's policy with the changes by rules.
    pub(crate) policy: Policy,
    /// Changes for clients only.
    pub(crate) amendment: Amendment,
    /// Whether `Set-Cookie` is removed.
    pub(crate) strips_cookie: bool,
}

impl OfResponse {
    /// Without a matching rule.
    pub(crate) fn none(policy: &Policy) -> Self {
        let (policy, amendment) = (policy.clone(), Amendment::default());
        Self { policy, amendment, strips_cookie: false }
    }

    /// `fields` without those that no client may get.
    pub(crate) fn kept<'f>(&self, fields: &'f HeaderMap) -> Cow<'f, HeaderMap> {
        let mut kept = Cow::Borrowed(fields);
        if self.strips_cookie && fields.contains_key(SET_COOKIE) {
            self.strip(kept.to_mut());
        }
        kept
    }

    /// Removes the fields that no client may get.
    pub(crate) fn strip(&self, fields: &mut HeaderMap) {
        if self.strips_cookie {
            fields.remove(SET_COOKIE);
        }
    }
}
