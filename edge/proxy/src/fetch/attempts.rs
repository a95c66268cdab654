//! Upstream attempts of a request, up to the response head. Start at [`send_upstream`].
//!
//! - [`upload`] buffers the request body first
//! - [`exchange`] one attempt, with its [`request`] and [`response`]
//! - [`hop`] what these add for an owner or a shield
//! - [`retry`] failover and retries, which are prepared only after an attempt has failed
//! - [`restart`] the wait for an origin that refuses connections
//! - [`next_origin`] what follows a response if there is `try_files` or a `fallback_origin`
//! - [`data_request`] keeps the page of a single-page app from a script
//! - [`resume`] continues a body that another edge has broken off
//!
//! # Invariants
//! - All attempts and waits share one deadline. That of `fallback_origin` has the same start.
//! - As long as another attempt is possible, the client has received nothing.

mod data_request;
mod exchange;
mod hop;
mod next_origin;
mod request;
mod response;
mod restart;
mod resume;
mod retry;
mod upload;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use http::Response;
use meridian_edge_access::target::split_query;
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_semantics::exchange::ExchangeTimes;
use meridian_edge_semantics::time::Now;
use meridian_edge_site::try_files::{Candidate, list_candidates};
use meridian_edge_upstream::body::UpstreamBody;
use meridian_edge_upstream::resilience::deadline::Deadline;
use meridian_edge_upstream::resilience::failure_scope::CallKey;
use meridian_edge_upstream::resilience::guard::UpstreamCall;
use meridian_edge_upstream::server::Upstream;

use crate::downstream::client_request::ClientRequest;
use crate::fetch::attempts::data_request::DataRequest;
use crate::fetch::attempts::upload::buffer_body;
use crate::fetch::for_function::{record_failure, tag_response};
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::{SendOptions, Urgency};
use crate::fetch::upstream_order::{UpstreamOrder, explain_empty_order, order_upstreams};
use crate::site::Site;
use crate::state::Core;
use crate::state::request_context::RequestContext;

/// A response head with its unread body.
pub(crate) struct UpstreamResponse {
    pub(crate) response: Response<UpstreamBody>,
    pub(crate) upstream: Arc<Upstream>,
}

/// Extension of a response from an unknown proxy: see [`ExchangeTimes::is_age_reliable`].
#[derive(Debug, Clone, Copy)]
struct UncertainAge;

impl UpstreamResponse {
    /// The times of the exchange.
    pub(crate) fn times(&self, sent: Now, received: Now) -> ExchangeTimes {
        let is_age_reliable = self.response.extensions().get::<UncertainAge>().is_none();
        ExchangeTimes { sent, received, is_age_reliable }
    }
}

/// A request and the upstreams that may serve it.
struct Attempts<'a> {
    core: &'a Core,
    site: &'a Site,
    client: &'a ClientRequest,
    context: &'a RequestContext,
    purpose: Purpose<'a>,
    options: SendOptions<'a>,
    /// Whether latency can be attributed to the upstream: any request body is buffered, so no
    /// attempt waits for the client.
    is_timed: bool,
    /// The shields and origins, in the order in which they are tried.
    order: UpstreamOrder<'a>,
    /// The remaining paths of `try_files`. An origin gets the first.
    candidates: &'a [Candidate],
}

/// A call that the upstream's circuit breaker has admitted.
struct Attempt<'a> {
    position: Position<'a>,
    call: UpstreamCall,
    /// When the call was admitted, or when the retry delay ended.
    since: Instant,
}

/// The place of an attempt among those of its request.
#[derive(Clone, Copy)]
struct Position<'a> {
    upstream: &'a Arc<Upstream>,
    /// The index of `upstream` in the order. It counts on when retries wrap around.
    index: usize,
    prior_attempts: u32,
    /// The attempts so far that followed a pause.
    retries: u32,
    /// It has passed an open breaker, so it is not retried.
    is_past_open: bool,
}

/// Sends a request to the URL's owner, and the site's shields and origins.
pub(crate) async fn send_upstream(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    options: SendOptions<'_>,
) -> Result<UpstreamResponse, FetchError> {
    let has_body = !matches!(body, RequestBody::Empty);
    let mut reply = try_upstreams(context, body, purpose, options)
        .await
        .inspect_err(|error| record_failure(context, error))?;
    tag_response(context, purpose, &mut reply.response);
    if let Some(shadow) = &context.client.shadow {
        shadow.set_fetched(&mut reply.response);
    }
    if !has_body {
        reply.allow_resume(context, purpose);
    }
    Ok(reply)
}

