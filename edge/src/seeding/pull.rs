//! Fetches one URL before a client requests it.
//!
//! The fetch uses the same steps as a request: rules, keys, collapsing, breakers, limits (as
//! background work, which leaves a reserve for clients) and the purge stamp. A fresh stored
//! response is not fetched again.
//!
//! # Invariants
//! - A URL counts as stored only if the next client gets it from the store, and its body has the
//!   ordered hash.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::BodyExt;
use meridian_config::edge::RangeFill;
use meridian_control_node::sys;
use meridian_control_wire::seed::{Digest, SeedOutcome, SeedTask, SeedUrl};
use meridian_edge_rules::decide::{Decision, Forward, Fwd, Lookup};
use meridian_edge_rules::exchange::RequestView;
use sha2::Digest as _;
use tokio::time::{sleep, timeout};

use crate::collapse::flight::FetchResult;
use crate::collapse::{Role, Wanted};
use crate::downstream::client_request::ClientRequest;
use crate::downstream::connection::Connection;
use crate::downstream::request_state::RequestState;
use crate::fetch;
use crate::fetch::task::Fetch;
use crate::http::destination::Destination;
use crate::http::host;
use crate::http::withheld::Withheld;
use crate::range::{is_sliced, slices};
use crate::respond::negotiate::prepare;
use crate::respond::range_outcome::RangeOutcome;
use crate::site::Site;
use crate::site::evaluate;
use crate::site::rewrite::rewrite_target;
use crate::site::signatures::without_signature;
use crate::state::request_context::RequestContext;
use crate::state::{Asker, Core};
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::key::CacheKey;
use crate::store::not_stored::Reason;
use crate::upstream::body::UpstreamBody;

/// Typical values of `Accept-Encoding`: tools that send none, old browsers, current ones. The hash
/// of the first is verified.
pub(crate) const CODINGS: [&str; 4] = ["identity", "gzip", "gzip, br", "gzip, br, zstd"];

/// How long to wait for the fetch of another request, or for the body of a copy.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

const NO_PIN: &str = "no memory left to pin it: see seeding.pinned";

/// Pause between two lookups in the store.
const PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn later(why: impl Into<String>) -> SeedOutcome {
    SeedOutcome::Failed { why: why.into(), again: true }
}

pub(crate) fn never(why: impl Into<String>) -> SeedOutcome {
    SeedOutcome::Failed { why: why.into(), again: false }
}

/// The target, header fields and site of a seed URL.
pub(crate) fn aimed(
    core: &Core,
    url: &SeedUrl,
) -> Result<(Uri, HeaderMap, Arc<Site>), SeedOutcome> {
    let Ok(target) = url.url.parse::<Uri>() else { return Err(never("invalid URL")) };
    if Destination::resolve(&target).is_ambiguous() {
        return Err(never("ambiguous path: never cached"));
    }
    let mut fields = HeaderMap::new();
    let host = target.authority().map(|host| HeaderValue::from_str(host.as_str()));
    if let Some(Ok(host)) = host {
        fields.insert(header::HOST, host);
    }
    let sites = core.edge.sites.load_full();
    let Some(site) = sites.route(|| host::host(&target, &fields)) else {
        return Err(never("no site here has this host"));
    };
    let target = without_signature(site, &target).unwrap_or_else(|| target.clone());
    if core.edge.meant_scheme(site, &target) == "https" {
        fields.insert("x-forwarded-proto", HeaderValue::from_static("https"));
    }
    site.languages.negotiate(&mut fields);
    let host = evaluate::meant_host(
        site,
        host::authority(&target, &fields),
        core.edge.site_host.as_deref(),
    );
    if let Some(Ok(host)) = host.map(HeaderValue::from_str) {
        fields.insert(header::HOST, host);
    }
    Ok((target, fields, Arc::clone(site)))
}

