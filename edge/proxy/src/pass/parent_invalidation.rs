//! Sends invalidations to the shields and owners of the changed URLs. Otherwise the next GET would
//! fetch the old response from there.
//!
//! The message is `OPTIONS *`, which no edge of any version forwards to an origin.
//!
//! # Invariants
//! - Shields come before owners, which could otherwise fetch the old response again.
//! - A parent that has not confirmed a change gets no fetch for its URLs, and gets the message
//!   again until it does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::{HeaderName, HeaderValue, Method, header};
use meridian_edge_semantics::groups::CACHE_GROUP_INVALIDATION;
use meridian_edge_upstream::backlog::{Added, Change, PendingChange};
use meridian_edge_upstream::hop_request::{HopKind, HopRequest};
use meridian_edge_upstream::owner_key::OwnerKey;
use meridian_edge_upstream::request::OriginRequest;
use meridian_edge_upstream::request_headers::RequestHeaderLines;
use meridian_edge_upstream::server::{Discovered, Upstream};
use meridian_edge_upstream::shield_protocol::is_from_shield;
use meridian_edge_upstream::subrequest::send_subrequest;
use tokio::time::{sleep, timeout};

use crate::downstream::uncounted::{COUNTED_BY_PEER, UNCOUNTED};
use crate::state::{Core, Edge};

/// The cache key of a changed URL.
pub(super) const KEY: HeaderName = HeaderName::from_static("meridian-key");

/// The timeout of a message for which no client waits.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Max concurrent messages from the backlog of one parent.
const MAX_BATCH: usize = 16;

/// Invalidates `change` at shields and owners. `forwarded_by`: the upstream that answered the unsafe
/// request; a shield has then invalidated its own cache.
pub(super) async fn invalidate_at_parents(
    core: Arc<Core>,
    change: Change,
    forwarded_by: Arc<Upstream>,
) {
    let change = Arc::new(change);
    let done = forwarded_by.is_shield.then_some(forwarded_by.name.as_str());
    invalidate_tier(&core, Discovered::Shield, &change, done).await;
    invalidate_tier(&core, Discovered::Peer, &change, None).await;
}

/// Sends `change` to the edges of one tier that may be asked for its URLs, except `done`.
async fn invalidate_tier(
    core: &Arc<Core>,
    tier: Discovered,
    change: &Arc<Change>,
    done: Option<&str>,
) {
    let edge = &core.edge;
    let listed = list_tier(edge, tier);
    let departed = edge.peers.list_departed(tier);
    let own_name =
        (tier == Discovered::Peer && edge.peers.load().is_member()).then_some(&*edge.name);
    let available = listed.iter().filter(|parent| is_available(edge, parent));
    let available: Vec<&str> = available.map(|parent| &*parent.name).chain(own_name).collect();

    // The current owner of each URL, and those that will take it back when they return.
    let owners: Vec<_> = change
        .keys
        .iter()
        .map(|key| {
            let key = OwnerKey::from_cache_key(key);
            (key, available.iter().map(|name| key.rank(name)).max())
        })
        .collect();
    let may_own = |name: &str| {
        change.affects_any_owner || owners.iter().any(|(key, owner)| Some(key.rank(name)) >= *owner)
    };
    for name in departed.iter().filter(|name| may_own(name)) {
        add_to_backlog(core, name, change);
    }
    let remaining = listed.iter().filter(|parent| done != Some(&parent.name));
    let (first, successors): (Vec<_>, Vec<_>) = remaining.partition(|parent| may_own(&parent.name));
    let confirmed = join_all(first.into_iter().map(|parent| deliver(core, parent, change))).await;
    if confirmed.contains(&Delivery::Failed) {
        // Notify the successors too: one of them takes over from the failed edge, and may have a
        // copy.
        join_all(successors.into_iter().map(|parent| deliver(core, parent, change))).await;
    }
}

fn list_tier(edge: &Edge, tier: Discovered) -> Vec<Arc<Upstream>> {
    let peers = edge.peers.load();
    match tier {
        Discovered::Peer => peers.others.clone(),
        Discovered::Shield => peers.select_shields(&edge.settings().shields).all().to_vec(),
    }
}

fn is_available(edge: &Edge, parent: &Upstream) -> bool {
    parent.guard.is_up(edge.clock.mono()) && !edge.peers.backlogs.is_stalled(&parent.name)
}

#[derive(PartialEq, Eq)]
enum Delivery {
    Confirmed,
    /// The parent was known to be unavailable.
    Deferred,
    Failed,
}

