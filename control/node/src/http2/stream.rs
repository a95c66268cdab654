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
use http::Request;
use http_body::{Body, Frame};
use meridian_edge_http2::priority::Priority;
use meridian_edge_http2::{Code, BodyInfo, StreamInfo, Session};

use crate::http2::queue::{Line, Queue};
use crate::http2::service::{Head, Service, header_lines};
use crate::http2::upload::Upload;
use crate::http2::wakeups::{Wakeup, Wakeups};
use crate::interim::Interims;

/// A body up to this size follows its head at once, whatever its priority.
const SMALL: u64 = 1_024;

/// See the module.
pub(super) struct Stream<S: Service> {
    state: State<S>,
    upload: Option<Upload>,
    wakeup: Option<Arc<Wakeup>>,
    /// Set until the response, if its handler may send any.
    interims: Option<Arc<Interims>>,
    /// If the client states one.
    priority: Option<Priority>,
    /// Whether it is in line for a turn.
    is_ready: bool,
    /// Whether it is in line for the window of the connection.
    is_starved: bool,
}

enum State<S: Service> {
    Asked(Request<()>),
    Waiting(S::Answer),
    /// With what the body has given, and is not sent yet.
    Sending(S::Body, Bytes),
    Sent,
}

/// What the streams of a connection share while it has requests.
pub(super) struct Shared {
    pub(super) wakeups: Wakeups,
    /// For the next request. Most never use it, so only one that does costs an allocation.
    pub(super) interims: Arc<Interims>,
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

impl<S: Service> Stream<S> {
    pub(super) fn new(request: Request<()>, opened: StreamInfo) -> Self {
        let upload = match opened.body {
            BodyInfo::None => None,
            BodyInfo::Expected(length) => Some(Upload::new(length)),
        };
        Self {
            state: State::Asked(request),
            upload,
            wakeup: None,
            interims: None,
            priority: opened.priority,
            is_ready: false,
            is_starved: false,
        }
    }

    pub(super) const fn upload(&self) -> Option<&Upload> {
        self.upload.as_ref()
    }

    /// Puts it in line for a turn, unless it is already.
    pub(super) fn line_up(&mut self, id: u32, queue: &mut Queue) {
        if !replace(&mut self.is_ready, true) {
            let line =
                if matches!(self.state, State::Sending(..)) { Line::Content } else { Line::Head };
            queue.push(line, id, self.priority.unwrap_or(Priority::DEFAULT));
        }
    }

    /// The same for the window of the connection.
    pub(super) fn await_window(&mut self, id: u32, queue: &mut Queue) {
        if !replace(&mut self.is_starved, true) {
            queue.push(Line::Window, id, self.priority.unwrap_or(Priority::DEFAULT));
        }
    }

    pub(super) const fn leave(&mut self, line: Line) {
        match line {
            Line::Head | Line::Content => self.is_ready = false,
            Line::Window => self.is_starved = false,
        }
    }

    pub(super) const fn is_in_line(&self) -> bool {
        self.is_ready || self.is_starved
    }

    pub(super) fn set_priority(&mut self, id: u32, priority: Priority, queue: &mut Queue) {
        self.priority = Some(priority);
        if self.is_in_line() {
            queue.remove(id);
            (self.is_ready, self.is_starved) = (false, false);
            self.line_up(id, queue);
        }
    }

    /// Goes on as far as it can, with one frame of content at most.
    pub(super) fn turn(
        &mut self,
        id: u32,
        session: &mut Session,
        shared: &mut Shared,
        service: &S,
    ) -> Turn {
        let waker = self.wakeup.get_or_insert_with(|| shared.wakeups.for_stream(id)).begin();
        let context = &mut Context::from_waker(&waker);
        let (taken, is_wanted) = self.upload().map_or((0, false), |upload| upload.progress(&waker));
        if taken > 0 {
            session.release_capacity(id, taken);
        }
        if let State::Asked(_) = self.state
            && let State::Asked(request) = replace(&mut self.state, State::Sent)
        {
            let body = self.upload().map(|upload| upload.body(request.headers(), &shared.interims));
            let request = request.map(|()| body.unwrap_or_default());
            self.state = State::Waiting(service.answer(request, &shared.interims));
            if Arc::strong_count(&shared.interims) > 1 {
                self.interims.insert(std::mem::take(&mut shared.interims)).watch(&waker);
            }
        }
        if let State::Waiting(response) = &mut self.state {
            let polled = Pin::new(response).poll(context);
            if let Some(interims) = &self.interims {
                send_interims(id, session, interims, polled.is_ready());
            }
            let Poll::Ready(response) = polled else { return Turn::Waits };
            let (mut head, mut body) = response.into_parts();
            let (status, is_last) = (head.status, body.is_end_stream());
            service.send_headers(
                &mut head.headers,
                &mut body,
                Head { session, id, status, is_last },
            );
            let waits =
                self.priority.is_some() && body.size_hint().upper().is_none_or(|size| size > SMALL);
            self.state = if is_last { State::Sent } else { State::Sending(body, Bytes::new()) };
            if waits && !is_last {
                return Turn::Again;
            }
        }
        if let State::Sending(body, unsent) = &mut self.state {
            match send(id, session, body, unsent, context) {
                Turn::Done => self.state = State::Sent,
                turn => return turn,
            }
        }
        // An origin may answer before it has all of the request.
        if is_wanted && session.is_receiving(id) {
            return Turn::Waits;
        }
        if self.upload.is_some() {
            session.reset(id, Code::NoError); // the client may stop sending (RFC 9113 §8.1)
        }
        Turn::Done
    }
}

/// `is_final`: the final response follows.
fn send_interims(id: u32, session: &mut Session, interims: &Interims, is_final: bool) {
    if is_final {
        interims.close();
    }
    for interim in interims.take() {
        session.send_head(id, interim.status(), header_lines(interim.headers()), false);
    }
}

/// Sends the next frame of a body.
fn send(
    id: u32,
    session: &mut Session,
    body: &mut (impl Body<Data = Bytes> + Unpin),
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
                session.send_trailers(id, header_lines(&trailers.into_trailers().unwrap_or_default()));
                return Turn::Done;
            }
            Some(Err(_broken)) => {
                session.reset(id, Code::Internal);
                return Turn::Done;
            }
        }
    }
    let is_last = has_ended || body.is_end_stream();
    let sent = session.send_data(id, unsent, is_last);
    unsent.advance(sent);
    match (unsent.is_empty(), sent) {
        (true, _) if is_last => Turn::Done,
        (true, _) | (false, 1..) => Turn::Again,
        (false, 0) if session.has_send_window() => Turn::Waits,
        (false, 0) => Turn::Starved,
    }
}
