//! `meridian stop`: ends a running `up`, like Ctrl-C in its terminal.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use meridian_support::discovery;
use meridian_support::discovery::Search;
use meridian_support::error::CommandError;
use meridian_support::output::write_text;
use rustix::process::{Pid, Signal, kill_process};

use crate::cli::DirArgs;

/// Timeout for all nodes to drain, with the handover of the edges.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(50);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Drains and stops all nodes, and returns when they have exited.
pub(crate) fn stop(args: &DirArgs) -> Result<(), CommandError> {
    let dir = discovery::find_dir(args.dir.as_deref(), Search::Here)?;
    let lock = dir.join(discovery::LOCK_FILE);
    let is_running = || File::open(&lock).is_ok_and(|file| is_locked(&file));
    let Some(pid) = find_up(&dir) else {
        return Err(CommandError::Failed(format!("no `meridian up` runs in {}", dir.display())));
    };
    kill_process(pid, Signal::TERM).map_err(|error| CommandError::System {
        action: "stop `meridian up`",
        source: error.into(),
    })?;
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    while is_running() {
        if Instant::now() > deadline {
            let text = format!("{} still runs after {} s", dir.display(), DRAIN_TIMEOUT.as_secs());
            return Err(CommandError::Failed(text));
        }
        sleep(POLL_INTERVAL);
    }
    write_text(&format!("stopped the cluster in {}", dir.display()))
}

/// The PID of the `up` that runs in `dir`. It is only valid while that process holds the lock.
pub(crate) fn find_up(dir: &Path) -> Option<Pid> {
    let lock = dir.join(discovery::LOCK_FILE);
    File::open(&lock).is_ok_and(|file| is_locked(&file)).then(|| read_pid(&lock)).flatten()
}

/// Whether another process has locked the file.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// Reads the PID from the lock file.
fn read_pid(lock: &Path) -> Option<Pid> {
    Pid::from_raw(fs::read_to_string(lock).ok()?.trim().parse().ok()?)
}
