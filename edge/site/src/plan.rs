//! Which cache key a request gets, and which clients may share it. Only a [`Plan`] writes the
//! key of a request.
//!
//! A request calls these in order, with its access checks between them. Callers without a client
//! call [`Plan::new`] and [`Plan::finish`], which does the same.
//!
//! 1. [`Plan::match_rules`] for the client's URL.
//! 2. [`Plan::rewrite`], at most once. If the site's function is only for the client's URL, it
//!    runs first, and its `fetch()` is rewritten.
//! 3. [`Plan::edit_headers`].
//! 4. [`Plan::write_key`].
//!
//! # The key
//! The rules for the **last** URL make the key. Earlier URLs are appended, so that a purge of any
//! of them finds it. If the site `shop` rewrites `/a` to `/b`, which has `key_cookies = ["sid"]`:
//!
//! ```text
//! shop https;cookie=sid=7 shop.example /b /a
//! ```
//!
//! So `/a` shares nothing with `/b`, nor with other URLs that are rewritten to it. The host is empty
//! without `preserve_host`. If the origin learns [another host](crate::forwarded_host) than usual, the
//! scheme has a label `;host=`. Unusual escapes, as in `%2f`, add `;escapes=`. Keys are on disks and cross hops: their format must not change.
//!
//! # Who shares it
//! The clients with the same key, unless the rules for the last URL have `bypass`. But a page's
//! **other** URL may have rules that keep more clients apart: `separates_more` and
//! `exposes_credentials` list them. The key cannot express those, so nobody shares the response.
//!
//! | way to another URL | the rules in the key | the other rules | if those are stricter |
//! | --- | --- | --- | --- |
//! | rewrite | new URL | client's URL | bypass |
//! | `fetch()` | fetched URL | function's URL | bypass |
//! | Cache API | entry's URL | function's URL | no `match`, no `put` |
//! | `try_files` | client's URL | candidate | `Vary: *` |
//! | route | client's URL | each URL for the same path at the server | bypass |
//!
//! A response can narrow this further, as with `private`, `Vary`, or no TTL for a client with
//! credentials: see [`meridian_edge_semantics::verdict`] and [`meridian_edge_semantics::audience`].

#[cfg(test)]
mod tests;

use std::sync::Arc;

use http::header::COOKIE;
use http::{HeaderMap, Method, Uri};
use meridian_config::site_function::KeyUrl;
use meridian_edge_access::target::split_query;
use meridian_edge_base::message::destination::Destination;
use meridian_edge_base::message::host::{self, normalize_authority};
use meridian_edge_base::message::proxy_headers::PublicUrl;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::purge::client_targets::ClientTargets;
use meridian_edge_cache::store::key::{
    CacheKey, KeyParts, add_client_targets, add_escapes, add_forwarded_host, add_function_key,
    add_public_url, resource, widen_to_path, write_key_with,
};
use meridian_edge_semantics::identity::{Credentials as _, is_credential_header};
use meridian_edge_upstream::s3::object_path::fold_path;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::compiled::CompiledSite;
use crate::evaluate::{find_rewrite, has_files, rule_input};
use crate::forwarded_host::ClientHosts;
use crate::identity::Requester;
use crate::resolved::{Alias, Resolved};
use crate::rules::{RuleInput, RuleSet, Separation, SiteRules, VariableValues};
use crate::visitor::Visitor;

/// The rules for the current URL of a request, and what it has inherited from earlier ones. The URL
/// itself stays in the request, so that a hit does not copy it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    rules: RuleSet,
    /// An earlier URL has stricter rules. A route's bypass is only in `rules`, since a rewrite may
    /// still lead elsewhere.
    has_stricter_url: bool,
    client_targets: Option<Arc<ClientTargets>>,
}

/// A request before rules edit its headers.
#[derive(Clone, Copy)]
pub struct PlanInput<'a> {
    pub method: &'a Method,
    pub url: &'a Destination<'a>,
    pub headers: &'a HeaderMap,
    pub visitor: &'a Visitor,
}

