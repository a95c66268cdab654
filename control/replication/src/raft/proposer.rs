//! Gathers commands into batches, and proposes them one after the other on the leader.
//!
//! # Invariants
//! - Each leadership begins a new incarnation with its first command, so that no cursor can belong
//!   to a lost history. A batch is proposed only within the leadership that it was made for.
//! - A command gets its result after it was applied, or is rejected without effect, or is reported
//!   as unknown, each within 1.25 times `quorum_timeout` and what a [`Deadline`] adds.
//! - The number and the bytes of commands in a batch are limited.
//! - No command is proposed that a member cannot read: see `version`.
//! - While the leader's disk is full, commands are rejected before they are proposed: whether a
//!   proposal takes effect would be known only when there is space.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_control_node::sys::{self, millis};
use openraft::ReadPolicy;
use openraft::alias::CommittedLeaderIdOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::impls::ProgressResponder;
use openraft::{Instant as _, LinearizerOption};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::command::{Batch, Command, Outcome, StateLimits};
use crate::disk::space::DiskSpace;
use crate::net::links::{Deadline, Links};
use crate::raft::leadership::{RoleWatch, leadership};
use crate::raft::network::PeerClient;
use crate::raft::state::Raft;
use crate::raft::types::TypeConfig;
use crate::single::begin_command;
use crate::steady_clock::SteadyClock;
use crate::store::OperationError;
use crate::version::{BASE_VERSION, MemberVersions, VERSION};

/// Max commands in a batch, which bounds the latency of the first one.
const MAX_BATCH: usize = 1_024;

/// Max bytes of the changes in one log entry: small enough for one quick disk write.
pub(super) const MAX_BATCH_SIZE: usize = 1 << 20;

/// How often a leader checks whether all members can read a later version.
const VERSION_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Extra time allowed for openraft to exceed a timeout.
const TIMEOUT_SLACK: Duration = Duration::from_millis(100);

/// A waiting command, and where to send its result.
#[derive(Debug)]
pub(crate) struct PendingCommand {
    command: Command,
    size: usize,
    deadline: Deadline,
    reply: oneshot::Sender<Result<Outcome, OperationError>>,
}

/// The queue of commands.
#[derive(Debug, Clone)]
pub(crate) struct CommandQueue {
    sender: mpsc::Sender<PendingCommand>,
    links: Links,
    timeout: Duration,
}

/// The task that proposes batches to Raft.
#[derive(Debug)]
pub struct Proposer {
    raft: Raft,
    receiver: mpsc::Receiver<PendingCommand>,
    client: Arc<PeerClient>,
    space: DiskSpace,
    bounds: StateLimits,
    clock: SteadyClock,
    /// The leader ID under which this replica last began an incarnation.
    incarnation_leader: Option<CommittedLeaderIdOf<TypeConfig>>,
}

/// Creates the queue and its task.
pub(crate) fn new_proposer(
    raft: Raft,
    client: Arc<PeerClient>,
    space: DiskSpace,
    bounds: StateLimits,
    capacity: usize,
) -> (CommandQueue, Proposer) {
    let (sender, receiver) = mpsc::channel(capacity);
    let timeout = client.limits.quorum_timeout.get();
    let links = client.peers.links.clone();
    let state_ms = client.machine.clock_ms();
    let date_ms = client.machine.date_ms();
    let clock = SteadyClock::resume(state_ms, date_ms, bounds.key_expiry_ms, sys::now());
    let proposer =
        Proposer { raft, receiver, client, space, bounds, clock, incarnation_leader: None };
    (CommandQueue { sender, links, timeout }, proposer)
}

impl CommandQueue {
    /// Executes `command`. Dropping the future does not cancel it.
    pub(crate) async fn submit(&self, command: Command) -> Result<Outcome, OperationError> {
        let (reply, response) = oneshot::channel();
        let deadline = self.links.start_deadline(self.timeout);
        let pending = PendingCommand { size: encoded_size(&command), command, deadline, reply };
        match tokio::time::timeout(self.timeout, self.sender.send(pending)).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(OperationError::ShuttingDown),
            Err(_elapsed) => return Err(OperationError::Busy),
        }
        response.await.unwrap_or(Err(OperationError::Unknown))
    }
}

