//! The writing task: all waiting work shares one sync.
//!
//! # Invariants
//! - Work is answered only after it is on disk. Work queued before the end is still written.

use std::sync::Arc;

use bytes::Bytes;
use meridian_control_node::sys;
use tokio::sync::{mpsc, oneshot};

use crate::replication::ap::draft::{Applied, Gap, LocalChange};
use crate::replication::ap::log::{Log, Outcome, Work};
use crate::replication::single::SETTLE_AFTER;
use crate::replication::store::Denied;

/// Limit of work items in one sync.
const MAX_AT_ONCE: usize = 1_024;

type Reply = oneshot::Sender<Result<Outcome, Denied>>;

/// Work, and where to send its result. `None` ends the task.
type Waiting = Option<(Work, Reply)>;

/// The queue of the writer.
#[derive(Debug, Clone)]
pub(crate) struct Inbox(mpsc::Sender<Waiting>);

/// The writing task, before it runs.
#[derive(Debug)]
pub(crate) struct Writer {
    inbox: mpsc::Receiver<Waiting>,
    log: Arc<Log>,
}

/// A writer for `log` with a queue of `most` items.
pub(crate) fn writer(log: Arc<Log>, most: usize) -> (Inbox, Writer) {
    let (to, inbox) = mpsc::channel(most);
    (Inbox(to), Writer { inbox, log })
}

impl Inbox {
    async fn hand_in(&self, work: Work) -> Result<Outcome, Denied> {
        let (to, answer) = oneshot::channel();
        let ending = |_closed| Denied::Ending;
        self.0.send(Some((work, to))).await.map_err(ending)?;
        answer.await.unwrap_or(Err(Denied::Unknown)) // the writer failed before this item
    }

    /// Executes a change requested from this replica.
    pub(crate) async fn submit(&self, wish: LocalChange) -> Result<Applied, Denied> {
        match self.hand_in(Work::LocalChange(Box::new(wish))).await? {
            Outcome::Applied(came) => Ok(came),
            Outcome::Taken(_) => Err(Denied::Unknown),
        }
    }

    /// Applies operations of another replica.
    pub(crate) async fn news(&self, lines: Vec<Bytes>) -> Result<Result<(), Gap>, Denied> {
        match self.hand_in(Work::News(lines)).await? {
            Outcome::Taken(taken) => Ok(taken),
            Outcome::Applied(_) => Err(Denied::Unknown),
        }
    }

    /// Stops accepting work, and waits until everything queued is written.
    pub(crate) async fn end(&self) {
        if self.0.send(None).await.is_ok() {
            self.0.closed().await;
        }
    }
}

impl Writer {
    /// Writes until the end, or until all senders are gone.
    pub(crate) async fn run(mut self) {
        while let Some(first) = self.next().await {
            let (mut work, mut replies) = (Vec::new(), Vec::new());
            let mut next = Some(first);
            while let Some(waiting) = next {
                match waiting {
                    Some((piece, to)) => {
                        work.push(piece);
                        replies.push(to);
                    }
                    None => self.inbox.close(), // queued work is still written
                }
                next = if work.len() < MAX_AT_ONCE { self.inbox.try_recv().ok() } else { None };
            }
            if !work.is_empty() {
                self.write(work, replies).await;
            }
        }
    }

    /// The next work. In the first pause after a change, prepares the file for a crash. After an
    /// error, tries that until it succeeds.
    async fn next(&mut self) -> Option<Waiting> {
        while self.log.is_unsettled() {
            if let Ok(next) = tokio::time::timeout(SETTLE_AFTER, self.inbox.recv()).await {
                return next;
            }
            if self.log.room.is_full(sys::now()) {
                continue;
            }
            let log = Arc::clone(&self.log);
            match sys::blocking(move || log.settle()).await {
                Ok(Ok(())) => self.log.room.found(),
                Ok(Err(error)) if self.log.room.repeats(&error, sys::now()) => {}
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
        self.inbox.recv().await
    }

    /// Writes `work`, and then answers. Senders that have left are ignored.
    async fn write(&self, work: Vec<Work>, replies: Vec<Reply>) {
        if self.log.room.is_full(sys::now()) {
            replies.into_iter().for_each(|to| drop(to.send(Err(Denied::DiskFull))));
            return;
        }
        let log = Arc::clone(&self.log);
        match sys::blocking(move || log.write(work)).await {
            Ok(Ok(outcomes)) => {
                self.log.room.found();
                for (outcome, to) in outcomes.into_iter().zip(replies) {
                    drop(to.send(Ok(outcome)));
                }
            }
            Ok(Err(error)) => {
                if !self.log.room.repeats(&error, sys::now()) {
                    tracing::error!(%error, "could not write operations to disk");
                }
                replies.into_iter().for_each(|to| drop(to.send(Err(error.denied()))));
            }
            Err(error) => tracing::error!(%error, "write task failed"),
        }
    }
}
