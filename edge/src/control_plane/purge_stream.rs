//! Follows the change stream of one control replica: applies changes in order and acknowledges
//! them. Site changes are applied in batches, which purges overtake ([`batching`]).
//!
//! The cursor survives a change of replica: the edge sends the next replica the cursor of the last
//! applied change and continues from there. It survives a restart only with a disk; otherwise the
//! cache is empty then, and the stream starts at the head of the log.
//!
//! The edge switches replicas when the stream fails, times out, or ends with a request to leave. It
//! also does so if the stream lacks changes that a ping or heartbeat has reported: the replica may
//! be partitioned from the others without knowing it. And it moves to a replica that saves a long way.
//!
//! # Invariants
//! - A cursor is stored and acknowledged only after every change up to it has been applied.
//! - After an upgrade, nothing new is acknowledged while the old process, which gets no purges,
//!   still takes requests.
//! - Until the stream first catches up, the edge may have missed purges of earlier fetches. It
//!   drops all of these fetches at that point.
//! - The wire format limits the memory of a frame, and `meridian_edge_cache::purge::staleness` that of the
//!   cursors.

mod acks;
mod batch;
mod batching;
mod resets;
mod restore;

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use meridian_config::units::NodeName;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_control_node::sys::handover::{self, Step};
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::{Bye, ByeReason, Frame, FrameDecoder, Mode};
use meridian_control_wire::operation::{Ack, Pong};
use meridian_edge_cache::purge::control_lag::SyncPoint;
use meridian_edge_proxy::site::purger::IncomingPurge;
use meridian_edge_proxy::state::Edge;
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{error, info, warn};

use crate::control_plane::peer_updates::PEERS_KEY;
use crate::control_plane::purge_stream::batch::Batch;
use crate::control_plane::purge_stream::resets::SiteResets;
use crate::control_plane::replica_connection::{
    CALL_TIMEOUT, EdgeCredentials, Replica, ReplicaConnection, ReplicaError,
};
use crate::control_plane::replica_distances::ReplicaDistances;
use crate::control_plane::replica_rotation::ReplicaRing;
use crate::control_plane::site_updates::{RouteDeclaration, SiteRegistry};

/// Backoff between two streams.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Backoff before a move to a faster replica.
const MIN_MOVE_DELAY: Duration = Duration::from_secs(1);
const MAX_MOVE_DELAY: Duration = Duration::from_secs(30);
/// Max reconnect delay that a replica may request.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(30);
/// The stream times out after this many heartbeat intervals without data, but not before
/// [`CALL_TIMEOUT`].
const MAX_MISSED_HEARTBEATS: u32 = 4;
/// Upper limit for the heartbeat interval that a replica announces.
const MAX_HEARTBEAT: Duration = Duration::from_secs(60);
/// The journal keeps the lineage among the registers, for a restart without the control plane. No
/// real key has a space.
const LINEAGE_KEY: &str = " lineage";

/// The stream and its progress.
pub(crate) struct ChangeStream {
    edge: Arc<Edge>,
    pub(super) registry: Arc<SiteRegistry>,
    progress: Mutex<Progress>,
    /// Held while a batch changes the sites.
    applying: Arc<AsyncMutex<()>>,
    /// The edge leaves a stream that has lagged for longer than this.
    lag_timeout: Duration,
}

#[derive(Default)]
struct Progress {
    /// All changes up to this cursor are applied; `None`: the stream has not caught up yet.
    cursor: Option<Cursor>,
    /// Configuration keys received since the last purge, or since the start of the stream while it
    /// is catching up.
    received_keys: BTreeSet<String>,
    heartbeat: Duration,
    /// Set in `ap` mode: each replica has its own order of purges, so the cursors from several
    /// replicas are merged.
    merges_cursors: bool,
    /// Start of the stream, or its last change.
    last_progress: Option<Instant>,
    /// After a restore: the leading entries of the new log that the edge had already applied.
    shared_entries: u64,
    resets: SiteResets,
}

