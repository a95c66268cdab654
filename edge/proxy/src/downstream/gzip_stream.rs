//! Compresses a body while it is sent. It flushes whenever the original has to wait, so a client
//! never waits for a later chunk.

use std::io::Write;
use std::mem;
use std::task::{Context, Poll};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body::Frame;
use meridian_edge_base::error::BodyError;
use meridian_edge_cache::store::compressor::{Compressor, EncoderMemory};

/// The memory of an encoder with its buffers.
const STREAM_MEMORY: u64 = 448 << 10;
/// Low, because compression runs on a thread that serves other clients.
const MAX_LEVEL: u8 = 2;
/// Max bytes to compress before the other clients of the thread get their turn.
const MAX_STEP: usize = 128 << 10;

type FrameResult = Result<Frame<Bytes>, BodyError>;

#[derive(Debug)]
pub(crate) struct GzipStream {
    /// `None` after the last chunk.
    encoder: Option<(GzEncoder<Vec<u8>>, EncoderMemory)>,
    /// The rest of a chunk that did not fit into the last step.
    input: Bytes,
    must_yield: bool,
    /// The trailers or the error, which follow the compressed data.
    end: Option<FrameResult>,
}

impl GzipStream {
    /// `None`: the memory for compression is in use.
    pub(crate) fn try_new(compressor: &Compressor, level: u8) -> Option<Self> {
        let memory = compressor.reserve_stream(STREAM_MEMORY)?;
        let encoder = GzEncoder::new(Vec::new(), Compression::new(level.min(MAX_LEVEL).into()));
        Some(Self {
            encoder: Some((encoder, memory)),
            input: Bytes::new(),
            must_yield: false,
            end: None,
        })
    }

    pub(super) fn is_end_stream(&self) -> bool {
        self.encoder.is_none() && self.end.is_none()
    }

    /// Compresses the chunks of the original that are ready into one frame.
    pub(super) fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
        mut poll_original: impl FnMut(&mut Context<'_>) -> Poll<Option<FrameResult>>,
    ) -> Poll<Option<FrameResult>> {
        let Some((encoder, _)) = &mut self.encoder else { return Poll::Ready(self.end.take()) };
        if mem::take(&mut self.must_yield) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let mut written = 0;
        let mut has_ended = false;
        while written < MAX_STEP {
            if self.input.is_empty() {
                match poll_original(context) {
                    Poll::Pending if written == 0 => return Poll::Pending,
                    Poll::Pending => break,
                    Poll::Ready(Some(Ok(frame))) if frame.is_data() => {
                        self.input = frame.into_data().unwrap_or_default();
                    }
                    Poll::Ready(end) => {
                        self.end = end;
                        has_ended = true;
                        break;
                    }
                }
            }
            let part = self.input.split_to(self.input.len().min(MAX_STEP - written));
            encoder.write_all(&part).map_err(|_out_of_memory| BodyError::Incomplete)?;
            written += part.len();
        }
        self.must_yield = written == MAX_STEP;
        // A body that was cut gets no gzip trailer, which would make it look complete.
        let is_complete = has_ended && !matches!(self.end, Some(Err(_)));
        let flushed = if is_complete { encoder.try_finish() } else { encoder.flush() };
        flushed.map_err(|_out_of_memory| BodyError::Incomplete)?;
        let compressed = mem::take(encoder.get_mut());
        if has_ended {
            self.encoder = None;
        }
        Poll::Ready(Some(Ok(Frame::data(compressed.into()))))
    }
}
