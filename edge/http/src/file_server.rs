//! The interface between an edge and the file server of a directory, which it calls without a
//! connection.

use std::ops::Range;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};

use bytes::Bytes;
use http::{HeaderMap, Method, Response};
use tokio_util::either::Either;

/// Answers a method, a target and headers from one directory.
pub type FileServer = Box<dyn Fn(Method, &str, HeaderMap) -> FileFuture + Send + Sync>;
pub type FileFuture = Pin<Box<dyn Future<Output = FileResponse> + Send>>;
/// Has a complete body, or a reader for `Content-Length` bytes.
pub type FileResponse = Response<Either<Bytes, Box<dyn FileReader>>>;

pub trait FileReader: Send + Sync {
    /// Reads the next chunk, of about `max_size` bytes at most.
    fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
        max_size: u64,
    ) -> Poll<Option<io::Result<Bytes>>>;

    /// Takes the next bytes without reading them, if the kernel may send them. They are never the
    /// last: [`Self::poll_chunk`] reads those, and fails if the file has changed.
    fn take_part(&mut self) -> Option<FilePart>;
}

/// Bytes of a file that are in the page cache.
pub struct FilePart {
    pub file: Arc<dyn AsFd + Send + Sync>,
    pub range: Range<u64>,
}

impl FilePart {
    pub const fn length(&self) -> u64 {
        self.range.end - self.range.start
    }
}

impl fmt::Debug for FilePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FilePart").field("range", &self.range).finish_non_exhaustive()
    }
}
