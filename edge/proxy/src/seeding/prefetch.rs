//! Fetches one URL before a client requests it.
//!
//! The fetch uses the same steps as a request: rules, keys, collapsing, circuit breakers, limits
//! (as background work, which leaves a reserve for clients) and the purge stamp. A fresh cached
//! response is not fetched again.
//!
//! # Invariants
//! - A URL is reported as stored only if the next client gets it from the cache, and its body has
//!   the expected hash.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::BodyExt;
use meridian_config::edge::RangeFill;
use meridian_control_node::sys;
use meridian_control_wire::seed::{Digest, SeedOutcome, SeedUrl};
use meridian_control_wire::site_purge::parse_uri;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::HeaderFormat as _;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::server::connection::Connection;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_semantics::storable::Obstacle;
use meridian_edge_site::plan::{Plan, PlanInput};
use meridian_edge_site::signatures::without_signature;
use meridian_edge_upstream::body::UpstreamBody;
use sha2::Digest as _;
use tokio::time::{sleep, timeout};

use crate::collapse::fetch_result::FetchResult;
use crate::collapse::flight::FetchPurpose;
use crate::collapse::{CollapseRole, JoinFilter};
use crate::downstream::client_request::ClientRequest;
use crate::downstream::request_state::RequestState;
use crate::fetch;
use crate::fetch::Fetch;
use crate::from_cache;
use crate::range::head_fetch;
use crate::range::outcome::RangeOutcome;
use crate::respond::negotiate::precompress;
use crate::seeding::browser_variants::list_browser_requests;
use crate::site::Site;
use crate::slices;
use crate::state::request_context::RequestContext;
use crate::state::{Core, RequestSource};
use crate::traffic::targets::is_html_page;

/// Typical values of `Accept-Encoding`: tools that send none, old browsers, current ones. The hash
/// of the first is verified.
pub(crate) const ACCEPT_ENCODINGS: [&str; 4] = ["identity", "gzip", "gzip, br", "gzip, br, zstd"];

/// How long to wait for another request's fetch, or for the body of a last-resort copy.
pub(super) const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// Hashing this many bytes takes about as long as waking another thread.
const MAX_INLINE_HASH: u64 = 32 << 10;

const PIN_FAILED: &str = "no memory left to pin it: see seeding.pinned";

/// Delay between two cache lookups.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) fn transient_failure(reason: impl Into<String>) -> SeedOutcome {
    SeedOutcome::Failed { why: reason.into(), again: true }
}

pub(crate) fn permanent_failure(reason: impl Into<String>) -> SeedOutcome {
    SeedOutcome::Failed { why: reason.into(), again: false }
}

/// The target, headers and site of a seed URL.
pub(crate) fn resolve_seed_url(
    core: &Core,
    url: &SeedUrl,
) -> Result<(Uri, HeaderMap, Arc<Site>), SeedOutcome> {
    let Ok(target) = parse_uri(&url.url) else { return Err(permanent_failure("invalid URL")) };
    if Destination::resolve(&target).is_ambiguous() {
        return Err(permanent_failure("ambiguous path: never cached"));
    }
    let sites = core.edge.sites.load_full();
    let Some(site) = sites.route_visit(target.host()) else {
        return Err(permanent_failure("no site here has this host"));
    };
    let mut target = without_signature(site, &target).unwrap_or(target);
    let mut headers = HeaderMap::new();
    if core.edge.resolve_visit(site, &mut target, &mut headers) == "https" {
        headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
    }
    site.languages.negotiate(&mut headers);
    Ok((target, headers, Arc::clone(site)))
}

/// Hashes a body, and a large one on a thread that serves no clients.
pub(crate) async fn hash_body(body: StoredBody) -> Result<Digest, tokio::task::JoinError> {
    let is_small = body.len() <= MAX_INLINE_HASH;
    let hash = move || {
        let mut hasher = sha2::Sha256::new();
        body.load().iter().flat_map(|chunks| chunks.iter()).for_each(|chunk| hasher.update(chunk));
        Digest(hasher.finalize().into())
    };
    if is_small { Ok(hash()) } else { sys::blocking(hash).await }
}

