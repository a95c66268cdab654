//! What the task of a client connection shares with its requests.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use foldhash::fast::RandomState;
use http::{HeaderMap, Response};
use meridian_control_node::sys::TcpStream;
use meridian_control_tls::handshake::HandshakeError;
use meridian_edge_http2::window::DEFAULT_WINDOW;
use meridian_edge_http2::{BodyInfo, Code, Event, HeaderLimits, ProtocolError, Session};

use crate::flow::{Share, clamp_to_u32};
use crate::http1::limits::MAX_HEADERS;
use crate::http2::recv_buffer::RecvBuffer;
use crate::http2::round_trip::RoundTrip;

/// The first window of a response, if the budget has room. It is larger on a long link, where
/// growing would cost an image a round trip. The shares leave half of the budget to fast readers.
const FIRST_WINDOW: u32 = 256 << 10;
const FIRST_WINDOW_PER_MILLISECOND: u128 = 20 << 10;
const MAX_FIRST_WINDOW: u32 = 2 << 20;
/// Node.js resets new streams while 10 MB of responses are queued for their connection, and counts
/// cancelled ones for ever.
const MAX_BACKLOG: u64 = 8 << 20;

pub type SetTimeout = fn(&TcpStream, Duration);

/// Why the server wants no more requests on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CloseReason {
    NeedsHttp1,
    /// The connection, or any of its requests, has exceeded a limit of the server.
    Rejected,
}

impl CloseReason {
    fn from_goaway(code: u32) -> Option<Self> {
        if code == Code::Http1Required as u32 {
            return Some(Self::NeedsHttp1);
        }
        let rejections = [Code::Protocol, Code::Compression, Code::EnhanceYourCalm];
        rejections.map(|known| known as u32).contains(&code).then_some(Self::Rejected)
    }
}

/// Why a response is missing or incomplete.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StreamError {
    #[error("the connection ended before the request")]
    Unprocessed,
    #[error("the server refused the stream")]
    Refused,
    #[error("the server requires HTTP/1.1")]
    NeedsHttp1,
    #[error("the server reset the stream with code {0}")]
    Reset(u32),
    #[error("the response is malformed")]
    Malformed,
    #[error("the request body is incomplete")]
    Cancelled,
    /// It has ended the connection, and may be the fault of another response.
    #[error("HTTP/2 protocol error: {0}")]
    Protocol(ProtocolError),
    #[error("{0}")]
    Closed(Arc<io::Error>),
}

impl From<StreamError> for io::Error {
    fn from(error: StreamError) -> Self {
        match &error {
            StreamError::Closed(source) => Self::new(source.kind(), error),
            _ => Self::new(io::ErrorKind::ConnectionReset, error),
        }
    }
}

/// A request, until both its reader and its writer are gone.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) head: Option<Response<()>>,
    pub(super) is_answered: bool,
    pub(super) body: RecvBuffer,
    pub(super) trailers: Option<Box<HeaderMap>>,
    pub(super) end: Option<Result<(), StreamError>>,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
    /// How many of the two exist.
    pub(super) handles: u8,
}

impl Exchange {
    /// A complete response stays complete: the server may stop the upload then (RFC 9113 §8.1).
    pub(super) fn fail(&mut self, error: StreamError) {
        self.end.get_or_insert(Err(error));
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }
}

#[derive(Debug)]
pub(super) struct State {
    pub(super) session: Session,
    pub(super) exchanges: HashMap<u32, Exchange, RandomState>,
    pub(super) round_trip: RoundTrip,
    pub(super) driver: Option<Waker>,
    /// Writers that wait for a window or the socket: their last turn, and their stream.
    pub(super) blocked: Vec<(u64, u32)>,
    pub(super) turns: u64,
    /// No byte of later streams has left this node.
    pub(super) last_written: u32,
    pub(super) is_closed: bool,
    pub(super) close_reason: Option<CloseReason>,
    /// The backlog of cancelled responses.
    abandoned: u64,
    pub(super) tls_error: Option<HandshakeError>,
    /// A timeout that the task has yet to set on its socket.
    pub(super) ack_timeout: Option<(Duration, SetTimeout)>,
}

impl State {
    pub(super) fn new(max_head: usize) -> Self {
        Self {
            session: Session::for_client(HeaderLimits { size: max_head, count: 2 * MAX_HEADERS }),
            exchanges: HashMap::default(),
            round_trip: RoundTrip::start(),
            driver: None,
            blocked: Vec::new(),
            turns: 0,
            last_written: 0,
            is_closed: false,
            close_reason: None,
            abandoned: 0,
            tls_error: None,
            ack_timeout: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_closed
            && self.session.is_open()
            && self.close_reason.is_none()
            && self.abandoned < MAX_BACKLOG
    }

    pub(super) fn is_congested(&self) -> bool {
        let backlogs = self.exchanges.keys().map(|id| self.session.estimate_backlog(*id));
        backlogs.fold(self.abandoned, u64::saturating_add) >= MAX_BACKLOG
    }

    pub(super) fn open_stream<'h>(
        &mut self,
        headers: impl Iterator<Item = (&'h [u8], &'h [u8])>,
        has_body: bool,
    ) -> Option<u32> {
        if self.is_closed {
            return None;
        }
        let id = self.session.send_request(headers, !has_body)?;
        let mut body = RecvBuffer::new(DEFAULT_WINDOW, None);
        let for_link =
            clamp_to_u32(self.round_trip.get().as_millis() * FIRST_WINDOW_PER_MILLISECOND);
        body.window.grow(FIRST_WINDOW, Share::Half);
        body.window.grow(for_link.min(MAX_FIRST_WINDOW), Share::Quarter);
        self.grant_credit(id, body.window.size(), 0);
        let exchange = Exchange {
            head: None,
            is_answered: false,
            body,
            trailers: None,
            end: None,
            reader: None,
            writer: None,
            handles: 1,
        };
        self.exchanges.insert(id, exchange);
        Some(id)
    }

