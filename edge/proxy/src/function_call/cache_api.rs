//! `caches.default` and `caches.open()`, in the memory of the edge's cache.
//!
//! # Invariants
//! - A key has the site, and a part that no request has: entries and ordinary responses never replace each other.
//! - Purges see an entry at the path and query of its URL, and at those of the request that has put
//!   it: frameworks such as Hono make up the URLs of their entries.
//! - Clients share an entry only if they have the same identity, have passed the same access rules for the same
//!   URL, and the site's rules give them the same cache key for its URL.
//! - An entry keeps clients apart like all that the function has read ([`CacheSources`]).

use std::collections::BTreeSet;

use bytes::Bytes;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue, VARY};
use http::{Method, Response, Uri};
use meridian_config::control_loss::ControlLoss;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_cache::purge::tags::hash_labels;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::key::{CACHE_API_PREFIX, CacheKey};
use meridian_edge_function::call::{FunctionBody, FunctionResponse};
use meridian_edge_semantics::audience::admits;
use meridian_edge_semantics::cache_status::CacheStatus;
use meridian_edge_semantics::decide::Lookup;
use meridian_edge_semantics::exchange::{ExchangeTimes, RequestView, ResponseView};
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::Source;
use meridian_edge_site::identity::Requester;
use meridian_edge_site::plan::{KeyInput, Plan, PlanInput, match_rules_by_url};
use meridian_edge_site::rules::{RuleSet, VariableValues};
use meridian_edge_site::visitor::Visitor;

use crate::downstream::body::Body;
use crate::downstream::request_state::Recipient;
use crate::fetch::storing::{build_entry, prepare_head};
use crate::function_call::headers::hash_parts;
use crate::function_runtime::cache_entry::{
    explain_rejection, filter_entry_headers, remove_encodings,
};
use crate::function_runtime::cache_sources::CacheSources;
use crate::respond;
use crate::respond::decode::decode_bytes;
use crate::site::Site;
use crate::site::sources::{UrlRules, report_vary};
use crate::site::verdict::SiteRequest;
use crate::state::Core;

/// One URL in one cache, for one client.
pub(super) struct CacheSlot<'a> {
    pub(super) core: &'a Core,
    pub(super) site: &'a Site,
    pub(super) sources: &'a CacheSources,
    /// `None`: `caches.default`.
    pub(super) name: Option<&'a str>,
    pub(super) url: &'a Uri,
    /// The host that purges match.
    pub(super) host: &'a str,
    pub(super) client: CacheClient<'a>,
}

/// The client attributes that partition cache entries.
pub(super) struct CacheClient<'a> {
    /// The path and query of its request.
    pub(super) target: &'a str,
    pub(super) headers: &'a HeaderMap,
    pub(super) visitor: &'a Visitor,
    /// The access rules that the client has passed.
    pub(super) guards: RuleSet,
    /// See [`UrlRules::name_exemptions`], for the client's URL.
    pub(super) exemptions: Option<String>,
    /// The URL for which the client passed `guards`, if their decision depends on the URL.
    pub(super) admitted_to: Option<String>,
    /// What the entry inherits from the client's URL.
    pub(super) plan: Plan,
}

