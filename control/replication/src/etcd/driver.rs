//! Appends commands to the log in etcd, and applies its entries to the state machine, in one task.
//!
//! # Invariants
//! - A command gets its result after it was applied here, or is rejected without effect, or is
//!   reported as unknown.
//! - A replica that becomes the observer begins a new incarnation. So no cursor can belong to a
//!   history that was lost when etcd was restored from a backup.
//! - Watch events are only hints: entries are applied by number. If a needed entry is missing, the
//!   log is read.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etcd_client::{EventType, WatchResponse, WatchStream};
use meridian_config::control::etcd::Etcd as Limits;
use meridian_config::units::NodeName;
use meridian_control_node::sys::{self, millis};
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::command::{Batch, Command, Outcome, StateLimits};
use crate::etcd::entry::{Proposal, SnapshotRef};
use crate::etcd::history::{History, to_operation_error};
use crate::etcd::log::{AppendResult, EtcdError};
use crate::etcd::queue::{CommandReceiver, PendingCommand};
use crate::etcd::snapshot::SnapshotBuilder;
use crate::single;
use crate::steady_clock::SteadyClock;
use crate::store::OperationError;

/// Delay before etcd is retried after an error.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Pause after a failed snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(10);

/// How long a confirmation by a majority of etcd stays valid.
const CONFIRMATION_TTL: Duration = Duration::from_millis(50);

/// The task that appends commands to the etcd log, and applies its entries.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) name: NodeName,
    pub(crate) history: History,
    pub(crate) commands: CommandReceiver,
    pub(crate) limits: Limits,
    pub(crate) bounds: StateLimits,
    pub(crate) clock: SteadyClock,
    /// The observer term for which this replica last began an incarnation.
    pub(crate) incarnation_term: Option<u64>,
    /// When the last request that a majority of etcd confirmed was sent.
    pub(crate) confirmed_at: Option<Instant>,
    /// The running snapshot, if any.
    pub(crate) snapshot_task: JoinSet<Result<Option<SnapshotRef>, EtcdError>>,
    /// No snapshot is started before this time.
    pub(crate) next_snapshot_at: Option<Instant>,
}

