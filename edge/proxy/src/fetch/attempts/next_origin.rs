//! What follows a response to a request that has `try_files` or a `fallback_origin`.

use std::sync::Arc;

use http::header::VARY;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use meridian_edge_access::target::{join_query, split_query};
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::header_kinds::{HeaderKinds, SURROGATE_SOURCE};
use meridian_edge_semantics::identity::is_credential_header;
use meridian_edge_semantics::script_request::DATA_REQUEST;
use meridian_edge_semantics::targeted::SURROGATE_CONTROL;
use meridian_edge_site::plan::{PlanInput, Via};
use meridian_edge_site::try_files::list_tags;
use meridian_edge_site::try_suffixes::SURROGATE_FILES;
use meridian_edge_upstream::server::Upstream;

use crate::fetch::attempts::{Attempts, UpstreamResponse};
use crate::fetch::request_head::Purpose;
use crate::fetch::source_rank::{
    FALLBACK_RANK, find_earlier_key, is_inconclusive, read_rank, withdraw_deleted, write_rank,
};
use crate::fetch::storing::list_surrogate_headers;
use crate::fetch::upstream_order::{UpstreamOrder, is_read, select_fallback_origin};
use crate::site::Site;
use crate::state::request_context::RequestContext;

impl Attempts<'_> {
    /// Withdraws the page if `reply` shows that its source has deleted it, and moves on to the next
    /// source. `false`: `reply` is final. `tags` collects the tags and `Vary` of the 404s.
    pub(super) fn prepare_next_round(
        &mut self,
        context: &RequestContext,
        reply: &mut UpstreamResponse,
        tags: &mut Vec<(HeaderName, HeaderValue)>,
    ) -> bool {
        let Self { site, client, purpose, .. } = *self;
        let fallback = site.find_fallback_origin(client.plan.rules());
        if fallback.is_none() && self.candidates.is_empty() {
            return false;
        }
        let UpstreamResponse { response, upstream } = reply;
        let status = response.status();
        let next_rank = self.advance_source(upstream, status);
        if matches!(purpose, Purpose::Upgrade(_)) {
            return next_rank.is_some();
        }
        if next_rank.is_some() {
            collect_tags(site, response.headers(), tags);
            tags.extend(
                list_varied_credentials(response.headers()).map(|name| (VARY, name.into())),
            );
        } else if !upstream.is_shield {
            let is_update = status == StatusCode::NOT_MODIFIED || client.method == Method::HEAD;
            if self.candidates.first().is_some_and(|candidate| candidate.is_app_page) {
                tags.push((VARY, HeaderValue::from_static(DATA_REQUEST)));
            }
            add_tags(response.headers_mut(), tags, is_update);
            let is_fallback = fallback.is_some_and(|fallback| fallback.name == upstream.name);
            self.mark_response(is_fallback, response.headers_mut());
        }
        // Withdraw only after a read without an override, which may have selected another page.
        if !is_read(client) || !purpose.is_shared() && client.has_override() {
            return next_rank.is_some();
        }
        let reached =
            if upstream.is_shield { Some(read_rank(response.headers())) } else { next_rank };
        if let Some(rank) = reached.filter(|rank| *rank > 0) {
            withdraw_deleted(context, rank, self.options.find_ticket());
        }
        // Before its copy replaces the error, this edge finds out which origin has failed.
        if fallback.is_some()
            && is_inconclusive(status, response.headers())
            && find_earlier_key(context, FALLBACK_RANK).is_some()
        {
            self.order.retain(|upstream| !upstream.is_shield);
            return !self.order.is_empty();
        }
        next_rank.is_some()
    }

    /// Selects the source that follows this `status` of `upstream`, if any, and returns its rank.
    fn advance_source(&mut self, upstream: &Arc<Upstream>, status: StatusCode) -> Option<usize> {
        if upstream.is_shield {
            return None; // it has tried them all
        }
        let later = self.candidates.get(1..).unwrap_or_default();
        if let Some(next) = later.first().filter(|_| status == StatusCode::NOT_FOUND) {
            self.candidates = later;
            self.order.retain(|other| !other.is_shield);
            // Try this origin first: the ones before it have just failed.
            self.order.sort_by_key(|other| !Arc::ptr_eq(other, upstream));
            return Some(next.rank);
        }
        let fallback =
            select_fallback_origin(self.site, self.client, self.purpose, upstream, status)?;
        self.candidates = &[];
        self.order = UpstreamOrder::from([fallback]);
        Some(FALLBACK_RANK)
    }

    /// Records the source of an origin's final response, for withdrawals and purges.
    fn mark_response(&self, is_fallback: bool, headers: &mut HeaderMap) {
        let Self { site, client, .. } = *self;
        let candidate = self.candidates.first();
        let rank = if is_fallback { FALLBACK_RANK } else { candidate.map_or(0, |it| it.rank) };
        write_rank(headers, rank);
        let path = split_query(&client.target).0;
        let tags = list_tags(site, client.plan.rules(), path, rank);
        if !tags.is_empty()
            && let Ok(tags) = HeaderValue::from_bytes(tags.join(" ").as_bytes())
        {
            headers.insert(SURROGATE_FILES, tags);
        }
        // Prevent sharing with `Vary: *`. Unlike `private`, no rule or header overrides it at any
        // edge.
        if candidate.is_some_and(|it| it.path != path && self.must_vary_by_all(&it.path)) {
            headers.insert(VARY, HeaderValue::from_static("*"));
        }
    }

    /// Whether the rules for the candidate `path` forbid sharing its response under the request's key.
    fn must_vary_by_all(&self, path: &str) -> bool {
        let Self { site, client, .. } = *self;
        if site.rules.is_empty() || site.rules.bypasses(client.plan.rules()) {
            return false;
        }
        let Some(own) = client.to_uri() else { return true };
        let own = Destination::resolve(&own);
        let Some(other) = own.replace_target(&join_query(path, own.query())) else { return true };
        let to = PlanInput {
            method: &client.method,
            url: &Destination::resolve(&other),
            headers: &client.headers,
            visitor: &client.visitor,
        };
        client.plan.follow(site, &to, Via::Candidate { from: &own }).rules().inherits_bypass()
    }
}

fn collect_tags(site: &Site, missing: &HeaderMap, tags: &mut Vec<(HeaderName, HeaderValue)>) {
    let names = list_surrogate_headers(site, HeaderKinds::classify(missing));
    for name in names.filter(|name| *name != SURROGATE_CONTROL && *name != SURROGATE_SOURCE) {
        tags.extend(missing.get_all(&name).iter().map(|line| (name.clone(), line.clone())));
    }
}

/// The credentials in the `Vary` of a 404. The page may exist for other users, so the next source's
/// response depends on them too.
fn list_varied_credentials(missing: &HeaderMap) -> impl Iterator<Item = HeaderName> {
    let lines = missing.get_all(VARY).into_iter().filter_map(|line| line.to_str().ok());
    let names = lines.flat_map(|line| line.split(','));
    names.filter_map(|name| HeaderName::try_from(name.trim()).ok()).filter(is_credential_header)
}

/// Adds the tags of the 404s, which an origin purges when it gets the file, as for a new release.
fn add_tags(headers: &mut HeaderMap, tags: &[(HeaderName, HeaderValue)], is_update: bool) {
    for (name, line) in tags {
        // In an update, only extend an existing header: a new one would replace the cached tags.
        let may_add = !is_update || headers.contains_key(name);
        if may_add && !headers.get_all(name).iter().any(|known| known == line) {
            headers.append(name.clone(), line.clone());
        }
    }
}
