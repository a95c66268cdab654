//! Reads a trace or log row by row.
//!
//! # Invariants
//! - After the first lines, only one row is in memory, whatever the length of the trace.
//! - A few unreadable lines are skipped and counted; if there are too many, reading fails with the
//!   first of them.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use meridian_config::text::decode_utf8;

use crate::detect::{Detection, Format, detect_format};
use crate::error::TraceError;
use crate::hosts::UrlHosts;
use crate::lines::{Line, Lines, OVERSIZED};
use crate::log_entry::ParsedLine;
use crate::part::Downloads;
use crate::row::Row;
use crate::summary::Summary;

/// Bytes that are read to detect the format.
const PROBE_SIZE: usize = 128 << 10;
/// The same if those do not prove it, as when a container's start-up messages come first.
const MAX_PROBE_SIZE: usize = 4 << 20;

/// From this many unreadable lines on, the error rate is checked immediately instead of only at the
/// end of the file.
const EARLY_CHECK_LINES: u64 = 1_000;

/// Counts the lines of a trace or log that are not requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SkippedLines {
    /// Entries that no cache could serve, and other events.
    pub ignored: u64,
    /// Lines that are unreadable.
    pub unreadable: u64,
    /// The error message for the first unreadable line.
    pub first: Option<String>,
}

impl SkippedLines {
    /// Adds the counts of another file.
    pub fn merge(&mut self, other: &Self) {
        self.ignored += other.ignored;
        self.unreadable += other.unreadable;
        self.first = self.first.take().or_else(|| other.first.clone());
    }

