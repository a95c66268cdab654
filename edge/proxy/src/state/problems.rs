//! The current problems of this edge, for `GET /v1/status` and for heartbeats.
//!
//! Nearly every problem is derived from the current state, so it clears with its cause. To add one,
//! call `problems.add` from [`list`], and document its code in the manual
//! (`operate/troubleshooting.md`).

use std::fmt;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_control_client::traces;
use meridian_control_wire::edge_status::MemoryPressure;
use meridian_control_wire::node_problem::{NodeProblem, Problems, summarize};
use meridian_edge_disk::DiskState;
use meridian_edge_upstream::bypasses::BypassCause;
use meridian_edge_upstream::resilience::breaker::{BreakerPhase, ForcedState};

use crate::downstream::error_window::ErrorCounts;
use crate::downstream::problem_tracker::{ProblemHistory, SiteWindows};
use crate::function_runtime::activity::FunctionOutcome;
use crate::function_runtime::version::short_name;
use crate::site::Site;
use crate::site::function::SiteFunction;
use crate::state::Edge;
use crate::tls::unix_time;

/// A shorter disconnection is not reported: an election, or a switch to another replica, takes less
/// time.
const RECONNECT_TIME: Duration = Duration::from_secs(3);
/// How long an incomplete handover is reported.
const HANDOVER_REPORT_TIME: Duration = Duration::from_secs(300);
/// The default of `max_control_lag`.
const MAX_PURGE_LAG: Duration = Duration::from_secs(10);

/// The current problems of `edge`. Takes time in proportion to the number of sites.
pub fn list(edge: &Edge) -> Vec<NodeProblem> {
    let tracker = &edge.counters.problems;
    let mut problems = Problems::default();
    let mut history = tracker.history.lock();
    let now = edge.clock.mono();
    check_control(edge, &mut history, now, &mut problems);
    tracker.list_raised(now, &mut problems);
    for (code, message) in tracker.reloader.get().into_iter().flat_map(|reloads| reloads.problems())
    {
        problems.add(code, "", message);
    }
    check_sites(edge, &mut history, now, &mut problems);
    check_upstreams(edge, &mut history, now, &mut problems);
    check_limits(edge, now, &mut problems);
    check_bypasses(edge, now, &mut problems);
    check_handover(edge, now, &mut problems);
    check_memory(edge, &mut problems);
    check_disk(edge, &mut problems);
    check_certificates(edge, &mut problems);
    check_files(edge, &mut problems);
    check_telemetry(edge, &mut history, now, &mut problems);
    problems.into_list()
}

/// Samples the counters, and updates what heartbeats report. Call it every second.
pub fn refresh(edge: &Edge) {
    let summary = summarize(&list(edge));
    *edge.counters.problems.summary.lock() = summary;
}

fn check_control(edge: &Edge, history: &mut ProblemHistory, now: Instant, problems: &mut Problems) {
    if edge.ready_after.is_none() {
        return;
    }
    let counters = &edge.counters;
    let is_reachable = counters.control_reachable.load(Ordering::Relaxed) == 1;
    let is_connected = is_reachable && counters.stream_open.load(Ordering::Relaxed) == 1;
    history.disconnected = (!is_connected).then(|| history.disconnected.unwrap_or(now));
    let age = |time: Instant| now.saturating_duration_since(time);
    let is_lost = history.disconnected.is_some_and(|since| age(since) >= RECONNECT_TIME);
    let lag = edge.control_staleness().unwrap_or_else(|| age(edge.started_at));
    // Allow for the heartbeat interval: the lag grows until the next ping.
    let interval = counters.problems.reloader.get().and_then(|reloads| {
        reloads.try_inspect(|config| Some(config.control.as_ref()?.heartbeat_interval.get()))?
    });
    if let Some(reason) = &*counters.control_rejection.lock() {
        problems.add("control_refused", "", format!("the control plane refuses it: {reason}"));
    } else if is_lost && !is_reachable {
        problems.add("control_unreachable", "", "no control replica answers: it gets no purges");
    } else if is_lost {
        problems.add("purge_stream_lost", "", "its change stream is closed: it gets no purges");
    } else if lag > MAX_PURGE_LAG + interval.unwrap_or_default() {
        let message = format!("purges of the last {} s may be missing", lag.as_secs());
        problems.add("purge_lag", "", message);
    }
}

/// Displays error counts like `5 of the last 20`.
struct ErrorRatio(ErrorCounts);

impl fmt::Display for ErrorRatio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of the last {}", self.0.errors, self.0.total)
    }
}

