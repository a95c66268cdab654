//! Resource limits of functions.

use std::time::Duration;

/// The limits of each function, per core.
#[derive(Debug, Clone, PartialEq)]
pub struct Limits {
    /// The time slice: how long a function runs before it yields to the edge.
    pub turn: Duration,
    /// CPU time for a request, or for each chunk of a stream.
    pub cpu: Duration,
    /// CPU time to load a function's code.
    pub load_cpu: Duration,
    /// Wall-clock time for a request, including waits.
    pub timeout: Duration,
    /// Heap size, shared by all concurrent requests of a function.
    pub memory: usize,
    /// The share of a core that a function may use, averaged over a second.
    pub cpu_share: f64,
    /// Max size of a buffered body. Streams have no limit.
    pub max_body: usize,
    /// Max subrequests per request.
    pub max_fetches: usize,
    /// Max log lines per request.
    pub max_log_lines: usize,
    /// Max queued requests, and also max running requests.
    pub max_waiting: usize,
    /// Max concurrent streamed responses.
    pub max_streams: usize,
    /// Max time between two chunks of a streamed response.
    pub stream_idle: Duration,
    /// Max number of running functions. Starting another one stops an idle one, which must then
    /// restart on its next request.
    pub max_running: usize,
    /// A function is stopped after it has been unused for this long.
    pub idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            turn: Duration::from_millis(10),
            cpu: Duration::from_secs(2),
            load_cpu: Duration::from_secs(5),
            timeout: Duration::from_secs(30),
            memory: 128 << 20,
            cpu_share: 0.5,
            max_body: 1 << 20,
            max_fetches: 8,
            max_log_lines: 100,
            max_waiting: 256,
            max_streams: 1_024,
            stream_idle: Duration::from_secs(300),
            max_running: 16,
            idle_timeout: Duration::from_secs(60),
        }
    }
}