impl Driver {
    /// Follows the log until `stop`, and then rejects the queued commands.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let following = self.follow(&stop).await;
            if self.history.shared.is_broken() {
                stop.cancelled().await;
            }
            match following {
                Ok(()) => break,
                Err(fault @ EtcdError::Foreign(_)) => {
                    self.history.shared.set_broken(&fault);
                    stop.cancelled().await;
                }
                Err(fault) => {
                    tracing::warn!(%fault, "cannot follow etcd; retrying");
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = self.back_off() => {}
                    }
                }
            }
        }
        self.commands.close();
        let machine = Arc::clone(&self.history.machine);
        match sys::blocking(move || machine.sync()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "final sync failed; entries may be replayed after restart")
            }
            Err(error) => {
                tracing::warn!(%error, "final sync failed; entries may be replayed after restart")
            }
        }
    }

    /// Waits before the next attempt to follow the log; if the disk is full, until there is space.
    async fn back_off(&self) {
        tokio::time::sleep(RETRY_DELAY).await;
        if self.history.shared.space.is_write_blocked(sys::now()) {
            self.history.shared.space.wait_for_space().await;
        }
    }

    fn timeout(&self) -> Duration {
        self.limits.quorum_timeout.get()
    }

    /// Follows the log until an error.
    async fn follow(&mut self, stop: &CancellationToken) -> Result<(), EtcdError> {
        let started_at = sys::now();
        self.history.check_same_log(started_at + self.timeout()).await?;
        let revision = self.history.catch_up(self.timeout()).await?;
        self.confirmed_at = Some(started_at);
        if !self.history.shared.caught_up.swap(true, Ordering::Relaxed) {
            tracing::info!(index = self.history.position.index, "following the log in etcd");
        }
        let mut tail = self.history.log.watch_entries(revision.saturating_add(1)).await?;
        let mut term_changes = self.history.shared.watch_term();
        term_changes.mark_changed(); // this replica may have become the observer while catching up
        let mut wanted = self.history.shared.known_head.subscribe();
        loop {
            // All branches are cancel safe: commands and responses stay in their queues.
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                batch = self.commands.next_batch() => match batch {
                    Some(batch) => self.propose(batch).await?,
                    None => return Ok(()),
                },
                response = tail.message() => self.apply_events(response, &mut tail).await?,
                _changed = term_changes.changed() => self.begin_incarnation().await?,
                _wanted = wanted.changed() => self.fetch_missing().await?,
                Some(result) = self.snapshot_task.join_next() => self.finish_snapshot(result).await?,
            }
            self.snapshot_if_due();
        }
    }

    /// Applies the entries of watch events.
    async fn apply_events(
        &mut self,
        response: Result<Option<WatchResponse>, etcd_client::Error>,
        tail: &mut WatchStream,
    ) -> Result<(), EtcdError> {
        let lost = |why: String| EtcdError::NoEffect(format!("the watch ended: {why}"));
        let response = response.map_err(|error| lost(error.to_string()))?;
        let response = response.ok_or_else(|| lost("closed by etcd".to_owned()))?;
        if response.canceled() {
            // Compacted revisions are read from the log or the snapshot.
            drop(tail.cancel(response.watch_id()).await);
            return Err(lost(response.cancel_reason().to_owned()));
        }
        let mut entries = Vec::new();
        for event in response.events() {
            if let (EventType::Put, Some(pair)) = (event.event_type(), event.kv()) {
                let index = self.history.log.index_of(pair)?;
                entries.push((index, Bytes::copy_from_slice(pair.value())));
            }
        }
        let last = entries.last().map_or(0, |(index, _)| *index);
        self.history.apply(entries).await?;
        if last > self.history.position.index {
            self.history.catch_up(self.timeout()).await?;
        }
        Ok(())
    }

    /// Reads entries that are known to exist but were not in any watch event.
    async fn fetch_missing(&mut self) -> Result<(), EtcdError> {
        if *self.history.shared.known_head.borrow() > self.history.position.index {
            self.history.catch_up(self.timeout()).await?;
        }
        Ok(())
    }

    /// Begins an incarnation at the start of a term.
    async fn begin_incarnation(&mut self) -> Result<(), EtcdError> {
        let term = self.history.shared.observer_term(sys::now());
        if term.is_some() && term != self.incarnation_term {
            self.propose(Vec::new()).await
        } else {
            Ok(())
        }
    }

    /// Appends `batch`, applies it, and sends each command its result.
    async fn propose(&mut self, batch: Vec<PendingCommand>) -> Result<(), EtcdError> {
        let now = sys::now();
        let (live, expired): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|pending| pending.deadline > now);
        for pending in expired {
            drop(pending.reply.send(Err(OperationError::NoQuorum)));
        }
        let deadline = live.iter().map(|pending| pending.deadline).min();
        let deadline = deadline.unwrap_or(now + self.timeout());
        let (commands, replies): (Vec<_>, Vec<_>) =
            live.into_iter().map(|pending| (pending.command, pending.reply)).unzip();
        match self.commit_batch(commands, deadline).await {
            Ok(outcomes) => {
                for (outcome, reply) in outcomes.into_iter().zip(replies) {
                    drop(reply.send(match outcome {
                        Outcome::Refused(rejection) => Err(OperationError::Rejected(rejection)),
                        outcome => Ok(outcome),
                    }));
                }
                Ok(())
            }
            Err(fault) => {
                for reply in replies {
                    drop(reply.send(Err(to_operation_error(&fault))));
                }
                if fault == EtcdError::TooLarge { Ok(()) } else { Err(fault) }
            }
        }
    }

    /// Commits the commands as one log entry, and returns the result of each.
    async fn commit_batch(
        &mut self,
        mut commands: Vec<Command>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, EtcdError> {
        let started_at = sys::now();
        let is_fresh = |at: Instant| started_at.saturating_duration_since(at) < CONFIRMATION_TTL;
        if !self.confirmed_at.is_some_and(is_fresh) {
            // Checks for a quorum first: without one, the write would hang with an unknown result.
            let head = self.history.log.head(deadline).await?;
            self.history.shared.advance_head(head);
            self.confirmed_at = Some(started_at);
        }
        let term = self.history.shared.observer_term(sys::now());
        let is_new_term = (term.is_some() && term != self.incarnation_term)
            // The first writer sets the cluster's id.
            || self.history.machine.cluster().is_none();
        if is_new_term {
            commands.insert(0, single::begin_command(self.history.machine.state().incarnation));
        }
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let wall_ms = millis(sys::wall());
        let at_ms = self.clock.read(self.history.machine.clock_ms(), wall_ms, started_at);
        let date_ms = Some(wall_ms);
        let bounds = self.bounds;
        let batch = Batch { at_ms, date_ms, bounds, orders: commands, agreed: 0 };
        let nonce = sys::random_u64();
        let by = self.name.clone();
        let bytes = serde_json::to_vec(&Proposal { nonce, by, batch });
        let bytes: Bytes = bytes.map_err(|error| EtcdError::NoEffect(error.to_string()))?.into();
        let mut outcomes = loop {
            let started_at = sys::now();
            let index = self.history.position.index + 1;
            match self.history.log.append(index, &bytes, deadline).await? {
                AppendResult::Done => {
                    self.confirmed_at = Some(started_at);
                    break self.apply_written(index, bytes).await?;
                }
                AppendResult::Conflict => {
                    // The bytes are not in the log, so an error means no effect.
                    let caught_up = self.history.catch_up(self.timeout()).await;
                    caught_up.map_err(assume_no_effect)?;
                }
            }
        };
        if is_new_term {
            self.incarnation_term = term;
            // Drops the outcome of the inserted `Begin` command, which no caller waits for.
            outcomes.drain(..1.min(outcomes.len()));
        }
        Ok(outcomes)
    }

    /// Applies the entry `index`, which was just written.
    async fn apply_written(&mut self, index: u64, bytes: Bytes) -> Result<Vec<Outcome>, EtcdError> {
        let outcomes = self.history.apply(vec![(index, bytes)]).await;
        // The entry is in the log already, so it will take effect whatever fails here.
        let outcomes = outcomes.map_err(|fault| match fault {
            EtcdError::Foreign(why) => {
                self.history.shared.set_broken(&why);
                EtcdError::Unknown(why)
            }
            other => EtcdError::Unknown(other.to_string()),
        })?;
        Ok(outcomes.into_iter().next().unwrap_or_default())
    }

    /// Starts a snapshot if this replica is the observer and the log has grown enough.
    fn snapshot_if_due(&mut self) {
        let now = sys::now();
        let base = self.history.base.as_ref().map_or(0, |base| base.index);
        let grown = self.history.position.index.saturating_sub(base);
        let is_too_large = self.history.bytes >= self.limits.log_size.to_usize();
        let is_backing_off = self.next_snapshot_at.is_some_and(|until| now < until);
        let is_due = is_too_large || grown >= u64::from(self.limits.snapshot_every.get());
        if !is_due
            || is_backing_off
            || !self.snapshot_task.is_empty()
            || self.history.shared.observer_term(now).is_none()
        {
            return;
        }
        let keep = if is_too_large { 0 } else { u64::from(self.limits.keep_entries.get()) };
        let builder = SnapshotBuilder {
            log: Arc::clone(&self.history.log),
            machine: Arc::clone(&self.history.machine),
            dir: self.history.dir.clone(),
            chunk_size: self.limits.request_size.to_usize(),
            compact: self.limits.compact,
        };
        self.next_snapshot_at = Some(now + SNAPSHOT_PAUSE);
        self.snapshot_task.spawn(builder.build(self.history.base.clone(), keep));
    }

    /// Handles the end of a snapshot task.
    async fn finish_snapshot(
        &mut self,
        result: Result<Result<Option<SnapshotRef>, EtcdError>, JoinError>,
    ) -> Result<(), EtcdError> {
        match result {
            Ok(Ok(Some(base))) => {
                self.history.set_base(Some(base));
                self.next_snapshot_at = None;
            }
            Ok(Ok(None)) => drop(self.history.catch_up(self.timeout()).await?),
            Ok(Err(fault)) => tracing::warn!(%fault, "snapshot failed"),
            Err(error) => tracing::error!(%error, "snapshot task failed"),
        }
        Ok(())
    }
}

/// Turns `Unknown` into `NoEffect`, for an error that happened before any write.
fn assume_no_effect(fault: EtcdError) -> EtcdError {
    match fault {
        EtcdError::Unknown(why) => EtcdError::NoEffect(why),
        other => other,
    }
}
