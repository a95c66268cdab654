//! The engine for a single replica: it orders changes itself and waits only for its disk.
//!
//! # Invariants
//! - One thread writes. It takes all queued commands as one batch with one sync, and sends their
//!   results only after that.
//! - After a disk error it reopens the file, which shows whether the batch had an effect.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::control::Control;
use meridian_control_node::sys::{self, millis};
use meridian_control_wire::cursor::Cursor;
use meridian_control_wire::lineage::Lineage;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use crate::command::{
    AcceptedPurge, Batch, Command, EdgeChange, Outcome, PurgeRequest, RegisterChange, Revision,
    StateLimits,
};
use crate::disk::space::DiskSpace;
use crate::disk::write_error::WriteError;
use crate::disk::{Disk, FsDisk};
use crate::edge_observer::EdgeWatcher;
use crate::error::StoreError;
use crate::machine::Machine;
use crate::machine::engine::Engine;
use crate::steady_clock::SteadyClock;
use crate::store::{
    AP_LEVELS_ONLY, Barrier, ControlStore, CursorState, Entry, LeaderLocation, MAX_QUEUE,
    OperationError, ReadLevel, RecentFrames, Snapshot, StoreFuture, StoreState,
};

/// Max commands in one sync, which bounds the latency of the first one.
const MAX_BATCH: usize = 1_024;

/// After this idle time the file is checkpointed, so that a restart after a crash is quick.
pub(crate) const CHECKPOINT_DELAY: Duration = Duration::from_secs(1);

/// A command, and where to send its result.
#[derive(Debug)]
enum WriterMessage {
    Command(Command, oneshot::Sender<Result<Outcome, OperationError>>),
    /// No more writes follow.
    Shutdown,
}

/// The store that the rest of the replica uses.
#[derive(Debug)]
pub struct SingleStore {
    queue: mpsc::Sender<WriterMessage>,
    machine: Arc<Machine>,
    space: DiskSpace,
}

/// The writer thread; `run` starts it.
#[derive(Debug)]
pub struct Writer {
    queue: mpsc::Receiver<WriterMessage>,
    machine: Arc<Machine>,
    space: DiskSpace,
    bounds: StateLimits,
    clock: SteadyClock,
}

/// Opens the store, and begins a new incarnation. Blocks.
pub fn open(
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
) -> Result<(SingleStore, Writer), StoreError> {
    open_on_disk(&FsDisk::new(config.data.clone(), &config.journal), config, watcher)
}

fn open_on_disk(
    disk: &dyn Disk,
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
) -> Result<(SingleStore, Writer), StoreError> {
    let machine = Machine::open(disk, Engine::Single, watcher)?;
    let space = DiskSpace::new(disk);
    let machine = Arc::new(machine);
    let (sender, queue) = mpsc::channel(MAX_QUEUE);
    let bounds = state_limits(config);
    let state_ms = machine.clock_ms();
    let date_ms = machine.date_ms();
    let clock = SteadyClock::resume(state_ms, date_ms, bounds.key_expiry_ms, sys::now());
    let shared = Arc::clone(&machine);
    let writer_space = space.clone();
    let mut writer = Writer { queue, machine: shared, space: writer_space, bounds, clock };
    let result = writer.apply(vec![begin_command(machine.state().incarnation)]);
    result.map_err(|error| error.source)?;
    Ok((SingleStore { queue: sender, machine, space }, writer))
}

/// Limits of the state under `config`.
pub fn state_limits(config: &Control) -> StateLimits {
    let journal = &config.journal;
    StateLimits {
        keep: journal.keep.get(),
        keep_size: journal.keep_size.get(),
        folded: journal.max_folded.get(),
        keys: journal.max_keys.get(),
        key_expiry_ms: millis(journal.key_expiry.get()),
        registers: journal.max_registers.get(),
        edges: config.limits.max_edges.get(),
    }
}

