//! The writer task, with group commit: all queued work shares one fsync.
//!
//! # Invariants
//! - Work is acknowledged only after it is on disk. Work queued before the shutdown is still
//!   written.

use std::sync::Arc;

use bytes::Bytes;
use meridian_control_node::sys;
use tokio::sync::{mpsc, oneshot};

use crate::ap::draft::{ApplyError, ChangeResult, LocalChange};
use crate::ap::log::{Log, Work, WorkResult};
use crate::single::CHECKPOINT_DELAY;
use crate::store::OperationError;

/// Max work items in one sync.
const MAX_BATCH: usize = 1_024;

type Reply = oneshot::Sender<Result<WorkResult, OperationError>>;

/// Work, and where to send its result. `None` ends the task.
type QueueItem = Option<(Work, Reply)>;

/// The queue of the writer.
#[derive(Debug, Clone)]
pub struct WriteQueue(mpsc::Sender<QueueItem>);

/// The writer task; `run` starts it.
#[derive(Debug)]
pub struct Writer {
    queue: mpsc::Receiver<QueueItem>,
    log: Arc<Log>,
}

/// A writer for `log` with a queue of `capacity` items.
pub(crate) fn new_writer(log: Arc<Log>, capacity: usize) -> (WriteQueue, Writer) {
    let (sender, queue) = mpsc::channel(capacity);
    (WriteQueue(sender), Writer { queue, log })
}

impl WriteQueue {
    async fn enqueue(&self, work: Work) -> Result<WorkResult, OperationError> {
        let (sender, receiver) = oneshot::channel();
        let shutting_down = |_closed| OperationError::ShuttingDown;
        self.0.send(Some((work, sender))).await.map_err(shutting_down)?;
        receiver.await.unwrap_or(Err(OperationError::Unknown)) // the writer failed before this item
    }

    /// Executes a change requested from this replica.
    pub(crate) async fn submit(&self, change: LocalChange) -> Result<ChangeResult, OperationError> {
        match self.enqueue(Work::LocalChange(Box::new(change))).await? {
            WorkResult::Applied(result) => Ok(result),
            WorkResult::Remote(_) => Err(OperationError::Unknown),
        }
    }

    /// Applies operations of another replica.
    pub(crate) async fn apply_remote(
        &self,
        lines: Vec<Bytes>,
    ) -> Result<Result<(), ApplyError>, OperationError> {
        match self.enqueue(Work::Remote(lines)).await? {
            WorkResult::Remote(result) => Ok(result),
            WorkResult::Applied(_) => Err(OperationError::Unknown),
        }
    }

    /// Stops accepting work, and waits until everything queued is written.
    pub async fn shutdown(&self) {
        if self.0.send(None).await.is_ok() {
            self.0.closed().await;
        }
    }
}

impl Writer {
    /// Writes until shutdown, or until all senders are gone.
    pub async fn run(mut self) {
        while let Some(first) = self.next_item().await {
            let mut work = Vec::new();
            let mut replies = Vec::new();
            let mut next = Some(first);
            while let Some(queued) = next {
                match queued {
                    Some((item, sender)) => {
                        work.push(item);
                        replies.push(sender);
                    }
                    None => self.queue.close(), // queued work is still written
                }
                next = if work.len() < MAX_BATCH { self.queue.try_recv().ok() } else { None };
            }
            if !work.is_empty() {
                self.write_batch(work, replies).await;
            }
        }
    }

    /// The next work item. In the first idle period after a change, checkpoints the file so that a
    /// restart after a crash is quick. After an error, retries that until it succeeds.
    async fn next_item(&mut self) -> Option<QueueItem> {
        while self.log.needs_checkpoint() {
            if let Ok(next) = tokio::time::timeout(CHECKPOINT_DELAY, self.queue.recv()).await {
                return next;
            }
            if self.log.space.is_full(sys::now()) {
                continue;
            }
            let log = Arc::clone(&self.log);
            match sys::blocking(move || log.checkpoint()).await {
                Ok(Ok(())) => self.log.space.record_success(),
                Ok(Err(error)) if self.log.space.should_retry(&error, sys::now()) => {}
                Ok(Err(error)) => {
                    tracing::error!(%error, "cannot sync the disk");
                    break;
                }
                Err(error) => {
                    tracing::error!(%error, "sync task failed");
                    break;
                }
            }
        }
        self.queue.recv().await
    }

    /// Writes `work`, and then sends the results. Receivers that are gone are ignored.
    async fn write_batch(&self, work: Vec<Work>, replies: Vec<Reply>) {
        if self.log.space.is_full(sys::now()) {
            replies.into_iter().for_each(|sender| drop(sender.send(Err(OperationError::DiskFull))));
            return;
        }
        let log = Arc::clone(&self.log);
        match sys::blocking(move || log.write(work)).await {
            Ok(Ok(outcomes)) => {
                self.log.space.record_success();
                for (outcome, sender) in outcomes.into_iter().zip(replies) {
                    drop(sender.send(Ok(outcome)));
                }
            }
            Ok(Err(error)) => {
                if !self.log.space.should_retry(&error, sys::now()) {
                    tracing::error!(%error, "could not write operations to disk");
                }
                replies
                    .into_iter()
                    .for_each(|sender| drop(sender.send(Err(error.to_operation_error()))));
            }
            Err(error) => tracing::error!(%error, "write task failed"),
        }
    }
}