/// Sends `change` while the client waits, or else adds it to the backlog of `parent`.
async fn deliver(core: &Arc<Core>, parent: &Arc<Upstream>, change: &Arc<Change>) -> Delivery {
    let edge = &core.edge;
    let Some(protocol) = &edge.shield_protocol else { return Delivery::Deferred };
    if !is_available(edge, parent) {
        add_to_backlog(core, &parent.name, change);
        return Delivery::Deferred;
    }
    // A round trip to a shield in another region may take longer than `catch_up`.
    let limit = if parent.is_peer() { protocol.catch_up_timeout } else { protocol.probe_timeout };
    if timeout(limit, send_change(core, parent, change)).await != Ok(Some(true)) {
        add_to_backlog(core, &parent.name, change);
        return Delivery::Failed;
    }
    core.meters.edge.increment(&edge.peers.counters.invalidations_confirmed);
    Delivery::Confirmed
}

fn add_to_backlog(core: &Arc<Core>, name: &str, change: &Arc<Change>) {
    let edge = &core.edge;
    core.meters.edge.increment(&edge.peers.counters.invalidations_unconfirmed);
    match edge.peers.backlogs.add(name, change) {
        Added::First => drop(core.tasks.spawn(deliver_backlog(Arc::clone(core), name.to_owned()))),
        Added::Further => {}
        Added::Full => {
            let detail = format!(
                "{name} misses an invalidation: purge the site {} when it is back",
                change.site
            );
            edge.log_limit("invalidation backlog", None, &detail);
        }
    }
}

/// Runs until the edge `name` has confirmed its backlog, or is gone for good.
async fn deliver_backlog(core: Arc<Core>, name: String) {
    let edge = &core.edge;
    let tiers = [Discovered::Shield, Discovered::Peer];
    loop {
        let batch = edge.peers.backlogs.next_batch(&name, MAX_BATCH);
        if batch.is_empty() {
            return;
        }
        // Nothing goes to the last address of a departed edge: another program may listen there now.
        let mut listed = tiers.into_iter().flat_map(|tier| list_tier(edge, tier));
        if let Some(parent) = listed.find(|parent| parent.name == name) {
            let sent =
                join_all(batch.iter().map(|pending| deliver_late(&core, &parent, pending))).await;
            if !sent.contains(&Delivery::Failed) {
                continue;
            }
        } else if !is_known(edge, &name) {
            break;
        }
        if core.tasks.is_closed() {
            break;
        }
        sleep(RETRY_DELAY).await;
    }
    edge.peers.backlogs.discard(&name);
}

/// Whether the edge `name` is listed, or may return.
fn is_known(edge: &Edge, name: &str) -> bool {
    let mut names = BTreeSet::new();
    for tier in [Discovered::Shield, Discovered::Peer] {
        // List departed edges first, so that one that returns at this moment is in one of the
        // lists.
        names.extend(edge.peers.list_departed(tier));
        names.extend(list_tier(edge, tier).iter().map(|parent| parent.name.clone()));
    }
    names.contains(name)
}

async fn deliver_late(
    core: &Arc<Core>,
    parent: &Arc<Upstream>,
    pending: &PendingChange,
) -> Delivery {
    // A rejected message is dropped: it would be rejected again, and hold up the others.
    if send_change(core, parent, &pending.change).await.is_none() {
        return Delivery::Failed;
    }
    if !parent.is_peer() {
        // Invalidate at the owners again: one may have fetched the old response from this shield
        // meanwhile.
        invalidate_tier(core, Discovered::Peer, &pending.change, Some(&parent.name)).await;
    }
    core.edge.peers.backlogs.confirm(&parent.name, pending);
    Delivery::Confirmed
}

/// Whether `parent` has accepted the invalidation; `None`: it has failed, and may accept it later.
async fn send_change(core: &Core, parent: &Arc<Upstream>, change: &Change) -> Option<bool> {
    let mut lines = RequestHeaderLines::default();
    lines.push(&header::HOST, &parent.authority);
    core.edge
        .shield_protocol
        .as_ref()?
        .write_request(&HopRequest::for_message(HopKind::Invalidation, &change.site), &mut lines);
    lines.push(&UNCOUNTED, &COUNTED_BY_PEER);
    lines.extend(
        change
            .keys
            .iter()
            .filter_map(|key| Some((KEY, HeaderValue::from_bytes(key.as_bytes()).ok()?))),
    );
    lines.extend(change.groups.iter().map(|groups| (CACHE_GROUP_INVALIDATION, groups.clone())));
    let request = OriginRequest { method: Method::OPTIONS, ..OriginRequest::get("*", lines) };
    // Bypass the breaker: a parent that is about to recover must not keep the old response.
    let call = parent.guard.admit_unreported(parent.guard.call_key((), "*"));
    let response = send_subrequest(parent, call, request, RETRY_TIMEOUT, core.index, &core.tasks)
        .await
        .ok()?;
    (!response.status().is_server_error()).then(|| is_from_shield(response.headers()))
}
