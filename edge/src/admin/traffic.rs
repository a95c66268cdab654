//! `/v1/traffic`, its tail, `/v1/comparisons/{name}` and `/v1/trials/{name}`. They show URLs and client
//! addresses, so reading needs the scope `operate`, too. `/v1/series` has only counts, like `/metrics`.
//!
//! - [`unstable`] finds pages that differ between identical requests

mod unstable;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::{Method, Response, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::sys;
use meridian_control_wire::series::{EdgeSeries, SeriesRange};
use meridian_control_wire::traffic::{Cause, EdgeTraffic, Minute, TailFilter, UnstablePage};
use meridian_control_wire::trial::{TrialReport, TrialRequest};
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::respond::problem;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::tls::unix_time;
use meridian_edge_proxy::traffic::counts::TrafficCounts;
use meridian_edge_proxy::traffic::history::MAX_MINUTES;
use meridian_edge_proxy::traffic::outcome::Outcome;
use meridian_edge_proxy::trials::{Trial, TrialError};

use crate::admin::handlers::{
    Admin, AsyncCall, SyncCall, auth_error_response, json_response, parse_query,
};
use crate::admin::metrics::estimate::HitRatioEstimates;
use crate::admin::purges::read_json;
use crate::admin::traffic::unstable::find_unstable;
use crate::control_plane::site_builder::build_proposed_site;
use crate::control_plane::site_updates::outages::is_down;

const DEFAULT_ROWS: usize = 20;
/// Max sites that a series lists.
const MAX_SITES: usize = 200;

/// The status, code and text of an error response.
pub(super) type AdminError = (StatusCode, &'static str, String);

pub(super) fn bad_request(detail: String) -> AdminError {
    (StatusCode::BAD_REQUEST, "bad_request", detail)
}

pub(super) fn into_response(
    method: &Method,
    result: Result<impl serde::Serialize, AdminError>,
) -> Response<Body> {
    match result {
        Ok(value) => json_response(&value),
        Err((status, code, detail)) => problem(method, status, code, &detail),
    }
}

pub(super) fn find_site(edge: &Edge, name: &str) -> Result<Arc<Site>, AdminError> {
    let missing = || (StatusCode::NOT_FOUND, "not_found", format!("this edge has no site {name}"));
    edge.sites.load().by_name(name).cloned().ok_or_else(missing)
}

fn parse_number<T: std::str::FromStr>(name: &str, value: &str) -> Result<T, AdminError> {
    value
        .parse()
        .map_err(|_invalid| bad_request(format!("{name} = {value:?}: must be a whole number")))
}

impl Admin {
    /// `GET /v1/traffic`.
    pub(super) fn get_traffic(&self, call: &SyncCall<'_>) -> Response<Body> {
        match self.authorize(call.headers, Scope::Operate) {
            Ok(_) => into_response(call.method, read_traffic(&self.edge, call.query)),
            Err(denial) => auth_error_response(call.method, &denial),
        }
    }

    /// `GET /v1/series`.
    pub(super) fn get_series(&self, call: &SyncCall<'_>) -> Response<Body> {
        into_response(call.method, read_series(&self.edge, call.query))
    }

    /// `GET /v1/traffic/tail`.
    pub(super) fn get_tail(&self, call: &SyncCall<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.headers, Scope::Operate) {
            return auth_error_response(call.method, &denial);
        }
        let tails = &self.edge.traffic.tails;
        let page = parse_filter(&self.edge, call.query).and_then(|filter| {
            tails.poll(filter, self.edge.clock.mono()).ok_or_else(|| {
                let detail = format!("traffic.max_tails = {} tails are running", tails.max);
                (StatusCode::TOO_MANY_REQUESTS, "too_many_tails", detail)
            })
        });
        into_response(call.method, page)
    }

    /// `POST /v1/comparisons/{name}`.
    pub(super) async fn compare_pages(self, call: AsyncCall) -> Response<Body> {
        if let Err(denial) = self.authorize(call.request.headers(), Scope::Operate) {
            return auth_error_response(&Method::POST, &denial);
        }
        into_response(&Method::POST, list_unstable(&self.edge, &call.name).await)
    }

    /// All methods of `/v1/trials/{name}`.
    pub(super) async fn handle_trial(self, call: AsyncCall) -> Response<Body> {
        let AsyncCall { request, name, .. } = call;
        let method = request.method().clone();
        if let Err(denial) = self.authorize(request.headers(), Scope::Operate) {
            return auth_error_response(&method, &denial);
        }
        let to_start = match method {
            Method::PUT => match read_json(request.into_body()).await {
                Ok(spec) => Some(spec),
                Err(detail) => {
                    return problem(&method, StatusCode::BAD_REQUEST, "bad_request", &detail);
                }
            },
            _ => None,
        };
        let should_end = method == Method::DELETE;
        let edge = Arc::clone(&self.edge);
        let report = async {
            let trial = run_blocking(move || self.find_trial(&name, to_start, should_end)).await?;
            let report = read_trial(edge, trial?).await?;
            Ok(TrialReport { running: report.running && !should_end, ..report })
        };
        into_response(&method, report.await)
    }

    /// Starts, ends or finds a trial. Blocks.
    fn find_trial(
        &self,
        name: &str,
        spec: Option<TrialRequest>,
        should_end: bool,
    ) -> Result<Arc<Trial>, AdminError> {
        let edge = &self.edge;
        let trials = &self.edge.trials;
        if let Some(spec) = spec {
            let current = find_site(edge, name)?;
            let proposed = build_proposed_site(edge, self.reloader.running(), name, &spec.site);
            let sites = [current, proposed.map_err(bad_request)?];
            trials.start(&spec, sites, edge.clock.mono()).map_err(|error| match error {
                TrialError::InvalidDuration => bad_request(error.to_string()),
                TrialError::Running | TrialError::TooMany => {
                    (StatusCode::CONFLICT, "trial_running", error.to_string())
                }
            })
        } else {
            let trial = if should_end { trials.remove(name) } else { trials.find(name) };
            let detail = format!("this edge has no trial of the site {name}");
            trial.ok_or((StatusCode::NOT_FOUND, "not_found", detail))
        }
    }
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AdminError> {
    let failed = |_panic| (StatusCode::INTERNAL_SERVER_ERROR, "internal", "it failed".into());
    sys::blocking(work).await.map_err(failed)
}

/// The report of `trial`, once the pages of its new conflicts have been checked.
async fn read_trial(edge: Arc<Edge>, trial: Arc<Trial>) -> Result<TrialReport, AdminError> {
    let now = edge.clock.mono();
    let replayed = Arc::clone(&trial);
    let replay = move || (replayed.report(now), replayed.take_suspects());
    let (report, suspects) = run_blocking(replay).await?;
    let unstable = find_unstable(&edge, suspects).await;
    if report.conflicts == 0 {
        return Ok(report);
    }
    run_blocking(move || trial.add_unstable(&unstable, report)).await
}

async fn list_unstable(edge: &Arc<Edge>, name: &str) -> Result<Vec<UnstablePage>, AdminError> {
    let site = find_site(edge, name)?;
    let suspects = site.traffic.findings.lock().take_suspects();
    let unstable = find_unstable(edge, suspects).await;
    let mut findings = site.traffic.findings.lock();
    for (suspect, difference) in unstable {
        findings.add_unstable(&suspect, difference);
    }
    Ok(findings.unstable.clone())
}

fn read_traffic(edge: &Edge, query: &str) -> Result<EdgeTraffic, AdminError> {
    let mut site = None;
    let mut rows = DEFAULT_ROWS;
    let mut minutes = MAX_MINUTES;
    let mut is_since_change = false;
    for (name, value) in parse_query(query).map_err(bad_request)? {
        match name.as_str() {
            "site" => site = Some(find_site(edge, &value)?),
            "top" => rows = parse_number(&name, &value)?,
            "minutes" => minutes = parse_number(&name, &value)?,
            "since" if value == "change" => is_since_change = true,
            "since" => return Err(bad_request(format!("since = {value:?}: must be change"))),
            _ => {
                let valid_names = "site, top, minutes and since";
                return Err(bad_request(format!("{name:?} is unknown: use {valid_names}")));
            }
        }
    }
    let all = edge.sites.load();
    // The rows of a deleted site stay in the lists until others replace them.
    let is_wanted = |name: &str| match &site {
        Some(site) => site.name == name,
        None => all.by_name(name).is_some(),
    };
    let mut report = EdgeTraffic {
        sites: all.all().iter().map(|site| (site.name.clone(), count_requests(site))).collect(),
        memory_gain: estimate_memory_gain(edge),
        top: edge.traffic.top_lists.read_sites(&is_wanted, rows),
        ..EdgeTraffic::default()
    };
    let now = unix_time(edge.clock.now().wall).as_secs();
    let sites = site.as_ref().map_or(all.all(), std::slice::from_ref);
    add_counts(&mut report, sites, now, minutes, is_since_change);
    if let Some(site) = site {
        site.traffic.findings.lock().copy_evidence_to(&mut report);
        report.is_tuned = site.config.is_tuned();
        report.uncompressed = site.traffic.uncompressed.load(Ordering::Relaxed);
        let mut origins = site.origins.iter().filter(|origin| !origin.is_shield);
        report.is_origin_down = origins.any(|origin| is_down(origin, edge.clock.now()));
        let is_uniform = site.config.rule.iter().all(|rule| rule.query.is_none());
        report.query = serde_json::to_value(&site.query).ok().filter(|_| is_uniform);
    }
    Ok(report)
}

fn count_requests(site: &Site) -> u64 {
    site.counters.iter().map(|core| core.requests()).sum()
}

fn read_series(edge: &Edge, query: &str) -> Result<EdgeSeries, AdminError> {
    let mut site = None;
    let mut range = SeriesRange::default();
    for (name, value) in parse_query(query).map_err(bad_request)? {
        match name.as_str() {
            "site" => site = Some(value),
            "range" => range = value.parse().map_err(bad_request)?,
            _ => return Err(bad_request(format!("{name:?} is unknown: use site and range"))),
        }
    }
    let all = edge.sites.load();
    let series = match site.map(|name| all.by_name(&name)) {
        Some(Some(site)) => site.traffic.history.lock().read_series(range),
        Some(None) => EdgeSeries::default(),
        None => edge.traffic.history.lock().read_series(range),
    };
    let mut sites: Vec<_> =
        all.all().iter().map(|site| (&site.name, count_requests(site))).collect();
    sites.sort_unstable_by_key(|(name, requests)| (Reverse(*requests), *name));
    let busiest =
        sites.into_iter().take(MAX_SITES).map(|(name, requests)| (name.clone(), requests));
    Ok(EdgeSeries { sites: busiest.collect(), ..series })
}

/// Adds the totals, the details and the last `minutes` of these sites.
fn add_counts(
    report: &mut EdgeTraffic,
    sites: &[Arc<Site>],
    now: u64,
    minutes: usize,
    is_since_change: bool,
) {
    let first = (now / 60 + 1).saturating_sub(minutes as u64) * 60;
    let mut totals = TrafficCounts::default();
    let mut by_minute = BTreeMap::<u64, TrafficCounts>::new();
    report.since = now;
    for site in sites {
        // Read before the counts, so that the details of a cause never exceed its count.
        site.traffic.findings.lock().add_details_to(&mut report.details);
        let counts = TrafficCounts::read(&site.counters, &site.traffic.origin_bytes);
        let history = site.traffic.history.lock();
        if is_since_change {
            let change = site.traffic.last_change.lock();
            totals.add(&counts.subtract(&change.counts));
            report.since = report.since.min(history.since.max(change.at));
        } else {
            totals.add(&counts);
            report.since = report.since.min(history.since);
        }
        history.add_minutes(&mut by_minute, first, &counts);
    }
    by_minute.retain(|_, counts| counts.requests() > 0);
    report.totals = totals.to_totals();
    for site in sites {
        site.traffic.findings.lock().correct_causes(&mut report.totals.causes);
    }
    let to_minute =
        |(minute, counts): (u64, TrafficCounts)| Minute { at: minute, totals: counts.to_totals() };
    report.minutes = by_minute.into_iter().map(to_minute).collect();
}

fn estimate_memory_gain(edge: &Edge) -> Option<f64> {
    let estimates = HitRatioEstimates::for_edge(edge).by_memory;
    let find = |memory| {
        estimates
            .iter()
            .find(|estimate| estimate.memory == memory)
            .map(|estimate| estimate.hit_ratio)
    };
    Some((find(2.0)? - find(1.0)?).max(0.0))
}

fn parse_filter(edge: &Edge, query: &str) -> Result<TailFilter, AdminError> {
    let mut filter = TailFilter::default();
    for (name, value) in parse_query(query).map_err(bad_request)? {
        let invalid = |rule: &str| bad_request(format!("{name} = {value:?}: must be {rule}"));
        let choose = |names: &[&str]| {
            let is_valid = names.contains(&value.as_str());
            let unknown = || invalid(&format!("one of {}", names.join(", ")));
            is_valid.then(|| value.clone()).ok_or_else(unknown)
        };
        match name.as_str() {
            "from" => filter.from = Some(parse_number(&name, &value)?),
            "site" => filter.site = Some(find_site(edge, &value)?.name.clone()),
            "outcome" => filter.outcome = Some(choose(&Outcome::ALL.map(Outcome::as_str))?),
            "cause" => filter.cause = Some(choose(&Cause::ALL.map(Cause::name))?),
            "status" => match value.as_bytes() {
                [b'1'..=b'9', b'x', b'x'] | [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] => {
                    filter.status = Some(value);
                }
                _ => return Err(invalid("a status such as 404, or a class such as 5xx")),
            },
            "path" if value.starts_with('/') => filter.path = Some(value),
            "path" => return Err(invalid("the start of a path, such as /blog/")),
            "client" => {
                let address = value.parse::<std::net::IpAddr>();
                let address = address.map_err(|_invalid| invalid("an IP address"))?;
                filter.client = Some(address.to_canonical().to_string());
            }
            _ => {
                let valid_names = "from, site, outcome, cause, status, path and client";
                return Err(bad_request(format!("{name:?} is unknown: use {valid_names}")));
            }
        }
    }
    Ok(filter)
}
