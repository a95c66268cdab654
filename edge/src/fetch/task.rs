//! The task of a fetch, up to the response head.
//!
//! It continues when the client that started it leaves, and reports its result to all waiting
//! requests.

use http::{Method, StatusCode};
use meridian_edge_rules::decide::Forward;
use meridian_edge_rules::exchange::Exchange;

use crate::collapse::Lead;
use crate::collapse::flight::FetchResult;
use crate::error::FetchError;
use crate::fetch::attempts::Answered;
use crate::fetch::diagnosis::note_loss;
use crate::fetch::last_resort::withdraw_copies;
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
        let RequestContext { core, site, client, .. } = &self.context;
        self.lead.flight.leads_with(&self.forward);
        note_loss(&self.context, &self.key, &self.forward);
        // Read after the flight has taken its stamp.
        let sent = core.now();
        let mut validated = self.forward.validate.as_ref().filter(|stored| {
            let takes_conditions = client.method == Method::GET && !client.is_signed();
            // A 304 would restore a response that was purged since the lookup.
            let standing = core.edge.store.purge_state(self.key.as_str(), stored);
            takes_conditions && standing != PurgeState::Purged
        });
        let priority = Priority::of_flight(core, site, &self.lead, &self.forward);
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
                withdraw_copies(&self.context, &self.key, &answered.response);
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
        let RequestContext { core, site, .. } = &self.context;
        let flight = &self.lead.flight;
        if let FetchError::ProxyInternalError = error {
            // Cancelled because no client was waiting. New requests start a new flight.
            return flight.land(FetchResult::Stored);
        }
        // How long requests get this error, from the response itself or from the site's lifetimes.
        if error.is_lasting() && !site.resilience.failure_ttl.is_zero() {
            flight.fail_until(core.mono() + site.resilience.failure_ttl);
        }
        flight.land(FetchResult::Failed(error.into()));
    }
}
