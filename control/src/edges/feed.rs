//! The streams to the edges: which changes each edge gets, and which it has applied.
//!
//! `api/edges.rs` checks who may open a stream.
//!
//! # Invariants
//! - One task per stream writes the log in order, starting at the edge's position: nothing is
//!   skipped, and a bookmark follows everything before it.
//! - The queue of each edge is limited in length and time. A slower edge must reconnect, and
//!   continues from its cursor. It never delays other edges.
//! - An edge has one stream: a new one ends the old one.

mod ap_sites;
mod leasing;
mod restore;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_config::control::Stream as Limits;
use meridian_config::units::NodeName;
use meridian_control_client::traces::tracer;
use meridian_control_node::response::Body;
use meridian_control_node::sys::{self, millis};
use meridian_control_node::trace_context::TraceContext;
use meridian_control_replication::ap::store::ApStore;
use meridian_control_replication::machine::build_frame;
use meridian_control_replication::store::{
    ControlStore, CursorState, LogPosition, OperationError, RecentFrames, Snapshot,
    is_sent_to_edges,
};
use meridian_control_wire::cursor::{Cursor, Position};
use meridian_control_wire::frame::{Bye, ByeReason, Frame, Hello};
use meridian_control_wire::site_history::{HISTORY_PREFIX, RESET_PREFIX};
use meridian_control_wire::wait::PurgeWait;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::edges::delivery::{DeliveryEvent, DeliveryTracker, Member};
use crate::edges::feed::ap_sites::{SiteTracker, wait_for_sites};
use crate::edges::leases::Leases;
use crate::edges::site_resets::read_reset;
use crate::metrics::ControlMetrics;

/// Purges whose progress and latency at each edge are remembered.
const TRACKED_PURGES: usize = 1_024;

/// Max entries per read from disk.
const PAGE_SIZE: usize = 1_000;

/// A batch with at least this many changes is a burst, and doubles the batch delay.
const BURST_THRESHOLD: u64 = 8;

