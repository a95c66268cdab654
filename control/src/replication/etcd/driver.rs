//! Appends commands to the log in etcd, and applies its entries to the state machine, in one task.
//!
//! # Invariants
//! - A command is answered after it was applied here, or refused without effect, or reported as
//!   unknown.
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
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use tokio::task::{JoinError, JoinSet};
use tokio_util::sync::CancellationToken;

use crate::replication::command::{Batch, Bounds, Command, Outcome};
use crate::replication::etcd::entry::{Base, Proposal};
use crate::replication::etcd::history::{History, denied};
use crate::replication::etcd::inbox::{Outlet, Waiting};
use crate::replication::etcd::log::{Appended, Fault};
use crate::replication::etcd::snapshot::Maker;
use crate::replication::single;
use crate::replication::steady_clock::SteadyClock;
use crate::replication::store::Denied;

/// Pause before etcd is asked again after an error.
const PAUSE: Duration = Duration::from_millis(100);

/// Pause after a failed snapshot.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(10);

/// How long a confirmed majority of etcd counts.
const CONFIRMED: Duration = Duration::from_millis(50);

/// The task.
#[derive(Debug)]
pub(crate) struct Driver {
    pub(crate) name: NodeName,
    pub(crate) history: History,
    pub(crate) outlet: Outlet,
    pub(crate) limits: Limits,
    pub(crate) bounds: Bounds,
    pub(crate) clock: SteadyClock,
    /// The term for which an incarnation was begun.
    pub(crate) begun: Option<u64>,
    /// When the last request that a majority of etcd answered was sent.
    pub(crate) confirmed: Option<Instant>,
    /// The running snapshot, if any.
    pub(crate) making: JoinSet<Result<Option<Base>, Fault>>,
    /// No snapshot is started before.
    pub(crate) rest_until: Option<Instant>,
}

