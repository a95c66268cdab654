//! The order in which a request tries the owner of its URL, shields and origins.

use std::io;
use std::sync::Arc;

use http::{Method, StatusCode};
use meridian_edge_base::error::FetchError;
use meridian_edge_base::message::withheld_headers::WithheldHeaders;
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_upstream::pin_key::PinKey;
use meridian_edge_upstream::resilience::load_balancing::{Candidate, rank_origins};
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shields::Shields;
use smallvec::SmallVec;

use crate::downstream::client_request::ClientRequest;
use crate::downstream::login::Login;
use crate::fetch::affinity::is_chosen;
use crate::fetch::request_head::{Condition, Purpose};
use crate::site::Site;
use crate::state::Core;
use crate::state::owner::rank_shields;

/// Upstreams in the order in which they are tried. Most sites have so few that this needs no
/// allocation.
pub(super) type UpstreamOrder<'a> = SmallVec<&'a Arc<Upstream>, 2>;

/// The owner, shields and origins in the order of the attempts.
pub(super) fn order_upstreams<'a>(
    core: &Core,
    owner: Option<&'a Arc<Upstream>>,
    shields: &'a Shields,
    site: &'a Site,
    client: &ClientRequest,
    withheld: &WithheldHeaders,
    purpose: Purpose<'_>,
) -> UpstreamOrder<'a> {
    let mut origins = order_origins(core, site, client, purpose);
    let excluded = list_excluded(purpose);
    if !excluded.is_empty() {
        origins.retain(|origin| !excluded.contains(&origin.name));
    }
    if site.config.affinity_cookie.is_some() {
        let is_preferred = |origin: &Upstream| {
            origin.guard.is_preferred(core.mono()) && is_chosen(site, client, withheld, origin)
        };
        origins.sort_by_cached_key(|origin| !is_preferred(origin));
    }
    if let Some(key) = pin_key(site, client, purpose) {
        origins.sort_by_key(|origin| !origin.pinned.contains(&key));
    }
    if core.is_rehearsal() {
        origins.clear();
        if purpose.is_shared() || !client.method.is_safe() {
            return origins; // a shield's response would change the cache
        }
    }
    if owner.is_none() && shields.is_empty() {
        return origins;
    }
    // Tunnels and logins do not use other edges.
    let is_direct = !excluded.is_empty()
        || client.login.is_some()
        || matches!(purpose, Purpose::Upgrade(_))
        || client.child.as_ref().is_some_and(|child| !child.may_use_shields());
    if is_direct || !site.may_use_edges() {
        return origins;
    }
    // Skip building the key if there is one shield and no backlog: every key then selects it.
    let needs_key = shields.all().len() > 1 || !core.edge.peers.backlogs.is_empty();
    let key = if needs_key { client.build_key(site) } else { None };
    let mut shields = rank_shields(&core.edge, shields, key.as_ref().map_or("", CacheKey::as_str));
    // A shield that is the owner gets one attempt, or a request would wait twice when it hangs.
    shields.retain(|shield| owner.is_none_or(|owner| owner.name != shield.name));
    owner.into_iter().chain(shields).chain(origins).collect()
}

fn list_excluded(purpose: Purpose<'_>) -> &[String] {
    match purpose {
        Purpose::Part(_, Condition::IfUnchanged(_, excluded)) => excluded,
        _ => &[],
    }
}

/// The origin that gets the request next, after `upstream` has answered with `status`.
pub(super) fn select_fallback_origin<'a>(
    site: &'a Site,
    client: &ClientRequest,
    purpose: Purpose<'_>,
    upstream: &Upstream,
    status: StatusCode,
) -> Option<&'a Arc<Upstream>> {
    let fallback = site.find_fallback_origin(client.plan.rules()).filter(|_| is_read(client))?;
    // Also fall back if a file server has ignored `Upgrade` and sent a file.
    let is_ignored =
        matches!(purpose, Purpose::Upgrade(_)) && status.is_success() && !fallback.has_only_files();
    let is_untried =
        fallback.name != upstream.name && !list_excluded(purpose).contains(&fallback.name);
    ((status == StatusCode::NOT_FOUND || is_ignored) && is_untried).then_some(fallback)
}

pub(super) fn is_read(client: &ClientRequest) -> bool {
    matches!(client.method, Method::GET | Method::HEAD)
}

/// The error for a request that has no upstream to try. If its site has an origin, the request is a
/// rehearsal.
pub(super) fn explain_empty_order(site: &Site, client: &ClientRequest) -> FetchError {
    match site.origins_for(client.plan.rules()).first() {
        Some(origin) => FetchError::ConnectionRefused {
            upstream: origin.name.clone(),
            source: io::Error::other("outage rehearsal"),
        },
        None => FetchError::HttpRequestError { reason: "the site has no origin" },
    }
}

/// The key of the client's pinned connections. Shared responses are never fetched over a pinned
/// connection.
pub(super) fn pin_key(site: &Site, client: &ClientRequest, purpose: Purpose<'_>) -> Option<PinKey> {
    match &client.login {
        Some(Login::Pinned(owner)) if !purpose.is_shared() => Some(PinKey::new(owner, &site.name)),
        Some(Login::Pinned(_) | Login::Unpinned) | None => None,
    }
}

/// The origins of `site` in the order of the attempts.
fn order_origins<'a>(
    core: &Core,
    site: &'a Site,
    client: &ClientRequest,
    purpose: Purpose<'_>,
) -> UpstreamOrder<'a> {
    let all = site.origins_for(client.plan.rules());
    let cannot_upgrade =
        matches!(purpose, Purpose::Upgrade(_)) && all.iter().all(|origin| origin.has_only_files());
    if (cannot_upgrade || !is_read(client))
        && let Some(fallback) = site.find_fallback_origin(client.plan.rules())
        && !fallback.has_only_files()
    {
        return UpstreamOrder::from([fallback]);
    }
    if all.len() < 2 {
        return all.iter().collect();
    }
    let now = core.mono();
    let candidate = |is_backup, upstream: &Arc<Upstream>| Candidate {
        is_up: upstream.guard.is_preferred(now),
        is_backup,
        weight: upstream.weight,
        load: upstream.bulkhead.in_flight().saturating_add(upstream.bulkhead.waiting()),
        latency: upstream.guard.latency(0.5),
    };
    let numbered = all.iter().enumerate();
    let candidates = numbered
        .map(|(index, upstream)| candidate(index >= site.resilience.primary_count, upstream));
    let candidates: Vec<_> = candidates.collect();
    let order =
        rank_origins(&candidates, site.resilience.balancing, [rand::random(), rand::random()]);
    order.into_iter().filter_map(|index| all.get(index)).collect()
}