/// The command that begins an incarnation with a unique number, larger than `last`.
pub(crate) fn begin_command(last: u64) -> Command {
    let random = sys::random_key();
    let (cluster, rest) = random.split_first_chunk::<16>().expect("the array has 32 bytes");
    let salt = rest.first_chunk::<4>().map_or(0, |bytes| u32::from_le_bytes(*bytes));
    Command::Begin { life: next_incarnation(last, millis(sys::wall()), salt), cluster: *cluster }
}

/// The next incarnation number, which normally grows with the clock. If the clock was ahead
/// earlier, the random `salt` keeps it unique: a replica and an older copy of it must not continue
/// with the same number.
fn next_incarnation(last: u64, wall_ms: u64, salt: u32) -> u64 {
    let by_clock = (wall_ms << 16).saturating_add(u64::from(salt >> 16));
    by_clock.max(last.saturating_add(1).saturating_add(u64::from(salt)))
}

impl Writer {
    /// Writes until shutdown, or until all senders are gone. Blocks.
    pub fn run(mut self) {
        while let Some(first) = self.next_message() {
            let mut commands = Vec::new();
            let mut replies = Vec::new();
            let mut next = Some(first);
            while let Some(message) = next {
                match message {
                    WriterMessage::Command(command, reply) => {
                        commands.push(command);
                        replies.push(reply);
                    }
                    WriterMessage::Shutdown => self.queue.close(), // commands already in the queue are still written
                }
                next = if commands.len() < MAX_BATCH { self.queue.try_recv().ok() } else { None };
            }
            self.commit(commands, replies);
        }
    }

    /// The next command. In the first idle period after a change, checkpoints the file so that a
    /// restart after a crash is quick. After an error, retries that until it succeeds.
    fn next_message(&mut self) -> Option<WriterMessage> {
        while self.machine.needs_checkpoint() {
            let pause = async { tokio::time::timeout(CHECKPOINT_DELAY, self.queue.recv()).await };
            if let Ok(next) = Handle::current().block_on(pause) {
                return next;
            }
            if self.space.is_full(sys::now()) {
                continue;
            }
            match self.machine.checkpoint() {
                Ok(()) => self.space.record_success(),
                Err(error) if self.space.should_retry(&error, sys::now()) => {}
                Err(error) => {
                    tracing::error!(%error, "cannot sync the disk");
                    break;
                }
            }
        }
        self.queue.blocking_recv()
    }

    fn apply(&mut self, commands: Vec<Command>) -> Result<Vec<Outcome>, WriteError> {
        let wall_ms = millis(sys::wall());
        let at_ms = self.clock.read(self.machine.clock_ms(), wall_ms, sys::now());
        let date_ms = Some(wall_ms);
        let bounds = self.bounds;
        let batch = Batch { at_ms, date_ms, bounds, orders: commands, agreed: 0 };
        self.machine.commit(batch)
    }

    /// Stores the commands durably, and then sends their results. Receivers that are gone are
    /// ignored.
    fn commit(
        &mut self,
        commands: Vec<Command>,
        replies: Vec<oneshot::Sender<Result<Outcome, OperationError>>>,
    ) {
        if commands.is_empty() {
            return;
        }
        if self.space.is_full(sys::now()) {
            replies.into_iter().for_each(|reply| drop(reply.send(Err(OperationError::DiskFull))));
            return;
        }
        match self.apply(commands) {
            Ok(outcomes) => {
                self.space.record_success();
                for (outcome, reply) in outcomes.into_iter().zip(replies) {
                    drop(reply.send(match outcome {
                        Outcome::Refused(rejection) => Err(OperationError::Rejected(rejection)),
                        outcome => Ok(outcome),
                    }));
                }
            }
            Err(error) => {
                if !self.space.should_retry(&error, sys::now()) {
                    tracing::error!(%error, "cannot write changes to disk");
                }
                replies
                    .into_iter()
                    .for_each(|reply| drop(reply.send(Err(error.to_operation_error()))));
            }
        }
    }
}

impl SingleStore {
    /// Stops accepting commands, and waits until all earlier ones are written.
    pub async fn shutdown(&self) {
        if self.queue.send(WriterMessage::Shutdown).await.is_ok() {
            self.queue.closed().await;
        }
    }

