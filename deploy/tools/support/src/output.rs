//! Output: results go to standard output, everything else to standard error.
//!
//! # Invariants
//! - Any text may quote a file, a client or a server, so all of it passes [`escape_except`] on its way
//!   to a terminal. JSON keeps its value.

use std::fs;
use std::io::{self, IsTerminal, Write};
use std::path::Path;

use serde::Serialize;

use crate::error::{CommandError, error_chain};

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// JSON for programs.
    Json,
}

impl Format {
    /// The format for the flag `--json`.
    pub fn from_flag(json_flag: bool) -> Self {
        if json_flag { Self::Json } else { Self::Text }
    }
}

/// Prints a result: as one JSON document, or as the text that `text` creates.
pub fn write_result<T: Serialize>(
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
pub fn write_text(text: &str) -> Result<(), CommandError> {
    write_unescaped(&escape_lines(text))
}

/// Like [`write_text`], for the content of a file: only a terminal gets it escaped.
pub fn write_content(text: &str) -> Result<(), CommandError> {
    if io::stdout().is_terminal() { write_text(text) } else { write_unescaped(text) }
}

/// Like [`write_text`], but clears a terminal first.
pub fn write_screen(text: &str) -> Result<(), CommandError> {
    let clear = if io::stdout().is_terminal() { "\x1b[H\x1b[J" } else { "" };
    write_unescaped(&format!("{clear}{}", escape_lines(text)))
}

/// Only for the program's own text, such as the manual with its styles.
pub fn write_unescaped(text: &str) -> Result<(), CommandError> {
    let mut out = io::stdout().lock();
    let end = if text.ends_with('\n') { "" } else { "\n" };
    write!(out, "{text}{end}").and_then(|()| out.flush()).map_err(CommandError::Output)
}

/// For the greeting of a server, which keeps running if its output is on a full disk.
pub fn tolerate_failed_output(result: Result<(), CommandError>) -> Result<(), CommandError> {
    match result {
        Err(error @ CommandError::Output(_)) if !error.is_closed_pipe() => {
            print_notice(&format!("warning: {}", error_chain(&error)));
            Ok(())
        }
        result => result,
    }
}

/// Writes a report to a file.
pub fn write_file(file: &Path, page: &str) -> Result<(), CommandError> {
    fs::write(file, page)
        .map_err(|source| CommandError::System { action: "write the report", source })
}

/// Prints a message to standard error. Ignores errors: there is no other place to report them.
pub fn print_notice(text: &str) {
    writeln!(io::stderr().lock(), "{}", escape_lines(text)).ok();
}

/// Warns that a debug build is not representative of Meridian's performance.
pub fn warn_of_debug_build() {
    if cfg!(debug_assertions) {
        print_notice("This debug build is several times slower than `cargo run --release`.");
    }
}

/// Whether a terminal would act on `character`, or reorder or hide text because of it.
pub(crate) fn is_unsafe(character: char) -> bool {
    character.is_control()
        || matches!(character,
            '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

fn escape_lines(text: &str) -> String {
    escape_except(&text.replace("\r\n", "\n"), &['\n', '\t'])
}

/// `text` as one line of a log or a table, so that it cannot pose as another.
pub fn escape_line(text: &str) -> String {
    escape_except(&text.replace(['\r', '\n', '\t'], " "), &[])
}

/// `text` with unsafe characters other than `kept` written as in JSON: `\u001b`.
pub(crate) fn escape_except(text: &str, kept: &[char]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if is_unsafe(character) && !kept.contains(&character) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}
