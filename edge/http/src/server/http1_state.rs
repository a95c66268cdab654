//! What the socket of an HTTP/1 connection and its requests tell each other. hyper owns the socket
//! while it serves a request, so they cannot call each other.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::close_delimited::CloseDelimited;
use crate::http1_framing::BodyFraming;
use crate::interim::Http1Interims;

#[derive(Debug, Default)]
pub struct Http1State {
    /// From the request: interim responses to send before the current response.
    pub interims: Http1Interims,
    /// From the request: its response ends with the connection.
    pub(super) close_delimited: CloseDelimited,
    /// From the request: where its body ends, until the socket has taken that.
    body_framing: Mutex<Option<BodyFraming>>,
    /// From the socket: a line of the current head ended in a bare LF.
    has_bare_lf: AtomicBool,
    /// From the socket: hyper waits for the first byte of a request.
    is_hyper_waiting: AtomicBool,
}

impl Http1State {
    pub(super) fn set_body_framing(&self, framing: BodyFraming) {
        *self.body_framing.lock() = Some(framing);
    }

    #[inline]
    pub(super) fn take_body_framing(&self) -> Option<BodyFraming> {
        self.body_framing.lock().take()
    }

    pub(super) fn record_bare_lf(&self) {
        self.has_bare_lf.store(true, Ordering::Relaxed);
    }

    /// Whether the head of the current request had a line that ended in a bare LF.
    #[inline]
    pub fn take_bare_lf(&self) -> bool {
        self.has_bare_lf.load(Ordering::Relaxed) && self.has_bare_lf.swap(false, Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn set_hyper_waiting(&self, is_waiting: bool) {
        self.is_hyper_waiting.store(is_waiting, Ordering::Relaxed);
    }

    #[inline]
    pub(super) fn is_hyper_waiting(&self) -> bool {
        self.is_hyper_waiting.load(Ordering::Relaxed)
    }
}
