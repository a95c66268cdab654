//! `meridian stop`: ends a running `up`, like Ctrl-C in its terminal.

use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::cli::DirArgs;
use crate::error::CommandError;
use crate::output::write_text;
use crate::running;

/// Time limit for the drain of all nodes.
const PATIENCE: Duration = Duration::from_secs(30);

/// Pause between two looks.
const LOOK: Duration = Duration::from_millis(50);

/// Drains and stops all nodes, and returns when they have ended.
pub(crate) fn stop(args: &DirArgs) -> Result<(), CommandError> {
    // A folder whose cluster has ended already does not mean another one.
    let dir = if args.dir.exists() { args.dir.clone() } else { running::folder(&args.dir)? };
    let lock = dir.join(running::LOCK);
    let runs = || File::open(&lock).is_ok_and(|file| is_locked(&file));
    let Some(pid) = find_up(&dir) else {
        return Err(CommandError::Failed(format!("no `meridian up` runs in {}", dir.display())));
    };
    kill_process(pid, Signal::TERM).map_err(|error| CommandError::System {
        what: "stop `meridian up`",
        source: error.into(),
    })?;
    let end = Instant::now() + PATIENCE;
    while runs() {
        if Instant::now() > end {
            let text = format!("{} still runs after {} s", dir.display(), PATIENCE.as_secs());
            return Err(CommandError::Failed(text));
        }
        sleep(LOOK);
    }
    write_text(&format!("stopped the cluster in {}", dir.display()))
}

/// The `up` that runs in `dir`. The id is only valid while its process holds the lock.
pub(crate) fn find_up(dir: &Path) -> Option<Pid> {
    let lock = dir.join(running::LOCK);
    File::open(&lock).is_ok_and(|file| is_locked(&file)).then(|| pid(&lock)).flatten()
}

/// Whether another process has locked the file.
fn is_locked(file: &File) -> bool {
    matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
}

/// The process in the lock file.
fn pid(lock: &Path) -> Option<Pid> {
    Pid::from_raw(fs::read_to_string(lock).ok()?.trim().parse().ok()?)
}
