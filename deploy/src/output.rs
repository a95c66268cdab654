//! Output: results go to standard output, everything else to standard error.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;

use crate::error::CommandError;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Text for people.
    Text,
    /// JSON for programs.
    Json,
}

impl Format {
    /// The format for the flag `--json`.
    pub(crate) fn of(json_flag: bool) -> Self {
        if json_flag { Self::Json } else { Self::Text }
    }
}

/// Prints a result: as one JSON document, or as the text that `text` creates.
pub(crate) fn write_result<T: Serialize>(
    result: &T,
    format: Format,
    text: impl FnOnce(&T) -> String,
) -> Result<(), CommandError> {
    match format {
        Format::Text => write_text(&text(result)),
        Format::Json => {
            let json = serde_json::to_string_pretty(result)
                .map_err(|error| CommandError::Output(error.into()))?;
            write_text(&json)
        }
    }
}

/// Prints `text`, with a newline at its end.
pub(crate) fn write_text(text: &str) -> Result<(), CommandError> {
    let mut out = io::stdout().lock();
    let end = if text.ends_with('\n') { "" } else { "\n" };
    write!(out, "{text}{end}").and_then(|()| out.flush()).map_err(CommandError::Output)
}

/// Writes a report to a file.
pub(crate) fn write_file(file: &Path, page: &str) -> Result<(), CommandError> {
    fs::write(file, page)
        .map_err(|source| CommandError::System { what: "write the report", source })
}

/// Prints a message to standard error. Ignores errors: there is no other place to report them.
pub(crate) fn notice(text: &str) {
    writeln!(io::stderr().lock(), "{text}").ok();
}

/// Tells the user of a debug build that its speed says nothing about Meridian's.
pub(crate) fn warn_of_debug_build() {
    if cfg!(debug_assertions) {
        notice("This debug build is several times slower than `cargo run --release`.");
    }
}