pub(crate) async fn pull(core: &Arc<Core>, task: &SeedTask) -> SeedOutcome {
    let url = &task.url;
    let (target, mut fields, site) = match aimed(core, url) {
        Ok(aimed) => aimed,
        Err(failed) => return failed,
    };
    let pin = task.pin_ms.map(|ms| core.mono() + Duration::from_millis(ms));
    for anew in [false, true] {
        let puller = Puller { core, site: &site, target: &target, pin, anew };
        let brought = match puller.read_through(&fields).await {
            Err(None) => puller.whole(&mut fields).await,
            brought => {
                brought.map_err(|failed| failed.unwrap_or_else(|| later("it was not cached")))
            }
        };
        match brought {
            Ok((bytes, sha256, fetched)) if url.sha256.is_none_or(|wanted| wanted == sha256) => {
                return SeedOutcome::Stored { fetched, bytes, sha256 };
            }
            Ok((_, _, false)) if !anew => {} // an older response was stored: ask the origin again
            Ok((_, sha256, _)) => {
                return never(format!("its sha256 is {sha256}, not the expected one"));
            }
            Err(failed) => return failed,
        }
    }
    later("the fetch did not succeed")
}

/// Hashes a body on a thread that serves no clients.
pub(crate) async fn digest(body: StoredBody) -> Result<Digest, tokio::task::JoinError> {
    let hash = move || {
        let mut sum = sha2::Sha256::new();
        body.load().iter().flat_map(|pieces| pieces.iter()).for_each(|piece| sum.update(piece));
        Digest(sum.finalize().into())
    };
    sys::blocking(hash).await
}

/// Fetches one URL.
pub(crate) struct Puller<'a> {
    pub(crate) core: &'a Arc<Core>,
    pub(crate) site: &'a Arc<Site>,
    pub(crate) target: &'a Uri,
    pub(crate) pin: Option<Instant>,
    /// Ask the origin even if the stored response is fresh.
    pub(crate) anew: bool,
}

/// Length, hash, and whether the origin was asked.
type Brought = (u64, Digest, bool);

