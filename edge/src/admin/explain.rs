//! Explains what this edge does with a URL: its key, the stored responses, the calculation of
//! freshness, and what the next request will get.
//!
//! It calls the same functions as a request and changes nothing.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, Method};
use meridian_config::site_rule::SiteRule;
use meridian_control_wire::explain::{
    AppliedPurge, AppliedRules, ControlLoss, DiskEntryInfo, ExplainedBreaker, ExplainedOrigin,
    ExplainedPurges, Explanation, INHERITED_BYPASS, MatchingRule, MatchingSelector, NextRequest,
    NotStored, RejectedTag, StoredVariant,
};
use meridian_edge_base::message::host;
use meridian_edge_base::message::signed::is_signed;
use meridian_edge_cache::purge::epochs::PurgeState;
use meridian_edge_cache::purge::selector::{Group, PurgeReach, Resource, Selector};
use meridian_edge_cache::purge::selector_table::NewestEpochs;
use meridian_edge_cache::purge::tags::{invalid_tags, list_groups, valid_tags};
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::body::StoredBody;
use meridian_edge_cache::store::header_lines::{HeaderFormat as _, unpack_head};
use meridian_edge_cache::store::key::ERROR_PAGE;
use meridian_edge_cache::store::key::{CacheKey, resource};
use meridian_edge_cache::store::not_stored::NotStoredEntry;
use meridian_edge_proxy::access_rules::describe::describe_layers;
use meridian_edge_proxy::access_rules::limits;
use meridian_edge_proxy::respond::can_satisfy;
use meridian_edge_proxy::respond::from_store::forward_for_missing;
use meridian_edge_proxy::site::Site;
use meridian_edge_proxy::site::fallback_check::{FallbackCase, find_current_stale_limit};
use meridian_edge_proxy::state::Edge;
use meridian_edge_proxy::state::owner::find_owner;
use meridian_edge_semantics::decide::{Decision, Forward, Lookup};
use meridian_edge_semantics::exchange::RequestView;
use meridian_edge_semantics::fallback::{FallbackCause, FallbackPermit};
use meridian_edge_semantics::time::Now;
use meridian_edge_site::evaluate;
use meridian_edge_site::identity::Requester;
use meridian_edge_site::plan::is_cause_of_bypass;
use meridian_edge_site::rules::RuleSet;
use meridian_edge_upstream::server::Upstream;
use serde_json::json;

use crate::admin::outage::verdict::judge_url;
use crate::admin::resolve::{
    ProbeRequest, ResolvedUrl, Routing, describe_outage, list_shields, read_from_disk, resolve_url,
};

/// Invalid tags are truncated to this many characters.
const MAX_SHOWN_TAG_LEN: usize = 64;

/// `Date` has a resolution of one second.
const DATE_PRECISION_SECS: u64 = 1;

