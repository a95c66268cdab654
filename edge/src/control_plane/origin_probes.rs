//! Finds out whether only this edge has lost its origin, so that its clients can go to another.
//!
//! An edge whose requests get no response probes the origin, and reports a failure in its
//! heartbeats. The replicas then have all edges probe it. They steer clients away only if one
//! succeeds: an edge without traffic knows nothing about the origin.
//!
//! # Invariants
//! - No probe is sent while origins respond to every edge, and at most one at a time.
//! - An edge reports a failure only if its own requests have failed, and no other origin has
//!   responded since: one site must not move the clients of all others. From then on its probes
//!   count as requests, because it has no clients left to notice a relapse.

use std::sync::Arc;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::OriginProbe;
use meridian_edge_proxy::state::Edge;
use meridian_edge_upstream::health_check::is_reachable;
use meridian_edge_upstream::server::Upstream;
use parking_lot::Mutex;
use tokio::time::sleep;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Probes start when a request has had no response for this long.
const MIN_SILENCE: Duration = Duration::from_secs(3);
/// Successes in a row that are reported. After an outage of the origin itself, the other edges need
/// this time to withdraw their reports.
const MIN_SUCCESSES: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct OriginProbes {
    /// The origin that the control plane wants probed.
    pub(crate) requested: Mutex<Option<String>>,
    /// What heartbeats report.
    pub(crate) result: Mutex<Option<OriginProbe>>,
}

impl OriginProbes {
    /// Probes until it is dropped.
    pub(crate) async fn run(&self, edge: &Edge) -> ! {
        let mut last_origin = String::new();
        let mut successes = 0;
        let mut has_reported_failure = false;
        loop {
            sleep(sys::align_period(PROBE_INTERVAL)).await;
            let mut origins = edge.list_upstreams();
            origins.retain(|origin| !origin.is_shield && origin.directory.is_none());
            let silent = list_silent_origins(edge, &origins);
            let Some(origin) = silent.first().copied().or_else(|| self.find_requested(&origins))
            else {
                successes = 0;
                has_reported_failure = false;
                *self.result.lock() = None;
                continue;
            };
            if last_origin != origin.name {
                last_origin.clone_from(&origin.name);
                successes = 0;
                has_reported_failure = false;
            }
            if has_reported_failure {
                origin.silence.record_request(edge.clock.mono());
            }
            let mut reachable = is_reachable(origin).await;
            // An origin that serves only some regions must not hide that the next one works.
            if !reachable && let [_, .., last] = silent[..] {
                reachable = is_reachable(last).await;
                has_reported_failure &= !reachable;
            }
            if reachable {
                successes += 1;
                origins.iter().for_each(|origin| origin.silence.forget_unanswered());
            } else {
                successes = 0;
            }
            let is_reported =
                if reachable { successes >= MIN_SUCCESSES } else { !silent.is_empty() };
            has_reported_failure |= is_reported && !reachable;
            *self.result.lock() =
                is_reported.then(|| OriginProbe { origin: origin.name.clone(), reachable });
        }
    }

    fn find_requested<'o>(&self, origins: &'o [Arc<Upstream>]) -> Option<&'o Arc<Upstream>> {
        let requested = self.requested.lock();
        let name = requested.as_ref()?;
        origins.iter().find(|origin| origin.name == *name)
    }
}

/// The origins with a request after which no origin has responded, the oldest first.
fn list_silent_origins<'o>(edge: &Edge, origins: &'o [Arc<Upstream>]) -> Vec<&'o Arc<Upstream>> {
    let now = edge.clock.mono();
    let settings = edge.settings();
    let peers = edge.peers.load();
    let shields = peers.select_shields(&settings.shields).all();
    let needs_origin = !shields.iter().any(|shield| shield.guard.is_up(now));
    let last_response = origins.iter().filter_map(|origin| origin.silence.last_response()).max();
    let mut silent = Vec::new();
    for origin in origins {
        let Some(since) = origin.silence.find_unanswered() else { continue };
        if !needs_origin || last_response > Some(since) {
            origin.silence.forget_unanswered(); // its next request starts again
        } else if now >= since + MIN_SILENCE {
            silent.push((since, origin));
        }
    }
    silent.sort_by_key(|(since, _)| *since);
    silent.into_iter().map(|(_, origin)| origin).collect()
}