impl Puller<'_> {
    /// Fetches a response that is not known to be cached in slices.
    async fn whole(&self, fields: &mut HeaderMap) -> Result<Brought, SeedOutcome> {
        let (stored, fetched) = self.bring_all(fields).await?;
        if !stored.body().is_whole() {
            let brought = Puller { anew: false, ..*self }.read_through(fields).await;
            let in_parts = || never("it is not cached in one piece");
            let (bytes, sha256, more) = brought.map_err(|why| why.unwrap_or_else(in_parts))?;
            return Ok((bytes, sha256, fetched || more));
        }
        let unverified = |error| later(format!("cannot verify it: {error}"));
        let sha256 = digest(stored.body().clone()).await.map_err(unverified)?;
        Ok((stored.body().len(), sha256, fetched))
    }

    /// Fetches all encodings. Returns the unencoded form, and whether the origin was asked.
    async fn bring_all(&self, fields: &mut HeaderMap) -> Result<(Stored, bool), SeedOutcome> {
        let [plain, coded @ ..] = CODINGS;
        fields.insert(header::ACCEPT_ENCODING, HeaderValue::from_static(plain));
        let (first, mut fetched) = self.bring(fields, self.anew).await?;
        if !first.body().is_whole() {
            return Ok((first, fetched));
        }
        for coding in coded {
            fields.insert(header::ACCEPT_ENCODING, HeaderValue::from_static(coding));
            let (stored, more) = self.bring(fields, false).await?;
            prepare(self.core, self.site, fields, Some(&stored));
            fetched |= more;
        }
        Ok((first, fetched))
    }

    /// The stored response for a client with these fields, and whether the origin was asked.
    async fn bring(&self, fields: &HeaderMap, anew: bool) -> Result<(Stored, bool), SeedOutcome> {
        let core = self.core;
        let (client, key) = self.placed(fields)?;
        let begun = core.mono();
        while core.mono().saturating_duration_since(begun) < FETCH_TIMEOUT {
            let forward = match self.decision(&key, &client) {
                Decision::Serve { stored, revalidate: None, .. } if !anew => {
                    return usable(stored, false);
                }
                Decision::Serve { revalidate: Some(forward), .. } | Decision::Forward(forward) => {
                    forward
                }
                Decision::Serve { stored, .. } => {
                    Forward { why: Fwd::Stale, validate: Some(stored), stale: None, store: true }
                }
                Decision::Unsatisfiable => {
                    return Err(never("the request does not allow a cached response"));
                }
            };
            if !forward.store {
                return Err(never("a rule of its site bypasses the cache"));
            }
            if self.fetch(&key, &client, forward).await? {
                // A stored response also counts if each use must validate it.
                return match core.edge.store.lookup(key.as_str(), &client.headers, core.now()) {
                    Lookup::Found(stored) => usable(stored, true),
                    Lookup::UriMiss | Lookup::VaryMiss => Err(never(
                        "the cache is full of more popular responses: pin it, or seed less",
                    )),
                };
            }
        }
        Err(later("another fetch of it takes too long"))
    }

    /// Fetches a response that is stored in slices: reads it like a client, but uncounted.
    /// `Err(None)`: it is not stored in slices.
    async fn read_through(&self, fields: &HeaderMap) -> Result<Brought, Option<SeedOutcome>> {
        let Self { core, site, .. } = *self;
        let (client, key) = self.placed(fields)?;
        let core = core.asked_by(Asker::Seeding);
        let context =
            &RequestContext { core, site: Arc::clone(site), client, withheld: Withheld::default() };
        if site.ranges.fill != RangeFill::Slices && !is_sliced(context, &key) {
            return Err(None);
        }
        let store = &self.core.edge.store;
        if self.anew {
            store.invalidate(key.as_str());
        }
        let was_here = slices::is_fresh_and_complete(context, &key);
        let forward = Forward { why: Fwd::UriMiss, validate: None, stale: None, store: true };
        let response = match slices::serve(context, &key, &forward).await {
            RangeOutcome::Done(response) => *response,
            RangeOutcome::Pass => return Err(Some(never("the response may not be cached"))),
            RangeOutcome::Whole => return Err(None),
        };
        if response.status() != StatusCode::OK {
            return Err(Some(later(format!("the response status was {}", response.status()))));
        }
        let object = slices::find_head(context, &key);
        // Before the slices arrive: a full cache would evict them at once.
        let pins =
            |until| object.iter().flat_map(slices::list_keys).all(|key| store.pin(&key, until));
        if !self.pin.is_none_or(pins) {
            return Err(Some(never(NO_PIN)));
        }
        let (mut body, mut bytes, mut sum) = (response.into_body(), 0, sha2::Sha256::new());
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| later(error.to_string()))?;
            if let Some(data) = frame.data_ref() {
                bytes += data.len() as u64;
                sum.update(data);
            }
        }
        let has_slices =
            object.is_none_or(|object| slices::has_all_slices(&self.core.edge, &object));
        if !has_slices || !store.holds(key.as_str()) {
            return Err(Some(never("the cache is full of more popular responses: seed less")));
        }
        Ok((bytes, Digest(sum.finalize().into()), !was_here))
    }

    /// The request of a client with these fields and its cache key, which is pinned if ordered.
    pub(crate) fn placed(
        &self,
        fields: &HeaderMap,
    ) -> Result<(Arc<ClientRequest>, CacheKey), SeedOutcome> {
        let client = self.request(fields)?;
        let key = client.build_key(self.site).ok_or_else(|| never("invalid URL"))?;
        let client = Arc::new(client);
        if let Some(until) = self.pin
            && !self.core.edge.store.pin(&key, until)
        {
            return Err(never(NO_PIN));
        }
        Ok((client, key))
    }

    /// Fetches it, or waits for the fetch of another request. `true`: this call fetched it.
    async fn fetch(
        &self,
        key: &CacheKey,
        client: &Arc<ClientRequest>,
        forward: Forward<Stored>,
    ) -> Result<bool, SeedOutcome> {
        let core = self.core;
        let demand = core.edge.epochs.demand();
        let now = core.mono();
        let role = core.edge.collapse.join(key, &client.headers, &[], demand, now);
        let mut lead = match role {
            Role::Leader(lead) | Role::Apart(lead) => lead,
            Role::Follower(guard) => {
                drop(guard.landed().await);
                sleep(PAUSE).await; // its body may still be arriving
                return Ok(false);
            }
        };
        if !self.anew && self.is_here(key, client) {
            lead.flight.land(FetchResult::Stored); // stored since the lookup
            return Ok(false);
        }
        lead.wanted = Wanted::ByStore;
        let guard = lead.add_waiter();
        let context = self.build_context(client);
        fetch::run(Fetch { context, key: key.clone(), forward, lead }).await;
        match guard.landed().await {
            FetchResult::Shared(_)
            | FetchResult::Sliced { .. }
            | FetchResult::Complete(_)
            | FetchResult::Validated(_) => match self.unstored(key, now) {
                None => Ok(true),
                Some(why) => Err(why),
            },
            FetchResult::Stored | FetchResult::Cancelled => Ok(false),
            FetchResult::Refused { status, .. } => {
                Err(later(format!("the origin answered {status}")))
            }
            FetchResult::Failed(error) => Err(later(error.to_string())),
            FetchResult::Private | FetchResult::ValidatedForLeader(_) => {
                if let Some(response) = guard.take()
                    && self.finish_copy(key, response.into_body(), now).await
                {
                    return Ok(true);
                }
                let unknown = || never("the response may not be cached");
                Err(self.unstored(key, now).unwrap_or_else(unknown))
            }
        }
    }

    pub(super) fn build_context(&self, client: &Arc<ClientRequest>) -> RequestContext {
        let (core, site, client) =
            (Arc::clone(self.core), Arc::clone(self.site), Arc::clone(client));
        RequestContext { core, site, client, withheld: Withheld::default() }
    }

    /// Reads a body that may be copied for an outage. Returns whether `key` has got a response `since` then.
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
                .any(|one| one.head().arrived >= since)
    }

    fn is_here(&self, key: &CacheKey, client: &ClientRequest) -> bool {
        matches!(self.decision(key, client), Decision::Serve { revalidate: None, .. })
    }

    /// The decision for a client that asks now.
    fn decision(&self, key: &CacheKey, client: &ClientRequest) -> Decision<Stored> {
        let view = RequestView { method: &client.method, headers: &client.headers };
        let now = self.core.now();
        let found = self.core.edge.store.lookup(key.as_str(), &client.headers, now);
        evaluate::decision(self.site, client.matched, &view, found, now)
    }

    /// Why a response since then was not stored, if known.
    fn unstored(&self, key: &CacheKey, since: Instant) -> Option<SeedOutcome> {
        let last = self.core.edge.not_stored.last(key);
        let reason = last.filter(|refusal| refusal.at >= since)?.why;
        let passes = [
            Reason::NO_ROOM,
            Reason::INCOMPLETE,
            Reason::UNKNOWN_AGE,
            Reason::SERVER_ERROR,
            Reason::LAST_RESORT,
        ];
        let why = format!("the response was not cached: {}", reason.0);
        Some(if passes.contains(&reason) { later(why) } else { never(why) })
    }

    /// The request of a client with these fields, after the rules.
    fn request(&self, fields: &HeaderMap) -> Result<ClientRequest, SeedOutcome> {
        let Self { core, site, target, .. } = *self;
        let connection = Connection::new(Arc::clone(&core.edge.clock), Arc::default(), u32::MAX);
        let mut state = RequestState::new(&connection, ([127, 0, 0, 1], 0).into());
        state.peer.trusted = true;
        let match_rules = |target: &Destination<'_>| {
            evaluate::matched(site, &Method::GET, target, fields, &state.visitor)
        };
        let destination = Destination::resolve(target);
        let matched = match_rules(&destination);
        let scheme = state.scheme(fields);
        let rewritten = rewrite_target(site, matched, scheme, &destination, fields, None);
        let (target, matched, seen_as) = match rewritten {
            None => (target.clone(), matched, None),
            Some((to, seen_as)) => {
                let matched = match_rules(&Destination::resolve(&to));
                (to, matched, Some(seen_as))
            }
        };
        let path = target.path_and_query().map_or("/", |path| path.as_str());
        let request = Request::get(path).body(());
        let (mut head, ()) = request.map_err(|error| never(error.to_string()))?.into_parts();
        head.headers = fields.clone();
        site.rules.withhold_headers(
            matched,
            &mut head.headers,
            Some(&state.values(&target, fields)),
        );
        state.matched = matched;
        state.seen_as = seen_as;
        Ok(ClientRequest::new(head, &state))
    }
}

/// Rejects a stored response that is useless to the next client.
fn usable(stored: Stored, fetched: bool) -> Result<(Stored, bool), SeedOutcome> {
    let status = stored.head().status;
    if status.is_client_error() || status.is_server_error() {
        return Err(never(format!("the origin answered {status}")));
    }
    if stored.is_withdrawn() {
        return Err(later("the origin has refused it to another client meanwhile"));
    }
    Ok((stored, fetched))
}
