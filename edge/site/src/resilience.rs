//! How a site handles failing origins, prepared once per site. A profile only sets defaults.

use std::time::Duration;

use meridian_config::edge::{Profile, Site};
use meridian_config::origin_url::OriginRef;
use meridian_config::units::HumanDuration;
use meridian_edge_upstream::resilience::load_balancing::BalancingPolicy;

/// Longer than most responses take, so an origin that has recovered can answer.
const DEFAULT_HANG_WAIT: Duration = Duration::from_secs(1);
/// One request per second for a failing URL; a repaired one is noticed within a second.
const DEFAULT_FAILURE_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, PartialEq)]
pub struct SiteResilience {
    /// Number of primary origins; these come first.
    pub primary_count: usize,
    /// The index of the site's `fallback_origin` among its origins.
    pub fallback: Option<usize>,
    /// The same for each rule; empty if no rule has a `fallback_origin`.
    pub(crate) rule_fallbacks: Box<[Option<usize>]>,
    pub balancing: BalancingPolicy,
    /// Whether retries and breakers are on for origins that do not set them.
    pub is_enabled: bool,
    /// Timeout for the response head, regardless of the origins' timeouts.
    pub total_timeout: Duration,
    /// How long a client waits if a stale response is available; `None`: no separate limit applies.
    pub serve_stale_after: Option<Duration>,
    /// The same while the whole origin hangs; `None`: no cached response replaces a hung request.
    pub hang_wait: Option<Duration>,
    /// How long a failed fetch is cached for further requests for the same URL.
    pub failure_ttl: Duration,
}

impl SiteResilience {
    pub fn from_config(site: &Site) -> Self {
        let (is_enabled, hang_wait, failure_ttl) = match site.profile {
            Profile::Cdn => (true, Some(DEFAULT_HANG_WAIT), DEFAULT_FAILURE_TTL),
            Profile::Rfc => (false, None, Duration::ZERO),
        };
        let serve_stale_after = site.serve_stale_after.map(HumanDuration::get);
        let origins = site.ordered_origins();
        let find = |name: Option<&OriginRef>| origins.iter().position(|other| Some(*other) == name);
        let has_fallbacks = site.rule.iter().any(|rule| rule.fallback_origin.is_some());
        let rules = site.rule.iter().filter(|_| has_fallbacks);
        Self {
            primary_count: site.primary_origins().count(),
            fallback: find(site.fallback_origin.as_ref()),
            rule_fallbacks: rules.map(|rule| find(rule.fallback_origin.as_ref())).collect(),
            balancing: BalancingPolicy {
                spreads: site.spread,
                panic_threshold: site.panic_threshold.get(),
            },
            is_enabled: site.resilience.unwrap_or(is_enabled),
            total_timeout: site.total_timeout.map_or(Duration::MAX, HumanDuration::get),
            serve_stale_after,
            hang_wait: serve_stale_after.or(hang_wait),
            failure_ttl: site.failure_ttl.map_or(failure_ttl, HumanDuration::get),
        }
    }
}
