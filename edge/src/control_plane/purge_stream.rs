//! Follows the change stream of one control replica: applies changes in order and acknowledges
//! them. Site changes are applied in batches, which purges overtake ([`batching`]).
//!
//! The cursor survives a change of replica: the edge sends the next replica the cursor of the last
//! applied change and continues from there. It survives a restart only with a disk; else the store
//! is empty then, and the stream starts at the present.
//!
//! The edge changes the replica when the stream fails, is silent, or ends with a request to leave.
//! It also does so if the stream lacks changes that a ping has reported: the replica may be
//! partitioned from the others without knowing it.
//!
//! # Invariants
//! - A cursor is stored and acknowledged only after every change up to it has been applied.
//! - Until the stream reaches the present for the first time, the edge may have missed purges of
//!   earlier fetches. It drops all of these at that moment.
//! - The wire format limits the memory of a frame, and [`crate::purge::staleness`] that of the
//!   cursors.

mod batch;
mod batching;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::BodyExt;
use meridian_config::units::NodeName;
use meridian_control_node::backoff::Backoff;
use meridian_control_node::sys;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::{Bye, ByeReason, Frame, FrameDecoder, Mode};
use meridian_control_wire::operation::{Ack, Pong};
use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, info, warn};

use crate::control_plane::purge_stream::batch::Batch;
use crate::control_plane::replica_connection::{
    CALL, CallError, Identity, Replica, ReplicaConnection,
};
use crate::control_plane::replica_rotation::Ring;
use crate::control_plane::site_updates::{Declared, SiteBook};
use crate::purge::control_lag::Fresh;
use crate::state::Edge;

/// Between two streams.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Upper limit for the pause that a replica may request.
const MAX_REST: Duration = Duration::from_secs(30);
/// The stream counts as silent after this many heartbeat intervals, but not before [`CALL`].
const HEARTBEATS: u32 = 4;
/// After an acknowledgement of at least this many purges, the next one waits this many times
/// longer: an acknowledgement costs both sides as much as a dozen purges.
const FLOOD: (u64, u32) = (8, 4);
/// Upper limit for the heartbeat interval that a replica announces.
const MAX_HEARTBEAT: Duration = Duration::from_secs(60);

/// The stream and its progress.
pub(crate) struct Stream {
    edge: Arc<Edge>,
    pub(super) book: Arc<SiteBook>,
    progress: Mutex<Progress>,
    /// Held while a batch changes the sites.
    applying: Arc<AsyncMutex<()>>,
    /// Pause between two acknowledgements, which combines the changes of that time.
    ack_pause: Duration,
    /// The edge leaves a stream that has been behind for longer.
    patience: Duration,
}

#[derive(Default)]
struct Progress {
    /// Everything up to it is applied; `None`: the stream has not reached the present yet.
    cursor: Option<Cursor>,
    /// Configuration keys received since the last purge; before the present is reached, since the
    /// start of the stream.
    reported: BTreeSet<String>,
    heartbeat: Duration,
    /// Each replica has its own order of purges, so the cursors of several replicas are merged.
    joins: bool,
    /// Start of the stream, or its last change.
    moved: Option<Instant>,
}

impl Progress {
    /// The new cursor once everything up to `cursor` is applied.
    fn joined(&self, cursor: Cursor) -> Cursor {
        match self.cursor.as_ref().filter(|_| self.joins) {
            Some(known) => known.joined(&cursor),
            None => cursor,
        }
    }
}

/// The replicas and the identity to use.
pub(crate) struct Access<'a> {
    pub(crate) replicas: &'a [Replica],
    /// `None`: the edge is not registered now.
    pub(crate) identity: watch::Receiver<Option<Arc<Identity>>>,
    /// Notified when a replica does not accept the identity.
    pub(crate) identity_rejected: &'a Notify,
}

/// One replica and the identity to use.
struct Session<'a> {
    replica: &'a Replica,
    identity: &'a Identity,
}

