//! The context of a request that needs an upstream.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http::Response;
use http::request::Parts;
use meridian_control_wire::traffic::{Cause, SERVED_STALE};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::purge::epochs::Tags;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{CacheKey, strip_unkeyed};
use meridian_edge_cache::store::ticket::Ticket;
use meridian_edge_semantics::audience::admits;
use meridian_edge_semantics::decide::{Decision, Forward, Fwd};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::fallback::FallbackClient;
use meridian_edge_semantics::identity::{ClientIdentity, Credentials};
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::evaluate;
use meridian_edge_site::identity::{HiddenCredentials, Requester};
use meridian_edge_site::origin_links::{restore_query, rewrite_origin_links};
use meridian_edge_site::plan::{Plan, PlanInput};
use meridian_edge_upstream::hop_request::BYPASSES_SHIELD;
use meridian_edge_upstream::server::Upstream;
use tokio::time::timeout_at;

use crate::collapse::flight::{FetchPurpose, FetchStart};
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::downstream::request_state::RequestState;
use crate::site::Site;
use crate::site::verdict::SiteRequest;
use crate::state::miss_count::{choose_cause, count_miss};
use crate::state::refusals::Place;
use crate::state::{Core, owner};
use crate::traffic::findings::MissDetail;
use crate::traffic::outcome::Outcome;

/// Added to a client's deadline, so that a fetch with the same deadline has time to report why it
/// failed.
const GRACE: Duration = Duration::from_millis(100);

/// Cheap to clone: a fetch holds one, and may outlive its client.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) core: Arc<Core>,
    pub(crate) site: Arc<Site>,
    /// The effective request.
    pub(crate) client: Arc<ClientRequest>,
    pub(crate) withheld: WithheldHeaders,
}

/// Where the anonymous copy of a URL is cached: see [`Plan::find_cookieless`].
pub(crate) struct CookielessKey {
    pub(crate) key: CacheKey,
    pub(crate) plan: Plan,
}

impl RequestContext {
    pub(crate) fn new(
        core: &Arc<Core>,
        site: &Arc<Site>,
        client: ClientRequest,
        withheld: WithheldHeaders,
    ) -> Self {
        Self { core: Arc::clone(core), site: Arc::clone(site), client: Arc::new(client), withheld }
    }

    /// Ends the phases of the request with this `head`. Its client gets no interim responses.
    pub(crate) fn from_head(
        core: &Arc<Core>,
        site: &Arc<Site>,
        head: Parts,
        state: &mut RequestState<'_>,
    ) -> Self {
        let withheld = WithheldHeaders::from_extensions(&head.extensions);
        Self::new(core, site, ClientRequest::new(head, state), withheld)
    }

    /// The client's request as a GET, for a fetch that outlives its response.
    pub(crate) fn to_background(&self) -> Self {
        let Self { core, site, client, withheld } = self;
        let request = client.to_background(client.headers.clone(), core.mono());
        Self::new(core, site, request, withheld.clone())
    }

    /// Rewrites the origin's links to itself to the client's scheme and host. Other edges do that
    /// for their own clients.
    pub(crate) fn rewrite_links<B>(&self, response: &mut Response<B>) {
        self.rewrite_links_for(&self.client.format_sent_target(&self.site), response);
    }

    /// Like `rewrite_links`, for a cached or shared response, which was fetched without the unkeyed
    /// query parameters.
    pub(crate) fn rewrite_shared_links<B>(&self, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        if !response.status().is_redirection() {
            return self.rewrite_links(response);
        }
        let matched = client.plan.rules();
        let target = client.format_sent_target(site);
        let sent = strip_unkeyed(&target, site.query_policy(matched));
        self.rewrite_links_for(sent.as_deref().unwrap_or(&target), response);
        // A shield adds the dropped parameters too: the other edge sends them only if it does not
        // share the response.
        restore_query(site, matched, client.query(), client.authority.as_deref(), response);
    }

