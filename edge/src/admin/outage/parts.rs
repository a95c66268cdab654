//! Judges the requests behind one path of the top list: each query that was requested, and the
//! misses with the cookies that they had. The site's current rules and cache decide.

use std::collections::{HashMap, HashSet};

use http::{HeaderMap, HeaderName, HeaderValue, header};
use meridian_control_wire::outage::{Fix, Part, Reason, Verdict};
use meridian_edge_proxy::site::{Site, Sites};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::traffic::queries::{PathQueries, format_parameter_names};
use meridian_edge_proxy::traffic::targets::{Handling, PathTargets, Target};
use meridian_edge_proxy::traffic::tracking::has_tracking_parameter;
use tokio::task::coop::consume_budget;

use crate::admin::handlers::parse_target;
use crate::admin::outage::paths::CachedPaths;
use crate::admin::outage::verdict::{
    blame_tracking, failure_verdict, judge_url, resolve_get, rule_verdict,
};
use crate::admin::resolve::ResolvedUrl;

/// With fewer cached queries, a path is assumed to have a fixed set of them, such as versions.
const MIN_NEW_QUERIES: usize = 20;

/// Max misses whose cookies are tried for a hit.
const MAX_FILLS: usize = 4;

/// The requests for one path.
pub(super) struct PathRequests<'a> {
    pub(super) edge: &'a Edge,
    pub(super) sites: &'a Sites,
    pub(super) site: &'a Site,
    /// The client that the operator has described, if any.
    pub(super) headers: &'a HeaderMap,
    pub(super) path: &'a str,
    /// The cache key that the verdict of the path is for.
    pub(super) key: &'a str,
    pub(super) queries: &'a PathQueries,
    pub(super) cached: &'a CachedPaths,
}

pub(super) async fn judge_parts(
    path: &PathRequests<'_>,
    mut recorded: PathTargets,
    has_shield: bool,
) -> Vec<Part> {
    for target in &mut recorded.targets {
        if let Some(version) = path.queries.find_replacement(&target.query) {
            version.clone_into(&mut target.query);
        }
    }
    let mut parts = Vec::new();
    let mut new_keys = HashSet::new();
    let mut new_requests = 0;
    let mut varying = HashSet::new();
    let mut with_click_id = HashMap::<&String, u64>::new();
    for target in &recorded.targets {
        consume_budget().await; // yield, since health checks share this thread
        let (mut verdict, key) = path.judge_among(target, &recorded.targets).await;
        let is_file = target.handling == Handling::Local
            || path.queries.is_file(&target.query, verdict.is_file);
        let may_be_at_owner = verdict.owner.is_some() && verdict.reason.is_absent();
        // Such as a dropped parameter: what other edges have for the path also applies to these.
        let is_like_path = key == path.key
            && target.cookies.is_empty()
            && !matches!(verdict.reason, Reason::Negotiation | Reason::Language)
            && match target.handling {
                Handling::Cached => may_be_at_owner || target.query.is_empty(),
                Handling::NotStored => target.query.is_empty(),
                _ => false,
            };
        // Known click ids need no count to show that they do not repeat.
        if has_tracking_parameter(&key) {
            *with_click_id.entry(&target.query).or_default() += target.requests;
        }
        if target.handling == Handling::NewQuery && verdict.survives && new_keys.insert(key.clone())
        {
            new_requests += target.requests;
        }
        if verdict.reason == Reason::Unrecorded && target.handling != Handling::Bypass {
            varying.insert(&target.query);
        }
        if may_be_at_owner
            || has_shield
                && matches!(
                    verdict.reason,
                    Reason::NotCached | Reason::Evicted | Reason::Negotiation | Reason::Language
                )
        {
            verdict = failure_verdict(Reason::AtShield, None);
        }
        verdict = blame_tracking(verdict, &key);
        let mut query = format_parameter_names(&target.query);
        // Omit the parameters if the site drops them all. Otherwise a seed would need their values.
        if verdict.fix == Some(Fix::Seed) && !key.contains('?') {
            query.clear();
        }
        let fix = verdict.fix.filter(|fix| query.is_empty() || *fix != Fix::Seed);
        let lacks_copy = matches!(
            verdict.reason,
            Reason::Cookie | Reason::NoCache | Reason::MustRevalidate | Reason::Expired
        );
        if lacks_copy && fix != verdict.fix {
            verdict.reason = Reason::NoCopy;
        }
        let requests = if is_like_path { 0 } else { target.requests };
        parts.push(Part { query, fix, is_file, ..Part::new(requests, &verdict) });
    }
    let with_query = recorded.targets.iter().filter(|target| !target.query.is_empty());
    let all_requests: u64 = with_query.map(|target| target.requests).sum();
    // Like click ids: the cached queries will not be requested again, and the next ones are new.
    let are_queries_new = new_keys.len() >= MIN_NEW_QUERIES && 2 * new_requests > all_requests;
    for (part, target) in parts.iter_mut().zip(&recorded.targets) {
        let reason = match target.handling {
            Handling::NewQuery if are_queries_new || with_click_id.contains_key(&target.query) => {
                Reason::NewQueries
            }
            _ if with_click_id.get(&target.query) == Some(&1) && part.reason != Reason::Rule => {
                Reason::NewQueries
            }
            // Each visitor has a variant, and the next visitor will have none.
            Handling::HitWithCookies if varying.contains(&target.query) => Reason::Unrecorded,
            _ => continue,
        };
        if part.survives_after(0) {
            part.mark_unserved(reason);
        }
    }
    parts.retain(|part| part.requests > 0);
    parts.extend(
        (recorded.unrecorded > 0).then(|| Part::unserved(recorded.unrecorded, Reason::Unrecorded)),
    );
    parts
}

