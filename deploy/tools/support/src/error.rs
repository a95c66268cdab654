//! Errors of commands: their exit codes and their messages on standard error.
//!
//! # Invariants
//! - One function maps errors to exit codes: 0 done, 1 failed, 2 wrong usage, 78 wrong
//!   configuration.

use std::error::Error;
use std::fmt::Write;
use std::io;
use std::process::ExitCode;

use meridian_config::violation::Violations;
use meridian_load::error::LoadError;
use meridian_report::client::error::ClientError;

use crate::cluster::ClusterError;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The arguments are invalid.
    #[error("{0}")]
    Usage(String),
    /// Invalid configuration files; the message has one line per violation.
    #[error("{0}")]
    Configuration(#[from] Violations),
    /// Invalid files whose violations are already printed.
    #[error("{}", invalid_files_message(*files, *total))]
    InvalidFiles {
        /// Number of invalid files.
        files: usize,
        /// Total number of files.
        total: usize,
    },
    /// The cluster for the command was not found.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A node responded with an error, or not at all.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The load generator could not run.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A node could not start, or failed. Each role has its own error type, which is only printed.
    #[error("{node} failed")]
    Node { node: String, source: Box<dyn Error + Send + Sync> },
    /// A node did not stop in time.
    #[error("{node} did not stop within {seconds} s and was killed")]
    StopTimeout { node: String, seconds: u64 },
    /// The command failed, possibly on only some nodes, which the printed result names.
    #[error("{0}")]
    Failed(String),
    /// A system call that every command needs has failed.
    #[error("cannot {action}")]
    System {
        /// The attempted action.
        action: &'static str,
        /// The system error.
        source: io::Error,
    },
    #[error("cannot write to standard output")]
    Output(#[source] io::Error),
}

fn invalid_files_message(files: usize, total: usize) -> String {
    match (files, total) {
        (0, _) => "the files contradict each other".to_owned(),
        (1, 1) => "the file is invalid".to_owned(),
        (files, total) => format!("{files} of {total} files are invalid"),
    }
}

impl CommandError {
    /// The exit code.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self {
            Self::Usage(_) => 2,
            Self::Cluster(error) if error.is_usage() => 2,
            Self::Load(LoadError::Options { .. }) => 2,
            Self::Configuration(_) | Self::InvalidFiles { .. } => 78, // EX_CONFIG of sysexits(3)
            Self::Cluster(_)
            | Self::Client(_)
            | Self::Load(_)
            | Self::Node { .. }
            | Self::StopTimeout { .. }
            | Self::Failed(_)
            | Self::System { .. }
            | Self::Output(_) => 1,
        })
    }

    /// Whether the reader has closed the output, as in `meridian status | head -1`. That is not a
    /// failure.
    pub fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

/// An error and its causes on one line. Omits a cause that the previous message already contains.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            write!(text, ": {message}").expect("writing to a String does not fail");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::{CommandError, error_chain};

    #[test]
    fn omits_repeated_causes() {
        let error = CommandError::System {
            action: "start a runtime",
            source: io::Error::other("no threads left"),
        };
        assert_eq!(error_chain(&error), "cannot start a runtime: no threads left");
    }

    #[test]
    fn closed_output_is_no_failure_but_a_full_disk_is() {
        let output = |kind| CommandError::Output(io::Error::from(kind));
        assert!(output(io::ErrorKind::BrokenPipe).is_closed_pipe());
        assert!(!output(io::ErrorKind::StorageFull).is_closed_pipe());
    }
}
