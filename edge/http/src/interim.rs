//! Interim responses (1xx) for a client (RFC 9110 §15.2, RFC 8297).
//!
//! hyper 1.12 cannot send them over HTTP/1.1, so the socket writes them when hyper flushes. hyper has nothing left to
//! write then, and it encodes the final head only after the handler has returned. An origin may send the final response
//! in the same packet, so the handler returns only after the socket has taken them ([`Http1Interims::await_response`]).
//!
//! # Invariants
//! - Interim responses belong to one request, and none follows its final response.

use std::future::poll_fn;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use http::{HeaderMap, Response, StatusCode, header};
use parking_lot::Mutex;

/// Limit of forwarded interim responses for one request; more are dropped.
const MAX_COUNT: u32 = 16;
/// Byte limit of pending interim responses; more are dropped.
const MAX_PENDING: usize = 16 * 1024;

/// The interim responses of one request, until its connection sends them.
#[derive(Debug, Default)]
pub struct Interims(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    pending: Vec<Response<()>>,
    pending_size: usize,
    count: u32,
    is_closed: bool,
    waker: Option<Waker>,
}

impl Interims {
    /// Forwards an interim response from upstream, except 100, which is hop-by-hop, and 101, which
    /// is a final response.
    pub fn forward(&self, status: StatusCode, mut headers: HeaderMap) {
        if !matches!(status, StatusCode::CONTINUE | StatusCode::SWITCHING_PROTOCOLS) {
            headers.remove(header::CONTENT_LENGTH); // HTTP/2 clients reset the stream if a 1xx has one
            self.push(status, headers);
        }
    }

    pub(crate) fn send_continue(&self) {
        self.push(StatusCode::CONTINUE, HeaderMap::new());
    }

    fn push(&self, status: StatusCode, headers: HeaderMap) {
        let lines = headers.iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
        let size: usize = lines.sum();
        let mut state = self.0.lock();
        if state.is_closed || state.count == MAX_COUNT || state.pending_size + size > MAX_PENDING {
            return;
        }
        let mut response = Response::new(());
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        state.pending.push(response);
        state.pending_size += size;
        state.count += 1;
        state.waker.iter().for_each(Waker::wake_by_ref);
    }

    /// Wakes `waker` for each further interim response.
    pub(crate) fn register_waker(&self, waker: &Waker) {
        self.0.lock().waker = Some(waker.clone());
    }

    /// The final response is ready: further interim responses are dropped.
    pub(crate) fn close(&self) {
        self.0.lock().is_closed = true;
    }

    pub(crate) fn take(&self) -> Vec<Response<()>> {
        let mut state = self.0.lock();
        state.pending_size = 0;
        take(&mut state.pending)
    }
}

/// The interim responses of the current request of an HTTP/1.1 connection.
#[derive(Debug, Default)]
pub struct Http1Interims {
    current: Mutex<Option<Arc<Interims>>>,
    /// Whether `current` is set, readable without the lock.
    is_open: AtomicBool,
}

impl Http1Interims {
    /// Returns the `Interims` of the current request, creating them if needed.
    pub fn open(&self) -> Arc<Interims> {
        self.is_open.store(true, Ordering::Relaxed);
        Arc::clone(self.current.lock().get_or_insert_default())
    }

    #[inline]
    fn current(&self) -> Option<Arc<Interims>> {
        self.is_open.load(Ordering::Relaxed).then(|| self.current.lock().clone())?
    }

    /// Awaits `response`, and returns it once the socket has taken the pending interim responses.
    pub async fn await_response<F: Future + Unpin>(&self, mut response: F) -> F::Output {
        let response = poll_fn(|context| {
            let polled = Pin::new(&mut response).poll(context);
            self.current().inspect(|interims| interims.register_waker(context.waker()));
            polled
        });
        let response = response.await;
        if let Some(interims) = self.current() {
            interims.close();
            poll_fn(|context| {
                interims.register_waker(context.waker());
                if interims.0.lock().pending.is_empty() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            *self.current.lock() = None;
            self.is_open.store(false, Ordering::Relaxed);
        }
        response
    }

    /// Takes the pending interim responses, encoded as HTTP/1.1. Call it only when nothing else is
    /// being written.
    #[inline]
    pub fn take(&self) -> Vec<u8> {
        self.current().map_or_else(Vec::new, |interims| encode_pending(&interims))
    }
}

/// Takes and encodes the pending responses. Names and values have been parsed, so they contain no
/// line breaks.
fn encode_pending(interims: &Interims) -> Vec<u8> {
    let mut bytes = Vec::new();
    for response in interims.take() {
        bytes.extend_from_slice(format!("HTTP/1.1 {}\r\n", response.status()).as_bytes());
        for (name, value) in response.headers() {
            bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        bytes.extend_from_slice(b"\r\n");
    }
    let state = interims.0.lock();
    if state.is_closed && !bytes.is_empty() {
        state.waker.iter().for_each(Waker::wake_by_ref); // the final response waits for this
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::future::ready;
    use std::task::Context;

    use super::*;

    const HINT: &[u8] = b"HTTP/1.1 103 Early Hints\r\nlink: </a.css>; rel=preload\r\n\r\n";

    fn link() -> HeaderMap {
        HeaderMap::from_iter([(header::LINK, "</a.css>; rel=preload".parse().unwrap())])
    }

    #[test]
    fn sends_only_responses_for_the_open_request() {
        let connection = Http1Interims::default();
        let first = connection.open();
        first.forward(StatusCode::CONTINUE, link());
        assert!(connection.take().is_empty(), "100 is between a node and the next");
        first.forward(StatusCode::EARLY_HINTS, link());
        assert_eq!(connection.take(), HINT);
        assert!(connection.take().is_empty(), "once");
        first.forward(StatusCode::EARLY_HINTS, link());
        let mut context = Context::from_waker(Waker::noop());
        let mut response = Box::pin(connection.await_response(ready(())));
        assert!(response.as_mut().poll(&mut context).is_pending(), "it follows the pending one");
        first.forward(StatusCode::EARLY_HINTS, link());
        assert_eq!(connection.take(), HINT, "none is added once the response is there");
        assert_eq!(response.as_mut().poll(&mut context), Poll::Ready(()));
        let second = connection.open();
        first.forward(StatusCode::EARLY_HINTS, link());
        assert!(connection.take().is_empty(), "the fetch of an earlier request may go on");
        second.forward(StatusCode::PROCESSING, HeaderMap::new());
        assert_eq!(connection.take(), b"HTTP/1.1 102 Processing\r\n\r\n");
    }

    #[test]
    fn drops_responses_past_the_limit() {
        let interims = Interims::default();
        for n in 1..=MAX_COUNT + 1 {
            interims.forward(StatusCode::PROCESSING, HeaderMap::new());
            assert_eq!(interims.take().len(), usize::from(n <= MAX_COUNT), "{n}");
        }
        let interims = Interims::default();
        let large =
            HeaderMap::from_iter([(header::LINK, "y".repeat(MAX_PENDING / 2).parse().unwrap())]);
        interims.forward(StatusCode::PROCESSING, large.clone());
        interims.forward(StatusCode::PROCESSING, large);
        assert_eq!(interims.take().len(), 1);
    }
}