/// Tries the site's upstreams until one returns a usable response, or no attempt is left.
async fn try_upstreams(
    context: &RequestContext,
    body: RequestBody,
    purpose: Purpose<'_>,
    options: SendOptions<'_>,
) -> Result<UpstreamResponse, FetchError> {
    let RequestContext { core, site, client, withheld } = context;
    let had_body = body.is_streaming();
    let mut body = buffer_body(context, body).await?;
    let is_timed = !body.is_streaming();
    let settings = core.edge.settings.load_full();
    let peers = core.edge.peers.load_full();
    let shields = peers.select_shields(&settings.shields);
    let mut candidates = if site.has_try_files() && !matches!(purpose, Purpose::Upgrade(_)) {
        list_candidates(site, client.plan.rules(), &client.method, split_query(&client.target).0)
    } else {
        Vec::new()
    };
    let mut data_request = DataRequest::remove_app_page(&mut candidates, &client.headers);
    let candidates = &candidates;
    let mut order = order_upstreams(core, options.owner, shields, site, client, withheld, purpose);
    // Skip other edges in a guest check: they would cache the response without comparing it.
    if options.is_guest_check() {
        order.retain(|upstream| !upstream.is_shield);
    }
    *client.owner_outcome.lock() = None; // of an earlier fetch
    client.is_shield_hit.store(false, Ordering::Relaxed);
    let mut attempts =
        Attempts { core, site, client, context, purpose, options, is_timed, order, candidates };
    attempts.skip_disagreeing_shields();
    // The time that a client needs to send its body does not count against the origin.
    let since = if had_body { core.mono() } else { options.since };
    let mut tags = Vec::new();
    // Only a site with `try_files` or a `fallback_origin` needs more than one round.
    loop {
        let spare_body = attempts.keep_spare_body(&mut body);
        let mut reply = attempts.try_in_order(body, since).await?;
        if !attempts.prepare_next_round(context, &mut reply, &mut tags) {
            if let Some(request) = data_request {
                reply.response = request.select_response(reply.response);
            }
            return Ok(reply);
        }
        if let Some(request) = &mut data_request {
            request.keep_first(reply.response);
        }
        // Fail if the body cannot be sent again: passing the 404 on would withdraw the next
        // source's cached response.
        body = spare_body.ok_or(FetchError::HttpRequestError {
            reason: "its body is too large to send it again for try_files or fallback_origin",
        })?;
    }
}

impl<'a> Attempts<'a> {
    /// Tries the upstreams of `order`, within a timeout that starts at `since`.
    async fn try_in_order(
        &self,
        mut body: RequestBody,
        since: Instant,
    ) -> Result<UpstreamResponse, FetchError> {
        let now = self.core.mono();
        let deadline = self.find_deadline(since, now)?;
        let mut attempt = if self.may_wait(deadline, now) {
            Box::pin(self.admit_or_wait(deadline, now)).await?
        } else {
            self.admit_untried(0, now)?
        };
        attempt.position.upstream.guard.record_request(self.core.meters.edge, now);
        let mut declined_by: Option<&Upstream> = None;
        loop {
            let position = attempt.position;
            let upstream = position.upstream;
            let spare = body.try_clone();
            let outcome = match self.run_attempt(attempt, body, deadline).await {
                Ok(response) if !upstream.guard.retry.has_status(response.status()) => {
                    // Another upstream has served the request, so the fault was not in the request.
                    if let Some(other) = declined_by.filter(|other| other.name != upstream.name) {
                        other.guard.record_failed_target(&self.client.target, self.core.mono());
                    }
                    return Ok(UpstreamResponse { response, upstream: Arc::clone(upstream) });
                }
                outcome => outcome,
            };
            if outcome.as_ref().is_err_and(|failure| failure.error.is_answer()) {
                declined_by.get_or_insert(upstream);
            }
            // Boxed, so that the usual request has no memory or code of it in its way.
            match Box::pin(self.prepare_retry(position, outcome, spare, deadline)).await {
                ControlFlow::Continue(next) => (attempt, body) = next,
                ControlFlow::Break(result) => return result,
            }
        }
    }

    /// The deadline of all attempts.
    ///
    /// # Errors
    /// If it has passed, or there is no upstream.
    fn find_deadline(&self, since: Instant, now: Instant) -> Result<Deadline, FetchError> {
        let first =
            self.order.first().ok_or_else(|| explain_empty_order(self.site, self.client))?;
        // An announced edge has no configured timeout of its own.
        let configured = self.order.iter().find(|upstream| upstream.discovered.is_none());
        let total = configured.unwrap_or(first).limits.total;
        let limit = total.min(self.site.resilience.total_timeout).min(self.options.timeout);
        let deadline = Deadline::after(since, limit);
        if deadline.remaining(now).is_zero() {
            return Err(FetchError::HttpResponseTimeout { upstream: first.name.clone(), limit });
        }
        Ok(deadline)
    }

