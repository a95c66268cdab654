//! What visitors get at this front door, for its status and its polls.
//!
//! Edges count the requests that reach them, so only the others are counted here.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use http::{HeaderMap, HeaderName, StatusCode};
use meridian_config::control::Front;
use meridian_config::units::Region;
use meridian_control_node::sys;
use meridian_control_steering::nearest_edge::{EdgeLoads, EdgeMap};
use meridian_control_steering::settings::SteeringSettings;
use meridian_control_wire::front_report::{FAILURE_SECONDS, FrontReport};
use meridian_control_wire::uncounted::UNCOUNTED;
use parking_lot::{Mutex, MutexGuard};

const UNCOUNTED_HEADER: HeaderName = HeaderName::from_static(UNCOUNTED);

#[derive(Debug, Default)]
pub(crate) struct VisitorTracker {
    /// By seconds since 1970.
    failures: Mutex<BTreeMap<u64, u64>>,
    /// The proxy can connect to none of the usable edges.
    pub(crate) is_proxy_cut_off: AtomicBool,
}

/// Whether a request is a visitor's, and not a check by `meridian status` or the console.
pub(crate) fn is_visitor(headers: &HeaderMap) -> bool {
    !headers.contains_key(UNCOUNTED_HEADER)
}

impl VisitorTracker {
    /// Counts an error response that this front door has made for a visitor.
    pub(crate) fn count_error(&self, status: StatusCode) {
        if status.is_server_error() {
            let now = sys::wall().as_secs();
            *self.lock_failures(now).entry(now).or_default() += 1;
        }
    }

    fn lock_failures(&self, now: u64) -> MutexGuard<'_, BTreeMap<u64, u64>> {
        let mut failures = self.failures.lock();
        failures.retain(|second, _| second.abs_diff(now) < FAILURE_SECONDS);
        failures
    }

    pub(crate) fn build_report(
        &self,
        config: &Front,
        steering: &SteeringSettings,
        map: &EdgeMap,
    ) -> FrontReport {
        FrontReport {
            name: config.name.clone(),
            poll_ms: sys::millis(config.poll.get()),
            has_edge: map.is_usable() && !self.is_proxy_cut_off.load(Ordering::Relaxed),
            sole_region: find_sole_region(steering, map),
            failures: self.lock_failures(sys::wall().as_secs()).clone(),
        }
    }
}

/// The region that gets all visitors although others are usable, because nothing locates them.
fn find_sole_region(steering: &SteeringSettings, map: &EdgeMap) -> Option<Region> {
    let has_locations = steering.trust_from || !steering.prefixes.is_empty();
    if has_locations || map.regions().filter(|(_, is_usable)| *is_usable).count() < 2 {
        return None;
    }
    let client = steering.locate_default(map)?;
    let (group, _) = map.choose_edge(&client, "", &mut EdgeLoads::new(sys::now()), |_| true)?;
    Some(group.region.clone())
}