    /// `sent`: the target that the origin got.
    fn rewrite_links_for<B>(&self, sent: &str, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        if !client.is_from_edge() {
            let authority = client.authority.as_deref();
            let headers = response.headers_mut();
            rewrite_origin_links(site, &client.method, sent, client.scheme, authority, headers);
        }
    }

    /// Counts the outcome of the request, which has waited for an upstream until now.
    pub(crate) fn count_response(
        &self,
        outcome: Outcome,
        response: Response<Body>,
    ) -> Response<Body> {
        let Self { core, site, client, .. } = self;
        if client.is_abandoned.load(Ordering::Relaxed) {
            return response;
        }
        let outcome = match outcome {
            Outcome::Forwarded(_) => client.owner_outcome.lock().unwrap_or(outcome),
            _ => outcome,
        };
        let mut response = core.count_response(site, outcome, response);
        if client.is_from_edge() && response.status().is_server_error() {
            owner::report_withdrawal(
                core,
                &self.list_fallback_keys(),
                &client.headers,
                &mut response,
            );
        }
        let waited = core.mono().saturating_duration_since(client.received_at);
        let is_shield_hit = client.is_shield_hit.load(Ordering::Relaxed);
        let cause = match outcome {
            Outcome::Forwarded(_) if is_shield_hit && !response.status().is_server_error() => {
                if client.is_from_edge() {
                    owner::write_shield_hit(response.headers_mut());
                } else if let Some(counters) = core.counters(site) {
                    counters.shield_hits.fetch_add(1, Ordering::Relaxed);
                }
                None
            }
            Outcome::Forwarded(reason) if client.is_from_peer() => {
                let miss = choose_cause(site, client, reason, response.status());
                owner::write_cause(response.headers_mut(), &miss);
                None
            }
            Outcome::Forwarded(reason) if !client.is_from_edge() => {
                count_miss(core, site, client, reason, response.status(), waited)
            }
            _ => None,
        };
        if let Some(record) = &mut response.body_mut().record {
            record.set_upstream(cause, Some(waited));
        }
        response
    }

    /// Counts a stale response in place of an error.
    pub(crate) fn count_fallback(&self, reason: Fwd, response: Response<Body>) -> Response<Body> {
        let Self { core, site, client, .. } = self;
        core.count_stale(site);
        *client.owner_outcome.lock() = None; // its response is not used
        client.is_shield_hit.store(false, Ordering::Relaxed);
        *client.miss.lock() = Some(MissDetail::new(Cause::Failed, SERVED_STALE));
        let mut response = self.count_response(Outcome::Forwarded(reason), response);
        if let Some(record) = &mut response.body_mut().record {
            record.is_fallback = true;
        }
        response
    }

    /// Follows a fetch that runs under `flight_key`, or leads one whose response is for `key`. The two
    /// differ if only some requests for `key` may share the fetch, such as those for one range.
    pub(crate) fn join_fetch(
        &self,
        key: &CacheKey,
        flight_key: &CacheKey,
        purpose: FetchPurpose,
        filter: JoinFilter<'_>,
    ) -> CollapseRole {
        let Self { core, client, .. } = self;
        // No other request may share the failure of a rehearsal.
        if core.is_rehearsal() {
            return CollapseRole::Uncollapsed(self.lead_alone(key, flight_key, purpose));
        }
        let now = core.mono();
        let start = self.prepare_start(key, flight_key, purpose, now);
        let collapse = &core.edge.collapse;
        collapse.join(flight_key, &client.headers, client.is_from_edge(), filter, now, start)
    }

    /// Like [`Self::join_fetch`], but always leads, and no other request may follow.
    pub(crate) fn lead_alone(
        &self,
        key: &CacheKey,
        flight_key: &CacheKey,
        purpose: FetchPurpose,
    ) -> LeaderGuard {
        let start = self.prepare_start(key, flight_key, purpose, self.core.mono());
        self.core.edge.collapse.lead_unlisted(flight_key, start())
    }

