//! Batches site changes, and the frames that follow them, so that they cost one swap of the sites.
//!
//! A purge overtakes the changes before it: it is applied on arrival, and again in stream order.
//! Only the second application is final. The changes may map the purge to another site or key, or
//! send requests to another origin, so it is neither acknowledged nor announced to other edges
//! before that.
//!
//! # Invariants
//! - The cursor does not move past a frame in a batch, so a dropped batch is sent again.
//! - A batch has at most [`MAX_SIZE`] bytes plus one chunk of the stream.

use std::sync::Arc;
use std::time::Duration;

use meridian_config::units::CODE_PREFIX;
use meridian_control_node::sys;
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::frame::{Bye, Frame};
use meridian_control_wire::rollout::ROLLOUT_PREFIX;
use meridian_edge_proxy::site::purger::IncomingPurge;
use tracing::error;

use crate::control_plane::function_updates::preload_code;
use crate::control_plane::purge_stream::ChangeStream;
use crate::control_plane::purge_stream::batch::{Batch, ReadyDelay};
use crate::control_plane::replica_connection::ReplicaError;

/// Max size of a batch in bytes: a quarter of the journal's write queue.
const MAX_SIZE: usize = 2 << 20;
/// How long a batch waits for data that is already on its way.
const MIN_WAIT: Duration = Duration::from_millis(1);
/// The max delay of a change, once the edge has caught up.
const MAX_WAIT: Duration = Duration::from_millis(100);
/// The delay between two batches, per configured site. Each swap copies the site table; this limits
/// that work to a small share of a core.
const DELAY_PER_SITE: Duration = Duration::from_micros(5);

fn changes_sites(frame: &Frame) -> bool {
    let Frame::Config { key, .. } = frame else { return false };
    ["site/", ROLLOUT_PREFIX, CODE_PREFIX].iter().any(|prefix| key.starts_with(prefix))
}

impl ChangeStream {
    /// Applies `frames`, which had `size` bytes, or adds them to `batch`. `Some`: the stream ends.
    pub(super) async fn receive(
        &self,
        batch: &mut Batch,
        frames: Vec<Frame>,
        size: usize,
    ) -> Result<Option<Bye>, ReplicaError> {
        let mut bye = None;
        for frame in frames {
            if batch.frames.is_empty() {
                // The usual way of a purge: no site change is waiting before it.
                if !changes_sites(&frame) {
                    bye = bye.or(self.apply_frame(frame));
                    continue;
                }
                batch.opened_at = Some(self.edge.clock.mono());
                batch.ready_delay = ReadyDelay::begin(&self.edge);
            }
            if let Frame::Op { operation, .. } = &frame {
                let edge = &self.edge;
                edge.purger.receive_purge(
                    &edge.sites,
                    &edge.journal,
                    IncomingPurge::Early(operation),
                );
            }
            let is_last = match &frame {
                Frame::Config { .. } | Frame::Op { .. } => false,
                // The first bookmark removes the sites that the stream has not sent.
                Frame::Bookmark { .. } => self.progress().cursor.is_none(),
                _ => true,
            };
            batch.frames.push(frame);
            if is_last {
                bye = bye.or(self.apply_batch(batch).await?);
            }
        }
        if batch.frames.is_empty() {
            return Ok(bye);
        }
        let now = self.edge.clock.mono();
        self.progress().last_progress = Some(now);
        batch.size += size;
        let is_due = batch.opened_at.is_some_and(|opened_at| now >= opened_at + MAX_WAIT);
        // A new edge has no cursor, and waits for all sites instead of swapping them repeatedly.
        if batch.size >= MAX_SIZE || is_due && self.progress().cursor.is_some() {
            bye = bye.or(self.apply_batch(batch).await?);
        }
        Ok(bye)
    }

    /// How long `batch` waits for more frames. `None`: it is empty, or waits for the rest of the
    /// sites that a new edge gets.
    pub(super) fn compute_wait(&self, batch: &Batch) -> Option<Duration> {
        if batch.frames.is_empty() || self.progress().cursor.is_none() {
            return None;
        }
        let sites = u32::try_from(self.edge.sites.load().all().len()).unwrap_or(u32::MAX);
        let due =
            batch.last_applied_at.map(|applied| applied + (DELAY_PER_SITE * sites).min(MAX_WAIT));
        let wait = due.map(|due| due.saturating_duration_since(self.edge.clock.mono()));
        Some(wait.unwrap_or_default().max(MIN_WAIT))
    }

    /// Loads large code, and then applies the sites that wait for it, between two batches. Cancel-safe.
    pub(super) async fn load_queued_code(&self) -> ! {
        let functions = &self.edge.functions;
        loop {
            let (code, site) = functions.code_store.wait_for_queued().await;
            functions.code_store.load_and_check(&site, &code, &*functions.loader).await;
            let guard = Arc::clone(&self.applying).lock_owned().await;
            let edge = Arc::clone(&self.edge);
            let registry = Arc::clone(&self.registry);
            let applied = sys::blocking(move || {
                registry.apply_loaded(&edge, &code);
                drop(guard);
            });
            if let Err(error) = applied.await {
                error!(%error, site, "cannot apply a site after loading its function");
            }
        }
    }

    /// The cursor after `frames`. `None` for a new edge, which drops everything at its first one.
    fn find_end(&self, frames: &[Frame]) -> Option<Cursor> {
        // The sites of a snapshot precede it, and carry the edge's old cursor.
        let end = match frames.last()? {
            Frame::SnapBegin { cursor, .. } => cursor,
            _ => frames.iter().rev().find_map(Frame::cursor)?,
        };
        let progress = self.progress();
        progress.cursor.is_some().then(|| progress.merge_cursor(end.clone()))
    }

    /// Applies the site changes of `batch` on a blocking thread, so that heartbeats are not
    /// stalled, and then applies its frames in order.
    pub(super) async fn apply_batch(&self, batch: &mut Batch) -> Result<Option<Bye>, ReplicaError> {
        let mut frames = std::mem::take(&mut batch.frames);
        let mut bye = None;
        while !frames.is_empty() {
            // If this future is dropped, the blocking task continues, and must finish before the
            // next stream.
            let guard = Arc::clone(&self.applying).lock_owned().await;
            preload_code(&self.edge, &frames, true).await;
            preload_code(&self.edge, &self.registry.list_staged_sites(&frames), false).await;
            let edge = Arc::clone(&self.edge);
            let registry = Arc::clone(&self.registry);
            let end = self.find_end(&frames);
            let applied = sys::blocking(move || {
                let count = edge.cursors.run_batch(end, || registry.apply_frames(&edge, &frames));
                drop(guard);
                (frames, count)
            });
            let (all, count) = applied.await.map_err(|error| {
                ReplicaError::InvalidResponse(format!("cannot apply site changes: {error}"))
            })?;
            frames = all;
            for frame in frames.drain(..count) {
                bye = bye.or(self.apply_frame(frame));
            }
        }
        *batch = Batch { last_applied_at: Some(self.edge.clock.mono()), ..Batch::default() };
        Ok(bye)
    }
}
