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

mod beside;
mod leasing;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_config::control::Stream as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::response::Body;
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use meridian_control_node::trace_context::TraceContext;
use meridian_control_node::traces::tracer;
use meridian_control_wire::cursor::{Cursor, Position};
use meridian_control_wire::frame::{Bye, ByeReason, Frame, Hello};
use meridian_control_wire::wait::Wait;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::edges::delivery::{Delivered, Member, Progress};
use crate::edges::feed::beside::{Teller, changed};
use crate::edges::leases::Leases;
use crate::metrics::ControlMetrics;
use crate::replication::ap::store::ApStore;
use crate::replication::machine::frame_of;
use crate::replication::store::{
    ControlStore, CursorState, Denied, LogPosition, Recent, Snapshot, is_site,
};

/// Limit of entries in one read from disk.
const PAGE: usize = 1_000;

/// From this many changes at once, edges get fewer but larger batches.
const FLOOD: u64 = 8;

/// How soon an edge may reconnect after a `bye`.
const RETRY: Duration = Duration::from_millis(50);

/// All streams of a replica.
#[derive(Debug)]
pub(crate) struct Hub {
    store: Arc<dyn ControlStore>,
    /// Set if sites are in another store than `store`.
    beside: Option<Arc<ApStore>>,
    server: NodeName,
    limits: Limits,
    metrics: Arc<ControlMetrics>,
    streams: Mutex<BTreeMap<NodeName, oneshot::Sender<ByeReason>>>,
    progress: Mutex<Progress>,
    leases: Mutex<Leases>,
    /// Changes whenever an edge has applied more.
    moved: watch::Sender<u64>,
    tasks: TaskTracker,
    ending: CancellationToken,
}

impl Hub {
    /// Streams of `store`, and of another store for the sites if `beside` is set.
    pub(crate) fn new(
        store: Arc<dyn ControlStore>,
        beside: Option<Arc<ApStore>>,
        server: NodeName,
        limits: Limits,
        lease: Duration,
        metrics: Arc<ControlMetrics>,
    ) -> Arc<Self> {
        let tracked = usize::try_from(limits.tracked.get()).unwrap_or(usize::MAX);
        Arc::new(Self {
            store,
            beside,
            server,
            limits,
            metrics,
            streams: Mutex::default(),
            progress: Mutex::new(Progress::new(tracked)),
            leases: Mutex::new(Leases::new(lease)),
            moved: watch::Sender::new(0),
            tasks: TaskTracker::new(),
            ending: CancellationToken::new(),
        })
    }

    /// Closes all edge streams.
    pub(crate) fn close(&self) {
        self.ending.cancel();
        self.tasks.close();
    }

    /// Waits until every stream has sent its `bye`.
    pub(crate) async fn ended(&self) {
        self.close();
        self.tasks.wait().await;
    }

