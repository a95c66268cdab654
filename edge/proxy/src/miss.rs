//! The client's side of a cache miss: read [`serve_miss`] from top to bottom. The origin's side is
//! [`crate::fetch`].
//!
//! Concurrent requests for a URL share one fetch. The first is its *leader*, the others are
//! *followers*, and all wait for the result in the fetch's [`Flight`]. The fetch does not depend on
//! any of them. It may start in the leader's task, but moves to its own if that client leaves.
//!
//! A *guest* is a client without credentials. A *last-resort copy* is a guest's page that a rule keeps
//! for outages.
//!
//! - [`response`] builds this client's response from a result
//! - [`as_guest`] lets a user's request wait for a guest's, in place of its own
//! - [`recovery`] replaces a slow or failed response with a cached one
//! - [`alone`] forwards a request that cannot share a fetch

pub(crate) mod alone;
mod as_guest;
mod recovery;
mod response;

use std::time::Duration;

use http::Response;
use meridian_control_node::boxed::pin_in_place;
use meridian_edge_base::error::FetchError;
use meridian_edge_cache::purge::epochs::RequiredEpoch;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::decide::Forward;
use tokio::time::timeout_at;

use crate::collapse::fetch_result::{ArrivingResponse, FetchResult, Provenance, SharedResponse};
use crate::collapse::flight::{FetchPurpose, Flight, WaiterGuard};
use crate::collapse::inline_fetch::InlineFetch;
use crate::collapse::{CollapseRole, JoinFilter, LeaderGuard};
use crate::downstream::body::Body;
use crate::fetch::fallback_search::{Failure, has_stale_fallback};
use crate::fetch::{self, Fetch};
use crate::from_cache::{LateLookup, repeat_lookup};
use crate::respond::control_lag_policy::ControlLagPolicy;
use crate::respond::from_store::forward_for_missing;
use crate::state::request_context::RequestContext;
use crate::{respond, slices};

/// Max fetches that a request waits for, as each adds latency.
pub(crate) const MAX_FETCHES: usize = 3;
/// Max time from the start of a download until its followers start their own, as in nginx.
const MAX_DOWNLOAD_WAIT: Duration = Duration::from_secs(5);

/// A request with a cache key that the cache could not answer.
pub(crate) struct Miss<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) key: &'a CacheKey,
    /// Why the latest lookup has forwarded it, with the stale response if there is one.
    pub(crate) forward: Forward<CacheObject>,
    /// The purges that the response must take into account.
    pub(crate) required: RequiredEpoch,
    /// Restrictions that apply while the edge may be missing purges.
    lag_policy: ControlLagPolicy,
    /// Whether its protocol lets it run a fetch in its own task: see [`InlineFetch`].
    pub(crate) may_inline: bool,
    /// Whether it has started the fetch that it waits for.
    pub(crate) is_leader: bool,
    /// The ID of the last fetch of the complete response that it has started.
    own_flight: Option<u64>,
    /// The IDs of the fetches that could not serve it.
    tried: Vec<u64>,
    /// One of those got a response without a TTL, so the next will not be shared either.
    needs_own_fetch: bool,
    /// One of those failed, and the origin may answer this request in another way.
    has_seen_failure: bool,
    /// The guest's request that it waits for. That response may not be for this client.
    renewal: Option<RequestContext>,
}

/// The fetch that a response with a cached head comes from.
#[derive(Clone, Copy)]
struct Fetched<'a> {
    flight: &'a Flight,
    provenance: &'a Provenance,
}

impl Fetched<'_> {
    /// Whether the response reflects all purges before its fetch. One from a shield may not.
    fn is_current(self) -> bool {
        self.provenance.fill_stamp == self.flight.stamp()
    }
}

