//! Explains what this edge does with a URL: its key, the stored responses, the calculation of
//! freshness, and what the next request will get.
//!
//! It calls the same functions as a request and changes nothing.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use http::{HeaderMap, Method};
use meridian_config::site_rule::SiteRule;
use meridian_control_wire::explain::{
    AppliedPurge, AppliedRules, ControlLoss, ExplainedBreaker, ExplainedOrigin, Explanation,
    KnownPurges, MatchingRule, MatchingSelector, NextRequest, NotStored, OnDisk, RefusedTag,
    StoredVariant,
};
use meridian_edge_rules::decide::{Decision, Forward, Lookup};
use meridian_edge_rules::exchange::RequestView;
use meridian_edge_rules::groups::{CACHE_GROUPS, groups};
use meridian_edge_rules::time::{Now, Span};
use serde_json::json;

use crate::access_rules::in_words::in_words;
use crate::access_rules::limits;
use crate::admin::resolve::{Led, Question, Resolved, on_disk, resolve_url, shields};
use crate::http::host;
use crate::http::signed::is_signed;
use crate::purge::epochs::PurgeState;
use crate::purge::selector::{Group, Resource, Selector};
use crate::purge::selector_table::Newest;
use crate::purge::tags::{refused, tags};
use crate::respond::from_store::missing;
use crate::respond::suffices;
use crate::seeding::error_page::ERROR_PAGE;
use crate::site::Site;
use crate::site::evaluate;
use crate::site::fallback::find_last_resort_time;
use crate::site::rules::Matched;
use crate::state::Edge;
use crate::store::Stored;
use crate::store::body::StoredBody;
use crate::store::header_lines::Fields as _;
use crate::store::key::{CacheKey, resource};
use crate::store::not_stored::Refusal;
use crate::upstream::Upstream;

/// Only this many characters are shown of an invalid tag.
const SHOWN: usize = 64;

/// `Date` has whole seconds.
const PRECISION: u64 = 1;

/// `None`: no site has this host.
pub(crate) async fn explain(edge: &Edge, question: &mut Question) -> Option<Explanation> {
    let sites = edge.sites.load_full();
    let site = sites.route(|| host::host(&question.target, &question.headers))?;
    let resolved = resolve_url(edge, &sites, site, question)?;
    let decided_by_rule = resolved.find_rule_decision();
    let Resolved { site, function, led, matched, key, mut variants } = resolved;
    let Led { of_client, redirected_to, rewritten_to, .. } = led;
    let question = &*question;
    let back = on_disk(edge, site, &key).await;
    let now = edge.clock.now();
    let disk = back.as_ref().map(|back| OnDisk {
        segment: back.segment,
        stamp: back.stamp,
        variants: back.variants.len(),
        age_seconds: back.variants.last().map_or(0, |last| last.head().current_age(now).as_secs()),
        in_memory: !variants.is_empty(),
    });
    if variants.is_empty() {
        variants = back.map(|back| back.variants).unwrap_or_default();
    }
    let error_page = edge.store.variants(CacheKey::from(key.as_str()).within(ERROR_PAGE).as_str());
    Some(Explanation {
        disk,
        edge: edge.name.clone(),
        url: question.url.clone(),
        site: site.name.clone(),
        rules: rules(site, of_client, matched),
        function,
        stored: (if variants.is_empty() { &error_page } else { &variants })
            .iter()
            .map(|stored| variant(edge, site, matched, &key, stored, question, now))
            .collect(),
        purges: known_purges(edge, site, matched, now),
        not_stored: edge.not_stored.last(&CacheKey::from(key.as_str())).map(
            |Refusal { why, at, .. }| NotStored {
                reason: why.0.to_owned(),
                seconds_ago: now.mono.saturating_duration_since(at).as_secs(),
            },
        ),
        kept_apart: edge.collapse.is_apart(&CacheKey::from(key.as_str()), now.mono),
        origins: shields(edge, site, question, now)
            .iter()
            .chain(site.origins_for(matched))
            .map(|upstream| origin(upstream, site, now))
            .collect(),
        next: match decided_by_rule {
            Some(decision) => {
                NextRequest { decision: decision.to_owned(), ..NextRequest::default() }
            }
            None => next(edge, site, &key, &variants, question, matched, now),
        },
        redirected_to,
        rewritten_to,
        key,
    })
}

