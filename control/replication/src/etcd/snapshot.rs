//! Snapshots of the state machine, stored in etcd in chunks.
//!
//! # Invariants
//! - The base names a snapshot only after all its chunks are written. The same transaction deletes
//!   the old entries.
//! - A snapshot is installed only after its checksum was verified.
//! - Only one chunk is in memory at a time.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_control_node::sys;

use crate::etcd::applied::AppliedPosition;
use crate::etcd::entry::SnapshotRef;
use crate::etcd::log::{EtcdError, Log};
use crate::machine::Machine;

/// Everything needed to make a snapshot.
#[derive(Debug, Clone)]
pub(crate) struct SnapshotBuilder {
    pub(crate) log: Arc<Log>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) dir: PathBuf,
    pub(crate) chunk_size: usize,
    /// Whether to compact etcd's old revisions afterwards.
    pub(crate) compact: bool,
}

impl SnapshotBuilder {
    /// Stores a new snapshot in place of `old`, and deletes the entries that it covers, except the
    /// last `keep`. `None` if another replica replaced `old` first.
    pub(crate) async fn build(
        self,
        old: Option<SnapshotRef>,
        keep: u64,
    ) -> Result<Option<SnapshotRef>, EtcdError> {
        let path = self.dir.join("sending");
        let machine = Arc::clone(&self.machine);
        let file = path.clone();
        let copied = run_blocking(move || {
            if let Some(dir) = file.parent() {
                std::fs::create_dir_all(dir)?;
            }
            let notes = machine.write_copy(BufWriter::new(File::create(&file)?))?;
            let position =
                AppliedPosition::from_notes(&notes).filter(|position| position.index > 0);
            let position = position.ok_or_else(|| io::Error::other("no entry applied yet"))?;
            Ok((position, File::open(&file)?))
        });
        let (position, file) = copied.await?;
        let name = format!("{:020}-{:016x}", position.index, sys::random_u64());
        let mut base = SnapshotRef { index: position.index, name, pieces: 0 };
        let mut file = Some(file);
        let size = u64::try_from(self.chunk_size).unwrap_or(u64::MAX);
        while let Some(open) = file.take() {
            let (chunk, open) = run_blocking(move || {
                let mut chunk = Vec::new();
                (&open).take(size).read_to_end(&mut chunk)?;
                Ok((chunk, open))
            })
            .await?;
            if !chunk.is_empty() {
                self.log.put_chunk(&base, base.pieces, &chunk).await?;
                base.pieces += 1;
                file = Some(open);
            }
        }
        let upto = base.index.saturating_sub(keep);
        let rebased = self.log.rebase(old.as_ref(), &base, upto).await?;
        let pieces = base.pieces;
        tracing::info!(
            index = base.index,
            pieces,
            made = rebased.is_some(),
            "stored a snapshot in etcd"
        );
        run_blocking(move || std::fs::remove_file(path)).await?;
        if let Some(revision) = rebased.filter(|_| self.compact)
            && let Err(fault) = self.log.compact(revision).await
        {
            tracing::warn!(%fault, "etcd keeps old revisions, which fill its quota");
        }
        Ok(rebased.map(|_| base))
    }
}

/// Fetches the snapshot named by `base`, and replaces the state. `None` if it no longer exists.
pub(crate) async fn fetch_and_install(
    log: &Log,
    machine: &Arc<Machine>,
    dir: &Path,
    base: &SnapshotRef,
) -> Result<Option<AppliedPosition>, EtcdError> {
    let path = dir.join("receiving");
    let file = path.clone();
    let parent = dir.to_owned();
    let mut out = run_blocking(move || {
        std::fs::create_dir_all(parent)?;
        File::create(file)
    })
    .await?;
    for n in 0..base.pieces {
        let Some(chunk) = log.read_chunk(base, n).await? else { return Ok(None) };
        out = run_blocking(move || out.write_all(&chunk).map(|()| out)).await?;
    }
    let machine = Arc::clone(machine);
    let index = base.index;
    let installed = run_blocking(move || {
        out.sync_all()?;
        let notes = Machine::verify_copy(BufReader::new(File::open(&path)?))?;
        let position =
            AppliedPosition::from_notes(&notes).filter(|position| position.index == index);
        let position =
            position.ok_or_else(|| io::Error::other("the snapshot belongs to another entry"))?;
        let install = machine.install_copy(BufReader::new(File::open(&path)?));
        install.map_err(io::Error::other)?;
        std::fs::remove_file(&path)?;
        Ok(position)
    });
    installed.await.map(Some)
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, EtcdError> {
    let to_error =
        |error: &dyn std::fmt::Display| EtcdError::NoEffect(format!("a snapshot: {error}"));
    match sys::blocking(work).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(to_error(&error)),
        Err(error) => Err(to_error(&error)),
    }
}