fn check_sites(edge: &Edge, history: &mut ProblemHistory, now: Instant, problems: &mut Problems) {
    let sites = edge.sites.load();
    let mut all = ErrorCounts::default();
    // Moving the entries drops those of removed sites.
    let mut previous = std::mem::take(&mut history.sites);
    history.sites.reserve(previous.len());
    for site in sites.all() {
        let existing = previous.remove_entry(&site.name);
        let (name, mut windows) =
            existing.unwrap_or_else(|| (site.name.clone(), Default::default()));
        all.add(check_responses(site, &mut windows, now, problems));
        if let Some(function) = &site.function {
            check_function(edge, &site.name, function, problems);
            let recent = windows.function.sample(count_calls(function), now);
            if recent.is_high() {
                let message = format_args!("{} calls of its function failed", ErrorRatio(recent));
                problems.add("function_failing", &site.name, message);
            }
        }
        history.sites.insert(name, windows);
    }
    // Errors may be spread so widely that no single site has enough.
    let recent = history.all_sites.sample(all, now);
    if recent.is_high() && !problems.has("server_errors") {
        problems.add(
            "server_errors",
            "",
            format_args!("{} responses were 5xx", ErrorRatio(recent)),
        );
    }
}

/// Reports a high rate of errors or stale responses. Returns the total responses and server errors
/// of `site`.
fn check_responses(
    site: &Site,
    windows: &mut SiteWindows,
    now: Instant,
    problems: &mut Problems,
) -> ErrorCounts {
    let mut total = 0;
    let mut errors = 0;
    let mut stale = 0;
    for core in site.counters.iter() {
        errors += core.server_errors.load(Ordering::Relaxed);
        stale += core.stale_for_errors.load(Ordering::Relaxed);
        total += core.requests();
    }
    let recent = windows.server_errors.sample(ErrorCounts { total, errors }, now);
    if recent.is_high() {
        let message = format_args!("{} responses were 5xx", ErrorRatio(recent));
        problems.add("server_errors", &site.name, message);
    }
    let recent = windows.stale.sample(ErrorCounts { total, errors: stale }, now);
    if recent.is_high() {
        let message =
            format_args!("{} responses were stale: its origin failed", ErrorRatio(recent));
        problems.add("serving_stale", &site.name, message);
    }
    ErrorCounts { total, errors }
}

fn count_calls(function: &SiteFunction) -> ErrorCounts {
    let mut calls = ErrorCounts::default();
    for (_version, counters) in function.activity.versions() {
        for outcome in FunctionOutcome::ALL {
            let total = counters.get(outcome);
            calls.add(ErrorCounts {
                total,
                errors: if outcome == FunctionOutcome::Answered { 0 } else { total },
            });
        }
    }
    calls
}

/// Reports function code that is missing or does not load. A new site is accepted even if its code
/// cannot be used.
fn check_function(edge: &Edge, site: &str, function: &SiteFunction, problems: &mut Problems) {
    let code_store = &edge.functions.code_store;
    for code in function.config.code_names() {
        if let Some(load_error) = code_store.load_error(code) {
            let message =
                format_args!("its function {} cannot be loaded: {load_error}", short_name(code));
            problems.add("function_rejected", site, message);
        } else if code_store.get(code).is_none() {
            let message = format_args!("the code {} of its function is missing", short_name(code));
            problems.add("function_rejected", site, message);
        }
    }
    if let Some(error) = function.watched_file().and_then(|saved| saved.describe_error()) {
        problems.add("function_rejected", site, error);
    }
}

fn check_upstreams(
    edge: &Edge,
    history: &mut ProblemHistory,
    now: Instant,
    problems: &mut Problems,
) {
    let mut previous = std::mem::take(&mut history.breakers);
    for upstream in &edge.list_upstreams() {
        let name = &upstream.name;
        let guard = &upstream.guard;
        let role = if upstream.is_shield { "shield" } else { "origin" };
        let breaker = guard.breaker(now);
        let changes = guard.counters.changes.iter().map(|count| count.load(Ordering::Relaxed));
        let mut window = previous.remove(name).unwrap_or_default();
        // Without traffic, a breaker stays half-open long after its origin has recovered.
        let has_changed = window.sample_increase(changes.sum(), now) > 0;
        history.breakers.insert(name.clone(), window);
        let has_failed = has_changed && breaker.last_reason.is_some(); // none after an operator set `auto`
        // Consult the connection check too, since only a request would end a half-open breaker or a
        // hang.
        let failures = &guard.counters.last_failure;
        let has_returned = upstream.check.has_returned(failures, now);
        if breaker.forced == ForcedState::Open {
            let message = format_args!("an operator has opened the circuit breaker of this {role}");
            problems.add("breaker_open", name, message);
        } else if breaker.phase == BreakerPhase::Open
            || breaker.phase == BreakerPhase::HalfOpen && has_failed && !has_returned
        {
            let exception = if breaker.passes_clients {
                "; requests without a stale response still pass"
            } else {
                ""
            };
            let message =
                format_args!("this {role} fails, and its circuit breaker is open{exception}");
            problems.add("breaker_open", name, message);
        }
        if !guard.is_up(now) || upstream.restart.is_down() {
            let code = if upstream.is_shield { "shield_unhealthy" } else { "origin_unhealthy" };
            problems.add(code, name, format_args!("health checks or requests to this {role} fail"));
        } else if upstream.check.has_failed(failures, now) {
            problems.add("origin_unhealthy", name, "connections to this origin fail");
        } else if guard.is_unresponsive(now) && !has_returned {
            let message = "this origin hangs: several requests for quick URLs got no response within \
                           breaker.slow_call";
            problems.add("origin_unhealthy", name, message);
        }
        if let Some(error) = upstream.tls.as_ref().and_then(|tls| tls.last_error()) {
            problems.add("file_rejected", name, format_args!("[origin.tls]: {error}"));
        }
    }
    for peer in edge.peers.load().others.iter().filter(|peer| !peer.guard.is_up(now)) {
        let message =
            format_args!("requests to this member of the region at {} fail", peer.address);
        problems.add("peer_unhealthy", &peer.name, message);
    }
}

