//! Invalidates what an unsafe request has changed: at this edge, and at the owners of the URLs in
//! its region. Otherwise the next GET would fetch the old response from there.
//!
//! The message to an owner is `OPTIONS *`, which no edge of any version forwards to an origin.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use meridian_control_tls::node_role::NodeRole;
use meridian_edge_cache::purge::epochs::{Stamp, Tags};
use meridian_edge_cache::purge::selector::{Group, PurgeStrength, Selector};
use meridian_edge_cache::store::key::CacheKey;
use meridian_edge_http::client_body::ClientBody;
use meridian_edge_semantics::groups::{CACHE_GROUP_INVALIDATION, parse_groups};
use meridian_edge_upstream::peers::Peers;
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::server::Upstream;
use meridian_edge_upstream::shield_protocol::{INVALIDATE, PEER, ShieldProtocol, is_from_shield};
use meridian_edge_upstream::subrequest::send_subrequest;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::downstream::body::Body;
use crate::downstream::request_state::RequestState;
use crate::downstream::uncounted::{COUNTED_BY_PEER, UNCOUNTED};
use crate::request::response_future::ResponseFuture;
use crate::state::request_context::RequestContext;
use crate::state::{Core, Edge};

/// The cache key of a changed URL.
const KEY: HeaderName = HeaderName::from_static("meridian-key");

/// How long an invalidation is retried. That outlasts a restart of the owner.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Max number of late invalidations for one owner. Further ones are not sent.
const MAX_LATE: usize = 1_024;

/// What an unsafe request has changed.
pub(super) struct Invalidation<'a> {
    /// The first is the request's own URL.
    pub(super) keys: Vec<CacheKey>,
    /// Headers that may name cache groups.
    pub(super) headers: &'a HeaderMap,
}

/// The response to an unsafe request, which is stored despite the invalidation that it causes.
pub(super) struct Spared {
    pub(super) key: CacheKey,
    pub(super) tags: Tags,
    /// The stamp from before the request was sent.
    pub(super) sent: Stamp,
}

impl Invalidation<'_> {
    /// Applies it to this edge. If `spared` may still be stored, returns its new stamp.
    pub(super) fn apply(&self, edge: &Edge, site: &str, spared: Option<&Spared>) -> Option<Stamp> {
        let groups = parse_groups(self.headers, &CACHE_GROUP_INVALIDATION);
        let host = self.keys.first().map_or("", |key| key.resource().host);
        let groups = groups.iter().map(|name| Selector::Group(Group { site, host, name }));
        let urls = self.keys.iter().flat_map(|key| key.resource().split_targets());
        let selectors = urls.map(Selector::Url).chain(groups);
        let stamp = if let Some(Spared { key, tags, sent }) = spared {
            edge.epochs.apply_and_restamp(selectors, sent, &key.resource(), tags)
        } else {
            edge.epochs.apply(selectors, PurgeStrength::Hard);
            None
        };
        for key in &self.keys {
            edge.store.invalidate(key.as_str()); // frees the memory immediately
        }
        stamp
    }

    /// The peers that may own a changed response.
    fn list_owners(&self, context: &RequestContext, peers: &Peers) -> Vec<Arc<Upstream>> {
        let RequestContext { core, site, .. } = context;
        // Groups, functions and rewrites also affect URLs that this edge does not know.
        if self.headers.contains_key(CACHE_GROUP_INVALIDATION)
            || site.function.is_some()
            || site.config.rule.iter().any(|rule| rule.rewrite.is_some())
        {
            return peers.others.clone();
        }
        let urls = self.keys.iter().map(CacheKey::resource);
        let owners = urls.flat_map(|url| peers.list_owners(url.target, core.mono()));
        let mut owners: Vec<_> = owners.cloned().collect();
        owners.sort_unstable_by(|one, other| one.name.cmp(&other.name));
        owners.dedup_by(|one, other| Arc::ptr_eq(one, other));
        owners
    }

    /// The headers of the message to an owner.
    fn format_headers(&self, protocol: &ShieldProtocol, site: &str) -> HeaderMap {
        let mut headers = HeaderMap::new();
        protocol.add_shield_headers(&mut headers, site, None, None, None);
        headers.extend([(PEER, INVALIDATE), (UNCOUNTED, COUNTED_BY_PEER)]);
        // Purges ignore the rest of a key, which may contain a client's cookie.
        let keys = self.keys.iter().map(CacheKey::resource);
        let keys = keys.map(|url| format!("{site} http {} {}", url.host, url.target));
        headers.extend(keys.filter_map(|key| Some((KEY, HeaderValue::try_from(key).ok()?))));
        let groups = self.headers.get_all(CACHE_GROUP_INVALIDATION).iter();
        headers.extend(groups.map(|groups| (CACHE_GROUP_INVALIDATION, groups.clone())));
        headers
    }
}

