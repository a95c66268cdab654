//! `/v1/traffic`, its tail, and `/v1/trials/{name}`. They show URLs and client addresses, so reading
//! needs the scope `operate`, too.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::{Method, Response, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_node::sys;
use meridian_control_wire::traffic::{Cause, EdgeTraffic, Minute, TailFilter};
use meridian_control_wire::trial::{TrialOrder, TrialReport};

use crate::admin::handlers::{Admin, Call, Change, as_json, denied, parameters};
use crate::admin::metrics::estimate::Estimates;
use crate::admin::purges::order;
use crate::control_plane::site_building::build_proposed_site;
use crate::downstream::body::Body;
use crate::respond::problem;
use crate::site::Site;
use crate::site::outcome::Outcome;
use crate::site::traffic::history::{Counts, MAX_MINUTES};
use crate::site::traffic::trials::Refusal;
use crate::state::Edge;
use crate::tls::since_1970;

const DEFAULT_ROWS: usize = 20;

/// The status, code and text of an error response.
pub(super) type Failure = (StatusCode, &'static str, String);

pub(super) fn reject(detail: String) -> Failure {
    (StatusCode::BAD_REQUEST, "bad_request", detail)
}

pub(super) fn respond(
    method: &Method,
    result: Result<impl serde::Serialize, Failure>,
) -> Response<Body> {
    match result {
        Ok(value) => as_json(&value),
        Err((status, code, detail)) => problem(method, status, code, &detail),
    }
}

pub(super) fn find_site(edge: &Edge, name: &str) -> Result<Arc<Site>, Failure> {
    let missing = || (StatusCode::NOT_FOUND, "not_found", format!("this edge has no site {name}"));
    edge.sites.load().named(name).cloned().ok_or_else(missing)
}

fn parse_number<T: std::str::FromStr>(name: &str, value: &str) -> Result<T, Failure> {
    value.parse().map_err(|_invalid| reject(format!("{name} = {value:?}: must be a whole number")))
}

impl Admin {
    /// `GET /v1/traffic`.
    pub(super) fn traffic(&self, call: &Call<'_>) -> Response<Body> {
        match self.authorize(call.fields, Scope::Operate) {
            Ok(_) => respond(call.method, read_traffic(&self.edge, call.query)),
            Err(denial) => denied(call.method, &denial),
        }
    }

    /// `GET /v1/traffic/tail`.
    pub(super) fn tail(&self, call: &Call<'_>) -> Response<Body> {
        if let Err(denial) = self.authorize(call.fields, Scope::Operate) {
            return denied(call.method, &denial);
        }
        let tails = &self.edge.traffic.tails;
        let page = parse_filter(&self.edge, call.query).and_then(|filter| {
            tails.poll(filter, self.edge.clock.mono()).ok_or_else(|| {
                let detail = format!("traffic.max_tails = {} tails are running", tails.max);
                (StatusCode::TOO_MANY_REQUESTS, "too_many_tails", detail)
            })
        });
        respond(call.method, page)
    }

    /// All methods of `/v1/trials/{name}`.
    pub(super) async fn trial(self, change: Change) -> Response<Body> {
        let Change { request, name, .. } = change;
        let method = request.method().clone();
        if let Err(denial) = self.authorize(request.headers(), Scope::Operate) {
            return denied(&method, &denial);
        }
        let started = match method {
            Method::PUT => match order(request.into_body()).await {
                Ok(order) => Some(order),
                Err(detail) => {
                    return problem(&method, StatusCode::BAD_REQUEST, "bad_request", &detail);
                }
            },
            _ => None,
        };
        let ends = method == Method::DELETE;
        let report = sys::blocking(move || self.run_trial(&name, started, ends)).await;
        let failed = |_panic| (StatusCode::INTERNAL_SERVER_ERROR, "internal", "it failed".into());
        respond(&method, report.map_err(failed).flatten())
    }

    /// Blocks.
    fn run_trial(
        &self,
        name: &str,
        order: Option<TrialOrder>,
        ends: bool,
    ) -> Result<TrialReport, Failure> {
        let (edge, trials) = (&self.edge, &self.edge.traffic.trials);
        let trial = if let Some(order) = order {
            let current = find_site(edge, name)?;
            let proposed = build_proposed_site(edge, self.reloads.running(), name, &order.site);
            let sites = [current, proposed.map_err(reject)?];
            trials.start(&order, sites, edge.clock.mono()).map_err(|refusal| match refusal {
                Refusal::Duration(_) => reject(refusal.to_string()),
                Refusal::Running | Refusal::TooMany => {
                    (StatusCode::CONFLICT, "trial_running", refusal.to_string())
                }
            })?
        } else {
            let trial = if ends { trials.remove(name) } else { trials.find(name) };
            let detail = format!("this edge has no trial of the site {name}");
            trial.ok_or((StatusCode::NOT_FOUND, "not_found", detail))?
        };
        let report = trial.report(edge.clock.mono());
        Ok(TrialReport { running: report.running && !ends, ..report })
    }
}

fn read_traffic(edge: &Edge, query: &str) -> Result<EdgeTraffic, Failure> {
    let (mut site, mut rows, mut minutes) = (None, DEFAULT_ROWS, MAX_MINUTES);
    for (name, value) in parameters(query).map_err(reject)? {
        match name.as_str() {
            "site" => site = Some(find_site(edge, &value)?),
            "top" => rows = parse_number(&name, &value)?,
            "minutes" => minutes = parse_number(&name, &value)?,
            _ => return Err(reject(format!("{name:?} is unknown: use site, top and minutes"))),
        }
    }
    let all = edge.sites.load();
    let count = |site: &Site| site.counters.iter().map(|core| core.requests()).sum();
    let mut report = EdgeTraffic {
        sites: all.all().iter().map(|site| (site.name.clone(), count(site))).collect(),
        memory_gain: estimate_memory_gain(edge),
        top: edge.traffic.top_lists.read(site.as_ref().map(|site| site.name.as_str()), rows),
        ..EdgeTraffic::default()
    };
    let now = since_1970(edge.clock.now().wall).as_secs();
    add_counts(&mut report, site.as_ref().map_or(all.all(), std::slice::from_ref), now, minutes);
    if let Some(site) = site {
        site.traffic.findings.lock().copy_evidence_to(&mut report);
        let has_one = site.config.rule.iter().all(|rule| rule.query.is_none());
        report.query = serde_json::to_value(&site.query).ok().filter(|_| has_one);
    }
    Ok(report)
}

/// Adds the totals, the details and the last `minutes` of these sites.
fn add_counts(report: &mut EdgeTraffic, sites: &[Arc<Site>], now: u64, minutes: usize) {
    let first = (now / 60 + 1).saturating_sub(minutes as u64) * 60;
    let (mut totals, mut by_minute) = (Counts::default(), BTreeMap::<u64, Counts>::new());
    report.since = now;
    for site in sites {
        // Before the counts, so that the details of a cause never exceed it.
        site.traffic.findings.lock().add_details_to(&mut report.details);
        let (counts, history) = (Counts::read(&site.counters), site.traffic.history.lock());
        totals.add(&counts);
        report.since = report.since.min(history.since);
        for (at, counts) in history.list_minutes(counts).filter(|(at, _)| *at >= first) {
            by_minute.entry(at).or_default().add(&counts);
        }
    }
    report.totals = totals.to_totals();
    let to_minute = |(at, counts): (u64, Counts)| Minute { at, totals: counts.to_totals() };
    report.minutes = by_minute.into_iter().map(to_minute).collect();
}

fn estimate_memory_gain(edge: &Edge) -> Option<f64> {
    let estimates = Estimates::of(edge).by_memory;
    let find = |memory| estimates.iter().find(|it| it.memory == memory).map(|it| it.hit_ratio);
    Some((find(2.0)? - find(1.0)?).max(0.0))
}

fn parse_filter(edge: &Edge, query: &str) -> Result<TailFilter, Failure> {
    let mut filter = TailFilter::default();
    for (name, value) in parameters(query).map_err(reject)? {
        let refuse = |rule: &str| reject(format!("{name} = {value:?}: must be {rule}"));
        let choose = |names: &[&str]| {
            let is_known = names.contains(&value.as_str());
            let unknown = || refuse(&format!("one of {}", names.join(", ")));
            is_known.then(|| value.clone()).ok_or_else(unknown)
        };
        match name.as_str() {
            "from" => filter.from = Some(parse_number(&name, &value)?),
            "site" => filter.site = Some(find_site(edge, &value)?.name.clone()),
            "outcome" => filter.outcome = Some(choose(&Outcome::ALL.map(Outcome::token))?),
            "cause" => filter.cause = Some(choose(&Cause::ALL.map(Cause::name))?),
            "status" => match value.as_bytes() {
                [b'1'..=b'9', b'x', b'x'] | [b'1'..=b'9', b'0'..=b'9', b'0'..=b'9'] => {
                    filter.status = Some(value);
                }
                _ => return Err(refuse("a status such as 404, or a class such as 5xx")),
            },
            "path" if value.starts_with('/') => filter.path = Some(value),
            "path" => return Err(refuse("the start of a path, such as /blog/")),
            "client" => {
                let address = value.parse::<std::net::IpAddr>();
                let address = address.map_err(|_invalid| refuse("an IP address"))?;
                filter.client = Some(address.to_canonical().to_string());
            }
            _ => {
                let known = "from, site, outcome, cause, status, path and client";
                return Err(reject(format!("{name:?} is unknown: use {known}")));
            }
        }
    }
    Ok(filter)
}
