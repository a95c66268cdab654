//! The queue of commands.
//!
//! # Invariants
//! - A command that waits too long is refused, and is never executed later. A command taken from
//!   the queue is answered, or reported as unknown a quarter later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use tokio::sync::{mpsc, oneshot};

use crate::replication::command::{Command, Outcome};
use crate::replication::disk::room::Room;
use crate::replication::store::Denied;

/// Limit of commands in a batch, which bounds the wait of the first.
const MAX_AT_ONCE: usize = 1_024;

const WAITING: u8 = 0;
const TAKEN: u8 = 1;
const LEFT: u8 = 2;

/// A waiting command, and where to send its result.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) order: Command,
    pub(crate) size: usize,
    pub(crate) deadline: Instant,
    pub(crate) to: oneshot::Sender<Result<Outcome, Denied>>,
    turn: Arc<AtomicU8>,
}

/// The sending end.
#[derive(Debug, Clone)]
pub(crate) struct Inbox {
    waiting: mpsc::Sender<Waiting>,
    patience: Duration,
    room: Room,
}

/// The receiving end.
#[derive(Debug)]
pub(crate) struct Outlet {
    waiting: mpsc::Receiver<Waiting>,
    /// A command that did not fit into the previous batch.
    held: Option<Waiting>,
    most_bytes: usize,
}

/// Both ends.
pub(crate) fn inbox(
    most: usize,
    most_bytes: usize,
    patience: Duration,
    room: Room,
) -> (Inbox, Outlet) {
    let (waiting, orders) = mpsc::channel(most);
    (Inbox { waiting, patience, room }, Outlet { waiting: orders, held: None, most_bytes })
}

impl Inbox {
    /// Executes `order`. Dropping the future does not cancel it.
    pub(crate) async fn order(&self, order: Command) -> Result<Outcome, Denied> {
        if self.room.is_full(sys::now()) {
            return Err(Denied::DiskFull); // its result would be known only when there is room
        }
        let (to, mut answer) = oneshot::channel();
        let deadline = sys::now() + self.patience;
        let turn = Arc::new(AtomicU8::new(WAITING));
        let size = serde_json::to_vec(&order).map_or(0, |bytes| bytes.len());
        let waiting = Waiting { order, size, deadline, to, turn: Arc::clone(&turn) };
        match tokio::time::timeout(self.patience, self.waiting.send(waiting)).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(Denied::Ending),
            Err(_elapsed) => return Err(Denied::Busy),
        }
        let left = deadline.saturating_duration_since(sys::now());
        if let Ok(reported) = tokio::time::timeout(left, &mut answer).await {
            return reported.unwrap_or(Err(Denied::Unknown));
        }
        if turn.compare_exchange(WAITING, LEFT, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            return Err(Denied::NoQuorum);
        }
        match tokio::time::timeout(self.patience / 4, answer).await {
            Ok(reported) => reported.unwrap_or(Err(Denied::Unknown)),
            Err(_elapsed) => Err(Denied::Unknown),
        }
    }
}

impl Outlet {
    /// Waits for commands; `None` if all senders are gone. Cancel safe.
    pub(crate) async fn batch(&mut self) -> Option<Vec<Waiting>> {
        let first = match self.held.take() {
            Some(held) => held,
            None => self.waiting.recv().await?,
        };
        let (mut size, mut batch) = (first.size, Vec::new());
        self.take(first, &mut batch);
        while batch.len() < MAX_AT_ONCE
            && let Ok(next) = self.waiting.try_recv()
        {
            if size.saturating_add(next.size) > self.most_bytes {
                self.held = Some(next);
                break;
            }
            size = size.saturating_add(next.size);
            self.take(next, &mut batch);
        }
        Some(batch)
    }

    #[expect(clippy::unused_self, reason = "marks that a command leaves the queue")]
    fn take(&self, waiting: Waiting, batch: &mut Vec<Waiting>) {
        let turn = &waiting.turn;
        if turn.compare_exchange(WAITING, TAKEN, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            batch.push(waiting);
        }
    }

    /// Refuses all waiting commands, and accepts no more.
    pub(crate) fn close(&mut self) {
        self.waiting.close();
        let held = self.held.take();
        let rest = std::iter::from_fn(|| self.waiting.try_recv().ok());
        for waiting in held.into_iter().chain(rest) {
            drop(waiting.to.send(Err(Denied::Ending)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::inbox;
    use crate::replication::command::{Command, Outcome};
    use crate::replication::disk::Memory;
    use crate::replication::disk::room::Room;
    use crate::replication::store::Denied;

    fn room() -> Room {
        Room::of(&Memory::default())
    }

    fn order(life: u64) -> Command {
        Command::Begin { life, cluster: [0; 16] }
    }

    #[tokio::test]
    async fn late_commands_are_refused_and_never_executed() {
        let (inbox, mut outlet) = inbox(4, 1 << 20, Duration::from_millis(80), room());
        let late = inbox.order(order(1)).await;
        assert_eq!(late, Err(Denied::NoQuorum));
        assert_eq!(outlet.batch().await.map(|batch| batch.len()), Some(0));
    }

    #[tokio::test]
    async fn taken_commands_are_answered_or_unknown() {
        let (inbox, mut outlet) = inbox(4, 1 << 20, Duration::from_millis(80), room());
        let (reported, batch) = tokio::join!(inbox.order(order(1)), outlet.batch());
        assert_eq!((reported, batch.map(|batch| batch.len())), (Err(Denied::Unknown), Some(1)));
        let answering = async {
            for waiting in outlet.batch().await.unwrap() {
                waiting.to.send(Ok(Outcome::Begun)).unwrap();
            }
        };
        assert_eq!(tokio::join!(inbox.order(order(2)), answering).0, Ok(Outcome::Begun));
    }

    #[tokio::test]
    async fn batches_are_limited_in_bytes() {
        let size = serde_json::to_vec(&order(7)).unwrap().len();
        let (inbox, mut outlet) = inbox(8, 2 * size, Duration::from_secs(9), room());
        let orders = (1..=5).map(|_| inbox.order(order(7)));
        let taking = async {
            let mut sizes = Vec::new();
            while sizes.iter().sum::<usize>() < 5 {
                let batch = outlet.batch().await.unwrap();
                sizes.push(batch.len());
                for waiting in batch {
                    waiting.to.send(Ok(Outcome::Begun)).unwrap();
                }
            }
            sizes
        };
        let (reported, sizes) = tokio::join!(futures_util::future::join_all(orders), taking);
        assert_eq!(sizes, [2, 2, 1]);
        assert!(reported.iter().all(|one| *one == Ok(Outcome::Begun)));
    }
}