    /// Locks the positions of the edges. Never held across an await.
    pub(crate) fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock()
    }

    /// Forgets the positions of all edges, because entries were renumbered.
    pub(crate) fn renumbered(&self) {
        self.progress().clear();
        self.stir();
    }

    fn stir(&self) {
        self.moved.send_modify(|moves| *moves = moves.wrapping_add(1));
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<NodeName, oneshot::Sender<ByeReason>>> {
        self.streams.lock()
    }

    /// Forgets an edge that registered again or was removed, and ends its stream.
    pub(crate) fn forget(&self, edge: &str, reason: ByeReason) {
        self.progress().forget(edge);
        self.leases().forget(edge);
        let stream = self.streams().remove(edge);
        if stream.is_some_and(|stream| stream.send(reason).is_err()) {
            tracing::debug!(edge, "its stream has ended already");
        }
    }

    /// Records that `edge` has applied everything up to `cursor`, if it belongs to this history.
    pub(crate) async fn acked(&self, edge: &NodeName, cursor: &Cursor) -> Result<bool, Denied> {
        let numbering = self.store.numbering();
        let CursorState::Known(seq) = self.store.cursor_state(cursor).await? else {
            return Ok(false);
        };
        self.applied(edge, LogPosition { numbering, seq }, sys::now());
        Ok(true)
    }

    /// Records that `edge` has applied everything up to the entry at `place`. An outdated numbering
    /// is ignored, as the edge will report again.
    pub(crate) fn applied(&self, edge: &NodeName, place: LogPosition, now: Instant) -> bool {
        let delivered = {
            let mut progress = self.progress(); // cleared after the numbering has changed
            let numbering = self.store.numbering();
            if numbering != place.numbering || !numbering.is_multiple_of(2) {
                return false;
            }
            progress.acked(edge, place.seq, now)
        };
        record(delivered);
        self.stir();
        true
    }

    /// Records when each edge has applied the entry `seq`, if the trace of its order is recorded.
    pub(crate) fn trace(&self, order: Option<TraceContext>, seq: u64, ordered: Instant) {
        if let Some(trace) = order.filter(|trace| trace.is_sampled() && tracer().is_some()) {
            let delivered = self.progress().trace(seq, trace, ordered, sys::now());
            record(delivered);
        }
    }

    /// Whether edges get sites with the log of purges, and report both together.
    pub(crate) fn has_sites(&self) -> bool {
        self.beside.is_none()
    }

    /// Where to start the stream of an edge with this `cursor`.
    pub(crate) async fn start(&self, cursor: Option<Cursor>) -> Result<Start, Denied> {
        if let Some(beside) = &self.beside {
            beside.catch_up().await?; // an edge from another replica must not get older sites
        }
        let Some(cursor) = cursor else { return Ok(Start::Empty) };
        let numbering = self.store.numbering();
        Ok(match self.store.cursor_state(&cursor).await? {
            CursorState::Known(seq) => Start::After(LogPosition { numbering, seq }),
            CursorState::Foreign => Start::Foreign(cursor),
        })
    }

    /// Waits until the purge at `place` satisfies `wait`, until `patience` runs out, or until
    /// entries are renumbered.
    pub(crate) async fn reached(
        &self,
        wait: &Wait,
        place: LogPosition,
        members: impl Fn() -> Vec<Member>,
        patience: Duration,
    ) {
        let (mut moved, seq) = (self.moved.subscribe(), place.seq);
        let wait = async {
            loop {
                let members = members();
                let reached = self.has_reached(wait, seq, &members);
                if reached || self.store.numbering() != place.numbering {
                    return;
                }
                tokio::select! {
                    moved = moved.changed() => if moved.is_err() { return },
                    () = self.next_lapse(wait, seq, &members) => {}
                }
            }
        };
        // Cancel safe: the caller checks the positions itself.
        tokio::select! {
            () = wait => {}
            () = tokio::time::sleep(patience) => {}
            () = self.ending.cancelled() => {}
        }
    }

    /// Opens the stream of `edge`, starting at `from`.
    pub(crate) fn open(self: &Arc<Self>, edge: NodeName, from: Start) -> Body {
        let queue = usize::try_from(self.limits.queue.get()).unwrap_or(usize::MAX);
        let (pieces, taken) = mpsc::channel(queue);
        let (end, ended) = oneshot::channel();
        let last = Arc::new(OnceLock::new());
        drop(self.streams().insert(edge.clone(), end)); // dropping the sender ends the old stream
        let numbering = match &from {
            Start::After(place) => place.numbering,
            Start::Empty | Start::Foreign(_) => self.store.numbering(),
        };
        let at = self.store.state().last;
        let feeder = Feeder {
            numbering,
            hub: Arc::clone(self),
            edge,
            pieces,
            ended,
            sites: self.beside.as_ref().map(Teller::new),
            at,
            reported: None,
            spoke: sys::now(),
            gather: self.limits.batch_delay.get(),
        };
        let cell = Arc::clone(&last);
        self.tasks.spawn(async move {
            let gauge = feeder.hub.metrics.streams.clone();
            gauge.inc();
            feeder.run(from, cell).await;
            gauge.dec();
        });
        Body::Stream(taken, last)
    }

    fn hello(&self) -> Frame {
        let state = self.store.state();
        Frame::Hello(Hello {
            server: self.server.clone(),
            mode: self.store.mode(),
            incarnation: state.incarnation,
            low_water: Position::of(state.low_water),
            heartbeat_ms: millis(self.limits.heartbeat.get()),
        })
    }
}

/// Records changes that edges have applied.
fn record(delivered: Vec<Delivered>) {
    let Some(tracer) = tracer() else { return };
    for Delivered { trace, edge, took } in delivered {
        let mut span = tracer.ended("deliver", trace, took);
        span.set("meridian.edge", edge.to_string());
    }
}

/// Where a stream begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Start {
    /// The edge is empty.
    Empty,
    /// It has everything up to this entry.
    After(LogPosition),
    /// Its stored responses belong to another history.
    Foreign(Cursor),
}

