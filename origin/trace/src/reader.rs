//! Reads a trace or log row by row.
//!
//! # Invariants
//! - Only one row is in memory, whatever the length of the trace.
//! - A few unreadable lines are skipped and counted; if there are too many, reading fails with the
//!   first of them.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead, Cursor, Read};
use std::path::{Path, PathBuf};

use meridian_config::text::{Input, decode_utf8};

use crate::detect::{Format, detect_format};
use crate::docker::unwrap_line;
use crate::error::TraceError;
use crate::hosts::UrlHosts;
use crate::log_entry::ParsedLine;
use crate::part::Downloads;
use crate::row::Row;
use crate::summary::Summary;

/// Bytes that are read to detect the format.
const PROBE_LEN: u64 = 1 << 16;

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
        let mut input = decode_utf8(reader).map_err(to_error)?;
        let mut head = Vec::new();
        input.by_ref().take(PROBE_LEN).read_to_end(&mut head).map_err(to_error)?;
        let text = String::from_utf8_lossy(&head);
        let is_old_mac = !text.contains('\n');
        let text = if is_old_mac { text.replace('\r', "\n").into() } else { text };
        let is_truncated = head.len() as u64 == PROBE_LEN;
        let lines =
            text.rsplit_once('\n').filter(|_| is_truncated).map_or(&*text, |(lines, _)| lines);
        let lines = Vec::from_iter(lines.lines().map(|line| unwrap_line(line).text)).join("\n");
        let (format, downloads, hosts) = previous.map_or_else(
            || (Format::Empty, Downloads::default(), UrlHosts::Used(None)),
            |previous| (previous.format, previous.downloads, previous.hosts),
        );
        // `split` leaves the heading in the first part.
        let (format, header_lines) = detect_format(&lines)
            .or_else(|error| if format.can_read(&lines) { Ok((format, 0)) } else { Err(error) })
            .map_err(|(line, rule)| TraceError::Row { file: file.into(), line, rule })?;
        let hosts = hosts.or_detect(&lines);
        // Put the probed bytes back in front, because standard input cannot be rewound.
        let chained: Input<'static> = Box::new(Cursor::new(head.clone()).chain(input));
        let mut lines = Lines::new(chained, &head);
        for _ in 0..header_lines {
            lines.advance().map_err(to_error)?;
        }

        let skipped = SkippedLines::default();
        let first_error = None;
        Ok(Self {
            lines,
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
            let has_line = self.lines.advance();
            let has_line =
                has_line.map_err(|source| TraceError::Read { file: self.file.clone(), source })?;
            let parsed = if has_line { self.parse_line() } else { self.format.finish() };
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
            if !has_line {
                return self.check_error_rate().map(|()| None);
            }
        }
    }

    fn parse_line(&mut self) -> ParsedLine {
        let line = String::from_utf8_lossy(self.lines.line());
        let line = unwrap_line(&line);
        match self.format.parse_line(&line.text) {
            ParsedLine::Invalid(_) if line.is_stderr => ParsedLine::NoPath, // nginx's error log
            parsed => parsed,
        }
    }

    fn skip(&mut self, rule: String) -> Result<(), TraceError> {
        self.skipped.unreadable += 1;
        if self.first_error.is_none() {
            let line = self.lines.number;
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
        let Some((line, rule)) = self.first_error.as_ref().filter(|_| unreadable > max) else {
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
        TraceError::Row { file: self.file.clone(), line: self.lines.number, rule }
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

/// Max line length: no server accepts longer requests. The rest of a longer line is skipped.
const MAX_LINE_LEN: u64 = 1 << 20;

/// Reads lines that end with LF, CRLF or, if the file has no other, CR.
struct Lines {
    input: Input<'static>,
    /// The last byte of each line.
    terminator: u8,
    line: Vec<u8>,
    /// Number of lines read.
    number: u64,
}

impl Lines {
    /// Reads `input`, which begins with `head`.
    fn new(input: Input<'static>, head: &[u8]) -> Self {
        let is_old_mac = head.contains(&b'\r') && !head.contains(&b'\n');
        let terminator = if is_old_mac { b'\r' } else { b'\n' };
        Self { input, terminator, line: Vec::new(), number: 0 }
    }

    /// Reads the next line; `false` at the end.
    fn advance(&mut self) -> io::Result<bool> {
        self.line.clear();
        let read =
            self.input.by_ref().take(MAX_LINE_LEN).read_until(self.terminator, &mut self.line)?;
        if read == 0 {
            return Ok(false);
        }
        self.number += 1;
        if self.line.last() != Some(&self.terminator) {
            self.input.skip_until(self.terminator)?;
        }
        Ok(true)
    }

    /// The current line, without its end and the byte order mark of a concatenated file.
    fn line(&self) -> &[u8] {
        let line = self.line.strip_suffix(&[self.terminator]).unwrap_or(&self.line);
        let line = line.strip_prefix(b"\xef\xbb\xbf").unwrap_or(line);
        line.strip_suffix(b"\r").unwrap_or(line)
    }
}

#[cfg(test)]
mod tests;