    /// Only a leader calls the result, under the lock of the running fetches. So the slower steps
    /// come first, and a follower takes neither stamp nor ticket.
    fn prepare_start(
        &self,
        key: &CacheKey,
        flight_key: &CacheKey,
        purpose: FetchPurpose,
        at: Instant,
    ) -> impl FnOnce() -> FetchStart {
        let Self { core, site, .. } = self;
        let is_anonymous = self.identity().is_anonymous();
        let owner = match purpose {
            FetchPurpose::ForcedSeed | FetchPurpose::GuestCheck => None,
            _ => self.choose_owner(flight_key),
        };
        move || {
            let stamp = match purpose {
                FetchPurpose::Slices => core.edge.epochs.stamp(),
                _ => site.take_stamp(&core.edge.epochs),
            };
            let ticket = match purpose {
                FetchPurpose::Recheck => Ticket::none(),
                _ => core.issue_ticket(key),
            };
            FetchStart { purpose, at, stamp, ticket, owner, is_anonymous }
        }
    }

    /// The peer that this request asks first for `key`.
    pub(crate) fn choose_owner(&self, key: &CacheKey) -> Option<Arc<Upstream>> {
        let Self { core, site, client, .. } = self;
        let bypasses_caches =
            client.function_key().is_some_and(|part| part.contains(BYPASSES_SHIELD));
        if client.is_from_edge() || bypasses_caches {
            return None;
        }
        owner::find_owner(&core.edge, site, key.as_str())
    }

    /// The result of `waiting`, or an error at the client's deadline.
    pub(crate) async fn with_deadline<T>(
        &self,
        waiting: impl Future<Output = T>,
    ) -> Result<T, FetchError> {
        let Self { site, client, .. } = self;
        let first = site.origins_for(client.plan.rules()).first();
        let origins = site.find_fallback_origin(client.plan.rules()).into_iter().chain(first);
        let slowest = origins.max_by_key(|origin| origin.limits.total);
        let Some(origin) = slowest else { return Ok(waiting.await) };
        let limit = origin.limits.total.min(site.resilience.total_timeout);
        let end = client.received_at + (limit + GRACE).min(client.child_timeout());
        let limit = limit.min(client.child_timeout());
        timeout_at(end.into(), waiting).await.map_err(|_elapsed| {
            let upstream = origin.name.clone();
            FetchError::HttpResponseTimeout { upstream, limit }
        })
    }

    /// Whether the client's deadline comes after that of a fetch that started at `started_at`,
    /// whichever upstream it uses.
    pub(crate) fn outlasts_fetch(&self, started_at: Instant) -> bool {
        let Self { core, site, client, .. } = self;
        let [first, others @ ..] = site.origins_for(client.plan.rules()) else { return false };
        others.iter().all(|other| other.limits.total <= first.limits.total)
            && !client.is_from_edge()
            && core.edge.settings().shields.is_empty()
            && started_at <= client.received_at + GRACE
    }

    /// The plan of the client's request if it were a GET for `url`. It inherits from `plan`.
    pub(crate) fn plan_get(&self, url: &Destination<'_>, mut plan: Plan) -> Plan {
        let headers = self.withheld.restore(&self.client.headers);
        plan.match_rules(&self.site, &PlanInput::for_get(url, &headers, &self.client.visitor));
        plan
    }

    /// `None`: the anonymous copy has the client's own key, or is not for this client.
    pub(crate) fn find_cookieless_key(&self) -> Option<CookielessKey> {
        let Self { site, client, .. } = self;
        if site.rules.list_cookieless(client.plan.rules()).is_empty() {
            return None;
        }
        let uri = client.to_uri()?;
        let target = &Destination::resolve(&uri);
        let sent = self.withheld.restore(&client.headers);
        let input = PlanInput::for_get(target, &sent, &client.visitor);
        let plan = client.plan.find_cookieless(site, &input)?;
        Some(CookielessKey { key: plan.build_key(site, &client.describe_key(target)), plan })
    }

