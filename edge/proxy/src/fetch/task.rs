//! The task of a fetch, up to the response head.
//!
//! It continues when the client that started it leaves, and reports its result to all waiting
//! requests.

use std::time::Duration;

use http::header::{LAST_MODIFIED, RANGE};
use http::{Method, Response, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_semantics::cache_control::RequestDirectives;
use meridian_edge_semantics::decide::Forward;
use meridian_edge_semantics::exchange::ExchangeTimes;

use crate::collapse::LeaderGuard;
use crate::collapse::flight::FetchResult;
use crate::fetch::attempts::{UpstreamResponse, send_upstream};
use crate::fetch::diagnosis::record_removal;
use crate::fetch::failure_ttl::{limit_for_error, limit_for_response};
use crate::fetch::fallback::{has_stale_fallback, lacks_fallback};
use crate::fetch::request_head::Purpose;
use crate::fetch::send_options::SendOptions;
use crate::fetch::sibling::{load_fallbacks, needs_search};
use crate::fetch::source_rank::has_other_source;
use crate::state::request_context::RequestContext;

/// A fetch that clients may share.
pub(crate) struct Fetch {
    /// The context of the request that started the fetch.
    pub(crate) context: RequestContext,
    /// The key of the complete response, even if only a range is fetched.
    pub(crate) key: CacheKey,
    pub(crate) forward: Forward<CacheObject>,
    pub(crate) leader: LeaderGuard,
}

/// A response head.
pub(crate) struct ReceivedHead<'t> {
    pub(crate) reply: UpstreamResponse,
    /// The stored response whose validators were sent.
    pub(crate) validated: Option<&'t CacheObject>,
    pub(crate) times: ExchangeTimes,
}

impl Fetch {
    /// Sends the request, with the validators of the cached response if there is one. If a 304
    /// confirms a different response, repeats it without validators. `None`: the fetch has failed.
    pub(crate) fn send_request<'t>(
        &'t self,
        purpose: impl Fn(Option<&'t CacheObject>) -> Purpose<'t> + Send + Sync,
    ) -> impl Future<Output = Option<ReceivedHead<'t>>> {
        // If a change has replaced and purged the site meanwhile, that purge must also cover this
        // fetch, which still uses the old settings.
        self.leader.flight.backdate(self.context.site.retired.get());
        self.send_without_backdating(purpose)
    }

    /// Like `send_request`, but without backdating the purge stamp. Used for further slices, which
    /// clients reach only through the head of their file. If those counted as purged on arrival, a
    /// long download would fetch each `SliceRun` many times.
    pub(crate) async fn send_without_backdating<'t>(
        &'t self,
        purpose: impl Fn(Option<&'t CacheObject>) -> Purpose<'t> + Send + Sync,
    ) -> Option<ReceivedHead<'t>> {
        let core = &self.context.core;
        self.leader.flight.set_ticket(|| core.issue_ticket(&self.key));
        self.leader.flight.set_leader(self.context.identity(), &self.forward);
        record_removal(&self.context, &self.key, &self.forward);
        // Read the clock after the `Flight` has taken its stamp.
        let sent = core.now();
        let mut validated = self.select_validated();
        let options = SendOptions::for_flight(
            &self.leader,
            has_stale_fallback(&self.context, &self.key, &self.forward),
        );
        let send = |purpose| send_upstream(&self.context, RequestBody::Empty, purpose, options);
        let mut reply = send(purpose(validated)).await;
        if let (Ok(UpstreamResponse { response, .. }), Some(stored)) = (&reply, validated)
            && response.status() == StatusCode::NOT_MODIFIED
            && (!stored.head().validators.is_confirmed_by(response.headers())
                || has_other_source(response.headers(), stored))
        {
            validated = None;
            reply = send(purpose(None)).await;
        }
        // Before the verdict, so that a 5xx is not cached over a sibling's copy.
        if needs_search(&self.context, &reply) {
            let is_missing = lacks_fallback(&self.context, &self.key, &self.forward);
            // Boxed, so that the future of every fetch stays small.
            Box::pin(load_fallbacks(&self.context, &self.key, is_missing)).await;
        }
        match reply {
            Ok(reply) => {
                let times = reply.times(sent, core.now());
                Some(ReceivedHead { reply, validated, times })
            }
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    /// The cached response whose validators go upstream.
    fn select_validated(&self) -> Option<&CacheObject> {
        let RequestContext { core, client, .. } = &self.context;
        let stored = self.forward.validate.as_ref()?;
        // An added condition would break a signature.
        if client.method != Method::GET || client.is_signed() {
            return None;
        }
        // Servers confirm every date that is not before their file's, so a reload would never get
        // an older file that was put back.
        if stored.head().validators.etag.is_none()
            && RequestDirectives::from_headers(&client.headers).no_cache
        {
            return None;
        }
        // A 304 would restore a response that was purged since the lookup.
        if core.edge.store.purge_state(self.key.as_str(), stored) == PurgeState::Purged {
            return None;
        }
        may_confirm(&self.context, stored).then_some(stored)
    }

    fn fail(&self, error: FetchError) {
        let flight = &self.leader.flight;
        // The fetch has yielded its permit. The origin has not failed, so followers try again.
        if let FetchError::Cancelled = error {
            return flight.complete(FetchResult::Cancelled);
        }
        if error.is_persistent() {
            remember_failure(&self.context, &self.leader, limit_for_error(&error));
        }
        flight.complete(FetchResult::Failed(error.into()));
    }

    /// Lets requests within `failure_ttl` share the failure that the fetch is about to report.
    pub(super) fn remember_failure(&self) {
        remember_failure(&self.context, &self.leader, Duration::MAX);
    }

    /// Calls `remember_failure` for a 5xx, unless the error may concern only one user.
    pub(crate) fn remember_server_error<B>(&self, response: &Response<B>) {
        if is_failure(response) && self.context.identity().is_anonymous() {
            remember_failure(&self.context, &self.leader, limit_for_response(response.headers()));
        }
    }
}

