//! The access control layers of a site, compiled once from its rules.
//!
//! All rules that match a request apply, in order. If several set the same layer, the last one
//! wins. Rate limits and the lists of `networks` add up instead.

use meridian_config::site_rule::SiteRule;
use meridian_config::site_rule::forward_auth::AuthScope;

use crate::basic_auth::BasicAuthUsers;
use crate::cors::Cors;
use crate::limit::decide::Limits;
use crate::networks::Networks;
use crate::redirect::Redirect;
use crate::redirect_table::RedirectTable;
use crate::respond::FixedResponse;
use crate::rewrite::Rewrite;
use crate::signature::SignaturePolicy;

/// The access control features ("layers") that one rule sets. `Some(None)` cancels the setting of
/// an earlier rule.
#[derive(Debug, Default)]
pub struct Layers {
    /// Allowed and denied networks and countries.
    pub networks: Option<Option<Networks>>,
    /// CORS settings.
    pub cors: Option<Option<Cors>>,
    /// Rate limits.
    pub limits: Option<Option<Limits>>,
    /// Signed URLs and cookies.
    pub signed: Option<Option<SignaturePolicy>>,
    /// Basic authentication.
    pub passwords: Option<Option<BasicAuthUsers>>,
    /// Forward auth for all requests. Its settings are stored by the edge.
    pub auth: Option<Option<()>>,
    /// Forward auth for cache misses. It is a separate layer, so that it never replaces `auth`.
    pub miss_auth: Option<Option<()>>,
    /// A fixed response that rejects clients (status 400 or above).
    pub block: Option<Option<FixedResponse>>,
    /// A redirect.
    pub redirect: Option<Option<Redirect>>,
    /// A table of exact redirects.
    pub redirects: Option<RedirectTable>,
    /// Any other fixed response.
    pub respond: Option<Option<FixedResponse>>,
    /// Rewrites the path for the cache key and the origin.
    pub rewrite: Option<Option<Rewrite>>,
}

impl Layers {
    /// Compiles a validated rule. `normalize` normalises paths as in cache keys.
    pub fn from_rule(rule: &SiteRule, normalize: impl Fn(&str) -> String) -> Self {
        let respond = rule.respond.as_ref().map(FixedResponse::new);
        let auth = |on| {
            let auth = rule.forward_auth.as_ref().filter(|auth| auth.replaces(on))?;
            Some(auth.url.as_ref().map(drop))
        };
        Self {
            auth: auth(AuthScope::All),
            miss_auth: auth(AuthScope::Misses),
            networks: rule.networks.as_ref().map(Networks::new),
            cors: rule.cors.as_ref().map(Cors::new),
            limits: rule
                .rate_limits
                .as_deref()
                .map(|limits| Limits::new(rule.name.as_str(), limits)),
            signed: rule.signed.as_ref().map(SignaturePolicy::new),
            passwords: rule.basic_auth.as_ref().map(BasicAuthUsers::new),
            redirect: rule.redirect.as_ref().map(|to| Redirect::new(to, &rule.when)),
            redirects: rule.redirects.as_ref().map(|table| RedirectTable::new(table, normalize)),
            block: respond.clone().map(|respond| respond.filter(FixedResponse::is_rejection)),
            respond: respond.map(|respond| respond.filter(|respond| !respond.is_rejection())),
            // The rewrite of a route applies later, when the request is sent to its origin.
            rewrite: rule
                .rewrite
                .as_deref()
                .map(|to| Rewrite::new(to, &rule.when).filter(|_| !rule.is_route())),
        }
    }

    /// Takes over the rate limit counters of the same rule from before a config change.
    pub fn inherit_counters(&mut self, previous: &Self) {
        if let (Some(Some(limits)), Some(Some(previous))) = (&mut self.limits, &previous.limits) {
            limits.inherit_counters(previous);
        }
    }

    /// Whether the rule has no layer.
    pub fn is_empty(&self) -> bool {
        self.redirects.is_none() && self.has_only_redirect_table()
    }

    /// Whether the rule has no layer other than a redirect table.
    pub fn has_only_redirect_table(&self) -> bool {
        let Self {
            networks,
            cors,
            limits,
            signed,
            passwords,
            auth,
            miss_auth,
            block,
            redirect,
            redirects: _,
            respond,
            rewrite,
        } = self;
        networks.is_none()
            && cors.is_none()
            && limits.is_none()
            && signed.is_none()
            && passwords.is_none()
            && auth.is_none()
            && miss_auth.is_none()
            && block.is_none()
            && redirect.is_none()
            && respond.is_none()
            && rewrite.is_none()
    }
}
