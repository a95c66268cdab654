//! `error_pages`: pages of the site in place of errors, those of the edge itself as well.
//!
//! The edge fetches the pages before it needs them, pins them in its store, and asks for them again and again. So they
//! are there while the origin is down, whatever their lifetime. A purged page is used no more. A page that
//! access rules protect is shown only to clients that have passed them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use meridian_config::control_loss::ControlLoss;
use meridian_config::site_rule::error_pages::page_for;
use meridian_control_wire::seed::{SeedOutcome, SeedTask, SeedUrl};
use meridian_edge_rules::cache_status::CacheStatus;
use meridian_edge_rules::decide::Lookup;
use meridian_edge_rules::exchange::RequestView;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use crate::access_rules::progress::Progress;
use crate::downstream::body::Body;
use crate::fetch::recall::{self, Recalled};
use crate::respond;
use crate::seeding::pull::{Puller, aimed};
use crate::site::access_rules::AccessRules;
use crate::site::rules::Matched;
use crate::site::visitor::Visitor;
use crate::site::{Site, evaluate};
use crate::state::seed_queue::Work;
use crate::state::{Asker, Core, Edge};

/// How often the edge asks for them.
const PAUSE: Duration = Duration::from_secs(30);
/// How soon it notices new ones.
const LOOK: Duration = Duration::from_secs(1);
/// How long they stay after the site has given them up.
const PINNED: Duration = Duration::from_secs(600);

/// Fields about the body, which those of the page replace.
const OF_BODY: [HeaderName; 10] = [
    header::ACCEPT_RANGES,
    header::CONTENT_DISPOSITION,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::ETAG,
    header::LAST_MODIFIED,
    header::TRANSFER_ENCODING,
];

/// Marks a response whose body a rule has chosen. No page replaces it.
#[derive(Clone, Copy)]
pub(super) struct HasOwnPage;

/// The pages for errors of one request.
pub(crate) struct ErrorPages {
    core: Arc<Core>,
    site: Arc<Site>,
    matched: Matched,
    /// The access rules that the request has passed.
    passed: AccessRules,
    visitor: Visitor,
    method: Method,
}

impl ErrorPages {
    /// `None`: no rule that matches has any.
    pub(crate) fn of(
        core: &Arc<Core>,
        site: &Arc<Site>,
        progress: &Progress,
        method: &Method,
        visitor: &Visitor,
    ) -> Option<Self> {
        let matched = progress.client_matched;
        site.error_pages(matched).filter(|pages| !pages.is_empty())?;
        let (core, site, method) = (Arc::clone(core), Arc::clone(site), method.clone());
        Some(Self {
            core,
            site,
            matched,
            passed: progress.clearance.passed,
            visitor: *visitor,
            method,
        })
    }

    /// Puts the page for its status into a response, if there is one.
    pub(crate) fn put(&self, response: &mut Response<Body>) {
        if response.extensions().get::<HasOwnPage>().is_none()
            && let Some(page) = self.page(response.status())
        {
            let (head, body) = page.into_parts();
            response.body_mut().put(body);
            let fields = response.headers_mut();
            for name in OF_BODY {
                fields.remove(&name);
            }
            let own = head.headers.into_iter().filter_map(|(name, value)| Some((name?, value)));
            let about = [
                header::CONTENT_TYPE,
                header::CONTENT_LENGTH,
                header::CONTENT_LANGUAGE,
                header::CONTENT_ENCODING,
            ];
            fields.extend(own.filter(|(name, _)| about.contains(name)));
        }
    }

    /// Whether the client has passed everything that protects the page at `target`.
    fn may_show(&self, target: &Uri, headers: &HeaderMap) -> bool {
        let site = &self.site;
        let matched = evaluate::matched(site, &Method::GET, target, headers, &self.visitor);
        let required =
            AccessRules::select(site, matched, &Method::GET, target, headers, &self.visitor);
        // An auth service decides for each URL.
        let (limits, miss_auth, auth) = (Matched::NONE, Matched::NONE, required.auth);
        let missing = AccessRules { limits, miss_auth, auth, ..required.without(self.passed) };
        let is_guarded =
            site.function.as_ref().is_some_and(|function| function.may_guard(target, headers));
        missing == AccessRules::default() && !is_guarded
    }