/// The task of one stream.
struct Feeder {
    hub: Arc<Hub>,
    edge: NodeName,
    pieces: mpsc::Sender<Bytes>,
    ended: oneshot::Receiver<ByeReason>,
    /// Sends sites that are not in the log.
    sites: Option<Teller>,
    /// The numbering of `at` and `told`.
    numbering: u64,
    /// Everything up to this entry was sent, or is not needed.
    at: u64,
    /// The last entry whose cursor was sent.
    reported: Option<u64>,
    /// When data was last sent.
    spoke: Instant,
    /// How long to gather changes after that.
    gather: Duration,
}

/// Why a stream ends; `None` if the edge has left.
type Ended = Option<ByeReason>;

impl Feeder {
    async fn run(mut self, from: Start, last: Arc<OnceLock<Bytes>>) {
        let Err(ended) = self.feed(from).await;
        if let Some(reason) = ended {
            self.hub.metrics.byes(reason);
            tracing::info!(edge = %self.edge, reason = reason.token(), "change stream ended");
            let bye = Bye {
                reason,
                retry_after_ms: millis(sys::jittered(RETRY)),
                alternatives: Vec::new(),
            };
            drop(last.set(Frame::Bye(bye).to_bytes().into()));
        }
        // Set before the channel closes, so that the reader of the channel finds it.
        drop(last);
        drop(self.pieces);
    }

    async fn feed(&mut self, from: Start) -> Result<std::convert::Infallible, Ended> {
        let mut first = self.hub.hello().to_bytes();
        match from {
            Start::Empty => self.write_present(&mut first),
            Start::After(place) => {
                // An edge reports only positions that it has applied.
                self.hub.applied(&self.edge, place, sys::now());
                self.at = place.seq;
            }
            Start::Foreign(cursor) => {
                tracing::warn!(edge = %self.edge, "its cursor belongs to another history: it must \
                    invalidate its whole cache");
                self.write_reset(&cursor, &mut first);
            }
        }
        self.put(first).await?;
        loop {
            self.put_changed_sites().await?;
            match self.hub.store.recent(self.at) {
                Recent::Frames(frames, at) => {
                    #[cfg(feature = "simulation")]
                    self.put_bookmark_first(at).await?;
                    self.put(frames.concat()).await?;
                    let is_flood = at.saturating_sub(self.at) >= FLOOD;
                    self.gather = self.hub.limits.batch_delay.get() * if is_flood { 2 } else { 1 };
                    (self.at, self.reported) = (at, Some(at));
                }
                Recent::Older => self.put_page().await?,
                Recent::UpToDate => self.idle().await?,
            }
        }
    }

    /// Writes the sites and the current position, for an empty edge.
    fn write_present(&mut self, out: &mut Vec<u8>) {
        // Its cursor stays at the beginning until the snapshot is complete.
        let beginning = self.hub.store.cursor(0);
        self.write_sites(&beginning, out);
    }

    /// Writes an order to drop all stored responses, and the current state.
    fn write_reset(&mut self, theirs: &Cursor, out: &mut Vec<u8>) {
        self.write_sites(theirs, out); // its cursor does not move until the snapshot is complete
        let cursor = self.hub.store.cursor(self.at);
        Frame::SnapBegin { cursor: cursor.clone(), purge_all: true }.write(out);
        Frame::SnapEnd { cursor }.write(out);
        self.reported = Some(self.at);
    }

    fn write_sites(&mut self, cursor: &Cursor, out: &mut Vec<u8>) {
        match &mut self.sites {
            Some(teller) => write_each(teller.all(), cursor, out),
            None => write_each(self.hub.store.sites(self.at), cursor, out),
        }
    }

    /// Sends sites outside the log that have changed since.
    async fn put_changed_sites(&mut self) -> Result<(), Ended> {
        let Some(teller) = &mut self.sites else { return Ok(()) };
        let (mut out, changes) = (Vec::new(), teller.changes());
        write_each(changes, &self.hub.store.cursor(self.at), &mut out); // its cursor does not move
        self.put(out).await
    }

    /// Sends entries from disk, or a snapshot if they were removed.
    async fn put_page(&mut self) -> Result<(), Ended> {
        let mut out = Vec::new();
        match self.hub.store.entries(self.at, PAGE).await {
            Ok(entries) => {
                let mut at = self.at;
                for entry in entries {
                    at = entry.seq;
                    let cursor = self.hub.store.cursor(at);
                    frame_of(entry, cursor).write(&mut out);
                }
                if at == self.at {
                    return Err(Some(ByeReason::Broken)); // entries are missing
                }
                self.put(out).await?;
                (self.at, self.reported) = (at, Some(at));
                Ok(())
            }
            Err(Denied::Compacted { .. }) => self.put_snapshot(out).await,
            Err(_) => Err(Some(ByeReason::Broken)),
        }
    }