    pub(super) fn grant_credit(&mut self, id: u32, window: u32, consumed: usize) {
        self.session.resize_window(id, window);
        self.session.release_capacity(id, consumed);
        self.flush();
    }

    /// Has the task of the connection write the output.
    pub(super) fn flush(&mut self) {
        if !self.session.output().is_empty()
            && let Some(driver) = self.driver.take()
        {
            driver.wake();
        }
    }

    /// Handles the complete frames of `input`, and returns their size.
    pub(super) fn decode(&mut self, input: &[u8]) -> Result<usize, ProtocolError> {
        let mut rest = input;
        while let Some(event) = self.session.read_event(&mut rest)? {
            self.handle_event(event);
        }
        self.round_trip.update(&self.session);
        Ok(input.len() - rest.len())
    }

    fn handle_event(&mut self, event: Event<'_>) {
        match event {
            Event::Response(id, head, body) => self.update(id, |exchange| {
                exchange.head = Some(head);
                exchange.is_answered = true;
                match body {
                    BodyInfo::None => exchange.end = Some(Ok(())),
                    BodyInfo::Expected(length) => exchange.body.length = length,
                }
            }),
            Event::Data(id, bytes, is_last) => self.update(id, |exchange| {
                exchange.body.push(bytes);
                exchange.end = is_last.then_some(Ok(()));
            }),
            Event::Trailers(id, trailers) => self.update(id, |exchange| {
                exchange.trailers = Some(Box::new(trailers));
                exchange.end = Some(Ok(()));
            }),
            Event::Reset(id) => self.update(id, |exchange| exchange.fail(StreamError::Malformed)),
            Event::Aborted(id, code) => {
                if code == Code::EnhanceYourCalm as u32 {
                    self.close_reason = Some(CloseReason::Rejected);
                }
                let error = match code {
                    _ if code == Code::Refused as u32 => StreamError::Refused,
                    _ if code == Code::Http1Required as u32 => StreamError::NeedsHttp1,
                    _ => StreamError::Reset(code),
                };
                self.update(id, |exchange| exchange.fail(error));
            }
            Event::GoAway(last_id, code) => {
                self.close_reason = self.close_reason.or(CloseReason::from_goaway(code));
                self.fail_after(last_id, &StreamError::Unprocessed);
            }
            // Blocked writers are woken after every read.
            Event::WindowUpdate(_)
            | Event::WindowUpdateAll
            | Event::Request(..)
            | Event::Priority(..) => {}
        }
    }

    fn update(&mut self, id: u32, change: impl FnOnce(&mut Exchange)) {
        if let Some(exchange) = self.exchanges.get_mut(&id) {
            change(exchange);
            exchange.reader.take().into_iter().for_each(Waker::wake);
        }
    }

    fn fail_after(&mut self, last_id: u32, error: &StreamError) {
        for (_, exchange) in self.exchanges.iter_mut().filter(|(id, _)| **id > last_id) {
            exchange.fail(error.clone());
        }
    }

    pub(super) fn close(&mut self, error: &StreamError) {
        self.is_closed = true;
        self.fail_after(self.last_written, &StreamError::Unprocessed);
        self.fail_after(0, error);
    }

    /// Those that have waited longest go first, so that a large upload starves no other.
    pub(super) fn wake_blocked_writers(&mut self) {
        self.blocked.sort_unstable();
        for (_, id) in self.blocked.drain(..) {
            if let Some(writer) = self.exchanges.get_mut(&id).and_then(|found| found.writer.take())
            {
                writer.wake();
            }
        }
    }

    /// Resets a stream, unless it is complete in both directions.
    pub(super) fn cancel(&mut self, id: u32) {
        self.abandoned = self.abandoned.saturating_add(self.session.estimate_backlog(id));
        self.session.reset(id, Code::Cancel);
        self.update(id, |exchange| exchange.fail(StreamError::Cancelled));
        self.flush();
    }

    pub(super) fn release_handle(&mut self, id: u32) {
        let Some(exchange) = self.exchanges.get_mut(&id) else { return };
        exchange.handles -= 1;
        if exchange.handles == 0 {
            self.exchanges.remove(&id);
            self.cancel(id);
        }
    }
}