    fn page(&self, status: StatusCode) -> Option<Response<Body>> {
        let Self { core, site, matched, method, .. } = self;
        let path = page_for(site.error_pages(*matched)?, status.as_u16())?;
        let (target, fields) = place(core, site, path)?;
        let puller = Puller { core, site, target: &target, pin: None, anew: false };
        let (client, key) = puller.placed(&fields).ok()?;
        let effective: Uri = client.target.parse().ok()?;
        if !self.may_show(&target, &fields) || !self.may_show(&effective, &fields) {
            return None;
        }
        let now = core.now();
        if site.lost(client.matched, now.mono) == Some(ControlLoss::FailClosed) {
            return None; // it may have been purged
        }
        let mut found = core.edge.store.lookup(key.as_str(), &client.headers, now);
        if matches!(found, Lookup::UriMiss)
            && let Recalled::Now(variants) = recall::begin(core, site, key.as_str())
        {
            found = core.edge.store.select(key.as_str(), &variants, &client.headers, now);
        }
        let Lookup::Found(stored) = found else { return None };
        let is_page = stored.head().status == StatusCode::OK && stored.body().is_whole();
        let view = RequestView { method, headers: &fields };
        let (age, status) = (stored.head().current_age(now), CacheStatus::default());
        is_page.then(|| respond::from_stored(core, site, &view, &stored, age, &status))
    }
}

/// The URL of a page of `site`.
fn url(site: &Site, path: &str) -> String {
    // A wildcard is no host, but any name below it leads to the site.
    let any = || site.config.hosts.first().map(|host| host.as_str().replace('*', "www"));
    let host = site.first_host().map(str::to_owned).or_else(any);
    host.map_or_else(|| path.to_owned(), |host| format!("http://{host}{path}"))
}

/// The request for a page: the same for all clients.
fn place(core: &Arc<Core>, site: &Site, path: &str) -> Option<(Uri, HeaderMap)> {
    let url = SeedUrl::new(url(site, path)).ok()?;
    let (target, mut fields, _site) = aimed(core, &url).ok()?;
    fields.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    Some((target, fields))
}

/// Keeps the pages of all sites in the store, forever.
pub(crate) async fn keep(edge: Arc<Edge>) -> Option<Infallible> {
    let core = Core { edge, index: 0, asker: Asker::Seeding, tasks: TaskTracker::new() };
    let core = Arc::new(core);
    let (mut last, mut next) = (core.edge.sites.load_full(), core.mono());
    let (mut missing, mut was_loading) = (BTreeSet::new(), true);
    loop {
        let sites = core.edge.sites.load_full();
        // After a start, the disk needs a moment to know which of them it has.
        let disk = core.edge.disk.as_ref();
        let is_loading = disk.is_some_and(|disk| disk.is_waiting() || disk.is_loading());
        let has_loaded = std::mem::replace(&mut was_loading, is_loading) && !is_loading;
        if next <= core.mono() || !Arc::ptr_eq(&sites, &last) || has_loaded {
            for site in sites.all() {
                for path in site.all_error_pages() {
                    let found = fetched(&core, site, path).await;
                    note(&mut missing, site, path, found);
                }
            }
            (last, next) = (sites, core.mono() + PAUSE);
        }
        sleep(LOOK).await;
    }
}

/// Fetches a page if it is not fresh.
async fn fetched(core: &Arc<Core>, site: &Arc<Site>, path: &str) -> Result<(), String> {
    let url = SeedUrl::new(url(site, path))?;
    if let Some((target, fields)) = place(core, site, path) {
        let pin = Some(core.mono() + PINNED);
        let puller = Puller { core, site, target: &target, pin, anew: false };
        if let Ok((client, key)) = puller.placed(&fields) {
            // After a restart the origin may be down, and only the disk has it.
            recall::recall(core, site, client.matched, &key).await;
        }
    }
    let pin_ms = u64::try_from(PINNED.as_millis()).ok();
    let task = SeedTask { seed: String::new(), number: 0, url, pin_ms };
    match core.edge.pulls.order(Work::Fetch(task)).await {
        SeedOutcome::Stored { .. } => Ok(()),
        SeedOutcome::Failed { why, .. } => Err(why),
    }
}

/// Tells once that a page is missing, and once that it is back.
fn note(
    missing: &mut BTreeSet<(String, String)>,
    site: &Site,
    path: &str,
    found: Result<(), String>,
) {
    let (name, entry) = (&site.name, (site.name.clone(), path.to_owned()));
    match found {
        Ok(()) if missing.remove(&entry) => info!(site = name, path, "error page fetched again"),
        Ok(()) => {}
        Err(why) if missing.insert(entry) => {
            warn!(
                site = name,
                path, why, "cannot fetch an error page: the previous one stays in use"
            );
        }
        Err(_again) => {}
    }
}
