//! Response bodies sent to clients.
//!
//! A response body is empty, bytes in memory, a [`SharedBody`](crate::collapse::shared_body) that is
//! still arriving, [`Segments`] of both, or a forwarded upstream body. It marks its connection as
//! busy until it is dropped ([`RequestGuard`]).
//!
//! Trailers follow a forwarded or arriving body if the client accepts them. hyper 1.12 sends them
//! over HTTP/1.1 if the request has `TE: trailers`, the response is chunked, and its `Trailer`
//! header names them; other nodes get them packed, and over HTTP/2 and HTTP/3 they always go.
//! Stored responses have a length instead of trailers
//! (RFC 9110 §6.5.2 allows to discard them).

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{HeaderName, StatusCode};
use http_body::{Body as HttpBody, Frame, SizeHint};
use meridian_edge_access::limit::in_flight::InFlightPermits;
use meridian_edge_base::error::BodyError;
use meridian_edge_cache::store::CacheObject;
use meridian_edge_cache::store::header_lines::{head_contains, iter_headers};
use meridian_edge_function::stream::BodyStream;
use meridian_edge_http::file_server::FilePart;
use meridian_edge_http::server::connection::RequestGuard;
use meridian_edge_http::server::handler::{self, ResponseBody};
use meridian_edge_http::server::rate::ClientWaitGuard;
use meridian_edge_semantics::ranges::{BodySegment, ByteRange};
use meridian_edge_upstream::body::UpstreamBody;

use crate::collapse::shared_body::SharedBodyReader;
use crate::downstream::gzip_stream::GzipStream;
use crate::downstream::record::RequestRecord;
use crate::downstream::unsent::{Unsent, UnsentBytes};

/// A response body.
#[derive(Debug)]
pub struct Body {
    kind: Kind,
    guard: BodyGuard,
    /// Set while the rest of the body waits for the client's flow-control window.
    client_wait: Option<ClientWaitGuard>,
    /// The request's record for metrics and logs. Written when this body is dropped.
    pub(crate) record: Option<Box<RequestRecord>>,
    /// The response head, if it is already serialized, without its final empty line.
    head: Option<Vec<u8>>,
}

/// A response that is not ready yet.
pub type PendingResponse = handler::PendingResponse<Body>;

/// Resources that the body releases on drop.
#[derive(Debug)]
struct BodyGuard {
    /// Permits of concurrency limits.
    permits: InFlightPermits,
    /// Marks the request as in flight on its connection.
    request: Option<RequestGuard>,
}

impl Drop for BodyGuard {
    fn drop(&mut self) {
        if !self.permits.is_empty()
            && let Some(request) = &self.request
        {
            request.hold_until_sent(std::mem::take(&mut self.permits));
        }
    }
}

#[derive(Debug)]
enum Kind {
    Empty,
    Full(Bytes),
    /// The small body of a cached response. Sharing its buffer would cost that response 32 bytes, so it is copied.
    Cached(CacheObject),
    Chunks {
        remaining: u64,
        chunks: VecDeque<Bytes>,
    },
    Arriving(ArrivingBody),
    Segmented {
        remaining: u64,
        current: Box<Kind>,
        rest: Box<dyn Segments>,
    },
    Upstream(UpstreamBody),
    Function(Box<BodyStream>),
    Range(RangeBody),
    Compressed(Box<(Kind, GzipStream)>),
    /// Ends with this error after the earlier bytes are sent.
    Failed(BodyError),
}

/// Parts of a body, each determined after the previous one is sent.
pub(crate) trait Segments: fmt::Debug + Send {
    /// The next segment, the end, or an error.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Segment, BodyError>>>;

    /// Sets the source of the remaining bytes if the primary one fails. Most implementations ignore
    /// it.
    fn set_fallback(&mut self, _fallback: FallbackSource) {}
}

/// Gets ranges of the same body from another source.
pub(crate) type FallbackSource = Box<dyn FnOnce(Vec<BodySegment>) -> Box<dyn Segments> + Send>;

#[derive(Debug)]
pub(crate) enum Segment {
    /// Bytes in memory.
    InMemory(VecDeque<Bytes>),
    /// A nested sequence of segments with this total length.
    Nested(u64, Box<dyn Segments>),
}

impl Body {
    const fn new(kind: Kind) -> Self {
        let guard = BodyGuard { permits: InFlightPermits::NONE, request: None };
        Self { kind, guard, client_wait: None, record: None, head: None }
    }

