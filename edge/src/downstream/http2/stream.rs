//! One request over HTTP/2, from its head to the last byte of its response.
//!
//! # Invariants
//! - A request is answered from its first turn on: one that is cancelled in the same read costs nothing.
//! - A body is asked for more only when all that it gave is in the output.

use std::mem::replace;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use http::{HeaderMap, Request, Response, header};
use http_body::{Body as _, Frame};
use meridian_edge_http2::{Code, Content, Session};

use crate::downstream::body::Body;
use crate::downstream::connection::Connection;
use crate::downstream::http2::upload::Upload;
use crate::downstream::http2::wakeups::{Wakeup, Wakeups};
use crate::http::header_value_cache;
use crate::http::request_body::ClientBody;
use crate::store::header_lines::fields_of;

/// See the module. `A` is the future of its response.
pub(super) struct Stream<A> {
    state: State<A>,
    upload: Option<Upload>,
    wakeup: Option<Arc<Wakeup>>,
    /// Whether it is in line for a turn.
    pub(super) is_ready: bool,
    /// Whether it is in line for the window of the connection.
    pub(super) is_starved: bool,
}

enum State<A> {
    Asked(Request<()>),
    Waiting(A),
    /// With what the body has given, and is not sent yet.
    Sending(Body, Bytes),
    Sent,
}

/// How a turn has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// It has more to send.
    Again,
    /// Until it is woken, or its own window grows.
    Waits,
    /// Until the window of the connection grows.
    Starved,
    Done,
}

impl<A: Future<Output = Response<Body>> + Unpin> Stream<A> {
    pub(super) fn new(request: Request<()>, content: Content) -> Self {
        let upload = match content {
            Content::None => None,
            Content::Follows(length) => Some(Upload::new(length)),
        };
        Self {
            state: State::Asked(request),
            upload,
            wakeup: None,
            is_ready: false,
            is_starved: false,
        }
    }

    pub(super) const fn upload(&self) -> Option<&Upload> {
        self.upload.as_ref()
    }

    /// Notes that it wants a turn. `false`: it is in line already.
    pub(super) const fn lines_up(&mut self) -> bool {
        !replace(&mut self.is_ready, true)
    }

    /// Goes on as far as it can, with one frame of content at most.
    pub(super) fn turn(
        &mut self,
        id: u32,
        session: &mut Session,
        wakeups: &Wakeups,
        answer: impl Fn(Request<ClientBody>) -> A,
        connection: &Connection,
    ) -> Turn {
        let waker = self.wakeup.get_or_insert_with(|| wakeups.for_stream(id)).begin();
        let context = &mut Context::from_waker(&waker);
        let (taken, is_wanted) = self.upload().map_or((0, false), |upload| upload.progress(&waker));
        if taken > 0 {
            session.consumed(id, taken);
        }
        if let State::Asked(_) = self.state
            && let State::Asked(request) = replace(&mut self.state, State::Sent)
        {
            let body = self.upload().map(Upload::body).unwrap_or_default();
            self.state = State::Waiting(answer(request.map(|()| body)));
        }
        if let State::Waiting(response) = &mut self.state {
            let Poll::Ready(response) = Pin::new(response).poll(context) else {
                return Turn::Waits;
            };
            self.state = begin(id, session, response, connection);
        }
        if let State::Sending(body, unsent) = &mut self.state {
            match send(id, session, body, unsent, context) {
                Turn::Done => self.state = State::Sent,
                turn => return turn,
            }
        }
        // An origin may answer before it has all of the request.
        if is_wanted && session.receives(id) {
            return Turn::Waits;
        }
        if self.upload.is_some() {
            session.reset(id, Code::Done); // the client may stop sending (RFC 9113 §8.1)
        }
        Turn::Done
    }
}

/// Sends the head of a response.
fn begin<A>(
    id: u32,
    session: &mut Session,
    response: Response<Body>,
    connection: &Connection,
) -> State<A> {
    let (mut head, mut body) = response.into_parts();
    let (written, is_last) = (body.take_head(), body.is_end_stream());
    // A head that is written has both.
    if written.is_none() {
        let date = head.headers.entry(header::DATE);
        date.or_insert_with(|| header_value_cache::date(connection.date()));
        if let Some(length) = body.size_hint().exact().filter(|_| !is_last) {
            head.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| length.into());
        }
    }
    let written = fields_of(written.as_deref().unwrap_or_default());
    session.head(id, head.status, written.chain(as_bytes(&head.headers)), is_last);
    if is_last { State::Sent } else { State::Sending(body, Bytes::new()) }
}

fn as_bytes(fields: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    fields.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes()))
}

/// Sends the next frame of a body.
fn send(
    id: u32,
    session: &mut Session,
    body: &mut Body,
    unsent: &mut Bytes,
    context: &mut Context<'_>,
) -> Turn {
    let mut has_ended = false;
    if unsent.is_empty() {
        let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(context) else {
            return Turn::Waits;
        };
        match frame.map(|frame| frame.map(Frame::into_data)) {
            None => has_ended = true,
            Some(Ok(Ok(bytes))) => *unsent = bytes,
            Some(Ok(Err(trailers))) => {
                session.trailers(id, as_bytes(&trailers.into_trailers().unwrap_or_default()));
                return Turn::Done;
            }
            Some(Err(_broken)) => {
                session.reset(id, Code::Internal);
                return Turn::Done;
            }
        }
    }
    let is_last = has_ended || body.is_end_stream();
    let sent = session.data(id, unsent, is_last);
    unsent.advance(sent);
    match (unsent.is_empty(), sent) {
        (true, _) if is_last => Turn::Done,
        (true, _) | (false, 1..) => Turn::Again,
        (false, 0) if session.has_room() => Turn::Waits,
        (false, 0) => Turn::Starved,
    }
}
