//! A directory as an origin. The program provides the server, which the edge calls without a
//! connection, and whose responses it treats like those of any other origin.

use std::path::Path;
use std::sync::OnceLock;
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use bytes::Bytes;
use http::Response;
use http::header::{CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue};
use meridian_edge_base::error::RunError;
use meridian_edge_http::file_server::{FileFuture, FilePart, FileReader, FileResponse, FileServer};
use tokio_util::either::Either;

use crate::request::OriginRequest;

const READ_SIZE: u64 = 128 << 10;
/// While many clients are slow, each of which keeps some chunks in memory.
const SMALL_READ_SIZE: u64 = 16 << 10;

static FILE_SERVER: OnceLock<fn(&Path) -> FileServer> = OnceLock::new();

/// Lets the edges of this process serve directories with `serve`. Later calls change nothing.
pub fn set_file_server(serve: fn(&Path) -> FileServer) {
    FILE_SERVER.get_or_init(|| serve);
}

pub(crate) fn open_directory(path: &Path) -> Result<FileServer, RunError> {
    FILE_SERVER.get().map(|serve| serve(path)).ok_or_else(|| RunError::Config {
        key: "site.origin".to_owned(),
        value: path.display().to_string(),
        rule: "must be a URL: this program has no file server",
    })
}

/// Passes on only conditions and ranges: a file depends on no other header.
pub(crate) fn request_file(server: &FileServer, request: &OriginRequest<'_>) -> FileFuture {
    let mut headers = HeaderMap::new();
    for (name, value) in request.headers.iter() {
        if (name == "range" || name.starts_with("if-"))
            && let Ok(name) = HeaderName::try_from(name)
            && let Ok(value) = HeaderValue::from_bytes(value)
        {
            headers.append(name, value);
        }
    }
    server(request.method.clone(), &request.target, headers)
}

/// The unread part of a response from a directory.
pub(crate) struct FileBody {
    content: Either<Bytes, Box<dyn FileReader>>,
    pub(crate) remaining: u64,
    /// Starts small, so that the first byte of a large file is as early as that of a small one.
    read_size: u64,
}

impl fmt::Debug for FileBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileBody").field("remaining", &self.remaining).finish_non_exhaustive()
    }
}

impl FileBody {
    pub(crate) fn split_response(response: FileResponse) -> (Response<()>, Box<Self>) {
        let (head, content) = response.into_parts();
        let parse_length = || head.headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
        let remaining = match &content {
            Either::Left(bytes) => bytes.len() as u64,
            Either::Right(_) => parse_length().unwrap_or(0),
        };
        let body = Self { content, remaining, read_size: SMALL_READ_SIZE };
        (Response::from_parts(head, ()), Box::new(body))
    }

    pub(crate) fn take_complete(&mut self) -> Option<Bytes> {
        let Either::Left(bytes) = &mut self.content else { return None };
        self.remaining = 0;
        Some(std::mem::take(bytes))
    }

    pub(crate) fn take_part(&mut self) -> Option<FilePart> {
        let Either::Right(reader) = &mut self.content else { return None };
        let part = reader.take_part()?;
        self.remaining -= part.length();
        Some(part)
    }

    pub(crate) fn shrink_reads(&mut self) {
        self.read_size = SMALL_READ_SIZE;
    }

    pub(crate) fn poll_chunk(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Bytes>>> {
        if self.remaining == 0 {
            return Poll::Ready(None);
        }
        let Either::Right(reader) = &mut self.content else {
            return Poll::Ready(self.take_complete().map(Ok));
        };
        let chunk = ready!(reader.poll_chunk(context, self.read_size))
            .unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))?;
        self.remaining = self.remaining.saturating_sub(chunk.len() as u64);
        self.read_size = READ_SIZE.min(self.read_size * 2);
        Poll::Ready(Some(Ok(chunk)))
    }
}