/// How a request reaches another URL.
#[derive(Clone, Copy)]
pub enum Via<'a> {
    Rewrite { from: &'a Destination<'a> },
    Candidate { from: &'a Destination<'a> },
    Fetch { from: FunctionUrl<'a>, to_site: &'a CompiledSite },
    CacheApi { from: FunctionUrl<'a> },
}

/// The request that a function has received.
#[derive(Clone, Copy)]
pub struct FunctionUrl<'a> {
    pub authority: &'a str,
    /// Path and query, normalized.
    pub target: &'a str,
    pub headers: &'a HeaderMap,
}

/// What a key has besides its plan.
#[derive(Clone, Copy)]
pub struct KeyInput<'a> {
    scheme: &'a str,
    /// The host with its port.
    host: Option<&'a str>,
    destination: &'a Destination<'a>,
    /// The request headers after [`Plan::edit_headers`].
    headers: &'a HeaderMap,
    /// The host, port and path prefix that a trusted proxy reports.
    public_url: Option<&'a PublicUrl>,
    /// The component that a function adds.
    function_part: Option<&'a str>,
}

/// A request after its rewrite and header edits.
pub struct EffectiveRequest {
    pub plan: Plan,
    pub url: Uri,
    pub headers: HeaderMap,
    pub key: CacheKey,
}

impl Plan {
    /// For a client's request before [`Self::match_rules`], which a site without rules may skip.
    pub const EMPTY: Self =
        Self { rules: RuleSet::NONE, has_stricter_url: false, client_targets: None };

    /// Like [`Self::EMPTY`], for a request that another edge has already rewritten.
    #[inline]
    pub const fn from_hop(client_targets: Option<Arc<ClientTargets>>) -> Self {
        Self { rules: RuleSet::NONE, has_stricter_url: false, client_targets }
    }

    pub fn new(site: &CompiledSite, request: &PlanInput<'_>) -> Self {
        Self { rules: request.match_rules(site), has_stricter_url: false, client_targets: None }
    }

    #[inline]
    pub const fn rules(&self) -> RuleSet {
        self.rules
    }

    /// The earlier URLs, if a rewrite or a function has changed the client's.
    #[inline]
    pub const fn client_targets(&self) -> Option<&Arc<ClientTargets>> {
        self.client_targets.as_ref()
    }

    /// Replaces the rules by those for `request`. What the plan has inherited stays.
    #[inline]
    pub fn match_rules(&mut self, site: &CompiledSite, request: &PlanInput<'_>) {
        self.rules = request.match_rules(site);
        if self.has_stricter_url {
            self.rules = self.rules.inherit_bypass(true);
        }
    }

    /// The URL that a rule rewrites `request` to, if any, and its plan.
    pub fn rewrite(
        &self,
        site: &CompiledSite,
        request: &PlanInput<'_>,
        scheme: &str,
    ) -> Option<(Uri, Self)> {
        let url = find_rewrite(site, self.rules, scheme, request.url, request.headers)?;
        let to = PlanInput { url: &Destination::resolve(&url), ..*request };
        let plan = self.follow(site, &to, Via::Rewrite { from: request.url });
        Some((url, plan))
    }

    /// The plan for a request that goes on to another URL. That for a function's call still needs
    /// [`Self::match_rules`], with its final site and headers.
    pub fn follow(&self, site: &CompiledSite, to: &PlanInput<'_>, via: Via<'_>) -> Self {
        let earlier = self.client_targets.as_ref();
        let (rules, has_stricter_url, client_targets) = match via {
            Via::Rewrite { from } => {
                let rules = to.match_rules(site);
                let has_stricter_url = loses_separation(site, from, self.rules, to, Some(rules));
                let target = format_purge_target(site, from);
                let targets = ClientTargets::prepend(&target, earlier.map(Arc::as_ref));
                (rules, has_stricter_url || self.has_stricter_url, Some(targets))
            }
            Via::Candidate { from } => {
                let has_stricter_url = is_stricter_candidate(site, from, to);
                (self.rules, has_stricter_url || self.has_stricter_url, earlier.cloned())
            }
            Via::Fetch { from, to_site } => {
                let targets = self.list_fetch_targets(site, from, to_site, to);
                (RuleSet::NONE, self.is_stricter_call(site, from, to_site, to), targets)
            }
            Via::CacheApi { from } => {
                let targets = earlier.filter(|_| from.has_path(to.url)).cloned();
                (RuleSet::NONE, self.is_stricter_call(site, from, site, to), targets)
            }
        };
        Self { rules: rules.inherit_bypass(has_stricter_url), has_stricter_url, client_targets }
    }

