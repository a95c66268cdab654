//! Tables with a header: CSV, also with semicolons, tabs or pipes.
//!
//! A table with a column `key` is a trace made for Meridian: every row is a request. Others are
//! logs, whose columns have the names of a web server's log fields.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

use crate::fields::{Column, Field, Fields};
use crate::log_entry::ParsedLine;

/// Max lines of a row with quoted line breaks: beyond that, a closing quote is assumed to be
/// missing.
const MAX_LINES: usize = 16;

/// Splits lines into fields.
pub(crate) struct Splitter {
    csv: Reader,
    /// The row's fields, concatenated. `ends` has the end offset of each.
    text: Vec<u8>,
    ends: Vec<usize>,
    written: usize,
    fields: usize,
    /// Number of lines read for the unfinished row.
    lines: usize,
}

impl Splitter {
    pub(crate) fn new(separator: u8) -> Self {
        let csv = ReaderBuilder::new().delimiter(separator).build();
        Self { csv, text: vec![0; 1_024], ends: vec![0; 32], written: 0, fields: 0, lines: 0 }
    }

    /// Adds a line; `false` if the row continues on the next one.
    pub(crate) fn push_line(&mut self, line: &str) -> bool {
        if self.lines == 0 {
            (self.written, self.fields) = (0, 0);
        }
        self.lines += 1;
        for mut rest in [line.as_bytes(), b"\n"] {
            while !rest.is_empty() {
                let text = self.text.get_mut(self.written..).unwrap_or_default();
                let ends = self.ends.get_mut(self.fields..).unwrap_or_default();
                let (result, read, written, ended) = self.csv.read_record(rest, text, ends);
                rest = rest.get(read..).unwrap_or_default();
                self.written += written;
                self.fields += ended;
                match result {
                    ReadRecordResult::InputEmpty => {}
                    ReadRecordResult::OutputFull => self.text.resize(self.text.len() * 2, 0),
                    ReadRecordResult::OutputEndsFull => self.ends.resize(self.ends.len() * 2, 0),
                    ReadRecordResult::Record | ReadRecordResult::End => {
                        self.lines = 0;
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Discards an unfinished row, and returns whether there was one.
    fn discard_row(&mut self) -> bool {
        self.csv.reset();
        std::mem::take(&mut self.lines) > 0
    }

    /// The fields of the last row.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &str> {
        let mut start = 0;
        self.ends.iter().take(self.fields).map(move |end| {
            let field = self.text.get(start..*end).unwrap_or_default();
            start = *end;
            let field = str::from_utf8(field).unwrap_or_default().trim();
            // The CSV reader keeps the quotes of a field that has a space before them.
            let inner = field.strip_prefix('"').and_then(|field| field.strip_suffix('"'));
            inner.unwrap_or(field)
        })
    }
}

/// Reads the rows below a header.
pub(crate) struct Table {
    splitter: Splitter,
    separator: u8,
    columns: Vec<Option<Column>>,
}

impl Table {
    pub(crate) fn new(separator: u8, columns: Vec<Option<Column>>) -> Self {
        Self { splitter: Splitter::new(separator), separator, columns }
    }

    /// Whether the table is a trace made for Meridian, which has a `key` column.
    pub(crate) fn is_trace(&self) -> bool {
        self.columns.iter().flatten().any(|(field, _)| *field == Field::Key)
    }

    pub(crate) fn parse_line(&mut self, line: &str) -> ParsedLine {
        if self.splitter.lines == 0 && line.trim().is_empty() {
            return ParsedLine::Empty;
        }
        if !self.splitter.push_line(line) {
            return if self.splitter.lines < MAX_LINES {
                ParsedLine::Empty
            } else {
                self.unclosed_quote()
            };
        }
        if self.splitter.fields().all(str::is_empty) {
            return ParsedLine::Empty;
        }
        let mut fields = Fields::default();
        for (index, value) in self.splitter.fields().enumerate() {
            match self.columns.get(index) {
                // A repeated header, as in concatenated files.
                Some(Some((Field::Key, _))) if value.eq_ignore_ascii_case("key") => {
                    return ParsedLine::Empty;
                }
                // Files separated by semicolons use a decimal comma.
                Some(Some(name @ (Field::Time, _)))
                    if self.separator == b';' && !value.contains(':') =>
                {
                    fields.add(*name, value.replace(',', "."));
                }
                Some(Some(name)) => fields.add(*name, value),
                None if !value.is_empty() => {
                    let found = self.splitter.fields;
                    let expected = self.columns.len();
                    let rule = format!(
                        "{found} fields where the header has {expected}: put quotes around a value with \
                         a {:?} in it",
                        char::from(self.separator)
                    );
                    return ParsedLine::Invalid(rule);
                }
                Some(None) | None => {}
            }
        }
        if self.is_trace() { fields.parse_trace_row() } else { fields.parse_log_entry() }
    }

    /// Reports a row that is unfinished at the end of the file.
    pub(crate) fn finish(&mut self) -> ParsedLine {
        if self.splitter.lines > 0 { self.unclosed_quote() } else { ParsedLine::Empty }
    }

    fn unclosed_quote(&mut self) -> ParsedLine {
        let lines = self.splitter.lines;
        self.splitter.discard_row();
        ParsedLine::Invalid(format!(
            "a quote (\") that opens in the last {lines} lines is not closed"
        ))
    }
}
