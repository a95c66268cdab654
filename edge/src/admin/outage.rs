//! `POST /v1/outage` and `POST /v1/rehearsals`. Neither sends anything upstream or counts as a use
//! of a response.
//!
//! - [`parts`] judges the requests behind a path of the top list
//! - [`verdict`] judges one cached URL
//! - [`tiers`] names the edges that may have other copies
//! - [`assets`] lists the styles and scripts of a page
//! - [`hosts`] finds out whether visitors use the host of a URL
//! - [`paths`] finds cached responses for URLs without their query

mod assets;
mod hosts;
mod parts;
mod paths;
mod tiers;
pub(super) mod verdict;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use http::{HeaderMap, Method, Response, StatusCode, Uri};
use meridian_config::shared::Scope;
use meridian_control_node::sys;
use meridian_control_wire::outage::{
    MAX_REHEARSAL_SECONDS, MAX_URLS, OutageQuery, OutageVerdicts, REHEARSAL_PATH, Reason,
    Rehearsal, RehearsalRequest, Verdict,
};
use meridian_edge_access::rehearsal::sign_token;
use meridian_edge_base::message::header_line::parse_headers;
use meridian_edge_base::message::host;
use meridian_edge_cache::store::key::resource;
use meridian_edge_proxy::downstream::body::Body;
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::tls::unix_time;
use meridian_edge_proxy::traffic::queries::PathQueries;
use meridian_edge_proxy::traffic::targets::PathTargets;
use meridian_edge_proxy::traffic::top_lists::PathNote;
use tokio::task::coop::consume_budget;

use crate::admin::handlers::{Admin, AsyncCall, auth_error_response, parse_target};
use crate::admin::outage::assets::list_assets;
use crate::admin::outage::hosts::{KeyAddress, list_visits};
use crate::admin::outage::parts::{PathRequests, judge_parts};
use crate::admin::outage::paths::CachedPaths;
use crate::admin::outage::verdict::{blame_tracking, failure_verdict, judge_url, resolve_get};
use crate::admin::purges::read_json;
use crate::admin::resolve::ResolvedUrl;
use crate::admin::traffic::{AdminError, bad_request, find_site, into_response};

impl Admin {
    pub(super) async fn report_outage(self, call: AsyncCall) -> Response<Body> {
        if let Err(denial) = self.authorize(call.request.headers(), Scope::Operate) {
            return auth_error_response(&Method::POST, &denial);
        }
        let verdicts = match read_json(call.request.into_body()).await {
            Ok(query) => judge_urls(&self.edge, &query).await,
            Err(detail) => Err(bad_request(detail)),
        };
        into_response(&Method::POST, verdicts)
    }

    pub(super) async fn start_rehearsal(self, call: AsyncCall) -> Response<Body> {
        if let Err(denial) = self.authorize(call.request.headers(), Scope::Operate) {
            return auth_error_response(&Method::POST, &denial);
        }
        let request = read_json(call.request.into_body()).await.map_err(bad_request);
        into_response(
            &Method::POST,
            request.and_then(|request| sign_rehearsal(&self.edge, &request)),
        )
    }
}

fn sign_rehearsal(edge: &Edge, request: &RehearsalRequest) -> Result<Rehearsal, AdminError> {
    let seconds = request.seconds.unwrap_or(MAX_REHEARSAL_SECONDS);
    if !(1..=MAX_REHEARSAL_SECONDS).contains(&seconds) {
        return Err(bad_request(format!(
            "seconds = {seconds}: must be 1 to {MAX_REHEARSAL_SECONDS}"
        )));
    }
    let target = parse_target(&request.url).map_err(bad_request)?;
    let sites = edge.sites.load();
    let headers = HeaderMap::new();
    let site = sites.route_visit(host::host(&target, &headers)).ok_or_else(|| {
        (StatusCode::NOT_FOUND, "not_found", format!("no site has the host of {}", request.url))
    })?;
    let expires = unix_time(edge.clock.now().wall).as_secs() + seconds;
    let mark = sign_token(&edge.rehearsal_key(), &site.name, expires);
    let query = target.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = format!("{REHEARSAL_PATH}{mark}{}{query}", target.path());
    Ok(Rehearsal {
        site: site.name.clone(),
        mark,
        path,
        expires,
        is_shared: edge.shield_protocol.is_some(),
    })
}

async fn judge_urls(edge: &Arc<Edge>, query: &OutageQuery) -> Result<OutageVerdicts, AdminError> {
    if query.urls.len() > MAX_URLS {
        return Err(bad_request(format!(
            "urls has {} entries: at most {MAX_URLS}",
            query.urls.len()
        )));
    }
    let site = query.site.as_ref().map(|name| find_site(edge, name)).transpose()?;
    let headers = parse_headers(&query.headers).map_err(bad_request)?;
    let paths = if query.any_query || query.any_cookie {
        CachedPaths::find(edge, query).await
    } else {
        CachedPaths::default()
    };
    let targets = read_targets(edge, query).await;
    let sites = edge.sites.load_full();
    let traffic = Arc::clone(&edge.traffic);
    let read_notes = move || (traffic.top_lists.read_notes(), traffic.targets.queries.read());
    let (notes, queries) = sys::blocking(read_notes).await.unwrap_or_default();
    let report =
        OutageContext { edge, query, sites, site, headers, paths, targets, notes, queries };
    let mut urls = Vec::with_capacity(query.urls.len());
    let mut addresses = BTreeSet::new();
    for url in &query.urls {
        consume_budget().await; // yield, since health checks share this thread
        let verdict = report.find_verdict(url, &mut addresses).await;
        let verdict = verdict.unwrap_or_else(|reason| failure_verdict(reason, None));
        urls.push(Verdict { url: url.clone(), ..verdict });
    }
    Ok(OutageVerdicts { urls, hosts: list_visits(edge, &report.sites, &addresses) })
}