    async fn submit(&self, command: Command) -> Result<Outcome, OperationError> {
        let (reply, response) = oneshot::channel();
        let shutting_down = |_closed| OperationError::ShuttingDown;
        self.queue.send(WriterMessage::Command(command, reply)).await.map_err(shutting_down)?;
        response.await.unwrap_or(Err(OperationError::Unknown)) // the writer failed before this command
    }
}

impl ControlStore for SingleStore {
    fn purge(&self, request: PurgeRequest) -> StoreFuture<'_, AcceptedPurge> {
        let command = Command::Purge { request, nonce: sys::random_u64() };
        Box::pin(async move {
            match self.submit(command).await? {
                Outcome::Purged(accepted) => Ok(accepted),
                other => Err(unexpected_outcome(&other)),
            }
        })
    }

    fn change_register(&self, change: RegisterChange) -> StoreFuture<'_, Arc<Revision>> {
        Box::pin(async move {
            match self.submit(Command::Change(change)).await? {
                Outcome::Changed(revision) => Ok(revision),
                other => Err(unexpected_outcome(&other)),
            }
        })
    }

    fn change_edges(&self, change: EdgeChange) -> StoreFuture<'_, Outcome> {
        Box::pin(self.submit(Command::Edge(change)))
    }

    fn register(&self, key: &str) -> StoreFuture<'_, Option<Arc<Revision>>> {
        Box::pin(std::future::ready(Ok(self.machine.register(key))))
    }

    fn barrier(&self, level: ReadLevel) -> StoreFuture<'_, Barrier> {
        let seq = self.machine.state().last;
        let barrier =
            Barrier { seq, basis: "single-replica", term: None, staleness: Some(Duration::ZERO) };
        Box::pin(std::future::ready(match level {
            // There is no other replica, so both levels cost the same.
            ReadLevel::Linearizable | ReadLevel::Local => Ok(barrier),
            ReadLevel::Lease | ReadLevel::Bounded(_) => {
                Err(OperationError::Unsupported("this level is not available for a single replica"))
            }
            ReadLevel::One | ReadLevel::Quorum => Err(OperationError::Unsupported(AP_LEVELS_ONLY)),
        }))
    }

    fn locate_leader(&self) -> StoreFuture<'_, LeaderLocation> {
        Box::pin(std::future::ready(Ok(LeaderLocation::Local)))
    }

    fn leader_term(&self) -> Option<u64> {
        Some(0)
    }

    fn durability_basis(&self) -> &'static str {
        "fsync"
    }

    fn entries(&self, after: u64, max: usize) -> StoreFuture<'_, Vec<Entry>> {
        Box::pin(self.machine.entries(after, max))
    }

    fn recent(&self, after: u64) -> RecentFrames {
        self.machine.recent(after)
    }

    fn snapshot(&self, after: u64) -> Snapshot {
        self.machine.snapshot(after)
    }

    fn sites(&self, upto: u64) -> Vec<(String, Option<Value>)> {
        self.machine.sites(upto)
    }

    fn registers(&self, prefix: &str) -> Vec<(String, Arc<Revision>)> {
        self.machine.registers(prefix)
    }

    fn cursor_state<'s>(&'s self, cursor: &'s Cursor) -> StoreFuture<'s, CursorState> {
        Box::pin(std::future::ready(Ok(self.machine.cursor_state(cursor))))
    }

    fn lineage(&self) -> Option<Lineage> {
        self.machine.lineage()
    }

    fn cursor(&self, seq: u64) -> Cursor {
        self.machine.cursor(seq)
    }

    fn state(&self) -> StoreState {
        let state = self.machine.state();
        StoreState { is_healthy: state.is_healthy && !self.space.is_rejecting(), ..state }
    }

    fn check_disk_space(&self, now: Instant) {
        self.space.is_full(now);
    }

    fn watch_last(&self) -> watch::Receiver<u64> {
        self.machine.watch_last()
    }
}

/// The state machine returned a result of the wrong type.
fn unexpected_outcome(outcome: &Outcome) -> OperationError {
    tracing::error!(?outcome, "internal error: command returned a result of the wrong type");
    OperationError::Unknown
}