fn check_limits(edge: &Edge, now: Instant, problems: &mut Problems) {
    for (key, message) in edge.reached_limits.list_recent(now) {
        problems.add("limit_reached", key, message);
    }
    for upstream in edge.list_upstreams().iter().chain(&edge.peers.load().others) {
        for (key, message) in upstream.bulkhead.reached_limits.list_recent(now) {
            let name = &upstream.name;
            let (requests, queue) = upstream.bulkhead.limits();
            let message =
                format_args!("{message}: {name} has up to {requests} slots and a queue of {queue}");
            problems.add("limit_reached", key, message);
        }
    }
}

/// Reports owners and shields that work, but whose cache this edge cannot use.
fn check_bypasses(edge: &Edge, now: Instant, problems: &mut Problems) {
    let settings = edge.settings();
    let peers = edge.peers.load();
    for parent in peers.others.iter().chain(peers.select_shields(&settings.shields).all()) {
        let Some((site, cause)) = parent.bypasses.find_lasting(now) else { continue };
        let reason = match cause {
            BypassCause::SiteMismatch => "the two edges have different versions of it",
            BypassCause::PurgesBehind => "it lacks purges or site changes",
        };
        let message = format_args!("its cache is bypassed for the site {site}: {reason}");
        problems.add("tier_bypassed", &parent.name, message);
    }
}

fn check_handover(edge: &Edge, now: Instant, problems: &mut Problems) {
    if let Some((sibling, at)) = &*edge.handover.incomplete.lock()
        && now < *at + HANDOVER_REPORT_TIME
    {
        let message = "it stopped before its whole cache had moved: see shield.handover_timeout";
        problems.add("handover_incomplete", sibling, message);
    }
}

fn check_memory(edge: &Edge, problems: &mut Problems) {
    let status = edge.memory.status.lock();
    let effect = match status.pressure {
        MemoryPressure::Normal => return,
        MemoryPressure::High => "the cache is below cache.capacity",
        MemoryPressure::Critical => "new connections wait",
    };
    let limit = status.limit_bytes >> 20;
    let source = &status.limit_source;
    let message = format_args!("memory is short, so {effect}; the limit is {limit} MiB ({source})");
    problems.add("memory_pressure", "", message);
}

fn check_disk(edge: &Edge, problems: &mut Problems) {
    let reason = match edge.disk.as_ref().map(|disk| disk.totals().map(|totals| totals.state)) {
        Some(None) => "its folder is in use, or cannot be opened".to_owned(),
        Some(Some(DiskState::Off(reason))) => reason,
        Some(Some(DiskState::Loading | DiskState::On)) | None => return,
    };
    problems.add("disk_off", "", format_args!("the disk cache is off: {reason}"));
}

fn check_certificates(edge: &Edge, problems: &mut Problems) {
    let now = unix_time(edge.clock.now().wall);
    problems.check_node_certificate(edge.certificate.expires_at(), now);
    let Some(tls) = &edge.tls else { return };
    for (code, subject, message) in tls.client_tls.list_problems(now) {
        problems.add(code, &subject, message);
    }
    for site in edge.secrets.list_unusable() {
        let message = "cannot use its certificate from the control plane: check \
                       control.encryption_key_file";
        problems.add("certificate_rejected", &site, message);
    }
}

/// Reports watched files that failed to reload. The edge keeps using their last good content.
fn check_files(edge: &Edge, problems: &mut Problems) {
    if let Some(error) = edge.settings().geoip.last_error() {
        problems.add("file_rejected", "geoip.file", error);
    }
    if edge.secrets.is_key_file_broken() {
        let message = "cannot be reloaded: the previous keys stay in use";
        problems.add("file_rejected", "control.encryption_key_file", message);
    }
}

fn check_telemetry(
    edge: &Edge,
    history: &mut ProblemHistory,
    now: Instant,
    problems: &mut Problems,
) {
    let lines = history.access_log.sample_increase(edge.access_log.dropped_lines(), now);
    if lines > 0 {
        let message = format_args!("{lines} access log lines were dropped in the last minute");
        problems.add("access_log_dropped", "", message);
    }
    let spans = history.traces.sample_increase(traces::count_lost(), now);
    if spans > 0 {
        let message = format_args!("{spans} spans did not reach the collector in the last minute");
        problems.add("traces_dropped", "", message);
    }
}
