//! Errors from reading a trace.

use std::io;
use std::path::PathBuf;

/// Why a trace is unreadable.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// The file cannot be opened or read.
    #[error("cannot read {}", file.display())]
    Read {
        /// The file.
        file: PathBuf,
        /// The I/O or decompression error.
        source: io::Error,
    },
    /// The file is not a trace.
    #[error("{}:{line}: {rule}", file.display())]
    Row {
        /// The file.
        file: PathBuf,
        /// The line number, counted from 1.
        line: u64,
        /// The violated rule, with the value.
        rule: String,
    },
}