/// Fetches one URL.
pub(crate) struct Prefetcher<'a> {
    pub(crate) core: &'a Arc<Core>,
    pub(crate) site: &'a Arc<Site>,
    pub(crate) target: &'a Uri,
    pub(crate) pin: Option<Instant>,
    /// Responses that arrived before this time are fetched from the origin again, even if they are fresh.
    pub(crate) refresh_before: Option<Instant>,
    /// The min time between two requests of seeds.
    pub(crate) interval: Duration,
}

/// A response that is cached.
#[derive(Clone, Copy)]
pub(super) struct Prefetched {
    pub(super) bytes: u64,
    pub(super) sha256: Digest,
    /// It was not cached before.
    pub(super) is_fetched: bool,
}

impl Prefetched {
    pub(super) fn check_hash(self, expected: Option<Digest>) -> Result<Self, SeedOutcome> {
        let sha256 = self.sha256;
        if expected.is_some_and(|expected| expected != sha256) {
            return Err(permanent_failure(format!("its sha256 is {sha256}, not the expected one")));
        }
        Ok(self)
    }
}

impl<'a> Prefetcher<'a> {
    pub(crate) fn new(core: &'a Arc<Core>, site: &'a Arc<Site>, target: &'a Uri) -> Self {
        Self { core, site, target, pin: None, refresh_before: None, interval: Duration::ZERO }
    }

    /// Caches the URL, in slices or with all its encodings.
    pub(super) async fn prefetch(&self, headers: &HeaderMap) -> Result<Prefetched, SeedOutcome> {
        match self.fetch_sliced(headers).await? {
            Some(prefetched) => Ok(prefetched),
            None => self.fetch_unsliced(headers.clone()).await,
        }
    }

    pub(super) async fn wait_for_turn(&self) {
        self.core.edge.seed_queue.wait_for_turn(self.interval, self.core.mono()).await;
    }

    fn needs_refresh(&self, stored: &CacheObject) -> bool {
        self.refresh_before.is_some_and(|time| stored.head().arrived < time)
    }

    /// Whether the cache now has another format for a URL that clients have received as HTML. Some
    /// origins choose by `Accept` without naming it in `Vary`, and browsers would get that format.
    pub(super) fn hides_page(&self, headers: &HeaderMap) -> bool {
        let Self { core, site, target, .. } = *self;
        let traffic = &core.edge.traffic;
        let default_host = || core.edge.site_host.as_deref().and_then(host::without_port);
        let host = host::host(target, headers).or_else(default_host).unwrap_or_default().as_bytes();
        let path = target.path().as_bytes();
        let query = target.query().unwrap_or_default().as_bytes();
        let is_html = traffic.targets.queries.is_html(&site.name, [host, path, query]);
        // Fall back to the note on the path, because all visits may have had a click id.
        let of_path = || traffic.top_lists.find_note(&site.name, [host, path])?.is_html;
        if is_html.or_else(of_path) != Some(true) {
            return false;
        }
        let Ok((client, key)) = self.prepare_request(headers) else { return false };
        let found = core.edge.store.lookup(key.as_str(), &client.headers, core.now());
        let Lookup::Found(stored) = found else { return false };
        let head = stored.head();
        head.status == StatusCode::OK
            && stored.body().is_complete()
            && head.vary.names().all(|name| *name != header::ACCEPT)
            && is_html_page(head.status, &head.headers.to_map()) == Some(false)
    }

