//! The task of a fetch, up to the response head.
//!
//! It continues when the client that started it leaves, and reports its result to all waiting
//! requests.

use http::header::{LAST_MODIFIED, RANGE};
use http::{Method, Response, StatusCode};
use meridian_edge_rules::decide::Forward;
use meridian_edge_rules::exchange::Exchange;

use crate::collapse::Lead;
use crate::collapse::flight::FetchResult;
use crate::error::FetchError;
use crate::fetch::attempts::Answered;
use crate::fetch::diagnosis::note_loss;
use crate::fetch::fallback::is_covered;
use crate::fetch::priority::Priority;
use crate::fetch::request_head::Purpose;
use crate::fetch::resume::send_upstream;
use crate::http::request_body::RequestBody;
use crate::purge::epochs::PurgeState;
use crate::state::request_context::RequestContext;
use crate::store::Stored;
use crate::store::key::CacheKey;

/// A fetch that clients may share.
pub(crate) struct Fetch {
    /// From the request that started it.
    pub(crate) context: RequestContext,
    /// The key of the whole response, even if only a range is fetched.
    pub(crate) key: CacheKey,
    pub(crate) forward: Forward<Stored>,
    pub(crate) lead: Lead,
}

/// A response head.
pub(crate) struct Received<'t> {
    pub(crate) answered: Answered,
    /// The stored response whose validators were sent.
    pub(crate) validated: Option<&'t Stored>,
    pub(crate) times: Exchange,
}

impl Fetch {
    /// Asks upstream, with the validators of the stored response if there is one. If a 304 confirms
    /// a different response, asks again without validators. `None`: the fetch has failed.
    pub(crate) fn send_request<'t>(
        &'t self,
        purpose: impl Fn(Option<&'t Stored>) -> Purpose<'t> + Send + Sync,
    ) -> impl Future<Output = Option<Received<'t>>> {
        self.lead.flight.backdate(self.context.site.retired.get());
        self.send_without_backdating(purpose)
    }

    /// For further slices, which clients reach only through the head of their file. If they arrived purged, a long
    /// download would fetch each run many times.
    pub(crate) async fn send_without_backdating<'t>(
        &'t self,
        purpose: impl Fn(Option<&'t Stored>) -> Purpose<'t> + Send + Sync,
    ) -> Option<Received<'t>> {
        let RequestContext { core, client, .. } = &self.context;
        self.lead.flight.set_ticket(|| core.issue_ticket(&self.key));
        self.lead.flight.leads_with(&self.forward);
        note_loss(&self.context, &self.key, &self.forward);
        // Read after the flight has taken its stamp.
        let sent = core.now();
        let mut validated = self.forward.validate.as_ref().filter(|stored| {
            let takes_conditions = client.method == Method::GET && !client.is_signed();
            // A 304 would restore a response that was purged since the lookup.
            let standing = core.edge.store.purge_state(self.key.as_str(), stored);
            takes_conditions && standing != PurgeState::Purged && may_confirm(&self.context, stored)
        });
        let priority =
            Priority::of_flight(&self.lead, is_covered(&self.context, &self.key, &self.forward));
        let ask = |purpose| send_upstream(&self.context, RequestBody::Empty, purpose, priority);
        let mut answered = ask(purpose(validated)).await;
        if let (Ok(Answered { response, .. }), Some(stored)) = (&answered, validated)
            && response.status() == StatusCode::NOT_MODIFIED
            && !stored.head().validators.confirmed_by(response.headers())
        {
            validated = None;
            answered = ask(purpose(None)).await;
        }
        match answered {
            Ok(answered) => {
                let times = answered.times(sent, core.now());
                Some(Received { answered, validated, times })
            }
            Err(error) => {
                self.fail(error);
                None
            }
        }
    }

    fn fail(&self, error: FetchError) {
        let flight = &self.lead.flight;
        if let FetchError::Cancelled = error {
            return flight.land(FetchResult::Cancelled);
        }
        if error.is_lasting() {
            self.remember_failure();
        }
        flight.land(FetchResult::Failed(error.into()));
    }

    /// Lets requests within `failure_ttl` share the failure that the flight is about to land with.
    pub(super) fn remember_failure(&self) {
        remember_failure(&self.context, &self.lead);
    }

    /// The same for a 5xx, unless it may concern only one user.
    pub(crate) fn remember_server_error<B>(&self, response: &Response<B>) {
        if is_failure(response) && self.context.identity().is_anonymous() {
            self.remember_failure();
        }
    }
}

/// Whether this request may confirm `stored`. After a withdrawal, a 304 to a logged-in client says nothing about others.
pub(super) fn may_confirm(context: &RequestContext, stored: &Stored) -> bool {
    !stored.is_withdrawn()
        || context.identity().is_anonymous()
        || stored.head().vary.has_credential()
}

/// Whether a response shows that its URL fails. A 5xx with `Last-Modified` is a document, which must not be reused
/// without a TTL (RFC 9111 §4.2.2), and the meaning of an undefined status is unknown.
fn is_failure<B>(response: &Response<B>) -> bool {
    let status = response.status();
    status.is_server_error()
        && status.canonical_reason().is_some()
        && !response.headers().contains_key(LAST_MODIFIED)
}

fn remember_failure(context: &RequestContext, lead: &Lead) {
    let RequestContext { core, site, .. } = context;
    if site.resilience.failure_ttl.is_zero() {
        return;
    }
    let (collapse, now) = (&core.edge.collapse, core.mono());
    lead.flight.fail_until(now + site.resilience.failure_ttl);
    if collapse.is_apart(lead.key(), now)
        && context.identity().is_anonymous()
        && !core.is_rehearsal()
    {
        collapse.share_failure(lead);
    }
}

/// Remembers the 5xx of a GET that was forwarded with its own validators, because its URL is uncacheable.
pub(crate) fn remember_passed_error(context: &RequestContext, key: &CacheKey, answered: &Answered) {
    let RequestContext { core, client, .. } = context;
    let status = answered.response.status();
    // With these, the origin may have failed for this request only.
    let is_special = || client.has_override() || client.headers.contains_key(RANGE);
    if is_failure(&answered.response) && client.method == Method::GET && !is_special() {
        let lead = core.edge.collapse.lead_alone(key, core.mono());
        remember_failure(context, &lead);
        let upstream = answered.upstream.name.as_str().into();
        lead.flight.land(FetchResult::Refused { upstream, status });
    }
}