/// How soon an edge may reconnect after a `bye`.
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// All streams of a replica.
#[derive(Debug)]
pub(crate) struct Broadcaster {
    store: Arc<dyn ControlStore>,
    /// The store of the sites' histories.
    config_store: Arc<dyn ControlStore>,
    /// The store of the sites, if it differs from `store`.
    site_store: Option<Arc<ApStore>>,
    server: NodeName,
    limits: Limits,
    metrics: Arc<ControlMetrics>,
    streams: Mutex<BTreeMap<NodeName, oneshot::Sender<ByeReason>>>,
    progress: Mutex<DeliveryTracker>,
    leases: Mutex<Leases>,
    /// Notified whenever an edge acknowledges a position.
    acks: watch::Sender<u64>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Broadcaster {
    /// Creates a broadcaster for the log of `store`. Sites come from `site_store` if it is set.
    pub(crate) fn new(
        store: Arc<dyn ControlStore>,
        config_store: Arc<dyn ControlStore>,
        site_store: Option<Arc<ApStore>>,
        server: NodeName,
        limits: Limits,
        lease: Duration,
        metrics: Arc<ControlMetrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            store,
            config_store,
            site_store,
            server,
            limits,
            metrics,
            streams: Mutex::default(),
            progress: Mutex::new(DeliveryTracker::new(TRACKED_PURGES)),
            leases: Mutex::new(Leases::new(lease)),
            acks: watch::Sender::new(0),
            tasks: TaskTracker::new(),
            shutdown: CancellationToken::new(),
        })
    }

    /// Closes all edge streams.
    pub(crate) fn close(&self) {
        self.shutdown.cancel();
        self.tasks.close();
    }

    /// Waits until every stream has sent its `bye`.
    pub(crate) async fn close_and_wait(&self) {
        self.close();
        self.tasks.wait().await;
    }

    /// Locks the positions of the edges. Never held across an await.
    pub(crate) fn progress(&self) -> MutexGuard<'_, DeliveryTracker> {
        self.progress.lock()
    }

    /// Forgets the positions of all edges, because entries were renumbered.
    pub(crate) fn reset_positions(&self) {
        self.progress().clear();
        self.notify_waiters();
    }

    fn notify_waiters(&self) {
        self.acks.send_modify(|count| *count = count.wrapping_add(1));
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<NodeName, oneshot::Sender<ByeReason>>> {
        self.streams.lock()
    }

    /// Forgets an edge that registered again or was removed, and ends its stream.
    pub(crate) fn remove_edge(&self, edge: &str, reason: ByeReason) {
        self.progress().forget(edge);
        self.leases().forget(edge);
        let stream = self.streams().remove(edge);
        if stream.is_some_and(|stream| stream.send(reason).is_err()) {
            tracing::debug!(edge, "its stream has ended already");
        }
    }

    /// Records that `edge` has applied everything up to `cursor`, if it belongs to this history.
    pub(crate) async fn record_ack(
        &self,
        edge: &NodeName,
        cursor: &Cursor,
    ) -> Result<bool, OperationError> {
        let numbering = self.store.numbering();
        let CursorState::Known(seq) = self.store.cursor_state(cursor).await? else {
            return Ok(false);
        };
        self.record_position(edge, LogPosition { numbering, seq }, sys::now());
        Ok(true)
    }

    /// Records that `edge` has applied everything up to the entry at `position`. An outdated numbering
    /// is ignored, as the edge will report again.
    pub(crate) fn record_position(
        &self,
        edge: &NodeName,
        position: LogPosition,
        now: Instant,
    ) -> bool {
        let delivered = {
            let mut progress = self.progress(); // lock first: it is cleared after a renumbering
            let numbering = self.store.numbering();
            // An odd value means that a renumbering is in progress.
            if numbering != position.numbering || !numbering.is_multiple_of(2) {
                return false;
            }
            progress.record_ack(edge, position.seq, now)
        };
        record_spans(delivered);
        self.notify_waiters();
        true
    }

    /// Traces when each edge applies the entry `seq`, if the trace of its request is sampled.
    pub(crate) fn trace_delivery(
        &self,
        parent: Option<TraceContext>,
        seq: u64,
        requested_at: Instant,
    ) {
        if let Some(trace) = parent.filter(|trace| trace.is_sampled() && tracer().is_some()) {
            let delivered = self.progress().trace(seq, trace, requested_at, sys::now());
            record_spans(delivered);
        }
    }

    /// Whether sites are in the same log as purges, so that edges acknowledge both together.
    pub(crate) fn has_sites_in_log(&self) -> bool {
        self.site_store.is_none()
    }

    /// Where to start the stream of an edge with this `cursor`.
    pub(crate) async fn resolve_start(
        &self,
        cursor: Option<Cursor>,
    ) -> Result<StreamStart, OperationError> {
        if let Some(site_store) = &self.site_store {
            site_store.catch_up().await?; // an edge from another replica must not get older sites
        }
        let Some(cursor) = cursor else { return Ok(StreamStart::Empty) };
        let numbering = self.store.numbering();
        Ok(match self.store.cursor_state(&cursor).await? {
            CursorState::Known(seq) => StreamStart::After(LogPosition { numbering, seq }, cursor),
            CursorState::Foreign => StreamStart::Foreign(cursor),
        })
    }

    /// Waits until the purge at `position` satisfies `wait`, until `timeout` elapses, or until
    /// entries are renumbered.
    pub(crate) async fn wait_for_delivery(
        &self,
        wait: &PurgeWait,
        position: LogPosition,
        members: impl Fn() -> Vec<Member>,
        timeout: Duration,
    ) {
        let mut acks = self.acks.subscribe();
        let seq = position.seq;
        let wait = async {
            loop {
                let members = members();
                let reached = self.is_delivered(wait, seq, &members);
                if reached || self.store.numbering() != position.numbering {
                    return;
                }
                tokio::select! {
                    acks = acks.changed() => if acks.is_err() { return },
                    () = self.wait_for_lease_expiry(wait, seq, &members) => {}
                }
            }
        };
        // Cancel safe: the caller checks the positions itself.
        tokio::select! {
            () = wait => {}
            () = tokio::time::sleep(timeout) => {}
            () = self.shutdown.cancelled() => {}
        }
    }

    /// Opens the stream of `edge`, starting at `from`.
    pub(crate) fn open_stream(self: &Arc<Self>, edge: NodeName, from: StreamStart) -> Body {
        let queue = usize::try_from(self.limits.queue.get()).unwrap_or(usize::MAX);
        let (sender, receiver) = mpsc::channel(queue);
        let (close_tx, close_rx) = oneshot::channel();
        let final_chunk = Arc::new(OnceLock::new());
        drop(self.streams().insert(edge.clone(), close_tx)); // dropping the sender ends the old stream
        let numbering = match &from {
            StreamStart::After(position, _) => position.numbering,
            StreamStart::Empty | StreamStart::Foreign(_) => self.store.numbering(),
        };
        let sent_seq = self.store.state().last;
        let writer = StreamWriter {
            numbering,
            broadcaster: Arc::clone(self),
            edge,
            sender,
            close_rx,
            sites: self.site_store.as_ref().map(SiteTracker::new),
            sent_seq,
            reported: None,
            unconfirmed: None,
            incarnation: None,
            last_sent_at: sys::now(),
            batch_delay: self.limits.batch_delay.get(),
        };
        let cell = Arc::clone(&final_chunk);
        self.tasks.spawn(async move {
            let gauge = writer.broadcaster.metrics.streams.clone();
            gauge.inc();
            writer.run(from, cell).await;
            gauge.dec();
        });
        Body::Stream(receiver, final_chunk)
    }

    fn hello_frame(&self) -> Frame {
        let state = self.store.state();
        Frame::Hello(Hello {
            server: self.server.clone(),
            mode: self.store.mode(),
            incarnation: state.incarnation,
            low_water: Position::from_seq(state.low_water),
            heartbeat_ms: millis(self.limits.heartbeat.get()),
        })
    }
}

