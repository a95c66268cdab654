//! Copies cached responses to their new owners when an edge joins, is drained or stops.
//!
//! The edge that has the responses leads, because only it knows when it is done:
//!
//! 1. It reports its state to each sibling, and sends its [`tombstones`] ([`sender`]).
//! 2. It lists the keys that others own, and offers them in batches ([`offers`]).
//! 3. The new owner ([`receiver`]) fetches each key with [`crate::fetch::sibling`], and [`export`]
//!    answers that.
//! 4. It reports that it has finished. Until then, a miss at the new owner asks it first.
//!
//! # Invariants
//! - A handover destroys no copy: the sender keeps its own, and the receiver takes only what fits.
//! - The copies that stay get the notices of withdrawals and invalidations, also after a restart.

pub mod export;
mod offers;
pub(crate) mod receiver;
mod sender;
pub(crate) mod tombstones;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use meridian_control_node::backoff::Backoff;
use meridian_edge_upstream::siblings::Role;
use tokio::select;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::handover::sender::Sender;
use crate::state::{Core, Edge};

/// The delay before another attempt. The first ones mostly wait for a sibling's list of owners.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(60));
/// A stopping edge gives up after this many attempts in a row that move nothing: about 6 s.
const MAX_IDLE_ATTEMPTS: u32 = 8;
/// The time for the last report of a stopping edge.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a stopping edge waits for the current owners.
const PEERS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a starting edge waits for the notices of its siblings.
const NOTICES_TIMEOUT: Duration = Duration::from_secs(2);
const STALLED: &str = "handover_stalled";

/// Runs the handovers of this edge and its exchange of tombstones on `core`, until `stop`.
pub fn spawn_worker(core: &Arc<Core>, stop: CancellationToken) {
    if core.edge.shield_protocol.is_none() {
        return;
    }
    let core = Arc::clone(core);
    drop(core.tasks.clone().spawn(stop.run_until_cancelled_owned(async move {
        let with_siblings = async {
            if core.edge.handover.is_enabled() {
                tokio::join!(send_cache(&core), tombstones::notify_siblings(&core));
            }
        };
        tokio::join!(with_siblings, tombstones::poll_shields(&core));
    })));
}

/// Waits until the siblings have reported which responses on this edge's disk were withdrawn or
/// invalidated while it was stopped.
pub async fn wait_for_notices(edge: &Edge) {
    let has_siblings = !edge.peers.load().siblings.siblings.is_empty();
    if has_siblings && edge.handover.is_enabled() && edge.journal.has_history() {
        drop(timeout(NOTICES_TIMEOUT, edge.handover.has_notices.cancelled()).await);
    }
    edge.handover.has_notices.cancel();
}

/// Gives up this edge's URLs, and waits until their responses have moved or the timeout ends.
pub async fn leave(edge: &Edge) {
    tokio::join!(hand_over(edge), tombstones::wait_for_polls(edge));
}

async fn hand_over(edge: &Edge) {
    if !edge.handover.is_enabled() {
        return;
    }
    refresh_peers(edge).await;
    edge.peers.update(|roster| roster.is_leaving = true);
    let limit = edge.handover.timeout + REPORT_TIMEOUT;
    drop(timeout(limit, edge.handover.has_left.cancelled()).await);
}

/// The only edge that can take the cache may have been undrained since the last ping.
async fn refresh_peers(edge: &Edge) {
    let has_drained = edge.peers.load().siblings.siblings.iter().any(|it| !it.is_owner);
    if !has_drained || edge.counters.control_reachable.load(Relaxed) == 0 {
        return;
    }
    let mut needs_peers = edge.handover.needs_peers.subscribe();
    edge.handover.needs_peers.send_replace(true);
    drop(timeout(PEERS_TIMEOUT, needs_peers.wait_for(|is_needed| !is_needed)).await);
}

/// Whether this edge is drained and has moved its cache. `None`: handovers are off here, or at all
/// other owners.
pub fn has_handed_over(edge: &Edge) -> Option<bool> {
    let peers = edge.peers.load();
    let mut owners = peers.siblings.siblings.iter().filter(|it| it.is_owner).peekable();
    let is_refused = owners.peek().is_some() && owners.all(|it| it.contact.is_unsupported);
    (edge.handover.is_enabled() && !is_refused).then(|| edge.handover.is_retired.load(Relaxed))
}

async fn send_cache(core: &Arc<Core>) {
    let edge = &core.edge;
    let mut changes = edge.peers.watch_siblings();
    let mut sender = Sender::new(core);
    while edge.peers.load().siblings.role != Role::Leaving {
        select! {
            biased;
            _ = changes.changed() => {}
            () = send_until_supported(edge, &mut sender) => drop(changes.changed().await),
        }
    }
    let leaving = async {
        loop {
            select! {
                biased;
                _ = changes.changed() => {}
                () = send_before_stop(edge, &mut sender) => return,
            }
        }
    };
    drop(timeout(edge.handover.timeout, leaving).await);
    drop(timeout(REPORT_TIMEOUT, sender.report_unfinished()).await);
    edge.handover.has_left.cancel();
}

/// Keeps trying siblings that take no part. During an upgrade, that answer may come from the old
/// process after the new one has reported.
async fn send_until_supported(edge: &Edge, sender: &mut Sender<'_>) {
    let mut backoff = BACKOFF;
    loop {
        send_until_done(edge, sender).await;
        if !edge.peers.load().siblings.siblings.iter().any(|it| it.contact.is_unsupported) {
            return;
        }
        sleep(backoff.next_delay()).await;
    }
}

async fn send_until_done(edge: &Edge, sender: &mut Sender<'_>) {
    let started_at = edge.clock.mono();
    let mut backoff = BACKOFF;
    while let Err(cause) = sender.send_once().await {
        if edge.clock.mono() > started_at + edge.handover.timeout {
            let message = format!("cached responses do not reach their new owner: {cause}");
            edge.counters.problems.set(STALLED, "", Some(message));
        }
        sleep(backoff.next_delay()).await;
    }
    edge.counters.problems.set(STALLED, "", None);
}

async fn send_before_stop(edge: &Edge, sender: &mut Sender<'_>) {
    let mut backoff = BACKOFF;
    let mut idle_attempts = 0;
    loop {
        let moved_before = sender.count_moved();
        // Keep trying while a new edge is not listed yet: it may be the only one that can take the
        // cache.
        if sender.send_once().await.is_ok() && !edge.peers.load().siblings.expects_sibling {
            return;
        }
        idle_attempts += 1;
        if sender.count_moved() > moved_before {
            idle_attempts = 0;
            backoff.reset();
        } else if idle_attempts == MAX_IDLE_ATTEMPTS {
            return;
        }
        sleep(backoff.next_delay()).await;
    }
}