/// What the edge knows of purges, and what that means for a request.
fn known_purges(edge: &Edge, site: &Site, matched: Matched, now: Now) -> KnownPurges {
    KnownPurges {
        epoch: edge.epochs.current(),
        staleness_seconds: edge.control_staleness().map(|known| known.as_secs_f64()),
        control: site.control.as_ref().map(|control| {
            let plan = control.plan(&site.rules, matched);
            ControlLoss {
                loss: plan.loss.token().to_owned(),
                max_lag_seconds: plan.limit.time().as_secs_f64(),
                lease_seconds: edge.lag.lease_left(now.mono).map(|left| left.as_secs_f64()),
                lagging: site.lost(matched, now.mono).is_some(),
                held: control.held,
            }
        }),
    }
}

fn next(
    edge: &Edge,
    site: &Site,
    key: &str,
    variants: &[Stored],
    question: &Question,
    matched: Matched,
    now: Now,
) -> NextRequest {
    let request = RequestView { method: &Method::GET, headers: &question.headers };
    let found = match edge.store.lookup(key, &question.headers, now) {
        Lookup::UriMiss => edge.store.select(key, variants, &question.headers, now), // on disk
        found => found,
    };
    let selected = match &found {
        Lookup::Found(stored) => Some(stored.head().arrived),
        Lookup::UriMiss | Lookup::VaryMiss => None,
    };
    let variant = variants.iter().position(|stored| {
        Some(stored.head().arrived) == selected && stored.head().vary.matches(&question.headers)
    });
    let forwarded =
        |decision: &str, forward: Option<&Forward<Stored>>, refreshes: bool| NextRequest {
            decision: decision.to_owned(),
            variant,
            fwd: forward.filter(|_| !refreshes).map(|forward| forward.why.token().to_owned()),
            validates: forward.is_some_and(|forward| forward.validate.is_some())
                && !is_signed(&question.headers),
            refreshes,
            stale_may_stand_in: forward.is_some_and(|forward| forward.stale.is_some()),
        };
    match evaluate::decision(site, matched, &request, found, now) {
        Decision::Serve { stored, .. }
            if !suffices(&request, &stored)
                && !matches!(stored.body(), StoredBody::Sliced { .. }) =>
        {
            forwarded("forward", Some(&missing(None)), false)
        }
        Decision::Serve { revalidate, .. } => {
            forwarded("hit", revalidate.as_ref(), revalidate.is_some())
        }
        Decision::Forward(forward) => forwarded("forward", Some(&forward), false),
        Decision::Unsatisfiable => forwarded("unsatisfiable", None, false),
    }
}

/// The rules that match the URL of the client, for what comes before the cache, and those for the path under which the
/// response is stored.
fn rules(site: &Site, of_client: Matched, matched: Matched) -> Vec<MatchingRule> {
    let rules = site.rules.names(of_client.and(matched)).map(|(name, asks_response)| {
        let is_it = |rule: &SiteRule| rule.name.as_str() == name;
        let place = site.config.rule.iter().position(is_it).unwrap_or(usize::MAX);
        let at_gate = site.config.rule.get(place).filter(|_| of_client.has(place));
        let behind = matched.has(place).then(|| site.rules.does(name));
        let of_limits = at_gate.map(|_| limits::words(site, name));
        let at_gate = at_gate.map(in_words).into_iter().chain(of_limits);
        let does = at_gate.chain(behind).flatten().collect();
        MatchingRule { name: name.to_owned(), asks_response, does }
    });
    rules.collect()
}

