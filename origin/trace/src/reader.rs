//! Reads a trace or log row by row.
//!
//! # Invariants
//! - Only one row is in memory, whatever the length of the trace.
//! - Unreadable lines are skipped and counted while they are few; more end the reading with the
//!   first of them.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use meridian_config::text::{Input, decode_utf8};

use crate::answer::Found;
use crate::detect::{Format, detect};
use crate::error::TraceError;
use crate::lines::Lines;
use crate::row::Row;

/// Bytes that decide the format.
const HEAD: u64 = 1 << 16;

/// So many unreadable lines are too many at once, and not only at the end of the file.
const MANY: u64 = 1_000;

/// Lines of a trace or log that are no request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeftOut {
    /// Entries that no cache could answer, and other events.
    pub others: u64,
    /// Lines that are unreadable.
    pub unreadable: u64,
    /// The first unreadable line, with its file and the rule.
    pub first: Option<String>,
}

impl LeftOut {
    /// Adds those of the next file.
    pub fn add(&mut self, more: &Self) {
        self.others += more.others;
        self.unreadable += more.unreadable;
        self.first = self.first.take().or_else(|| more.first.clone());
    }

    /// Remarks for readers of the results.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.others > 0 {
            let count = self.others;
            notes.push(format!(
                "{count} lines of the log are not answered GET requests and were skipped"
            ));
        }
        if let Some(first) = &self.first {
            let count = self.unreadable;
            notes.push(format!("unreadable lines, skipped: {count}; the first: {first}"));
        }
        notes
    }
}

/// Reads a trace row by row.
pub struct Reader {
    lines: Lines,
    format: Format,
    file: PathBuf,
    rows: u64,
    left_out: LeftOut,
    /// The first unreadable line and its rule.
    first: Option<(u64, String)>,
}

impl Reader {
    /// Opens a trace, and finds its format; `-` is standard input. Blocks.
    ///
    /// # Errors
    /// If it is unreadable, or in an unknown format.
    pub fn open(file: &Path) -> Result<Self, TraceError> {
        if file == Path::new("-") {
            return Self::new(io::stdin(), Path::new("standard input"));
        }
        let open = File::open(file);
        Self::new(open.map_err(|source| TraceError::Read { file: file.into(), source })?, file)
    }

    /// Reads a trace from `from`; `file` is its name in errors. Blocks.
    ///
    /// # Errors
    /// If it is unreadable, or in an unknown format.
    pub fn new(from: impl Read + Send + 'static, file: &Path) -> Result<Self, TraceError> {
        let failed = |source| TraceError::Read { file: file.into(), source };
        let mut input = decode_utf8(from).map_err(failed)?;
        let mut head = Vec::new();
        input.by_ref().take(HEAD).read_to_end(&mut head).map_err(failed)?;
        let text = String::from_utf8_lossy(&head);
        let is_old_mac = !text.contains('\n');
        let text = if is_old_mac { text.replace('\r', "\n").into() } else { text };
        let is_cut = head.len() as u64 == HEAD;
        let lines = text.rsplit_once('\n').filter(|_| is_cut).map_or(&*text, |(lines, _)| lines);
        let (format, skipped) = detect(lines).map_err(|(line, rule)| TraceError::Row {
            file: file.into(),
            line,
            rule,
        })?;
        let whole: Input<'static> = Box::new(Cursor::new(head.clone()).chain(input));
        let mut lines = Lines::new(whole, &head);
        for _ in 0..skipped {
            lines.advance().map_err(failed)?;
        }
        let (rows, left_out, first) = (0, LeftOut::default(), None);
        Ok(Self { lines, format, file: file.into(), rows, left_out, first })
    }

    /// The next request, or `None` at the end. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read, or too many of its lines are unreadable.
    pub fn next_row(&mut self) -> Result<Option<Row>, TraceError> {
        loop {
            let more = self.lines.advance();
            let more =
                more.map_err(|source| TraceError::Read { file: self.file.clone(), source })?;
            let found = if more {
                self.format.read(&String::from_utf8_lossy(self.lines.line()))
            } else {
                self.format.end()
            };
            match found {
                Found::Row(row) => {
                    self.rows += 1;
                    return Ok(Some(row));
                }
                Found::Other => self.left_out.others += 1,
                Found::Nothing => {}
                Found::Broken(rule) => self.skip(rule)?,
            }
            if !more {
                return self.judge().map(|()| None);
            }
        }
    }

    fn skip(&mut self, rule: String) -> Result<(), TraceError> {
        self.left_out.unreadable += 1;
        if self.first.is_none() {
            let line = self.lines.number;
            self.left_out.first = Some(self.broken(rule.clone()).to_string());
            self.first = Some((line, rule));
        }
        if self.left_out.unreadable < MANY { Ok(()) } else { self.judge() }
    }

    /// Refuses a file with too many unreadable lines: one of a hundred in a table for Meridian, half
    /// of them in a log, which may have been joined with others.
    fn judge(&self) -> Result<(), TraceError> {
        let (unreadable, others) = (self.left_out.unreadable, self.rows + self.left_out.others);
        let usual = if self.format.is_trace() { others / 100 } else { others };
        let Some((line, rule)) = self.first.as_ref().filter(|_| unreadable > usual) else {
            return Ok(());
        };
        let more = if unreadable > 1 {
            format!(" (unreadable lines: {unreadable})")
        } else {
            String::new()
        };
        let (file, line) = (self.file.clone(), *line);
        Err(TraceError::Row { file, line, rule: format!("{rule}{more}") })
    }

    /// The lines so far that are no request.
    pub fn left_out(&self) -> &LeftOut {
        &self.left_out
    }

    /// The error for the last row.
    pub fn broken(&self, rule: String) -> TraceError {
        TraceError::Row { file: self.file.clone(), line: self.lines.number, rule }
    }

    /// The error for a file without any request.
    pub fn without_requests(&self) -> TraceError {
        let rule = match (&self.format, self.left_out.others) {
            (_, 0) => Cow::Borrowed("the trace contains no request"),
            (Format::Node, _) => {
                "the log contains no request: an edge writes them with `access = true` in [log]"
                    .into()
            }
            (_, others) => format!("none of its {others} lines is an answered GET").into(),
        };
        TraceError::Row { file: self.file.clone(), line: 1, rule: rule.into_owned() }
    }
}

#[cfg(test)]
mod tests;
