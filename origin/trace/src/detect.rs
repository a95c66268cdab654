//! Finds the format of a file from its first lines.

use std::borrow::Cow;
use std::net::IpAddr;

use meridian_config::rows::{detect_separator, is_comment};

use crate::fields::{Column, ColumnNames, Field};
use crate::log_entry::{LogEntry, ParsedLine};
use crate::path::key_to_path;
use crate::table::{Table, parse_log_header, parse_trace_header, split_line};
use crate::time::parse_datetime;
use crate::w3c::{self, W3cParser};
use crate::{alb, clf, haproxy, json, local_log};

/// The format of a file, with the parser state from its lines so far.
#[derive(Clone)]
pub(crate) enum Format {
    Empty,
    Table(Box<Table>),
    Clf,
    Extended(W3cParser),
    Json(ColumnNames),
    Local,
    Alb,
    Haproxy,
}

impl Format {
    pub(crate) fn parse_line(&mut self, line: &str) -> ParsedLine {
        match self {
            Self::Empty => ParsedLine::Empty,
            Self::Table(table) => table.parse_line(line),
            Self::Clf => clf::parse_line(line),
            Self::Extended(extended) => extended.parse_line(line),
            Self::Json(names) => json::parse_line(line, names),
            Self::Local | Self::Alb | Self::Haproxy if line.trim().is_empty() => ParsedLine::Empty,
            Self::Local => self.classify_entry(local_log::parse_entry(line)),
            Self::Alb => self.classify_entry(alb::parse_entry(line)),
            Self::Haproxy => self.classify_entry(haproxy::parse_entry(line)),
        }
    }

    /// Whether one of `lines` is a request in this format.
    pub(crate) fn can_read(&self, lines: &str) -> bool {
        let mut format = self.clone();
        lines.lines().any(|line| matches!(format.parse_line(line), ParsedLine::Row(_)))
    }

    fn classify_entry(&self, entry: Option<LogEntry<'_>>) -> ParsedLine {
        let reject = || ParsedLine::Invalid(format!("is not a request in {}", self.describe()));
        entry.map_or_else(reject, LogEntry::classify)
    }

    pub(crate) fn describe(&self) -> &'static str {
        match self {
            Self::Empty | Self::Table(_) => "a table",
            Self::Clf => "Common or Combined Log Format",
            Self::Extended(_) => "a W3C log",
            Self::Json(_) => "JSON lines",
            Self::Local => "an access log of `meridian up`",
            Self::Alb => "an AWS load balancer log",
            Self::Haproxy => "an HAProxy log",
        }
    }

    pub(crate) fn list_columns(&self) -> ColumnNames {
        match self {
            Self::Empty => ColumnNames::default(),
            Self::Table(table) => table.names.clone(),
            Self::Clf => ColumnNames::from_list(clf::COLUMNS),
            Self::Extended(extended) => extended.names.clone(),
            Self::Json(names) => names.clone(),
            Self::Local => ColumnNames::from_list(local_log::COLUMNS),
            Self::Alb => ColumnNames::from_list(alb::COLUMNS),
            Self::Haproxy => ColumnNames::from_list(haproxy::COLUMNS),
        }
    }

    /// Reports a row that is unfinished at the end of the file.
    pub(crate) fn finish(&mut self) -> ParsedLine {
        if let Self::Table(table) = self { table.finish() } else { ParsedLine::Empty }
    }

    /// Whether the file is a trace made for Meridian, in which every row should be valid.
    pub(crate) fn is_trace(&self) -> bool {
        matches!(self, Self::Table(table) if table.is_trace())
    }
}

/// Max lines that are examined to find a header or a log entry.
const MAX_PROBE_LINES: usize = 100;

/// Detects the format of a file that starts with `head`, and the number of lines to skip. An error
/// has the line number and the violated rule.
pub(crate) fn detect_format(head: &str) -> Result<(Format, u64), (u64, String)> {
    if let Some(rule) = compression_error(head) {
        return Err((1, rule));
    }
    let lines: Vec<&str> = head.lines().take(MAX_PROBE_LINES).collect();
    for (index, line) in lines.iter().enumerate() {
        let format = if w3c::is_header(line) {
            Format::Extended(W3cParser::default())
        } else if is_json(line) {
            Format::Json(ColumnNames::default())
        } else if haproxy::parse_entry(line).is_some() {
            Format::Haproxy
        } else if alb::parse_entry(line).is_some() {
            Format::Alb
        } else if clf::parse_entry(line).is_some() {
            Format::Clf
        } else if local_log::parse_entry(line).is_some() {
            Format::Local
        } else if let Some(table) = parse_trace_header(line) {
            return Ok(start_table(table, &lines, index));
        } else if let Some((table, _)) = parse_log_header(line)
            && lines.get(index + 1).is_some_and(|next| table.has_request(next))
        {
            return Ok(start_table(table, &lines, index));
        } else {
            continue;
        };
        return Ok((format, 0));
    }
    // A title line may also contain a column name, so choose the line with the most of them.
    let headers = lines.iter().enumerate().filter_map(|(index, line)| {
        parse_log_header(line).map(|(table, names)| (names, index, table))
    });
    if let Some((_, index, table)) = headers.rev().max_by_key(|(names, ..)| *names) {
        return Ok(start_table(table, &lines, index));
    }
    let headerless = detect_headerless(&lines);
    // The first request may follow many other events.
    if headerless.is_err() && lines.iter().any(|line| json::strip_prefix(line).starts_with("{\"")) {
        return Ok((Format::Json(ColumnNames::default()), 0));
    }
    headerless
}