/// Size of a command in the log.
fn encoded_size(command: &Command) -> usize {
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
    drop(serde_json::to_writer(&mut counter, command));
    counter.0
}

impl Proposer {
    /// Proposes until `stop`, or until all senders are gone; then rejects the queued commands.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut changes = RoleWatch::new(&self.raft);
        let mut batch = Vec::new();
        loop {
            // Cancel safe: commands stay in the queue until they are taken.
            let awaits_upgrade =
                leadership(&self.raft).is_some() && self.agreed_version() < VERSION;
            let first = tokio::select! {
                () = stop.cancelled() => break,
                first = self.receiver.recv() => first,
                changed = changes.changed() => {
                    if changed.is_err() {
                        break;
                    }
                    self.begin_incarnation().await;
                    continue;
                }
                () = tokio::time::sleep(VERSION_CHECK_INTERVAL), if awaits_upgrade => {
                    if self.member_versions().newly_agreed().is_some() {
                        self.propose(Vec::new()).await;
                    }
                    continue;
                }
            };
            let Some(first) = first else { break };
            let mut size = first.size;
            batch.push(first);
            while batch.len() < MAX_BATCH
                && size < MAX_BATCH_SIZE
                && let Ok(next) = self.receiver.try_recv()
            {
                size = size.saturating_add(next.size);
                batch.push(next);
            }
            self.propose(std::mem::take(&mut batch)).await;
        }
        self.receiver.close();
        while let Ok(pending) = self.receiver.try_recv() {
            drop(pending.reply.send(Err(OperationError::ShuttingDown)));
        }
    }

    /// Begins an incarnation after this replica has won an election.
    async fn begin_incarnation(&mut self) {
        if let Some(leader) = leadership(&self.raft)
            && self.incarnation_leader != Some(leader.to_committed_leader_id())
        {
            self.propose(Vec::new()).await;
        }
    }

    /// The versions that the members can read.
    fn member_versions(&self) -> MemberVersions {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes().map(|(node, replica)| {
            let is_local = *node == self.client.node;
            let version =
                if is_local { Some(VERSION) } else { self.client.peer_versions.get(*node) };
            (replica.name.clone(), version)
        });
        MemberVersions::new(members, self.agreed_version())
    }

    fn agreed_version(&self) -> u64 {
        self.client.machine.versions().0
    }

    /// Rejects the commands that a member cannot read, and returns the others.
    fn filter_readable(&self, batch: Vec<PendingCommand>) -> Vec<PendingCommand> {
        if batch.iter().all(|pending| pending.command.required_version() <= BASE_VERSION) {
            return batch;
        }
        let versions = self.member_versions();
        let check =
            |pending: PendingCommand| match versions.check(pending.command.required_version()) {
                Ok(()) => Some(pending),
                Err(error) => {
                    reject_all(vec![pending], &error.into());
                    None
                }
            };
        batch.into_iter().filter_map(check).collect()
    }

    async fn propose(&mut self, batch: Vec<PendingCommand>) {
        if self.space.is_full(sys::now()) {
            return reject_all(batch, &OperationError::DiskFull);
        }
        let had_commands = !batch.is_empty();
        let batch = self.filter_readable(batch);
        if had_commands && batch.is_empty() {
            return;
        }
        let (live, expired): (Vec<_>, Vec<_>) =
            batch.into_iter().partition(|pending| !pending.deadline.has_passed());
        reject_all(expired, &OperationError::NoQuorum);
        let timeout = self.client.limits.quorum_timeout.get();
        let deadline = match live.first() {
            Some(oldest) => oldest.deadline.clone(),
            None => self.client.peers.links.start_deadline(timeout),
        };
        let (commands, replies): (Vec<_>, Vec<_>) =
            live.into_iter().map(|pending| (pending.command, pending.reply)).unzip();
        let outcome = self.commit_batch(commands, deadline).await;
        match outcome {
            Ok(outcomes) => {
                for (outcome, reply) in outcomes.into_iter().zip(replies) {
                    drop(reply.send(into_result(outcome))); // the client may have left
                }
            }
            Err(denied) => {
                tracing::debug!(%denied, orders = replies.len(), "batch failed");
                for reply in replies {
                    drop(reply.send(Err(denied.clone())));
                }
            }
        }
    }

    /// Commits the commands as one log entry, and returns the result of each.
    async fn commit_batch(
        &mut self,
        mut commands: Vec<Command>,
        mut deadline: Deadline,
    ) -> Result<Vec<Outcome>, OperationError> {
        let leader = leadership(&self.raft).ok_or(OperationError::NotLeader)?;
        let leadership = leader.to_committed_leader_id();
        self.confirm_quorum(leader.last_quorum_acked().map(|at| at.elapsed()), &deadline).await?;
        let is_new_term = self.incarnation_leader != Some(leadership);
        if is_new_term {
            commands.insert(0, begin_command(self.client.machine.state().incarnation));
        }
        let count = commands.len();
        let started_at = sys::now();
        let agreed = match self.agreed_version() {
            VERSION.. => 0,
            _ => self.member_versions().newly_agreed().unwrap_or_default(),
        };
        let wall_ms = millis(sys::wall());
        let at_ms = self.clock.read(self.client.machine.clock_ms(), wall_ms, started_at);
        let batch =
            Batch { at_ms, date_ms: Some(wall_ms), bounds: self.bounds, orders: commands, agreed };
        let (responder, response) = ProgressResponder::complete_only();
        self.client.metrics.proposals.inc();
        let proposed = self.raft.write(batch).with_leader(leadership).responder(responder).await;
        proposed.map_err(|error| {
            tracing::error!(%error, "raft stopped on this replica");
            OperationError::ShuttingDown
        })?;
        let min_timeout = self.client.limits.quorum_timeout.get() / 4;
        let earliest = self.client.peers.links.start_deadline(min_timeout);
        if deadline.remaining() < earliest.remaining() {
            deadline = earliest;
        }
        // After a timeout the batch may still take effect, so the result is unknown.
        let Some(response) = deadline.run(response).await else {
            let last = self.raft.metrics().borrow_watched().last_log_index;
            self.client.overdue_index.store(last.unwrap_or_default(), Ordering::Relaxed);
            return Err(OperationError::Unknown);
        };
        let mut outcomes = match response {
            Ok(Ok(applied)) => applied.data,
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => {
                return Err(OperationError::NotLeader);
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "result of a batch unknown");
                return Err(OperationError::Unknown);
            }
            Err(_) => return Err(OperationError::Unknown),
        };
        self.client.metrics.record_commit(count, sys::now().saturating_duration_since(started_at));
        if is_new_term {
            self.incarnation_leader = Some(leadership);
            // Drops the outcome of the inserted `Begin` command, which no caller waits for.
            outcomes.drain(..1.min(outcomes.len()));
        }
        Ok(outcomes)
    }

    fn is_majority_distant(&self) -> bool {
        let membership = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let voters = || membership.voter_ids().filter_map(|node| membership.get_node(&node));
        let distant = voters().filter(|voter| self.client.peers.links.is_distant(&voter.name));
        distant.count() * 2 >= voters().count()
    }

    /// Checks that a majority follows this replica. Otherwise a proposal would probably end with an
    /// unknown result.
    async fn confirm_quorum(
        &self,
        acked: Option<Duration>,
        deadline: &Deadline,
    ) -> Result<(), OperationError> {
        if acked.is_some_and(|ago| ago < self.client.find_max_silence(self.is_majority_distant())) {
            return Ok(());
        }
        let timeout = deadline.remaining();
        let option = LinearizerOption::from(ReadPolicy::ReadIndex).with_wait_timeout(timeout);
        // openraft does not respond at all while it waits for the disk.
        let confirmed = self.raft.get_read_linearizer(option);
        match tokio::time::timeout(timeout + TIMEOUT_SLACK, confirmed).await {
            Ok(Ok(_confirmed)) => Ok(()),
            Ok(Err(RaftError::APIError(_))) | Err(_) => Err(OperationError::NoQuorum),
            Ok(Err(RaftError::Fatal(_))) => Err(OperationError::ShuttingDown),
        }
    }
}

fn reject_all(batch: Vec<PendingCommand>, error: &OperationError) {
    for pending in batch {
        drop(pending.reply.send(Err(error.clone())));
    }
}

/// Converts a rejection by the state machine to an error.
fn into_result(outcome: Outcome) -> Result<Outcome, OperationError> {
    match outcome {
        Outcome::Refused(rejection) => Err(OperationError::Rejected(rejection)),
        outcome => Ok(outcome),
    }
}
