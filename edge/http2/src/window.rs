//! Flow control for the data that a client sends, on its connection or on one stream (RFC 9113
//! §5.2).

/// Max buffered bytes of one request body.
pub const STREAM_WINDOW: u32 = 512 << 10;
/// Max buffered request body bytes per connection. Larger than the stream window, so that an upload
/// whose origin stalls does not block the others.
pub const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;

#[derive(Debug)]
pub(crate) struct RecvWindow<const SIZE: u32> {
    /// Bytes that the client may send, as advertised to it.
    available: u32,
    /// Released bytes that were not yet advertised in a WINDOW_UPDATE.
    unannounced: u32,
}

impl<const SIZE: u32> RecvWindow<SIZE> {
    pub(crate) const fn new() -> Self {
        Self { available: SIZE, unannounced: 0 }
    }

    /// Deducts received bytes from the window. Returns `false` if they exceed it.
    pub(crate) fn consume(&mut self, bytes: u32) -> bool {
        self.available.checked_sub(bytes).map(|rest| self.available = rest).is_some()
    }

    /// Bytes that were received and not yet released.
    pub(crate) const fn buffered(&self) -> u32 {
        SIZE - self.available - self.unannounced
    }

    /// Releases bytes. Returns the increment, if it is time to send a WINDOW_UPDATE.
    pub(crate) fn release(&mut self, bytes: u32) -> Option<u32> {
        self.unannounced += bytes.min(self.buffered());
        // The threshold is relative to `available`, not to `SIZE`: a stalled stream may occupy
        // nearly all of the window.
        (self.unannounced > self.available / 2).then(|| {
            self.available += self.unannounced;
            std::mem::take(&mut self.unannounced)
        })
    }
}