/// Whether this request may revalidate `stored`. After a withdrawal, a 304 to a logged-in client
/// does not show that other clients have access.
pub(super) fn may_confirm(context: &RequestContext, stored: &CacheObject) -> bool {
    let is_confirmable = !stored.is_withdrawn()
        || context.identity().is_anonymous()
        || stored.head().vary.has_credential();
    is_confirmable && context.admits(stored.head())
}

/// Whether a response shows that its URL fails. A 5xx with `Last-Modified` is a document, which must not be reused
/// without a TTL (RFC 9111 §4.2.2), and the meaning of an undefined status is unknown.
fn is_failure<B>(response: &Response<B>) -> bool {
    let status = response.status();
    status.is_server_error()
        && status.canonical_reason().is_some()
        && !response.headers().contains_key(LAST_MODIFIED)
}

fn remember_failure(context: &RequestContext, leader: &LeaderGuard, max_ttl: Duration) {
    let RequestContext { core, site, .. } = context;
    if site.resilience.failure_ttl.is_zero() {
        return;
    }
    let collapse = &core.edge.collapse;
    let now = core.mono();
    leader.flight.set_failure_expiry(now + site.resilience.failure_ttl.min(max_ttl));
    // Such a fetch is not in the table, where others would find its failure.
    if (leader.is_parallel || collapse.is_uncacheable(leader.key(), now))
        && context.identity().is_anonymous()
        && !core.is_rehearsal()
    {
        collapse.share_failure(leader);
    }
}

/// Remembers the 5xx of a GET that was forwarded with its own validators, because its URL is uncacheable.
pub(crate) fn remember_passed_error(
    context: &RequestContext,
    key: &CacheKey,
    reply: &UpstreamResponse,
) {
    let RequestContext { core, client, .. } = context;
    let status = reply.response.status();
    // With an override or a range, the origin may have failed for this request only.
    let is_special = || client.has_override() || client.headers.contains_key(RANGE);
    if is_failure(&reply.response) && client.method == Method::GET && !is_special() {
        let leader = core.edge.collapse.lead_uncollapsed(key, core.mono());
        remember_failure(context, &leader, limit_for_response(reply.response.headers()));
        let upstream = reply.upstream.name.as_str().into();
        leader.flight.complete(FetchResult::ServerError { upstream, status });
    }
}