impl PathRequests<'_> {
    /// The cookies of hits are not recorded. If a rule gives them a key of its own, the misses
    /// among `all` that have filled it show which.
    async fn judge_among(&self, target: &Target, all: &[Target]) -> (Verdict, String) {
        let (verdict, key) = self.judge_target(target).await;
        if verdict.survives || target.handling != Handling::HitWithCookies {
            return (verdict, key);
        }
        let fills = all.iter().filter(|other| {
            matches!(other.handling, Handling::Cached | Handling::NewQuery)
                && !other.cookies.is_empty()
        });
        for miss in fills.take(MAX_FILLS) {
            let (own, own_key) = self.judge_request(target, &miss.cookies).await;
            if own.survives && own_key != key {
                return (own, own_key);
            }
        }
        (verdict, key)
    }

    /// The verdict for these requests, and their cache key.
    async fn judge_target(&self, target: &Target) -> (Verdict, String) {
        if target.handling == Handling::Method {
            return (failure_verdict(Reason::Method, None), String::new());
        }
        if target.handling == Handling::Local {
            return (rule_verdict(), String::new());
        }
        let (verdict, key) = self.judge_request(target, &target.cookies).await;
        let reason = match (verdict.survives, target.handling) {
            // The rule has been removed, or depends on a header or on the value of a cookie.
            (true, Handling::Bypass) if verdict.reason != Reason::Rule => Reason::Unrecorded,
            (true, _) => return (verdict, key),
            (false, Handling::HitWithCookies) if verdict.reason == Reason::Variant => {
                Reason::Unrecorded
            }
            _ if target.cookies.is_empty() || verdict.reason == Reason::Bypass => {
                return (verdict, key);
            }
            (false, handling) => match self.judge_request(target, &[]).await {
                (anonymous, _) if !anonymous.survives && anonymous.reason != Reason::Variant => {
                    return (anonymous, key);
                }
                _ if handling == Handling::NotStored => Reason::Variant,
                // These clients may have variants of their own.
                _ => Reason::Unrecorded,
            },
        };
        let fix = verdict.fix.filter(|fix| !verdict.survives && *fix == Fix::LastResort);
        let Verdict { fix_detail, is_file, .. } = verdict;
        (Verdict { fix_detail, is_file, ..failure_verdict(reason, fix) }, key)
    }

    /// Judges a GET with cookies of these names, unless the operator has described the client.
    async fn judge_request(&self, recorded: &Target, cookies: &[String]) -> (Verdict, String) {
        let Self { edge, sites, site, path, .. } = self;
        let Target { authority, query, negotiation, .. } = recorded;
        let any_variant = self.headers.is_empty();
        let mut headers = self.headers.clone();
        let line = cookies.iter().map(|name| format!("{name}=unknown")).collect::<Vec<_>>();
        if any_variant
            && !line.is_empty()
            && let Ok(line) = HeaderValue::from_bytes(line.join("; ").as_bytes())
        {
            headers.insert(header::COOKIE, line);
        }
        for (name, value) in negotiation {
            if any_variant && !value.is_empty() {
                headers.insert(name, value.clone());
            }
        }
        let scheme = if authority.is_empty() { "" } else { "http://" };
        let separator = if query.is_empty() { "" } else { "?" };
        let url = format!("{scheme}{authority}{path}{separator}{query}");
        let Ok(target) = parse_target(&url) else {
            return (failure_verdict(Reason::InvalidUrl, None), String::new());
        };
        let (mut resolved, probe) = match resolve_get(edge, sites, site, target, headers).await {
            Ok(found) => found,
            Err(reason) => return (failure_verdict(reason, None), String::new()),
        };
        let had_cookies = !cookies.is_empty() || recorded.handling == Handling::HitWithCookies;
        if any_variant && had_cookies {
            self.cached.select_cookie_variant(edge, &mut resolved, &probe, any_variant);
        }
        let (mut verdict, _) = judge_url(edge, &resolved, &probe, any_variant);
        // The language comes last, because its advice helps only if the other headers fit.
        for (name, reason) in [
            (header::ACCEPT, Reason::Negotiation),
            (header::USER_AGENT, Reason::Negotiation),
            (header::ACCEPT_LANGUAGE, Reason::Language),
        ] {
            if verdict.survives && any_variant && negotiation.contains_key(&name) {
                retain_fitting(&mut resolved, &name, &probe.headers);
                let (own, _) = judge_url(edge, &resolved, &probe, any_variant);
                let failure = Verdict { is_file: verdict.is_file, ..failure_verdict(reason, None) };
                verdict = if own.survives { own } else { failure };
            }
        }
        (verdict, resolved.key)
    }
}

/// Keeps the variants that fit the header `name` of `request`.
fn retain_fitting(resolved: &mut ResolvedUrl<'_>, name: &HeaderName, request: &HeaderMap) {
    resolved.variants.retain(|stored| {
        let (mut selecting, _) = stored.head().vary.to_headers();
        selecting.remove(name);
        selecting.extend(request.get(name).map(|value| (name.clone(), value.clone())));
        stored.head().is_outage_copy() || stored.head().vary.matches(&selecting)
    });
    if let Some(cookieless) = &mut resolved.cookieless {
        retain_fitting(cookieless, name, request);
    }
}
