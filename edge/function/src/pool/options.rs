//! How functions run: their limits, and the program of their processes.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::limits::Limits;

/// How functions run.
#[derive(Debug, Clone)]
pub struct Options {
    pub(crate) limits: Limits,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<OsString>,
    /// The running processes, shared by all clones.
    pub workers: Workers,
}

/// The running processes of functions.
#[derive(Debug, Clone, Default)]
pub struct Workers(Arc<Mutex<Vec<u32>>>);

impl Workers {
    /// Their process ids.
    pub fn pids(&self) -> Vec<u32> {
        self.0.lock().clone()
    }

    /// Lists a process until the entry is dropped.
    pub(super) fn add(&self, pid: u32) -> Listed {
        self.0.lock().push(pid);
        Listed { workers: self.clone(), pid }
    }
}

/// An entry of [`Workers`].
pub(super) struct Listed {
    workers: Workers,
    pid: u32,
}

impl Drop for Listed {
    fn drop(&mut self) {
        self.workers.0.lock().retain(|pid| *pid != self.pid);
    }
}

impl Options {
    /// With processes of this program, which has to call [`crate::worker::run`] if its argument is `function-worker`.
    pub fn new(limits: Limits) -> Self {
        // The file itself may have been replaced by another version.
        Self::with_program(limits, "/proc/self/exe", ["function-worker"])
    }

    /// With processes of another program, which has to call [`crate::worker::run`].
    pub fn with_program<A: Into<OsString>>(
        limits: Limits,
        program: impl Into<PathBuf>,
        arguments: impl IntoIterator<Item = A>,
    ) -> Self {
        let arguments = arguments.into_iter().map(Into::into).collect();
        Self { limits, program: program.into(), arguments, workers: Workers::default() }
    }
}
