//! Forwards interim responses (1xx) to HTTP/1.1 clients (RFC 9110 §15.2, RFC 8297).
//!
//! An origin may send any number of them before the deadline of the final response. hyper 1.12
//! cannot forward them, so the socket writes them at a moment when hyper is not writing. Without
//! hyper ([`crate::downstream::http1_response`]) the moment is the same:
//! - hyper flushes its socket only when it has nothing left to write. No part of a response is
//!   written then, as hyper encodes its head only after the handler has returned.
//! - The handler has one request at a time, and the next one only after the previous response is
//!   encoded. So interim responses that arrive before this handler returns belong between the two
//!   responses, and the flush is at that point.
//!
//! An origin may send the final response in the same packet, so the handler returns only after the
//! interim ones are taken ([`Interim::until`]). 100 never comes from upstream, as no request
//! expects it, and 101 is not treated as an interim response ([`crate::downstream::tunnel`]). Over
//! HTTP/2 interim responses are dropped.
//!
//! # Invariants
//! - Interim responses are pending only while a handler runs, and belong to its request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use http::{HeaderMap, StatusCode};
use meridian_edge_rules::hop_by_hop::remove_hop_by_hop;
use parking_lot::{Mutex, MutexGuard};

use crate::http::message_writer::write_field;

/// Limit of forwarded interim responses for one request; more are dropped.
const MAX_COUNT: u32 = 16;
/// Byte limit of pending interim responses; more are dropped.
const MAX_PENDING: usize = 16 * 1024;

/// Interim responses that a connection has to send before the current response.
#[derive(Debug, Default)]
pub(crate) struct Interim {
    state: Mutex<State>,
    /// Whether a request is being handled, readable without the lock.
    is_open: AtomicBool,
    /// Whether a response is pending, readable without the lock.
    is_pending: AtomicBool,
}

#[derive(Debug, Default)]
struct State {
    /// Number of the latest request.
    number: u64,
    open: bool,
    count: u32,
    pending: Vec<u8>,
    waker: Option<Waker>,
}

impl Interim {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Accepts interim responses for the current request.
    pub(crate) fn open(&self) -> u64 {
        let mut state = self.lock();
        state.number += 1;
        (state.open, state.count) = (true, 0);
        self.is_open.store(true, Ordering::Relaxed);
        state.number
    }

    /// Awaits `answer`, and returns it after the pending interim responses are taken.
    pub(crate) async fn until<T>(&self, mut answer: Pin<Box<dyn Future<Output = T> + Send>>) -> T {
        let answer = poll_fn(|context| {
            if self.is_open.load(Ordering::Relaxed) {
                self.lock().waker = Some(context.waker().clone());
            }
            answer.as_mut().poll(context)
        });
        let answer = answer.await;
        if self.is_open.swap(false, Ordering::Relaxed) {
            self.lock().open = false;
            poll_fn(|context| self.poll_taken(context)).await;
        }
        answer
    }

    fn poll_taken(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.pending.is_empty() {
            state.waker = None;
            return Poll::Ready(());
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }

    /// Adds an interim response for the request with this number.
    pub(crate) fn push(&self, number: u64, status: StatusCode, fields: &HeaderMap) {
        if matches!(status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS) {
            return;
        }
        let head = head(status, fields.clone());
        let mut state = self.lock();
        let fits = state.count < MAX_COUNT && state.pending.len() + head.len() <= MAX_PENDING;
        if !state.open || state.number != number || !fits {
            return;
        }
        state.count += 1;
        state.pending.extend_from_slice(&head);
        self.is_pending.store(true, Ordering::Relaxed);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// The pending responses. Call it only when nothing else is being written.
    pub(crate) fn take(&self) -> Vec<u8> {
        if !self.is_pending.load(Ordering::Relaxed) {
            return Vec::new();
        }
        self.is_pending.store(false, Ordering::Relaxed);
        let mut state = self.lock();
        let taken = std::mem::take(&mut state.pending);
        let waiting = if state.open { None } else { state.waker.take() };
        drop(state);
        if let Some(answer) = waiting {
            answer.wake();
        }
        taken
    }
}

/// Writes a head. Names and values have been parsed, so they hold no line breaks.
fn head(status: StatusCode, mut fields: HeaderMap) -> Vec<u8> {
    remove_hop_by_hop(&mut fields);
    let mut bytes = format!("HTTP/1.1 {status}\r\n").into_bytes();
    for (name, value) in &fields {
        let is_ours = ["meridian-", "surrogate-", "cache-tag"]
            .iter()
            .any(|start| name.as_str().starts_with(start));
        if !is_ours {
            write_field(&mut bytes, name, value);
        }
    }
    bytes.extend_from_slice(b"\r\n");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn link() -> HeaderMap {
        let mut fields = HeaderMap::new();
        fields.insert("link", "</a.css>; rel=preload".parse().unwrap());
        fields.insert("connection", "x-hop".parse().unwrap());
        fields.insert("x-hop", "1".parse().unwrap());
        fields.insert("surrogate-key", "a".parse().unwrap());
        fields
    }

    #[test]
    fn sends_only_responses_for_the_open_request() {
        let interim = Interim::default();
        interim.push(0, StatusCode::EARLY_HINTS, &link());
        assert!(interim.take().is_empty(), "no request is open");
        let first = interim.open();
        interim.push(first, StatusCode::CONTINUE, &link());
        assert!(interim.take().is_empty(), "100 is between a node and the next");
        interim.push(first, StatusCode::EARLY_HINTS, &link());
        let want = b"HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n";
        assert_eq!(interim.take(), want);
        assert!(interim.take().is_empty(), "once");
        interim.push(first, StatusCode::EARLY_HINTS, &link());
        let mut context = Context::from_waker(Waker::noop());
        let mut answer = Box::pin(interim.until(Box::pin(std::future::ready(()))));
        assert!(answer.as_mut().poll(&mut context).is_pending(), "it comes after what came before");
        interim.push(first, StatusCode::EARLY_HINTS, &link());
        assert_eq!(interim.take(), want, "nothing comes once the answer is there");
        assert_eq!(answer.as_mut().poll(&mut context), Poll::Ready(()));
        drop(answer);
        interim.push(first, StatusCode::EARLY_HINTS, &link());
        assert!(interim.take().is_empty());
        let second = interim.open();
        interim.push(first, StatusCode::EARLY_HINTS, &link());
        assert!(
            interim.take().is_empty(),
            "a fetch of an earlier request goes on: not for this one"
        );
        interim.push(second, StatusCode::PROCESSING, &HeaderMap::new());
        assert_eq!(interim.take(), b"HTTP/1.1 102 Processing\r\n\r\n");
    }

    #[test]
    fn drops_responses_past_the_limit() {
        let interim = Interim::default();
        let number = interim.open();
        let one = head(StatusCode::PROCESSING, HeaderMap::new()).len();
        for n in 1..=MAX_COUNT + 1 {
            interim.push(number, StatusCode::PROCESSING, &HeaderMap::new());
            assert_eq!(interim.take().len(), if n <= MAX_COUNT { one } else { 0 }, "{n}");
        }
        let number = interim.open();
        let mut large = HeaderMap::new();
        large.insert("x", "y".repeat(MAX_PENDING / 2).parse().unwrap());
        interim.push(number, StatusCode::PROCESSING, &large);
        interim.push(number, StatusCode::PROCESSING, &large);
        assert_eq!(interim.take().len(), head(StatusCode::PROCESSING, large).len());
    }
}
