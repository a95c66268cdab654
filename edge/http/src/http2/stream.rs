//! One HTTP/2 request, from its head to the last byte of its response.
//!
//! # Invariants
//! - The handler starts at the first poll of the stream: a request that is cancelled in the same
//!   read costs nothing.
//! - A body is polled again only when all its previous data is in the output.

use std::mem::replace;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use http::Request;
use http_body::{Body, Frame};
use meridian_edge_http2::priority::Priority;
use meridian_edge_http2::{BodyInfo, Code, Session, StreamInfo};

use crate::http2::queue::{Lane, Queue};
use crate::http2::service::{HeadSender, Service, header_lines};
use crate::http2::upload::Upload;
use crate::http2::wakeups::{Wakeup, Wakeups};
use crate::interim::Interims;

/// A body up to this size follows its head immediately, whatever its priority.
const SMALL_BODY: u64 = 1_024;

pub(super) struct Stream<S: Service> {
    state: State<S>,
    upload: Option<Upload>,
    wakeup: Option<Arc<Wakeup>>,
    /// Set until the final response, if the handler may send interim responses.
    interims: Option<Arc<Interims>>,
    /// The priority sent by the client, if any.
    priority: Option<Priority>,
    /// Whether the stream is queued to be polled.
    is_ready: bool,
    /// Whether the stream is queued for the connection's flow-control window.
    is_blocked: bool,
}

enum State<S: Service> {
    Received(Request<()>),
    Waiting(S::Future),
    /// The body, and the unsent part of its last chunk.
    Sending(S::Body, Bytes),
    Sent,
}

/// State shared by the streams of a connection while it has requests.
pub(super) struct Shared {
    pub(super) wakeups: Wakeups,
    /// A spare `Interims` for the next request. Most requests never use it, so only those that do
    /// cost an allocation.
    pub(super) interims: Arc<Interims>,
}

/// The result of polling a stream once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PollOutcome {
    /// The stream has more to send.
    Again,
    /// The stream waits for a wakeup, or for its own flow-control window.
    Pending,
    /// The stream waits for the connection's flow-control window.
    Blocked,
    Done,
}

impl<S: Service> Stream<S> {
    pub(super) fn new(request: Request<()>, info: StreamInfo) -> Self {
        let upload = match info.body {
            BodyInfo::None => None,
            BodyInfo::Expected(length) => Some(Upload::new(length)),
        };
        Self {
            state: State::Received(request),
            upload,
            wakeup: None,
            interims: None,
            priority: info.priority,
            is_ready: false,
            is_blocked: false,
        }
    }

    pub(super) const fn upload(&self) -> Option<&Upload> {
        self.upload.as_ref()
    }

    /// Queues the stream to be polled, unless it is already queued.
    pub(super) fn schedule(&mut self, id: u32, queue: &mut Queue) {
        if !replace(&mut self.is_ready, true) {
            let lane =
                if matches!(self.state, State::Sending(..)) { Lane::Data } else { Lane::Head };
            queue.push(lane, id, self.priority.unwrap_or(Priority::DEFAULT));
        }
    }

    /// Queues the stream for the connection's flow-control window, unless it is already queued.
    pub(super) fn await_window(&mut self, id: u32, queue: &mut Queue) {
        if !replace(&mut self.is_blocked, true) {
            queue.push(Lane::Window, id, self.priority.unwrap_or(Priority::DEFAULT));
        }
    }

    pub(super) const fn mark_dequeued(&mut self, lane: Lane) {
        match lane {
            Lane::Head | Lane::Data => self.is_ready = false,
            Lane::Window => self.is_blocked = false,
        }
    }

    pub(super) const fn is_queued(&self) -> bool {
        self.is_ready || self.is_blocked
    }

    pub(super) fn set_priority(&mut self, id: u32, priority: Priority, queue: &mut Queue) {
        self.priority = Some(priority);
        if self.is_queued() {
            queue.remove(id);
            (self.is_ready, self.is_blocked) = (false, false);
            self.schedule(id, queue);
        }
    }