    /// The keys whose responses may replace a failure.
    pub(crate) fn list_fallback_keys(&self) -> Vec<CacheKey> {
        let cookieless = self.find_cookieless_key().map(|found| found.key);
        self.client.build_key(&self.site).into_iter().chain(cookieless).collect()
    }

    /// The client's address or IPv6 network, also behind trusted proxies.
    pub(crate) fn find_network(&self) -> IpAddr {
        self.client.client_network(|address| self.core.edge.is_trusted_proxy(address))
    }

    pub(crate) fn locate<'a>(&'a self, key: &'a str) -> Place<'a> {
        Place { site: &self.site.name, key, target: &self.client.target }
    }

    pub(crate) fn requester(&self) -> Requester<'_> {
        let Self { site, client, .. } = self;
        client.describe_requester(site, client.plan.rules(), &client.headers)
    }

    /// Looks up `key` in memory, and decides what this request gets.
    pub(crate) fn decide_cache(&self, key: &CacheKey, now: Now) -> Decision<CacheObject> {
        let Self { core, client, .. } = self;
        let found = core.edge.store.lookup(key.as_str(), &client.headers, now);
        evaluate::decide_cache(&self.requester(), &client.method, found, now)
    }

    /// Whether the client may get the response with `head` in place of its own.
    pub(crate) fn admits<F>(&self, head: &StoredHead<F>) -> bool {
        admits(head, self.identity(), &self.site.policy) && !head.is_passed_by(&self.client.headers)
    }

    /// Whether the client may share what anonymous clients get.
    pub(crate) fn is_guest(&self) -> bool {
        self.identity().is_guest(&self.site.policy)
    }

    pub(crate) fn fallback_client(&self) -> FallbackClient {
        FallbackClient::new(&self.client.headers, self.identity(), &self.site.policy)
    }

    /// The client's identity, computed on first use.
    pub(crate) fn identity(&self) -> &ClientIdentity {
        let client = &self.client;
        client.identity.get_or_init(|| {
            let hidden = HiddenCredentials {
                has_remote_function: client.has_remote_function(),
                has_connection_login: client.login.is_some(),
            };
            self.requester().identify_with(&client.target, hidden)
        })
    }

    /// The request as input for the verdict on its response.
    pub(crate) fn site_request(&self) -> SiteRequest<'_> {
        let Self { site, client, .. } = self;
        SiteRequest {
            site,
            matched: client.plan.rules(),
            headers: &client.headers,
            identity: self.identity(),
            options: client.cache_options(),
        }
    }

    /// Reports to the Cache API that a function gets the cached or shared `head` as `response`.
    pub(crate) fn report_source<F>(
        &self,
        head: &StoredHead<F>,
        tags: &Tags,
        response: &mut Response<Body>,
    ) {
        if let Some(sources) = self.client.cache_sources() {
            sources.add_tags(&self.site.name, tags);
            let report = self.site_request().report_head(sources, head, self.core.now());
            response.extensions_mut().insert(report);
        }
    }

    /// Takes a ticket for `key`, so that the request can detect a later withdrawal.
    pub(crate) fn take_ticket(&self, key: &CacheKey) {
        self.client.ticket.get_or_init(|| self.core.issue_ticket(key));
    }

    /// Takes a ticket if the lookup found a stale response, which may be withdrawn while the
    /// request waits. Call it after each lookup.
    pub(crate) fn watch_stale(&self, key: &CacheKey, forward: &Forward<CacheObject>) {
        if forward.stale.is_some() {
            self.take_ticket(key);
        }
    }

    pub(crate) fn view(&self) -> RequestView<'_> {
        RequestView { method: &self.client.method, headers: &self.client.headers }
    }
}