    pub(crate) const fn empty() -> Self {
        Self::new(Kind::Empty)
    }

    pub const fn full(bytes: Bytes) -> Self {
        Self::new(Kind::Full(bytes))
    }

    /// The body of `stored`, which must be contiguous in memory.
    pub(crate) fn cached(stored: &CacheObject) -> Self {
        Self::new(Kind::Cached(stored.clone()))
    }

    pub(crate) fn from_chunks(chunks: VecDeque<Bytes>) -> Self {
        let remaining = chunks.iter().map(|chunk| chunk.len() as u64).sum();
        Self::new(Kind::Chunks { remaining, chunks })
    }

    /// A body that is still arriving, or one range of it.
    pub(crate) const fn arriving(
        reader: SharedBodyReader,
        length: Option<u64>,
        range: Option<ByteRange>,
    ) -> Self {
        let (skip, remaining) = match range {
            Some(range) => (range.first, Some(range.last - range.first + 1)),
            None => (0, length),
        };
        Self::new(Kind::Arriving(ArrivingBody { reader: Some(reader), skip, remaining }))
    }

    /// Attaches an already serialized head.
    pub(crate) fn with_head(self, head: Vec<u8>) -> Self {
        Self { head: Some(head), ..self }
    }

    /// The already serialized head; empty if there is none.
    pub(crate) fn head(&self) -> &[u8] {
        self.head.as_deref().unwrap_or_default()
    }

    pub(crate) const fn head_mut(&mut self) -> Option<&mut Vec<u8>> {
        self.head.as_mut()
    }

    /// Whether the already serialized head has this header.
    pub(crate) fn has_in_head(&self, name: &HeaderName) -> bool {
        self.head.as_ref().is_some_and(|head| head_contains(head, name))
    }

    /// A body of `length` bytes in segments.
    pub(crate) fn from_segments(length: u64, rest: Box<dyn Segments>) -> Self {
        Self::new(Kind::Segmented { remaining: length, current: Box::new(Kind::Empty), rest })
    }

    /// Sets the source of the remaining bytes in case the segments' own source fails.
    pub(crate) fn set_fallback(&mut self, fallback: FallbackSource) {
        let original = match &mut self.kind {
            Kind::Compressed(both) => &mut both.0,
            kind => kind,
        };
        if let Kind::Segmented { rest, .. } = original {
            rest.set_fallback(fallback);
        }
    }

    /// A forwarded upstream body.
    pub(crate) fn upstream(body: UpstreamBody) -> Self {
        match body {
            UpstreamBody::Complete(bytes) => Self::full(bytes),
            UpstreamBody::Arriving(_) => Self::new(Kind::Upstream(body)),
        }
    }

    /// A body that a function writes, or has cloned.
    pub(crate) fn from_function(stream: BodyStream) -> Self {
        Self::new(Kind::Function(Box::new(stream)))
    }

    /// Holds permits of concurrency limits until the response is sent.
    pub(crate) fn hold_permits(&mut self, permits: InFlightPermits) {
        self.guard.permits.append(permits);
    }

    /// Takes the permits, for work that outlives the response.
    pub(crate) fn take_permits(&mut self) -> InFlightPermits {
        std::mem::take(&mut self.guard.permits)
    }

    /// Limits a complete body to `range`. The bytes before it are read and discarded.
    pub(crate) fn slice(self, range: ByteRange) -> Self {
        let range_body =
            RangeBody { inner: Box::new(self.kind), skip: range.first, remaining: range.length() };
        Self { kind: Kind::Range(range_body), ..self }
    }

    /// Gzips the rest of the body as it is sent.
    pub(crate) fn compress(&mut self, stream: GzipStream) {
        let original = std::mem::replace(&mut self.kind, Kind::Empty);
        self.kind = Kind::Compressed(Box::new((original, stream)));
    }

    /// Marks the connection as busy until this body is dropped.
    pub fn hold_request(&mut self, request_guard: RequestGuard) {
        // Waiting for the client is not tracked for in-memory bodies: they hold no scarce resource
        // meanwhile.
        self.client_wait = match &self.kind {
            Kind::Empty
            | Kind::Full(_)
            | Kind::Cached(_)
            | Kind::Chunks { .. }
            | Kind::Failed(_) => None,
            Kind::Arriving(_)
            | Kind::Segmented { .. }
            | Kind::Upstream(_)
            | Kind::Function(_)
            | Kind::Range(_)
            | Kind::Compressed(_) => request_guard.begin_client_wait(),
        };
        self.guard.request = Some(request_guard);
    }