async fn read_targets(edge: &Arc<Edge>, query: &OutageQuery) -> HashMap<String, PathTargets> {
    if !query.any_query || query.assets {
        return HashMap::new();
    }
    let edge = Arc::clone(edge);
    let site = query.site.clone();
    sys::blocking(move || edge.traffic.targets.read(site.as_deref())).await.unwrap_or_default()
}

/// Adds the scheme and port that a URL of the top list has lost.
fn complete_url(target: &Uri, note: PathNote) -> Option<Uri> {
    if target.port().is_some() || target.scheme_str() != Some("http") {
        return None;
    }
    let scheme = if note.is_https { "https" } else { "http" };
    let port = note.port.map(|port| format!(":{port}")).unwrap_or_default();
    format!("{scheme}://{}{port}{}", target.host()?, target.path_and_query()?).parse().ok()
}

/// State shared by all URLs of one query.
struct OutageContext<'a> {
    edge: &'a Edge,
    query: &'a OutageQuery,
    sites: Arc<Sites>,
    site: Option<Arc<Site>>,
    headers: HeaderMap,
    paths: CachedPaths,
    targets: HashMap<String, PathTargets>,
    notes: HashMap<String, PathNote>,
    queries: HashMap<String, PathQueries>,
}

impl OutageContext<'_> {
    /// Adds the scheme and host under which `url` is cached to `addresses`.
    async fn find_verdict(
        &self,
        url: &str,
        addresses: &mut BTreeSet<KeyAddress>,
    ) -> Result<Verdict, Reason> {
        let Self { edge, query, sites, headers, .. } = self;
        let listed = parse_target(url).map_err(|_invalid| Reason::InvalidUrl)?;
        let routed = || sites.route_visit(host::host(&listed, headers));
        let site = self.site.as_ref().or_else(routed).ok_or(Reason::UnknownSite)?;
        let row = self.format_row(site, &listed);
        let note = self.notes.get(&row);
        let no_queries = PathQueries::default();
        let queries = self.queries.get(&row).unwrap_or(&no_queries);
        let full = note.filter(|_| query.any_query).and_then(|note| complete_url(&listed, *note));
        let target = full.as_ref().unwrap_or(&listed);

        let (mut resolved, probe) =
            resolve_get(edge, sites, site, target.clone(), headers.clone()).await?;
        // Visitors have sent the URLs of a top list, and a function chooses the host of its fetch.
        if !query.any_query && resolved.function.is_none() {
            addresses.insert(KeyAddress::new(site, &resolved.key));
        }
        if query.any_cookie {
            self.paths.select_cookie_variant(edge, &mut resolved, &probe, headers.is_empty());
        }
        let by_query = self.select_any_query(site, target, &mut resolved);
        let (judged, page) = judge_url(edge, &resolved, &probe, headers.is_empty());
        let judged = if by_query {
            Verdict { location: None, ..judged } // it may repeat a client's query
        } else {
            blame_tracking(judged, &resolved.key)
        };

        let assets = match page {
            Some(page) if query.assets => list_assets(edge, site, target, page).await,
            _ => Vec::new(),
        };
        let (path, key) = (target.path(), &resolved.key);
        let requests =
            PathRequests { edge, sites, site, headers, path, key, queries, cached: &self.paths };
        let parts = match self.targets.get(url.strip_prefix("http://").unwrap_or(url)) {
            Some(targets) => judge_parts(&requests, targets.clone(), judged.shield.is_some()).await,
            None => Vec::new(),
        };
        Ok(Verdict {
            site: Some(site.name.clone()),
            full_url: full.as_ref().map(Uri::to_string),
            by_query,
            is_html: judged.is_html.max(note.and_then(|note| note.is_html)),
            is_file: queries.is_file(target.query().unwrap_or_default(), judged.is_file),
            assets,
            parts,
            ..judged
        })
    }

    /// The name of a URL in the top lists.
    fn format_row(&self, site: &Site, target: &Uri) -> String {
        let default_host =
            || self.edge.site_host.as_deref().or(site.first_host()).and_then(host::without_port);
        let host = target.host().or_else(default_host).unwrap_or_default();
        format!("{} {host}{}", site.name, target.path())
    }

    /// If a URL of the top lists is not cached, takes what is cached for its path. Returns whether
    /// that has a query.
    fn select_any_query(&self, site: &Site, target: &Uri, resolved: &mut ResolvedUrl<'_>) -> bool {
        if !self.query.any_query || !resolved.variants.is_empty() {
            return false;
        }
        let Some(key) = self.paths.find_key(&site.name, target) else { return false };
        key.clone_into(&mut resolved.key);
        resolved.variants = self.edge.store.variants(key);
        resource(key).target.contains('?')
    }
}
