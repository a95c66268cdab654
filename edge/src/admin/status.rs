//! `GET /v1/status`: the counters behind `/metrics` as one small JSON object.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::header::HOST;
use http::{HeaderMap, Uri};
use meridian_control_node::sys::handover::is_predecessor_draining;
use meridian_control_wire::edge_status::{
    BreakerStatus, CacheStatus, ControlStatus, EdgeStatus, OriginError, OriginStatus, PurgeStatus,
    RequestCounts, SiteStatus,
};
use meridian_control_wire::seed::Timestamp;
use meridian_control_wire::traffic::Cause;
use meridian_edge_base::sys::process_metrics;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::state::{Edge, problems};
use meridian_edge_proxy::tls::unix_time;
use meridian_edge_proxy::traffic::outcome::Outcome;
use meridian_edge_upstream::resilience::breaker::TransitionReason;
use meridian_edge_upstream::server::Upstream;

use crate::admin::disk_metrics;
use crate::admin::metrics::estimate::HitRatioEstimates;
use crate::admin::metrics::load;

/// The origins that reports check: those of sites. Behind a working shield, only those that this edge
/// has used itself, as a firewall may admit only shields.
pub(crate) fn list_checked_origins(edge: &Edge) -> Vec<Arc<Upstream>> {
    let now = edge.clock.mono();
    let settings = edge.settings();
    let peers = edge.peers.load();
    let shields = peers.select_shields(&settings.shields).all();
    let has_shield = shields.iter().any(|shield| shield.guard.is_up(now));
    let sites = edge.sites.load();
    let mut names = HashSet::new();
    let mut origins = Vec::new();
    for origin in sites.all().iter().flat_map(|site| site.origins.iter()) {
        let is_needed = !has_shield || load(&origin.counters.requests) > 0;
        if !origin.is_shield && is_needed && names.insert(&origin.name) {
            origins.push(Arc::clone(origin));
        }
    }
    origins
}

/// The current state of `edge`; `ready` as in `/readyz`.
pub(crate) fn build_status(edge: &Edge, ready: bool) -> EdgeStatus {
    let cache = edge.store.stats();
    let sites: Vec<SiteStatus> =
        edge.sites.load().all().iter().map(|site| build_site_status(site)).collect();
    let connections = edge.counters.connections.load(Ordering::Relaxed);
    let HitRatioEstimates { by_memory, by_disk } = HitRatioEstimates::for_edge(edge);
    let uptime = edge.clock.mono().saturating_duration_since(edge.started_at);
    let checked = list_checked_origins(edge);
    let checked: HashSet<_> = checked.iter().map(|origin| &origin.name).collect();
    EdgeStatus {
        name: edge.name.clone(),
        region: edge.region.clone(),
        listen: edge.authorities.first().cloned().unwrap_or_default(),
        site_url: find_site_url(edge),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uptime_seconds: uptime.as_secs_f64(),
        ready,
        problems: problems::list(edge),
        requests: sum_request_counts(&sites),
        clients: edge.count_clients(),
        requests_in_flight: edge.loads.iter().map(|load| load.request_count()).sum(),
        misdirected_requests: load(&edge.counters.misdirected),
        client_connections: u64::try_from(connections).unwrap_or(0),
        sites,
        store: CacheStatus {
            bytes: cache.bytes,
            capacity_bytes: edge.settings().cache.capacity.get(),
            urls: cache.urls,
            evictions: cache.evicted,
            pinned_urls: cache.pinned.0,
        },
        memory: edge.memory.status.lock().clone(),
        disk: edge.disk.as_deref().map(disk_metrics::build_status),
        hit_ratio_estimates: by_memory,
        disk_hit_ratio_estimates: by_disk,
        origins: edge
            .list_upstreams()
            .iter()
            .map(|upstream| build_origin_status(edge, upstream, checked.contains(&upstream.name)))
            .collect(),
        purges: PurgeStatus {
            applied: load(&edge.purger.counters.applied),
            epoch: edge.epochs.current(),
        },
        control: edge.ready_after.is_some().then(|| build_control_status(edge)),
        certificate_expires: edge.certificate.expires_at().map(Timestamp::from_unix),
        has_old_process: is_predecessor_draining(),
        process: process_metrics::status(&edge.runtimes),
    }
}

fn find_site_url(edge: &Edge) -> Option<String> {
    let sites = edge.sites.load();
    let mut headers = HeaderMap::new();
    let scheme = edge.resolve_visit(sites.route_visit(None)?, &mut Uri::default(), &mut headers);
    Some(format!("{scheme}://{}", headers.get(HOST)?.to_str().ok()?))
}

