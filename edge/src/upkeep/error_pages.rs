//! Keeps the error pages of all sites in the cache.
//!
//! A purged page is never used, so it is fetched again immediately: a purge is often the last thing
//! before an outage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys::align_period;
use meridian_control_wire::seed::SeedOutcome;
use meridian_edge_proxy::seeding::error_page::PageRequest;
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::seed_queue::SeedJob;
use meridian_edge_proxy::state::{Core, Edge, RequestSource};
use tokio::select;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::{info, warn};

/// How often stale pages are fetched, and the max backoff after failures.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Interval of the check for missing pages if no purge arrives, and the first backoff after a
/// failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Max concurrent fetches. More than one, so that a hung origin does not delay the pages of other
/// sites.
const MAX_FETCHES: usize = 32;
/// The delay between two checks, per page, which bounds their cost under a flood of purges.
const DELAY_PER_PAGE: Duration = Duration::from_micros(20);

/// The name of a site, and a path.
type PageName = (String, String);

struct Page {
    site: Arc<Site>,
    /// `None`: the page's URL is invalid, which its fetch reports.
    request: Option<PageRequest>,
    due: Instant,
    /// Failed fetches in a row.
    failures: u32,
    /// Whether the page was in the cache at the last check.
    was_current: bool,
    is_fetching: bool,
}

impl Page {
    fn is_due(&mut self, now: Instant) -> bool {
        let is_current = self.request.as_ref().is_some_and(PageRequest::is_current);
        if std::mem::replace(&mut self.was_current, is_current) && !is_current {
            self.due = now;
        }
        !self.is_fetching && self.due <= now
    }

    /// Schedules the next fetch. Logs only the first failure and the recovery.
    fn record_outcome(&mut self, path: &str, outcome: SeedOutcome, now: Instant) {
        let site = &self.site.name;
        self.is_fetching = false;
        let SeedOutcome::Failed { why: reason, .. } = outcome else {
            if std::mem::take(&mut self.failures) > 0 {
                info!(site, path, "error page fetched again");
            }
            (self.due, self.was_current) = (now + REFRESH_INTERVAL, true);
            return;
        };
        if self.failures == 0 {
            warn!(site, path, why = reason, "cannot fetch an error page");
        }
        // The first retry is immediate, because a second purge may have overtaken the fetch.
        let backoff = CHECK_INTERVAL.saturating_mul(2_u32.saturating_pow(self.failures) / 2);
        self.due =
            now + if self.was_current { REFRESH_INTERVAL } else { backoff.min(REFRESH_INTERVAL) };
        self.failures = self.failures.saturating_add(1);
    }
}

/// The pages of `sites`. Pages of unchanged sites keep their state.
fn list_pages(
    core: &Arc<Core>,
    sites: &Sites,
    mut before: BTreeMap<PageName, Page>,
) -> BTreeMap<PageName, Page> {
    let mut pages = BTreeMap::new();
    for site in sites.all() {
        for path in site.all_error_pages() {
            let name = (site.name.clone(), path.to_owned());
            let unchanged = before.remove(&name).filter(|page| Arc::ptr_eq(&page.site, site));
            let page = unchanged.unwrap_or_else(|| Page {
                site: Arc::clone(site),
                request: PageRequest::new(core, site, path).ok(),
                due: core.mono(),
                failures: 0,
                was_current: false,
                is_fetching: false,
            });
            pages.insert(name, page);
        }
    }
    pages
}

pub(super) async fn refresh_error_pages(edge: Arc<Edge>) -> Option<!> {
    let core = Core::new(&edge, 0).with_source(RequestSource::Seeding);
    let mut sites = edge.sites.load_full();
    let mut pages = list_pages(&core, &sites, BTreeMap::new());
    let mut fetches = JoinSet::new();
    let mut was_loading = false;
    loop {
        if !Arc::ptr_eq(&edge.sites.load(), &sites) {
            sites = edge.sites.load_full();
            pages = list_pages(&core, &sites, pages);
        }
        // After a start, the disk must load its index before it can serve these pages.
        let is_loading =
            edge.disk.as_ref().is_some_and(|disk| disk.is_waiting() || disk.is_loading());
        let has_loaded = std::mem::replace(&mut was_loading, is_loading) && !is_loading;
        let now = core.mono();
        for (name, page) in &mut pages {
            if has_loaded {
                page.due = now;
            }
            if page.is_due(now) && fetches.len() < MAX_FETCHES {
                page.is_fetching = true;
                let edge = Arc::clone(&edge);
                let name = name.clone();
                let work = SeedJob::ErrorPage(Arc::clone(&page.site), name.1.clone());
                fetches.spawn(async move { (name, edge.seed_queue.submit(work).await) });
            }
        }
        if !pages.is_empty() {
            sleep(DELAY_PER_PAGE.saturating_mul(u32::try_from(pages.len()).unwrap_or(u32::MAX)))
                .await;
        }
        let first = select! {
            biased;
            Some(done) = fetches.join_next() => Some(done),
            () = edge.purger.changed.notified() => None,
            () = sleep(align_period(CHECK_INTERVAL)) => None,
        };
        for (name, outcome) in
            first.into_iter().chain(std::iter::from_fn(|| fetches.try_join_next())).flatten()
        {
            if let Some(page) = pages.get_mut(&name) {
                page.record_outcome(&name.1, outcome, core.mono());
            }
        }
    }
}
