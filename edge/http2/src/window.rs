//! What a client may send on its connection, or on one stream (RFC 9113 §5.2).

/// Bytes of one request body that may wait in memory.
pub const STREAM_WINDOW: u32 = 512 << 10;
/// The same for a connection. It is larger, so that an upload whose origin stalls does not block the others.
pub const CONNECTION_WINDOW: u32 = 4 * STREAM_WINDOW;

/// One window.
#[derive(Debug)]
pub(crate) struct Window<const SIZE: u32> {
    /// What the client knows that it may send.
    allowed: u32,
    /// What it may send in addition, and does not know yet.
    owed: u32,
}

impl<const SIZE: u32> Window<SIZE> {
    pub(crate) const fn new() -> Self {
        Self { allowed: SIZE, owed: 0 }
    }

    /// Counts bytes that have come. `false`: they exceed the window.
    pub(crate) fn take(&mut self, bytes: u32) -> bool {
        self.allowed.checked_sub(bytes).map(|rest| self.allowed = rest).is_some()
    }

    /// Bytes that have come, and were not given back.
    pub(crate) const fn held(&self) -> u32 {
        SIZE - self.allowed - self.owed
    }

    /// Gives bytes back. Returns the increment, if it is time to tell the client.
    pub(crate) fn give(&mut self, bytes: u32) -> Option<u32> {
        self.owed += bytes.min(self.held());
        // Not a fixed share of the window: a stream that stalls may hold nearly all of it.
        (self.owed > self.allowed / 2).then(|| {
            self.allowed += self.owed;
            std::mem::take(&mut self.owed)
        })
    }
}
