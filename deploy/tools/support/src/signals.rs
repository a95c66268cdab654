//! The signals of a process.
//!
//! # Invariants
//! - No signal that logrotate sends ends a process, even if it goes to all of them by name. Only
//!   SIGHUP can, and only a process that was started in a terminal.
//! - A file that reaches its size limit is a failed write, like one on a full disk.

use std::fs::File;
use std::io::{self, Read};
use std::thread;
use std::time::Duration;

use meridian_control_node::sys::platform;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::sleep;

use crate::error::CommandError;

/// A shell passes SIGHUP on before it exits, and only its exit closes the terminal. So the terminal is
/// checked this often after the signal.
const TERMINAL_CHECKS: u32 = 300;
const TERMINAL_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Installs handlers that do nothing and stay for good. A node adds its own later.
/// `may_use_terminal` is false for a process that ends with its parent anyway.
pub fn ignore_harmless_signals(may_use_terminal: bool) {
    let Ok(runtime) = Builder::new_current_thread().enable_io().build() else { return };
    let _context = runtime.enter();
    let file_too_large = SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw());
    for kind in [SignalKind::user_defined1(), SignalKind::user_defined2(), file_too_large] {
        drop(signal(kind));
    }
    if !may_use_terminal || !has_terminal() {
        drop(signal(SignalKind::hangup()));
    }
}

/// The signals that stop a process. SIGHUP means reload to a daemon, so it only stops a process
/// whose terminal was closed.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hang_up: Signal,
    /// Whether closing the terminal stops the process; false under `nohup` and for daemons.
    needs_terminal: bool,
    terminal_checks_left: u32,
    /// Called for a SIGHUP that does not stop the process.
    on_hang_up: Box<dyn Fn() + Send + Sync>,
}

impl Signals {
    /// Installs handlers, so that these signals no longer kill the process.
    pub fn new(on_hang_up: impl Fn() + Send + Sync + 'static) -> Result<Self, CommandError> {
        let needs_terminal = has_terminal() && !platform::ignores_hang_up();
        let listen = |kind| {
            signal(kind)
                .map_err(|source| CommandError::System { action: "listen to signals", source })
        };
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
            hang_up: listen(SignalKind::hangup())?,
            needs_terminal,
            terminal_checks_left: 0,
            on_hang_up: Box::new(on_hang_up),
        })
    }

    /// The name of the next signal that stops the process. Cancel-safe.
    pub async fn recv(&mut self) -> &'static str {
        loop {
            let is_signal = tokio::select! {
                _ = self.interrupt.recv() => return "SIGINT",
                _ = self.terminate.recv() => return "SIGTERM",
                _ = self.hang_up.recv() => true,
                () = sleep(TERMINAL_CHECK_INTERVAL), if self.terminal_checks_left > 0 => false,
            };
            if self.needs_terminal && !has_terminal() {
                self.terminal_checks_left = 0;
                return "SIGHUP";
            }
            if is_signal {
                self.terminal_checks_left = if self.needs_terminal { TERMINAL_CHECKS } else { 0 };
                (self.on_hang_up)();
            } else {
                self.terminal_checks_left -= 1;
            }
        }
    }
}

/// Whether this process has a terminal that is open.
fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Calls `callback` when standard input closes, because the parent process has ended or requests a stop.
/// Needs its own thread, since a read of standard input cannot be cancelled.
pub fn on_stdin_closed(callback: impl FnOnce() + Send + 'static) {
    thread::spawn(move || {
        let mut input = io::stdin().lock();
        let mut bytes = [0; 64];
        loop {
            match input.read(&mut bytes) {
                Ok(1..) => {} // input is ignored
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => break,
            }
        }
        callback();
    });
}