fn applied_rules(site: &Site, stored: &Stored) -> Option<AppliedRules> {
    stored.head().amended.as_ref().map(|amended| AppliedRules {
        names: amended.rules.iter().map(ToString::to_string).collect(),
        current: amended.set == site.rules.set(),
    })
}

fn variant(
    edge: &Edge,
    site: &Site,
    matched: Matched,
    key: &str,
    stored: &Stored,
    question: &Question,
    now: Now,
) -> StoredVariant {
    let (head, surrogate) = (stored.head(), stored.surrogate());
    let fields = head.headers.to_map();
    let field =
        |name: &str| fields.get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
    let ttl = head.ttl(now);
    let ends_in = |limit: Span| {
        let limit = limit.get().min(site.policy.stale_max);
        if head.no_cache || stored.is_withdrawn() {
            0
        } else {
            head.time_left(limit, now).as_secs()
        }
    };
    let resident = now.mono.saturating_duration_since(head.arrived);
    let arrived = now.wall.checked_sub(resident).unwrap_or(UNIX_EPOCH);
    let (parts, slice_bytes) = pieces(stored.body());
    let since = |time| arrived.duration_since(time).unwrap_or_default().as_secs();
    let apparent_age = head.validators.date.map_or(0, |date| since(date.get()));
    let initial_age = head.initial_age.get().as_secs();
    StoredVariant {
        status: head.status.as_u16(),
        body_bytes: stored.body().len(),
        held_bytes: stored.body().stored_bytes(),
        parts,
        slice_bytes,
        coded_bytes: coded_bytes(stored),
        memory_bytes: stored.weight(),
        selected: head.vary.matches(&question.headers),
        vary: field("vary").unwrap_or_default(),
        fresh: ttl > 0,
        lifetime_seconds: head.lifetime.get().as_secs(),
        lifetime_from: head.lifetime_from.token().to_owned(),
        rules: applied_rules(site, stored),
        age_seconds: head.current_age(now).as_secs(),
        initial_age_seconds: initial_age,
        ttl_seconds: ttl,
        apparent_age_seconds: apparent_age,
        clock_behind_seconds: Some(apparent_age.saturating_sub(initial_age))
            .filter(|behind| *behind > PRECISION)
            .unwrap_or_default(),
        resident_seconds: resident.as_secs(),
        no_cache: head.no_cache,
        stale_while_revalidate_ends_in_seconds: ends_in(head.stale_while_revalidate),
        stale_if_error_ends_in_seconds: ends_in(head.stale_if_error),
        stale_if_disconnected_ends_in_seconds: ends_in(
            head.stale_if_error.max(head.stale_if_disconnected),
        ),
        last_resort_ends_in_seconds: find_last_resort_time(site, matched, stored, now).as_secs(),
        stale_while_revalidate_seconds: head.stale_while_revalidate.get().as_secs(),
        stale_if_error_seconds: head.stale_if_error.get().as_secs(),
        arrived_unix_seconds: since(UNIX_EPOCH),
        etag: field("etag"),
        last_modified: field("last-modified"),
        cache_control: field("cache-control"),
        tags: tags(&surrogate).map(Cow::into_owned).collect(),
        refused_tags: refused_tags(&surrogate),
        standing: state_name(edge.store.purge_state(key, stored)).to_owned(),
        withdrawn: stored.is_withdrawn(),
        stamp: stored.mark().stamp(),
        selectors: selectors(edge, &resource(key), stored),
    }
}

const fn state_name(state: PurgeState) -> &'static str {
    match state {
        PurgeState::Current => "current",
        PurgeState::Outdated => "outdated",
        PurgeState::Purged => "purged",
    }
}

fn refused_tags(surrogate: &HeaderMap) -> Vec<RefusedTag> {
    let tags = refused(surrogate).map(|(value, why)| RefusedTag {
        value: value.chars().take(SHOWN).collect(),
        reason: why.token().to_owned(),
        detail: format!("a tag {why}"),
    });
    tags.collect()
}

