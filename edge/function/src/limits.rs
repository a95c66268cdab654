//! How much a function may use.

use std::time::Duration;

/// Limits of each function, at each core.
#[derive(Debug, Clone, PartialEq)]
pub struct Limits {
    /// How long it runs before it yields to the edge.
    pub turn: Duration,
    /// CPU time for a request, or for each chunk of a stream.
    pub total: Duration,
    /// Processor time to load its code.
    pub start: Duration,
    /// Time for a request, with all that it waits for.
    pub time: Duration,
    /// Memory of its objects, for all its requests at a time.
    pub memory: usize,
    /// The share of a core that it may use, over a second.
    pub share: f64,
    /// Bytes of a body that it reads or writes in one piece. Streams have no limit.
    pub body: usize,
    /// Requests that it may make for one request.
    pub fetches: usize,
    /// Lines that it may log for a request.
    pub lines: usize,
    /// Requests that may wait for it, and as many again that it works on.
    pub waiting: usize,
    /// Responses that it streams at a time.
    pub streams: usize,
    /// Time between two chunks of such a response.
    pub stream_idle: Duration,
    /// Functions that run at a time. More take turns, at the cost of starting them again.
    pub functions: usize,
    /// A function that was not used for as long is ended.
    pub idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            turn: Duration::from_millis(10),
            total: Duration::from_secs(2),
            start: Duration::from_secs(5),
            time: Duration::from_secs(30),
            memory: 128 << 20,
            share: 0.5,
            body: 1 << 20,
            fetches: 8,
            lines: 100,
            waiting: 256,
            streams: 1_024,
            stream_idle: Duration::from_secs(300),
            functions: 16,
            idle: Duration::from_secs(60),
        }
    }
}