    /// Fetches a response that is not known to be cached in slices.
    async fn fetch_unsliced(&self, mut headers: HeaderMap) -> Result<Prefetched, SeedOutcome> {
        let headers = &mut headers;
        let (stored, mut fetched) = self.fetch_encodings(headers).await?;
        if !stored.body().is_complete() {
            let sliced = self.fetch_sliced(headers).await?;
            let sliced =
                sliced.ok_or_else(|| permanent_failure("it is not cached in one piece"))?;
            return Ok(Prefetched { is_fetched: fetched || sliced.is_fetched, ..sliced });
        }
        let unverified = |error| transient_failure(format!("cannot verify it: {error}"));
        let sha256 = hash_body(stored.body().clone()).await.map_err(unverified)?;
        for mut request in list_browser_requests(&stored, headers, self.find_origin(headers)) {
            match self.fetch_encodings(&mut request).await {
                Ok((_, is_fetched)) => fetched |= is_fetched,
                // The URL is seeded, even if the origin does not let this variant be cached.
                Err(SeedOutcome::Failed { again: false, .. }) => {}
                Err(failure) => return Err(failure),
            }
        }
        // Supersede the remaining variants, such as other languages, which only their clients can
        // request.
        if let Some(time) = self.refresh_before {
            self.core.edge.store.supersede_older(&stored.key().into(), time, self.core.now());
        }
        Ok(Prefetched { bytes: stored.body().len(), sha256, is_fetched: fetched })
    }

    /// The `Origin` of the site's pages, if the edge knows their host.
    fn find_origin(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        let Self { core, site, target, .. } = *self;
        let named = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        let host = named.or(core.edge.site_host.as_deref()).or_else(|| site.first_host())?;
        HeaderValue::try_from(format!("{}://{host}", core.edge.client_scheme(site, target))).ok()
    }

