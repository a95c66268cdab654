//! The context of a request that needs an upstream.

use std::sync::Arc;

use http::header::{AUTHORIZATION, COOKIE};
use http::{Method, Response};
use meridian_control_wire::traffic::{Cause, SERVED_STALE};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::purge::epochs::{RequiredEpoch, Tags};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::key::{CacheKey, strip_unkeyed};
use meridian_edge_semantics::decide::{Forward, Fwd};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::identity::{Credential, Identity, is_credential_header};
use meridian_edge_semantics::stored::StoredHead;

use crate::collapse::flight::Hop;
use crate::collapse::{CollapseRole, LeaderGuard};
use crate::downstream::body::Body;
use crate::downstream::client_request::ClientRequest;
use crate::site::cache_key::build_key;
use crate::site::fallback::match_cookieless;
use crate::site::identity::identify;
use crate::site::origin_links::{restore_query, rewrite_origin_links};
use crate::site::rules::RuleSet;
use crate::site::verdict::SiteRequest;
use crate::site::{Site, evaluate};
use crate::state::miss_count::{choose_cause, count_miss};
use crate::state::{Core, owner};
use crate::traffic::findings::MissDetail;
use crate::traffic::outcome::Outcome;

/// Cheap to clone: a fetch holds one, and may outlive its client.
#[derive(Clone)]
pub(crate) struct RequestContext {
    pub(crate) core: Arc<Core>,
    pub(crate) site: Arc<Site>,
    /// The effective request.
    pub(crate) client: Arc<ClientRequest>,
    pub(crate) withheld: WithheldHeaders,
}

/// Where the anonymous copy of a URL is cached: see [`match_cookieless`].
pub(crate) struct CookielessKey {
    pub(crate) key: CacheKey,
    pub(crate) matched: RuleSet,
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

    /// Rewrites the origin's links to itself to the client's scheme and host. Other edges do that
    /// for their own clients.
    pub(crate) fn rewrite_links<B>(&self, response: &mut Response<B>) {
        self.rewrite_links_for(&self.client.target, response);
    }

