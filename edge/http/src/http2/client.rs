//! An HTTP/2 connection to a server. Requests write their frames into the shared `state`, and one
//! task moves them to the socket, and distributes the responses. [`stream`] has the two halves of a
//! request.
//!
//! # Invariants
//! - A response that is not read holds up no other: each has its own window.
//! - When the task ends or is dropped, all incomplete responses fail.

pub mod state;
pub mod stream;

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use meridian_control_node::stream::Stream;
use meridian_control_tls::handshake::HandshakeError;
use meridian_edge_http2::Session;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _};

use crate::http2::client::state::{CloseReason, SetTimeout, State, StreamError};
use crate::http2::client::stream::ResponseReader;

/// Max concurrent streams per connection, even if the server allows more.
pub const MAX_STREAMS: usize = Session::MAX_CLIENT_STREAMS as usize;
const READ_SIZE: usize = 128 << 10;
/// A connection with this much unsent output is closed: its server has stopped reading.
const MAX_UNSENT: usize = 16 << 20;

#[derive(Debug)]
pub struct Client(Arc<Mutex<State>>);

impl Client {
    /// Also returns the task of the connection, which passes the server's stream limit to
    /// `on_limit`. `max_head` is the max size of a response head.
    pub fn new(
        socket: Stream,
        max_head: usize,
        on_limit: Box<dyn Fn(usize) + Send>,
    ) -> (Self, impl Future<Output = ()> + Send) {
        let state = Arc::new(Mutex::new(State::new(max_head)));
        let client = Self(Arc::clone(&state));
        let input = Vec::with_capacity(READ_SIZE);
        let mut driver = Driver { socket, state, input, write_error: None, on_limit };
        (client, poll_fn(move |context| driver.poll_connection(context)))
    }

    /// Whether the connection may carry more requests, now or later.
    pub fn is_open(&self) -> bool {
        self.0.lock().is_open()
    }

    pub fn has_free_stream(&self) -> bool {
        self.0.lock().session.has_free_stream()
    }

    /// Whether the server may have queued so much that it resets new streams.
    pub fn is_congested(&self) -> bool {
        self.0.lock().is_congested()
    }

    pub fn close_reason(&self) -> Option<CloseReason> {
        self.0.lock().close_reason
    }

    /// Why the server rejected this node's certificate, if it did. That is only known after the
    /// handshake.
    pub fn tls_error(&self) -> Option<HandshakeError> {
        self.0.lock().tls_error.clone()
    }

    /// Has `set` apply a timeout for unacknowledged data before the next write.
    pub fn update_ack_timeout(&self, limit: Duration, set: SetTimeout) {
        self.0.lock().ack_timeout = Some((limit, set));
    }

    /// Sends the head of a request, pseudo-headers first. `None`: the connection is closed or full.
    pub fn send_request<'h>(
        &self,
        headers: impl Iterator<Item = (&'h [u8], &'h [u8])>,
        has_body: bool,
    ) -> Option<ResponseReader> {
        let id = self.0.lock().open_stream(headers, has_body)?;
        Some(ResponseReader { state: Arc::clone(&self.0), id })
    }
}

struct Driver {
    socket: Stream,
    state: Arc<Mutex<State>>,
    /// Between reads: an incomplete frame.
    input: Vec<u8>,
    /// After a failed write, reading goes on: the server may have sent the reason.
    write_error: Option<io::Error>,
    on_limit: Box<dyn Fn(usize) + Send>,
}

impl Driver {
    fn poll_connection(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let shared = Arc::clone(&self.state);
        let state = &mut *shared.lock();
        state.driver = None;
        // Reading comes first, so that no request is written to a connection that has closed.
        let read = self.poll_read(state, context);
        if let Poll::Ready(Err(error)) = read {
            tracing::debug!(%error, "HTTP/2 connection to an origin ended");
            state.close(&error);
            return Poll::Ready(());
        }
        let unsent = state.session.output().len();
        let mut is_sent = true;
        if self.write_error.is_none() {
            match self.poll_write(state, context) {
                Poll::Ready(written) => self.write_error = written.err(),
                Poll::Pending => is_sent = false,
            }
        }
        if (is_sent && state.session.is_finished()) || unsent > MAX_UNSENT {
            return Poll::Ready(());
        }
        if read.is_ready() || state.session.output().len() < unsent {
            state.wake_blocked_writers();
        }
        if read.is_ready() {
            context.waker().wake_by_ref(); // readers go first, while the data is in the CPU's cache
        } else {
            state.driver = Some(context.waker().clone());
        }
        Poll::Pending
    }

    fn poll_read(
        &mut self,
        state: &mut State,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), StreamError>> {
        let read = ready!(pin!(self.socket.read_buf(&mut self.input)).poll(context));
        if !matches!(read, Ok(1..)) {
            let error = read.err().unwrap_or_else(|| ErrorKind::UnexpectedEof.into());
            state.tls_error = HandshakeError::from_late_alert(&error);
            let error = self.write_error.take().unwrap_or(error);
            return Poll::Ready(Err(StreamError::Closed(Arc::new(error))));
        }
        let limit_before = state.session.stream_limit();
        let decoded = state.decode(&self.input).map_err(StreamError::Protocol)?;
        self.input.drain(..decoded);
        if let Some(limit) =
            state.session.stream_limit().filter(|limit| limit_before != Some(*limit))
        {
            (self.on_limit)(limit as usize);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, state: &mut State, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some((limit, set)) = state.ack_timeout.take()
            && let Some(socket) = self.socket.tcp()
        {
            set(socket, limit);
        }
        state.last_written = state.session.last_id();
        let output = state.session.output();
        while !output.is_empty() {
            let written = ready!(Pin::new(&mut self.socket).poll_write(context, output))?;
            if written == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
            output.drain(..written);
        }
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let error = StreamError::Closed(Arc::new(ErrorKind::ConnectionAborted.into()));
        self.state.lock().close(&error);
    }
}
