//! The two halves of a request: one reads the response, and one sends the request body.
//!
//! # Invariants
//! - An incomplete body never looks complete, in either direction.
//! - Once the response has begun, the request body is sent even if the reader is dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes};
use http::Response;
use http_body::{Body, Frame};
use parking_lot::Mutex;

use crate::http2::client::state::{State, StreamError};
use crate::http2::service::header_lines;

/// Bodies add to the output only while it is below this size. With one more frame it still fits
/// into the TLS buffer.
const MAX_OUTPUT: usize = 47 << 10;

#[derive(Debug)]
pub struct ResponseReader {
    pub(super) state: Arc<Mutex<State>>,
    pub(super) id: u32,
}

impl ResponseReader {
    /// The future that sends the request body.
    pub fn send_body<B>(&self, body: B) -> BodyWriter<B> {
        if let Some(exchange) = self.state.lock().exchanges.get_mut(&self.id) {
            exchange.handles += 1;
        }
        let state = Arc::clone(&self.state);
        BodyWriter { state, id: self.id, body, unsent: Bytes::new(), is_last: false, turn: 0 }
    }

    pub fn poll_head(&self, context: &Context<'_>) -> Poll<Result<Response<()>, StreamError>> {
        let mut state = self.state.lock();
        let exchange = state.exchanges.get_mut(&self.id).ok_or(StreamError::Cancelled)?;
        if let Some(head) = exchange.head.take() {
            return Poll::Ready(Ok(head));
        }
        exchange.end.clone().transpose()?;
        exchange.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// The next part of the response body, its end, or an error.
    pub fn poll_frame(
        &self,
        context: &Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, StreamError>>> {
        let state = &mut *self.state.lock();
        let exchange = state.exchanges.get_mut(&self.id).ok_or(StreamError::Cancelled)?;
        if let Some(part) = exchange.body.pop(state.round_trip.get()) {
            let window = exchange.body.window.size();
            state.grant_credit(self.id, window, part.len());
            return Poll::Ready(Some(Ok(Frame::data(part))));
        }
        if exchange.end.clone().transpose()?.is_some() {
            return Poll::Ready(exchange.trailers.take().map(|map| Ok(Frame::trailers(*map))));
        }
        exchange.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Takes the body, if it has arrived completely and is one part.
    pub fn take_complete_body(&self) -> Option<Bytes> {
        let state = &mut *self.state.lock();
        let exchange = state.exchanges.get_mut(&self.id)?;
        if !matches!(exchange.end, Some(Ok(()))) || !exchange.body.is_contiguous() {
            return None;
        }
        exchange.body.pop(state.round_trip.get())
    }

    /// Whether the response was read completely.
    pub fn is_end_stream(&self) -> bool {
        self.state.lock().exchanges.get(&self.id).is_some_and(|exchange| {
            matches!(exchange.end, Some(Ok(())))
                && exchange.body.is_empty()
                && exchange.trailers.is_none()
        })
    }

    /// Declared bytes that were not read yet.
    pub fn left(&self) -> Option<u64> {
        self.state.lock().exchanges.get(&self.id)?.body.left()
    }
}

impl Drop for ResponseReader {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.exchanges.get(&self.id).is_some_and(|exchange| !exchange.is_answered) {
            state.cancel(self.id);
        }
        state.release_handle(self.id);
    }
}

/// Resolves when the body is sent, has failed, or is no longer wanted. Drop it then.
#[derive(Debug)]
pub struct BodyWriter<B> {
    state: Arc<Mutex<State>>,
    id: u32,
    body: B,
    unsent: Bytes,
    /// The body ends with `unsent`.
    is_last: bool,
    turn: u64,
}

impl<B> BodyWriter<B> {
    /// Sends `unsent`, and returns whether the stream takes more.
    fn poll_send(&mut self, context: &Context<'_>) -> Poll<bool> {
        let state = &mut *self.state.lock();
        if let Some(exchange) = state.exchanges.get_mut(&self.id) {
            exchange.writer = Some(context.waker().clone());
        }
        while !state.is_closed && state.session.is_sending(self.id) {
            if self.unsent.is_empty() && !self.is_last {
                return Poll::Ready(true);
            }
            let mut sent = 0;
            if self.unsent.is_empty() || state.session.output().len() < MAX_OUTPUT {
                sent = state.session.send_data(self.id, &self.unsent, self.is_last);
                state.flush();
            }
            if sent == 0 && !self.unsent.is_empty() {
                if !state.blocked.contains(&(self.turn, self.id)) {
                    state.blocked.push((self.turn, self.id));
                }
                return Poll::Pending;
            }
            self.unsent.advance(sent);
            state.turns += 1;
            self.turn = state.turns;
        }
        Poll::Ready(false)
    }
}

impl<B: Body<Data = Bytes> + Unpin> Future for BodyWriter<B> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        while ready!(this.poll_send(context)) {
            match ready!(Pin::new(&mut this.body).poll_frame(context).map_ok(Frame::into_data)) {
                None => this.is_last = true,
                Some(Ok(Ok(data))) => {
                    this.unsent = data;
                    this.is_last = this.body.is_end_stream();
                }
                Some(Ok(Err(frame))) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    this.is_last = true;
                    if !trailers.is_empty() {
                        let mut state = this.state.lock();
                        state.session.send_trailers(this.id, header_lines(&trailers));
                        state.flush();
                    }
                }
                Some(Err(_)) => break,
            }
        }
        Poll::Ready(())
    }
}

impl<B> Drop for BodyWriter<B> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        if state.session.is_sending(self.id) {
            state.cancel(self.id);
        }
        state.release_handle(self.id);
    }
}