    /// Replaces the content with `body`, and keeps the request record.
    pub(crate) fn replace(&mut self, body: Self) {
        let record = self.record.take();
        *self = Self { record, ..body };
    }

    /// Attaches the record of the client request that this body responds to.
    pub(crate) fn attach_record(&mut self, request: RequestRecord, status: StatusCode) {
        self.record.get_or_insert_default().attach_request(request, status);
    }
}

impl ResponseBody for Body {
    type Unsent = Unsent;

    fn take_head(&mut self) -> Option<Vec<u8>> {
        self.head.take()
    }

    fn split_head(head: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
        iter_headers(head)
    }

    fn as_slice(&self) -> Option<&[u8]> {
        match &self.kind {
            Kind::Empty => Some(&[]),
            Kind::Full(bytes) => Some(bytes),
            Kind::Cached(stored) => stored.body().chunks().first().map(|bytes| &**bytes),
            _ => None,
        }
    }

    fn take_unsent(&mut self) -> Unsent {
        let length = self.as_slice().map_or(0, <[u8]>::len) as u64;
        let record = self.record.take().map(|record| *record).unwrap_or_default();
        let mut unsent = Unsent::new(UnsentBytes::None, record, length);
        unsent.permits = self.take_permits();
        unsent
    }

    fn take_file_part(&mut self) -> Option<FilePart> {
        let Kind::Upstream(body) = &mut self.kind else { return None };
        let part = body.take_file_part()?;
        if let Some(record) = &mut self.record {
            record.bytes_sent += part.length();
        }
        Some(part)
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.client_wait = None;
        let has_failed = matches!(self.kind, Kind::Failed(_));
        let frame = self.kind.poll_frame(context);
        if let Poll::Ready(Some(Err(error))) = frame
            && !has_failed
        {
            // hyper discards its unsent bytes on an error, so defer the error to the next poll.
            self.kind = Kind::Failed(error);
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Poll::Ready(Some(Ok(_))) = &frame
            && !self.is_end_stream()
        {
            self.client_wait =
                self.guard.request.as_ref().and_then(RequestGuard::begin_client_wait);
        }
        if let (Some(record), Poll::Ready(Some(Ok(frame)))) = (&mut self.record, &frame) {
            record.bytes_sent += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            Kind::Empty => true,
            Kind::Full(bytes) => bytes.is_empty(),
            Kind::Cached(stored) => stored.body().len() == 0,
            Kind::Chunks { remaining, .. } => *remaining == 0,
            Kind::Arriving(arriving) => arriving.remaining == Some(0),
            Kind::Segmented { remaining, .. } => *remaining == 0,
            Kind::Upstream(body) => body.is_end_stream(),
            Kind::Function(stream) => stream.remaining() == Some(0),
            Kind::Range(range_body) => range_body.remaining == 0,
            Kind::Compressed(both) => both.1.is_end_stream(),
            Kind::Failed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            Kind::Empty => SizeHint::with_exact(0),
            Kind::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Kind::Cached(stored) => SizeHint::with_exact(stored.body().len()),
            Kind::Chunks { remaining, .. } | Kind::Segmented { remaining, .. } => {
                SizeHint::with_exact(*remaining)
            }
            Kind::Arriving(arriving) => {
                arriving.remaining.map_or_else(SizeHint::new, SizeHint::with_exact)
            }
            Kind::Upstream(body) => body.size_hint(),
            Kind::Function(stream) => {
                stream.remaining().map_or_else(SizeHint::new, SizeHint::with_exact)
            }
            Kind::Range(range_body) => SizeHint::with_exact(range_body.remaining),
            Kind::Compressed(_) | Kind::Failed(_) => SizeHint::new(),
        }
    }
}

impl Kind {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        match self {
            Self::Empty => Poll::Ready(None),
            Self::Full(bytes) => {
                let bytes = std::mem::take(bytes);
                *self = Self::Empty;
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))))
            }
            Self::Cached(stored) => {
                *self = Self::Full(stored.body().chunks().concat().into());
                self.poll_frame(context)
            }
            Self::Chunks { remaining, chunks } => Poll::Ready(chunks.pop_front().map(|data| {
                *remaining -= data.len() as u64;
                Ok(Frame::data(data))
            })),
            Self::Arriving(arriving) => arriving.poll_frame(context),
            Self::Segmented { remaining, current, rest } => {
                poll_segmented(remaining, current, &mut **rest, context)
            }
            Self::Upstream(body) => Pin::new(body).poll_frame(context),
            Self::Function(stream) => {
                let chunk = stream.poll_chunk(context).map(Result::transpose);
                chunk.map_ok(Frame::data).map_err(|_error| BodyError::Incomplete)
            }
            Self::Range(range_body) => range_body.poll_frame(context),
            Self::Compressed(both) => {
                let (original, stream) = &mut **both;
                stream.poll_frame(context, |context| original.poll_frame(context))
            }
            Self::Failed(error) => Poll::Ready(Some(Err(*error))),
        }
    }
}