    /// Notes about skipped lines, to show with the results.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.ignored > 0 {
            let count = self.ignored;
            notes.push(format!(
                "{count} lines of the log were skipped: redirects, errors, and all but GET requests"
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
    /// The number of the last line that was parsed.
    line_number: u64,
    /// The number of the line that proves the format.
    first_entry: u64,
    /// How many of the unreadable lines come before that. They do not put the format in doubt.
    preamble: u64,
    format: Format,
    file: PathBuf,
    summary: Summary,
    downloads: Downloads,
    hosts: UrlHosts,
    /// How many of the ignored lines have no path.
    without_path: u64,
    skipped: SkippedLines,
    /// The number of the first unreadable line, and the rule that it violates.
    first_error: Option<(u64, String)>,
}

impl Reader {
    /// Opens a trace, and finds its format; `-` is standard input. Blocks.
    ///
    /// # Errors
    /// If it is unreadable, or in an unknown format.
    pub fn open(file: &Path) -> Result<Self, TraceError> {
        Self::open_after(file, None)
    }

    /// Like `open`, but reads as if `file` were appended to that of `previous`. Counts start again.
    ///
    /// # Errors
    /// As `open`.
    pub fn open_after(file: &Path, previous: Option<Self>) -> Result<Self, TraceError> {
        if file == Path::new("-") {
            return Self::new(io::stdin(), Path::new("standard input"), previous);
        }
        let open =
            File::open(file).map_err(|source| TraceError::Read { file: file.into(), source });
        Self::new(open?, file, previous)
    }

    /// `file` is the name of `reader` in errors.
    fn new(
        reader: impl Read + Send + 'static,
        file: &Path,
        previous: Option<Self>,
    ) -> Result<Self, TraceError> {
        let to_error = |source| TraceError::Read { file: file.into(), source };
        let mut lines = decode_utf8(reader).and_then(Lines::new).map_err(to_error)?;
        let (earlier, downloads, hosts) = previous.map_or_else(
            || (Format::Empty, Downloads::default(), UrlHosts::Used(None)),
            |previous| (previous.format, previous.downloads, previous.hosts),
        );
        let mut head = lines.peek(PROBE_SIZE).map_err(to_error)?;
        let mut detected = detect_after(&earlier, head);
        if !detected.as_ref().is_ok_and(|detected| detected.proof.is_some()) {
            head = lines.peek(MAX_PROBE_SIZE).map_err(to_error)?;
            detected = detect_after(&earlier, head);
        }
        let find_number = |index: usize| head.get(index).map_or(1, |line| line.number);
        let Detection { format, head_lines, proof } = detected.map_err(|(index, rule)| {
            TraceError::Row { file: file.into(), line: find_number(index), rule }
        })?;
        let first_entry = find_number(proof.unwrap_or(0));
        let hosts = hosts.or_detect(&format, &list_texts(head));
        for _ in 0..head_lines {
            lines.next_line().map_err(to_error)?;
        }

        let skipped = SkippedLines::default();
        let first_error = None;
        Ok(Self {
            lines,
            line_number: 0,
            first_entry,
            preamble: 0,
            format,
            file: file.into(),
            summary: Summary::default(),
            downloads,
            hosts,
            without_path: 0,
            skipped,
            first_error,
        })
    }

    /// The next request, or `None` at the end. Blocks.
    ///
    /// # Errors
    /// If the file cannot be read, or too many of its lines are unreadable.
    pub fn next_row(&mut self) -> Result<Option<Row>, TraceError> {
        loop {
            let row = self.next_row_or_write()?;
            if !row.as_ref().is_some_and(|row| row.is_write) {
                return Ok(row);
            }
        }
    }

    /// Like `next_row`, but also returns the requests that invalidate a URL.
    ///
    /// # Errors
    /// As `next_row`.
    pub fn next_row_or_write(&mut self) -> Result<Option<Row>, TraceError> {
        loop {
            let line = self.lines.next_line();
            let line =
                line.map_err(|source| TraceError::Read { file: self.file.clone(), source })?;
            let parsed = match &line {
                Some(line) => self.parse_line(line),
                None => self.format.finish(),
            };
            match parsed {
                ParsedLine::Row(mut row) => {
                    self.hosts.unify_host(&mut row);
                    if let Some(part) = row.part.as_mut().filter(|part| part.is_guessed) {
                        self.downloads
                            .place_part((&row.client, &row.host, row.path.as_str()), part);
                    }
                    self.skipped.ignored += u64::from(row.is_write);
                    self.summary.count_row(&row);
                    return Ok(Some(row));
                }
                ParsedLine::Ignored => self.skipped.ignored += 1,
                ParsedLine::NoPath => {
                    self.skipped.ignored += 1;
                    self.without_path += 1;
                }
                ParsedLine::Empty => {}
                ParsedLine::Invalid(rule) => self.skip(rule)?,
            }
            if line.is_none() {
                return self.check_error_rate().map(|()| None);
            }
        }
    }

    fn parse_line(&mut self, line: &Line) -> ParsedLine {
        self.line_number = line.number;
        if line.is_oversized {
            return ParsedLine::Invalid(OVERSIZED.to_owned());
        }
        match self.format.parse_line(&line.text) {
            ParsedLine::Invalid(_) if line.is_wrapped => ParsedLine::NoPath, // such as an error log
            parsed => parsed,
        }
    }

    fn skip(&mut self, rule: String) -> Result<(), TraceError> {
        self.skipped.unreadable += 1;
        self.preamble += u64::from(self.line_number < self.first_entry);
        if self.first_error.is_none() {
            let line = self.line_number;
            self.skipped.first = Some(self.row_error(rule.clone()).to_string());
            self.first_error = Some((line, rule));
        }
        if self.skipped.unreadable < EARLY_CHECK_LINES { Ok(()) } else { self.check_error_rate() }
    }

    /// Rejects a file with too many unreadable lines: more than 1 % in a trace for Meridian, or
    /// more than half in a log, which may have been concatenated with others.
    fn check_error_rate(&self) -> Result<(), TraceError> {
        let unreadable = self.skipped.unreadable;
        let readable = self.summary.requests + self.skipped.ignored;
        let max = if self.format.is_trace() { readable / 100 } else { readable };
        let Some((line, rule)) =
            self.first_error.as_ref().filter(|_| unreadable - self.preamble > max)
        else {
            return Ok(());
        };
        let suffix = if unreadable > 1 {
            format!(" (unreadable lines: {unreadable})")
        } else {
            String::new()
        };
        let file = self.file.clone();
        let line = *line;
        Err(TraceError::Row { file, line, rule: format!("{rule}{suffix}") })
    }

    /// The lines that were skipped so far.
    pub fn skipped(&self) -> &SkippedLines {
        &self.skipped
    }

    /// Whether the requests so far are for more than one host.
    pub fn has_several_hosts(&self) -> bool {
        self.summary.has_several_hosts()
    }

    /// What was read so far.
    pub fn summarize(&self) -> Summary {
        let mut summary = self.summary.clone();
        if summary.requests > 0 {
            summary.formats.insert(self.format.describe());
        }
        summary.columns = self.format.list_columns();
        summary.skipped = self.skipped.ignored + self.skipped.unreadable;
        summary.other_requests = self.skipped.ignored - self.without_path;
        summary
    }

    /// The error for the last row.
    pub fn row_error(&self, rule: String) -> TraceError {
        TraceError::Row { file: self.file.clone(), line: self.line_number, rule }
    }

    /// The error for a file without any request.
    pub fn no_requests_error(&self) -> TraceError {
        let rule = match self.skipped.ignored {
            0 => Cow::Borrowed("the trace contains no request"),
            ignored if ignored == self.without_path => {
                "no line has a path under a known name: turn on the access log, or call it `url`, \
                 `uri` or `path`"
                    .into()
            }
            ignored => format!("none of its {ignored} lines is an answered GET").into(),
        };
        TraceError::Row { file: self.file.clone(), line: 1, rule: rule.into_owned() }
    }
}

fn list_texts(lines: &[Line]) -> Vec<&str> {
    lines.iter().map(|line| line.text.as_str()).collect()
}

/// Like `detect_format`, after a file in the `earlier` format: `split` leaves the heading in the
/// first part.
fn detect_after(earlier: &Format, head: &[Line]) -> Result<Detection, (usize, String)> {
    let texts = list_texts(head);
    match detect_format(&texts) {
        Err(_) if earlier.can_read(&texts) => Ok(Detection::new(earlier.clone(), Some(0))),
        detected => detected,
    }
}

#[cfg(test)]
mod tests;
