//! `meridian up --detach`: starts `up` again in a session of its own, and returns when that is ready.
//!
//! Until then both processes have the same output. The standard input of the new one is a socket, on
//! which it reports that it is ready.

use std::env;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{self, Command};

use meridian_support::error::CommandError;
use rustix::stdio::{dup2_stderr, dup2_stdout};

/// Returns once the cluster is ready. If it fails to start, exits with its status.
pub(crate) fn start_detached() -> Result<(), CommandError> {
    let failed = |source| CommandError::System { action: "start `up` in the background", source };
    let (mut own_end, other_end) = UnixStream::pair().map_err(failed)?;
    let arguments =
        env::args_os().skip(1).map(|it| if it == "--detach" { "--detached".into() } else { it });
    let program = env::current_exe().map_err(failed)?;
    // The `Command` is dropped here, so that only the child has the other end.
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(OwnedFd::from(other_end))
        .spawn()
        .map_err(failed)?;
    if own_end.read_exact(&mut [0]).is_ok() {
        return Ok(());
    }
    // Exit without a message, because the child has printed its error.
    let code = child.wait().map_err(failed)?.code().filter(|code| *code != 0);
    process::exit(code.unwrap_or(1))
}

/// Keeps the signals of the caller's terminal from this process and its nodes.
pub(crate) fn leave_session() -> Result<(), CommandError> {
    let failed = |error: rustix::io::Errno| CommandError::System {
        action: "leave the terminal",
        source: error.into(),
    };
    rustix::process::setsid().map(drop).map_err(failed)
}

/// Moves the output to the file `log`, and lets the caller return. Fails if the caller has been
/// interrupted, so that no cluster runs unnoticed.
pub(crate) fn release_caller(log: &Path) -> Result<(), CommandError> {
    let release = || -> io::Result<()> {
        let file = File::create(log)?;
        dup2_stdout(&file)?;
        dup2_stderr(&file)?;
        rustix::io::write(io::stdin(), b"\n")?;
        Ok(())
    };
    release()
        .map_err(|source| CommandError::System { action: "continue in the background", source })
}