/// Explains how the edge handles `probe`. `None`: no site has its host.
pub(crate) async fn explain(edge: &Edge, probe: &mut ProbeRequest) -> Option<Explanation> {
    let sites = edge.sites.load_full();
    let site = sites.route_visit(host::host(&probe.target, &probe.headers))?;
    let mut resolved = resolve_url(edge, &sites, site, probe).await?;
    let decided_by_rule = resolved.find_rule_decision();
    let probe = &*probe;
    let loaded = read_from_disk(edge, resolved.site, &resolved.key).await;
    let now = edge.clock.now();
    let disk = loaded.as_ref().map(|loaded| DiskEntryInfo {
        segment: loaded.segment,
        stamp: loaded.stamp,
        variants: loaded.variants.len(),
        age_seconds: loaded
            .variants
            .last()
            .map_or(0, |last| last.head().current_age(now).as_secs()),
        in_memory: !resolved.variants.is_empty(),
    });
    if resolved.variants.is_empty() {
        resolved.variants = loaded.map(|loaded| loaded.variants).unwrap_or_default();
    }
    let (mut outage, _) = judge_url(edge, &resolved, probe, false);
    outage.url.clone_from(&probe.url);
    outage.site = None; // scripts that search the JSON for the site must find it once
    let ResolvedUrl { site, function, routing, matched, key, variants, .. } = resolved;
    let Routing { client_rules, redirected_to, rewritten_to, .. } = routing;
    let error_page = edge.store.variants(CacheKey::from(key.as_str()).subkey(ERROR_PAGE).as_str());
    Some(Explanation {
        disk,
        edge: edge.name.clone(),
        url: probe.url.clone(),
        site: site.name.clone(),
        rules: explain_rules(site, client_rules, matched),
        function,
        stored: (if variants.is_empty() { &error_page } else { &variants })
            .iter()
            .map(|stored| explain_variant(edge, site, matched, &key, stored, probe, now))
            .collect(),
        purges: explain_purges(edge, site, matched, now),
        not_stored: edge.not_stored.last(&CacheKey::from(key.as_str())).map(
            |NotStoredEntry { reason, source, at, .. }| NotStored {
                reason: reason.to_string(),
                header: source.map(|source| source.name_header().to_owned()),
                seconds_ago: now.mono.saturating_duration_since(at).as_secs(),
            },
        ),
        kept_apart: edge.collapse.is_uncacheable(&CacheKey::from(key.as_str()), now.mono),
        owner: name_owner(edge, site, &key),
        origins: list_shields(edge, site, &key)
            .iter()
            .chain(site.list_reachable_origins(matched))
            .map(|upstream| explain_origin(upstream, site, now))
            .collect(),
        next: match decided_by_rule {
            Some(decision) => {
                let credentials = name_credentials(&Requester::new(site, matched, &probe.headers));
                NextRequest { decision: decision.to_owned(), credentials, ..NextRequest::default() }
            }
            None => {
                let next = predict_next_request(edge, site, &key, &variants, probe, matched, now);
                NextRequest {
                    stale_may_stand_in: next.stale_may_stand_in && outage.survives,
                    ..next
                }
            }
        },
        outage: Some(outage),
        redirected_to,
        rewritten_to,
        key,
    })
}

/// The member of the region cache that owns `key`; `None`: the edge uses no peer for `site`.
fn name_owner(edge: &Edge, site: &Site, key: &str) -> Option<String> {
    let is_shared = site.may_use_edges() && !edge.peers.load().others.is_empty();
    is_shared.then(|| find_owner(edge, site, key).map_or(edge.name.clone(), |it| it.name.clone()))
}

/// The edge's purge state, and its effect on a request.
fn explain_purges(edge: &Edge, site: &Site, matched: RuleSet, now: Now) -> ExplainedPurges {
    ExplainedPurges {
        epoch: edge.epochs.current(),
        staleness_seconds: edge.control_staleness().map(|staleness| staleness.as_secs_f64()),
        control: site.control.as_ref().map(|control| {
            let policy = control.policy_for(&site.rules, matched);
            ControlLoss {
                loss: policy.loss.token().to_owned(),
                max_lag_seconds: policy.limit.configured().as_secs_f64(),
                lease_seconds: edge
                    .lag
                    .lease_left(now.mono)
                    .map(|remaining| remaining.as_secs_f64()),
                lagging: site.control_loss(matched, now.mono).is_some(),
                held: control.force_fail_closed,
            }
        }),
    }
}

fn predict_next_request(
    edge: &Edge,
    site: &Site,
    key: &str,
    variants: &[CacheObject],
    probe: &ProbeRequest,
    matched: RuleSet,
    now: Now,
) -> NextRequest {
    let request = RequestView { method: &Method::GET, headers: &probe.headers };
    let client = Requester::new(site, matched, &probe.headers);
    let found = match edge.store.lookup(key, &probe.headers, now) {
        Lookup::UriMiss => edge.store.select(key, variants, &probe.headers, now), // try the variants from disk
        found => found,
    };
    let selected = match &found {
        Lookup::Found(stored) => Some(stored.head().arrived),
        Lookup::UriMiss | Lookup::VaryMiss => None,
    };
    let variant = variants.iter().position(|stored| {
        Some(stored.head().arrived) == selected && stored.head().vary.matches(&probe.headers)
    });
    let build =
        |decision: &str, forward: Option<&Forward<CacheObject>>, refreshes: bool| NextRequest {
            decision: decision.to_owned(),
            variant,
            fwd: forward.filter(|_| !refreshes).map(|forward| forward.reason.token().to_owned()),
            validates: forward.is_some_and(|forward| forward.validate.is_some())
                && !is_signed(&probe.headers),
            refreshes,
            stale_may_stand_in: forward.is_some_and(|forward| forward.stale.is_some()),
            credentials: name_credentials(&client),
        };
    match evaluate::decide_cache(&client, &Method::GET, found, now) {
        Decision::Serve { stored, .. }
            if !can_satisfy(&request, &stored)
                && !matches!(stored.body(), StoredBody::Sliced { .. }) =>
        {
            build("forward", Some(&forward_for_missing(None)), false)
        }
        Decision::Serve { revalidate, .. } => {
            build("hit", revalidate.as_ref(), revalidate.is_some())
        }
        Decision::Forward(forward) => build("forward", Some(&forward), false),
        Decision::Unsatisfiable => build("unsatisfiable", None, false),
    }
}

