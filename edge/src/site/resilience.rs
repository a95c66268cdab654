//! How a site handles failing origins, prepared once per site. A profile only sets defaults.

use std::time::Duration;

use meridian_config::edge::{Profile, Site};
use meridian_config::units::HumanDuration;

use crate::upstream::resilience::choice::Rule;

/// Longer than most responses take, shorter than most people's patience.
const STALE_PATIENCE: Duration = Duration::from_secs(1);
/// One request per second for a failing URL; a repaired one is noticed within a second.
const FAILURE_LIFETIME: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Resilience {
    /// Number of primary origins; these come first.
    pub(crate) own_origins: usize,
    pub(crate) choice: Rule,
    /// Whether retries and breakers are on for origins that do not set them.
    pub(crate) is_on: bool,
    /// Time limit for the response head, whatever the limits of the origins.
    pub(crate) total: Duration,
    /// How long a client waits if a stale response is available; `None`: without a limit of its
    /// own.
    pub(crate) serve_stale_after: Option<Duration>,
    /// How long a failed fetch answers further requests for the same URL.
    pub(crate) failure_ttl: Duration,
}

impl Resilience {
    pub(crate) fn of(site: &Site) -> Self {
        let (is_on, patience, failures) = match site.profile {
            Profile::Cdn => (true, Some(STALE_PATIENCE), FAILURE_LIFETIME),
            Profile::Rfc => (false, None, Duration::ZERO),
        };
        Self {
            own_origins: site.primary_origins().count(),
            choice: Rule { spreads: site.spread, panic_threshold: site.panic_threshold.get() },
            is_on: site.resilience.unwrap_or(is_on),
            total: site.total_timeout.map_or(Duration::MAX, HumanDuration::get),
            serve_stale_after: site.serve_stale_after.map(HumanDuration::get).or(patience),
            failure_ttl: site.failure_ttl.map_or(failures, HumanDuration::get),
        }
    }
}