fn build_site_status(site: &Site) -> SiteStatus {
    let mut requests = RequestCounts::default();
    for outcome in Outcome::ALL {
        let count: u64 = site.counters.iter().map(|core| core.read_outcome(outcome)).sum();
        requests.by_outcome.insert(outcome.as_str().to_owned(), count);
        requests.total += count;
        requests.hits += if outcome.is_hit() { count } else { 0 };
    }
    for cause in Cause::ALL {
        let count: u64 = site.counters.iter().map(|core| core.read_cause(cause)).sum();
        requests.by_cause.extend((count > 0).then(|| (cause.name().to_owned(), count)));
    }
    requests.server_errors = site.counters.iter().map(|core| load(&core.server_errors)).sum();
    requests.hit_ratio = hit_ratio(&requests);
    SiteStatus { name: site.name.clone(), requests }
}

/// The sum over all sites.
fn sum_request_counts(sites: &[SiteStatus]) -> RequestCounts {
    let mut total = RequestCounts::default();
    for SiteStatus { requests, .. } in sites {
        total.total += requests.total;
        total.hits += requests.hits;
        total.server_errors += requests.server_errors;
        for (outcome, count) in &requests.by_outcome {
            *total.by_outcome.entry(outcome.clone()).or_default() += count;
        }
        for (cause, count) in &requests.by_cause {
            *total.by_cause.entry(cause.clone()).or_default() += count;
        }
    }
    total.hit_ratio = hit_ratio(&total);
    total
}

fn hit_ratio(requests: &RequestCounts) -> Option<f64> {
    (requests.total > 0).then(|| requests.hits as f64 / requests.total as f64)
}

fn build_origin_status(edge: &Edge, upstream: &Upstream, is_checked: bool) -> OriginStatus {
    let guard = &upstream.guard;
    let now = edge.clock.mono();
    let breaker = guard.breaker(now);
    let changes = TransitionReason::ALL.iter().zip(&guard.counters.changes);
    let failure = guard.counters.last_failure.read();
    let wall = unix_time(edge.clock.now().wall);
    let to_seconds = |time| wall.saturating_sub(now.saturating_duration_since(time)).as_secs();
    OriginStatus {
        name: upstream.name.clone(),
        address: upstream.address.clone(),
        shield: upstream.is_shield,
        up: guard.is_preferred(now),
        breaker: BreakerStatus {
            state: breaker.phase.as_str().to_owned(),
            set: breaker.forced.as_str().to_owned(),
            reason: breaker.last_reason.map(|reason| reason.as_str().to_owned()),
            refusals: load(&guard.counters.rejected),
            probes: breaker.probes,
            changes: changes
                .map(|(cause, count)| (cause.as_str().to_owned(), load(count)))
                .collect(),
        },
        requests: load(&guard.counters.requests),
        attempts: load(&upstream.counters.requests),
        retries: load(&guard.counters.retried),
        retries_denied: load(&guard.counters.retries_denied),
        replays: load(&guard.counters.replayed),
        failures: upstream.counters.errors.iter().map(load).sum(),
        requests_in_flight: upstream.bulkhead.in_flight().into(),
        requests_waiting: upstream.count_waiting().into(),
        body_bytes: load(&upstream.counters.body_bytes),
        latency_seconds: guard.latency(0.5).map(|time| time.as_secs_f64()),
        failing_since: failure.as_ref().and_then(|failure| failure.failing_since).map(to_seconds),
        reached_at: upstream.check.find_success(now).map(to_seconds),
        check_failed: upstream.check.has_failed(&guard.counters.last_failure, now),
        check_skipped: !is_checked,
        last_error: failure.map(|failure| OriginError {
            kind: failure.kind.to_owned(),
            message: failure.message,
            at: to_seconds(failure.at),
        }),
    }
}

fn build_control_status(edge: &Edge) -> ControlStatus {
    let lease = edge.lag.lease_left(edge.clock.mono());
    ControlStatus {
        reachable: load(&edge.counters.control_reachable) == 1,
        refused: edge.counters.control_rejection.lock().clone(),
        stream_open: load(&edge.counters.stream_open) == 1,
        staleness_seconds: edge.control_staleness().map(|staleness| staleness.as_secs_f64()),
        lease_seconds: lease.map(|remaining| remaining.as_secs_f64()),
    }
}
