//! Gathers commands into batches, and proposes them one after the other on the leader.
//!
//! # Invariants
//! - Each leadership begins a new incarnation with its first command, so that no cursor can belong
//!   to a lost history. A batch is proposed only within the leadership that it was made for.
//! - A command is answered after it was applied, or refused without effect, or reported as unknown,
//!   each within 1.25 times `quorum_timeout`.
//! - The number and the bytes of commands in a batch are limited.
//! - No command is proposed that a member cannot read: see `version`.
//! - While the leader's disk is full, commands are refused before they are proposed: whether a
//!   proposal takes effect would be known only when there is room.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use openraft::ReadPolicy;
use openraft::alias::CommittedLeaderIdOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::{Instant as _, LinearizerOption};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::replication::command::{Batch, Bounds, Command, Outcome};
use crate::replication::disk::room::Room;
use crate::replication::raft::leadership::leadership;
use crate::replication::raft::network::PeerClient;
use crate::replication::raft::state::Raft;
use crate::replication::raft::types::TypeConfig;
use crate::replication::single::begin;
use crate::replication::steady_clock::SteadyClock;
use crate::replication::store::Denied;
use crate::replication::version::{FIRST, Readers, VERSION};

/// Limit of commands in a batch, which bounds the wait of the first.
const MAX_AT_ONCE: usize = 1_024;

/// How often a leader looks whether all members read a later version.
const LOOK: Duration = Duration::from_secs(1);

/// openraft may exceed a time limit by this.
const LATE: Duration = Duration::from_millis(100);

/// A waiting command, and where to send its result.
#[derive(Debug)]
pub(crate) struct Waiting {
    order: Command,
    size: usize,
    deadline: Instant,
    to: oneshot::Sender<Result<Outcome, Denied>>,
}

/// The queue of commands.
#[derive(Debug, Clone)]
pub(crate) struct Inbox {
    waiting: mpsc::Sender<Waiting>,
    patience: Duration,
}

/// The proposing task.
#[derive(Debug)]
pub(crate) struct Proposer {
    raft: Raft,
    inbox: mpsc::Receiver<Waiting>,
    speaker: Arc<PeerClient>,
    room: Room,
    bounds: Bounds,
    clock: SteadyClock,
    /// The leadership for which an incarnation was begun.
    begun: Option<CommittedLeaderIdOf<TypeConfig>>,
}

/// Creates the queue and its task.
pub(crate) fn proposer(
    raft: Raft,
    speaker: Arc<PeerClient>,
    room: Room,
    bounds: Bounds,
    most_waiting: usize,
) -> (Inbox, Proposer) {
    let (waiting, inbox) = mpsc::channel(most_waiting);
    let patience = speaker.limits.quorum_timeout.get();
    let (known_ms, date_ms) = (speaker.machine.clock_ms(), speaker.machine.date_ms());
    let clock = SteadyClock::after(known_ms, date_ms, bounds.key_expiry_ms, sys::now());
    let proposer = Proposer { raft, inbox, speaker, room, bounds, clock, begun: None };
    (Inbox { waiting, patience }, proposer)
}

impl Inbox {
    /// Executes `order`. Dropping the future does not cancel it.
    pub(crate) async fn order(&self, order: Command) -> Result<Outcome, Denied> {
        let (to, answer) = oneshot::channel();
        let deadline = sys::now() + self.patience;
        let waiting = Waiting { size: size_of(&order), order, deadline, to };
        match tokio::time::timeout(self.patience, self.waiting.send(waiting)).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(Denied::Ending),
            Err(_elapsed) => return Err(Denied::Busy),
        }
        answer.await.unwrap_or(Err(Denied::Unknown))
    }
}

/// Size of a command in the log.
fn size_of(order: &Command) -> usize {
    struct Counter(usize);
    impl std::io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    // A command that cannot be serialised fails when it is proposed.
    drop(serde_json::to_writer(&mut counter, order));
    counter.0
}

