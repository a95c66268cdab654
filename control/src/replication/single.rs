//! The engine for a single replica: it orders changes itself and waits only for its disk.
//!
//! # Invariants
//! - One thread writes. It takes all waiting commands as one batch with one sync, and answers them
//!   only after that.
//! - After an error of the disk it opens the file anew, which shows whether the batch had an effect.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_config::control::Control;
use meridian_control_node::sys;
use meridian_control_node::sys::millis;
use meridian_control_wire::cursor::Cursor;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::StoreError;
use crate::replication::command::{
    Accepted, Batch, Bounds, Change, Command, EdgeChange, Outcome, PurgeRequest, Revision,
};
use crate::replication::disk::room::Room;
use crate::replication::disk::unwritten::Unwritten;
use crate::replication::disk::{Disk, Folder};
use crate::replication::edge_observer::EdgeWatcher;
use crate::replication::machine::Machine;
use crate::replication::machine::engine::Engine;
use crate::replication::steady_clock::SteadyClock;
use crate::replication::store::{
    Barrier, ControlStore, CursorState, Denied, Entry, Lead, ONE_ORDER, Promise, ReadLevel, Recent,
    Snapshot, StoreState,
};

/// Limit of commands in one sync, which bounds the wait of the first.
const MAX_AT_ONCE: usize = 1_024;

/// A pause of this length is used to make the next start after a crash a quick one.
pub(crate) const SETTLE_AFTER: Duration = Duration::from_secs(1);

/// A command, and where to send its result.
#[derive(Debug)]
enum Waiting {
    Order(Command, oneshot::Sender<Result<Outcome, Denied>>),
    /// End: no more writes.
    End,
}

/// The store that the rest of the replica uses.
#[derive(Debug)]
pub(crate) struct Single {
    orders: mpsc::Sender<Waiting>,
    machine: Arc<Machine>,
    room: Room,
}

/// The writing thread, before it runs.
#[derive(Debug)]
pub(crate) struct Writer {
    orders: mpsc::Receiver<Waiting>,
    machine: Arc<Machine>,
    room: Room,
    bounds: Bounds,
    clock: SteadyClock,
}

/// Opens the store, and begins a new incarnation. Blocks.
pub(crate) fn open(
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
) -> Result<(Single, Writer), StoreError> {
    opened(&Folder::new(config.data.clone(), &config.journal), config, watcher)
}

fn opened(
    disk: &dyn Disk,
    config: &Control,
    watcher: Arc<dyn EdgeWatcher>,
) -> Result<(Single, Writer), StoreError> {
    let (machine, room) = (Machine::open(disk, Engine::Single, watcher)?, Room::of(disk));
    let machine = Arc::new(machine);
    let most = config.journal.max_queue.get().try_into().unwrap_or(usize::MAX);
    let (inbox, orders) = mpsc::channel(most);
    let bounds = bounds(config);
    let (known_ms, date_ms) = (machine.clock_ms(), machine.date_ms());
    let clock = SteadyClock::after(known_ms, date_ms, bounds.key_expiry_ms, sys::now());
    let (shared, seen) = (Arc::clone(&machine), room.clone());
    let mut writer = Writer { orders, machine: shared, room: seen, bounds, clock };
    let begun = writer.apply(vec![begin(machine.state().incarnation)]);
    begun.map_err(|unwritten| unwritten.source)?;
    Ok((Single { orders: inbox, machine, room }, writer))
}

/// Limits of the state under `config`.
pub(crate) fn bounds(config: &Control) -> Bounds {
    let journal = &config.journal;
    Bounds {
        keep: journal.keep.get(),
        keep_size: journal.keep_size.get(),
        folded: journal.max_folded.get(),
        keys: journal.max_keys.get(),
        key_expiry_ms: millis(journal.key_expiry.get()),
        registers: journal.max_registers.get(),
        edges: config.limits.max_edges.get(),
    }
}

/// Begins an incarnation with a unique number, larger than `last`.
pub(crate) fn begin(last: u64) -> Command {
    let chance = sys::random_key();
    let (cluster, rest) = chance.split_first_chunk::<16>().expect("the array has 32 bytes");
    let salt = rest.first_chunk::<4>().map_or(0, |bytes| u32::from_le_bytes(*bytes));
    Command::Begin { life: life_after(last, millis(sys::wall()), salt), cluster: *cluster }
}

/// The clock makes the number grow. After a clock that was ahead, the random part keeps it unique:
/// a replica and an older copy of it must not go on with the same number.
fn life_after(last: u64, wall_ms: u64, salt: u32) -> u64 {
    let by_clock = (wall_ms << 16).saturating_add(u64::from(salt >> 16));
    by_clock.max(last.saturating_add(1).saturating_add(u64::from(salt)))
}

impl Writer {
    /// Writes until the end, or until all senders are gone. Blocks.
    pub(crate) fn run(mut self) {
        while let Some(first) = self.next() {
            let (mut orders, mut answers) = (Vec::new(), Vec::new());
            let mut next = Some(first);
            while let Some(waiting) = next {
                match waiting {
                    Waiting::Order(order, to) => {
                        orders.push(order);
                        answers.push(to);
                    }
                    Waiting::End => self.orders.close(), // commands already in the queue are still written
                }
                next = if orders.len() < MAX_AT_ONCE { self.orders.try_recv().ok() } else { None };
            }
            self.commit(orders, answers);
        }
    }

