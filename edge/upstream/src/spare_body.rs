//! Keeps a request body while it is sent, in case the origin does not take the request.
//!
//! A streamed body is recorded on its way. An origin rejects a request at its head, so only the
//! start is needed.
//!
//! # Invariants
//! - A recovered body is complete: a recording that misses a part is discarded.
//! - A recording is part of `accept.body_memory`, and ends when its [`SpareBody`] is dropped.

use std::collections::VecDeque;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use meridian_edge_base::message::request_body::RequestBody;
use meridian_edge_base::message::request_body_memory::{BodyMemory, BodyReservation};
use meridian_edge_http::client_body::{ClientBody, ClientGone};
use meridian_edge_http::http1::writer::encoded_len;
use parking_lot::Mutex;

/// Max recording over HTTP/2: twice the stream window of Go and hyper. nginx has 64 KiB.
pub(crate) const MAX_RECORDED_HTTP2: u64 = 2 << 20;
/// Max recording over HTTP/1.1, where only the first writes can show that nothing was taken.
pub(crate) const MAX_RECORDED_HTTP1: u64 = 512 << 10;
/// The memory of a recorded frame apart from its data.
const FRAME_OVERHEAD: u64 = 256;

type Frames = VecDeque<(Frame<Bytes>, BodyReservation)>;
type NextFrame = Poll<Option<Result<Frame<Bytes>, ClientGone>>>;

pub(crate) struct SpareBody {
    /// A copy. That of a streamed body has only its limits and meters.
    copy: Option<RequestBody>,
    recording: Option<Arc<Mutex<Recording>>>,
}

struct Recording {
    /// The unread rest; `None` once another attempt has it.
    rest: Option<ClientBody>,
    /// All frames so far; `None` if they are no longer recorded.
    frames: Option<Frames>,
    /// Bytes that may still be recorded.
    room: u64,
    length: Option<u64>,
    memory: BodyMemory,
}

impl SpareBody {
    /// Copies `body`, or records up to `max` bytes of it as it is read.
    pub(crate) fn keep(body: &mut RequestBody, memory: Option<&BodyMemory>, max: u64) -> Self {
        let (
            RequestBody::Client { body: source, remaining, limit, rate, has_failed },
            Some(memory),
        ) = (&mut *body, memory)
        else {
            return Self { copy: body.try_clone(), recording: None };
        };
        let length = source.size_hint().exact();
        let recording = Arc::new(Mutex::new(Recording {
            rest: Some(mem::take(source)),
            frames: Some(Frames::new()),
            room: max,
            length,
            memory: memory.clone(),
        }));
        *source = ClientBody::Streamed(RecordedBody(Arc::clone(&recording)).boxed());
        let copy = RequestBody::Client {
            body: ClientBody::None,
            remaining: *remaining,
            limit: *limit,
            rate: Arc::clone(rate),
            has_failed: Arc::clone(has_failed),
        };
        Self { copy: Some(copy), recording: Some(recording) }
    }

    /// The body from its start, if that was kept. The failed attempt gets no more of it.
    pub(crate) fn recover(mut self) -> Option<RequestBody> {
        let mut copy = self.copy.take()?;
        if let RequestBody::Client { body, rate, .. } = &mut copy {
            let mut recording = self.recording.as_ref()?.lock();
            let frames = recording.frames.take()?;
            let rest = recording.rest.take()?;
            *body = ClientBody::Streamed(
                ReplayedBody { frames, rest, remaining: recording.length }.boxed(),
            );
            rate.set_waiting(false);
        }
        Some(copy)
    }
}

impl Drop for SpareBody {
    fn drop(&mut self) {
        if let Some(recording) = &self.recording {
            recording.lock().frames = None;
        }
    }
}

impl Recording {
    /// `None`: the frame was not recorded.
    fn record_frame(&mut self, frame: &Frame<Bytes>) -> Option<()> {
        let frames = self.frames.as_mut()?;
        let size =
            frame.data_ref().map(Bytes::len).or_else(|| frame.trailers_ref().map(encoded_len))?;
        let size = size as u64 + FRAME_OVERHEAD;
        self.room = self.room.checked_sub(size)?;
        let reservation = self.memory.try_reserve_spare(size)?;
        let copy = match frame.data_ref() {
            // A clone would keep the whole buffer that the data was read into.
            Some(data) => Frame::data(Bytes::copy_from_slice(data)),
            None => Frame::trailers(frame.trailers_ref()?.clone()),
        };
        frames.push_back((copy, reservation));
        Some(())
    }
}

struct RecordedBody(Arc<Mutex<Recording>>);

impl Body for RecordedBody {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        let mut recording = self.0.lock();
        // The failed stream is about to drop this body. An error would be blamed on the client.
        let Some(rest) = &mut recording.rest else { return Poll::Pending };
        let next = ready!(Pin::new(rest).poll_frame(context));
        match &next {
            Some(frame) => {
                if frame.as_ref().ok().and_then(|frame| recording.record_frame(frame)).is_none() {
                    recording.frames = None;
                }
            }
            None => recording.rest = Some(ClientBody::None),
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().rest.as_ref().is_some_and(ClientBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().rest.as_ref().map(ClientBody::size_hint).unwrap_or_default()
    }
}

struct ReplayedBody {
    frames: Frames,
    rest: ClientBody,
    /// Unknown if it was at first, even if the body has ended since: the head says `chunked`.
    remaining: Option<u64>,
}

impl Body for ReplayedBody {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> NextFrame {
        let next = match self.frames.pop_front() {
            Some((frame, _reservation)) => Some(Ok(frame)),
            None if self.rest.is_end_stream() => None,
            None => ready!(Pin::new(&mut self.rest).poll_frame(context)),
        };
        if let Some(Ok(frame)) = &next
            && let Some(data) = frame.data_ref()
        {
            self.remaining = self.remaining.map(|bytes| bytes.saturating_sub(data.len() as u64));
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.frames.is_empty() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining.map(SizeHint::with_exact).unwrap_or_default()
    }
}
