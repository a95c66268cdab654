//! Pool options: the limits of functions, and the program that their processes run.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::{Arc, Once};

use parking_lot::Mutex;

use crate::limits::Limits;
use crate::sys;

/// The options of a pool.
#[derive(Debug, Clone)]
pub struct Options {
    pub(crate) limits: Limits,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<OsString>,
    needs_sandbox: bool,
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

    /// Registers a process ID until the returned guard is dropped.
    pub(super) fn register(&self, pid: u32) -> PidGuard {
        self.0.lock().push(pid);
        PidGuard { workers: self.clone(), pid }
    }
}

/// An entry of [`Workers`].
pub(super) struct PidGuard {
    workers: Workers,
    pid: u32,
}

impl Drop for PidGuard {
    fn drop(&mut self) {
        self.workers.0.lock().retain(|pid| *pid != self.pid);
    }
}

impl Options {
    /// Uses the current executable for workers. It must call [`crate::worker::run`] if its argument
    /// is `function-worker`.
    pub fn new(limits: Limits) -> Self {
        Self::with_program(limits, sys::find_program(), ["function-worker"])
    }

    /// Uses another program for workers. It must call [`crate::worker::run`].
    pub fn with_program<A: Into<OsString>>(
        limits: Limits,
        program: impl Into<PathBuf>,
        arguments: impl IntoIterator<Item = A>,
    ) -> Self {
        let arguments = arguments.into_iter().map(Into::into).collect();
        let program = program.into();
        let workers = Workers::default();
        Self { limits, program, arguments, needs_sandbox: false, workers }
    }

    /// Sets whether to reject all code on a system without a sandbox. Commands that run the user's
    /// own file do not require one.
    #[must_use]
    pub fn require_sandbox(self, needs_sandbox: bool) -> Self {
        Self { needs_sandbox, ..self }
    }

    /// Call before starting a worker. Without a sandbox, fails if one is required, and otherwise
    /// logs a warning once.
    pub(crate) fn check_sandbox(&self) -> Result<(), &'static str> {
        static WARNED: Once = Once::new();
        if sys::HAS_SANDBOX {
            return Ok(());
        }
        if self.needs_sandbox {
            return Err(sys::NO_SANDBOX);
        }
        WARNED.call_once(|| {
            tracing::warn!(
                "function runs without a sandbox on this system; use only code that you trust"
            );
        });
        Ok(())
    }
}