fn poll_segmented(
    remaining: &mut u64,
    current: &mut Kind,
    rest: &mut dyn Segments,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
    while *remaining > 0 {
        if let Some(frame) = ready!(current.poll_frame(context)) {
            if frame.as_ref().is_ok_and(Frame::is_trailers) {
                continue; // the end of a segment, not of the body
            }
            let sent = frame.as_ref().ok().and_then(|frame| frame.data_ref()).map_or(0, Bytes::len);
            *remaining = remaining.saturating_sub(sent as u64);
            return Poll::Ready(Some(frame));
        }
        *current = match ready!(rest.poll_next(context)) {
            Some(Ok(Segment::InMemory(chunks))) => Body::from_chunks(chunks).kind,
            Some(Ok(Segment::Nested(length, rest))) => Body::from_segments(length, rest).kind,
            // The body ended before its announced length.
            None => return Poll::Ready(Some(Err(BodyError::Incomplete))),
            Some(Err(error)) => return Poll::Ready(Some(Err(error))),
        };
    }
    Poll::Ready(None)
}

/// One range of another body.
#[derive(Debug)]
struct RangeBody {
    inner: Box<Kind>,
    /// Bytes to skip before the range.
    skip: u64,
    /// Bytes left in the range.
    remaining: u64,
}

impl RangeBody {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        while self.remaining > 0 {
            let mut data = match ready!(self.inner.poll_frame(context)).transpose() {
                Ok(Some(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(_trailers) => continue, // they belong to the complete body
                },
                Ok(None) => return Poll::Ready(Some(Err(BodyError::Incomplete))),
                Err(error) => return Poll::Ready(Some(Err(error))),
            };
            trim_to_range(&mut data, &mut self.skip, &mut self.remaining);
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        Poll::Ready(None)
    }
}

/// Trims `data` to a range that starts after `skip` bytes and has `remaining` more, and updates
/// both.
pub(crate) fn trim_to_range(data: &mut Bytes, skip: &mut u64, remaining: &mut u64) {
    let skipped = (*skip).min(data.len() as u64);
    *skip -= skipped;
    *data = data.slice(usize::try_from(skipped).unwrap_or(usize::MAX)..);
    let wanted = (*remaining).min(data.len() as u64);
    *remaining -= wanted;
    data.truncate(usize::try_from(wanted).unwrap_or(usize::MAX));
}

/// A reader of an arriving body, limited to one range.
#[derive(Debug)]
struct ArrivingBody {
    /// `None` after it has returned the end, and the trailers with it.
    reader: Option<SharedBodyReader>,
    /// Bytes to skip before the range.
    skip: u64,
    /// Bytes left in the range; `None`: all.
    remaining: Option<u64>,
}

impl ArrivingBody {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let Some(reader) = self.reader.as_mut().filter(|_| self.remaining != Some(0)) else {
                return Poll::Ready(None);
            };
            let mut chunk = match ready!(reader.poll_next(context)) {
                Some(Ok(chunk)) => chunk,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => {
                    let trailers = reader.trailers();
                    self.reader = None;
                    return Poll::Ready(trailers.map(|headers| Ok(Frame::trailers(headers))));
                }
            };
            let mut unlimited = u64::MAX;
            trim_to_range(
                &mut chunk,
                &mut self.skip,
                self.remaining.as_mut().unwrap_or(&mut unlimited),
            );
            if !chunk.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
        }
    }
}