/// Sends `change` to the owners of its URLs, and waits at most `shield.catch_up` for them. One that
/// has not confirmed it by then gets no fetches until the delivery ends.
pub(super) async fn invalidate_at_owners(context: &RequestContext, change: &Invalidation<'_>) {
    let RequestContext { core, site, client, .. } = context;
    let edge = &core.edge;
    let Some(protocol) = &edge.shield_protocol else { return };
    if !site.shielded || client.child.is_some() {
        return;
    }
    let headers = change.format_headers(protocol, &site.name);
    let owners = change.list_owners(context, &edge.peers.load());
    let counters = &edge.peers.counters;
    let mut deliveries = Vec::new();
    for owner in owners {
        if owner.late_invalidations.load(Ordering::Relaxed) >= MAX_LATE {
            core.meters.edge.increment(&counters.invalidations_unconfirmed);
            continue;
        }
        let (confirm, confirmed) = oneshot::channel();
        let delivery = deliver(Arc::clone(core), Arc::clone(&owner), headers.clone(), confirm);
        deliveries.push((owner, confirmed, core.tasks.spawn(delivery)));
    }
    let deadline = core.mono() + protocol.catch_up_timeout;
    for (owner, confirmed, delivery) in deliveries {
        let now = core.mono();
        if owner.guard.is_up(now)
            && timeout(deadline.saturating_duration_since(now), confirmed).await == Ok(Ok(true))
        {
            core.meters.edge.increment(&counters.invalidations_confirmed);
            continue;
        }
        core.meters.edge.increment(&counters.invalidations_unconfirmed);
        owner.late_invalidations.fetch_add(1, Ordering::Relaxed);
        drop(core.tasks.spawn(async move {
            drop(delivery.await);
            owner.late_invalidations.fetch_sub(1, Ordering::Relaxed);
        }));
    }
}

/// Sends an invalidation until `owner` responds. `confirm` gets the result of the first attempt.
async fn deliver(
    core: Arc<Core>,
    owner: Arc<Upstream>,
    headers: HeaderMap,
    confirm: oneshot::Sender<bool>,
) {
    let attempts = async {
        let mut response = send_once(&core, &owner, &headers).await;
        let _is_awaited = confirm.send(response == Some(true));
        while response.is_none() {
            sleep(RETRY_DELAY).await;
            response = send_once(&core, &owner, &headers).await;
        }
    };
    let _is_delivered = timeout(DELIVERY_TIMEOUT, attempts).await;
}

/// Whether `owner` has accepted the invalidation; `None`: it has not responded.
async fn send_once(core: &Core, owner: &Arc<Upstream>, headers: &HeaderMap) -> Option<bool> {
    let mut lines = RequestHeaderLines::default();
    lines.push(&header::HOST, &owner.authority);
    headers.iter().for_each(|(name, value)| lines.push(name, value));
    let request = OriginRequest { method: Method::OPTIONS, ..OriginRequest::get("*", lines) };
    // Past the breaker: an owner that is about to recover must not keep the old response.
    let call = owner.guard.admit_unreported(owner.guard.call_key((), "*"));
    let sent = send_subrequest(owner, call, request, DELIVERY_TIMEOUT, core.index, &core.tasks);
    Some(is_from_shield(sent.await.ok()?.headers()))
}

/// Completes a request that the edge has answered itself with `response`. If it is a peer's
/// invalidation, applies and confirms it.
#[cold]
pub(super) fn apply_if_requested(
    core: &Arc<Core>,
    request: &Request<ClientBody>,
    state: &RequestState<'_>,
    mut response: Response<Body>,
) -> ResponseFuture {
    let edge = &core.edge;
    let headers = request.headers();
    if response.status() == StatusCode::NO_CONTENT
        && headers.get(PEER).is_some_and(|purpose| purpose == INVALIDATE)
        && edge.certificate.is_authorized(state.peer.connection.node(), &[NodeRole::Edge])
        && let Some(protocol) = &edge.shield_protocol
        && let Some(peer) = protocol.authenticate_child(headers)
    {
        state.peer.connection.is_from_node.store(true, Ordering::Relaxed);
        let keys = headers.get_all(KEY).iter().map(HeaderValue::as_bytes);
        let keys = keys.map(|key| CacheKey::from(&*String::from_utf8_lossy(key))).collect();
        Invalidation { keys, headers }.apply(edge, &peer.site, None);
        peer.mark_response(response.headers_mut());
        let edge = Arc::clone(edge);
        return ResponseFuture::pending(async move {
            edge.journal.sync_local_purge().await;
            response
        });
    }
    ResponseFuture::ready(response)
}