impl Driver {
    /// Follows the log until `stop`, and then refuses the waiting commands.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let following = self.follow(&stop).await;
            if self.history.shared.is_broken() {
                stop.cancelled().await;
            }
            match following {
                Ok(()) => break,
                Err(fault @ Fault::Foreign(_)) => {
                    self.history.shared.breaks(&fault);
                    stop.cancelled().await;
                }
                Err(fault) => {
                    tracing::warn!(%fault, "cannot follow etcd; retrying");
                    tokio::select! {
                        () = stop.cancelled() => {}
                        () = self.pause() => {}
                    }
                }
            }
        }
        self.outlet.close();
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

    /// Waits before it follows the log again; if the disk is full, until there is room.
    async fn pause(&self) {
        tokio::time::sleep(PAUSE).await;
        if self.history.shared.room.is_stuck(sys::now()) {
            self.history.shared.room.wait().await;
        }
    }

    fn patience(&self) -> Duration {
        self.limits.quorum_timeout.get()
    }

    /// Follows the log until an error.
    async fn follow(&mut self, stop: &CancellationToken) -> Result<(), Fault> {
        let begun = sys::now();
        self.history.is_same(begun + self.patience()).await?;
        let revision = self.history.catch_up(self.patience()).await?;
        self.confirmed = Some(begun);
        if !self.history.shared.caught_up.swap(true, Ordering::Relaxed) {
            tracing::info!(index = self.history.at.index, "following the log in etcd");
        }
        let mut tail = self.history.log.tail(revision.saturating_add(1)).await?;
        let mut turns = self.history.shared.turns();
        turns.mark_changed(); // it may have become the observer while it caught up
        let mut wanted = self.history.shared.wanted.subscribe();
        loop {
            // All branches are cancel safe: commands and answers stay in their queues.
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                batch = self.outlet.batch() => match batch {
                    Some(batch) => self.propose(batch).await?,
                    None => return Ok(()),
                },
                reported = tail.message() => self.take_events(reported, &mut tail).await?,
                _turned = turns.changed() => self.begin().await?,
                _wanted = wanted.changed() => self.fetch().await?,
                Some(made) = self.making.join_next() => self.made(made).await?,
            }
            self.tidy();
        }
    }

    /// Applies the entries of watch events.
    async fn take_events(
        &mut self,
        reported: Result<Option<WatchResponse>, etcd_client::Error>,
        tail: &mut WatchStream,
    ) -> Result<(), Fault> {
        let lost = |why: String| Fault::Nothing(format!("the watch ended: {why}"));
        let reported = reported.map_err(|error| lost(error.to_string()))?;
        let reported = reported.ok_or_else(|| lost("closed by etcd".to_owned()))?;
        if reported.canceled() {
            // Compacted revisions are read from the log or the snapshot.
            drop(tail.cancel(reported.watch_id()).await);
            return Err(lost(reported.cancel_reason().to_owned()));
        }
        let mut entries = Vec::new();
        for event in reported.events() {
            if let (EventType::Put, Some(pair)) = (event.event_type(), event.kv()) {
                let index = self.history.log.index_of(pair)?;
                entries.push((index, Bytes::copy_from_slice(pair.value())));
            }
        }
        let last = entries.last().map_or(0, |(index, _)| *index);
        self.history.apply(entries).await?;
        if last > self.history.at.index {
            self.history.catch_up(self.patience()).await?;
        }
        Ok(())
    }

    /// Reads entries that are known to exist but were not in any watch event.
    async fn fetch(&mut self) -> Result<(), Fault> {
        if *self.history.shared.wanted.borrow() > self.history.at.index {
            self.history.catch_up(self.patience()).await?;
        }
        Ok(())
    }

    /// Begins an incarnation at the start of a term.
    async fn begin(&mut self) -> Result<(), Fault> {
        let term = self.history.shared.observer_term(sys::now());
        if term.is_some() && term != self.begun { self.propose(Vec::new()).await } else { Ok(()) }
    }

    /// Appends `batch`, applies it, and answers each command.
    async fn propose(&mut self, batch: Vec<Waiting>) -> Result<(), Fault> {
        let now = sys::now();
        let (in_time, late): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|waiting| waiting.deadline > now);
        for waiting in late {
            drop(waiting.to.send(Err(Denied::NoQuorum)));
        }
        let deadline = in_time.iter().map(|waiting| waiting.deadline).min();
        let deadline = deadline.unwrap_or(now + self.patience());
        let (orders, answers): (Vec<_>, Vec<_>) =
            in_time.into_iter().map(|waiting| (waiting.order, waiting.to)).unzip();
        match self.agreed(orders, deadline).await {
            Ok(outcomes) => {
                for (outcome, to) in outcomes.into_iter().zip(answers) {
                    drop(to.send(match outcome {
                        Outcome::Refused(refused) => Err(Denied::Refused(refused)),
                        outcome => Ok(outcome),
                    }));
                }
                Ok(())
            }
            Err(fault) => {
                for to in answers {
                    drop(to.send(Err(denied(&fault))));
                }
                if fault == Fault::TooLarge { Ok(()) } else { Err(fault) }
            }
        }
    }

    /// The result of each command.
    async fn agreed(
        &mut self,
        mut orders: Vec<Command>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Fault> {
        let asked = sys::now();
        let fresh = |at: Instant| asked.saturating_duration_since(at) < CONFIRMED;
        if !self.confirmed.is_some_and(fresh) {
            // Without a majority the write would hang with an unknown result.
            let head = self.history.log.head(deadline).await?;
            self.history.shared.want(head);
            self.confirmed = Some(asked);
        }
        let term = self.history.shared.observer_term(sys::now());
        let begins = (term.is_some() && term != self.begun)
            // The first writer sets the cluster's id.
            || self.history.machine.cluster().is_none();
        if begins {
            orders.insert(0, single::begin(self.history.machine.state().incarnation));
        }
        if orders.is_empty() {
            return Ok(Vec::new());
        }
        let wall_ms = millis(sys::wall());
        let at_ms = self.clock.read(self.history.machine.clock_ms(), wall_ms, asked);
        let (date_ms, bounds) = (Some(wall_ms), self.bounds);
        let batch = Batch { at_ms, date_ms, bounds, orders, agreed: 0 };
        let (nonce, by) = (sys::random_u64(), self.name.clone());
        let bytes = serde_json::to_vec(&Proposal { nonce, by, batch });
        let bytes: Bytes = bytes.map_err(|error| Fault::Nothing(error.to_string()))?.into();
        let mut outcomes = loop {
            let asked = sys::now();
            let index = self.history.at.index + 1;
            match self.history.log.append(index, &bytes, deadline).await? {
                Appended::Done => {
                    self.confirmed = Some(asked);
                    break self.written(index, bytes).await?;
                }
                Appended::Taken => {
                    // The bytes are not in the log, so an error means no effect.
                    let caught_up = self.history.catch_up(self.patience()).await;
                    caught_up.map_err(certain)?;
                }
            }
        };
        if begins {
            self.begun = term;
            outcomes.drain(..1.min(outcomes.len()));
        }
        Ok(outcomes)
    }

    /// Applies the entry `index`, which was just written.
    async fn written(&mut self, index: u64, bytes: Bytes) -> Result<Vec<Outcome>, Fault> {
        let outcomes = self.history.apply(vec![(index, bytes)]).await;
        // It is in the log already, so it will take effect whatever fails here.
        let outcomes = outcomes.map_err(|fault| match fault {
            Fault::Foreign(why) => {
                self.history.shared.breaks(&why);
                Fault::Unknown(why)
            }
            other => Fault::Unknown(other.to_string()),
        })?;
        Ok(outcomes.into_iter().next().unwrap_or_default())
    }

    /// The observer makes a snapshot when the log has grown enough.
    fn tidy(&mut self) {
        let now = sys::now();
        let base = self.history.base.as_ref().map_or(0, |base| base.index);
        let grown = self.history.at.index.saturating_sub(base);
        let heavy = self.history.bytes >= self.limits.log_size.to_usize();
        let rests = self.rest_until.is_some_and(|until| now < until);
        let enough = heavy || grown >= u64::from(self.limits.snapshot_every.get());
        if !enough
            || rests
            || !self.making.is_empty()
            || self.history.shared.observer_term(now).is_none()
        {
            return;
        }
        let keep = if heavy { 0 } else { u64::from(self.limits.keep_entries.get()) };
        let maker = Maker {
            log: Arc::clone(&self.history.log),
            machine: Arc::clone(&self.history.machine),
            folder: self.history.folder.clone(),
            piece: self.limits.request_size.to_usize(),
            compact: self.limits.compact,
        };
        self.rest_until = Some(now + SNAPSHOT_PAUSE);
        self.making.spawn(maker.make(self.history.base.clone(), keep));
    }

    /// Handles the end of a snapshot task.
    async fn made(
        &mut self,
        made: Result<Result<Option<Base>, Fault>, JoinError>,
    ) -> Result<(), Fault> {
        match made {
            Ok(Ok(Some(base))) => {
                self.history.rebased(Some(base));
                self.rest_until = None;
            }
            Ok(Ok(None)) => drop(self.history.catch_up(self.patience()).await?),
            Ok(Err(fault)) => tracing::warn!(%fault, "snapshot failed"),
            Err(error) => tracing::error!(%error, "snapshot task failed"),
        }
        Ok(())
    }
}

/// Marks an error that happened before any write.
fn certain(fault: Fault) -> Fault {
    match fault {
        Fault::Unknown(why) => Fault::Nothing(why),
        other => other,
    }
}
