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
use crate::{alb, caddy, clf, haproxy, json, local_log, proxy_manager};

/// The format of a file, with the parser state from its lines so far.
#[derive(Clone)]
pub(crate) enum Format {
    Empty,
    Table(Box<Table>),
    Clf,
    Extended(W3cParser),
    Json(ColumnNames),
    Caddy(ColumnNames),
    Local,
    Alb,
    Haproxy,
    ProxyManager,
}

impl Format {
    pub(crate) fn parse_line(&mut self, line: &str) -> ParsedLine {
        match self {
            Self::Empty => ParsedLine::Empty,
            Self::Table(table) => table.parse_line(line),
            Self::Clf => clf::parse_line(line),
            Self::Extended(extended) => extended.parse_line(line),
            Self::Json(names) => json::parse_line(line, names),
            _ if line.trim().is_empty() => ParsedLine::Empty,
            Self::Caddy(names) => caddy::parse_line(line, names),
            Self::ProxyManager => self.classify_entry(proxy_manager::parse_entry(line)),
            Self::Local => self.classify_entry(local_log::parse_entry(line)),
            Self::Alb => self.classify_entry(alb::parse_entry(line)),
            Self::Haproxy => self.classify_entry(haproxy::parse_entry(line)),
        }
    }

    /// Whether one of `lines` is a request in this format.
    pub(crate) fn can_read(&self, lines: &[&str]) -> bool {
        let mut format = self.clone();
        lines.iter().any(|line| matches!(format.parse_line(line), ParsedLine::Row(_)))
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
            Self::Caddy(_) => "Caddy's console format",
            Self::ProxyManager => "a log of Nginx Proxy Manager",
            Self::Haproxy => "an HAProxy log",
        }
    }

    pub(crate) fn list_columns(&self) -> ColumnNames {
        match self {
            Self::Empty => ColumnNames::default(),
            Self::Table(table) => table.names.clone(),
            Self::Clf => ColumnNames::from_list(clf::COLUMNS),
            Self::Extended(extended) => extended.names.clone(),
            Self::Json(names) | Self::Caddy(names) => names.clone(),
            Self::ProxyManager => ColumnNames::from_list(proxy_manager::COLUMNS),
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

/// Lines that are examined for what only the values of a table show.
const SAMPLE_LINES: usize = 100;

/// The format of a file.
pub(crate) struct Detection {
    pub(crate) format: Format,
    /// The number of titles and headings at the start.
    pub(crate) head_lines: usize,
    /// The index of the line that proves the format. `None`: later lines may still prove another.
    pub(crate) proof: Option<usize>,
}

impl Detection {
    pub(crate) fn new(format: Format, proof: Option<usize>) -> Self {
        Self { format, head_lines: 0, proof }
    }
}

/// Detects the format of a file that starts with `lines`. An error has the index of a line and the
/// violated rule.
pub(crate) fn detect_format(lines: &[&str]) -> Result<Detection, (usize, String)> {
    if let Some(rule) = lines.first().and_then(|first| compression_error(first)) {
        return Err((0, rule));
    }
    for (index, line) in lines.iter().enumerate() {
        if let Some(format) = detect_entry(line) {
            return Ok(Detection::new(format, Some(index)));
        }
        let table = parse_trace_header(line).or_else(|| Some(parse_log_header(line)?.0));
        let find_next = || lines.iter().skip(index + 1).find(|line| is_row(line));
        if let Some(table) = table.filter(|table| find_next().is_some_and(|it| table.has_entry(it)))
        {
            return Ok(Detection { proof: Some(0), ..start_table(table, lines, index) });
        }
    }
    guess_format(lines.get(..SAMPLE_LINES).unwrap_or(lines))
}

/// The format of which `line` is an entry.
fn detect_entry(line: &str) -> Option<Format> {
    Some(if w3c::is_header(line) {
        Format::Extended(W3cParser::default())
    } else if caddy::is_entry(line) {
        Format::Caddy(ColumnNames::default())
    } else if is_json_entry(line) {
        Format::Json(ColumnNames::default())
    } else if proxy_manager::parse_entry(line).is_some() {
        Format::ProxyManager
    } else if haproxy::parse_entry(line).is_some() {
        Format::Haproxy
    } else if alb::parse_entry(line).is_some() {
        Format::Alb
    } else if clf::parse_entry(line).is_some() {
        Format::Clf
    } else {
        local_log::parse_entry(line)?;
        Format::Local
    })
}

/// The most likely format of `lines`, none of which is an entry of a log or follows a heading.
fn guess_format(lines: &[&str]) -> Result<Detection, (usize, String)> {
    let json = Detection::new(Format::Json(ColumnNames::default()), None);
    if lines.iter().map(|line| line.trim()).any(|it| it.starts_with('{') || it.starts_with("[{")) {
        return Ok(json);
    }
    let mut numbered = lines.iter().enumerate();
    let trace = numbered.find_map(|(index, line)| Some((index, parse_trace_header(line)?)));
    // A title line may also contain a column name, so choose the line with the most of them.
    let headers = lines.iter().enumerate().filter_map(|(index, line)| {
        parse_log_header(line).map(|(table, names)| (names, index, table))
    });
    let log = headers.rev().max_by_key(|(names, ..)| *names);
    if let Some((index, table)) = trace.or(log.map(|(_, index, table)| (index, table))) {
        return Ok(start_table(table, lines, index));
    }
    match detect_headerless(lines) {
        Ok(format) => Ok(Detection::new(format, Some(0))),
        // The first request may follow many other events.
        Err(_) if lines.iter().any(|line| json::strip_prefix(line).starts_with("{\"")) => Ok(json),
        Err(error) => Err(error),
    }
}

/// The format for the header at `index`. After a `sort`, rows are above it.
fn start_table(mut table: Table, lines: &[&str], index: usize) -> Detection {
    table.probe_times(lines.get(..index + SAMPLE_LINES).unwrap_or(lines));
    let first = lines.iter().take(index).position(|line| table.has_request(line));
    let format = Format::Table(Box::new(table));
    Detection { format, head_lines: first.unwrap_or(index + 1), proof: None }
}

fn is_row(line: &str) -> bool {
    !line.trim().is_empty() && !is_comment(line)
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

/// A start-up message may have a `path` too, but then no method or status.
fn is_json_entry(line: &str) -> bool {
    if !line.contains('{') {
        return false;
    }
    match json::parse_line(line, &mut ColumnNames::default()) {
        ParsedLine::Row(row) => !row.lacks_method || !row.lacks_status,
        parsed => parsed == ParsedLine::Ignored,
    }
}

/// Detects a table without a header, if its values identify the columns unambiguously.
fn detect_headerless(lines: &[&str]) -> Result<Format, (usize, String)> {
    let Some((number, first)) = lines.iter().enumerate().find(|(_, line)| is_row(line)) else {
        return Ok(Format::Empty);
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
        return Ok(Format::Table(Box::new(Table::new(separator, columns, &[]))));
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
        return Ok(Format::Table(Box::new(Table::new(separator, columns, &[]))));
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
