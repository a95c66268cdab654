//! The context of a request that needs an upstream.

use std::borrow::Cow;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::{Method, Response, Uri};
use meridian_edge_rules::exchange::{Exchange, RequestView, ResponseView};
use meridian_edge_rules::storable::NotStorable;
use meridian_edge_rules::stored::{DraftHead, StoredHead};

use crate::collapse::Role;
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::http::withheld::Withheld;
use crate::purge::epochs::Demand;
use crate::site::origin_links::{lead_back, restore_query};
use crate::site::outcome::Outcome;
use crate::site::rules::Matched;
use crate::site::{Site, evaluate};
use crate::state::Core;
use crate::state::miss_count::count_miss;
use crate::store::key::{CacheKey, counted};

/// Cheap to clone: a fetch keeps one, and may run longer than its client stays.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) core: Arc<Core>,
    pub(crate) site: Arc<Site>,
    /// The effective request.
    pub(crate) client: Arc<ClientRequest>,
    pub(crate) withheld: Withheld,
}

impl RequestContext {
    pub(crate) fn new(
        core: &Arc<Core>,
        site: &Arc<Site>,
        client: ClientRequest,
        withheld: Withheld,
    ) -> Self {
        Self { core: Arc::clone(core), site: Arc::clone(site), client: Arc::new(client), withheld }
    }

    /// Makes links of the origin to itself lead back to where the client came in. Other edges do that
    /// for their own clients.
    pub(crate) fn lead_back<B>(&self, response: &mut Response<B>) {
        self.lead_back_from(&self.client.target, response);
    }

    /// The same for a cached response, or that of a shared fetch, which lacked dropped parameters.
    pub(crate) fn lead_back_shared<B>(&self, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        let is_redirect = response.status().is_redirection();
        let sent =
            is_redirect.then(|| counted(&client.target, evaluate::query(site, client.matched)));
        self.lead_back_from(sent.flatten().as_deref().unwrap_or(&client.target), response);
        if is_redirect {
            self.restore_query(response);
        }
    }

    /// Adds the dropped parameters to a redirect. A shield does that, too: the other edge sends
    /// them only if it does not share the response.
    pub(crate) fn restore_query<B>(&self, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        restore_query(site, client.matched, client.query(), client.authority.as_deref(), response);
    }

    /// `sent`: the target that the origin got.
    fn lead_back_from<B>(&self, sent: &str, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        if client.child.is_none() {
            let (scheme, own) = (client.scheme, client.authority.as_deref());
            lead_back(site, &client.method, sent, scheme, own, response.headers_mut());
        }
    }

    /// Counts the outcome of the request, which has waited for an upstream until now.
    pub(crate) fn counted(&self, outcome: Outcome, response: Response<Body>) -> Response<Body> {
        let Self { core, site, client, .. } = self;
        let mut response = core.counted(site, outcome, response);
        let waited = core.mono().saturating_duration_since(client.since);
        let cause = match outcome {
            Outcome::Forwarded(why) => {
                count_miss(core, site, client, why, response.status(), waited)
            }
            _ => None,
        };
        if let Some(record) = &mut response.body_mut().record {
            record.set_upstream(cause, Some(waited));
        }
        response
    }

    /// Joins or leads a fetch for `key`. No other request may share the failure of a rehearsal.
    pub(crate) fn join_fetch(&self, key: &CacheKey, tried: &[u64], demand: Demand) -> Role {
        let (collapse, now) = (&self.core.edge.collapse, self.core.mono());
        if self.core.is_rehearsal() {
            return Role::Apart(collapse.lead_alone(key, now));
        }
        collapse.join(key, &self.client.headers, tried, demand, now)
    }

    /// The rules that would match the client's request if it were a GET for `target`.
    pub(crate) fn match_get(&self, target: &Uri) -> Matched {
        let headers = self.withheld.restore(&self.client.headers);
        evaluate::matched(&self.site, &Method::GET, target, &headers, &self.client.visitor)
    }

    /// [`evaluate::stored_head`] with the cache options of a function.
    pub(crate) fn build_head(
        &self,
        response: &ResponseView<'_>,
        times: &Exchange,
    ) -> Result<StoredHead, NotStorable> {
        Ok(self.draft_head(response, times)?.finish(|| response.headers.clone()))
    }

    /// The same for a caller that can give the headers away.
    pub(crate) fn draft_head(
        &self,
        response: &ResponseView<'_>,
        times: &Exchange,
    ) -> Result<DraftHead, NotStorable> {
        let Self { site, client, .. } = self;
        let options = client.cache_options();
        let build = |headers| {
            let request = RequestView { method: &client.method, headers };
            evaluate::build_head(site, client.matched, &request, response, times, options, false)
        };
        let Some(options) = options else { return build(&client.headers) };
        let mut headers = Cow::Borrowed(&client.headers);
        if options.has_own_credentials {
            headers.to_mut().remove(AUTHORIZATION);
        }
        let head = match build(&headers) {
            Ok(head) if head.vary.names().any(|name| *name == AUTHORIZATION) => {
                build(&client.headers)
            }
            head => head,
        };
        head.inspect_err(|why| {
            options.refusal.get_or_init(|| *why);
        })
    }

    pub(crate) fn view(&self) -> RequestView<'_> {
        RequestView { method: &self.client.method, headers: &self.client.headers }
    }
}
