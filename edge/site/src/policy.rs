//! Applies the keys of a site to the defaults of its profile.

use meridian_config::edge::{Profile, Site as SiteConfig};
use meridian_edge_semantics::policy::{NegativeTtls, Policy};

/// The cache policy from the configuration of a site.
pub(crate) fn build_policy(site: &SiteConfig) -> Policy {
    let mut policy = match site.profile {
        Profile::Cdn => Policy::cdn(),
        Profile::Rfc => Policy::rfc(),
    };
    policy.default_lifetime = site.default_ttl.map(|lifetime| lifetime.get());
    if let Some(max) = site.heuristic_max {
        policy.heuristic_max = max.get();
    }
    if let Some(stores) = site.store_set_cookie {
        policy.store_set_cookie = stores;
    }
    if let Some(stores) = site.store_provoked_errors {
        policy.store_request_errors = stores;
    }
    if let Some(honours) = site.honour_client_directives {
        policy.honour_client_directives = honours;
    }
    if let Some(stale) = site.stale_if_error {
        policy.stale_if_error = stale.get();
    }
    if let Some(max) = site.stale_max {
        policy.stale_max = max.get();
    }
    if let Some(stale) = site.stale_if_disconnected {
        policy.stale_if_disconnected = stale.get();
    }
    if let Some(negative) = &site.negative {
        let ranges = negative
            .iter()
            .map(|(statuses, lifetime)| (statuses.first(), statuses.last(), lifetime.get()));
        policy.negative = NegativeTtls::new(ranges);
    }
    let set = |switch: &mut bool, configured: Option<bool>| *switch = configured.unwrap_or(*switch);
    set(&mut policy.stale_despite_s_maxage, site.stale_with_s_maxage);
    set(&mut policy.targeted, site.obey_cdn_cache_control);
    set(&mut policy.surrogate_control, site.obey_surrogate_control);
    set(&mut policy.store_post, site.store_post);
    policy.store_with_identity = site.store_with_cookies.or(policy.store_with_identity);
    set(&mut policy.serve_with_cookies, site.serve_with_cookies);
    set(&mut policy.language.order_matters, site.language_order);
    set(&mut policy.language.match_content, site.match_content_language);
    if let Some(fraction) = site.heuristic_fraction {
        policy.heuristic_fraction = fraction.get();
        policy.guess_only_assets &= fraction.get() == 0.0;
    }
    policy.overrides.memory_only = site.disk == Some(false);
    policy
}