/// Records a trace span for each delivered change.
fn record_spans(delivered: Vec<DeliveryEvent>) {
    let Some(tracer) = tracer() else { return };
    for DeliveryEvent { trace, edge, latency } in delivered {
        let mut span = tracer.record_past_span("deliver", trace, latency);
        span.set_attribute("meridian.edge", edge.to_string());
    }
}

/// Where a stream begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StreamStart {
    /// The edge's cache is empty.
    Empty,
    /// The edge has applied everything up to this entry. Its cursor may be ahead of this replica.
    After(LogPosition, Cursor),
    /// The edge's cached responses belong to another history.
    Foreign(Cursor),
}

/// The task of one stream.
struct StreamWriter {
    broadcaster: Arc<Broadcaster>,
    edge: NodeName,
    sender: mpsc::Sender<Bytes>,
    close_rx: oneshot::Receiver<ByeReason>,
    /// Sends sites that are not in the log.
    sites: Option<SiteTracker>,
    /// The numbering of `sent_seq` and `reported`.
    numbering: u64,
    /// Everything up to this entry was sent, or is not needed.
    sent_seq: u64,
    /// The last entry whose cursor was sent.
    reported: Option<u64>,
    /// The edge's first cursor and when it arrived, until it is known whether the replicas have all
    /// its operations.
    unconfirmed: Option<(Cursor, Instant)>,
    /// The incarnation whose lineage was sent.
    incarnation: Option<u64>,
    /// When data was last sent.
    last_sent_at: Instant,
    /// How long after a send further changes are batched.
    batch_delay: Duration,
}

/// Why a stream ends; `None` if the edge has disconnected.
type EndReason = Option<ByeReason>;

impl StreamWriter {
    async fn run(mut self, from: StreamStart, final_chunk: Arc<OnceLock<Bytes>>) {
        let Err(end_reason) = self.stream_changes(from).await;
        if let Some(reason) = end_reason {
            self.broadcaster.metrics.count_bye(reason);
            tracing::info!(edge = %self.edge, reason = reason.as_str(), "stopped sending purges and sites to an edge");
            let bye = Bye {
                reason,
                retry_after_ms: millis(sys::jittered(RECONNECT_DELAY)),
                alternatives: Vec::new(),
            };
            drop(final_chunk.set(Frame::Bye(bye).to_bytes().into()));
        }
        // Set before the channel closes, so that the reader of the channel finds it.
        drop(final_chunk);
        drop(self.sender);
    }

    async fn stream_changes(&mut self, from: StreamStart) -> Result<!, EndReason> {
        let mut first = self.broadcaster.hello_frame().to_bytes();
        self.write_lineage(&mut first);
        match from {
            StreamStart::Empty => self.write_initial_state(&mut first).await?,
            StreamStart::After(position, cursor) => {
                // An edge reports only positions that it has applied.
                self.broadcaster.record_position(&self.edge, position, sys::now());
                self.sent_seq = position.seq;
                self.unconfirmed = Some((cursor, sys::now()));
            }
            StreamStart::Foreign(cursor) => {
                tracing::warn!(edge = %self.edge, "the edge has the purges of another log: it must \
                    revalidate its whole cache");
                self.send_restore(&cursor, &mut first).await?;
            }
        }
        self.enqueue(first).await?;
        loop {
            self.revert_lost_operations().await?;
            self.send_changed_sites().await?;
            match self.broadcaster.store.recent(self.sent_seq) {
                RecentFrames::Frames(frames, seq) => {
                    #[cfg(feature = "simulation")]
                    self.send_early_bookmark(seq).await?;
                    self.send(frames.concat()).await?;
                    let is_burst = seq.saturating_sub(self.sent_seq) >= BURST_THRESHOLD;
                    self.batch_delay =
                        self.broadcaster.limits.batch_delay.get() * if is_burst { 2 } else { 1 };
                    self.sent_seq = seq;
                    self.reported = Some(seq);
                }
                // The edge is further behind than the frames in memory reach.
                RecentFrames::Older => self.send_page().await?,
                RecentFrames::UpToDate => self.wait_for_changes().await?,
            }
        }
    }