/// The cookies and headers that keep a client from the cache, without their values.
fn name_credentials(client: &Requester<'_>) -> Vec<String> {
    // A cookie without `=` may be a bare token.
    let cookies = client.list_unkeyed_cookies().map(|cookie| match cookie.value {
        Some(_) => format!("cookie {}", String::from_utf8_lossy(cookie.name)),
        None => "cookie without a name".to_owned(),
    });
    cookies.chain(client.list_unkeyed_headers().map(|name| format!("header {name}"))).collect()
}

/// The rules that match the client's URL (for access control), and those that match the rewritten
/// path (for caching).
fn explain_rules(site: &Site, client_rules: RuleSet, matched: RuleSet) -> Vec<MatchingRule> {
    let rules = site.rules.names(client_rules.union(matched)).map(|(name, needs_response)| {
        let has_name = |rule: &SiteRule| rule.name.as_str() == name;
        let index = site.config.rule.iter().position(has_name).unwrap_or(usize::MAX);
        let access_effects = site.config.rule.get(index).filter(|_| client_rules.contains(index));
        let cache_effects = matched.contains(index).then(|| site.rules.describe_effects(name));
        let limit_effects = access_effects.map(|_| limits::describe_rule(site, name));
        let access_effects = access_effects.map(describe_layers).into_iter().chain(limit_effects);
        let inherited =
            is_cause_of_bypass(site, index, matched).then(|| INHERITED_BYPASS.to_owned());
        let effects = access_effects.chain(cache_effects).flatten().chain(inherited).collect();
        MatchingRule { name: name.to_owned(), asks_response: needs_response, does: effects }
    });
    rules.collect()
}

fn applied_rules(site: &Site, stored: &CacheObject) -> Option<AppliedRules> {
    stored.head().edits.as_ref().map(|amended| AppliedRules {
        names: amended.rules.iter().map(ToString::to_string).collect(),
        current: amended.rule_set == site.rules.hash(),
    })
}