    /// The next command. In the first pause after a change, prepares the file for a crash. After an
    /// error, tries that until it succeeds.
    fn next(&mut self) -> Option<Waiting> {
        while self.machine.is_unsettled() {
            let pause = async { tokio::time::timeout(SETTLE_AFTER, self.orders.recv()).await };
            if let Ok(next) = Handle::current().block_on(pause) {
                return next;
            }
            if self.room.is_full(sys::now()) {
                continue;
            }
            match self.machine.settle() {
                Ok(()) => self.room.found(),
                Err(error) if self.room.repeats(&error, sys::now()) => {}
                Err(error) => {
                    tracing::error!(%error, "cannot sync the disk");
                    break;
                }
            }
        }
        self.orders.blocking_recv()
    }

    fn apply(&mut self, orders: Vec<Command>) -> Result<Vec<Outcome>, Unwritten> {
        let wall_ms = millis(sys::wall());
        let at_ms = self.clock.read(self.machine.clock_ms(), wall_ms, sys::now());
        let (date_ms, bounds) = (Some(wall_ms), self.bounds);
        let batch = Batch { at_ms, date_ms, bounds, orders, agreed: 0 };
        self.machine.commit(batch)
    }

    /// Stores `orders` durably, and then answers them. Senders that have left are ignored.
    fn commit(
        &mut self,
        orders: Vec<Command>,
        answers: Vec<oneshot::Sender<Result<Outcome, Denied>>>,
    ) {
        if orders.is_empty() {
            return;
        }
        if self.room.is_full(sys::now()) {
            answers.into_iter().for_each(|to| drop(to.send(Err(Denied::DiskFull))));
            return;
        }
        match self.apply(orders) {
            Ok(outcomes) => {
                self.room.found();
                for (outcome, to) in outcomes.into_iter().zip(answers) {
                    drop(to.send(match outcome {
                        Outcome::Refused(refused) => Err(Denied::Refused(refused)),
                        outcome => Ok(outcome),
                    }));
                }
            }
            Err(error) => {
                if !self.room.repeats(&error, sys::now()) {
                    tracing::error!(%error, "cannot write changes to disk");
                }
                answers.into_iter().for_each(|to| drop(to.send(Err(error.denied()))));
            }
        }
    }
}

impl Single {
    /// Stops accepting commands, and waits until all earlier ones are written.
    pub(crate) async fn end(&self) {
        if self.orders.send(Waiting::End).await.is_ok() {
            self.orders.closed().await;
        }
    }

    async fn ordered(&self, order: Command) -> Result<Outcome, Denied> {
        let (to, answer) = oneshot::channel();
        let ending = |_closed| Denied::Ending;
        self.orders.send(Waiting::Order(order, to)).await.map_err(ending)?;
        answer.await.unwrap_or(Err(Denied::Unknown)) // the writer failed before this command
    }
}

impl ControlStore for Single {
    fn purge(&self, request: PurgeRequest) -> Promise<'_, Accepted> {
        let order = Command::Purge { request, nonce: sys::random_u64() };
        Box::pin(async move {
            match self.ordered(order).await? {
                Outcome::Purged(accepted) => Ok(accepted),
                other => Err(unexpected(&other)),
            }
        })
    }

    fn change(&self, change: Change) -> Promise<'_, Arc<Revision>> {
        Box::pin(async move {
            match self.ordered(Command::Change(change)).await? {
                Outcome::Changed(revision) => Ok(revision),
                other => Err(unexpected(&other)),
            }
        })
    }

    fn edge(&self, change: EdgeChange) -> Promise<'_, Outcome> {
        Box::pin(self.ordered(Command::Edge(change)))
    }

    fn register(&self, key: &str) -> Promise<'_, Option<Arc<Revision>>> {
        Box::pin(std::future::ready(Ok(self.machine.register(key))))
    }

    fn barrier(&self, level: ReadLevel) -> Promise<'_, Barrier> {
        let seq = self.machine.state().last;
        let barrier =
            Barrier { seq, basis: "single-replica", term: None, staleness: Some(Duration::ZERO) };
        Box::pin(std::future::ready(match level {
            // There is no other replica, so both levels cost the same.
            ReadLevel::Linearizable | ReadLevel::Local => Ok(barrier),
            ReadLevel::Lease | ReadLevel::Bounded(_) => {
                Err(Denied::NotOffered("this level is not available for a single replica"))
            }
            ReadLevel::One | ReadLevel::Quorum => Err(Denied::NotOffered(ONE_ORDER)),
        }))
    }

    fn lead(&self) -> Promise<'_, Lead> {
        Box::pin(std::future::ready(Ok(Lead::Here)))
    }

    fn leads(&self) -> Option<u64> {
        Some(0)
    }

    fn basis(&self) -> &'static str {
        "fsync"
    }

    fn entries(&self, after: u64, most: usize) -> Promise<'_, Vec<Entry>> {
        Box::pin(self.machine.entries(after, most))
    }

    fn recent(&self, after: u64) -> Recent {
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

    fn cursor_state<'s>(&'s self, cursor: &'s Cursor) -> Promise<'s, CursorState> {
        Box::pin(std::future::ready(Ok(self.machine.cursor_state(cursor))))
    }

    fn cursor(&self, seq: u64) -> Cursor {
        self.machine.cursor(seq)
    }

    fn state(&self) -> StoreState {
        let state = self.machine.state();
        StoreState { sound: state.sound && !self.room.is_refusing(), ..state }
    }

    fn look_at_disk(&self, now: Instant) {
        self.room.is_full(now);
    }

    fn last(&self) -> watch::Receiver<u64> {
        self.machine.last()
    }
}

/// The state machine returned a result of the wrong type.
fn unexpected(outcome: &Outcome) -> Denied {
    tracing::error!(?outcome, "internal error: command returned a result of the wrong type");
    Denied::Unknown
}