    /// Writes the sites and the current position, for an empty edge.
    async fn write_initial_state(&mut self, out: &mut Vec<u8>) -> Result<(), EndReason> {
        // The edge's cursor stays at the beginning until all sites are sent.
        let beginning = self.broadcaster.store.cursor(0);
        self.write_sites(&beginning, out);
        self.write_resets(&beginning, out).await
    }

    fn write_sites(&mut self, cursor: &Cursor, out: &mut Vec<u8>) {
        match &mut self.sites {
            Some(tracker) => write_site_frames(tracker.take_all(), cursor, out),
            None => write_site_frames(self.broadcaster.store.sites(self.sent_seq), cursor, out),
        }
    }

    /// Writes the last reset of each site in the log. A [`SiteTracker`] has those of its sites.
    async fn write_resets(&self, cursor: &Cursor, out: &mut Vec<u8>) -> Result<(), EndReason> {
        if self.sites.is_some() {
            return Ok(());
        }
        for (key, current) in self.broadcaster.store.sites(self.sent_seq) {
            let Some(site) = key.strip_prefix("site/") else { continue };
            let read = self.broadcaster.config_store.register(&format!("{HISTORY_PREFIX}{site}"));
            let history = read.await.map_err(|_unreadable| Some(ByeReason::Broken))?;
            let Some(history) = history.as_ref().and_then(|stored| stored.value.as_ref()) else {
                continue;
            };
            if let Some(reset) = read_reset(&[history], current.as_ref()) {
                write_site_frames([(format!("{RESET_PREFIX}{site}"), Some(reset))], cursor, out);
            }
        }
        Ok(())
    }

    /// If sites are not in the log, sends those that changed since the last call.
    async fn send_changed_sites(&mut self) -> Result<(), EndReason> {
        let Some(tracker) = &mut self.sites else { return Ok(()) };
        let mut out = Vec::new();
        let changes = tracker.take_changes();
        write_site_frames(changes, &self.broadcaster.store.cursor(self.sent_seq), &mut out); // does not advance the edge's cursor
        self.send(out).await
    }

    /// Sends one page of entries from disk, or a snapshot if they were compacted.
    async fn send_page(&mut self) -> Result<(), EndReason> {
        let mut out = Vec::new();
        match self.broadcaster.store.entries(self.sent_seq, PAGE_SIZE).await {
            Ok(entries) => {
                let mut seq = self.sent_seq;
                for entry in entries {
                    seq = entry.seq;
                    let cursor = self.broadcaster.store.cursor(seq);
                    build_frame(entry, cursor).write(&mut out);
                }
                if seq == self.sent_seq {
                    return Err(Some(ByeReason::Broken)); // entries are missing
                }
                self.send(out).await?;
                self.sent_seq = seq;
                self.reported = Some(seq);
                Ok(())
            }
            // It is also further behind than the log on disk reaches.
            Err(OperationError::Compacted { .. }) => self.send_snapshot(out).await,
            Err(_) => Err(Some(ByeReason::Broken)),
        }
    }

    async fn send_snapshot(&mut self, mut out: Vec<u8>) -> Result<(), EndReason> {
        let Snapshot { at: seq, items } = self.broadcaster.store.snapshot(self.sent_seq);
        let edge_cursor = self.broadcaster.store.cursor(self.sent_seq);
        self.sent_seq = seq;
        self.write_sites(&edge_cursor, &mut out);
        self.write_resets(&edge_cursor, &mut out).await?;
        let cursor = self.broadcaster.store.cursor(seq);
        let purge_all = items.is_none();
        Frame::SnapBegin { cursor: cursor.clone(), purge_all, restored: false }.write(&mut out);
        self.broadcaster.metrics.snapshots.inc();
        for batch in items.unwrap_or_default().chunks(PAGE_SIZE) {
            for item in batch {
                Frame::SnapItem(item.clone()).write(&mut out);
            }
            self.send(std::mem::take(&mut out)).await?;
        }
        Frame::SnapEnd { cursor }.write(&mut out);
        self.send(out).await?;
        self.reported = Some(seq);
        Ok(())
    }