fn explain_variant(
    edge: &Edge,
    site: &Site,
    matched: RuleSet,
    key: &str,
    stored: &CacheObject,
    probe: &ProbeRequest,
    now: Now,
) -> StoredVariant {
    let head = stored.head();
    let surrogate = stored.surrogate();
    let headers = head.headers.to_map();
    let header_text = |name: &str| {
        headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    let ttl = head.ttl(now);
    let state = edge.store.purge_state(key, stored);
    let is_purged = matches!(state, PurgeState::Purged);
    let outage = describe_outage(edge, site, matched, &probe.headers, stored, now);
    let error = FallbackCase { failure: FallbackCause::Unavailable, ..outage };
    let while_revalidate = if is_purged || head.no_cache || stored.is_withdrawn() {
        Duration::ZERO
    } else {
        head.time_left(head.stale_while_revalidate.get().min(site.policy.stale_max), now)
    };
    let raised = find_current_stale_limit(site, matched, stored, error.failure).length;
    let resident = now.mono.saturating_duration_since(head.arrived);
    let arrived = now.wall.checked_sub(resident).unwrap_or(UNIX_EPOCH);
    let (parts, slice_bytes) = describe_body_layout(stored.body());
    let secs_since = |time| arrived.duration_since(time).unwrap_or_default().as_secs();
    let apparent_age = head.validators.date.map_or(0, |date| secs_since(date.get()));
    let initial_age = head.initial_age.get().as_secs();
    StoredVariant {
        status: head.status.as_u16(),
        body_bytes: stored.body().len(),
        held_bytes: stored.body().stored_bytes(),
        parts,
        slice_bytes,
        coded_bytes: encoded_sizes(stored),
        memory_bytes: stored.weight(),
        selected: head.vary.matches(&probe.headers),
        vary: header_text("vary").unwrap_or_default(),
        fresh: ttl > 0,
        lifetime_seconds: head.lifetime.get().as_secs(),
        lifetime_from: head.lifetime_source.token().to_owned(),
        rules: applied_rules(site, stored),
        age_seconds: head.current_age(now).as_secs(),
        initial_age_seconds: initial_age,
        ttl_seconds: ttl,
        apparent_age_seconds: apparent_age,
        clock_behind_seconds: Some(apparent_age.saturating_sub(initial_age))
            .filter(|lag_secs| *lag_secs > DATE_PRECISION_SECS)
            .unwrap_or_default(),
        resident_seconds: resident.as_secs(),
        no_cache: head.no_cache,
        stale_while_revalidate_ends_in_seconds: while_revalidate.as_secs(),
        stale_if_error_ends_in_seconds: error.find_time_left(FallbackPermit::Stale).as_secs(),
        stale_if_disconnected_ends_in_seconds: outage
            .find_time_left(FallbackPermit::Stale)
            .as_secs(),
        last_resort_ends_in_seconds: outage.find_time_left(FallbackPermit::LastResort).as_secs(),
        stale_while_revalidate_seconds: head.stale_while_revalidate.get().as_secs(),
        stale_if_error_seconds: head.stale_if_error.get().max(raised).as_secs(),
        arrived_unix_seconds: secs_since(UNIX_EPOCH),
        etag: header_text("etag"),
        last_modified: header_text("last-modified"),
        cache_control: header_text("cache-control"),
        tags: valid_tags(&surrogate).map(Cow::into_owned).collect(),
        refused_tags: list_rejected_tags(&surrogate),
        standing: state_name(state).to_owned(),
        withdrawn: stored.is_withdrawn(),
        is_outage_copy: head.is_outage_copy(),
        stamp: stored.mark().stamp(),
        selectors: list_matching_selectors(edge, &resource(key), stored),
    }
}

const fn state_name(state: PurgeState) -> &'static str {
    match state {
        PurgeState::Current => "current",
        PurgeState::Outdated => "outdated",
        PurgeState::Purged => "purged",
    }
}

fn list_rejected_tags(surrogate: &HeaderMap) -> Vec<RejectedTag> {
    let tags = invalid_tags(surrogate).map(|(value, reason)| RejectedTag {
        value: value.chars().take(MAX_SHOWN_TAG_LEN).collect(),
        reason: reason.as_str().to_owned(),
        detail: format!("a tag {reason}"),
    });
    tags.collect()
}

/// The stored ranges, if the body is incomplete, or the size of its slices.
fn describe_body_layout(body: &StoredBody) -> (Vec<String>, Option<u64>) {
    match body {
        StoredBody::Parts(parts) => {
            let range = parts.ranges().map(|range| format!("{}-{}", range.first, range.last));
            (range.collect(), None)
        }
        StoredBody::Sliced { size, .. } => (Vec::new(), Some(*size)),
        StoredBody::One(_)
        | StoredBody::Many { .. }
        | StoredBody::File { .. }
        | StoredBody::Disk(_) => (Vec::new(), None),
    }
}

fn encoded_sizes(stored: &CacheObject) -> BTreeMap<String, u64> {
    let all = stored.encodings().into_iter().flat_map(|encodings| encodings.bodies().iter());
    all.map(|(coding, body)| (coding.token().to_owned(), body.length)).collect()
}