impl CacheSlot<'_> {
    /// The key of `url` for `client`, and the rules that match.
    fn build_key(&self, url: &Uri, client: &CacheClient<'_>) -> (CacheKey, RuleSet) {
        let site = self.site;
        let destination = Destination::resolve(url);
        let scheme = url.scheme_str().unwrap_or("http");
        let mut plan = client.plan.clone();
        plan.match_rules(site, &PlanInput::for_get(&destination, client.headers, client.visitor));
        // Include the full URL, as the site may omit the host or query parameters from its keys.
        let mut entry = format!(
            "{} {url}",
            serde_json::json!([self.name, client.admitted_to, client.exemptions])
        );
        if site.rules.uses_visitor() {
            let values = VariableValues { visitor: client.visitor, scheme, host: Some(self.host) };
            entry.push(' ');
            plan.write_variables(&mut entry, site, client.headers, &values);
        }
        let guards = site.rules.list_labels(client.guards);
        let hash = hash_parts([entry.as_str()].into_iter().chain(guards));
        let part = format!("{CACHE_API_PREFIX}{hash}");
        let input = KeyInput::for_host(scheme, Some(self.host), &destination, client.headers)
            .with_parts(None, Some(&part));
        (plan.build_key(site, &input), plan.rules())
    }

    fn describe_requester(&self, matched: RuleSet) -> Requester<'_> {
        Requester::for_function(self.site, matched, self.client.headers)
    }

    fn read_rules<T>(&self, matched: RuleSet, read: impl FnOnce(&UrlRules<'_>) -> T) -> T {
        let target = &Destination::resolve(self.url);
        let headers = self.client.headers;
        read(&UrlRules { site: self.site, matched, method: &Method::GET, target, headers })
    }

    /// Names all that the client's key keeps clients apart by.
    fn list_partitions(&self, matched: RuleSet) -> BTreeSet<String> {
        let by_rules = self.read_rules(matched, |rules| rules.list_partitions());
        by_rules.into_iter().chain(self.client.exemptions.clone()).collect()
    }

    /// The variant of a new entry: by its own `Vary`, and by that of its sources.
    fn select_variant(
        &self,
        matched: RuleSet,
        request: &HeaderMap,
        response: &HeaderMap,
    ) -> Result<Vary, &'static str> {
        let partitions = self.list_partitions(matched);
        let mut response = response.clone();
        for name in self.sources.check_sharing(&partitions, request, self.client.headers)? {
            response.append(VARY, HeaderValue::from(name));
        }
        Vary::from_headers(request, &response, self.site.policy.language).map_err(|_any| "vary-any")
    }

    /// `cache.match()`. An entry cannot be revalidated, so only a fresh one is used.
    pub(super) fn find(&self, request: HeaderMap) -> Option<Response<Body>> {
        let Self { core, site, .. } = *self;
        let (key, matched) = self.build_key(self.url, &self.client);
        let now = core.now();
        let may_miss_purges = site
            .control_loss(matched, now.mono)
            .is_some_and(|loss| loss != ControlLoss::ServeStale);
        let mut request = remove_encodings(request);
        let Lookup::Found(stored) = core.edge.store.lookup(key.as_str(), &request, now) else {
            return None;
        };
        let ttl = stored.head().ttl(now);
        let client = &self.describe_requester(matched);
        if ttl <= 0
            || !admits(stored.head(), client, &site.policy)
            || may_miss_purges
            || site.is_unconfirmed(&stored)
            || site.rules.bypasses(matched)
        {
            return None;
        }
        self.sources.add_key(key.as_str());
        self.sources.add_tags(&site.name, stored.mark().tags());
        self.sources.add_partitions(self.list_partitions(matched));
        let report = report_vary(self.sources, site, matched, &request, &stored.head().vary);
        self.sources.add_report(Some(&report));
        request.extend(
            self.client.headers.get(ACCEPT_ENCODING).map(|value| (ACCEPT_ENCODING, value.clone())),
        );
        let status = site.cache_status(&core.edge.name, Some(key.as_str()));
        let status = CacheStatus { hit: true, ttl: Some(ttl), detail: Some("cache-api"), ..status };
        let view = RequestView { method: &Method::GET, headers: &request };
        Some(respond::from_stored(
            core,
            site,
            Recipient::Client,
            &view,
            &stored,
            stored.head().current_age(now),
            &status,
        ))
    }

    /// `cache.put()`.
    ///
    /// # Errors
    /// Why nothing was cached.
    pub(super) async fn put(
        &self,
        request: HeaderMap,
        mut reply: FunctionResponse,
    ) -> Result<(), &'static str> {
        let Self { core, site, .. } = *self;
        let edge = &core.edge;
        let now = core.now();
        let request = remove_encodings(request);
        let (key, matched) = self.build_key(self.url, &self.client);
        if core.is_rehearsal() {
            return Err("the request is an outage rehearsal");
        }
        let ticket = core.issue_ticket(&key);
        let bytes =
            if let FunctionBody::Bytes(bytes) = &reply.body { bytes } else { &Bytes::new() };
        // The next client may not accept the encoding that the function chose.
        let bytes = decode_bytes(bytes, &reply.headers, edge.functions.max_body)
            .map_err(|_why| "its body cannot be decoded within functions.body")?;
        reply.headers.remove(CONTENT_ENCODING);
        site.rules.remove_variable_headers(&mut reply.headers);
        let headers = filter_entry_headers(reply.headers)?;
        let response = ResponseView { status: reply.status, headers: &headers };
        let times = ExchangeTimes { sent: now, received: now, is_age_reliable: false };
        // `Vary` compares the headers of the key, but the body was made for the client.
        let identity = &self.describe_requester(matched).identify(self.client.target);
        let site_request =
            SiteRequest { site, matched, headers: &request, identity, options: None };
        let verdict = site_request.judge(Source::CacheApi, &response, &times);
        let mut head = verdict
            .new
            .map_err(|reason| explain_rejection(reason, &site.policy))?
            .finish(|| headers.clone());
        head.set_vary(self.select_variant(matched, &request, &headers)?);
        if bytes.len() as u64 > edge.settings().cache.max_body.get() {
            return Err("its body exceeds cache.max_body");
        }
        let surrogate = prepare_head(site, head.edit(), &times);
        let own_tags = hash_labels(&edge.epochs, || key.resource(), &surrogate, &head);
        let requested =
            self.client.target.parse().map_err(|_why| "the client's URL is malformed")?;
        let (requested, _) = self.build_key(&requested, &self.client);
        let mark = self.sources.build_mark(
            &edge.epochs,
            &edge.store,
            &key,
            &requested,
            &own_tags,
            self.client.headers,
        )?;
        let body = StoredBody::from_chunks(&[bytes], &edge.memory_files, &edge.memory).await;
        let entry = build_entry(site, &key, head, &surrogate, body, mark);
        let fits = edge.store.commit_in_quota(&ticket, entry, &request, edge.functions.cache_share);
        fits.then_some(()).ok_or("it exceeds functions.cache_share of cache.capacity")
    }

    /// `cache.delete()`: removes the client's entry and the public one, which a protected page may have changed.
    pub(super) fn delete(&self) -> bool {
        let store = &self.core.edge.store;
        let now = self.core.now();
        let headers = &HeaderMap::new();
        let matched = match_rules_by_url(self.site, &Destination::resolve(self.url));
        // The entry may have been put at its own URL, or at one without access rules.
        let exemptions = [self.read_rules(matched, |rules| rules.name_exemptions()), None];
        let public = exemptions.map(|exemptions| CacheClient {
            target: "",
            headers,
            exemptions,
            visitor: &Visitor::UNKNOWN,
            guards: RuleSet::NONE,
            admitted_to: None,
            plan: Plan::EMPTY,
        });
        let mut existed = false;
        for (key, _) in
            public.iter().chain([&self.client]).map(|client| self.build_key(self.url, client))
        {
            let key = key.as_str();
            existed |= store
                .variants(key)
                .iter()
                .any(|stored| store.usable_view(key, stored, now).is_some());
            if !self.core.is_rehearsal() {
                store.invalidate(key);
            }
        }
        existed
    }
}
