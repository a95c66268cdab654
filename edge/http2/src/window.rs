//! What a client may send on its connection, or on one stream (RFC 9113 §5.2).

/// Bytes of request bodies that may wait in memory, for a connection as for a stream.
pub(crate) const WINDOW: u32 = 1 << 20;

/// One window.
#[derive(Debug)]
pub(crate) struct Window {
    /// What the client knows that it may send.
    allowed: u32,
    /// What it may send in addition, and does not know yet.
    owed: u32,
}

impl Window {
    pub(crate) const fn new() -> Self {
        Self { allowed: WINDOW, owed: 0 }
    }

    /// Counts bytes that have come. `false`: they exceed the window.
    pub(crate) fn take(&mut self, bytes: u32) -> bool {
        self.allowed.checked_sub(bytes).map(|rest| self.allowed = rest).is_some()
    }

    /// Bytes that have come, and were not given back.
    pub(crate) const fn held(&self) -> u32 {
        WINDOW - self.allowed - self.owed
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