impl Progress {
    /// The new cursor once everything up to `cursor` is applied.
    fn merge_cursor(&self, cursor: Cursor) -> Cursor {
        match &self.cursor {
            Some(current) if self.merges_cursors => current.merge(&cursor),
            _ => cursor,
        }
    }
}

/// The replicas and the identity to use.
pub(crate) struct ControlAccess<'a> {
    pub(crate) replicas: &'a [Replica],
    pub(crate) distances: &'a ReplicaDistances,
    /// `None`: the edge is not registered now.
    pub(crate) identity: watch::Receiver<Option<Arc<EdgeCredentials>>>,
    /// Notified when a replica does not accept the identity.
    pub(crate) identity_rejected: &'a Notify,
}

/// One replica and the identity to use.
struct Session<'a> {
    replica: &'a Replica,
    distances: &'a ReplicaDistances,
    identity: &'a EdgeCredentials,
}

impl ChangeStream {
    pub(crate) fn new(
        edge: Arc<Edge>,
        registry: impl Into<Arc<SiteRegistry>>,
        lag_timeout: Duration,
    ) -> Self {
        let cursor = edge.journal.resume_state().map(|resumed| resumed.cursor.clone());
        let stored =
            edge.journal.resume_state().and_then(|resumed| resumed.registers.get(LINEAGE_KEY));
        if let Some(Ok(lineage)) = stored.cloned().map(serde_json::from_value) {
            edge.cursors.set_lineage(lineage);
        }
        restore::resume(&edge);
        let resets = SiteResets::resume(&edge);
        let progress = Mutex::new(Progress { cursor, resets, ..Progress::default() });
        Self { edge, registry: registry.into(), progress, applying: Arc::default(), lag_timeout }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Handles the response to a ping that was sent at `sent_at`. `declaration` is the
    /// `fail_closed` state of the routes that the ping reported.
    pub(crate) fn handle_pong(&self, pong: Pong, sent_at: Instant, declaration: RouteDeclaration) {
        let lease = pong.lease.map(|lease| Duration::from_millis(lease.ms));
        // The responding replica may itself lag behind the others by `stale_ms`.
        let synced_at = sent_at.checked_sub(Duration::from_millis(pong.stale_ms));
        let mut staleness = self.edge.staleness();
        if pong.stale_ms > 0 {
            staleness.on_replica_cursor(&pong.cursor, sent_at);
        }
        if let Some(at) = synced_at {
            staleness.on_pong(pong.cursor, SyncPoint { at, lease });
        }
        drop(staleness);
        self.update_disk_validity();
        self.registry.confirm_declaration(&self.edge, declaration);
    }

    /// The `fail_closed` state of the routes, to report in the next ping.
    pub(crate) fn next_declaration(&self) -> RouteDeclaration {
        self.registry.next_declaration()
    }

    /// All changes up to this cursor are applied; `None`: the stream has not caught up yet.
    pub(crate) fn cursor(&self) -> Option<Cursor> {
        self.progress().cursor.clone()
    }

    /// Follows one replica after the other, forever. Cancel-safe.
    pub(crate) async fn follow(&self, access: ControlAccess<'_>) -> ! {
        tokio::select! {
            biased;
            never = self.follow_replicas(access) => never,
            never = self.load_queued_code() => never,
        }
    }

    async fn follow_replicas(&self, mut access: ControlAccess<'_>) -> ! {
        let backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        let mut ring = ReplicaRing::new(access.replicas.len(), backoff, &mut rand::rng());
        // A silent replica that delayed the registration must not use up `control.ready_after`.
        if let Ok(identity) = access.identity.wait_for(Option::is_some).await
            && let Some(identity) = identity.as_ref()
            && let Some(index) =
                access.replicas.iter().position(|replica| replica.name == identity.replica)
        {
            ring.start_at(index);
        }
        let mut has_warned = false;
        let mut move_delay = Backoff::new(MIN_MOVE_DELAY, MAX_MOVE_DELAY);
        loop {
            let current =
                access.identity.wait_for(Option::is_some).await.map(|current| current.clone());
            let (Ok(Some(identity)), Some(replica)) = (current, access.replicas.get(ring.index()))
            else {
                pending::<!>().await; // the registrar has ended: the edge is stopping
            };
            let session = Session { replica, distances: access.distances, identity: &identity };
            let (acks, ack_receiver) = watch::channel(None);
            let mut got_data = false;
            let result = tokio::select! {
                result = self.read_stream(&session, &acks, &mut got_data) => result,
                never = self.acknowledge(&session, ack_receiver) => match never {},
                index = self.wait_for_better(&session, access.replicas, &mut move_delay) => {
                    ring.start_at(index);
                    continue;
                }
                _ = access.identity.changed() => continue, // registered again: use the new identity
            };
            self.edge.counters.stream_open.store(0, Ordering::Relaxed);
            if got_data {
                ring.record_success();
                has_warned = false;
            }
            let delay = match result {
                Ok(bye) => self.handle_bye(&access, &mut ring, &bye),
                Err(error) => {
                    if got_data || !std::mem::replace(&mut has_warned, true) {
                        let replica = replica.name.as_str();
                        warn!(replica, %error, came = got_data, "cannot receive purges and sites from the replica");
                    }
                    if error.is_identity_rejected() {
                        access.identity_rejected.notify_one();
                    }
                    self.edge.counters.rotations.fetch_add(1, Ordering::Relaxed);
                    ring.record_failure(&mut rand::rng())
                }
            };
            sleep(delay).await;
        }
    }

    /// Waits until another of `replicas` would bring purges sooner, and returns its index. Its stream
    /// may fail although it answers pings, so each move soon after another waits longer.
    async fn wait_for_better(
        &self,
        session: &Session<'_>,
        replicas: &[Replica],
        delay: &mut Backoff,
    ) -> usize {
        let started_at = sys::now();
        loop {
            sleep(sys::align_period(MIN_MOVE_DELAY)).await;
            if sys::now() > started_at + MAX_MOVE_DELAY {
                delay.reset();
            }
            let find_better = || {
                let is_ap = self.progress().merges_cursors;
                let name = session.distances.find_better(&session.replica.name, is_ap)?;
                replicas.iter().position(|replica| replica.name == name)
            };
            if self.cursor().is_none() || find_better().is_none() {
                continue;
            }
            sleep(delay.next_delay()).await;
            if let Some(index) = find_better() {
                return index;
            }
        }
    }

    /// Handles a graceful end of the stream. Returns the delay before the next stream.
    fn handle_bye(
        &self,
        access: &ControlAccess<'_>,
        ring: &mut ReplicaRing,
        bye: &Bye,
    ) -> Duration {
        info!(reason = bye.reason.as_str(), "the replica stopped sending purges and sites");
        let index_of = |name: &NodeName| {
            access.replicas.iter().position(|replica| replica.name == name.as_str())
        };
        let mut others: Vec<usize> = bye.alternatives.iter().filter_map(index_of).collect();
        let next = match bye.reason {
            // The replica itself is healthy.
            ByeReason::Slow | ByeReason::Replaced | ByeReason::Unregistered => ring.index(),
            ByeReason::Stopping | ByeReason::Broken | ByeReason::NoQuorum | ByeReason::Other => {
                self.edge.counters.rotations.fetch_add(1, Ordering::Relaxed);
                others.retain(|other| *other != ring.index());
                others.choose(&mut rand::rng()).copied().unwrap_or_else(|| ring.next_index())
            }
        };
        if bye.reason == ByeReason::Unregistered {
            access.identity_rejected.notify_one();
        }
        let retry_after = Duration::from_millis(bye.retry_after_ms).min(MAX_RETRY_AFTER);
        // The delay applies to this replica only: the edge may connect to another one earlier.
        // Jitter avoids a thundering herd.
        let delay = if next == ring.index() {
            retry_after
        } else {
            rand::rng().random_range(Duration::ZERO..=retry_after.min(MAX_PAUSE))
        };
        delay + ring.switch_to(next, &mut rand::rng())
    }

    /// Reads one stream to its end. `Ok`: the replica ended it gracefully, with a reconnect delay.
    async fn read_stream(
        &self,
        session: &Session<'_>,
        acks: &watch::Sender<Option<Ack>>,
        got_data: &mut bool,
    ) -> Result<Bye, ReplicaError> {
        let EdgeCredentials { id, secret, .. } = session.identity;
        drop(self.applying.lock().await); // the previous stream may have left a batch running
        if self.edge.counters.streams.load(Ordering::Relaxed) > 0 {
            handover::wait_for(Step::OldClosed).await; // resuming acknowledges the cursor
        }
        let mut connection = ReplicaConnection::open(session.replica).await?;
        let cursor = self.cursor();
        let mut body = connection
            .open_stream(&format!("/v1/edge/{id}/stream"), secret, cursor.as_ref())
            .await?;
        self.edge.counters.streams.fetch_add(1, Ordering::Relaxed);
        self.edge.counters.stream_open.store(1, Ordering::Relaxed);
        self.progress().last_progress = Some(self.edge.clock.mono());
        let mut decoder = FrameDecoder::default();
        let mut batch = Batch::default();
        loop {
            let idle_timeout =
                (self.progress().heartbeat * MAX_MISSED_HEARTBEATS).max(CALL_TIMEOUT);
            let batch_wait = self.compute_wait(&batch);
            let next = tokio::select! {
                next = timeout(batch_wait.unwrap_or(idle_timeout), body.frame()) => next,
                () = self.wait_until_lagging() => return Err(ReplicaError::Lagging(self.lag_timeout)),
            };
            let bye = match next {
                Ok(Some(chunk)) => {
                    let Ok(bytes) = chunk?.into_data() else { continue };
                    let frames = decoder.push(&bytes)?;
                    if frames.is_empty() {
                        // A large frame is on its way, which may take long on a narrow link.
                        self.progress().last_progress = Some(self.edge.clock.mono());
                    }
                    *got_data |= frames.iter().any(|frame| frame.cursor().is_some());
                    self.receive(&mut batch, frames, bytes.len()).await?
                }
                Ok(None) => return Err(ReplicaError::Ended),
                Err(_elapsed) if batch_wait.is_some() => self.apply_batch(&mut batch).await?,
                Err(_elapsed) => return Err(ReplicaError::IdleTimeout(idle_timeout)),
            };
            self.registry.apply_keyring_change(&self.edge);
            if self.edge.has_new_certificates() {
                self.install_certificates().await;
            }
            let cursor = self.cursor();
            acks.send_if_modified(|last| self.update_ack(last, cursor));
            if let Some(bye) = bye {
                return Ok(bye);
            }
        }
    }

    /// Installs new certificates before their change is acknowledged. Runs on a blocking thread,
    /// because it waits for the disk and must not stall heartbeats.
    async fn install_certificates(&self) {
        let edge = Arc::clone(&self.edge);
        if let Err(error) = sys::blocking(move || edge.install_certificates()).await {
            error!(%error, "cannot install certificates");
        }
    }

    /// Waits until the stream has lagged for too long without progress.
    async fn wait_until_lagging(&self) {
        loop {
            sleep(sys::align_period(self.lag_timeout / 4)).await;
            let now = self.edge.clock.mono();
            let last_progress = self.progress().last_progress;
            let Some(missing_since) = self.edge.staleness().missing_since() else { continue };
            // A stream that still delivers is catching up, however far behind it is.
            let since = last_progress.unwrap_or(missing_since).max(missing_since);
            if now.saturating_duration_since(since) > self.lag_timeout {
                return;
            }
        }
    }

    /// Updates `last` if there is a newer cursor to acknowledge.
    fn update_ack(&self, last: &mut Option<Ack>, cursor: Option<Cursor>) -> bool {
        let Some(cursor) = cursor else { return false };
        if last.as_ref().is_some_and(|ack| ack.cursor == cursor) {
            return false;
        }
        let epoch = self.edge.epochs.current();
        let applied_operations = self.edge.purger.applied_count();
        *last = Some(Ack { cursor, epoch, applied_operations });
        true
    }

    /// Applies a frame. For a site change, [`Self::apply_batch`] must already have swapped the
    /// sites. Returns the `Bye` if this is the last frame of the stream.
    fn apply_frame(&self, frame: Frame) -> Option<Bye> {
        let edge = &self.edge;
        let mut progress = self.progress();
        let is_progress = match &frame {
            Frame::Hello(_) | Frame::Lineage(_) | Frame::Bye(_) => false,
            // Bookmarks are also heartbeats, which a partitioned replica keeps sending.
            Frame::Bookmark { cursor } => {
                progress.cursor.as_ref() != Some(&progress.merge_cursor(cursor.clone()))
            }
            Frame::SnapBegin { .. }
            | Frame::SnapItem(_)
            | Frame::SnapEnd { .. }
            | Frame::Op { .. }
            | Frame::Config { .. } => true,
        };
        if is_progress {
            progress.last_progress = Some(edge.clock.mono());
        }
        match frame {
            Frame::Hello(hello) => {
                let heartbeat = Duration::from_millis(hello.heartbeat_ms);
                progress.heartbeat = heartbeat.min(MAX_HEARTBEAT);
                progress.merges_cursors = hello.mode == Mode::Ap;
                progress.received_keys.clear();
            }
            Frame::Lineage(lineage) => {
                let value = serde_json::to_value(&lineage).ok();
                edge.journal.record_register(LINEAGE_KEY, value.as_ref());
                edge.cursors.set_lineage(lineage);
            }
            // The log was restored from a backup. Only an edge that has kept up may keep its cache: one
            // that was stopped has missed purges, and takes the next arm.
            Frame::SnapBegin { restored: true, cursor, .. }
                if progress.cursor.is_some()
                    && edge.counters.caught_up.load(Ordering::Relaxed) == 1 =>
            {
                begin_restore(&self.edge, &mut progress, &cursor);
            }
            // The log no longer reaches back to this edge, so a summary replaces its purges.
            Frame::SnapBegin { purge_all, cursor, .. } => {
                edge.cursors.begin_snapshot(&cursor, edge.epochs.current(), purge_all);
                edge.purger.counters.snapshots.fetch_add(1, Ordering::Relaxed);
                if purge_all {
                    progress.merges_cursors = false; // everything older has been dropped
                    warn!(target: "event", "missed purges are no longer in the log; invalidating the whole cache");
                    edge.purger.purge_all();
                }
            }
            Frame::SnapItem(item) if item.seq.is_some_and(|seq| seq <= progress.shared_entries) => {
            }
            Frame::SnapItem(item) => {
                edge.cursors.end_interim();
                edge.purger.receive_purge(
                    &edge.sites,
                    &edge.journal,
                    IncomingPurge::Snapshot(&item),
                );
            }
            Frame::SnapEnd { cursor } => {
                edge.purger.forget_operations();
                let received_keys = std::mem::take(&mut progress.received_keys);
                progress.resets.retain_keys(&received_keys);
                self.retain_keys(received_keys);
                self.set_cursor(&mut progress, cursor);
            }
            Frame::Op { cursor, operation } => {
                // Keys before a purge were single changes, not the full list before a snapshot.
                if progress.cursor.is_some() {
                    progress.received_keys.clear();
                }
                // Announce the cursor first, so that a fetch with the new stamp requires this purge
                // of its parent.
                edge.cursors
                    .announce(&progress.merge_cursor(cursor.clone()), edge.epochs.current());
                edge.purger.receive_purge(
                    &edge.sites,
                    &edge.journal,
                    IncomingPurge::Logged(&operation),
                );
                self.advance_cursor(&mut progress, cursor);
            }
            Frame::Config { cursor, key, value } => {
                edge.secrets.apply(&key, value.as_ref());
                let is_new = progress.cursor.is_none();
                progress.resets.apply_key(edge, &key, value.as_ref(), is_new);
                edge.journal.record_register(&key, value.as_ref());
                progress.received_keys.insert(key);
                self.advance_cursor(&mut progress, cursor);
            }
            Frame::Bookmark { cursor } => {
                let received_keys = std::mem::take(&mut progress.received_keys);
                // The first bookmark ends the full list of keys that a new edge gets.
                if progress.cursor.is_none() {
                    self.retain_keys(received_keys);
                }
                self.set_cursor(&mut progress, cursor);
            }
            Frame::Bye(bye) => return Some(bye),
        }
        None
    }

    /// Removes all registers that are not in `keys`: the control plane has removed them.
    fn retain_keys(&self, mut keys: BTreeSet<String>) {
        self.registry.retain_keys(&self.edge, &keys);
        self.edge.secrets.retain_keys(&keys);
        keys.extend([LINEAGE_KEY, PEERS_KEY, restore::STAMP_KEY].map(str::to_owned));
        self.edge.journal.retain_registers(&keys);
    }

    /// Records that everything up to `cursor` is applied, unless the stream is still catching up.
    fn advance_cursor(&self, progress: &mut Progress, cursor: Cursor) {
        if progress.cursor.is_some() {
            self.set_cursor(progress, cursor);
        }
    }

    /// Records that everything up to `cursor` is applied.
    fn set_cursor(&self, progress: &mut Progress, cursor: Cursor) {
        let cursor = progress.merge_cursor(cursor);
        if progress.cursor.is_none() {
            self.edge.cursors.announce(&cursor, self.edge.epochs.current());
            // Purges from before the first cursor were never received, so anything cached earlier
            // must go.
            if self.edge.epochs.stamps_taken() > 0 || self.edge.journal.has_history() {
                self.edge.purger.purge_all();
            }
            self.mark_caught_up();
        }
        self.edge.cursors.mark_applied(&cursor, self.edge.epochs.current());
        self.edge.staleness().on_delivered(&cursor);
        self.edge.journal.record_cursor(&cursor);
        progress.cursor = Some(cursor);
        self.update_disk_validity();
    }

    /// Allows responses cached on disk before the restart, once all missed purges are applied.
    fn update_disk_validity(&self) {
        let edge = &self.edge;
        let Some(synced_at) = edge.staleness().synced_at() else { return };
        if edge.disk_validity.mark_synced() {
            self.mark_caught_up();
        }
        edge.journal.record_sync(synced_at, || edge.timestamp());
    }

    fn mark_caught_up(&self) {
        self.edge.lag.mark_registered();
        if self.edge.counters.caught_up.swap(1, Ordering::Relaxed) == 0 {
            info!(target: "event", "purges and sites are up to date");
        }
    }
}

/// Begins the snapshot of another log, which ends at `cursor`.
fn begin_restore(edge: &Edge, progress: &mut Progress, cursor: &Cursor) {
    let Some(own) = &progress.cursor else { return };
    // Begin the restore first, so that no fetch with a new stamp trusts a parent that is still in
    // the former log.
    progress.shared_entries =
        edge.cursors.begin_restore(own, cursor, edge.epochs.current(), edge.clock.mono());
    progress.merges_cursors = false;
    restore::begin(edge);
}

#[cfg(test)]
mod tests;