/// Serves a GET with a fetch of the complete response.
pub(crate) async fn serve_miss(mut miss: Miss<'_>) -> Response<Body> {
    let Miss { context, key, .. } = miss;
    for _ in 0..MAX_FETCHES {
        // A guest check may be about to cache the response.
        if let Some(pending) = context.site.guest_checks.find_pending(key)
            && let Some(hit) = Box::pin(miss.wait_for_check(pending)).await
        {
            return hit;
        }

        // 1. Follow a running fetch of this URL, or else lead a new one.
        let mut inline = None;
        let flight = match miss.join_or_lead() {
            CollapseRole::Follower(flight) => flight,
            // No other client gets the response, so this one's range or condition may go upstream.
            CollapseRole::Uncollapsed(_) if miss.has_own_conditions() && !miss.has_seen_failure => {
                break;
            }
            CollapseRole::Leader(leader) | CollapseRole::Uncollapsed(leader) => {
                // 2. Look again: another fetch may have filled the cache since the first lookup.
                match repeat_lookup(context, key) {
                    LateLookup::Hit(response) => {
                        leader.finish_cached();
                        return response;
                    }
                    LateLookup::SlicedHead(head) if slices::may_serve(context, key) => {
                        leader.finish_cached();
                        match Box::pin(slices::serve(context, key, miss.required, &head)).await {
                            Some(response) => return response,
                            None => continue,
                        }
                    }
                    missed => miss.update_forward(missed),
                }
                // 3. Start the fetch. From here on, the leader waits like a follower.
                let flight = leader.add_waiter();
                miss.own_flight = Some(flight.id);
                inline = miss.start_fetch(leader);
                flight
            }
        };
        // While the edge may be missing purges, an old fetch is as suspect as an old response.
        if !miss.is_leader && !miss.lag_policy.allows(flight.start.at, context.core.mono()) {
            miss.exclude(&flight);
            continue;
        }
        // 4. Wait for its result, and respond.
        if let Some(response) = miss.wait_and_respond(&flight, inline).await {
            return response;
        }
        // The response was private, an error, without a TTL, another variant, or purged meanwhile.
        miss.exclude(&flight);
    }
    // 5. Give up sharing. Boxed, because thousands of requests wait at a time, and few get here.
    Box::pin(miss.forward_alone()).await
}

impl<'a> Miss<'a> {
    /// Waits for a fetch, and builds this client's response. `None`: the result is not for this
    /// client, which needs another fetch.
    pub(crate) async fn wait_and_respond(
        &self,
        flight: &WaiterGuard,
        inline: Option<InlineFetch<'_>>,
    ) -> Option<Response<Body>> {
        let came_after_failure = !self.is_leader && flight.failure_expiry().is_some();
        // A client that could get a cached response does not wait long for a slow origin.
        if self.may_serve_stale_early()
            && let Some(stale) = Box::pin(self.replace_if_slow(flight)).await
        {
            return Some(stale);
        }
        // If the fetch goes through another edge of the region, that searches the others for a copy.
        let may_search = flight.start.owner.is_none();
        let result = match self.wait_for_result(flight, inline).await {
            Ok(result) => result,
            Err(timeout) => return Some(Box::pin(self.serve_failure(&timeout, may_search)).await),
        };
        if result.is_fallback() && !self.shares_failure(flight) {
            return None;
        }
        match result {
            // Cacheable: for each client that it matches, unless a purge came before that client.
            FetchResult::Shared(response, provenance) => {
                let fetched = Fetched { flight, provenance };
                match response {
                    SharedResponse::Complete(stored) => self.serve_complete(fetched, stored),
                    SharedResponse::Arriving(arriving) => {
                        if self.is_leader || !arriving.head.needs_own_fetch() {
                            return self.serve_arriving(fetched, arriving);
                        }
                        Box::pin(self.wait_until_cached(flight, arriving)).await;
                        None
                    }
                    SharedResponse::Validated(stored) => {
                        self.serve_validated(fetched, stored).await
                    }
                    SharedResponse::Sliced(head, status) => {
                        Box::pin(self.serve_sliced(fetched, head, *status)).await
                    }
                }
            }

            // Not cacheable: for the leader only.
            FetchResult::ForLeader(_) | FetchResult::ValidatedForLeader(..)
                if !self.is_own_fetch() =>
            {
                None
            }
            FetchResult::ForLeader(response) => self.serve_private(response),
            FetchResult::ValidatedForLeader(own, provenance) => {
                self.serve_validated(Fetched { flight, provenance }, own).await
            }

            // A 5xx. Each client gets a stale or last-resort copy if one may replace it.
            FetchResult::ServerError { response, status, cause, .. } => {
                if !self.shares_failure(flight) {
                    return None;
                }
                let failure = Failure::from_status(*status, *cause);
                if let Some(stale) = Box::pin(self.recover(failure, may_search)).await {
                    return Some(stale);
                }
                // The origin's error may be personal, and the next request may succeed.
                self.is_own_fetch().then(|| self.serve_private(response))?
            }
            // No response. Each client gets a copy likewise, or else the edge's 502, 503 or 504.
            FetchResult::Failed { error, .. } => {
                if error.is_client_error() && !self.is_leader {
                    return None; // the leader's own request was at fault
                }
                // Try again: a breaker may have refused the leader only because it has a stale
                // response.
                if matches!(**error, FetchError::DestinationUnavailable { .. })
                    && !self.is_own_fetch()
                    && !has_stale_fallback(self.context, self.key, &self.forward)
                {
                    return None;
                }
                // A failed fetch answers later guests too, for `failure_ttl`. A user tries again.
                if came_after_failure && !(self.context.is_guest() || self.has_stale()) {
                    return None;
                }
                Some(Box::pin(self.serve_failure(error, may_search)).await)
            }

            FetchResult::Retry => match repeat_lookup(self.context, self.key) {
                LateLookup::Hit(response) => Some(response),
                _ => None,
            },
        }
    }

