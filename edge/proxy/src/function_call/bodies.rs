//! Bodies that a function passes on or reads. A body that is passed on streams as if there were no
//! function.
//!
//! # Invariants
//! - A body is passed on unchanged, with its `Content-Encoding`, and is decoded for reading.
//! - A worker is untrusted: it can access only the bodies of its own request.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::CONTENT_ENCODING;
use http::{HeaderMap, HeaderValue};
use http_body::{Body as HttpBody, Frame, SizeHint};
use http_body_util::BodyExt;
use meridian_edge_function::call::FunctionBody;
use meridian_edge_function::stream::BodyStream;
use meridian_edge_http::client_body::{ClientBody, ClientGone};
use parking_lot::Mutex;

use crate::downstream::body::Body;
use crate::function_call::tee::Tee;
use crate::respond::decode::decode_stream;

/// The ID of the client's body, if there is one.
pub(super) const CLIENT_BODY_ID: u32 = 0;

const ALREADY_USED: &str = "this body was already used, or a clone was read beyond functions.body";

pub(super) struct BodyTable {
    /// Indexed by ID.
    entries: Mutex<Vec<Entry>>,
    /// Max bytes buffered for a shared body (`functions.body`).
    pub(super) max_buffered: usize,
}

struct Entry {
    slot: Slot,
    codings: Vec<HeaderValue>,
}

enum Slot {
    Single(Option<TakenBody>),
    Shared(Tee),
}

/// A body for another request, or for the client.
pub(super) enum TakenBody {
    Client(ClientBody),
    Response(Body),
    Stream(BodyStream),
}

impl TakenBody {
    pub(super) fn into_stream(self) -> BodyStream {
        match self {
            Self::Client(body) => wrap_body(body),
            Self::Response(body) => wrap_body(body),
            Self::Stream(stream) => stream,
        }
    }

    pub(super) fn into_request_body(self) -> ClientBody {
        match self {
            Self::Client(body) => body,
            other => ClientBody::Streamed(RequestBody(other.into_stream()).boxed()),
        }
    }
}

impl BodyTable {
    /// Creates the table with the body of the client's request, which has these headers.
    pub(super) fn with_client_body(
        body: ClientBody,
        headers: &HeaderMap,
        max_buffered: usize,
    ) -> (Self, FunctionBody) {
        let bodies = Self { entries: Mutex::default(), max_buffered };
        let body = match body.is_end_stream() {
            true => FunctionBody::Empty,
            false => bodies.add(TakenBody::Client(body), headers),
        };
        (bodies, body)
    }

    /// Adds the body of a response with these headers.
    pub(super) fn add_response(&self, body: Body, headers: &HeaderMap) -> FunctionBody {
        if body.is_end_stream() {
            return FunctionBody::Empty;
        }
        self.add(TakenBody::Response(body), headers)
    }

    fn add(&self, body: TakenBody, headers: &HeaderMap) -> FunctionBody {
        let codings = headers.get_all(CONTENT_ENCODING).iter().cloned().collect();
        let mut entries = self.entries.lock();
        let id = u32::try_from(entries.len()).unwrap_or(u32::MAX);
        entries.reserve_exact(1); // most requests have one
        entries.push(Entry { slot: Slot::Single(Some(body)), codings });
        FunctionBody::Handle(id)
    }

    /// Lets a body be used several times.
    pub(super) fn share(&self, id: u32) {
        if let Some(entry) = self.entries.lock().get_mut(id as usize) {
            entry.share(self.max_buffered);
        }
    }

    /// Takes the body `id` to send it in a message, and sets its `Content-Encoding` in the
    /// message's `headers`.
    pub(super) fn take(&self, id: u32, headers: &mut HeaderMap) -> Result<TakenBody, &'static str> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(id as usize).ok_or(ALREADY_USED)?;
        if !entry.codings.is_empty() {
            headers.remove(CONTENT_ENCODING);
            headers.extend(entry.codings.iter().map(|coding| (CONTENT_ENCODING, coding.clone())));
        }
        entry.take()
    }

    /// Takes a body that the function sends in a request.
    pub(super) fn take_for_request(
        &self,
        body: FunctionBody,
        headers: &mut HeaderMap,
    ) -> Result<ClientBody, &'static str> {
        let taken = match body {
            FunctionBody::Empty => return Ok(ClientBody::None),
            FunctionBody::Bytes(bytes) => TakenBody::Stream(bytes.into()),
            FunctionBody::Stream(stream) => TakenBody::Stream(stream),
            FunctionBody::Handle(id) => self.take(id, headers)?,
        };
        Ok(taken.into_request_body())
    }

    /// Opens a body for the function to read.
    pub(super) fn open(&self, id: u32) -> Result<BodyStream, String> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(id as usize).ok_or(ALREADY_USED)?;
        if matches!(entry.slot, Slot::Single(Some(TakenBody::Client(_)))) {
            entry.share(self.max_buffered); // it may go to the origin if the function fails
        }
        decode_stream(entry.take()?.into_stream(), &entry.codings)
    }
}

impl Entry {
    fn share(&mut self, max_bytes: usize) {
        if let Slot::Single(body) = &mut self.slot
            && let Some(body) = body.take()
        {
            self.slot = Slot::Shared(Tee::new(body.into_stream(), max_bytes));
        }
    }

    fn take(&mut self) -> Result<TakenBody, &'static str> {
        match &mut self.slot {
            Slot::Single(body) => body.take().ok_or(ALREADY_USED),
            Slot::Shared(tee) => tee.open_reader().map(TakenBody::Stream).ok_or(ALREADY_USED),
        }
    }
}

/// Converts a body into a stream, and drops its trailers.
fn wrap_body<B>(mut body: B) -> BodyStream
where
    B: HttpBody<Data = Bytes, Error: std::fmt::Display> + Send + Unpin + 'static,
{
    BodyStream::new(body.size_hint().exact(), move |context| {
        while let Some(frame) = ready!(Pin::new(&mut body).poll_frame(context)) {
            let frame = frame.map_err(|error| format!("the body is incomplete: {error}"))?;
            if let Some(data) = frame.into_data().ok().filter(|data| !data.is_empty()) {
                return Poll::Ready(Ok(Some(data)));
            }
        }
        Poll::Ready(Ok(None))
    })
}

struct RequestBody(BodyStream);

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = ClientGone;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, ClientGone>>> {
        let chunk = self.0.poll_chunk(context).map(Result::transpose);
        chunk.map_ok(Frame::data).map_err(|_why| ClientGone)
    }

    fn is_end_stream(&self) -> bool {
        self.0.remaining() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.remaining().map_or_else(SizeHint::new, SizeHint::with_exact)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_clones_and_the_body_of_the_client_can_be_used_after_reading() {
        let headers = &mut HeaderMap::new();
        let sent = TakenBody::Stream(Bytes::from("hello").into()).into_request_body();
        let (bodies, _) = BodyTable::with_client_body(sent, headers, 5);
        for _ in 0..2 {
            bodies.add_response(Body::full("hello".into()), headers);
        }
        bodies.share(1);
        for (number, is_kept) in [(CLIENT_BODY_ID, true), (1, true), (2, false)] {
            assert_eq!(bodies.open(number).unwrap().read_all(5).await.unwrap(), "hello");
            assert_eq!(bodies.take(number, headers).is_ok(), is_kept, "{number}");
        }
        assert!(bodies.open(7).is_err() && bodies.take(7, headers).is_err());
    }
}
