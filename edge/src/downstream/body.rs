//! Response bodies sent to clients.
//!
//! A response body is empty, bytes in memory, a [`Flow`](crate::collapse::arriving_body) that is
//! still arriving, [`Segments`] of both, or a forwarded upstream body. It marks its connection as
//! busy until it is dropped ([`crate::downstream::connection::Busy`]).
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
use meridian_edge_access::limit::in_flight::Places;
use meridian_edge_function::stream::BodyStream;
use meridian_edge_rules::ranges::{ByteRange, Piece};

use crate::collapse::arriving_body::Reader;
use crate::downstream::connection::Busy;
use crate::downstream::gzip_stream::GzipStream;
use crate::downstream::record::Record;
use crate::error::BodyError;
use crate::http::least_rate::Waits;
use crate::store::Stored;
use crate::store::header_lines::has_field;
use crate::upstream::body::UpstreamBody;

/// A response body.
#[derive(Debug)]
pub(crate) struct Body {
    kind: Kind,
    held: Held,
    /// Set while the rest of the body waits for the client.
    withheld: Option<Waits>,
    /// Of the request that it answers. Written when this body is dropped.
    pub(crate) record: Option<Box<Record>>,
    /// The response head, if it is already written, without its final empty line.
    head: Option<Vec<u8>>,
}

/// What is given back when the body is dropped.
#[derive(Debug)]
enum Held {
    /// Places in limits of requests in flight.
    Places(Places),
    /// The connection, with those places.
    Busy(Busy),
}

#[derive(Debug)]
enum Kind {
    Empty,
    Whole(Bytes),
    /// The small body of a cached response. Sharing its buffer would cost that response 32 bytes, so it is copied.
    Cached(Stored),
    Pieces {
        left: u64,
        pieces: VecDeque<Bytes>,
    },
    Arriving(Arriving),
    Assembled {
        left: u64,
        now: Box<Kind>,
        rest: Box<dyn Segments>,
    },
    Upstream(UpstreamBody),
    Function(Box<BodyStream>),
    Cut(Cut),
    Compressed(Box<(Kind, GzipStream)>),
    /// Ends with this error after the earlier bytes are sent.
    Broken(BodyError),
}

/// Parts of a body, each determined after the previous one is sent.
pub(crate) trait Segments: fmt::Debug + Send {
    /// The next segment, the end, or an error.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Segment, BodyError>>>;

    /// Tells where the rest is if their own source fails. Most of them have no use for it.
    fn go_on_with(&mut self, _elsewhere: Elsewhere) {}
}

/// Gets pieces of the same body from another source.
pub(crate) type Elsewhere = Box<dyn FnOnce(Vec<Piece>) -> Box<dyn Segments> + Send>;

#[derive(Debug)]
pub(crate) enum Segment {
    /// Bytes in memory.
    There(VecDeque<Bytes>),
    /// As many bytes in segments of their own.
    Assembled(u64, Box<dyn Segments>),
}

impl Body {
    const fn of(kind: Kind) -> Self {
        let held = Held::Places(Places::NONE);
        Self { kind, held, withheld: None, record: None, head: None }
    }

    pub(crate) const fn empty() -> Self {
        Self::of(Kind::Empty)
    }

    pub(crate) const fn whole(bytes: Bytes) -> Self {
        Self::of(Kind::Whole(bytes))
    }

    /// The body of `stored`, which must be in one piece of memory.
    pub(crate) fn cached(stored: &Stored) -> Self {
        Self::of(Kind::Cached(stored.clone()))
    }

    pub(crate) fn pieces(pieces: VecDeque<Bytes>) -> Self {
        let left = pieces.iter().map(|piece| piece.len() as u64).sum();
        Self::of(Kind::Pieces { left, pieces })
    }

    /// A body that is still arriving, or one range of it.
    pub(crate) const fn arriving(
        reader: Reader,
        length: Option<u64>,
        range: Option<ByteRange>,
    ) -> Self {
        let (skip, left) = match range {
            Some(range) => (range.first, Some(range.last - range.first + 1)),
            None => (0, length),
        };
        Self::of(Kind::Arriving(Arriving { reader: Some(reader), skip, left }))
    }

    /// The same body after an already written head.
    pub(crate) fn behind(self, head: Vec<u8>) -> Self {
        Self { head: Some(head), ..self }
    }

    /// Takes the already written head, to append the fields of this response.
    pub(crate) fn take_head(&mut self) -> Option<Vec<u8>> {
        self.head.take()
    }

    /// Its bytes, if all are in one piece of memory.
    pub(crate) fn as_whole(&self) -> Option<&[u8]> {
        match &self.kind {
            Kind::Empty => Some(&[]),
            Kind::Whole(bytes) => Some(bytes),
            Kind::Cached(stored) => stored.body().pieces().first().map(|bytes| &**bytes),
            _ => None,
        }
    }