    /// Applies `request_set`, `request_remove`, `cookies` and `image_types`, and returns the headers
    /// that they have removed. `values` may be `None` unless the rules use a visitor.
    #[inline]
    pub fn edit_headers(
        &self,
        site: &CompiledSite,
        headers: &mut HeaderMap,
        values: Option<&VariableValues<'_>>,
    ) -> WithheldHeaders {
        site.rules.edit_request_headers(self.rules, headers, values)
    }

    /// Writes the key to `out`, replacing its content. A request that bypasses the cache has one
    /// too, for what it invalidates.
    pub fn write_key(&self, out: &mut String, site: &CompiledSite, input: &KeyInput<'_>) {
        let parts = KeyParts {
            site: &site.name,
            scheme: input.scheme,
            host: input.host.filter(|_| site.preserve_host),
            path: input.destination.path(),
            query: input.destination.query(),
        };
        let origins = || site.list_reachable_origins(self.rules);
        if has_files(site) && origins().any(|origin| origin.has_only_files()) {
            let is_for_bucket = site.is_for_bucket(self.rules);
            // Only a bucket reads an encoded slash as a slash.
            let is_foldable = is_for_bucket || !parts.path.contains("%2F");
            let folded = is_foldable.then(|| fold_path(parts.path));
            let path = folded.as_deref().unwrap_or(parts.path);
            // Where rules or a server may treat differently encoded paths differently, these share
            // purges but no response.
            let literal_path = Some(parts.path).filter(|literal| {
                *literal != path
                    && (site.find_route(self.rules).is_some()
                    || origins().any(|origin| !origin.has_only_files())
                    || !is_for_bucket && path.contains("%25") // a directory rejects a bare `%`
                    || site.rules.separates_paths(literal, path))
            });
            let parts = KeyParts { path, query: parts.query.filter(|_| !is_for_bucket), ..parts };
            write_parts(out, site, &parts, literal_path, input.headers, self.rules);
        } else {
            write_parts(out, site, &parts, None, input.headers, self.rules);
        }
        add_client_targets(out, self.client_targets.as_deref());
        // Buckets and directories decode every spelling alike.
        if let Some(literal) = input.destination.format_literal_target(false)
            && !origins().all(|origin| origin.has_only_files())
        {
            add_escapes(out, &literal, site.query_policy(self.rules));
        }
        let KeyInput { scheme, host: authority, public_url, .. } = *input;
        if let Some(host) = (ClientHosts { scheme, authority, public_url }).find_unusual(site) {
            add_forwarded_host(out, &host);
        }
        if let Some(url) = public_url {
            add_public_url(out, url);
        }
        if let Some(part) = input.function_part {
            add_function_key(out, part);
        }
    }

    pub fn build_key(&self, site: &CompiledSite, input: &KeyInput<'_>) -> CacheKey {
        let mut key = String::new();
        self.write_key(&mut key, site, input);
        CacheKey::from(key.as_str())
    }

