//! Passes the disk to the new process of an upgrade before that accepts clients, however long the old
//! one drains. Over their link:
//!
//! 1. The new process sends [`PREPARE`]. The old one, still serving, writes what it has only in
//!    memory, and answers with the seed of its selector hashes.
//! 2. Once replaced, the old one stops writing, which unlocks the directory. It can still read.
//! 3. It sends later purges, withdrawals and tombstones as lines of JSON. The new one answers each
//!    line with [`APPLIED`], and only then does the client of a POST get its response.
//!
//! # Invariants
//! - Each purge of the old process is in its journal or confirmed by the new one. Otherwise a standby
//!   marker makes the next start discard the disk.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream as StdStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use meridian_edge_base::sys::clock::SharedClock;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::disk::Disk;
use crate::purge::journal::{PurgeJournal, SYNC_TIMEOUT};
use crate::purge::relay::{LateChange, Relay};
use crate::purge::selector::{PurgeStrength, Selector};
use crate::store::Store;
use crate::store::tombstones::Tombstone;

const PREPARE: u8 = b'p';
const APPLIED: u8 = b'a';

/// Max time for writing the memory cache: a third of what a new process has for its start.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(20);
/// Keeps the write queue below its limit of keys, and quick to drain while clients wait.
const MAX_QUEUED_BYTES: u64 = 2 << 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Disk {
    /// Writes all responses in `store`, however rarely they were used, unless `stop` comes first.
    /// Blocks.
    pub fn persist_all(&self, store: &Store, stop: &CancellationToken) {
        let deadline = self.clock.mono() + PREPARE_TIMEOUT;
        for stored in store.list() {
            while self.queued_bytes() > MAX_QUEUED_BYTES {
                if stop.is_cancelled() || self.clock.mono() > deadline {
                    return warn!(
                        "the upgrade loses responses that are only in memory: the disk is too slow"
                    );
                }
                thread::sleep(POLL_INTERVAL);
            }
            store.persist(stored.key());
        }
    }
}

/// The new process, as the old one sees it.
#[derive(Debug)]
pub struct Successor(UnixStream);

impl Successor {
    /// Waits until the new process requests the disk, and answers after `prepare`.
    ///
    /// # Errors
    /// If the new process has exited, or does not want the disk.
    pub async fn accept(
        link: StdStream,
        disk: &Disk,
        prepare: impl Future<Output = ()>,
    ) -> io::Result<Self> {
        link.set_nonblocking(true)?;
        let mut link = UnixStream::from_std(link)?;
        if link.read_u8().await? != PREPARE {
            return Err(io::ErrorKind::InvalidData.into());
        }
        prepare.await;
        link.write_u64(disk.epochs.seed()).await?;
        Ok(Self(link))
    }

    /// Completes if the new process gives up. Cancel-safe.
    pub async fn wait_until_closed(&mut self) {
        drop(self.0.read_u8().await);
    }

    /// Releases the disk, and sends all later changes until the requests have `drained`.
    pub async fn hand_over(
        mut self,
        disk: &Disk,
        journal: &PurgeJournal,
        store: &Store,
        drained: impl Future<Output = ()>,
    ) {
        let (relay, mut receiver) = Relay::open();
        journal.attach_relay(relay.clone());
        drop(disk.relay.set(relay.clone()));
        store.tombstones.attach_relay(relay.clone(), Arc::clone(&disk.clock));
        store.persist_changed();
        disk.close();
        let sending = async {
            loop {
                let batch = receiver.next_batch().await;
                if !batch.changes.is_empty() && self.send_changes(&batch.changes).await.is_err() {
                    return batch;
                }
            }
        };
        let finished = async {
            drained.await;
            timeout(SYNC_TIMEOUT, relay.flush()).await
        };
        // Hold the unsent batch, so that its clients wait until the bypass marker exists.
        let _unsent = tokio::select! {
            batch = sending => Some(batch),
            flushed = finished => if flushed.is_ok() { return } else { None },
        };
        warn!(
            "the new process has not confirmed a purge: the disk cache will be discarded at the next start"
        );
        disk.dir.begin_handover();
        disk.dir.mark_bypassed();
    }

    async fn send_changes(&mut self, changes: &[LateChange]) -> io::Result<()> {
        let mut line = serde_json::to_vec(changes)?;
        line.push(b'\n');
        self.0.write_all(&line).await?;
        self.0.read_u8().await.map(drop)
    }
}

/// The old process, as the new one sees it.
#[derive(Debug)]
pub struct Predecessor {
    link: StdStream,
    seed: u64,
}

impl Predecessor {
    /// Requests the disk. `None`: the old process does not have it. Call it before the journal is
    /// read, so that little can change after that. Blocks.
    pub fn request_disk(mut link: StdStream) -> Option<Self> {
        link.set_read_timeout(Some(PREPARE_TIMEOUT * 2)).ok()?;
        link.write_all(&[PREPARE]).ok()?;
        let mut seed = [0; 8];
        link.read_exact(&mut seed).ok()?;
        Some(Self { link, seed: u64::from_be_bytes(seed) })
    }

    /// Applies the changes of the old process until that has exited, or until `stop`.
    ///
    /// # Errors
    /// If the link fails.
    pub async fn apply_changes(
        self,
        journal: &PurgeJournal,
        store: &Store,
        clock: &SharedClock,
        stop: &CancellationToken,
    ) -> io::Result<()> {
        self.link.set_nonblocking(true)?;
        let mut lines = BufReader::new(UnixStream::from_std(self.link)?).lines();
        let epochs = &journal.epochs;
        while let Some(line) = stop.run_until_cancelled(lines.next_line()).await {
            let Some(line) = line? else { break };
            for change in serde_json::from_str(&line).unwrap_or_else(|_| vec![LateChange::Unknown])
            {
                match change {
                    LateChange::Withdrawal(key) => store.remove_page(&key),
                    LateChange::Tombstone { name, age, spared, was_cached } => {
                        let tombstone = Tombstone::from_age(clock.mono(), age, spared, was_cached);
                        store.tombstones.record(&name.as_str().into(), tombstone);
                    }
                    LateChange::Purge(purge) if self.seed == epochs.seed() => {
                        epochs.repeat_purges(&purge, 0)
                    }
                    LateChange::Purge(_) | LateChange::Unknown => {
                        epochs.apply([Selector::All], PurgeStrength::Hard);
                    }
                }
            }
            journal.sync_local_purge().await;
            if stop.is_cancelled() {
                break; // the journal may have been closed already
            }
            lines.get_mut().write_u8(APPLIED).await?;
        }
        Ok(())
    }
}