    /// Makes as much progress as possible, sending at most one DATA frame.
    pub(super) fn poll_once(
        &mut self,
        id: u32,
        session: &mut Session,
        shared: &mut Shared,
        service: &S,
    ) -> PollOutcome {
        let waker = self.wakeup.get_or_insert_with(|| shared.wakeups.for_stream(id)).arm();
        let context = &mut Context::from_waker(&waker);
        let is_wanted =
            self.upload().is_some_and(|upload| upload.update_window(id, session, &waker));
        if let State::Received(_) = self.state
            && let State::Received(request) = replace(&mut self.state, State::Sent)
        {
            let body = self.upload().map(|upload| upload.body(request.headers(), &shared.interims));
            let request = request.map(|()| body.unwrap_or_default());
            self.state = State::Waiting(service.call(request, &shared.interims));
            // The handler kept a clone, so it may send interim responses.
            if Arc::strong_count(&shared.interims) > 1 {
                self.interims.insert(std::mem::take(&mut shared.interims)).register_waker(&waker);
            }
        }
        if let State::Waiting(response) = &mut self.state {
            let polled = Pin::new(response).poll(context);
            if let Some(interims) = &self.interims {
                send_interims(id, session, interims, polled.is_ready());
            }
            let Poll::Ready(response) = polled else { return PollOutcome::Pending };
            let (mut head, mut body) = response.into_parts();
            let status = head.status;
            let is_last = body.is_end_stream();
            service.send_headers(
                &mut head.headers,
                &mut body,
                HeadSender { session, id, status, is_last },
            );
            let must_yield = self.priority.is_some()
                && body.size_hint().upper().is_none_or(|size| size > SMALL_BODY);
            self.state = if is_last { State::Sent } else { State::Sending(body, Bytes::new()) };
            if must_yield && !is_last {
                return PollOutcome::Again;
            }
        }
        if let State::Sending(body, unsent) = &mut self.state {
            match send_body_frame(id, session, body, unsent, context) {
                PollOutcome::Done => self.state = State::Sent,
                outcome => return outcome,
            }
        }
        // An origin may respond before it has received the complete request.
        if is_wanted && session.is_receiving(id) {
            return PollOutcome::Pending;
        }
        if self.upload.is_some() {
            session.reset(id, Code::NoError); // the client may stop sending (RFC 9113 §8.1)
        }
        PollOutcome::Done
    }
}

/// Sends the pending interim responses. With `is_final` the final response follows, so later ones
/// are dropped.
fn send_interims(id: u32, session: &mut Session, interims: &Interims, is_final: bool) {
    if is_final {
        interims.close();
    }
    for interim in interims.take() {
        session.send_head(id, interim.status(), header_lines(interim.headers()), false);
    }
}

/// Sends the next frame of a body.
fn send_body_frame(
    id: u32,
    session: &mut Session,
    body: &mut (impl Body<Data = Bytes> + Unpin),
    unsent: &mut Bytes,
    context: &mut Context<'_>,
) -> PollOutcome {
    let mut has_ended = false;
    if unsent.is_empty() {
        let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(context) else {
            return PollOutcome::Pending;
        };
        match frame.map(|frame| frame.map(Frame::into_data)) {
            None => has_ended = true,
            Some(Ok(Ok(bytes))) => *unsent = bytes,
            Some(Ok(Err(trailers))) => {
                session
                    .send_trailers(id, header_lines(&trailers.into_trailers().unwrap_or_default()));
                return PollOutcome::Done;
            }
            Some(Err(_error)) => {
                session.reset(id, Code::Internal);
                return PollOutcome::Done;
            }
        }
    }
    let is_last = has_ended || body.is_end_stream();
    let sent = session.send_data(id, unsent, is_last);
    unsent.advance(sent);
    match (unsent.is_empty(), sent) {
        (true, _) if is_last => PollOutcome::Done,
        (true, _) | (false, 1..) => PollOutcome::Again,
        (false, 0) if session.has_send_window() => PollOutcome::Pending,
        (false, 0) => PollOutcome::Blocked,
    }
}