impl Proposer {
    /// Proposes until `stop`, or until all senders are gone; then refuses waiting commands.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut changes = self.raft.server_metrics();
        let mut batch = Vec::new();
        loop {
            // Cancel safe: commands stay in the queue until they are taken.
            let looks = leadership(&self.raft).is_some() && self.agreed_version() < VERSION;
            let first = tokio::select! {
                () = stop.cancelled() => break,
                first = self.inbox.recv() => first,
                changed = changes.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    self.begin().await;
                    continue;
                }
                () = tokio::time::sleep(LOOK), if looks => {
                    if self.readers().news().is_some() {
                        self.propose(Vec::new()).await;
                    }
                    continue;
                }
            };
            let Some(first) = first else { break };
            let mut size = first.size;
            batch.push(first);
            while batch.len() < MAX_AT_ONCE
                && size < self.speaker.limits.batch_size.to_usize()
                && let Ok(next) = self.inbox.try_recv()
            {
                size = size.saturating_add(next.size);
                batch.push(next);
            }
            self.propose(std::mem::take(&mut batch)).await;
        }
        self.inbox.close();
        while let Ok(waiting) = self.inbox.try_recv() {
            drop(waiting.to.send(Err(Denied::Ending)));
        }
    }

    /// Begins an incarnation after this replica has won an election.
    async fn begin(&mut self) {
        if let Some(leader) = leadership(&self.raft)
            && self.begun != Some(leader.to_committed_leader_id())
        {
            self.propose(Vec::new()).await;
        }
    }

    /// What the members read.
    fn readers(&self) -> Readers {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes().map(|(node, replica)| {
            let is_here = *node == self.speaker.node;
            let stated = if is_here { Some(VERSION) } else { self.speaker.stated.of(*node) };
            (replica.name.clone(), stated)
        });
        Readers::new(members, self.agreed_version())
    }

    fn agreed_version(&self) -> u64 {
        self.speaker.machine.versions().0
    }

    /// Refuses the commands that a member cannot read, and returns the others.
    fn readable(&self, batch: Vec<Waiting>) -> Vec<Waiting> {
        if batch.iter().all(|waiting| waiting.order.needs() <= FIRST) {
            return batch;
        }
        let readers = self.readers();
        let check = |waiting: Waiting| match readers.check(waiting.order.needs()) {
            Ok(()) => Some(waiting),
            Err(lacking) => {
                refuse(vec![waiting], &lacking.into());
                None
            }
        };
        batch.into_iter().filter_map(check).collect()
    }

    async fn propose(&mut self, batch: Vec<Waiting>) {
        if self.room.is_full(sys::now()) {
            return refuse(batch, &Denied::DiskFull);
        }
        let is_asked = !batch.is_empty();
        let batch = self.readable(batch);
        if is_asked && batch.is_empty() {
            return;
        }
        let now = sys::now();
        let (in_time, late): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|waiting| waiting.deadline > now);
        refuse(late, &Denied::NoQuorum);
        let patience = self.speaker.limits.quorum_timeout.get();
        let deadline = in_time.iter().map(|waiting| waiting.deadline).min();
        let deadline = deadline.unwrap_or(now + patience);
        let (orders, answers): (Vec<_>, Vec<_>) =
            in_time.into_iter().map(|waiting| (waiting.order, waiting.to)).unzip();
        let outcome = self.agreed(orders, deadline).await;
        match outcome {
            Ok(outcomes) => {
                for (outcome, to) in outcomes.into_iter().zip(answers) {
                    drop(to.send(refused(outcome))); // the client may have left
                }
            }
            Err(denied) => {
                tracing::debug!(%denied, orders = answers.len(), "batch failed");
                for to in answers {
                    drop(to.send(Err(denied.clone())));
                }
            }
        }
    }

    /// The result of each command.
    async fn agreed(
        &mut self,
        mut orders: Vec<Command>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Denied> {
        let leader = leadership(&self.raft).ok_or(Denied::NotLeader)?;
        let leadership = leader.to_committed_leader_id();
        self.confirm(leader.last_quorum_acked().map(|at| at.elapsed()), deadline).await?;
        let begins = self.begun != Some(leadership);
        if begins {
            orders.insert(0, begin(self.speaker.machine.state().incarnation));
        }
        let (count, begun) = (orders.len(), sys::now());
        let agreed = match self.agreed_version() {
            VERSION.. => 0,
            _ => self.readers().news().unwrap_or_default(),
        };
        let wall_ms = millis(sys::wall());
        let at_ms = self.clock.read(self.speaker.machine.clock_ms(), wall_ms, begun);
        let batch = Batch { at_ms, date_ms: Some(wall_ms), bounds: self.bounds, orders, agreed };
        let (responder, answer) = ProgressResponder::complete_only();
        self.speaker.metrics.proposals.inc();
        let proposed = self.raft.write(batch).with_leader(leadership).responder(responder).await;
        proposed.map_err(|error| {
            tracing::error!(%error, "raft stopped on this replica");
            Denied::Ending
        })?;
        let least = self.speaker.limits.quorum_timeout.get() / 4;
        let patience = deadline.saturating_duration_since(begun).max(least);
        // Dropped at the timeout: it may still take effect, so the result is unknown.
        let answer = tokio::time::timeout(patience, answer).await;
        let mut outcomes = match answer {
            Ok(Ok(Ok(applied))) => applied.data,
            Ok(Ok(Err(ClientWriteError::ForwardToLeader(_)))) => return Err(Denied::NotLeader),
            Ok(Ok(Err(error))) => {
                tracing::warn!(%error, "result of a batch unknown");
                return Err(Denied::Unknown);
            }
            Ok(Err(_)) | Err(_) => return Err(Denied::Unknown),
        };
        self.speaker.metrics.committed(count, sys::now().saturating_duration_since(begun));
        if begins {
            self.begun = Some(leadership);
            outcomes.drain(..1.min(outcomes.len()));
        }
        Ok(outcomes)
    }

    /// Checks that a majority follows this replica. Otherwise a proposal would probably end with an
    /// unknown result.
    async fn confirm(&self, acked: Option<Duration>, deadline: Instant) -> Result<(), Denied> {
        if acked.is_some_and(|ago| ago < self.speaker.limits.heartbeat.get() / 4) {
            return Ok(());
        }
        let patience = deadline.saturating_duration_since(sys::now());
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(patience);
        // openraft does not answer at all while it waits for the disk.
        let confirmed = self.raft.get_read_linearizer(option);
        match tokio::time::timeout(patience + LATE, confirmed).await {
            Ok(Ok(_confirmed)) => Ok(()),
            Ok(Err(RaftError::APIError(_))) | Err(_) => Err(Denied::NoQuorum),
            Ok(Err(RaftError::Fatal(_))) => Err(Denied::Ending),
        }
    }
}

fn refuse(batch: Vec<Waiting>, denied: &Denied) {
    for waiting in batch {
        drop(waiting.to.send(Err(denied.clone())));
    }
}

/// Converts a refusal of the state machine to an error.
fn refused(outcome: Outcome) -> Result<Outcome, Denied> {
    match outcome {
        Outcome::Refused(refused) => Err(Denied::Refused(refused)),
        outcome => Ok(outcome),
    }
}