    /// Waits for changes, and sends a heartbeat when there are none.
    async fn wait_for_changes(&mut self) -> Result<(), EndReason> {
        let mut last = self.broadcaster.store.watch_last();
        // The edge can acknowledge only a cursor that it was sent.
        if self.reported != Some(self.sent_seq) {
            self.send_bookmark().await?;
        }
        let seq = self.sent_seq;
        let idle_for = sys::now().duration_since(self.last_sent_at);
        let period = self.broadcaster.limits.heartbeat.get();
        let heartbeat = period.saturating_sub(idle_for).min(sys::align_period(period));
        let has_changes = tokio::select! {
            has_changes = tokio::time::timeout(heartbeat, last.wait_for(|last| *last > seq)) => has_changes.is_ok(),
            () = wait_for_sites(&mut self.sites) => true,
            () = self.sender.closed() => return Err(None),
            reason = &mut self.close_rx => return Err(Some(reason.unwrap_or(ByeReason::Replaced))),
            () = self.broadcaster.shutdown.cancelled() => return Err(Some(ByeReason::Stopping)),
        };
        if !has_changes {
            return self.send_bookmark().await;
        }
        // While many changes arrive, one large batch costs the edge less than many small ones.
        let delay = self.batch_delay.saturating_sub(sys::now().duration_since(self.last_sent_at));
        tokio::select! {
            () = tokio::time::sleep(delay) => Ok(()),
            reason = &mut self.close_rx => Err(Some(reason.unwrap_or(ByeReason::Replaced))),
            () = self.broadcaster.shutdown.cancelled() => Err(Some(ByeReason::Stopping)),
        }
    }

    async fn send_bookmark(&mut self) -> Result<(), EndReason> {
        let cursor = self.broadcaster.store.cursor(self.sent_seq);
        self.send(Frame::Bookmark { cursor }.to_bytes()).await?;
        self.reported = Some(self.sent_seq);
        Ok(())
    }

    /// An injected fault, which the simulation must detect: sends the bookmark for `seq` before the
    /// entries that it covers.
    #[cfg(feature = "simulation")]
    async fn send_early_bookmark(&mut self, seq: u64) -> Result<(), EndReason> {
        if meridian_control_replication::fault_injection::is_active(
            meridian_control_replication::fault_injection::InjectedFault::BookmarkFirst,
        ) {
            let cursor = self.broadcaster.store.cursor(seq);
            self.send(Frame::Bookmark { cursor }.to_bytes()).await?;
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
        Ok(())
    }

    /// Writes the lineage of the log, if an incarnation has begun since the last call.
    fn write_lineage(&mut self, out: &mut Vec<u8>) {
        #[cfg(feature = "simulation")]
        if meridian_control_replication::fault_injection::is_active(
            meridian_control_replication::fault_injection::InjectedFault::NoLineage,
        ) {
            return;
        }
        let store = &self.broadcaster.store;
        let current = store.state().incarnation;
        if self.incarnation.replace(current) != Some(current)
            && let Some(lineage) = store.lineage()
        {
            Frame::Lineage(lineage).write(out);
        }
    }

    /// Sends frames, after the lineage that their cursors need.
    async fn send(&mut self, frames: Vec<u8>) -> Result<(), EndReason> {
        if frames.is_empty() {
            return Ok(());
        }
        let mut lineage = Vec::new();
        self.write_lineage(&mut lineage);
        self.enqueue(if lineage.is_empty() { frames } else { [lineage, frames].concat() }).await
    }

    /// Sends data as soon as the edge's queue has capacity.
    async fn enqueue(&mut self, bytes: Vec<u8>) -> Result<(), EndReason> {
        if self.broadcaster.store.numbering() != self.numbering {
            return Err(Some(ByeReason::Broken)); // the edge resumes from its cursor
        }
        let timeout = self.broadcaster.limits.send_timeout.get();
        self.last_sent_at = sys::now();
        // Cancelling loses this data together with the stream; the edge's cursor is before it.
        tokio::select! {
            sent = tokio::time::timeout(timeout, self.sender.send(bytes.into())) => match sent {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_gone)) => Err(None),
                Err(_elapsed) => Err(Some(ByeReason::Slow)),
            },
            reason = &mut self.close_rx => Err(Some(reason.unwrap_or(ByeReason::Replaced))),
            () = self.broadcaster.shutdown.cancelled() => Err(Some(ByeReason::Stopping)),
        }
    }
}

fn write_site_frames(
    sites: impl IntoIterator<Item = (String, Option<Value>)>,
    cursor: &Cursor,
    out: &mut Vec<u8>,
) {
    for (key, value) in sites {
        debug_assert!(is_sent_to_edges(&key) || key.starts_with(RESET_PREFIX));
        Frame::Config { cursor: cursor.clone(), key, value }.write(out);
    }
}