    /// Takes all steps after the first at once, as if a function fetched its request unchanged.
    pub fn finish(
        self,
        site: &CompiledSite,
        request: &PlanInput<'_>,
        scheme: &str,
        public_url: Option<&PublicUrl>,
    ) -> EffectiveRequest {
        let rewritten = self.rewrite(site, request, scheme);
        let (url, plan) = rewritten.unwrap_or_else(|| (request.url.uri().clone(), self));
        let host = host::authority(&url, request.headers);
        let values = VariableValues { visitor: request.visitor, scheme, host };
        let mut headers = request.headers.clone();
        plan.edit_headers(site, &mut headers, Some(&values));
        let destination = Destination::resolve(&url);
        let input = KeyInput { public_url, ..KeyInput::new(site, scheme, &destination, &headers) };
        let key = plan.build_key(site, &input);
        EffectiveRequest { plan, url, headers, key }
    }

    /// The plan of the anonymous copy, if a rule for requests without cookies gives it another key.
    /// It has the client's other rules, so whatever else separates clients still does.
    pub fn find_cookieless(&self, site: &CompiledSite, request: &PlanInput<'_>) -> Option<Self> {
        let candidates = site.rules.list_cookieless(self.rules);
        if candidates.is_empty() {
            return None;
        }
        let mut anonymous = request.headers.clone();
        anonymous.remove(COOKIE)?;
        let all = PlanInput { headers: &anonymous, ..*request }.match_rules(site);
        let added: RuleSet = candidates.indices().filter(|index| all.contains(*index)).collect();
        let rules = self.rules.without(candidates).union(added);
        let rules = rules.inherit_bypass(self.rules.inherits_bypass());
        (rules != self.rules).then(|| Self { rules, ..self.clone() })
    }

    /// Keeps a signature out of the key. `remove` returns a URL without it, if it had one.
    pub fn remove_signature(&mut self, remove: impl Fn(&str) -> Option<String>) {
        if let Some(targets) = &mut self.client_targets {
            *targets = targets.map(remove);
        }
    }

    /// Appends what rules would add to the key after their edits of `headers`. A key of the Cache API
    /// has the unedited ones, which lack variables such as `$country`.
    pub fn write_variables(
        &self,
        out: &mut String,
        site: &CompiledSite,
        headers: &HeaderMap,
        values: &VariableValues<'_>,
    ) {
        let mut edited = headers.clone();
        self.edit_headers(site, &mut edited, Some(values));
        site.rules.write_key(out, self.rules, &edited);
    }

    /// A function's call counts as a rewrite if it has the client's path, or any of its headers.
    fn is_stricter_call(
        &self,
        site: &CompiledSite,
        from: FunctionUrl<'_>,
        to_site: &CompiledSite,
        to: &PlanInput<'_>,
    ) -> bool {
        if site.rules.is_empty() && self.rules.is_empty() || to_site.external_url().is_some() {
            return false;
        }
        let is_own_site = to_site.name == site.name;
        let is_rewrite = is_own_site && from.has_path(to.url)
            || to.headers.iter().any(|(name, value)| from.headers.get(name) == Some(value));
        if !is_rewrite {
            return false;
        }
        let Ok(url) = format!("http://{}{}", from.authority, from.target).parse::<Uri>() else {
            return true;
        };
        let url = &Destination::resolve(&url);
        let from_rules = PlanInput { url, ..*to }.match_rules(site);
        self.rules.inherits_bypass()
            || loses_separation(
                site,
                url,
                from_rules,
                to,
                is_own_site.then(|| to.match_rules(site)),
            )
    }

    /// The earlier URLs in the key of a `fetch()`.
    fn list_fetch_targets(
        &self,
        site: &CompiledSite,
        from: FunctionUrl<'_>,
        to_site: &CompiledSite,
        to: &PlanInput<'_>,
    ) -> Option<Arc<ClientTargets>> {
        if to_site.name != site.name {
            return None; // this site's purges do not apply to another site
        }
        let is_external = to_site.external_url().is_some();
        if is_external && !to.method.is_safe() {
            return None; // a POST to an external host does not change the client's page
        }
        let has_other_host = to_site.preserve_host
            && !is_external
            && !from.has_host(to.url.authority(to.headers).unwrap_or_default());
        let fetched = to.url.format_target();
        if !has_other_host && fetched == from.target
            || site.config.function.as_ref()?.key_url == KeyUrl::Fetched
        {
            return self.client_targets.clone();
        }
        let format = |url: Uri| format_purge_target(to_site, &Destination::resolve(&url));
        let own = format(from.target.parse().ok()?);
        if !has_other_host && Uri::try_from(fetched).is_ok_and(|url| format(url) == own) {
            return self.client_targets.clone();
        }
        let targets = ClientTargets::prepend(&own, self.client_targets.as_deref());
        if !has_other_host {
            return Some(targets);
        }
        // A key has only the fetched host, but a purge at any host matches a widened target.
        let wide = widen_to_path(&format!("{} http  {}", site.name, targets.as_str()));
        Some(ClientTargets::prepend(resource(&wide).target, Some(&targets)))
    }
}