    /// Whether the already written head has a field of this name.
    pub(crate) fn has_in_head(&self, name: &HeaderName) -> bool {
        self.head.as_ref().is_some_and(|head| has_field(head, name))
    }

    /// A body of `length` bytes in segments.
    pub(crate) fn assembled(length: u64, rest: Box<dyn Segments>) -> Self {
        Self::of(Kind::Assembled { left: length, now: Box::new(Kind::Empty), rest })
    }

    /// Tells where the rest is if the source of its segments fails.
    pub(crate) fn go_on_with(&mut self, elsewhere: Elsewhere) {
        if let Kind::Assembled { rest, .. } = &mut self.kind {
            rest.go_on_with(elsewhere);
        }
    }

    /// A forwarded upstream body.
    pub(crate) fn upstream(body: UpstreamBody) -> Self {
        match body {
            UpstreamBody::Complete(bytes) => Self::whole(bytes),
            UpstreamBody::Arriving(_) => Self::of(Kind::Upstream(body)),
        }
    }

    /// A body that a function writes, or has cloned.
    pub(crate) fn of_function(stream: BodyStream) -> Self {
        Self::of(Kind::Function(Box::new(stream)))
    }

    /// Keeps places in limits of requests in flight until the response is sent.
    pub(crate) fn keep(&mut self, places: Places) {
        self.places().append(places);
    }

    /// Takes them for what goes on after the response.
    pub(crate) fn take_places(&mut self) -> Places {
        std::mem::take(self.places())
    }

    fn places(&mut self) -> &mut Places {
        match &mut self.held {
            Held::Places(places) => places,
            Held::Busy(busy) => &mut busy.places,
        }
    }

    /// Only this range of a whole body. What is before it is read, too.
    pub(crate) fn cut(self, range: ByteRange) -> Self {
        let cut = Cut { of: Box::new(self.kind), skip: range.first, left: range.length() };
        Self { kind: Kind::Cut(cut), ..self }
    }

    /// Compresses it from now on.
    pub(crate) fn compress(&mut self, stream: GzipStream) {
        let original = std::mem::replace(&mut self.kind, Kind::Empty);
        self.kind = Kind::Compressed(Box::new((original, stream)));
    }

    /// Marks the connection as busy until this body is dropped.
    pub(crate) fn hold(&mut self, mut busy: Busy) {
        busy.places = self.take_places();
        // Not for stored bodies: they hold no scarce resource while they wait.
        self.withheld = match &self.kind {
            Kind::Empty
            | Kind::Whole(_)
            | Kind::Cached(_)
            | Kind::Pieces { .. }
            | Kind::Broken(_) => None,
            Kind::Arriving(_)
            | Kind::Assembled { .. }
            | Kind::Upstream(_)
            | Kind::Function(_)
            | Kind::Cut(_)
            | Kind::Compressed(_) => busy.withheld(),
        };
        self.held = Held::Busy(busy);
    }

    /// Puts `body` in its place. The record is that of the response, and stays.
    pub(crate) fn put(&mut self, body: Self) {
        let record = self.record.take();
        *self = Self { record, ..body };
    }