    /// Like `rewrite_links`, for a cached or shared response, which was fetched without the unkeyed
    /// query parameters.
    pub(crate) fn rewrite_shared_links<B>(&self, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        let is_redirect = response.status().is_redirection();
        let sent = is_redirect
            .then(|| strip_unkeyed(&client.target, evaluate::query_policy(site, client.matched)));
        self.rewrite_links_for(sent.flatten().as_deref().unwrap_or(&client.target), response);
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
    fn rewrite_links_for<B>(&self, sent: &str, response: &mut Response<B>) {
        let Self { site, client, .. } = self;
        if client.child.is_none() {
            let scheme = client.scheme;
            let authority = client.authority.as_deref();
            rewrite_origin_links(
                site,
                &client.method,
                sent,
                scheme,
                authority,
                response.headers_mut(),
            );
        }
    }

    /// Counts the outcome of the request, which has waited for an upstream until now.
    pub(crate) fn count_response(
        &self,
        outcome: Outcome,
        response: Response<Body>,
    ) -> Response<Body> {
        let Self { core, site, client, .. } = self;
        let outcome = match outcome {
            Outcome::Forwarded(_) => client.owner_outcome.lock().unwrap_or(outcome),
            _ => outcome,
        };
        let mut response = core.count_response(site, outcome, response);
        if client.child.is_some() && response.status().is_server_error() {
            owner::report_withdrawal(
                core,
                &self.list_fallback_keys(),
                &client.headers,
                &mut response,
            );
        }
        let waited = core.mono().saturating_duration_since(client.received_at);
        let cause = match outcome {
            Outcome::Forwarded(reason) if client.is_from_peer() => {
                let miss = choose_cause(site, client, reason, response.status());
                owner::write_cause(response.headers_mut(), &miss);
                None
            }
            Outcome::Forwarded(reason) => {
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
        *client.miss.lock() = Some(MissDetail::new(Cause::Failed, SERVED_STALE));
        let mut response = self.count_response(Outcome::Forwarded(reason), response);
        if let Some(record) = &mut response.body_mut().record {
            record.is_fallback = true;
        }
        response
    }

    /// Joins or leads a fetch for `key`. No other request may share the failure of a rehearsal.
    pub(crate) fn join_fetch(
        &self,
        key: &CacheKey,
        tried: &[u64],
        required: RequiredEpoch,
    ) -> CollapseRole {
        let collapse = &self.core.edge.collapse;
        let now = self.core.mono();
        if self.core.is_rehearsal() {
            return CollapseRole::Uncollapsed(self.lead_alone(key));
        }
        let hop = self.choose_hop(key);
        match collapse.join(key, &self.client.headers, tried, required, hop, now) {
            // On an uncacheable page, one anonymous failure must not lock out the logged-in clients.
            CollapseRole::Follower(guard)
                if guard.failure_expiry().is_some()
                    && collapse.is_uncacheable(key, now)
                    && !self.identity().is_anonymous() =>
            {
                CollapseRole::Uncollapsed(self.lead_alone(key))
            }
            role => role,
        }
    }

    pub(crate) fn choose_hop(&self, key: &CacheKey) -> Hop {
        owner::choose_hop(&self.core, &self.site, &self.client, key)
    }

    /// Leads a fetch for `key` that no other request may follow.
    pub(crate) fn lead_alone(&self, key: &CacheKey) -> LeaderGuard {
        let leader = self.core.edge.collapse.lead_uncollapsed(key, self.core.mono());
        leader.flight.set_hop(self.choose_hop(key));
        leader
    }

    /// The rules that would match the client's request if it were a GET for `target`.
    pub(crate) fn match_get(&self, target: &Destination<'_>) -> RuleSet {
        let headers = self.withheld.restore(&self.client.headers);
        evaluate::match_rules(&self.site, &Method::GET, target, &headers, &self.client.visitor)
    }

    /// `None`: the anonymous copy has the client's own key, or is not for this client.
    pub(crate) fn find_cookieless_key(&self) -> Option<CookielessKey> {
        let Self { site, client, .. } = self;
        if site.rules.list_cookieless(client.matched).is_empty() {
            return None;
        }
        let uri = client.to_uri()?;
        let target = &Destination::resolve(&uri);
        let sent = self.withheld.restore(&client.headers);
        let matched = match_cookieless(site, client.matched, target, &sent, &client.visitor)?;
        Some(CookielessKey { key: build_key(site, &client.describe_key(target, matched)), matched })
    }

    /// The keys whose responses may replace a failure.
    pub(crate) fn list_fallback_keys(&self) -> Vec<CacheKey> {
        let cookieless = self.find_cookieless_key().map(|found| found.key);
        self.client.build_key(&self.site).into_iter().chain(cookieless).collect()
    }

    /// The client's identity, computed on first use.
    pub(crate) fn identity(&self) -> &Identity {
        let Self { site, client, .. } = self;
        client.identity.get_or_init(|| {
            let from_function =
                client.subrequest.as_ref().map_or(&[][..], |subrequest| &subrequest.credentials);
            let mut identity = identify(site, client.matched, &client.headers, from_function);
            // NTLM and Negotiate authenticate the connection, so later requests have no header.
            identity.extend(client.login.as_ref().map(|_| Credential::Unkeyed(AUTHORIZATION)));
            // A shield knows that the other edge's function has set headers, but not which.
            let may_be_from_function = |name| is_credential_header(name) && *name != COOKIE;
            if client.child.is_some()
                && client.function_key.is_some()
                && client.headers.keys().any(may_be_from_function)
            {
                identity.extend([Credential::Keyed]);
            }
            identity
        })
    }

    /// The request as input for the verdict on its response.
    pub(crate) fn site_request(&self) -> SiteRequest<'_> {
        let Self { site, client, .. } = self;
        SiteRequest {
            site,
            matched: client.matched,
            headers: &client.headers,
            identity: self.identity(),
            options: client.cache_options(),
        }
    }

    /// Records for the Cache API that a function gets this cached or shared response.
    pub(crate) fn record_source<F>(&self, head: &StoredHead<F>, tags: &Tags) {
        if let Some(sources) = self.client.cache_sources() {
            sources.add_tags(&self.site.name, tags);
            self.site_request().record_head(sources, head, self.core.now());
        }
    }

    /// Keeps the function that has sent the request, if any, from caching what it gets.
    pub(crate) fn forbid_puts(&self, reason: &'static str) {
        if let Some(sources) = self.client.cache_sources() {
            sources.forbid_puts(reason);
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