/// Whether nobody may share the response to `to`, because of the URL that it came `from`.
/// `to_rules` is `None` at another site, whose rules cannot be compared.
fn loses_separation(
    site: &CompiledSite,
    from: &Destination<'_>,
    from_rules: RuleSet,
    to: &PlanInput<'_>,
    to_rules: Option<RuleSet>,
) -> bool {
    let is_stricter = |other, own: Option<RuleSet>| {
        let own = own.unwrap_or_default();
        separates_more(&site.rules, other, own) || exposes_credentials(site, other, own, to.headers)
    };
    if is_stricter(from_rules, to_rules) {
        return true;
    }
    // A HEAD or POST can update the response to a GET.
    let match_get = |url| PlanInput::for_get(url, to.headers, to.visitor).match_rules(site);
    to.method != Method::GET && is_stricter(match_get(from), to_rules.map(|_| match_get(to.url)))
}

/// Whether a rule that only `other` has keeps apart clients that share a response under `own`: by
/// a further header or cookie in the key, `bypass`, `ttl = "0s"` or `set_cookie = "pass"`.
fn separates_more(rules: &SiteRules, other: RuleSet, own: RuleSet) -> bool {
    let added = other.without(own);
    if added.is_empty() || rules.bypasses(own) {
        return false;
    }
    let extends_key = |rule: Separation<'_>| {
        rule.key_headers.iter().any(|name| !rules.is_key_header(own, name))
            || rule.key_cookies.iter().any(|name| !rules.is_key_cookie(own, name.as_bytes()))
    };
    rules.list_separations(added).any(|(_, rule)| extends_key(rule))
        || adds_setting(rules, other, own, |rule| rule.bypass)
        || adds_setting(rules, other, own, |rule| rule.has_zero_ttl)
        || adds_setting(rules, other, own, |rule| rule.passes_cookie)
        || adds_setting(rules, other, own, |rule| rule.refuses_logins)
}

