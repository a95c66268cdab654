//! The send and receive windows of a QUIC connection, within the budget of [`crate::flow`].
//!
//! quinn fixes the receive window of streams at the handshake. So that is large, and the window of
//! the connection is what grows. An upload that is not read could fill it and block the other
//! requests. It gets room of its own then, or else the client is asked to open a new connection.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use meridian_control_node::sys;
use meridian_edge_http2::window::{CONNECTION_WINDOW, STREAM_WINDOW};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::flow::{MAX_WINDOW, Read, Reservation, Share, Window, clamp_to_u32};

/// Initial and min send window of a connection: more than the initial congestion window.
pub(super) const MIN_UNSENT: u32 = 128 << 10;
/// The receive window of each stream.
pub(super) const MAX_UNREAD: u32 = 6 << 20;
/// An upload whose reader has been behind for this long has stalled.
const STALL_TIME: Duration = Duration::from_millis(100);

pub(super) struct Windows {
    quic: quinn::Connection,
    send: Mutex<Reservation>,
    receive: Mutex<Window>,
    /// The bytes that stalled uploads may occupy.
    stalled: AtomicU32,
}

impl Windows {
    pub(super) fn new(quic: quinn::Connection) -> Arc<Self> {
        let receive = Mutex::new(Window::new(CONNECTION_WINDOW));
        Arc::new(Self { quic, send: Mutex::default(), receive, stalled: AtomicU32::new(0) })
    }

    /// Keeps the send window well above the congestion window, which doubles in a round trip, but
    /// only while quinn has more to send.
    pub(super) fn adjust_send_window(&self) {
        let wanted = clamp_to_u32(4 * self.quic.stats().path.cwnd).clamp(MIN_UNSENT, MAX_WINDOW);
        let growth = self.send.lock().resize(wanted - MIN_UNSENT, Share::All);
        self.quic.set_send_window((MIN_UNSENT + growth).into());
    }

    /// Call it when all responses are delivered.
    pub(super) fn reset_send_window(&self) {
        if !std::mem::take(&mut *self.send.lock()).is_empty() {
            self.quic.set_send_window(MIN_UNSENT.into());
        }
    }

    /// Returns whether the window has room for the stalled uploads, and for others.
    fn adjust_receive_window(&self, read: Option<Read>) -> bool {
        let mut window = self.receive.lock();
        let before = window.size();
        if let Some(read) = read {
            window.record_read(read, self.quic.rtt(), sys::now());
        }
        let usable = self.stalled.load(Relaxed).saturating_add(STREAM_WINDOW);
        // quinn withholds credit until it amounts to an eighth of the window.
        let needed = usable.saturating_add(usable / 7);
        window.grow(needed, Share::All);
        if window.size() != before {
            self.quic.set_receive_window(window.size().into());
        }
        window.size() >= needed
    }

    pub(super) fn track_upload(self: &Arc<Self>, length: Option<u64>) -> Arc<UploadWindow> {
        Arc::new(UploadWindow {
            windows: Arc::clone(self),
            max_unread: length.map_or(MAX_UNREAD, clamp_to_u32).min(MAX_UNREAD),
            unreported: AtomicU32::new(0),
            reader: Mutex::default(),
            has_stalled: AtomicBool::new(false),
        })
    }
}

/// The use that one request body makes of the receive window.
pub(super) struct UploadWindow {
    windows: Arc<Windows>,
    max_unread: u32,
    /// Bytes that were read since the window was adjusted. A read is only one packet.
    unreported: AtomicU32,
    /// Set if the reader has waited for the client since the last check.
    reader: Mutex<Option<Waker>>,
    has_stalled: AtomicBool,
}

impl UploadWindow {
    pub(super) fn record_read(&self, read: Read, reader: &Waker) {
        if read.is_caught_up {
            *self.reader.lock() = Some(reader.clone());
        }
        let unreported = self.unreported.fetch_add(clamp_to_u32(read.bytes), Relaxed);
        if unreported >= if read.is_caught_up { 16 << 10 } else { 128 << 10 } {
            let bytes = self.unreported.swap(0, Relaxed) as usize;
            self.windows.adjust_receive_window(Some(Read { bytes, ..read }));
        }
    }
}

impl Drop for UploadWindow {
    fn drop(&mut self) {
        if *self.has_stalled.get_mut() {
            self.windows.stalled.fetch_sub(self.max_unread, Relaxed);
        }
    }
}

/// Makes room for `upload` once it stalls. Returns `false` if the budget has none.
pub(super) async fn watch_upload(upload: &Weak<UploadWindow>) -> bool {
    while upload.strong_count() > 0 {
        sleep(STALL_TIME).await;
        let Some(upload) = upload.upgrade() else { break };
        let reader = upload.reader.lock().take();
        if let Some(reader) = reader {
            reader.wake(); // it may have stopped waiting; if not, it reads again
            continue;
        }
        if !upload.has_stalled.swap(true, Relaxed) {
            upload.windows.stalled.fetch_add(upload.max_unread, Relaxed);
        }
        if !upload.windows.adjust_receive_window(None) {
            return false;
        }
    }
    true
}
