//! Fetches and finds one error page of a site.
//!
//! A page has a cache entry of its own, which the purges of its URL cover. So only a complete 200 to the edge's own
//! request replaces it: neither the errors of a failing origin, nor a response that was made for a client.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use meridian_control_wire::seed::{SeedOutcome, SeedUrl};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{CacheKey, ERROR_PAGE};
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::exchange::ResponseView;
use meridian_edge_semantics::fallback::{FallbackCause, FallbackClient};
use meridian_edge_semantics::identity::ClientIdentity;
use meridian_edge_semantics::reusable::may_serve_fresh;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_upstream::shield_response::ShieldFill;

use crate::collapse::fetch_result::Provenance;
use crate::collapse::flight::FetchPurpose;
use crate::downstream::client_request::ClientRequest;
use crate::fetch::Fetch;
use crate::fetch::attempts::send_upstream;
use crate::fetch::disk_read::{self, DiskLookup};
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::sibling;
use crate::respond::from_store::forward_for_missing;
use crate::seeding::prefetch::{
    Prefetcher, hash_body, permanent_failure, resolve_seed_url, transient_failure,
};
use crate::site::Site;
use crate::site::fallback_check::Fallback;
use crate::state::Core;

/// How long a page stays pinned after its site has stopped using it.
const PIN_TIME: Duration = Duration::from_secs(600);

/// The request for a page, which is the same for all clients.
pub struct PageRequest {
    core: Arc<Core>,
    site: Arc<Site>,
    pub(crate) target: Uri,
    pub(crate) headers: HeaderMap,
    /// The request after the site's rules were applied.
    pub(crate) client: Arc<ClientRequest>,
    /// The key under which clients request the page's URL.
    public_key: CacheKey,
    key: CacheKey,
}

impl PageRequest {
    pub fn new(core: &Arc<Core>, site: &Arc<Site>, path: &str) -> Result<Self, SeedOutcome> {
        // A wildcard is not a host, but any name that matches it routes to the site.
        let any = || site.config.hosts.first().map(|host| host.as_str().replace('*', "www"));
        let host = site.first_host().map(str::to_owned).or_else(any);
        let url = host.map_or_else(|| path.to_owned(), |host| format!("http://{host}{path}"));
        let (target, mut headers, _site) =
            resolve_seed_url(core, &SeedUrl::new(url).map_err(permanent_failure)?)?;
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        let fetcher = Prefetcher::new(core, site, &target);
        let (client, public_key) = fetcher.prepare_request(&headers)?;
        let core = Arc::clone(core);
        let site = Arc::clone(site);
        let key = public_key.subkey(ERROR_PAGE);
        Ok(Self { core, site, target, headers, client, public_key, key })
    }

    /// Looks up the cached page. Uploads, and disks written by earlier releases, store it under
    /// `public_key`.
    pub(crate) fn find_page(&self) -> Option<Fallback> {
        let Self { core, site, client, .. } = self;
        let is_shared = |page: &CacheObject| page.head().may_be_error_page();
        let page =
            self.lookup(&self.key).or_else(|| self.lookup(&self.public_key).filter(is_shared))?;
        Fallback::check(
            site,
            client.plan.rules(),
            &core.edge.store,
            &page,
            FallbackCause::NeedsErrorPage,
            FallbackClient::new(&client.headers, &ClientIdentity::default(), &site.policy),
            core.now(),
        )
    }

    fn lookup(&self, key: &CacheKey) -> Option<CacheObject> {
        let Self { core, site, client, .. } = self;
        let store = &core.edge.store;
        let key = key.as_str();
        let now = core.now();
        let mut found = store.lookup(key, &client.headers, now);
        if matches!(found, Lookup::UriMiss)
            && let DiskLookup::Ready(variants) = disk_read::start_read(core, site, key)
        {
            found = store.select(key, &variants, &client.headers, now);
        }
        let Lookup::Found(page) = found else { return None };
        (page.head().status == StatusCode::OK && page.body().is_complete()).then_some(page)
    }

    /// Whether the page is in memory, and no purge applies to it.
    pub fn is_current(&self) -> bool {
        let store = &self.core.edge.store;
        let key = self.key.as_str();
        store.variants(key).iter().any(|page| store.purge_state(key, page) == PurgeState::Current)
    }

    /// Pins the page, and fetches it unless it is fresh.
    pub async fn refresh(&self) -> Result<SeedOutcome, SeedOutcome> {
        let Self { core, site, client, key, public_key, .. } = self;
        for key in [key, public_key] {
            core.edge.store.pin(key, core.mono() + PIN_TIME);
            // After a restart the origin may be down, and the page may only be on disk.
            disk_read::read_variants(core, site, client.plan.rules(), key).await;
        }
        let fetched = !self.lookup(key).is_some_and(|page| {
            may_serve_fresh(page.head(), core.now()) && !site.is_unconfirmed(&page)
        });
        if fetched && let Err(failure) = self.fetch_page().await {
            // An edge that starts during an outage needs the page most.
            if self.lookup(key).is_none() {
                sibling::search(core, site, key, true).await;
            }
            return Err(failure);
        }
        core.edge.store.persist(key.as_str());
        let body =
            self.lookup(key).ok_or_else(|| transient_failure("it was purged"))?.body().clone();
        let bytes = body.len();
        let sha256 = hash_body(body).await.map_err(|error| transient_failure(error.to_string()))?;
        Ok(SeedOutcome::Stored { fetched, bytes, sha256 })
    }

    async fn fetch_page(&self) -> Result<(), SeedOutcome> {
        let Self { core, site, target, client, key, .. } = self;
        let fetcher = Prefetcher::new(core, site, target);
        let context = fetcher.build_context(client);
        let leader = context.lead_alone(key, key, FetchPurpose::Clients);
        let sent = core.now();
        // Not at background priority: after a full purge, the origin has no free permit for
        // background fetches.
        let options = SendOptions::for_client(client, true);
        let reply = send_upstream(&context, RequestBody::Empty, Purpose::Store, options).await;
        let reply = reply.map_err(|error| transient_failure(error.to_string()))?;
        let times = reply.times(sent, core.now());
        let fill = ShieldFill::from_response(&reply.response);
        let (mut response, mut body) = reply.response.into_parts();
        if response.status != StatusCode::OK {
            return Err(transient_failure(format!("the origin answered {}", response.status)));
        }
        if fill.is_some_and(|fill| !fill.may_be_stored()) {
            return Err(transient_failure("the shield has no current copy"));
        }
        // Clients get only the body and its type.
        response.headers.remove(header::SET_COOKIE);
        response.headers.remove(header::VARY);
        let view = ResponseView { status: response.status, headers: &response.headers };
        let verdict = context.site_request().judge(Source::ErrorPage, &view, &times);
        let draft = verdict.new.map_err(|reason| {
            permanent_failure(format!("the response was not cached: {reason}"))
        })?;
        let head = draft.finish(|| view.headers.clone());
        let forward = forward_for_missing(None);
        let provenance = Provenance::new(leader.flight.stamp(), &forward, fill);
        let fetch = Fetch { context, key: key.clone(), forward, leader };
        fetch.store_when_read(head, &provenance, &mut body, &times);
        let is_stored = fetcher.finish_copy(key, body, sent.mono).await;
        is_stored
            .then_some(())
            .ok_or_else(|| transient_failure("it was incomplete, too large, or purged meanwhile"))
    }
}