/// Whether a rule that only `other` has may turn on a setting that can be off under `own`.
fn adds_setting(
    rules: &SiteRules,
    other: RuleSet,
    own: RuleSet,
    read: impl Fn(&Separation<'_>) -> Option<bool>,
) -> bool {
    let find_last = |set, value| {
        let mut all = rules.list_separations(set);
        all.rfind(|(_, rule)| read(rule) == Some(value)).map(|(index, _)| index)
    };
    // A rule that depends on the response may not apply, so it cancels nothing.
    let find_last_certain = |set, value| {
        let mut certain = rules.list_separations(set).filter(|(_, rule)| !rule.needs_response);
        certain.rfind(|(_, rule)| read(rule) == Some(value)).map(|(index, _)| index)
    };
    find_last(other.without(own), true) > find_last_certain(other, false)
        && find_last_certain(own, true) <= find_last(own, false)
}

/// Whether a shared response could be made for credentials that the rules `other` remove.
fn exposes_credentials(
    site: &CompiledSite,
    other: RuleSet,
    own: RuleSet,
    headers: &HeaderMap,
) -> bool {
    let rules = &site.rules;
    let withholds = other.without(own).indices().any(|index| rules.withholding.contains(index));
    if !withholds || !may_expose_credentials(site, own, headers) {
        return false;
    }
    let mut sent = headers.clone();
    rules.edit_request_headers(own, &mut sent, None);
    if Requester::new(site, own, &sent).is_anonymous() {
        return false;
    }
    let mut allowed = sent.clone();
    rules.edit_request_headers(other, &mut allowed, None);
    sent.keys()
        .any(|name| is_credential_header(name) && sent.get_all(name) != allowed.get_all(name))
}

/// The cheap conditions of [`exposes_credentials`].
fn may_expose_credentials(site: &CompiledSite, own: RuleSet, headers: &HeaderMap) -> bool {
    !site.rules.withholding.without(own).is_empty()
        && (site.policy.store_with_identity != Some(false) || site.rules.stores_with_cookies(own))
        && !site.rules.bypasses(own)
        && headers.keys().any(is_credential_header)
        && !site.list_reachable_origins(own).all(|origin| origin.has_only_files())
}

/// The origin has answered without the candidate's header edits, so any of those counts too.
fn is_stricter_candidate(site: &CompiledSite, from: &Destination<'_>, to: &PlanInput<'_>) -> bool {
    let rules = &site.rules;
    let own = PlanInput { url: from, ..*to }.match_rules(site);
    let other = to.match_rules(site);
    rules.bypasses(other) && !rules.bypasses(own)
        || rules.list_separations(other.without(own)).any(|(_, rule)| rule.limits_sharing())
        || separates_more(rules, other, own)
}

/// The rules of `site` that match a request, before the response is known. A route changes the URL
/// only for the origin, so its other URLs are compared here.
pub fn match_rules(
    site: &CompiledSite,
    method: &Method,
    target: &Destination<'_>,
    headers: &HeaderMap,
    visitor: &Visitor,
) -> RuleSet {
    if site.rules.is_empty() {
        return RuleSet::NONE;
    }
    let input = rule_input(method, target, headers, visitor);
    let matched = site.rules.match_request(&input);
    if !site.routes.has_overlaps() {
        return matched;
    }
    matched.inherit_bypass(has_personal_alias(site, matched, target, &input))
}

/// Whether another URL reads the same from a server, under rules that keep more clients apart.
#[inline(never)]
fn has_personal_alias(
    site: &CompiledSite,
    matched: RuleSet,
    target: &Destination<'_>,
    input: &RuleInput<'_>,
) -> bool {
    let rules = &site.rules;
    let separating = rules.list_separating();
    let may_expose = may_expose_credentials(site, matched, input.headers);
    if separating.is_empty() && !may_expose || rules.bypasses(matched) {
        return false;
    }
    let Resolved { aliases, is_unknown } =
        Resolved::at_servers(site, matched, input.method, target, input.headers);
    let match_url = |url: &Uri| {
        let url = Destination::resolve(url);
        rules.match_alias(&rule_input(input.method, &url, input.headers, input.visitor), input.path)
    };
    let match_client = |url: &Uri| {
        let url = Destination::resolve(url);
        rules.match_request(&rule_input(input.method, &url, input.headers, input.visitor))
    };
    let exposes = |other| exposes_credentials(site, other, matched, input.headers);
    let is_anonymized = |alias: &Alias| {
        let exempt = alias.whole_route.as_ref().map(match_client).unwrap_or_default();
        exposes(match_client(&alias.url).without(exempt.without(matched)))
    };
    if may_expose && (is_unknown && exposes(rules.withholding) || aliases.iter().any(is_anonymized))
    {
        return true;
    }
    let is_stricter = |alias: &Alias| {
        let exempt = alias.whole_route.as_ref().map(match_url).unwrap_or_default();
        separates_more(rules, match_url(&alias.url).without(exempt), matched)
    };
    let may_apply = |index| separates_more(rules, RuleSet::NONE.with(index), matched);
    is_unknown && separating.indices().any(may_apply) || aliases.iter().any(is_stricter)
}

/// The rules that match a plain GET for `target`: a purge knows only the URL.
pub fn match_rules_by_url(site: &CompiledSite, target: &Destination<'_>) -> RuleSet {
    match_rules(site, &Method::GET, target, &HeaderMap::new(), &Visitor::UNKNOWN)
}

/// Whether the rule at `index`, which matches an earlier URL, is why `own` inherits a bypass.
pub fn is_cause_of_bypass(site: &CompiledSite, index: usize, own: RuleSet) -> bool {
    own.inherits_bypass()
        && (site.rules.withholding.without(own).contains(index)
            || separates_more(&site.rules, RuleSet::NONE.with(index), own.indices().collect()))
}

/// After the scheme come the label of each rule that depends on more than the path, the values of
/// `key_headers` and `key_cookies`, and the user that an auth service has named.
fn write_parts(
    out: &mut String,
    site: &CompiledSite,
    parts: &KeyParts<'_>,
    literal_path: Option<&str>,
    headers: &HeaderMap,
    matched: RuleSet,
) {
    write_key_with(out, parts, site.query_policy(matched), |out| {
        if let Some(literal_path) = literal_path {
            out.push_str(";path=");
            out.extend(utf8_percent_encode(literal_path, NON_ALPHANUMERIC));
        }
        if !matched.is_empty() {
            site.rules.write_key(out, matched, headers);
        }
        site.auth.write_key(out, headers);
    });
}

/// A key with the URL of `parts` and no client's values. It selects responses for a purge: none is
/// cached under it.
pub(crate) fn format_purge_key(
    site: &CompiledSite,
    parts: &KeyParts<'_>,
    matched: RuleSet,
) -> String {
    let mut key = String::new();
    write_parts(&mut key, site, parts, None, &HeaderMap::new(), matched);
    key
}

/// The path and query under which purges address `url`.
fn format_purge_target(site: &CompiledSite, url: &Destination<'_>) -> String {
    let mut key = String::new();
    let plan = Plan {
        rules: match_rules_by_url(site, url),
        has_stricter_url: false,
        client_targets: None,
    };
    plan.write_key(&mut key, site, &KeyInput::new(site, "http", url, &HeaderMap::new()));
    resource(&key).target.to_owned()
}

impl<'a> PlanInput<'a> {
    pub const fn for_get(
        url: &'a Destination<'a>,
        headers: &'a HeaderMap,
        visitor: &'a Visitor,
    ) -> Self {
        Self { method: &Method::GET, url, headers, visitor }
    }

    #[inline]
    fn match_rules(&self, site: &CompiledSite) -> RuleSet {
        match_rules(site, self.method, self.url, self.headers, self.visitor)
    }
}

impl FunctionUrl<'_> {
    pub fn has_host(&self, authority: &str) -> bool {
        authority == self.authority
            || normalize_authority(authority) == normalize_authority(self.authority)
    }

    pub fn has_path(&self, url: &Destination<'_>) -> bool {
        split_query(self.target).0 == url.path()
    }
}

impl<'a> KeyInput<'a> {
    /// For a request that has passed no proxy and no function.
    #[inline]
    pub fn new(
        site: &CompiledSite,
        scheme: &'a str,
        destination: &'a Destination<'a>,
        headers: &'a HeaderMap,
    ) -> Self {
        let needs_host = site.preserve_host || !site.config.hosts.is_empty();
        let host = if needs_host { destination.authority(headers) } else { None };
        Self::for_host(scheme, host, destination, headers)
    }

    /// Like [`Self::new`], if the host is not that of `destination` and `headers`.
    #[inline]
    pub const fn for_host(
        scheme: &'a str,
        host: Option<&'a str>,
        destination: &'a Destination<'a>,
        headers: &'a HeaderMap,
    ) -> Self {
        Self { scheme, host, destination, headers, public_url: None, function_part: None }
    }

    /// Adds what a trusted proxy and a function contribute.
    #[inline]
    pub const fn with_parts(
        self,
        public_url: Option<&'a PublicUrl>,
        function_part: Option<&'a str>,
    ) -> Self {
        Self { public_url, function_part, ..self }
    }
}