    /// Fetches all encodings. Returns the unencoded response, and whether anything was fetched from
    /// the origin.
    async fn fetch_encodings(
        &self,
        headers: &mut HeaderMap,
    ) -> Result<(CacheObject, bool), SeedOutcome> {
        let [identity, compressed @ ..] = ACCEPT_ENCODINGS;
        headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static(identity));
        let (first, mut fetched) = self.get_or_fetch(headers).await?;
        if !first.body().is_complete() {
            return Ok((first, fetched));
        }
        for coding in compressed {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static(coding));
            let (stored, also_fetched) = self.get_or_fetch(headers).await?;
            precompress(self.core, self.site, headers, Some(&stored));
            fetched |= also_fetched;
        }
        Ok((first, fetched))
    }

    /// The cached response for a client with these headers, and whether it was fetched from the
    /// origin.
    async fn get_or_fetch(&self, headers: &HeaderMap) -> Result<(CacheObject, bool), SeedOutcome> {
        let core = self.core;
        let (client, key) = self.prepare_request(headers)?;
        let mut deadline = None;
        while deadline.is_none_or(|deadline| core.mono() < deadline) {
            let mut forward = match self.build_context(&client).decide_cache(&key, core.now()) {
                Decision::Serve { stored, revalidate: None, .. }
                    if !self.needs_refresh(&stored) =>
                {
                    return check_usable(stored, false);
                }
                Decision::Serve { revalidate: Some(forward), .. } | Decision::Forward(forward) => {
                    forward
                }
                Decision::Serve { .. } => {
                    Forward { reason: Fwd::Stale, validate: None, stale: None, store: true }
                }
                Decision::Unsatisfiable => {
                    return Err(permanent_failure("the request does not allow a cached response"));
                }
            };
            if !forward.store {
                return Err(permanent_failure("a rule of its site bypasses the cache"));
            }
            // An origin may keep a validator although the content has changed.
            forward.validate.take_if(|_| self.refresh_before.is_some());
            if deadline.is_none() {
                self.wait_for_turn().await;
                deadline = Some(core.mono() + FETCH_TIMEOUT);
            }
            if self.fetch(&key, &client, forward).await? {
                // A cached response is a success even if each use must validate it.
                return match core.edge.store.lookup(key.as_str(), &client.headers, core.now()) {
                    Lookup::Found(stored) if self.needs_refresh(&stored) => {
                        Err(transient_failure("the new response was not cached"))
                    }
                    Lookup::Found(stored) => check_usable(stored, true),
                    Lookup::UriMiss | Lookup::VaryMiss => Err(permanent_failure(
                        "the cache is full of more popular responses: pin it, or seed less",
                    )),
                };
            }
        }
        Err(transient_failure("another fetch of it takes too long"))
    }

    /// Fetches a response that is stored in slices by reading it like a client, but without
    /// counting it in site metrics. `None`: it is not stored in slices.
    async fn fetch_sliced(&self, headers: &HeaderMap) -> Result<Option<Prefetched>, SeedOutcome> {
        let Self { core, site, .. } = *self;
        let (client, key) = self.prepare_request(headers)?;
        let core = core.with_source(RequestSource::Seeding);
        let context = &RequestContext { core, ..self.build_context(&client) };
        if site.ranges.fill != RangeFill::Slices && !slices::is_auto_sliced(context, &key) {
            return Ok(None);
        }
        let store = &self.core.edge.store;
        if let Some(time) = self.refresh_before {
            store.supersede_older(&key, time, self.core.now());
        }
        let was_cached = from_cache::is_fresh_and_complete(context, &key);
        if !was_cached {
            self.wait_for_turn().await;
        }
        let forward = Forward { reason: Fwd::UriMiss, validate: None, stale: None, store: true };
        let response = match head_fetch::serve(context, &key, &forward).await {
            RangeOutcome::Done(response) => *response,
            RangeOutcome::Pass => {
                return Err(permanent_failure("the response may not be cached"));
            }
            RangeOutcome::FetchFull => return Ok(None),
        };
        if response.status() != StatusCode::OK {
            return Err(transient_failure(format!(
                "the response status was {}",
                response.status()
            )));
        }
        let object = slices::find_head(context, &key);
        if object.as_ref().is_some_and(|object| self.needs_refresh(object)) {
            return Err(transient_failure("the origin has not sent a new response"));
        }
        // Pin before the slices arrive: a full cache would evict them immediately.
        let pins =
            |until| object.iter().flat_map(slices::list_keys).all(|key| store.pin(&key, until));
        if !self.pin.is_none_or(pins) {
            return Err(permanent_failure(PIN_FAILED));
        }
        let mut body = response.into_body();
        let mut bytes = 0;
        let mut hasher = sha2::Sha256::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| transient_failure(error.to_string()))?;
            if let Some(data) = frame.data_ref() {
                bytes += data.len() as u64;
                hasher.update(data);
            }
        }
        let has_slices =
            object.is_none_or(|object| slices::has_all_slices(&self.core.edge, &object));
        if !has_slices || !store.contains(key.as_str()) {
            return Err(permanent_failure(
                "the cache is full of more popular responses: seed less",
            ));
        }
        let sha256 = Digest(hasher.finalize().into());
        Ok(Some(Prefetched { bytes, sha256, is_fetched: !was_cached }))
    }

    /// Builds the request of a client with these headers and its cache key. Pins the key if
    /// requested.
    pub(crate) fn prepare_request(
        &self,
        headers: &HeaderMap,
    ) -> Result<(Arc<ClientRequest>, CacheKey), SeedOutcome> {
        let mut client = self.build_request(headers)?;
        let key = client.build_key(self.site).ok_or_else(|| permanent_failure("invalid URL"))?;
        client.facts.bypasses_shield = self.refresh_before.is_some(); // it has the old response too
        let client = Arc::new(client);
        if let Some(until) = self.pin
            && !self.core.edge.store.pin(&key, until)
        {
            return Err(permanent_failure(PIN_FAILED));
        }
        Ok((client, key))
    }

    /// Fetches the URL, or waits for another request's fetch. `true`: this call fetched it.
    async fn fetch(
        &self,
        key: &CacheKey,
        client: &Arc<ClientRequest>,
        forward: Forward<CacheObject>,
    ) -> Result<bool, SeedOutcome> {
        let core = self.core;
        let filter = JoinFilter::new(core.edge.epochs.required_epoch());
        let now = core.mono();
        let context = self.build_context(client);
        let is_forced = self.refresh_before.is_some();
        let purpose = if is_forced { FetchPurpose::ForcedSeed } else { FetchPurpose::Background };
        let leader = match context.join_fetch(key, key, purpose, filter) {
            CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => leader,
            CollapseRole::Follower(guard) => {
                guard.wait_for_result().await;
                sleep(POLL_INTERVAL).await; // its body may still be arriving
                return Ok(false);
            }
        };
        let is_cached = || {
            matches!(
                context.decide_cache(key, core.now()),
                Decision::Serve { revalidate: None, .. }
            )
        };
        if !is_forced && is_cached() {
            leader.finish_cached(); // stored since the lookup
            return Ok(false);
        }
        let guard = leader.add_waiter();
        fetch::run(Fetch { context, key: key.clone(), forward, leader }).await;
        match guard.wait_for_result().await {
            FetchResult::Shared(..) => match self.find_not_stored_reason(key, now) {
                None => Ok(true),
                Some(reason) => Err(reason),
            },
            FetchResult::Retry => Ok(false),
            FetchResult::ServerError { status, .. } => {
                Err(transient_failure(format!("the origin answered {status}")))
            }
            FetchResult::Failed { error, .. } => Err(transient_failure(error.to_string())),
            result @ (FetchResult::ForLeader(_) | FetchResult::ValidatedForLeader(..)) => {
                if let FetchResult::ForLeader(private) = result
                    && let Some(response) = private.take()
                    && self.finish_copy(key, response.into_body(), now).await
                {
                    return Ok(true);
                }
                let unknown = || permanent_failure("the response may not be cached");
                Err(self.find_not_stored_reason(key, now).unwrap_or_else(unknown))
            }
        }
    }

    pub(super) fn build_context(&self, client: &Arc<ClientRequest>) -> RequestContext {
        let core = Arc::clone(self.core);
        let site = Arc::clone(self.site);
        let client = Arc::clone(client);
        RequestContext { core, site, client, withheld: WithheldHeaders::default() }
    }

    /// Reads a body that may be kept as a last-resort copy. Returns whether a response was cached
    /// under `key` after `since`.
    pub(super) async fn finish_copy(
        &self,
        key: &CacheKey,
        body: UpstreamBody,
        since: Instant,
    ) -> bool {
        timeout(FETCH_TIMEOUT, body.finish_copy()).await.is_ok()
            && self
                .core
                .edge
                .store
                .variants(key.as_str())
                .iter()
                .any(|variant| variant.head().arrived >= since)
    }

    /// Why a response that arrived after `since` was not cached, if known.
    fn find_not_stored_reason(&self, key: &CacheKey, since: Instant) -> Option<SeedOutcome> {
        let last = self.core.edge.not_stored.last(key).filter(|entry| entry.at >= since)?;
        if let Some(status) = last.status.filter(StatusCode::is_client_error) {
            return Some(permanent_failure(format!("the origin answered {status}")));
        }
        let cause = last.reason;
        let reason = format!("the response was not cached: {cause}");
        Some(if matches!(cause.classify(), Obstacle::Transfer | Obstacle::Upstream) {
            transient_failure(reason)
        } else {
            permanent_failure(reason)
        })
    }

    /// Builds the request of a client with these headers, and applies the site's rules to it.
    fn build_request(&self, headers: &HeaderMap) -> Result<ClientRequest, SeedOutcome> {
        let Self { core, site, target, .. } = *self;
        let connection =
            Connection::new(Arc::clone(&core.edge.clock) as _, Arc::default(), u32::MAX);
        let mut state = RequestState::new(&connection, ([127, 0, 0, 1], 0).into());
        state.peer.trusted = true;
        let destination = Destination::resolve(target);
        let input = &PlanInput::for_get(&destination, headers, &state.visitor);
        let effective = Plan::new(site, input).finish(site, input, state.scheme(headers), None);
        let path = effective.url.path_and_query().map_or("/", |path| path.as_str());
        let request = Request::get(path).body(());
        let (mut head, ()) =
            request.map_err(|error| permanent_failure(error.to_string()))?.into_parts();
        head.headers = effective.headers;
        state.facts.plan = effective.plan;
        Ok(ClientRequest::new(head, &mut state))
    }
}

/// Rejects a stored response that is useless to the next client.
fn check_usable(stored: CacheObject, fetched: bool) -> Result<(CacheObject, bool), SeedOutcome> {
    let status = stored.head().status;
    if status.is_client_error() || status.is_server_error() {
        return Err(permanent_failure(format!("the origin answered {status}")));
    }
    if stored.is_withdrawn() {
        return Err(transient_failure("the origin has refused it to another client meanwhile"));
    }
    Ok((stored, fetched))
}