/// The stored ranges, if the body is incomplete, or the size of its slices.
fn pieces(body: &StoredBody) -> (Vec<String>, Option<u64>) {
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

fn coded_bytes(stored: &Stored) -> BTreeMap<String, u64> {
    let all = stored.forms().into_iter().flat_map(|forms| forms.bodies().all());
    all.map(|(coding, coded)| (coding.token().to_owned(), coded.length)).collect()
}

/// The selectors that match `stored`: those that always exist, and those of past purges.
fn selectors(edge: &Edge, resource: &Resource<'_>, stored: &Stored) -> Vec<MatchingSelector> {
    let always = [Selector::All, Selector::Site(resource.site)];
    let urls = resource.places().map(Selector::Url);
    let mut all: Vec<(Selector<'_>, Newest)> = always
        .into_iter()
        .chain(urls)
        .map(|selector| (selector, edge.epochs.of(selector)))
        .collect();
    let named = edge.epochs.prefixes(resource).into_iter();
    all.extend(
        named.filter(|(selector, _)| !matches!(selector, Selector::Prefix { path: "", .. })),
    );
    let surrogate = stored.surrogate();
    let tags: Vec<_> = tags(&surrogate).collect();
    let of_site = tags.iter().map(|tag| Selector::SiteTag { site: resource.site, tag });
    let of_site = of_site.filter(|selector| edge.epochs.of(*selector).either() > 0);
    let tags = tags.iter().map(|tag| Selector::Tag(tag)).chain(of_site);
    all.extend(tags.map(|selector| (selector, edge.epochs.of(selector))));
    let groups = groups(&stored.head().headers.to_map(), &CACHE_GROUPS);
    let Resource { site, host, .. } = *resource;
    let groups = groups.iter().map(|name| Selector::Group(Group { site, host, name }));
    all.extend(groups.map(|selector| (selector, edge.epochs.of(selector))));
    let purge =
        |epoch: u64| (epoch > 0).then(|| AppliedPurge { epoch, id: edge.purges.operation(epoch) });
    let stamp = stored.mark().stamp();
    let matching = all.into_iter().map(|(selector, newest)| MatchingSelector {
        selector: written(selector),
        hard: purge(newest.hard),
        soft: purge(newest.soft),
        effect: match newest {
            Newest { hard, .. } if hard > stamp => Some("purged".to_owned()),
            Newest { soft, .. } if soft > stamp => Some("outdated".to_owned()),
            Newest { .. } => None,
        },
    });
    matching.collect()
}

/// A selector in the format of the control API, which takes the site's name instead of a host.
fn written(selector: Selector<'_>) -> serde_json::Value {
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

fn origin(upstream: &Upstream, site: &Site, now: Now) -> ExplainedOrigin {
    let guard = &upstream.guard;
    let breaker = guard.breaker(now.mono);
    let seconds = |share| guard.latency(share).map(|latency| latency.as_secs_f64());
    let (max_requests, max_queue) = upstream.bulkhead.limits();
    ExplainedOrigin {
        name: upstream.name.clone(),
        shield: upstream.is_shield,
        address: upstream.address.clone(),
        in_flight: upstream.bulkhead.in_flight(),
        waiting: upstream.bulkhead.waiting(),
        max_requests,
        max_queue,
        idle_connections: upstream.idle(),
        up: guard.is_up(now.mono),
        breaker: ExplainedBreaker {
            state: breaker.phase.token().to_owned(),
            set: breaker.forced.token().to_owned(),
            reason: breaker.why.map(|reason| reason.token().to_owned()),
            probes_in_seconds: breaker.probes_in.map(|time| time.as_secs_f64()),
            enabled: guard.has_breaker(site.resilience.is_on),
        },
        latency_seconds: [seconds(0.5), seconds(0.99)],
        first_byte_timeout_seconds: guard.first_byte(now.mono).as_secs_f64(),
        retries: guard.retry.enabled.unwrap_or(site.resilience.is_on),
    }
}