impl Stream {
    pub(crate) fn new(
        edge: Arc<Edge>,
        book: impl Into<Arc<SiteBook>>,
        ack_pause: Duration,
        patience: Duration,
    ) -> Self {
        let cursor = edge.journal.resumed().map(|resumed| resumed.cursor.clone());
        let progress = Mutex::new(Progress { cursor, ..Progress::default() });
        Self { edge, book: book.into(), progress, applying: Arc::default(), ack_pause, patience }
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// The replica has answered a ping that the edge sent at `asked`, with `told` as the state of
    /// its routes.
    pub(crate) fn answered(&self, pong: Pong, asked: Instant, reported: Declared) {
        let lease = pong.lease.map(|lease| Duration::from_millis(lease.ms));
        // Other replicas' purges may have been missing on that replica for `stale_ms`.
        let complete = asked.checked_sub(Duration::from_millis(pong.stale_ms));
        let mut staleness = self.edge.staleness();
        if pong.stale_ms > 0 {
            staleness.had(&pong.cursor, asked);
        }
        if let Some(at) = complete {
            staleness.answered(pong.cursor, Fresh { at, lease });
        }
        drop(staleness);
        self.look_at_gate();
        self.book.declared(&self.edge, reported);
    }

    /// The state of the routes for the next ping.
    pub(crate) fn to_declare(&self) -> Declared {
        self.book.to_declare()
    }

    /// Everything up to here is applied; `None`: the stream has not reached the present yet.
    pub(crate) fn cursor(&self) -> Option<Cursor> {
        self.progress().cursor.clone()
    }

    /// Follows one replica after the other, forever. Cancel-safe.
    pub(crate) async fn follow(&self, access: Access<'_>) -> Infallible {
        tokio::select! {
            biased;
            never = self.follow_replicas(access) => never,
            never = self.load_queued_code() => never,
        }
    }

    async fn follow_replicas(&self, mut access: Access<'_>) -> Infallible {
        let backoff = Backoff::new(MIN_PAUSE, MAX_PAUSE);
        let mut ring = Ring::new(access.replicas.len(), backoff, &mut rand::rng());
        let mut reported = false;
        loop {
            let known = access.identity.wait_for(Option::is_some).await.map(|known| known.clone());
            let (Ok(Some(identity)), Some(replica)) = (known, access.replicas.get(ring.at()))
            else {
                return pending().await; // the registrar has ended: the edge is stopping
            };
            let session = Session { replica, identity: &identity };
            let (acks, seen) = watch::channel(None);
            let mut came = false;
            let ended = tokio::select! {
                ended = self.read(&session, &acks, &mut came) => ended,
                never = self.acknowledge(&session, seen) => match never {},
                _ = access.identity.changed() => continue, // registered anew: use the new identity
            };
            self.edge.counters.stream_open.store(0, Ordering::Relaxed);
            if came {
                ring.answered();
                reported = false;
            }
            let pause = match ended {
                Ok(bye) => self.sent_away(&access, &mut ring, &bye),
                Err(error) => {
                    if came || !std::mem::replace(&mut reported, true) {
                        let replica = replica.name.as_str();
                        warn!(replica, %error, came, "change stream failed");
                    }
                    if error.doubts_identity() {
                        access.identity_rejected.notify_one();
                    }
                    self.edge.counters.rotations.fetch_add(1, Ordering::Relaxed);
                    ring.failed(&mut rand::rng())
                }
            };
            sleep(pause).await;
        }
    }

    /// The replica has ended its stream regularly. Returns the pause before the next stream.
    fn sent_away(&self, access: &Access<'_>, ring: &mut Ring, bye: &Bye) -> Duration {
        info!(reason = bye.reason.token(), "the replica ended the change stream");
        let named = |name: &NodeName| {
            access.replicas.iter().position(|replica| replica.name == name.as_str())
        };
        let mut others: Vec<usize> = bye.alternatives.iter().filter_map(named).collect();
        let next = match bye.reason {
            // The replica itself is healthy.
            ByeReason::Slow | ByeReason::Replaced | ByeReason::Unregistered => ring.at(),
            ByeReason::Stopping | ByeReason::Broken | ByeReason::NoQuorum | ByeReason::Other => {
                self.edge.counters.rotations.fetch_add(1, Ordering::Relaxed);
                others.retain(|other| *other != ring.at());
                others.choose(&mut rand::rng()).copied().unwrap_or_else(|| ring.next())
            }
        };
        if bye.reason == ByeReason::Unregistered {
            access.identity_rejected.notify_one();
        }
        let asked = Duration::from_millis(bye.retry_after_ms).min(MAX_REST);
        // The pause concerns this replica only: the edge may ask another one earlier. The jitter
        // keeps its edges from doing so all at once.
        let rest = if next == ring.at() {
            asked
        } else {
            rand::rng().random_range(Duration::ZERO..=asked.min(MAX_PAUSE))
        };
        rest + ring.sent_away(next, &mut rand::rng())
    }

    /// Reads one stream to its end. `Ok`: the replica said when to reconnect.
    async fn read(
        &self,
        session: &Session<'_>,
        acks: &watch::Sender<Option<Ack>>,
        came: &mut bool,
    ) -> Result<Bye, CallError> {
        let Identity { id, secret, .. } = session.identity;
        drop(self.applying.lock().await); // the previous stream may have left a batch running
        let mut connection = ReplicaConnection::open(session.replica).await?;
        let cursor = self.cursor();
        let mut body =
            connection.stream(&format!("/v1/edge/{id}/stream"), secret, cursor.as_ref()).await?;
        self.edge.counters.streams.fetch_add(1, Ordering::Relaxed);
        self.edge.counters.stream_open.store(1, Ordering::Relaxed);
        self.progress().moved = Some(self.edge.clock.mono());
        let (mut decoder, mut batch) = (FrameDecoder::default(), Batch::default());
        loop {
            let silence = (self.progress().heartbeat * HEARTBEATS).max(CALL);
            let batch_wait = self.compute_wait(&batch);
            let next = tokio::select! {
                next = timeout(batch_wait.unwrap_or(silence), body.frame()) => next,
                () = self.behind() => return Err(CallError::Behind(self.patience)),
            };
            let bye = match next {
                Ok(Some(piece)) => {
                    let Ok(bytes) = piece?.into_data() else { continue };
                    let frames = decoder.push(&bytes)?;
                    *came |= frames.iter().any(|frame| frame.cursor().is_some());
                    self.receive(&mut batch, frames, bytes.len()).await?
                }
                Ok(None) => return Err(CallError::Ended),
                Err(_elapsed) if batch_wait.is_some() => self.apply_batch(&mut batch).await?,
                Err(_elapsed) => return Err(CallError::Silent(silence)),
            };
            self.book.look_at_seal(&self.edge);
            if self.edge.has_new_certificates() {
                self.take_certificates().await;
            }
            let cursor = self.cursor();
            acks.send_if_modified(|last| self.note(last, cursor));
            if let Some(bye) = bye {
                return Ok(bye);
            }
        }
    }

    /// Shows new certificates before their change is acknowledged. Heartbeats share this thread, so another one
    /// reads them and waits for the disk.
    async fn take_certificates(&self) {
        let edge = Arc::clone(&self.edge);
        if let Err(error) = sys::blocking(move || edge.take_certificates()).await {
            error!(%error, "cannot install certificates");
        }
    }

    /// Waits until the stream has been behind for too long without a change.
    async fn behind(&self) {
        loop {
            sleep(self.patience / 4).await;
            let now = self.edge.clock.mono();
            let moved = self.progress().moved;
            let missing = self.edge.staleness().missing_since();
            let since = missing.max(moved).filter(|_| missing.is_some());
            if since.is_some_and(|since| now.saturating_duration_since(since) > self.patience) {
                return;
            }
        }
    }

    /// Updates `last` if there is a newer cursor to acknowledge.
    fn note(&self, last: &mut Option<Ack>, cursor: Option<Cursor>) -> bool {
        let Some(cursor) = cursor else { return false };
        if last.as_ref().is_some_and(|ack| ack.cursor == cursor) {
            return false;
        }
        let (epoch, applied_operations) = (self.edge.epochs.current(), self.edge.purges.applied());
        *last = Some(Ack { cursor, epoch, applied_operations });
        true
    }

    /// Applies a frame, after [`Self::apply_batch`] has applied its site change. `Some`: the last frame of the stream.
    fn apply(&self, frame: Frame) -> Option<Bye> {
        let edge = &self.edge;
        let mut progress = self.progress();
        let is_news = match &frame {
            Frame::Hello(_) | Frame::Bye(_) => false,
            Frame::Bookmark { cursor } => {
                progress.cursor.as_ref() != Some(&progress.joined(cursor.clone()))
            }
            Frame::SnapBegin { .. }
            | Frame::SnapItem(_)
            | Frame::SnapEnd { .. }
            | Frame::Op { .. }
            | Frame::Config { .. } => true,
        };
        if is_news {
            progress.moved = Some(edge.clock.mono());
        }
        match frame {
            Frame::Hello(hello) => {
                let heartbeat = Duration::from_millis(hello.heartbeat_ms);
                progress.heartbeat = heartbeat.min(MAX_HEARTBEAT);
                progress.joins = hello.mode == Mode::Ap;
                progress.reported.clear();
            }
            Frame::SnapBegin { purge_all, cursor } => {
                edge.cursors.begin_snapshot(&cursor, edge.epochs.current(), purge_all);
                edge.purges.counters.snapshots.fetch_add(1, Ordering::Relaxed);
                if purge_all {
                    progress.joins = false; // everything older has been dropped
                    warn!(target: "event", "missed purges are no longer in the log; invalidating the whole cache");
                    edge.purges.purge_all();
                }
            }
            Frame::SnapItem(item) => {
                edge.purges.purge(&edge.sites.load(), &item.selectors, item.soft);
            }
            Frame::SnapEnd { cursor } => {
                let reported = std::mem::take(&mut progress.reported);
                self.keep_only(&reported);
                self.reached(&mut progress, cursor);
            }
            Frame::Op { cursor, operation } => {
                if progress.cursor.is_some() {
                    progress.reported.clear();
                }
                edge.cursors.announce(&progress.joined(cursor.clone()), edge.epochs.current());
                edge.purges.apply(&edge.sites.load(), &operation);
                self.advance(&mut progress, cursor);
            }
            Frame::Config { cursor, key, value } => {
                edge.secrets.apply(&key, value.as_ref());
                edge.journal.told(&key, value.as_ref());
                progress.reported.insert(key);
                self.advance(&mut progress, cursor);
            }
            Frame::Bookmark { cursor } => {
                let reported = std::mem::take(&mut progress.reported);
                if progress.cursor.is_none() {
                    self.keep_only(&reported);
                }
                self.reached(&mut progress, cursor);
            }
            Frame::Bye(bye) => return Some(bye),
        }
        None
    }

    /// Removes all registers that are not in `keys`: the control plane has removed them.
    fn keep_only(&self, keys: &BTreeSet<String>) {
        self.book.keep_only(&self.edge, keys);
        self.edge.secrets.keep_only(keys);
        self.edge.journal.keep_only(keys);
    }

    /// Records that everything up to `cursor` is applied, unless the stream is still catching up.
    fn advance(&self, progress: &mut Progress, cursor: Cursor) {
        if progress.cursor.is_some() {
            self.reached(progress, cursor);
        }
    }

    /// Records that everything up to `cursor` is applied.
    fn reached(&self, progress: &mut Progress, cursor: Cursor) {
        let cursor = progress.joined(cursor);
        let is_first = progress.cursor.is_none();
        if is_first {
            self.edge.cursors.announce(&cursor, self.edge.epochs.current());
        }
        if is_first && (self.edge.epochs.taken() > 0 || self.edge.journal.has_old()) {
            self.edge.purges.purge_all();
        }
        if is_first {
            self.has_caught_up();
        }
        self.edge.cursors.passed(&cursor, self.edge.epochs.current());
        self.edge.staleness().passed(&cursor);
        self.edge.journal.passed(&cursor);
        progress.cursor = Some(cursor);
        self.look_at_gate();
    }

    /// Lets the edge use what is on its disk from before the restart, once it knows all purges.
    fn look_at_gate(&self) {
        let edge = &self.edge;
        let Some(complete) = edge.staleness().complete() else { return };
        if edge.disk_validity.caught_up() {
            self.has_caught_up();
        }
        edge.journal.complete(complete, || edge.moment());
    }

    fn has_caught_up(&self) {
        if self.edge.counters.attached.swap(1, Ordering::Relaxed) == 0 {
            info!(target: "event", "the change stream has caught up");
        }
    }

    /// Acknowledges the progress of the stream. A failed acknowledgement is not retried: the next
    /// one covers all earlier changes.
    async fn acknowledge(
        &self,
        session: &Session<'_>,
        mut seen: watch::Receiver<Option<Ack>>,
    ) -> Infallible {
        let mut connection = None;
        let mut backoff = Backoff::new(MIN_PAUSE * 2, MAX_PAUSE);
        let mut reported = self.edge.purges.applied();
        loop {
            if seen.changed().await.is_err() {
                return pending().await; // the stream has ended, and this task ends with it
            }
            loop {
                let Some(ack) = seen.borrow_and_update().clone() else { break };
                let is_kept = connection.is_some();
                match self.send_ack(session, &mut connection, &ack).await {
                    Ok(()) => {
                        self.edge.counters.acks.fetch_add(1, Ordering::Relaxed);
                        backoff.reset();
                        let (flood, times) = FLOOD;
                        let is_flood = ack.applied_operations.saturating_sub(reported) >= flood;
                        reported = ack.applied_operations;
                        sleep(self.ack_pause * if is_flood { times } else { 1 }).await;
                        break;
                    }
                    Err(error) if is_kept => {
                        debug!(%error, "idle control connection closed");
                        connection = None;
                    }
                    Err(error) => {
                        warn!(replica = session.replica.name, %error, "acknowledgement failed");
                        connection = None;
                        let pause = rand::rng().random_range(Duration::ZERO..=backoff.next_delay());
                        sleep(pause).await;
                    }
                }
            }
        }
    }

    async fn send_ack(
        &self,
        session: &Session<'_>,
        connection: &mut Option<ReplicaConnection>,
        ack: &Ack,
    ) -> Result<(), CallError> {
        let text: Bytes = serde_json::to_vec(ack)
            .map_err(|error| CallError::Unreadable(error.to_string()))?
            .into();
        let open = match connection {
            Some(open) => open,
            None => connection.insert(ReplicaConnection::open(session.replica).await?),
        };
        let Identity { id, secret, .. } = session.identity;
        let (status, body) = open.call(&format!("/v1/edge/{id}/ack"), secret, text).await?;
        if status.is_success() {
            Ok(())
        } else {
            Err(CallError::Refused {
                status,
                body: crate::control_plane::replica_connection::lossy(&body),
            })
        }
    }
}

#[cfg(test)]
mod tests;
