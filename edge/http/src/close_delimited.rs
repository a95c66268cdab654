//! HTTP/1.0 has no chunks, so a body without a length ends with its connection (RFC 9112 §6.3).
//!
//! # Invariants
//! - Such a connection ends in order only after the whole body. Until then the socket is set to
//!   reset, so that no error, timeout or killed process makes a part look complete.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use http::Version;
use http_body::Body;
use meridian_control_node::sys::{self, TcpStream};

/// A TLS record with the fatal alert `internal_error`. rustls cannot be asked for one, so it is not
/// encrypted, which is just as fatal.
const FATAL_ALERT: [u8; 7] = [21, 3, 3, 0, 2, 2, 80];

/// Shared by the requests and the socket of a connection.
#[derive(Debug, Default)]
pub struct CloseDelimited {
    is_incomplete: AtomicBool,
    resets: AtomicBool,
}

impl CloseDelimited {
    /// `version` is that of the request.
    pub fn begin_response(&self, version: Version, body: &impl Body) {
        if version == Version::HTTP_10
            && !body.is_end_stream()
            && body.size_hint().exact().is_none()
        {
            self.is_incomplete.store(true, Relaxed);
        }
    }

    /// Sets how `socket` closes. Call it before each write.
    #[inline]
    pub fn update_socket(&self, socket: Option<&TcpStream>) {
        let resets = self.is_incomplete.load(Relaxed);
        if resets == self.resets.load(Relaxed) {
            return;
        }
        self.resets.store(resets, Relaxed);
        if let Some(socket) = socket
            && let Err(error) = sys::set_reset_on_close(socket, resets)
        {
            tracing::debug!(%error, "could not set how a connection closes");
        }
    }

    /// Lets the kernel deliver all that was written.
    pub fn finish_response(&self, socket: Option<&TcpStream>) {
        self.is_incomplete.store(false, Relaxed);
        self.update_socket(socket);
    }

    /// Call it when the socket below TLS is dropped. Over TLS, nginx takes even a reset for the end
    /// of a body.
    pub fn alert_if_incomplete(&self, socket: &TcpStream) {
        if self.is_incomplete.load(Relaxed)
            && socket.try_write(&FATAL_ALERT).is_ok_and(|sent| sent == FATAL_ALERT.len())
        {
            self.finish_response(Some(socket)); // a reset would discard the alert
        }
    }
}