    /// The body for the next source: a copy, or else `body` itself if only files are tried first.
    fn keep_spare_body(&self, body: &mut RequestBody) -> Option<RequestBody> {
        let fallback = self.site.find_fallback_origin(self.client.plan.rules());
        if fallback.is_none() && self.candidates.len() < 2 {
            return None;
        }
        let needs_no_body = |upstream: &&Arc<Upstream>| {
            upstream.has_only_files() && fallback.is_none_or(|last| last.name != upstream.name)
        };
        if let Some(copy) = body.try_clone() {
            return Some(copy);
        }
        if self.order.iter().all(needs_no_body) {
            return Some(std::mem::replace(body, RequestBody::Empty));
        }
        None
    }

    /// Whether a client waits for the response and has no alternative, here or at a child edge.
    fn is_needed(&self) -> bool {
        self.options.urgency == Urgency::Client
            && self.client.child.as_ref().is_none_or(|child| !child.hop.has_fallback)
    }

    /// The first upstream from index `from` on whose circuit breaker admits a call. If there is
    /// none, a needed request goes to the first that still answers quickly.
    ///
    /// # Errors
    /// The last breaker's error, if none admits the call.
    fn admit_untried(&self, from: usize, now: Instant) -> Result<Attempt<'a>, FetchError> {
        let mut refusals = Vec::new();
        let mut admitted = None;
        for (index, &upstream) in self.order.iter().enumerate().skip(from) {
            match self.ask_breaker(upstream, now) {
                Some(Ok(call)) => {
                    admitted = Some(Attempt::new(upstream, index, call, now));
                    break;
                }
                Some(Err(error)) => refusals.push((index, upstream, error)),
                None => {}
            }
        }
        let mut last_error = FetchError::ProxyInternalError;
        for (index, upstream, error) in refusals {
            if admitted.is_none()
                && self.is_needed()
                && let Some(call) = upstream.guard.admit_past(self.build_call_key(upstream))
            {
                admitted = Some(Attempt::new(upstream, index, call, now));
                continue;
            }
            self.count_refusal(upstream, &error);
            last_error = error;
        }
        admitted.ok_or(last_error)
    }

    /// An attempt at `upstream`, which has this `index`, if its circuit breaker admits a call.
    fn admit_at(
        &self,
        index: usize,
        upstream: &'a Arc<Upstream>,
        now: Instant,
    ) -> Option<Attempt<'a>> {
        let admitted = self.ask_breaker(upstream, now)?;
        let call = admitted.inspect_err(|error| self.count_refusal(upstream, error)).ok()?;
        Some(Attempt::new(upstream, index, call, now))
    }

    /// `None`: `upstream` is a parent that is skipped for now.
    fn ask_breaker(
        &self,
        upstream: &Upstream,
        now: Instant,
    ) -> Option<Result<UpstreamCall, FetchError>> {
        let Self { core, site, is_timed, .. } = *self;
        let guard = &upstream.guard;
        if guard.is_hung() {
            return None; // only shields are marked as hung, so an origin comes later
        }
        // Skip a parent that had another version of the site a moment ago.
        if upstream.is_shield
            && upstream.bypasses.should_skip(&site.name, site.version_id(), is_timed, now)
        {
            return None;
        }
        let key = self.build_call_key(upstream);
        // Rehearsals and guest checks must not open a breaker for real clients.
        if core.is_rehearsal() {
            return Some(Ok(guard.admit_unreported(key)));
        }
        if self.options.is_guest_check() {
            return Some(guard.admit_if_closed(key, site.resilience.is_enabled));
        }
        Some(guard.admit(key, site.resilience.is_enabled, is_timed, now))
    }

    fn build_call_key(&self, upstream: &Upstream) -> CallKey {
        let network =
            self.client.client_network(|address| self.core.edge.is_trusted_proxy(address));
        upstream.guard.call_key(network, &self.client.target)
    }

    fn count_refusal(&self, upstream: &Upstream, error: &FetchError) {
        self.core.meters.edge.increment(&upstream.guard.counters.rejected);
        self.core.meters.edge.record(|| upstream.counters.count_error(error));
    }
}

impl<'a> Attempt<'a> {
    const fn new(
        upstream: &'a Arc<Upstream>,
        index: usize,
        call: UpstreamCall,
        since: Instant,
    ) -> Self {
        let is_past_open = call.is_past_open();
        let position = Position { upstream, index, prior_attempts: 0, retries: 0, is_past_open };
        Self { position, call, since }
    }
}
