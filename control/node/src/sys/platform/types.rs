//! Types that all platform implementations share.

use rustix::process::Pid;

/// The state of another process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessState {
    /// The parent process.
    pub parent: Pid,
    /// Whether a signal has stopped it.
    pub is_stopped: bool,
}

impl ProcessState {
    /// Parses a state letter and a parent, such as `T 12`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut fields = text.split_whitespace();
        let is_stopped = fields.next()?.starts_with('T');
        Some(Self { is_stopped, parent: Pid::from_raw(fields.next()?.parse().ok()?)? })
    }
}
