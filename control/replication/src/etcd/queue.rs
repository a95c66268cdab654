//! The queue of commands.
//!
//! # Invariants
//! - A command that waits too long is rejected, and is never executed later. A command taken from
//!   the queue gets its result, or is reported as unknown after a further quarter of the timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use meridian_control_node::sys;
use tokio::sync::{mpsc, oneshot};

use crate::command::{Command, Outcome};
use crate::disk::space::DiskSpace;
use crate::store::OperationError;

/// Max commands in a batch, which bounds the latency of the first one.
const MAX_BATCH: usize = 1_024;

const WAITING: u8 = 0;
const TAKEN: u8 = 1;
const ABANDONED: u8 = 2;

/// A waiting command, and where to send its result.
#[derive(Debug)]
pub(crate) struct PendingCommand {
    pub(crate) command: Command,
    pub(crate) size: usize,
    pub(crate) deadline: Instant,
    pub(crate) reply: oneshot::Sender<Result<Outcome, OperationError>>,
    state: Arc<AtomicU8>,
}

/// The sending end.
#[derive(Debug, Clone)]
pub(crate) struct CommandQueue {
    sender: mpsc::Sender<PendingCommand>,
    timeout: Duration,
    space: DiskSpace,
}

/// The receiving end.
#[derive(Debug)]
pub(crate) struct CommandReceiver {
    receiver: mpsc::Receiver<PendingCommand>,
    /// A command that did not fit into the previous batch.
    carried_over: Option<PendingCommand>,
    max_bytes: usize,
}

/// Creates both ends of the queue.
pub(crate) fn command_channel(
    capacity: usize,
    max_bytes: usize,
    timeout: Duration,
    space: DiskSpace,
) -> (CommandQueue, CommandReceiver) {
    let (sender, receiver) = mpsc::channel(capacity);
    (
        CommandQueue { sender, timeout, space },
        CommandReceiver { receiver, carried_over: None, max_bytes },
    )
}

impl CommandQueue {
    /// Executes `command`. Dropping the future does not cancel it.
    pub(crate) async fn submit(&self, command: Command) -> Result<Outcome, OperationError> {
        if self.space.is_full(sys::now()) {
            return Err(OperationError::DiskFull); // otherwise its result would be unknown until there is space
        }
        let (reply, mut response) = oneshot::channel();
        let deadline = sys::now() + self.timeout;
        let state = Arc::new(AtomicU8::new(WAITING));
        let size = serde_json::to_vec(&command).map_or(0, |bytes| bytes.len());
        let pending = PendingCommand { command, size, deadline, reply, state: Arc::clone(&state) };
        match tokio::time::timeout(self.timeout, self.sender.send(pending)).await {
            Ok(Ok(())) => {}
            Ok(Err(_closed)) => return Err(OperationError::ShuttingDown),
            Err(_elapsed) => return Err(OperationError::Busy),
        }
        let left = deadline.saturating_duration_since(sys::now());
        if let Ok(result) = tokio::time::timeout(left, &mut response).await {
            return result.unwrap_or(Err(OperationError::Unknown));
        }
        // Still queued: once abandoned, the command can never run, so it certainly had no effect.
        if state.compare_exchange(WAITING, ABANDONED, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            return Err(OperationError::NoQuorum);
        }
        match tokio::time::timeout(self.timeout / 4, response).await {
            Ok(result) => result.unwrap_or(Err(OperationError::Unknown)),
            Err(_elapsed) => Err(OperationError::Unknown),
        }
    }
}

impl CommandReceiver {
    /// Waits for commands; `None` if all senders are gone. Cancel safe.
    pub(crate) async fn next_batch(&mut self) -> Option<Vec<PendingCommand>> {
        let first = match self.carried_over.take() {
            Some(carried_over) => carried_over,
            None => self.receiver.recv().await?,
        };
        let mut size = first.size;
        let mut batch = Vec::new();
        self.claim(first, &mut batch);
        while batch.len() < MAX_BATCH
            && let Ok(next) = self.receiver.try_recv()
        {
            if size.saturating_add(next.size) > self.max_bytes {
                self.carried_over = Some(next);
                break;
            }
            size = size.saturating_add(next.size);
            self.claim(next, &mut batch);
        }
        Some(batch)
    }

    #[expect(clippy::unused_self, reason = "marks that a command leaves the queue")]
    fn claim(&self, pending: PendingCommand, batch: &mut Vec<PendingCommand>) {
        let state = &pending.state;
        if state.compare_exchange(WAITING, TAKEN, Ordering::AcqRel, Ordering::Acquire).is_ok() {
            batch.push(pending);
        }
    }

    /// Rejects all queued commands, and accepts no more.
    pub(crate) fn close(&mut self) {
        self.receiver.close();
        let carried_over = self.carried_over.take();
        let rest = std::iter::from_fn(|| self.receiver.try_recv().ok());
        for pending in carried_over.into_iter().chain(rest) {
            drop(pending.reply.send(Err(OperationError::ShuttingDown)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::command_channel;
    use crate::command::{Command, Outcome};
    use crate::disk::MemoryDisk;
    use crate::disk::space::DiskSpace;
    use crate::store::OperationError;

    fn room() -> DiskSpace {
        DiskSpace::new(&MemoryDisk::default())
    }

    fn order(life: u64) -> Command {
        Command::Begin { life, cluster: [0; 16] }
    }

    #[tokio::test]
    async fn late_commands_are_refused_and_never_executed() {
        let (inbox, mut outlet) = command_channel(4, 1 << 20, Duration::from_millis(80), room());
        let late = inbox.submit(order(1)).await;
        assert_eq!(late, Err(OperationError::NoQuorum));
        assert_eq!(outlet.next_batch().await.map(|batch| batch.len()), Some(0));
    }

    #[tokio::test]
    async fn taken_commands_are_answered_or_unknown() {
        let (inbox, mut outlet) = command_channel(4, 1 << 20, Duration::from_millis(80), room());
        let (reported, batch) = tokio::join!(inbox.submit(order(1)), outlet.next_batch());
        assert_eq!(
            (reported, batch.map(|batch| batch.len())),
            (Err(OperationError::Unknown), Some(1))
        );
        let answering = async {
            for waiting in outlet.next_batch().await.unwrap() {
                waiting.reply.send(Ok(Outcome::Begun)).unwrap();
            }
        };
        assert_eq!(tokio::join!(inbox.submit(order(2)), answering).0, Ok(Outcome::Begun));
    }

    #[tokio::test]
    async fn batches_are_limited_in_bytes() {
        let size = serde_json::to_vec(&order(7)).unwrap().len();
        let (inbox, mut outlet) = command_channel(8, 2 * size, Duration::from_secs(9), room());
        let orders = (1..=5).map(|_| inbox.submit(order(7)));
        let taking = async {
            let mut sizes = Vec::new();
            while sizes.iter().sum::<usize>() < 5 {
                let batch = outlet.next_batch().await.unwrap();
                sizes.push(batch.len());
                for waiting in batch {
                    waiting.reply.send(Ok(Outcome::Begun)).unwrap();
                }
            }
            sizes
        };
        let (reported, sizes) = tokio::join!(futures_util::future::join_all(orders), taking);
        assert_eq!(sizes, [2, 2, 1]);
        assert!(reported.iter().all(|one| *one == Ok(Outcome::Begun)));
    }
}
