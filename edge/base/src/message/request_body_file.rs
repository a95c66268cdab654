//! Temporary files for request bodies without a length (`accept.body_disk`).
//!
//! # Invariants
//! - The files have no name, so they vanish with their request, or with a process that is killed.
//! - Together they never exceed the limit, and one never exceeds half of it.
//! - They never make the disk cache evict for lack of free space.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use meridian_edge_http::client_body::{ClientBody, ClientGone};
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use crate::error::UploadLimit;
use crate::message::request_body_memory::{BodyMemory, BodyReservation};

/// Space is reserved in these steps, which also limits the number of open files.
const SPACE_STEP: u64 = 1 << 20;
const READ_SIZE: u64 = 128 << 10;
/// Space above `disk.keep_free` that is left to the disk cache, whose next write would evict otherwise.
const CACHE_MARGIN: u64 = 32 << 20;

#[derive(Debug)]
pub struct BodyDisk {
    folder: Arc<Path>,
    space: BodyMemory,
    /// Free bytes of the file system that uploads do not use.
    min_free: u64,
    /// Whether the last write failed, so that only the first failure is logged.
    is_failing: AtomicBool,
}

impl BodyDisk {
    /// `keep_free` is that of the disk cache in `folder`, if it has one.
    pub fn new(folder: PathBuf, limit: u64, keep_free: Option<u64>) -> Self {
        let min_free = keep_free.map_or(0, |bytes| bytes.saturating_add(CACHE_MARGIN));
        let space = BodyMemory::new(limit);
        Self { folder: folder.into(), space, min_free, is_failing: false.into() }
    }

    pub fn limit(&self) -> u64 {
        self.space.limit()
    }

    pub fn used(&self) -> u64 {
        self.space.used()
    }
}

/// The start of a body. The file is created by the first write.
#[derive(Default)]
pub(crate) struct BodyFile {
    file: Option<Arc<File>>,
    length: u64,
    reservations: Vec<BodyReservation>,
}

impl BodyFile {
    pub(crate) const fn length(&self) -> u64 {
        self.length
    }

    /// Appends `bytes`. After an error, the content is unchanged.
    pub(crate) async fn append(
        &mut self,
        bytes: Bytes,
        disk: &BodyDisk,
    ) -> Result<(), UploadLimit> {
        let offset = self.length;
        let length = offset + bytes.len() as u64;
        if length > disk.limit() / 2 {
            return Err(UploadLimit::Share);
        }
        let steps = length.next_multiple_of(SPACE_STEP) - offset.next_multiple_of(SPACE_STEP);
        let reserved = disk.space.try_reserve(steps).ok_or(UploadLimit::Total)?;
        let file = self.file.clone();
        let (folder, min_free) = (Arc::clone(&disk.folder), disk.min_free);
        let writing = spawn_blocking(move || {
            if min_free > 0 && measure_free(&folder)? < min_free + bytes.len() as u64 {
                return Ok(None);
            }
            let file = file.map_or_else(|| tempfile::tempfile_in(folder).map(Arc::new), Ok)?;
            file.write_all_at(&bytes, offset).map(|()| Some(file))
        });
        let written = writing.await.unwrap_or_else(|error| Err(error.into()));
        let was_failing = disk.is_failing.swap(written.is_err(), Ordering::Relaxed);
        if let (Err(error), false) = (&written, was_failing) {
            warn!(folder = %disk.folder.display(), %error, "cannot write an upload to disk");
        }
        let file = written.map_err(|_logged| UploadLimit::WriteError)?;
        self.file = Some(file.ok_or(UploadLimit::KeepFree)?);
        self.length = length;
        self.reservations.extend((steps > 0).then_some(reserved));
        Ok(())
    }
}

fn measure_free(folder: &Path) -> io::Result<u64> {
    let stats = rustix::fs::statvfs(folder)?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// The content of a file, followed by `rest`.
pub(crate) struct FileThenRest {
    start: BodyFile,
    rest: ClientBody,
    position: u64,
    reading: Option<JoinHandle<io::Result<Vec<u8>>>>,
}

impl FileThenRest {
    pub(crate) const fn new(start: BodyFile, rest: ClientBody) -> Self {
        Self { start, rest, position: 0, reading: None }
    }

    const fn count_unread(&self) -> u64 {
        self.start.length.saturating_sub(self.position)
    }
}

impl Body for FileThenRest {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        let this = self.get_mut();
        let size = usize::try_from(this.count_unread().min(READ_SIZE)).unwrap_or_default();
        let Some(file) = this.start.file.as_ref().filter(|_| size > 0) else {
            this.start = BodyFile::default(); // the rest may take long
            return Pin::new(&mut this.rest).poll_frame(context);
        };
        let position = this.position;
        let reading = this.reading.get_or_insert_with(|| {
            let file = Arc::clone(file);
            spawn_blocking(move || {
                let mut bytes = vec![0; size];
                file.read_exact_at(&mut bytes, position).map(|()| bytes)
            })
        });
        let read =
            ready!(Pin::new(reading).poll(context)).unwrap_or_else(|error| Err(error.into()));
        this.reading = None;
        this.position += size as u64;
        Poll::Ready(Some(read.map(|bytes| Frame::data(bytes.into())).map_err(|error| {
            warn!(%error, "cannot read an upload from disk");
            ClientGone // the origin sees an incomplete request
        })))
    }

    fn is_end_stream(&self) -> bool {
        self.count_unread() == 0 && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.size_hint().exact();
        rest.map(|rest| SizeHint::with_exact(self.count_unread() + rest)).unwrap_or_default()
    }
}