/// The selectors that match `stored`: the implicit ones (all, site, URL), and those of past purges.
fn list_matching_selectors(
    edge: &Edge,
    resource: &Resource<'_>,
    stored: &CacheObject,
) -> Vec<MatchingSelector> {
    let targets = resource.add_folded_targets();
    let resource = &Resource { target: &targets, ..*resource };
    let Resource { site, host, .. } = *resource;
    let surrogate = stored.surrogate();
    let tags: Vec<_> = valid_tags(&surrogate).collect();
    let groups = list_groups(&unpack_head(stored.head()));
    let mut selectors = vec![Selector::All, Selector::Site(site)];
    selectors.extend(resource.split_targets().map(Selector::Url));
    selectors
        .extend(resource.split_targets().map(|url| Selector::Url(Resource::for_path(url.path()))));
    selectors.extend(edge.epochs.list_prefixes(resource));
    selectors.retain(|selector| !matches!(selector, Selector::Prefix { path: "", .. })); // the site
    selectors.extend(tags.iter().map(|tag| Selector::Tag(tag)));
    selectors.extend(tags.iter().map(|tag| Selector::SiteTag { site, tag }));
    selectors.extend(groups.iter().map(|name| Selector::Group(Group { site, host, name })));

    let mut matching = Vec::new();
    for reach in [PurgeReach::Every, PurgeReach::ExceptImmutable] {
        for selector in &selectors {
            let newest = edge.epochs.newest_for_selector(*selector, reach);
            let is_implicit = reach == PurgeReach::Every
                && !matches!(
                    selector,
                    Selector::Prefix { .. }
                        | Selector::SiteTag { .. }
                        | Selector::Url(Resource { site: "", .. })
                );
            if is_implicit || newest.latest() > 0 {
                matching.push(describe_selector(edge, stored, *selector, reach, newest));
            }
        }
    }
    matching
}

fn describe_selector(
    edge: &Edge,
    stored: &CacheObject,
    selector: Selector<'_>,
    reach: PurgeReach,
    newest: NewestEpochs,
) -> MatchingSelector {
    let describe_purge = |epoch: u64| {
        (epoch > 0).then(|| AppliedPurge { epoch, id: edge.purger.operation_id(epoch) })
    };
    let except_immutable = reach == PurgeReach::ExceptImmutable;
    let stamp = stored.mark().stamp();
    let effect = if newest.latest() <= stamp {
        None
    } else if except_immutable && stored.mark().tags().is_immutable() {
        Some("kept")
    } else if newest.hard > stamp {
        Some("purged")
    } else {
        Some("outdated")
    };
    MatchingSelector {
        selector: selector_to_json(selector),
        except_immutable,
        hard: describe_purge(newest.hard),
        soft: describe_purge(newest.soft),
        effect: effect.map(str::to_owned),
    }
}

/// A selector in the format of the control API, which takes the site's name instead of a host.
fn selector_to_json(selector: Selector<'_>) -> serde_json::Value {
    match selector {
        Selector::All => json!({"all": true}),
        Selector::Site(site) => json!({"host": site}),
        Selector::Url(Resource { host, target, .. }) => json!({"url": format!("{host}{target}")}),
        Selector::Prefix { site, path } => {
            json!({"prefix": format!("{}{path}", site.unwrap_or_default())})
        }
        Selector::Tag(tag) => json!({"tag": tag}),
        Selector::SiteTag { site, tag } => json!({"tag": tag, "site": site}),
        // Only the origin can purge a group (RFC 9875 §3).
        Selector::Group(Group { name, .. }) => json!({"group": name}),
    }
}

fn explain_origin(upstream: &Upstream, site: &Site, now: Now) -> ExplainedOrigin {
    let guard = &upstream.guard;
    let breaker = guard.breaker(now.mono);
    let seconds = |quantile| guard.latency(quantile).map(|latency| latency.as_secs_f64());
    let (max_requests, max_queue) = upstream.bulkhead.limits();
    ExplainedOrigin {
        name: upstream.name.clone(),
        shield: upstream.is_shield,
        address: upstream.address.clone(),
        in_flight: upstream.bulkhead.in_flight(),
        waiting: upstream.count_waiting(),
        max_requests,
        max_queue,
        idle_connections: upstream.idle_count(),
        up: guard.is_up(now.mono),
        breaker: ExplainedBreaker {
            state: breaker.phase.as_str().to_owned(),
            set: breaker.forced.as_str().to_owned(),
            reason: breaker.last_reason.map(|reason| reason.as_str().to_owned()),
            probes_in_seconds: breaker.probes_in.map(|time| time.as_secs_f64()),
            passes_clients: breaker.passes_clients,
            enabled: guard.has_breaker(site.resilience.is_enabled),
        },
        latency_seconds: [seconds(0.5), seconds(0.99)],
        first_byte_timeout_seconds: guard.first_byte_timeout(now.mono).as_secs_f64(),
        retries: guard.retry.enabled.unwrap_or(site.resilience.is_enabled),
    }
}
