//! Compresses a body while it is sent. Each chunk is flushed, so a client never waits for a later
//! one.

use std::io::Write;
use std::mem;
use std::task::{Poll, ready};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http_body::Frame;
use meridian_edge_base::error::BodyError;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits concurrent gzip streams per process, at about 300 KiB each. Further responses are sent
/// uncompressed.
static STREAMS: Semaphore = Semaphore::const_new(128);
/// Low, because compression runs on a thread that serves other clients.
const MAX_LEVEL: u8 = 3;

type FramePoll = Poll<Option<Result<Frame<Bytes>, BodyError>>>;

#[derive(Debug)]
pub(crate) struct GzipStream {
    /// `None` after the last chunk.
    encoder: Option<GzEncoder<Vec<u8>>>,
    /// Sent after the compressed data.
    trailers: Option<HeaderMap>,
    _permit: SemaphorePermit<'static>,
}

impl GzipStream {
    /// `None`: too many streams are being compressed.
    pub(crate) fn try_new(level: u8) -> Option<Self> {
        let permit = STREAMS.try_acquire().ok()?;
        let encoder = GzEncoder::new(Vec::new(), Compression::new(level.min(MAX_LEVEL).into()));
        Some(Self { encoder: Some(encoder), trailers: None, _permit: permit })
    }

    /// Polls the original body, and returns the next compressed frame.
    pub(super) fn poll_frame(&mut self, poll_original: impl FnOnce() -> FramePoll) -> FramePoll {
        let Some(encoder) = &mut self.encoder else {
            return Poll::Ready(self.trailers.take().map(|trailers| Ok(Frame::trailers(trailers))));
        };
        let compressed = match ready!(poll_original()).transpose()?.map(Frame::into_data) {
            Some(Ok(data)) => encoder
                .write_all(&data)
                .and_then(|()| encoder.flush())
                .map(|()| mem::take(encoder.get_mut())),
            end => {
                self.trailers = end.and_then(|frame| frame.err()?.into_trailers().ok());
                self.encoder.take().map_or(Ok(Vec::new()), GzEncoder::finish)
            }
        };
        let compressed = compressed.map_err(|_out_of_memory| BodyError::Incomplete);
        Poll::Ready(Some(compressed.map(|bytes| Frame::data(bytes.into()))))
    }
}