    /// A cached response in place of `error`, or else the edge's own error.
    async fn serve_failure(&self, error: &FetchError, may_search: bool) -> Response<Body> {
        let stale = self.recover(Failure::from_error(error), may_search).await;
        stale.unwrap_or_else(|| self.serve_error(error))
    }

    /// The result of `flight`, or a timeout at this client's deadline. The fetch then continues.
    async fn wait_for_result<'f>(
        &self,
        flight: &'f Flight,
        inline: Option<InlineFetch<'_>>,
    ) -> Result<&'f FetchResult, FetchError> {
        let context = self.context;
        // A fetch that times out first saves its leader a timer.
        let needs_timer =
            self.own_flight != Some(flight.id) || !context.outlasts_fetch(flight.start.at);
        match (inline, needs_timer) {
            (Some(inline), false) => Ok(inline.run_until_result(flight).await),
            (Some(inline), true) => context.with_deadline(inline.run_until_result(flight)).await,
            (None, false) => Ok(flight.wait_for_result().await),
            (None, true) => context.with_deadline(flight.wait_for_result()).await,
        }
    }

    /// Waits for a download without a TTL, so that this client needs only a 304 of its own.
    async fn wait_until_cached(&self, flight: &Flight, arriving: &ArrivingResponse) {
        if arriving.is_worth_revalidating() && self.context.admits(&arriving.head) {
            let until = flight.start.at + MAX_DOWNLOAD_WAIT;
            timeout_at(until.into(), arriving.body.wait_for_end()).await.ok();
        }
    }

    /// Whether upstream has got this client's own request.
    fn is_own_fetch(&self) -> bool {
        self.is_leader && self.renewal.is_none()
    }

    /// Whether the origin's 5xx to the leader of `flight` stands for its answer to this client. If
    /// either has credentials, it might not, as in an application's maintenance mode.
    fn shares_failure(&self, flight: &Flight) -> bool {
        self.is_own_fetch()
            || flight.start.is_anonymous
                && self.context.is_guest()
                && !self.context.fallback_client().refuses_cache
    }

    /// Whether this client shares a cached response with the others, and so also their failure.
    fn has_stale(&self) -> bool {
        self.forward.find_own_stale().is_some()
    }

    pub(crate) fn new(
        context: &'a RequestContext,
        key: &'a CacheKey,
        forward: Forward<CacheObject>,
    ) -> Self {
        let RequestContext { core, site, client, .. } = context;
        context.watch_stale(key, &forward);
        let lag_policy = ControlLagPolicy::for_request(core, site, client, &forward, core.mono());
        Self { lag_policy, ..Self::for_part(context, key, forward) }
    }

    /// For the fetch of a range or of slices, which does not happen while purges may be missing.
    pub(crate) fn for_part(
        context: &'a RequestContext,
        key: &'a CacheKey,
        forward: Forward<CacheObject>,
    ) -> Self {
        Self {
            context,
            key,
            forward,
            required: context.core.edge.epochs.required_epoch(),
            lag_policy: ControlLagPolicy::UNRESTRICTED,
            may_inline: false,
            is_leader: false,
            own_flight: None,
            tried: Vec::new(),
            needs_own_fetch: false,
            has_seen_failure: false,
            renewal: None,
        }
    }

    fn join_or_lead(&mut self) -> CollapseRole {
        self.record_media_request();
        // Collapse users' requests for a guest's image, so that one fetch starts the guest check
        // for all.
        if self.tried.is_empty() && self.has_unproven_asset() {
            let role = self.join_or_lead_as(&self.key.subkey("users"));
            if !self.is_leader {
                self.record_media_use();
            }
            return role;
        }
        // The cached response is not for this client, so that of another's fetch would not be either.
        if self.forward.is_for_others() || self.has_seen_failure {
            self.is_leader = true;
            let leader = self.context.lead_alone(self.key, self.key, FetchPurpose::Clients);
            return CollapseRole::Uncollapsed(leader);
        }
        self.join_or_lead_as(self.key)
    }

    fn has_unproven_asset(&self) -> bool {
        self.forward.is_for_others()
            && !self.has_own_conditions()
            && self.context.identity().has_only_cookies()
            && self.forward.stale.as_ref().is_some_and(|old| old.head().awaits_guest_check())
    }

    /// Follows a fetch that runs under `flight_key`, or leads a new one.
    pub(crate) fn join_or_lead_as(&mut self, flight_key: &CacheKey) -> CollapseRole {
        let cached = self.forward.validate.as_ref().or(self.forward.stale.as_ref());
        let needs_own_fetch =
            self.needs_own_fetch || cached.is_some_and(|cached| cached.head().needs_own_fetch());
        let filter = JoinFilter { required: self.required, tried: &self.tried, needs_own_fetch };
        let role = self.context.join_fetch(self.key, flight_key, FetchPurpose::Clients, filter);
        self.is_leader = !matches!(role, CollapseRole::Follower(_));
        role
    }

    /// Keeps this request from joining `flight` again.
    pub(crate) fn exclude(&mut self, flight: &Flight) {
        self.tried.push(flight.id);
        let Some(result) = flight.result() else { return };
        self.has_seen_failure |= result.is_fallback();
        match result {
            FetchResult::Shared(response, _) => {
                self.needs_own_fetch |= !self.is_leader && response.needs_own_fetch();
            }
            FetchResult::ServerError { .. } => self.has_seen_failure = true,
            FetchResult::Failed { error, .. } => {
                self.has_seen_failure |=
                    matches!(**error, FetchError::DestinationUnavailable { .. });
            }
            FetchResult::ForLeader(_)
            | FetchResult::ValidatedForLeader(..)
            | FetchResult::Retry => {}
        }
    }

    fn has_own_conditions(&self) -> bool {
        let client = &self.context.client;
        client.is_client_specific() && !client.is_revalidating_child()
    }

    /// Returns a hit, or else takes over what the cache has by now.
    pub(crate) fn look_up_again(&mut self) -> Option<Response<Body>> {
        match repeat_lookup(self.context, self.key) {
            LateLookup::Hit(response) => return Some(response),
            missed => self.update_forward(missed),
        }
        None
    }

    /// Takes over what a later lookup has found.
    fn update_forward(&mut self, missed: LateLookup) {
        match missed {
            LateLookup::Forward(forward) => self.forward = forward,
            LateLookup::SlicedHead(_) => self.forward = forward_for_missing(None),
            LateLookup::Hit(_) | LateLookup::Unsatisfiable => {}
        }
        self.context.watch_stale(self.key, &self.forward);
    }

    /// Starts the fetch in a task, or returns it for this request to run while it waits.
    fn start_fetch(&self, leader: LeaderGuard) -> Option<InlineFetch<'a>> {
        let mut fetch = self.build_fetch(leader);
        // Do not validate cached parts that cannot answer this request: a 304 would be useless.
        fetch.forward.validate.take_if(|stored| {
            matches!(stored.body(), StoredBody::Parts(_))
                && !respond::can_satisfy(&self.context.view(), stored)
        });
        let running = pin_in_place(|| fetch::run(fetch));
        let tasks = &self.context.core.tasks;
        // A request that may get a stale response instead watches timers, and cannot run it too.
        if self.may_inline && !self.may_serve_stale_early() {
            return Some(InlineFetch::new(running, tasks));
        }
        drop(tasks.spawn(running));
        None
    }

    /// The fetch that this request leads. Add the request as its waiter first, or the fetch could
    /// see no client and give up.
    pub(crate) fn build_fetch(&self, leader: LeaderGuard) -> Fetch {
        let context = self.context.clone();
        Fetch { context, key: self.key.clone(), forward: self.forward.clone(), leader }
    }
}
