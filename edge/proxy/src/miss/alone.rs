//! Forwards a miss for its client alone, with the client's own range, conditions and parameters.
//!
//! Before a shared fetch, the edge removes everything from the request that is not in the cache
//! key, or that concerns one client's own copy. But a response to credentials is usually for one
//! client (RFC 9111 §3.5), and credentials may sign the head. So if the edge would have to remove
//! something from a request with credentials, that request goes upstream alone and unchanged.
//!
//! # Invariants
//! - If a request contains more than the cache key, its response is neither stored nor shared.
//! - A request that may be signed is never changed.

use std::pin::pin;

use http::header::{IF_MATCH, IF_UNMODIFIED_SINCE, RANGE};
use http::{Method, Response};
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_semantics::content_kind::ContentKind;
use meridian_edge_semantics::decide::Fwd;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::verdict::Source;

use crate::downstream::body::Body;
use crate::fetch::attempts::{UpstreamResponse, send_upstream};
use crate::fetch::diagnosis::{name_reason, record_detail, record_not_stored};
use crate::fetch::fallback_search::{Failure, classify_server_error, has_stale_fallback};
use crate::fetch::guest_check::follow_uncached;
use crate::fetch::refresh::start_refresh;
use crate::fetch::send_options::SendOptions;
use crate::fetch::sibling::needs_search;
use crate::miss::Miss;
use crate::pass::{Pass, choose_purpose};
use crate::slices;
use crate::state::request_context::RequestContext;

impl Miss<'_> {
    /// Whether a GET goes upstream alone and unchanged, although its response could be shared.
    pub(crate) fn must_pass_unchanged(&self) -> bool {
        let Self { context, key, forward, .. } = self;
        let RequestContext { core, site, client, .. } = context;
        // Only the origin can evaluate these preconditions (RFC 9111 §4.3.2). With a range, they
        // refer to cached bytes.
        let has_precondition =
            client.headers.keys().any(|name| matches!(*name, IF_MATCH | IF_UNMODIFIED_SINCE));
        if has_precondition && forward.reason != Fwd::Partial && !client.headers.contains_key(RANGE)
        {
            return true;
        }
        if !client.has_http_auth()
            || !(client.is_client_specific() || client.has_unkeyed_input(site))
        {
            return false;
        }
        if client.is_signed() {
            return !slices::is_cached(core, key, client);
        }
        // A response that is known to be shareable is fetched for all clients. So clients that only
        // send conditional or range requests fill the store, too.
        let was_shareable = !matches!(forward.reason, Fwd::UriMiss | Fwd::ForOthers)
            || core.edge.collapse.was_shareable(key, core.mono());
        client.has_override() || !was_shareable
    }

    /// Forwards the request. A cached response may replace a slow or failed one.
    pub(crate) async fn forward_alone(mut self) -> Response<Body> {
        self.is_leader = true;
        self.record_not_shared();
        let Self { context, key, ref forward, .. } = self;
        let has_fallback = has_stale_fallback(context, key, forward);
        let pass = Pass::new(context, forward.reason, Some(key));
        let owner = context.choose_owner(key);
        let mut options = SendOptions::for_client(&context.client, has_fallback);
        options.owner = owner.as_ref();
        let purpose = choose_purpose(&context.client);
        let sending = pin!(send_upstream(context, RequestBody::Empty, purpose, options));

        let mut reply = if self.may_serve_stale_early() {
            match self.wait_or_replace(context.core.mono(), sending).await {
                Ok(reply) => reply,
                Err(stale) => {
                    // Start a refresh, because this request to the origin ends when its client is
                    // served.
                    forward.find_own_stale().inspect(|stale| start_refresh(context, key, stale));
                    return *stale;
                }
            }
        } else {
            sending.await
        };
        let failure = match &mut reply {
            Ok(received) => self.examine_response(received),
            Err(error) => Some(Failure::from_error(error)),
        };
        // Try to recover even without `has_fallback`, which does not count a last-resort copy.
        if let Some(failure) = failure
            && let Some(stale) =
                Box::pin(self.recover(failure, needs_search(context, &reply))).await
        {
            return stale;
        }
        pass.respond(reply, self.lag_policy.detail().filter(|_| has_fallback)).await
    }

    /// Records for traffic reports why a GET that could have filled the cache does not.
    fn record_not_shared(&self) {
        let RequestContext { core, client, .. } = self.context;
        if client.method != Method::GET || !self.forward.store && self.forward.stale.is_none() {
            return;
        }
        let reason = if client.has_http_auth() {
            NotStored::Authorization
        } else if let Some(reason) = self.context.identity().find_rejection()
            && self.forward.is_for_others()
        {
            reason
        } else if self.forward.is_for_others() && self.context.fallback_client().is_script {
            NotStored::Script
        } else if client.headers.contains_key(RANGE) {
            NotStored::Partial
        } else if let Some(last) = core.edge.not_stored.last(self.key) {
            return record_detail(self.context, name_reason(self.context, last.reason, last.kind));
        } else {
            NotStored::NotShared
        };
        record_not_stored(self.context, reason);
    }

    /// Records what a response means for later requests. Returns the failure if it is a 5xx.
    fn examine_response(&self, reply: &mut UpstreamResponse) -> Option<Failure> {
        let Self { context, key, forward, .. } = self;
        let core = &context.core;
        let status = reply.response.status();
        // If the response is cacheable, let later requests with credentials share a fetch.
        if context.client.method == Method::GET
            && !core.is_rehearsal()
            && self.must_pass_unchanged()
        {
            let now = core.now();
            let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
            let response = ResponseView { status, headers: reply.response.headers() }.to_complete();
            if context.site_request().judge(Source::Get, &response, &times).new.is_ok() {
                core.edge.collapse.mark_shareable(key, now.mono);
            }
        }
        if status.is_server_error() {
            return Some(Failure::from_status(status, classify_server_error(&reply.response)));
        }
        let kind = ContentKind::from_headers(reply.response.headers());
        follow_uncached(context, key, forward, &mut reply.response, kind);
        None
    }
}
