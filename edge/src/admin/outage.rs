//! `POST /v1/outage` and `POST /v1/rehearsals`. Neither sends anything upstream or counts as a use of a response.
//!
//! - [`verdict`] one cached URL · [`assets`] what a page loads · [`paths`] URLs that have lost their queries

mod assets;
mod paths;
mod verdict;

use std::sync::Arc;

use http::{HeaderMap, Method, Response, StatusCode};
use meridian_config::shared::Scope;
use meridian_control_wire::outage::{
    MAX_REHEARSAL_SECONDS, MAX_URLS, OutageQuery, OutageVerdicts, REHEARSAL_PATH, Rehearsal,
    RehearsalOrder, Verdict,
};
use meridian_edge_access::rehearsal::sign_mark;
use tokio::task::coop::consume_budget;

use crate::admin::handlers::{Admin, Change, add_header, denied, target};
use crate::admin::outage::assets::list_assets;
use crate::admin::outage::paths::CachedPaths;
use crate::admin::outage::verdict::{fail, judge_url};
use crate::admin::purges::order;
use crate::admin::resolve::{Question, on_disk, resolve_url, shields};
use crate::admin::traffic::{Failure, find_site, reject, respond};
use crate::downstream::body::Body;
use crate::http::host;
use crate::site::{Site, Sites};
use crate::state::Edge;
use crate::store::key::resource;
use crate::tls::since_1970;

impl Admin {
    pub(super) async fn report_outage(self, change: Change) -> Response<Body> {
        if let Err(denial) = self.authorize(change.request.headers(), Scope::Operate) {
            return denied(&Method::POST, &denial);
        }
        let verdicts = match order(change.request.into_body()).await {
            Ok(query) => judge_urls(&self.edge, &query).await,
            Err(detail) => Err(reject(detail)),
        };
        respond(&Method::POST, verdicts)
    }

    pub(super) async fn start_rehearsal(self, change: Change) -> Response<Body> {
        if let Err(denial) = self.authorize(change.request.headers(), Scope::Operate) {
            return denied(&Method::POST, &denial);
        }
        let order = order(change.request.into_body()).await.map_err(reject);
        respond(&Method::POST, order.and_then(|order| sign_rehearsal(&self.edge, &order)))
    }
}

fn sign_rehearsal(edge: &Edge, order: &RehearsalOrder) -> Result<Rehearsal, Failure> {
    let seconds = order.seconds.unwrap_or(MAX_REHEARSAL_SECONDS);
    if !(1..=MAX_REHEARSAL_SECONDS).contains(&seconds) {
        return Err(reject(format!("seconds = {seconds}: must be 1 to {MAX_REHEARSAL_SECONDS}")));
    }
    let (target, sites, headers) =
        (target(&order.url).map_err(reject)?, edge.sites.load(), HeaderMap::new());
    let site = sites.route(|| host::host(&target, &headers)).ok_or_else(|| {
        (StatusCode::NOT_FOUND, "not_found", format!("no site has the host of {}", order.url))
    })?;
    let expires = since_1970(edge.clock.now().wall).as_secs() + seconds;
    let mark = sign_mark(edge.rehearsal_key(), &site.name, expires);
    let query = target.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path = format!("{REHEARSAL_PATH}{mark}{}{query}", target.path());
    Ok(Rehearsal { site: site.name.clone(), mark, path, expires, is_shared: edge.nodes.is_some() })
}

async fn judge_urls(edge: &Arc<Edge>, query: &OutageQuery) -> Result<OutageVerdicts, Failure> {
    if query.urls.len() > MAX_URLS {
        return Err(reject(format!("urls has {} entries: at most {MAX_URLS}", query.urls.len())));
    }
    let site = query.site.as_ref().map(|name| find_site(edge, name)).transpose()?;
    let mut headers = HeaderMap::new();
    query.headers.iter().try_for_each(|line| add_header(&mut headers, line)).map_err(reject)?;
    let paths = if query.any_query {
        CachedPaths::find(edge, &query.urls).await
    } else {
        CachedPaths::default()
    };
    let report = Report { edge, query, sites: edge.sites.load_full(), site, headers, paths };
    let mut urls = Vec::with_capacity(query.urls.len());
    for url in &query.urls {
        consume_budget().await; // health checks share this thread
        let verdict = report.find_verdict(url).await.unwrap_or_else(|reason| fail(reason, None));
        urls.push(Verdict { url: url.clone(), ..verdict });
    }
    Ok(OutageVerdicts { urls })
}

/// What the URLs of one query share.
struct Report<'a> {
    edge: &'a Edge,
    query: &'a OutageQuery,
    sites: Arc<Sites>,
    site: Option<Arc<Site>>,
    headers: HeaderMap,
    paths: CachedPaths,
}

impl Report<'_> {
    async fn find_verdict(&self, url: &str) -> Result<Verdict, &'static str> {
        let Self { edge, query, sites, headers, .. } = self;
        let target = target(url).map_err(|_invalid| "invalid-url")?;
        let routed = || sites.route(|| host::host(&target, headers));
        let site = self.site.as_ref().or_else(routed).ok_or("unknown-site")?;
        let mut question = Question {
            url: String::new(),
            target: target.clone(),
            headers: headers.clone(),
            said: None,
        };
        if target.host().is_none()
            && !site.config.default
            && let Some(Ok(host)) = site.first_host().map(str::parse)
        {
            question.headers.entry(http::header::HOST).or_insert(host);
        }
        let mut resolved = resolve_url(edge, sites, site, &mut question).ok_or("function")?;
        if resolved.variants.is_empty()
            && let Some(back) = on_disk(edge, resolved.site, &resolved.key).await
        {
            resolved.variants = back.variants;
        }
        let mut by_query = false;
        if resolved.variants.is_empty()
            && let Some(key) = self.paths.find_key(&site.name, &target)
        {
            by_query = resource(key).target.contains('?');
            (resolved.key, resolved.variants) = (key.to_owned(), edge.store.variants(key));
        }
        let (mut verdict, page) = judge_url(edge, &resolved, &question, headers.is_empty());
        if let Some(page) = page.filter(|_| query.assets) {
            verdict.assets = list_assets(edge, site, &target, page).await;
        }
        let shields = shields(edge, resolved.site, &question, edge.clock.now());
        let shield = shields.first().map(|shield| shield.name.clone());
        Ok(Verdict { site: Some(site.name.clone()), shield, by_query, ..verdict })
    }
}