/// The format for the header at `index`, and the lines to skip. After a `sort`, rows are above it.
fn start_table(mut table: Table, lines: &[&str], index: usize) -> (Format, u64) {
    table.probe_times(lines);
    let first = lines.iter().take(index).position(|line| table.has_request(line));
    (Format::Table(Box::new(table)), first.unwrap_or(index + 1) as u64)
}

/// An error message if the file is compressed. (Gzip is supported, and is decompressed before
/// this.)
fn compression_error(head: &str) -> Option<String> {
    // Magic bytes that are not valid UTF-8 have become replacement characters.
    let rows = [
        (
            "PK\u{3}\u{4}",
            "a spreadsheet or an archive: save the table as CSV, or unpack the archive",
        ),
        ("\u{fffd}\u{fffd}\u{11}\u{fffd}", "a spreadsheet: save the table as CSV"),
        ("BZh", "compressed by bzip2: unpack it with `bzip2 -d`"),
        ("\u{fffd}7zXZ", "compressed by xz: unpack it with `xz -d`"),
        ("(\u{fffd}/\u{fffd}", "compressed by zstd: unpack it with `zstd -d`"),
    ];
    let found = rows.into_iter().find(|(start, _)| head.starts_with(start));
    found.map(|(_, description)| format!("the file is {description}"))
}

fn is_json(line: &str) -> bool {
    let line = line.trim();
    if line.starts_with('{') || line.starts_with("[{") || line == "[" {
        return true;
    }
    // Behind a prefix, it may be the message of another service.
    matches!(json::parse_line(line, &mut ColumnNames::default()), ParsedLine::Row(_))
}

/// Detects a table without a header, if its values identify the columns unambiguously.
fn detect_headerless(lines: &[&str]) -> Result<(Format, u64), (u64, String)> {
    let is_row = |line: &str| !line.trim().is_empty() && !is_comment(line);
    let Some((first, number)) = lines.iter().zip(1..).find(|(line, _)| is_row(line)) else {
        return Ok((Format::Empty, 0));
    };
    let separator = detect_separator(first).unwrap_or(b',');
    let rows: Vec<Vec<Cow<'_, str>>> =
        lines.iter().filter(|line| is_row(line)).map(|line| split_line(line, separator)).collect();
    let excerpt: String = first.trim().chars().take(80).collect();
    let width = rows.iter().map(Vec::len).max().unwrap_or_default();
    let column =
        |index: usize| rows.iter().map(move |row| row.get(index).map_or("", |cell| &**cell));
    let is_key = |value: &str| key_to_path(value).is_ok();
    if width == 1 && column(0).all(is_key) {
        let columns = vec![Some((Field::Key, 0))];
        return Ok((Format::Table(Box::new(Table::new(separator, columns, &[]))), 0));
    }
    let columns: Vec<Option<Column>> =
        (0..width).map(|index| infer_column(column(index))).collect();
    let count = |field| columns.iter().flatten().filter(|(known, _)| *known == field).count();
    if count(Field::Key) != 1 {
        let has_path = first.split_ascii_whitespace().any(|word| word.starts_with('/'));
        let rule = if width == 1 && has_path {
            "has spaces between its columns: write commas, and name the columns in a line above it, \
             such as key,size"
        } else {
            "is neither a header with a column \"key\" nor a line of a known log: `meridian load plan \
             --help` lists what can be read"
        };
        return Err((number, format!("{excerpt:?} {rule}")));
    }
    if columns.iter().all(Option::is_some) && count(Field::Client) < 2 && count(Field::Time) < 2 {
        return Ok((Format::Table(Box::new(Table::new(separator, columns, &[]))), 0));
    }
    let header = suggest_header(&columns, char::from(separator));
    let rule = format!(
        "{excerpt:?} does not say what its columns are: write a line above it that names them, such \
         as {header}"
    );
    Err((number, rule))
}

/// The column that these values belong to, if it is unambiguous.
fn infer_column<'v>(mut values: impl Iterator<Item = &'v str>) -> Option<Column> {
    let name = |value: &str| {
        if value.parse::<IpAddr>().is_ok() {
            Some((Field::Client, 0))
        } else if parse_datetime(value).is_some() {
            Some((Field::Time, 0))
        } else {
            let is_path = !value.starts_with(|first: char| first.is_ascii_digit());
            (is_path && key_to_path(value).is_ok()).then_some((Field::Key, 0))
        }
    };
    let first = name(values.next()?)?;
    values.all(|value| name(value) == Some(first)).then_some(first)
}

/// Suggests a header for these columns. An unidentified column is probably a time if it precedes
/// the key, and a size if it follows it.
fn suggest_header(columns: &[Option<Column>], separator: char) -> String {
    let mut numbers = ["t", "size"].map(Some);
    let mut is_after = false;
    let names = columns.iter().map(|column| match column {
        Some((Field::Key, _)) => {
            is_after = true;
            "key"
        }
        Some((Field::Client, _)) => "client",
        Some(_) => "t",
        None => numbers.get_mut(usize::from(is_after)).and_then(Option::take).unwrap_or("other"),
    });
    names.collect::<Vec<_>>().join(&separator.to_string())
}