    /// Sends it to the client of `request`.
    pub(crate) fn answers(&mut self, request: Record, status: StatusCode) {
        self.record.get_or_insert_default().answers(request, status);
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        self.withheld = None;
        let is_known = matches!(self.kind, Kind::Broken(_));
        let frame = self.kind.poll_frame(context);
        if let Poll::Ready(Some(Err(error))) = frame
            && !is_known
        {
            // hyper discards its unsent bytes on an error, so the error has to wait.
            self.kind = Kind::Broken(error);
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Poll::Ready(Some(Ok(_))) = &frame
            && !self.is_end_stream()
        {
            self.withheld = match &self.held {
                Held::Busy(busy) => busy.withheld(),
                Held::Places(_) => None,
            };
        }
        if let (Some(record), Poll::Ready(Some(Ok(frame)))) = (&mut self.record, &frame) {
            record.sent += frame.data_ref().map_or(0, |data| data.len() as u64);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match &self.kind {
            Kind::Empty => true,
            Kind::Whole(bytes) => bytes.is_empty(),
            Kind::Cached(stored) => stored.body().len() == 0,
            Kind::Pieces { left, .. } => *left == 0,
            Kind::Arriving(arriving) => arriving.left == Some(0),
            Kind::Assembled { left, .. } => *left == 0,
            Kind::Upstream(body) => body.is_end_stream(),
            Kind::Function(stream) => stream.remaining() == Some(0),
            Kind::Cut(cut) => cut.left == 0,
            Kind::Compressed(_) | Kind::Broken(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.kind {
            Kind::Empty => SizeHint::with_exact(0),
            Kind::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Kind::Cached(stored) => SizeHint::with_exact(stored.body().len()),
            Kind::Pieces { left, .. } | Kind::Assembled { left, .. } => SizeHint::with_exact(*left),
            Kind::Arriving(arriving) => {
                arriving.left.map_or_else(SizeHint::new, SizeHint::with_exact)
            }
            Kind::Upstream(body) => body.size_hint(),
            Kind::Function(stream) => {
                stream.remaining().map_or_else(SizeHint::new, SizeHint::with_exact)
            }
            Kind::Cut(cut) => SizeHint::with_exact(cut.left),
            Kind::Compressed(_) | Kind::Broken(_) => SizeHint::new(),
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
            Self::Whole(bytes) => {
                let bytes = std::mem::take(bytes);
                *self = Self::Empty;
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(bytes))))
            }
            Self::Cached(stored) => {
                *self = Self::Whole(stored.body().pieces().concat().into());
                self.poll_frame(context)
            }
            Self::Pieces { left, pieces } => Poll::Ready(pieces.pop_front().map(|piece| {
                *left -= piece.len() as u64;
                Ok(Frame::data(piece))
            })),
            Self::Arriving(arriving) => arriving.poll_frame(context),
            Self::Assembled { left, now, rest } => poll_assembled(left, now, &mut **rest, context),
            Self::Upstream(body) => Pin::new(body).poll_frame(context),
            Self::Function(stream) => {
                let chunk = stream.poll_chunk(context).map(Result::transpose);
                chunk.map_ok(Frame::data).map_err(|_why| BodyError::Incomplete)
            }
            Self::Cut(cut) => cut.poll_frame(context),
            Self::Compressed(both) => {
                let (original, stream) = &mut **both;
                stream.poll_frame(|| original.poll_frame(context))
            }
            Self::Broken(error) => Poll::Ready(Some(Err(*error))),
        }
    }
}

fn poll_assembled(
    left: &mut u64,
    now: &mut Kind,
    rest: &mut dyn Segments,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
    while *left > 0 {
        if let Some(frame) = ready!(now.poll_frame(context)) {
            if frame.as_ref().is_ok_and(Frame::is_trailers) {
                continue; // the end of a segment, not of the body
            }
            let sent = frame.as_ref().ok().and_then(|frame| frame.data_ref()).map_or(0, Bytes::len);
            *left = left.saturating_sub(sent as u64);
            return Poll::Ready(Some(frame));
        }
        *now = match ready!(rest.poll_next(context)) {
            Some(Ok(Segment::There(pieces))) => Body::pieces(pieces).kind,
            Some(Ok(Segment::Assembled(length, rest))) => Body::assembled(length, rest).kind,
            // The body ended before its announced length.
            None => return Poll::Ready(Some(Err(BodyError::Incomplete))),
            Some(Err(error)) => return Poll::Ready(Some(Err(error))),
        };
    }
    Poll::Ready(None)
}

/// One range of another body.
#[derive(Debug)]
struct Cut {
    of: Box<Kind>,
    /// Bytes to skip before the range.
    skip: u64,
    /// Bytes left in the range.
    left: u64,
}

impl Cut {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        while self.left > 0 {
            let mut data = match ready!(self.of.poll_frame(context)).transpose() {
                Ok(Some(frame)) => match frame.into_data() {
                    Ok(data) => data,
                    Err(_trailers) => continue, // they belong to the whole
                },
                Ok(None) => return Poll::Ready(Some(Err(BodyError::Incomplete))),
                Err(error) => return Poll::Ready(Some(Err(error))),
            };
            within(&mut data, &mut self.skip, &mut self.left);
            if !data.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
        }
        Poll::Ready(None)
    }
}

/// Cuts `data` to what is in a range, of which these are the bytes before it and in it.
pub(crate) fn within(data: &mut Bytes, skip: &mut u64, left: &mut u64) {
    let over = (*skip).min(data.len() as u64);
    *skip -= over;
    *data = data.slice(usize::try_from(over).unwrap_or(usize::MAX)..);
    let wanted = (*left).min(data.len() as u64);
    *left -= wanted;
    data.truncate(usize::try_from(wanted).unwrap_or(usize::MAX));
}

/// A reader of an arriving body, limited to one range.
#[derive(Debug)]
struct Arriving {
    /// `None` after it has returned the end, and the trailers with it.
    reader: Option<Reader>,
    /// Bytes to skip before the range.
    skip: u64,
    /// Bytes left in the range; `None`: all.
    left: Option<u64>,
}

impl Arriving {
    fn poll_frame(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        loop {
            let Some(reader) = self.reader.as_mut().filter(|_| self.left != Some(0)) else {
                return Poll::Ready(None);
            };
            let mut chunk = match ready!(reader.poll_next(context)) {
                Some(Ok(chunk)) => chunk,
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => {
                    let trailers = reader.trailers();
                    self.reader = None;
                    return Poll::Ready(trailers.map(|fields| Ok(Frame::trailers(fields))));
                }
            };
            let mut all = u64::MAX;
            within(&mut chunk, &mut self.skip, self.left.as_mut().unwrap_or(&mut all));
            if !chunk.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(chunk))));
            }
        }
    }
}
