//! Flow control for the data that the peer sends, on its connection or on one stream (RFC 9113
//! §5.2).

/// The initial window of a request body.
pub const STREAM_WINDOW: u32 = 512 << 10;
/// The window of a client's connection, to which the growth of its streams is added. Larger than the
/// stream window, so that an upload whose origin stalls does not block the others.
pub const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;
/// The size of each window before the first SETTINGS, and the initial one of a response.
pub const DEFAULT_WINDOW: u32 = 65_535;

#[derive(Debug)]
pub(crate) struct RecvWindow {
    size: u32,
    /// At most `size`. Credit cannot be taken back, so a window shrinks only as it is used.
    target: u32,
    /// Bytes that the peer may send, as advertised to it.
    available: u32,
    /// Released bytes that were not yet advertised in a WINDOW_UPDATE.
    unannounced: u32,
}

impl RecvWindow {
    pub(crate) const fn new(size: u32) -> Self {
        Self { size, target: size, available: size, unannounced: 0 }
    }

    pub(crate) const fn target(&self) -> u32 {
        self.target
    }

    /// Bytes by which the window has yet to shrink.
    pub(crate) const fn surplus(&self) -> u32 {
        self.size - self.target
    }

    /// Takes effect with the next releases.
    pub(crate) fn resize(&mut self, target: u32) {
        self.unannounced += target.saturating_sub(self.size);
        self.size = self.size.max(target);
        self.target = target;
    }

    /// Deducts received bytes from the window. Returns `false` if they exceed it.
    pub(crate) fn consume(&mut self, bytes: u32) -> bool {
        self.available.checked_sub(bytes).map(|rest| self.available = rest).is_some()
    }

    /// Bytes that were received and not yet released.
    pub(crate) const fn buffered(&self) -> u32 {
        self.size - self.available - self.unannounced
    }

    /// Releases bytes. Returns the increment, if it is time to send a WINDOW_UPDATE.
    pub(crate) fn release(&mut self, bytes: u32) -> Option<u32> {
        let bytes = bytes.min(self.buffered());
        let withheld = bytes.min(self.surplus());
        self.size -= withheld;
        self.unannounced += bytes - withheld;
        // The threshold is relative to `available`, not to `size`: a stalled stream may occupy
        // nearly all of the window. A shrinking window would reach it too late.
        let threshold = if withheld > 0 { 0 } else { self.available / 2 };
        (self.unannounced > threshold).then(|| {
            self.available += self.unannounced;
            std::mem::take(&mut self.unannounced)
        })
    }
}