    async fn put_snapshot(&mut self, mut out: Vec<u8>) -> Result<(), Ended> {
        let Snapshot { at, items } = self.hub.store.snapshot(self.at);
        let theirs = self.hub.store.cursor(self.at);
        self.at = at;
        self.write_sites(&theirs, &mut out);
        let cursor = self.hub.store.cursor(at);
        let purge_all = items.is_none();
        Frame::SnapBegin { cursor: cursor.clone(), purge_all }.write(&mut out);
        self.hub.metrics.snapshots.inc();
        for some in items.unwrap_or_default().chunks(PAGE) {
            for item in some {
                Frame::SnapItem(item.clone()).write(&mut out);
            }
            self.put(std::mem::take(&mut out)).await?;
        }
        Frame::SnapEnd { cursor }.write(&mut out);
        self.put(out).await?;
        self.reported = Some(at);
        Ok(())
    }

    /// Waits for changes, and sends a heartbeat when there are none.
    async fn idle(&mut self) -> Result<(), Ended> {
        let mut last = self.hub.store.last();
        if self.reported != Some(self.at) {
            self.put_bookmark().await?;
        }
        let at = self.at;
        let silence = sys::now().duration_since(self.spoke);
        let heartbeat = self.hub.limits.heartbeat.get().saturating_sub(silence);
        let more = tokio::select! {
            more = tokio::time::timeout(heartbeat, last.wait_for(|last| *last > at)) => more.is_ok(),
            () = changed(&mut self.sites) => true,
            () = self.pieces.closed() => return Err(None),
            reason = &mut self.ended => return Err(Some(reason.unwrap_or(ByeReason::Replaced))),
            () = self.hub.ending.cancelled() => return Err(Some(ByeReason::Stopping)),
        };
        if !more {
            return self.put_bookmark().await;
        }
        // While many changes arrive, one large batch costs the edge less than many small ones.
        let pause = self.gather.saturating_sub(sys::now().duration_since(self.spoke));
        tokio::select! {
            () = tokio::time::sleep(pause) => Ok(()),
            reason = &mut self.ended => Err(Some(reason.unwrap_or(ByeReason::Replaced))),
            () = self.hub.ending.cancelled() => Err(Some(ByeReason::Stopping)),
        }
    }

    async fn put_bookmark(&mut self) -> Result<(), Ended> {
        let cursor = self.hub.store.cursor(self.at);
        self.put(Frame::Bookmark { cursor }.to_bytes()).await?;
        self.reported = Some(self.at);
        Ok(())
    }

    /// A fault for negative controls: confirms everything up to `at` before sending it.
    #[cfg(feature = "simulation")]
    async fn put_bookmark_first(&mut self, at: u64) -> Result<(), Ended> {
        if crate::replication::fault_injection::is(
            crate::replication::fault_injection::Broken::BookmarkFirst,
        ) {
            let cursor = self.hub.store.cursor(at);
            self.put(Frame::Bookmark { cursor }.to_bytes()).await?;
            tokio::time::sleep(RETRY).await;
        }
        Ok(())
    }

    /// Sends data as soon as the edge has room for it.
    async fn put(&mut self, bytes: Vec<u8>) -> Result<(), Ended> {
        if bytes.is_empty() {
            return Ok(());
        }
        if self.hub.store.numbering() != self.numbering {
            return Err(Some(ByeReason::Broken)); // it continues from its cursor
        }
        let patience = self.hub.limits.send_timeout.get();
        self.spoke = sys::now();
        // Cancelling loses this data together with the stream; the edge's cursor is before it.
        tokio::select! {
            sent = tokio::time::timeout(patience, self.pieces.send(bytes.into())) => match sent {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_gone)) => Err(None),
                Err(_elapsed) => Err(Some(ByeReason::Slow)),
            },
            reason = &mut self.ended => Err(Some(reason.unwrap_or(ByeReason::Replaced))),
            () = self.hub.ending.cancelled() => Err(Some(ByeReason::Stopping)),
        }
    }
}

fn write_each(
    sites: impl IntoIterator<Item = (String, Option<Value>)>,
    cursor: &Cursor,
    out: &mut Vec<u8>,
) {
    for (key, value) in sites {
        debug_assert!(is_site(&key));
        Frame::Config { cursor: cursor.clone(), key, value }.write(out);
    }
}
