//! The layers of a site, compiled once from its rules.
//!
//! All rules that match a request count, in their order; of several that set the same layer, the last one.

use meridian_config::site_rule::SiteRule;
use meridian_config::site_rule::forward_auth::AuthScope;

use crate::cors::Cors;
use crate::limit::decide::Limits;
use crate::networks::Networks;
use crate::passwords::Passwords;
use crate::redirect::Redirect;
use crate::redirect_table::RedirectTable;
use crate::respond::Respond;
use crate::rewrite::Rewrite;
use crate::signature::Signed;

/// What one rule sets. `Some(None)`: it cancels what an earlier rule has set.
#[derive(Debug, Default)]
pub struct Layers {
    /// Where clients may come from.
    pub networks: Option<Option<Networks>>,
    /// Which web pages may read responses.
    pub cors: Option<Option<Cors>>,
    /// How often a client may ask.
    pub limits: Option<Option<Limits>>,
    /// Signed URLs and cookies.
    pub signed: Option<Option<Signed>>,
    /// Basic authentication.
    pub passwords: Option<Option<Passwords>>,
    /// Forward auth for all requests. The edge has its settings.
    pub auth: Option<Option<()>>,
    /// The same for misses. It is a layer of its own, so that it never replaces the other.
    pub miss_auth: Option<Option<()>>,
    /// A fixed response that refuses clients.
    pub block: Option<Option<Respond>>,
    /// Another URL for the client.
    pub redirect: Option<Option<Redirect>>,
    /// Other URLs for single paths.
    pub redirects: Option<RedirectTable>,
    /// Any other fixed response.
    pub respond: Option<Option<Respond>>,
    /// Another path for key and origin.
    pub rewrite: Option<Option<Rewrite>>,
}

impl Layers {
    /// The layers of a checked rule, whose paths are normalised as in cache keys. `spelled` does that.
    pub fn of(rule: &SiteRule, spelled: impl Fn(&str) -> String) -> Self {
        let respond = rule.respond.as_ref().map(Respond::new);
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
            signed: rule.signed.as_ref().map(Signed::new),
            passwords: rule.basic_auth.as_ref().map(Passwords::new),
            redirect: rule.redirect.as_ref().map(|to| Redirect::new(to, &rule.when)),
            redirects: rule.redirects.as_ref().map(|table| RedirectTable::new(table, spelled)),
            block: respond.clone().map(|respond| respond.filter(Respond::is_refusal)),
            respond: respond.map(|respond| respond.filter(|respond| !respond.is_refusal())),
            // That of a route applies later, on the way to its origin.
            rewrite: rule
                .rewrite
                .as_deref()
                .map(|to| Rewrite::new(to, &rule.when).filter(|_| !rule.is_route())),
        }
    }

    /// Goes on with what the same rule has counted `before` a change of the site.
    pub fn go_on_after(&mut self, before: &Self) {
        if let (Some(Some(limits)), Some(Some(before))) = (&mut self.limits, &before.limits) {
            limits.go_on_after(before);
        }
    }

    /// Whether the rule has no layer.
    pub fn is_empty(&self) -> bool {
        self.redirects.is_none() && self.is_at_most_table()
    }

    /// Whether it has no layer other than a table of redirects.
    pub fn is_at_most_table(&self) -> bool {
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
