//! `[functions]`: resource limits for site functions ([`crate::site_function`]).

use std::num::{NonZeroU16, NonZeroU32};

use serde::{Deserialize, Serialize};

use crate::checks::{check_range, check_timeout};
use crate::units::{ByteSize, HumanDuration, Ratio};
use crate::violation::{KeyPath, Violation};

/// Resource limits for the JavaScript functions of sites (`site.function`). A function that reaches
/// a limit is stopped, and `site.function.on_error` decides what the client gets.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Functions {
    /// How long a function computes before it is paused, so that the edge can check `cpu` and
    /// `share`. It must not exceed `cpu`.
    /// Range: 10ms to 1s.
    pub turn: HumanDuration,
    /// Maximum CPU time per request. It starts again with each chunk of a streamed body.
    /// Range: 10ms to 1m.
    pub cpu: HumanDuration,
    /// Maximum wall-clock time per request until the response starts, including all waiting.
    /// Range: 10ms to 1h.
    pub time: HumanDuration,
    /// Memory of one instance. Each worker thread has one instance per function.
    /// Range: 4MiB to 1GiB.
    pub memory: ByteSize,
    /// The fraction of a core that the functions of one site may use on each worker thread. Beyond
    /// it, they are paused so that other sites keep working. A request that has waited 5s for that
    /// reason is rejected.
    /// Range: above 0, at most 1.
    pub share: Ratio,
    /// Maximum size of a body that a function reads or writes in one piece. It must not exceed a
    /// quarter of `memory`. Streams, and bodies that it only passes through, have no limit.
    pub body: ByteSize,
    /// The max share of `cache.capacity` for the Cache API entries of one site. Beyond it, the
    /// site's oldest entries are evicted. With 0, `cache.put()` caches nothing.
    /// Range: 0 to 1.
    pub cache_share: Ratio,
    /// Maximum number of lines that a function may log per request. Further ones are only counted.
    /// Range: 1 to 10000.
    pub log_lines: NonZeroU32,
    /// Maximum CPU time for loading the code of a function.
    /// Range: 10ms to 1m.
    pub start: HumanDuration,
    /// Maximum number of requests of a site that wait for its function on each worker thread.
    /// Further ones are rejected.
    /// Range: 1 to 65536.
    /// Default: one per 128KiB of `memory`, but at least 256.
    /// Example: `256`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_waiting: Option<NonZeroU32>,
    /// Maximum number of responses that one instance streams at a time. Further ones are rejected.
    /// Range: 1 to 65536.
    /// Default: one per 128KiB of `memory`, but at least 1024.
    /// Example: `1024`
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_streams: Option<NonZeroU32>,
    /// Timeout between two chunks of a response that a function streams.
    /// Range: 10ms to 1d.
    pub stream_timeout: HumanDuration,
    /// Maximum number of functions running on each worker thread, each in its own process. With
    /// more sites, the one that has been idle longest is stopped, and must be started again for its
    /// next request.
    /// Range: 1 to 1024.
    pub max_running: NonZeroU16,
    /// Runs functions on a system without a sandbox, such as macOS. A script that exploits a bug in
    /// the engine can then act as the edge's user. On Linux the sandbox is always used.
    pub allow_unsandboxed: bool,
}

impl Default for Functions {
    fn default() -> Self {
        Self {
            turn: HumanDuration::millis(10),
            cpu: HumanDuration::secs(2), // an interpreter needs about 40 times as long as a JIT
            time: HumanDuration::secs(30),
            memory: ByteSize::mib(128), // same as on other platforms
            share: Ratio::new(0.5),     // leaves the other half to the edge
            body: ByteSize::mib(1),
            cache_share: Ratio::new(0.1), // 25 of the largest bodies in the default cache
            log_lines: NonZeroU32::new(100).unwrap_or(NonZeroU32::MIN),
            start: HumanDuration::secs(5), // several times what the largest code needs
            max_waiting: None,
            max_streams: None,
            stream_timeout: HumanDuration::secs(300),
            max_running: NonZeroU16::new(16).unwrap_or(NonZeroU16::MIN), // 2 GiB if all reach their memory limit
            allow_unsandboxed: false,
        }
    }
}

impl Functions {
    pub(super) fn check(&self, at: &KeyPath<'_>, errors: &mut Vec<Violation>) {
        let second = HumanDuration::secs(1);
        check_timeout(&at.key("turn"), self.turn, second, errors);
        check_timeout(&at.key("cpu"), self.cpu, HumanDuration::secs(60), errors);
        if self.turn > self.cpu {
            let rule = format!("must be at most functions.cpu = \"{}\"", self.cpu);
            errors.push(at.key("turn").invalid(&self.turn, rule).with(&at.key("cpu")));
        }
        check_timeout(&at.key("time"), self.time, HumanDuration::secs(3_600), errors);
        let min = ByteSize::mib(4);
        let max = ByteSize::gib(1); // the engine itself needs 1 MiB
        check_range(&at.key("memory"), self.memory, min, max, errors);
        if self.share.get() <= 0.0 {
            let rule = "must be above 0: functions need CPU time";
            errors.push(at.key("share").invalid(&self.share, rule));
        }
        let max = ByteSize::bytes(self.memory.get() / 4); // scripts keep several copies of a body
        if self.body > max {
            let rule =
                format!("must be at most a quarter of functions.memory = \"{}\"", self.memory);
            errors.push(at.key("body").invalid(&self.body, rule).with(&at.key("memory")));
        }
        let max = NonZeroU32::new(10_000).unwrap_or(NonZeroU32::MAX);
        check_range(&at.key("log_lines"), self.log_lines, NonZeroU32::MIN, max, errors);
        check_timeout(&at.key("start"), self.start, HumanDuration::secs(60), errors);
        let max = NonZeroU32::new(65_536).unwrap_or(NonZeroU32::MAX);
        if let Some(limit) = self.max_waiting {
            check_range(&at.key("max_waiting"), limit, NonZeroU32::MIN, max, errors);
        }
        if let Some(limit) = self.max_streams {
            check_range(&at.key("max_streams"), limit, NonZeroU32::MIN, max, errors);
        }
        let day = HumanDuration::secs(86_400);
        check_timeout(&at.key("stream_timeout"), self.stream_timeout, day, errors);
        let max = NonZeroU16::new(1_024).unwrap_or(NonZeroU16::MAX); // each is a process
        check_range(&at.key("max_running"), self.max_running, NonZeroU16::MIN, max, errors);
    }
}
