//! Tables with a header: CSV, also with semicolons, tabs or pipes.
//!
//! A table with a column `key`, and without `request_uri`, is a trace made for Meridian. Others are
//! logs, whose columns have the names of a web server's log fields.

use std::borrow::Cow;

use meridian_config::rows::{SEPARATORS, is_comment, normalize_name, split_row};

use crate::fields::{Column, ColumnNames, Field, Fields, log_column, trace_column};
use crate::log_entry::ParsedLine;
use crate::time::{SERIAL_DAYS, are_serial_days};

/// Max lines of a row with quoted line breaks: beyond that, a closing quote is assumed to be
/// missing.
const MAX_LINES: usize = 16;

/// The cells of one line. Empty if it has an unclosed quote.
pub(crate) fn split_line(line: &str, separator: u8) -> Vec<Cow<'_, str>> {
    split_row(line, Some(separator)).map(|(cells, _)| cells).unwrap_or_default()
}

pub(crate) fn parse_trace_header(line: &str) -> Option<Table> {
    let (table, _) = parse_header(line, trace_column, &[Field::Key])?;
    // S3's access log has both. Its `key` is the object's name, and is `-` for many requests.
    let names = split_line(line, table.separator);
    (!names.iter().any(|name| normalize_name(name) == "requesturi")).then_some(table)
}

pub(crate) fn parse_log_header(line: &str) -> Option<(Table, usize)> {
    parse_header(line, log_column, &[Field::Target, Field::RequestLine])
}

/// Parses `line` as a header. If it has one of the `required` columns, returns the table and the
/// number of recognised names.
fn parse_header(
    line: &str,
    lookup: fn(&str) -> Option<Column>,
    required: &[Field],
) -> Option<(Table, usize)> {
    let tables = SEPARATORS.into_iter().filter_map(|separator| {
        let names = split_line(line, separator);
        if names.iter().any(|name| name.contains('/')) {
            return None; // a data row with paths, not a header
        }
        let columns: Vec<Option<Column>> = names.iter().map(|name| lookup(name)).collect();
        let known = columns.iter().flatten();
        let is_header = known.clone().any(|(field, _)| required.contains(field));
        let count = known.count();
        is_header.then(|| (Table::new(separator, columns, &names), count))
    });
    tables.rev().max_by_key(|(_, known)| *known)
}

/// Reads the rows below a header.
#[derive(Clone)]
pub(crate) struct Table {
    separator: u8,
    columns: Vec<Option<Column>>,
    /// The lines of a row that has an open quote.
    pending: String,
    has_serial_days: bool,
    pub(crate) names: ColumnNames,
}

impl Table {
    /// `header` is empty if the table has none.
    pub(crate) fn new(
        separator: u8,
        columns: Vec<Option<Column>>,
        header: &[Cow<'_, str>],
    ) -> Self {
        let mut names = ColumnNames::default();
        for (index, column) in columns.iter().enumerate() {
            let position = format!("column {}", index + 1);
            names.record(header.get(index).map_or(position.as_str(), |name| name), *column);
        }
        Self { separator, columns, pending: String::new(), has_serial_days: false, names }
    }

    /// Whether the table is a trace made for Meridian, which has a `key` column.
    pub(crate) fn is_trace(&self) -> bool {
        self.columns.iter().flatten().any(|(field, _)| *field == Field::Key)
    }

    /// Finds out from the first `lines` whether the times are a spreadsheet's day numbers, which a
    /// single row does not show.
    pub(crate) fn probe_times(&mut self, lines: &[&str]) {
        let rows: Vec<_> = lines.iter().map(|line| split_line(line, self.separator)).collect();
        let columns = self.columns.iter().enumerate();
        let mut columns = columns.filter_map(|(index, column)| Some((index, (*column)?)));
        self.has_serial_days = columns.any(|(index, column)| {
            let values = rows.iter().filter_map(|row| row.get(index));
            let values = values.map(|value| value.replace(',', "."));
            matches!(column, (Field::Time | Field::Date, _))
                && are_serial_days(values, column == (Field::Time, 0))
        });
    }

    /// Whether `line` is a complete row with a request, and so no title.
    pub(crate) fn has_request(&self, line: &str) -> bool {
        split_line(line, self.separator).len() == self.columns.len()
            && matches!(self.clone().parse_line(line), ParsedLine::Row(_))
    }

    /// Like `has_request`, but also for a request that no cache could serve.
    pub(crate) fn has_entry(&self, line: &str) -> bool {
        split_line(line, self.separator).len() == self.columns.len()
            && matches!(self.clone().parse_line(line), ParsedLine::Row(_) | ParsedLine::Ignored)
    }

    pub(crate) fn parse_line(&mut self, line: &str) -> ParsedLine {
        let mut pending = std::mem::take(&mut self.pending);
        let text = if !pending.is_empty() {
            pending.extend(["\n", line]);
            &pending
        } else if is_comment(line) || self.replace_header(line) {
            return ParsedLine::Empty;
        } else {
            line
        };
        if let Some((cells, _)) = split_row(text, Some(self.separator)) {
            return self.parse_cells(&cells);
        }
        self.pending = text.to_owned();
        if text.split('\n').count() < MAX_LINES { ParsedLine::Empty } else { self.finish() }
    }

    fn parse_cells(&mut self, cells: &[Cow<'_, str>]) -> ParsedLine {
        if cells.iter().all(|cell| cell.is_empty()) {
            return ParsedLine::Empty;
        }
        let mut fields = Fields::default();
        for (index, value) in cells.iter().enumerate() {
            match self.columns.get(index) {
                // Files separated by semicolons use a decimal comma.
                Some(Some(name @ (Field::Time, _)))
                    if self.separator == b';' && !value.contains(':') =>
                {
                    fields.add(*name, value.replace(',', "."));
                }
                Some(Some(name)) => fields.add(*name, value.as_ref()),
                None if !value.is_empty() => {
                    return ParsedLine::Invalid(format!(
                        "{} fields where the header has {}: put quotes around a value with a {:?} \
                         in it",
                        cells.len(),
                        self.columns.len(),
                        char::from(self.separator)
                    ));
                }
                Some(None) | None => {}
            }
        }
        match if self.is_trace() { fields.parse_trace_row() } else { fields.parse_log_entry() } {
            ParsedLine::Row(mut row) if self.has_serial_days => {
                row.time = Err(SERIAL_DAYS.into());
                ParsedLine::Row(row)
            }
            parsed => parsed,
        }
    }

    /// Takes the columns from `line` if it is another header, as in concatenated files.
    fn replace_header(&mut self, line: &str) -> bool {
        let mut cells = line.split(SEPARATORS.map(char::from));
        let is_number = |cell: &str| cell.trim_matches([' ', '"']).starts_with(char::is_numeric);
        if line.contains('/') || cells.any(is_number) {
            return false;
        }
        let header = parse_trace_header(line).or_else(|| Some(parse_log_header(line)?.0));
        let Some(Self { separator, columns, names, .. }) = header else { return false };
        self.separator = separator;
        self.columns = columns;
        for (name, column) in names.0 {
            self.names.record(&name, column);
        }
        true
    }

    /// Reports and discards a row that is unfinished.
    pub(crate) fn finish(&mut self) -> ParsedLine {
        if self.pending.is_empty() {
            return ParsedLine::Empty;
        }
        let lines = std::mem::take(&mut self.pending).split('\n').count();
        ParsedLine::Invalid(format!(
            "a quote (\") that opens in the last {lines} lines is not closed"
        ))
    }
}
