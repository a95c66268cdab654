//! Which clients may share a response that a function reads, for its [`CacheSources`].
//!
//! The function cannot know: it sees neither the site's rules, nor the headers before their edits.

use http::Method;
use http::header::{HeaderMap, SET_COOKIE};
use meridian_edge_access::layers::Layers;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::unkeyed_input::OverriddenParts;
use meridian_edge_semantics::exchange::{ExchangeTimes, ResponseView};
use meridian_edge_semantics::freshness::LifetimeSource;
use meridian_edge_semantics::storable::NotStored;
use meridian_edge_semantics::stored::StoredHead;
use meridian_edge_semantics::time::Now;
use meridian_edge_semantics::vary::Vary;
use meridian_edge_semantics::verdict::{Source, varies_by_edge};
use meridian_edge_site::compiled::CompiledSite;
use meridian_edge_site::evaluate::rule_input;
use meridian_edge_site::resolved::Resolved;
use meridian_edge_site::rules::{RuleInput, RuleSet};
use meridian_edge_site::visitor::Visitor;

use crate::function_runtime::cache_sources::{CacheSources, PERSONAL, STALE, SourceReport};
use crate::site::verdict::SiteRequest;

/// The rules for a URL, including those that match only other clients.
pub(crate) struct UrlRules<'a> {
    pub(crate) site: &'a CompiledSite,
    /// The rules that match this client.
    pub(crate) matched: RuleSet,
    pub(crate) method: &'a Method,
    pub(crate) target: &'a Destination<'a>,
    pub(crate) headers: &'a HeaderMap,
}

impl UrlRules<'_> {
    fn build_input(&self) -> RuleInput<'_> {
        rule_input(self.method, self.target, self.headers, &Visitor::UNKNOWN)
    }

    /// Names all that the cache keeps clients apart by.
    pub(crate) fn list_partitions(&self) -> Vec<String> {
        let names = self.site.rules.list_partitions(&self.build_input(), self.matched);
        names.iter().map(|name| format!("{} {name}", self.site.name)).collect()
    }

    pub(crate) fn rewrites_by_client(&self) -> bool {
        let rules = &self.site.rules;
        let mut indices = rules.match_url(rules.by_client, &self.build_input()).indices();
        indices.any(|index| self.site.rewrite(RuleSet::NONE.with(index)).is_some())
    }

    /// Names the access rules, if a client can be exempt from one. It has all of them, since one
    /// can cancel another: only URLs with the same name exempt the same clients.
    pub(crate) fn name_exemptions(&self) -> Option<String> {
        let Self { site, matched, method, target, headers } = *self;
        let rules = &site.rules;
        let is_guard = |index: &usize| site.access_rules.get(*index).is_some_and(may_refuse);
        rules.by_client.indices().find(is_guard)?;
        let Resolved { aliases, is_unknown } =
            Resolved::new(site, matched, method, target, headers);
        let mut overridden = OverriddenParts::from_headers(headers);
        overridden.path |= is_unknown;
        let aliases: Vec<_> =
            aliases.iter().map(|alias| Destination::resolve(&alias.url)).collect();
        let may_apply = |index: &usize| {
            aliases.iter().chain([target]).any(|url| {
                let input = rule_input(method, url, headers, &Visitor::UNKNOWN);
                rules.may_match_url(*index, &input, overridden)
            })
        };
        let possible: RuleSet =
            (0..site.access_rules.len()).filter(is_guard).filter(may_apply).collect();
        possible.indices().find(|index| rules.by_client.contains(*index))?;
        let literal = rules.match_url(possible, &self.build_input());
        let labels =
            [possible, literal].map(|set| Vec::from_iter(rules.list_labels(set)).join(","));
        Some(format!("{} guards {}", site.name, labels.join(" ")))
    }
}

fn may_refuse(layers: &Layers) -> bool {
    layers.networks.is_some()
        || layers.signed.is_some()
        || layers.passwords.is_some()
        || layers.auth.is_some()
        || layers.block.is_some()
        || layers.respond.is_some()
        || layers.redirect.is_some()
}

/// Records the `Vary` of the response to a request with these rules and `headers`.
pub(crate) fn report_vary(
    sources: &CacheSources,
    site: &CompiledSite,
    matched: RuleSet,
    headers: &HeaderMap,
    vary: &Vary,
) -> SourceReport {
    for name in vary.names() {
        if site.rules.sets_header(matched, name) {
            return SourceReport(Err(PERSONAL)); // the function does not know the value
        }
        sources.add_varied(name, headers);
    }
    SourceReport(Ok(()))
}

impl SiteRequest<'_> {
    /// Reports on an upstream's response, before rules have edited it.
    pub(crate) fn report_response(
        &self,
        sources: &CacheSources,
        response: &ResponseView<'_>,
        now: Now,
    ) -> SourceReport {
        let Self { site, matched, headers: request, identity, .. } = *self;
        let rules = self.apply_rules(response);
        let mut headers = response.headers.clone();
        // Ignore `Set-Cookie` unless a rule edits it: a function that sees it may cache the
        // response without it.
        if rules.edits.changes.iter().all(|(name, _)| *name != SET_COOKIE) {
            headers.remove(SET_COOKIE);
        }
        if rules.forbids_reuse() {
            return SourceReport(Err(PERSONAL));
        }
        let response = ResponseView { status: response.status, headers: &headers };
        let times = ExchangeTimes { sent: now, received: now, is_age_reliable: true };
        match self.judge(Source::Get, &response, &times).new {
            Ok(head) => self.report_head(sources, &head, now),
            // The function may give a public response the TTL that it lacks.
            Err(NotStored::NoLifetime | NotStored::NoValidator | NotStored::Status)
                if identity.is_anonymous() && !varies_by_edge(&headers) =>
            {
                let vary = Vary::from_headers(request, &headers, site.policy.language);
                report_vary(sources, site, matched, request, &vary.unwrap_or_default())
            }
            Err(_) => SourceReport(Err(PERSONAL)),
        }
    }

    /// Reports on a response that the edge may cache.
    pub(crate) fn report_head<F>(
        &self,
        sources: &CacheSources,
        head: &StoredHead<F>,
        now: Now,
    ) -> SourceReport {
        if head.has_ttl() && head.ttl(now) <= 0 {
            return SourceReport(Err(STALE));
        }
        // A rule's TTL of zero declares the page personal.
        if !head.has_ttl() && head.lifetime_source == LifetimeSource::Rule && self.options.is_none()
        {
            return SourceReport(Err(PERSONAL));
        }
        report_vary(sources, self.site, self.matched, self.headers, &head.vary)
    }
}
